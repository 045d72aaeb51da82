//! Selects the near peers, which get each small message of this node beside its meshes. Pure: no clock or I/O.
//!
//! Mesh peers are random, so most hops cross a continent. With one short link for each node, a message that has
//! reached a region spreads there within milliseconds.
//!
//! A node chooses the nearest of the peers that it has dialled. That peer has to keep the connection open too, but is
//! not told of the choice. So each node also keeps the nearest peers that have dialled it, as guests. A guest that has
//! chosen another node closes its idle connection, and so frees its place.
//!
//! Near peers displace no member of a mesh or of the ring. The chosen one is the only peer that gains something by
//! being near: an outbound connection that stays open. Any peer can keep an inbound one open.

use crate::PeerId;
use std::time::Duration;

/// Maximum number of guests.
const MAX_GUESTS: usize = 2;

/// Largest payload that near peers get, in bytes. The time of a larger one depends on lines more than on distance.
const MAX_PAYLOAD: usize = 16 << 10;

/// Least time by which a near peer's round trip is shorter than the median. Within one region, further copies gain
/// nothing.
const MIN_GAIN: Duration = Duration::from_millis(10);

/// A directly connected node of the overlay whose score is not negative.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate {
    pub(crate) peer: PeerId,
    /// Its shortest round trip.
    pub(crate) rtt: Duration,
    /// Whether this node has opened the connection.
    pub(crate) is_dialled: bool,
}

/// The near peers of a node.
#[derive(Clone, Debug, Default)]
pub(crate) struct NearPeers {
    pub(crate) chosen: Option<PeerId>,
    guests: Vec<PeerId>,
}

impl NearPeers {
    /// Selects them among the candidates whose round trip is at most half the median.
    pub(crate) fn select(mut candidates: Vec<Candidate>) -> Self {
        candidates.sort_by_key(|it| (it.rtt, it.peer));
        let median = candidates.get(candidates.len() / 2).map_or(Duration::ZERO, |it| it.rtt);
        let is_near = |it: &&Candidate| it.rtt + MIN_GAIN.max(median / 2) <= median;
        let near = candidates.iter().take_while(is_near);

        let chosen = near.clone().find(|it| it.is_dialled).map(|it| it.peer);
        let guests = near.filter(|it| !it.is_dialled).take(MAX_GUESTS).map(|it| it.peer).collect();
        Self { chosen, guests }
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &PeerId> {
        self.chosen.iter().chain(&self.guests)
    }

    /// Those that get a message with a payload of `size` bytes.
    pub(crate) fn recipients(&self, size: usize) -> impl Iterator<Item = &PeerId> {
        self.all().filter(move |_| size <= MAX_PAYLOAD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidates(rtts_ms: &[u64], is_dialled: bool) -> Vec<Candidate> {
        let candidate = |rtt: &u64| Candidate {
            peer: PeerId::random(),
            rtt: Duration::from_millis(*rtt),
            is_dialled,
        };
        rtts_ms.iter().map(candidate).collect()
    }

    #[test]
    fn nearer_peers_that_dial_become_guests_but_are_never_chosen() {
        let dialled = candidates(&[150, 20, 30, 120, 90, 200, 130, 170], true);
        let dialling = candidates(&[3, 1, 2], false);
        let near = NearPeers::select([dialled.clone(), dialling.clone()].concat());

        assert_eq!(near.chosen, Some(dialled[1].peer));
        assert_eq!(near.guests, [dialling[1].peer, dialling[2].peer]);
        assert_eq!(near.recipients(MAX_PAYLOAD).count(), 3);
        assert_eq!(near.recipients(MAX_PAYLOAD + 1).count(), 0);
    }

    #[test]
    fn no_peer_is_near_if_all_are_about_as_far() {
        for rtts in [&[][..], &[1], &[1, 4, 5, 9], &[80, 100, 120, 140]] {
            assert_eq!(NearPeers::select(candidates(rtts, true)).all().count(), 0, "{rtts:?}");
        }
    }
}
