//! Metrics of fetches, sources and the relay's region.

use crate::wire::PathKind;
use nsn_store::MetricFactory;
use prometheus_endpoint::{
    Counter, CounterVec, F64, Gauge, GaugeVec, Histogram, PrometheusError, U64,
};

/// Metrics of fetches, sources and the relay's region. Clones share their values.
#[derive(Clone, Debug)]
pub struct Metrics {
    /// Blobs fetched from other nodes. A fill counts once, however many viewers wait for it.
    pub upstream_fetches_total: Counter<U64>,
    /// Time from a request to a source to its first verified group.
    pub upstream_first_group_seconds: Histogram,
    /// Time from the first attempt at a source to the verified blob.
    pub upstream_fetch_latency_seconds: Histogram,
    /// Hedged requests, by `outcome`: `asked` when sent, then `won` if it delivered the blob, or
    /// `lost`.
    pub hedges_total: CounterVec<U64>,
    /// Fetches that continued from another source after the first one failed or went silent.
    pub failovers_total: Counter<U64>,
    /// Known sources by breaker `state`: `closed`, `open` (not asked for now) or `half_open` (about
    /// to be tried again).
    pub breakers: GaugeVec<U64>,
    /// Sources that answered their last health check.
    pub p2p_peers: Gauge<U64>,
    /// Health checks without an answer.
    pub health_check_failures_total: Counter<U64>,
    /// Failed attempts to fetch from a source, by `reason`.
    pub upstream_failures_total: CounterVec<U64>,
    /// Sources that delivered the requested data, by `way`: `quic` or `overlay`.
    pub upstream_deliveries_total: CounterVec<U64>,
    /// Verified bytes received from sources, by `way`.
    pub upstream_bytes_total: CounterVec<U64>,
    /// Paths to a source that failed, or were slower than the other path, by `way`.
    pub upstream_way_failures_total: CounterVec<U64>,
    /// Median round trip to the nearest super-node of the region, if it is measured.
    pub region_round_trip_seconds: Gauge<F64>,
    /// Changes of this relay's region.
    pub region_changes_total: Counter<U64>,
    /// Super-nodes whose round trip was measured, by `outcome`: `answered` or `silent`.
    pub region_measurements_total: CounterVec<U64>,
    /// Failed requests to the directory, by `operation`.
    pub directory_failures_total: CounterVec<U64>,
    /// Damaged blobs, a metric of the stores.
    pub(crate) corrupt_blobs_total: CounterVec<U64>,
}

impl Metrics {
    /// Creates the metrics. Corrupt data from a source counts in those of the stores.
    ///
    /// # Errors
    /// If a name is already registered.
    pub fn new(
        make: &MetricFactory<'_>,
        store: &nsn_store::Metrics,
    ) -> Result<Self, PrometheusError> {
        let metrics = Self {
            upstream_fetches_total: make
                .counter("upstream_fetches_total", "Blobs fetched from other nodes")?,
            upstream_first_group_seconds: make.histogram(
                "upstream_first_group_seconds",
                "Time from a request to a source to its first verified group",
            )?,
            upstream_fetch_latency_seconds: make.histogram(
                "upstream_fetch_latency_seconds",
                "Time from the first attempt at a source to the verified blob",
            )?,
            hedges_total: make.counters(
                "hedges_total",
                "Hedged requests to a second source",
                "outcome",
            )?,
            failovers_total: make
                .counter("failovers_total", "Fetches that continued from another source")?,
            breakers: make.gauges("breakers", "Known sources by breaker state", "state")?,
            p2p_peers: make.gauge("p2p_peers", "Sources that answered their last health check")?,
            health_check_failures_total: make
                .counter("health_check_failures_total", "Health checks without an answer")?,
            upstream_failures_total: make.counters(
                "upstream_failures_total",
                "Failed attempts to fetch from a source",
                "reason",
            )?,
            upstream_deliveries_total: make.counters(
                "upstream_deliveries_total",
                "Sources that delivered the requested data",
                "way",
            )?,
            upstream_bytes_total: make.counters(
                "upstream_bytes_total",
                "Verified bytes received from sources",
                "way",
            )?,
            upstream_way_failures_total: make.counters(
                "upstream_way_failures_total",
                "Paths to a source that failed or lost to the other path",
                "way",
            )?,
            region_round_trip_seconds: make.gauge(
                "region_round_trip_seconds",
                "Median round trip to the nearest super-node of the region",
            )?,
            region_changes_total: make
                .counter("region_changes_total", "Region changes of this relay")?,
            region_measurements_total: make.counters(
                "region_measurements_total",
                "Super-nodes whose round trip was measured",
                "outcome",
            )?,
            directory_failures_total: make.counters(
                "directory_failures_total",
                "Failed requests to the directory",
                "operation",
            )?,
            corrupt_blobs_total: store.corrupt_blobs_total.clone(),
        };
        for outcome in ["asked", "won", "lost"] {
            metrics.hedges_total.with_label_values(&[outcome]);
        }
        for way in PathKind::ALL {
            for counters in [
                &metrics.upstream_deliveries_total,
                &metrics.upstream_bytes_total,
                &metrics.upstream_way_failures_total,
            ] {
                counters.with_label_values(&[way.label()]);
            }
        }
        Ok(metrics)
    }
}
