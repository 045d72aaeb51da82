//! Cuts the frames of a live encoder into parts: fragments of MP4 with pictures and sound.
//!
//! Players must never see a break, so all times are written anew: each track goes on where it ended, also after
//! a pause or with another connection. Missing sound becomes silence, and each key picture gets its
//! parameter sets, so that the size of the pictures can change.

mod format;
#[cfg(test)]
mod tests;

pub use format::Format;

use crate::{
    Error,
    boxes::{boxed, fields},
    fragment::{NON_SYNC_FLAGS, RUN, SYNC_FLAGS},
};
use format::{Aac, Avc, PICTURES, SOUND};

/// Duration of a part in milliseconds, unless a key picture comes earlier. Viewers are later by as much.
const PART: u64 = 600;

/// Minimum time between two key pictures that begin parts, in milliseconds.
const MIN_GROUP: u64 = 500;

/// Length in bytes at which a part ends. With one more message of RTMP, it still fits into a blob.
const MAX_PART_LEN: usize = 1000 * 1000;

/// Maximum number of samples in a part.
const MAX_SAMPLES: usize = 1000;

/// Jump of the encoder's time, in milliseconds, that counts as a pause and is left out.
const MAX_JUMP: u64 = 2000;

/// Milliseconds by which another connection begins later. Reordered pictures are shown after their track's end.
const REORDERING: u32 = 300;

/// Milliseconds that sound may be off before frames are added or dropped.
const MAX_SKEW: u64 = 50;

/// Milliseconds to wait for the configuration of a second track, or for sound that has stopped.
const TRACK_WAIT: u64 = 1000;

/// Samples of each channel in a frame of AAC.
const SOUND_FRAME: u32 = 1024;

/// What an encoder sends. `millis` is the time at which a frame is decoded, by the encoder's clock.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Frame {
    /// Which tracks follow, and the width and height of the pictures.
    Metadata { size: Option<(u16, u16)>, has_pictures: bool, has_sound: bool },
    /// Configuration of H.264.
    PictureConfig(Vec<u8>),
    /// Configuration of AAC.
    SoundConfig(Vec<u8>),
    /// A picture, which is shown `offset` milliseconds after it is decoded.
    Picture { millis: u32, offset: i32, is_key: bool, data: Vec<u8> },
    /// A frame of sound.
    Sound { millis: u32, data: Vec<u8> },
}

/// Why frames cannot be cut.
#[derive(Debug, thiserror::Error)]
pub enum CutError {
    /// The configuration of a codec is damaged or unusual.
    #[error("the encoder's configuration of {0} cannot be used")]
    Config(&'static str),
    /// The sound has another sample rate or number of channels than before.
    #[error("the encoder has changed the format of its sound")]
    Changed,
    /// A part cannot be written.
    #[error(transparent)]
    Part(#[from] Error),
}

/// Where a stream ends so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ends {
    /// Time of the pictures, in milliseconds.
    pub pictures: u64,
    /// Time of the sound, in samples.
    pub sound: u64,
    /// Number of the last part. VLC takes a gap in these numbers for a break.
    pub number: u32,
}

/// A part of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// `moof` and `mdat`.
    pub bytes: Vec<u8>,
    /// Duration in milliseconds.
    pub millis: u16,
    /// Whether a player can begin with it.
    pub is_key: bool,
    /// Where the next part begins.
    pub ends: Ends,
}

/// The samples of one track that belong to no part yet.
#[derive(Default)]
struct Run {
    /// Time at which they begin and end, in units of the track.
    start: u64,
    end: u64,
    /// Duration, length, flags and composition offset of each.
    samples: Vec<[u32; 4]>,
    data: Vec<u8>,
}

impl Run {
    fn at(time: u64) -> Self {
        Self { start: time, end: time, ..Self::default() }
    }

    fn push(&mut self, duration: u32, flags: u32, offset: i32, data: &[u8]) {
        let len = u32::try_from(data.len()).unwrap_or(u32::MAX);
        self.samples.push([duration, len, flags, offset.cast_unsigned()]);
        self.data.extend(data);
        self.end += u64::from(duration);
    }

    /// Lets the last sample last until `time`, as nearly as possible.
    fn end_at(&mut self, time: u64) {
        if let Some([duration, ..]) = self.samples.last_mut() {
            let start = self.end - u64::from(*duration);
            *duration = u32::try_from(time.saturating_sub(start)).unwrap_or(u32::MAX).max(1);
            self.end = start + u64::from(*duration);
        }
    }

    /// Its `traf`, whose data is `distance` bytes after the beginning of `moof`.
    fn traf(&self, track: u32, distance: usize) -> Result<Vec<u8>, Error> {
        if self.samples.is_empty() {
            return Ok(Vec::new());
        }
        let narrow = |number: usize| u32::try_from(number).map_err(|_| Error::TooLarge);
        let header = boxed(b"tfhd", &[&fields(&[0x2_0000, track])])?;
        let time = boxed(b"tfdt", &[&fields(&[0x100_0000]), &self.start.to_be_bytes()])?;
        let start = fields(&[RUN, narrow(self.samples.len())?, narrow(distance)?]);
        let run = boxed(b"trun", &[&start, &fields(self.samples.as_flattened())])?;
        boxed(b"traf", &[&header, &time, &run])
    }
}

/// Cuts the frames of one connection of an encoder.
#[derive(Default)]
pub struct Cutter {
    format: Format,
    /// Whether the encoder has said that it sends no pictures, and no sound.
    lacks: (bool, bool),
    /// The encoder's time of its first frame.
    first: Option<u32>,
    /// The time of the latest frame for the encoder and for the stream; `None` until the tracks are known.
    clock: Option<(u32, u64)>,
    pictures: Run,
    sound: Run,
    /// Time of the latest key picture that began a part.
    group_start: u64,
    /// Number of the last part.
    number: u32,
}

impl Cutter {
    /// The tracks, once they are known.
    pub fn format(&self) -> Option<&Format> {
        self.clock.map(|_| &self.format)
    }

    /// Lets the tracks begin at `ends` instead of 0. For use right after the [format](Self::format) has become known, when
    /// it turns out which stream this connection continues.
    pub fn continue_at(&mut self, ends: Ends) {
        for (run, start) in [(&mut self.pictures, ends.pictures), (&mut self.sound, ends.sound)] {
            (run.start, run.end) = (start, start + run.end - run.start);
        }
        let mut start = self.pictures.start.max(self.to_millis(self.sound.start));
        if let Some([.., offset]) = self.pictures.samples.first_mut().filter(|_| ends.number > 0) {
            (*offset, start) = (offset.wrapping_add(REORDERING), start + u64::from(REORDERING));
        }
        self.clock = self.clock.map(|(millis, _)| (millis, start));
        (self.group_start, self.number) = (start, ends.number);
    }

    /// Takes a frame. Returns a part if one ends before it.
    ///
    /// # Errors
    /// See [`CutError`].
    pub fn push(&mut self, frame: Frame) -> Result<Option<Part>, CutError> {
        let is_open = self.clock.is_none();
        match frame {
            Frame::Metadata { size, has_pictures, has_sound }
                if is_open && (has_pictures || has_sound) =>
            {
                (self.format.size, self.lacks) = (size, (!has_pictures, !has_sound));
            }
            Frame::PictureConfig(record) if is_open || self.format.pictures.is_some() => {
                self.format.pictures = Some(Avc::parse(record).ok_or(CutError::Config("H.264"))?);
            }
            Frame::SoundConfig(config) if is_open || self.format.sound.is_some() => {
                let sound = Some(Aac::parse(config).ok_or(CutError::Config("AAC"))?);
                if !is_open && sound != self.format.sound {
                    return Err(CutError::Changed);
                }
                self.format.sound = sound;
            }
            Frame::Picture { millis, offset, is_key, data } if self.format.has_pictures() => {
                let Some(time) = self.time(millis, is_key) else { return Ok(None) };
                return Ok(self.push_picture(time, offset, is_key, &data)?);
            }
            Frame::Sound { millis, data } if self.format.sound.is_some() => {
                let Some(time) = self.time(millis, !self.format.has_pictures()) else {
                    return Ok(None);
                };
                return Ok(self.push_sound(time, &data)?);
            }
            _ => {}
        }
        Ok(None)
    }

    /// The part with all samples that belong to none yet; `None` if there are none.
    ///
    /// # Errors
    /// If it is longer than 4 GiB.
    pub fn cut(&mut self) -> Result<Option<Part>, Error> {
        let number = self.number.wrapping_add(1);
        let ends = Ends { pictures: self.pictures.end, sound: self.sound.end, number };
        let pictures = std::mem::replace(&mut self.pictures, Run::at(ends.pictures));
        let sound = std::mem::replace(&mut self.sound, Run::at(ends.sound));
        let (millis, is_key) = match (pictures.samples.first(), sound.samples.is_empty()) {
            (Some([_, _, flags, _]), _) => (pictures.end - pictures.start, *flags == SYNC_FLAGS),
            (None, false) => (
                self.to_millis(sound.end) - self.to_millis(sound.start),
                !self.format.has_pictures(),
            ),
            (None, true) => return Ok(None),
        };
        self.number = number;
        let moof = |data: usize| {
            let trafs =
                [pictures.traf(PICTURES, data)?, sound.traf(SOUND, data + pictures.data.len())?];
            boxed(b"moof", &[&boxed(b"mfhd", &[&fields(&[0, number])])?, &trafs.concat()])
        };
        let bytes =
            [moof(moof(0)?.len() + 8)?, boxed(b"mdat", &[&pictures.data, &sound.data])?].concat();
        Ok(Some(Part { bytes, millis: millis.try_into().unwrap_or(u16::MAX), is_key, ends }))
    }

    /// The time in the stream of a frame; `None` if the stream cannot begin yet.
    fn time(&mut self, millis: u32, can_begin: bool) -> Option<u64> {
        let end = self.pictures.end.max(self.to_millis(self.sound.end));
        let time = match self.clock {
            Some((last, time)) => match millis.wrapping_sub(last).cast_signed() {
                step if u64::from(step.unsigned_abs()) > MAX_JUMP => end,
                step => time.saturating_add_signed(step.into()),
            },
            None => {
                let waited = u64::from(millis.wrapping_sub(*self.first.get_or_insert(millis)));
                let is_complete = (self.lacks.0 || self.format.has_pictures())
                    && (self.lacks.1 || self.format.sound.is_some());
                (can_begin && (is_complete || waited >= TRACK_WAIT)).then_some(end)?
            }
        };
        self.clock = Some((millis, time));
        Some(time)
    }

    fn push_picture(
        &mut self,
        time: u64,
        offset: i32,
        is_key: bool,
        data: &[u8],
    ) -> Result<Option<Part>, Error> {
        self.pictures.end_at(time);
        // Browsers show no picture for which they have no sound.
        self.add_silence(time.saturating_sub(TRACK_WAIT));
        let is_new_group = is_key && time >= self.group_start + MIN_GROUP;
        if is_new_group {
            self.group_start = time;
        }
        // Until the next picture arrives, this one lasts as long as the one before.
        let duration = self.pictures.samples.last().map_or(1, |[duration, ..]| *duration);
        let is_long = self.pictures.end - self.pictures.start >= PART;
        let part = if is_new_group || is_long || self.is_full() { self.cut()? } else { None };
        match self.format.pictures.as_ref().filter(|_| is_key) {
            Some(avc) => self.pictures.push(
                duration,
                SYNC_FLAGS,
                offset,
                &with_units(data, &avc.parameter_sets),
            ),
            None => self.pictures.push(duration, NON_SYNC_FLAGS, offset, data),
        }
        Ok(part)
    }

    fn push_sound(&mut self, time: u64, data: &[u8]) -> Result<Option<Part>, Error> {
        // Pictures end the parts, unless they have stopped.
        let limit = if self.format.has_pictures() { PART + MAX_JUMP } else { PART };
        let is_long = self.to_millis(self.sound.end - self.sound.start) >= limit;
        let part = if is_long || self.is_full() { self.cut()? } else { None };
        if time > self.to_millis(self.sound.end) + MAX_SKEW {
            self.add_silence(time);
        }
        if time + MAX_SKEW >= self.to_millis(self.sound.end) {
            self.sound.push(SOUND_FRAME, SYNC_FLAGS, 0, data);
        }
        Ok(part)
    }

    /// Fills the sound up to `time`. Browsers count samples, and would play it too early after a gap.
    fn add_silence(&mut self, time: u64) {
        let Some(silence) = self.format.sound.as_ref().and_then(Aac::silence) else { return };
        while self.to_millis(self.sound.end + u64::from(SOUND_FRAME / 2)) < time {
            self.sound.push(SOUND_FRAME, SYNC_FLAGS, 0, silence);
        }
    }

    fn is_full(&self) -> bool {
        self.pictures.data.len() + self.sound.data.len() >= MAX_PART_LEN
            || self.pictures.samples.len() + self.sound.samples.len() >= MAX_SAMPLES
    }

    fn to_millis(&self, samples: u64) -> u64 {
        self.format.sound.as_ref().map_or(0, |sound| samples * 1000 / u64::from(sound.rate))
    }
}

/// A picture with further units at its beginning, but after an access unit delimiter, which must be first.
fn with_units(picture: &[u8], units: &[u8]) -> Vec<u8> {
    let (delimiter, rest) = match picture {
        [0, 0, 0, 2, 9, _, ..] => picture.split_at(6),
        _ => picture.split_at(0),
    };
    [delimiter, units, rest].concat()
}
