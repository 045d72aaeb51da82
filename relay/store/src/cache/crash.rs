//! Crash tests of the cache: the process is killed at each step that changes the disk, and the
//! cache is opened again.

use super::{
    tests::{open_cache, whole},
    *,
};
use crate::{
    DiskExecutor,
    killing::{Child, killed_at},
    noise,
};
use bytes::Bytes;
use std::{fs, path::Path};

/// Bytes per blob: three groups, so that each has an outboard.
const LEN: usize = 40_000;
/// Number of blobs that fit into the cache.
const FIT: u64 = 4;

fn cache(root: &Path) -> Cache {
    let metrics = Metrics::unregistered();
    let disk = DiskExecutor::new(1, metrics.clone());
    let files = BlobStore::new(root.to_owned(), &crate::Config::default(), disk);
    let config = Config {
        capacity: FIT * (LEN as u64 + 128),
        policy: PolicyKind::Lru,
        memory: 0,
        free_headroom: 0,
        ..Config::default()
    };
    Cache::new(files, &config, metrics)
}

fn blob(n: u64) -> (BlobId, Bytes) {
    let (id, bytes) = noise::blob(LEN, n);
    (id, bytes.into())
}

#[tokio::test]
async fn child() {
    let Some(mut child) = Child::here() else { return };
    let cache = cache(&child.folder.join("relay"));
    let _lock = open_cache(&cache).await;
    child.begin();
    for n in 0..7 {
        let (id, bytes) = blob(n);
        child.must_keep((n + 1).saturating_sub(FIT)..n);
        cache.admit(whole(id, bytes)).await.unwrap();
        child.must_keep((n + 1).saturating_sub(FIT)..=n);
    }
    cache.pin(blob(4).0).await.unwrap();
    cache.save().await;
    child.must_keep(4..=6);
    cache.purge(blob(3).0).await.unwrap();
    // A damaged blob is quarantined and cached again.
    let (id, bytes) = blob(5);
    child.must_keep([4, 6].into_iter());
    let name = id.to_string();
    fs::write(child.folder.join("relay").join(&name[..2]).join(&name), vec![0; LEN]).unwrap();
    assert!(cache.read(id).await.is_none());
    cache.admit(whole(id, bytes)).await.unwrap();
    child.must_keep(4..=6);
    cache.unpin(blob(4).0).await;
    cache.save().await;
}

async fn blobs_after(folder: &Path) -> Vec<u64> {
    let cache = cache(&folder.join("relay"));
    let _lock = open_cache(&cache).await;
    let mut cached = Vec::new();
    for n in 0..7 {
        let (id, bytes) = blob(n);
        if let Some(read) = cache.read(id).await {
            assert_eq!(read, bytes, "blob {n}");
            cached.push(n);
        }
    }
    assert_eq!(cache.metrics.disk_read_failures_total.with_label_values(&["cache"]).get(), 0);
    assert!(cache.status().bytes <= cache.status().capacity);
    assert_eq!(fs::read_dir(folder.join("relay/tmp")).unwrap().count(), 0);
    // The cache admits new blobs.
    let (id, bytes) = blob(100);
    cache.admit(whole(id, bytes.clone())).await.unwrap();
    assert_eq!(cache.read(id).await, Some(bytes));
    cached
}

#[tokio::test]
async fn killed_at_any_step_keeps_complete_blobs() {
    for step in 0.. {
        let folder = tempfile::tempdir().unwrap();
        let (required, ended) = killed_at::<u64>(step, "cache::crash::child", folder.path());
        let cached = blobs_after(folder.path()).await;
        assert!(
            required.iter().all(|n| cached.contains(n)),
            "step {step}: {required:?} but {cached:?}"
        );
        if ended {
            assert_eq!(cached, [4, 5, 6]);
            assert!(step > 80, "{step} steps");
            break;
        }
    }
}
