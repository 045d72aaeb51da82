//! The viewers of a channel at one node, and the relays that follow it there.

use libp2p::PeerId;
use rand::{Rng, seq::IteratorRandom};
use std::{
    collections::HashMap,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash},
    time::{Duration, Instant},
};

/// Time after its last request for which a follower keeps its place.
const PLACE_TIME: Duration = Duration::from_secs(10);

/// Time after its last request for which a polling player counts as a viewer.
const POLL_TIME: Duration = Duration::from_secs(10);

/// Maximum number of polling players that are counted, of about 50 bytes each: in total, and for one client.
const MAX_POLLERS: usize = 16_384;
const POLLERS_PER_CLIENT: u64 = 256;

/// Time after the last request for which a channel is still followed, and is still searched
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
    /// Open requests of any kind.
    requests: u32,
    /// Open endless responses.
    viewers: u32,
    /// The players that request playlists or single parts, by a hash, with the time of their last request.
    pollers: HashMap<u64, Instant>,
    followers: HashMap<PeerId, Place>,
    wanted_at: Instant,
}

impl Audience {
    /// An empty one.
    pub fn new(now: Instant) -> Self {
        Self {
            requests: 0,
            viewers: 0,
            pollers: HashMap::new(),
            followers: HashMap::new(),
            wanted_at: now,
        }
    }

    /// Adds a request. It keeps the channel wanted, but is no viewer.
    pub const fn begin_request(&mut self) {
        self.requests += 1;
    }

    /// Removes a request.
    pub const fn end_request(&mut self, now: Instant) {
        self.requests = self.requests.saturating_sub(1);
        self.wanted_at = now;
    }

    /// Counts a player that has requested a playlist or parts. `player` distinguishes those of one client.
    pub fn on_poll(&mut self, client: impl Hash, player: impl Hash, now: Instant) {
        let hasher = BuildHasherDefault::<DefaultHasher>::new();
        let key = hasher.hash_one((client, hasher.hash_one(player) % POLLERS_PER_CLIENT));
        if self.pollers.len() < MAX_POLLERS || self.pollers.contains_key(&key) {
            self.pollers.insert(key, now);
        }
    }

    /// Adds the viewer of an endless response.
    pub const fn join(&mut self) {
        self.viewers += 1;
    }

    /// Removes such a viewer.
    pub const fn leave(&mut self) {
        self.viewers = self.viewers.saturating_sub(1);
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
        self.followers.keys().copied().sample(rng, NAMED_FOLLOWERS)
    }

    /// Number of viewers here and at the followers.
    pub fn count(&self) -> u32 {
        let here = self.viewers + u32::try_from(self.pollers.len()).unwrap_or(0);
        self.followers.values().fold(here, |sum, place| sum.saturating_add(place.viewers))
    }

    /// Whether the channel has had a request lately. Also expires polling players and followers.
    pub fn is_wanted(&mut self, has_stream: bool, now: Instant) -> bool {
        self.expire(now);
        self.pollers.retain(|_, seen_at| now < *seen_at + POLL_TIME);

        let linger = if has_stream { LINGER } else { OFFLINE_LINGER };
        self.requests > 0 || self.viewers > 0 || now < self.wanted_at + linger
    }

    fn expire(&mut self, now: Instant) {
        self.followers.retain(|_, place| now < place.seen_at + PLACE_TIME);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_keeps_the_channel_wanted_and_is_no_viewer() {
        let now = Instant::now();
        let mut audience = Audience::new(now);
        audience.begin_request();
        assert!(audience.is_wanted(true, now + LINGER));
        assert_eq!(audience.count(), 0);

        audience.end_request(now + LINGER);
        assert!(audience.is_wanted(true, now + LINGER));
        assert!(!audience.is_wanted(true, now + 2 * LINGER));
    }

    #[test]
    fn polling_player_counts_once_until_it_expires() {
        let now = Instant::now();
        let mut audience = Audience::new(now);
        audience.join();
        audience.on_poll("home", "VLC", now);
        audience.on_poll("home", "Safari", now);
        audience.on_poll("office", "Safari", now);
        audience.on_poll("office", "Safari", now + POLL_TIME / 2);
        assert_eq!(audience.count(), 4);

        assert!(audience.is_wanted(true, now + POLL_TIME));
        assert_eq!(audience.count(), 2);
    }

    #[test]
    fn polling_players_are_bounded() {
        let now = Instant::now();
        let mut audience = Audience::new(now);
        (0..MAX_POLLERS).for_each(|player| audience.on_poll("home", player, now));
        assert_eq!(u64::from(audience.count()), POLLERS_PER_CLIENT);

        (0..MAX_POLLERS).for_each(|client| audience.on_poll(client, "VLC", now));
        assert_eq!(audience.count() as usize, MAX_POLLERS);
    }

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
