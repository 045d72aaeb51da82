//! The model of a line: when a packet arrives, or that it does not. No clock or I/O.
//!
//! The simulation of congestion control, the [`DelayProxy`](crate::delay_proxy::DelayProxy) and the
//! program `nsn-line` all use it, since not every kernel has netem.

use rand::{RngExt, SeedableRng, rngs::SmallRng};
use std::time::{Duration, Instant};

/// Further delay of a reordered packet.
const REORDER_DELAY: Duration = Duration::from_millis(3);

/// Properties of a line, the same in each direction.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LinkProfile {
    /// One-way delay.
    pub delay: Duration,
    /// Bytes per second; `None` for no limit.
    pub rate: Option<u64>,
    /// Maximum queue in front of the rate limit, in bytes; further packets are dropped.
    pub queue: u64,
    /// Maximum further delay, which is random. Packets keep their order, so they arrive in bursts.
    pub jitter: Duration,
    /// Share of the packets that are lost at random, from 0 to 1.
    pub loss: f64,
    /// Share of the packets that arrive 3 ms late, behind their successors, from 0 to 1.
    pub reordering: f64,
}

impl LinkProfile {
    /// A line with delay and nothing else.
    pub const fn delay(delay: Duration) -> Self {
        Self {
            delay,
            rate: None,
            queue: u64::MAX,
            jitter: Duration::ZERO,
            loss: 0.0,
            reordering: 0.0,
        }
    }
}

/// One direction of a line.
#[derive(Clone, Debug)]
pub struct Direction {
    /// When the queue is empty.
    free_at: Instant,
    /// Arrival of the latest packet that kept its order.
    last_arrival: Instant,
    random: SmallRng,
    /// Bytes that were sent into the line.
    pub sent: u64,
    /// Bytes that the full queue has dropped.
    pub dropped: u64,
}

impl Direction {
    /// An idle line. The same `seed` loses the same packets.
    pub fn new(seed: u64, now: Instant) -> Self {
        let random = SmallRng::seed_from_u64(seed);
        Self { free_at: now, last_arrival: now, random, sent: 0, dropped: 0 }
    }

    /// Arrival time of a packet of `len` bytes that is sent now; `None` if it is lost.
    pub fn arrival(&mut self, len: usize, link: &LinkProfile, now: Instant) -> Option<Instant> {
        let len = len as u64;
        self.sent += len;

        self.free_at = self.free_at.max(now);
        if let Some(rate) = link.rate {
            if (self.free_at - now).as_secs_f64() > seconds(link.queue, rate) {
                self.dropped += len;
                return None;
            }
            self.free_at += Duration::from_secs_f64(seconds(len, rate));
        }

        if self.happens(link.loss) {
            return None;
        }

        let mut arrival = self.free_at + link.delay;
        if !link.jitter.is_zero() {
            arrival = self.last_arrival.max(arrival + link.jitter.mul_f64(self.random.random()));
            self.last_arrival = arrival;
        }
        Some(if self.happens(link.reordering) { arrival + REORDER_DELAY } else { arrival })
    }

    fn happens(&mut self, chance: f64) -> bool {
        chance > 0.0 && self.random.random::<f64>() < chance
    }
}

fn seconds(bytes: u64, rate: u64) -> f64 {
    bytes as f64 / rate.max(1) as f64
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const MS: Duration = Duration::from_millis(1);

    /// Arrivals of 10,000 packets that are sent 1 ms apart.
    fn arrivals(link: LinkProfile) -> Vec<Instant> {
        let start = Instant::now();
        let mut direction = Direction::new(1, start);
        (0..10_000).filter_map(|n| direction.arrival(1000, &link, start + n * MS)).collect()
    }

    #[test]
    fn faults_occur_as_often_as_set() {
        let clean = LinkProfile::delay(20 * MS);
        assert!((9750..9850).contains(&arrivals(LinkProfile { loss: 0.02, ..clean }).len()));

        let reordered = arrivals(LinkProfile { reordering: 0.02, ..clean });
        assert!((150..250).contains(&reordered.windows(2).filter(|it| it[0] > it[1]).count()));

        let jittered = arrivals(LinkProfile { jitter: 10 * MS, ..clean });
        assert!(jittered.is_sorted());
        assert!(jittered.windows(2).any(|it| it[1] - it[0] > 5 * MS));
    }

    proptest! {
        #[test]
        fn rate_and_queue_are_limited(
            sent in prop::collection::vec((0u32..20, 1usize..1500), 1..200),
            rate in 1_000u64..1_000_000,
            queue in 0u64..100_000,
        ) {
            let start = Instant::now();
            let link = LinkProfile { rate: Some(rate), queue, ..LinkProfile::delay(20 * MS) };
            let mut direction = Direction::new(0, start);
            let mut now = start;
            let mut last = start;
            let mut bytes = 0u64;
            for (ms, len) in sent {
                now += MS * ms;
                if let Some(at) = direction.arrival(len, &link, now) {
                    bytes += len as u64;
                    prop_assert!(at >= last && at >= now + link.delay);
                    let waits = (at - link.delay).saturating_duration_since(now);
                    prop_assert!(waits.as_secs_f64() <= seconds(queue + 1500, rate) + 0.001);
                    last = at;
                }
            }
            let took = last.saturating_duration_since(start).as_secs_f64();
            prop_assert!(bytes as f64 <= took * rate as f64 + 1.0);
        }
    }
}
