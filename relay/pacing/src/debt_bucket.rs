//! A token bucket of bytes that can go into debt.

use std::time::{Duration, Instant};

/// A token bucket in which a positive level permits a piece of any size; the level may become
/// negative. Pieces thus need not fit into the bucket. In any period at most `rate` times its
/// duration, plus the burst and one piece, is sent.
#[derive(Clone, Copy, Debug)]
pub struct DebtBucket {
    /// Bytes per second; 0 disables the limit.
    rate: u64,
    burst: u64,
    /// Negative while in debt.
    level: f64,
    filled: Instant,
}

impl DebtBucket {
    /// A full bucket for `rate` bytes per second, at most `burst` bytes at once.
    pub fn full(rate: u64, burst: u64, now: Instant) -> Self {
        Self { rate, burst, level: real(burst), filled: now }
    }

    /// Changes rate and burst, and keeps the debt.
    pub(crate) fn adjust(&mut self, rate: u64, burst: u64, now: Instant) {
        self.fill(now);
        (self.rate, self.burst, self.level) = (rate, burst, self.level.min(real(burst)));
    }

    /// Takes `bytes`, whatever the level.
    pub fn spend(&mut self, bytes: u32, now: Instant) {
        if self.rate > 0 {
            self.fill(now);
            self.level -= f64::from(bytes);
        }
    }

    /// When a piece may be sent; `None` for now.
    pub fn wait(&mut self, now: Instant) -> Option<Instant> {
        if self.rate == 0 {
            return None;
        }
        self.fill(now);
        if self.level > 0.0 {
            return None;
        }
        // One microsecond is added, so that rounding cannot leave the level at 0.
        let wait = Duration::from_secs_f64(-self.level / real(self.rate));
        Some(now + wait + Duration::from_micros(1))
    }

    /// Whether the bucket is full, and can be replaced by a new one.
    pub fn is_full(&mut self, now: Instant) -> bool {
        self.fill(now);
        self.rate == 0 || self.level >= real(self.burst)
    }

    fn fill(&mut self, now: Instant) {
        let gained = now.saturating_duration_since(self.filled).as_secs_f64() * real(self.rate);
        self.level = (self.level + gained).min(real(self.burst));
        self.filled = self.filled.max(now);
    }
}

fn real(bytes: u64) -> f64 {
    bytes as f64
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn debt_delays_the_next_piece() {
        let now = Instant::now();
        let mut bucket = DebtBucket::full(1000, 500, now);
        assert_eq!(bucket.wait(now), None);
        bucket.spend(1500, now);
        let at = bucket.wait(now).unwrap();
        assert_eq!(at - now, Duration::from_secs(1) + Duration::from_micros(1));
        assert!(bucket.wait(now + Duration::from_millis(999)).is_some());
        assert_eq!(bucket.wait(at), None);
        assert!(!bucket.is_full(at) && bucket.is_full(at + Duration::from_millis(500)));
    }

    #[test]
    fn rate_of_0_is_unlimited() {
        let now = Instant::now();
        let mut bucket = DebtBucket::full(0, 0, now);
        bucket.spend(u32::MAX, now);
        assert_eq!(bucket.wait(now), None);
        assert!(bucket.is_full(now));
    }

    proptest! {
        #[test]
        fn sent_bytes_stay_within_rate_and_burst(
            rate in 1u64..1_000_000,
            burst in 1u64..1_000_000,
            steps in prop::collection::vec((0u64..2000, 1u32..100_000), 1..200),
        ) {
            let start = Instant::now();
            let (mut now, mut sent) = (start, 0.0);
            let mut bucket = DebtBucket::full(rate, burst, start);
            for (ms, piece) in steps {
                now += Duration::from_millis(ms);
                if bucket.wait(now).is_none() {
                    let max_sent = real(rate) * (now - start).as_secs_f64() + real(burst);
                    prop_assert!(sent <= max_sent + 1.0);
                    bucket.spend(piece, now);
                    sent += f64::from(piece);
                }
            }
        }

        #[test]
        fn piece_may_go_after_the_returned_wait(rate in 1u64..u64::from(u32::MAX), debt: u32) {
            let now = Instant::now();
            let mut bucket = DebtBucket::full(rate, 1, now);
            bucket.spend(debt, now);
            if let Some(at) = bucket.wait(now) {
                prop_assert!(at > now);
                prop_assert_eq!(bucket.wait(at), None);
            }
        }
    }
}
