//! Failed requests to peers, and responses that are ignored in part.

use crate::{
    lookups::{key, message_type, start_with_peers},
    nodes::{start, stop_all},
    raw::Raw,
};
use futures::StreamExt;
use nsn_p2p::{
    Multiaddr,
    dht::{FindError, ProvideClass},
};
use nsn_testnet::{
    self as testnet,
    wire::{GET_PROVIDERS, answer, encode_peer},
};
use std::slice::from_ref;

fn failed(reason: &str) -> &'static str {
    format!("nsn_p2p_kademlia_questions_failed_total{{reason=\"{reason}\"}}").leak()
}

#[tokio::test]
async fn closed_stream_counts_as_a_broken_request() {
    let closes = |question: &[u8]| match message_type(question) {
        GET_PROVIDERS => Some(Vec::new()),
        kind => Some(answer(kind, &[])),
    };
    let liar = Raw::server(100, closes).await;
    let node = start_with_peers(vec![liar.addr.clone()], |_| {}).await;
    let found = node.overlay.dht.find_providers(key(1), 1).await;
    assert_eq!(found, Err(FindError::Unanswered));
    assert_eq!(node.metric(failed("broken")), 1.0);
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn peer_without_directory_costs_one_request() {
    let stranger = Raw::stranger(101, vec![]).await;
    let encoded = encode_peer(&stranger.peer_id.to_bytes(), from_ref(&stranger.addr));
    let respond = move |question: &[u8]| Some(answer(message_type(question), from_ref(&encoded)));
    let liar = Raw::server(100, respond).await;
    let node = start_with_peers(vec![liar.addr.clone()], |_| {}).await;
    assert_eq!(node.overlay.dht.find_providers(key(1), 1).await, Ok(vec![]));
    assert!(node.metric(failed("unsupported")) >= 1.0);
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn farthest_of_many_returned_peers_are_ignored() {
    let nowhere: Multiaddr = "/memory/987654321987".parse().unwrap();
    let many: Vec<Vec<u8>> = (0..20)
        .map(|n| {
            encode_peer(&testnet::numbered(n).unwrap().peer_id().to_bytes(), from_ref(&nowhere))
        })
        .collect();
    let liar = Raw::server(100, move |question| Some(answer(message_type(question), &many))).await;
    let node = start_with_peers(vec![liar.addr.clone()], |config| config.dht.replication = 1).await;
    let _ = node.overlay.dht.find_providers(key(1), 1).await;
    assert!(node.metric("nsn_p2p_kademlia_answers_dropped_total{reason=\"far\"}") >= 1.0);
    node.stop().await.unwrap().unwrap();
}

/// Lookups wait for a free request slot. Announcements do not wait, but are repeated.
#[tokio::test]
async fn key_is_announced_despite_a_request_limit() {
    let storing_node = start(2, vec![], |_| {});
    let node = start_with_peers(vec![storing_node.address().await.unwrap()], |config| {
        config.dht.max_questions = 1;
        config.dht.cache = 0;
    })
    .await;
    let dht = &node.overlay.dht;
    dht.provide(key(0), ProvideClass::Kept).await.unwrap();
    let lookups = futures::stream::iter(1..).map(|n| dht.find_providers(key(n), 1));
    let lookups = lookups.buffer_unordered(50).for_each(|_| std::future::ready(()));
    tokio::select! {
        () = lookups => {}
        busy = node.wait_for_metric(failed("busy"), 1.0) => busy.unwrap(),
    }
    node.wait_for_metric("nsn_p2p_kademlia_provider_records_published", 1.0).await.unwrap();
    stop_all([node, storing_node]).await;
}
