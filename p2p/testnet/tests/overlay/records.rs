//! Which provider records of other peers a node stores, and which it refuses.

use crate::{
    nodes::{identity, start, start_on},
    raw::Raw,
};
use nsn_p2p::{
    AddressPolicy, Multiaddr, Standing,
    dht::{AnnounceStatus, Key, ProvideClass},
};
use nsn_testnet::{
    StaticReputation,
    stock::rsa,
    wire::{PUT_VALUE, contains_bytes, field, kad_message, providers_request, record},
};
use std::{sync::Arc, time::Duration};

const HELD: &str = "nsn_p2p_kademlia_records_held";

fn refused(reason: &str) -> &'static str {
    format!("nsn_p2p_kademlia_records_refused_total{{reason=\"{reason}\"}}").leak()
}

fn displaced(reason: &str) -> &'static str {
    format!("nsn_p2p_kademlia_records_displaced_total{{reason=\"{reason}\"}}").leak()
}

fn key(n: u16) -> [u8; 32] {
    let mut key = [7; 32];
    key[..2].copy_from_slice(&n.to_be_bytes());
    key
}

fn bind(chain: &StaticReputation, secret: u8) {
    let key = identity(secret).key();
    chain.set(key, Some(Standing::NEUTRAL));
}

#[tokio::test]
async fn flood_from_one_peer_is_limited() {
    let chain = Arc::default();
    let node = start_on(&chain, 1, vec![], |config| {
        config.dht.store.per_provider = 300;
        config.dht.store.burst = 500;
        config.dht.store.rate = 1;
    });
    let own = Key::shard(&[1; 32]);
    assert_eq!(
        node.overlay.dht.provide(own, ProvideClass::Kept).await,
        Ok(AnnounceStatus::Pending)
    );
    let mut flood = Raw::connect(2, node.address().await.unwrap()).await;
    flood.provide((0..1000).map(key)).await;
    node.wait_for_metric(HELD, 300.0).await.unwrap();
    // 500 of a thousand are within the burst, and a few more arrive later.
    let (per_provider, rate) = (node.metric(refused("per_provider")), node.metric(refused("rate")));
    assert!(per_provider >= 200.0 && rate >= 400.0, "{per_provider} {rate}");
    assert_eq!(per_provider + rate, 700.0);
    assert_eq!(node.metric(HELD), 300.0);
    // The node returns its own record to all peers.
    let answer = flood.send_records(&[], own.as_bytes()).await;
    assert!(contains_bytes(&answer, &node.peer_id().to_bytes()));
    assert_eq!(node.overlay.dht.find_providers(own, 1).await, Ok(vec![node.peer_id()]));
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn flood_of_unbound_peers_evicts_only_unbound_records() {
    let chain = Arc::default();
    bind(&chain, 50);
    let node = start_on(&chain, 1, vec![], |config| {
        config.dht.store.total = 100;
        config.dht.store.providers = 12;
    });
    let address = node.address().await.unwrap();
    let mut bound = Raw::connect(50, address.clone()).await;
    bound.provide((0..20).map(key)).await;
    for secret in 2..22 {
        let mut flood = Raw::connect(secret, address.clone()).await;
        flood.provide((0..100).map(|n| key(u16::from(secret) * 100 + n))).await;
    }
    assert_eq!(node.overlay.dht.status().await.unwrap().records, 100);
    assert!(node.metric(refused("total")) > 0.0);
    assert!(node.metric(refused("providers")) > 0.0, "eleven of them were enough");
    node.wait_for_metric(displaced("total"), 1.0).await.unwrap();
    let mut client = Raw::connect(60, address).await;
    for n in 0..20 {
        let answer = client.send_records(&[], &key(n)).await;
        assert!(contains_bytes(&answer, &bound.peer_id.to_bytes()), "{n}");
    }
    // A new bound peer still gets a slot, which evicts an unbound one.
    bind(&chain, 51);
    let mut late = Raw::connect(51, node.address().await.unwrap()).await;
    late.provide([key(9999)]).await;
    node.wait_for_metric(displaced("providers"), 1.0).await.unwrap();
    assert!(contains_bytes(&client.send_records(&[], &key(9999)).await, &late.peer_id.to_bytes()));
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn bound_provider_evicts_an_unbound_one() {
    let chain = Arc::default();
    let node = start_on(&chain, 1, vec![], |config| config.dht.store.per_key = 2);
    let address = node.address().await.unwrap();
    let mut senders = Vec::new();
    for secret in 2..5 {
        let mut sender = Raw::connect(secret, address.clone()).await;
        sender.provide([key(1)]).await;
        senders.push(sender);
    }
    node.wait_for_metric(refused("per_key"), 1.0).await.unwrap();
    bind(&chain, 9);
    let mut bound = Raw::connect(9, address).await;
    bound.provide([key(1)]).await;
    node.wait_for_metric(displaced("per_key"), 1.0).await.unwrap();
    let answer = senders[2].send_records(&[], &key(1)).await;
    assert!(contains_bytes(&answer, &bound.peer_id.to_bytes()));
    assert!(!contains_bytes(&answer, &senders[0].peer_id.to_bytes()), "the oldest was evicted");
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn keys_of_invalid_length_are_refused() {
    let node = start(1, vec![], |_| {});
    let mut sender = Raw::connect(2, node.address().await.unwrap()).await;
    let own = sender.peer_id;
    let sizes = [0, 1, 31, 33, 64, 8000];
    let records: Vec<_> = sizes.iter().map(|size| record(&vec![1; *size], own, &[])).collect();
    sender.send_records(&records, &key(1)).await;
    node.wait_for_metric(refused("key_size"), 6.0).await.unwrap();
    assert_eq!(node.overlay.dht.status().await.unwrap().records, 0);
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn value_records_are_refused() {
    let node = start(1, vec![], |_| {});
    let mut sender = Raw::connect(2, node.address().await.unwrap()).await;
    let value = [field(1, &key(1)), field(2, b"text")].concat();
    // libp2p's Kademlia responds as if the value was stored.
    assert!(!sender.ask(kad_message(PUT_VALUE, &[field(3, &value)])).await.is_empty());
    assert_eq!(node.metric(refused("value")), 1.0);
    sender.provide([key(2)]).await;
    assert_eq!(node.overlay.dht.status().await.unwrap().records, 1);
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn requests_with_invalid_keys_are_counted() {
    let node = start(1, vec![], |_| {});
    let mut sender = Raw::connect(2, node.address().await.unwrap()).await;
    for (size, count) in [(31, 1.0), (32, 1.0), (33, 2.0)] {
        assert!(!sender.ask(providers_request(&vec![1; size])).await.is_empty());
        assert_eq!(node.metric(refused("question")), count);
    }
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn records_for_another_provider_are_refused() {
    let node = start(1, vec![], |_| {});
    let address = node.address().await.unwrap();
    let mut liar = Raw::connect(2, address.clone()).await;
    let other = identity(3).peer_id();
    for (other, count) in [(other, 1.0), (rsa(), 2.0)] {
        let answer = liar.send_records(&[record(&key(1), other, &[])], &key(1)).await;
        assert!(!contains_bytes(&answer, &other.to_bytes()));
        assert_eq!(node.metric(refused("not_own")), count);
    }
    // The next record confirms that this one was read.
    liar.provide([key(2)]).await;
    assert_eq!(node.overlay.dht.status().await.unwrap().records, 1);
    let mut client = Raw::connect(4, address).await;
    assert!(!contains_bytes(&client.send_records(&[], &key(1)).await, &other.to_bytes()));
    assert!(contains_bytes(&client.send_records(&[], &key(2)).await, &liar.peer_id.to_bytes()));
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn private_and_surplus_addresses_are_not_returned() {
    let node = start(1, vec![], |config| {
        config.address_policy = AddressPolicy::Global;
        config.public_addrs = vec!["/ip4/8.8.8.8/tcp/9000".parse().unwrap()];
    });
    let address = node.address().await.unwrap();
    let addr = |text: &str| text.parse::<Multiaddr>().unwrap();
    let private =
        [addr("/ip4/127.0.0.1/tcp/77"), addr("/ip4/10.1.2.3/tcp/77"), addr("/ip6/::1/tcp/77")];
    let public: Vec<Multiaddr> =
        (1..=900u16).map(|port| addr(&format!("/ip4/9.9.9.9/tcp/{port}"))).collect();
    let mut sender = Raw::connect(2, address.clone()).await;
    let own = sender.peer_id;
    let advertised: Vec<_> = private.iter().chain(&public).cloned().collect();
    let message = record(&key(1), own, &advertised);
    assert!(message.len() > 9000, "{}", message.len());
    sender.send_records(&[message], &key(1)).await;
    let answer = Raw::connect(3, address).await.send_records(&[], &key(1)).await;
    assert!(contains_bytes(&answer, &own.to_bytes()));
    for address in &private {
        assert!(!contains_bytes(&answer, &address.to_vec()), "{address}");
    }
    let returned =
        public.iter().filter(|address| contains_bytes(&answer, &address.to_vec())).count();
    assert_eq!(returned, 2);
    for (reason, count) in [("not_allowed", 3.0), ("surplus", 898.0)] {
        let name = "nsn_p2p_kademlia_record_addresses_left_out_total";
        let sample = format!("{name}{{reason=\"{reason}\"}}").leak();
        node.wait_for_metric(sample, count).await.unwrap();
        assert_eq!(node.metric(sample), count);
    }
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn own_records_reveal_no_private_address() {
    let public: Multiaddr = "/ip4/8.8.8.8/tcp/9000".parse().unwrap();
    let node = start(1, vec![], |config| {
        config.address_policy = AddressPolicy::Global;
        config.public_addrs = vec![public.clone()];
    });
    let own = Key::shard(&[1; 32]);
    node.overlay.dht.provide(own, ProvideClass::Kept).await.unwrap();
    let listen = node.wait_for("the listener", |c| !c.listen.is_empty()).await.unwrap().listen;
    let mut client = Raw::connect(2, node.address().await.unwrap()).await;
    let answer = client.send_records(&[], own.as_bytes()).await;
    assert!(contains_bytes(&answer, &public.to_vec()));
    assert!(!contains_bytes(&answer, &listen[0].to_vec()), "{}", listen[0]);
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn invalid_messages_end_only_their_stream() {
    let node = start(1, vec![], |_| {});
    let mut sender = Raw::connect(2, node.address().await.unwrap()).await;
    let own = sender.peer_id;
    let long = record(&vec![1; 20_000], own, &[]);
    for bytes in [vec![0xff; 100], vec![5, 1, 2, 3, 4, 5], long, vec![3, 8, 99, 0]] {
        assert!(sender.ask(bytes).await.is_empty());
    }
    sender.provide([key(1)]).await;
    assert_eq!(node.overlay.dht.status().await.unwrap().records, 1);
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn expired_records_are_counted() {
    let node = start(1, vec![], |config| {
        config.dht.record_ttl = Duration::from_millis(300);
        config.dht.renew_after = Duration::from_millis(200);
    });
    let mut sender = Raw::connect(2, node.address().await.unwrap()).await;
    sender.provide([key(1), key(2)]).await;
    node.wait_for_metric("nsn_p2p_kademlia_records_expired_total", 2.0).await.unwrap();
    assert_eq!(node.overlay.dht.status().await.unwrap().records, 0);
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn graylisted_provider_loses_its_records() {
    let chain: Arc<StaticReputation> = Arc::default();
    let node = start_on(&chain, 1, vec![], |_| {});
    let address = node.address().await.unwrap();
    let mut sender = Raw::connect(2, address.clone()).await;
    sender.provide([key(1)]).await;
    let bad = Standing { seeder: 0, ..Standing::NEUTRAL };
    chain.set(identity(2).key(), Some(bad));
    node.wait_for_metric(displaced("graylisted"), 1.0).await.unwrap();
    let answer = Raw::connect(3, address).await.send_records(&[], &key(1)).await;
    assert!(!contains_bytes(&answer, &sender.peer_id.to_bytes()));
    node.stop().await.unwrap().unwrap();
}

/// A node may read new reputation before its notification arrives, and disconnects the peer only
/// then.
#[tokio::test]
async fn graylisted_peer_cannot_store_records() {
    let chain: Arc<StaticReputation> = Arc::default();
    let node = start_on(&chain, 1, vec![], |_| {});
    let mut sender = Raw::connect(2, node.address().await.unwrap()).await;
    node.wait_for("the peer", |c| c.connected == 1).await.unwrap();
    let bad = Standing { seeder: 0, ..Standing::NEUTRAL };
    chain.set_silently(identity(2).key(), Some(bad));
    let own = sender.peer_id;
    let answer = sender.send_records(&[record(&key(1), own, &[])], &key(1)).await;
    assert!(!contains_bytes(&answer, &own.to_bytes()));
    node.wait_for_metric(refused("graylisted"), 1.0).await.unwrap();
    assert_eq!(node.overlay.dht.status().await.unwrap().records, 0);
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn provider_without_addresses_is_still_returned() {
    let node = start(1, vec![], |_| {});
    let address = node.address().await.unwrap();
    let mut hidden = Raw::connect(2, address.clone()).await;
    let own = hidden.peer_id;
    hidden.send_records(&[record(&key(1), own, &[])], &key(9)).await;
    let answer = Raw::connect(3, address).await.send_records(&[], &key(1)).await;
    assert!(contains_bytes(&answer, &own.to_bytes()));
    node.stop().await.unwrap().unwrap();
}
