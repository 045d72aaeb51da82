//! Coalescing of callers: those that search the providers of one key share a lookup.
//!
//! A bounded number of lookups is in flight and a bounded number of callers waits. Each caller gets
//! its result as soon as the number of providers it requested is known. Results are cached for a
//! short time.
//!
//! `W` is a waiting caller: a channel in the driver, a number in tests.

use super::{Config, Key, cache::LookupCache};
use crate::PeerId;
use std::{
    collections::{HashMap, VecDeque},
    time::Instant,
};

/// Result of submitting a query for the providers of a key.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SubmitResult<W> {
    /// Start the lookup now, for this number of peers.
    Start(usize),
    /// The query joined another caller's lookup, in flight or queued, which must now find this
    /// number of peers.
    Joined(usize),
    /// The lookup is queued.
    Queued,
    /// Enough peers are known already.
    Ready(W, Vec<PeerId>),
    /// Too many callers wait.
    Refused(W),
}

struct Lookup<W> {
    found: Vec<PeerId>,
    waiters: Vec<(usize, W)>,
}

impl<W> Lookup<W> {
    /// The highest number of peers that a caller requests.
    fn wanted(&self) -> usize {
        self.waiters.iter().map(|(limit, _)| *limit).max().unwrap_or(1)
    }
}

/// Lookups in flight and queued, their callers, and cached results.
pub(super) struct QueryCoalescer<W> {
    max_in_flight: usize,
    max_waiting: usize,
    max_providers: usize,
    lookups: HashMap<Key, Lookup<W>>,
    /// The queued lookups.
    queue: VecDeque<Key>,
    waiting: usize,
    pub(super) cache: LookupCache,
}

impl<W> QueryCoalescer<W> {
    /// An empty coalescer with the limits of [`Config`].
    pub(super) fn new(config: &Config) -> Self {
        Self {
            max_in_flight: config.max_queries,
            max_waiting: config.max_waiting,
            max_providers: config.max_providers,
            lookups: HashMap::new(),
            queue: VecDeque::new(),
            waiting: 0,
            cache: LookupCache::new(config.cache, config.cache_found, config.cache_nothing),
        }
    }

    /// Submits a query for up to `limit` providers of a key.
    pub(super) fn submit(
        &mut self,
        key: Key,
        limit: usize,
        waiter: W,
        now: Instant,
    ) -> SubmitResult<W> {
        let limit = limit.clamp(1, self.max_providers);
        if let Some(lookup) = self.lookups.get(&key) {
            if lookup.found.len() >= limit {
                return SubmitResult::Ready(waiter, first_peers(&lookup.found, limit));
            }
        } else if let Some(cached) = self.cache.get(&key, limit, now) {
            return SubmitResult::Ready(waiter, cached);
        }
        if self.waiting >= self.max_waiting {
            return SubmitResult::Refused(waiter);
        }
        self.waiting += 1;
        let in_flight = self.in_flight();
        let is_shared = self.lookups.contains_key(&key);
        let lookup = self.lookups.entry(key).or_insert(Lookup { found: vec![], waiters: vec![] });
        lookup.waiters.push((limit, waiter));
        if is_shared {
            SubmitResult::Joined(lookup.wanted())
        } else if in_flight < self.max_in_flight {
            SubmitResult::Start(limit)
        } else {
            self.queue.push_back(key);
            SubmitResult::Queued
        }
    }

    /// Whether a queued lookup may start.
    pub(super) fn is_due(&self) -> bool {
        !self.queue.is_empty() && self.in_flight() < self.max_in_flight
    }

    /// The next queued lookup that may start, and the number of peers to find.
    pub(super) fn next_queued(&mut self) -> Option<(Key, usize)> {
        if !self.is_due() {
            return None;
        }
        let key = self.queue.pop_front()?;
        Some((key, self.lookups.get(&key).map_or(1, Lookup::wanted)))
    }

    /// Adds peers that a lookup has found, possibly known ones. Returns the callers that now have
    /// enough.
    pub(super) fn found(
        &mut self,
        key: &Key,
        peers: impl IntoIterator<Item = PeerId>,
    ) -> Vec<(W, Vec<PeerId>)> {
        let Some(lookup) = self.lookups.get_mut(key) else { return Vec::new() };
        for peer in peers {
            if lookup.found.len() >= self.max_providers {
                break;
            }
            if !lookup.found.contains(&peer) {
                lookup.found.push(peer);
            }
        }
        let found = &lookup.found;
        let answered = lookup.waiters.extract_if(.., |(limit, _)| found.len() >= *limit);
        let answered: Vec<_> =
            answered.map(|(limit, waiter)| (waiter, first_peers(found, limit))).collect();
        self.waiting -= answered.len();
        answered
    }

    /// Whether all callers of a lookup have gone away, according to `is_gone`.
    pub(super) fn is_abandoned(&self, key: &Key, is_gone: impl Fn(&W) -> bool) -> bool {
        self.lookups
            .get(key)
            .is_some_and(|lookup| lookup.waiters.iter().all(|(_, waiter)| is_gone(waiter)))
    }

    /// Ends a lookup. `is_complete` says whether it was complete or stopped at enough peers.
    /// Returns the remaining callers and their results.
    pub(super) fn ended(
        &mut self,
        key: &Key,
        is_complete: bool,
        now: Instant,
    ) -> Vec<(W, Vec<PeerId>)> {
        let Some(lookup) = self.remove(key) else { return Vec::new() };
        self.cache.put(*key, &lookup.found, is_complete, now);
        into_results(lookup)
    }

    /// Ends a failed lookup. Returns the remaining callers with the peers found so far.
    pub(super) fn failed(&mut self, key: &Key) -> Vec<(W, Vec<PeerId>)> {
        self.remove(key).map(into_results).unwrap_or_default()
    }

    fn remove(&mut self, key: &Key) -> Option<Lookup<W>> {
        let lookup = self.lookups.remove(key)?;
        self.waiting -= lookup.waiters.len();
        Some(lookup)
    }

    /// Lookups in flight.
    pub(super) fn in_flight(&self) -> usize {
        self.lookups.len() - self.queue.len()
    }

    /// Waiting callers.
    pub(super) fn waiting(&self) -> usize {
        self.waiting
    }
}

fn into_results<W>(lookup: Lookup<W>) -> Vec<(W, Vec<PeerId>)> {
    let found = lookup.found;
    lookup.waiters.into_iter().map(|(limit, waiter)| (waiter, first_peers(&found, limit))).collect()
}

fn first_peers(found: &[PeerId], limit: usize) -> Vec<PeerId> {
    found.iter().take(limit).copied().collect()
}

#[cfg(test)]
mod tests {
    use super::{SubmitResult::*, *};
    use crate::fixtures::peer;
    use proptest::prelude::*;
    use std::time::Duration;

    fn queries() -> QueryCoalescer<u32> {
        QueryCoalescer::new(&Config {
            max_queries: 2,
            max_waiting: 4,
            max_providers: 3,
            ..Config::default()
        })
    }

    #[test]
    fn equal_queries_share_one_lookup() {
        let now = Instant::now();
        let mut queries = queries();
        assert_eq!(queries.submit(Key::test(1), 1, 10, now), Start(1));
        assert_eq!(queries.submit(Key::test(1), 2, 20, now), Joined(2));
        assert_eq!(queries.submit(Key::test(2), 1, 40, now), Start(1), "another key");
        assert_eq!(queries.found(&Key::test(1), [peer(1), peer(1)]), [(10, vec![peer(1)])]);
        assert_eq!(queries.submit(Key::test(1), 1, 30, now), Ready(30, vec![peer(1)]));
        assert_eq!(queries.found(&Key::test(1), [peer(2)]), [(20, vec![peer(1), peer(2)])]);
        assert!(queries.ended(&Key::test(1), false, now).is_empty());
        assert_eq!((queries.in_flight(), queries.waiting()), (1, 1));
        assert_eq!(
            queries.submit(Key::test(1), 2, 50, now),
            Ready(50, vec![peer(1), peer(2)]),
            "cached"
        );
    }

    #[test]
    fn lookup_without_callers_is_abandoned() {
        let now = Instant::now();
        let mut queries = queries();
        queries.submit(Key::test(1), 2, 10, now);
        queries.submit(Key::test(1), 2, 20, now);
        assert!(!queries.is_abandoned(&Key::test(1), |caller| *caller == 10));
        assert!(queries.is_abandoned(&Key::test(1), |_| true));
        assert!(!queries.is_abandoned(&Key::test(2), |_| true), "no such lookup");
    }

    #[test]
    fn completed_lookup_returns_partial_results() {
        let now = Instant::now();
        let mut queries = queries();
        queries.submit(Key::test(1), 3, 10, now);
        queries.found(&Key::test(1), [peer(1)]);
        assert_eq!(queries.ended(&Key::test(1), true, now), [(10, vec![peer(1)])]);
        assert_eq!(
            queries.submit(Key::test(1), 3, 11, now),
            Ready(11, vec![peer(1)]),
            "all there are"
        );
    }

    #[test]
    fn failed_lookup_is_not_cached() {
        let now = Instant::now();
        let mut queries = queries();
        queries.submit(Key::test(1), 3, 10, now);
        queries.found(&Key::test(1), [peer(1)]);
        assert_eq!(queries.failed(&Key::test(1)), [(10, vec![peer(1)])]);
        assert_eq!(queries.submit(Key::test(1), 1, 11, now), Start(1));
    }

    #[test]
    fn own_provider_change_invalidates_the_cache() {
        let now = Instant::now();
        let mut queries = queries();
        queries.submit(Key::test(1), 1, 10, now);
        queries.ended(&Key::test(1), true, now);
        assert_eq!(queries.submit(Key::test(1), 1, 11, now), Ready(11, vec![]));
        queries.cache.forget(&Key::test(1));
        assert_eq!(queries.submit(Key::test(1), 1, 12, now), Start(1));
    }

    #[test]
    fn excess_lookups_queue_and_excess_callers_are_refused() {
        let now = Instant::now();
        let mut queries = queries();
        for n in 0..2 {
            assert_eq!(queries.submit(Key::test(n), 1, n, now), Start(1));
        }
        assert_eq!(queries.submit(Key::test(2), 1, 2, now), Queued);
        assert_eq!(queries.submit(Key::test(2), 3, 3, now), Joined(3));
        assert_eq!(queries.submit(Key::test(4), 1, 4, now), Refused(4));
        assert_eq!(queries.next_queued(), None);
        queries.failed(&Key::test(0));
        assert_eq!(
            queries.next_queued(),
            Some((Key::test(2), 3)),
            "the highest limit of all callers"
        );
        assert_eq!(queries.next_queued(), None);
    }

    #[test]
    fn limit_is_capped_at_the_maximum() {
        let mut queries = queries();
        assert_eq!(queries.submit(Key::test(1), usize::MAX, 1, Instant::now()), Start(3));
        let found = queries.found(&Key::test(1), (1..9).map(peer));
        assert_eq!(found[0].1.len(), 3);
    }

    proptest! {
        /// Every caller gets one result, is refused, or still waits; the limits hold.
        #[test]
        fn every_caller_gets_one_result(
            ops in proptest::collection::vec((0u8..6, 0u32..5, 1usize..4), 0..200),
        ) {
            let mut now = Instant::now();
            let mut queries = queries();
            let (mut submitted, mut answered) = (0usize, 0usize);
            let mut running: Vec<Key> = Vec::new();
            for (operation, n, limit) in ops {
                match operation {
                    0 | 1 => {
                        submitted += 1;
                        match queries.submit(Key::test(n), limit, n, now) {
                            Start(_) => running.push(Key::test(n)),
                            Ready(..) | Refused(_) => answered += 1,
                            Joined(_) | Queued => {}
                        }
                    }
                    2 => if let Some(query) = running.first() {
                        answered += queries.found(query, [peer(n.to_le_bytes()[0])]).len();
                    },
                    3 => if !running.is_empty() {
                        answered += queries.failed(&running.remove(0)).len();
                    },
                    4 => if !running.is_empty() {
                        answered += queries.ended(&running.remove(0), n % 2 == 0, now).len();
                    },
                    _ => now += Duration::from_secs(n.into()),
                }
                while let Some((query, _)) = queries.next_queued() {
                    running.push(query);
                }
                prop_assert_eq!(submitted, answered + queries.waiting());
                prop_assert!(queries.in_flight() <= 2 && queries.waiting() <= 4);
                prop_assert_eq!(running.len(), queries.in_flight());
            }
        }
    }
}
