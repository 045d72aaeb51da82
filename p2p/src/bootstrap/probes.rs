//! Chooses the peers that are dialled however many are connected. The caller passes the time.
//!
//! A node with enough peers may still be cut off from most of the network. So it probes the peers
//! that would be its neighbours on the ring of gossip, those that it has lost lately, and bootnodes
//! that it has not reached. Probes bypass the dial backoff, which grows to minutes during an outage.
//! Their own limits are ten in each `ask_every`, and one for each peer in two of these.

use super::Config;
use crate::PeerId;
use libp2p::swarm::ConnectionId;
use lru::LruCache;
use std::{
    collections::HashSet,
    num::NonZeroUsize,
    time::{Duration, Instant},
};

/// Maximum number of probes in each `ask_every`.
const PROBES: u32 = 10;

/// Time between two probes of one peer, in `ask_every`. Its addresses then stay within the budget of
/// `dials_per_ip`.
const RETRY: u32 = 2;

/// Absence after which a peer has probably left for good, and the time between its probes from then
/// on, in `ask_every`.
const LONG_ABSENCE: Duration = Duration::from_secs(24 * 3600);
const SLOW_RETRY: u32 = 60;

/// Number of peers whose last probe is remembered: more than are probed within [`SLOW_RETRY`].
const REMEMBERED: NonZeroUsize = NonZeroUsize::new(1024).unwrap();

/// A peer that is worth a probe.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ProbeTarget {
    pub(crate) peer: PeerId,
    /// Its distance on the ring, if it would be a neighbour.
    pub(crate) distance: Option<u64>,
    /// Time since it was connected.
    pub(crate) absence: Duration,
}

/// The times of the probes.
pub(crate) struct Probes {
    ask_every: Duration,
    /// Time of the next probe; `None` if the settings want no search for peers.
    next: Option<Instant>,
    /// Whether a neighbour has the next turn. Every second turn goes to the peer that has waited
    /// longest, so that many dead neighbours starve no other peer.
    is_neighbours_turn: bool,
    probed: LruCache<PeerId, Instant>,
    /// The dials of the probes in progress.
    pub(crate) dials: HashSet<ConnectionId>,
}

impl Probes {
    pub(crate) fn new(config: &Config, now: Instant) -> Self {
        Self {
            ask_every: config.ask_every,
            next: (config.min_peers > 0 && config.book_dials > 0).then_some(now),
            is_neighbours_turn: false,
            probed: LruCache::sparse(REMEMBERED),
            dials: HashSet::new(),
        }
    }

    /// The peer to probe now, if any. `targets` is read only if a probe is due.
    pub(crate) fn choose(
        &mut self,
        targets: impl Iterator<Item = ProbeTarget>,
        now: Instant,
    ) -> Option<PeerId> {
        let due_at = self.next.filter(|at| *at <= now)?;
        self.next = Some(now.max(due_at + self.ask_every / PROBES));
        self.is_neighbours_turn = !self.is_neighbours_turn;

        let is_due = |target: &ProbeTarget| {
            let retry = if target.absence < LONG_ABSENCE { RETRY } else { SLOW_RETRY };
            self.probed.peek(&target.peer).is_none_or(|at| now >= *at + self.ask_every * retry)
        };
        let rank = |target: &ProbeTarget| {
            let distance = target.distance.unwrap_or(u64::MAX);
            let priority = if self.is_neighbours_turn { distance } else { 0 };
            (target.absence >= LONG_ABSENCE, priority, self.probed.peek(&target.peer), distance)
        };
        let peer = targets.filter(is_due).min_by_key(rank)?.peer;

        self.probed.push(peer, now);
        Some(peer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::peer_id_of;

    fn target(number: u8, distance: Option<u64>) -> ProbeTarget {
        ProbeTarget { peer: peer_id_of(&[number; 32]).unwrap(), distance, absence: Duration::ZERO }
    }

    /// The number of probes of each target in ten minutes, with ten ticks a second.
    fn count_probes(targets: &[ProbeTarget]) -> Vec<usize> {
        let start = Instant::now();
        let mut probes = Probes::new(&Config::default(), start);
        let ticks = (0..6000).map(|tick| start + Duration::from_millis(100) * tick);
        let probed: Vec<_> =
            ticks.filter_map(|now| probes.choose(targets.iter().copied(), now)).collect();
        targets.iter().map(|it| probed.iter().filter(|peer| **peer == it.peer).count()).collect()
    }

    #[test]
    fn peer_is_probed_three_times_a_minute_for_a_day() {
        let gone = ProbeTarget { absence: LONG_ABSENCE, ..target(3, Some(1)) };
        assert_eq!(count_probes(&[target(1, Some(5)), target(2, None), gone]), [30, 30, 1]);
    }

    #[test]
    fn many_targets_share_one_probe_a_second() {
        let targets: Vec<_> =
            (0..200).map(|it| target(it, (it < 50).then_some(it.into()))).collect();
        let counts = count_probes(&targets);

        assert_eq!(counts.iter().sum::<usize>(), 600);
        assert_eq!(counts[0], 30, "the nearest neighbour");
        assert!(!counts.contains(&0));
    }
}
