//! Announcing over the network: peers receive a node's provider records in batches.

use crate::nodes::{identity, poll_until, start, start_on, stop_all};
use futures::future::join_all;
use nsn_p2p::{
    Config, PeerId, Standing,
    dht::{AnnounceStatus, Key, ProvideClass, ProvideError},
};
use nsn_testnet::{Node, Testnet};
use std::time::Duration;

const PUBLISHED: &str = "nsn_p2p_kademlia_provider_records_published";
const RECORDS: &str = "nsn_p2p_kademlia_sweep_records_total";
const MISSING: &str = "nsn_p2p_kademlia_sweep_tells_total{outcome=\"missing\"}";
const KEPT: &str = "nsn_p2p_kademlia_sweep_tells_total{outcome=\"kept\"}";

fn keys(count: u32) -> Vec<Key> {
    let id = |n: u32| [&n.to_le_bytes()[..], &[7; 28]].concat().try_into().unwrap();
    (0..count).map(|n| Key::shard(&id(n))).collect()
}

async fn provide(node: &Node, keys: &[Key]) {
    // All at once: one after the other, the calls would take many seconds and cause many rounds.
    let provided = keys.iter().map(|key| node.overlay.dht.provide(*key, ProvideClass::Kept));
    for provided in join_all(provided).await {
        provided.unwrap();
    }
}

/// Provides the keys and waits until all are announced.
async fn announce(node: &Node, keys: &[Key]) {
    provide(node, keys).await;
    node.wait_until_announced().await.unwrap();
}

/// Asserts that a node finds exactly this provider for each key.
async fn assert_found(node: &Node, keys: &[Key], provider: PeerId) {
    let found = keys.iter().map(|key| node.overlay.dht.find_providers(*key, 1));
    let found = join_all(found).await;
    let wanted = Ok(vec![provider]);
    let others: Vec<_> = found.iter().filter(|found| **found != wanted).collect();
    let failed =
        ["unreachable", "timeout", "unsupported", "broken", "malformed", "busy"].map(|why| {
            let metric = "nsn_p2p_kademlia_questions_failed_total";
            (why, node.metric(&format!("{metric}{{reason=\"{why}\"}}")))
        });
    assert!(others.is_empty(), "{} of {}, {failed:?}: {others:?}", others.len(), keys.len());
}

#[tokio::test]
async fn five_hundred_keys_are_announced_in_batches() {
    let patient = |config: &mut Config| {
        config.dht.sweep.collect = Duration::from_secs(2);
        // Twenty nodes share a thread here and receive 9,500 records, so short timeouts would cause
        // repeated records.
        config.dht.peer_timeout = Duration::from_secs(60);
        config.dht.query_timeout = Duration::from_secs(60);
        config.dht.min_patience = Duration::from_secs(60);
        config.dht.tell_timeout = Duration::from_secs(60);
        // On a busy machine, the first connections would be closed before the last ones are open.
        config.peers.idle_timeout = Duration::from_secs(300);
    };
    let mut net = Testnet::start(20, patient).await.unwrap();
    let publisher = net.nodes.remove(1);
    let keys = keys(500);
    announce(&publisher, &keys).await;
    // A key counts as announced once most of its peers store the record; the others get it too.
    publisher.wait_for_metric(RECORDS, 19.0 * 500.0).await.unwrap();
    publisher.wait_for_metric(KEPT, 2.0 * 19.0).await.unwrap();
    let status = publisher.overlay.dht.status().await.unwrap();
    assert_eq!((status.provided, status.unannounced), (500, 0));
    assert_eq!((status.sweep.network_size, status.sweep.done.announced), (Some(19), 500));
    let done = status.sweep.done;
    assert!(done.lookups <= 2, "{} lookups", done.lookups);
    assert_eq!((done.records, done.tells), (19 * 500, 19 * 2));
    assert_eq!(publisher.metric(MISSING), 0.0);
    let id = publisher.peer_id();
    publisher.stop().await.unwrap().unwrap();
    assert_found(&net.nodes[7], &keys, id).await;
    net.stop().await.unwrap();
}

#[tokio::test]
async fn peer_that_drops_records_is_detected() {
    let publisher = start(1, vec![], |_| {});
    let mut nodes = Vec::new();
    for n in 2..6 {
        nodes.push(start(n, vec![publisher.address().await.unwrap()], |config| {
            // A hundred simultaneous lookups with four peers on a busy machine: avoids early timeouts.
            config.dht.min_patience = Duration::from_secs(2);
            if n == 2 {
                config.dht.store.per_provider = 1;
            }
        }));
    }
    publisher.wait_for("all peers", |c| c.routing_table == 4).await.unwrap();
    let keys = keys(100);
    announce(&publisher, &keys).await;
    publisher.wait_for_metric(MISSING, 1.0).await.unwrap();
    assert!(publisher.metric(KEPT) >= 3.0, "one batch for each of the others");
    assert_eq!(publisher.metric(PUBLISHED), 100.0);
    let records = nodes[0].overlay.dht.status().await.unwrap().records;
    assert_eq!(records, 1);
    nodes[0].wait_for("all peers", |c| c.routing_table == 4).await.unwrap();
    assert_found(&nodes[0], &keys, publisher.peer_id()).await;
    stop_all(nodes).await;
    publisher.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn records_return_after_a_graylisting() {
    const PROVIDER: u8 = 99;
    let net = Testnet::start(2, |_| {}).await.unwrap();
    let bootnodes = vec![net.nodes[0].address().await.unwrap()];
    let provider = start_on(&net.reputation, PROVIDER, bootnodes, |_| {});
    let keys = keys(10);
    let held = async || net.nodes[0].overlay.dht.status().await.unwrap().records;
    let unannounced = async || provider.overlay.dht.status().await.unwrap().unannounced;
    announce(&provider, &keys).await;
    poll_until(20, async || held().await == keys.len()).await;

    let graylisted = Standing { seeder: 0, ..Standing::NEUTRAL };
    net.reputation.set(identity(PROVIDER).key(), Some(graylisted));
    poll_until(20, async || held().await == 0).await;
    poll_until(20, async || unannounced().await == keys.len()).await;

    net.reputation.set(identity(PROVIDER).key(), Some(Standing::NEUTRAL));
    poll_until(20, async || held().await == keys.len()).await;
    provider.wait_until_announced().await.unwrap();
    provider.stop().await.unwrap().unwrap();
    net.stop().await.unwrap();
}

#[tokio::test]
async fn restart_keeps_the_times_of_announcements() {
    let net = Testnet::start(2, |_| {}).await.unwrap();
    let (folder, keys) = (tempfile::tempdir().unwrap(), keys(50));
    for status in [AnnounceStatus::Pending, AnnounceStatus::Confirmed] {
        let bootnodes = vec![net.nodes[0].address().await.unwrap()];
        let node = start_on(&net.reputation, 99, bootnodes, |config| {
            config.dir = Some(folder.path().to_owned())
        });
        assert_eq!(node.overlay.dht.provide(keys[0], ProvideClass::Kept).await, Ok(status));
        announce(&node, &keys).await;
        node.stop().await.unwrap().unwrap();
    }
    net.stop().await.unwrap();
}

#[tokio::test]
async fn lone_node_shows_its_keys_and_limits_them() {
    let net = Testnet::start(1, |config| config.dht.max_cached = 1).await.unwrap();
    let (node, keys) = (&net.nodes[0], keys(2));
    let provide = |key| node.overlay.dht.provide(key, ProvideClass::Cached);
    assert_eq!(provide(keys[0]).await, Ok(AnnounceStatus::Pending));
    assert_eq!(provide(keys[1]).await, Err(ProvideError::Full(1)));
    assert_eq!(node.overlay.dht.find_providers(keys[1], 1).await, Ok(vec![]));
    node.wait_for_metric("nsn_p2p_kademlia_records_provided{class=\"cached\"}", 1.0).await.unwrap();
    assert_eq!(node.metric("nsn_p2p_kademlia_records_unannounced"), 1.0);
    assert_eq!(node.overlay.dht.status().await.unwrap().sweep.unannounced, 1);
    net.stop().await.unwrap();
}

#[tokio::test]
async fn list_replaces_the_previous_one_and_no_other_key() {
    let net = Testnet::start(1, |config| config.dht.max_kept = 101).await.unwrap();
    let (dht, keys) = (&net.nodes[0].overlay.dht, keys(200));
    dht.provide(keys[199], ProvideClass::Kept).await.unwrap();
    for (range, result) in
        [(0..100, Ok(())), (50..151, Err(ProvideError::Full(101))), (0..0, Ok(()))]
    {
        let list = keys[range.clone()].iter().map(|key| (*key, ProvideClass::Kept));
        assert_eq!(dht.provide_list(list.collect()).await, result);
        for (n, key) in keys.iter().enumerate() {
            let is_found = !dht.find_providers(*key, 1).await.unwrap().is_empty();
            assert_eq!(is_found, n == 199 || (range.contains(&n) && n != 150), "{range:?} {n}");
        }
    }
    net.stop().await.unwrap();
}
