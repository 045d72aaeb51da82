//! Idle peers of stock libp2p, with which the lab in `scripts/lab` measures the cost of a connection.

// `derive(NetworkBehaviour)` also passes on the events of behaviours that have none.
#![allow(unreachable_code)]

use clap::Parser;
use futures::StreamExt;
use libp2p::{
    Multiaddr, identify,
    identity::Keypair,
    multiaddr::Protocol,
    ping,
    swarm::{NetworkBehaviour, SwarmEvent},
};
use nsn_testnet::{
    bench::{net::block_on, report::Failure},
    stock::{SwarmSettings, socket_swarm},
};
use std::{
    io::{Write as _, stdout},
    time::Duration,
};
use tokio::time::sleep;

/// Pause after each connection, which keeps within a node's rate of new ones.
const PAUSE: Duration = Duration::from_millis(20);

/// Time after which the program ends by itself.
const HOLD: Duration = Duration::from_mins(10);

/// Connects peers that speak only identify and ping to any libp2p node on loopback, and then prints one line.
#[derive(Parser)]
struct Args {
    /// Address of the node, for QUIC or TCP.
    address: Multiaddr,
    /// Number of peers.
    peers: u16,
    /// What the peers send with identify. An overlay disconnects those of another chain.
    protocol_version: String,
}

#[derive(NetworkBehaviour)]
struct Behaviour {
    identify: identify::Behaviour,
    ping: ping::Behaviour,
}

async fn connect(address: Multiaddr, protocol_version: String) -> Result<(), Failure> {
    let keypair = Keypair::generate_ed25519();
    let identify = identify::Config::new(protocol_version, keypair.public());
    let behaviour = Behaviour {
        identify: identify::Behaviour::new(identify),
        ping: ping::Behaviour::default(),
    };
    let mut swarm = socket_swarm(&keypair, behaviour, SwarmSettings::KEEP);
    swarm.dial(address)?;

    loop {
        match swarm.select_next_some().await {
            SwarmEvent::ConnectionEstablished { .. } => break,
            SwarmEvent::OutgoingConnectionError { error, .. } => return Err(error.into()),
            _ => {}
        }
    }
    tokio::spawn(swarm.count());
    Ok(())
}

fn main() -> Result<(), Failure> {
    let Args { address, peers, protocol_version } = Args::parse();
    if !matches!(address.iter().next(), Some(Protocol::Ip4(ip)) if ip.is_loopback()) {
        return Err("the address must begin with /ip4/127.".into());
    }

    block_on(async {
        for _ in 0..peers {
            Box::pin(connect(address.clone(), protocol_version.clone())).await?;
            sleep(PAUSE).await;
        }
        writeln!(stdout(), "{peers} peers are connected")?;
        sleep(HOLD).await;
        Ok(())
    })
}
