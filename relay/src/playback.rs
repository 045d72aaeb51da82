//! What the requests for the shards of one HTTP response have in common.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
};
use tokio_util::sync::CancellationToken;

/// A response that is read shard by shard. Its player cannot go to another relay, so its requests wait
/// for a free fill instead of being refused. Clones belong to the same response.
#[derive(Clone, Debug, Default)]
pub struct Playback {
    /// Shards to prefetch after the requested one; `warm.ahead` limits them too.
    pub shards_ahead: usize,
    /// Whether the client has read the last shard so fast that it gets the next one in longer pieces.
    pub is_fast: bool,
    left: CancellationToken,
    is_queued: Arc<AtomicBool>,
    /// The number of its requests that wait for a source.
    waiting: Arc<AtomicUsize>,
}

/// Counts a request as waiting for a source, until it is dropped.
pub(crate) struct SourceWaitGuard<'a>(&'a AtomicUsize);

impl Drop for SourceWaitGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

/// What to prefetch after a shard that is read.
#[derive(Clone, Debug)]
pub(crate) struct ReadAhead {
    /// Maximum number of shards.
    pub(crate) shards: usize,
    /// Cancelled when the viewer has left; `None` if that cannot be known.
    pub(crate) left: Option<CancellationToken>,
}

impl Default for ReadAhead {
    /// As much as the settings permit.
    fn default() -> Self {
        Self { shards: usize::MAX, left: None }
    }
}

impl Playback {
    /// Cancels the prefetches, because the viewer has left before the end of the response.
    pub fn abandon(&self) {
        self.left.cancel();
    }

    /// Whether a request waits for a free fill, and may still be refused as busy.
    pub fn is_queued(&self) -> bool {
        self.is_queued.load(Relaxed)
    }

    /// Whether a request waits until another node accepts it, and not for this node's disk or queues.
    pub fn is_waiting_for_source(&self) -> bool {
        self.waiting.load(Relaxed) > 0
    }

    pub(crate) fn wait_for_source(&self) -> SourceWaitGuard<'_> {
        self.waiting.fetch_add(1, Relaxed);
        SourceWaitGuard(&self.waiting)
    }

    pub(crate) fn set_queued(&self, is_queued: bool) {
        self.is_queued.store(is_queued, Relaxed);
    }

    pub(crate) fn read_ahead(&self) -> ReadAhead {
        ReadAhead { shards: self.shards_ahead, left: Some(self.left.clone()) }
    }
}
