//! Turns the stamps of two tracks into times on one line, without the encoder's jumps. All are milliseconds.

use super::Notice;
use std::collections::VecDeque;

/// Time by which one track may arrive after the other. Tracks that begin further apart have separate clocks.
pub(super) const MAX_LAG: i64 = 4000;

/// Steps of a stamp beyond which it has jumped, unless the other track has gone on meanwhile.
const MAX_STEP: i64 = 2000;
const MAX_STEP_BACK: i64 = 100;

/// Longest pause that is kept of a video without audio, such as a still screen.
const MAX_STILL: i64 = 60_000;

/// Maximum number of the other track's jumps that a clock remembers.
const MAX_JUMPS: usize = 16;

/// The clock of a track.
#[derive(Default)]
pub(super) struct Clock {
    latest: Option<Reading>,
    /// The time from that until its next frame is due.
    interval: i64,
    /// By how much the other track was ahead at its latest frame.
    lag: i64,
    /// Jumps of the other track that this one may still make. It then gets the same correction.
    jumps: VecDeque<Jump>,
    /// Number of audio frames since the last one with a stamp of its own.
    batched: i64,
}

#[derive(Clone, Copy)]
struct Reading {
    stamp: u32,
    time: i64,
}

#[derive(Clone, Copy)]
struct Jump {
    at: i64,
    correction: i64,
}

/// The time of a frame, and what was done to find it.
pub(super) struct Timed {
    pub(super) time: i64,
    pub(super) notice: Option<Notice>,
}

impl Reading {
    fn step_to(self, stamp: u32) -> i64 {
        stamp.wrapping_sub(self.stamp).cast_signed().into()
    }
}

impl Clock {
    pub(super) fn video(&mut self, stamp: u32, audio: &mut Self) -> Timed {
        let max_step = if audio.latest.is_some() { MAX_STEP } else { MAX_STILL };
        self.read(stamp, max_step, audio)
    }

    /// Frames of `micros` microseconds that share a stamp follow each other: phones stamp whole buffers.
    pub(super) fn audio(&mut self, stamp: u32, micros: i64, video: &mut Self) -> Timed {
        let is_batched = |latest: &Reading| (0..micros / 2000).contains(&latest.step_to(stamp));
        if let Some(latest) = self.latest.filter(is_batched) {
            self.batched += 1;
            self.interval = (self.batched + 1) * micros / 1000;
            return Timed { time: latest.time + self.batched * micros / 1000, notice: None };
        }

        self.batched = 0;
        let timed = self.read(stamp, MAX_STEP, video);
        self.interval = micros / 1000;
        timed
    }

    fn read(&mut self, stamp: u32, max_step: i64, other: &mut Self) -> Timed {
        let timed = match (self.latest, other.latest) {
            (Some(latest), _) => self.follow(latest, stamp, max_step, other),
            (None, Some(other)) => match other.step_to(stamp) {
                step if step.abs() <= MAX_LAG => Timed { time: other.time + step, notice: None },
                _ => Timed { time: other.time, notice: Some(Notice::SeparateClocks) },
            },
            (None, None) => Timed { time: 0, notice: None },
        };

        let time = timed.time;
        self.interval = self.latest.map_or(1, |latest| (time - latest.time).clamp(1, MAX_STEP));
        self.latest = Some(Reading { stamp, time });
        self.lag = other.latest.map_or(0, |other| other.time - time);
        self.jumps.retain(|jump| time < jump.at + MAX_STEP);
        timed
    }

    fn follow(&mut self, latest: Reading, stamp: u32, max_step: i64, other: &mut Self) -> Timed {
        let stated = latest.time + latest.step_to(stamp);
        let other_time = other.latest.map_or(latest.time, |other| other.time);
        // Later than its next frame if only this track has paused.
        let expected = (other_time - self.lag).max(latest.time + self.interval);

        // It has made as many of the other track's jumps as bring it nearest to that.
        let corrected = |count: usize| {
            stated + self.jumps.iter().take(count).map(|jump| jump.correction).sum::<i64>()
        };
        let counts = 0..=self.jumps.len();
        let count = counts.min_by_key(|count| (corrected(*count) - expected).abs()).unwrap_or(0);
        let time = corrected(count);

        let plausible = latest.time - MAX_STEP_BACK..=(expected + max_step).max(other_time);
        if plausible.contains(&time) {
            self.jumps.drain(..count);
            return Timed { time, notice: None };
        }

        if other.latest.is_some() && other.jumps.len() < MAX_JUMPS {
            other.jumps.push_back(Jump { at: expected, correction: expected - stated });
        }
        Timed { time: expected, notice: Some(Notice::Jump) }
    }
}
