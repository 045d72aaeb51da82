//! Paces this node's own messages, so that its peers accept them. The caller passes the time.
//!
//! Each topic has two copies of the rate limit that peers apply to an author. The first admits
//! calls: what exceeds it is refused at once. The second delays admitted messages, since it assumes
//! the worst of what this node cannot see:
//!
//! - A message may arrive late, and thus closer to the next ones.
//! - The previous process may have used up the limit.
//! - Peers may see a new binding later, and the end of a binding sooner.
//!
//! The margin for late messages lowers the rate of the largest payloads. So that a caller within the
//! limit never fails, a message gives up that margin at its deadline.

#[cfg(test)]
mod tests;

use crate::{
    Config, PublishError, Topic,
    author_rates::{Bucket, Rates},
    topic::ByTopic,
};
use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

/// Time by which a message may be late without harm. It is at most a quarter of the burst.
const JITTER: Duration = Duration::from_secs(4);

/// Heartbeats within which peers see what this node has seen on the chain. They take at most half of
/// the burst.
const CHAIN_LAG: u32 = 8;

/// Speed of a burst, as a multiple of the rate of a bound author. A faster one would overflow the
/// send queues.
const PEAK_FACTOR: u32 = 4;

/// Time for which [`Outbox::hold`] delays messages at most.
pub(crate) const MAX_HOLD: Duration = Duration::from_secs(3);

/// What the chain allows this node.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Rights {
    pub(crate) is_bound: bool,
    pub(crate) is_validator: bool,
    /// Whether this node is far behind the chain, so that peers may know of a binding that it lacks.
    pub(crate) is_syncing: bool,
}

/// What happens to a message beyond the rate limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Excess {
    /// Its caller gets the time to wait.
    #[default]
    Refuse,
    /// It waits for its turn.
    Wait,
    /// Like `Refuse`, but already when half of the burst is used. The rest is left to other callers.
    Yield,
}

/// An admitted message.
struct Entry<T> {
    message: T,
    /// Length of its payload.
    bytes: u32,
    deadline: Instant,
}

/// The state of one topic.
struct Lane<T> {
    admitted: Bucket,
    sent: Bucket,
    /// Like `sent`, without the margin for late messages.
    sent_on_time: Bucket,
    /// Time until which no message gives up its margin, since a caller has exceeded the limit.
    keeps_margin_until: Instant,
    /// Time before which the next message would exceed the speed of a burst.
    pause_until: Instant,
    /// How far `pause_until` may lie in the past. It lets half a send queue leave at once.
    slack: Duration,
    /// The end of a hold that has not been released. It may lie in the past.
    held_until: Option<Instant>,
    /// At most three bursts: one, and what is admitted until its deadline.
    waiting: VecDeque<Entry<T>>,
}

/// A message that leaves the outbox.
pub(crate) struct Departure<T> {
    pub(crate) message: T,
    /// Whether it is to be sent now, or why it cannot be sent.
    pub(crate) verdict: Result<(), PublishError>,
}

/// The messages that wait for their turn, in the order of their calls on each topic.
pub(crate) struct Outbox<T> {
    rates: Rates,
    jitter: Duration,
    chain_lag: Duration,
    max_wait: Duration,
    /// The part of the burst that [`Excess::Yield`] leaves.
    reserve: Duration,
    lanes: ByTopic<Lane<T>>,
    /// The common limit of all unbound authors, as far as this node sees their messages.
    common: Bucket,
    /// Times from which peers know this node as bound, and as a validator; `None` if it is not.
    bound_from: Option<Instant>,
    validator_from: Option<Instant>,
    /// Whether messages leave at the rate of a bound author.
    has_bound_rate: bool,
    is_syncing: bool,
}

impl<T> Outbox<T> {
    pub(crate) fn new(config: &Config, rights: Rights, now: Instant) -> Self {
        let rates = Rates::new(config);
        let lane = |topic: Topic| {
            let together = u32::try_from(config.queue_on(topic.channel()) / 2).unwrap_or(u32::MAX);
            let gap = rates.bound.time_for(0) / PEAK_FACTOR;
            let sent = Bucket::empty(rates.of(rights.is_bound), now);
            Lane {
                admitted: Bucket::default(),
                sent,
                sent_on_time: sent,
                keeps_margin_until: now,
                pause_until: now,
                slack: gap.saturating_mul(together.saturating_sub(1)),
                held_until: None,
                waiting: VecDeque::new(),
            }
        };

        Self {
            rates,
            jitter: JITTER.min(config.unbound_saved / 4),
            chain_lag: (config.heartbeat * CHAIN_LAG).min(config.unbound_saved / 2),
            max_wait: config.unbound_saved.saturating_mul(2),
            reserve: config.unbound_saved / 2,
            lanes: ByTopic::new(lane),
            common: Bucket::empty(rates.common, now),
            bound_from: rights.is_bound.then_some(now),
            validator_from: rights.is_validator.then_some(now),
            has_bound_rate: rights.is_bound,
            is_syncing: rights.is_syncing,
        }
    }

    /// Sets what the chain says now.
    pub(crate) fn set_rights(&mut self, rights: Rights, now: Instant) {
        let known_at = now + self.chain_lag;
        self.is_syncing = rights.is_syncing;
        if rights.is_bound || !rights.is_syncing {
            self.bound_from = rights.is_bound.then(|| self.bound_from.unwrap_or(known_at));
        }
        self.validator_from = rights.is_validator.then(|| self.validator_from.unwrap_or(known_at));
        self.select_rate(now);
    }

    /// Changes the rate when peers have. They did so at unknown times, so no burst is left.
    fn select_rate(&mut self, now: Instant) {
        let has_bound_rate = self.bound_from.is_some_and(|from| from <= now);
        if has_bound_rate == self.has_bound_rate {
            return;
        }

        self.has_bound_rate = has_bound_rate;
        for topic in Topic::ALL {
            let lane = self.lanes.of_mut(topic);
            lane.sent.drain(self.rates.of(has_bound_rate), now);
            lane.sent_on_time.drain(self.rates.of(has_bound_rate), now);
        }
    }

    /// Counts an accepted message of another unbound author.
    pub(crate) fn on_unbound_message(&mut self, size: usize, now: Instant) {
        self.common.take(self.rates.common, tokens(size), now);
    }

    /// Checks that peers can accept a payload of this length from this node at all.
    fn check_size(&self, topic: Topic, size: usize) -> Result<(), PublishError> {
        if self.rates.allows(self.bound_from.is_some(), tokens(size)) {
            return Ok(());
        }

        Err(match self.rates.allows(true, tokens(size)) {
            true => PublishError::NotBound { size, limit: self.rates.unbound.max_bytes() },
            false => PublishError::TooLarge { topic, size, limit: self.rates.bound.max_bytes() },
        })
    }

    /// Counts a call towards the rate limit, or refuses it.
    ///
    /// A syncing node cannot know whether it is bound. If an application needs the limits of a bound
    /// author, it gets them until the sync ends.
    pub(crate) fn admit(
        &mut self,
        topic: Topic,
        size: usize,
        excess: Excess,
        now: Instant,
    ) -> Result<(), PublishError> {
        let admitted = self.try_admit(topic, size, excess, now);
        let may_be_bound = self.is_syncing && self.bound_from.is_none();
        if admitted.is_ok() || excess != Excess::Refuse || !may_be_bound {
            return admitted;
        }

        self.bound_from = Some(now + self.chain_lag);
        for topic in Topic::ALL {
            self.lanes.of_mut(topic).admitted = Bucket::default();
        }
        self.try_admit(topic, size, excess, now)
    }

    fn try_admit(
        &mut self,
        topic: Topic,
        size: usize,
        excess: Excess,
        now: Instant,
    ) -> Result<(), PublishError> {
        self.check_size(topic, size)?;

        let rate = self.rates.of(self.bound_from.is_some());
        if excess == Excess::Yield {
            let earlier = now.checked_sub(self.reserve).unwrap_or(now);
            let ready_at = self.lanes.of(topic).admitted.ready_at(rate, tokens(size), earlier);
            if ready_at > earlier {
                return Err(self.rate_limited(topic, ready_at - earlier));
            }
        }

        let ready_at = self.lanes.of(topic).admitted.ready_at(rate, tokens(size), now);
        if ready_at > now {
            self.lanes.of_mut(topic).keeps_margin_until = now + self.max_wait * 2;
        }

        let tolerance = if excess == Excess::Wait { self.max_wait } else { Duration::ZERO };
        if ready_at > now + tolerance {
            return Err(self.rate_limited(topic, ready_at - now));
        }

        self.lanes.of_mut(topic).admitted.take(rate, tokens(size), now);
        Ok(())
    }

    /// Adds a message that was admitted with a payload of `size` bytes.
    pub(crate) fn push(&mut self, topic: Topic, size: usize, message: T, now: Instant) {
        let entry = Entry { message, bytes: tokens(size), deadline: now + self.max_wait };
        self.lanes.of_mut(topic).waiting.push_back(entry);
    }

    /// Delays the messages of a topic until [`Self::release`], and returns whether that still lasts. Further calls do
    /// not prolong it, and no message misses its deadline for it.
    pub(crate) fn hold(&mut self, topic: Topic, now: Instant) -> bool {
        now < *self.lanes.of_mut(topic).held_until.get_or_insert(now + MAX_HOLD)
    }

    /// Whether a hold has not been released, even if it has run out.
    pub(crate) fn has_hold(&self, topic: Topic) -> bool {
        self.lanes.of(topic).held_until.is_some()
    }

    pub(crate) fn release(&mut self, topic: Topic) {
        self.lanes.of_mut(topic).held_until = None;
    }

    /// Takes the next message of a topic, if it is due or cannot be sent by its deadline.
    pub(crate) fn pop(&mut self, topic: Topic, now: Instant) -> Option<Departure<T>> {
        self.select_rate(now);
        let first = self.lanes.of(topic).waiting.front()?;
        let ready_at = self.ready_at(topic, first, now);
        let &Entry { bytes, deadline, .. } = first;

        let mut verdict = self.check_size(topic, bytes as usize);
        if verdict.is_ok() && ready_at > now {
            if ready_at <= deadline {
                return None;
            }
            verdict = Err(self.rate_limited(topic, ready_at - now));
        }

        if verdict.is_ok() {
            self.charge(topic, bytes, now);
        }
        let Entry { message, .. } = self.lanes.of_mut(topic).waiting.pop_front()?;
        Some(Departure { message, verdict })
    }

    /// Time at which a message may be sent, or at which the rate changes before that.
    fn ready_at(&self, topic: Topic, entry: &Entry<T>, now: Instant) -> Instant {
        let &Entry { bytes, deadline, .. } = entry;
        let lane = self.lanes.of(topic);
        let rate = self.rates.of(self.has_bound_rate);
        let mut ready_at = lane.sent.ready_at(rate, bytes, now);
        if deadline > lane.keeps_margin_until {
            ready_at = ready_at.min(deadline).max(lane.sent_on_time.ready_at(rate, bytes, now));
        }

        if !self.has_bound_rate {
            ready_at = ready_at.max(self.common.ready_at(self.rates.common, bytes, now));
            if let Some(bound_from) = self.bound_from {
                let fits = self.rates.allows(false, bytes);
                ready_at = if fits { ready_at.min(bound_from) } else { bound_from };
            }
        }

        let allowed_from = self.validator_from.filter(|_| topic.needs_validator());
        let held_until = lane.held_until.map_or(now, |until| until.min(deadline));
        ready_at.max(lane.pause_until).max(allowed_from.unwrap_or(now)).max(held_until)
    }

    fn charge(&mut self, topic: Topic, bytes: u32, now: Instant) {
        let latest_arrival = now + self.jitter;
        let lane = self.lanes.of_mut(topic);
        lane.sent.take(self.rates.of(self.has_bound_rate), bytes, latest_arrival);
        lane.sent_on_time.take(self.rates.of(self.has_bound_rate), bytes, now);
        if !self.has_bound_rate {
            self.common.take(self.rates.common, bytes, latest_arrival);
        }

        let pause = self.rates.bound.time_for(bytes) / PEAK_FACTOR;
        lane.pause_until = lane.pause_until.max(now.checked_sub(lane.slack).unwrap_or(now)) + pause;
    }

    fn rate_limited(&self, topic: Topic, wait: Duration) -> PublishError {
        let retry_after_ms = u64::try_from(wait.as_micros().div_ceil(1000)).unwrap_or(u64::MAX);
        PublishError::RateLimited { topic, retry_after_ms, is_bound: self.bound_from.is_some() }
    }

    /// When to call [`Self::pop`] next, if a message waits.
    pub(crate) fn wakes_at(&self, now: Instant) -> Option<Instant> {
        let ready_at = |topic| {
            let first = self.lanes.of(topic).waiting.front()?;
            Some(self.ready_at(topic, first, now))
        };
        Topic::ALL.into_iter().filter_map(ready_at).min()
    }

    /// Number of messages that wait on a topic.
    pub(crate) fn waiting(&self, topic: Topic) -> usize {
        self.lanes.of(topic).waiting.len()
    }
}

/// The length of a payload as tokens of a bucket.
fn tokens(size: usize) -> u32 {
    u32::try_from(size).unwrap_or(u32::MAX)
}
