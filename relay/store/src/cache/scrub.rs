//! Verifies the files on disk, to find damage before a request does.

use super::{AbsenceReason, Cache, now};
use crate::{
    ReadError, check_schedule::pause, content::BlobId, disk::retry_on_shortage, sync::lock,
};
use std::collections::HashSet;

impl Cache {
    /// Verifies all blobs of a subfolder, at most `rate` bytes per second, and deletes orphaned
    /// files.
    pub(super) async fn scrub(&self, folder: u8, rate: u64) {
        let names = retry_on_shortage(|| self.files.names(folder)).await.unwrap_or_else(|error| {
            tracing::warn!(target: "nsn::shards", %error, "cache scrub cannot list a folder");
            HashSet::new()
        });
        for id in names {
            let expired = lock(&self.index).expire(id, now());
            if let Some(len) = expired {
                self.delete_expired(id, len).await;
            } else if let Some(len) = self.len_on_disk(id) {
                self.verify(id, len).await;
                let pause = pause(len, rate);
                if !pause.is_zero() {
                    tokio::time::sleep(pause).await;
                }
            } else {
                self.delete_stray(id).await;
            }
        }
    }

    /// Removes a blob from the index if its file is damaged or missing.
    async fn verify(&self, id: BlobId, len: u32) {
        let read = self.files.verify(id, len).await;
        self.metrics.scrub_bytes_total.inc_by(len.into());
        // A read error says nothing about the blob. The store counts it.
        if let Err(ReadError::Missing | ReadError::Corrupt(_)) = read {
            let _stripe = self.files.lock_blob(id).await;
            // The blob may have been evicted or written again meanwhile.
            if let Err(ReadError::Missing | ReadError::Corrupt(_)) = self.files.read(id, len).await
                && self.forget(id, AbsenceReason::Lost).is_some()
            {
                self.metrics.scrub_damaged_total.inc();
            }
        }
    }

    /// Deletes a file that a failed deletion or a killed process left. A blob that is being written
    /// holds this lock, and is in the index when it releases it.
    async fn delete_stray(&self, id: BlobId) {
        let _stripe = self.files.lock_blob(id).await;
        if self.len_on_disk(id).is_none() && self.files.remove(id).await.is_ok() {
            self.metrics.scrub_strays_total.inc();
        }
    }
}
