//! A segmented LRU list that counts the bytes of its entries.

use crate::content::BlobId;
use lru::LruCache;
use std::num::NonZeroUsize;

/// Maximum share of the protected segment: 4/5 of the bytes, as usual for segmented LRU.
const PROTECTED: (u64, u64) = (4, 5);

/// An entry that takes space.
pub(super) trait Size {
    /// That space in bytes.
    fn size(&self) -> u64;
}

/// Entries in eviction order: first the probationary segment, then the protected one with those that
/// were used again, which a scan therefore does not evict. Its owner limits its length. An entry of 12
/// bytes uses 64 in the list, and up to 36 in a hash table.
pub(super) struct SegmentedLru<V> {
    probation: LruCache<BlobId, V>,
    protected: LruCache<BlobId, V>,
    bytes: u64,
    protected_bytes: u64,
}

impl<V: Size + Clone> SegmentedLru<V> {
    pub(super) fn new() -> Self {
        let (probation, protected) = (LruCache::unbounded(), LruCache::unbounded());
        Self { probation, protected, bytes: 0, protected_bytes: 0 }
    }

    /// A list of distinct entries in eviction order, each with whether it is protected.
    pub(super) fn from_entries(entries: impl Iterator<Item = (BlobId, V, bool)> + Clone) -> Self {
        // Growing the table of a million entries on demand takes half as long again as filling it.
        let [probation, protected] = [false, true].map(|segment| {
            let len = entries.clone().filter(|(.., is_protected)| *is_protected == segment).count();
            NonZeroUsize::new(len).map_or_else(LruCache::unbounded, LruCache::new)
        });
        let mut list = Self { probation, protected, bytes: 0, protected_bytes: 0 };
        entries.for_each(|(id, entry, is_protected)| list.push(id, entry, is_protected));
        list.probation.resize(NonZeroUsize::MAX);
        list.protected.resize(NonZeroUsize::MAX);
        list.limit_protected(list.bytes);
        list
    }

    /// Adds or replaces an entry, at the head of the probationary segment.
    pub(super) fn insert(&mut self, id: BlobId, entry: V) {
        self.remove(id);
        self.push(id, entry, false);
    }

    fn push(&mut self, id: BlobId, entry: V, is_protected: bool) {
        self.bytes += entry.size();
        if is_protected {
            self.protected_bytes += entry.size();
            self.protected.put(id, entry);
        } else {
            self.probation.put(id, entry);
        }
    }

    /// Moves an entry to the head of the protected segment, which may use its share of `total` bytes.
    pub(super) fn protect(&mut self, id: BlobId, total: u64) -> Option<V> {
        if let Some(entry) = self.protected.get(&id) {
            return Some(entry.clone());
        }
        let entry = self.probation.pop(&id)?;
        self.protected_bytes += entry.size();
        self.protected.put(id, entry.clone());
        self.limit_protected(total);
        Some(entry)
    }

    fn limit_protected(&mut self, total: u64) {
        let (part, whole) = PROTECTED;
        while self.protected_bytes > total / whole * part
            && let Some((id, entry)) = self.protected.pop_lru()
        {
            self.protected_bytes -= entry.size();
            self.probation.put(id, entry);
        }
    }

    /// Moves a probationary entry to the head of its segment. With this alone, the list is a plain LRU.
    pub(super) fn refresh(&mut self, id: BlobId) -> Option<&V> {
        self.probation.get(&id)
    }

    /// An entry, which keeps its position.
    pub(super) fn peek(&self, id: BlobId) -> Option<&V> {
        self.protected.peek(&id).or_else(|| self.probation.peek(&id))
    }

    pub(super) fn remove(&mut self, id: BlobId) -> Option<V> {
        let protected = self.protected.pop(&id);
        self.protected_bytes -= protected.as_ref().map_or(0, V::size);
        let entry = protected.or_else(|| self.probation.pop(&id))?;
        self.bytes -= entry.size();
        Some(entry)
    }

    /// The entries in eviction order, each with whether it is protected.
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = (BlobId, &V, bool)> {
        let probation = self.probation.iter().rev().map(|(id, entry)| (*id, entry, false));
        probation.chain(self.protected.iter().rev().map(|(id, entry)| (*id, entry, true)))
    }

    /// The ids in eviction order.
    pub(super) fn ids(&self) -> impl DoubleEndedIterator<Item = BlobId> {
        self.iter().map(|(id, ..)| id)
    }

    pub(super) fn len(&self) -> usize {
        self.probation.len() + self.protected.len()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }
}
