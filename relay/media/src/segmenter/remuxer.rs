//! Replaces the pictures of parts by those of a transcoder. Times are milliseconds.
//!
//! The transcoder returns its pictures in the order in which they are shown. The n-th one gets the n-th decoding
//! time and the n-th lowest presentation time of the source. So both qualities have the same times and cuts, even if
//! only the source has B-frames. The transcoder's stamps only identify keyframes, at which the count is corrected.

use super::{
    PART_TARGET, Part,
    contents::{Contents, Samples},
    format::VIDEO_TRACK,
    muxer::MAX_FRAME_WAIT,
};
use crate::{
    Error,
    codec::h264::AvcConfig,
    fields::Fields,
    frame::Frame,
    mp4::write::{RunSample, narrow},
    rtmp::pipe,
};
use std::{
    cmp::Reverse,
    collections::{BinaryHeap, VecDeque},
    mem::take,
};

/// Maximum number of pictures that a decoder of H.264 holds back until further frames arrive.
pub const MAX_HELD_PICTURES: usize = 16;

/// Why the pictures of a transcoder make no parts.
#[derive(Debug, thiserror::Error)]
pub enum RemuxError {
    /// Their configuration is missing or damaged.
    #[error("its configuration of H.264 cannot be used")]
    Config,
    /// A keyframe of the source has not become one.
    #[error("a keyframe is missing")]
    Keyframe,
    /// A part cannot be read or written.
    #[error(transparent)]
    Part(#[from] Error),
}

/// The place of a frame of the source.
#[derive(Clone, Copy)]
struct Slot {
    /// Number of its part.
    part: u32,
    /// When it is decoded, and when the next one is.
    start: u64,
    end: u64,
    shown: u64,
    is_key: bool,
}

/// A picture of the transcoder in its place.
struct Picture {
    slot: Slot,
    data: Vec<u8>,
}

/// Makes the parts of one run of a transcoder, which begins at a key part.
#[derive(Default)]
pub struct Remuxer {
    config: Option<AvcConfig>,
    /// The parts that wait for pictures.
    parts: VecDeque<Contents>,
    /// The places without a picture, and the presentation times that are left for them.
    slots: VecDeque<Slot>,
    times: BinaryHeap<Reverse<u64>>,
    pictures: VecDeque<Picture>,
    /// Number of pictures that were left out since the last keyframe.
    surplus: usize,
    /// Duration of the parts since the last one with video.
    still_time: i64,
}

impl Remuxer {
    /// Takes a part of the source. Returns its video as FLV tags for the transcoder.
    ///
    /// # Errors
    /// If the part is damaged.
    pub fn push_part(&mut self, part: &Part) -> Result<Vec<u8>, RemuxError> {
        let mut contents = Contents::read(part)?;
        let data = take(&mut contents.video.data);
        let mut data = Fields(&data);
        let mut start = contents.video.run.start;

        let mut tags = Vec::new();
        for &RunSample { duration, len, is_sync, composition_offset } in &contents.video.run.samples
        {
            let frame = data.take(len as usize).ok_or(Error::Damaged)?;
            tags.append(&mut pipe::frame(narrow(start)?, composition_offset, is_sync, frame));

            let end = start + u64::from(duration);
            let shown = start.saturating_add_signed(composition_offset.into());
            self.slots.push_back(Slot {
                part: part.end.number,
                start,
                end,
                shown,
                is_key: is_sync,
            });
            self.times.push(Reverse(shown));
            start = end;
        }

        self.still_time =
            if tags.is_empty() { self.still_time + i64::from(part.millis) } else { 0 };
        self.parts.push_back(contents);
        Ok(tags)
    }

    /// Takes a frame of the transcoder.
    ///
    /// # Errors
    /// See [`RemuxError`].
    pub fn push_frame(&mut self, frame: Frame) -> Result<(), RemuxError> {
        match frame {
            Frame::VideoConfig(bytes) => self.config = AvcConfig::parse(bytes),
            Frame::Video { stamp, is_key, data, .. } => {
                match self.key_position(stamp.into()).filter(|_| is_key) {
                    Some(position) => self.push_keyframe(position, &data)?,
                    None => self.push_picture(data)?,
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Number of frames for which the transcoder has not returned a picture.
    pub fn missing_pictures(&self) -> usize {
        self.slots.len()
    }

    /// Stops waiting for them, since the transcoder has ended.
    pub fn finish(&mut self) {
        self.skip(self.slots.len());
    }

    /// The next part, once it has its pictures.
    ///
    /// During a still screen, no frame pushes the last pictures out of the decoder. If the transcoder `is_idle`,
    /// the parts then go on without them, and a later part gets them.
    ///
    /// # Errors
    /// See [`RemuxError`].
    pub fn pop(&mut self, is_idle: bool) -> Result<Option<Part>, RemuxError> {
        let is_ready = self.parts.front().is_some_and(|part| self.is_ready(&part.outline, is_idle));
        let Some(contents) = is_ready.then(|| self.parts.pop_front()).flatten() else {
            return Ok(None);
        };

        let number = contents.outline.end.number;
        let count = self.pictures.partition_point(|picture| picture.slot.part <= number);
        let mut pictures: Vec<_> = self.pictures.drain(..count).collect();
        if contents.outline.is_key {
            pictures.retain(|picture| picture.slot.part == number);
            pictures.first().filter(|first| first.slot.is_key).ok_or(RemuxError::Keyframe)?;
        }

        // The last picture stands in for missing ones, since browsers take a gap for a break.
        if let Some(last) = pictures.last_mut().filter(|last| last.slot.part == number) {
            last.slot.end = contents.outline.end.video;
        }

        let video = samples_of(&pictures, contents.video.run.start)?;
        Ok(Some(contents.with_tracks(&[&video, &contents.audio])?))
    }

    fn is_ready(&self, part: &Part, is_idle: bool) -> bool {
        let number = part.end.number;
        if self.slots.front().is_none_or(|slot| slot.part > number) {
            return true;
        }

        let is_still = self.still_time > MAX_FRAME_WAIT - i64::from(PART_TARGET);
        let has_picture = self.pictures.back().is_some_and(|last| last.slot.part == number);
        is_idle
            && is_still
            && self.slots.len() <= MAX_HELD_PICTURES
            && (has_picture || !part.is_key)
    }

    /// Position of the slot of a keyframe with this stamp. If presentation times are out of order, ffmpeg guesses
    /// stamps from the decoding times.
    fn key_position(&self, stamp: u64) -> Option<usize> {
        let shown = self.slots.iter().rposition(|slot| slot.is_key && slot.shown <= stamp);
        shown.or_else(|| self.slots.iter().position(|slot| slot.is_key && slot.start <= stamp))
    }

    /// Places a keyframe. The decoder has dropped the frames of the slots before `position`.
    fn push_keyframe(&mut self, position: usize, data: &[u8]) -> Result<(), RemuxError> {
        let data = self.config.as_ref().ok_or(RemuxError::Config)?.with_parameter_sets(data);
        self.skip(position);
        self.place(data);
        self.surplus = 0;
        Ok(())
    }

    fn push_picture(&mut self, data: Vec<u8>) -> Result<(), RemuxError> {
        if self.slots.front().is_some_and(|slot| !slot.is_key) {
            self.place(data);
            return Ok(());
        }

        // In an open GOP, some pictures follow their keyframe but are shown before it.
        self.surplus += 1;
        if self.surplus > MAX_HELD_PICTURES { Err(RemuxError::Keyframe) } else { Ok(()) }
    }

    fn place(&mut self, data: Vec<u8>) {
        let slot = self.next_slot();
        self.pictures.extend(slot.map(|slot| Picture { slot, data }));
    }

    fn skip(&mut self, count: usize) {
        for _ in 0..count {
            self.next_slot();
        }
    }

    fn next_slot(&mut self) -> Option<Slot> {
        let Reverse(shown) = self.times.pop()?;
        Some(Slot { shown, ..self.slots.pop_front()? })
    }
}

/// The video of a part, in which each picture lasts until the next one. Without pictures, it is at `start`.
fn samples_of(pictures: &[Picture], start: u64) -> Result<Samples, Error> {
    let start = pictures.first().map_or(start, |first| first.slot.start);
    let mut video = Samples::empty(VIDEO_TRACK, start);

    for (index, Picture { slot, data }) in pictures.iter().enumerate() {
        let end = pictures.get(index + 1).map_or(slot.end, |next| next.slot.start);
        let offset = slot.shown.cast_signed() - slot.start.cast_signed();
        video.run.samples.push(RunSample {
            duration: narrow(end.saturating_sub(slot.start))?,
            len: narrow(data.len())?,
            is_sync: slot.is_key,
            composition_offset: offset.try_into().map_err(|_| Error::Damaged)?,
        });
        video.data.extend_from_slice(data);
    }
    Ok(video)
}
