//! Connections and service records between honest nodes.

use crate::nodes::{identity, poll_until, start_on, stop_all};
use nsn_p2p::{
    Closed, Standing,
    gossip::{PublishError, Topic},
    peers::{ConnectError, LocalServices, Roles, ServiceError, StatusError},
};
use nsn_testnet::{self as testnet, Node, Testnet};
use prometheus_endpoint::prometheus::TextEncoder;
use std::sync::Arc;

fn services() -> LocalServices {
    LocalServices {
        roles: Roles { super_node: true, relay: false },
        region: Some("eu-1".parse().unwrap()),
        https_addrs: vec![],
        https_listen: None,
        https_high_port: None,
        needs_443: false,
        arrivals: None,
        shard_listen: vec!["127.0.0.1:9003".parse().unwrap()],
        certificate_hashes: vec![[4; 32]],
        load: 17,
    }
}

#[tokio::test]
async fn service_record_is_fetched_verified_and_cached() {
    let net = Testnet::start(3, |_| {}).await.unwrap();
    let server = &net.nodes[1];
    server.overlay.peers.set_services(services()).await.unwrap();
    let record = net.nodes[2].overlay.peers.service_record(server.peer_id()).await.unwrap();
    assert_eq!(record.key, server.identity.key());
    assert_eq!(record.roles, services().roles);
    assert_eq!(record.region, services().region);
    assert_eq!(record.shard_addrs, ["/ip4/127.0.0.1/udp/9003/quic-v1".parse().unwrap()]);
    assert_eq!(record.certificate_hashes, services().certificate_hashes);
    assert_eq!(record.load, 17);

    let own = server.overlay.peers.service_record(server.peer_id()).await.unwrap();
    assert_eq!(own, record);
    let nothing = net.nodes[1].overlay.peers.service_record(net.nodes[0].peer_id()).await;
    assert_eq!(nothing, Err(ServiceError::NotOffered));

    let peers = net.nodes[2].overlay.peers.connected_peers().await.unwrap();
    let view = peers.iter().find(|p| p.peer_id == server.peer_id().to_string()).unwrap();
    assert_eq!(view.roles, Some(services().roles));
    assert!(view.agent.as_ref().unwrap().starts_with("nsn-node/"));
    assert_eq!(view.reputation, None);

    // Cached records need no connection.
    let peer = server.peer_id();
    let mut net = net;
    net.nodes.remove(1).stop().await.unwrap().unwrap();
    assert_eq!(net.nodes[1].overlay.peers.service_record(peer).await, Ok(record));
    net.stop().await.unwrap();
}

#[tokio::test]
async fn new_node_reaches_a_peer_it_never_met() {
    let net = Testnet::start(3, |_| {}).await.unwrap();
    net.nodes[2].overlay.peers.set_services(services()).await.unwrap();
    let late = start_on(&net.reputation, 99, vec![net.nodes[0].address().await.unwrap()], |_| {});
    late.wait_for("the bootnode", |c| c.routing_table >= 1).await.unwrap();
    let record = late.overlay.peers.service_record(net.nodes[2].peer_id()).await.unwrap();
    assert_eq!(record.key, net.nodes[2].identity.key());
    late.stop().await.unwrap().unwrap();
    net.stop().await.unwrap();
}

#[tokio::test]
async fn node_without_role_offers_no_services() {
    let net = Testnet::start(2, |_| {}).await.unwrap();
    let server = &net.nodes[0];
    let idle = LocalServices { roles: Roles::default(), ..services() };
    server.overlay.peers.set_services(idle).await.unwrap();
    let fetch = || net.nodes[1].overlay.peers.service_record(server.peer_id());
    assert_eq!(fetch().await, Err(ServiceError::NotOffered));
    server.overlay.peers.set_services(services()).await.unwrap();
    assert_eq!(fetch().await.map(|record| record.roles), Ok(services().roles));
    net.stop().await.unwrap();
}

#[tokio::test]
async fn gauges_are_zero_after_the_overlay_ends() {
    let mut net = Testnet::start(2, |_| {}).await.unwrap();
    let node = net.nodes.remove(1);
    let gauges = [
        "nsn_p2p_active_connections",
        "nsn_p2p_connected_peers",
        "nsn_p2p_kademlia_routing_table_size",
        "nsn_p2p_gossipsub_mesh_size{topic=\"tasks\"}",
    ];
    for gauge in gauges {
        node.wait_for_metric(gauge, 1.0).await.unwrap();
    }
    let registry = node.registry.clone();
    node.stop().await.unwrap().unwrap();
    let text = TextEncoder::new().encode_to_string(&registry.gather()).unwrap();
    for gauge in gauges {
        assert!(text.lines().any(|line| line == format!("{gauge} 0")), "{gauge}: {text}");
    }
    net.stop().await.unwrap();
}

#[tokio::test]
async fn unknown_peer_is_unreachable() {
    let net = Testnet::start(2, |_| {}).await.unwrap();
    let unknown = identity(77).peer_id();
    assert_eq!(
        net.nodes[0].overlay.peers.service_record(unknown).await,
        Err(ServiceError::Unreachable)
    );
    net.stop().await.unwrap();
}

#[tokio::test]
async fn status_reflects_the_overlay() {
    let net = Testnet::start(3, |_| {}).await.unwrap();
    let status = net.nodes[1].overlay.peers.status().await.unwrap();
    assert_eq!(status.peer_id, net.nodes[1].peer_id().to_string());
    assert_eq!(status.connected_peers, 2);
    assert_eq!(status.routing_table, 2);
    assert_eq!(status.mode, "server");
    assert_eq!(status.listen_addrs.len(), 1);
    assert_eq!(status.external_addrs, status.listen_addrs);
    assert!(status.topics.iter().all(|t| t.subscribers == 2), "{:?}", status.topics);
    assert_eq!(net.nodes[1].metric("nsn_p2p_connected_peers"), 2.0);
    assert_eq!(net.nodes[1].metric("nsn_p2p_connection_limit"), 256.0);
    assert!(net.nodes[1].metric("nsn_p2p_bytes_sent_total") > 0.0);
    assert!(net.nodes[1].metric("nsn_p2p_bytes_received_total") > 0.0);
    net.nodes[1].wait_for_metric("nsn_p2p_kademlia_bootstrap_success_total", 1.0).await.unwrap();
    net.nodes[1]
        .wait_for_metric("nsn_p2p_gossipsub_mesh_size{topic=\"video\"}", 1.0)
        .await
        .unwrap();
    net.stop().await.unwrap();
}

#[tokio::test]
async fn reputation_affects_gossip_score_and_connections() {
    let net = Testnet::start(3, |_| {}).await.unwrap();
    let (watcher, subject) = (&net.nodes[0], &net.nodes[1]);
    let subject_id = subject.peer_id().to_string();
    let view = || async {
        let peers = watcher.overlay.peers.connected_peers().await.unwrap();
        peers.into_iter().find(|p| p.peer_id == subject_id)
    };
    assert!(view().await.unwrap().gossip_score >= 0.0);

    let poor = Standing { total: 250, director: 250, validator: 250, seeder: 250 };
    net.reputation.set(subject.identity.key(), Some(poor));
    // The change and the query use different channels.
    poll_until(1, async || view().await.unwrap().gossip_score <= -10.0).await;
    assert_eq!(view().await.unwrap().reputation, Some(poor));
    net.reputation.set(subject.identity.key(), Some(Standing::NEUTRAL));
    poll_until(1, async || view().await.unwrap().gossip_score >= 0.0).await;

    let addr = subject.address().await.unwrap();
    let bad = Standing { seeder: 100, ..Standing::NEUTRAL };
    net.reputation.set(subject.identity.key(), Some(bad));
    subject.wait_for("all to hang up", |c| c.connected == 0).await.unwrap();
    watcher
        .wait_for("the peer to leave", |c| c.connected == 1 && c.routing_table == 1)
        .await
        .unwrap();
    assert!(matches!(
        watcher.overlay.peers.connect(addr).await,
        Err(ConnectError::Refused(reason)) if reason.contains("graylisted")
    ));
    // The peer keeps dialling its bootnode and is refused.
    let refused = "nsn_p2p_connections_refused_total{reason=\"graylisted\"}";
    let before = watcher.metric(refused);
    watcher.wait_for_metric(refused, before + 2.0).await.unwrap();
    assert!(view().await.is_none());

    net.reputation.set(subject.identity.key(), None);
    net.wait_connected().await.unwrap();
    net.stop().await.unwrap();
}

#[tokio::test]
async fn full_node_refuses_and_counts_connections() {
    let chain = Arc::default();
    let start = |n, max, bootnodes| {
        start_on(&chain, n, bootnodes, |config| config.peers.max_connections = max)
    };
    // One outbound and one inbound connection: the other slot is reserved for outbound ones.
    let dialled = start(4, 8, vec![]);
    let full = start(1, 2, vec![dialled.address().await.unwrap()]);
    full.wait_for("whom it dialled", |c| c.connected == 1).await.unwrap();
    let bootnodes = vec![full.address().await.unwrap()];
    let first = start(2, 8, bootnodes.clone());
    full.wait_for("its two peers", |c| c.connected == 2).await.unwrap();
    let second = start(3, 8, bootnodes);
    full.wait_for_metric("nsn_p2p_connections_refused_total{reason=\"total\"}", 1.0).await.unwrap();
    assert_eq!(full.metric("nsn_p2p_active_connections"), 2.0);
    second
        .wait_for_metric("nsn_p2p_connections_failed_total{reason=\"transport\"}", 1.0)
        .await
        .unwrap();
    stop_all([full, dialled, first, second]).await;
}

#[tokio::test]
async fn peers_of_different_chains_disconnect() {
    let chain = Arc::default();
    let start = |n, genesis| Node::start(testnet::config(), identity(n), genesis, &chain).unwrap();
    let (ours, theirs) = (start(1, [1; 32]), start(2, [2; 32]));
    let addr = theirs.address().await.unwrap();
    assert_eq!(ours.overlay.peers.connect(addr).await, Ok(theirs.peer_id()));
    ours.wait_for("the stranger to leave", |c| c.connected == 0).await.unwrap();
    let refused = "nsn_p2p_connections_refused_total{reason=\"other_chain\"}";
    assert!(ours.metric(refused) + theirs.metric(refused) >= 1.0);
    assert_eq!(ours.overlay.peers.status().await.unwrap().routing_table, 0);
    ours.stop().await.unwrap().unwrap();
    theirs.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn shutdown_closes_connections_and_handles() {
    let mut net = Testnet::start(2, |_| {}).await.unwrap();
    let node = net.nodes.remove(1);
    let overlay = node.overlay.clone();
    let mut subscription = overlay.gossip.subscribe(Topic::Tasks).unwrap();
    let mut changes = overlay.peers.changes();
    node.stop().await.unwrap().unwrap();
    net.nodes[0].wait_for("the peer to leave", |c| c.connected == 0).await.unwrap();
    assert!(net.nodes[0].metric("nsn_p2p_connections_closed_total") >= 1.0);
    assert!(net.nodes[0].metric("nsn_p2p_connection_duration_seconds_count") >= 1.0);

    assert!(subscription.recv().await.is_none());
    assert!(changes.wait_for(|_| false).await.is_err());
    assert_eq!(overlay.peers.status().await.err(), Some(StatusError::Closed(Closed)));
    let closed = PublishError::Closed(Closed);
    assert_eq!(overlay.gossip.publish(Topic::Tasks, vec![]).await, Err(closed));
    let key = nsn_p2p::dht::Key::shard(&[0; 32]);
    assert!(overlay.dht.provide(key, nsn_p2p::dht::ProvideClass::Kept).await.is_err());
    assert!(overlay.dht.find_providers(key, 1).await.is_err());
    net.stop().await.unwrap();
}

#[tokio::test]
async fn dropped_driver_closes_its_handles() {
    let identity = identity(1);
    let chain = testnet::StaticReputation::default();
    let deps = nsn_p2p::Deps {
        identity,
        genesis_hash: testnet::GENESIS,
        reputation_changed: chain.changed(),
        reputation: Arc::new(chain),
        metrics: nsn_p2p::Metrics::unregistered().unwrap(),
        problems: nsn_base::Problems::default(),
    };
    let (overlay, driver) = nsn_p2p::build(testnet::config(), deps).unwrap();
    let status = tokio::spawn(async move { overlay.peers.status().await });
    tokio::task::yield_now().await;
    drop(driver);
    assert_eq!(status.await.unwrap().err(), Some(StatusError::Closed(Closed)));
}
