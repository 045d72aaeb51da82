//! The viewers of a channel at one node, and the relays that follow it there.

use libp2p::PeerId;
use rand::{Rng, seq::IteratorRandom};
use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

/// Time after its last request for which a follower keeps its place.
const PLACE_TIME: Duration = Duration::from_secs(10);

/// Time after the last viewer or follower for which a channel is still followed, and is still searched
/// without a stream.
const LINGER: Duration = Duration::from_secs(30);
const OFFLINE_LINGER: Duration = Duration::from_secs(5);

/// Number of followers that are named to a relay that finds no place.
pub const NAMED_FOLLOWERS: usize = 8;

/// A relay that asks for a place.
#[derive(Clone, Copy, Debug)]
pub struct Applicant {
    /// Its identity.
    pub peer: PeerId,
    /// Whether that is bound to an account. Keys are free, so it then displaces a relay that is not.
    pub is_bound: bool,
    /// Viewers at and below it; `None` if it does not take the place yet.
    pub viewers: Option<u32>,
}

struct Place {
    viewers: u32,
    is_bound: bool,
    seen_at: Instant,
}

/// The audience of a channel.
pub struct Audience {
    viewers: u32,
    followers: HashMap<PeerId, Place>,
    wanted_at: Instant,
}

impl Audience {
    /// An empty one.
    pub fn new(now: Instant) -> Self {
        Self { viewers: 0, followers: HashMap::new(), wanted_at: now }
    }

    /// Adds a viewer.
    pub const fn join(&mut self) {
        self.viewers += 1;
    }

    /// Removes a viewer.
    pub const fn leave(&mut self, now: Instant) {
        self.viewers = self.viewers.saturating_sub(1);
        self.wanted_at = now;
    }

    /// Whether a relay gets one of this many places.
    pub fn admit(&mut self, applicant: Applicant, places: usize, now: Instant) -> bool {
        let Applicant { peer, is_bound, viewers } = applicant;
        self.expire(now);

        let is_full = self.followers.len() >= places && !self.followers.contains_key(&peer);
        let unbound = self.followers.iter().find(|(_, place)| !place.is_bound);
        let displaced = unbound.map(|(peer, _)| *peer).filter(|_| is_full && is_bound);
        if is_full && displaced.is_none() {
            return false;
        }

        if let Some(viewers) = viewers {
            self.followers.retain(|other, _| Some(*other) != displaced);
            self.followers.insert(peer, Place { viewers, is_bound, seen_at: now });
            self.wanted_at = now;
        }
        true
    }

    /// Followers for a relay that finds no place.
    pub fn some_followers(&self, rng: &mut impl Rng) -> Vec<PeerId> {
        self.followers.keys().copied().choose_multiple(rng, NAMED_FOLLOWERS)
    }

    /// Number of viewers here and at the followers.
    pub fn count(&self) -> u32 {
        self.followers.values().fold(self.viewers, |sum, place| sum.saturating_add(place.viewers))
    }

    /// Whether the channel has had a viewer or follower lately.
    pub fn is_wanted(&mut self, has_stream: bool, now: Instant) -> bool {
        self.expire(now);
        let linger = if has_stream { LINGER } else { OFFLINE_LINGER };
        self.viewers > 0 || now < self.wanted_at + linger
    }

    fn expire(&mut self, now: Instant) {
        self.followers.retain(|_, place| now < place.seen_at + PLACE_TIME);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_expire_and_bound_relays_displace_others() {
        let now = Instant::now();
        let relay = |is_bound, viewers| Applicant { peer: PeerId::random(), is_bound, viewers };
        let mut audience = Audience::new(now);
        assert!(audience.admit(relay(false, None), 1, now));
        assert!(audience.admit(relay(false, Some(7)), 1, now));
        assert!(!audience.admit(relay(false, Some(1)), 1, now));
        assert!(audience.admit(relay(true, None), 1, now));
        assert_eq!(audience.count(), 7);

        let bound = relay(true, Some(2));
        assert!(audience.admit(bound, 1, now) && audience.admit(bound, 1, now));
        assert!(!audience.admit(relay(true, Some(7)), 1, now));
        assert_eq!(audience.some_followers(&mut rand::rng()), [bound.peer]);

        let later = now + PLACE_TIME;
        assert!(audience.admit(relay(false, Some(1)), 1, later));
        assert!(audience.is_wanted(true, later + PLACE_TIME));
        assert!(!audience.is_wanted(false, later + PLACE_TIME));
        assert!(!audience.is_wanted(true, later + LINGER));
    }
}
