//! Prefetched blobs that were not read yet. No I/O.

use crate::content::BlobId;
use lru::LruCache;
use std::{
    num::NonZeroUsize,
    time::{Duration, Instant},
};

#[derive(Clone, Copy, Debug)]
struct Entry {
    len: u32,
    since: Instant,
}

/// Prefetched blobs until they are read or expire.
pub(super) struct UnreadPrefetches {
    /// In order of arrival; at most `warm.table` entries of about 150 bytes.
    entries: LruCache<BlobId, Entry>,
    bytes: u64,
}

impl UnreadPrefetches {
    pub(super) fn new(max_entries: usize) -> Self {
        let size = NonZeroUsize::new(max_entries).unwrap_or(NonZeroUsize::MIN);
        Self { entries: LruCache::sparse(size), bytes: 0 }
    }

    /// Total length of the unread blobs.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether `more` entries fit.
    pub(super) fn has_space(&self, more: usize) -> bool {
        self.entries.len().saturating_add(more) <= self.entries.cap().get()
    }

    /// Adds a prefetched blob. The caller has checked [`Self::has_space`] before the fetch.
    pub(super) fn insert(&mut self, id: BlobId, len: u32, now: Instant) {
        if self.entries.contains(&id) || !self.has_space(1) {
            return;
        }
        self.entries.put(id, Entry { len, since: now });
        self.bytes = self.bytes.saturating_add(len.into());
    }

    /// Removes a blob that is read. Returns whether it was an unread prefetch.
    pub(super) fn remove(&mut self, id: BlobId) -> bool {
        let used = self.entries.pop(&id);
        self.bytes -= used.map_or(0, |entry| u64::from(entry.len));
        used.is_some()
    }

    /// Removes blobs that are at least `after` old, and those at least `settled` old that are no
    /// longer held. Returns their number.
    pub(super) fn expire(
        &mut self,
        after: Duration,
        settled: Duration,
        is_held: impl Fn(BlobId) -> bool,
        now: Instant,
    ) -> usize {
        let age = |entry: &Entry| now.saturating_duration_since(entry.since);
        let wasted: Vec<_> = self
            .entries
            .iter()
            .filter(|(id, entry)| age(entry) >= after || (age(entry) >= settled && !is_held(**id)))
            .map(|(id, _)| *id)
            .collect();
        for id in &wasted {
            self.remove(*id);
        }
        wasted.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn id(n: u8) -> BlobId {
        BlobId([n; 32])
    }

    #[test]
    fn read_is_used_once_and_expired_is_wasted() {
        let now = Instant::now();
        let mut ledger = UnreadPrefetches::new(10);
        for n in 1..=3 {
            ledger.insert(id(n), 100, now);
        }
        assert_eq!(ledger.bytes(), 300);
        assert!(ledger.remove(id(1)) && !ledger.remove(id(1)) && !ledger.remove(id(9)));
        let mut expire = |secs, cached_n: u8| {
            ledger.expire(
                SECOND * 100,
                SECOND * 10,
                |other| other == id(cached_n),
                now + SECOND * secs,
            )
        };
        assert_eq!(expire(9, 2), 0, "it may not be written yet");
        assert_eq!(expire(10, 2), 1, "3 was evicted");
        assert_eq!(expire(99, 2), 0);
        assert_eq!(expire(100, 2), 1);
        assert_eq!(ledger.bytes(), 0);
    }

    proptest! {
        #[test]
        fn ledger_is_bounded_and_its_bytes_add_up(
            ops in prop::collection::vec((0u8..20, any::<bool>(), 1u32..1000), 0..100),
        ) {
            let now = Instant::now();
            let mut ledger = UnreadPrefetches::new(8);
            for (n, used, len) in ops {
                if used {
                    ledger.remove(id(n));
                } else {
                    ledger.insert(id(n), len, now);
                }
                prop_assert!(ledger.entries.len() <= 8);
                let sum: u64 = ledger.entries.iter().map(|(_, entry)| u64::from(entry.len)).sum();
                prop_assert_eq!(ledger.bytes(), sum);
            }
        }
    }
}
