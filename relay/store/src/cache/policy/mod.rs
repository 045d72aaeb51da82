//! Eviction policies. Decisions only, without the disk.
//!
//! A [`Policy`] keeps the entries in eviction order, and selects the blobs to evict. TinyLFU is the
//! default. Plain LRU is available for comparison (`relay.hit_ratio`) and as a setting
//! (`cache.policy`).

mod sketch;
mod tiny_lfu;

pub(super) use tiny_lfu::Policy;

use super::segmented::Size;
use crate::{content::BlobId, wire::nodes_len};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The eviction policy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PolicyKind {
    /// Keeps the blobs with the most recent requests relative to their size.
    #[default]
    Frequency,
    /// Keeps the most recently used blobs.
    Lru,
}

/// Entry of a cached blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    /// Length in bytes.
    pub(crate) len: u32,
    /// When it was fetched, in seconds since 1970.
    pub(crate) since: u32,
    /// Why it was admitted.
    pub(crate) why: AdmitReason,
}

impl Size for Entry {
    /// Disk space of the blob and its outboard, in bytes.
    fn size(&self) -> u64 {
        cost(self.len)
    }
}

/// Assumed block size of the file system. Tests use 1, so that their blobs can be small.
const BLOCK: u64 = if cfg!(test) { 1 } else { 4096 };

/// Disk space for a blob of `len` bytes: the blob and its outboard, in one file each.
pub(crate) fn cost(len: u32) -> u64 {
    in_blocks(len.into(), BLOCK) + in_blocks(nodes_len(len).into(), BLOCK)
}

fn in_blocks(bytes: u64, block: u64) -> u64 {
    bytes.div_ceil(block) * block
}

/// Why a blob was admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AdmitReason {
    /// There was free space.
    Room,
    /// It was requested more often, relative to its size, than the evicted blobs.
    Wanted,
    /// The policy admits every new blob.
    New,
    /// It was on disk at startup.
    Found,
}

/// Bytes and entries that an eviction must free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SpaceNeeded {
    pub(crate) bytes: u64,
    pub(crate) entries: usize,
}

impl SpaceNeeded {
    pub(crate) fn is_zero(self) -> bool {
        self.bytes == 0 && self.entries == 0
    }

    /// What remains to be freed after evicting an entry.
    fn without(self, entry: &Entry) -> Self {
        Self {
            bytes: self.bytes.saturating_sub(entry.size()),
            entries: self.entries.saturating_sub(1),
        }
    }
}

/// Purpose of an eviction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EvictionCause {
    /// Admitting a blob with this size on disk, if it is worth more than the evicted ones.
    Blob(BlobId, u64),
    /// Reducing the size of the cache.
    Shrinking,
}

#[cfg(test)]
mod tests {
    use super::in_blocks;

    #[test]
    fn file_size_is_rounded_up_to_blocks() {
        let sizes = [0, 1, 4096, 4097].map(|bytes| in_blocks(bytes, 4096));
        assert_eq!(sizes, [0, 4096, 4096, 8192]);
        assert_eq!(in_blocks(4097, 1), 4097);
    }
}
