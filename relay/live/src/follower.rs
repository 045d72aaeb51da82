//! One quality of a channel at one node: which heads it takes, which parts it fetches, and when it leaves its parent.

pub use crate::signer::Signer;

use crate::{
    Now,
    hls::Playlist,
    show::Show,
    window::{MAX_LEN, Window, starts},
};
use bytes::Bytes;
use nsn_pacing::DebtBucket;
use nsn_shard::{
    content::manifest::ShardEntry,
    live::{Head, HeadError, STREAM_TIMEOUT},
};
use std::{
    collections::{HashSet, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

/// Seconds for which a stream may save up its rate, and the bytes that a head counts as at least.
const BURST_SECONDS: u64 = 60;
const MIN_HEAD_COST: u32 = 64 * 1024;

/// Time of fetching after which the first head of a stream is too old to begin with, and how often a newer
/// one is taken instead. Players keep the delay with which they begin.
const MAX_FIRST_FETCH: Duration = Duration::from_millis(500);
const MAX_CATCH_UPS: u8 = 3;

/// Bytes of an init segment that are read for its show. Ours have under 2 KiB.
const MAX_INIT_SEGMENT: usize = 16 * 1024;

/// Why a node leaves its parent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeaveReason {
    /// It has not answered with a newer head. Its own parent may have failed.
    #[error("it has no new head")]
    Silent,
    /// Its head is forged, of an earlier live key, or one of the clocks is wrong.
    #[error(transparent)]
    Head(#[from] HeadError),
    /// It has not delivered the parts of its head. Only this counts against it.
    #[error("it has not delivered a part")]
    Undelivered,
    /// This node carries as many streams as it may.
    #[error("this node has no room for the stream")]
    NoRoom,
}

/// A verified head, and the depth that it has at this node.
#[derive(Clone, Debug)]
pub struct Received {
    /// The head.
    pub head: Head,
    signed: Bytes,
    depth: u8,
}

impl Received {
    /// Verifies the answer to a request for the first head after the time `after`.
    ///
    /// # Errors
    /// If it has no such head of this signer.
    pub fn verify(
        mut answer: Bytes,
        signer: &Signer,
        after: u64,
        unix_ms: u64,
    ) -> Result<Self, LeaveReason> {
        let depth = answer.first().ok_or(LeaveReason::Silent)?.saturating_add(1);
        let signed = answer.split_off(1);
        let head = signer.verify(&signed)?;
        head.check_age(unix_ms)?;
        if head.time > after { Ok(Self { head, signed, depth }) } else { Err(LeaveReason::Silent) }
    }

    /// Number of steps from the sender to this node, if it follows the node that has answered.
    pub const fn depth(&self) -> u8 {
        self.depth
    }
}

/// What a node does next with its parent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Request the first head after [`Follower::after`].
    RequestHead,
    /// Get these blobs, from memory or from the parent. The first is the init segment.
    Fetch {
        /// The blobs.
        blobs: Vec<ShardEntry>,
        /// When the permitted rate allows that; `None` for now.
        not_before: Option<Instant>,
    },
    /// Search for another parent.
    Leave(LeaveReason),
}

/// A head whose parts are being fetched.
struct Pending {
    received: Received,
    /// The first part of this attempt, and those of the next ones.
    starts: VecDeque<u32>,
    since: Instant,
}

impl Pending {
    /// Number of the first part of this attempt.
    fn start(&self) -> u32 {
        self.starts.front().copied().unwrap_or(self.received.head.first)
    }
}

/// Follows one parent after the other.
pub struct Follower {
    window: Option<Arc<Window>>,
    after: u64,
    is_parent_the_sender: bool,
    pending: Option<Pending>,
    catch_ups: u8,
    budget: DebtBucket,
    /// Maximum bytes of the parts in the window.
    pub(crate) max_len: u64,
}

impl Follower {
    /// A follower without a stream, which fetches this many bytes per second on average.
    pub fn new(bytes_per_second: u64, now: Instant) -> Self {
        Self {
            window: None,
            after: 0,
            is_parent_the_sender: false,
            pending: None,
            catch_ups: 0,
            budget: DebtBucket::full(
                bytes_per_second,
                bytes_per_second.saturating_mul(BURST_SECONDS),
                now,
            ),
            max_len: MAX_LEN,
        }
    }

    /// What it holds; `None` without a stream.
    pub const fn window(&self) -> Option<&Arc<Window>> {
        self.window.as_ref()
    }

    /// Time of the latest head.
    pub const fn after(&self) -> u64 {
        self.after
    }

    /// Begins with another parent.
    pub fn on_parent(&mut self, is_sender: bool) {
        self.is_parent_the_sender = is_sender;
        self.pending = None;
        self.catch_ups = 0;
        if is_sender {
            // An earlier sender may have had another clock.
            self.after = 0;
        }
    }

    /// Takes the parent's next head. `has_room` says whether this node may carry a further stream for viewers.
    pub fn on_head(&mut self, mut received: Received, has_room: bool, now: Instant) -> Step {
        if self.window.is_none() && !self.is_parent_the_sender && !has_room {
            return Step::Leave(LeaveReason::NoRoom);
        }

        // The depth is not signed, and 1 has privileges.
        received.depth = if self.is_parent_the_sender { 1 } else { received.depth.max(2) };
        let starts =
            starts(self.window.as_deref(), &received.head, self.is_parent_the_sender, self.max_len);
        self.pending = Some(Pending { received, starts: starts.into(), since: now });
        self.fetch(now)
    }

    /// Tries again with fewer parts if the parent lacks one.
    pub fn on_fetch_failed(&mut self, is_not_found: bool, now: Instant) -> Step {
        match &mut self.pending {
            Some(pending) if is_not_found => drop(pending.starts.pop_front()),
            pending => *pending = None,
        }
        self.fetch(now)
    }

    /// Makes the fetched head the window, unless it is the first one and has taken too long.
    pub fn on_fetched(&mut self, init_segment: &[u8], now: Now) -> Step {
        let Some(pending) = self.pending.take() else { return Step::RequestHead };
        let head = &pending.received.head;
        self.after = head.time;

        let is_stale = self.window.is_none() && now.instant > pending.since + MAX_FIRST_FETCH;
        if is_stale && self.catch_ups < MAX_CATCH_UPS && !head.is_ended {
            self.catch_ups += 1;
            return Step::RequestHead;
        }

        let init_segment = init_segment.get(..MAX_INIT_SEGMENT).unwrap_or(init_segment);
        let show = Show::split(init_segment).1;
        self.retain_stream(Some(head.stream));
        let earlier = self.window.as_ref().map(|window| &window.playlist);
        let playlist = Playlist::new(earlier, head, pending.start(), &show);
        self.replace_window(pending, show, playlist, now);
        Step::RequestHead
    }

    /// The same for a further quality, which takes its show and its segments from the window of the first one.
    pub(crate) fn on_fetched_beside(&mut self, first: Option<&Window>, now: Now) {
        let Some(pending) = self.pending.take() else { return };
        let head = &pending.received.head;
        self.after = head.time;

        if let Some(first) = first.filter(|first| first.head.stream == head.stream) {
            let playlist = first.playlist.for_quality(head, pending.start(), &first.show);
            self.replace_window(pending, first.show.clone(), playlist, now);
        }
    }

    fn replace_window(&mut self, pending: Pending, show: Show, playlist: Playlist, now: Now) {
        let start = pending.start();
        let Received { head, signed, depth } = pending.received;
        let unchanged = self.window.take().filter(|window| window.head.end() == head.end());
        self.window = Some(Arc::new(Window {
            delay: Duration::from_millis(now.unix_ms.saturating_sub(head.time)),
            playlist,
            playlist_text: Default::default(),
            show,
            advanced_ms: unchanged.map_or(now.unix_ms, |window| window.advanced_ms),
            head,
            signed,
            start,
            depth,
        }));
    }

    /// The head whose parts are being fetched.
    pub(crate) fn pending_head(&self) -> Option<&Head> {
        self.pending.as_ref().map(|pending| &pending.received.head)
    }

    /// Takes bytes that another quality fetches from its budget.
    pub(crate) fn charge(&mut self, len: u32, now: Instant) {
        self.budget.spend(len, now);
    }

    /// Forgets the window unless it is of this stream.
    pub(crate) fn retain_stream(&mut self, stream: Option<u64>) {
        self.window.take_if(|window| Some(window.head.stream) != stream);
    }

    /// Bytes of these blobs that the window lacks.
    pub(crate) fn missing_len(&self, blobs: &[ShardEntry]) -> u32 {
        let held = self.window.iter().flat_map(|window| window.head.blobs_from(window.start));
        let held: HashSet<_> = held.map(|blob| blob.id).collect();
        blobs.iter().filter(|blob| !held.contains(&blob.id)).map(|blob| blob.len).sum()
    }

    /// Forgets a stream whose heads have ceased.
    pub fn expire(&mut self, unix_ms: u64) {
        let age = |window: &Window| Duration::from_millis(unix_ms.saturating_sub(window.head.time));
        self.window.take_if(|window| age(window) > STREAM_TIMEOUT);
    }

    fn fetch(&mut self, now: Instant) -> Step {
        let attempt = self.pending.as_ref().and_then(|pending| {
            Some(pending.received.head.blobs_from(*pending.starts.front()?).collect::<Vec<_>>())
        });
        let Some(blobs) = attempt else { return Step::Leave(LeaveReason::Undelivered) };

        let cost = self.missing_len(&blobs);
        let not_before = self.budget.wait(now);
        self.budget.spend(cost.max(MIN_HEAD_COST), now);
        Step::Fetch { blobs, not_before }
    }
}
