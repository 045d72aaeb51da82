//! Input and output types of the planner.

use crate::{
    content::{BlobId, Manifest},
    prefetch::{AccountId, PrefetchRefusal},
};
use std::time::Instant;

/// What the planner sees of this node's storage.
pub(in crate::prefetch) trait CacheView {
    /// Whether a blob is held.
    fn holds(&self, id: BlobId) -> bool;
    /// Whether the disk cache would admit a blob that was requested once.
    fn would_admit_to_disk(&self, id: BlobId, len: u32) -> bool;
    /// Whether the memory cache would admit a blob.
    fn fits_in_memory(&self, len: u32) -> bool;
    /// Capacity of the disk cache in bytes.
    fn capacity(&self) -> u64;
}

/// Why a blob is prefetched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::prefetch) enum PrefetchTrigger {
    /// It belongs to content announced by a peer of this account.
    Announced(AccountId),
    /// A shard before it is being read.
    Ahead,
}

/// Expected kind of a blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::prefetch) enum BlobKind {
    /// The manifest of a content with this announced size.
    Manifest {
        shards: u32,
        total_len: u64,
    },
    Shard,
}

/// A blob to prefetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::prefetch) struct PrefetchItem {
    pub(in crate::prefetch) id: BlobId,
    /// Length in bytes; for a manifest its maximum length.
    pub(in crate::prefetch) len: u32,
    pub(in crate::prefetch) kind: BlobKind,
    pub(in crate::prefetch) trigger: PrefetchTrigger,
    /// Earliest time of its fetch, from which its time in the queue counts.
    pub(super) due_at: Instant,
    /// Whether its account has been charged.
    pub(super) charged: bool,
}

/// The next action of the runner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::prefetch) enum NextAction {
    /// Fetch this blob. Then call [`finish`](super::PrefetchPlanner::finish), or
    /// [`put_back`](super::PrefetchPlanner::put_back).
    Fetch(PrefetchItem),
    /// A queued blob was refused; call again.
    Refused(PrefetchRefusal),
    /// Wait until this time.
    At(Instant),
    /// Wait until utilisation falls.
    Full,
    /// Wait for the next event.
    Nothing,
}

/// Result of a prefetch.
#[derive(Clone, Debug)]
pub(in crate::prefetch) enum FetchOutcome {
    /// The blob was fetched.
    Whole {
        len: u32,
        /// The decoded manifest, if one was expected and the blob is one.
        manifest: Option<Manifest>,
        /// Whether this prefetch started the fill.
        started_fill: bool,
    },
    /// The fetch was cancelled because the blob is longer than expected.
    TooLong { len: u32 },
    /// The fetch failed.
    Nothing,
}

/// Result of recording a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::prefetch) struct ReadOutcome {
    /// Whether the blob was prefetched.
    pub(in crate::prefetch) used: bool,
    /// Why the following shards are not prefetched.
    pub(in crate::prefetch) refused: Option<PrefetchRefusal>,
}
