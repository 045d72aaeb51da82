//! A node of stock gossipsub: signed and scored, with the default mesh.
//!
//! It is given its peers, so none of its bytes are spent on finding them.

use super::{SwarmSettings, listen, socket_swarm};
use crate::bench::report::Failure;
use futures::StreamExt;
use libp2p::{
    Multiaddr, Swarm,
    gossipsub::{
        Behaviour, ConfigBuilder, Event, IdentTopic, MessageAuthenticity, PeerScoreParams,
        PeerScoreThresholds, TopicScoreParams,
    },
    identity::Keypair,
    swarm::SwarmEvent,
};
use nsn_p2p::gossip::Topic;
use tokio::sync::mpsc;

/// Longest frame in bytes. It fits the overlay's largest payload.
const MAX_FRAME: usize = 17 << 20;

/// What an application chooses beside the mesh.
#[derive(Clone, Copy)]
pub struct Settings {
    /// Its name in results.
    pub name: &'static str,
    /// Random peers that each node dials. It has twice as many on average.
    pub dials: usize,
    /// Whether an author sends to all its peers.
    pub flood_publish: bool,
}

/// The second has just enough peers for the largest mesh, which saves copies and gossip.
pub const SETTINGS: [Settings; 2] = [
    Settings { name: "stock", dials: 10, flood_publish: true },
    Settings { name: "stock_lean", dials: 6, flood_publish: false },
];

enum Call {
    Dial(Multiaddr),
    Publish(Topic, Vec<u8>),
}

/// A running node. It ends when this is dropped.
pub struct Node {
    /// Its address, with the PeerId.
    pub address: Multiaddr,
    calls: mpsc::UnboundedSender<Call>,
}

impl Node {
    /// Starts a node that listens on `address`, and passes the payload of each message to `deliver`.
    pub async fn start(
        settings: Settings,
        address: &str,
        deliver: impl Fn(&[u8]) + Send + 'static,
    ) -> Result<Self, Failure> {
        let mut swarm = build(settings)?;
        let address = listen(&mut swarm, address).await;
        let (calls, queue) = mpsc::unbounded_channel();
        tokio::spawn(serve(swarm, queue, deliver));
        Ok(Self { address, calls })
    }

    /// Connects to another node.
    pub fn dial(&self, other: &Self) {
        let _ = self.calls.send(Call::Dial(other.address.clone()));
    }

    /// Publishes a message. A refused one is lost.
    pub fn publish(&self, topic: Topic, payload: Vec<u8>) {
        let _ = self.calls.send(Call::Publish(topic, payload));
    }
}

fn build(settings: Settings) -> Result<Swarm<Behaviour>, Failure> {
    let keypair = Keypair::generate_ed25519();
    let config = ConfigBuilder::default()
        .flood_publish(settings.flood_publish)
        .max_transmit_size(MAX_FRAME)
        .build()?;
    let mut behaviour = Behaviour::new(MessageAuthenticity::Signed(keypair.clone()), config)?;

    // The default penalties are for peers at different addresses, and for topics with far more messages.
    let mut scores = PeerScoreParams { ip_colocation_factor_weight: 0.0, ..Default::default() };
    let of_topic = TopicScoreParams {
        mesh_message_deliveries_weight: 0.0,
        mesh_failure_penalty_weight: 0.0,
        ..Default::default()
    };
    for topic in Topic::ALL.map(|topic| IdentTopic::new(topic.name())) {
        scores.topics.insert(topic.hash(), of_topic.clone());
        behaviour.subscribe(&topic)?;
    }
    behaviour.with_peer_score(scores, PeerScoreThresholds::default())?;
    Ok(socket_swarm(&keypair, behaviour, SwarmSettings::KEEP))
}

async fn serve(
    mut swarm: Swarm<Behaviour>,
    mut calls: mpsc::UnboundedReceiver<Call>,
    deliver: impl Fn(&[u8]),
) {
    loop {
        tokio::select! {
            event = swarm.select_next_some() => {
                if let SwarmEvent::Behaviour(Event::Message { message, .. }) = event {
                    deliver(&message.data);
                }
            }
            call = calls.recv() => match call {
                Some(Call::Dial(address)) => drop(swarm.dial(address)),
                Some(Call::Publish(topic, payload)) => {
                    let _ = swarm.behaviour_mut().publish(IdentTopic::new(topic.name()), payload);
                }
                None => return,
            },
        }
    }
}
