//! Sorts the frames of two tracks by time. A frame waits only until the other track has reached it.

use super::clock::MAX_LAG;
use std::collections::VecDeque;

/// Milliseconds, beyond its usual lag, for which frames wait for a track that has paused.
const PAUSED_WAIT: i64 = 500;

/// Bytes and frames of a track beyond which nothing waits.
const MAX_LEN: usize = 48 * 1024 * 1024;
const MAX_FRAMES: usize = 8192;

/// A frame with its time in milliseconds.
#[derive(Clone)]
pub(super) struct Queued {
    pub(super) time: i64,
    /// Number of frames that have arrived before it.
    pub(super) arrival: u64,
    pub(super) composition_offset: i32,
    pub(super) is_key: bool,
    pub(super) data: Vec<u8>,
}

impl Queued {
    pub(super) fn is_before(&self, other: &Self) -> bool {
        (self.time, self.arrival) < (other.time, other.arrival)
    }
}

/// The waiting frames of one track.
#[derive(Default)]
pub(super) struct Queue {
    frames: VecDeque<Queued>,
    len: usize,
    /// Time of the latest frame; `None` if the stream has no such track.
    latest: Option<i64>,
    /// By how much the other track was ahead then.
    lag: i64,
}

impl Queue {
    pub(super) fn push(&mut self, frame: Queued, other: &Self) {
        self.latest = Some(frame.time);
        self.lag = other.latest.map_or(0, |time| (time - frame.time).max(0));
        self.len += frame.data.len();
        self.frames.push_back(frame);
    }

    pub(super) fn pop(&mut self) -> Option<Queued> {
        self.frames.pop_front().inspect(|frame| self.len -= frame.data.len())
    }

    pub(super) fn front(&self) -> Option<&Queued> {
        self.frames.front()
    }

    pub(super) fn times(&self) -> impl Iterator<Item = i64> {
        self.frames.iter().map(|frame| frame.time)
    }

    /// Milliseconds from its first frame to its last one.
    pub(super) fn span(&self) -> i64 {
        self.front().zip(self.latest).map_or(0, |(first, latest)| latest - first.time)
    }

    pub(super) const fn has_track(&self) -> bool {
        self.latest.is_some()
    }

    pub(super) fn is_full(&self) -> bool {
        self.len > MAX_LEN || self.frames.len() > MAX_FRAMES
    }

    /// Whether its frames have ceased while those of the other track go on.
    pub(super) fn has_paused(&self, other: &Self) -> bool {
        self.latest.zip(other.latest).is_some_and(|(own, other)| other - own > MAX_LAG)
    }

    /// Whether its first frame is the next one of the stream.
    pub(super) fn is_next(&self, other: &Self, may_wait: bool) -> bool {
        match (self.front(), other.front()) {
            (None, _) => false,
            (Some(own), Some(other)) => own.is_before(other),
            (Some(_), None) if !may_wait || !other.has_track() => true,
            (Some(_), None) => other.has_paused(self) && self.span() > other.lag + PAUSED_WAIT,
        }
    }
}
