//! Queue of accepted messages that are forwarded to the mesh.
//!
//! By default a message leaves at once. gossipsub drops what a peer's send queue cannot hold, so a
//! burst leaves in batches of at most half of that, and a pause lets it drain.
//!
//! With the setting `forward_within`, each node forwards at fixed times of its own. Neighbours that
//! have sent a message by then are skipped, which saves copies and delays each hop. A batch that is
//! full is forwarded early, since a large one would delay incoming messages. The caller passes the
//! time.

use super::{Channel, Config, Topic, params::as_f64};
use crate::PeerId;
use libp2p::gossipsub::MessageId;
use rand::{Rng, RngExt as _};
use std::time::{Duration, Instant};

/// Time that a connection gets to take a whole send queue.
const DRAIN_TIME: Duration = Duration::from_millis(10);

/// Number of waiting messages from which batches follow each other without a pause.
const MAX_PENDING: usize = 1024;

/// An accepted message, and the peer that sent it first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PendingForward {
    pub(super) id: MessageId,
    pub(super) from: PeerId,
    pub(super) topic: Topic,
    /// Length of its payload.
    pub(super) size: usize,
}

/// Accepted messages of one channel that wait for their batch.
#[derive(Debug)]
pub(super) struct ForwardQueue {
    pub(super) channel: Channel,
    interval: Duration,
    /// Start of the first interval.
    start: Instant,
    max_batch: usize,
    /// Pause after a batch, for each of its messages.
    pause: Duration,
    /// About [`MAX_PENDING`] at most, of 150 bytes each.
    pending: Vec<PendingForward>,
    /// When the waiting messages are forwarded.
    next_batch: Instant,
    pause_until: Instant,
}

impl ForwardQueue {
    /// Forwards a batch at each interval, or as soon as one is full. The first batch is due after a
    /// random part of the interval, so that neighbours rarely forward at the same time. Both channels
    /// have the same times, so that a connection wakes once for them.
    pub(super) fn of_channels(config: &Config, now: Instant, rng: &mut impl Rng) -> [Self; 2] {
        let interval = config.forward_within;
        let start = now + interval.mul_f64(rng.random());
        [Channel::Control, Channel::Bulk].map(|channel| Self {
            channel,
            interval,
            start,
            max_batch: config.forward_together.min(config.queue_on(channel).div_ceil(2)),
            pause: DRAIN_TIME.div_f64(as_f64(config.queue_on(channel))),
            pending: Vec::new(),
            next_batch: start,
            pause_until: now,
        })
    }

    pub(super) fn push(&mut self, message: PendingForward, now: Instant) {
        if self.pending.is_empty() {
            self.next_batch = self.next_batch_after(now);
        }
        self.pending.push(message);

        if self.interval.is_zero() || self.pending.len() >= self.max_batch {
            self.next_batch = now;
        }
    }

    /// The first batch time after `now`.
    fn next_batch_after(&self, now: Instant) -> Instant {
        let Some(passed) = now.checked_duration_since(self.start) else { return self.start };
        let interval = self.interval.as_nanos().max(1);
        let offset = (passed.as_nanos() / interval + 1) * interval;
        self.start + Duration::from_nanos(u64::try_from(offset).unwrap_or(u64::MAX))
    }

    /// The next batch, if it is due.
    pub(super) fn due(&mut self, now: Instant) -> Option<Vec<PendingForward>> {
        self.wakes_at().filter(|at| *at <= now || self.pending.len() >= MAX_PENDING)?;
        let count = self.pending.len().min(self.max_batch);
        self.pause_until = now + self.pause.mul_f64(as_f64(count));
        Some(self.pending.drain(..count).collect())
    }

    /// When the next batch is due, if any message waits.
    pub(super) fn wakes_at(&self) -> Option<Instant> {
        (!self.pending.is_empty()).then(|| self.next_batch.max(self.pause_until))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::peer_id_of;
    use rand::{SeedableRng, rngs::StdRng};

    const EVERY: Duration = Duration::from_millis(100);

    fn message(n: u32) -> PendingForward {
        let from = peer_id_of(&[1; 32]).unwrap();
        PendingForward { id: MessageId::new(&n.to_be_bytes()), from, topic: Topic::Video, size: 1 }
    }

    fn forward(every: Duration, now: Instant, seed: u64) -> ForwardQueue {
        let config = Config { forward_within: every, ..Config::default() };
        let [_, bulk] = ForwardQueue::of_channels(&config, now, &mut StdRng::seed_from_u64(seed));
        bulk
    }

    #[test]
    fn messages_are_forwarded_in_order_each_interval() {
        let now = Instant::now();
        let mut forward = forward(EVERY, now, 1);
        assert_eq!((forward.wakes_at(), forward.due(now)), (None, None));

        let mut last = now;
        for round in 0..50 {
            forward.push(message(1), last + Duration::from_millis(round));
            let due_at = forward.wakes_at().unwrap();
            assert!(round == 0 || due_at == last + EVERY);

            forward.push(message(2), due_at - Duration::from_nanos(1));
            assert_eq!(forward.due(due_at - Duration::from_nanos(1)), None);
            assert_eq!(forward.due(due_at).unwrap(), [1, 2].map(message));
            assert_eq!((forward.wakes_at(), forward.due(due_at)), (None, None));
            last = due_at;
        }
    }

    #[test]
    fn nodes_forward_at_different_times() {
        let now = Instant::now();
        let delays = (0..100).map(|seed| {
            let mut forward = forward(EVERY, now, seed);
            forward.push(message(1), now);
            forward.wakes_at().unwrap() - now
        });
        let early = delays.filter(|delay| *delay < EVERY / 2).count();
        assert!((30..=70).contains(&early), "{early}");
    }

    #[test]
    fn full_batches_are_forwarded_early_and_fit_the_send_queue() {
        let now = Instant::now();
        let mut busy = forward(EVERY, now, 1);
        (1..=6).for_each(|n| busy.push(message(n), now));
        assert_eq!(busy.due(now).unwrap(), [1, 2, 3, 4].map(message));
        assert_eq!(busy.due(now), None);
        assert_eq!(busy.due(now + DRAIN_TIME / 2).unwrap(), [5, 6].map(message));

        let mut immediate = forward(Duration::ZERO, now, 1);
        immediate.push(message(1), now);
        assert_eq!(immediate.due(now).unwrap(), [message(1)]);
    }

    #[test]
    fn long_queue_makes_no_pauses() {
        let now = Instant::now();
        let mut flooded = forward(EVERY, now, 1);
        (0..5000).for_each(|n| flooded.push(message(n), now));
        while flooded.due(now).is_some() {}
        assert!(flooded.pending.len() < MAX_PENDING);
    }
}
