//! The requests that wait for an answer from one peer. The caller passes the time.
//!
//! Their bytes are limited by delay, as in LEDBAT (RFC 6817): the limit grows while answers come about as quickly as
//! the quickest of late, and shrinks when they take longer. That keeps queues short on both lines, in QUIC and in TCP, so a small message
//! waits behind few pieces. A peer that does not answer keeps its window full, and is asked for nothing else.

use super::frame::Part;
use crate::pieces::PIECE_BYTES;
use std::time::{Duration, Instant};

/// Maximum number of requests. A peer's queue holds twice as many answers.
pub(super) const MAX_REQUESTS: usize = 64;

/// Limits of the bytes in flight.
const FIRST_LIMIT: usize = 2 * PIECE_BYTES;
const MAX_LIMIT: usize = MAX_REQUESTS * PIECE_BYTES;

/// Time by which an answer may be slower than the quickest one.
const TARGET_DELAY: Duration = Duration::from_millis(30);

/// Time after which a new period for the quickest answer begins. A path can become slower for good, or by other traffic.
const PERIOD: Duration = Duration::from_secs(15);

/// Time after which a request is forgotten.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Time without requests after the peer has answered that it is busy.
const BUSY_PAUSE: Duration = Duration::from_secs(1);

struct Request {
    part: Part,
    /// Expected length of the answer.
    bytes: usize,
    sent: Instant,
}

/// The time of the quickest answer in this period and the one before.
struct Quickest {
    previous: Duration,
    current: Duration,
    period_began: Option<Instant>,
}

impl Quickest {
    /// Adds the time of an answer, and returns the quickest.
    fn update(&mut self, time: Duration, now: Instant) -> Duration {
        if self.period_began.is_none_or(|began| now - began > PERIOD) {
            *self = Self { previous: self.current, current: time, period_began: Some(now) };
        }
        self.current = self.current.min(time);
        self.current.min(self.previous)
    }
}

pub(super) struct Window {
    requests: Vec<Request>,
    bytes: usize,
    limit: usize,
    quickest: Quickest,
    paused_until: Option<Instant>,
    last_answer_at: Option<Instant>,
}

impl Window {
    pub(super) fn new() -> Self {
        Self {
            requests: Vec::new(),
            bytes: 0,
            limit: FIRST_LIMIT,
            quickest: Quickest {
                previous: Duration::MAX,
                current: Duration::MAX,
                period_began: None,
            },
            paused_until: None,
            last_answer_at: None,
        }
    }

    pub(super) fn has_room(&self, now: Instant) -> bool {
        self.bytes < self.limit
            && self.requests.len() < MAX_REQUESTS
            && self.paused_until.is_none_or(|until| until <= now)
    }

    pub(super) fn has_answered_within(&self, time: Duration, now: Instant) -> bool {
        self.last_answer_at.is_some_and(|at| now - at <= time)
    }

    pub(super) fn contains(&self, part: Part) -> bool {
        self.requests.iter().any(|request| request.part == part)
    }

    pub(super) fn push(&mut self, part: Part, bytes: usize, now: Instant) {
        self.requests.push(Request { part, bytes, sent: now });
        self.bytes += bytes;
    }

    fn take(&mut self, part: Part) -> Option<Request> {
        let request =
            self.requests.swap_remove(self.requests.iter().position(|it| it.part == part)?);
        self.bytes -= request.bytes;
        Some(request)
    }

    /// Ends a request that has got its data, and returns its time. `None` if there is no such request.
    pub(super) fn on_answer(&mut self, part: Part, now: Instant) -> Option<Duration> {
        let is_limiting = self.bytes >= self.limit;
        let Request { bytes, sent, .. } = self.take(part)?;
        let time = now - sent;
        self.last_answer_at = Some(now);

        if time > self.quickest.update(time, now) + TARGET_DELAY {
            self.limit = self.limit.saturating_sub(bytes / 2).max(PIECE_BYTES);
        } else if is_limiting {
            self.limit = (self.limit + bytes).min(MAX_LIMIT);
        }
        Some(time)
    }

    /// Ends a request that the peer has refused. Returns whether there was one.
    pub(super) fn on_refusal(&mut self, part: Part) -> bool {
        self.take(part).is_some()
    }

    /// Forgets all requests, whose answers may be lost.
    pub(super) fn abandon(&mut self) {
        self.requests.clear();
        self.bytes = 0;
    }

    pub(super) fn pause(&mut self, now: Instant) {
        self.paused_until = Some(now + BUSY_PAUSE);
    }

    pub(super) fn expire(&mut self, now: Instant) {
        for request in self.requests.extract_if(.., |request| now - request.sent > TIMEOUT) {
            self.bytes -= request.bytes;
            self.limit = PIECE_BYTES;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message_key::Key;

    /// Fills the window and answers all requests after `millis`. Returns their number.
    fn round(window: &mut Window, millis: u64) -> u32 {
        let now = Instant::now();
        let part = |piece| Part { key: Key([0; 16]), piece: Some(piece) };
        let mut count = 0;
        while window.has_room(now) {
            window.push(part(count), PIECE_BYTES, now);
            count += 1;
        }
        for piece in 0..count {
            window.on_answer(part(piece), now + Duration::from_millis(millis)).unwrap();
        }
        count
    }

    #[test]
    fn quickest_answer_counts_for_two_periods() {
        let mut quickest = Window::new().quickest;
        let start = Instant::now();
        let answers = [(0, 100), (10, 200), (20, 200), (30, 300), (40, 300)];
        let times = answers.map(|(secs, millis)| {
            quickest
                .update(Duration::from_millis(millis), start + Duration::from_secs(secs))
                .as_millis()
        });
        assert_eq!(times, [100, 100, 100, 100, 200]);
    }

    #[test]
    fn window_grows_with_quick_answers_and_shrinks_with_slow_ones() {
        let mut window = Window::new();
        let quick = [(); 70].map(|()| round(&mut window, 100));
        assert!(quick.is_sorted() && quick[0] == 2 && quick[69] as usize == MAX_REQUESTS);
        assert_eq!([(); 8].map(|()| round(&mut window, 200)), [64, 32, 16, 8, 4, 2, 1, 1]);
    }
}
