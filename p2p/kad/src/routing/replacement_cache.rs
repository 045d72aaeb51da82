//! Replacement cache: peers that found their bucket full, and may fill slots that become free.

use crate::{Multiaddr, PeerId};
use std::collections::{HashMap, VecDeque};

/// A peer of the cache, with its advertised addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Replacement {
    pub(super) peer: PeerId,
    pub(super) addresses: Vec<Multiaddr>,
}

/// The most recent replacements of each bucket.
#[derive(Debug)]
pub(super) struct ReplacementCache {
    per_bucket: usize,
    buckets: HashMap<u32, VecDeque<Replacement>>,
}

impl ReplacementCache {
    pub(super) fn new(per_bucket: usize) -> Self {
        Self { per_bucket, buckets: HashMap::new() }
    }

    /// Adds a peer, and evicts the oldest one if the cache of the bucket is full.
    pub(super) fn offer(&mut self, bucket: u32, candidate: Replacement) {
        if self.per_bucket == 0 {
            return;
        }
        let bucket = self.buckets.entry(bucket).or_default();
        bucket.retain(|known| known.peer != candidate.peer);
        if bucket.len() >= self.per_bucket {
            bucket.pop_front();
        }
        bucket.push_back(candidate);
    }

    /// Takes the most recent replacement of a bucket.
    pub(super) fn take(&mut self, bucket: u32) -> Option<Replacement> {
        let candidates = self.buckets.get_mut(&bucket)?;
        let last = candidates.pop_back();
        if candidates.is_empty() {
            self.buckets.remove(&bucket);
        }
        last
    }

    /// Removes a peer.
    pub(super) fn forget(&mut self, bucket: u32, peer: &PeerId) {
        if let Some(candidates) = self.buckets.get_mut(&bucket) {
            candidates.retain(|known| known.peer != *peer);
            if candidates.is_empty() {
                self.buckets.remove(&bucket);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{peer, tcp};

    fn candidate(n: u8, port: u16) -> Replacement {
        Replacement { peer: peer(n), addresses: vec![tcp(port)] }
    }

    #[test]
    fn most_recent_replacement_is_taken_first() {
        let mut replacements = ReplacementCache::new(2);
        for n in [1, 2, 3] {
            replacements.offer(7, candidate(n, 1));
        }
        replacements.offer(7, candidate(2, 2));
        replacements.offer(8, candidate(9, 1));
        assert_eq!(replacements.take(7), Some(candidate(2, 2)), "seen again, at another address");
        assert_eq!(replacements.take(7), Some(candidate(3, 1)));
        assert_eq!(replacements.take(7), None);
        replacements.forget(8, &candidate(9, 1).peer);
        assert!(replacements.buckets.is_empty());
        let mut none = ReplacementCache::new(0);
        none.offer(1, candidate(1, 1));
        assert!(none.buckets.is_empty());
    }
}
