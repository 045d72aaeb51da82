//! Tests of the cache with files on disk.

use super::{runner::Runner, *};
use crate::{
    DiskExecutor, FolderLock, Step,
    testing::{blob_path, sample, set_modified},
};
use std::{
    fs,
    ops::Deref,
    path::{Path, PathBuf},
};
use tempfile::TempDir;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// LRU policy, no memory tier, and a capacity that is independent of the disk.
pub(super) fn config() -> Config {
    Config { policy: PolicyKind::Lru, memory: 0, free_headroom: 0, ..Config::default() }
}

fn blob(n: u64) -> Arc<Blob> {
    sample(1000, n)
}

/// A blob that uses 100,384 bytes with its outboard.
fn large(n: u64) -> Arc<Blob> {
    sample(100_000, n)
}

fn unopened(root: &Path, config: &Config) -> Cache {
    let metrics = Metrics::unregistered();
    let disk = DiskExecutor::new(4, metrics.clone());
    let files = BlobStore::new(root.to_owned(), &crate::Config::default(), disk);
    Cache::new(files, config, metrics)
}

/// Opens a cache and evicts its surplus.
pub(super) async fn open(root: &Path, config: &Config) -> (Arc<Cache>, FolderLock) {
    let cache = unopened(root, config);
    let lock = cache.lock().await.unwrap();
    cache.load_index().await.unwrap();
    cache.evict_surplus().await;
    (Arc::new(cache), lock)
}

/// Bytes of the blobs on disk, without outboards.
pub(super) fn on_disk(cache: &Cache) -> u64 {
    let folders = fs::read_dir(cache.files.root()).unwrap().map(|entry| entry.unwrap());
    let blobs = folders.filter(|entry| entry.file_name().len() == 2);
    let files = blobs.flat_map(|folder| fs::read_dir(folder.path()).unwrap());
    files.map(|file| file.unwrap().metadata().unwrap().len()).sum()
}

/// An open cache in a new folder.
struct TestCache {
    cache: Arc<Cache>,
    lock: FolderLock,
    root: TempDir,
}

impl Deref for TestCache {
    type Target = Arc<Cache>;

    fn deref(&self) -> &Arc<Cache> {
        &self.cache
    }
}

impl TestCache {
    async fn new(config: Config) -> Self {
        let root = tempfile::tempdir().unwrap();
        let (cache, lock) = open(root.path(), &config).await;
        Self { cache, lock, root }
    }

    async fn with_capacity(capacity: u64) -> Self {
        Self::new(Config { capacity, ..config() }).await
    }

    async fn restart(self) -> Self {
        let capacity = self.config.capacity;
        self.restart_with(capacity).await
    }

    async fn restart_with(self, capacity: u64) -> Self {
        let config = Config { capacity, ..self.config.clone() };
        drop(self.lock);
        let (cache, lock) = open(self.root.path(), &config).await;
        Self { cache, lock, root: self.root }
    }

    /// Caches a blob on disk.
    async fn add(&self, blob: Arc<Blob>) -> BlobId {
        let id = blob.id();
        self.admit(blob).await.unwrap();
        id
    }

    async fn add_all(&self, numbers: impl Iterator<Item = u64>) {
        for n in numbers {
            self.add(blob(n)).await;
        }
    }

    /// Whether a lookup returns the bytes of a blob.
    async fn serves(&self, blob: Arc<Blob>) -> bool {
        self.read(blob.id()).await.as_ref() == Some(blob.bytes())
    }

    fn file(&self, id: BlobId) -> PathBuf {
        blob_path(self.root.path(), id)
    }

    /// Starts the runner.
    fn run(&self) -> (CancellationToken, JoinHandle<()>) {
        let (runner, stop) =
            (Runner::new(Arc::clone(self), &self.config), CancellationToken::new());
        (stop.clone(), tokio::spawn(runner.run(stop)))
    }
}

#[tokio::test]
async fn disk_usage_stays_within_the_capacity() {
    let cache = TestCache::with_capacity(3500).await;
    for n in 0..20 {
        cache.add(blob(n)).await;
        assert_eq!(cache.metrics.cache_evictions_total.get(), n.saturating_sub(2));
        assert!(cache.serves(blob(n)).await && on_disk(&cache) <= 3500);
    }
    assert_eq!((cache.status().bytes, on_disk(&cache)), (3000, 3000));
    assert_eq!(cache.metrics.cache_size_bytes.get(), 3000);
    assert_eq!(cache.read(blob(0).id()).await, None);
}

#[tokio::test]
async fn restart_with_less_capacity_evicts_the_oldest() {
    let cache = TestCache::with_capacity(10_000).await;
    for n in 0..5 {
        let id = cache.add(blob(n)).await;
        set_modified(&cache.file(id), SystemTime::now() - Duration::from_secs(100 - n));
    }
    let cache = cache.restart_with(2000).await;
    assert_eq!(cache.most_recent(9), [blob(4).id(), blob(3).id()]);
    assert_eq!(on_disk(&cache), 2000);
    assert!(cache.serves(blob(3)).await);
}

#[tokio::test]
async fn damaged_file_is_a_miss() {
    let cache = TestCache::with_capacity(10_000).await;
    let id = cache.add(blob(1)).await;
    fs::write(cache.file(id), vec![2; 1000]).unwrap();
    assert_eq!(cache.read(id).await, None);
    assert_eq!((cache.len_of(id), cache.status().bytes), (None, 0));
    assert_eq!(cache.metrics.corrupt_blobs_total.with_label_values(&["cache"]).get(), 1);
    cache.add(blob(1)).await;
    assert!(cache.serves(blob(1)).await);
}

#[tokio::test]
async fn unreadable_file_is_a_miss_and_kept() {
    let cache = TestCache::with_capacity(10_000).await;
    let id = cache.add(blob(1)).await;
    let file = cache.file(id);
    fs::remove_file(&file).unwrap();
    // A symbolic link to itself: opening it fails, even for root.
    std::os::unix::fs::symlink(&file, &file).unwrap();
    assert_eq!(cache.read(id).await, None);
    assert_eq!(cache.metrics.disk_read_failures_total.with_label_values(&["cache"]).get(), 1);
    fs::remove_file(&file).unwrap();
    fs::write(&file, blob(1).bytes()).unwrap();
    assert!(cache.serves(blob(1)).await);
}

#[tokio::test]
async fn failed_write_releases_its_space() {
    let cache = TestCache::with_capacity(1000).await;
    let victim = cache.add(blob(0)).await;
    fs::remove_dir(cache.root.path().join("tmp")).unwrap();
    assert!(matches!(cache.admit(blob(1)).await, Err(AdmitError::Io(_))));
    assert_eq!(cache.len_of(victim), None);
    fs::create_dir(cache.root.path().join("tmp")).unwrap();
    let id = cache.add(blob(1)).await;
    let error = cache.admit(sample(1001, 2)).await.unwrap_err();
    assert!(matches!(error, AdmitError::Refused { refused: AdmitRefusal::NoRoom, len: 1001 }));
    assert!(cache.len_of(id).is_some() && cache.metrics.cache_evictions_total.get() == 1);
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
    let cache = TestCache::new(Config { memory: 1 << 20, ..Config::default() }).await;
    let id = cache.add(large(1)).await;
    assert_eq!(hit_kind(cache.find(id).await), "memory");
    let cache = cache.restart().await;
    let Some(Hit::File(stored)) = cache.find(id).await else { panic!() };
    assert_eq!(&stored.groups(0, 7).await.unwrap(), large(1).bytes());
    let Some(Hit::Loaded(whole)) = cache.find(id).await else { panic!() };
    assert_eq!((whole.bytes(), whole.id()), (large(1).bytes(), id));
    assert_eq!(hit_kind(cache.find(id).await), "memory");
    let hits = |tier| cache.metrics.cache_tier_hits_total.with_label_values(&[tier]).get();
    assert_eq!((hits("disk"), hits("memory")), (2, 1));
}

/// A cache with disk space for one large blob. Returns the id of the one on disk, which was requested
/// twice, and of one that was refused.
async fn cache_that_refused() -> (TestCache, BlobId, BlobId) {
    let config =
        Config { capacity: 150_000, memory: 1 << 20, free_headroom: 0, ..Config::default() };
    let cache = TestCache::new(config).await;
    let first = cache.add(large(1)).await;
    cache.find(first).await.unwrap();
    let error = cache.admit(large(2)).await.unwrap_err();
    assert!(matches!(error, AdmitError::Refused { refused: AdmitRefusal::Unwanted, len: 100_000 }));
    (cache, first, large(2).id())
}

#[tokio::test]
async fn refused_blob_is_served_from_memory() {
    let (cache, first, second) = cache_that_refused().await;
    assert!(cache.serves(large(2)).await);
    let explained = cache.explain(second);
    assert_eq!((explained.tiers, explained.why), (vec![Tier::Memory], None));
    assert!(matches!(explained.last, Some((AbsenceReason::Unwanted, _))));
    assert_eq!(cache.explain(first).tiers, [Tier::Memory, Tier::Disk]);
    let reasons = &cache.metrics.cache_admissions_refused_total;
    assert_eq!(reasons.with_label_values(&["unwanted"]).get(), 1);
    // Both blobs have two requests by now; the third one makes the difference.
    cache.add(large(2)).await;
    assert_eq!(cache.explain(second).why, Some(AdmitReason::Wanted));
    assert!(matches!(cache.explain(first).last, Some((AbsenceReason::EvictedFor(_), _))));
}

#[tokio::test(flavor = "multi_thread")]
async fn purge_cancels_a_pending_write() {
    let cache = TestCache::new(Config { memory: 1 << 20, ..config() }).await;
    let blocked_writes = cache.hold_writes().await;
    let (writer, id) = (Arc::clone(&cache), large(1).id());
    let admission = tokio::spawn(async move { writer.admit(large(1)).await });
    while cache.len_of(id).is_none() {
        tokio::task::yield_now().await;
    }
    assert!(cache.purge(id).await.unwrap());
    drop(blocked_writes);
    assert!(matches!(admission.await.unwrap(), Err(AdmitError::Purged)));
    assert_eq!((cache.len_of(id), cache.status().bytes), (None, 0));
    // A blob that is fetched after the purge is cached.
    cache.add(large(1)).await;
    assert!(cache.len_on_disk(id).is_some());
}

#[tokio::test]
async fn damaged_group_makes_the_next_lookup_miss() {
    let cache = TestCache::new(config()).await;
    let long = sample(crate::blob_dir::MAX_SHORT_LEN as usize + 1, 1);
    let mut damaged = long.bytes().to_vec();
    let id = cache.add(long).await;
    damaged[99_999] ^= 1;
    fs::write(cache.file(id), damaged).unwrap();
    let Some(Hit::File(stored)) = cache.find(id).await else { panic!() };
    assert!(stored.groups(0, 6).await.is_ok());
    assert!(stored.groups(6, 7).await.is_err());
    assert_eq!(hit_kind(cache.find(id).await), "miss");
    assert_eq!((cache.len_of(id), cache.status().bytes), (None, 0));
    assert!(matches!(cache.explain(id).last, Some((AbsenceReason::Lost, _))));
}

#[tokio::test]
async fn pins_survive_restarts_until_purged() {
    let cache = TestCache::with_capacity(10_000).await;
    let [id, second, third] = [1, 2, 3].map(|n| blob(n).id());
    assert_eq!(cache.pin(id).await, Err(PinError::NotHeld));
    cache.add_all(1..=4).await;
    // Two blobs fit into a quarter of the cache.
    assert_eq!((cache.pin(id).await, cache.pin(second).await), (Ok(()), Ok(())));
    assert_eq!(cache.pin(third).await, Err(PinError::Full));
    assert!(cache.unpin(second).await);
    assert_eq!(cache.metrics.cache_pinned_bytes.get(), 1000);
    let cache = cache.restart().await;
    cache.add_all(10..40).await;
    assert!(cache.serves(blob(1)).await && cache.explain(id).pinned);
    assert_eq!((cache.status().pinned_bytes, cache.metrics.cache_pinned_bytes.get()), (1000, 1000));
    assert!(cache.purge(id).await.unwrap() && !cache.purge(id).await.unwrap());
    assert_eq!((cache.len_of(id), cache.status().pinned_bytes), (None, 0));
    assert!(matches!(cache.explain(id).last, Some((AbsenceReason::Purged, _))));
    assert_eq!(cache.restart().await.len_of(id), None);
}

#[tokio::test]
async fn lost_pinned_blob_is_pinned_again() {
    let cache = TestCache::with_capacity(10_000).await;
    let id = cache.add(blob(1)).await;
    cache.pin(id).await.unwrap();
    fs::remove_file(cache.file(id)).unwrap();
    assert_eq!(cache.read(id).await, None);
    assert_eq!((cache.explain(id).pinned, cache.status().pinned_bytes), (false, 0));
    cache.add(blob(1)).await;
    assert_eq!((cache.explain(id).pinned, cache.status().pinned_bytes), (true, 1000));
    // Also if only the next start finds that.
    fs::remove_file(cache.file(id)).unwrap();
    let cache = cache.restart().await;
    assert_eq!((cache.len_of(id), cache.status().pinned_bytes), (None, 0));
    cache.add(blob(1)).await;
    assert!(cache.explain(id).pinned);
}

#[tokio::test]
async fn failing_disk_evicts_only_once() {
    let cache = TestCache::with_capacity(3000).await;
    cache.add_all(0..3).await;
    cache.set_faults(Some(Arc::new(|_| Err(io::ErrorKind::StorageFull.into()))));
    for n in 3..10 {
        assert!(matches!(cache.admit(blob(n)).await, Err(AdmitError::Io(_))));
        assert_eq!(cache.problems.list()[0].kind, DISK_FULL);
        assert_eq!((cache.len_of(blob(0).id()), cache.status().entries), (None, 2));
    }
    cache.set_faults(None);
    cache.add_all(4..6).await;
    assert_eq!(cache.status().entries, 3);
    assert_eq!(cache.problems.list(), []);
}

#[tokio::test]
async fn disk_that_refuses_data_is_a_problem() {
    let cache = TestCache::with_capacity(3000).await;
    cache.set_faults(Some(Arc::new(|_| Err(io::ErrorKind::ReadOnlyFilesystem.into()))));
    cache.admit(blob(1)).await.unwrap_err();
    let [problem] = &cache.problems.list()[..] else { panic!("one problem") };
    assert_eq!(problem.kind, DISK_FAILED);
    assert!(problem.message.contains("read-only"), "{problem:?}");
    cache.set_faults(None);
    cache.add(blob(1)).await;
    assert_eq!(cache.problems.list(), []);
}

#[tokio::test]
async fn promotion_to_disk_keeps_the_age() {
    let config = Config { ttl: Duration::from_secs(3600), memory: 1 << 20, ..config() };
    let cache = TestCache::new(config).await;
    let (id, fetched_at) = (blob(1).id(), now() - 3000);
    cache.keep_in_memory(&blob(1), fetched_at, || false);
    cache.promotions.try_send(id).unwrap();
    let (stop, runner) = cache.run();
    while cache.len_on_disk(id).is_none() {
        tokio::task::yield_now().await;
    }
    assert_eq!(lock(&cache.index).peek(id).unwrap().entry.since, fetched_at);
    stop.cancel();
    runner.await.unwrap();
}

#[tokio::test]
async fn capacity_follows_the_free_disk_space() {
    let config = Config { capacity: 10_000, min_capacity: 3000, free_headroom: 500, ..config() };
    let cache = TestCache::new(config).await;
    cache.add_all(0..8).await;
    for (free, capacity, oldest) in [(500, 8000, 0), (100, 7600, 1), (0, 6500, 2)] {
        cache.fit_to(free).await;
        assert_eq!((cache.status().capacity, on_disk(&cache)), (capacity, 1000 * (8 - oldest)));
        assert_eq!(cache.most_recent(9).last(), Some(&blob(oldest).id()));
    }
    for _ in 0..20 {
        cache.fit_to(0).await;
    }
    assert_eq!((cache.status().capacity, on_disk(&cache)), (3000, 3000));
    assert_eq!(cache.metrics.cache_capacity_bytes.get(), 3000);
    cache.fit_to(1_000_000).await;
    assert_eq!(cache.status().capacity, 10_000);
}

#[tokio::test]
async fn scrub_removes_damaged_and_orphaned_files() {
    let cache = TestCache::new(config()).await;
    let sound = cache.add(large(1)).await;
    let bad = cache.add(large(2)).await;
    let stray = cache.add(large(3)).await;
    fs::write(cache.file(bad), vec![0; 100_000]).unwrap();
    // Simulates a failed deletion.
    drop(cache.forget(stray, AbsenceReason::Lost));
    for (id, len) in [(sound, Some(100_000)), (bad, None), (stray, None)] {
        cache.scrub(id.0[0], u64::MAX).await;
        assert_eq!((cache.len_of(id), cache.file(id).exists()), (len, len.is_some()));
    }
    let metrics = &cache.metrics;
    let counted =
        [&metrics.scrub_damaged_total, &metrics.scrub_strays_total, &metrics.scrub_bytes_total];
    assert_eq!(counted.map(prometheus_endpoint::Counter::get), [1, 1, 200_000]);
}

#[tokio::test]
async fn expired_blob_is_a_miss_and_deleted() {
    let config = Config { ttl: Duration::from_secs(3600), memory: 1 << 20, ..config() };
    let cache = TestCache::new(config).await;
    let (id, other) = (cache.add(large(1)).await, cache.add(large(2)).await);
    for id in [id, other] {
        set_modified(&cache.file(id), SystemTime::now() - Duration::from_secs(3601));
    }
    assert_eq!(hit_kind(cache.find(id).await), "memory", "it was fetched just now");
    let cache = cache.restart().await;
    assert_eq!(hit_kind(cache.find(id).await), "miss");
    assert!(!cache.file(id).exists());
    cache.scrub(other.0[0], u64::MAX).await;
    assert_eq!((cache.status().entries, cache.metrics.cache_expired_total.get()), (0, 2));
}

#[tokio::test]
async fn failing_disk_leaves_the_memory_tier() {
    let cache = TestCache::new(Config { memory: 1 << 20, ..config() }).await;
    cache.set_faults(Some(Arc::new(|step| match step {
        Step::Write => Err(io::ErrorKind::StorageFull.into()),
        Step::Read => Err(io::Error::other("on purpose")),
        _ => Ok(()),
    })));
    assert!(matches!(cache.admit(large(1)).await, Err(AdmitError::Io(_))));
    assert!(cache.serves(large(1)).await);
    assert_eq!(cache.metrics.disk_write_failures_total.with_label_values(&["cache"]).get(), 1);
    assert_eq!((cache.status().bytes, on_disk(&cache)), (0, 0));
}

#[tokio::test]
async fn snapshot_restores_the_order_of_existing_files() {
    let cache = TestCache::new(Config { policy: PolicyKind::Frequency, ..config() }).await;
    let (used, deleted) = (blob(1).id(), blob(2).id());
    cache.add_all(0..5).await;
    cache.find(used).await.unwrap();
    cache.save().await;
    fs::remove_file(cache.file(deleted)).unwrap();
    cache.add(blob(9)).await;
    let cache = cache.restart().await;
    assert_eq!(cache.most_recent(9), [1, 9, 4, 3, 0].map(|n| blob(n).id()));
    assert_eq!((cache.explain(used).frequency, cache.len_of(deleted)), (2, None));
    let index = cache.root.path().join(snapshot::FILE);
    let mut damaged = fs::read(&index).unwrap();
    damaged[30] ^= 1;
    fs::write(&index, damaged).unwrap();
    let cache = cache.restart().await;
    assert_eq!((cache.status().entries, cache.explain(used).frequency), (5, 0));
}

#[tokio::test]
async fn repeated_request_promotes_a_blob_to_disk() {
    let (cache, first, second) = cache_that_refused().await;
    let (stop, runner) = cache.run();
    // The disk tier is tried at the second request, when both blobs have equally many, and at the
    // fourth.
    for _ in 0..3 {
        assert_eq!(hit_kind(cache.find(second).await), "memory");
    }
    let promoted = async {
        while cache.explain(second).why.is_none() {
            tokio::task::yield_now().await;
        }
    };
    timeout(Duration::from_secs(60), promoted).await.unwrap();
    assert_eq!(cache.explain(first).tiers, [Tier::Memory]);
    stop.cancel();
    runner.await.unwrap();
    assert!(cache.root.path().join(snapshot::FILE).exists(), "a snapshot is saved at the end");
}

#[tokio::test]
async fn runner_scrubs_and_resizes_the_cache() {
    const RATE: u64 = 20_000;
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
    let cache = TestCache::new(config).await;
    for n in 0..8 {
        fs::write(cache.file(cache.add(blob(n)).await), vec![0; 1000]).unwrap();
    }
    // Simulates a disk that was larger before.
    lock(&cache.index).resize(100_000, now());
    let began = Instant::now();
    let (stop, runner) = cache.run();
    let all = async {
        while cache.metrics.scrub_damaged_total.get() < 8
            || cache.status().capacity > 10_000
            || !cache.root.path().join(snapshot::FILE).exists()
        {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(Duration::from_secs(20), all).await.unwrap();
    // There is a pause after each blob but the last.
    assert!(
        began.elapsed() >= 7 * crate::check_schedule::pause(1000, RATE),
        "{:?}",
        began.elapsed()
    );
    assert_eq!(cache.status().entries, 0);
    stop.cancel();
    runner.await.unwrap();
}

#[tokio::test]
async fn pin_and_purge_report_disk_errors() {
    let cache = TestCache::with_capacity(10_000).await;
    let id = cache.add(blob(1)).await;
    cache.set_faults(Some(Arc::new(|_| Err(io::ErrorKind::ReadOnlyFilesystem.into()))));
    assert_eq!(cache.pin(id).await, Err(PinError::Disk(io::ErrorKind::ReadOnlyFilesystem)));
    assert_eq!(cache.purge(id).await.unwrap_err().kind(), io::ErrorKind::ReadOnlyFilesystem);
    assert_eq!(cache.read(id).await, None, "it is not served, even though the file remains");
}

#[tokio::test]
async fn cache_serves_before_it_is_indexed_and_changes_nothing() {
    let earlier = TestCache::new(config()).await;
    earlier.add_all(0..3).await;
    earlier.pin(blob(1).id()).await.unwrap();
    drop(earlier.lock);
    let cache = Arc::new(unopened(earlier.root.path(), &config()));
    let lock = cache.lock().await.unwrap();
    let cache = TestCache { cache, lock, root: earlier.root };

    cache.purge(blob(1).id()).await.unwrap();
    for (n, is_served) in [(0, true), (1, false), (3, false)] {
        cache.discover(blob(n).id()).await;
        assert_eq!(cache.serves(blob(n)).await, is_served, "blob {n}");
    }
    assert!(matches!(cache.admit(blob(3)).await, Err(AdmitError::Indexing)));
    assert_eq!(on_disk(&cache), 3000);

    // A stop must not replace the snapshot with a partial one.
    let (stop, running) = cache.run();
    stop.cancel();
    running.await.unwrap();
    assert!(!cache.root.path().join(snapshot::FILE).exists());

    cache.load_index().await.unwrap();
    cache.evict_surplus().await;
    assert_eq!((on_disk(&cache), cache.status().entries), (2000, 2));
    assert!(cache.serves(blob(2)).await && cache.pinned().await.0.is_empty());
}
