//! What a node holds of a stream, and where viewers and followers begin in it.

use crate::{hls::Playlist, show::Show};
use bytes::Bytes;
use nsn_shard::live::{Head, MAX_PARTS};
use std::{sync::OnceLock, time::Duration};

/// Depth from which a node takes no followers, since each step adds delay.
const MAX_DEPTH: u8 = 4;

/// Maximum bytes of the parts in the windows of all qualities: a whole head at 10 Mbit/s.
pub(crate) const MAX_LEN: u64 = 48 * 1024 * 1024;

/// Milliseconds that a relay fetches at least when it begins to follow, for pages that come from another one.
const FIRST_MILLIS: u32 = 2000;

/// Milliseconds without a new part after which a stream counts as paused.
const PAUSE_MILLIS: u64 = 5000;

/// The newest head of a stream, and the parts of it that this node holds.
#[derive(Debug)]
pub struct Window {
    /// The head.
    pub head: Head,
    /// The same with its signature.
    pub signed: Bytes,
    /// Number of the first part that is held.
    pub start: u32,
    /// Number of steps from the sender.
    pub depth: u8,
    /// Time from the signing of the head until its parts were here.
    pub delay: Duration,
    /// What the sender says about the stream.
    pub show: Show,
    /// The same parts as HLS.
    pub playlist: Playlist,
    /// The text of `playlist`, once a viewer has requested it.
    pub(crate) playlist_text: OnceLock<Bytes>,
    /// When the newest part arrived, in milliseconds since 1970.
    pub(crate) advanced_ms: u64,
}

impl Window {
    /// The media playlist. It is formatted once for all viewers.
    pub fn media_playlist(&self) -> Bytes {
        self.playlist_text.get_or_init(|| self.playlist.media().into()).clone()
    }

    /// Number of the part at which a new viewer begins.
    pub fn newest_key(&self) -> Option<u32> {
        key_before(&self.head, 0).filter(|number| *number >= self.start)
    }

    /// Whether a viewer can go on at this part: it is held, or still to come within the length of a head.
    pub fn can_resume_at(&self, number: u32) -> bool {
        let max_ahead = if self.head.is_ended { 0 } else { MAX_PARTS };
        number >= self.start && number.saturating_sub(self.head.end()) as usize <= max_ahead
    }

    /// Bytes of the parts that are held.
    pub(crate) fn held_len(&self) -> u64 {
        self.head.parts_from(self.start).map(|(_, part)| u64::from(part.shard.len)).sum()
    }

    /// Whether other nodes may follow this one.
    pub const fn takes_followers(&self) -> bool {
        self.depth < MAX_DEPTH
    }

    /// Whether its encoder or its sender is away.
    pub const fn is_paused(&self, unix_ms: u64) -> bool {
        !self.head.is_ended && unix_ms > self.advanced_ms + PAUSE_MILLIS
    }

    /// The body of the response to a `Follow` request.
    pub fn follow_answer(&self) -> Bytes {
        [&[self.depth][..], &self.signed].concat().into()
    }
}

/// The newest key part that begins at least `millis` before the end of a head.
fn key_before(head: &Head, millis: u32) -> Option<u32> {
    let mut sum = 0;
    let found = head.parts_from(0).rfind(|(_, part)| {
        sum += u32::from(part.millis);
        part.is_key && sum >= millis
    });
    found.map(|(number, _)| number)
}

/// The numbers from which to hold the parts of a new head, best first. A parent may lack older parts, but without
/// those that were missed, the responses of viewers have to end. A super-node takes all, for its followers.
pub(crate) fn starts(
    known: Option<&Window>,
    head: &Head,
    is_from_sender: bool,
    max_len: u64,
) -> Vec<u32> {
    let mut sum = 0;
    let too_old = head.parts_from(0).rfind(|(_, part)| {
        sum += u64::from(part.shard.len);
        sum > max_len
    });
    let oldest = too_old.map_or(head.first, |(number, _)| number + 1);

    let known =
        known.filter(|known| known.head.stream == head.stream && known.head.end() >= head.first);
    let continued = known.map(|known| known.start).or(is_from_sender.then_some(0));
    // Without a keyframe, viewers wait for the next one.
    let newest = key_before(head, 0).unwrap_or(head.end().saturating_sub(1));

    let starts = continued.into_iter().chain(key_before(head, FIRST_MILLIS)).chain([newest]);
    let mut starts: Vec<_> = starts.map(|start| start.max(oldest)).collect();
    starts.dedup();
    starts
}
