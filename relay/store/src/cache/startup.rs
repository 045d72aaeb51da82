//! Loads the cache's index while it serves, and saves its snapshot.
//!
//! Until the index is complete, it has little more than the blobs that requests have [discovered](Cache::discover). The size of the
//! cache is unknown meanwhile, so no blob is written or deleted.

use super::{
    AbsenceReason, Cache, Config, DISK_FAILED, Index, MAX_SCANNED, bounds_of,
    film_pins::FilmPins,
    now,
    segmented::Size,
    snapshot::{self, RestoredEntry, Snapshot},
};
use crate::{
    FolderLock, OpenStoreError, ROUND_LEN,
    content::BlobId,
    disk::{Fault, retry_on_shortage},
    disk_watch::{DiskWatch, Report},
    sync::lock,
};
use std::{collections::HashSet, io, mem, path::Path, sync::Arc, time::SystemTime};

/// The files of a cache, divided by whether they fit.
struct LoadedIndex {
    index: Index,
    surplus: Vec<BlobId>,
}

impl LoadedIndex {
    /// Indexes the blobs that fit, from the end of the eviction order.
    fn new(config: &Config, order: &[RestoredEntry], pins: &HashSet<BlobId>) -> Self {
        let mut used = 0_u64;
        let fits = |restored: &&RestoredEntry| {
            used = used.saturating_add(restored.entry.size());
            used <= config.capacity
        };
        let fitting = order.iter().rev().take(config.max_entries).take_while(fits).count();
        let (surplus, fitting) = order.split_at(order.len() - fitting);

        let mut index = Index::new(bounds_of(config), config.policy, rand::random());
        index.restore(fitting);
        pins.iter().for_each(|pin| index.restore_pin(*pin));
        Self { index, surplus: surplus.iter().map(|restored| restored.id).collect() }
    }
}

/// A full disk is reported when a blob does not fit, since the cache makes room by itself.
fn describe(folder: &Path, fault: &Fault) -> Option<Report> {
    let effect = format!("the relay's cache cannot store blobs in {}", folder.display());
    fault.prevents_writes().then_some(Report { kind: DISK_FAILED, effect })
}

impl Cache {
    /// Locks the folder, loads the index, and reports faults of the disk. The cache serves from memory while it has one.
    /// Returns only if another process has the folder at the start.
    pub async fn watch_disk(&self) -> OpenStoreError {
        self.publish_size(&lock(&self.index));
        DiskWatch::new(&self.files, &self.problems, describe).run(false, || self.load_index()).await
    }

    /// Creates the folder if needed, and locks it. For a cache that is not [watched](Self::watch_disk).
    ///
    /// # Errors
    /// See [`OpenStoreError`].
    pub async fn lock(&self) -> Result<FolderLock, OpenStoreError> {
        self.files.set_indexing(true);
        self.publish_size(&lock(&self.index));
        self.files.lock().await
    }

    /// Locks a new folder, whose index needs no loading. For tests that can use no other thread.
    ///
    /// # Errors
    /// See [`OpenStoreError`].
    #[doc(hidden)]
    pub async fn open_empty(&self) -> Result<FolderLock, OpenStoreError> {
        let _ = self.indexed.set(());
        self.files.lock().await
    }

    /// Lists the blobs of a locked cache in eviction order. Surplus blobs are only marked, and the runner deletes them,
    /// since that takes minutes if the capacity was reduced to a tenth.
    ///
    /// # Errors
    /// See [`OpenStoreError`].
    pub async fn load_index(&self) -> Result<(), OpenStoreError> {
        let snapshot = self.read_snapshot().await;
        // The films of viewers who continue are found through the manifests among these.
        for (id, entry) in snapshot.most_valuable(MAX_SCANNED) {
            if !entry.len.is_multiple_of(ROUND_LEN) {
                self.insert_early(id, entry.len, entry.since);
            }
        }

        let previous = snapshot.clone();
        let known = Arc::new(move |id: &BlobId| previous.get(id).map(|entry| entry.len));
        let mut found = Vec::new();
        self.files.scan(known, |files| found.extend(files)).await?;

        let (pins, films) = self.pinned().await;
        let config = self.resized.borrow().clone();
        let build =
            move || LoadedIndex::new(&config, &snapshot::order(found, &snapshot, &pins), &pins);
        let loaded = tokio::task::spawn_blocking(build).await;
        let loaded = loaded.map_err(|error| self.files.unusable(io::Error::other(error)))?;
        if !loaded.surplus.is_empty() {
            tracing::info!(
                target: "nsn::shards", blobs = loaded.surplus.len(),
                "cache exceeds its capacity: evicting blobs"
            );
        }

        let mut film_pins = self.film_pins.lock().await;
        *film_pins = films;
        if self.install(loaded, &film_pins) {
            // A failed write is counted; the pins return with the next restart.
            let _ = self.save_pins(None).await;
        }
        drop(film_pins);
        self.files.set_indexing(false);

        let status = self.status();
        tracing::info!(target: "nsn::shards", bytes = status.bytes, capacity = status.capacity, "cache opened");
        Ok(())
    }

    /// Puts the complete index into use, without the blobs that were purged meanwhile. Returns whether that has
    /// changed the pins.
    fn install(
        &self,
        LoadedIndex { index: complete, mut surplus }: LoadedIndex,
        films: &FilmPins,
    ) -> bool {
        let mut index = lock(&self.index);
        *index = complete;

        let mut has_unpinned = false;
        for id in mem::take(&mut *lock(&self.purged_early)) {
            has_unpinned |= index.unpin(id);
            if let Some(len) = index.forget(id, AbsenceReason::Purged, now()) {
                index.release(len);
                surplus.push(id);
            }
            if films.contains(id) {
                index.restore_pin(id);
            }
        }

        *lock(&self.surplus) = surplus;
        self.publish_size(&index);
        let _ = self.indexed.set(());
        has_unpinned
    }

    /// Whether the index is complete.
    pub fn is_indexed(&self) -> bool {
        self.indexed.initialized()
    }

    /// Waits until the index is complete.
    pub async fn indexed(&self) {
        self.indexed.wait().await;
    }

    /// Adds a blob to an incomplete index, if it is on the disk. If the disk fails or is slow, the blob is a miss.
    pub async fn discover(&self, id: BlobId) {
        if self.is_indexed() || self.len_of(id).is_some() {
            return;
        }

        let found = self.disk().unless_slow(self.files.blob_file(id)).await;
        let Some(Ok(Some(file))) = found else { return };
        self.insert_early(id, file.len, file.used.map_or_else(now, snapshot::seconds));
    }

    fn insert_early(&self, id: BlobId, len: u32, since: u32) {
        let mut index = lock(&self.index);
        if !self.is_indexed() && !lock(&self.purged_early).contains(&id) {
            index.insert_found(id, len, since);
        }
    }

    /// Notes a blob to be purged when the index is complete. Returns false if it is complete already.
    pub(super) fn defer_purge(&self, id: BlobId) -> bool {
        let _index = lock(&self.index);
        if self.is_indexed() {
            return false;
        }

        lock(&self.purged_early).insert(id);
        true
    }

    /// Deletes the surplus found at startup, and then adjusts the capacity to the free disk space.
    pub(crate) async fn evict_surplus(&self) {
        loop {
            let next = lock(&self.surplus).last().copied();
            let Some(id) = next else { break };
            self.delete(id).await;
            lock(&self.surplus).pop();
        }
        lock(&self.surplus).shrink_to_fit();
        self.resize_to_free_space().await;
    }

    async fn read_snapshot(&self) -> Snapshot {
        let max_len = snapshot::max_len(self.config.max_entries);
        let read = async {
            let read = retry_on_shortage(|| self.files.read_metadata(snapshot::FILE, max_len));
            let Some(bytes) = read.await? else {
                return Ok(Snapshot::default());
            };
            let decoded = tokio::task::spawn_blocking(move || snapshot::decode(bytes)).await?;
            decoded.ok_or_else(|| io::Error::other("the cache index is corrupt"))
        };
        read.await.unwrap_or_else(|error| {
            tracing::warn!(
                target: "nsn::shards", %error,
                "cannot read the cache index: rebuilding it from the files on disk"
            );
            Snapshot::default()
        })
    }

    /// Syncs the last blobs. Then saves the snapshot, unless surplus files still exist: the next start would consider
    /// them new.
    pub async fn save(&self) {
        // The store counts a failure.
        let _ = self.sync().await;
        if !lock(&self.surplus).is_empty() {
            return;
        }
        let shift = i64::from(snapshot::seconds(SystemTime::now())) - i64::from(now());
        let bytes = snapshot::encode(&lock(&self.index), shift);
        let Ok(bytes) = tokio::task::spawn_blocking(move || snapshot::seal(bytes)).await else {
            return;
        };
        // The store counts a failure; the next start takes longer.
        let _ = self.files.write_metadata(snapshot::FILE.to_owned(), bytes).await;
    }
}
