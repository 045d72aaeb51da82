//! What a node holds of a stream, and where viewers and followers begin in it. No I/O.

use super::Head;
use crate::store::Blob;
use bytes::Bytes;
use std::{ops::Range, sync::Arc, time::Duration};

/// Depth from which a node takes no followers, since each step adds delay.
pub(super) const MAX_DEPTH: u8 = 4;

/// Maximum bytes of the parts in a window: a whole head at 10 Mbit/s.
const MAX_LEN: u64 = 48 * 1024 * 1024;

/// Milliseconds that a relay fetches at least when it begins to follow, for pages that come from another one.
const FIRST_MILLIS: u32 = 2000;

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
    pub(crate) depth: u8,
    /// Time from the signing of the head until its parts were here.
    pub(super) delay: Duration,
    /// Keeps the beginning and the parts in memory.
    pub(super) _blobs: Vec<Arc<Blob>>,
}

/// A segment of HLS: a key part, and the parts up to the next one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Segment {
    /// Number of segments before it in the stream.
    pub sequence: u32,
    /// Numbers of its parts.
    pub parts: Range<u32>,
    /// Duration in milliseconds.
    pub millis: u32,
}

impl Window {
    /// Number of the part at which a new viewer begins.
    pub fn newest_key(&self) -> Option<u32> {
        key_before(&self.head, 0).filter(|number| *number >= self.start)
    }

    /// The complete segments that are held.
    pub fn segments(&self) -> Vec<Segment> {
        let mut segments: Vec<Segment> = Vec::new();
        for (number, part) in self.head.parts_from(0) {
            if part.is_key {
                let sequence = segments.last().map_or(self.head.groups, |last| last.sequence + 1);
                segments.push(Segment { sequence, parts: number..number, millis: 0 });
            }
            if let Some(last) = segments.last_mut() {
                (last.parts.end, last.millis) = (number + 1, last.millis + u32::from(part.millis));
            }
        }
        segments.truncate(segments.len().saturating_sub((!self.head.is_ended).into()));
        segments.retain(|segment| segment.parts.start >= self.start);
        segments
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
/// those that were missed, the answers of viewers have to end. A super-node takes all, for its followers.
pub(super) fn starts(known: Option<&Window>, head: &Head, is_from_sender: bool) -> Vec<u32> {
    let mut sum = 0;
    let too_old = head.parts_from(0).rfind(|(_, part)| {
        sum += u64::from(part.shard.len);
        sum > MAX_LEN
    });
    let oldest = too_old.map_or(head.first, |(number, _)| number + 1);
    let known =
        known.filter(|known| known.head.stream == head.stream && known.head.end() >= head.first);
    let continued = known.map(|known| known.start).or(is_from_sender.then_some(0));
    let fresh = [FIRST_MILLIS, 0].map(|millis| key_before(head, millis).unwrap_or(0));
    let mut starts: Vec<_> =
        continued.into_iter().chain(fresh).map(|start| start.max(oldest)).collect();
    starts.dedup();
    starts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::live::{PartEntry, VERSION, entry_of};

    /// The parts 10 to 21 of 600 ms and `len` bytes, of which each third is a key part.
    fn window(start: u32, len: u32) -> Window {
        let beginning = entry_of(b"moov");
        let shard = crate::content::manifest::ShardEntry { len, ..beginning };
        let parts = (10..22)
            .map(|number| PartEntry { shard, millis: 600, is_key: number % 3 == 0 })
            .collect();
        let (channel, is_ended, film) = ([0; 32], false, None);
        let head = Head {
            version: VERSION,
            channel,
            stream: 1,
            time: 1,
            is_ended,
            beginning,
            first: 10,
            groups: 4,
            parts,
            film,
        };
        Window {
            head,
            signed: Bytes::new(),
            start,
            depth: 1,
            delay: Duration::ZERO,
            _blobs: Vec::new(),
        }
    }

    #[test]
    fn follower_continues_or_begins_at_a_key() {
        let known = window(12, 1);
        let later = |stream, first| Head { stream, first, ..known.head.clone() };
        assert_eq!(starts(None, &known.head, false), [18, 21]);
        assert_eq!(starts(None, &known.head, true), [10, 18, 21]);
        assert_eq!(starts(Some(&known), &later(1, 11), false), [12, 19, 22]);
        assert_eq!(starts(Some(&known), &later(1, 22), false), [22, 30, 33]);
        assert_eq!(starts(Some(&known), &later(1, 23), false), [31, 34]);
        assert_eq!(starts(Some(&known), &later(2, 10), false), [18, 21]);
        assert_eq!(starts(None, &window(0, 16 << 20).head, true), [19, 21]);
    }

    #[test]
    fn segments_are_whole_groups_that_are_held() {
        let mut window = window(13, 1);
        let segment = |sequence, parts, millis| Segment { sequence, parts, millis };
        assert_eq!(window.segments(), [segment(5, 15..18, 1800), segment(6, 18..21, 1800)]);
        window.head.is_ended = true;
        assert_eq!(
            (window.segments().pop(), window.newest_key()),
            (Some(segment(7, 21..22, 600)), Some(21))
        );
    }
}
