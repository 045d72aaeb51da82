//! Cache of recent lookup results.

use crate::{
    Key, OverlayKey, PeerId,
    identity::{key_of, peer_id_of},
};
use lru::LruCache;
use std::{
    num::NonZeroUsize,
    time::{Duration, Instant},
};

/// Result of one lookup.
struct CachedResult {
    /// Stored as overlay keys: 32 bytes each instead of 80.
    peers: Box<[OverlayKey]>,
    /// Whether the lookup was complete, so that there are no other peers.
    is_complete: bool,
    at: Instant,
    expires_at: Instant,
}

/// Maximum unreachable peers remembered, 100 bytes each.
const MAX_UNREACHABLE: usize = 1024;

/// LRU cache of lookup results with a short lifetime.
///
/// Worst case with the default settings: 4,096 results * (64 peers * 32 bytes + 200) = 9 MB.
pub(super) struct LookupCache {
    results: LruCache<Key, CachedResult>,
    /// Peers that turned out unreachable, and when. Earlier results with such a peer are dropped:
    /// it may have new addresses or be offline.
    unreachable: LruCache<OverlayKey, Instant>,
    /// Lifetimes of results with and without peers.
    positive: Duration,
    negative: Duration,
}

impl LookupCache {
    /// A cache of `size` results; 0 disables it.
    pub(super) fn new(size: usize, positive: Duration, negative: Duration) -> Self {
        let results = NonZeroUsize::new(size).map_or_else(LruCache::unbounded, LruCache::sparse);
        // A lifetime of zero disables caching.
        let lifetime = |time| if size == 0 { Duration::ZERO } else { time };
        let unreachable =
            LruCache::sparse(NonZeroUsize::new(MAX_UNREACHABLE).unwrap_or(NonZeroUsize::MIN));
        Self { results, unreachable, positive: lifetime(positive), negative: lifetime(negative) }
    }

    /// The cached result, if it suffices for a request of `limit` peers.
    pub(super) fn get(&mut self, key: &Key, limit: usize, now: Instant) -> Option<Vec<PeerId>> {
        let cached = self.results.get(key)?;
        let was_lost = |peer: &OverlayKey| {
            self.unreachable.peek(peer).is_some_and(|lost_at| *lost_at >= cached.at)
        };
        if cached.expires_at <= now || cached.peers.iter().any(was_lost) {
            self.results.pop(key);
            return None;
        }
        let enough = cached.is_complete || cached.peers.len() >= limit;
        enough.then(|| cached.peers.iter().take(limit).filter_map(peer_id_of).collect())
    }

    /// Stores the result of a lookup. `is_complete` says whether it was complete or stopped at
    /// enough peers.
    pub(super) fn put(&mut self, key: Key, peers: &[PeerId], is_complete: bool, now: Instant) {
        if peers.is_empty() && !is_complete {
            return;
        }
        let lifetime = if peers.is_empty() { self.negative } else { self.positive };
        if lifetime.is_zero() {
            return;
        }
        let peers = peers.iter().filter_map(key_of).collect();
        self.results
            .push(key, CachedResult { peers, is_complete, at: now, expires_at: now + lifetime });
    }

    /// Records that a peer could not be reached or that its connection was lost.
    pub(super) fn lost(&mut self, peer: &PeerId, now: Instant) {
        if let Some(key) = key_of(peer) {
            self.unreachable.push(key, now);
        }
    }

    /// Drops the result for a key, since this node started or stopped providing it.
    pub(super) fn forget(&mut self, key: &Key) {
        self.results.pop(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);
    const SHORT: Duration = Duration::from_secs(5);

    fn peers(count: u8) -> Vec<PeerId> {
        (1..=count).map(|n| peer_id_of(&[n; 32]).unwrap()).collect()
    }

    #[test]
    fn empty_results_expire_sooner() {
        let now = Instant::now();
        let mut cache = LookupCache::new(10, MINUTE, SHORT);
        cache.put(Key::test(1), &peers(2), true, now);
        cache.put(Key::test(2), &[], true, now);
        let just_before = |time| now + time - Duration::from_millis(1);
        assert_eq!(cache.get(&Key::test(2), 9, just_before(SHORT)), Some(vec![]));
        assert_eq!(cache.get(&Key::test(2), 9, now + SHORT), None);
        assert_eq!(cache.get(&Key::test(1), 9, just_before(MINUTE)), Some(peers(2)));
        assert_eq!(cache.get(&Key::test(1), 9, now + MINUTE), None);
        assert!(cache.results.is_empty(), "expired results are removed");
    }

    #[test]
    fn higher_limit_misses_an_incomplete_result() {
        let now = Instant::now();
        let mut cache = LookupCache::new(10, MINUTE, SHORT);
        cache.put(Key::test(1), &peers(2), false, now);
        assert_eq!(cache.get(&Key::test(1), 1, now), Some(peers(1)));
        assert_eq!(cache.get(&Key::test(1), 2, now), Some(peers(2)));
        assert_eq!(cache.get(&Key::test(1), 3, now), None);
        cache.put(Key::test(2), &[], false, now);
        assert_eq!(cache.get(&Key::test(2), 1, now), None, "an incomplete lookup proves nothing");
    }

    #[test]
    fn full_cache_evicts_the_least_recently_used() {
        let now = Instant::now();
        let mut cache = LookupCache::new(2, MINUTE, SHORT);
        for n in 1..4 {
            cache.put(Key::test(n), &peers(1), true, now);
            cache.get(&Key::test(1), 1, now);
        }
        assert!(cache.get(&Key::test(1), 1, now).is_some(), "it was used");
        assert!(cache.get(&Key::test(2), 1, now).is_none());
        let mut disabled = LookupCache::new(0, MINUTE, SHORT);
        disabled.put(Key::test(1), &peers(1), true, now);
        assert!(disabled.results.is_empty());
    }

    #[test]
    fn result_with_an_unreachable_peer_is_dropped() {
        let now = Instant::now();
        let mut cache = LookupCache::new(10, MINUTE, SHORT);
        cache.put(Key::test(1), &peers(2), true, now);
        cache.put(Key::test(2), &peers(1), true, now);
        cache.lost(&peers(2)[1], now + SHORT);
        assert_eq!(cache.get(&Key::test(1), 2, now + SHORT), None);
        assert_eq!(cache.get(&Key::test(2), 2, now + SHORT), Some(peers(1)), "another peer");
        cache.put(Key::test(1), &peers(2), true, now + 2 * SHORT);
        assert_eq!(cache.get(&Key::test(1), 2, now + 2 * SHORT), Some(peers(2)), "found since");
    }
}
