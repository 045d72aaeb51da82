//! Hedged requests: decides when to ask a second source in addition to the first. No I/O.
//!
//! A source is *slow* if it takes longer than the 95th percentile of the best alternative: to its
//! first group, between two groups, or, at its current rate, to the last group. A request to
//! another source is then a hedge and may turn out to be wasted, so hedges are limited by a
//! [`HedgeBudget`], a share of all fetches. A source that sends nothing for longer than a viewer
//! would wait is *silent*. Replacing it is not limited, since a silent source causes no load.

use super::latency::LatencyEstimate;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::{Duration, Instant};

/// Settings of hedged requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct HedgeConfig {
    /// Maximum hedges as a percentage of fetches. Default: 5.
    pub budget_percent: u32,
    /// Maximum hedges in a burst after a quiet period. Default: 10.
    pub burst: u32,
    /// Minimum time before a source counts as slow. Default: 20 ms.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub after: Duration,
    /// Time without data after which a source counts as silent, or the 95th percentile of the best
    /// alternative or eight round trips if that is longer. Default: 300 ms.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub silent_after: Duration,
}

impl Default for HedgeConfig {
    fn default() -> Self {
        Self {
            budget_percent: 5,
            burst: 10,
            after: Duration::from_millis(20),
            silent_after: Duration::from_millis(300),
        }
    }
}

/// Limits hedges: each fetch adds a fraction of one hedge to the budget.
pub(super) struct HedgeBudget {
    /// In hundredths of a hedge.
    balance: u32,
    share: u32,
    max: u32,
}

impl HedgeBudget {
    /// The budget starts full.
    pub(super) fn new(config: &HedgeConfig) -> Self {
        let max = config.burst.saturating_mul(100);
        Self { balance: max, share: config.budget_percent, max }
    }

    /// Adds the share of one fetch.
    pub(super) fn earn(&mut self) {
        self.balance = self.balance.saturating_add(self.share).min(self.max);
    }

    /// Whether a hedge is available.
    fn has(&self) -> bool {
        self.balance >= 100
    }

    /// Takes a hedge from the budget, if one is available.
    pub(super) fn take(&mut self) -> bool {
        let is_available = self.has();
        if is_available {
            self.balance -= 100;
        }
        is_available
    }
}

/// Groups after which a hedge is judged by its pace.
const TRIAL_GROUPS: u32 = 8;

/// Progress of an attempt at a source.
#[derive(Clone, Copy, Debug)]
pub(super) struct AttemptProgress {
    /// When the request was sent.
    pub(super) requested_at: Instant,
    /// Whether a connection existed by then; otherwise `requested_at` includes dialling.
    pub(super) connected: bool,
    /// Arrival of its first and its last group.
    pub(super) arrivals: Option<(Instant, Instant)>,
    /// Number of groups received.
    pub(super) groups: u32,
}

impl AttemptProgress {
    pub(super) fn new(now: Instant) -> Self {
        Self { requested_at: now, connected: false, arrivals: None, groups: 0 }
    }

    /// Records that the connection is open and the request is sent now.
    pub(super) fn connected(&mut self, now: Instant) {
        self.requested_at = now;
        self.connected = true;
    }

    /// Records the arrival of a group.
    pub(super) fn group(&mut self, now: Instant) {
        self.arrivals = Some((self.arrivals.map_or(now, |(first, _)| first), now));
        self.groups = self.groups.saturating_add(1);
    }

    /// Excludes the time that a prefetch has waited behind other requests. Its first groups may have come
    /// in their gaps, and say nothing about its pace.
    pub(super) fn exclude_queueing(&mut self, now: Instant) {
        if self.groups < 2 * TRIAL_GROUPS {
            *self = Self { connected: self.connected, ..Self::new(now) };
        }
        self.exclude_pause(now.saturating_duration_since(self.last_data()));
    }

    /// Excludes a time in which this side did not read.
    pub(super) fn exclude_pause(&mut self, pause: Duration) {
        self.requested_at += pause;
        if let Some((first, last)) = &mut self.arrivals {
            *first += pause;
            *last += pause;
        }
    }

    /// Arrival of the last group, or else the time of the request.
    pub(super) fn last_data(&self) -> Instant {
        self.arrivals.map_or(self.requested_at, |(_, last)| last)
    }

    /// Time from the request to the first group.
    pub(super) fn first(&self) -> Option<Duration> {
        self.arrivals.map(|(first, _)| first.saturating_duration_since(self.requested_at))
    }

    /// Whether this attempt, which is behind, may still overtake the earlier one `leader`. It begins a
    /// round trip behind, however fast its source is.
    pub(super) fn may_overtake(&self, leader: &Self) -> bool {
        let is_faster = self.pace().zip(leader.pace()).is_some_and(|(own, other)| own < other / 2);
        self.requested_at > leader.requested_at && (self.groups < TRIAL_GROUPS || is_faster)
    }

    /// Average time per group after the first.
    pub(super) fn pace(&self) -> Option<Duration> {
        let (first, last) = self.arrivals?;
        let groups = self.groups.checked_sub(1).filter(|groups| *groups > 0)?;
        last.saturating_duration_since(first).checked_div(groups)
    }
}

/// Deadlines after which another source is asked, unless a group arrives earlier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct HedgeDeadlines {
    /// Applies if the hedge budget allows.
    pub(super) slow: Instant,
    /// Applies always.
    pub(super) silent: Instant,
}

/// Round trips without data before a source is silent: enough to repair a packet that is lost twice,
/// behind a queue that doubles the round trip.
const SILENT_ROUND_TRIPS: u32 = 8;

/// The connection that an attempt shares with others.
#[derive(Clone, Copy, Debug)]
pub(super) struct SharedConnection {
    pub(super) rtt: Duration,
    /// Arrival of the last group of any attempt.
    pub(super) last_group: Option<Instant>,
    /// How long a viewer may wait behind the other attempts; `None` for a prefetch.
    pub(super) max_wait: Option<Duration>,
}

impl HedgeDeadlines {
    /// Adjusts the deadlines of an attempt to its connection. A source that delivers other blobs is not
    /// silent, and a prefetch is never hedged.
    pub(super) fn on(self, connection: SharedConnection, progress: &AttemptProgress) -> Self {
        let own = progress.last_data();
        let silence =
            self.silent.saturating_duration_since(own).max(connection.rtt * SILENT_ROUND_TRIPS);
        let silent = connection.last_group.map_or(own, |last| last.max(own)) + silence;

        match connection.max_wait {
            Some(max_wait) => {
                Self { slow: self.slow, silent: silent.min(own + max_wait.max(silence)) }
            }
            None => Self { slow: silent, silent },
        }
    }
}

/// Computes when to ask another source in addition to one with this progress and `groups_left`
/// groups to go. `alternative` is the latency estimate of the other source.
pub(super) fn hedge_deadlines(
    progress: &AttemptProgress,
    groups_left: u32,
    alternative: &LatencyEstimate,
    config: &HedgeConfig,
) -> HedgeDeadlines {
    let p95 = alternative.first_p95();
    let wait = p95.max(config.after);
    let last_data = progress.last_data();
    let silent = last_data + p95.max(config.silent_after);
    let slow = match progress.pace() {
        // At the current rate the other source would probably finish first.
        Some(pace)
            if pace.saturating_mul(groups_left)
                > alternative.p95(groups_left).max(config.after) =>
        {
            last_data
        }
        // A handshake takes another round trip, plus computation.
        None if !progress.connected => last_data + wait.saturating_mul(3),
        _ => last_data + wait,
    };
    HedgeDeadlines { slow: slow.min(silent), silent }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::latency::{LatencyDefaults, LatencyStats};
    use proptest::prelude::*;

    const MS: Duration = Duration::from_millis(1);

    /// Estimate of a source that takes `first` milliseconds to start and `group` per group.
    fn other(first: u32, group: u32) -> LatencyEstimate {
        let assumed =
            LatencyDefaults { first: MS * 100, group: MS * 2, half_life: Duration::from_secs(300) };
        let now = Instant::now();
        let mut measured = LatencyStats::default();
        measured.first(MS * first, now, &assumed);
        measured.group(MS * group, now, &assumed);
        measured.forecast(&assumed, now)
    }

    fn connected(now: Instant) -> AttemptProgress {
        let mut progress = AttemptProgress::new(now);
        progress.connected(now);
        progress
    }

    #[test]
    fn source_is_slow_after_the_alternatives_p95() {
        let config = HedgeConfig::default();
        let now = Instant::now();
        let deadlines = |progress: &AttemptProgress, first| {
            hedge_deadlines(progress, 64, &other(first, 1), &config)
        };
        let progress = connected(now);
        assert_eq!(
            deadlines(&progress, 50),
            HedgeDeadlines { slow: now + 50 * MS, silent: now + 300 * MS }
        );
        assert_eq!(deadlines(&progress, 5).slow, now + config.after);
        assert_eq!(
            deadlines(&progress, 900),
            HedgeDeadlines { slow: now + 900 * MS, silent: now + 900 * MS }
        );
        assert_eq!(
            deadlines(&AttemptProgress::new(now), 50).slow,
            now + 150 * MS,
            "it is being dialled"
        );
    }

    #[test]
    fn trickling_source_is_slow_at_once() {
        let config = HedgeConfig::default();
        let now = Instant::now();
        let mut progress = connected(now);
        progress.group(now + 40 * MS);
        progress.group(now + 60 * MS);
        // 20 ms for each of 60 groups, while the alternative takes 50 ms plus 1 ms for each.
        let last = now + 60 * MS;
        assert_eq!(hedge_deadlines(&progress, 60, &other(50, 1), &config).slow, last);
        // With two groups left the alternative would not finish earlier.
        assert_eq!(hedge_deadlines(&progress, 2, &other(50, 1), &config).slow, last + 50 * MS);
        assert_eq!(hedge_deadlines(&progress, 60, &other(50, 1), &config).silent, last + 300 * MS);
    }

    #[test]
    fn local_delay_does_not_make_a_source_slow() {
        let config = HedgeConfig::default();
        let now = Instant::now();
        let mut progress = connected(now);
        progress.exclude_pause(300 * MS);
        let deadlines = hedge_deadlines(&progress, 64, &other(50, 1), &config);
        assert_eq!(deadlines, HedgeDeadlines { slow: now + 350 * MS, silent: now + 600 * MS });
    }

    proptest! {
        #[test]
        fn hedges_stay_within_budget_and_burst(
            fetches in prop::collection::vec(0u32..4, 0..500),
            budget_percent in 0u32..100,
            burst in 0u32..20,
        ) {
            let config = HedgeConfig { budget_percent, burst, ..HedgeConfig::default() };
            let mut budget = HedgeBudget::new(&config);
            let mut hedges = 0u32;
            for wanted in &fetches {
                budget.earn();
                hedges += (0..*wanted).map(|_| u32::from(budget.take())).sum::<u32>();
            }
            let max = burst * 100 + u32::try_from(fetches.len()).unwrap() * budget_percent;
            prop_assert!(hedges * 100 <= max);
        }

        #[test]
        fn slow_deadline_lies_between_minimum_and_silence(
            first in 0u32..2000,
            group in 0u32..50,
            gaps in prop::collection::vec(0u32..300, 0..10),
            groups_left in 0u32..1024,
        ) {
            let config = HedgeConfig::default();
            let start = Instant::now();
            let mut progress = connected(start);
            let mut now = start;
            for ms in gaps {
                now += MS * ms;
                progress.group(now);
            }
            let deadlines = hedge_deadlines(&progress, groups_left, &other(first, group), &config);
            prop_assert!(deadlines.slow <= deadlines.silent);
            prop_assert!(deadlines.silent >= now + config.silent_after);
            prop_assert!(deadlines.slow >= now);
            prop_assert!(progress.pace().is_some() || deadlines.slow >= now + config.after);
        }
    }

    #[test]
    fn source_that_delivers_other_blobs_is_not_silent() {
        let start = Instant::now();
        let progress = connected(start);
        let alone = hedge_deadlines(&progress, 64, &other(50, 1), &HedgeConfig::default());
        let silent_ms = |rtt_ms: u32, last_ms: u32, max_wait| {
            let connection = SharedConnection {
                rtt: rtt_ms * MS,
                last_group: Some(start + last_ms * MS),
                max_wait,
            };
            (alone.on(connection, &progress).silent - start).as_millis()
        };

        assert_eq!(silent_ms(20, 0, None), 300);
        assert_eq!(silent_ms(250, 0, None), 2000);
        assert_eq!(silent_ms(20, 9000, None), 9300);
        assert_eq!(silent_ms(20, 9000, Some(3000 * MS)), 3000);
    }
}
