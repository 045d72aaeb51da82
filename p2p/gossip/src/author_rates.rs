//! Rate limits by message author: a token bucket for each author and topic, and a common one for
//! all unbound authors.
//!
//! A binding costs a deposit and links the key to an account; a key alone costs nothing. So unbound
//! authors have a low limit on each topic and share another one over all topics, which bounds an
//! author with many keys. A bound author has a higher limit and does not use the common one.
//!
//! Messages that gossipsub pushes are judged by their arrival, as released nodes do. Pulled ones are judged by their
//! creation times, since those of half a minute can arrive at once. Each span of time is spent once, whichever way its
//! messages come, so back-dating does not multiply what an author can send.

use super::{Config, Topic};
use crate::{OverlayKey, envelope::millis};
use lru::LruCache;
use nsn_base::token_bucket::{TokenBucket, TokenRate};
use std::{
    collections::VecDeque,
    num::NonZeroUsize,
    time::{Duration, Instant},
};

/// Number of spans into which `max_ttl` is divided.
const SPANS: u64 = 32;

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

/// A message that counts towards its author's rate.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Charge {
    pub(crate) author: OverlayKey,
    pub(crate) is_bound: bool,
    pub(crate) topic: Topic,
    pub(crate) created_ms: u64,
    /// Length of its payload.
    pub(crate) bytes: usize,
}

impl Charge {
    fn tokens(self) -> u32 {
        u32::try_from(self.bytes).unwrap_or(u32::MAX)
    }
}

/// The messages that were created in one span, as the times that their number and their bytes take at their rate.
#[derive(Clone, Copy, Debug)]
struct Spending {
    span: u64,
    times: [Duration; 2],
}

/// What an author has used, or all unbound authors together.
#[derive(Default)]
struct Account {
    bucket: Bucket,
    /// In the order of their spans.
    spent: VecDeque<Spending>,
}

impl Account {
    /// Whether a token bucket would have passed all messages at their creation times, with a further one.
    fn can_spend(&self, new: Spending, span_time: Duration, burst: Duration) -> bool {
        let earlier = self.spent.iter().filter(|it| it.span <= new.span);
        let later = self.spent.iter().filter(|it| it.span > new.span);
        let mut debts = [Duration::ZERO; 2];
        let mut last_span = 0;

        earlier.chain([&new]).chain(later).all(|spending| {
            let spans = spending.span - std::mem::replace(&mut last_span, spending.span);
            let repaid = span_time.saturating_mul(u32::try_from(spans).unwrap_or(u32::MAX));
            for (debt, time) in debts.iter_mut().zip(spending.times) {
                *debt = debt.saturating_sub(repaid) + time;
            }
            spending.span < new.span || debts.iter().all(|debt| *debt <= burst + span_time)
        })
    }

    fn spend(&mut self, new: Spending, first_span: u64) {
        while self.spent.pop_front_if(|it| it.span < first_span).is_some() {}
        let place = self.spent.partition_point(|it| it.span < new.span);
        match self.spent.get_mut(place).filter(|it| it.span == new.span) {
            Some(known) => {
                known.times.iter_mut().zip(new.times).for_each(|(sum, time)| *sum += time)
            }
            None => self.spent.insert(place, new),
        }
    }
}

#[derive(Default)]
struct Author {
    account: Account,
    /// Whether any of its messages was pulled. Until then the arrival alone limits it.
    was_pulled: bool,
}

/// Rate limits of all authors. The caller passes the time.
///
/// Each method charges a message and returns true, or returns false and charges nothing, neither to its author nor
/// to the common limit.
pub(crate) struct AuthorRateLimiter {
    rates: Rates,
    burst: Duration,
    span_ms: u64,
    max_ttl_ms: u64,
    authors: LruCache<(OverlayKey, Topic), Author>,
    /// That of all unbound authors.
    common: Account,
}

impl AuthorRateLimiter {
    pub(crate) fn new(config: &Config) -> Self {
        let max_ttl_ms = u64::from(millis(config.max_ttl));
        Self {
            rates: Rates::new(config),
            burst: config.unbound_saved,
            span_ms: max_ttl_ms.div_ceil(SPANS).max(1),
            max_ttl_ms,
            // An evicted author returns with a full bucket, which a new key would have as well.
            authors: LruCache::sparse(
                NonZeroUsize::new(config.unbound_table).unwrap_or(NonZeroUsize::MIN),
            ),
            common: Account::default(),
        }
    }

    /// Charges a message that gossipsub has brought.
    pub(crate) fn take_pushed(&mut self, charge: Charge, now: Instant, now_ms: u64) -> bool {
        let was_pulled = self.author(charge).was_pulled;
        let is_allowed =
            (!was_pulled || self.can_spend(charge)) && self.take_on_arrival(charge, now);
        if is_allowed {
            self.spend(charge, now_ms);
            self.spend_in_common(charge, now_ms);
        }
        is_allowed
    }

    /// Charges a small message that was caught up.
    pub(crate) fn take_pulled(&mut self, charge: Charge, now_ms: u64) -> bool {
        let is_allowed = self.can_spend_in_common(charge) && self.take_offered(charge, now_ms);
        if is_allowed {
            self.spend_in_common(charge, now_ms);
        }
        is_allowed
    }

    /// Charges only the author of an offer. An offer is cheap, so only its pieces count towards the common limit.
    pub(crate) fn take_offered(&mut self, charge: Charge, now_ms: u64) -> bool {
        let is_allowed =
            self.rates.allows(charge.is_bound, charge.tokens()) && self.can_spend(charge);
        if is_allowed {
            self.spend(charge, now_ms);
            self.author(charge).was_pulled = true;
        }
        is_allowed
    }

    /// Charges only the common limit for a verified piece, as for a message of its length.
    pub(crate) fn take_piece(&mut self, charge: Charge, now_ms: u64) -> bool {
        let is_allowed = self.can_spend_in_common(charge);
        if is_allowed {
            self.spend_in_common(charge, now_ms);
        }
        is_allowed
    }

    /// Charges only the limits by arrival, which released nodes apply too.
    pub(crate) fn take_on_arrival(&mut self, charge: Charge, now: Instant) -> bool {
        let Rates { common, .. } = self.rates;
        let rate = self.rates.of(charge.is_bound);
        let bytes = charge.tokens();
        let is_allowed = self.author(charge).account.bucket.can_take(rate, bytes, now)
            && (charge.is_bound || self.common.bucket.can_take(common, bytes, now));
        if is_allowed {
            self.author(charge).account.bucket.take(rate, bytes, now);
            if !charge.is_bound {
                self.common.bucket.take(common, bytes, now);
            }
        }
        is_allowed
    }

    fn author(&mut self, charge: Charge) -> &mut Author {
        self.authors.get_or_insert_mut((charge.author, charge.topic), Author::default)
    }

    fn span_time(&self) -> Duration {
        Duration::from_millis(self.span_ms)
    }

    fn spending(&self, rate: Rate, charge: Charge) -> Spending {
        let times = [rate.messages.time_for(1), rate.bytes.time_for(charge.tokens())];
        Spending { span: charge.created_ms / self.span_ms, times }
    }

    fn can_spend(&mut self, charge: Charge) -> bool {
        let spending = self.spending(self.rates.of(charge.is_bound), charge);
        let span_time = self.span_time();
        let burst = self.burst;
        self.author(charge).account.can_spend(spending, span_time, burst)
    }

    fn can_spend_in_common(&self, charge: Charge) -> bool {
        let spending = self.spending(self.rates.common, charge);
        charge.is_bound || self.common.can_spend(spending, self.span_time(), self.burst)
    }

    fn first_span(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.max_ttl_ms) / self.span_ms
    }

    fn spend(&mut self, charge: Charge, now_ms: u64) {
        let first_span = self.first_span(now_ms);
        let spending = self.spending(self.rates.of(charge.is_bound), charge);
        self.author(charge).account.spend(spending, first_span);
    }

    fn spend_in_common(&mut self, charge: Charge, now_ms: u64) {
        if !charge.is_bound {
            self.common.spend(self.spending(self.rates.common, charge), self.first_span(now_ms));
        }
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

    const NOW_MS: u64 = 1_800_000_000_000;

    fn charge(author: OverlayKey, is_bound: bool, topic: Topic, bytes: usize) -> Charge {
        Charge { author, is_bound, topic, created_ms: NOW_MS, bytes }
    }

    #[test]
    fn lawful_messages_of_two_minutes_are_pulled_at_once() {
        let mut limiter = AuthorRateLimiter::new(&config());
        let burst = std::iter::repeat_n(120_000, 19);
        for age in burst.chain((0..120_000).step_by(100)) {
            let charge =
                Charge { created_ms: NOW_MS - age, ..charge(key(1), false, Topic::Tasks, 100) };
            assert!(limiter.take_pulled(charge, NOW_MS), "{age}");
        }
    }

    #[test]
    fn each_span_is_spent_once_whichever_way_its_messages_come() {
        let now = Instant::now();
        let mut limiter = AuthorRateLimiter::new(&config());
        let created =
            |age| Charge { created_ms: NOW_MS - age, ..charge(key(1), false, Topic::Tasks, 1) };
        let pulled =
            (0..120_000).step_by(10).filter(|age| limiter.take_pulled(created(*age), NOW_MS));
        // Ten a second, the burst, and the spans at both ends.
        assert!((1200..=1200 + 20 + 2 * 38).contains(&pulled.count()));
        assert!(!limiter.take_pushed(created(60_000), now, NOW_MS));
    }

    #[test]
    fn pieces_use_the_common_limit_and_offers_do_not() {
        let mut limiter = AuthorRateLimiter::new(&config());
        let large = |author| charge(key(author), false, Topic::Tasks, 2000);
        assert!((0..100).all(|author| limiter.take_offered(large(author), NOW_MS)));
        // The burst of three authors, and their rate for one span.
        assert_eq!((0..100).filter(|author| limiter.take_piece(large(*author), NOW_MS)).count(), 8);
    }

    #[test]
    fn author_has_a_burst_then_its_rate() {
        let now = Instant::now();
        let mut limiter = AuthorRateLimiter::new(&config());
        let mut taken = |at| {
            (0..100)
                .filter(|_| limiter.take_pushed(charge(key(1), false, Topic::Tasks, 1), at, NOW_MS))
                .count()
        };
        assert_eq!(taken(now), 20, "a burst of two seconds");
        assert_eq!(taken(now + Duration::from_millis(500)), 5);
        assert_eq!(taken(now + Duration::from_secs(3600)), 20, "the burst is bounded");
    }

    #[test]
    fn bytes_are_limited_for_each_topic() {
        let now = Instant::now();
        let mut limiter = AuthorRateLimiter::new(&config());
        assert!(
            !limiter.take_pushed(charge(key(1), false, Topic::Tasks, 2001), now, NOW_MS),
            "larger than the burst"
        );
        assert!(limiter.take_pushed(charge(key(1), false, Topic::Tasks, 2000), now, NOW_MS));
        assert!(!limiter.take_pushed(charge(key(1), false, Topic::Tasks, 1), now, NOW_MS));
        assert!(limiter.take_pushed(charge(key(1), false, Topic::Video, 2000), now, NOW_MS));
    }

    #[test]
    fn bound_author_does_not_use_the_common_limit() {
        let now = Instant::now();
        let mut limiter = AuthorRateLimiter::new(&Config { bound_times: 5, ..config() });
        let mut taken = |author, bound| {
            (0..200)
                .filter(|_| {
                    limiter.take_pushed(charge(key(author), bound, Topic::Tasks, 1), now, NOW_MS)
                })
                .count()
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
            .filter(|n| limiter.take_pushed(charge(key(*n), false, Topic::Tasks, 1), now, NOW_MS))
            .count();
        assert_eq!(sent, 60, "the burst of three authors");
        assert!(limiter.authors.len() <= 4);
    }
}
