//! Concurrent operations on one cache, in orders that shuttle chooses.
//!
//! The cache is real, with files on disk. Its disk operations run on the calling task and yield
//! before and after, and each lock yields before it is taken, so shuttle controls the interleaving.

use super::{tests::on_disk, *};
use crate::{DiskExecutor, sync::SteppingGuard, testing::sample};
use shuttle::{
    future::{JoinHandle, block_on, spawn},
    scheduler::RandomScheduler,
};
use std::path::Path;

/// A blob of two groups, and its size with the outboard.
const LEN: usize = 20_000;
const ON_DISK: u64 = 20_064;

/// A cache whose disk operations yield.
fn cache(root: &Path, policy: PolicyKind, capacity: u64, memory: u64) -> Cache {
    let metrics = Metrics::unregistered();
    // The files are in memory, so no disk space has to stay free.
    let store = crate::Config { reserve: 0, ..crate::Config::default() };
    let files = BlobStore::new(root.to_owned(), &store, DiskExecutor::stepping(metrics.clone()));
    let config = Config {
        capacity,
        min_capacity: ON_DISK,
        free_headroom: 1000,
        policy,
        pinned_percent: 90,
        memory,
        writers: 2,
        ..Config::default()
    };
    Cache::new(files, &config, metrics)
}

/// Concurrent tasks on blobs 0 to 2. The number selects the operation.
fn tasks(cache: &Arc<Cache>) -> Vec<JoinHandle<()>> {
    let task = |operation: u64| {
        let cache = Arc::clone(cache);
        spawn(async move {
            let blob = sample(LEN, operation % 3);
            let id = blob.id();
            match operation {
                0..=3 => {
                    let _ = cache.admit(blob).await;
                }
                4..=5 => {
                    if let Some(read) = cache.read(id).await {
                        assert_eq!(&read, blob.bytes());
                    }
                }
                6 => {
                    cache.purge(id).await.unwrap();
                }
                7 => {
                    let _ = cache.pin(id).await;
                    cache.unpin(id).await;
                }
                8 => {
                    cache.scrub(id.0[0], u64::MAX).await;
                }
                _ => {
                    cache.fit_to(0).await;
                }
            }
            // Pins and outboards do not count towards the limit.
            assert!(on_disk(&cache) <= 2 * ON_DISK);
        })
    };
    (0..10).map(task).collect()
}

fn in_any_order(policy: PolicyKind, memory: u64) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let check = move || {
        let _clock = runtime.enter();
        let root = tempfile::tempdir_in(memory_folder()).unwrap();
        let cache = Arc::new(cache(root.path(), policy, 2 * ON_DISK, memory));
        let _stepping = SteppingGuard::new(shuttle::thread::yield_now);
        block_on(async {
            let _lock = cache.open_empty().await.unwrap();
            for task in tasks(&cache) {
                task.await.unwrap();
            }
            // When all tasks have ended, index and disk must agree.
            let cached = cache.most_recent(usize::MAX);
            assert_eq!(on_disk(&cache), u64::try_from(cached.len() * LEN).unwrap());
            assert_eq!(cache.status().bytes, u64::try_from(cached.len()).unwrap() * ON_DISK);
            for n in 0..3 {
                let blob = sample(LEN, n);
                let read = cache.read(blob.id()).await;
                // Memory may have blobs that are not on disk.
                let expected = cached.contains(&blob.id()) || (memory > 0 && read.is_some());
                assert_eq!(read.as_ref(), expected.then_some(blob.bytes()), "blob {n}");
            }
            assert!(cache.status().memory_bytes <= memory);
            // A purged blob must be gone from memory and disk.
            for n in 0..3 {
                let id = sample(LEN, n).id();
                cache.purge(id).await.unwrap();
                assert_eq!((cache.read(id).await, cache.len_of(id)), (None, None), "blob {n}");
            }
            assert_eq!(on_disk(&cache), 0);
            // No space stays reserved for completed writes.
            let mut index = lock(&cache.index);
            let free =
                u32::try_from(index.capacity().saturating_sub(index.bytes())).unwrap().min(10_000);
            if free > 0 {
                assert_eq!(index.reserve(sample(LEN, 9).id(), free, 0), Ok(Vec::new()));
            }
        });
    };
    let mut config = shuttle::Config::new();
    // The default of 32 KiB is too small for debug builds that hash blobs and write files.
    config.stack_size = 1024 * 1024;
    shuttle::Runner::new(RandomScheduler::new(300), config).run(check);
}

/// A folder in memory, where syncing is free, if there is one.
fn memory_folder() -> &'static Path {
    let memory = Path::new("/dev/shm");
    if memory.is_dir() { memory } else { Path::new("/tmp") }
}

#[test]
fn index_and_disk_agree_with_lru() {
    in_any_order(PolicyKind::Lru, 0);
}

#[test]
fn index_and_disk_agree_with_tiny_lfu() {
    in_any_order(PolicyKind::Frequency, 0);
}

#[test]
fn memory_tier_respects_limits_and_purges() {
    // The memory tier has space for two of the three blobs.
    in_any_order(PolicyKind::Frequency, 3 * ON_DISK);
}
