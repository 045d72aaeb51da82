//! The verified parts of blobs whose fetch has ended early, kept for the next attempt.

use crate::{content::BlobId, sync::lock};
use lru::LruCache;
use std::sync::Mutex;

/// Parts of blobs, up to a total size. The oldest are evicted first.
pub struct Remnants<T> {
    max_bytes: u64,
    table: Mutex<Table<T>>,
}

struct Table<T> {
    bytes: u64,
    remnants: LruCache<BlobId, Remnant<T>>,
}

struct Remnant<T> {
    data: T,
    bytes: u64,
}

impl<T> Remnants<T> {
    /// Holds at most `max_bytes`.
    pub fn new(max_bytes: u64) -> Self {
        Self { max_bytes, table: Mutex::new(Table { bytes: 0, remnants: LruCache::unbounded() }) }
    }

    /// Keeps `data`, which takes `bytes` of memory, unless that is nothing or more than the limit.
    pub fn insert(&self, id: BlobId, data: T, bytes: u64) {
        if !(1..=self.max_bytes).contains(&bytes) {
            return;
        }

        let mut table = lock(&self.table);
        let replaced = table.remnants.put(id, Remnant { data, bytes });
        table.bytes = table.bytes + bytes - replaced.map_or(0, |it| it.bytes);

        while table.bytes > self.max_bytes
            && let Some((_, oldest)) = table.remnants.pop_lru()
        {
            table.bytes -= oldest.bytes;
        }
    }

    /// Removes and returns what is kept of a blob.
    pub fn take(&self, id: BlobId) -> Option<T> {
        let mut table = lock(&self.table);
        let remnant = table.remnants.pop(&id)?;
        table.bytes -= remnant.bytes;
        Some(remnant.data)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_remnants_are_evicted_at_the_limit() {
        let remnants = Remnants::new(10);
        for (n, bytes) in [(1, 4), (2, 6), (2, 4), (3, 4), (4, 11), (5, 0)] {
            remnants.insert(BlobId([n; 32]), n, bytes);
        }

        let kept: Vec<_> = (1..=5).filter_map(|n| remnants.take(BlobId([n; 32]))).collect();
        assert_eq!(kept, [2, 3]);
        assert_eq!(lock(&remnants.table).bytes, 0);
    }
}
