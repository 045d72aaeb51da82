//! The memory tier: complete, verified blobs with their outboards.
//!
//! Every fetched blob is kept here, whether it is admitted to disk or not, so that simultaneous
//! requests for new content find it. Blobs on disk are loaded if they are requested more often than
//! those to be evicted. Two lists make it resistant to scans: blobs that were used again are
//! evicted after those that were not.

use super::segmented::{SegmentedLru, Size};
use crate::{Blob, content::BlobId, wire::nodes_len};
use std::sync::Arc;

/// Overhead of an entry besides bytes and nodes, in bytes.
const ENTRY_OVERHEAD: u64 = 300;

/// A blob in memory.
#[derive(Clone, Debug)]
pub(super) struct MemoryEntry {
    pub(super) whole: Arc<Blob>,
    /// When it was fetched, in seconds since 1970.
    pub(super) since: u32,
}

impl Size for MemoryEntry {
    fn size(&self) -> u64 {
        memory_size(self.whole.len())
    }
}

/// Memory for a blob of `len` bytes, including its outboard and overhead.
fn memory_size(len: u32) -> u64 {
    u64::from(len) + u64::from(nodes_len(len)) + ENTRY_OVERHEAD
}

/// Blobs in memory, with a limit of `capacity` bytes that includes the overhead.
pub(super) struct MemoryTier {
    entries: SegmentedLru<MemoryEntry>,
    capacity: u64,
    /// Maximum length of a blob.
    max_blob_len: u32,
    /// Seconds after which a blob expires; 0 disables expiry.
    ttl: u32,
}

impl MemoryTier {
    pub(super) fn new(capacity: u64, max_blob_len: u32, ttl: u32) -> Self {
        Self { entries: SegmentedLru::new(), capacity, max_blob_len, ttl }
    }

    /// Returns a blob and marks it as used at `now`, in seconds since 1970.
    pub(super) fn get(&mut self, id: BlobId, now: u32) -> Option<Arc<Blob>> {
        let since = self.peek(id)?.since;
        if self.ttl > 0 && now.saturating_sub(since) >= self.ttl {
            self.remove(id);
            return None;
        }
        Some(self.entries.protect(id, self.capacity)?.whole)
    }

    /// Returns a blob without marking it as used.
    pub(super) fn peek(&self, id: BlobId) -> Option<&MemoryEntry> {
        self.entries.peek(id)
    }

    /// Length of a blob.
    pub(super) fn len_of(&self, id: BlobId) -> Option<u32> {
        Some(self.peek(id)?.whole.len())
    }

    /// Whether to load a blob of `len` bytes that was requested `requests` times. `frequency` returns
    /// the number of requests for other blobs.
    pub(super) fn should_load(
        &self,
        len: u32,
        requests: u8,
        frequency: impl Fn(BlobId) -> u8,
    ) -> bool {
        if !self.accepts(len) {
            return false;
        }
        if self.bytes().saturating_add(memory_size(len)) <= self.capacity {
            return true;
        }
        self.next_victim().is_none_or(|id| requests > frequency(id))
    }

    fn next_victim(&self) -> Option<BlobId> {
        self.entries.ids().next()
    }

    /// Whether blobs of `len` bytes are accepted at all.
    pub(super) fn accepts(&self, len: u32) -> bool {
        len <= self.max_blob_len && memory_size(len) <= self.capacity
    }

    /// Adds a blob, and returns how many of the least recently used ones were evicted for it.
    pub(super) fn insert(&mut self, whole: Arc<Blob>, now: u32) -> u64 {
        if !self.accepts(whole.len()) || self.len_of(whole.id()).is_some() {
            return 0;
        }
        self.entries.insert(whole.id(), MemoryEntry { whole, since: now });
        let mut evicted = 0;
        while self.bytes() > self.capacity
            && let Some(id) = self.next_victim()
        {
            self.remove(id);
            evicted += 1;
        }
        evicted
    }

    /// Removes a blob.
    pub(super) fn remove(&mut self, id: BlobId) -> bool {
        self.entries.remove(id).is_some()
    }

    /// Used memory in bytes, including the overhead.
    pub(super) fn bytes(&self) -> u64 {
        self.entries.bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::sample;
    use proptest::prelude::*;

    fn capacity_for(blobs: u64, len: u64) -> u64 {
        blobs * (len + ENTRY_OVERHEAD)
    }

    #[test]
    fn scan_does_not_evict_reused_blobs() {
        let mut memory = MemoryTier::new(capacity_for(10, 1000), 1000, 0);
        let used: Vec<_> = (0..8).map(|n| sample(1000, n)).collect();
        for blob in &used {
            memory.insert(Arc::clone(blob), 0);
            assert!(memory.get(blob.id(), 0).is_some());
        }
        for n in 100..200 {
            memory.insert(sample(1000, n), 0);
        }
        assert!(used.iter().all(|blob| memory.len_of(blob.id()) == Some(1000)));
        assert_eq!(memory.bytes(), capacity_for(10, 1000));
    }

    #[test]
    fn full_memory_loads_only_more_requested_blobs() {
        let mut memory = MemoryTier::new(capacity_for(2, 1000), 1000, 0);
        assert!(memory.should_load(1000, 0, |_| 0));
        memory.insert(sample(1000, 1), 0);
        memory.insert(sample(1000, 2), 0);
        assert!(!memory.should_load(1000, 3, |_| 3));
        assert!(memory.should_load(1000, 4, |_| 3));
        assert!(!memory.should_load(1001, 9, |_| 0), "longer than the maximum");
    }

    #[test]
    fn oversized_blob_evicts_nothing() {
        let mut memory = MemoryTier::new(capacity_for(1, 1000), 1000, 0);
        let (small, large) = (sample(1000, 1), sample(1001, 2));
        assert_eq!(memory.insert(Arc::clone(&small), 0), 0);
        assert_eq!(memory.insert(Arc::clone(&large), 0), 0);
        assert_eq!((memory.len_of(small.id()), memory.len_of(large.id())), (Some(1000), None));
    }

    #[test]
    fn old_blob_expires() {
        let mut memory = MemoryTier::new(capacity_for(2, 1000), 1000, 60);
        let blob = sample(1000, 1);
        memory.insert(Arc::clone(&blob), 100);
        assert!(memory.get(blob.id(), 159).is_some());
        assert!(memory.get(blob.id(), 160).is_none());
        assert_eq!(memory.bytes(), 0);
    }

    proptest! {
        #[test]
        fn used_bytes_are_exact_and_limited(
            ops in prop::collection::vec((0u8..12, 0u8..3, 1usize..40_000), 0..100),
        ) {
            let mut memory = MemoryTier::new(100_000, 30_000, 0);
            let mut ids = [None; 12];
            for (n, op, len) in ops {
                let slot = usize::from(n);
                match (op, ids[slot]) {
                    (0, _) | (_, None) => {
                        let blob = sample(len, n.into());
                        ids[slot] = Some(blob.id());
                        memory.insert(blob, 0);
                    }
                    (1, Some(id)) => { memory.get(id, 0); }
                    (_, Some(id)) => { memory.remove(id); }
                }
                let sizes = memory.entries.iter().map(|(_, entry, _)| entry.size());
                prop_assert_eq!(sizes.sum::<u64>(), memory.bytes());
                prop_assert!(memory.bytes() <= 100_000);
            }
        }
    }
}
