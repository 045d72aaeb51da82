//! Cache of service records, and the lookups for missing ones.
//!
//! A lookup sends a request to the peer, which the swarm dials if needed. If the peer is
//! unreachable, the directory is searched once for its addresses. Callers that want the same record
//! share a lookup. `W` is a waiting caller.

use super::{Config, ServiceRecord};
use crate::{OverlayKey, PeerId};
use lru::LruCache;
use std::{collections::HashMap, num::NonZeroUsize, time::Instant};

/// Result of asking for a record.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RecordLookup<W> {
    /// The cache has a valid and recent record.
    Known(W, Box<ServiceRecord>),
    /// A lookup was created; the request must be sent now.
    Start,
    /// The caller waits for a lookup in progress.
    Joined,
    /// Too many lookups are in progress, or too many callers wait.
    Refused(W),
}

struct PendingLookup<W> {
    deadline: Instant,
    located: bool,
    /// The connection of the request has broken, and the request was repeated.
    repeated: bool,
    waiters: Vec<W>,
}

struct CachedRecord {
    record: ServiceRecord,
    /// Time until which the record is used without a new request.
    usable_until: Instant,
    /// When the peer last moved or was unreachable.
    moved_at: Option<Instant>,
}

pub(crate) struct RecordLookups<W> {
    config: Config,
    /// Records that are no longer used stay until they are evicted, because their sequence numbers
    /// are still needed to reject older records.
    cache: LruCache<OverlayKey, CachedRecord>,
    pending: HashMap<PeerId, PendingLookup<W>>,
    waiter_count: usize,
}

impl<W> RecordLookups<W> {
    pub(crate) fn new(config: &Config) -> Self {
        let capacity = NonZeroUsize::new(config.service_cache).unwrap_or(NonZeroUsize::MIN);
        Self {
            config: config.clone(),
            cache: LruCache::sparse(capacity),
            pending: HashMap::new(),
            waiter_count: 0,
        }
    }

    pub(crate) fn look_up(
        &mut self,
        peer: PeerId,
        key: &OverlayKey,
        waiter: W,
        now: Instant,
        now_ms: u64,
    ) -> RecordLookup<W> {
        if let Some(cached) = self.cache.get(key)
            && now < cached.usable_until
            && cached.record.is_valid_at(now_ms)
        {
            return RecordLookup::Known(waiter, Box::new(cached.record.clone()));
        }
        self.look_up_fresh(peer, waiter, now)
    }

    /// Like [`Self::look_up`], but ignores the cache: never returns `Known`.
    pub(crate) fn look_up_fresh(
        &mut self,
        peer: PeerId,
        waiter: W,
        now: Instant,
    ) -> RecordLookup<W> {
        if self.waiter_count >= self.config.max_service_waiting {
            return RecordLookup::Refused(waiter);
        }
        if let Some(lookup) = self.pending.get_mut(&peer) {
            self.waiter_count += 1;
            lookup.waiters.push(waiter);
            return RecordLookup::Joined;
        }
        if self.pending.len() >= self.config.max_service_lookups {
            return RecordLookup::Refused(waiter);
        }
        self.waiter_count += 1;
        let deadline = now + self.config.service_timeout;
        let (located, repeated, waiters) = (false, false, vec![waiter]);
        self.pending.insert(peer, PendingLookup { deadline, located, repeated, waiters });
        RecordLookup::Start
    }

    /// Sequence number of the newest known record of a key, but at most its time of issue. A node that restarts
    /// counts from the time again, so it would be refused for as long as its clock was once ahead.
    pub(crate) fn seen(&self, key: &OverlayKey) -> Option<u64> {
        self.peek(key).map(|record| record.sequence.min(record.validity.issued_ms))
    }

    /// The newest known record of a key, valid or not.
    pub(crate) fn peek(&self, key: &OverlayKey) -> Option<&ServiceRecord> {
        self.cache.peek(key).map(|cached| &cached.record)
    }

    /// Caches a verified record and returns the callers that wait for it.
    ///
    /// A record without shard addresses is used for a shorter time, because its peer may not know
    /// its external address yet. So is that of a peer that has moved lately: it withdraws its old
    /// shard address some seconds after those of the overlay, and tells no peer about it.
    pub(crate) fn on_record(
        &mut self,
        peer: &PeerId,
        record: ServiceRecord,
        now: Instant,
    ) -> Vec<W> {
        let moved_at = self.cache.peek(&record.key).and_then(|cached| cached.moved_at);
        let is_moving = moved_at.is_some_and(|at| now < at + self.config.service_max_age);
        let age = match is_moving || record.shard_addrs.is_empty() {
            true => self.config.service_max_age_without_address.min(self.config.service_max_age),
            false => self.config.service_max_age,
        };
        self.cache.push(record.key, CachedRecord { record, usable_until: now + age, moved_at });
        self.finish(peer)
    }

    /// Marks a cached record as outdated: the next caller causes a new request.
    pub(crate) fn mark_stale(&mut self, key: &OverlayKey, now: Instant) {
        if let Some(cached) = self.cache.peek_mut(key) {
            cached.usable_until = cached.usable_until.min(now);
            cached.moved_at = Some(now);
        }
    }

    /// Ends a lookup, with or without a record, and returns its callers.
    pub(crate) fn finish(&mut self, peer: &PeerId) -> Vec<W> {
        let waiters = self.pending.remove(peer).map(|lookup| lookup.waiters).unwrap_or_default();
        self.waiter_count -= waiters.len();
        waiters
    }

    /// Records that the peer could not be dialled. Returns whether to search the directory for its
    /// addresses, which happens once.
    pub(crate) fn on_unreachable(&mut self, peer: &PeerId) -> bool {
        self.pending
            .get_mut(peer)
            .is_some_and(|lookup| !std::mem::replace(&mut lookup.located, true))
    }

    /// Records that the connection of a request has broken. Returns whether to repeat the request,
    /// which happens once.
    pub(crate) fn on_connection_lost(&mut self, peer: &PeerId) -> bool {
        self.pending
            .get_mut(peer)
            .is_some_and(|lookup| !std::mem::replace(&mut lookup.repeated, true))
    }

    /// Whether a lookup for the peer is in progress that has searched the directory.
    pub(crate) fn is_located(&self, peer: &PeerId) -> bool {
        self.pending.get(peer).is_some_and(|lookup| lookup.located)
    }

    /// Whether a lookup for the peer is in progress.
    pub(crate) fn is_pending(&self, peer: &PeerId) -> bool {
        self.pending.contains_key(peer)
    }

    /// Ends all lookups that have timed out, and returns their callers.
    pub(crate) fn take_overdue(&mut self, now: Instant) -> Vec<W> {
        let peers: Vec<PeerId> =
            self.pending.iter().filter(|(_, a)| a.deadline <= now).map(|(peer, _)| *peer).collect();
        peers.iter().flat_map(|peer| self.finish(peer)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::{RecordLookup::*, *};
    use crate::{
        identity::peer_id_of,
        peers::{Roles, Validity},
    };
    use std::time::Duration;

    const NOW: u64 = 1_000_000;

    fn lookups() -> RecordLookups<u32> {
        RecordLookups::new(&Config {
            service_cache: 2,
            max_service_lookups: 2,
            max_service_waiting: 3,
            ..Config::default()
        })
    }

    fn key(n: u8) -> OverlayKey {
        [n; 32]
    }

    fn peer(n: u8) -> PeerId {
        peer_id_of(&key(n)).unwrap()
    }

    fn record(n: u8) -> ServiceRecord {
        ServiceRecord {
            key: key(n),
            sequence: u64::from(n),
            validity: Validity { issued_ms: NOW, expires_ms: NOW + 100 },
            roles: Roles::default(),
            region: None,
            shard_addrs: vec!["/ip4/8.8.8.8/udp/1/quic-v1".parse().unwrap()],
            https_addrs: vec![],
            certificate_hashes: vec![],
            load: 0,
        }
    }

    #[test]
    fn sequence_of_a_fast_clock_does_not_outlast_it() {
        let mut lookups = lookups();
        let corrected = ServiceRecord { sequence: NOW + 3_600_000, ..record(1) };
        lookups.on_record(&peer(1), corrected, Instant::now());
        assert_eq!(lookups.seen(&key(1)), Some(NOW));
    }

    #[test]
    fn callers_share_a_request_and_then_the_cache() {
        let now = Instant::now();
        let mut lookups = lookups();
        assert_eq!(lookups.look_up(peer(1), &key(1), 10, now, NOW), Start);
        assert_eq!(lookups.look_up(peer(1), &key(1), 11, now, NOW), Joined);
        assert_eq!(lookups.on_record(&peer(1), record(1), now), [10, 11]);
        assert_eq!(
            lookups.look_up(peer(1), &key(1), 12, now, NOW + 99),
            Known(12, Box::new(record(1)))
        );
        assert_eq!(lookups.look_up(peer(1), &key(1), 13, now, NOW + 100), Start, "expired");
        assert_eq!(lookups.seen(&key(1)), Some(1));
    }

    #[test]
    fn old_addressless_and_moving_records_are_fetched_again() {
        let now = Instant::now();
        let mut lookups = lookups();
        let age = Config::default().service_max_age;
        lookups.on_record(&peer(1), record(1), now);
        let known = |n| Known(n, Box::new(record(1)));
        let young = now + age - Duration::from_millis(1);
        assert_eq!(lookups.look_up(peer(1), &key(1), 1, young, NOW), known(1));
        assert_eq!(lookups.look_up(peer(1), &key(1), 2, now + age, NOW), Start);
        assert_eq!(lookups.on_record(&peer(1), record(1), now + age), [2]);
        assert_eq!(lookups.look_up(peer(1), &key(1), 3, now + age, NOW), known(3));

        let without_address = ServiceRecord { shard_addrs: vec![], sequence: 7, ..record(1) };
        let then = now + age;
        lookups.on_record(&peer(1), without_address.clone(), then);
        let short = Config::default().service_max_age_without_address;
        assert!(short < age);
        let known = Known(5, Box::new(without_address));
        assert_eq!(lookups.look_up(peer(1), &key(1), 5, then, NOW), known);
        assert_eq!(lookups.look_up(peer(1), &key(1), 4, then + short, NOW), Start);
        assert_eq!(lookups.seen(&key(1)), Some(7), "older records are rejected from now on");

        lookups.on_record(&peer(2), record(2), now);
        lookups.mark_stale(&key(2), now);
        for (at, is_used) in [(now, false), (now + short, false), (now + age, true)] {
            lookups.on_record(&peer(2), record(2), at);
            assert_eq!(lookups.look_up(peer(2), &key(2), 6, at + short, NOW) != Start, is_used);
        }
    }

    #[test]
    fn fresh_lookup_ignores_the_cache() {
        let now = Instant::now();
        let mut lookups = lookups();
        lookups.on_record(&peer(1), record(1), now);
        assert_eq!(lookups.look_up_fresh(peer(1), 1, now), Start);
        assert_eq!(lookups.look_up_fresh(peer(1), 2, now), Joined);
        let known = Known(3, Box::new(record(1)));
        assert_eq!(
            lookups.look_up(peer(1), &key(1), 3, now, NOW),
            known,
            "other callers use the cache"
        );
        assert_eq!(lookups.on_record(&peer(1), record(1), now), [1, 2]);
    }

    #[test]
    fn full_tables_refuse_callers() {
        let now = Instant::now();
        let mut lookups = lookups();
        assert_eq!(lookups.look_up(peer(1), &key(1), 1, now, NOW), Start);
        assert_eq!(lookups.look_up(peer(2), &key(2), 2, now, NOW), Start);
        assert_eq!(lookups.look_up(peer(3), &key(3), 3, now, NOW), Refused(3));
        assert_eq!(lookups.look_up(peer(1), &key(1), 4, now, NOW), Joined);
        assert_eq!(lookups.look_up(peer(1), &key(1), 5, now, NOW), Refused(5));
        assert_eq!(lookups.finish(&peer(2)), [2]);
        assert_eq!(lookups.look_up(peer(3), &key(3), 6, now, NOW), Start);
        for n in 1..=3 {
            lookups.on_record(&peer(n), record(n), now);
        }
        assert_eq!(lookups.seen(&key(1)), None, "the cache holds two");
        assert_eq!(lookups.waiter_count, 0);
    }

    #[test]
    fn directory_is_searched_once_per_lookup() {
        let now = Instant::now();
        let mut lookups = lookups();
        lookups.look_up(peer(1), &key(1), 1, now, NOW);
        assert!(lookups.on_unreachable(&peer(1)));
        assert!(!lookups.on_unreachable(&peer(1)));
        assert_eq!(lookups.finish(&peer(1)), [1]);
        assert!(!lookups.on_unreachable(&peer(1)), "no lookup is in progress");
    }

    #[test]
    fn request_is_repeated_once_after_a_broken_connection() {
        let mut lookups = lookups();
        assert!(!lookups.on_connection_lost(&peer(1)), "no lookup is in progress");
        lookups.look_up(peer(1), &key(1), 1, Instant::now(), NOW);
        assert_eq!(
            [lookups.on_connection_lost(&peer(1)), lookups.on_connection_lost(&peer(1))],
            [true, false]
        );
    }

    #[test]
    fn lookups_time_out() {
        let now = Instant::now();
        let mut lookups = lookups();
        lookups.look_up(peer(1), &key(1), 1, now, NOW);
        let later = now + Config::default().service_timeout;
        lookups.look_up(peer(2), &key(2), 2, later, NOW);
        assert_eq!(lookups.take_overdue(later), [1]);
        assert!(!lookups.is_pending(&peer(1)) && lookups.is_pending(&peer(2)));
    }
}
