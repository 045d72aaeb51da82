//! The directory between honest nodes.

use crate::nodes::start;
use nsn_p2p::dht::{AnnounceStatus, Key, ProvideClass};
use nsn_testnet::{Node, Testnet};

#[tokio::test]
async fn provider_is_found_even_after_it_has_left() {
    // Without a cache, each search sends requests.
    let mut net = Testnet::start(4, |config| config.dht.cache = 0).await.unwrap();
    let key = Key::shard(&[1; 32]);
    let publisher = net.nodes[1].peer_id();
    let dht = &net.nodes[1].overlay.dht;
    assert_eq!(dht.provide(key, ProvideClass::Kept).await, Ok(AnnounceStatus::Pending));
    net.nodes[1].wait_until_announced().await.unwrap();
    assert_eq!(dht.provide(key, ProvideClass::Kept).await, Ok(AnnounceStatus::Confirmed));
    assert_eq!(net.nodes[1].metric("nsn_p2p_kademlia_provider_records_published"), 1.0);
    for node in &net.nodes {
        let found = node.overlay.dht.find_providers(key, 1).await.unwrap();
        assert_eq!(found, [publisher], "the publisher itself included");
    }
    net.nodes.remove(1).stop().await.unwrap().unwrap();
    for node in &net.nodes {
        assert_eq!(node.overlay.dht.find_providers(key, 1).await.unwrap(), [publisher]);
    }
    net.stop().await.unwrap();
}

#[tokio::test]
async fn many_providers_are_found_and_unknown_keys_have_none() {
    let net = Testnet::start(4, |_| {}).await.unwrap();
    let key = Key::content(&[2; 32]);
    for node in &net.nodes[1..] {
        node.overlay.dht.provide(key, ProvideClass::Kept).await.unwrap();
        node.wait_until_announced().await.unwrap();
    }
    let mut found = net.nodes[0].overlay.dht.find_providers(key, 3).await.unwrap();
    found.sort();
    let mut wanted: Vec<_> = net.nodes[1..].iter().map(Node::peer_id).collect();
    wanted.sort();
    assert_eq!(found, wanted);
    let nothing = net.nodes[0].overlay.dht.find_providers(Key::shard(&[2; 32]), 3).await;
    assert_eq!(nothing, Ok(vec![]), "a shard is no content");
    net.stop().await.unwrap();
}

#[tokio::test]
async fn early_key_is_announced_when_peers_appear() {
    let first = start(1, vec![], |_| {});
    let key = Key::shard(&[3; 32]);
    assert_eq!(
        first.overlay.dht.provide(key, ProvideClass::Kept).await,
        Ok(AnnounceStatus::Pending)
    );
    assert_eq!(first.overlay.dht.find_providers(key, 1).await, Ok(vec![first.peer_id()]));
    assert_eq!(first.overlay.dht.status().await.unwrap().unannounced, 1);

    let second = start(2, vec![first.address().await.unwrap()], |_| {});
    first.wait_for_metric("nsn_p2p_kademlia_provider_records_published", 1.0).await.unwrap();
    second.wait_for_metric("nsn_p2p_kademlia_records_held", 1.0).await.unwrap();
    assert_eq!(first.overlay.dht.status().await.unwrap().unannounced, 0);
    // The second node answers now.
    let publisher = first.peer_id();
    first.stop().await.unwrap().unwrap();
    assert_eq!(second.overlay.dht.find_providers(key, 1).await, Ok(vec![publisher]));
    second.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn a_hundred_keys_are_provided_and_found() {
    let net = Testnet::start(3, |_| {}).await.unwrap();
    let keys: Vec<Key> = (0..100u8).map(|n| Key::shard(&[n; 32])).collect();
    for key in &keys {
        net.nodes[1].overlay.dht.provide(*key, ProvideClass::Cached).await.unwrap();
    }
    net.nodes[1].wait_until_announced().await.unwrap();
    let find = keys.iter().map(|key| net.nodes[2].overlay.dht.find_providers(*key, 1));
    for found in futures::future::join_all(find).await {
        assert_eq!(found, Ok(vec![net.nodes[1].peer_id()]));
    }
    assert_eq!(net.nodes[1].overlay.dht.status().await.unwrap().provided, 100);
    assert_eq!(net.nodes[1].overlay.dht.stop_providing(keys[0]).await, Ok(true));
    assert_eq!(net.nodes[1].overlay.dht.stop_providing(keys[0]).await, Ok(false));
    assert_eq!(net.nodes[1].overlay.dht.status().await.unwrap().provided, 99);
    net.stop().await.unwrap();
}
