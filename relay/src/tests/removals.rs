//! Removed and retired contents, tested through the service.

use super::{
    chain::Chain,
    world::{Node, Options, Role, config, noise, shards_of, until},
};
use crate::{BlobId, Config, Manifest, RemovalKey};
use std::{sync::atomic::Ordering::SeqCst, time::Duration};
use tokio::time::{sleep, timeout};

const SHARD_LEN: usize = 64 * 1024;

fn blobs(film: &Manifest) -> Vec<BlobId> {
    let shards = film.shards().iter().map(|shard| shard.id.into());
    [film.id().into()].into_iter().chain(shards).collect()
}

async fn plays(node: &Node, film: &Manifest) -> bool {
    let viewer = node.viewer().await;
    for id in blobs(film) {
        if viewer.fetch(id).await.is_err() {
            return false;
        }
    }
    node.wait_for_fills().await;
    true
}

fn stored_blobs(node: &Node, film: &Manifest) -> usize {
    blobs(film).into_iter().filter(|id| !node.relay.explain(*id).tiers.is_empty()).count()
}

async fn learn_removal(node: &Node, film: &Manifest) {
    node.relay
        .shared
        .judge
        .sources
        .removals
        .add_of_partner("partner", &[RemovalKey::of(film.id())])
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_content_stays_away_until_a_super_node_publishes_it() {
    let dir = tempfile::tempdir().unwrap();
    let settings = Config { removals_file: Some(dir.path().join("removals.json")), ..config() };
    let first = Node::start_at(dir.path(), Role::Both, settings.clone()).await;
    let other = Node::start(Role::Both, config()).await;
    first.directory.add_everywhere(other.source());
    other.directory.add_everywhere(first.source());
    let bytes = noise(100_000, 1);
    let film = first.publish(&bytes).await;
    assert!(plays(&other, &film).await);

    first.relay.remove_content(film.id()).await.unwrap().unwrap();
    assert!(!plays(&first, &film).await);

    first.stop().await.unwrap();
    let first = Node::start_at(dir.path(), Role::Both, settings).await;
    first.directory.add_everywhere(other.source());
    assert!(!plays(&first, &film).await);
    assert!(plays(&other, &film).await, "its cache still has the film");

    other.publish(&bytes).await;
    let playing = async {
        while !plays(&first, &film).await {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(Duration::from_secs(30), playing).await.unwrap();

    other.relay.remove_content(film.id()).await.unwrap().unwrap();
    assert_eq!(stored_blobs(&other, &film), 0);
    until(|| stored_blobs(&first, &film) == 0).await;

    first.publish(&bytes).await;
    assert!(plays(&first, &film).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_content_plays_until_it_is_retired() {
    let chain = Chain::default();
    let origin = Node::start(Role::Origin, config()).await;
    let relay = Node::start_on_chain(&chain, Role::Relay, config()).await;
    relay.directory.add_everywhere(origin.source());
    let film = origin.publish(&noise(100_000, 2)).await;
    let number = chain.publish(film.id(), film.total_len(), 2);
    let sibling = Node::relay_of([origin.source()], config()).await;
    relay.directory.add_everywhere(sibling.source());
    assert!(plays(&sibling, &film).await);

    origin.relay.remove_content(film.id()).await.unwrap().unwrap();
    learn_removal(&relay, &film).await;
    assert!(plays(&relay, &film).await);

    chain.retire(number);
    let refused = async {
        while plays(&relay, &film).await {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(Duration::from_secs(30), refused).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn shards_of_another_content_stay_in_the_cache() {
    let origin = Node::start(Role::Origin, shards_of(SHARD_LEN.try_into().unwrap())).await;
    let relay = Node::relay_of([origin.source()], config()).await;
    let bytes = noise(3 * SHARD_LEN, 3);
    let removed = origin.publish(&bytes).await;
    let shorter = origin.publish(&bytes[..2 * SHARD_LEN]).await;
    assert!(plays(&relay, &removed).await && plays(&relay, &shorter).await);

    origin.relay.remove_content(removed.id()).await.unwrap().unwrap();
    learn_removal(&relay, &removed).await;
    until(|| relay.relay.explain(removed.id().into()).tiers.is_empty()).await;

    assert_eq!(stored_blobs(&relay, &removed), 2);
    assert_eq!(stored_blobs(&relay, &shorter), 3);
    assert!(plays(&relay, &shorter).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn cache_hit_asks_neither_the_chain_nor_the_directory() {
    let chain = Chain::default();
    let origin = Node::start(Role::Origin, config()).await;
    let film = origin.publish(&noise(100_000, 4)).await;
    chain.publish(film.id(), film.total_len(), 2);
    let relay = Node::start_on_chain(&chain, Role::Relay, config()).await;
    relay.directory.add_everywhere(origin.source());
    assert!(plays(&relay, &film).await);

    let questions = || chain.reads() + relay.directory.lookups.load(SeqCst);
    let before = questions();
    for _ in 0..10 {
        sleep(Duration::from_millis(30)).await;
        assert!(plays(&relay, &film).await);
    }
    assert_eq!(questions(), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn retired_film_outlasts_the_silence_of_its_super_node_and_a_restart() {
    let chain = Chain::default();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("removals.json");
    let start_relay = || {
        let settings = Config { removals_file: Some(file.clone()), ..config() };
        let options = Options { chain: Some(&chain), ..Options::default() };
        Node::start_at_with(dir.path(), Role::Relay, settings, options)
    };
    let origin = Node::start(Role::Origin, config()).await;
    let relay = start_relay().await;
    relay.directory.add_everywhere(origin.source());
    let film = origin.publish(&noise(100_000, 5)).await;
    assert!(plays(&relay, &film).await);

    chain.retire(chain.publish_as("Eve", &film));
    until(|| file.with_file_name("publishers.json").exists()).await;
    origin.kill().await;
    relay.stop().await.unwrap();

    // Its directory has no provider, as if the records had expired.
    let relay = start_relay().await;
    for _ in 0..10 {
        sleep(Duration::from_millis(30)).await;
        assert!(plays(&relay, &film).await);
    }
    assert!(relay.directory.lookups.load(SeqCst) > 0, "the relay has not searched");
}

#[tokio::test(flavor = "multi_thread")]
async fn stranger_cannot_retire_a_film_while_its_super_node_is_off() {
    let chain = Chain::default();
    let origin = Node::start(Role::Origin, config()).await;
    let relay = Node::start_on_chain(&chain, Role::Relay, config()).await;
    relay.directory.add_everywhere(origin.source());
    let film = origin.publish(&noise(100_000, 6)).await;
    assert!(plays(&relay, &film).await);

    origin.kill().await;
    let lookups = relay.directory.lookups.load(SeqCst);
    chain.retire(chain.publish_as("Eve", &film));
    until(|| relay.directory.lookups.load(SeqCst) > lookups).await;
    assert!(plays(&relay, &film).await);
}
