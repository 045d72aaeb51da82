//! Faults of a whole disk. `scripts/lab.sh line disk` has the table, with real mounts.

use super::world::{Node, Role, config, noise, until};
use std::{
    fs,
    sync::{Arc, Mutex, mpsc},
};

#[tokio::test(flavor = "multi_thread")]
async fn unusable_cache_stops_nothing_and_is_used_when_it_works() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("relay"), "no folder").unwrap();
    let node = Node::start_at(folder.path(), Role::Both, config()).await;
    let id = node.publish_shard(&noise(50_000, 1)).await;
    node.viewer().await.fetch(id).await.unwrap();
    assert!(node.problems.list().iter().any(|it| it.kind == "disk_failed"));

    fs::remove_file(folder.path().join("relay")).unwrap();
    node.relay.indexed().await;
    assert!(node.problems.list().iter().all(|it| it.kind != "disk_failed"));
}

#[tokio::test(flavor = "multi_thread")]
async fn hanging_cache_is_bypassed_and_keeps_its_blobs() {
    let origin = Node::start(Role::Origin, config()).await;
    let id = origin.publish_shard(&noise(50_000, 2)).await;
    let mut settings = config();
    settings.cache.memory_blob = 1024;
    let relay = Node::start(Role::Relay, settings).await;
    relay.directory.add_everywhere(origin.source());
    let viewer = relay.viewer().await;
    viewer.fetch(id).await.unwrap();
    relay.wait_for_fills().await;

    let cache = relay.relay.shared.cache.clone().unwrap();
    let (release, released) = mpsc::channel::<()>();
    let released = Mutex::new(released);
    cache.set_faults(Some(Arc::new(move |_| {
        let _ = released.lock().unwrap().recv();
        Ok(())
    })));
    assert!(viewer.fetch(id).await.unwrap().0 == noise(50_000, 2));

    drop(release);
    until(|| !cache.disk().is_slow()).await;
    assert_eq!(cache.len_on_disk(id), Some(50_000));
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_origin_loses_no_blob() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start_at(folder.path(), Role::Origin, config()).await;
    let id = node.publish_shard(&noise(50_000, 3)).await;
    let origin = node.relay.shared.origin.clone().unwrap();

    fs::rename(folder.path().join("shards"), folder.path().join("away")).unwrap();
    assert!(origin.read(id).await.is_err());
    until(|| node.problems.list().iter().any(|it| it.kind == "contents_missing")).await;
    assert_eq!(origin.len_of(id), Some(50_000));
}
