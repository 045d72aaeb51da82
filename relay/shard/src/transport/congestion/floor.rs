//! The least congestion window on a path that loses packets at random. No clock or I/O.
//!
//! A full queue drops a packet while its neighbours are delayed the most. So a loss whose neighbours
//! arrive without much delay is *random*: a radio link, a policer, or reordering. Only such losses
//! raise the floor, and on other paths CUBIC decides alone.
//!
//! The floor is then steered by delay. It grows, faster with each round trip, until a queue stands
//! for a whole round trip, and returns to what the path delivers without one. It shrinks when more
//! is lost than chance explains, and when losses are no longer random.

use std::time::{Duration, Instant};

/// Share of lost bytes above which loss means congestion, with or without a queue.
const MAX_RANDOM_LOSS: f64 = 0.04;
/// Lost bytes that are allowed beyond that share: five packets. Chance dominates in small windows.
const CHANCE_BYTES: f64 = 7500.0;
/// Factor of the floor after a round with congestion.
const DECREASE: f64 = 0.8;
/// Growth per round as a share of the floor: after a queue or congestion, and at most.
const MIN_GROWTH: f64 = 1.0 / 64.0;
const MAX_GROWTH: f64 = 1.0;
/// Factor by which the floor must exceed what was delivered at the last congestion before its growth
/// doubles again. In front of a very short queue, each attempt at a higher rate ends with losses.
const CEILING_MARGIN: f64 = 1.2;
/// Growth per round in bytes besides: one packet, by which senders on one line approach equal shares.
const ADDITIVE_GROWTH: f64 = 1200.0;
/// Evidence of a new connection, of a random loss, and at most, in rounds: see [`Floor::evidence`].
const INITIAL_EVIDENCE: u8 = 3;
const EVIDENCE_PER_LOSS: u8 = 3;
const MAX_EVIDENCE: u8 = 12;
/// Delay that timers and batches of packets cause without any queue.
const NOISE: Duration = Duration::from_millis(2);
/// Queueing delay that is accepted, as a divisor of the least round trip, and at least.
const QUEUE_DIVISOR: u32 = 16;
const MIN_QUEUE: Duration = Duration::from_millis(5);
/// Delay that is accepted at most on a path with jitter, as such a divisor.
const JITTER_DIVISOR: u32 = 4;
/// Length of an epoch. Measurements count for two, so that a new route or an idle time ends them.
const EPOCH: Duration = Duration::from_secs(10);
/// ACK frames that cover the neighbours of a lost packet when its loss is detected.
const NEIGHBOURS: usize = 3;

/// One round trip: it ends when a packet that was sent in it is acknowledged.
#[derive(Clone, Copy, Debug)]
struct Round {
    start: Instant,
    acked: f64,
    lost: f64,
    min_rtt: Duration,
    /// Number of ACK frames, and the sum of their round trips.
    frames: u32,
    rtt_sum: Duration,
    has_random_loss: bool,
    /// Whether the sender had more to send than the window permitted.
    is_window_limited: bool,
}

impl Round {
    fn new(start: Instant) -> Self {
        Self {
            start,
            acked: 0.0,
            lost: 0.0,
            min_rtt: Duration::MAX,
            frames: 0,
            rtt_sum: Duration::ZERO,
            has_random_loss: false,
            is_window_limited: false,
        }
    }
}

/// The extremes of the rounds of some seconds.
#[derive(Clone, Copy, Debug)]
struct Extremes {
    min_rtt: Duration,
    /// The highest round trip that lasted for a round. It shows how long the queue can get.
    standing_rtt: Duration,
    /// The most bytes that a round has delivered.
    acked: f64,
}

impl Extremes {
    const NONE: Self = Self { min_rtt: Duration::MAX, standing_rtt: Duration::ZERO, acked: 0.0 };

    fn add(&mut self, round: &Round) {
        self.min_rtt = self.min_rtt.min(round.min_rtt);
        self.acked = self.acked.max(round.acked);
        // The acknowledgement of a single packet is delayed by its receiver.
        if round.is_window_limited {
            self.standing_rtt = self.standing_rtt.max(round.min_rtt);
        }
    }
}

/// The floor under the congestion window of one path.
#[derive(Clone, Copy, Debug)]
pub(super) struct Floor {
    /// The floor in bytes.
    bytes: f64,
    growth: f64,
    /// Floor in bytes below which it grows slowly: see [`CEILING_MARGIN`].
    ceiling: f64,
    /// Mean round trip of the previous round, and its distance from the least of that round.
    mean_rtt: Duration,
    jitter: Duration,
    /// Whether a queue stood throughout the previous round.
    has_queue: bool,
    /// Evidence of random loss: the rounds with only other losses that it takes to withdraw the floor.
    evidence: u8,
    /// Bytes lost beyond [`MAX_RANDOM_LOSS`] in the latest rounds.
    excess_loss: f64,
    /// Round trips of the latest ACK frames, the newest first.
    latest_rtts: [Duration; NEIGHBOURS],
    round: Round,
    epoch_start: Instant,
    /// Extremes of this epoch, and of this and the previous one.
    epoch: Extremes,
    recent: Extremes,
}

impl Floor {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            bytes: 0.0,
            growth: MAX_GROWTH,
            ceiling: 0.0,
            mean_rtt: Duration::ZERO,
            jitter: Duration::ZERO,
            has_queue: false,
            evidence: INITIAL_EVIDENCE,
            excess_loss: 0.0,
            latest_rtts: [Duration::ZERO; NEIGHBOURS],
            round: Round::new(now),
            epoch_start: now,
            epoch: Extremes::NONE,
            recent: Extremes::NONE,
        }
    }

    /// The floor in bytes.
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a count of bytes")]
    pub(super) fn window(&self) -> u64 {
        self.bytes as u64
    }

    /// Handles an ACK frame for `bytes`, of which the newest packet left at `sent`.
    pub(super) fn on_ack(&mut self, bytes: u64, sent: Instant, is_app_limited: bool, now: Instant) {
        let rtt = now.saturating_duration_since(sent);
        let [newest, second, _] = self.latest_rtts;
        self.latest_rtts = [rtt, newest, second];

        self.round.acked += bytes as f64;
        self.round.min_rtt = self.round.min_rtt.min(rtt);
        self.round.frames += 1;
        self.round.rtt_sum += rtt;
        self.round.is_window_limited |= !is_app_limited;

        let may_grow = self.bytes >= ADDITIVE_GROWTH && self.evidence > 0 && !is_app_limited;
        if may_grow && self.round.min_rtt <= self.accepted_rtt() {
            self.bytes += bytes as f64 * (self.growth + ADDITIVE_GROWTH / self.bytes);
        }

        if sent >= self.round.start {
            self.end_round(now);
        }
    }

    /// Handles lost bytes. `window` is that of CUBIC before it reacts.
    pub(super) fn on_loss(&mut self, bytes: u64, window: u64) {
        self.round.lost += bytes as f64;

        let Extremes { min_rtt, standing_rtt, .. } = self.recent;
        let delay = self.latest_rtts.into_iter().max().unwrap_or_default().saturating_sub(min_rtt);
        let is_queue_short = delay <= standing_rtt.saturating_sub(min_rtt) / 2 + NOISE;
        // With jitter, few packets are near the least round trip. A queue does not drop at its mean.
        let is_below_mean = delay + NOISE / 2 <= self.mean_rtt.saturating_sub(min_rtt);
        if is_queue_short || (is_below_mean && !self.has_queue) {
            self.round.has_random_loss = true;
            self.evidence = (self.evidence + EVIDENCE_PER_LOSS).min(MAX_EVIDENCE);
        }

        if self.evidence > 0 && !self.has_queue {
            self.bytes = self.bytes.max(window as f64);
        }
    }

    /// Handles an ECN mark, which always means congestion.
    pub(super) fn on_mark(&mut self) {
        self.evidence = 0;
        self.growth = MIN_GROWTH;
        self.bytes *= DECREASE;
    }

    /// The longest round trip that does not count as a queue.
    fn accepted_rtt(&self) -> Duration {
        let min_rtt = self.recent.min_rtt;
        let for_jitter = (2 * self.jitter).min(min_rtt / JITTER_DIVISOR);
        min_rtt.saturating_add((min_rtt / QUEUE_DIVISOR).max(MIN_QUEUE).max(for_jitter))
    }

    fn end_round(&mut self, now: Instant) {
        let round = std::mem::replace(&mut self.round, Round::new(now));
        self.expire(now);
        self.epoch.add(&round);
        self.recent.add(&round);
        self.mean_rtt = round.rtt_sum / round.frames.max(1);
        self.jitter = self.mean_rtt.saturating_sub(round.min_rtt);

        let has_only_drops = round.lost > 0.0 && !round.has_random_loss;
        if has_only_drops {
            self.evidence = self.evidence.saturating_sub(1);
        }
        self.excess_loss = (self.excess_loss + round.lost - round.acked * MAX_RANDOM_LOSS).max(0.0);

        let is_congested =
            self.excess_loss > CHANCE_BYTES || (has_only_drops && self.evidence == 0);
        self.has_queue = round.is_window_limited && round.min_rtt > self.accepted_rtt();
        if is_congested {
            self.bytes = self.bytes.min(self.recent.acked) * DECREASE;
            self.excess_loss = 0.0;
            self.ceiling = self.bytes / DECREASE * CEILING_MARGIN;
        }
        if self.has_queue {
            // What the path delivers in its least round trip.
            let took = now.saturating_duration_since(round.start);
            self.bytes = self.bytes.min(round.acked * self.accepted_rtt().div_duration_f64(took));
            self.ceiling = 0.0;
        }

        self.growth = if self.has_queue || self.bytes < self.ceiling {
            MIN_GROWTH
        } else {
            (self.growth * 2.0).min(MAX_GROWTH)
        };
    }

    /// Begins a new epoch when it is due, and gives up the part of the floor that was not used.
    fn expire(&mut self, now: Instant) {
        let age = now.saturating_duration_since(self.epoch_start);
        if age < EPOCH {
            return;
        }

        let was_idle = age >= 3 * EPOCH;
        self.bytes = if was_idle { 0.0 } else { self.bytes.min(2.0 * self.recent.acked) };
        self.ceiling = self.ceiling.min(2.0 * self.bytes);
        self.recent = std::mem::replace(&mut self.epoch, Extremes::NONE);
        self.epoch_start = now;
    }
}
