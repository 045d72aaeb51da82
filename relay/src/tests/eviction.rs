//! Eviction never disturbs a reader.

use super::world::{
    Node, Role, TIMEOUTS, endpoint_at, noise, raw, raw_with_windows, read_blob, shards_of, until,
};
use crate::{
    cache::PolicyKind,
    transport::Windows,
    wire::{ServedFrom, get_groups},
};
use libp2p::identity::Keypair;

/// Bytes of a shard: more than a response reads ahead.
const SHARD: u32 = 12 << 20;

#[tokio::test(flavor = "multi_thread")]
async fn evicted_shard_reaches_its_slow_reader() {
    let origin = Node::start(Role::Origin, shards_of(SHARD)).await;
    let bytes = noise(SHARD as usize, 1);
    let first = origin.publish_shard(&bytes).await;
    let second = origin.publish_shard(&noise(SHARD as usize, 2)).await;

    // The disk has room for one of them.
    let mut settings = shards_of(SHARD);
    settings.cache.capacity = u64::from(SHARD) * 3 / 2;
    settings.cache.min_capacity = settings.cache.capacity;
    settings.cache.policy = PolicyKind::Lru;
    settings.cache.memory = 0;
    let relay = Node::relay_of([origin.source()], settings).await;
    let other = raw(&relay).await;
    read_blob(&other, first).await.unwrap();
    relay.wait_for_fills().await;
    let file = relay.file("relay", first);
    until(|| file.exists()).await;

    let windows = Windows { stream: 32 * 1024, connection: 32 * 1024 };
    let identity = Keypair::generate_ed25519();
    let endpoint = endpoint_at(1);
    let slow =
        raw_with_windows(windows, &identity, &endpoint, &relay, relay.address().socket).await;
    let slow = slow.unwrap();
    let reading = get_groups(&slow, first, None, false, TIMEOUTS).await.unwrap();
    assert_eq!(reading.source(), Some(ServedFrom::Disk));

    read_blob(&other, second).await.unwrap();
    until(|| !file.exists()).await;
    origin.kill().await;

    assert!(reading.all().await.unwrap() == bytes);
}
