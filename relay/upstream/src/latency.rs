//! Latency statistics of one source: time to the first group, and time per further group.

use super::Config;
use std::time::{Duration, Instant};

/// Number of samples kept. With 32, two slow ones change the 95th percentile.
const MAX_SAMPLES: usize = 32;

/// The newest [`MAX_SAMPLES`] samples of one kind, in microseconds: 160 bytes.
#[derive(Clone, Copy, Debug, Default)]
struct Samples {
    /// Moving average with weight 1/4 for a new sample: it follows a change within a few samples.
    /// Restarts after a half-life without samples.
    mean: f64,
    ring: [u32; MAX_SAMPLES],
    count: usize,
    /// Time of the last sample.
    last_at: Option<Instant>,
}

impl Samples {
    fn add(&mut self, took: Duration, now: Instant, half_life: Duration) {
        let micros = u32::try_from(took.as_micros()).unwrap_or(u32::MAX);
        let new = f64::from(micros);
        let is_recent =
            self.last_at.is_some_and(|at| now.saturating_duration_since(at) < half_life);
        self.mean = if is_recent { self.mean * 0.75 + new * 0.25 } else { new };
        self.last_at = Some(now);
        if let Some(slot) = self.ring.get_mut(self.count % MAX_SAMPLES) {
            *slot = micros;
        }
        self.count = self.count.saturating_add(1);
    }

    fn mean(&self) -> Option<f64> {
        (self.count > 0).then_some(self.mean)
    }

    /// Weight of the samples at this age, from 0 to 1.
    fn weight(&self, now: Instant, half_life: Duration) -> f64 {
        let age = self.last_at.map_or(Duration::MAX, |at| now.saturating_duration_since(at));
        (-age.as_secs_f64() / half_life.as_secs_f64().max(1.0)).exp2()
    }

    /// The 95th percentile.
    fn p95(&self) -> Option<f64> {
        let mut sorted: Vec<u32> = self.ring.iter().copied().take(self.count).collect();
        sorted.sort_unstable();
        let index = (sorted.len() * 95).div_ceil(100).checked_sub(1)?;
        sorted.get(index).map(|micros| f64::from(*micros))
    }
}

/// Assumed latency of a source without measurements.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct LatencyDefaults {
    /// Time to the first group.
    pub(super) first: Duration,
    /// Time per further group.
    pub(super) group: Duration,
    /// Half-life of measurements.
    pub(super) half_life: Duration,
}

impl LatencyDefaults {
    /// Reads the assumptions from the settings.
    pub(super) fn of(config: &Config) -> Self {
        let group = f64::from(crate::wire::GROUP_LEN) / f64::from(config.assumed_rate.max(1));
        Self {
            first: config.assumed_latency,
            group: Duration::try_from_secs_f64(group).unwrap_or(Duration::ZERO),
            half_life: config.measured_half_life,
        }
    }
}

/// Latency statistics of one source: 320 bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LatencyStats {
    first: Samples,
    group: Samples,
}

/// Expected latency of a source.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct LatencyEstimate {
    first: f64,
    group: f64,
    first_p95: f64,
    group_p95: f64,
}

impl LatencyStats {
    /// Records the time from the request to the first group.
    pub(super) fn first(&mut self, took: Duration, now: Instant, assumed: &LatencyDefaults) {
        self.first.add(took, now, assumed.half_life);
    }

    /// Records the average time per further group.
    pub(super) fn group(&mut self, took: Duration, now: Instant, assumed: &LatencyDefaults) {
        self.group.add(took, now, assumed.half_life);
    }

    /// Whether there is any measurement.
    pub(super) fn is_known(&self) -> bool {
        self.first.last_at.or(self.group.last_at).is_some()
    }

    /// Combines measurements and assumptions; the older the measurements, the smaller their weight.
    pub(super) fn forecast(&self, assumed: &LatencyDefaults, now: Instant) -> LatencyEstimate {
        let [first_weight, group_weight] =
            [&self.first, &self.group].map(|samples| samples.weight(now, assumed.half_life));
        let mix = |measured: Option<f64>, weight: f64, assumed: f64| match measured {
            Some(measured) => measured * weight + assumed * (1.0 - weight),
            None => assumed,
        };
        let first = assumed.first.as_secs_f64() * 1e6;
        let group = assumed.group.as_secs_f64() * 1e6;
        // Assumes that the 95th percentile is twice the average.
        LatencyEstimate {
            first: mix(self.first.mean(), first_weight, first),
            group: mix(self.group.mean(), group_weight, group),
            first_p95: mix(self.first.p95(), first_weight, 2.0 * first),
            group_p95: mix(self.group.p95(), group_weight, 2.0 * group),
        }
    }
}

impl LatencyEstimate {
    /// The estimate with the `pace` of the source's whole line, if that is known. The times of single
    /// requests include their waits behind others.
    pub(super) fn with_pace(self, pace: Option<Duration>) -> Self {
        Self { group: pace.map_or(self.group, |pace| pace.as_secs_f64() * 1e6), ..self }
    }

    /// The estimate for a request that shares the source's line with `running` others. `pace` is the time
    /// per group of that line, if it is known.
    pub(super) fn beside(self, running: u32, pace: Option<Duration>) -> Self {
        let others = f64::from(running) * pace.map_or(self.group, |pace| pace.as_secs_f64() * 1e6);
        Self { group: self.group + others, group_p95: self.group_p95 + others, ..self }
    }

    /// Expected time for this many groups, in microseconds.
    pub(super) fn micros(&self, groups: u32) -> f64 {
        self.first + self.group * f64::from(groups)
    }

    /// 95th percentile of the time to the first group.
    pub(super) fn first_p95(&self) -> Duration {
        micros(self.first_p95)
    }

    /// 95th percentile of the time for this many groups.
    pub(super) fn p95(&self, groups: u32) -> Duration {
        micros(self.first_p95 + self.group_p95 * f64::from(groups))
    }
}

fn micros(micros: f64) -> Duration {
    Duration::try_from_secs_f64(micros / 1e6).unwrap_or(Duration::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const MS: Duration = Duration::from_millis(1);
    const ASSUMED: LatencyDefaults = LatencyDefaults {
        first: Duration::from_millis(100),
        group: Duration::from_millis(2),
        half_life: Duration::from_secs(300),
    };

    #[test]
    fn source_without_measurements_gets_the_assumptions() {
        let forecast = LatencyStats::default().forecast(&ASSUMED, Instant::now());
        assert_eq!(forecast.micros(64), 228_000.0);
        assert_eq!((forecast.first_p95(), forecast.p95(10)), (200 * MS, 240 * MS));
    }

    #[test]
    fn measurements_lose_weight_with_age() {
        let now = Instant::now();
        let mut stats = LatencyStats::default();
        stats.first(20 * MS, now, &ASSUMED);
        stats.group(MS, now, &ASSUMED);
        assert_eq!(stats.forecast(&ASSUMED, now).micros(1), 21_000.0);
        let later = stats.forecast(&ASSUMED, now + ASSUMED.half_life);
        assert!((later.micros(0) - 60_000.0).abs() < 1.0);
        let late = stats.forecast(&ASSUMED, now + 100 * ASSUMED.half_life);
        assert!((late.micros(0) - 100_000.0).abs() < 1.0);
        // A new sample after the half-life replaces the old average.
        stats.first(60 * MS, now + ASSUMED.half_life, &ASSUMED);
        let renewed = stats.forecast(&ASSUMED, now + ASSUMED.half_life);
        assert!((renewed.micros(0) - 60_000.0).abs() < 1.0);
    }

    #[test]
    fn one_slow_sample_does_not_move_the_percentile() {
        let now = Instant::now();
        let mut stats = LatencyStats::default();
        for _ in 0..MAX_SAMPLES {
            stats.first(500 * MS, now, &ASSUMED);
        }
        for _ in 0..MAX_SAMPLES - 1 {
            stats.first(10 * MS, now, &ASSUMED);
        }
        stats.first(900 * MS, now, &ASSUMED);
        assert_eq!(stats.forecast(&ASSUMED, now).first_p95(), 10 * MS);
    }

    proptest! {
        #[test]
        fn estimates_lie_between_the_samples(
            took in prop::collection::vec(0u64..10_000, 1..100),
        ) {
            let now = Instant::now();
            let mut stats = LatencyStats::default();
            for ms in &took {
                stats.first(Duration::from_millis(*ms), now, &ASSUMED);
            }
            let forecast = stats.forecast(&ASSUMED, now);
            let min = Duration::from_millis(*took.iter().min().unwrap());
            let max = Duration::from_millis(*took.iter().max().unwrap());
            prop_assert!((min..=max).contains(&forecast.first_p95()));
            let mean = micros(forecast.micros(0));
            prop_assert!(mean + MS >= min && mean <= max + MS);
        }
    }
}
