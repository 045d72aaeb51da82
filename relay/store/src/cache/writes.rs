//! Pending writes, so that a purge can cancel them.

use crate::{content::BlobId, sync::lock};
use std::{
    collections::{HashMap, hash_map::Entry},
    sync::Mutex,
};

/// Pending writes by blob: at most one per fill, and one of the runner.
#[derive(Debug, Default)]
pub(super) struct PendingWrites(Mutex<HashMap<BlobId, WriteState>>);

#[derive(Debug, Default)]
struct WriteState {
    /// Number of pending writes.
    writes: usize,
    /// Whether the blob was purged. Applies to all pending writes until the last one ends.
    purged: bool,
}

impl PendingWrites {
    /// Registers a write until the returned guard is dropped.
    pub(super) fn begin(&self, id: BlobId) -> PendingWrite<'_> {
        lock(&self.0).entry(id).or_default().writes += 1;
        PendingWrite { writes: self, id }
    }

    /// Whether a blob is about to be written.
    pub(super) fn contains(&self, id: BlobId) -> bool {
        lock(&self.0).contains_key(&id)
    }

    /// Cancels the pending writes of a blob.
    pub(super) fn purge(&self, id: BlobId) {
        if let Some(state) = lock(&self.0).get_mut(&id) {
            state.purged = true;
        }
    }
}

/// Guard of a write. It begins before the blob is in memory, and ends when it is in the index.
#[derive(Debug)]
pub(super) struct PendingWrite<'a> {
    writes: &'a PendingWrites,
    id: BlobId,
}

impl PendingWrite<'_> {
    /// Whether the blob was purged since the write began.
    pub(super) fn is_purged(&self) -> bool {
        lock(&self.writes.0).get(&self.id).is_some_and(|state| state.purged)
    }
}

impl Drop for PendingWrite<'_> {
    fn drop(&mut self) {
        if let Entry::Occupied(mut state) = lock(&self.writes.0).entry(self.id) {
            state.get_mut().writes -= 1;
            if state.get().writes == 0 {
                state.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn purge_cancels_pending_writes_only() {
        let (writes, id) = (PendingWrites::default(), BlobId([1; 32]));
        writes.purge(id);
        let (first, other) = (writes.begin(id), writes.begin(BlobId([2; 32])));
        assert!(!first.is_purged(), "the purge was before");
        writes.purge(id);
        let second = writes.begin(id);
        drop(first);
        assert!(second.is_purged() && !other.is_purged());
        drop(second);
        assert!(!writes.begin(id).is_purged());
        drop(other);
        assert!(lock(&writes.0).is_empty());
    }
}
