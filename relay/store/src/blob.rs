//! Blobs in memory.

use crate::{
    content::BlobId,
    wire::{GROUP_LEN, Outboard},
};
use bytes::Bytes;

/// Length of which shards usually are a multiple, and manifests hardly ever.
pub const ROUND_LEN: u32 = 4096;

/// A complete, verified blob in memory.
#[derive(Clone, Debug)]
pub struct Blob {
    bytes: Bytes,
    outboard: Outboard,
}

// No blob is empty.
#[allow(clippy::len_without_is_empty)]
impl Blob {
    /// Combines verified bytes with their outboard; `None` if they do not match.
    pub fn new(id: BlobId, bytes: Bytes, outboard: Outboard) -> Option<Self> {
        let matches = outboard.root() == id && u32::try_from(bytes.len()) == Ok(outboard.total());
        matches.then_some(Self { bytes, outboard })
    }

    /// The blob's id.
    pub fn id(&self) -> BlobId {
        self.outboard.root()
    }

    /// All of its bytes.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// The outboard, with which any part can be encoded.
    pub fn outboard(&self) -> &Outboard {
        &self.outboard
    }

    /// Length in bytes, up to 16 MiB.
    pub fn len(&self) -> u32 {
        self.outboard.total()
    }

    /// A group by its index; `None` if the blob has no such group.
    pub fn group(&self, index: u32) -> Option<Bytes> {
        let at = index.checked_mul(GROUP_LEN)?;
        self.slice(at, at.saturating_add(GROUP_LEN))
    }

    /// The bytes `at..end`, or fewer at the end of the blob.
    pub fn slice(&self, at: u32, end: u32) -> Option<Bytes> {
        let end = end.min(self.len());
        let (at, end) = (usize::try_from(at).ok()?, usize::try_from(end).ok()?);
        (at < end).then(|| self.bytes.slice(at..end))
    }
}
