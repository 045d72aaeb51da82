//! What a source delivers over all its requests. No I/O.

use crate::wire::GROUP_LEN;
use schemars::JsonSchema;
use serde::Serialize;
use std::time::{Duration, Instant};

/// Time after which a delivery counts half.
const HALF_LIFE: Duration = Duration::from_secs(30);
/// Time for which a source is shown after its last delivery.
const SHOWN_FOR: Duration = Duration::from_secs(300);
/// Rate of one response below which a source is slow, in bytes per second: a film at 1 Mbit/s.
const SLOW_RATE: f64 = 125_000.0;
/// Recent groups from which on the pace of a source is known. The first ones are in slow start.
const MIN_GROUPS: f64 = 32.0;
/// Seconds that viewers must have waited lately before a source is judged.
const MIN_WAITED: f64 = 10.0;

/// A source that has delivered in the last five minutes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct SourceRate {
    /// PeerId in base58.
    pub peer_id: String,
    /// Recent rate of all its responses together while it had requests, in bytes per second.
    pub bytes_per_second: u64,
    /// Whether a response that a viewer waits for has lately come at less than 1 Mbit/s, on average.
    pub slow: bool,
}

/// Bytes and the time that they took.
#[derive(Clone, Copy, Debug, Default)]
struct Transfer {
    bytes: f64,
    seconds: f64,
}

impl Transfer {
    fn add(&mut self, bytes: usize, took: Duration) {
        self.bytes += bytes as f64;
        self.seconds += took.as_secs_f64();
    }

    fn weighted(self, weight: f64) -> Self {
        Self { bytes: self.bytes * weight, seconds: self.seconds * weight }
    }

    fn rate(self) -> f64 {
        self.bytes / self.seconds.max(1e-6)
    }
}

/// The deliveries of one source.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Throughput {
    /// Number of groups, and the arrival of the last one.
    pub(super) groups: u64,
    pub(super) last_group: Option<Instant>,
    /// All responses, whose times overlap.
    all: Transfer,
    /// The responses that viewers waited for, each with its own time.
    awaited: Transfer,
}

impl Throughput {
    /// Records a group that was expected `since` then. `is_awaited`: a viewer waits for it.
    pub(super) fn record(&mut self, bytes: usize, since: Instant, is_awaited: bool, now: Instant) {
        let weight = self.weight(now);
        self.all = self.all.weighted(weight);
        self.awaited = self.awaited.weighted(weight);

        let busy_since = self.last_group.map_or(since, |last| last.max(since));
        self.all.add(bytes, now.saturating_duration_since(busy_since));
        if is_awaited {
            self.awaited.add(bytes, now.saturating_duration_since(since));
        }

        self.groups += 1;
        self.last_group = Some(now);
    }

    /// Time that the source needs for a group while it has requests; `None` without enough recent ones.
    pub(super) fn pace(&self, now: Instant) -> Option<Duration> {
        let groups = self.all.bytes / f64::from(GROUP_LEN);
        (groups * self.weight(now) >= MIN_GROUPS)
            .then(|| Duration::from_secs_f64(self.all.seconds / groups))
    }

    /// The figures for operators; `None` without a recent delivery.
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a count of bytes")]
    pub(super) fn view(&self, peer: &libp2p::PeerId, now: Instant) -> Option<SourceRate> {
        let awaited = self.awaited.weighted(self.weight(now));
        (self.age(now) < SHOWN_FOR).then(|| SourceRate {
            peer_id: peer.to_string(),
            bytes_per_second: self.all.rate() as u64,
            slow: awaited.seconds >= MIN_WAITED && awaited.rate() < SLOW_RATE,
        })
    }

    fn age(&self, now: Instant) -> Duration {
        self.last_group.map_or(Duration::MAX, |last| now.saturating_duration_since(last))
    }

    fn weight(&self, now: Instant) -> f64 {
        (-self.age(now).div_duration_f64(HALF_LIFE)).exp2()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_is_slow_when_viewers_outnumber_its_rate() {
        let peer = libp2p::PeerId::random();
        let gap = Duration::from_millis(10);
        for (viewers, is_awaited, is_slow) in
            [(4, true, false), (10, true, true), (10, false, false)]
        {
            let mut throughput = Throughput::default();
            let mut now = Instant::now() + viewers * gap;
            for _ in 0..2000 {
                now += gap;
                throughput.record(10_000, now - viewers * gap, is_awaited, now);
            }

            let view = throughput.view(&peer, now).unwrap();
            assert!(view.bytes_per_second.abs_diff(1_000_000) < 10_000);
            assert_eq!(view.slow, is_slow);
            assert!(!throughput.view(&peer, now + 5 * HALF_LIFE).unwrap().slow);
            assert_eq!(throughput.view(&peer, now + SHOWN_FOR), None);
        }
    }
}
