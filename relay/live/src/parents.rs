//! Which nodes a relay asks for a stream, and in which order.

use crate::{follower::LeaveReason, window::Window};
use libp2p::PeerId;
use nsn_shard::pool::Source;
use std::{
    collections::{HashSet, VecDeque},
    net::SocketAddr,
    time::Duration,
};

/// Number of earlier parents that are remembered, and of super-nodes from the settings that are asked.
const MAX_KNOWN: usize = 8;

/// Maximum number of nodes that a search asks.
const MAX_ASKED: usize = 40;

/// Time by which a parent that did not deliver is asked after the others.
const PENALTY: Duration = Duration::from_millis(1500);

/// Pause between two searches, with a stream that viewers wait to go on and without one.
const SHORT_PAUSE: Duration = Duration::from_millis(250);
const LONG_PAUSE: Duration = Duration::from_secs(1);

struct Known {
    source: Source,
    has_failed: bool,
}

/// The parents that a channel has had.
#[derive(Default)]
pub struct Parents {
    /// The latest first.
    known: VecDeque<Known>,
    was_quick: bool,
}

/// One search. All candidates are asked at once, and the first with a place and a newer head wins.
pub struct Search {
    /// Configured super-nodes and earlier parents.
    pub first_candidates: Vec<Source>,
    /// Whether the newest providers in the directory will do. Records stay for a day, so they may all be of
    /// relays that no longer follow.
    pub is_quick: bool,
    /// Set if the parent works, but is of a version without qualities and rewinding. Only a newer node then wins, at
    /// which this one has at most this depth. That rules out its own followers.
    pub upgrade_depth: Option<u8>,
    local_peer: PeerId,
    failed: Vec<PeerId>,
    /// With addresses, since a known parent may have new ones.
    asked: HashSet<(PeerId, Vec<SocketAddr>)>,
}

impl Parents {
    /// Begins a search.
    pub fn search(&mut self, local_peer: PeerId, super_nodes: &[Source]) -> Search {
        self.was_quick = !self.was_quick;
        let known = self.known.iter().map(|known| &known.source);
        let failed = self.known.iter().filter(|known| known.has_failed);
        Search {
            first_candidates: super_nodes.iter().take(MAX_KNOWN).chain(known).cloned().collect(),
            is_quick: self.was_quick,
            upgrade_depth: None,
            local_peer,
            failed: failed.map(|known| known.source.peer).collect(),
            asked: HashSet::new(),
        }
    }

    /// Remembers a parent that was left.
    pub fn on_left(&mut self, source: Source, reason: LeaveReason) {
        self.known.retain(|known| known.source.peer != source.peer);
        self.known.push_front(Known { source, has_failed: reason == LeaveReason::Undelivered });
        self.known.truncate(MAX_KNOWN);
    }

    /// Whether a relay with this window gains by leaving a parent without qualities and rewinding. Nothing is better
    /// than the super-node itself.
    pub fn is_upgrade_useful(window: &Window) -> bool {
        let has_more = window.show.is_stored() || !window.show.qualities.is_empty();
        has_more && window.depth > 2 && !window.head.is_ended
    }

    /// The time until the next search.
    pub const fn pause(has_stream: bool) -> Duration {
        if has_stream { SHORT_PAUSE } else { LONG_PAUSE }
    }
}

impl Search {
    /// The time after which a candidate is asked; `None` if it is not.
    pub fn admit(&mut self, source: &Source) -> Option<Duration> {
        let is_new = source.peer != self.local_peer
            && self.asked.len() < MAX_ASKED
            && self.asked.insert((source.peer, source.addrs.clone()));
        is_new.then(|| if self.failed.contains(&source.peer) { PENALTY } else { Duration::ZERO })
    }
}
