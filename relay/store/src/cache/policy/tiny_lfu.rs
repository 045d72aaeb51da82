//! TinyLFU policy: a frequency filter in front of a segmented LRU.
//!
//! A new blob is admitted only if it was requested more often, relative to its size, than the blobs
//! to be evicted. So a scan, which requests each blob once, changes nothing. There are two lists.
//! Blobs that were used again are in the protected list, which may use up to 4/5 of the bytes;
//! candidates for eviction come from the other, probationary list. A candidate that is worth more
//! than the new blob moves to the head of its list, so that the next new blob is compared with
//! another one.
//!
//! Other caches of this kind have a window for new blobs on disk, to absorb bursts. Here the memory
//! tier serves that purpose: it keeps every fetched blob for a while, and a refused blob causes no
//! disk access.
//!
//! Without the filter and the protected list, what remains is plain LRU, which admits every blob.

use super::{AdmitReason, Entry, EvictionCause, PolicyKind, SpaceNeeded, sketch::Sketch};
use crate::{
    cache::{
        segmented::{SegmentedLru, Size},
        snapshot::RestoredEntry,
    },
    content::BlobId,
};
use lru::LruCache;
use std::num::NonZeroUsize;

/// Maximum number of blobs evicted for one. A blob that needs more is refused, which limits the
/// search to 0.1 ms.
const MAX_VICTIMS: usize = 1024;

/// Number of recently refused blobs to remember, about 80 KB.
const REFUSED: NonZeroUsize = NonZeroUsize::new(1024).unwrap();

/// Number of admission attempts after which the refused ones among them are evaluated.
const ATTEMPTS_PER_CHECK: u32 = 1024;

/// Minimum number of attempts with recently refused blobs that indicates a change of popularity. In
/// `relay.hit_ratio`, 10 to 45 of 1,024 are such attempts while popularity is stable, none in a
/// scan, and 180 to 210 after a change.
const RETURNING_THRESHOLD: u32 = ATTEMPTS_PER_CHECK / 16;

/// The cached blobs in eviction order; see the module.
pub(in crate::cache) struct Policy {
    /// The index limits their number.
    pub(in crate::cache) entries: SegmentedLru<Entry>,
    /// Whether it is plain LRU, which counts no requests.
    is_lru: bool,
    sketch: Sketch,
    /// Recently refused blobs.
    refused: LruCache<BlobId, ()>,
    /// Admission attempts since the last evaluation, and the number of them with recently refused
    /// blobs.
    attempts: u32,
    returning: u32,
}

impl Policy {
    /// An empty policy. `seed` randomises its counters and must be unpredictable.
    pub(crate) fn new(kind: PolicyKind, seed: u64) -> Self {
        Self {
            entries: SegmentedLru::new(),
            is_lru: kind == PolicyKind::Lru,
            sketch: Sketch::new(seed),
            refused: LruCache::new(REFUSED),
            attempts: 0,
            returning: 0,
        }
    }

    /// Value of a blob: its requests plus one, so that many small blobs outweigh a large one even
    /// if none was requested.
    fn worth(&self, id: BlobId) -> u64 {
        u64::from(self.sketch.count(id)) + 1
    }

    /// Records an admission attempt. Long-lived counts identify popular blobs well, but adapt
    /// slowly. If many refused blobs are requested again soon, popularity has changed, and all
    /// counts are reduced. A scan has no such effect, since it requests each blob once.
    fn record_attempt(&mut self, id: BlobId, refused: bool) {
        self.attempts += 1;
        self.returning += u32::from(self.refused.pop(&id).is_some());
        if refused {
            self.refused.put(id, ());
        }
        if self.attempts >= ATTEMPTS_PER_CHECK {
            if self.returning >= RETURNING_THRESHOLD {
                self.sketch.fade();
            }
            (self.attempts, self.returning) = (0, 0);
        }
    }

    /// Selects the blobs to evict, in order. Returns them as an error if they are worth more than
    /// the new blob. `extra_requests`: additional requests to assume for the new blob.
    fn victims(
        &self,
        mut need: SpaceNeeded,
        cause: EvictionCause,
        extra_requests: u64,
    ) -> Result<Vec<BlobId>, Vec<BlobId>> {
        let mut victims = Vec::new();
        let (mut worth, mut bytes) = (0, 0);
        let is_filtered = !self.is_lru && cause != EvictionCause::Shrinking;
        for (id, entry, _) in self.entries.iter() {
            if need.is_zero() {
                break;
            }
            if is_filtered && victims.len() >= MAX_VICTIMS {
                return Err(victims);
            }
            need = need.without(entry);
            victims.push(id);
            worth += self.worth(id);
            bytes += entry.size();
        }
        let is_refused = match cause {
            EvictionCause::Shrinking => false,
            // Compares the values per byte. If only a part of the new blob's size must be freed, it
            // still has to be worth more than what is evicted.
            EvictionCause::Blob(candidate, cost) => {
                let gain = u128::from(self.worth(candidate) + extra_requests)
                    * u128::from(bytes.max(cost));
                u128::from(worth) * u128::from(cost) >= gain
            }
        };
        if is_filtered && is_refused { Err(victims) } else { Ok(victims) }
    }

    /// Counts a request for an existing blob, cached or not.
    pub(crate) fn record_request(&mut self, id: BlobId) {
        if !self.is_lru {
            self.sketch.add(id);
        }
    }

    /// Recent number of requests for a blob, up to 255.
    pub(crate) fn frequency(&self, id: BlobId) -> u8 {
        self.sketch.count(id)
    }

    /// Adds a blob that was not used since it was cached.
    pub(crate) fn insert(&mut self, id: BlobId, entry: Entry) {
        self.entries.insert(id, entry);
        if !self.is_lru {
            self.sketch.grow(self.entries.len());
        }
    }

    /// Adds the blobs found at startup to an empty policy, in eviction order and without
    /// duplicates.
    pub(crate) fn restore(&mut self, entries: &[RestoredEntry]) {
        let list = entries.iter().map(|it| (it.id, it.entry, it.hot && !self.is_lru));
        self.entries = SegmentedLru::from_entries(list);
        if !self.is_lru {
            // Grown at once, since growing copies the counts to other blobs.
            self.sketch.grow(entries.len());
            entries.iter().for_each(|it| self.sketch.restore(it.id, it.frequency));
        }
    }

    /// Marks a blob as used.
    pub(crate) fn touch(&mut self, id: BlobId) -> Option<Entry> {
        if self.is_lru {
            return self.entries.refresh(id).copied();
        }
        self.entries.protect(id, self.entries.bytes())
    }

    /// Evicts blobs to free `need`, which must not exceed what is cached. `None` if those blobs are
    /// worth more than the new one.
    pub(crate) fn evict_for(
        &mut self,
        need: SpaceNeeded,
        cause: EvictionCause,
    ) -> Option<Vec<BlobId>> {
        let victims = self.victims(need, cause, 0);
        if let EvictionCause::Blob(id, _) = cause {
            self.record_attempt(id, victims.is_err());
        }
        match &victims {
            Ok(evicted) => evicted.iter().for_each(|id| _ = self.entries.remove(*id)),
            Err(spared) => spared.iter().for_each(|id| _ = self.entries.refresh(*id)),
        }
        victims.ok()
    }

    /// Whether [`Self::evict_for`] would succeed for a blob with `cost` bytes on disk after one
    /// more request. Changes nothing.
    pub(crate) fn would_evict_for(&self, need: SpaceNeeded, id: BlobId, cost: u64) -> bool {
        self.victims(need, EvictionCause::Blob(id, cost), 1).is_ok()
    }

    /// Why a blob is admitted when others have to be evicted.
    pub(crate) fn admit_reason(&self) -> AdmitReason {
        if self.is_lru { AdmitReason::New } else { AdmitReason::Wanted }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEED: SpaceNeeded = SpaceNeeded { bytes: 1000, entries: 0 };

    fn id(n: u8) -> BlobId {
        BlobId([n; 32])
    }

    fn entry(len: u32) -> Entry {
        Entry { len, since: 0, why: AdmitReason::Room }
    }

    /// Three blobs of 1,000 bytes; blob n was requested n times.
    fn three() -> Policy {
        let mut policy = Policy::new(PolicyKind::Frequency, 1);
        for n in 1..=3 {
            policy.insert(id(n), entry(1000));
            for _ in 0..n {
                policy.record_request(id(n));
            }
        }
        policy
    }

    #[test]
    fn admits_only_more_requested_blobs() {
        let mut policy = three();
        let newcomer = EvictionCause::Blob(id(9), 1000);
        policy.record_request(id(9));
        assert_eq!(policy.evict_for(NEED, newcomer), None);
        policy.record_request(id(9));
        policy.record_request(id(9));
        // Blob 1 was compared last and moved to the head, so blob 2 with two requests is next.
        assert_eq!(policy.evict_for(NEED, newcomer), Some(vec![id(2)]));
        assert_eq!((policy.entries.len(), policy.entries.bytes()), (2, 2000));
    }

    #[test]
    fn large_blob_must_outweigh_all_evicted_ones() {
        let mut policy = three();
        let need = SpaceNeeded { bytes: 3000, entries: 0 };
        let large = EvictionCause::Blob(id(9), 3000);
        // The three have a value of 2 + 3 + 4.
        for _ in 0..8 {
            policy.record_request(id(9));
            assert_eq!(policy.evict_for(need, large), None);
        }
        policy.record_request(id(9));
        assert_eq!(policy.evict_for(need, large).map(|evicted| evicted.len()), Some(3));
    }

    #[test]
    fn small_blob_evicts_an_equally_requested_large_one() {
        let mut policy = Policy::new(PolicyKind::Frequency, 1);
        policy.insert(id(1), entry(10_000));
        for _ in 0..4 {
            policy.record_request(id(1));
        }
        policy.record_request(id(2));
        assert_eq!(policy.evict_for(NEED, EvictionCause::Blob(id(2), 1000)), Some(vec![id(1)]));
    }

    #[test]
    fn reused_blobs_are_evicted_last() {
        let mut policy = three();
        policy.touch(id(1));
        let all = SpaceNeeded { bytes: 3000, entries: 0 };
        assert_eq!(
            policy.evict_for(all, EvictionCause::Shrinking),
            Some(vec![id(2), id(3), id(1)])
        );
        assert_eq!((policy.entries.len(), policy.entries.bytes()), (0, 0));
    }

    #[test]
    fn protected_list_keeps_its_share() {
        let mut policy = Policy::new(PolicyKind::Frequency, 1);
        for n in 0..10 {
            policy.insert(id(n), entry(1000));
        }
        for n in 0..10 {
            policy.touch(id(n));
        }
        let protected = policy.entries.iter().filter_map(|(id, _, hot)| hot.then_some(id));
        assert!(protected.eq((2..10).map(id)));
    }

    #[test]
    fn returning_blobs_decay_counts_but_scans_do_not() {
        let old = |policy: &Policy| policy.frequency(id(1));
        let mut policy = Policy::new(PolicyKind::Frequency, 1);
        policy.insert(id(1), entry(1000));
        for _ in 0..200 {
            policy.record_request(id(1));
        }
        for n in 0..10 * ATTEMPTS_PER_CHECK {
            let scanned = BlobId::of(&n.to_le_bytes());
            policy.record_request(scanned);
            assert_eq!(policy.evict_for(NEED, EvictionCause::Blob(scanned, 1000)), None);
        }
        assert!(old(&policy) >= 200);
        // A hundred other blobs become popular, with about ten requests each.
        for n in 0..ATTEMPTS_PER_CHECK {
            let wanted = BlobId::of(&(n % 100).to_be_bytes());
            policy.record_request(wanted);
            policy
                .evict_for(SpaceNeeded { bytes: 1, entries: 0 }, EvictionCause::Blob(wanted, 1000));
        }
        assert!(old(&policy) <= 255 / 8, "{}", old(&policy));
    }

    #[test]
    fn blob_that_evicts_over_1024_is_refused() {
        let mut policy = Policy::new(PolicyKind::Frequency, 1);
        for n in 0..2000u32 {
            policy.insert(BlobId::of(&n.to_le_bytes()), entry(1));
        }
        for _ in 0..255 {
            policy.record_request(id(9));
        }
        let need = SpaceNeeded { bytes: 1500, entries: 0 };
        assert_eq!(policy.evict_for(need, EvictionCause::Blob(id(9), 1)), None);
        assert_eq!(policy.entries.len(), 2000);
    }
}
