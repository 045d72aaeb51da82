//! Known sources: IP addresses from which a peer in good standing was connected recently. Before a
//! handshake, only the address distinguishes a returning peer from an unknown one.

use crate::address::SourcePrefix;
use lru::LruCache;
use std::{
    num::NonZeroUsize,
    time::{Duration, Instant},
};

#[derive(Clone, Copy, Debug)]
struct LastSeen {
    at: Instant,
    bound: bool,
}

/// Known sources, bounded by evicting the least recently seen. Sources of connected peers are
/// updated regularly, so new sources evict only those of disconnected peers.
#[derive(Debug)]
pub(super) struct KnownSources {
    /// The least recently seen first.
    sources: LruCache<SourcePrefix, LastSeen>,
    lifetime: Duration,
}

impl KnownSources {
    pub(super) fn new(max: usize, lifetime: Duration) -> Self {
        // `LruCache::new` would allocate the full capacity at once.
        let max = NonZeroUsize::new(max).unwrap_or(NonZeroUsize::MIN);
        Self { sources: LruCache::sparse(max), lifetime }
    }

    /// Records a peer at this source; `bound` tells whether it is bound to an account in good
    /// standing.
    pub(super) fn record(&mut self, source: SourcePrefix, bound: bool, now: Instant) {
        let before = self.standing(source, now).unwrap_or(false);
        self.sources.put(source, LastSeen { at: now, bound: bound || before });
    }

    /// `None` if the source is unknown; otherwise whether a bound peer was seen there.
    pub(super) fn standing(&self, source: SourcePrefix, now: Instant) -> Option<bool> {
        let seen = self.sources.peek(&source)?;
        (now.saturating_duration_since(seen.at) < self.lifetime).then_some(seen.bound)
    }

    pub(super) fn forget(&mut self, source: SourcePrefix) {
        self.sources.pop(&source);
    }

    pub(super) fn expire(&mut self, now: Instant) {
        while let Some((_, oldest)) = self.sources.peek_lru()
            && now.saturating_duration_since(oldest.at) >= self.lifetime
        {
            self.sources.pop_lru();
        }
    }

    pub(super) fn len(&self) -> usize {
        self.sources.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(n: u8) -> SourcePrefix {
        SourcePrefix::from_ip([9, 9, 9, n].into())
    }

    #[test]
    fn source_expires_after_its_lifetime() {
        let start = Instant::now();
        let at = |secs| start + Duration::from_secs(secs);
        let mut known = KnownSources::new(10, Duration::from_secs(100));
        assert_eq!(known.standing(source(1), start), None);
        known.record(source(1), true, start);
        known.record(source(2), false, at(50));
        known.record(source(1), false, at(60));
        assert_eq!(known.standing(source(1), at(159)), Some(true), "it had a bound peer");
        assert_eq!(known.standing(source(2), at(149)), Some(false));
        assert_eq!(known.standing(source(2), at(150)), None);
        known.expire(at(150));
        assert_eq!(known.len(), 1);
        known.expire(at(160));
        assert_eq!(known.len(), 0);
    }

    #[test]
    fn least_recently_seen_source_is_evicted() {
        let now = Instant::now();
        let mut known = KnownSources::new(2, Duration::from_secs(100));
        known.record(source(1), false, now);
        known.record(source(2), false, now);
        known.record(source(1), false, now);
        known.record(source(3), false, now);
        assert_eq!(known.len(), 2);
        assert_eq!(known.standing(source(2), now), None);
        assert_eq!(known.standing(source(1), now), Some(false));
        known.forget(source(1));
        assert_eq!(known.standing(source(1), now), None);
    }
}
