//! The operator's deny list, tested through the service.

use super::{
    chain::{Chain, PUBLISHER},
    world::{Node, Role, blob, config, noise, until},
};
use crate::{BlobId, Config, ContentId, DenyError, ProviderRecord};
use std::{
    fs,
    path::PathBuf,
    time::{Duration, SystemTime},
};

/// A deny list with this text, its folder, and settings that name it.
fn deny_list(text: &str) -> (PathBuf, tempfile::TempDir, Config) {
    let dir = tempfile::tempdir().unwrap();
    let list = dir.path().join("denied.txt");
    fs::write(&list, text).unwrap();
    (list.clone(), dir, Config { deny_list: Some(list), ..config() })
}

fn shard(manifest: &crate::Manifest) -> BlobId {
    manifest.shards()[0].id.into()
}

#[tokio::test(flavor = "multi_thread")]
async fn denied_content_is_neither_served_nor_fetched() {
    let origin = Node::start(Role::Origin, config()).await;
    let denied = origin.publish(&noise(100_000, 81)).await;
    let other = origin.publish(&noise(100_000, 82)).await;
    let (list, _dir, settings) = deny_list(&format!("{} # court order\n", denied.id()));
    let relay = Node::relay_of([origin.source()], settings).await;
    let viewer = relay.viewer().await;
    assert!(viewer.manifest(denied.id()).await.is_err());
    assert_eq!(relay.refusals("denied"), 1);
    // A viewer that has the manifest from elsewhere gets no shard either, once this relay has read
    // the manifest to know them.
    until(|| relay.relay.verdict(shard(&denied)).is_forbidden()).await;
    assert!(viewer.fetch(shard(&denied)).await.is_err());
    viewer.fetch(shard(&other)).await.unwrap();
    let provided = relay.directory.provided();
    let record = ProviderRecord::Shard(denied.shards()[0].id);
    assert!(!provided.borrow().contains_key(&record));

    // The list is read again when it changes.
    fs::write(&list, format!("{}\n", other.id())).unwrap();
    let later = SystemTime::now() + Duration::from_secs(5);
    fs::File::options().write(true).open(&list).unwrap().set_modified(later).unwrap();
    until(|| relay.relay.verdict(shard(&other)).is_forbidden()).await;
    assert!(viewer.fetch(shard(&other)).await.is_err());
    viewer.fetch(shard(&denied)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn contents_of_a_denied_account_are_not_served() {
    let (list, _dir, settings) = deny_list("# none yet");
    let origin = Node::start(Role::Origin, config()).await;
    let registered = origin.publish(&noise(100_000, 83)).await;
    let other = origin.publish(&noise(100_000, 84)).await;
    let chain = Chain::default();
    chain.publish(registered.id(), registered.total_len(), 2);

    let relay = Node::start_on_chain(&chain, Role::Relay, settings).await;
    relay.directory.add_everywhere(origin.source());
    let viewer = relay.viewer().await;
    viewer.fetch(shard(&registered)).await.unwrap();

    let error = relay.relay.deny("film.mp4", "").await.unwrap_err();
    assert!(matches!(error, DenyError::NoEntry));
    assert_eq!(relay.relay.deny(PUBLISHER, "court order 18").await.unwrap(), list);
    until(|| relay.relay.verdict(shard(&registered)).is_forbidden()).await;
    assert!(viewer.fetch(shard(&registered)).await.is_err());
    viewer.fetch(shard(&other)).await.unwrap();
    let status = relay.relay.deny_status();
    assert_eq!((status.contents, status.accounts, status.registered), (0, 1, 1));
    assert!(fs::read_to_string(&list).unwrap().ends_with(" court order 18\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn new_entry_does_not_wait_for_missing_contents() {
    let (list, _dir, mut settings) = deny_list("");
    let origin = Node::start(Role::Origin, config()).await;
    let film = origin.publish(&noise(60_000, 85)).await;
    let shard = BlobId::from(film.shards()[0].id);
    settings.upstream.directory_timeout = Duration::from_secs(60);
    let relay = Node::start(Role::Relay, settings).await;
    relay.directory.hang_empty_lookups();
    let viewer = relay.viewer().await;
    for id in [film.id().into(), shard] {
        relay.directory.add(id, origin.source());
        viewer.fetch(id).await.unwrap();
    }
    // No node answers for these, each for half a minute.
    let missing: Vec<_> = (0..12).map(|n| blob(10, 100 + n).0.to_string()).collect();
    fs::write(&list, missing.join("\n")).unwrap();
    until(|| relay.status().fills_in_flight >= 4).await;
    relay.relay.deny(&film.id().to_string(), "").await.unwrap();
    until(|| relay.relay.verdict(shard).is_forbidden()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_account_ends_the_problem_of_its_contents() {
    let (list, _dir, settings) = deny_list(PUBLISHER);
    let chain = Chain::default();
    chain.publish(ContentId(blob(10, 86).0), 10, 1);
    chain.set_unreadable(true);
    let relay = Node::start_on_chain(&chain, Role::Relay, settings).await;
    let is_reported =
        || relay.problems.list().iter().any(|problem| problem.kind == "denied_accounts");
    until(is_reported).await;
    fs::write(&list, "").unwrap();
    until(|| !is_reported()).await;
}

/// Two versions of a film at a super-node, which share their first shard.
async fn versions(origin: &Node) -> [crate::Manifest; 2] {
    let version = |seed| [noise(64 * 1024, 90), noise(1000, seed)].concat();
    [origin.publish(&version(91)).await, origin.publish(&version(92)).await]
}

#[tokio::test(flavor = "multi_thread")]
async fn denial_outlasts_a_removal_and_a_restart() {
    for way in ["command", "editor", "earlier version"] {
        let (list, dir, settings) = deny_list("");
        let start = || Node::start_at(dir.path(), Role::Origin, settings.clone());
        let mut origin = start().await;
        let [denied, other] = versions(&origin).await;
        match way {
            "command" => drop(origin.relay.deny(&denied.id().to_string(), "").await.unwrap()),
            "editor" => fs::write(&list, denied.id().to_string()).unwrap(),
            _ => {
                origin.stop().await.unwrap();
                fs::write(&list, denied.id().to_string()).unwrap();
                origin = start().await;
            }
        }
        origin.relay.remove_content(denied.id()).await.unwrap().unwrap();
        origin.stop().await.unwrap();

        let origin = start().await;
        assert!(origin.relay.verdict(shard(&other)).is_forbidden(), "{way}");
        assert_eq!(origin.relay.deny_status().unknown_shards, 0);
        origin.relay.deny(&blob(10, 93).0.to_string(), "").await.unwrap();
        assert_eq!(origin.relay.deny_status().unknown_shards, 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_with_a_refused_shard_is_not_counted() {
    let (_list, _dir, settings) = deny_list("");
    let origin = Node::start(Role::Origin, settings).await;
    let [denied, other] = versions(&origin).await;
    let gateway = origin.relay.gateway().borrow().clone().unwrap();
    assert_eq!(gateway.kept(&[other.id()]).await.unwrap(), [crate::wire::WHOLE]);

    origin.relay.deny(&denied.id().to_string(), "").await.unwrap();
    until(|| origin.relay.verdict(other.id().into()).is_forbidden()).await;
    assert_eq!(gateway.kept(&[other.id()]).await.unwrap(), [0]);
    assert_eq!(gateway.published(&[other.id()]).await.unwrap(), [true]);
}
