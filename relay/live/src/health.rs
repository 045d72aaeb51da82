//! The problems of a node's live streams.

use std::time::{Duration, Instant};

/// Delay from which a stream is late.
const LATE: Duration = Duration::from_secs(5);

/// Time for which a stream must be late, and for which a failure is reported.
const PROBLEM_TIME: Duration = Duration::from_secs(60);

/// A problem for the operator.
#[derive(Clone, Copy, Debug)]
pub struct Problem {
    /// Its name in metrics.
    pub kind: &'static str,
    /// What is wrong.
    pub text: &'static str,
    /// What to do.
    pub remedy: &'static str,
    /// Whether the node has it now.
    pub is_present: bool,
}

/// What has gone wrong lately.
#[derive(Default)]
pub struct Health {
    late_since: Option<Instant>,
    refused_at: Option<Instant>,
    store_failed_at: Option<Instant>,
}

impl Health {
    /// Notes the highest delay of the running streams.
    pub fn on_delay(&mut self, delay: Duration, now: Instant) {
        self.late_since = (delay >= LATE).then(|| self.late_since.unwrap_or(now));
    }

    /// Notes that a stream or a viewer was refused for lack of room.
    pub const fn on_refused(&mut self, now: Instant) {
        self.refused_at = Some(now);
    }

    /// Notes that a part or a film could not be stored.
    pub const fn on_store_failed(&mut self, now: Instant) {
        self.store_failed_at = Some(now);
    }

    /// All problems, present or not.
    pub fn problems(&self, now: Instant) -> [Problem; 3] {
        let is_recent = |time: Instant| now < time + PROBLEM_TIME;
        [
            Problem {
                kind: "live_late",
                text: "a live stream has been more than 5 s late for a minute",
                remedy: "check this machine's clock, its line, and the uplink of the sender; \
                         `live_v1_list` names the stream",
                is_present: !self.late_since.is_none_or(is_recent),
            },
            Problem {
                kind: "live_full",
                text: "live streams or their viewers are refused, since a limit is reached",
                remedy: "raise streams, channels or waiting in [shards.live]",
                is_present: self.refused_at.is_some_and(is_recent),
            },
            Problem {
                kind: "live_not_stored",
                text: "a live stream cannot be stored, so only its sender has the recording",
                remedy: "make room on the disk; the sender then delivers the film by itself",
                is_present: self.store_failed_at.is_some_and(is_recent),
            },
        ]
    }
}
