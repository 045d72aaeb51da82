//! The state of a channel that its carrier shares with viewers and followers.

use super::{HEAD_WAIT, Window};
use crate::{catalogue::Channel, error::Refusal, quota::Slot, sync::lock};
use libp2p::PeerId;
use quinn::Connection;
use rand::seq::IteratorRandom;
use schemars::JsonSchema;
use serde::Serialize;
use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::{sync::watch, time::timeout};
use tokio_util::sync::CancellationToken;

/// Time after its last request for which a follower keeps its place.
const PLACE_TIME: Duration = Duration::from_secs(10);

/// Time after the last viewer or follower for which a channel is still followed, and is still searched
/// without a stream.
const LINGER: Duration = Duration::from_secs(30);
const OFFLINE_LINGER: Duration = Duration::from_secs(5);

/// Number of followers that are named to a relay that finds no place.
const NAMED: usize = 8;

/// A stream that this node carries.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct StreamStatus {
    /// Address of the channel's account.
    pub account: String,
    /// Id of the stream: its start in milliseconds since 1970.
    pub stream: u64,
    /// Whether it has ended.
    pub is_ended: bool,
    /// Content id of its film, once that is published.
    pub film: Option<String>,
    /// Time from the sender to this node, in milliseconds, by the clocks of both.
    pub delay_ms: u64,
    /// Number of steps from the sender: 1 for its super-node.
    pub depth: u8,
    /// Viewers here, and those that the following relays report. Viewers of HLS are not counted.
    pub viewers: u32,
}

/// A channel that this node carries or waits for.
pub(super) struct Carried {
    pub(super) state: watch::Sender<State>,
    /// The connection of the sender, on its super-node.
    pub(super) sender: watch::Sender<Option<Connection>>,
    pub(super) audience: Mutex<Audience>,
    /// Cancelled after `state.refusal` was set.
    pub(super) closed: CancellationToken,
}

pub(super) struct State {
    pub(super) channel: Arc<Channel>,
    /// `None` without a stream.
    pub(super) window: Option<Arc<Window>>,
    /// Why this node no longer carries the channel.
    pub(super) refusal: Option<Refusal>,
}

impl Carried {
    pub(super) fn new(channel: Arc<Channel>) -> Self {
        Self {
            state: watch::Sender::new(State { channel, window: None, refusal: None }),
            sender: watch::Sender::new(None),
            audience: Mutex::new(Audience::new(Instant::now())),
            closed: CancellationToken::new(),
        }
    }

    pub(super) fn window(&self) -> Option<Arc<Window>> {
        self.state.borrow().window.clone()
    }

    pub(super) fn status(&self) -> Option<StreamStatus> {
        let (window, account) = (self.window()?, self.state.borrow().channel.address.clone());
        Some(StreamStatus {
            account,
            stream: window.head.stream,
            is_ended: window.head.is_ended,
            film: window.head.film.map(|id| id.to_string()),
            delay_ms: window.delay.as_millis().try_into().unwrap_or(u64::MAX),
            depth: window.depth,
            viewers: lock(&self.audience).count(),
        })
    }

    /// The window as soon as its head is later than the time `after`; `None` after [`HEAD_WAIT`].
    pub(super) async fn window_after(&self, after: u64) -> Result<Option<Arc<Window>>, Refusal> {
        let is_newer = |state: &State| state.window.as_ref().is_some_and(|it| it.head.time > after);
        let mut states = self.state.subscribe();
        let changed =
            timeout(HEAD_WAIT, states.wait_for(|state| state.refusal.is_some() || is_newer(state)));
        let Ok(Ok(state)) = changed.await else { return Ok(None) };
        state.refusal.map_or(Ok(state.window.clone()), Err)
    }
}

/// A request that plays a channel or waits for it. The channel is carried until this is dropped.
pub struct Viewer {
    carried: Arc<Carried>,
    _slot: Slot,
}

impl Viewer {
    pub(super) fn new(carried: Arc<Carried>, slot: Slot) -> Self {
        lock(&carried.audience).viewers += 1;
        Self { carried, _slot: slot }
    }

    /// What this node holds of the stream; `None` without one.
    pub fn window(&self) -> Option<Arc<Window>> {
        self.carried.window()
    }

    /// The window as soon as its head is later than the time `after`; `None` after [`HEAD_WAIT`].
    ///
    /// # Errors
    /// If this node no longer carries the channel.
    pub async fn window_after(&self, after: u64) -> Result<Option<Arc<Window>>, Refusal> {
        self.carried.window_after(after).await
    }
}

impl Drop for Viewer {
    fn drop(&mut self) {
        let mut audience = lock(&self.carried.audience);
        (audience.viewers, audience.wanted_at) = (audience.viewers - 1, Instant::now());
    }
}

/// The viewers of a channel, and the relays that follow it here.
pub(super) struct Audience {
    viewers: u32,
    /// At most `live.followers`.
    followers: HashMap<PeerId, Follower>,
    wanted_at: Instant,
}

struct Follower {
    viewers: u32,
    is_bound: bool,
    seen_at: Instant,
}

impl Audience {
    fn new(now: Instant) -> Self {
        Self { viewers: 0, followers: HashMap::new(), wanted_at: now }
    }

    /// Whether there is one of `max` places for a relay, which takes it if it reports its `viewers`. Keys are
    /// free, so a relay that is bound to an account displaces one that is not.
    pub(super) fn admit(
        &mut self,
        peer: PeerId,
        is_bound: bool,
        viewers: Option<u32>,
        max: usize,
        now: Instant,
    ) -> bool {
        self.expire(now);
        let is_full = self.followers.len() >= max && !self.followers.contains_key(&peer);
        let displaced = self.followers.iter().find(|(_, it)| is_full && is_bound && !it.is_bound);
        let displaced = displaced.map(|(peer, _)| *peer);
        let has_place = !is_full || displaced.is_some();
        if let Some(viewers) = viewers.filter(|_| has_place) {
            self.followers.retain(|other, _| Some(*other) != displaced);
            self.followers.insert(peer, Follower { viewers, is_bound, seen_at: now });
            self.wanted_at = now;
        }
        has_place
    }

    pub(super) fn some_followers(&self) -> Vec<PeerId> {
        self.followers.keys().copied().choose_multiple(&mut rand::rng(), NAMED)
    }

    /// Number of viewers here and at the followers.
    pub(super) fn count(&self) -> u32 {
        self.followers.values().fold(self.viewers, |sum, it| sum.saturating_add(it.viewers))
    }

    /// Whether the channel has had a viewer or follower lately.
    pub(super) fn is_wanted(&mut self, has_stream: bool, now: Instant) -> bool {
        self.expire(now);
        self.viewers > 0
            || now.duration_since(self.wanted_at) < if has_stream { LINGER } else { OFFLINE_LINGER }
    }

    fn expire(&mut self, now: Instant) {
        self.followers.retain(|_, it| now.duration_since(it.seen_at) < PLACE_TIME);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_expire_and_bound_relays_displace_others() {
        let (now, [one, two, bound]) = (Instant::now(), [(); 3].map(|()| PeerId::random()));
        let mut audience = Audience::new(now);
        assert!(
            audience.admit(two, false, None, 1, now) && audience.admit(one, false, Some(5), 1, now)
        );
        assert!(
            !audience.admit(two, false, Some(1), 1, now)
                && audience.admit(one, false, Some(7), 1, now)
        );
        assert!(audience.admit(bound, true, None, 1, now) && audience.count() == 7);
        assert!(
            audience.admit(bound, true, Some(2), 1, now)
                && !audience.admit(one, true, Some(7), 1, now)
        );
        assert_eq!((audience.count(), audience.some_followers()), (2, vec![bound]));
        let later = now + PLACE_TIME;
        assert!(
            audience.admit(two, false, Some(1), 1, later)
                && audience.is_wanted(true, later + PLACE_TIME)
        );
        assert!(
            !audience.is_wanted(true, later + LINGER)
                && !audience.is_wanted(false, later + PLACE_TIME)
        );
    }
}
