//! Health checks of sources, which also keep connections to them open.
//!
//! Configured super-nodes, sibling relays, recently used sources and the alternatives of slow ones
//! are asked for their status: every `interval` while they answer, with a backoff while they do not.
//! The [`Schedule`] decides; [`Upstream::watch_health`] sends the requests.

use super::{Source, Upstream, breaker::SourceFault};
use crate::{
    sync::lock,
    wire::{ExchangeTimeouts, PathKind, Request, send_request},
};
use libp2p::PeerId;
use nsn_base::{backoff::backoff, clock::tick};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    collections::HashMap,
    error::Error,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{task::JoinSet, time::timeout};
use tokio_util::sync::CancellationToken;

/// Settings of health checks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct HealthConfig {
    /// Time between two checks of a source that answers. Default: 20 s, less than the idle timeout
    /// of connections.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub interval: Duration,
    /// Maximum time for an answer, including the handshake, on each path to the source. Default: 3
    /// s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub timeout: Duration,
    /// Maximum time between two checks of a source that does not answer. The time starts at
    /// `interval` and doubles with each failure. Default: 10 min.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub backoff_max: Duration,
    /// How long a source from the directory is checked after its last use. Default: 5 min.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub remember: Duration,
    /// Maximum sources checked. Default: 64, as many as pooled connections.
    pub sources: usize,
}

impl Default for HealthConfig {
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(20),
            timeout: Duration::from_secs(3),
            backoff_max: Duration::from_secs(600),
            remember: Duration::from_secs(300),
            sources: 64,
        }
    }
}

/// Interval at which the schedule is read, and so the maximum delay of a check.
const SCHEDULE_INTERVAL: Duration = Duration::from_secs(1);

/// Interval of the checks of a source that is used over the overlay although it has an address.
const QUIC_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum concurrent checks.
const MAX_CHECKS: usize = 8;

/// Maximum response to a `Status` request, in bytes; real ones are far smaller.
const MAX_STATUS_LEN: u64 = 4096;

/// Schedule of health checks.
pub(super) struct Schedule {
    config: HealthConfig,
    /// At most `sources` entries of about 300 bytes.
    checks: HashMap<PeerId, Check>,
}

struct Check {
    source: Source,
    due: Instant,
    /// When the last check began.
    began: Option<Instant>,
    /// Failures since the last answer.
    failures: u32,
    /// Whether the last check was answered.
    usable: bool,
    /// End of the checks; `None` for configured super-nodes.
    until: Option<Instant>,
}

impl Schedule {
    pub(super) fn new(config: HealthConfig, configured: &[Source], now: Instant) -> Self {
        let mut schedule = Self { config, checks: HashMap::new() };
        for source in configured {
            schedule.insert(source, None, now);
        }
        schedule
    }

    /// Adds a source that may soon be used, or renews its time.
    pub(super) fn add_or_renew(&mut self, source: &Source, now: Instant) {
        let until = now + self.config.remember;
        if let Some(check) = self.checks.get_mut(&source.peer) {
            check.source.addrs.clone_from(&source.addrs);
            check.until = check.until.map(|_| until);
        } else {
            self.insert(source, Some(until), now);
        }
    }

    /// Records that a source has just delivered, which replaces the next check.
    pub(super) fn record_delivery(&mut self, source: &Source, now: Instant) {
        self.add_or_renew(source, now);
        self.record_result(source.peer, true, now);
    }

    /// Brings the check of a source forward, since it is used over the overlay. One lost handshake is
    /// enough for that, and only a check tries QUIC again.
    pub(super) fn retry_quic(&mut self, source: &Source, now: Instant) {
        if source.addrs.is_empty() {
            return;
        }

        self.add_or_renew(source, now);
        if let Some(check) = self.checks.get_mut(&source.peer) {
            check.due = check.due.min(check.began.map_or(now, |began| began + QUIC_RETRY_INTERVAL));
        }
    }

    fn insert(&mut self, source: &Source, until: Option<Instant>, now: Instant) {
        if self.checks.len() < self.config.sources {
            let source = source.clone();
            let check = Check { source, due: now, began: None, failures: 0, usable: false, until };
            self.checks.insert(check.source.peer, check);
        }
    }

    /// At most `max` sources to check now. Report each result to
    /// [`record_result`](Self::record_result).
    pub(super) fn due(&mut self, max: usize, now: Instant) -> Vec<Source> {
        self.checks.retain(|_, check| check.until.is_none_or(|until| now < until));
        let retry_at = now + self.config.backoff_max.max(self.config.timeout);
        let due = self.checks.values_mut().filter(|check| check.due <= now);
        due.take(max)
            .map(|check| {
                // Used if the check ends without a result.
                check.due = retry_at;
                check.began = Some(now);
                check.source.clone()
            })
            .collect()
    }

    /// Records the result of a check.
    pub(super) fn record_result(&mut self, peer: PeerId, answered: bool, now: Instant) {
        let Some(check) = self.checks.get_mut(&peer) else { return };
        check.usable = answered;
        check.failures = if answered { 0 } else { check.failures.saturating_add(1) };
        let HealthConfig { interval, backoff_max, .. } = self.config;
        check.due = now + backoff(interval, check.failures, backoff_max.max(interval));
    }

    /// Number of sources that answered their last check.
    pub(super) fn usable(&self) -> usize {
        self.checks.values().filter(|check| check.usable).count()
    }
}

impl Upstream {
    /// Checks sources until `stop`.
    pub async fn watch_health(self: Arc<Self>, stop: CancellationToken) {
        let mut checks = JoinSet::new();
        loop {
            let now = Instant::now();
            for sibling in self.siblings() {
                lock(&self.schedule).add_or_renew(&sibling, now);
            }
            let free = MAX_CHECKS.saturating_sub(checks.len());
            for source in lock(&self.schedule).due(free, now) {
                checks.spawn(Arc::clone(&self).check(source));
            }
            self.publish(now);
            tokio::select! {
                () = stop.cancelled() => break,
                () = tick(SCHEDULE_INTERVAL) => {}
                () = self.schedule_changed.notified() => {}
                // The panic hook has reported a panic; other checks are not affected.
                Some(_) = checks.join_next(), if !checks.is_empty() => {}
            }
        }
        checks.shutdown().await;
    }

    /// Has a source checked at once unless it is on the schedule, so that a failover to it needs no handshake.
    pub(super) fn prepare_failover(&self, source: &Source, now: Instant) {
        let mut schedule = lock(&self.schedule);
        let before = schedule.checks.len();
        schedule.add_or_renew(source, now);
        if schedule.checks.len() > before {
            self.schedule_changed.notify_one();
        }
    }

    fn publish(&self, now: Instant) {
        let usable = lock(&self.schedule).usable();
        self.metrics.p2p_peers.set(u64::try_from(usable).unwrap_or(u64::MAX));
        for (state, count) in lock(&self.stats).breakers(now) {
            self.metrics.breakers.with_label_values(&[state]).set(count);
        }
    }

    async fn check(self: Arc<Self>, source: Source) {
        let peer = source.peer;
        // QUIC is always checked first, since it is preferred whenever it works. The overlay is
        // checked only if that fails, so that checks do not keep overlay connections open.
        for path in self.connector.available_paths(&source) {
            let took = self.round_trip(&source, path, self.config.health.timeout).await;
            let now = Instant::now();
            if let Some(took) = took {
                lock(&self.connector.paths).record_success(peer, path, now);
                lock(&self.stats).record_answer(peer, took, now);
                return lock(&self.schedule).record_result(peer, true, now);
            }
            self.connector.record_failure(peer, path, now);
        }
        // The source may have moved: the next fetch should get its new address.
        self.search.directory.report_unreachable(peer);
        let now = Instant::now();
        self.metrics.health_check_failures_total.inc();
        lock(&self.stats).record_failure(peer, SourceFault::Failed, now);
        lock(&self.schedule).record_result(peer, false, now);
    }

    /// Requests a source's status and returns the response time, without the handshake; `None` if
    /// that fails, or takes longer than `within` with the handshake.
    pub(super) async fn round_trip(
        &self,
        source: &Source,
        path: PathKind,
        within: Duration,
    ) -> Option<Duration> {
        let timeouts = ExchangeTimeouts { header: within, stall: within };
        let status = async {
            let link = self.connector.connect_via(path, source).await?.link;
            let sent_at = Instant::now();
            let answer = async {
                let answer = send_request(&link, &Request::Status, timeouts).await?;
                answer.body(MAX_STATUS_LEN, within, |_| {}).await
            };
            self.connector.exchange(&link, answer).await?;
            Ok::<_, Box<dyn Error + Send + Sync>>(sent_at.elapsed())
        };
        let result = timeout(within, status).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        if let Err(reason) = &result {
            let peer = source.peer;
            tracing::debug!(target: "nsn::shards", %peer, %reason, "status request failed");
        }
        result.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn source() -> Source {
        Source { peer: PeerId::random(), addrs: vec![], seeder_score: None, load: None }
    }

    #[test]
    fn silent_source_is_checked_with_a_backoff() {
        let config = HealthConfig::default();
        let mut now = Instant::now();
        let configured = source();
        let mut schedule = Schedule::new(config.clone(), std::slice::from_ref(&configured), now);
        assert_eq!(schedule.due(9, now), std::slice::from_ref(&configured));
        assert_eq!(schedule.due(9, now + config.interval), [], "it is being checked");
        schedule.record_result(configured.peer, true, now);
        assert_eq!(schedule.usable(), 1);
        for factor in [1u32, 1, 2, 4, 8, 16, 30, 30] {
            let due = now + (config.interval * factor).min(config.backoff_max);
            assert_eq!(schedule.due(9, due - Duration::from_millis(1)), []);
            now = due;
            assert_eq!(schedule.due(9, now).len(), 1);
            schedule.record_result(configured.peer, false, now);
            assert_eq!(schedule.usable(), 0);
        }
    }

    #[test]
    fn unused_source_expires_unless_configured() {
        let config = HealthConfig::default();
        let now = Instant::now();
        let (configured, used) = (source(), source());
        let mut schedule = Schedule::new(config.clone(), std::slice::from_ref(&configured), now);
        schedule.add_or_renew(&used, now);
        schedule.add_or_renew(&configured, now);
        assert_eq!(schedule.due(9, now).len(), 2);
        for peer in [configured.peer, used.peer] {
            schedule.record_result(peer, true, now);
        }
        assert_eq!(schedule.due(9, now + config.remember), [configured]);
        assert_eq!(schedule.usable(), 1);
    }

    #[test]
    fn delivery_replaces_the_next_check() {
        let config = HealthConfig::default();
        let now = Instant::now();
        let used = source();
        let mut schedule = Schedule::new(config.clone(), &[], now);
        schedule.record_delivery(&used, now);
        assert_eq!((schedule.usable(), schedule.due(9, now)), (1, vec![]));
        assert_eq!(schedule.due(9, now + config.interval), [used]);
    }

    proptest! {
        #[test]
        fn the_schedule_is_bounded(used in 0usize..200, max in 1usize..20) {
            let now = Instant::now();
            let config = HealthConfig { sources: max, ..HealthConfig::default() };
            let mut schedule = Schedule::new(config, &[], now);
            for _ in 0..used {
                schedule.add_or_renew(&source(), now);
            }
            prop_assert_eq!(schedule.checks.len(), used.min(max));
        }
    }
}
