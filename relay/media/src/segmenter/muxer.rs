//! Joins sorted frames to parts. Times are milliseconds of the stream unless they are called samples.
//!
//! A part ends at the first video frame after [`MIN_PART`]. If that comes after [`PART_TARGET`], the part ends
//! at the target, and its last frame lasts into the next parts: browsers take a gap between frames for a break.

use super::{
    Notice, Output, Part, TrackPositions,
    format::{AUDIO_TRACK, Format, VIDEO_TRACK},
    queue::Queued,
};
use crate::{
    Error,
    codec::aac::AacConfig,
    mp4::write::{RunSample, TrackRun, fragment_header, narrow},
};

const PART_TARGET: i64 = super::PART_TARGET as i64;
const MIN_PART: i64 = super::MIN_PART as i64;

/// Time for which a part waits for the next video frame, which determines the duration of its last one.
pub(super) const MAX_FRAME_WAIT: i64 = 2300;

/// Minimum time between two keyframes that begin parts.
const MIN_GOP: i64 = 500;

/// Length in bytes at which a part ends. With one more message of RTMP, it still fits into a blob.
const MAX_PART_LEN: usize = 1000 * 1000;

/// Number of samples at which a part ends.
const MAX_SAMPLES: usize = 1000;

/// Time by which silence follows the video. Browsers show no frame for which they have no audio.
const SILENCE_LAG: i64 = 1000;

/// The samples of one track that belong to no part yet.
struct Pending {
    run: TrackRun,
    data: Vec<u8>,
    /// Where the last sample begins and ends, in units of the track.
    last_start: Option<u64>,
    end: u64,
}

impl Pending {
    const fn new(track_id: u32, start: u64) -> Self {
        let run = TrackRun { track_id, start, samples: Vec::new() };
        Self { run, data: Vec::new(), last_start: None, end: start }
    }

    const fn is_empty(&self) -> bool {
        self.run.samples.is_empty()
    }

    fn push(&mut self, sample: RunSample, data: &[u8]) {
        if self.is_empty() {
            self.run.start = self.end;
        }
        self.run.samples.push(sample);
        self.data.extend(data);
        self.last_start = Some(self.end);
        self.end += u64::from(sample.duration);
    }

    fn push_audio(&mut self, config: &AacConfig, data: &[u8]) -> Result<(), Error> {
        let len = narrow(data.len())?;
        let sample =
            RunSample { duration: config.frame_len, len, is_sync: true, composition_offset: 0 };
        self.push(sample, data);
        Ok(())
    }

    /// Removes the last `count` samples, and returns them.
    fn split_off(&mut self, count: usize) -> Self {
        let samples = self.run.samples.split_off(self.run.samples.len().saturating_sub(count));
        let len: usize = samples.iter().map(|sample| sample.len as usize).sum();
        let data = self.data.split_off(self.data.len() - len);

        let end = self.end;
        self.end -= samples.iter().map(|sample| u64::from(sample.duration)).sum::<u64>();
        let run = TrackRun { track_id: self.run.track_id, start: self.end, samples };
        Self { run, data, last_start: self.last_start, end }
    }

    /// Lets the last sample last until `time`. If it is in an earlier part, this leaves a gap, which the
    /// film's index closes.
    fn end_at(&mut self, time: i64) {
        let time = u64::try_from(time).unwrap_or(0);
        let Some(start) = self.last_start else {
            self.end = self.end.max(time);
            return;
        };

        let duration = u32::try_from(time.saturating_sub(start)).unwrap_or(u32::MAX).max(1);
        self.end = start + u64::from(duration);
        if let Some(last) = self.run.samples.last_mut() {
            last.duration = duration;
        }
    }
}

pub(super) struct Muxer {
    format: Format,
    video: Pending,
    audio: Pending,
    /// Where the present part and the latest GOP begin.
    part_start: i64,
    gop_start: i64,
    /// Number of the last part.
    number: u32,
}

impl Muxer {
    pub(super) fn new(format: Format, at: TrackPositions) -> Self {
        let mut muxer = Self {
            format,
            video: Pending::new(VIDEO_TRACK, at.video),
            audio: Pending::new(AUDIO_TRACK, at.audio),
            part_start: 0,
            gop_start: 0,
            number: at.number,
        };
        muxer.part_start = muxer.end();
        muxer
    }

    /// Where the longer track ends.
    pub(super) fn end(&self) -> i64 {
        self.video.end.cast_signed().max(self.audio_end(0))
    }

    /// Where the audio ends after this number of further frames.
    pub(super) fn audio_end(&self, frames: u64) -> i64 {
        let end = |aac: &AacConfig| aac.millis(self.audio.end + frames * u64::from(aac.frame_len));
        self.format.audio.as_ref().map_or(0, end)
    }

    /// Adds the first keyframe, which is shown `delay` after it is decoded at `time`.
    pub(super) fn begin_video(
        &mut self,
        time: i64,
        delay: i32,
        mut keyframe: Queued,
        out: &mut Vec<Output>,
    ) -> Result<(), Error> {
        keyframe.composition_offset = keyframe.composition_offset.saturating_add(delay);
        self.gop_start = self.end() + i64::from(delay);
        self.part_start = time;
        self.push_video(time, &keyframe, out)
    }

    pub(super) fn push_video(
        &mut self,
        time: i64,
        frame: &Queued,
        out: &mut Vec<Output>,
    ) -> Result<(), Error> {
        self.video.end_at(time);
        self.add_silence(time - SILENCE_LAG, out)?;

        // Until the next frame arrives, this one lasts as long as the one before.
        let sample = RunSample {
            duration: self.video.run.samples.last().map_or(1, |last| last.duration),
            len: narrow(frame.data.len())?,
            is_sync: frame.is_key,
            composition_offset: frame.composition_offset,
        };

        let is_new_gop = frame.is_key && time >= self.gop_start + MIN_GOP;
        if is_new_gop {
            self.gop_start = time;
        }
        if is_new_gop || self.is_full() {
            self.flush(time, out)?;
        } else {
            self.cut_due_parts(time, out)?;
        }

        self.video.push(sample, &frame.data);
        Ok(())
    }

    pub(super) fn push_audio(&mut self, data: &[u8], out: &mut Vec<Output>) -> Result<(), Error> {
        // The video ends the parts, unless it has paused.
        let time = self.audio_end(0);
        let limit = if self.video.is_empty() { PART_TARGET } else { MAX_FRAME_WAIT };
        if self.audio_end(1) - self.part_start > limit || self.is_full() {
            if !self.video.is_empty() {
                self.video.end_at(time);
            }
            self.cut_due_parts(time, out)?;
        }
        if self.is_full() {
            self.flush(time, out)?;
        }

        self.format.audio.as_ref().map_or(Ok(()), |aac| self.audio.push_audio(aac, data))
    }

    /// Fills the audio up to `time`. Browsers count samples, and would play it too early after a gap.
    pub(super) fn add_silence(&mut self, time: i64, out: &mut Vec<Output>) -> Result<(), Error> {
        let Some(aac) = &self.format.audio else { return Ok(()) };
        let start = self.audio.end;
        let is_short = |end: u64| aac.millis(end + u64::from(aac.frame_len / 2)) < time;
        if !is_short(start) {
            return Ok(());
        }

        let silence = aac.silence();
        while is_short(self.audio.end) && self.audio.run.samples.len() < MAX_SAMPLES {
            self.audio.push_audio(aac, &silence)?;
        }

        let millis = (aac.millis(self.audio.end) - aac.millis(start)).unsigned_abs();
        out.push(Output::Notice(Notice::Silence { millis }));
        Ok(())
    }

    /// Makes parts of all pending samples, which end at `time`.
    pub(super) fn flush(&mut self, time: i64, out: &mut Vec<Output>) -> Result<(), Error> {
        while !self.is_empty() {
            self.cut(time, out)?;
        }
        Ok(())
    }

    /// Makes parts of the pending samples, which end at `time`, until too little is left for one.
    fn cut_due_parts(&mut self, time: i64, out: &mut Vec<Output>) -> Result<(), Error> {
        while !self.is_empty() && time >= self.part_start + MIN_PART {
            self.cut(time, out)?;
        }
        Ok(())
    }

    /// Makes one part, which ends at `time` or at the target. Audio after the target stays pending.
    fn cut(&mut self, time: i64, out: &mut Vec<Output>) -> Result<(), Error> {
        let target = self.part_start + PART_TARGET;
        if time <= target {
            return self.write_part(time, out);
        }

        // Without audio, there is nothing to make further parts of while a long frame lasts.
        let later = self.audio.split_off(self.audio_frames_from(target));
        let last_frame = self.video.run.samples.last().map_or(0, |frame| i64::from(frame.duration));
        let is_overlong =
            later.is_empty() && (last_frame > PART_TARGET || time >= target + MIN_PART);

        self.write_part(if is_overlong { time } else { target }, out)?;
        self.audio = later;
        Ok(())
    }

    /// Number of pending audio frames that begin at `time` or later. The first never counts, so no part is empty.
    fn audio_frames_from(&self, time: i64) -> usize {
        let Some(aac) = &self.format.audio else { return 0 };
        let start =
            |index: u64| aac.millis(self.audio.run.start + index * u64::from(aac.frame_len));
        (1..self.audio.run.samples.len() as u64).filter(|index| start(*index) >= time).count()
    }

    /// Makes a part that ends at `time` of all pending samples.
    fn write_part(&mut self, time: i64, out: &mut Vec<Output>) -> Result<(), Error> {
        self.number = self.number.wrapping_add(1);
        let first_frame = self.video.run.samples.first();
        let is_key = first_frame.map_or(self.format.video.is_none(), |frame| frame.is_sync);
        let mut bytes = fragment_header(self.number, &[&self.video.run, &self.audio.run])?;
        for track in [&mut self.video, &mut self.audio] {
            bytes.append(&mut track.data);
            track.run.samples.clear();
        }

        let millis = (time - self.part_start).max(0).try_into().unwrap_or(u16::MAX);
        self.part_start = self.part_start.max(time);
        let end =
            TrackPositions { video: self.video.end, audio: self.audio.end, number: self.number };
        out.push(Output::Part(Part { bytes, millis, is_key, end }));
        Ok(())
    }

    const fn is_empty(&self) -> bool {
        self.video.is_empty() && self.audio.is_empty()
    }

    const fn is_full(&self) -> bool {
        self.video.data.len() + self.audio.data.len() >= MAX_PART_LEN
            || self.video.run.samples.len() + self.audio.run.samples.len() >= MAX_SAMPLES
    }
}
