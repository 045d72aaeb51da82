//! Makes parts of the frames of a live encoder: fragments of MP4 with video and audio.
//!
//! ```text
//!  frame ─▶ clock of its track ─▶ queue ─▶ section ───────────────▶ muxer ─▶ part
//!           removes jumps         sorts    corrects a lasting skew
//! ```
//!
//! Players must never see a break, so all times are written anew, also across connections. Missing audio
//! becomes silence, and surplus audio delays the video. Whatever is changed or left out is a [`Notice`].

mod clock;
mod contents;
mod description;
mod format;
mod muxer;
mod queue;
mod remuxer;
mod section;
mod shift;
mod source;
#[cfg(test)]
mod tests;

pub use contents::Contents;
pub use description::Description;
pub use format::{Format, codecs};
pub use remuxer::{MAX_HELD_PICTURES, RemuxError, Remuxer};
pub use shift::TimeShift;
pub use source::Source;

use crate::{
    Error,
    codec::{aac::AacConfig, h264::AvcConfig},
    frame::Frame,
};
use clock::{Clock, MAX_LAG, Timed};
use queue::Queued;
use section::Section;
use std::mem::take;

/// Maximum duration of a part in milliseconds. Viewers are later by as much. Only a longer video frame without
/// audio exceeds it. It is the part target of HLS, so it must never change.
pub const PART_TARGET: u16 = 600;

/// Minimum duration of a part in milliseconds, unless it is full, or a keyframe or the end follows. HLS demands
/// 85 % of the target.
pub const MIN_PART: u16 = 510;

/// Milliseconds for which the start waits for a track that the encoder has announced.
const ANNOUNCED_WAIT: i64 = 10_000;

/// Why an encoder cannot go on.
#[derive(Debug, thiserror::Error)]
pub enum SegmentError {
    /// The configuration of H.264 is damaged or unusual.
    #[error("the encoder's configuration of H.264 cannot be used")]
    VideoConfig,
    /// The configuration of AAC is damaged, or of a type that browsers do not play.
    #[error("the encoder's configuration of AAC cannot be used: choose AAC-LC or HE-AAC")]
    AudioConfig,
    /// A part cannot be written.
    #[error(transparent)]
    Part(#[from] Error),
}

/// Where the tracks of a stream end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrackPositions {
    /// Time of the video, in milliseconds.
    pub video: u64,
    /// Time of the audio, in samples.
    pub audio: u64,
    /// Number of the last part. VLC takes a gap in these numbers for a break.
    pub number: u32,
}

/// A part of a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Part {
    /// `moof` and `mdat`.
    pub bytes: Vec<u8>,
    /// Duration in milliseconds.
    pub millis: u16,
    /// Whether a player can begin with it.
    pub is_key: bool,
    /// Where the next part begins.
    pub end: TrackPositions,
}

/// Something that was changed or left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Notice {
    /// A frame came before its configuration or the first keyframe, so no player could decode it.
    Undecodable,
    /// An audio frame from just before the first keyframe was left out.
    Priming,
    /// A frame of a second video or audio track was left out.
    OtherTrack,
    /// Missing audio was filled in.
    Silence { millis: u64 },
    /// There was more audio than its stamps say, so a video frame lasts longer.
    VideoDelayed { millis: u64 },
    /// A jump of the encoder's clock was left out.
    Jump,
    /// The stamps of the tracks are unrelated, so the tracks were aligned as they arrived.
    SeparateClocks,
}

/// What a [`Segmenter`] makes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Output {
    /// The following parts have these tracks. Unless they continue the [`Previous`] stream, they need a new one.
    Tracks {
        format: Format,
        init_segment: Vec<u8>,
        is_continued: bool,
    },
    Part(Part),
    Notice(Notice),
}

/// The stream that an encoder continues if it has the same tracks.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub struct Previous {
    pub init_segment: Vec<u8>,
    pub end: TrackPositions,
}

/// What the metadata says.
#[derive(Clone, Copy)]
struct Announced {
    has_video: bool,
    has_audio: bool,
}

/// Makes parts of the frames of one connection.
#[derive(Default)]
pub struct Segmenter {
    previous: Option<Previous>,
    announced: Option<Announced>,
    /// The latest configurations.
    format: Format,
    video_clock: Clock,
    audio_clock: Clock,
    arrivals: u64,
    section: Section,
    /// The section before a change of the audio. It gets the video until the next keyframe.
    outgoing: Option<Section>,
    outputs: Vec<Output>,
}

impl Segmenter {
    /// A segmenter that has no frame yet.
    pub fn new(previous: Option<Previous>) -> Self {
        Self { previous, ..Self::default() }
    }

    /// Takes a frame.
    ///
    /// # Errors
    /// See [`SegmentError`]. [`Self::finish`] still returns the earlier frames.
    pub fn push(&mut self, frame: Frame) -> Result<Vec<Output>, SegmentError> {
        match frame {
            Frame::Metadata { size, has_video, has_audio } if has_video || has_audio => {
                self.format.size = size;
                self.announced = Some(Announced { has_video, has_audio });
            }
            Frame::Metadata { .. } => {}
            Frame::VideoConfig(bytes) => {
                self.format.video = Some(AvcConfig::parse(bytes).ok_or(SegmentError::VideoConfig)?);
            }
            Frame::AudioConfig(bytes) => {
                let config = Some(AacConfig::parse(bytes).ok_or(SegmentError::AudioConfig)?);
                if config != self.format.audio && self.section.audio.has_track() {
                    self.change_tracks()?;
                }
                self.format.audio = config;
            }
            Frame::Video { stamp, composition_offset, is_key, data } => {
                self.push_video(stamp, composition_offset, is_key, data)?;
            }
            Frame::Audio { stamp, data } => self.push_audio(stamp, data)?,
            Frame::OtherTrack => self.outputs.push(Output::Notice(Notice::OtherTrack)),
        }

        if self.can_begin() {
            self.begin()?;
        }
        self.section.advance(&mut self.outputs)?;
        Ok(take(&mut self.outputs))
    }

    /// Makes parts of all remaining frames.
    ///
    /// # Errors
    /// If a part cannot be written.
    pub fn finish(mut self) -> Result<Vec<Output>, SegmentError> {
        self.begin()?;
        self.section.finish(&mut self.outputs)?;
        Ok(self.outputs)
    }

    fn push_video(
        &mut self,
        stamp: u32,
        composition_offset: i32,
        is_key: bool,
        data: Vec<u8>,
    ) -> Result<(), Error> {
        let is_decodable = is_key || self.section.video.has_track() || self.outgoing.is_some();
        let Some(config) = self.format.video.as_ref().filter(|_| is_decodable) else {
            self.outputs.push(Output::Notice(Notice::Undecodable));
            return Ok(());
        };

        let data = if is_key { config.with_parameter_sets(&data) } else { data };
        let timed = self.video_clock.video(stamp, &mut self.audio_clock);
        let frame = Queued { composition_offset, is_key, ..self.queued(timed, data) };
        if let Some(outgoing) = self.outgoing.as_mut().filter(|_| !is_key) {
            outgoing.video.push(frame, &outgoing.audio);
            return outgoing.advance(&mut self.outputs);
        }

        self.finish_outgoing()?;
        if self.section.has_begun() && !self.section.video.has_track() {
            self.change_tracks()?;
        }
        self.section.video.push(frame, &self.section.audio);
        Ok(())
    }

    fn push_audio(&mut self, stamp: u32, data: Vec<u8>) -> Result<(), Error> {
        let Some(config) = &self.format.audio else {
            self.outputs.push(Output::Notice(Notice::Undecodable));
            return Ok(());
        };

        let micros = config.millis(1000 * u64::from(config.frame_len));
        let timed = self.audio_clock.audio(stamp, micros, &mut self.video_clock);
        let frame = self.queued(timed, data);
        if self.section.has_begun() && !self.section.audio.has_track() {
            self.change_tracks()?;
        }
        self.section.audio.push(frame, &self.section.video);
        Ok(())
    }

    fn queued(&mut self, Timed { time, notice }: Timed, data: Vec<u8>) -> Queued {
        self.outputs.extend(notice.map(Output::Notice));
        self.arrivals += 1;
        Queued { time, arrival: self.arrivals, composition_offset: 0, is_key: true, data }
    }

    /// Whether all tracks have a frame, or the missing one has been awaited for long enough.
    fn can_begin(&self) -> bool {
        let Section { video, audio, .. } = &self.section;
        let wait_for = |is_configured: bool, is_announced: Option<bool>| match is_announced {
            _ if is_configured => ANNOUNCED_WAIT,
            Some(true) => ANNOUNCED_WAIT,
            Some(false) => 0,
            None => MAX_LAG,
        };
        let video_wait =
            wait_for(self.format.video.is_some(), self.announced.map(|tracks| tracks.has_video));
        let audio_wait =
            wait_for(self.format.audio.is_some(), self.announced.map(|tracks| tracks.has_audio));

        let is_complete = (video.has_track() || audio.span() >= video_wait)
            && (audio.has_track() || video.span() >= audio_wait);
        (is_complete && self.outgoing.is_none()) || self.section.is_full()
    }

    /// Begins the section with the tracks that have a frame, unless it has begun or has none.
    fn begin(&mut self) -> Result<(), Error> {
        self.finish_outgoing()?;
        let has_video = self.section.video.has_track();
        let has_audio = self.section.audio.has_track();
        if self.section.has_begun() || !(has_video || has_audio) {
            return Ok(());
        }

        let format = Format {
            video: self.format.video.clone().filter(|_| has_video),
            audio: self.format.audio.clone().filter(|_| has_audio),
            size: self.format.size,
        };
        let previous = self.previous.take().filter(|stream| format.continues(&stream.init_segment));
        self.outputs.push(Output::Tracks {
            format: format.clone(),
            init_segment: format.init_segment()?,
            is_continued: previous.is_some(),
        });

        let at = previous.map(|stream| stream.end).unwrap_or_default();
        self.section.begin(format, at, &mut self.outputs)
    }

    /// Replaces the section, since an init segment cannot change.
    fn change_tracks(&mut self) -> Result<(), Error> {
        self.begin()?;
        let section = take(&mut self.section);
        if !section.video.has_track() {
            return section.finish(&mut self.outputs);
        }
        self.outgoing = Some(section);
        Ok(())
    }

    fn finish_outgoing(&mut self) -> Result<(), Error> {
        self.outgoing.take().map_or(Ok(()), |section| section.finish(&mut self.outputs))
    }
}
