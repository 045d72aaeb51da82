//! Crash tests of the cache: the process is killed at each step that changes the disk, and the
//! cache is opened again.

use super::{tests::config, *};
use crate::{
    FolderLock,
    killing::{Child, killed_at},
    testing::{blob_path, repeated},
};
use std::{fs, path::Path};

/// Bytes per blob: so many that each has an outboard.
const LEN: usize = crate::blob_dir::MAX_SHORT_LEN as usize + 1;
/// Number of blobs that fit into the cache.
const FIT: u64 = 4;

async fn open(folder: &Path) -> (Arc<Cache>, FolderLock) {
    let config = Config { capacity: FIT * policy::cost(LEN.try_into().unwrap()), ..config() };
    tests::open(&folder.join("relay"), &config).await
}

fn blob(n: u64) -> Arc<Blob> {
    repeated(LEN, n.try_into().unwrap())
}

#[tokio::test]
async fn child() {
    let Some(mut child) = Child::here() else { return };
    let (cache, _lock) = open(&child.folder).await;
    child.begin();
    for n in 0..7_u64 {
        child.must_keep((n + 1).saturating_sub(FIT)..n);
        cache.admit(blob(n)).await.unwrap();
        child.must_keep((n + 1).saturating_sub(FIT)..=n);
    }
    cache.pin(blob(4).id()).await.unwrap();
    cache.save().await;
    child.must_keep(4..=6);
    cache.purge(blob(3).id()).await.unwrap();
    // A damaged blob is quarantined and cached again.
    let id = blob(5).id();
    child.must_keep([4, 6].into_iter());
    fs::write(blob_path(cache.files.root(), id), vec![0; LEN]).unwrap();
    assert!(cache.read(id).await.is_none());
    cache.admit(blob(5)).await.unwrap();
    child.must_keep(4..=6);
    cache.unpin(blob(4).id()).await;
    cache.save().await;
}

async fn blobs_after(folder: &Path) -> Vec<u64> {
    let (cache, _lock) = open(folder).await;
    let mut cached = Vec::new();
    for n in 0..7 {
        if let Some(read) = cache.read(blob(n).id()).await {
            assert_eq!(&read, blob(n).bytes(), "blob {n}");
            cached.push(n);
        }
    }
    assert_eq!(cache.metrics.disk_read_failures_total.with_label_values(&["cache"]).get(), 0);
    assert!(cache.status().bytes <= cache.status().capacity);
    assert_eq!(fs::read_dir(folder.join("relay/tmp")).unwrap().count(), 0);
    // The cache admits new blobs.
    cache.admit(blob(100)).await.unwrap();
    assert_eq!(cache.read(blob(100).id()).await.as_ref(), Some(blob(100).bytes()));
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
