//! The media playlist of a whole running stream. It serves all qualities, since their parts have the same numbers.

use super::text::seconds;
use crate::past::Span;
use bytes::Bytes;
use nsn_shard::live::{Head, MAX_PARTS, PartEntry};
use std::fmt::Write as _;

/// The target duration in seconds. It is longer than for live players, since each reload has the whole list.
const TARGET: u32 = 6;

/// Milliseconds from which a keyframe ends a segment, and the most that are rounded to the target.
const FULL: u32 = 3500;
const MAX: u32 = TARGET * 1000 + 499;

/// Length of the text in bytes at which it stops growing. The longest stream needs half of that.
const MAX_LEN: usize = 1024 * 1024;

/// A playlist that only grows.
pub struct RewindPlaylist {
    text: String,
    /// A copy of `text` that responses share.
    shared: Bytes,
    has_segment: bool,
    is_ended: bool,
    /// Numbers of the first part of the open segment, and of the part after it.
    first: u32,
    next: u32,
    /// Times of the media at which these two begin, in milliseconds.
    first_millis: u32,
    next_millis: u32,
    /// Whether the open segment cannot be played: parts are missing, and no keyframe has followed.
    is_gap: bool,
}

impl Default for RewindPlaylist {
    fn default() -> Self {
        let text = format!(
            "#EXTM3U\n#EXT-X-VERSION:7\n#EXT-X-TARGETDURATION:{TARGET}\n#EXT-X-PLAYLIST-TYPE:EVENT\n\
             #EXT-X-START:TIME-OFFSET=0\n#EXT-X-MEDIA-SEQUENCE:0\n#EXT-X-MAP:URI=\"init.mp4\"\n"
        );
        Self {
            text,
            shared: Bytes::new(),
            has_segment: false,
            is_ended: false,
            first: 0,
            next: 0,
            first_millis: 0,
            next_millis: 0,
            is_gap: true,
        }
    }
}

impl RewindPlaylist {
    /// The part whose span it needs before [`Self::add_head`] can take this head. The first span is always needed,
    /// since only that shows that the stream has a past.
    pub fn missing_before(&self, head: &Head) -> Option<u32> {
        Some(self.next).filter(|next| *next < head.first.max(1) && self.can_grow())
    }

    /// Adds the parts of a span. Those that are missing before it become a gap.
    pub fn add_span(&mut self, span: &Span) {
        if span.first > self.next {
            self.close();
            self.is_gap = true;
            self.next = span.first;
            self.next_millis = self.next_millis.max(span.millis);
        }
        self.add_head(&span.head);
    }

    /// Adds the new parts of a head.
    pub fn add_head(&mut self, head: &Head) {
        head.parts_from(self.next).for_each(|(_, part)| self.add(part));

        if head.is_ended && !self.is_ended {
            self.close();
            self.text += "#EXT-X-ENDLIST\n";
            self.is_ended = true;
        }
    }

    /// Its text; `None` until it has a segment.
    pub fn text(&mut self) -> Option<Bytes> {
        if self.shared.len() != self.text.len() {
            self.shared = self.text.clone().into();
        }
        self.has_segment.then(|| self.shared.clone())
    }

    fn add(&mut self, part: &PartEntry) {
        let duration = self.next_millis - self.first_millis;
        let is_full = duration.saturating_add(part.millis.into()) > MAX
            || (self.next - self.first) as usize >= MAX_PARTS;
        if is_full || (part.is_key && (self.is_gap || duration >= FULL)) {
            self.close();
        }

        self.is_gap &= !part.is_key;
        self.next += 1;
        self.next_millis = self.next_millis.saturating_add(part.millis.into());
    }

    /// Lists the open segment. A gap at the start is left out.
    fn close(&mut self) {
        let mut duration = self.next_millis - self.first_millis;
        if !self.is_gap && self.next > self.first && self.can_grow() {
            let _ = writeln!(self.text, "#EXTINF:{},", seconds(duration.min(MAX)));
            let _ = writeln!(self.text, "{}-{}.mp4", self.first, self.next - 1);
            self.has_segment = true;
        }
        while self.is_gap && self.has_segment && duration > 0 && self.can_grow() {
            let _ =
                writeln!(self.text, "#EXT-X-GAP\n#EXTINF:{},\ngap.mp4", seconds(duration.min(MAX)));
            duration = duration.saturating_sub(MAX);
        }

        self.first = self.next;
        self.first_millis = self.next_millis;
    }

    const fn can_grow(&self) -> bool {
        self.text.len() < MAX_LEN && !self.is_ended
    }
}
