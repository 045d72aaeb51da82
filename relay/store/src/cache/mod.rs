//! The relay's cache of fetched blobs.
//!
//! # Two tiers
//!
//! The disk tier is a [`BlobStore`] folder, whose contents an [`Index`] in memory decides: blobs
//! that the index evicts are deleted, and blobs for which it has reserved space are written. The
//! memory tier holds some complete blobs (`memory`). Readers own the bytes or the open file they
//! read, so eviction never interrupts them.
//!
//! ```text
//!  find ── memory ── hit ──────────────────────────────▶ Hit::Memory
//!            │ miss
//!          index ── hit ──▶ open file, outboard ────────▶ Hit::File, verified group by group
//!            │                │ requested more often than what memory would evict
//!            │ miss           └▶ read whole, verified ──▶ Hit::Loaded, in memory from now on
//!            ▼
//!          a fill, which passes the blob to `admit`: it is always kept in memory, and on disk if it
//!          is requested more often than the blobs to be evicted (`policy`)
//! ```
//!
//! # After a restart
//!
//! The files in the folder determine what is cached. A snapshot of the index restores the eviction
//! order and saves reading the metadata of every file (`snapshot`). The cache serves while it loads
//! its index (`startup`).
//!
//! # Maintenance
//!
//! The [`runner`] writes repeatedly requested blobs of the memory tier to disk, verifies the files
//! on disk at a limited rate (`scrub`), shrinks the cache when the disk fills up (`size`), and
//! saves the snapshot.

mod absence_log;
mod config;
#[cfg(test)]
mod crash;
mod explain;
mod film_pins;
mod hit;
mod index;
#[cfg(test)]
mod interleaved;
mod memory;
mod pins;
mod policy;
pub mod runner;
mod scrub;
mod segmented;
mod size;
mod snapshot;
mod startup;
mod syncing;
mod temporary;
#[cfg(test)]
mod tests;
mod writes;

pub use absence_log::AbsenceReason;
pub use config::Config;
pub use explain::{Explanation, Tier};
pub use hit::Hit;
pub use index::{AdmitRefusal, Bounds, Index, PinError, TouchResult};
pub use policy::{AdmitReason, PolicyKind};

use crate::{
    Blob, BlobStore, DiskHealth, Faults, Metrics, content::BlobId, disk::Fault, sync::lock,
};
use memory::MemoryTier;
use nsn_base::Problems;
use schemars::JsonSchema;
use serde::Serialize;
use std::{
    collections::HashSet,
    io,
    sync::{
        Arc, LazyLock, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant, SystemTime},
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, SetOnce, mpsc, watch},
    time::timeout,
};
use writes::{PendingWrite, PendingWrites};

/// Kinds of the problems that are reported while the disk is full, or accepts no data for another reason.
const DISK_FULL: &str = "disk_full";
const DISK_FAILED: &str = "disk_failed";

/// Maximum number of blobs that wait to be promoted from memory to disk. Further ones are skipped.
const PROMOTIONS: usize = 64;

/// Stored blobs that are looked through for manifests; in a cache the most recently used ones.
pub(crate) const MAX_SCANNED: usize = 100_000;

/// The cache of a relay.
pub struct Cache {
    files: BlobStore,
    metrics: Metrics,
    config: Config,
    /// The settings with the present capacity.
    resized: watch::Sender<Config>,
    index: Mutex<Index>,
    memory: Mutex<MemoryTier>,
    /// Blobs being loaded into memory. Each belongs to a request that has reserved memory for it,
    /// or waits for that while other readers use an earlier copy.
    loading: Mutex<HashSet<BlobId>>,
    writers: Arc<Semaphore>,
    /// Whether the last write failed.
    failing: AtomicBool,
    /// Its lock serialises all changes of the pins. It is taken after that of a blob, and before `index`.
    film_pins: tokio::sync::Mutex<film_pins::FilmPins>,
    writes: PendingWrites,
    temporary: Mutex<temporary::TemporaryFiles>,
    /// Queue of blobs that are only in memory and requested repeatedly, for the runner.
    promotions: mpsc::Sender<BlobId>,
    promotion_queue: Mutex<Option<mpsc::Receiver<BlobId>>>,
    /// Blobs to delete, because the cache was too large at startup: 32 MB for a million.
    surplus: Mutex<Vec<BlobId>>,
    /// Set when the index is complete, under its lock.
    indexed: SetOnce<()>,
    /// Blobs that were purged before that. It is locked after `index`.
    purged_early: Mutex<HashSet<BlobId>>,
    /// Blobs that were written since the last sync.
    unsynced: Mutex<Vec<BlobId>>,
    problems: Problems,
}

/// Size and use of the cache.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, JsonSchema)]
pub struct CacheStatus {
    /// Bytes on disk.
    pub bytes: u64,
    /// Capacity on disk in bytes, as adjusted to the free disk space.
    pub capacity: u64,
    /// Blobs on disk.
    pub entries: usize,
    /// Bytes on disk in percent of the capacity.
    pub utilization_percent: f64,
    /// Bytes of pinned blobs.
    pub pinned_bytes: u64,
    /// Bytes in the memory tier.
    pub memory_bytes: u64,
    /// Capacity of the memory tier in bytes.
    pub memory_capacity: u64,
}

/// Why a blob was not written to disk.
#[derive(Debug, thiserror::Error)]
pub enum AdmitError {
    /// The index did not admit it.
    #[error("{refused} ({len} bytes)")]
    Refused {
        /// The reason.
        refused: AdmitRefusal,
        /// Length of the blob in bytes.
        len: u32,
    },
    /// It waited too long for its turn, because the disk is too slow.
    #[error("the disk write queue was full for {0:?}")]
    Backlog(Duration),
    /// The write failed, or the disk is full.
    #[error("cannot write to the cache directory: {0}")]
    Io(#[source] io::Error),
    /// An operator purged the blob before it was written.
    #[error("purged before it was written")]
    Purged,
    /// The index is still loading, so the free capacity is unknown.
    #[error("the index of the cache is still loading")]
    Indexing,
}

impl Cache {
    /// A cache in `files`. Does not access the disk before [`Self::lock`].
    pub fn new(files: BlobStore, config: &Config, metrics: Metrics) -> Self {
        let bounds = bounds_of(config);
        let (promotions, promotion_queue) = mpsc::channel(PROMOTIONS);
        Self {
            files: files.for_cache(),
            metrics,
            config: config.clone(),
            resized: watch::Sender::new(config.clone()),
            index: Mutex::new(Index::new(bounds, config.policy, rand::random())),
            memory: Mutex::new(MemoryTier::new(config.memory, config.memory_blob, bounds.ttl)),
            loading: Mutex::default(),
            writers: Arc::new(Semaphore::new(config.writers.max(1))),
            failing: AtomicBool::new(false),
            film_pins: tokio::sync::Mutex::default(),
            writes: PendingWrites::default(),
            temporary: Mutex::default(),
            promotions,
            promotion_queue: Mutex::new(Some(promotion_queue)),
            surplus: Mutex::default(),
            indexed: SetOnce::new(),
            purged_early: Mutex::default(),
            unsynced: Mutex::default(),
            problems: Problems::default(),
        }
    }

    /// Reports a full disk to `problems`.
    #[must_use]
    pub fn with_problems(self, problems: Problems) -> Self {
        Self { problems, ..self }
    }

    /// Whether the disk works.
    pub fn disk(&self) -> &DiskHealth {
        self.files.health()
    }

    /// Length of a blob in memory or on disk.
    pub fn len_of(&self, id: BlobId) -> Option<u32> {
        self.len_on_disk(id).or_else(|| lock(&self.memory).len_of(id))
    }

    /// Length of a blob on disk.
    pub fn len_on_disk(&self, id: BlobId) -> Option<u32> {
        lock(&self.index).len_of(id)
    }

    /// Whether a blob of `len` bytes would be admitted to disk after one more request.
    pub fn would_admit_to_disk(&self, id: BlobId, len: u32) -> bool {
        self.is_indexed() && lock(&self.index).would_admit(id, len)
    }

    /// Whether the memory tier accepts blobs of `len` bytes.
    pub fn fits_in_memory(&self, len: u32) -> bool {
        lock(&self.memory).accepts(len)
    }

    /// Counts a request for a blob that was served from elsewhere than the disk. Returns the recent
    /// number of requests.
    pub fn record_request(&self, id: BlobId) -> u8 {
        lock(&self.index).record_request(id)
    }

    /// Removes a blob from the index; `None` if it is not there. The space is reserved until the
    /// returned value is dropped, which must be after the file was deleted.
    fn forget(&self, id: BlobId, event: AbsenceReason) -> Option<DiskReservation<'_>> {
        let mut index = lock(&self.index);
        let len = index.forget(id, event, now())?;
        self.publish_size(&index);
        Some(DiskReservation { cache: self, len })
    }

    /// Adds a blob to the memory tier, unless `is_gone` returns true while the tier is locked.
    fn keep_in_memory(&self, whole: &Arc<Blob>, now: u32, is_gone: impl FnOnce() -> bool) {
        let mut memory = lock(&self.memory);
        if is_gone() {
            return;
        }
        let evicted = memory.insert(Arc::clone(whole), now);
        self.metrics.cache_memory_evictions_total.inc_by(evicted);
        self.metrics.cache_memory_bytes.set(memory.bytes());
    }

    /// Removes a blob from the memory tier. Returns whether it was cached there.
    fn drop_from_memory(&self, id: BlobId) -> bool {
        let mut memory = lock(&self.memory);
        let was_cached = memory.remove(id);
        self.metrics.cache_memory_bytes.set(memory.bytes());
        was_cached
    }

    /// Caches a fetched blob: always in memory, and on disk if the index admits it.
    ///
    /// # Errors
    /// If it is not on disk. Blobs that were evicted for it are gone anyway.
    pub async fn admit(&self, whole: Arc<Blob>) -> Result<(), AdmitError> {
        let write = self.writes.begin(whole.id());
        let since = now();
        self.keep_in_memory(&whole, since, || write.is_purged());
        self.record_request(whole.id());
        self.write(&whole, &write, since).await
    }

    /// After a failed write, tests whether the disk accepts data, so that no blob is evicted for
    /// one that cannot be written.
    async fn check_disk(&self, len: u32) -> io::Result<()> {
        if self.failing.load(Ordering::Relaxed) {
            // Also checks the free space, since a full disk may still accept a small file.
            self.files.write_probe().await?;
            self.files.check_free_space(len).await?;
            self.failing.store(false, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Writes a blob to disk if the index admits it. `since`: when it was fetched.
    async fn write(
        &self,
        whole: &Blob,
        write: &PendingWrite<'_>,
        since: u32,
    ) -> Result<(), AdmitError> {
        if !self.is_indexed() {
            return Err(AdmitError::Indexing);
        }
        if let Some(fault) = self.write_fault() {
            return Err(AdmitError::Io(fault.into()));
        }

        let id = whole.id();
        let len = whole.len();
        let Ok(_permit) = timeout(self.config.write_wait, self.writers.acquire()).await else {
            return Err(AdmitError::Backlog(self.config.write_wait));
        };
        self.check_disk(len).await.map_err(AdmitError::Io)?;
        let reserved = lock(&self.index).reserve(id, len, now());
        let evicted = match reserved {
            Ok(evicted) => evicted,
            Err(refused) => {
                let reason = match refused {
                    AdmitRefusal::NoRoom => "no_room",
                    AdmitRefusal::Unwanted => "unwanted",
                };
                self.metrics.cache_admissions_refused_total.with_label_values(&[reason]).inc();
                return Err(AdmitError::Refused { refused, len });
            }
        };
        let reservation = DiskReservation { cache: self, len };
        self.delete_evicted(&evicted).await;
        let stripe = self.files.lock_blob(id).await;
        // A later purge waits for this lock, and then finds the blob in the index.
        if write.is_purged() {
            return Err(AdmitError::Purged);
        }
        let written = async {
            self.files.put_unsynced(whole.clone()).await?;
            reservation.commit(id, since, !evicted.is_empty());
            drop(stripe);
            self.sync_when_due(id).await
        };
        if let Err(error) = written.await {
            self.failing.store(true, Ordering::Relaxed);
            self.report_disk(&error).await;
            return Err(AdmitError::Io(error));
        }

        self.problems.clear(DISK_FULL);
        self.problems.clear(DISK_FAILED);
        Ok(())
    }

    fn write_fault(&self) -> Option<Fault> {
        self.disk().fault().filter(Fault::prevents_writes)
    }

    async fn report_disk(&self, error: &io::Error) {
        // The watch of the disk reports it.
        if Fault::of(error).is_some() {
            return;
        }
        if error.kind() != io::ErrorKind::StorageFull {
            let folder = self.files.root().display();
            let message = format!("the relay's cache cannot store blobs in {folder}: {error}");
            let cure = "check the folder's permissions and the disk (`dmesg`); until then, the relay serves from memory";
            return self.problems.report(DISK_FAILED, message, cure);
        }
        let free = self.files.free_space().await.unwrap_or(0);
        let message = format!(
            "the relay's cache cannot store blobs in {}, where {} MiB are free: {error}",
            self.files.root().display(),
            free >> 20
        );
        self.problems.report(DISK_FULL, message, "free some space, or lower shards.cache.capacity");
    }

    /// Deletes the file of a blob removed from the index, unless it was cached again since.
    async fn delete(&self, id: BlobId) {
        let _stripe = self.files.lock_blob(id).await;
        if self.len_on_disk(id).is_none()
            && let Err(error) = self.files.remove(id).await
        {
            tracing::warn!(target: "nsn::shards", blob = %id, %error, "cannot delete a cached blob");
        }
    }

    async fn delete_evicted(&self, evicted: &[BlobId]) {
        for id in evicted {
            self.metrics.cache_evictions_total.inc();
            self.delete(*id).await;
        }
    }

    /// Changes the capacity, in bytes, and the maximum number of blobs. The runner then evicts what no longer fits.
    pub fn set_capacity(&self, capacity: u64, max_entries: usize) {
        let new = Config { capacity, max_entries, ..self.config.clone() };
        self.resized.send_if_modified(|config| {
            let is_new = *config != new;
            *config = new;
            is_new
        });
    }

    /// Adjusts the capacity to the settings and the free disk space.
    async fn resize_to_free_space(&self) {
        if self.write_fault().is_some() {
            return;
        }
        if self.config.free_headroom == 0 {
            return self.fit_to(u64::MAX).await;
        }
        match self.files.free_space().await {
            Ok(free) => self.fit_to(free).await,
            Err(error) => tracing::debug!(
                target: "nsn::shards", %error,
                "cannot determine the free space of the cache's disk"
            ),
        }
    }

    async fn fit_to(&self, free: u64) {
        let evicted = {
            let mut index = lock(&self.index);
            let config = self.resized.borrow();
            index.set_bounds(bounds_of(&config));
            let capacity = size::target_size(&config, index.bytes(), free);
            let evicted = index.resize(capacity, now());
            self.publish_size(&index);
            evicted
        };
        self.delete_evicted(&evicted).await;
    }

    fn publish_size(&self, index: &Index) {
        self.metrics.cache_size_bytes.set(index.bytes());
        self.metrics.cache_capacity_bytes.set(index.capacity());
        self.metrics.cache_pinned_bytes.set(index.pinned_bytes());
        self.metrics.cache_utilization_percent.set(percent(index.bytes(), index.capacity()));
    }

    /// Injects `faults` into each further disk operation.
    #[doc(hidden)]
    pub fn set_faults(&self, faults: Option<Faults>) {
        self.files.set_faults(faults);
    }

    /// Blocks all writes until the returned permit is dropped. For tests.
    #[doc(hidden)]
    pub async fn hold_writes(&self) -> Option<OwnedSemaphorePermit> {
        let permits = u32::try_from(self.config.writers.max(1)).ok()?;
        Arc::clone(&self.writers).acquire_many_owned(permits).await.ok()
    }

    /// The most recently used blobs on disk, at most `limit`, in descending order of use.
    pub fn most_recent(&self, limit: usize) -> Vec<BlobId> {
        lock(&self.index).most_recent(limit)
    }

    /// Size and use of the cache.
    pub fn status(&self) -> CacheStatus {
        let memory_bytes = lock(&self.memory).bytes();
        let index = lock(&self.index);
        CacheStatus {
            bytes: index.bytes(),
            capacity: index.capacity(),
            entries: index.len(),
            utilization_percent: percent(index.bytes(), index.capacity()),
            pinned_bytes: index.pinned_bytes(),
            memory_bytes,
            memory_capacity: self.config.memory,
        }
    }
}

/// Disk space reserved for a blob until it is written, rejected or deleted.
struct DiskReservation<'a> {
    cache: &'a Cache,
    len: u32,
}

impl DiskReservation<'_> {
    fn commit(self, id: BlobId, since: u32, displaced: bool) {
        let mut index = lock(&self.cache.index);
        index.commit(id, self.len, since, displaced);
        self.cache.publish_size(&index);
        drop(index);
        std::mem::forget(self);
    }
}

impl Drop for DiskReservation<'_> {
    fn drop(&mut self) {
        let mut index = lock(&self.cache.index);
        index.release(self.len);
        self.cache.publish_size(&index);
    }
}

fn bounds_of(config: &Config) -> Bounds {
    Bounds {
        capacity: config.capacity,
        entries: config.max_entries,
        pinned: percent_of(config.capacity, config.pinned_percent),
        ttl: u32::try_from(config.ttl.as_secs()).unwrap_or(u32::MAX),
    }
}

/// Current time in seconds since 1970. It is read from the system once, and then advances steadily:
/// if it followed a clock that is set at startup, all blobs would expire at that moment.
fn now() -> u32 {
    static START: LazyLock<(Instant, SystemTime)> =
        LazyLock::new(|| (Instant::now(), SystemTime::now()));
    let (started, time) = *START;
    snapshot::seconds(time.checked_add(started.elapsed()).unwrap_or(time))
}

/// `percent` percent of `whole`.
fn percent_of(whole: u64, percent: u8) -> u64 {
    let part = u128::from(whole) * u128::from(percent.min(100)) / 100;
    u64::try_from(part).unwrap_or(whole)
}

#[allow(clippy::cast_precision_loss)]
fn percent(part: u64, whole: u64) -> f64 {
    if whole == 0 { 0.0 } else { part as f64 * 100.0 / whole as f64 }
}
