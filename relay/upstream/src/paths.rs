//! Order of the paths to a source. No I/O.
//!
//! There are two paths: QUIC to the shard service's own port, if its service record contains an
//! address, and a stream over the overlay's connections. QUIC is preferred if it works: it has its
//! own congestion control and flow control, and needs no circuit relay. So it is tried first, with
//! a head start, unless it failed recently. Measured times do not decide: both paths share a line, so
//! the one in use always looks slower.

use super::{
    Config,
    breaker::{Breaker, BreakerConfig, BreakerState, SourceFault},
    latency::{LatencyDefaults, LatencyStats},
    rank::USUAL_GROUPS,
};
use crate::wire::PathKind;
use libp2p::PeerId;
use lru::LruCache;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    num::NonZeroUsize,
    time::{Duration, Instant},
};

/// Settings of the path over the overlay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct OverlayConfig {
    /// Whether sources are asked over the overlay if their own port is unreachable. Default: true.
    #[schemars(extend("operator" = true))]
    pub enabled: bool,
    /// Head start of the preferred path over the other one. Default: 300 ms, a handshake around the
    /// world.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub head_start: Duration,
    /// Maximum time to open a stream over the overlay, including looking up the source and
    /// connecting to it. Default: 5 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub open_timeout: Duration,
    /// Sources whose path statistics are kept. Default: 1,024, about 1 MB.
    pub book: usize,
}

impl Default for OverlayConfig {
    fn default() -> Self {
        Self {
            enabled: true,
            head_start: Duration::from_millis(300),
            open_timeout: Duration::from_secs(5),
            book: 1024,
        }
    }
}

/// A path to a source, as shown to operators.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct PathView {
    /// Kind of the path.
    pub way: PathKind,
    /// Whether it failed recently, or was slower than the other path's head start.
    pub failing: bool,
    /// Whether its circuit breaker is open: it is not tried while there is another path.
    pub breaker_open: bool,
    /// Expected time to fetch 1 MiB over it, in milliseconds; null without measurements.
    pub expected_ms: Option<f64>,
}

/// Statistics of one path to one source: 450 bytes.
#[derive(Clone, Copy, Debug, Default)]
struct State {
    measured: LatencyStats,
    breaker: Breaker,
}

/// Path statistics of the most recently used sources.
pub(super) struct PathStats {
    assumed: LatencyDefaults,
    breaker: BreakerConfig,
    /// At most two for each of `overlay.book` sources. An evicted path counts as unknown.
    entries: LruCache<(PeerId, PathKind), State>,
}

impl PathStats {
    pub(super) fn new(config: &Config) -> Self {
        let max = NonZeroUsize::new(config.overlay.book.saturating_mul(2));
        Self {
            assumed: LatencyDefaults::of(config),
            breaker: config.breaker.clone(),
            entries: LruCache::sparse(max.unwrap_or(NonZeroUsize::MIN)),
        }
    }

    /// The paths to try, in order. One with an open breaker is left out if there is another.
    pub(super) fn order(
        &self,
        peer: PeerId,
        available: &[PathKind],
        now: Instant,
    ) -> Vec<PathKind> {
        let mut views = self.explain(peer, available, now);
        if views.iter().any(|view| !view.breaker_open) {
            views.retain(|view| !view.breaker_open);
        }
        views.iter().map(|view| view.way).collect()
    }

    /// All available paths, the preferred one first.
    pub(super) fn explain(
        &self,
        peer: PeerId,
        available: &[PathKind],
        now: Instant,
    ) -> Vec<PathView> {
        let view = |&way| {
            let State { measured, breaker } = self.peek(peer, way);
            let expected = || measured.forecast(&self.assumed, now).micros(USUAL_GROUPS) / 1000.0;
            PathView {
                way,
                failing: breaker.is_failing(now, &self.breaker),
                breaker_open: matches!(breaker.state(now), BreakerState::Open(_)),
                expected_ms: measured.is_known().then(expected),
            }
        };
        let mut views: Vec<_> = available.iter().map(view).collect();
        views.sort_by_key(|view| {
            let state = self.peek(peer, view.way).breaker.state(now);
            (view.breaker_open, view.failing || state == BreakerState::HalfOpen, view.way)
        });
        views
    }

    /// Records the time to a source's first group.
    pub(super) fn first(&mut self, peer: PeerId, path: PathKind, took: Duration, now: Instant) {
        let assumed = self.assumed;
        self.state(peer, path).measured.first(took, now, &assumed);
    }

    /// Records the average time per further group.
    pub(super) fn pace(&mut self, peer: PeerId, path: PathKind, took: Duration, now: Instant) {
        let assumed = self.assumed;
        self.state(peer, path).measured.group(took, now, &assumed);
    }

    /// Records that a path delivered what was requested.
    pub(super) fn record_success(&mut self, peer: PeerId, path: PathKind, now: Instant) {
        self.state(peer, path).breaker.record_success(now);
    }

    /// Records that a path could not be opened, or broke.
    pub(super) fn record_failure(&mut self, peer: PeerId, path: PathKind, now: Instant) {
        let breaker = self.breaker.clone();
        self.state(peer, path).breaker.record_failure(SourceFault::Failed, now, &breaker);
    }

    /// Records that the other path was ready first despite this one's head start. Counts as a
    /// failure, unless one was recorded just before. Returns whether it counted.
    pub(super) fn record_lost_race(&mut self, peer: PeerId, path: PathKind, now: Instant) -> bool {
        let is_new = !self.peek(peer, path).breaker.is_failing(now, &self.breaker);
        if is_new {
            self.record_failure(peer, path, now);
        }
        is_new
    }

    fn state(&mut self, peer: PeerId, path: PathKind) -> &mut State {
        self.entries.get_or_insert_mut((peer, path), State::default)
    }

    fn peek(&self, peer: PeerId, path: PathKind) -> State {
        self.entries.peek(&(peer, path)).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use PathKind::{Overlay, Quic};

    const BOTH: &[PathKind] = &PathKind::ALL;
    const MS: Duration = Duration::from_millis(1);

    fn stats() -> (PathStats, BreakerConfig, PeerId, Instant) {
        let config = Config::default();
        (PathStats::new(&config), config.breaker, PeerId::random(), Instant::now())
    }

    #[test]
    fn quic_is_preferred_without_measurements() {
        let (stats, _, peer, now) = stats();
        assert_eq!(stats.order(peer, BOTH, now), [Quic, Overlay]);
        assert_eq!(stats.order(peer, &[Overlay], now), [Overlay]);
        assert_eq!(stats.order(peer, &[Quic], now), [Quic]);
        assert!(stats.order(peer, &[], now).is_empty());
    }

    #[test]
    fn quic_is_preferred_even_if_it_looks_slower() {
        let (mut stats, _, peer, now) = stats();
        stats.first(peer, Overlay, 20 * MS, now);
        stats.first(peer, Quic, 900 * MS, now);
        assert_eq!(stats.order(peer, BOTH, now), [Quic, Overlay]);
    }

    #[test]
    fn failing_path_is_second_then_excluded_then_retried() {
        let (mut stats, config, peer, now) = stats();
        assert!(stats.record_lost_race(peer, Quic, now));
        assert!(!stats.record_lost_race(peer, Quic, now), "it is the same failure");
        assert_eq!(stats.order(peer, BOTH, now), [Overlay, Quic]);
        let mut at = now;
        for _ in 1..config.failures {
            at += config.open_for;
            assert_eq!(stats.order(peer, BOTH, at), [Quic, Overlay]);
            assert!(stats.record_lost_race(peer, Quic, at));
        }
        assert_eq!(stats.order(peer, BOTH, at), [Overlay]);
        let explained = stats.explain(peer, BOTH, at);
        let views = explained.iter().map(|view| (view.way, view.breaker_open, view.expected_ms));
        assert!(views.eq([(Overlay, false, None), (Quic, true, None)]), "{explained:?}");
        assert_eq!(stats.order(peer, &[Quic], at), [Quic], "all there is");
        at += config.open_for;
        assert_eq!(stats.order(peer, BOTH, at), [Overlay, Quic]);
        stats.record_success(peer, Quic, at);
        assert_eq!(stats.order(peer, BOTH, at), [Quic, Overlay]);
    }
}
