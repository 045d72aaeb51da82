//! The frames of a part, from which the same part of another quality is made.

use super::{
    Part,
    format::{AUDIO_TRACK, VIDEO_TRACK},
    shift::VERSION_LEN,
};
use crate::{
    Error,
    fields::Fields,
    mp4::{
        boxes::{Boxes, boxed, fields, find},
        input::NON_SYNC,
        write::{RunSample, TrackRun, encode, fragment_header},
    },
};
use mp4_atom::{Mfhd, Tfdt, Tfhd};

/// The samples of one track in a part.
pub(super) struct Samples {
    pub(super) run: TrackRun,
    pub(super) data: Vec<u8>,
}

impl Samples {
    pub(super) const fn empty(track_id: u32, start: u64) -> Self {
        Self { run: TrackRun { track_id, start, samples: Vec::new() }, data: Vec::new() }
    }

    /// Reads the payload of a `traf` as the muxer writes it: each sample states all its fields.
    fn read(traf: &[u8], part: &[u8]) -> Option<Self> {
        let fields_of = |kind| find(traf, &[kind])?.get(VERSION_LEN..).map(Fields);
        let mut track = Self::empty(fields_of(b"tfhd")?.u32()?, fields_of(b"tfdt")?.u64()?);

        let mut run = fields_of(b"trun")?;
        let count = run.u32()?;
        let mut data = Fields(part.get(run.u32()? as usize..)?);
        for _ in 0..count {
            let sample = RunSample {
                duration: run.u32()?,
                len: run.u32()?,
                is_sync: run.u32()? & NON_SYNC == 0,
                composition_offset: run.u32()?.cast_signed(),
            };
            track.data.extend_from_slice(data.take(sample.len as usize)?);
            track.run.samples.push(sample);
        }
        Some(track)
    }
}

/// A part that a [`Segmenter`](super::Segmenter) has made, split into its tracks.
pub struct Contents {
    /// The part without its bytes.
    pub(super) outline: Part,
    pub(super) video: Samples,
    pub(super) audio: Samples,
}

impl Contents {
    /// Reads a part.
    ///
    /// # Errors
    /// If it is damaged.
    pub fn read(part: &Part) -> Result<Self, Error> {
        let mut contents = Self {
            outline: Part { bytes: Vec::new(), ..*part },
            video: Samples::empty(VIDEO_TRACK, part.end.video),
            audio: Samples::empty(AUDIO_TRACK, part.end.audio),
        };

        let moof = find(&part.bytes, &[b"moof"]).ok_or(Error::Damaged)?;
        for traf in Boxes(moof).filter(|child| child.kind == *b"traf") {
            let track = Samples::read(traf.payload, &part.bytes).ok_or(Error::Damaged)?;
            match track.run.track_id {
                VIDEO_TRACK => contents.video = track,
                _ => contents.audio = track,
            }
        }
        Ok(contents)
    }

    /// The duration of each video frame in milliseconds.
    pub fn frame_durations(&self) -> impl ExactSizeIterator<Item = u32> {
        self.video.run.samples.iter().map(|sample| sample.duration)
    }

    /// Length of its video frames in bytes.
    pub const fn video_len(&self) -> usize {
        self.video.data.len()
    }

    /// Length of the keyframe with which it begins in bytes; 0 without one.
    pub fn keyframe_len(&self) -> u32 {
        self.video.run.samples.first().filter(|first| first.is_sync).map_or(0, |first| first.len)
    }

    /// The same part without video.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn sound_alone(&self) -> Result<Part, Error> {
        self.with_tracks(&[&self.audio])
    }

    /// The same part with these tracks.
    pub(super) fn with_tracks(&self, tracks: &[&Samples]) -> Result<Part, Error> {
        let number = self.outline.end.number;
        let runs: Vec<_> = tracks.iter().map(|track| &track.run).collect();
        let is_empty = runs.iter().all(|run| run.samples.is_empty());

        let mut bytes = match runs.first() {
            Some(run) if is_empty => empty_fragment(number, run)?,
            _ => fragment_header(number, &runs)?,
        };
        tracks.iter().for_each(|track| bytes.extend_from_slice(&track.data));
        Ok(Part { bytes, ..self.outline })
    }
}

/// A fragment without samples. It still names a track, since Chromium refuses a `moof` without one.
fn empty_fragment(sequence_number: u32, run: &TrackRun) -> Result<Vec<u8>, Error> {
    let header = Tfhd { track_id: run.track_id, default_base_is_moof: true, ..Tfhd::default() };
    let time = Tfdt { base_media_decode_time: run.start };
    let flags_and_count = fields(&[0, 0]);
    let traf = boxed(
        b"traf",
        &[&encode(&header)?, &encode(&time)?, &boxed(b"trun", &[&flags_and_count])?],
    )?;

    let moof = boxed(b"moof", &[&encode(&Mfhd { sequence_number })?, &traf])?;
    Ok([moof, boxed(b"mdat", &[])?].concat())
}
