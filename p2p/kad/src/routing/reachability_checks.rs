//! Reachability checks: a queue of dials, limited in number and rate.
//!
//! A peer can advertise any address. A check dials the advertised addresses, at most one check per
//! peer at a time, and all checks share one rate limit. So advertising foreign addresses is an
//! ineffective way to have them dialled; the overlay's budget per IP limits such dials further.

use super::Config;
use crate::{
    Multiaddr, PeerId,
    token_bucket::{TokenBucket, TokenRate},
};
use std::{
    collections::{HashMap, HashSet, VecDeque},
    hash::Hash,
    net::IpAddr,
    time::Instant,
};

/// Reason of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckReason {
    /// The peer connected to this node and may enter the table.
    Newcomer,
    /// The peer is in the table, but there was no contact for a while.
    Stale,
    /// The peer would replace one that was removed.
    Replacement,
    /// The peer was in the table before the restart.
    Restored,
}

impl CheckReason {
    /// All reasons, so that dashboards show them from the start.
    pub(crate) const ALL: [Self; 4] =
        [Self::Newcomer, Self::Stale, Self::Replacement, Self::Restored];

    /// The metric label.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Newcomer => "newcomer",
            Self::Stale => "stale",
            Self::Replacement => "replacement",
            Self::Restored => "kept",
        }
    }
}

/// A peer to dial. Its addresses take at most 320 bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    pub(crate) peer: PeerId,
    /// Its advertised addresses.
    pub(crate) addresses: Vec<Multiaddr>,
    /// The IP address that it connects from, if it is connected.
    pub(crate) ip: Option<IpAddr>,
    pub(crate) reason: CheckReason,
}

/// The queue is full.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Full;

/// Waiting checks, and running ones by the ID of their dial.
#[derive(Debug)]
pub(super) struct CheckQueue<I> {
    parallel: usize,
    max_waiting: usize,
    rate: TokenRate,
    tokens: TokenBucket,
    waiting: VecDeque<Check>,
    running: HashMap<I, Check>,
    /// The peers of all waiting and running checks.
    peers: HashSet<PeerId>,
}

impl<I: Copy + Eq + Hash> CheckQueue<I> {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            parallel: config.checks,
            max_waiting: config.check_queue,
            rate: TokenRate::per_second(config.check_rate, config.check_burst),
            tokens: TokenBucket::default(),
            waiting: VecDeque::new(),
            running: HashMap::new(),
            peers: HashSet::new(),
        }
    }

    /// Queues a check. If one is waiting for the same peer, its addresses are updated instead.
    pub(super) fn enqueue(&mut self, check: Check) -> Result<(), Full> {
        if let Some(waiting) = self.waiting.iter_mut().find(|waiting| waiting.peer == check.peer) {
            *waiting = Check { reason: waiting.reason, ..check };
            return Ok(());
        }
        if self.peers.contains(&check.peer) {
            return Ok(());
        }
        if self.waiting.len() >= self.max_waiting {
            return Err(Full);
        }
        self.peers.insert(check.peer);
        self.waiting.push_back(check);
        Ok(())
    }

    /// Whether one more check could run at once. Low-priority checks start only then.
    pub(super) fn has_room(&self) -> bool {
        self.peers.len() < self.parallel
    }

    /// Whether a check of the peer is waiting or running.
    pub(super) fn contains(&self, peer: &PeerId) -> bool {
        self.peers.contains(peer)
    }

    /// The next check to start now. The caller must pass it to [`Self::begun`].
    pub(super) fn next(&mut self, now: Instant) -> Option<Check> {
        if self.waiting.is_empty() || self.running.len() >= self.parallel {
            return None;
        }
        if !self.tokens.try_take(self.rate, now) {
            return None;
        }
        self.waiting.pop_front()
    }

    /// Records that a check is running.
    pub(super) fn begun(&mut self, id: I, check: Check) {
        self.running.insert(id, check);
    }

    /// Handles the end of a dial. Returns its check, if it was one.
    pub(super) fn ended(&mut self, id: &I) -> Option<Check> {
        let check = self.running.remove(id)?;
        self.peers.remove(&check.peer);
        Some(check)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{peer, tcp};
    use proptest::prelude::*;
    use std::time::Duration;

    fn check(n: u8, port: u16) -> Check {
        Check { peer: peer(n), addresses: vec![tcp(port)], ip: None, reason: CheckReason::Newcomer }
    }

    fn config() -> Config {
        Config { checks: 2, check_rate: 1, check_burst: 3, check_queue: 4, ..Config::default() }
    }

    #[test]
    fn checks_are_limited_in_number_and_rate() {
        let now = Instant::now();
        let mut checks = CheckQueue::new(&config());
        for n in 1..=4 {
            checks.enqueue(check(n, 1)).unwrap();
        }
        assert_eq!(checks.enqueue(check(5, 1)), Err(Full));
        for id in 1..=2 {
            let next = checks.next(now).unwrap();
            checks.begun(id, next);
        }
        assert_eq!(checks.next(now), None, "two at a time");
        assert_eq!(checks.ended(&1).unwrap(), check(1, 1));
        assert_eq!(checks.ended(&1), None);
        let next = checks.next(now).unwrap();
        checks.begun(3, next);
        checks.ended(&2).unwrap();
        assert_eq!(checks.next(now), None, "three at once");
        assert_eq!(checks.next(now + Duration::from_secs(1)).unwrap(), check(4, 1));
    }

    #[test]
    fn check_uses_the_newest_addresses() {
        let now = Instant::now();
        let mut checks = CheckQueue::new(&config());
        checks.enqueue(check(1, 1)).unwrap();
        checks.enqueue(check(1, 2)).unwrap();
        let next = checks.next(now).unwrap();
        assert_eq!(next, check(1, 2));
        checks.begun(1, next);
        checks.enqueue(check(1, 3)).unwrap();
        assert!(checks.has_room() && checks.contains(&check(1, 1).peer));
        checks.ended(&1).unwrap();
        assert!(!checks.contains(&check(1, 1).peer));
    }

    proptest! {
        #[test]
        fn limits_hold(ops in proptest::collection::vec((0u8..12, 0u8..3, 0u64..900), 0..200)) {
            let start = Instant::now();
            let (mut now, mut begun) = (start, 0u32);
            let mut checks = CheckQueue::new(&config());
            for (n, what, wait) in ops {
                now += Duration::from_millis(wait);
                match what {
                    0 => { let _ = checks.enqueue(check(n, 1)); }
                    1 => if let Some(next) = checks.next(now) {
                        checks.begun(begun, next);
                        begun += 1;
                    },
                    _ => {
                        let first = checks.running.keys().next().copied();
                        if let Some(id) = first {
                            checks.ended(&id);
                        }
                    }
                }
                prop_assert!(checks.waiting.len() <= 4 && checks.running.len() <= 2);
                prop_assert_eq!(checks.peers.len(), checks.waiting.len() + checks.running.len());
                prop_assert!(f64::from(begun) <= 3.0 + (now - start).as_secs_f64() + 1e-6);
            }
        }
    }
}
