//! The lookups in flight: schedules their queries and detects their ends.
//!
//! Plain state. A lookup is checked again after each response and timer. Lookups that have a peer
//! to query take turns, one query each, so that none starves when the capacity is scarce. `P` is
//! the purpose of a lookup.

use super::{
    lookup::{Lookup, Outcome, ResponseTimeout},
    rpc::{Contact, DropReason, KadQuery, KadResponse},
};
use crate::{PeerId, address::IpGroup};
use std::{
    collections::{BTreeSet, HashMap, VecDeque},
    time::{Duration, Instant},
};

/// Queries of a lookup in a network of 10,000 peers.
const QUERIES_PER_LOOKUP: u32 = 30;

/// Identifies a lookup.
pub type LookupId = u64;

/// Next action.
#[derive(Debug)]
pub enum Step<P> {
    /// Query a peer.
    Ask {
        /// The lookup.
        search: LookupId,
        /// The peer.
        to: Contact,
        /// The query.
        question: KadQuery,
    },
    /// A lookup has ended after the time `took`.
    Ended {
        /// The lookup.
        search: LookupId,
        /// Its purpose.
        purpose: P,
        /// Its result.
        outcome: Outcome,
        /// Its duration.
        took: Duration,
    },
}

struct Running<P> {
    lookup: Lookup,
    query: KadQuery,
    purpose: P,
    started_at: Instant,
    wakes_at: Instant,
    /// Whether it is in `touched`.
    is_touched: bool,
    /// Whether it is in `ready`.
    is_ready: bool,
}

/// Lookups in flight. The callers bound their number; each takes up to 240 KB, see [`Lookup`]. So
/// 256 lookups take at most 62 MB if every peer lies, otherwise about 5 MB.
pub struct LookupPool<P> {
    running: HashMap<LookupId, Running<P>>,
    /// Lookups to check because something has changed, each at most once.
    touched: VecDeque<LookupId>,
    /// Lookups that may have a peer to query, in turns, each at most once.
    ready: VecDeque<LookupId>,
    timers: BTreeSet<(Instant, LookupId)>,
    /// Response timeouts of connected peers, and of those that must be dialled first.
    connected_timeout: ResponseTimeout,
    dialled_timeout: ResponseTimeout,
    last_id: LookupId,
}

impl<P> LookupPool<P> {
    /// An empty pool. The time after which a response is late adapts between `min` and `max`.
    pub fn new(min: Duration, max: Duration) -> Self {
        Self {
            running: HashMap::new(),
            touched: VecDeque::new(),
            ready: VecDeque::new(),
            timers: BTreeSet::new(),
            connected_timeout: ResponseTimeout::new(min, max),
            dialled_timeout: ResponseTimeout::new(min, max),
            last_id: 0,
        }
    }

    /// Timeout of a lookup that starts now, at most `max`: the time to query all its peers in
    /// sequence, each until it is late, but at least twice the maximum response timeout.
    pub fn time(&self, max: Duration) -> Duration {
        let (timeout, longest) = (self.dialled_timeout.get(), self.dialled_timeout.upper_bound());
        timeout.saturating_mul(QUERIES_PER_LOOKUP).max(longest.saturating_mul(2)).min(max)
    }

    /// Starts a lookup that sends the given query to each of its peers.
    pub fn start(&mut self, lookup: Lookup, query: KadQuery, purpose: P, now: Instant) -> LookupId {
        self.last_id += 1;
        let id = self.last_id;
        let wakes_at = lookup.wakes_at(now);
        let (is_touched, is_ready) = (true, false);
        let running =
            Running { lookup, query, purpose, started_at: now, wakes_at, is_touched, is_ready };
        self.running.insert(id, running);
        self.timers.insert((wakes_at, id));
        self.touched.push_back(id);
        id
    }

    /// The next action, if any; queries only if `has_room`. Call it until it returns `None`.
    pub fn step(
        &mut self,
        now: Instant,
        has_room: bool,
        connected: impl Fn(&PeerId) -> bool,
    ) -> Option<Step<P>> {
        self.wake(now);
        while let Some(id) = self.touched.pop_front() {
            let Some(running) = self.running.get_mut(&id) else { continue };
            running.is_touched = false;
            if let Some(end) = running.lookup.end(now) {
                let outcome = running.lookup.outcome(end);
                let running = self.remove(id)?;
                let took = now.saturating_duration_since(running.started_at);
                return Some(Step::Ended { search: id, purpose: running.purpose, outcome, took });
            }
            if !running.is_ready {
                running.is_ready = true;
                self.ready.push_back(id);
            }
            self.set_timer(id, now);
        }
        while has_room && let Some(id) = self.ready.pop_front() {
            let (connected_timeout, dialled_timeout) =
                (self.connected_timeout.get(), self.dialled_timeout.get());
            let Some(running) = self.running.get_mut(&id) else { continue };
            let timeout =
                |peer: &PeerId| if connected(peer) { connected_timeout } else { dialled_timeout };
            let Some(to) = running.lookup.next(now, timeout) else {
                running.is_ready = false;
                self.set_timer(id, now);
                continue;
            };
            let query = running.query.clone();
            self.ready.push_back(id);
            return Some(Step::Ask { search: id, to, question: query });
        }
        None
    }

    /// Whether [`Self::step`] has an immediate action.
    pub(crate) fn is_due(&self, has_room: bool) -> bool {
        !self.touched.is_empty() || (has_room && !self.ready.is_empty())
    }

    /// Time at which a timer gives [`Self::step`] an action.
    pub fn wakes_at(&self) -> Option<Instant> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Number of lookups in flight.
    pub(crate) fn len(&self) -> usize {
        self.running.len()
    }

    fn wake(&mut self, now: Instant) {
        while let Some(&(_, id)) = self.timers.first().filter(|(at, _)| *at <= now) {
            self.timers.pop_first();
            self.touch(id);
        }
    }

    fn touch(&mut self, id: LookupId) {
        if let Some(running) = self.running.get_mut(&id)
            && !running.is_touched
        {
            running.is_touched = true;
            self.touched.push_back(id);
        }
    }

    fn set_timer(&mut self, id: LookupId, now: Instant) {
        if let Some(running) = self.running.get_mut(&id) {
            self.timers.remove(&(running.wakes_at, id));
            running.wakes_at = running.lookup.wakes_at(now);
            self.timers.insert((running.wakes_at, id));
        }
    }

    fn remove(&mut self, id: LookupId) -> Option<Running<P>> {
        let running = self.running.remove(&id)?;
        self.timers.remove(&(running.wakes_at, id));
        if running.is_ready {
            self.ready.retain(|ready| *ready != id);
        }
        Some(running)
    }

    /// Records the response time of a peer. It adapts later timeouts, even if the lookup has ended.
    pub fn observe(&mut self, was_connected: bool, took: Duration) {
        if was_connected {
            self.connected_timeout.observe(took)
        } else {
            self.dialled_timeout.observe(took)
        }
    }

    /// Handles a peer's response to a lookup. Returns the lookup's purpose and the providers known
    /// so far, if it is still in flight.
    pub fn on_answer(
        &mut self,
        id: LookupId,
        peer: &PeerId,
        reached: Option<IpGroup>,
        response: KadResponse,
        dropped: impl FnMut(DropReason),
    ) -> Option<(&P, Vec<PeerId>)> {
        self.touch(id);
        let running = self.running.get_mut(&id)?;
        running.lookup.on_answer(peer, reached, response, dropped);
        Some((&running.purpose, running.lookup.providers()))
    }

    /// Ends a lookup early, since no caller waits for it any more.
    pub(crate) fn settle(&mut self, id: LookupId) {
        self.touch(id);
        if let Some(running) = self.running.get_mut(&id) {
            running.lookup.settle();
        }
    }

    /// Handles a failed query of a lookup.
    pub fn on_failure(&mut self, id: LookupId, peer: &PeerId) {
        self.touch(id);
        if let Some(running) = self.running.get_mut(&id) {
            running.lookup.on_failure(peer);
        }
    }

    /// Raises the number of providers to find for the lookup with this purpose, if it is in flight.
    pub(crate) fn raise_target(&mut self, purpose: &P, providers: usize)
    where
        P: PartialEq,
    {
        let found = self.running.iter_mut().find(|(_, running)| running.purpose == *purpose);
        if let Some((id, running)) = found {
            running.lookup.raise_target(providers);
            let id = *id;
            self.touch(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        fixtures::peer,
        keyspace::Point,
        lookup::{End, Goal, Settings},
    };

    fn contact(n: u8) -> Contact {
        Contact { peer: peer(n), addresses: vec!["/memory/1".parse().unwrap()] }
    }

    fn pool() -> LookupPool<char> {
        LookupPool::new(Duration::from_millis(100), Duration::from_secs(3))
    }

    fn start(pool: &mut LookupPool<char>, purpose: char, seeds: &[u8], now: Instant) -> LookupId {
        let settings = Settings {
            width: 3,
            parallelism: 2,
            paths: 1,
            max_group: None,
            timeout: Duration::from_secs(10),
        };
        let (target, seeds) = (Point::of_bytes(&[1]), seeds.iter().map(|n| contact(*n)));
        let lookup = Lookup::new(settings, Goal::Closest, peer(0), target, seeds, now);
        pool.start(lookup, KadQuery::FindNode(vec![1]), purpose, now)
    }

    fn expect_query(step: Option<Step<char>>) -> (LookupId, PeerId) {
        match step {
            Some(Step::Ask { search: id, to, .. }) => (id, to.peer),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn lookups_take_turns_within_the_capacity() {
        let now = Instant::now();
        let mut pool = pool();
        let a = start(&mut pool, 'a', &[1, 2, 3], now);
        let b = start(&mut pool, 'b', &[1, 2, 3], now);
        assert!(pool.step(now, false, |_| true).is_none(), "no capacity");
        assert!(!pool.is_due(false) && pool.is_due(true));
        let order: Vec<LookupId> =
            (0..4).map(|_| expect_query(pool.step(now, true, |_| true)).0).collect();
        assert_eq!(order, [a, b, a, b]);
        assert!(pool.step(now, true, |_| true).is_none(), "two at a time each");
        assert!(!pool.is_due(true));
    }

    #[test]
    fn ended_lookup_is_returned_without_capacity() {
        let now = Instant::now();
        let mut pool = pool();
        let a = start(&mut pool, 'a', &[1], now);
        let (_, queried) = expect_query(pool.step(now, true, |_| true));
        let later = now + Duration::from_millis(30);
        assert!(pool.on_answer(a, &queried, None, KadResponse::default(), |_| {}).is_some());
        match pool.step(later, false, |_| true) {
            Some(Step::Ended { purpose: 'a', outcome, took, .. }) => {
                assert_eq!((outcome.end, outcome.responses), (End::Converged, 1));
                assert_eq!(took, Duration::from_millis(30));
            }
            other => panic!("{other:?}"),
        }
        assert_eq!((pool.len(), pool.wakes_at()), (0, None));
        assert!(pool.on_answer(a, &queried, None, KadResponse::default(), |_| {}).is_none());
    }

    #[test]
    fn measured_response_times_set_the_timer() {
        let now = Instant::now();
        let mut pool = pool();
        // Connected peers respond in 40 ms, but the minimum timeout is 100 ms.
        (0..50).for_each(|_| pool.observe(true, Duration::from_millis(40)));
        (0..50).for_each(|_| pool.observe(false, Duration::from_millis(400)));
        start(&mut pool, 'a', &[1, 2, 3], now);
        let connected = |peer_id: &PeerId| *peer_id == peer(1);
        let mut queried = vec![expect_query(pool.step(now, true, connected)).1];
        queried.push(expect_query(pool.step(now, true, connected)).1);
        assert!(pool.step(now, true, connected).is_none());
        let first = if queried.contains(&peer(1)) { 100 } else { 400 };
        let wakes_at = pool.wakes_at().unwrap();
        let waited = wakes_at.duration_since(now);
        assert!(waited.as_millis() >= first && waited.as_millis() < first + 20, "{waited:?}");
        queried.push(expect_query(pool.step(wakes_at, true, connected)).1);
        queried.sort();
        queried.dedup();
        assert_eq!(queried.len(), 3, "the late query freed its slot");
    }

    #[test]
    fn fast_responses_shorten_the_lookup_timeout() {
        let max = Duration::from_secs(10);
        let mut pool = pool();
        assert_eq!(pool.time(max), max, "no measurements");
        (0..50).for_each(|_| pool.observe(false, Duration::from_millis(250)));
        let time = pool.time(max);
        assert!(time >= Duration::from_millis(7500) && time < Duration::from_secs(8), "{time:?}");
        (0..50).for_each(|_| pool.observe(false, Duration::from_millis(10)));
        assert_eq!(pool.time(max), Duration::from_secs(6), "two may take three seconds each");
    }

    #[test]
    fn lookups_end_without_any_response() {
        let mut now = Instant::now();
        let mut pool = pool();
        let ids: Vec<_> = ['a', 'b', 'c'].map(|p| start(&mut pool, p, &[1, 2, 3, 4], now)).into();
        let mut ended = Vec::new();
        while pool.len() > 0 {
            match pool.step(now, true, |_| false) {
                Some(Step::Ask { .. }) => {}
                Some(Step::Ended { search: id, .. }) => ended.push(id),
                None => now = pool.wakes_at().unwrap(),
            }
        }
        ended.sort();
        assert_eq!(ended, ids);
        assert!(pool.timers.is_empty() && pool.ready.is_empty());
    }
}
