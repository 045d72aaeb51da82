//! Prometheus metrics of the shard service, with the prefix `nsn_relay_`.
//!
//! Register once per registry and clone, so that counters continue when the service is restarted
//! after a fault.

use crate::{
    store::{self, MetricFactory},
    upstream,
    wire::PathKind,
};
use prometheus_endpoint::{
    Counter, CounterVec, F64, Gauge, GaugeVec, Histogram, PrometheusError, Registry, U64,
};

/// Metrics of origin and relay. Clones share their values.
#[derive(Clone, Debug)]
pub struct Metrics {
    /// Requests answered from the relay's cache.
    pub cache_hits_total: Counter<U64>,
    /// Requests that the relay's cache could not answer.
    pub cache_misses_total: Counter<U64>,
    /// Responses that ended within their body, by a fault of this node or its sources.
    pub responses_broken_total: Counter<U64>,
    /// Fills abandoned because no reader was left.
    pub fills_abandoned_total: Counter<U64>,
    /// Stalled or slow fills preempted by others.
    pub fills_displaced_total: Counter<U64>,
    /// Fetched blobs that could not be written to the disk cache.
    pub cache_write_failures_total: Counter<U64>,
    /// Bytes of response bodies sent, whether or not viewers read them to the end.
    pub bytes_sent_total: Counter<U64>,
    /// Bytes of response bodies sent in this month, also before a restart.
    pub month_sent_bytes: Gauge<U64>,
    /// Maximum of them: `traffic.monthly_bytes`; 0 for no limit.
    pub month_limit_bytes: Gauge<U64>,
    /// Bytes of response bodies acknowledged by viewers.
    pub bytes_served_total: Counter<U64>,
    /// Bytes of response bodies acknowledged by viewers, by `way`: `quic`, `overlay` for substreams
    /// of overlay connections, or `http`, where complete responses count once they are written.
    pub bytes_served_by_way_total: CounterVec<U64>,
    /// Active requests over the overlay.
    pub substreams: Gauge<U64>,
    /// Open connections.
    pub viewer_connections: Gauge<U64>,
    /// Time from a request to the acknowledgement of its last byte, for whole and partial blobs.
    pub shard_serve_latency_seconds: Histogram,
    /// Time from a request to the first byte of its body.
    pub first_byte_seconds: Histogram,
    /// Time that data waits for the bandwidth limiter.
    pub turn_wait_seconds: Histogram,
    /// Connections whose client had to validate its address first (QUIC Retry).
    pub address_checks_total: Counter<U64>,
    /// Refused requests and connections, by `reason`.
    pub refusals_total: CounterVec<U64>,
    /// Prefetches started, by `cause`: `announced`, or `ahead` for shards that follow one being
    /// read.
    pub prefetches_started_total: CounterVec<U64>,
    /// Prefetched blobs that were read.
    pub prefetches_used_total: Counter<U64>,
    /// Prefetched blobs not read within `warm.judge_after`, or evicted before.
    pub prefetches_wasted_total: Counter<U64>,
    /// Prefetches that did not complete, by `reason`: no source delivered (`failed`), or they were
    /// dropped under load (`dropped`).
    pub prefetches_failed_total: CounterVec<U64>,
    /// Prefetches that were not started, by `reason`.
    pub prefetches_refused_total: CounterVec<U64>,
    /// Bytes of prefetched blobs that have not been read yet.
    pub prefetch_unread_bytes: Gauge<U64>,
    /// Average scheduling delay of the service's threads over a few seconds.
    pub lateness_seconds: Gauge<F64>,
    /// Rate at which the uplink is shared; 0 while it is not full.
    pub uplink_bytes_per_second: Gauge<U64>,
    /// Contents on a storage node, by `state`: assigned to it and stored (`whole`) or not
    /// (`missing`), or stored until other nodes have them (`leaving`).
    pub storage_contents: GaugeVec<U64>,
    /// Length of the assigned contents that are stored completely.
    pub storage_bytes: Gauge<U64>,
    /// Length of the other assigned contents.
    pub storage_missing_bytes: Gauge<U64>,
    /// Bytes of assigned contents that were fetched from other nodes.
    pub storage_fetched_bytes_total: Counter<U64>,
    /// Fetches of assigned contents, by `outcome`: `whole` or `failed`.
    pub storage_fetches_total: CounterVec<U64>,
    /// Offers of contents that were accepted. Refused ones count in `refusals_total`.
    pub storage_offers_total: Counter<U64>,
    /// Contents deleted from a storage node, by `reason`: they have `ended`, or `moved` to other
    /// nodes. `failed` counts deletions that the disk prevented.
    pub storage_deletions_total: CounterVec<U64>,
    /// Running live streams that this node carries.
    pub live_channels: Gauge<U64>,
    /// HTTP requests that play a live stream or wait for it.
    pub live_waiting: Gauge<U64>,
    /// Longest time from the sender of a running stream to this node.
    pub live_delay_seconds: Gauge<F64>,
    /// Bytes of live streams that were fetched from senders and parents.
    pub live_fetched_bytes_total: Counter<U64>,
    /// Answers of senders and parents that were refused, by `reason`: an invalid `head`, one with a wrong
    /// `time`, or a wrong `part`.
    pub live_refused_total: CounterVec<U64>,
    /// Metrics of fetches, sources and the relay's region.
    pub upstream: upstream::Metrics,
    /// Metrics of the stores on disk and of the cache.
    pub store: store::Metrics,
}

impl Metrics {
    /// Creates the metrics and registers them in `registry`.
    ///
    /// # Errors
    /// If a name is already registered, for example by an earlier call.
    pub fn register(registry: &Registry) -> Result<Self, PrometheusError> {
        Self::make(Some(registry))
    }

    /// Metrics that are not registered, for tests and tools.
    #[allow(clippy::expect_used)]
    pub fn unregistered() -> Self {
        Self::make(None).expect("the names are constants, and a test makes them; qed")
    }

    fn make(registry: Option<&Registry>) -> Result<Self, PrometheusError> {
        let make = MetricFactory::new(registry);
        let store = store::Metrics::new(&make)?;
        let metrics = Self {
            cache_hits_total: make.counter("cache_hits_total", "Requests answered from cache")?,
            cache_misses_total: make
                .counter("cache_misses_total", "Requests that the cache could not answer")?,
            responses_broken_total: make.counter(
                "responses_broken_total",
                "Responses that broke off by a fault of this node or its sources",
            )?,
            fills_abandoned_total: make
                .counter("fills_abandoned_total", "Fills abandoned because no reader was left")?,
            fills_displaced_total: make
                .counter("fills_displaced_total", "Stalled or slow fills preempted by others")?,
            cache_write_failures_total: make.counter(
                "cache_write_failures_total",
                "Blobs that could not be written to the cache",
            )?,
            bytes_sent_total: make.counter("bytes_sent_total", "Bytes of response bodies sent")?,
            month_sent_bytes: make
                .gauge("month_sent_bytes", "Bytes of response bodies sent in this month")?,
            month_limit_bytes: make
                .gauge("month_limit_bytes", "Maximum bytes in a month; 0 for no limit")?,
            bytes_served_total: make.counter(
                "bytes_served_total",
                "Bytes of response bodies acknowledged by viewers",
            )?,
            bytes_served_by_way_total: make.counters(
                "bytes_served_by_way_total",
                "Bytes of response bodies acknowledged by viewers, by path",
                "way",
            )?,
            substreams: make.gauge("substreams", "Active requests over the overlay")?,
            viewer_connections: make.gauge("viewer_connections", "Open viewer connections")?,
            shard_serve_latency_seconds: make.histogram(
                "shard_serve_latency_seconds",
                "Time from a request to the acknowledgement of its last byte",
            )?,
            first_byte_seconds: make.histogram(
                "first_byte_seconds",
                "Time from a request to the first byte of its body",
            )?,
            turn_wait_seconds: make
                .histogram("turn_wait_seconds", "Time that data waits for the bandwidth limiter")?,
            address_checks_total: make.counter(
                "address_checks_total",
                "Connections sent a QUIC Retry for address validation",
            )?,
            refusals_total: make.counters(
                "refusals_total",
                "Requests and connections refused",
                "reason",
            )?,
            prefetches_started_total: make.counters(
                "prefetches_started_total",
                "Prefetches started",
                "cause",
            )?,
            prefetches_used_total: make
                .counter("prefetches_used_total", "Prefetched blobs that were read")?,
            prefetches_wasted_total: make
                .counter("prefetches_wasted_total", "Prefetched blobs that were not read")?,
            prefetches_failed_total: make.counters(
                "prefetches_failed_total",
                "Prefetches that did not complete",
                "reason",
            )?,
            prefetches_refused_total: make.counters(
                "prefetches_refused_total",
                "Prefetches refused",
                "reason",
            )?,
            prefetch_unread_bytes: make
                .gauge("prefetch_unread_bytes", "Bytes of prefetched blobs not read yet")?,
            lateness_seconds: make
                .gauge("lateness_seconds", "Average scheduling delay of the shard service")?,
            uplink_bytes_per_second: make
                .gauge("uplink_bytes_per_second", "Rate at which a full uplink is shared, or 0")?,

            storage_contents: make.gauges(
                "storage_contents",
                "Contents on a storage node",
                "state",
            )?,
            storage_bytes: make
                .gauge("storage_bytes", "Bytes of assigned contents that are stored completely")?,
            storage_missing_bytes: make
                .gauge("storage_missing_bytes", "Bytes of assigned contents that are missing")?,
            storage_fetched_bytes_total: make.counter(
                "storage_fetched_bytes_total",
                "Bytes of assigned contents fetched from other nodes",
            )?,
            storage_fetches_total: make.counters(
                "storage_fetches_total",
                "Fetches of assigned contents",
                "outcome",
            )?,
            storage_offers_total: make
                .counter("storage_offers_total", "Accepted offers of contents")?,
            storage_deletions_total: make.counters(
                "storage_deletions_total",
                "Contents deleted from a storage node",
                "reason",
            )?,
            live_channels: make.gauge("live_channels", "Running live streams that are carried")?,
            live_waiting: make
                .gauge("live_waiting", "Requests that play or await a live stream")?,
            live_delay_seconds: make
                .gauge("live_delay_seconds", "Longest delay of a live stream")?,
            live_fetched_bytes_total: make
                .counter("live_fetched_bytes_total", "Fetched bytes of live streams")?,
            live_refused_total: make.counters(
                "live_refused_total",
                "Refused heads and parts",
                "reason",
            )?,
            upstream: upstream::Metrics::new(&make, &store)?,
            store,
        };
        for way in PathKind::ALL {
            metrics.bytes_served_by_way_total.with_label_values(&[way.label()]);
        }
        // Shows them as 0 from the start, for alerts.
        for place in ["origin", "cache"] {
            metrics.store.disk_write_failures_total.with_label_values(&[place]);
            metrics.store.disk_read_failures_total.with_label_values(&[place]);
            metrics.store.corrupt_blobs_total.with_label_values(&[place]);
        }
        for refusal in ["new_viewer", "connections"] {
            metrics.refusals_total.with_label_values(&[refusal]);
        }
        Ok(metrics)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_can_be_registered_once() {
        Metrics::unregistered();
        let registry = Registry::new();
        let metrics = Metrics::register(&registry).unwrap();
        metrics.refusals_total.with_label_values(&["busy"]).inc();
        let families = registry.gather();
        assert!(families.iter().all(|family| family.get_name().starts_with("nsn_relay_")));
        assert!(Metrics::register(&registry).is_err());
    }

    /// Dashboards and alerts depend on these names.
    #[test]
    fn published_metric_names_are_stable() {
        let registry = Registry::new();
        Metrics::register(&registry).unwrap();
        let families = registry.gather();
        let names: Vec<_> = families.iter().map(|family| family.get_name()).collect();
        for name in [
            "cache_hits_total",
            "cache_misses_total",
            "upstream_fetches_total",
            "cache_evictions_total",
            "bytes_served_total",
            "viewer_connections",
            "cache_size_bytes",
            "cache_utilization_percent",
            "shard_serve_latency_seconds",
            "upstream_fetch_latency_seconds",
            "disk_wait_seconds",
            "p2p_peers",
            "health_check_failures_total",
        ] {
            assert!(names.contains(&format!("nsn_relay_{name}").as_str()), "{name}");
        }
    }
}
