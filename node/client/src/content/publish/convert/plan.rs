//! Decides what a conversion makes of a file: which tracks stay, which are copied, and which qualities are
//! added. No I/O.

use nsn_live::qualities::USUAL_QUALITIES;
use nsn_media::language::split_purpose;

use super::ffprobe::{Media, Size, Stream};

/// Codecs of subtitles, by the names of ffmpeg.
const TEXTS: [&str; 6] = ["ass", "mov_text", "ssa", "subrip", "text", "webvtt"];
const BITMAPS: [&str; 4] = ["dvb_subtitle", "dvd_subtitle", "hdmv_pgs_subtitle", "xsub"];

/// Maximum number of subtitle tracks. Players offer no more.
const MAX_SUBTITLES: usize = 64;

/// Seconds between the keyframes of copied video: the least on average, and the most. Lower qualities get the
/// same keyframes, and players change the quality only there. x264 takes up to 10.4 s for cinema films.
const MIN_GROUP: f64 = 0.45;
const MAX_GROUP: f64 = 10.5;

/// Seconds that a copied track may hide at its beginning, and by which it may start late.
const MAX_START: f64 = 0.25;

/// Seconds by which video with B-frames may start late. In a file, Chromium shows it up to that much too early.
const MAX_REORDERED_START: f64 = 0.075;

/// Seconds by which sound may end before the pictures.
const MAX_EARLY_END: f64 = 2.0;

/// Seconds by which sound may differ from its times. Less is jitter, and correcting that would be audible.
pub(super) const MAX_DRIFT: f64 = 0.04;

/// At equal quality, the bit rate grows with this power of a picture's side.
const RATE_EXPONENT: f64 = 1.5;

/// The lowest limit for the rate of a quality, in kbit/s. Less would blur the keyframes of slides.
const MIN_RATE: f64 = 100.0;

/// What is made of a file.
#[derive(Debug, Default)]
pub(super) struct Plan<'a> {
    pub(super) video: Option<Video<'a>>,
    pub(super) sounds: Vec<Sound<'a>>,
    pub(super) subtitles: Vec<Subtitles>,
    /// Lines for the publisher, one for each track that is left out.
    pub(super) advice: Vec<String>,
}

#[derive(Debug)]
pub(super) struct Video<'a> {
    pub(super) stream: &'a Stream,
    pub(super) is_copied: bool,
    /// Whether its first picture is repeated from the beginning of the file on.
    pub(super) is_late: bool,
    /// The lower qualities, the best first.
    pub(super) qualities: Vec<Quality>,
}

#[derive(Debug)]
pub(super) struct Quality {
    /// Pixels of the shorter side.
    pub(super) side: u32,
    /// In kbit/s.
    pub(super) max_rate: f64,
}

#[derive(Debug)]
pub(super) struct Sound<'a> {
    pub(super) stream: &'a Stream,
    pub(super) is_copied: bool,
    /// Whether it plays well enough that a film which may be paid for is not converted again.
    pub(super) is_tolerable: bool,
    /// Whether silence is added before it.
    pub(super) is_late: bool,
    /// The second of the result up to which silence is added after it.
    pub(super) padded_end: Option<f64>,
}

#[derive(Debug)]
pub(super) struct Subtitles {
    pub(super) index: u32,
    /// Unique in the film, such as `de` or `de-2-forced`.
    pub(super) tag: String,
}

/// Why a file cannot be converted.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("ffmpeg finds neither pictures nor sound in it")]
    Empty,
    #[error("ffmpeg cannot convert it: it has no decoder for its {0} sound")]
    Silent(String),
}

/// Plans the conversion of a scanned file. What all browsers play well is copied, not encoded again.
pub(super) fn plan(source: &Media, with_qualities: bool) -> Result<Plan<'_>, Refusal> {
    let mut plan = Plan {
        video: source.video().map(|stream| Video::new(stream, source, with_qualities)),
        sounds: source.sounds().map(|stream| Sound::new(stream, source)).collect(),
        ..Plan::default()
    };

    for sound in source.of_type("audio").filter(|sound| !sound.is_decodable_sound()) {
        let codec = sound.codec();
        if plan.sounds.is_empty() {
            return Err(Refusal::Silent(codec.into()));
        }
        plan.advice
            .push(format!("its {codec} sound track is left out, since ffmpeg cannot decode it"));
    }
    if plan.video.is_none() && plan.sounds.is_empty() {
        return Err(Refusal::Empty);
    }

    if source.video().is_some_and(Stream::is_hdr) {
        plan.advice.push("its HDR colours become ordinary ones, which all screens show".into());
    }
    for number in 2..=source.of_type("video").count() {
        plan.advice.push(format!("its video track {number} is left out"));
    }
    source.of_type("subtitle").for_each(|stream| plan.add_subtitles(stream));
    if !source.chapters.is_empty() {
        plan.advice.push(nsn_media::Loss::Chapters.to_string());
    }
    Ok(plan)
}

impl Plan<'_> {
    fn add_subtitles(&mut self, stream: &Stream) {
        let language = stream.language();
        let codec = stream.codec_name.as_str();

        let reason = if BITMAPS.contains(&codec) {
            "are pictures"
        } else if !TEXTS.contains(&codec) {
            "have a format that cannot be converted"
        } else if self.subtitles.len() >= MAX_SUBTITLES {
            "exceed the number that players offer"
        } else {
            let tag = self.unused_tag(&language);
            self.subtitles.push(Subtitles { index: stream.index, tag });
            return;
        };
        self.advice.push(format!("its subtitles in {language:?} {reason}, and are left out"));
    }

    fn unused_tag(&self, wanted: &str) -> String {
        let (language, purpose) = wanted.split_at(split_purpose(wanted).0.len());
        let is_unused =
            |tag: &String| !self.subtitles.iter().any(|it| it.tag.eq_ignore_ascii_case(tag));

        let numbered = (2..=MAX_SUBTITLES).map(|number| format!("{language}-{number}{purpose}"));
        [wanted.to_owned()].into_iter().chain(numbered).find(is_unused).unwrap_or_default()
    }
}

impl<'a> Video<'a> {
    fn new(stream: &'a Stream, source: &Media, with_qualities: bool) -> Self {
        let timeline = &stream.timeline;
        let later_keyframes = f64::from(timeline.keyframes.saturating_sub(1));
        let start = timeline.start.map_or(0.0, |start| start - source.start());
        let is_copied = stream.is_common_video()
            && start <= if stream.has_b_frames > 0 { MAX_REORDERED_START } else { MAX_START }
            && !source.loses_first_picture
            && !timeline.lacks_times
            && timeline.hidden <= MAX_START
            && timeline.longest_group <= MAX_GROUP
            && later_keyframes * MIN_GROUP <= timeline.seconds();

        let Size { width, height } = stream.upright_size();
        let own_side = width.min(height);
        // Encoded video gets the same rate factor in all sizes, so the smaller ones need no further limit.
        let own_rate = match is_copied {
            true => timeline.bytes * 8.0 / 1000.0 / timeline.seconds(),
            false => f64::INFINITY,
        };
        let quality = |(side, usual_rate): (u32, u32)| {
            let share = (f64::from(side) / f64::from(own_side)).powf(RATE_EXPONENT);
            Quality { side, max_rate: (own_rate * share).min(usual_rate.into()).max(MIN_RATE) }
        };

        let lower = USUAL_QUALITIES
            .into_iter()
            .filter(|(side, _)| with_qualities && side * 5 / 4 <= own_side);
        let is_late = !is_copied && start > MAX_REORDERED_START;
        Self { stream, is_copied, is_late, qualities: lower.map(quality).collect() }
    }
}

impl<'a> Sound<'a> {
    fn new(stream: &'a Stream, source: &Media) -> Self {
        let timeline = &stream.timeline;
        let pictures = source.video().map(|video| &video.timeline);
        let starts = timeline.start.zip(pictures.and_then(|it| it.start));
        let delay = starts.map_or(0.0, |(sound, pictures)| sound - pictures);
        // Firefox can drop the time before the first frame, and then plays all of it early.
        let is_late = delay > MAX_DRIFT;

        // ffmpeg closes the jumps of a broadcast, so the end of its result is not known.
        let pictures = pictures.filter(|it| !(source.is_broadcast() && it.has_clock_jump));
        let longer = pictures.filter(|it| it.end > timeline.end + MAX_EARLY_END);
        let padded_end = longer.map(|it| it.end - source.start());

        let is_tolerable = stream.is_common_audio()
            && delay <= MAX_START
            && padded_end.is_none()
            && timeline.hidden <= MAX_START
            && timeline.drift <= MAX_DRIFT;
        Self { stream, is_copied: is_tolerable && !is_late, is_tolerable, is_late, padded_end }
    }
}

#[cfg(test)]
mod tests;
