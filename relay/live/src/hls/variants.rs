//! The multivariant playlists of a stream. They name the stream, so that a player never mixes two.

use super::{Description, FULL, MAX, Playlist, Segment, TARGET, text::seconds};
use nsn_shard::live::Head;
use std::fmt::Write as _;

/// A quality in a multivariant playlist.
pub struct Variant<'a> {
    /// What precedes `/STREAM` in its address, relative to the multivariant playlist.
    pub path: String,
    /// Its media playlist.
    pub playlist: &'a Playlist,
    /// Its newest head.
    pub head: &'a Head,
    /// Its tracks.
    pub tracks: Description,
}

/// The playlist for players that stay near the newest part.
pub fn multivariant(variants: &[Variant<'_>]) -> String {
    let mut text = "#EXTM3U\n".to_owned();
    let Some(Variant { playlist, head, .. }) = variants.first() else { return text };

    // Without this tag, video.js loads a key part again and again when its buffer is empty.
    let has_parts = playlist.offers_parts(head);
    if has_parts {
        text += "#EXT-X-INDEPENDENT-SEGMENTS\n";
    }

    // Without parts, players begin three target durations before the end, which short segments do not need.
    let longest = playlist.complete.iter().map(Segment::millis).max().unwrap_or(MAX);
    if longest < FULL && !has_parts {
        let _ = writeln!(text, "#EXT-X-START:TIME-OFFSET=-{}", seconds(longest + TARGET * 1000));
    }

    let name =
        if playlist.is_low_latency && !has_parts { "live.m3u8?parts=0" } else { "live.m3u8" };
    variants.iter().for_each(|variant| variant.write(&mut text, name));
    text
}

/// The playlist for players that show the stream from its start.
pub fn rewind_multivariant(variants: &[Variant<'_>]) -> String {
    let mut text = "#EXTM3U\n".to_owned();
    variants.iter().for_each(|variant| variant.write(&mut text, "rewind.m3u8"));
    text
}

impl Variant<'_> {
    /// Appends its tag, and the address of its media playlist with this name.
    fn write(&self, text: &mut String, name: &str) {
        // Later segments may have a quarter more.
        let average = self.head.rate() * 8;
        let peak = self.playlist.peak_rate.max(average) * 5 / 4;
        let _ = write!(text, "#EXT-X-STREAM-INF:BANDWIDTH={peak},AVERAGE-BANDWIDTH={average}");

        if let Some(codecs) = &self.tracks.codecs {
            let _ = write!(text, ",CODECS=\"{codecs}\"");
        }
        if let Some((width, height)) = self.tracks.size {
            let _ = write!(text, ",RESOLUTION={width}x{height}");
        }
        if let Some(rate) = self.tracks.frame_rate {
            let _ = write!(text, ",FRAME-RATE={rate}.000");
        }
        let _ = writeln!(text, "\n{}/{}/{name}", self.path, self.head.stream);
    }
}
