//! Dial backoff: peers whose dials keep failing are not dialled for a while.
//!
//! Each peer has a circuit breaker. It is *closed* while the peer has fewer consecutive failures
//! than [`Config::failures`]: dials pass. Then it is *open*: dials are refused for a time that
//! doubles with each failure. After that it is *half open*: one trial dial passes. If it fails, the
//! breaker opens again; if it succeeds, the peer's failures are forgotten. This code uses no clock
//! and no randomness.

mod config;

use crate::{PeerId, dial_error::FailureKind};
pub use config::Config;
use libp2p::swarm::ConnectionId;
use lru::LruCache;
use schemars::JsonSchema;
use serde::Serialize;
use std::{
    num::NonZeroUsize,
    time::{Duration, Instant},
};

/// The dial backoff of a peer has not passed yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("peer in backoff after {failures} failed dials; next attempt in {} ms", wait.as_millis())]
pub struct OpenBreaker {
    failures: u32,
    wait: Duration,
}

/// The breaker of one peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct BreakerView {
    /// PeerId of the peer.
    pub peer_id: String,
    /// `closed`: dials pass. `open`: dials are refused. `half_open`: the wait is over, and the next
    /// dial decides.
    pub state: &'static str,
    /// Consecutive failures.
    pub failures: u32,
    /// Time until the next dial may pass, in milliseconds; 0 if it may pass now.
    pub next_try_ms: u64,
    /// The last failure: `refused`, `timeout`, `unreachable`, `wrong_peer`, `hung_up` or
    /// `transport`.
    pub last_error: &'static str,
    /// Time since the last failure, in milliseconds.
    pub failed_ms_ago: u64,
}

#[derive(Debug)]
struct Entry {
    failures: u32,
    last: FailureKind,
    failed_at: Instant,
    /// End of the wait; `None` while the breaker is closed.
    until: Option<Instant>,
    /// The trial dial, until its result is known.
    trial: Option<ConnectionId>,
}

/// Breakers of all peers that failed recently.
#[derive(Debug)]
pub struct DialBreakers {
    config: Config,
    /// Ordered by the last failure, newest first: no other operation moves an entry to the front.
    peers: LruCache<PeerId, Entry>,
}

impl DialBreakers {
    pub(crate) fn new(config: &Config) -> Self {
        let capacity = NonZeroUsize::new(config.peers).unwrap_or(NonZeroUsize::MIN);
        Self { config: config.clone(), peers: LruCache::sparse(capacity) }
    }

    /// Whether the peer may be dialled now. If its breaker is half open, this dial becomes the
    /// trial, and no other dial passes until it has ended.
    pub(crate) fn try_dial(
        &mut self,
        peer: &PeerId,
        id: ConnectionId,
        now: Instant,
    ) -> Result<(), OpenBreaker> {
        if let Some(open) = self.open_breaker(peer, now) {
            return Err(open);
        }
        if let Some(entry) = self.peers.peek_mut(peer)
            && entry.until.is_some()
        {
            entry.trial = Some(id);
        }
        Ok(())
    }

    /// Shortens the wait of a peer that has new addresses, but not below the first wait after its
    /// last failure. So false reports of new addresses cause at most one dial every
    /// [`Config::base`].
    pub fn on_address_changed(&mut self, peer: &PeerId) {
        if let Some(entry) = self.peers.peek_mut(peer)
            && let Some(until) = entry.until
        {
            entry.until = Some(until.min(entry.failed_at + self.config.base));
        }
    }

    /// The peer's breaker, if a dial would be refused now.
    pub(crate) fn open_breaker(&self, peer: &PeerId, now: Instant) -> Option<OpenBreaker> {
        let entry = self.peers.peek(peer)?;
        let wait = entry.until?.saturating_duration_since(now);
        let open = !wait.is_zero() || entry.trial.is_some();
        open.then_some(OpenBreaker { failures: entry.failures, wait })
    }

    /// Records a failed dial that had passed the breaker. Returns whether the breaker has changed
    /// from closed to open.
    ///
    /// `alone` means that this node has no connections. `jitter` shortens the wait by up to a
    /// quarter, so that nodes whose dials failed together do not retry together.
    pub(crate) fn failed(
        &mut self,
        peer: &PeerId,
        id: ConnectionId,
        kind: FailureKind,
        alone: bool,
        jitter: u8,
        now: Instant,
    ) -> bool {
        let before = self.peers.peek(peer);
        // Failures of dials that were in progress when the breaker opened do not count.
        if before.is_some_and(|entry| entry.until.is_some() && entry.trial != Some(id)) {
            return false;
        }
        let was_open = before.is_some_and(|entry| entry.until.is_some());
        let failures = before.map_or(0, |entry| entry.failures);
        // While this node has no connections, its own network may be down. Such failures must not
        // extend the peer's wait beyond `max_alone`.
        let is_capped = alone && self.config.wait(failures, false) >= Some(self.config.max_alone);
        let failures = if is_capped { failures } else { failures.saturating_add(1) };
        let until = self.config.wait(failures, alone).map(|wait| {
            let reduction = (wait / 4).saturating_mul(u32::from(jitter)) / u32::from(u8::MAX);
            now + wait.saturating_sub(reduction)
        });
        let opened = until.is_some() && !was_open;
        self.peers.push(*peer, Entry { failures, last: kind, failed_at: now, until, trial: None });
        opened
    }

    /// Records a dial that ended without a result for the peer. The next dial may be the trial.
    pub(crate) fn abandoned(&mut self, peer: &PeerId, id: ConnectionId) {
        if let Some(entry) = self.peers.peek_mut(peer)
            && entry.trial == Some(id)
        {
            entry.trial = None;
        }
    }

    /// Forgets all failures.
    pub fn clear(&mut self) {
        self.peers.clear();
    }

    /// Removes the breaker of a peer whose connection has lasted.
    pub(crate) fn succeeded(&mut self, peer: &PeerId) {
        self.peers.pop(peer);
    }

    /// Removes breakers whose last failure is older than `forget_after`.
    pub(crate) fn expire(&mut self, now: Instant) {
        while let Some((_, entry)) = self.peers.peek_lru()
            && entry.failed_at + self.config.forget_after <= now
        {
            self.peers.pop_lru();
        }
    }

    /// Number of open breakers, without the half open ones.
    pub(crate) fn count_open(&self, now: Instant) -> usize {
        self.peers.iter().filter(|(_, entry)| entry.until.is_some_and(|until| now < until)).count()
    }

    /// The breaker of one peer.
    pub fn view(&self, peer: &PeerId, now: Instant) -> Option<BreakerView> {
        self.peers.peek(peer).map(|entry| entry.view(peer, now))
    }

    /// All breakers, the latest failure first.
    pub fn views(&self, now: Instant) -> Vec<BreakerView> {
        self.peers.iter().map(|(peer, entry)| entry.view(peer, now)).collect()
    }
}

impl Entry {
    fn view(&self, peer: &PeerId, now: Instant) -> BreakerView {
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let state = match self.until {
            None => "closed",
            Some(until) if now < until => "open",
            Some(_) => "half_open",
        };
        BreakerView {
            peer_id: peer.to_string(),
            state,
            failures: self.failures,
            next_try_ms: self.until.map_or(0, |until| ms(until.saturating_duration_since(now))),
            last_error: self.last.label(),
            failed_ms_ago: ms(now.saturating_duration_since(self.failed_at)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::peer_id_of;
    use proptest::prelude::*;
    use std::collections::HashMap;

    const SECOND: Duration = Duration::from_secs(1);

    fn peer(n: u8) -> PeerId {
        peer_id_of(&[n; 32]).unwrap()
    }

    fn id(n: usize) -> ConnectionId {
        ConnectionId::new_unchecked(n)
    }

    fn breaker(peers: usize) -> DialBreakers {
        DialBreakers::new(&Config {
            max: 8 * SECOND,
            max_alone: 2 * SECOND,
            peers,
            ..Config::default()
        })
    }

    /// Dials without jitter, and fails.
    fn fail(breaker: &mut DialBreakers, alone: bool, now: Instant) -> bool {
        breaker.try_dial(&peer(1), id(7), now).unwrap();
        breaker.failed(&peer(1), id(7), FailureKind::Timeout, alone, 0, now)
    }

    #[test]
    fn new_address_shortens_the_wait() {
        let now = Instant::now();
        let mut breaker = breaker(10);
        breaker.on_address_changed(&peer(1));
        let mut at = now;
        for _ in 0..4 {
            at += 10 * SECOND;
            fail(&mut breaker, false, at);
        }
        assert_eq!(breaker.open_breaker(&peer(1), at).map(|open| open.wait), Some(4 * SECOND));
        breaker.on_address_changed(&peer(1));
        assert_eq!(breaker.open_breaker(&peer(1), at).map(|open| open.wait), Some(SECOND));
        assert_eq!(breaker.try_dial(&peer(1), id(1), at + SECOND), Ok(()));
        assert!(breaker.try_dial(&peer(1), id(2), at + SECOND).is_err(), "one trial, as ever");
        breaker.failed(&peer(1), id(1), FailureKind::Timeout, false, 0, at + SECOND);
        let wait = breaker.open_breaker(&peer(1), at + SECOND).map(|open| open.wait);
        assert_eq!(wait, Some(8 * SECOND), "the new address failed too");
    }

    #[test]
    fn wait_doubles_up_to_the_maximum() {
        let mut now = Instant::now();
        let mut breaker = breaker(10);
        assert!(!fail(&mut breaker, false, now), "one failure does not open");
        assert!(fail(&mut breaker, false, now), "the second opens");
        for (wait, failures) in [(1, 2), (2, 3), (4, 4), (8, 5), (8, 6)] {
            let wait = wait * SECOND;
            assert_eq!(breaker.try_dial(&peer(1), id(1), now), Err(OpenBreaker { failures, wait }));
            assert_eq!(breaker.count_open(now), 1);
            now += wait;
            assert_eq!(breaker.count_open(now), 0);
            assert_eq!(breaker.try_dial(&peer(1), id(1), now), Ok(()));
            assert!(breaker.try_dial(&peer(1), id(2), now).is_err(), "one trial at a time");
            assert_eq!(breaker.view(&peer(1), now).unwrap().state, "half_open");
            assert!(!breaker.failed(&peer(1), id(1), FailureKind::Timeout, false, 0, now));
        }
        assert_eq!(breaker.open_breaker(&peer(2), now), None, "others are dialled");
    }

    #[test]
    fn success_clears_the_failures() {
        let now = Instant::now();
        let mut breaker = breaker(10);
        fail(&mut breaker, false, now);
        fail(&mut breaker, false, now);
        breaker.try_dial(&peer(1), id(1), now + SECOND).unwrap();
        breaker.succeeded(&peer(1));
        assert_eq!(breaker.open_breaker(&peer(1), now), None);
        assert_eq!(breaker.view(&peer(1), now), None);
    }

    #[test]
    fn trial_without_result_allows_another() {
        let now = Instant::now();
        let mut breaker = breaker(10);
        fail(&mut breaker, false, now);
        fail(&mut breaker, false, now);
        let later = now + SECOND;
        breaker.try_dial(&peer(1), id(1), later).unwrap();
        breaker.abandoned(&peer(1), id(9));
        assert!(breaker.try_dial(&peer(1), id(2), later).is_err(), "that was another dial");
        breaker.abandoned(&peer(1), id(1));
        assert_eq!(breaker.try_dial(&peer(1), id(2), later), Ok(()));
    }

    #[test]
    fn dials_in_progress_do_not_extend_the_wait() {
        let now = Instant::now();
        let mut breaker = breaker(10);
        fail(&mut breaker, false, now);
        fail(&mut breaker, false, now);
        assert!(!breaker.failed(&peer(1), id(3), FailureKind::Timeout, false, 0, now));
        assert_eq!(
            breaker.open_breaker(&peer(1), now),
            Some(OpenBreaker { failures: 2, wait: SECOND })
        );
    }

    #[test]
    fn failures_without_connections_wait_less() {
        let mut now = Instant::now();
        let mut breaker = breaker(10);
        for _ in 0..20 {
            fail(&mut breaker, true, now);
            now += 2 * SECOND;
        }
        assert_eq!(breaker.open_breaker(&peer(1), now), None);
        fail(&mut breaker, false, now);
        assert_eq!(
            breaker.open_breaker(&peer(1), now).unwrap().wait,
            4 * SECOND,
            "the one after 2 s"
        );
    }

    #[test]
    fn jitter_shortens_the_wait_by_a_quarter_at_most() {
        let now = Instant::now();
        for (jitter, wait) in [(0, 1000), (51, 950), (255, 750)] {
            let mut breaker = breaker(10);
            fail(&mut breaker, false, now);
            breaker.failed(&peer(1), id(1), FailureKind::Refused, false, jitter, now);
            let view = breaker.view(&peer(1), now).unwrap();
            assert_eq!((view.next_try_ms, view.last_error, view.state), (wait, "refused", "open"));
        }
    }

    #[test]
    fn oldest_failures_are_evicted_and_expire() {
        let now = Instant::now();
        let mut breaker = breaker(2);
        for n in 1..=3 {
            breaker.failed(
                &peer(n),
                id(1),
                FailureKind::Timeout,
                false,
                0,
                now + u32::from(n) * SECOND,
            );
        }
        let left: Vec<String> = breaker.views(now).into_iter().map(|view| view.peer_id).collect();
        assert_eq!(left, [peer(3).to_string(), peer(2).to_string()]);
        breaker.expire(now + Config::default().forget_after + 2 * SECOND);
        assert_eq!(breaker.views(now).len(), 1);
        breaker.expire(now + Config::default().forget_after + 3 * SECOND);
        assert!(breaker.views(now).is_empty());
    }

    #[derive(Clone, Debug)]
    enum Step {
        Dial(u8),
        Fail(usize, bool, u8),
        Succeed(usize),
        Abandon(usize),
        Wait(u64),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            (0..6u8).prop_map(Step::Dial),
            (any::<usize>(), any::<bool>(), any::<u8>()).prop_map(|(n, a, j)| Step::Fail(n, a, j)),
            any::<usize>().prop_map(Step::Succeed),
            any::<usize>().prop_map(Step::Abandon),
            (0..20_000u64).prop_map(Step::Wait),
        ]
    }

    proptest! {
        /// Invariants for any sequence of events: the table keeps its bound; no wait exceeds the
        /// maximum; a refused peer may be dialled once its wait is over and its trial has ended;
        /// and after enough failures, only one new dial per peer is in progress.
        #[test]
        fn refusals_are_temporary_and_memory_is_bounded(
            steps in proptest::collection::vec(step(), 1..200)
        ) {
            let mut now = Instant::now();
            let mut breaker = breaker(4);
            let mut dials: Vec<(ConnectionId, PeerId)> = Vec::new();
            let mut trials: HashMap<PeerId, ConnectionId> = HashMap::new();
            for (n, step) in steps.into_iter().enumerate() {
                match step {
                    Step::Dial(p) => {
                        let waiting = breaker.view(&peer(p), now).filter(|v| v.state != "closed");
                        match breaker.try_dial(&peer(p), id(n), now) {
                            Ok(()) => {
                                if waiting.is_some() {
                                    prop_assert_eq!(trials.insert(peer(p), id(n)), None);
                                }
                                dials.push((id(n), peer(p)));
                            }
                            Err(open) => {
                                prop_assert!(open.wait <= 8 * SECOND);
                                prop_assert!(open.failures >= 2);
                                prop_assert!(!open.wait.is_zero() || trials.contains_key(&peer(p)));
                            }
                        }
                    }
                    Step::Wait(ms) => now += Duration::from_millis(ms),
                    _ if dials.is_empty() => {}
                    Step::Fail(at, ..) | Step::Succeed(at) | Step::Abandon(at) => {
                        let (id, peer) = dials.remove(at % dials.len());
                        let was_trial = trials.get(&peer) == Some(&id);
                        match step {
                            Step::Fail(_, alone, jitter) => {
                                breaker.failed(&peer, id, FailureKind::Transport, alone, jitter, now);
                            }
                            Step::Succeed(_) => breaker.succeeded(&peer),
                            _ => breaker.abandoned(&peer, id),
                        }
                        if was_trial || matches!(step, Step::Succeed(_)) {
                            trials.remove(&peer);
                        }
                    }
                }
                // A peer whose entry was evicted has no trial any more.
                trials.retain(|peer, _| breaker.view(peer, now).is_some());
                prop_assert!(breaker.peers.len() <= 4);
            }
            now += 8 * SECOND;
            for (dial, peer) in dials {
                breaker.abandoned(&peer, dial);
            }
            for p in 0..6 {
                prop_assert_eq!(breaker.open_breaker(&peer(p), now), None);
            }
        }
    }
}
