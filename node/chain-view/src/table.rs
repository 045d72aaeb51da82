//! The earned scores by overlay key.

use std::collections::HashMap;

use foldhash::quality::RandomState;
use pallet_reputation_runtime_api::{Earned, OverlayKey, PeerChange, PeerEarned};

/// Number of maps in a table. A `HashMap` has a power of two of slots, of which it fills 7/8. For
/// [`crate::MAX_PEERS`] keys one map would take 2^21 slots of 45 bytes, 94 MB; five take 2^18 each,
/// 59 MB.
const PARTS: usize = 5;

/// A map from overlay keys to earned scores.
///
/// An account can choose its overlay keys to cause collisions, so the hash has a random seed. Keys
/// that are chosen to fill the parts unevenly can at most double the memory.
#[derive(Clone, Default)]
pub(super) struct Table([HashMap<OverlayKey, Earned, RandomState>; PARTS]);

/// Index of the map that holds `key`.
#[inline]
const fn part(key: &OverlayKey) -> usize {
    key[0] as usize % PARTS
}

impl Table {
    /// Creates a table of the first `limit` of `peers`.
    pub(super) fn new(peers: &[PeerEarned], limit: usize) -> Self {
        let mut table = Self::default();
        for peer in peers.iter().take(limit) {
            table.set(peer.key, Some(peer.earned));
        }
        table
    }

    /// Number of keys.
    pub(super) fn len(&self) -> usize {
        self.0.iter().map(HashMap::len).sum()
    }

    /// The earned scores of `key`.
    #[inline]
    pub(super) fn get(&self, key: &OverlayKey) -> Option<&Earned> {
        self.0.get(part(key))?.get(key)
    }

    /// All peers, in arbitrary order.
    pub(super) fn iter(&self) -> impl Iterator<Item = PeerEarned> {
        self.0.iter().flatten().map(|(key, earned)| PeerEarned { key: *key, earned: *earned })
    }

    /// Applies `changes` in order. Returns the number of new keys that were left out because the
    /// table had `limit` keys.
    pub(super) fn apply(&mut self, changes: &[PeerChange], limit: usize) -> usize {
        let mut refused = 0;
        for PeerChange { key, earned } in changes {
            if earned.is_some() && self.len() >= limit && self.get(key).is_none() {
                refused += 1;
            } else {
                self.set(*key, *earned);
            }
        }
        // Removed keys leave tombstones, for which a `HashMap` grows as if they were keys.
        self.0.iter_mut().for_each(HashMap::shrink_to_fit);
        refused
    }

    fn set(&mut self, key: OverlayKey, earned: Option<Earned>) {
        let Some(map) = self.0.get_mut(part(&key)) else { return };
        match earned {
            Some(earned) => map.insert(key, earned),
            None => map.remove(&key),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(n: u32, is_bound: bool) -> PeerChange {
        let key = *blake3::hash(&n.to_le_bytes()).as_bytes();
        PeerChange { key, earned: is_bound.then(Earned::default) }
    }

    #[test]
    fn full_table_refuses_new_keys_only() {
        let mut table = Table::default();
        assert_eq!(table.apply(&[1, 2, 3].map(|n| change(n, true)), 2), 1);
        let mut update = change(1, true);
        update.earned.as_mut().unwrap().scores.seeder = 9;
        assert_eq!(table.apply(&[change(4, true), update, change(5, false)], 2), 1);
        assert_eq!(table.get(&update.key), update.earned.as_ref());
        assert_eq!(table.apply(&[change(2, false), change(4, true)], 2), 0);
        assert_eq!(table.len(), 2);
    }

    #[test]
    fn removed_keys_free_their_memory() {
        let mut table = Table::default();
        table.apply(&Vec::from_iter((0..10_000).map(|n| change(n, true))), usize::MAX);
        table.apply(&Vec::from_iter((100..10_000).map(|n| change(n, false))), usize::MAX);
        assert_eq!(table.len(), 100);
        assert!(table.0.iter().map(HashMap::capacity).sum::<usize>() < 300);
    }
}
