//! Tells downloads from players, by how fast a client reads.

use std::time::{Duration, Instant};

/// Bytes that a client must read to count as fast. Less than this disappears in the buffers of any connection.
const MIN_BYTES: usize = 512 * 1024;

/// Rate from which a client is fast, in bytes a second: 80 Mbit/s, which is more than a film needs.
const FAST_RATE: f64 = 10e6;

/// What a client has read since a point in time.
pub(super) struct Speed {
    since: Instant,
    bytes: usize,
}

impl Speed {
    pub(super) fn new(now: Instant) -> Self {
        Self { since: now, bytes: 0 }
    }

    pub(super) fn add(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_add(bytes);
    }

    /// Whether the client was fast since the last call. The measurement begins again.
    pub(super) fn take_is_fast(&mut self, now: Instant) -> bool {
        let Self { since, bytes } = std::mem::replace(self, Self::new(now));
        let allowed = Duration::from_secs_f64(bytes as f64 / FAST_RATE);
        bytes >= MIN_BYTES && now.saturating_duration_since(since) <= allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1024 * 1024;

    #[test]
    fn only_the_last_shard_counts() {
        let mut now = Instant::now();
        let mut speed = Speed::new(now);
        let mut reads = |bytes, millis| {
            speed.add(bytes);
            now += Duration::from_millis(millis);
            speed.take_is_fast(now)
        };

        assert!(reads(MIB, 100));
        assert!(!reads(MIB, 110));
        assert!(reads(MIB, 1));
        assert!(!reads(MIN_BYTES - 1, 0));
    }
}
