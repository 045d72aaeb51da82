//! Announces the keys that this node provides, by keyspace region. Pure: time is passed in.
//!
//! A round looks up the peers closest to the next due key, and sends each of them all waiting keys
//! of that key's [`Region`] on one stream. 10,000 keys take about 30 lookups among 100 nodes, and
//! 760 among 10,000.

mod config;
mod deadlines;
mod metrics;
#[cfg(test)]
mod tests;

use crate::{
    AnnounceStatus, Key, MAX_APPLICATION_KEYS, Multiaddr, ProvideClass, ProvideError, backoff,
    keyspace::{BITS, Point},
    rpc::Contact,
    token_bucket::{TokenBucket, TokenRate},
};
pub use config::{Config, SweepCounts, SweepStatus};
use deadlines::Deadlines;
pub(crate) use metrics::AnnounceMetrics;
use std::{
    collections::{BTreeSet, HashMap},
    time::{Duration, Instant},
};

/// Maximum keys of a round, and rounds in progress. A peer that stalls delays only its own round.
const ROUND_KEYS: u32 = 400;
const MAX_ROUNDS: usize = 4;

/// Keys announced per second, by an unbound and a bound node, and in one burst: four fifths of what
/// a peer accepts from one provider.
const UNBOUND_RATE: u32 = 80;
const BOUND_RATE: u32 = 800;
const BURST: u32 = 800;

/// Keys that an incomplete lookup counts as, so that a node without a network makes few.
const FAILURE_COST: u32 = 40;

/// Keys that are announced again after an address change, and such changes per minute.
/// A peer stores a provider's addresses once for all its records, so these update up to 5,120 peers.
const ADDRESS_KEYS: usize = 256;
const ADDRESS_CHANGES: u32 = 4;

/// The keys that belong to the same peers as one key.
#[derive(Clone, Copy, Debug)]
struct Region {
    centre: Point,
    /// Leading bits that its keys share with the centre.
    bits: u32,
}

impl Region {
    /// The region rule. If the farthest of the `k` peers closest to `centre` shares `c` leading
    /// bits with it, they include every peer that shares `c + 1`. Keys that share as many have the
    /// same closest peers, but for some of the farthest. A small network is one region.
    fn new(centre: Point, closest: &[Contact], is_small: bool) -> Self {
        let shared = closest.iter().map(|it| centre.common_prefix(&Point::of_peer(&it.peer))).min();
        Self { centre, bits: shared.filter(|_| !is_small).map_or(0, |c| c + 1) }
    }

    fn contains(&self, point: &Point) -> bool {
        self.centre.common_prefix(point) >= self.bits
    }
}

/// A provided key.
#[derive(Debug)]
struct Entry {
    class: ProvideClass,
    point: Point,
    /// Time of its next round; `None` while it is in one.
    due: Option<Instant>,
    /// Time at which it should be announced, which failed rounds do not postpone.
    wanted_at: Instant,
    /// Unix time of its last announcement, in milliseconds.
    announced_ms: Option<u64>,
    failures: u32,
    /// Size of the largest network for which it has had a round.
    reach: Option<u32>,
}

/// Keys that were sent to peers, and the responses so far.
struct Round {
    /// Empty once the result is known.
    keys: Vec<Key>,
    /// Further peers that must store the records: more than half of all.
    needed: usize,
    /// Peers that have not responded.
    pending: usize,
}

/// Keys that each of some peers must be sent.
#[derive(Debug)]
pub struct Batch {
    /// Identifies it in [`Announcer::on_sent`].
    pub round: u64,
    /// The keys.
    pub keys: Vec<Key>,
}

/// The provided keys, and when each is announced.
pub struct Announcer {
    config: crate::Config,
    entries: HashMap<Key, Entry>,
    /// The keys outside of rounds by due time: those never announced, and the others.
    queues: [BTreeSet<(Instant, Point, Key)>; 2],
    /// `wanted_at` of all entries.
    deadlines: Deadlines,
    /// Numbers of keys by class, and of those never announced.
    counts: [usize; 3],
    unannounced: usize,
    /// Announcements before the restart, of keys that were not provided again yet.
    earlier: HashMap<Key, u64>,
    /// The point whose closest peers are being looked up.
    searching: Option<Point>,
    rounds: HashMap<u64, Round>,
    rate: TokenRate,
    tokens: TokenBucket,
    /// Peers in the routing table.
    peers: usize,
    /// Whether this node's account is graylisted. No round starts then.
    is_graylisted: bool,
    /// Size of the network at the last refresh of the table, until all keys were compared with it.
    new_reach: Option<u32>,
    /// The addresses that the records carry, and since when this node has had others.
    addresses: BTreeSet<Multiaddr>,
    moved_at: Option<Instant>,
    moves: TokenBucket,
    lag: Duration,
    network_size: Option<u64>,
    done: SweepCounts,
}

impl Announcer {
    /// An announcer without keys and peers.
    pub fn new(config: &crate::Config) -> Self {
        Self {
            config: config.clone(),
            entries: HashMap::new(),
            queues: Default::default(),
            deadlines: Deadlines::default(),
            counts: [0; 3],
            unannounced: 0,
            earlier: HashMap::new(),
            searching: None,
            rounds: HashMap::new(),
            rate: TokenRate::per_second(UNBOUND_RATE, BURST),
            tokens: TokenBucket::default(),
            peers: 0,
            is_graylisted: false,
            new_reach: None,
            addresses: BTreeSet::new(),
            moved_at: None,
            moves: TokenBucket::default(),
            lag: Duration::ZERO,
            network_size: None,
            done: SweepCounts::default(),
        }
    }

    /// Adds a key, or changes its class. Returns whether it is announced already.
    ///
    /// # Errors
    /// If the class has its maximum number of keys.
    pub fn provide(
        &mut self,
        key: Key,
        class: ProvideClass,
        (now, now_ms): (Instant, u64),
    ) -> Result<AnnounceStatus, ProvideError> {
        let mut limits = [self.config.max_kept, self.config.max_cached, MAX_APPLICATION_KEYS];
        let limit = *of_class(&mut limits, class);
        let before = self.entries.get(&key).map(|entry| entry.class);
        if before != Some(class) && *of_class(&mut self.counts, class) >= limit {
            return Err(ProvideError::Full(limit));
        }
        *of_class(&mut self.counts, class) += 1;
        if let Some(before) = before {
            *of_class(&mut self.counts, before) -= 1;
        } else {
            let earlier = self.earlier.remove(&key);
            let announced_ms = earlier.filter(|at| self.time_left(*at, now_ms).is_some());
            self.unannounced += usize::from(announced_ms.is_none());
            let wanted_at = now + self.config.sweep.collect;
            let entry = Entry {
                class,
                point: Point::of_key(&key),
                due: None,
                wanted_at,
                announced_ms,
                failures: 0,
                reach: None,
            };
            self.entries.insert(key, entry);
            self.deadlines.insert(wanted_at);
            self.schedule(key, Some(wanted_at));
        }
        let entry = self.entries.get_mut(&key).and_then(|entry| {
            entry.class = class;
            entry.announced_ms
        });
        Ok(entry.map_or(AnnounceStatus::Pending, |_| AnnounceStatus::Confirmed))
    }

    /// Removes a key. Returns whether it was provided.
    pub fn stop_providing(&mut self, key: &Key) -> bool {
        self.schedule(*key, None);
        let Some(entry) = self.entries.remove(key) else { return false };
        self.deadlines.remove(entry.wanted_at);
        *of_class(&mut self.counts, entry.class) -= 1;
        self.unannounced -= usize::from(entry.announced_ms.is_none());
        true
    }

    /// Time until an announcement must be repeated; `None` if it is due or lies in the future.
    fn time_left(&self, announced_ms: u64, now_ms: u64) -> Option<Duration> {
        let age = Duration::from_millis(now_ms.checked_sub(announced_ms)?);
        self.config.renew_after.checked_sub(age)
    }

    /// Sets the time of a key's next round.
    fn schedule(&mut self, key: Key, due: Option<Instant>) {
        let Some(entry) = self.entries.get_mut(&key) else { return };
        let [new, renewals] = &mut self.queues;
        let queue = if entry.announced_ms.is_none() { new } else { renewals };
        if let Some(before) = std::mem::replace(&mut entry.due, due) {
            queue.remove(&(before, entry.point, key));
        }
        queue.extend(due.map(|due| (due, entry.point, key)));
    }

    /// Makes at most `limit` announced keys due, of those whose time of announcement is chosen. The
    /// order of the hash table spreads them over the keyspace.
    fn repeat(&mut self, limit: usize, is_chosen: impl Fn(&Self, u64) -> bool, now: Instant) {
        let later = self.entries.iter().filter(|(_, entry)| entry.due > Some(now));
        let chosen = later.filter(|(_, it)| it.announced_ms.is_some_and(|at| is_chosen(self, at)));
        let keys: Vec<Key> = chosen.map(|(key, _)| *key).take(limit).collect();
        keys.into_iter().for_each(|key| self.schedule(key, Some(now)));
    }

    /// Time at which [`Self::next_lookup`] has a key if nothing else happens.
    pub fn wakes_at(&self, now: Instant) -> Option<Instant> {
        let is_busy = self.searching.is_some() || self.rounds.len() >= MAX_ROUNDS;
        if self.peers == 0 || self.is_graylisted || is_busy {
            return None;
        }
        let due =
            self.queues.iter().filter_map(|queue| queue.first().map(|first| first.0)).min()?;
        Some(due.max(self.tokens.ready_at(self.rate, ROUND_KEYS, now)))
    }

    /// Starts a round, if one is due: returns the key whose closest peers must be looked up and
    /// passed to [`Self::on_closest`]. New keys come before renewals.
    pub fn next_lookup(&mut self, now: Instant) -> Option<Key> {
        self.wakes_at(now).filter(|at| *at <= now)?;
        let mut first = self.queues.iter().filter_map(BTreeSet::first);
        let (_, point, key) = first.find(|(due, ..)| *due <= now)?;
        self.searching = Some(*point);
        self.done.lookups += 1;
        Some(*key)
    }

    /// Handles the end of the lookup. Returns the keys to send to each of the `closest` peers, whose
    /// responses go to [`Self::on_sent`].
    pub fn on_closest(
        &mut self,
        closest: &[Contact],
        is_complete: bool,
        now: Instant,
    ) -> Option<Batch> {
        let (centre, k) = (self.searching.take()?, self.config.replication);
        // An incomplete lookup says nothing about the peers of other keys.
        let is_complete = is_complete && !closest.is_empty();
        // In a large network too, a lookup finds fewer than `k` peers if some have vanished.
        let is_small = closest.len() < k && self.peers < k;
        let region = match is_complete {
            true => Region::new(centre, closest, is_small),
            false => Region { centre, bits: BITS },
        };
        // Renewals that are due soon join the round, so that a region needs few.
        let soon = now + self.config.renew_after / 4;
        let waiting = self.queues.iter().flat_map(|it| it.iter().take_while(|key| key.0 <= soon));
        let has_failed = |key| self.entries.get(key).is_some_and(|entry| entry.failures > 0);
        let of_region = waiting.filter(|(due, point, key)| {
            region.contains(point) && (*due <= now || !has_failed(key))
        });
        let keys: Vec<Key> = of_region.zip(0..ROUND_KEYS).map(|((.., key), _)| *key).collect();
        let reach = Some(self.reach(&centre, closest));
        for key in &keys {
            self.schedule(*key, None);
            self.entries.entry(*key).and_modify(|entry| entry.reach = entry.reach.max(reach));
        }
        let cost =
            if is_complete { u32::try_from(keys.len()).unwrap_or(BURST) } else { FAILURE_COST };
        self.tokens.take(self.rate, cost, now);
        if closest.is_empty() || keys.is_empty() {
            self.retry(keys, now);
            return None;
        }
        if is_complete {
            self.network_size = Some(network_size(&centre, closest, k));
        }
        self.done.tells += count(closest.len());
        self.done.records += count(closest.len() * keys.len());
        let (round, pending) = (self.done.lookups, closest.len());
        self.rounds.insert(round, Round { keys: keys.clone(), needed: pending / 2 + 1, pending });
        Some(Batch { round, keys })
    }

    /// Handles a peer's response to a batch, or its absence.
    pub fn on_sent(&mut self, id: u64, is_stored: bool, (now, now_ms): (Instant, u64)) {
        let Some(round) = self.rounds.get_mut(&id) else { return };
        round.pending -= 1;
        round.needed = round.needed.saturating_sub(is_stored.into());
        let (is_announced, has_ended) = (round.needed == 0, round.pending == 0);
        let keys = if is_announced || has_ended { std::mem::take(&mut round.keys) } else { vec![] };
        if has_ended {
            self.rounds.remove(&id);
            self.done.visits += 1;
        }
        if !is_announced {
            return self.retry(keys, now);
        }
        for key in keys {
            // It may have been withdrawn and provided again meanwhile.
            self.schedule(key, None);
            let Some(entry) = self.entries.get_mut(&key) else { continue };
            self.unannounced -= usize::from(entry.announced_ms.replace(now_ms).is_none());
            let due = now + self.config.renew_after;
            entry.failures = 0;
            self.deadlines.remove(std::mem::replace(&mut entry.wanted_at, due));
            self.deadlines.insert(due);
            self.schedule(key, Some(due));
            self.done.announced += 1;
        }
    }

    fn retry(&mut self, keys: Vec<Key>, now: Instant) {
        for key in keys {
            let Some(entry) = self.entries.get_mut(&key) else { continue };
            entry.failures = entry.failures.saturating_add(1);
            let pause = backoff(self.config.retry_base, entry.failures, self.config.retry_max);
            self.schedule(key, Some(now + pause));
            self.done.failed += 1;
        }
    }

    /// Sets the size of the routing table.
    pub fn set_peers(&mut self, peers: usize) {
        self.peers = peers;
    }

    /// Sets whether this node's account is graylisted, and returns whether that has changed.
    ///
    /// Peers delete the records of a graylisted provider, and refuse new ones. So each change makes all
    /// keys new again, and they wait until the account is no longer graylisted.
    pub(crate) fn set_graylisted(&mut self, is_graylisted: bool, now: Instant) -> bool {
        if self.is_graylisted == is_graylisted {
            return false;
        }
        self.is_graylisted = is_graylisted;

        self.earlier.clear();
        self.rounds.values_mut().for_each(|round| round.keys.clear());
        self.unannounced = self.entries.len();
        self.deadlines = Deadlines::default();
        let mut queue = Vec::new();
        for (key, entry) in &mut self.entries {
            let wanted_at = entry.wanted_at.min(now);
            *entry = Entry {
                due: Some(now),
                wanted_at,
                announced_ms: None,
                failures: 0,
                reach: None,
                ..*entry
            };
            self.deadlines.insert(wanted_at);
            queue.push((now, entry.point, *key));
        }
        self.queues = [BTreeSet::from_iter(queue), BTreeSet::new()];
        true
    }

    /// Handles the result of a lookup of this node's own point.
    pub(crate) fn on_neighbours(&mut self, own: &Point, closest: &[Contact], now: Instant) {
        self.new_reach = Some(self.reach(own, closest));
        self.follow_growth(now);
    }

    /// Estimates the number of peers that answer, from those that a lookup has found. The routing table
    /// would not show a split, since it keeps unreachable peers for minutes.
    fn reach(&self, centre: &Point, closest: &[Contact]) -> u32 {
        let size = network_size(centre, closest, self.config.replication / 2);
        u32::try_from(size).unwrap_or(u32::MAX)
    }

    /// Makes the keys due since whose round the network has doubled, by growth or by the end of a
    /// split. Their closest peers may be others now.
    fn follow_growth(&mut self, now: Instant) {
        let Some(reach) = self.new_reach.take().filter(|reach| *reach > 0) else { return };
        let mut outgrown = Vec::new();
        for (key, entry) in &mut self.entries {
            if entry.reach.is_none_or(|earlier| earlier > reach / 2) {
                continue;
            }
            if entry.due.is_none() {
                // The next tick looks again, since the key is in a round.
                self.new_reach = Some(reach);
                continue;
            }

            // The estimate at the key itself may stay lower, which must not repeat it for ever.
            entry.reach = Some(reach);
            outgrown.push(*key);
        }
        outgrown.into_iter().for_each(|key| self.schedule(key, Some(now)));
    }

    /// Handles this node's current addresses, and whether it is bound to an account. Called each
    /// tick.
    pub fn on_tick(&mut self, addresses: &[Multiaddr], is_bound: bool, now: Instant) {
        let k = u32::try_from(self.config.replication).unwrap_or(u32::MAX);
        let accepted = if is_bound { BOUND_RATE } else { UNBOUND_RATE };
        self.rate = TokenRate::per_second(accepted.min(self.config.sweep.rate / k), BURST);
        let wanted_at = self.deadlines.earliest();
        self.lag = wanted_at.map_or(Duration::ZERO, |at| now.saturating_duration_since(at));
        self.follow_growth(now);

        let addresses: BTreeSet<Multiaddr> = addresses.iter().cloned().collect();
        if self.done.tells == 0 {
            self.addresses = addresses;
        } else if addresses.is_empty() || addresses == self.addresses {
            self.moved_at = None;
        } else {
            // Addresses appear one by one. Without any of the old ones this node is lost, though.
            let is_lost = !self.addresses.is_empty() && self.addresses.is_disjoint(&addresses);
            let has_settled =
                now >= *self.moved_at.get_or_insert(now) + self.config.sweep.moved_settle;
            // The keys of a round in progress carry the old addresses.
            let is_sending = self.rounds.values().any(|round| !round.keys.is_empty());
            if (is_lost || has_settled)
                && (!is_sending || self.entries.len() > ADDRESS_KEYS)
                && self.moves.try_take(TokenRate::per_minute(ADDRESS_CHANGES), now)
            {
                (self.addresses, self.moved_at) = (addresses, None);
                self.repeat(ADDRESS_KEYS, |_, _| true, now);
            }
        }
    }

    /// Handles the end of a suspension of the machine, during which only the wall clock advanced
    /// and records on other peers aged.
    pub fn on_resumed(&mut self, (now, now_ms): (Instant, u64)) {
        self.repeat(usize::MAX, |this, at| this.time_left(at, now_ms).is_none(), now);
    }

    /// Takes the announcements before a restart. They count if the key is provided again.
    ///
    /// Such a key is still repeated, after the new ones: this node cannot know whether peers have deleted
    /// its records while it was off, as they do during a graylisting.
    pub(crate) fn restore(&mut self, announced: Vec<(Key, u64)>) {
        self.earlier = announced.into_iter().collect();
    }

    /// The announcements to save: keys and Unix times in milliseconds.
    pub(crate) fn announced(&mut self, now_ms: u64) -> Vec<(Key, u64)> {
        let mut earlier = std::mem::take(&mut self.earlier);
        earlier.retain(|_, at| self.time_left(*at, now_ms).is_some());
        self.earlier = earlier;
        let current = self.entries.iter().filter_map(|(key, it)| Some((*key, it.announced_ms?)));
        current.chain(self.earlier.iter().map(|(key, at)| (*key, *at))).collect()
    }

    /// The current status.
    pub fn status(&self) -> SweepStatus {
        let [kept, cached, application] = self.counts;
        SweepStatus {
            kept,
            cached,
            application,
            unannounced: self.unannounced,
            lag_seconds: self.lag.as_secs(),
            visits: self.rounds.len() + usize::from(self.searching.is_some()),
            lookups: self.searching.is_some().into(),
            tells: self.rounds.values().map(|round| round.pending).sum(),
            network_size: self.network_size,
            done: self.done,
            ..SweepStatus::default()
        }
    }
}

fn of_class([kept, cached, application]: &mut [usize; 3], class: ProvideClass) -> &mut usize {
    match class {
        ProvideClass::Kept => kept,
        ProvideClass::Cached => cached,
        ProvideClass::Application => application,
    }
}

fn count(n: usize) -> u64 {
    u64::try_from(n).unwrap_or(u64::MAX)
}

/// Estimates the number of peers from the part of the keyspace in which the closest lie. Fewer than
/// `k` of them are taken to be all.
fn network_size(centre: &Point, closest: &[Contact], k: usize) -> u64 {
    let farthest = closest.iter().map(|it| centre.distance(&Point::of_peer(&it.peer))).max();
    let farthest = farthest.filter(|_| closest.len() >= k).map_or(u32::MAX, |it| it.leading());
    (count(closest.len()) << 32) / (u64::from(farthest) + 1)
}
