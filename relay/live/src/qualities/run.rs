//! One run of ffmpeg: the parts that it has got, and whether it keeps up with them.

use super::{MAX_LAG, Place, RunId, Settings};
use nsn_media::{
    frame::Frame,
    segmenter::{MAX_HELD_PICTURES, Part, RemuxError, Remuxer},
};
use std::{
    collections::VecDeque,
    iter::repeat_n,
    time::{Duration, Instant},
};

/// Time without a frame in either direction after which ffmpeg is taken to wait for input.
const IDLE_TIME: Duration = Duration::from_millis(400);

/// A part of the source whose counterpart is not made yet.
struct Waiting {
    place: Place,
    len: usize,
}

pub(super) struct Run {
    pub(super) id: RunId,
    pub(super) settings: Settings,
    pub(super) started_at: Instant,
    /// When its input has ended.
    pub(super) closed_at: Option<Instant>,
    remuxer: Remuxer,
    waiting: VecDeque<Waiting>,
    /// When each frame was passed on for which a picture is missing.
    fed_at: VecDeque<Instant>,
    active_at: Instant,
}

impl Run {
    pub(super) fn new(id: RunId, settings: Settings, now: Instant) -> Self {
        Self {
            id,
            settings,
            started_at: now,
            closed_at: None,
            remuxer: Remuxer::default(),
            waiting: VecDeque::new(),
            fed_at: VecDeque::new(),
            active_at: now,
        }
    }

    /// Takes a part of the source, and returns the input for ffmpeg.
    pub(super) fn push_part(
        &mut self,
        place: Place,
        part: &Part,
        now: Instant,
    ) -> Result<Vec<u8>, RemuxError> {
        let input = self.remuxer.push_part(part)?;
        self.waiting.push_back(Waiting { place, len: part.bytes.len() });

        let frames = self.remuxer.missing_pictures().saturating_sub(self.fed_at.len());
        self.fed_at.extend(repeat_n(now, frames));
        if frames > 0 {
            self.active_at = now;
        }
        Ok(input)
    }

    /// Takes a frame of ffmpeg.
    pub(super) fn push_frame(&mut self, frame: Frame, now: Instant) -> Result<(), RemuxError> {
        self.remuxer.push_frame(frame)?;
        self.fed_at.drain(..self.fed_at.len().saturating_sub(self.remuxer.missing_pictures()));
        self.active_at = now;
        Ok(())
    }

    /// Takes note that ffmpeg has returned all that it could decode.
    pub(super) fn finish(&mut self) {
        self.remuxer.finish();
        self.fed_at.clear();
    }

    /// The next part that is complete.
    pub(super) fn pop(&mut self, now: Instant) -> Result<Option<(Place, Part)>, RemuxError> {
        let part = self.remuxer.pop(now >= self.active_at + IDLE_TIME)?;
        Ok(part.and_then(|part| Some((self.waiting.pop_front()?.place, part))))
    }

    /// Whether it has made its last part.
    pub(super) fn is_done(&self) -> bool {
        self.closed_at.is_some() && self.waiting.is_empty()
    }

    /// Whether a picture is overdue. A decoder may hold some until further frames or the end arrive.
    pub(super) fn is_late(&self, now: Instant) -> bool {
        let due_since = self.fed_at.get(MAX_HELD_PICTURES).copied().or(self.closed_at);
        due_since.is_some_and(|since| now >= since + MAX_LAG)
    }

    /// Bytes of the source's parts that wait.
    pub(super) fn waiting_len(&self) -> usize {
        self.waiting.iter().map(|part| part.len).sum()
    }
}
