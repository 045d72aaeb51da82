//! Rate limits by message author: a token bucket for each author and topic, and a common one for
//! all unbound authors.
//!
//! A binding costs a deposit and links the key to an account; a key alone costs nothing. So unbound
//! authors have a low limit on each topic and share another one over all topics, which bounds an
//! author with many keys. A bound author has a higher limit and does not use the common one.

use super::{Config, Topic};
use crate::OverlayKey;
use lru::LruCache;
use nsn_base::token_bucket::{TokenBucket, TokenRate};
use std::{
    num::NonZeroUsize,
    time::{Duration, Instant},
};

/// Rate limits of messages and of bytes of payload.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rate {
    messages: TokenRate,
    bytes: TokenRate,
}

impl Rate {
    /// A multiple of the limits of an unbound author.
    fn times(factor: u32, config: &Config) -> Self {
        let [messages, bytes] = [config.unbound_messages, config.unbound_bytes].map(|rate| {
            let rate = rate.saturating_mul(factor);
            let burst = config.unbound_saved.saturating_mul(rate).as_secs();
            TokenRate::per_second(rate, u32::try_from(burst).unwrap_or(u32::MAX))
        });
        Self { messages, bytes }
    }

    /// Length of the largest payload that can pass.
    pub(crate) fn max_bytes(self) -> usize {
        if self.messages.burst() == 0 { 0 } else { self.bytes.burst() as usize }
    }

    /// Time that a message with a payload of `bytes` takes at this rate.
    pub(crate) fn time_for(self, bytes: u32) -> Duration {
        self.messages.time_for(1).max(self.bytes.time_for(bytes))
    }

    fn allows(self, bytes: u32) -> bool {
        self.messages.burst() > 0 && bytes <= self.bytes.burst()
    }
}

/// The configured rate limits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rates {
    pub(crate) unbound: Rate,
    pub(crate) bound: Rate,
    /// That of all unbound authors together.
    pub(crate) common: Rate,
}

impl Rates {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            unbound: Rate::times(1, config),
            bound: Rate::times(config.bound_times, config),
            common: Rate::times(config.unbound_authors, config),
        }
    }

    /// The rate of one author on one topic.
    pub(crate) fn of(&self, is_bound: bool) -> Rate {
        if is_bound { self.bound } else { self.unbound }
    }

    /// Whether a payload of `bytes` passes when the buckets are full.
    pub(crate) fn allows(&self, is_bound: bool, bytes: u32) -> bool {
        self.of(is_bound).allows(bytes) && (is_bound || self.common.allows(bytes))
    }
}

/// Token buckets for messages and bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Bucket {
    messages: TokenBucket,
    bytes: TokenBucket,
}

impl Bucket {
    pub(crate) fn empty(rate: Rate, now: Instant) -> Self {
        let mut bucket = Self::default();
        bucket.drain(rate, now);
        bucket
    }

    /// Takes all tokens that there are.
    pub(crate) fn drain(&mut self, rate: Rate, now: Instant) {
        self.messages.take(rate.messages, self.messages.available(rate.messages, now), now);
        self.bytes.take(rate.bytes, self.bytes.available(rate.bytes, now), now);
    }

    /// Time at which it has the tokens for a payload of `bytes`.
    pub(crate) fn ready_at(&self, rate: Rate, bytes: u32, now: Instant) -> Instant {
        let message_at = self.messages.ready_at(rate.messages, 1, now);
        message_at.max(self.bytes.ready_at(rate.bytes, bytes, now))
    }

    fn can_take(&self, rate: Rate, bytes: u32, now: Instant) -> bool {
        self.messages.available(rate.messages, now) > 0
            && self.bytes.available(rate.bytes, now) >= bytes
    }

    pub(crate) fn take(&mut self, rate: Rate, bytes: u32, now: Instant) {
        self.messages.take(rate.messages, 1, now);
        self.bytes.take(rate.bytes, bytes, now);
    }
}

/// Rate limits of all authors. The caller passes the time.
pub(crate) struct AuthorRateLimiter {
    rates: Rates,
    authors: LruCache<(OverlayKey, Topic), Bucket>,
    /// Common bucket of all unbound authors.
    shared: Bucket,
}

impl AuthorRateLimiter {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            rates: Rates::new(config),
            // An evicted author returns with a full bucket, which a new key would have as well.
            authors: LruCache::new(
                NonZeroUsize::new(config.unbound_table).unwrap_or(NonZeroUsize::MIN),
            ),
            shared: Bucket::default(),
        }
    }

    /// Takes tokens for a payload of `bytes` and returns true, or returns false and takes none,
    /// neither from the author's bucket nor from the common one.
    pub(crate) fn take(
        &mut self,
        author: OverlayKey,
        bound: bool,
        topic: Topic,
        bytes: usize,
        now: Instant,
    ) -> bool {
        let Ok(bytes) = u32::try_from(bytes) else { return false };
        let rate = self.rates.of(bound);
        let bucket = self.authors.get_or_insert_mut((author, topic), Bucket::default);
        let allowed = bucket.can_take(rate, bytes, now)
            && (bound || self.shared.can_take(self.rates.common, bytes, now));
        if allowed {
            bucket.take(rate, bytes, now);
            if !bound {
                self.shared.take(self.rates.common, bytes, now);
            }
        }
        allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config() -> Config {
        Config {
            unbound_messages: 10,
            unbound_bytes: 1000,
            unbound_saved: Duration::from_secs(2),
            unbound_authors: 3,
            unbound_table: 4,
            ..Config::default()
        }
    }

    fn key(n: u8) -> OverlayKey {
        [n; 32]
    }

    #[test]
    fn author_has_a_burst_then_its_rate() {
        let now = Instant::now();
        let mut limiter = AuthorRateLimiter::new(&config());
        let mut taken =
            |at| (0..100).filter(|_| limiter.take(key(1), false, Topic::Tasks, 1, at)).count();
        assert_eq!(taken(now), 20, "a burst of two seconds");
        assert_eq!(taken(now + Duration::from_millis(500)), 5);
        assert_eq!(taken(now + Duration::from_secs(3600)), 20, "the burst is bounded");
    }

    #[test]
    fn bytes_are_limited_for_each_topic() {
        let now = Instant::now();
        let mut limiter = AuthorRateLimiter::new(&config());
        assert!(!limiter.take(key(1), false, Topic::Tasks, 2001, now), "larger than the burst");
        assert!(limiter.take(key(1), false, Topic::Tasks, 2000, now));
        assert!(!limiter.take(key(1), false, Topic::Tasks, 1, now));
        assert!(limiter.take(key(1), false, Topic::Video, 2000, now));
    }

    #[test]
    fn bound_author_does_not_use_the_common_limit() {
        let now = Instant::now();
        let mut limiter = AuthorRateLimiter::new(&Config { bound_times: 5, ..config() });
        let mut taken = |author, bound| {
            (0..200).filter(|_| limiter.take(key(author), bound, Topic::Tasks, 1, now)).count()
        };
        assert_eq!(taken(1, true), 100);
        assert_eq!([2, 3, 4, 5].map(|author| taken(author, false)), [20, 20, 20, 0]);
    }

    #[test]
    fn many_unbound_keys_share_the_common_limit() {
        let now = Instant::now();
        let mut limiter = AuthorRateLimiter::new(&config());
        let sent = (0..200u8)
            .flat_map(|n| std::iter::repeat_n(n, 20))
            .filter(|n| limiter.take(key(*n), false, Topic::Tasks, 1, now))
            .count();
        assert_eq!(sent, 60, "the burst of three authors");
        assert!(limiter.authors.len() <= 4);
    }
}
