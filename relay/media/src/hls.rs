//! HLS playlists (RFC 8216) of a film file. Segments are byte ranges of the file, and all addresses are
//! names of its parts, so the film plays from any relay.

use crate::{
    language::{self, Purpose},
    mp4::fragment::{Fragment, Rendition},
    table::WHOLE,
};
use std::{cmp::max, ops::Range, time::Duration};

/// Minimum delay for which a playlist names the start; shorter ones are a few pictures.
const MIN_SKIPPED: Duration = Duration::from_millis(250);

/// The attribute of subtitles for the deaf and hard of hearing.
const CAPTIONS: &str = "CHARACTERISTICS=\"public.accessibility.transcribes-spoken-dialog,\
                        public.accessibility.describes-music-and-sound\",";

/// The playlist that players open. They begin with the first quality and the first sound track.
/// `subtitles` are languages with the names of their playlists. What is before `delay` was cut off, but
/// decoders need it.
pub(crate) fn of_film(
    qualities: &[&Rendition<'_>],
    sounds: &[&Rendition<'_>],
    subtitles: &[(&str, String)],
    poster: Option<&str>,
    delay: Duration,
) -> String {
    let mut text = "#EXTM3U\n#EXT-X-VERSION:6\n#EXT-X-INDEPENDENT-SEGMENTS\n".to_owned();
    if delay >= MIN_SKIPPED {
        text += &format!("#EXT-X-START:TIME-OFFSET={:.3},PRECISE=YES\n", delay.as_secs_f64());
    }
    if let Some(poster) = poster {
        // RFC 8216 has no tag for it; this name is that of Apple's players and of Shaka Player.
        text +=
            &format!("#EXT-X-SESSION-DATA:DATA-ID=\"com.apple.hls.poster\",VALUE=\"{poster}\"\n");
    }
    let media = |kind: &str, label: &str, tag: &str, default: &str, address: &str| {
        let (tag, purpose) = match language::split_purpose(tag) {
            (tag, Some(Purpose::Captions)) => (tag, CAPTIONS),
            (tag, Some(Purpose::Forced)) => (tag, "FORCED=YES,"),
            (tag, None) => (tag, ""),
        };
        format!(
            "#EXT-X-MEDIA:TYPE={kind},GROUP-ID=\"{kind}\",NAME=\"{}\",LANGUAGE=\"{tag}\",\
             DEFAULT={default},AUTOSELECT=YES,{purpose}URI=\"{address}\"\n",
            language::name(label)
        )
    };
    for (sound, default) in sounds.iter().zip(["YES"].into_iter().chain(std::iter::repeat("NO"))) {
        text += &media("AUDIO", &sound.label, &sound.language, default, &sound.name("m3u8"));
    }
    for (tag, address) in subtitles {
        text += &media("SUBTITLES", tag, tag, "NO", address);
    }
    let sound = sounds.iter().map(|sound| sound.bit_rates()).max().unwrap_or_default();
    for quality in qualities {
        let (peak, average) = quality.bit_rates();
        let (peak, average) = (peak + sound.0, average + sound.1);
        text += &format!("#EXT-X-STREAM-INF:BANDWIDTH={peak},AVERAGE-BANDWIDTH={average}");
        let codecs = [quality].into_iter().chain(sounds);
        let codecs = codecs.map(|it| it.stream.track.codec.parameter.as_deref());
        if let Some(mut codecs) = codecs.collect::<Option<Vec<_>>>() {
            codecs.dedup();
            text += &format!(",CODECS=\"{}\"", codecs.join(","));
        }
        if quality.stream.is_video() {
            let (width, height) = quality.stream.track.size;
            let pictures = quality.stream.samples.len() as u128;
            let rate = pictures * 1_000_000_000 / max(quality.duration().as_micros(), 1);
            let (whole, fraction) = (rate / 1000, rate % 1000);
            text += &format!(",RESOLUTION={width}x{height},FRAME-RATE={whole}.{fraction:03}");
        }
        text += if sounds.is_empty() { "" } else { ",AUDIO=\"AUDIO\"" };
        text += if subtitles.is_empty() { "" } else { ",SUBTITLES=\"SUBTITLES\"" };
        text += &format!(",CLOSED-CAPTIONS=NONE\n{}\n", quality.name("m3u8"));
    }
    text
}

impl Rendition<'_> {
    /// Its playlist. `index` is the position of its `moov`. `target` is the longest
    /// [`Self::target_duration`] in the film: players expect the same in all playlists.
    pub(crate) fn playlist(&self, index: &Range<u64>, target: u64) -> String {
        // Each range has an address of its own, since ffmpeg 9 joins those of one address and stops after
        // the first.
        let (start, len) = (index.start, index.end - index.start);
        let mut text = format!("#EXT-X-MAP:URI=\"{WHOLE}?{start}\",BYTERANGE=\"{len}@{start}\"\n");
        for Fragment { bytes, duration, .. } in &self.fragments {
            let (seconds, start, len) =
                (duration.as_secs_f64(), bytes.start, bytes.end - bytes.start);
            text += &format!(
                "#EXTINF:{seconds:.6},\n#EXT-X-BYTERANGE:{len}@{start}\n{WHOLE}?{start}\n"
            );
        }
        media_playlist(target, &text)
    }

    /// The duration of the longest fragment in seconds, rounded.
    pub(crate) fn target_duration(&self) -> u64 {
        self.fragments.iter().map(|fragment| rounded(fragment.duration)).max().unwrap_or(1)
    }

    pub(crate) fn duration(&self) -> Duration {
        self.fragments.iter().map(|fragment| fragment.duration).sum()
    }

    /// Highest and average bit rate. Fragments that are much shorter than the longest do not count for
    /// the first, since players load several of them at once.
    fn bit_rates(&self) -> (u128, u128) {
        let rate = |bytes: u64, duration: Duration| {
            u128::from(bytes) * 8_000_000 / max(duration.as_micros(), 1)
        };
        let len = |fragment: &Fragment<'_>| fragment.bytes.end - fragment.bytes.start;
        let average = rate(self.fragments.iter().map(len).sum(), self.duration());
        let shortest = Duration::from_secs(self.target_duration()) / 2;
        let long = self.fragments.iter().filter(|fragment| fragment.duration >= shortest);
        let peak = long.map(|fragment| rate(len(fragment), fragment.duration)).max();
        (max(peak.unwrap_or(average), average), average)
    }
}

/// The playlist of a WebVTT file at an address, for a film of this duration.
pub(crate) fn of_subtitles(address: &str, film: Duration) -> String {
    let seconds = film.as_secs_f64();
    media_playlist(rounded(film), &format!("#EXTINF:{seconds:.6},\n{address}\n"))
}

fn media_playlist(target: u64, segments: &str) -> String {
    format!(
        "#EXTM3U\n#EXT-X-VERSION:6\n#EXT-X-TARGETDURATION:{target}\n#EXT-X-PLAYLIST-TYPE:VOD\n\
         {segments}#EXT-X-ENDLIST\n"
    )
}

/// Seconds, at least 1.
fn rounded(duration: Duration) -> u64 {
    max((duration + Duration::from_millis(500)).as_secs(), 1)
}
