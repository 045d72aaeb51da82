//! The frames of one set of tracks: where they begin, and how audio and video stay in step. Times are
//! milliseconds.

use super::{
    Notice, Output, TrackPositions,
    format::Format,
    muxer::Muxer,
    queue::{Queue, Queued},
};
use crate::Error;

/// Time by which the audio may be off before that is corrected.
const MAX_SKEW: i64 = 50;

/// Time for which all audio frames must be off. Stamps that only jitter change nothing.
const SKEW_TIME: i64 = 500;

/// Audio before the first keyframe up to this duration is the encoder's priming, and is left out.
const MAX_PRIMING: i64 = 100;

/// Time by which another connection begins later. Reordered frames are shown after their track's end.
const REORDERING: i32 = 300;

#[derive(Default)]
pub(super) struct Section {
    pub(super) video: Queue,
    pub(super) audio: Queue,
    /// `None` while it waits for its tracks.
    muxer: Option<Muxer>,
    /// What is added to the time of a frame to get that in the stream.
    shift: i64,
}

impl Section {
    pub(super) const fn has_begun(&self) -> bool {
        self.muxer.is_some()
    }

    pub(super) fn is_full(&self) -> bool {
        self.video.is_full() || self.audio.is_full()
    }

    /// Begins the stream with the waiting frames, after the parts that end `at`.
    pub(super) fn begin(
        &mut self,
        format: Format,
        at: TrackPositions,
        out: &mut Vec<Output>,
    ) -> Result<(), Error> {
        let muxer = self.muxer.insert(Muxer::new(format, at));
        let start = muxer.end();
        let audio_start = self.audio.front().map(|frame| frame.time);
        let Some(keyframe) = self.video.front().cloned() else {
            self.shift = start - audio_start.unwrap_or(0);
            return Ok(());
        };

        // Earlier audio plays to a copy of the keyframe, since players need both tracks from the start.
        let earlier = audio_start.filter(|time| keyframe.time - time > MAX_PRIMING);
        if earlier.is_none() {
            self.video.pop();
            let is_priming =
                |frame: &Queued| frame.arrival < keyframe.arrival && frame.is_before(&keyframe);
            while self.audio.front().is_some_and(is_priming) {
                self.audio.pop();
                out.push(Output::Notice(Notice::Priming));
            }
        }

        let delay = if at.number > 0 { REORDERING } else { 0 };
        self.shift = start + i64::from(delay) - earlier.unwrap_or(keyframe.time);

        // A small gap in the video is closed, since players may stop at it.
        let video_end = at.video.cast_signed();
        let time = if start - video_end <= REORDERING.into() { video_end } else { start };
        muxer.begin_video(time, delay, keyframe, out)
    }

    /// Passes on the frames that need not wait for later ones.
    pub(super) fn advance(&mut self, out: &mut Vec<Output>) -> Result<(), Error> {
        while self.step(!self.is_full(), out)? {}
        Ok(())
    }

    /// Passes all frames on, and ends the last part.
    pub(super) fn finish(mut self, out: &mut Vec<Output>) -> Result<(), Error> {
        while self.step(false, out)? {}
        self.muxer.map_or(Ok(()), |mut muxer| muxer.flush(muxer.end(), out))
    }

    /// Passes one frame on. Returns whether there was one.
    fn step(&mut self, may_wait: bool, out: &mut Vec<Output>) -> Result<bool, Error> {
        let Some(muxer) = &mut self.muxer else { return Ok(false) };
        if self.video.is_next(&self.audio, may_wait)
            && let Some(frame) = self.video.pop()
        {
            muxer.push_video(frame.time + self.shift, &frame, out)?;
            return Ok(true);
        }
        if !self.audio.is_next(&self.video, may_wait) {
            return Ok(false);
        }

        // By how much each of the next frames is stamped later than it would be played.
        let horizon = muxer.audio_end(0) + SKEW_TIME;
        let skews = || {
            let played = (0..).map(|n| muxer.audio_end(n)).take_while(|time| *time < horizon);
            self.audio.times().zip(played).map(|(time, played)| time + self.shift - played)
        };
        let has_gap = skews().all(|skew| skew > MAX_SKEW);
        let has_surplus = skews().all(|skew| skew < -MAX_SKEW);
        let is_certain = self.audio.span() >= SKEW_TIME || self.audio.has_paused(&self.video);
        if (has_gap || has_surplus) && !is_certain && may_wait {
            return Ok(false);
        }

        let Some(frame) = self.audio.pop() else { return Ok(false) };
        let time = frame.time + self.shift;
        if has_gap {
            muxer.add_silence(time, out)?;
        }
        if has_surplus {
            let surplus = muxer.audio_end(0) - time;
            self.shift += surplus;
            out.push(Output::Notice(Notice::VideoDelayed { millis: surplus.unsigned_abs() }));
        }
        muxer.push_audio(&frame.data, out)?;
        Ok(true)
    }
}
