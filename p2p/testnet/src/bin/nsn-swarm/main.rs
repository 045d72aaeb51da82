//! `nsn-swarm`: load generator that connects many light peers to one overlay node.
//!
//! A light peer implements gossipsub's wire format itself ([`wire`], [`negotiate`]) on top of
//! libp2p's encryption and multiplexing ([`dial`]). So hundreds of peers need less CPU time than
//! the node under test, and they can send invalid data, which the library would refuse
//! ([`misbehaviour`]). `nsn-swarm --help` lists the options.
//!
//! | file | content |
//! | --- | --- |
//! | `args.rs` | command line |
//! | `wire.rs`, `negotiate.rs` | wire formats |
//! | `dial.rs`, `link.rs` | a connection |
//! | `misbehaviour.rs`, `peer.rs` | what a peer sends, and when |
//! | `swarm.rs` | schedule of all peers |
//! | `tally.rs` | counters and output |

mod args;
mod dial;
mod link;
mod misbehaviour;
mod negotiate;
mod peer;
mod swarm;
mod tally;
#[cfg(test)]
mod tests;
mod wire;

use args::{Args, Target, Wire};
use clap::Parser;
use nsn_p2p::{Config, Identity};
use nsn_testnet::{self as testnet, Node};
use std::{error::Error, io, process::ExitCode, sync::Arc};
use tokio_util::sync::CancellationToken;
use tracing_subscriber::EnvFilter;

type Failure = Box<dyn Error + Send + Sync>;

fn main() -> ExitCode {
    let args = Args::parse();
    tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::from_default_env())
        .with_writer(io::stderr)
        .init();
    match tokio::runtime::Runtime::new()
        .map_err(Failure::from)
        .and_then(|rt| rt.block_on(run(args)))
    {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(target: "nsn::overlay", %error, "run failed");
            ExitCode::FAILURE
        }
    }
}

async fn run(args: Args) -> Result<(), Failure> {
    let interrupted = CancellationToken::new();
    let on_interrupt = interrupted.clone();
    tokio::spawn(async move {
        // If the signal handler fails, the run ends after its duration.
        if tokio::signal::ctrl_c().await.is_ok() {
            on_interrupt.cancel();
        }
    });
    if let Some(target) = args.against.clone() {
        swarm::run(args, target, &mut io::stdout(), interrupted).await?;
        return Ok(());
    }
    let node = start_node(&args)?;
    let target: Target = node.address().await?.to_string().parse()?;
    swarm::run(args, target, &mut io::stdout(), interrupted).await?;
    node.stop().await??;
    Ok(())
}

/// Starts a node in this process as the target.
fn start_node(args: &Args) -> Result<Node, Failure> {
    let listen = match args.wire {
        Wire::Tcp => "/ip4/127.0.0.1/tcp/0",
        Wire::Quic => "/ip4/127.0.0.1/udp/0/quic-v1",
    };
    let config = Config { listen: vec![listen.parse()?], ..testnet::config() };
    // No light peer uses this key: theirs are hashes.
    let identity = Identity::from_secret([1; 32])?;
    Ok(Node::start(config, identity, args.genesis.0, &Arc::default())?)
}
