//! Liveness of the peers in the table: the time of the last contact, and the failures since.

use super::Config;
use crate::PeerId;
use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

#[derive(Clone, Copy, Debug)]
struct State {
    last_contact: Instant,
    failures: u32,
    /// Earliest time of the next check.
    next_check: Instant,
}

/// The peers in the table, at most 256 buckets of 20: 120 bytes each, 600 KB. A typical table has
/// 200 peers.
#[derive(Debug)]
pub(super) struct PeerLiveness {
    stale_after: Duration,
    retry: Duration,
    max_failures: u32,
    peers: HashMap<PeerId, State>,
}

impl PeerLiveness {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            stale_after: config.stale_after,
            retry: config.stale_retry,
            max_failures: config.max_failures,
            peers: HashMap::new(),
        }
    }

    /// Sets the peers that are in the table now; the flag says whether they are connected.
    pub(super) fn update(&mut self, table: impl Iterator<Item = (PeerId, bool)>, now: Instant) {
        let mut before = std::mem::take(&mut self.peers);
        for (peer, connected) in table {
            let new = State { last_contact: now, failures: 0, next_check: now };
            let mut state = before.remove(&peer).unwrap_or(new);
            if connected {
                // Whether it responds is checked by requests.
                state.last_contact = now;
            }
            self.peers.insert(peer, state);
        }
    }

    /// Records that a peer responded or was reached.
    pub(super) fn on_contact(&mut self, peer: &PeerId, now: Instant) {
        if let Some(state) = self.peers.get_mut(peer) {
            *state = State { last_contact: now, failures: 0, next_check: now };
        }
    }

    /// Records that a peer could not be reached or did not respond. Returns whether it must be
    /// removed because of repeated failures.
    pub(super) fn failed(&mut self, peer: &PeerId, now: Instant) -> bool {
        let Some(state) = self.peers.get_mut(peer) else { return false };
        // Simultaneous failures count once.
        if state.failures > 0 && now < state.next_check {
            return false;
        }
        state.failures += 1;
        state.next_check = now + self.retry;
        // Makes the next check due soon.
        state.last_contact =
            state.last_contact.min(now.checked_sub(self.stale_after).unwrap_or(state.last_contact));
        state.failures >= self.max_failures
    }

    /// Postpones the check of a peer that this node could not dial.
    pub(super) fn postpone_check(&mut self, peer: &PeerId, now: Instant) {
        if let Some(state) = self.peers.get_mut(peer) {
            state.next_check = now + self.retry;
        }
    }

    /// Peers to check now, those without contact for longest first.
    pub(super) fn due(&self, now: Instant) -> Vec<PeerId> {
        let silence = |state: &State| now.saturating_duration_since(state.last_contact);
        let due = self
            .peers
            .iter()
            .filter(|(_, state)| silence(state) >= self.stale_after && state.next_check <= now);
        let mut due: Vec<_> = due.map(|(peer, state)| (silence(state), *peer)).collect();
        due.sort_unstable_by(|a, b| b.cmp(a));
        due.into_iter().map(|(_, peer)| peer).collect()
    }

    /// Time of the last contact with a peer of the table.
    pub(super) fn last_contact(&self, peer: &PeerId) -> Option<Instant> {
        self.peers.get(peer).map(|state| state.last_contact)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::peer;

    fn minutes(n: u64) -> Duration {
        Duration::from_secs(60 * n)
    }

    #[test]
    fn silent_peer_is_removed_after_repeated_failures() {
        // Later than the machine's start, so that earlier instants exist.
        let start = Instant::now() + minutes(60);
        let mut health = PeerLiveness::new(&Config { max_failures: 2, ..Config::default() });
        let table = || [(peer(1), false), (peer(2), true)].into_iter();
        health.update(table(), start);
        assert!(health.due(start + minutes(9)).is_empty());
        let now = start + minutes(10);
        health.update(table(), now);
        assert_eq!(health.due(now), [peer(1)], "the other is connected");
        assert!(!health.failed(&peer(1), now));
        assert!(!health.failed(&peer(1), now), "the same failure, reported twice");
        assert!(health.due(now).is_empty(), "not again immediately");
        let later = now + Duration::from_secs(30);
        assert_eq!(health.due(later), [peer(1)]);
        assert!(health.failed(&peer(1), later));
        health.update([(peer(2), true)].into_iter(), later);
        assert!(
            health.due(later + minutes(9)).is_empty() && health.last_contact(&peer(1)).is_none()
        );
    }

    #[test]
    fn response_resets_the_failure_count() {
        let start = Instant::now() + minutes(60);
        let mut health = PeerLiveness::new(&Config { max_failures: 2, ..Config::default() });
        health.update([(peer(1), false)].into_iter(), start);
        let now = start + minutes(10);
        assert!(!health.failed(&peer(1), now));
        health.on_contact(&peer(1), now);
        assert!(!health.failed(&peer(1), now + minutes(10)));
        health.on_contact(&peer(1), now + minutes(10));
        let now = now + minutes(20);
        assert_eq!(health.due(now), [peer(1)]);
        health.postpone_check(&peer(1), now);
        assert!(health.due(now).is_empty());
        assert!(!health.failed(&peer(1), now + minutes(1)), "the first");
    }

    #[test]
    fn failed_peer_is_checked_soon() {
        let start = Instant::now() + minutes(60);
        let mut health = PeerLiveness::new(&Config { max_failures: 2, ..Config::default() });
        health.update([(peer(1), false)].into_iter(), start);
        assert!(!health.failed(&peer(1), start));
        assert_eq!(health.due(start + Duration::from_secs(30)), [peer(1)]);
    }
}
