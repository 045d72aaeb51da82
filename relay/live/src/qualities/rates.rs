//! The bit rates of further qualities. They follow the measured rate of the source, so that a lower quality is much
//! smaller even if the source is small. Rates are in bits per second unless they say otherwise.

use crate::show::Quality;
use nsn_media::segmenter::{Contents, Part};
use std::{collections::VecDeque, ops::RangeInclusive};

/// The usual qualities of films and streams: pixels of the shorter side, and the highest rate in kbit/s.
pub const USUAL_QUALITIES: [(u32, u32); 3] = [(1080, 6000), (720, 3000), (360, 800)];

/// Number of parts that are measured: about 17 s.
const WINDOW: usize = 32;

/// Number of parts from one keyframe to the next that is assumed at the start: 2 s.
const USUAL_GOP_PARTS: u64 = 4;

/// Milliseconds that one frame counts at most, so that a still screen lowers no rate.
const MAX_FRAME_TIME: u32 = 200;

/// Highest frame rate that the encoder is told.
const MAX_FRAME_RATE: u64 = 120;

/// Lowest rate of a video.
const MIN_RATE: u64 = 24_000;

/// Percent of the whole stream for the lowest video quality with its sound, so that half the rate is enough for it.
const LOWEST_PERCENT: u64 = 35;

/// Percent of the source's video that this leaves it, however large the sound is.
const MIN_LOWEST_PERCENT: u64 = 10;

/// Percent of the due bits for each picture within which an encoder keeps its settings.
const TOLERATED_PERCENT: RangeInclusive<u64> = 66..=125;

/// What an encoder is started with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Pixels of the picture's shorter side.
    pub side: u16,
    /// Highest rate of the video.
    pub bit_rate: u64,
    /// Pictures per second. Without delay, x264 divides the rate by this number and ignores their times.
    pub frame_rate: u64,
}

impl Settings {
    /// Whether they give a picture about as many bits as the `due` ones.
    pub(super) fn is_close_to(self, due: Self) -> bool {
        let percent = 100 * self.bit_rate * due.frame_rate / (due.bit_rate * self.frame_rate);
        TOLERATED_PERCENT.contains(&percent)
    }
}

/// What one part has.
struct Measure {
    frames: u64,
    video_millis: u64,
    video_bits: u64,
    millis: u64,
    /// Sound and boxes.
    other_bits: u64,
}

/// Measures the newest parts of the source.
#[derive(Default)]
pub(super) struct Meter(VecDeque<Measure>);

impl Meter {
    pub(super) fn add(&mut self, part: &Part, contents: &Contents) {
        let frames = contents.frame_durations().len() as u64;
        if frames == 0 {
            return;
        }
        if self.0.len() == WINDOW {
            self.0.pop_front();
        }

        // The first part alone decides the first rate, which its whole keyframe would double.
        let keyframe_len = if self.0.is_empty() { u64::from(contents.keyframe_len()) } else { 0 };
        let video_len = contents.video_len() as u64 - keyframe_len + keyframe_len / USUAL_GOP_PARTS;

        let times = contents.frame_durations().map(|millis| u64::from(millis.min(MAX_FRAME_TIME)));
        self.0.push_back(Measure {
            frames,
            video_millis: times.sum(),
            video_bits: 8 * video_len,
            millis: part.millis.into(),
            other_bits: 8 * (part.bytes.len() - contents.video_len()) as u64,
        });
    }

    /// The rate of all that is not video.
    pub(super) fn sound_rate(&self) -> u64 {
        1000 * self.sum(|part| part.other_bits) / self.sum(|part| part.millis).max(1)
    }

    /// The settings for one of the `offered` qualities of a source with this size: as many bits for each pixel.
    pub(super) fn settings(
        &self,
        (width, height): (u16, u16),
        quality: Quality,
        offered: &[Quality],
    ) -> Settings {
        let millis = self.sum(|part| part.video_millis).max(1);
        let video_rate = 1000 * self.sum(|part| part.video_bits) / millis;
        let frame_rate = (1000 * self.sum(|part| part.frames) + millis / 2) / millis;

        let side = quality.width.min(quality.height);
        let source_side = u64::from(width.min(height)).max(1);
        let mut rate = video_rate * u64::from(side).pow(2) / source_side.pow(2);

        let usual =
            USUAL_QUALITIES.into_iter().rfind(|(usual_side, _)| *usual_side >= u32::from(side));
        if let Some((_, kilobits)) = usual {
            rate = rate.min(1000 * u64::from(kilobits));
        }

        let is_lowest =
            !offered.iter().any(|other| other.has_video() && other.height < quality.height);
        if is_lowest {
            let with_sound = (video_rate + self.sound_rate()) * LOWEST_PERCENT / 100;
            let left = with_sound.saturating_sub(self.sound_rate());
            rate = rate.min(left.max(video_rate * MIN_LOWEST_PERCENT / 100));
        }
        Settings {
            side,
            bit_rate: rate.max(MIN_RATE),
            frame_rate: frame_rate.clamp(1, MAX_FRAME_RATE),
        }
    }

    fn sum(&self, field: fn(&Measure) -> u64) -> u64 {
        self.0.iter().map(field).sum()
    }
}
