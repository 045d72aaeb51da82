//! Tests that gossipsub's control message limits do not disable connections at an honest message
//! rate.
//!
//! Twenty nodes, each connected to six, share one topic. In every heartbeat, a node sends the peers
//! outside its mesh one IHAVE that lists all messages of three heartbeats. With gossipsub's own
//! limits (5,000 ids listed, 16 KiB accepted) it is too large from 744 messages in three
//! heartbeats, with ids of 20 bytes; with gossipsub's default ids of about 71 bytes, from 224.
//!
//! The nodes use QUIC, where the sender notices that its stream was closed and opens another, until
//! the handler is disabled at the fifth. TCP is worse: Yamux does not inform a sender that its data
//! is dropped, so the first oversized IHAVE silences that direction of the connection.

use super::{
    Channel, Config, GossipEvent, GossipMetrics, InstrumentedGossipsub, Topic,
    params::{ControlLimits, behaviour},
};
use crate::{Identity, Multiaddr, Protocols, simulated_chain::GENESIS};
use futures::StreamExt;
use libp2p::{
    Swarm, Transport,
    core::muxing::StreamMuxerBox,
    gossipsub::{self, Event, MessageAcceptance},
    quic,
    swarm::{self, NetworkBehaviour, SwarmEvent},
};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
    time::{MissedTickBehavior, interval, timeout},
};

const NODES: usize = 20;
/// Each node dials this many of the next ones, so it is connected to twice as many: about three are
/// in its mesh, and as many get gossip.
const DIALS: usize = 3;
/// Longer than the default, so that fewer messages a second make an IHAVE of the same length.
const HEARTBEAT: Duration = Duration::from_secs(4);
/// 1,080 messages in three heartbeats: 23,760 bytes of ids. That is too many even if a busy machine
/// delivers only two thirds of them.
const RATE: usize = 90;
const BATCH: Duration = Duration::from_millis(100);
const TEST_TIMEOUT: Duration = Duration::from_secs(140);

#[derive(Debug, Default)]
struct Seen {
    subscriptions: usize,
    deliveries: usize,
    disabled: usize,
}

struct Network {
    seen: watch::Receiver<Seen>,
    publish: mpsc::Sender<Vec<u8>>,
    published: usize,
    nodes: JoinSet<()>,
}

fn swarm(n: usize, limits: ControlLimits) -> Swarm<InstrumentedGossipsub> {
    let config = Config {
        heartbeat: HEARTBEAT,
        mesh: 3,
        mesh_low: 2,
        mesh_high: 4,
        // Large enough that a busy machine drops no message.
        control_queue: 5_000,
        ..Config::default()
    };
    over_quic(u8::try_from(n + 1).unwrap(), &config, limits, |behaviour| behaviour)
}

/// Creates a QUIC swarm with the wrapped behaviour of the control topics. It keeps its connections.
pub(super) fn over_quic<B: NetworkBehaviour>(
    secret: u8,
    config: &Config,
    limits: ControlLimits,
    wrap: fn(InstrumentedGossipsub) -> B,
) -> Swarm<B> {
    let identity = Identity::from_secret([secret; 32]).unwrap();
    let (protocols, metrics) = (Protocols::new(&GENESIS), GossipMetrics::unregistered());
    let behaviour = behaviour(Channel::Control, config, &protocols, &identity, &metrics, limits);
    let transport = quic::tokio::Transport::new(quic::Config::new(identity.keypair()))
        .map(|(peer, muxer), _| (peer, StreamMuxerBox::new(muxer)))
        .boxed();
    let settings = swarm::Config::with_tokio_executor().with_idle_connection_timeout(TEST_TIMEOUT);
    Swarm::new(transport, wrap(behaviour.unwrap()), identity.peer_id(), settings)
}

/// Listens on loopback, and returns the address.
pub(super) async fn listen<B: NetworkBehaviour>(swarm: &mut Swarm<B>) -> Multiaddr {
    swarm.listen_on("/ip4/127.0.0.1/udp/0/quic-v1".parse().unwrap()).unwrap();
    let SwarmEvent::NewListenAddr { address, .. } = swarm.select_next_some().await else {
        panic!("no address");
    };
    address
}

async fn node(
    mut swarm: Swarm<InstrumentedGossipsub>,
    mut publish: mpsc::Receiver<Vec<u8>>,
    seen: Arc<watch::Sender<Seen>>,
) {
    loop {
        let event = tokio::select! {
            Some(data) = publish.recv() => {
                swarm.behaviour_mut().inner_mut().publish(Topic::Tasks.hash(), data).unwrap();
                continue;
            }
            event = swarm.select_next_some() => event,
        };
        match event {
            SwarmEvent::Behaviour(GossipEvent::Event(Event::Message {
                message_id,
                propagation_source,
                ..
            })) => {
                let inner = swarm.behaviour_mut().inner_mut();
                let accept = MessageAcceptance::Accept;
                inner.report_message_validation_result(&message_id, &propagation_source, accept);
                seen.send_modify(|seen| seen.deliveries += 1);
            }
            SwarmEvent::Behaviour(GossipEvent::Event(Event::Subscribed { topic, .. }))
                if topic == Topic::Tasks.hash() =>
            {
                seen.send_modify(|seen| seen.subscriptions += 1);
            }
            SwarmEvent::Behaviour(GossipEvent::Disabled(_)) => {
                seen.send_modify(|seen| seen.disabled += 1);
            }
            _ => {}
        }
    }
}

impl Network {
    async fn start(limits: ControlLimits) -> Self {
        let mut swarms: Vec<_> = (0..NODES).map(|n| swarm(n, limits)).collect();
        let mut addrs: Vec<Multiaddr> = Vec::new();
        for swarm in &mut swarms {
            addrs.push(listen(swarm).await);
        }
        let (sender, mut seen) = watch::channel(Seen::default());
        let sender = Arc::new(sender);
        let (mut nodes, mut publishers) = (JoinSet::new(), Vec::new());
        for (n, mut swarm) in swarms.into_iter().enumerate() {
            for next in 1..=DIALS {
                swarm.dial(addrs[(n + next) % NODES].clone()).unwrap();
            }
            let (publish, inbox) = mpsc::channel(64);
            publishers.push(publish);
            nodes.spawn(node(swarm, inbox, sender.clone()));
        }
        let all = |seen: &Seen| seen.subscriptions == NODES * 2 * DIALS;
        timeout(TEST_TIMEOUT, seen.wait_for(all)).await.unwrap().unwrap();
        Self { seen, publish: publishers.swap_remove(0), published: 0, nodes }
    }

    /// Publishes at [`RATE`] until `done` returns true.
    async fn publish_until(&mut self, mut done: impl FnMut(&Seen, usize) -> bool) {
        let mut ticks = interval(BATCH);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
        let started = Instant::now();
        while !done(&self.seen.borrow(), self.published) && started.elapsed() < TEST_TIMEOUT {
            ticks.tick().await;
            for _ in 0..RATE * usize::try_from(BATCH.as_millis()).unwrap() / 1000 {
                self.publish.send(self.published.to_be_bytes().to_vec()).await.unwrap();
                self.published += 1;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_default_limits_disable_honest_handlers() {
    let defaults = gossipsub::Config::default();
    let default_limits = ControlLimits {
        ids: defaults.max_control_messages_sent(),
        bytes: defaults.max_control_message_size(),
        gossip_peers: defaults.gossip_lazy(),
    };
    let mut network = Network::start(default_limits).await;
    network.publish_until(|seen, _| seen.disabled > 0).await;
    assert!(
        network.seen.borrow().disabled > 0,
        "gossipsub has fixed this, so the limits can be removed"
    );
    let published = network.published;
    network.nodes.shutdown().await;

    // More messages at the same rate in the same network.
    let mut network = Network::start(ControlLimits {
        gossip_peers: default_limits.gossip_peers,
        ..ControlLimits::OURS
    })
    .await;
    network.publish_until(|_, n| n > published).await;
    // On a busy machine, gossipsub drops messages that waited for a second. What matters here is
    // that the network delivers most of them.
    let wanted = network.published * (NODES - 1) * 9 / 10;
    let is_delivered = |seen: &Seen| seen.deliveries >= wanted;
    let delivered = timeout(TEST_TIMEOUT, network.seen.wait_for(is_delivered)).await.is_ok();
    assert!(delivered, "messages reach the nodes: {:?}", network.seen.borrow());
    assert_eq!(network.seen.borrow().disabled, 0);
    network.nodes.shutdown().await;
}
