//! The text of a stream's media playlist.

use super::{PART_TARGET, Playlist, Segment, TARGET};
use chrono::{DateTime, SecondsFormat};
use std::fmt::Write as _;

/// Milliseconds before the end at which low-latency players play: the least that Apple allows.
const PART_HOLD_BACK: u32 = 3 * PART_TARGET as u32;

/// Milliseconds before the end within which segments list their parts (RFC 8216bis, 6.2.2).
const PARTS_LISTED: u32 = 3 * TARGET * 1000;

impl Playlist {
    /// The media playlist.
    pub fn media(&self) -> String {
        let mut text = self.header();

        let first_with_parts = self.first_with_parts();
        for segment in self.segments() {
            let has_parts = first_with_parts.is_some_and(|first| segment.sequence >= first);
            let is_complete = segment.sequence < self.open.sequence;
            if has_parts || is_complete {
                let _ = writeln!(text, "#EXT-X-PROGRAM-DATE-TIME:{}", date(segment.unix_ms));
            }
            if has_parts {
                write_parts(&mut text, segment);
            }
            if is_complete {
                let _ = writeln!(text, "#EXTINF:{},", seconds(segment.millis()));
                let _ = writeln!(text, "{}-{}.mp4", segment.first, segment.end() - 1);
            }
        }

        if self.is_ended {
            text += "#EXT-X-ENDLIST\n";
        } else if first_with_parts.is_some() {
            let next = self.open.end();
            let _ = writeln!(text, "#EXT-X-PRELOAD-HINT:TYPE=PART,URI=\"{next}-{next}.mp4\"");
        }
        text
    }

    /// The line with which the playlist of another quality names the newest part of this one, which is at `uri`.
    pub fn rendition_report(&self, uri: &str) -> Option<String> {
        let last = self.segments().next_back().filter(|_| self.is_low_latency)?;
        let part = last.parts.len() - 1;
        Some(format!(
            "#EXT-X-RENDITION-REPORT:URI=\"{uri}\",LAST-MSN={},LAST-PART={part}\n",
            last.sequence
        ))
    }

    fn header(&self) -> String {
        let mut text = format!("#EXTM3U\n#EXT-X-VERSION:7\n#EXT-X-TARGETDURATION:{TARGET}\n");
        if self.is_low_latency {
            let hold_back = seconds(PART_HOLD_BACK);
            let _ = writeln!(
                text,
                "#EXT-X-SERVER-CONTROL:CAN-BLOCK-RELOAD=YES,PART-HOLD-BACK={hold_back}"
            );
            let _ = writeln!(text, "#EXT-X-PART-INF:PART-TARGET={}", seconds(PART_TARGET.into()));
        }

        let sequence = self.complete.front().unwrap_or(&self.open).sequence;
        format!("{text}#EXT-X-MEDIA-SEQUENCE:{sequence}\n#EXT-X-MAP:URI=\"init.mp4\"\n")
    }

    /// Sequence number of the first segment that lists its parts. Players take listed parts as contiguous, so
    /// none is listed before an overlong one.
    fn first_with_parts(&self) -> Option<u32> {
        let mut distance = 0;
        let newest = self.segments().rev().take_while(|segment| {
            let is_near = distance < PARTS_LISTED;
            distance += segment.millis();
            is_near && !segment.parts.iter().any(|part| self.is_overlong(part))
        });
        newest.last().map(|segment| segment.sequence).filter(|_| self.is_low_latency)
    }
}

fn write_parts(text: &mut String, segment: &Segment) {
    for (part, number) in segment.parts.iter().zip(segment.first..) {
        let duration = seconds(part.millis.into());
        let independent = if part.is_key { ",INDEPENDENT=YES" } else { "" };
        let _ = writeln!(
            text,
            "#EXT-X-PART:DURATION={duration},URI=\"{number}-{number}.mp4\"{independent}"
        );
    }
}

pub(super) fn seconds(millis: u32) -> String {
    format!("{}.{:03}", millis / 1000, millis % 1000)
}

fn date(unix_ms: u64) -> String {
    let time = DateTime::from_timestamp_millis(unix_ms.cast_signed()).unwrap_or_default();
    time.to_rfc3339_opts(SecondsFormat::Millis, true)
}
