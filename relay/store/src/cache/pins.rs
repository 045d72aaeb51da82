//! Pinning and purging blobs on behalf of the operator.

use super::{AbsenceReason, Cache, PinError};
use crate::{content::BlobId, disk::retry_on_shortage, sync::lock};
use std::{collections::HashSet, io};

/// Name of the file with the concatenated ids of the pinned blobs.
const FILE: &str = "pins";

impl Cache {
    /// Protects a blob from eviction and expiry, also across restarts. Waits until the index is complete.
    ///
    /// # Errors
    /// See [`PinError`].
    pub async fn pin(&self, id: BlobId) -> Result<(), PinError> {
        self.indexed().await;
        let _guard = self.pins_lock.lock().await;
        let pins = {
            let mut index = lock(&self.index);
            let pinned = index.pins();
            if pinned.len() >= self.config.max_pins && !pinned.contains(&id) {
                return Err(PinError::Full);
            }
            index.pin(id)?;
            self.publish_size(&index);
            index.pins()
        };
        let failed = |error: io::Error| PinError::Disk(error.kind());
        self.files.sync_blobs(vec![id]).await.map_err(failed)?;
        self.write_pins(pins).await.map_err(failed)
    }

    /// Whether a blob is pinned.
    pub fn is_pinned(&self, id: BlobId) -> bool {
        lock(&self.index).peek(id).is_some_and(|view| view.pinned)
    }

    /// Removes a pin, and returns whether there was one.
    pub async fn unpin(&self, id: BlobId) -> bool {
        self.indexed().await;
        let _guard = self.pins_lock.lock().await;
        let pins = {
            let mut index = lock(&self.index);
            if !index.unpin(id) {
                return false;
            }
            self.publish_size(&index);
            index.pins()
        };
        // A failed write is counted; the pin returns with the next restart.
        let _ = self.write_pins(pins).await;
        true
    }

    /// The pins of the previous run.
    pub(super) async fn pinned(&self) -> HashSet<BlobId> {
        let max_len = u64::try_from(self.config.max_pins).unwrap_or(u64::MAX).saturating_mul(32);
        match retry_on_shortage(|| self.files.read_metadata(FILE, max_len)).await {
            Ok(bytes) => {
                let bytes = bytes.unwrap_or_default();
                bytes.as_chunks::<32>().0.iter().copied().map(BlobId).collect()
            }
            Err(error) => {
                tracing::warn!(
                    target: "nsn::shards", %error,
                    "cannot read the list of pinned blobs"
                );
                HashSet::new()
            }
        }
    }

    pub(super) async fn write_pins(&self, pins: Vec<BlobId>) -> io::Result<()> {
        let bytes = pins.iter().flat_map(|id| id.0).collect();
        self.files.write_metadata(FILE.to_owned(), bytes).await
    }

    /// Removes a blob from memory and disk, pinned or not, and cancels its pending writes. Returns
    /// whether it was cached. While the index loads, the blob is only hidden, and its file is deleted afterwards.
    ///
    /// # Errors
    /// If the file cannot be deleted. The blob is still not served until the node restarts.
    pub async fn purge(&self, id: BlobId) -> io::Result<bool> {
        self.writes.purge(id);
        // Waits for a running write, after which the blob is in the index.
        let _stripe = self.files.lock_blob(id).await;
        let is_deferred = self.defer_purge(id);
        if !is_deferred {
            self.unpin(id).await;
        }

        let reservation = self.forget(id, AbsenceReason::Purged);
        let in_memory = self.drop_from_memory(id);
        if !is_deferred {
            self.files.remove(id).await?;
        }
        Ok(reservation.is_some() || in_memory)
    }
}
