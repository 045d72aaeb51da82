//! The baseline: gossipsub alone, on the same transport and with the overlay's gossipsub settings.
//!
//! It verifies gossipsub's signature of each message, and uses the same 20-byte message ids, mesh
//! sizes, flood publishing, heartbeat, queues and caches. Unlike the overlay, it does not verify the
//! envelope's signature too, and has no peer scores, directory, identify or byte counters. It reads
//! messages without copying them.

use crate::{
    Failure,
    node::{ReceivedMessages, Setup, answer, topics},
};
use futures::StreamExt;
use libp2p::{
    gossipsub::{self, IdentTopic, MessageAuthenticity, MessageId, ValidationMode},
    identity::Keypair,
    swarm::{Swarm, SwarmEvent},
};
use nsn_p2p::{Config, Protocols, gossip::EnvelopeRef};
use nsn_testnet::{
    GENESIS,
    stock::{SwarmSettings, listen, socket_swarm},
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

/// Runs the baseline until standard input is closed.
pub(crate) async fn serve(setup: &Setup) -> Result<(), Failure> {
    let mut swarm = build()?;
    let address = listen(&mut swarm, &setup.listen.to_string()).await;
    let (received, connected) = (ReceivedMessages::default(), Arc::new(AtomicUsize::new(0)));
    let (sink, connected_count) = (received.clone(), connected.clone());
    tokio::spawn(async move {
        loop {
            if let SwarmEvent::Behaviour(gossipsub::Event::Message { message, .. }) =
                swarm.select_next_some().await
                && let Ok(envelope) = EnvelopeRef::parse(&message.data)
            {
                sink.message(envelope.payload);
            }
            connected_count.store(swarm.network_info().num_peers(), Relaxed);
        }
    });
    answer(&address, &received, || connected.load(Relaxed)).await
}

fn build() -> Result<Swarm<gossipsub::Behaviour>, Failure> {
    let keypair = Keypair::ed25519_from_bytes([1; 32])?;
    let overlay = Config::default().gossip;
    let settings = gossipsub::ConfigBuilder::default()
        .protocol_id_prefix(Protocols::new(&GENESIS).control())
        .max_transmit_size(overlay.control_max_payload + 32 * 1024)
        .max_control_message_size(128 * 1024)
        .connection_handler_queue_len(overlay.control_queue)
        .flood_publish(true)
        .mesh_n(overlay.mesh)
        .mesh_n_low(overlay.mesh_low)
        .mesh_n_high(overlay.mesh_high)
        .mesh_outbound_min(2)
        .heartbeat_interval(overlay.heartbeat)
        .gossip_lazy(2)
        .gossip_factor(0.0)
        .max_control_messages_sent(5_000)
        .duplicate_cache_time(overlay.max_ttl + overlay.max_skew)
        .publish_queue_duration(Duration::from_secs(10))
        .forward_queue_duration(Duration::from_secs(5))
        .validation_mode(ValidationMode::Strict)
        .message_id_fn(message_id)
        .build()?;
    let mut behaviour =
        gossipsub::Behaviour::new(MessageAuthenticity::Signed(keypair.clone()), settings)?;
    for topic in topics() {
        behaviour.subscribe(&IdentTopic::new(topic.name()))?;
    }
    Ok(socket_swarm(&keypair, behaviour, SwarmSettings::KEEP))
}

/// Like the overlay's message id: the first 20 bytes of `BLAKE3(topic, author, data)`.
fn message_id(message: &gossipsub::Message) -> MessageId {
    let mut hasher = blake3::Hasher::new();
    hasher.update(message.topic.as_str().as_bytes());
    if let Some(source) = &message.source {
        hasher.update(&source.to_bytes());
    }
    hasher.update(&message.data);
    MessageId::new(hasher.finalize().as_bytes().first_chunk::<20>().unwrap_or(&[0; 20]))
}
