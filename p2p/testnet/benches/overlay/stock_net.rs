//! A network of stock gossipsub: signed and scored, with the default mesh.
//!
//! Its nodes are given their peers, so none of its bytes are spent on finding them.

use crate::{Failure, node::ReceivedMessages};
use futures::StreamExt;
use libp2p::{
    Multiaddr, Swarm,
    gossipsub::{
        Behaviour, ConfigBuilder, Event, IdentTopic, MessageAuthenticity, PeerScoreParams,
        PeerScoreThresholds, TopicScoreParams,
    },
    swarm::SwarmEvent,
};
use nsn_p2p::gossip::Topic;
use nsn_testnet::stock::{Timeouts, keypair, listen, socket_swarm};
use rand::seq::IndexedRandom;
use std::time::Duration;
use tokio::{sync::mpsc, time::sleep};

/// Pause after the start of each node.
const START_PAUSE: Duration = Duration::from_millis(50);

/// Time for the first heartbeats, which form the meshes.
const SETTLE: Duration = Duration::from_secs(8);

/// What an application chooses beside the mesh.
#[derive(Clone, Copy)]
pub(crate) struct Settings {
    pub(crate) name: &'static str,
    /// Peers that each node dials. It has twice as many on average.
    dials: usize,
    flood_publish: bool,
}

/// The second has just enough peers for the largest mesh, which saves copies and gossip.
pub(crate) const SETTINGS: [Settings; 2] = [
    Settings { name: "stock", dials: 10, flood_publish: true },
    Settings { name: "stock_lean", dials: 6, flood_publish: false },
];

/// A message that a node is to publish.
pub(crate) struct Message {
    pub(crate) topic: Topic,
    pub(crate) payload: Vec<u8>,
}

/// Starts the nodes, and returns their queues. A node ends with its queue.
pub(crate) async fn start(
    count: u8,
    address: &str,
    settings: Settings,
    received: &ReceivedMessages,
) -> Result<Vec<mpsc::UnboundedSender<Message>>, Failure> {
    let mut addresses: Vec<Multiaddr> = Vec::new();
    let mut queues = Vec::new();
    for secret in 1..=count {
        let mut swarm = build(secret, settings)?;
        let own = listen(&mut swarm, address).await;
        for peer in addresses.choose_multiple(&mut rand::rng(), settings.dials) {
            swarm.dial(peer.clone())?;
        }
        addresses.push(own);

        let (queue, messages) = mpsc::unbounded_channel();
        queues.push(queue);
        tokio::spawn(serve(swarm, messages, received.clone()));
        sleep(START_PAUSE).await;
    }

    sleep(SETTLE).await;
    Ok(queues)
}

fn build(secret: u8, settings: Settings) -> Result<Swarm<Behaviour>, Failure> {
    let keypair = keypair(secret);
    let config = ConfigBuilder::default().flood_publish(settings.flood_publish).build()?;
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
    Ok(socket_swarm(&keypair, behaviour, Timeouts::KEEP))
}

async fn serve(
    mut swarm: Swarm<Behaviour>,
    mut messages: mpsc::UnboundedReceiver<Message>,
    received: ReceivedMessages,
) {
    loop {
        tokio::select! {
            event = swarm.select_next_some() => {
                if let SwarmEvent::Behaviour(Event::Message { message, .. }) = event {
                    received.message(&message.data);
                }
            }
            next = messages.recv() => {
                let Some(Message { topic, payload }) = next else { return };
                // A refused message counts as lost.
                let _ = swarm.behaviour_mut().publish(IdentTopic::new(topic.name()), payload);
            }
        }
    }
}
