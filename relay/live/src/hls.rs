//! A stream as HLS (RFC 8216bis).
//!
//! A segment begins at each keyframe, and at any part if none comes in time. So the target duration never
//! changes (6.2.1). All nodes number the segments alike as long as keyframes are at most 2 s apart.

use nsn_shard::live::{Head, PartEntry};
use std::{collections::VecDeque, fmt::Write as _, ops::Range};

/// The target duration in seconds.
const TARGET: u32 = 2;

/// Milliseconds from which a segment is complete, and the most that are rounded to the target.
const FULL: u32 = 1900;
const MAX: u32 = TARGET * 1000 + 499;

/// Milliseconds that a playlist keeps (6.2.2). VLC begins with its first segment.
const MIN_LISTED: u32 = 3 * TARGET * 1000;

#[derive(Clone, Debug)]
struct Segment {
    sequence: u32,
    /// Numbers of its parts.
    parts: Range<u32>,
    millis: u32,
    len: u64,
    is_key: bool,
}

impl Segment {
    const fn empty(sequence: u32, first_part: u32) -> Self {
        Self { sequence, parts: first_part..first_part, millis: 0, len: 0, is_key: false }
    }
}

/// The segments of the parts that a node holds.
#[derive(Clone, Debug)]
pub struct Playlist {
    complete: VecDeque<Segment>,
    open: Segment,
    is_ended: bool,
    /// The highest bit rate of a segment so far.
    peak_rate: u64,
}

impl Playlist {
    /// The playlist of a head whose parts are held from the number `start` on. `earlier` is of the same stream.
    pub(crate) fn new(earlier: Option<&Self>, head: &Head, start: u32) -> Self {
        let keys_before =
            head.parts_from(0).filter(|(number, part)| *number < start && part.is_key);
        let gop = keys_before.fold(head.gops, |count, _| count + 1);
        let mut playlist = match earlier {
            Some(earlier) if earlier.open.parts.start >= start => earlier.clone(),
            // After missed parts, no number is used again.
            _ => {
                let sequence = earlier.map_or(gop, |earlier| gop.max(earlier.open.sequence + 1));
                let open = Segment::empty(sequence, start);
                Self { complete: VecDeque::new(), open, is_ended: false, peak_rate: 0 }
            }
        };

        for (_, part) in head.parts_from(playlist.open.parts.end) {
            playlist.add(part);
        }
        playlist.is_ended = head.is_ended;
        if head.is_ended {
            playlist.close();
        }

        playlist.trim(start);
        playlist
    }

    fn add(&mut self, part: &PartEntry) {
        if part.is_key || self.open.millis + u32::from(part.millis) > MAX {
            self.close();
        }

        self.open.is_key |= part.is_key;
        self.open.parts.end += 1;
        // A part is longer only if a video without audio pauses.
        self.open.millis = MAX.min(self.open.millis + u32::from(part.millis));
        self.open.len += u64::from(part.shard.len);
        if self.open.millis >= FULL {
            self.close();
        }
    }

    fn close(&mut self) {
        if self.open.parts.is_empty() {
            return;
        }

        let next = Segment::empty(self.open.sequence + 1, self.open.parts.end);
        self.complete.push_back(std::mem::replace(&mut self.open, next));

        // Rates count over half a target duration at least (4.1).
        let mut millis = 0;
        let mut len = 0;
        for segment in self.complete.iter().rev() {
            millis += u64::from(segment.millis);
            len += segment.len;
            if millis >= u64::from(TARGET) * 500 {
                self.peak_rate = self.peak_rate.max((len * 8000).div_ceil(millis));
            }
        }
    }

    /// Removes the segments that are not held, and those before the newest keyframe that leaves enough.
    fn trim(&mut self, start: u32) {
        self.complete.retain(|segment| segment.parts.start >= start);
        let mut listed = 0;
        let first = self.complete.iter().rposition(|segment| {
            listed += segment.millis;
            segment.is_key && listed >= MIN_LISTED
        });
        self.complete.drain(..first.unwrap_or(0));
    }

    /// Whether it has no segment yet.
    pub fn is_empty(&self) -> bool {
        self.complete.is_empty()
    }

    /// The multivariant playlist. It names the stream, so that a player never mixes two.
    pub fn multivariant(&self, address: &str, head: &Head, codecs: Option<&str>) -> String {
        let mut text = "#EXTM3U\n".to_owned();

        // Players begin three target durations before the end, which short segments do not need.
        let longest = self.complete.iter().map(|segment| segment.millis).max().unwrap_or(MAX);
        if longest < FULL {
            let seconds = f64::from(longest + TARGET * 1000) / 1000.0;
            let _ = writeln!(text, "#EXT-X-START:TIME-OFFSET=-{seconds:.3}");
        }

        // Later segments may have a quarter more.
        let average = head.rate() * 8;
        let peak = self.peak_rate.max(average) * 5 / 4;
        let _ = write!(text, "#EXT-X-STREAM-INF:BANDWIDTH={peak},AVERAGE-BANDWIDTH={average}");
        if let Some(codecs) = codecs {
            let _ = write!(text, ",CODECS=\"{codecs}\"");
        }
        format!("{text}\n{address}/{}/live.m3u8\n", head.stream)
    }

    /// The media playlist.
    pub fn media(&self) -> String {
        let sequence = self.complete.front().unwrap_or(&self.open).sequence;
        let mut text = format!(
            "#EXTM3U\n#EXT-X-VERSION:7\n#EXT-X-TARGETDURATION:{TARGET}\n\
             #EXT-X-MEDIA-SEQUENCE:{sequence}\n#EXT-X-MAP:URI=\"init.mp4\"\n"
        );
        for Segment { parts, millis, .. } in &self.complete {
            let seconds = f64::from(*millis) / 1000.0;
            let _ = writeln!(text, "#EXTINF:{seconds:.3},\n{}-{}.mp4", parts.start, parts.end - 1);
        }
        text + if self.is_ended { "#EXT-X-ENDLIST\n" } else { "" }
    }
}
