//! Blobs that are written and synced together.

use crate::content::BlobId;
use bytes::Bytes;

/// Total length at which a batch is full. A spinning disk writes it in 80 ms, and needs 25 ms more to sync it.
const FULL_LEN: usize = 16 * 1024 * 1024;

/// Number of blobs at which a batch is full. Each needs a file descriptor while the batch is written.
const FULL_COUNT: usize = 32;

/// Blobs that are written and synced together, since a sync costs a spinning disk several seeks.
#[derive(Debug, Default)]
pub struct Batch(Vec<NewBlob>);

/// A blob to be written.
#[derive(Clone, Debug)]
pub(crate) struct NewBlob {
    pub(crate) id: BlobId,
    pub(crate) bytes: Bytes,
}

impl NewBlob {
    pub(crate) fn len(&self) -> u32 {
        u32::try_from(self.bytes.len()).unwrap_or(u32::MAX)
    }
}

impl Batch {
    /// A batch of one blob. `bytes` must hash to `id`.
    pub fn of(id: BlobId, bytes: Bytes) -> Self {
        Self(vec![NewBlob { id, bytes }])
    }

    /// Adds a blob. `bytes` must hash to `id`.
    pub fn push(&mut self, id: BlobId, bytes: Bytes) {
        self.0.push(NewBlob { id, bytes });
    }

    /// Whether it should be written before more blobs are added.
    pub fn is_full(&self) -> bool {
        self.0.len() >= FULL_COUNT || self.total_len() >= FULL_LEN
    }

    /// Length of all blobs, in bytes.
    pub fn total_len(&self) -> usize {
        self.0.iter().map(|blob| blob.bytes.len()).sum()
    }

    pub(crate) fn blobs(&self) -> &[NewBlob] {
        &self.0
    }
}
