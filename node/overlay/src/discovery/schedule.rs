//! When to ask which peer of one network for its addresses in the other.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use sc_network::PeerId;

/// Maximum number of peers that are asked at a time.
const PARALLEL: usize = 8;

/// Wait before a peer that had no address yet is asked again.
const RETRY: Duration = Duration::from_secs(10);

/// Wait before any other peer is asked again. Its addresses may have changed.
const REPEAT: Duration = Duration::from_secs(300);

/// When each connected peer may be asked again. Peers are forgotten when they disconnect.
#[derive(Default)]
pub(crate) struct Schedule(HashMap<PeerId, Instant>);

impl Schedule {
    /// Returns the peers to ask now, out of those `connected`.
    pub(crate) fn due(&mut self, connected: &[PeerId], now: Instant) -> Vec<PeerId> {
        self.0.retain(|peer, _| connected.contains(peer));
        let is_due = |peer: &&PeerId| self.0.get(peer).is_none_or(|next| *next <= now);
        connected.iter().filter(is_due).take(PARALLEL).copied().collect()
    }

    /// Records an answer of `peer`: whether it was empty, or `None` if there was none.
    pub(crate) fn answered(&mut self, peer: PeerId, was_empty: Option<bool>, now: Instant) {
        let wait = if was_empty == Some(true) { RETRY } else { REPEAT };
        self.0.insert(peer, now + wait);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_are_asked_again_after_their_wait() {
        let (mut schedule, now) = (Schedule::default(), Instant::now());
        let peers: [PeerId; 3] = std::array::from_fn(|_| PeerId::random());
        assert_eq!(schedule.due(&peers, now), peers);
        schedule.answered(peers[0], Some(true), now);
        schedule.answered(peers[1], Some(false), now);
        schedule.answered(peers[2], None, now);
        assert_eq!(schedule.due(&peers, now), []);
        assert_eq!(schedule.due(&peers, now + RETRY), peers[..1]);
        // A peer that connects again may have been upgraded.
        assert_eq!(schedule.due(&peers[..2], now), []);
        assert_eq!(schedule.due(&peers, now), peers[2..]);
    }

    #[test]
    fn few_peers_are_asked_at_a_time() {
        let peers: Vec<PeerId> = (0..50).map(|_| PeerId::random()).collect();
        assert_eq!(Schedule::default().due(&peers, Instant::now()).len(), PARALLEL);
    }
}
