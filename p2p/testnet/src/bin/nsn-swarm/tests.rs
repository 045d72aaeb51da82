//! Tests light peers against the original gossipsub implementation.

use crate::{
    args::{Args, Target},
    swarm,
};
use clap::Parser;
use libp2p::{
    Swarm,
    gossipsub::{self, IdentTopic, MessageAuthenticity, ValidationMode},
};
use nsn_p2p::{Protocols, gossip::Topic};
use nsn_testnet::{self as testnet, stock};
use serde_json::Value;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Starts a bare gossipsub node, which drops unsigned messages; also returns its address.
async fn gossipsub() -> (Swarm<gossipsub::Behaviour>, Target) {
    let keypair = stock::keypair(9);
    let config = gossipsub::ConfigBuilder::default()
        .protocol_id_prefix(Protocols::new(&testnet::GENESIS).control())
        .heartbeat_interval(Duration::from_millis(100))
        .heartbeat_initial_delay(Duration::from_millis(100))
        .flood_publish(true)
        .validation_mode(ValidationMode::Strict)
        .build()
        .unwrap();
    let mut behaviour =
        gossipsub::Behaviour::new(MessageAuthenticity::Signed(keypair.clone()), config).unwrap();
    behaviour.subscribe(&IdentTopic::new(Topic::Tasks.name())).unwrap();
    let mut swarm = stock::swarm(&keypair, behaviour);
    let address = stock::listen(&mut swarm, "/ip4/127.0.0.1/tcp/0").await;
    (swarm, address.to_string().parse().unwrap())
}

/// Runs `nsn-swarm` against a bare gossipsub node, and returns its summary.
async fn run_against(options: &str) -> Value {
    let (mut node, target) = gossipsub().await;
    let args = Args::parse_from(format!("nsn-swarm --topic tasks {options}").split(' '));
    let mut out = Vec::new();
    let run = swarm::run(args, target, &mut out, CancellationToken::new());
    stock::run_until(&mut node, run).await.unwrap();
    serde_json::from_str(String::from_utf8(out).unwrap().lines().last().unwrap()).unwrap()
}

#[tokio::test]
async fn messages_have_the_signature_that_nodes_add() {
    let summary = run_against("--peers 2 --rate 20 --duration 2 --linger 0.5").await;
    assert!(summary["delivered"].as_u64().unwrap() >= 1, "{summary}");
}

#[tokio::test]
async fn oversized_frame_closes_the_stream_and_peer_reconnects() {
    let summary = run_against("--peers 0 --misbehave oversized --duration 1.5 --linger 0").await;
    assert!(summary["errors"]["stream"].as_u64().unwrap() >= 1, "{summary}");
    assert!(summary["connects"].as_u64().unwrap() >= 2, "{summary}");
}

#[tokio::test]
async fn churn_disconnects_while_burst_stays() {
    let summary = run_against("--peers 0 --burst 20 --churn 20 --duration 1 --linger 1.5").await;
    let connects = summary["connects"].as_u64().unwrap();
    assert!((35..=45).contains(&connects), "{summary}");
    assert_eq!(summary["attempts"], connects, "{summary}");
    assert_eq!(summary["connected"], 20, "only the burst is still connected");
}
