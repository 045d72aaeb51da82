//! Verifies the files on disk, to find damage before a request does.

use super::{AbsenceReason, Cache, DiskReservation, now};
use crate::{ReadError, content::BlobId, sync::lock};
use std::time::Duration;

/// Results for one of the 256 subfolders.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ScrubReport {
    /// Removed blobs: damaged, missing or expired.
    pub(super) removed: Vec<BlobId>,
    /// Deleted files that belonged to no cached blob.
    pub(super) strays: u64,
}

/// Pause after reading `len` bytes to limit the rate to `rate` bytes per second.
pub(crate) fn pause(len: u32, rate: u64) -> Duration {
    let nanos = u128::from(len) * 1_000_000_000 / u128::from(rate.max(1));
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

impl Cache {
    /// Verifies all blobs of a subfolder, at most `rate` bytes per second, and deletes orphaned
    /// files.
    pub(super) async fn scrub(&self, folder: u8, rate: u64) -> ScrubReport {
        let mut report = ScrubReport::default();
        let names = match self.files.names(folder).await {
            Ok(names) => names,
            Err(error) => {
                tracing::warn!(target: "nsn::shards", %error, "cache scrub cannot list a folder");
                return report;
            }
        };
        for id in names {
            let expired = lock(&self.index).expire(id, now());
            if let Some(len) = expired {
                let _reservation = DiskReservation { cache: self, len };
                // Otherwise the memory tier could return it to the disk as a new blob.
                self.drop_from_memory(id);
                self.delete(id).await;
                self.metrics.cache_expired_total.inc();
                report.removed.push(id);
                continue;
            }
            let cached_len = lock(&self.index).len_of(id);
            match cached_len {
                Some(len) => {
                    if !self.is_sound(id, len).await {
                        report.removed.push(id);
                    }
                    let pause = pause(len, rate);
                    if !pause.is_zero() {
                        tokio::time::sleep(pause).await;
                    }
                }
                None => report.strays += self.delete_stray(id).await,
            }
        }
        self.metrics.scrub_strays_total.inc_by(report.strays);
        report
    }

    async fn is_sound(&self, id: BlobId, len: u32) -> bool {
        let read = self.files.verify(id, len).await;
        self.metrics.scrub_bytes_total.inc_by(len.into());
        match read {
            // A read error says nothing about the blob. The store counts it.
            Ok(_) | Err(ReadError::Io(_)) => true,
            Err(ReadError::Missing | ReadError::Corrupt(_)) => {
                let _stripe = self.files.lock_blob(id).await;
                // The blob may have been evicted or written again meanwhile.
                if self.files.read(id, len).await.is_ok() {
                    return true;
                }
                let lost = self.forget(id, AbsenceReason::Lost).is_some();
                if lost {
                    self.metrics.scrub_damaged_total.inc();
                }
                !lost
            }
        }
    }

    /// Deletes a file that a failed deletion or a killed process left. A blob that is being written
    /// holds this lock, and is in the index when it releases it.
    async fn delete_stray(&self, id: BlobId) -> u64 {
        let _stripe = self.files.lock_blob(id).await;
        if lock(&self.index).len_of(id).is_some() {
            return 0;
        }
        u64::from(self.files.remove(id).await.is_ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_limits_the_rate() {
        assert_eq!(pause(1 << 20, 8 << 20), Duration::from_millis(125));
        assert_eq!(pause(0, 1), Duration::ZERO);
        assert_eq!(pause(u32::MAX, 0).as_secs(), 4_294_967_295);
    }
}
