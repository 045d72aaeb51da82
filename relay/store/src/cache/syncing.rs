//! Syncs the cache's files in batches.
//!
//! A blob that a power failure loses or damages is only a miss, so none is synced on its own. But without any sync,
//! fills could outrun the disk until the kernel makes all writers wait, the chain's database among them.

use super::Cache;
use crate::{content::BlobId, sync::lock};
use std::{io, mem};

/// Number of blobs that are synced together.
const BLOBS_PER_SYNC: usize = 32;

impl Cache {
    /// Records that a blob was written, and syncs the batch if that fills it.
    pub(super) async fn sync_when_due(&self, id: BlobId) -> io::Result<()> {
        let is_due = {
            let mut unsynced = lock(&self.unsynced);
            unsynced.push(id);
            unsynced.len() == BLOBS_PER_SYNC
        };
        if is_due { self.sync().await } else { Ok(()) }
    }

    /// Syncs the blobs that were written since the last sync began.
    pub(super) async fn sync(&self) -> io::Result<()> {
        let ids = mem::take(&mut *lock(&self.unsynced));
        if ids.is_empty() { Ok(()) } else { self.files.sync_blobs(ids).await }
    }
}
