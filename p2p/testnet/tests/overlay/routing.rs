//! Admission to the routing table.

use crate::{
    nodes::{QUIC, identity, poll_until, start_at, start_on, stop_all},
    reachable::{ClaimsEvent, claims},
};
use futures::StreamExt;
use libp2p::{identify, kad::Mode, swarm::SwarmEvent};
use nsn_p2p::{AddressPolicy, Config, Standing};
use nsn_testnet::stock::run_until;
use std::sync::Arc;

/// Starts a node with `tweak`, to which `count` nodes connect. Waits until one is refused for
/// `reason`, and returns the size of the routing table then.
async fn table_size_after_refusal(count: u8, reason: &str, tweak: impl Fn(&mut Config)) -> usize {
    let node = start_at(1, &[QUIC], vec![], tweak);
    let addr = node.address().await.unwrap();
    let mut others = Vec::new();
    for n in 2..2 + count {
        let other = start_at(n, &[QUIC], vec![], |_| {});
        other.overlay.peers.connect(addr.clone()).await.unwrap();
        others.push(other);
    }
    let sample = format!("nsn_p2p_kademlia_routing_refused_total{{reason=\"{reason}\"}}").leak();
    node.wait_for_metric(sample, 1.0).await.unwrap();
    let table_size = node.overlay.dht.status().await.unwrap().routing_table;
    stop_all(others.into_iter().chain([node])).await;
    table_size
}

#[tokio::test]
async fn peers_of_one_network_are_limited_in_the_table() {
    let limit = |config: &mut Config| config.dht.max_group_in_table = Some(1);
    assert_eq!(table_size_after_refusal(2, "group_in_table", limit).await, 1);
}

#[tokio::test]
async fn peers_of_one_network_are_limited_in_a_bucket() {
    // Among six peers, at least two are in the same bucket.
    let limit = |config: &mut Config| config.dht.max_group_in_bucket = Some(1);
    assert!(table_size_after_refusal(6, "group_in_bucket", limit).await < 6);
}

#[tokio::test]
async fn full_bucket_accepts_no_more_peers() {
    let small = |config: &mut Config| config.dht.replication = 1;
    assert!(table_size_after_refusal(6, "bucket_full", small).await < 6);
}

#[tokio::test]
async fn peer_without_usable_address_is_not_added() {
    let public = |config: &mut Config| {
        config.address_policy = AddressPolicy::Global;
        config.public_addrs = vec!["/ip4/8.8.8.8/tcp/9000".parse().unwrap()];
    };
    assert_eq!(table_size_after_refusal(1, "no_address", public).await, 0);
}

/// Two nodes with one key share the connections that their peer allows one key.
#[tokio::test]
async fn peer_without_free_connections_is_still_checked() {
    let node = start_at(1, &[QUIC], vec![], |config| config.peers.max_per_peer = 1);
    let other = start_at(2, &[QUIC], vec![], |_| {});
    other.overlay.peers.connect(node.address().await.unwrap()).await.unwrap();
    node.wait_for("the peer in the routing table", |c| c.routing_table == 1).await.unwrap();
    stop_all([other, node]).await;
}

/// A node may read new reputation before its notification arrives, and disconnects the peer only
/// then.
#[tokio::test]
async fn graylisted_peer_is_not_added() {
    let chain = Arc::default();
    let node = start_on(&chain, 1, vec![], |_| {});
    let mut peer = claims(2);
    peer.behaviour_mut().kad.set_mode(Some(Mode::Client));
    peer.dial(node.address().await.unwrap()).unwrap();
    // Identify pushes are sent only after both sides have identified themselves.
    while !matches!(
        peer.select_next_some().await,
        SwarmEvent::Behaviour(ClaimsEvent::Identify(identify::Event::Received { .. }))
    ) {}
    let identified = poll_until(10, async || {
        let peers = node.overlay.peers.connected_peers().await.unwrap();
        peers.iter().any(|peer| peer.agent.is_some())
    });
    run_until(&mut peer, identified).await;
    let bad = Standing { seeder: 0, ..Standing::NEUTRAL };
    chain.set_silently(identity(2).key(), Some(bad));
    peer.behaviour_mut().kad.set_mode(Some(Mode::Server));
    let refused = "nsn_p2p_kademlia_routing_refused_total{reason=\"graylisted\"}";
    run_until(&mut peer, node.wait_for_metric(refused, 1.0)).await.unwrap();
    assert_eq!(node.overlay.dht.status().await.unwrap().routing_table, 0);
    node.stop().await.unwrap().unwrap();
}
