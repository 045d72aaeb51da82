//! Detects clients that do not read their responses.
//!
//! A response holds memory while its client reads it. hyper asks for the next bytes when it has
//! passed the previous ones on, so a response that is not asked in time belongs to a client that is
//! too slow. Many clients read in bursts: players that have enough for now, and `curl --limit-rate`.
//! So a client may use some of the time that it has saved before.

use nsn_base::sync::lock;
use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

/// Bytes that a client must accept within the limit.
const UNIT: u64 = 64 * 1024;

/// Maximum time that a client can save, in limits: a minute by default.
const MAX_SAVED: u32 = 6;

/// The deadlines of a connection's responses.
#[derive(Clone, Default)]
pub(crate) struct StallWatch(Arc<Mutex<Deadlines>>);

#[derive(Default)]
struct Deadlines {
    /// Whether a deadline was missed.
    has_stalled: bool,
    next_id: u64,
    waiting: HashMap<u64, Instant>,
}

/// The deadline of one response, removed when dropped.
pub(crate) struct StallGuard {
    watch: StallWatch,
    id: u64,
    limit: Duration,
    /// When the time for everything that was passed on ends.
    deadline: Instant,
}

impl StallWatch {
    /// Adds a response. Its client gets `limit` for each 64 KiB.
    pub(crate) fn response(&self, limit: Duration) -> StallGuard {
        let mut deadlines = lock(&self.0);
        let id = deadlines.next_id;
        deadlines.next_id = id.wrapping_add(1);
        StallGuard { watch: self.clone(), id, limit, deadline: Instant::now() }
    }

    /// Whether a response has passed its deadline. Then the connection has to be closed.
    pub(crate) fn check(&self, now: Instant) -> bool {
        let mut deadlines = lock(&self.0);
        deadlines.has_stalled |= deadlines.waiting.values().any(|deadline| *deadline < now);
        deadlines.has_stalled
    }

    /// Time until the earliest deadline; [`Duration::MAX`] without one.
    pub(crate) fn time_left(&self, now: Instant) -> Duration {
        let earliest = lock(&self.0).waiting.values().min().copied();
        earliest.map_or(Duration::MAX, |deadline| deadline.saturating_duration_since(now))
    }

    /// Whether the connection has or had a streamed response.
    pub(crate) fn has_streamed(&self) -> bool {
        lock(&self.0).next_id > 0
    }

    /// The result of the last check.
    pub(crate) fn has_stalled(&self) -> bool {
        lock(&self.0).has_stalled
    }
}

impl StallGuard {
    /// Starts the time for a piece of `bytes` that was passed on.
    pub(crate) fn sent(&mut self, bytes: u64, now: Instant) {
        let units = u32::try_from(bytes.div_ceil(UNIT)).unwrap_or(u32::MAX).max(1);
        let saved = self.deadline.saturating_duration_since(now);
        let saved = saved.min(self.limit.saturating_mul(MAX_SAVED));
        self.deadline = now + saved + self.limit.saturating_mul(units);
        lock(&self.watch.0).waiting.insert(self.id, self.deadline);
    }

    /// Stops the time: the client has accepted what was sent.
    pub(crate) fn accepted(&self) {
        lock(&self.watch.0).waiting.remove(&self.id);
    }
}

impl Drop for StallGuard {
    fn drop(&mut self) {
        self.accepted();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unread_response_stalls_after_its_limit() {
        let (watch, now) = (StallWatch::default(), Instant::now());
        let second = Duration::from_secs(1);
        let (mut slow, mut quick) = (watch.response(second), watch.response(second));
        slow.sent(2 * UNIT, now);
        quick.sent(1, now);
        quick.accepted();
        assert_eq!(watch.time_left(now).as_secs(), 2);
        assert!(!watch.check(now + 2 * second) && !watch.has_stalled());
        assert!(watch.check(now + 3 * second));
        drop(slow);
        assert!(watch.has_stalled());
        assert!(lock(&watch.0).waiting.is_empty());
    }

    #[test]
    fn saved_time_is_bounded() {
        let (watch, now) = (StallWatch::default(), Instant::now());
        let second = Duration::from_secs(1);
        let mut response = watch.response(second);
        for _ in 0..100 {
            response.sent(UNIT, now);
        }
        assert!(!watch.check(now + 7 * second));
        assert!(watch.check(now + 8 * second));
    }
}
