//! Token buckets for rate limits. The caller passes the time.

use std::time::{Duration, Instant};

/// Refill rate and capacity of a token bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenRate {
    /// Time in which one token is added.
    interval: Duration,
    burst: u32,
}

impl TokenRate {
    /// Adds `tokens` each second, at least one; a full bucket holds `burst`.
    pub fn per_second(tokens: u32, burst: u32) -> Self {
        Self { interval: Duration::from_secs(1) / tokens.max(1), burst }
    }

    /// Adds `tokens` each minute, at least one; a full bucket holds those of one minute.
    pub fn per_minute(tokens: u32) -> Self {
        let burst = tokens.max(1);
        Self { interval: Duration::from_secs(60) / burst, burst }
    }

    /// Number of tokens in a full bucket.
    pub fn burst(self) -> u32 {
        self.burst
    }

    /// Time in which this many tokens are added.
    pub fn time_for(self, tokens: u32) -> Duration {
        self.interval.saturating_mul(tokens)
    }
}

/// A token bucket, stored as the time at which it is full again. A new one is full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TokenBucket(Option<Instant>);

impl TokenBucket {
    /// Number of tokens in the bucket.
    pub fn available(self, rate: TokenRate, now: Instant) -> u32 {
        let missing = self.full_at(now).saturating_duration_since(now).as_nanos();
        let missing = missing.div_ceil(rate.interval.as_nanos().max(1));
        rate.burst.saturating_sub(u32::try_from(missing).unwrap_or(u32::MAX))
    }

    /// Time at which the bucket has this many tokens, or is full if it cannot hold them.
    pub fn ready_at(self, rate: TokenRate, tokens: u32, now: Instant) -> Instant {
        let spare = rate.time_for(rate.burst.saturating_sub(tokens));
        self.full_at(now).checked_sub(spare).map_or(now, |ready| ready.max(now))
    }

    /// Time at which the bucket is full; `now` if it is.
    pub fn full_at(self, now: Instant) -> Instant {
        self.0.map_or(now, |full_at| full_at.max(now))
    }

    /// Whether the bucket is full, so that a new one can replace it.
    pub fn is_full(self, now: Instant) -> bool {
        self.full_at(now) == now
    }

    /// Takes tokens. If there are fewer, the next ones to be added are taken too.
    pub fn take(&mut self, rate: TokenRate, tokens: u32, now: Instant) {
        self.0 = Some(self.full_at(now) + rate.time_for(tokens));
    }

    /// Puts tokens back that were taken.
    pub fn refund(&mut self, rate: TokenRate, tokens: u32) {
        self.0 = self.0.and_then(|full_at| full_at.checked_sub(rate.time_for(tokens)));
    }

    /// Takes one token and returns true, or returns false if there is none.
    pub fn try_take(&mut self, rate: TokenRate, now: Instant) -> bool {
        let allowed = self.available(rate, now) > 0;
        if allowed {
            self.take(rate, 1, now);
        }
        allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn tokens_are_refilled_up_to_the_burst() {
        let (rate, now) = (TokenRate::per_second(10, 20), Instant::now());
        let mut bucket = TokenBucket::default();
        assert_eq!((0..100).filter(|_| bucket.try_take(rate, now)).count(), 20);
        assert_eq!(bucket.available(rate, now + Duration::from_millis(99)), 0);
        assert_eq!(bucket.available(rate, now + Duration::from_millis(500)), 5);
        assert_eq!(bucket.ready_at(rate, 5, now), now + Duration::from_millis(500));
        assert!(!bucket.is_full(now + Duration::from_millis(1999)));
        assert!(bucket.is_full(now + Duration::from_secs(2)));
        assert_eq!(bucket.available(rate, now + Duration::from_secs(3600)), 20);
        assert_eq!(bucket.ready_at(rate, 100, now), now + Duration::from_secs(2));
    }

    proptest! {
        #[test]
        fn burst_and_rate_are_never_exceeded(
            waits in prop::collection::vec(0u64..400, 1..200),
            per_second in 1u32..100,
            burst in 0u32..50,
        ) {
            let (rate, start) = (TokenRate::per_second(per_second, burst), Instant::now());
            let (mut bucket, mut now, mut taken) = (TokenBucket::default(), start, 0);
            for wait in waits {
                now += Duration::from_millis(wait);
                let ready = bucket.ready_at(rate, 1, now);
                let allowed = bucket.try_take(rate, now);
                prop_assert_eq!(allowed, burst > 0 && ready == now);
                taken += u32::from(allowed);
                let refilled = (now - start).as_secs_f64() * f64::from(per_second);
                prop_assert!(f64::from(taken) <= f64::from(burst) + refilled + 1e-2);
            }
        }
    }
}
