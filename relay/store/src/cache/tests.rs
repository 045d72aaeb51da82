//! Tests of the cache with files on disk.

use super::{runner::Runner, *};
use crate::{DiskExecutor, FolderLock, Step, noise, wire::Outboard};
use bytes::Bytes;
use std::{fs, path::Path};

fn cache(root: &Path, capacity: u64) -> Cache {
    cache_with_config(root, &Config { capacity, ..config() })
}

/// LRU policy, no memory tier, and a capacity that is independent of the disk.
fn config() -> Config {
    Config { policy: PolicyKind::Lru, memory: 0, free_headroom: 0, ..Config::default() }
}

fn cache_with_config(root: &Path, config: &Config) -> Cache {
    let metrics = Metrics::unregistered();
    let files = BlobStore::new(
        root.to_owned(),
        &crate::Config::default(),
        DiskExecutor::new(4, metrics.clone()),
    );
    Cache::new(files, config, metrics)
}

fn blob(n: u8) -> (BlobId, Bytes) {
    let bytes = Bytes::from(vec![n; 1000]);
    (BlobId::of(&bytes), bytes)
}

/// A blob as a fill returns it.
pub(super) fn whole(id: BlobId, bytes: Bytes) -> Arc<Blob> {
    let outboard = Outboard::from_blob(&bytes).unwrap();
    Arc::new(Blob::new(id, bytes, outboard).unwrap())
}

/// Opens a cache and evicts its surplus.
pub(super) async fn open_cache(cache: &Cache) -> FolderLock {
    let lock = cache.open().await.unwrap();
    cache.evict_surplus().await;
    lock
}

fn on_disk(root: &Path) -> u64 {
    let folders = fs::read_dir(root).unwrap().map(|entry| entry.unwrap());
    folders
        .filter(|entry| entry.file_name().len() == 2)
        .flat_map(|folder| fs::read_dir(folder.path()).unwrap())
        .map(|file| file.unwrap().metadata().unwrap().len())
        .sum()
}

/// An open cache in a new folder.
async fn opened(capacity: u64) -> (tempfile::TempDir, Cache, FolderLock) {
    let root = tempfile::tempdir().unwrap();
    let cache = cache(root.path(), capacity);
    let lock = open_cache(&cache).await;
    (root, cache, lock)
}

#[tokio::test]
async fn disk_usage_stays_within_the_capacity() {
    let (root, cache, _lock) = opened(3500).await;
    for n in 0..20 {
        let (id, bytes) = blob(n);
        cache.admit(whole(id, bytes.clone())).await.unwrap();
        assert_eq!(cache.metrics.cache_evictions_total.get(), u64::from(n).saturating_sub(2));
        assert_eq!(cache.read(id).await, Some(bytes));
        assert!(on_disk(root.path()) <= 3500);
    }
    assert_eq!(cache.status().bytes, 3000);
    assert_eq!(on_disk(root.path()), 3000);
    assert_eq!(cache.metrics.cache_evictions_total.get(), 17);
    assert_eq!(cache.metrics.cache_size_bytes.get(), 3000);
    assert_eq!(cache.read(blob(0).0).await, None);
}

#[tokio::test]
async fn restart_with_less_capacity_evicts_the_oldest() {
    let root = tempfile::tempdir().unwrap();
    {
        let cache = cache(root.path(), 10_000);
        let _lock = open_cache(&cache).await;
        for n in 0..5 {
            let (id, bytes) = blob(n);
            cache.admit(whole(id, bytes)).await.unwrap();
            let name = id.to_string();
            let file = root.path().join(&name[..2]).join(&name);
            let age = Duration::from_secs(100 - u64::from(n));
            let used = SystemTime::now() - age;
            fs::File::options().write(true).open(file).unwrap().set_modified(used).unwrap();
        }
    }
    let cache = cache(root.path(), 2000);
    let _lock = open_cache(&cache).await;
    assert_eq!(cache.most_recent(9), [blob(4).0, blob(3).0]);
    assert_eq!(on_disk(root.path()), 2000);
    assert_eq!(cache.read(blob(3).0).await, Some(blob(3).1));
}

#[tokio::test]
async fn damaged_file_is_a_miss() {
    let (root, cache, _lock) = opened(10_000).await;
    let (id, bytes) = blob(1);
    cache.admit(whole(id, bytes.clone())).await.unwrap();
    let name = id.to_string();
    fs::write(root.path().join(&name[..2]).join(&name), vec![2; 1000]).unwrap();
    assert_eq!(cache.read(id).await, None);
    assert_eq!((cache.len_of(id), cache.status().bytes), (None, 0));
    assert_eq!(cache.metrics.corrupt_blobs_total.with_label_values(&["cache"]).get(), 1);
    cache.admit(whole(id, bytes.clone())).await.unwrap();
    assert_eq!(cache.read(id).await, Some(bytes));
}

#[tokio::test]
async fn unreadable_file_is_a_miss_and_kept() {
    let (root, cache, _lock) = opened(10_000).await;
    let (id, bytes) = blob(1);
    cache.admit(whole(id, bytes.clone())).await.unwrap();
    let name = id.to_string();
    let file = root.path().join(&name[..2]).join(&name);
    fs::remove_file(&file).unwrap();
    // A symbolic link to itself: opening it fails, even for root.
    std::os::unix::fs::symlink(&file, &file).unwrap();
    assert_eq!(cache.read(id).await, None);
    assert_eq!(cache.metrics.disk_read_failures_total.with_label_values(&["cache"]).get(), 1);
    fs::remove_file(&file).unwrap();
    fs::write(&file, &bytes).unwrap();
    assert_eq!(cache.read(id).await, Some(bytes));
}

#[tokio::test]
async fn failed_write_releases_its_space() {
    let (root, cache, _lock) = opened(1000).await;
    let (victim, old) = blob(0);
    cache.admit(whole(victim, old)).await.unwrap();
    let (id, bytes) = blob(1);
    fs::remove_dir(root.path().join("tmp")).unwrap();
    let failed = cache.admit(whole(id, bytes.clone())).await;
    assert!(matches!(failed, Err(AdmitError::Io(_))));
    assert_eq!(cache.len_of(victim), None);
    fs::create_dir(root.path().join("tmp")).unwrap();
    cache.admit(whole(id, bytes)).await.unwrap();
    let too_large = Bytes::from(vec![0; 1001]);
    let refused = cache.admit(whole(BlobId::of(&too_large), too_large)).await;
    assert!(matches!(
        refused,
        Err(AdmitError::Refused { refused: AdmitRefusal::NoRoom, len: 1001 })
    ));
    assert!(cache.len_of(id).is_some() && cache.metrics.cache_evictions_total.get() == 1);
}

#[tokio::test]
async fn concurrent_reads_and_writes_keep_the_blob() {
    let (root, cache, _lock) = opened(2000).await;
    let tasks = (0..40u8).map(|n| {
        let cache = &cache;
        async move {
            let (id, bytes) = blob(n % 4);
            let _ = cache.admit(whole(id, bytes.clone())).await;
            if let Some(read) = cache.read(id).await {
                assert_eq!(read, bytes);
            }
        }
    });
    futures::future::join_all(tasks).await;
    let status = cache.status();
    assert_eq!(on_disk(root.path()), status.bytes);
    for id in cache.most_recent(usize::MAX) {
        assert!(cache.read(id).await.is_some());
    }
}

fn large(seed: u64) -> (BlobId, Bytes) {
    let (id, bytes) = noise::blob(100_000, seed);
    (id, bytes.into())
}

fn hit_kind(hit: Option<Hit>) -> &'static str {
    match hit {
        Some(Hit::Memory(_)) => "memory",
        Some(Hit::Loaded(_)) => "loaded",
        Some(Hit::File(_)) => "file",
        None => "miss",
    }
}

#[tokio::test]
async fn repeated_request_loads_a_blob_into_memory() {
    let root = tempfile::tempdir().unwrap();
    let config = Config { memory: 1 << 20, ..Config::default() };
    let (id, bytes) = large(1);
    {
        let cache = cache_with_config(root.path(), &config);
        let _lock = open_cache(&cache).await;
        cache.admit(whole(id, bytes.clone())).await.unwrap();
        assert_eq!(hit_kind(cache.find(id).await), "memory");
    }
    let cache = cache_with_config(root.path(), &config);
    let _lock = open_cache(&cache).await;
    let Some(Hit::File(stored)) = cache.find(id).await else { panic!() };
    assert_eq!(stored.groups(0, 7).await.unwrap(), bytes);
    let Some(Hit::Loaded(whole)) = cache.find(id).await else { panic!() };
    assert_eq!((whole.bytes(), whole.id()), (&bytes, id));
    assert_eq!(hit_kind(cache.find(id).await), "memory");
    let hits = |tier| cache.metrics.cache_tier_hits_total.with_label_values(&[tier]).get();
    assert_eq!((hits("disk"), hits("memory")), (2, 1));
}

#[tokio::test]
async fn refused_blob_is_served_from_memory() {
    let root = tempfile::tempdir().unwrap();
    // Each blob uses 100,384 bytes with its outboard.
    let config =
        Config { capacity: 150_000, memory: 1 << 20, free_headroom: 0, ..Config::default() };
    let cache = cache_with_config(root.path(), &config);
    let _lock = open_cache(&cache).await;
    let (first, second) = (large(1), large(2));
    cache.admit(whole(first.0, first.1.clone())).await.unwrap();
    cache.find(first.0).await.unwrap();
    let refused = cache.admit(whole(second.0, second.1.clone())).await;
    let unwanted = AdmitError::Refused { refused: AdmitRefusal::Unwanted, len: 100_000 };
    assert_eq!(refused.unwrap_err().to_string(), unwanted.to_string());
    assert_eq!(cache.read(second.0).await, Some(second.1.clone()));
    let explained = cache.explain(second.0);
    assert_eq!((explained.tiers, explained.why), (vec![Tier::Memory], None));
    assert!(matches!(explained.last, Some((AbsenceReason::Unwanted, _))));
    assert_eq!(cache.explain(first.0).tiers, [Tier::Memory, Tier::Disk]);
    let reasons = &cache.metrics.cache_admissions_refused_total;
    assert_eq!(reasons.with_label_values(&["unwanted"]).get(), 1);
    // Both blobs have two requests by now; the third one makes the difference.
    cache.admit(whole(second.0, second.1)).await.unwrap();
    assert_eq!(cache.explain(second.0).why, Some(AdmitReason::Wanted));
    assert!(matches!(cache.explain(first.0).last, Some((AbsenceReason::EvictedFor(_), _))));
}

#[tokio::test(flavor = "multi_thread")]
async fn purge_cancels_a_pending_write() {
    let root = tempfile::tempdir().unwrap();
    let cache = Arc::new(cache_with_config(root.path(), &Config { memory: 1 << 20, ..config() }));
    let _lock = open_cache(&cache).await;
    let (id, bytes) = large(1);
    let blocked_writes = cache.hold_writes().await;
    let (writer, blob) = (Arc::clone(&cache), whole(id, bytes.clone()));
    let admission = tokio::spawn(async move { writer.admit(blob).await });
    while cache.len_of(id).is_none() {
        tokio::task::yield_now().await;
    }
    assert!(cache.purge(id).await.unwrap());
    drop(blocked_writes);
    assert!(matches!(admission.await.unwrap(), Err(AdmitError::Purged)));
    assert_eq!((cache.len_of(id), cache.status().bytes), (None, 0));
    // A blob that is fetched after the purge is cached.
    cache.admit(whole(id, bytes)).await.unwrap();
    assert!(cache.len_on_disk(id).is_some());
}

#[tokio::test]
async fn reader_survives_eviction() {
    let root = tempfile::tempdir().unwrap();
    let cache = cache_with_config(root.path(), &Config { capacity: 150_000, ..config() });
    let _lock = open_cache(&cache).await;
    let (id, bytes) = large(1);
    cache.admit(whole(id, bytes.clone())).await.unwrap();
    let Some(Hit::File(stored)) = cache.find(id).await else { panic!() };
    let (other, other_bytes) = large(2);
    cache.admit(whole(other, other_bytes)).await.unwrap();
    assert_eq!(cache.len_of(id), None);
    assert_eq!(stored.groups(0, 7).await.unwrap(), bytes);
}

#[tokio::test]
async fn damaged_group_makes_the_next_lookup_miss() {
    let root = tempfile::tempdir().unwrap();
    let cache = cache_with_config(root.path(), &config());
    let _lock = open_cache(&cache).await;
    let (id, bytes) = large(1);
    cache.admit(whole(id, bytes.clone())).await.unwrap();
    let name = id.to_string();
    let mut damaged = bytes.to_vec();
    damaged[99_999] ^= 1;
    fs::write(root.path().join(&name[..2]).join(&name), damaged).unwrap();
    let Some(Hit::File(stored)) = cache.find(id).await else { panic!() };
    assert!(stored.groups(0, 6).await.is_ok());
    assert!(stored.groups(6, 7).await.is_err());
    assert_eq!(hit_kind(cache.find(id).await), "miss");
    assert_eq!((cache.len_of(id), cache.status().bytes), (None, 0));
    assert!(matches!(cache.explain(id).last, Some((AbsenceReason::Lost, _))));
}

#[tokio::test]
async fn pins_survive_restarts_until_purged() {
    let root = tempfile::tempdir().unwrap();
    let config = Config { capacity: 10_000, ..config() };
    let (id, bytes) = blob(1);
    {
        let cache = cache_with_config(root.path(), &config);
        let _lock = open_cache(&cache).await;
        assert_eq!(cache.pin(id).await, Err(PinError::NotHeld));
        for n in 1..=4 {
            let (id, bytes) = blob(n);
            cache.admit(whole(id, bytes)).await.unwrap();
        }
        // Two blobs fit into a quarter of the cache.
        assert_eq!((cache.pin(id).await, cache.pin(blob(2).0).await), (Ok(()), Ok(())));
        assert_eq!(cache.pin(blob(3).0).await, Err(PinError::Full));
        assert!(cache.unpin(blob(2).0).await);
        assert_eq!(cache.metrics.cache_pinned_bytes.get(), 1000);
    }
    let cache = cache_with_config(root.path(), &config);
    let _lock = open_cache(&cache).await;
    for n in 10..40 {
        let (id, bytes) = blob(n);
        cache.admit(whole(id, bytes)).await.unwrap();
    }
    assert_eq!(cache.read(id).await, Some(bytes));
    assert!(cache.explain(id).pinned);
    assert_eq!((cache.status().pinned_bytes, cache.metrics.cache_pinned_bytes.get()), (1000, 1000));
    assert!(cache.purge(id).await.unwrap() && !cache.purge(id).await.unwrap());
    assert_eq!((cache.len_of(id), cache.status().pinned_bytes), (None, 0));
    assert!(matches!(cache.explain(id).last, Some((AbsenceReason::Purged, _))));
    drop(_lock);
    let cache = cache_with_config(root.path(), &config);
    let _lock = open_cache(&cache).await;
    assert_eq!(cache.len_of(id), None);
}

#[tokio::test]
async fn lost_pinned_blob_is_pinned_again() {
    let root = tempfile::tempdir().unwrap();
    let config = Config { capacity: 10_000, ..config() };
    let (id, bytes) = blob(1);
    let name = id.to_string();
    let file = root.path().join(&name[..2]).join(&name);
    {
        let cache = cache_with_config(root.path(), &config);
        let _lock = open_cache(&cache).await;
        cache.admit(whole(id, bytes.clone())).await.unwrap();
        cache.pin(id).await.unwrap();
        fs::remove_file(&file).unwrap();
        assert_eq!(cache.read(id).await, None);
        assert_eq!((cache.explain(id).pinned, cache.status().pinned_bytes), (false, 0));
        cache.admit(whole(id, bytes.clone())).await.unwrap();
        assert_eq!((cache.explain(id).pinned, cache.status().pinned_bytes), (true, 1000));
    }
    // Also while the service is not running.
    fs::remove_file(&file).unwrap();
    let cache = cache_with_config(root.path(), &config);
    let _lock = open_cache(&cache).await;
    assert_eq!((cache.len_of(id), cache.status().pinned_bytes), (None, 0));
    cache.admit(whole(id, bytes)).await.unwrap();
    assert!(cache.explain(id).pinned);
}

#[tokio::test]
async fn failing_disk_evicts_only_once() {
    let (_root, cache, _lock) = opened(3000).await;
    let admit = async |n| {
        let (id, bytes) = blob(n);
        cache.admit(whole(id, bytes)).await
    };
    for n in 0..3 {
        admit(n).await.unwrap();
    }
    cache.set_faults(Some(Arc::new(|_| Err(io::ErrorKind::StorageFull.into()))));
    let first = admit(3).await;
    assert!(matches!(first, Err(AdmitError::Io(_))));
    assert_eq!(cache.problems.list()[0].kind, DISK_FULL);
    assert_eq!(cache.len_of(blob(0).0), None);
    for n in 4..10 {
        assert!(matches!(admit(n).await, Err(AdmitError::Io(_))));
    }
    assert_eq!(cache.status().entries, 2);
    cache.set_faults(None);
    for n in 4..6 {
        admit(n).await.unwrap();
    }
    assert_eq!(cache.status().entries, 3);
    assert_eq!(cache.problems.list(), []);
}

#[tokio::test]
async fn disk_that_refuses_data_is_a_problem() {
    let (_root, cache, _lock) = opened(3000).await;
    cache.set_faults(Some(Arc::new(|_| Err(io::ErrorKind::ReadOnlyFilesystem.into()))));
    let admit = async || {
        let (id, bytes) = blob(1);
        cache.admit(whole(id, bytes)).await
    };
    admit().await.unwrap_err();
    let [problem] = &cache.problems.list()[..] else { panic!("one problem") };
    assert_eq!(problem.kind, DISK_FAILED);
    assert!(problem.message.contains("read-only"), "{problem:?}");
    cache.set_faults(None);
    admit().await.unwrap();
    assert_eq!(cache.problems.list(), []);
}

#[tokio::test]
async fn promotion_to_disk_keeps_the_age() {
    let root = tempfile::tempdir().unwrap();
    let config = Config { ttl: Duration::from_secs(3600), memory: 1 << 20, ..config() };
    let cache = Arc::new(cache_with_config(root.path(), &config));
    let _lock = open_cache(&cache).await;
    let (id, bytes) = blob(1);
    let (blob, fetched_at) = (whole(id, bytes), now() - 3000);
    cache.keep_in_memory(&blob, fetched_at, || false);
    cache.promotions.try_send(id).unwrap();
    let stop = tokio_util::sync::CancellationToken::new();
    let runner = tokio::spawn(Runner::new(Arc::clone(&cache), &config).run(stop.clone()));
    while cache.len_on_disk(id).is_none() {
        tokio::task::yield_now().await;
    }
    assert_eq!(lock(&cache.index).peek(id).unwrap().entry.since, fetched_at);
    stop.cancel();
    runner.await.unwrap();
}

#[tokio::test]
async fn capacity_follows_the_free_disk_space() {
    let root = tempfile::tempdir().unwrap();
    let config = Config { capacity: 10_000, min_capacity: 3000, free_headroom: 500, ..config() };
    let cache = cache_with_config(root.path(), &config);
    let _lock = open_cache(&cache).await;
    for n in 0..8 {
        let (id, bytes) = blob(n);
        cache.admit(whole(id, bytes)).await.unwrap();
    }
    assert_eq!(cache.fit_to(500).await, []);
    assert_eq!(cache.fit_to(100).await, [blob(0).0]);
    assert_eq!((cache.status().capacity, on_disk(root.path())), (7600, 7000));
    let evicted = cache.fit_to(0).await;
    assert_eq!(evicted, [blob(1).0]);
    for _ in 0..20 {
        cache.fit_to(0).await;
    }
    assert_eq!((cache.status().capacity, on_disk(root.path())), (3000, 3000));
    assert_eq!(cache.metrics.cache_capacity_bytes.get(), 3000);
    cache.fit_to(1_000_000).await;
    assert_eq!(cache.status().capacity, 10_000);
}

#[tokio::test]
async fn scrub_removes_damaged_and_orphaned_files() {
    let root = tempfile::tempdir().unwrap();
    let cache = cache_with_config(root.path(), &config());
    let _lock = open_cache(&cache).await;
    let (sound, bytes) = large(1);
    let (bad, bad_bytes) = large(2);
    let (stray, stray_bytes) = large(3);
    for (id, bytes) in [(sound, &bytes), (bad, &bad_bytes), (stray, &stray_bytes)] {
        cache.admit(whole(id, bytes.clone())).await.unwrap();
    }
    let file = |id: BlobId| root.path().join(&id.to_string()[..2]).join(id.to_string());
    fs::write(file(bad), vec![0; 100_000]).unwrap();
    // Simulates a failed deletion.
    drop(cache.forget(stray, AbsenceReason::Lost));
    let scrub = async |id: BlobId| cache.scrub(id.0[0], u64::MAX).await;
    assert_eq!(scrub(sound).await, scrub::ScrubReport::default());
    assert_eq!(scrub(bad).await.removed, [bad]);
    assert_eq!(scrub(stray).await.strays, 1);
    assert!(!file(bad).exists() && !file(stray).exists() && file(sound).exists());
    assert_eq!((cache.len_of(bad), cache.len_of(sound)), (None, Some(100_000)));
    let metrics = &cache.metrics;
    let counted =
        [&metrics.scrub_damaged_total, &metrics.scrub_strays_total, &metrics.scrub_bytes_total];
    assert_eq!(counted.map(prometheus_endpoint::Counter::get), [1, 1, 200_000]);
}

#[tokio::test]
async fn expired_blob_is_a_miss_and_deleted() {
    let root = tempfile::tempdir().unwrap();
    let config = Config { ttl: Duration::from_secs(3600), memory: 1 << 20, ..config() };
    let (id, bytes) = large(1);
    let (other, other_bytes) = large(2);
    let name = |id: BlobId| root.path().join(&id.to_string()[..2]).join(id.to_string());
    {
        let cache = cache_with_config(root.path(), &config);
        let _lock = open_cache(&cache).await;
        for (id, bytes) in [(id, bytes), (other, other_bytes)] {
            cache.admit(whole(id, bytes)).await.unwrap();
            let old = SystemTime::now() - Duration::from_secs(3601);
            let file = fs::File::options().write(true).open(name(id)).unwrap();
            file.set_modified(old).unwrap();
        }
        assert_eq!(hit_kind(cache.find(id).await), "memory", "it was fetched just now");
    }
    let cache = cache_with_config(root.path(), &config);
    let _lock = open_cache(&cache).await;
    assert_eq!(hit_kind(cache.find(id).await), "miss");
    assert!(!name(id).exists());
    assert_eq!(cache.scrub(other.0[0], u64::MAX).await.removed, [other]);
    assert_eq!((cache.status().entries, cache.metrics.cache_expired_total.get()), (0, 2));
}

#[tokio::test]
async fn failing_disk_leaves_the_memory_tier() {
    let root = tempfile::tempdir().unwrap();
    let cache = cache_with_config(root.path(), &Config { memory: 1 << 20, ..config() });
    let _lock = open_cache(&cache).await;
    cache.files.set_faults(Some(Arc::new(|step| match step {
        Step::Write => Err(io::ErrorKind::StorageFull.into()),
        Step::Read => Err(io::Error::other("on purpose")),
        _ => Ok(()),
    })));
    let (id, bytes) = large(1);
    let failed = cache.admit(whole(id, bytes.clone())).await;
    assert!(matches!(failed, Err(AdmitError::Io(_))));
    assert_eq!(cache.read(id).await, Some(bytes));
    let failures = &cache.metrics.disk_write_failures_total;
    assert_eq!(failures.with_label_values(&["cache"]).get(), 1);
    assert_eq!((cache.status().bytes, on_disk(root.path())), (0, 0));
}

#[tokio::test]
async fn snapshot_restores_the_order_of_existing_files() {
    let root = tempfile::tempdir().unwrap();
    let config = Config { policy: PolicyKind::Frequency, ..config() };
    let file = |id: BlobId| root.path().join(&id.to_string()[..2]).join(id.to_string());
    {
        let cache = cache_with_config(root.path(), &config);
        let _lock = open_cache(&cache).await;
        for n in 0..5 {
            let (id, bytes) = blob(n);
            cache.admit(whole(id, bytes)).await.unwrap();
        }
        cache.find(blob(1).0).await.unwrap();
        cache.save().await;
        fs::remove_file(file(blob(2).0)).unwrap();
        let (late, bytes) = blob(9);
        cache.admit(whole(late, bytes)).await.unwrap();
    }
    {
        let cache = cache_with_config(root.path(), &config);
        let _lock = open_cache(&cache).await;
        assert_eq!(cache.most_recent(9), [1, 9, 4, 3, 0].map(|n| blob(n).0));
        assert_eq!(cache.explain(blob(1).0).frequency, 2);
        assert_eq!(cache.len_of(blob(2).0), None);
    }
    let index = root.path().join(snapshot::FILE);
    let mut damaged = fs::read(&index).unwrap();
    damaged[30] ^= 1;
    fs::write(&index, damaged).unwrap();
    let cache = cache_with_config(root.path(), &config);
    let _lock = open_cache(&cache).await;
    assert_eq!(cache.status().entries, 5);
    assert_eq!(cache.explain(blob(1).0).frequency, 0);
}

#[tokio::test]
async fn repeated_request_promotes_a_blob_to_disk() {
    let root = tempfile::tempdir().unwrap();
    let config =
        Config { memory: 1 << 20, capacity: 150_000, free_headroom: 0, ..Config::default() };
    let cache = Arc::new(cache_with_config(root.path(), &config));
    let _lock = open_cache(&cache).await;
    let (first, second) = (large(1), large(2));
    cache.admit(whole(first.0, first.1.clone())).await.unwrap();
    cache.find(first.0).await.unwrap();
    assert!(cache.admit(whole(second.0, second.1)).await.is_err());
    let stop = tokio_util::sync::CancellationToken::new();
    let running = tokio::spawn(Runner::new(Arc::clone(&cache), &config).run(stop.clone()));
    // The disk tier is tried at the second request, when both blobs have equally many, and at the
    // fourth.
    for _ in 0..3 {
        assert_eq!(hit_kind(cache.find(second.0).await), "memory");
    }
    timeout(Duration::from_secs(10), async {
        while cache.explain(second.0).why.is_none() {
            tokio::task::yield_now().await;
        }
    })
    .await
    .unwrap();
    assert_eq!(cache.explain(first.0).tiers, [Tier::Memory]);
    stop.cancel();
    running.await.unwrap();
    assert!(root.path().join(snapshot::FILE).exists(), "a snapshot is saved at the end");
}

#[tokio::test]
async fn runner_scrubs_and_resizes_the_cache() {
    const RATE: u64 = 20_000;
    let root = tempfile::tempdir().unwrap();
    let short = Duration::from_millis(20);
    let config = Config {
        capacity: 100_000,
        min_capacity: 10_000,
        scrub_rate: RATE,
        resize_every: short,
        snapshot_every: short,
        // More than any disk has.
        free_headroom: u64::MAX,
        ..config()
    };
    let cache = Arc::new(cache_with_config(root.path(), &config));
    let _lock = open_cache(&cache).await;
    for n in 0..8 {
        let (id, bytes) = blob(n);
        cache.admit(whole(id, bytes)).await.unwrap();
        let name = id.to_string();
        fs::write(root.path().join(&name[..2]).join(&name), vec![n + 1; 1000]).unwrap();
    }
    // Simulates a disk that was larger before.
    lock(&cache.index).resize(100_000, now());
    let stop = tokio_util::sync::CancellationToken::new();
    let began = Instant::now();
    let running = tokio::spawn(Runner::new(Arc::clone(&cache), &config).run(stop.clone()));
    let all = async {
        while cache.metrics.scrub_damaged_total.get() < 8
            || cache.status().capacity > 10_000
            || !root.path().join(snapshot::FILE).exists()
        {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(Duration::from_secs(20), all).await.unwrap();
    // There is a pause after each blob but the last.
    assert!(began.elapsed() >= 7 * scrub::pause(1000, RATE), "{:?}", began.elapsed());
    assert_eq!(cache.status().entries, 0);
    stop.cancel();
    running.await.unwrap();
}

#[tokio::test]
async fn pin_and_purge_report_disk_errors() {
    let (_root, cache, _lock) = opened(10_000).await;
    let (id, bytes) = blob(1);
    cache.admit(whole(id, bytes)).await.unwrap();
    cache.set_faults(Some(Arc::new(|_| Err(io::ErrorKind::ReadOnlyFilesystem.into()))));
    let refused = PinError::Disk(io::ErrorKind::ReadOnlyFilesystem);
    assert_eq!(cache.pin(id).await, Err(refused));
    assert_eq!(cache.purge(id).await.unwrap_err().kind(), io::ErrorKind::ReadOnlyFilesystem);
    assert_eq!(cache.read(id).await, None, "it is not served, even though the file remains");
}
