//! Unused connections are closed, and those in use are kept.
//!
//! The tests measure time with passing peers, which connect without using the connection. After two
//! of them were disconnected one after the other, any other connection that was already unused
//! would be closed too.

use crate::{
    hidden::{Hidden, PeerEvent},
    nat::method,
    nodes::{self, TIMEOUT, stop_all},
    raw::Raw,
};
use nsn_p2p::{Config, Standing, dht::Key, nat::Strategy};
use nsn_testnet::{
    Node, StaticReputation,
    stock::protocol,
    wire::{GET_PROVIDERS, answer},
};
use std::{sync::Arc, time::Duration};
use tokio::time::timeout;

const IDLE: Duration = Duration::from_secs(1);

fn start(n: u8, tweak: impl FnOnce(&mut Config)) -> Node {
    start_on(&Arc::default(), n, tweak)
}

fn start_on(chain: &Arc<StaticReputation>, n: u8, tweak: impl FnOnce(&mut Config)) -> Node {
    nodes::start_on(chain, n, vec![], |config| {
        config.bootstrap.min_peers = 0;
        config.peers.idle_timeout = IDLE;
        config.shards.kept_for = Duration::ZERO;
        tweak(config);
    })
}

fn closed(node: &Node) -> f64 {
    node.metric("nsn_p2p_connections_closed_total")
}

/// Lets two passing peers connect and time out, one after the other. No other connection may close.
async fn let_two_peers_time_out(node: &Node) {
    let (addr, before) = (node.address().await.unwrap(), closed(node));
    for secret in [201, 202] {
        let mut passing_peer = Hidden::start(secret);
        passing_peer.dial(addr.clone()).await;
        passing_peer.until(PeerEvent::Connected { peer: node.peer_id(), relayed: false }).await;
        passing_peer.until(PeerEvent::Closed { peer: node.peer_id(), relayed: false }).await;
    }
    node.wait_for_metric("nsn_p2p_connections_closed_total", before + 2.0).await.unwrap();
    assert_eq!(closed(node) - before, 2.0);
}

async fn wait_until_disconnected(node: &Node) {
    node.wait_for("the idle connection to close", |c| c.connected == 0).await.unwrap();
}

#[tokio::test]
async fn reservations_and_circuits_keep_connections() {
    let relay = start(1, |_| {});
    let addr = relay.address().await.unwrap();
    let mut hidden_peer = Hidden::start(7);
    hidden_peer.reserve(&addr).await;
    let_two_peers_time_out(&relay).await;

    let mut client = Hidden::start(8);
    client.dial(hidden_peer.through(&addr)).await;
    client.until(PeerEvent::Connected { peer: hidden_peer.peer_id, relayed: true }).await;
    let_two_peers_time_out(&relay).await;
    let circuits = relay.overlay.nat.status().await.unwrap().circuits;
    assert_eq!((circuits.reservations, circuits.carried), (1, 1));

    // When the circuit ends, the peer at its other end has no use for the connection any more.
    let hidden_id = hidden_peer.peer_id;
    drop(hidden_peer);
    client.until(PeerEvent::Closed { peer: hidden_id, relayed: true }).await;
    client.until(PeerEvent::Closed { peer: relay.peer_id(), relayed: false }).await;
    wait_until_disconnected(&relay).await;
    relay.stop().await.unwrap().unwrap();
}

/// The relay is an overlay node that exchanges gossip with this node; the idle connection is the
/// circuit.
#[tokio::test]
async fn idle_circuit_is_closed_despite_hole_punching() {
    let long = |config: &mut Config| config.peers.idle_timeout = Duration::from_secs(300);
    let relay = start(1, long);
    let addr = relay.address().await.unwrap();
    let mut hidden_peer = Hidden::start(7);
    hidden_peer.reserve(&addr).await;
    let node = start(2, |config| {
        config.nat.strategies.order = vec![Strategy::Direct, Strategy::Punch, Strategy::Relay];
    });
    node.overlay.peers.connect(hidden_peer.through(&addr)).await.unwrap();
    hidden_peer.until(PeerEvent::Connected { peer: node.peer_id(), relayed: true }).await;
    hidden_peer.until(PeerEvent::Closed { peer: node.peer_id(), relayed: true }).await;
    let status = node.overlay.nat.status().await.unwrap();
    assert_eq!(method(&status, hidden_peer.peer_id), None);
    stop_all([node, relay]).await;
}

#[tokio::test]
async fn pending_request_keeps_its_connection() {
    let (sender, mut requests) = tokio::sync::mpsc::unbounded_channel();
    let silent = Raw::server(100, move |question| {
        if question[1] != GET_PROVIDERS {
            return Some(answer(question[1], &[]));
        }
        sender.send(()).unwrap();
        None
    })
    .await;
    let node = start(1, |config| {
        config.dht.query_timeout = Duration::from_secs(60);
        config.dht.peer_timeout = Duration::from_secs(60);
    });
    node.overlay.peers.connect(silent.addr.clone()).await.unwrap();
    node.wait_for("the silent peer", |c| c.routing_table == 1).await.unwrap();

    let dht = node.overlay.dht.clone();
    let lookup = tokio::spawn(async move { dht.find_providers(Key::shard(&[1; 32]), 1).await });
    timeout(TIMEOUT, requests.recv()).await.unwrap().unwrap();
    let_two_peers_time_out(&node).await;
    assert_eq!(node.metric("nsn_p2p_kademlia_questions_in_flight"), 1.0);
    node.stop().await.unwrap().unwrap();
    lookup.await.unwrap().unwrap_err();
}

#[tokio::test]
async fn open_shard_stream_keeps_its_connection() {
    let silent = Raw::silent(6, protocol("shard/1")).await;
    let node = start(1, |_| {});
    let peer = node.overlay.peers.connect(silent.addr.clone()).await.unwrap();
    let stream = node.overlay.shards.open(peer).await.unwrap();
    let_two_peers_time_out(&node).await;
    drop(stream);
    wait_until_disconnected(&node).await;
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn connection_is_kept_after_a_shard_stream() {
    let silent = Raw::silent(6, protocol("shard/1")).await;
    let node = start(1, |config| config.shards.kept_for = Duration::from_secs(300));
    let peer = node.overlay.peers.connect(silent.addr.clone()).await.unwrap();
    drop(node.overlay.shards.open(peer).await.unwrap());
    let_two_peers_time_out(&node).await;
    node.overlay.shards.open(peer).await.unwrap();
    assert_eq!(node.metric("nsn_p2p_connections_closed_total"), 2.0, "the passing peers");
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn mesh_membership_keeps_its_connection() {
    let stranger = Raw::stranger(5, vec![]).await;
    let node = start(1, |config| config.gossip.heartbeat = Duration::from_millis(100));
    node.overlay.peers.connect(stranger.addr.clone()).await.unwrap();
    let mesh = "nsn_p2p_gossipsub_mesh_size{topic=\"tasks\"}";
    node.wait_for_metric(mesh, 1.0).await.unwrap();
    let_two_peers_time_out(&node).await;
    assert_eq!(node.metric(mesh), 1.0);
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn gossip_without_mesh_keeps_no_connection() {
    let chain = Arc::new(StaticReputation::default());
    let nodes = [start_on(&chain, 1, |_| {}), start_on(&chain, 2, |_| {})];
    for node in &nodes {
        // High enough to stay connected and exchange gossip, too low for mesh membership.
        let low = Standing { total: 300, ..Standing::NEUTRAL };
        chain.set(node.identity.key(), Some(low));
    }
    nodes[0].overlay.peers.connect(nodes[1].address().await.unwrap()).await.unwrap();
    nodes[0].wait_for("the other's topics", |c| c.fewest_listeners == 1).await.unwrap();
    for node in &nodes {
        wait_until_disconnected(node).await;
    }
    stop_all(nodes).await;
}
