//! A stream as HLS (RFC 8216bis). `docs/reference/hls.md` compares it with Apple's rules.
//!
//! A segment begins at each keyframe, and at any part if none comes in time. So the target duration never
//! changes (6.2.1). All nodes number the segments alike as long as keyframes are at most 2 s apart.
//!
//! A stream whose sender promises short parts has low latency: its playlist lists the parts too. The playlist
//! keeps the rules for parts even if the sender breaks the promise, since Apple's players would give up.

mod reload;
mod rewind;
mod text;
mod variants;

pub use nsn_media::segmenter::Description;
pub use reload::{Directives, RELOAD_TIMEOUT, ReloadError};
pub use rewind::RewindPlaylist;
pub use variants::{Variant, multivariant, rewind_multivariant};

use crate::show::Show;
use nsn_media::segmenter::{MIN_PART, PART_TARGET};
use nsn_shard::live::{Head, PartEntry};
use std::collections::VecDeque;

/// The target duration in seconds.
const TARGET: u32 = 2;

/// Milliseconds from which a segment is complete, and the most that are rounded to the target.
const FULL: u32 = 1900;
const MAX: u32 = TARGET * 1000 + 499;

/// Milliseconds that a playlist keeps (6.2.2).
const MIN_LISTED: u32 = 3 * TARGET * 1000;

/// Number of segments that a playlist keeps, as Apple demands.
const MIN_SEGMENTS: usize = 6;

#[derive(Clone, Debug)]
struct Segment {
    sequence: u32,
    /// When it begins by the sender's clock, in milliseconds since 1970.
    unix_ms: u64,
    /// Number of its first part.
    first: u32,
    parts: Vec<PartEntry>,
}

impl Segment {
    /// An empty segment that begins at the part `first` of a head.
    fn within(head: &Head, first: u32) -> Self {
        let keys_before =
            head.parts_from(0).filter(|(number, part)| *number < first && part.is_key);
        let sequence = keys_before.fold(head.gops, |count, _| count + 1);
        let age = head.parts_from(first).map(|(_, part)| u64::from(part.millis)).sum();
        Self { sequence, unix_ms: head.time.saturating_sub(age), first, parts: Vec::new() }
    }

    /// The empty segment that follows it.
    fn successor(&self) -> Self {
        let unix_ms = self.unix_ms + u64::from(self.exact_millis());
        Self { sequence: self.sequence + 1, unix_ms, first: self.end(), parts: Vec::new() }
    }

    /// Number of the part after its last one.
    fn end(&self) -> u32 {
        self.first + u32::try_from(self.parts.len()).unwrap_or(0)
    }

    fn exact_millis(&self) -> u32 {
        self.parts.iter().map(|part| u32::from(part.millis)).sum()
    }

    /// Its duration in a playlist. It lasts longer only if a video without audio pauses.
    fn millis(&self) -> u32 {
        self.exact_millis().min(MAX)
    }

    fn len(&self) -> u64 {
        self.parts.iter().map(|part| u64::from(part.shard.len)).sum()
    }

    fn is_key(&self) -> bool {
        self.parts.first().is_some_and(|part| part.is_key)
    }
}

/// The segments of the parts that a node holds.
#[derive(Clone, Debug)]
pub struct Playlist {
    complete: VecDeque<Segment>,
    open: Segment,
    is_ended: bool,
    /// Whether it has the tags for parts. That never changes within a stream.
    is_low_latency: bool,
    /// Number of the latest part that has begun a segment without a keyframe.
    last_dependent: Option<u32>,
    /// The highest bit rate of a segment so far.
    peak_rate: u64,
}

impl Playlist {
    /// The playlist of a head whose parts are held from the number `start` on. `earlier` is of the same stream.
    pub fn new(earlier: Option<&Self>, head: &Head, start: u32, show: &Show) -> Self {
        let mut open = Segment::within(head, start);
        let mut playlist = match earlier {
            None => Self::empty(open, show.part_target == Some(PART_TARGET)),
            Some(earlier) if earlier.open.first >= start => earlier.clone(),
            // After missed parts, no number or date is used again.
            Some(earlier) => {
                let unused = earlier.open.successor();
                open.sequence = open.sequence.max(unused.sequence);
                open.unix_ms = open.unix_ms.max(unused.unix_ms);
                Self::empty(open, earlier.is_low_latency)
            }
        };

        for (_, part) in head.parts_from(playlist.open.end()) {
            playlist.add(part);
        }
        playlist.is_ended = head.is_ended;
        if head.is_ended {
            playlist.close();
        }

        playlist.complete.retain(|segment| segment.first >= start);
        playlist.trim(MIN_SEGMENTS);
        playlist
    }

    /// The playlist of a further quality, whose parts are held from the number `start` on. It has the segments of
    /// this one, since players change the quality by their numbers and dates.
    pub fn for_quality(&self, head: &Head, start: u32, show: &Show) -> Self {
        let mut playlist = self.clone();
        playlist.peak_rate = Self::new(None, head, start, show).peak_rate;

        while playlist.open.first > head.end()
            && let Some(incomplete) = playlist.complete.pop_back()
        {
            playlist.open = incomplete;
        }
        playlist.open.parts.truncate(head.end().saturating_sub(playlist.open.first) as usize);

        playlist.is_ended = head.is_ended;
        if head.is_ended {
            playlist.close();
        }
        playlist.complete.retain(|segment| segment.first >= start);
        playlist
    }

    const fn empty(open: Segment, is_low_latency: bool) -> Self {
        Self {
            complete: VecDeque::new(),
            open,
            is_ended: false,
            is_low_latency,
            last_dependent: None,
            peak_rate: 0,
        }
    }

    fn add(&mut self, part: &PartEntry) {
        let is_overlong = self.is_overlong(part);
        if part.is_key || is_overlong || self.open.millis() + u32::from(part.millis) > MAX {
            self.close();
        }

        self.open.parts.push(*part);
        if !self.open.is_key() {
            self.last_dependent = Some(self.open.first);
        }

        // Only a key part or the last one of a segment may be short (4.4.4.9).
        let is_short = self.is_low_latency && !part.is_key && part.millis < MIN_PART;
        // The short last part of a GOP may still fit.
        let may_grow = self.is_low_latency && self.open.is_key();
        if is_short || is_overlong || (self.open.millis() >= FULL && !may_grow) {
            self.close();
        }
    }

    /// Whether a part breaks the sender's promise. It is then listed only as a segment of its own.
    const fn is_overlong(&self, part: &PartEntry) -> bool {
        self.is_low_latency && part.millis > PART_TARGET
    }

    fn close(&mut self) {
        if self.open.parts.is_empty() {
            return;
        }

        let next = self.open.successor();
        self.complete.push_back(std::mem::replace(&mut self.open, next));

        // Rates count over half a target duration at least (4.1).
        let mut millis = 0;
        let mut len = 0;
        for segment in self.complete.iter().rev() {
            millis += u64::from(segment.millis());
            len += segment.len();
            if millis >= u64::from(TARGET) * 500 {
                self.peak_rate = self.peak_rate.max((len * 8000).div_ceil(millis));
            }
        }
    }

    /// Removes the segments before the newest keyframe that leaves [`MIN_LISTED`] and this many segments.
    fn trim(&mut self, min_segments: usize) {
        let mut millis = 0;
        let mut count = 0;
        let first = self.complete.iter().rposition(|segment| {
            millis += segment.millis();
            count += 1;
            segment.is_key() && millis >= MIN_LISTED && count >= min_segments
        });
        self.complete.drain(..first.unwrap_or(0));
    }

    /// The same with no more segments than the RFC demands, for players that begin at the first one.
    pub fn shortened(&self) -> Self {
        let mut playlist = self.clone();
        playlist.trim(0);
        playlist
    }

    /// The same without the tags for low latency.
    pub fn without_parts(&self) -> Self {
        Self { is_low_latency: false, ..self.clone() }
    }

    /// Whether it is long enough to show if new players should get parts.
    pub fn can_choose_variant(&self) -> bool {
        !self.is_low_latency || self.last_dependent.is_some() || self.segments().count() > 1
    }

    /// Whether new players get parts: only if the segments of this head begin with keyframes. video.js gives up
    /// after ten parts without a picture.
    fn offers_parts(&self, head: &Head) -> bool {
        self.is_low_latency && self.last_dependent.is_none_or(|number| number < head.first)
    }

    /// Whether it has no complete segment yet.
    pub fn is_empty(&self) -> bool {
        self.complete.is_empty()
    }

    /// The complete segments, and the open one if it has a part.
    fn segments(&self) -> impl DoubleEndedIterator<Item = &Segment> {
        self.complete.iter().chain([&self.open]).filter(|segment| !segment.parts.is_empty())
    }
}
