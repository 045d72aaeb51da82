//! Builds the index at startup, and saves its snapshot.

use super::{
    Cache, now,
    segmented::Size,
    snapshot::{self, RestoredEntry, Snapshot},
};
use crate::{FolderLock, OpenStoreError, content::BlobId, sync::lock};
use std::{collections::HashSet, io, time::SystemTime};

impl Cache {
    /// Lists the cached blobs in eviction order. Surplus blobs are only marked;
    /// [`Self::evict_surplus`] deletes them, since that takes minutes if the capacity was reduced
    /// to a tenth.
    ///
    /// # Errors
    /// See [`OpenStoreError`].
    pub async fn open(&self) -> Result<FolderLock, OpenStoreError> {
        let folder_lock = self.files.lock().await?;
        let snapshot = self.read_snapshot().await;
        let previous = snapshot.clone();
        let found = self.files.scan(move |id| previous.get(id).map(|entry| entry.len)).await?;
        let pins = self.pinned().await;
        // Sorting a million entries would block the runtime.
        let sorting =
            tokio::task::spawn_blocking(move || (snapshot::order(found, &snapshot, &pins), pins));
        let sorted = sorting.await;
        let (order, pins) = sorted.map_err(|error| self.files.unusable(io::Error::other(error)))?;
        let surplus = self.index_found(&order, &pins);
        if !surplus.is_empty() {
            tracing::info!(
                target: "nsn::shards", blobs = surplus.len(),
                "cache exceeds its capacity: evicting blobs"
            );
        }
        *lock(&self.surplus) = surplus;
        Ok(folder_lock)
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
            let Some(bytes) = self.files.read_metadata(snapshot::FILE, max_len).await? else {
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

    /// Adds the blobs that fit to the index, from the end of the eviction order, and returns the
    /// others.
    fn index_found(&self, order: &[RestoredEntry], pins: &HashSet<BlobId>) -> Vec<BlobId> {
        let mut index = lock(&self.index);
        let (mut free_bytes, mut free_entries) = (index.capacity(), self.config.max_entries);
        let fits = |restored: &&RestoredEntry| {
            let cost = restored.entry.size();
            let fits = cost <= free_bytes && free_entries > 0;
            if fits {
                (free_bytes, free_entries) = (free_bytes - cost, free_entries - 1);
            }
            fits
        };
        let fitting = order.iter().rev().take_while(fits).count();
        let (surplus, fitting) = order.split_at(order.len() - fitting);
        index.restore(fitting);
        for pin in pins {
            index.restore_pin(*pin);
        }
        self.publish_size(&index);
        surplus.iter().map(|restored| restored.id).collect()
    }

    /// Saves the snapshot, unless surplus files still exist: the next start would consider them
    /// new.
    pub async fn save(&self) {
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
