//! Tests light peers against the original gossipsub implementation.

use crate::{
    args::{Args, Target},
    link::stamped,
    swarm,
};
use clap::Parser;
use futures::StreamExt;
use libp2p::{
    Swarm,
    gossipsub::{self, IdentTopic, MessageAuthenticity, ValidationMode},
    swarm::SwarmEvent,
};
use nsn_p2p::{
    Protocols,
    gossip::{Envelope, EnvelopeRef, Topic},
    identity::key_of,
};
use nsn_testnet::{self as testnet, stock};
use serde_json::Value;
use std::{collections::HashSet, time::Duration};
use tokio_util::sync::CancellationToken;

/// Starts a bare gossipsub node; also returns its address.
async fn gossipsub() -> (Swarm<gossipsub::Behaviour>, Target) {
    let keypair = stock::keypair(9);
    let peer = keypair.public().to_peer_id();
    let config = gossipsub::ConfigBuilder::default()
        .protocol_id_prefix(chain().control())
        .heartbeat_interval(Duration::from_millis(100))
        .heartbeat_initial_delay(Duration::from_millis(100))
        // An IHAVE with 1,000 messages has 22 KB; the default limit is 16 KiB.
        .max_control_message_size(64 << 10)
        .flood_publish(true)
        .validation_mode(ValidationMode::Permissive)
        .build()
        .unwrap();
    let mut behaviour =
        gossipsub::Behaviour::new(MessageAuthenticity::Author(peer), config).unwrap();
    behaviour.subscribe(&IdentTopic::new(Topic::Tasks.name())).unwrap();
    let mut swarm = stock::swarm(&keypair, behaviour);
    let address = stock::listen(&mut swarm, "/ip4/127.0.0.1/tcp/0").await;
    (swarm, address.to_string().parse().unwrap())
}

fn chain() -> Protocols {
    Protocols::new(&testnet::GENESIS)
}

/// Whether the message's author has signed its envelope.
fn is_signed(message: &gossipsub::Message) -> bool {
    let key = key_of(&message.source.unwrap()).unwrap();
    EnvelopeRef::parse(&message.data).unwrap().is_signed_by(&key, &chain(), message.topic.as_str())
}

/// Runs `nsn-swarm` against a bare gossipsub node. Passes the node's events to `observe`, and
/// returns the lines of output.
async fn run_against(
    args: &[&str],
    mut observe: impl FnMut(&mut Swarm<gossipsub::Behaviour>, gossipsub::Event),
) -> Vec<Value> {
    let (mut node, target) = gossipsub().await;
    let args = [&["nsn-swarm", "--topic", "tasks"], args].concat();
    let mut out = Vec::new();
    {
        let run = swarm::run(Args::parse_from(args), target, &mut out, CancellationToken::new());
        tokio::pin!(run);
        loop {
            tokio::select! {
                ended = &mut run => break ended.unwrap(),
                event = node.select_next_some() => {
                    if let SwarmEvent::Behaviour(event) = event {
                        observe(&mut node, event);
                    }
                }
            }
        }
    }
    String::from_utf8(out).unwrap().lines().map(|l| serde_json::from_str(l).unwrap()).collect()
}

fn last(lines: &[Value]) -> &Value {
    let last = lines.last().unwrap();
    assert_eq!(last["event"], "summary");
    last
}

#[tokio::test]
async fn gossipsub_accepts_honest_peers_and_reaches_them() {
    let (mut received, mut authors) = (0, HashSet::new());
    let lines = run_against(
        &["--peers", "5", "--rate", "50", "--duration", "2", "--linger", "0.5"],
        |node, event| {
            if let gossipsub::Event::Message { message, .. } = event {
                assert_eq!(EnvelopeRef::parse(&message.data).unwrap().payload.len(), 256);
                assert!(is_signed(&message));
                authors.insert(message.source.unwrap());
                received += 1;
                if received == 20 {
                    // The node publishes a message to all peers.
                    let now = crate::link::unix_now();
                    let ms = u64::try_from(now.as_millis()).unwrap();
                    let key = stock::keypair(9);
                    let envelope = Envelope::new(stamped(now, 64), ms, 1000);
                    let bytes = envelope.sign(&chain(), message.topic.as_str(), &key).unwrap();
                    node.behaviour_mut().publish(message.topic, bytes).unwrap();
                }
            }
        },
    )
    .await;
    let summary = last(&lines);
    assert_eq!(summary["published"], received);
    assert_eq!((authors.len(), summary["connected"].as_u64()), (5, Some(5)));
    assert!(received >= 60, "{received}");
    assert!(summary["grafts"].as_u64().unwrap() > 0, "{summary}");
    assert!(summary["delivered"].as_u64().unwrap() >= 5, "{summary}");
    assert!(summary["latency_ms"]["p50"].as_f64().unwrap() > 0.0, "{summary}");
    assert_eq!(summary["errors"], serde_json::json!({}));
}

#[tokio::test]
async fn ihave_is_requested_and_bad_signatures_are_invalid() {
    let mut bad = 0;
    let lines = run_against(
        &[
            "--peers",
            "0",
            "--misbehave",
            "ihave",
            "--misbehave",
            "bad-signature",
            "--bad-rate",
            "5",
            "--duration",
            "1.5",
            "--linger",
            "0.2",
        ],
        |_, event| {
            if let gossipsub::Event::Message { message, .. } = event {
                assert!(!is_signed(&message));
                bad += 1;
            }
        },
    )
    .await;
    let summary = last(&lines);
    assert!(summary["wanted"].as_u64().unwrap() >= 1000, "{summary}");
    assert!(summary["abuse"].as_u64().unwrap() >= 8, "{summary}");
    assert!(bad >= 4, "{bad}");
    assert_eq!(lines[0]["misbehaving"].as_array().unwrap().len(), 2);
}

#[tokio::test]
async fn oversized_frame_closes_the_stream_and_peer_reconnects() {
    let lines = run_against(
        &["--peers", "0", "--misbehave", "oversized", "--duration", "1.5", "--linger", "0"],
        |_, _| {},
    )
    .await;
    let summary = last(&lines);
    assert!(summary["errors"]["stream"].as_u64().unwrap() >= 1, "{summary}");
    assert!(summary["connects"].as_u64().unwrap() >= 2, "{summary}");
}

#[tokio::test]
async fn churn_disconnects_while_burst_stays() {
    let lines = run_against(
        &["--peers", "0", "--burst", "20", "--churn", "20", "--duration", "1", "--linger", "1.5"],
        |_, _| {},
    )
    .await;
    let summary = last(&lines);
    let connects = summary["connects"].as_u64().unwrap();
    assert!((35..=45).contains(&connects), "{summary}");
    assert_eq!(summary["attempts"], connects, "{summary}");
    assert_eq!(summary["connected"], 20, "only the burst is still connected");
}
