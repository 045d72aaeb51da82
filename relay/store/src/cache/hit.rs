//! Cache lookups.

use super::{AbsenceReason, Cache, DiskReservation, TouchResult, now};
use crate::{
    Blob, OpenBlob, ReadError,
    content::{BlobId, Manifest},
    sync::lock,
};
use std::sync::Arc;

/// A cached blob.
#[derive(Debug)]
pub enum Hit {
    /// It was in memory.
    Memory(Arc<Blob>),
    /// It was on disk, and was loaded into memory.
    Loaded(Arc<Blob>),
    /// It is on disk.
    File(Arc<OpenBlob>),
}

impl Cache {
    /// Looks up a blob and marks it as used. `None` on a miss, which includes damaged files: they
    /// are quarantined and removed from the index. If the disk fails to read a blob, that is
    /// counted, and a miss for now.
    pub async fn find(&self, id: BlobId) -> Option<Hit> {
        self.find_with_next(id, None).await
    }

    /// Like [`Self::find`]. If the blob is read from the disk, the `next` one is loaded into the page cache with it.
    pub async fn find_with_next(&self, id: BlobId, next: Option<BlobId>) -> Option<Hit> {
        let now = now();
        let touched = lock(&self.index).touch(id, now);
        if let TouchResult::Expired(len) = touched {
            self.delete_expired(id, len).await;
        }
        let in_memory = lock(&self.memory).get(id, now);
        if let Some(whole) = in_memory {
            if touched != TouchResult::Hit(whole.len()) {
                self.count_unwritten(&whole);
            }
            self.metrics.cache_tier_hits_total.with_label_values(&["memory"]).inc();
            return Some(Hit::Memory(whole));
        }
        let TouchResult::Hit(len) = touched else { return None };
        let file = match self.files.open_with_next(id, len, next).await {
            Ok(file) => file,
            // A read error says nothing about the blob.
            Err(ReadError::Io(_)) => return None,
            Err(ReadError::Missing | ReadError::Corrupt(_)) => self.recheck(id, len).await?,
        };
        let loaded = self.load(&file, now).await;
        self.metrics.cache_tier_hits_total.with_label_values(&["disk"]).inc();
        Some(loaded.map_or(Hit::File(file), Hit::Loaded))
    }

    /// Deletes a blob that the index has removed as expired, and releases its space.
    pub(super) async fn delete_expired(&self, id: BlobId, len: u32) {
        let _reservation = DiskReservation { cache: self, len };
        // Otherwise the memory tier could return it to the disk as a new blob.
        self.drop_from_memory(id);
        // Before that, it may turn out to be pinned.
        if self.is_indexed() {
            self.delete(id).await;
            self.metrics.cache_expired_total.inc();
        }
    }

    /// Opens the file of a blob that was looked up before; `None` if it is only in memory.
    pub async fn open_file(&self, id: BlobId) -> Option<Arc<OpenBlob>> {
        let len = self.len_on_disk(id)?;
        self.files.open_blob(id, len).await.ok()
    }

    /// Counts a use of a blob that is only in memory. At the second, fourth, eighth and so on, the
    /// runner tries to write it to disk.
    fn count_unwritten(&self, whole: &Arc<Blob>) {
        let requests = self.record_request(whole.id());
        if requests > 1 && requests.is_power_of_two() {
            // If the queue is full, the disk is busy; a later request tries again.
            let _ = self.promotions.try_send(whole.id());
        }
    }

    /// Handles a missing or quarantined file. Either the blob was evicted, and the index is up to
    /// date by now, or it was written again while this waited for the lock, or it is lost.
    async fn recheck(&self, id: BlobId, len: u32) -> Option<Arc<OpenBlob>> {
        let _stripe = self.files.lock_blob(id).await;
        match self.files.open_blob(id, len).await {
            Ok(file) => Some(file),
            Err(ReadError::Io(_)) => None,
            Err(ReadError::Missing | ReadError::Corrupt(_)) => {
                drop(self.forget(id, AbsenceReason::Lost));
                None
            }
        }
    }

    /// Loads a blob into memory if it is requested more often than those to be evicted.
    async fn load(&self, file: &Arc<OpenBlob>, now: u32) -> Option<Arc<Blob>> {
        let id = file.id();
        {
            let index = lock(&self.index);
            let should_load =
                lock(&self.memory)
                    .should_load(file.len(), index.frequency(id), |other| index.frequency(other));
            if !should_load || index.frequency(id) < 2 {
                return None;
            }
        }
        // Concurrent requests read the file.
        if !lock(&self.loading).insert(id) {
            return None;
        }
        let _loading = LoadGuard { cache: self, id };
        let bytes = file.whole().await.ok()?;
        let whole = Arc::new(Blob::new(id, bytes, file.outboard().clone())?);
        // In memory the blob has the same age as on disk, except that pinned blobs do not age. The
        // index stays locked, so that a blob removed from it is removed from memory afterwards, and
        // does not stay there.
        let index = lock(&self.index);
        if let Some(view) = index.peek(id) {
            let since = if view.pinned { now } else { view.entry.since };
            self.keep_in_memory(&whole, since, || false);
        }
        drop(index);
        Some(whole)
    }

    /// Decodes a blob as a manifest. The outer `None` means that it is not cached or cannot be read
    /// now, the inner one that it is no manifest of at most `max_len` bytes. Does not count as a use,
    /// and reads at most 16 KiB of other blobs.
    pub async fn manifest(&self, id: BlobId, max_len: u32) -> Option<Option<Manifest>> {
        let in_memory = lock(&self.memory).peek(id).map(|entry| Arc::clone(&entry.whole));
        if let Some(whole) = in_memory {
            let may_be_manifest =
                whole.len() <= max_len && Manifest::has_manifest_prefix(whole.bytes(), whole.len());
            return Some(may_be_manifest.then(|| Manifest::decode(whole.bytes()).ok()).flatten());
        }
        self.discover(id).await;
        let len = lock(&self.index).len_of(id)?;
        if len > max_len {
            return Some(None);
        }
        self.files.manifest(id, len).await.ok()
    }

    /// Looks up a blob, marks it as used, and reads all of it. `None` as for [`Self::find`].
    pub async fn whole(&self, id: BlobId) -> Option<Arc<Blob>> {
        let file = match self.find(id).await? {
            Hit::Memory(whole) | Hit::Loaded(whole) => return Some(whole),
            Hit::File(file) => file,
        };
        let bytes = match file.whole().await {
            Ok(bytes) => bytes,
            Err(ReadError::Io(_)) => return None,
            Err(ReadError::Missing | ReadError::Corrupt(_)) => {
                self.recheck(id, file.len()).await?.whole().await.ok()?
            }
        };
        Blob::new(id, bytes, file.outboard().clone()).map(Arc::new)
    }

    #[cfg(test)]
    pub(crate) async fn read(&self, id: BlobId) -> Option<bytes::Bytes> {
        Some(self.whole(id).await?.bytes().clone())
    }
}

/// Guard of a blob that is being loaded into memory.
struct LoadGuard<'a> {
    cache: &'a Cache,
    id: BlobId,
}

impl Drop for LoadGuard<'_> {
    fn drop(&mut self) {
        lock(&self.cache.loading).remove(&self.id);
    }
}
