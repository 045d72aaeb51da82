//! The text of a stream's playlists.

use super::{FULL, MAX, PART_TARGET, Playlist, Segment, TARGET};
use chrono::{DateTime, SecondsFormat};
use nsn_media::segmenter::Description;
use nsn_shard::live::Head;
use std::fmt::Write as _;

/// Milliseconds before the end at which low-latency players play: the least that Apple allows.
const PART_HOLD_BACK: u32 = 3 * PART_TARGET as u32;

/// Milliseconds before the end within which segments list their parts (RFC 8216bis, 6.2.2).
const PARTS_LISTED: u32 = 3 * TARGET * 1000;

impl Playlist {
    /// The multivariant playlist. It names the stream, so that a player never mixes two.
    pub fn multivariant(&self, address: &str, head: &Head, tracks: &Description) -> String {
        let mut text = "#EXTM3U\n".to_owned();

        // Without this tag, video.js loads a key part again and again when its buffer is empty.
        let has_parts = self.offers_parts(head);
        if has_parts {
            text += "#EXT-X-INDEPENDENT-SEGMENTS\n";
        }

        // Without parts, players begin three target durations before the end, which short segments do not need.
        let longest = self.complete.iter().map(Segment::millis).max().unwrap_or(MAX);
        if longest < FULL && !has_parts {
            let _ =
                writeln!(text, "#EXT-X-START:TIME-OFFSET=-{}", seconds(longest + TARGET * 1000));
        }

        // Later segments may have a quarter more.
        let average = head.rate() * 8;
        let peak = self.peak_rate.max(average) * 5 / 4;
        let _ = write!(text, "#EXT-X-STREAM-INF:BANDWIDTH={peak},AVERAGE-BANDWIDTH={average}");
        if let Some(codecs) = &tracks.codecs {
            let _ = write!(text, ",CODECS=\"{codecs}\"");
        }
        if let Some((width, height)) = tracks.size {
            let _ = write!(text, ",RESOLUTION={width}x{height}");
        }
        if let Some(rate) = tracks.frame_rate {
            let _ = write!(text, ",FRAME-RATE={rate}.000");
        }

        let query = if self.is_low_latency && !has_parts { "?parts=0" } else { "" };
        format!("{text}\n{address}/{}/live.m3u8{query}\n", head.stream)
    }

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

fn seconds(millis: u32) -> String {
    format!("{}.{:03}", millis / 1000, millis % 1000)
}

fn date(unix_ms: u64) -> String {
    let time = DateTime::from_timestamp_millis(unix_ms.cast_signed()).unwrap_or_default();
    time.to_rfc3339_opts(SecondsFormat::Millis, true)
}
