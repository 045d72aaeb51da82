//! Tests of the overlay's transport over coturn, with QUIC at a relayed address.

use crate::{
    Config, Deps, Multiaddr, PeerId, Protocols,
    nat::{RelayedSockets, SharedPaths},
    testnet, transport,
};
use futures::{AsyncReadExt, AsyncWriteExt, StreamExt};
use libp2p::{
    Swarm,
    core::{
        Endpoint,
        muxing::{StreamMuxer, StreamMuxerBox, SubstreamBox},
        transport::{Boxed, DialOpts, ListenerId, PortUse, Transport, TransportEvent},
    },
    ping,
    swarm::{self, SwarmEvent},
};
use nsn_base::{
    AddressPolicy, address::quic_addr, coturn::Coturn, human_duration::HumanDuration,
    metrics_builder::MetricsBuilder,
};
use nsn_turn::{
    config::TurnConfig,
    metrics::TurnMetrics,
    worker::{AllocationState, TurnCommand, TurnEvent, Worker, WorkerChannels},
};
use std::{future::poll_fn, net::SocketAddr, pin::Pin, time::Duration};
use tokio::{
    sync::{mpsc, watch},
    time::timeout,
};

/// Timeout of each wait.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Large enough to involve flow control, retransmissions and both kinds of framing.
const BYTES: usize = 1 << 20;

type Network = Boxed<(PeerId, StreamMuxerBox)>;

fn network(n: u8, sockets: &RelayedSockets) -> (PeerId, Network) {
    let listen = vec!["/ip4/127.0.0.1/udp/0/quic-v1".parse().unwrap()];
    let config = Config { listen, ..testnet::config() };
    let deps = testnet::deps(n);
    let (gate, Deps { identity, metrics, .. }) = (&testnet::gate(&config, &deps), &deps);
    let paths = SharedPaths::new(&config.nat.strategies, metrics.nat.clone());
    let protocols = Protocols::new(&testnet::GENESIS);
    let tasks = &nsn_base::Tasks::default();
    let (resolved, failures) = (&Default::default(), &Default::default());
    let shared =
        transport::Deps { gate, paths: &paths, sockets, resolved, failures, metrics, tasks };
    (identity.peer_id(), transport::build(&config, identity, &protocols, shared).unwrap().0)
}

/// A worker of TURN, which releases its allocation when this is dropped.
struct TestWorker {
    sockets: RelayedSockets,
    metrics: TurnMetrics,
    _channels: (mpsc::Sender<TurnCommand>, mpsc::Receiver<TurnEvent>),
}

/// A worker with an allocation that accepts data from loopback. The transport does not listen on it
/// yet.
async fn allocation(coturn: &Coturn, transport: &str) -> (TestWorker, SocketAddr) {
    let config = TurnConfig {
        servers: vec![coturn.uri(transport).parse().unwrap()],
        credentials: Some(coturn.credentials()),
        retransmit: [50, 100, 200].map(|ms| HumanDuration(Duration::from_millis(ms))).to_vec(),
        timeout: Duration::from_secs(2),
        retry: Duration::from_millis(50),
        ..TurnConfig::default()
    };
    let (sender, commands) = mpsc::channel(8);
    let (events, mut receiver) = mpsc::channel(8);
    let (state, _) = watch::channel(AllocationState::default());
    let sockets = RelayedSockets::default();
    let metrics = TurnMetrics::make(&MetricsBuilder(None)).unwrap();
    let channels = WorkerChannels { commands, events, state, sockets: sockets.clone() };
    tokio::spawn(Worker::new(&config, AddressPolicy::Any, channels, metrics.clone()).run());
    let mut call = async |command| {
        sender.send(command).await.unwrap();
        timeout(TIMEOUT, receiver.recv()).await.expect("an event").unwrap()
    };
    let event = call(TurnCommand::SetWanted(true)).await;
    let TurnEvent::Opened { relayed, .. } = event else { panic!("{event:?}") };
    let permit = TurnCommand::Permit { token: 9, ips: vec![[127, 0, 0, 1].into()] };
    assert_eq!(call(permit).await, TurnEvent::Permitted { token: 9, any: true });
    (TestWorker { sockets, metrics, _channels: (sender, receiver) }, relayed)
}

/// Polls a transport, so that its connections make progress.
fn drive(network: Network) {
    tokio::spawn(network.for_each(async |_| {}));
}

/// Connects the two transports.
async fn connect(
    listener: &mut Network,
    dialler: &mut Network,
    at: SocketAddr,
) -> ((PeerId, StreamMuxerBox), (PeerId, StreamMuxerBox), Multiaddr) {
    let opts = DialOpts { role: Endpoint::Dialer, port_use: PortUse::Reuse };
    let dial = dialler.dial(quic_addr(at), opts).unwrap();
    let listen = async {
        loop {
            if let TransportEvent::Incoming { upgrade, send_back_addr, .. } =
                listener.select_next_some().await
            {
                return (upgrade.await.unwrap(), send_back_addr);
            }
        }
    };
    let both = async { tokio::join!(listen, dial) };
    let ((inbound, from), outbound) = timeout(TIMEOUT, both).await.expect("a connection");
    (inbound, outbound.unwrap(), from)
}

/// Writes [`BYTES`] of `sent` to a stream while it reads as many of `expected`.
async fn transfer(stream: SubstreamBox, sent: u8, expected: u8) {
    let (mut read, mut write) = stream.split();
    let mut received = Vec::new();
    let writes = async {
        write.write_all(&vec![sent; BYTES]).await.unwrap();
        write.close().await.unwrap();
    };
    tokio::join!(writes, read.read_to_end(&mut received)).1.unwrap();
    assert!(received.len() == BYTES && received.iter().all(|byte| *byte == expected));
}

/// Sends [`BYTES`] in each direction at the same time, and checks them.
async fn exchange(mut one: StreamMuxerBox, mut other: StreamMuxerBox) {
    let opened = poll_fn(|cx| Pin::new(&mut one).poll_outbound(cx)).await.unwrap();
    let second = async {
        let accepted = poll_fn(|cx| Pin::new(&mut other).poll_inbound(cx)).await.unwrap();
        transfer(accepted, 2, 1).await;
    };
    let all = async { tokio::join!(transfer(opened, 1, 2), second) };
    timeout(TIMEOUT, all).await.expect("all bytes in time");
}

#[tokio::test]
async fn quic_transfers_data_over_a_relayed_address() {
    let Some(coturn) = Coturn::start(&[]).await.unwrap() else { return };
    for transport in ["udp", "tcp"] {
        let (running, relayed) = allocation(&coturn, transport).await;
        let (id, mut listener) = network(1, &running.sockets);
        listener.listen_on(ListenerId::next(), quic_addr(relayed)).unwrap();
        let (other, mut dialler) = network(2, &RelayedSockets::default());
        let (inbound, outbound, from) = connect(&mut listener, &mut dialler, relayed).await;
        assert_eq!((inbound.0, outbound.0), (other, id), "both have authenticated");
        assert_ne!(from, quic_addr(relayed), "the dialler's own address is visible");
        drive(listener);
        drive(dialler);
        exchange(inbound.1, outbound.1).await;
        assert!(running.metrics.bytes_sent.get() > BYTES as u64);
        assert!(running.metrics.bytes_received.get() > BYTES as u64);
    }
}

/// If UDP is blocked for both, each uses TCP to its server.
#[tokio::test]
async fn two_relayed_addresses_reach_each_other() {
    let Some(coturn) = Coturn::start(&[]).await.unwrap() else { return };
    let (one, one_addr) = allocation(&coturn, "tcp").await;
    let (two, two_addr) = allocation(&coturn, "tcp").await;
    let (_, mut listener) = network(1, &one.sockets);
    listener.listen_on(ListenerId::next(), quic_addr(one_addr)).unwrap();
    let (_, mut dialler) = network(2, &two.sockets);
    dialler.listen_on(ListenerId::next(), quic_addr(two_addr)).unwrap();
    two.sockets.route_via_relay(one_addr);
    let (inbound, outbound, from) = connect(&mut listener, &mut dialler, one_addr).await;
    assert_eq!(from, quic_addr(two_addr), "it dialled from its own relayed address");
    drive(listener);
    drive(dialler);
    exchange(inbound.1, outbound.1).await;
    assert!(two.metrics.bytes_sent.get() > BYTES as u64);
}

#[tokio::test]
async fn swarms_connect_over_an_unadvertised_relayed_address() {
    let Some(coturn) = Coturn::start(&[]).await.unwrap() else { return };
    let (running, relayed) = allocation(&coturn, "udp").await;
    let swarm = |(id, network)| {
        let ping = ping::Config::new().with_interval(Duration::from_millis(50));
        Swarm::new(network, ping::Behaviour::new(ping), id, swarm::Config::with_tokio_executor())
    };
    let mut listener = swarm(network(1, &running.sockets));
    let mut dialler = swarm(network(2, &RelayedSockets::default()));
    let at = listener.listen_on(quic_addr(relayed)).unwrap();
    dialler.dial(quic_addr(relayed)).unwrap();
    let (mut pings, mut closed) = (0, false);
    let both = async {
        while pings < 5 || !closed {
            tokio::select! {
                event = listener.select_next_some() => {
                    assert!(!matches!(event, SwarmEvent::NewListenAddr { .. }), "{event:?}");
                }
                event = dialler.select_next_some() => match event {
                    SwarmEvent::Behaviour(ping::Event { result, .. }) => {
                        pings += usize::from(result.is_ok());
                        if pings == 5 {
                            // Removing the listener closes its connections, which the peer notices.
                            listener.remove_listener(at);
                        }
                    }
                    SwarmEvent::ConnectionClosed { .. } => closed = true,
                    _ => {}
                },
            }
        }
    };
    timeout(TIMEOUT, both).await.expect("pings, and then a close");
    assert_eq!(listener.listeners().count(), 0);
}
