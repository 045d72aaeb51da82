//! Metrics of announcing.

use super::{SweepCounts, SweepStatus};
use crate::{
    metrics_builder::{MetricsBuilder, gauge},
    rpc::RequestFailure,
};
use prometheus_endpoint::{Counter, CounterVec, Gauge, GaugeVec, PrometheusError, U64};

#[derive(Clone)]
pub(crate) struct AnnounceMetrics {
    provided: GaugeVec<U64>,
    unannounced: Gauge<U64>,
    lag: Gauge<U64>,
    /// In the order of [`counted`].
    counters: [Counter<U64>; 5],
    pub(crate) batches: CounterVec<U64>,
}

fn counted(done: &SweepCounts) -> [u64; 5] {
    [done.announced, done.visits, done.lookups, done.records, done.failed]
}

impl AnnounceMetrics {
    pub(crate) fn make(m: &MetricsBuilder<'_>) -> Result<Self, PrometheusError> {
        let counter = |name, help| m.counter(&format!("kademlia_{name}"), help);
        let this = Self {
            provided: m.gauges(
                "kademlia_records_provided",
                "Keys this node provides, announced or not, by class",
                &["class"],
            )?,
            unannounced: m
                .gauge("kademlia_records_unannounced", "Provided keys not announced yet")?,
            lag: m.gauge("kademlia_sweep_lag_seconds", "Delay of the most overdue announcement")?,
            counters: [
                counter("provider_records_published", "Keys announced, including renewals")?,
                counter("sweep_visits_total", "Completed rounds of announcements")?,
                counter("sweep_lookups_total", "Lookups of the peers of a keyspace region")?,
                counter("sweep_records_total", "Provider records sent, counted for each peer")?,
                counter("sweep_failed_total", "Keys that too few peers accepted, to be retried")?,
            ],
            batches: m.counters(
                "kademlia_sweep_tells_total",
                "Batches of provider records sent to peers, by outcome",
                &["outcome"],
            )?,
        };
        let failures = RequestFailure::ALL.map(RequestFailure::label);
        for outcome in ["kept", "crowded", "missing"].into_iter().chain(failures) {
            this.batches.with_label_values(&[outcome]).inc_by(0);
        }
        this.show(&SweepStatus::default(), &SweepCounts::default());
        Ok(this)
    }

    /// Updates the metrics; `shown` are the counts that they already include.
    pub(crate) fn show(&self, status: &SweepStatus, shown: &SweepCounts) {
        self.provided.with_label_values(&["kept"]).set(gauge(status.kept));
        self.provided.with_label_values(&["cached"]).set(gauge(status.cached));
        self.provided.with_label_values(&["application"]).set(gauge(status.application));
        self.unannounced.set(gauge(status.unannounced));
        self.lag.set(status.lag_seconds);
        let changes = counted(&status.done).into_iter().zip(counted(shown));
        for (counter, (now, before)) in self.counters.iter().zip(changes) {
            counter.inc_by(now.saturating_sub(before));
        }
    }
}
