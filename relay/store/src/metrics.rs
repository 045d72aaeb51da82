//! Metrics of the stores on disk and of the cache.

use prometheus_endpoint::{
    Counter, CounterVec, F64, Gauge, GaugeVec, Histogram, HistogramOpts, Opts, PrometheusError,
    Registry, U64, exponential_buckets, register,
};

/// Metrics of the stores on disk and of the cache. Clones share their values.
#[derive(Clone, Debug)]
pub struct Metrics {
    /// Blobs evicted from the disk cache.
    pub cache_evictions_total: Counter<U64>,
    /// Cache hits by `tier`: `memory` or `disk`.
    pub cache_tier_hits_total: CounterVec<U64>,
    /// Fetched blobs not admitted to the disk cache, by `reason`: the blobs to be evicted are
    /// requested more often (`unwanted`), or nothing could be evicted (`no_room`).
    pub cache_admissions_refused_total: CounterVec<U64>,
    /// Blobs older than `cache.ttl`.
    pub cache_expired_total: Counter<U64>,
    /// Blobs evicted from the memory tier.
    pub cache_memory_evictions_total: Counter<U64>,
    /// Bytes of blobs in the memory tier.
    pub cache_memory_bytes: Gauge<U64>,
    /// Capacity of the disk cache in bytes, as adjusted to the free disk space.
    pub cache_capacity_bytes: Gauge<U64>,
    /// Bytes of pinned blobs.
    pub cache_pinned_bytes: Gauge<U64>,
    /// Bytes that the scrub has read.
    pub scrub_bytes_total: Counter<U64>,
    /// Damaged or missing blobs that the scrub found.
    pub scrub_damaged_total: Counter<U64>,
    /// Orphaned files that the scrub deleted.
    pub scrub_strays_total: Counter<U64>,
    /// Completed scrub passes.
    pub scrub_passes_total: Counter<U64>,
    /// Bytes that the check of the origin has read.
    pub origin_checked_bytes_total: Counter<U64>,
    /// Completed checks of the whole origin.
    pub origin_checks_total: Counter<U64>,
    /// Blobs of published contents that are missing or damaged now.
    pub origin_damaged_blobs: Gauge<U64>,
    /// Attempts to repair such a blob, by `outcome`: `restored` (its file is intact again),
    /// `fetched` (from another node) or `failed`.
    pub origin_repairs_total: CounterVec<U64>,
    /// Bytes in the disk cache.
    pub cache_size_bytes: Gauge<U64>,
    /// Bytes in the disk cache in percent of its capacity.
    pub cache_utilization_percent: Gauge<F64>,
    /// 1 while the index of a store is loading, by `place`: `origin` or `cache`.
    pub store_indexing: GaugeVec<U64>,
    /// Time that disk operations wait for their turn.
    pub disk_wait_seconds: Histogram,
    /// Damaged blobs by `place`: `origin`, `cache` or `upstream`.
    pub corrupt_blobs_total: CounterVec<U64>,
    /// Failed disk reads by `place`: `origin` or `cache`.
    pub disk_read_failures_total: CounterVec<U64>,
    /// Failed disk writes, also for lack of space, by `place`: `origin` or `cache`. Worth an alert:
    /// fetched blobs are still served, but not stored.
    pub disk_write_failures_total: CounterVec<U64>,
}

impl Metrics {
    /// Creates the metrics.
    ///
    /// # Errors
    /// If a name is already registered.
    pub fn new(make: &MetricFactory<'_>) -> Result<Self, PrometheusError> {
        Ok(Self {
            cache_evictions_total: make
                .counter("cache_evictions_total", "Blobs evicted from the disk cache")?,
            cache_tier_hits_total: make.counters(
                "cache_tier_hits_total",
                "Cache hits by tier",
                "tier",
            )?,
            cache_admissions_refused_total: make.counters(
                "cache_admissions_refused_total",
                "Blobs not admitted to the disk cache",
                "reason",
            )?,
            cache_expired_total: make
                .counter("cache_expired_total", "Blobs expired by cache.ttl")?,
            cache_memory_evictions_total: make
                .counter("cache_memory_evictions_total", "Blobs evicted from memory")?,
            cache_memory_bytes: make.gauge("cache_memory_bytes", "Bytes of blobs in memory")?,
            cache_capacity_bytes: make
                .gauge("cache_capacity_bytes", "Capacity of the disk cache in bytes")?,
            cache_pinned_bytes: make.gauge("cache_pinned_bytes", "Bytes of pinned blobs")?,
            scrub_bytes_total: make.counter("scrub_bytes_total", "Bytes read by the scrub")?,
            scrub_damaged_total: make
                .counter("scrub_damaged_total", "Damaged or missing blobs found by the scrub")?,
            scrub_strays_total: make
                .counter("scrub_strays_total", "Orphaned files deleted by the scrub")?,
            scrub_passes_total: make.counter("scrub_passes_total", "Completed scrub passes")?,
            origin_checked_bytes_total: make
                .counter("origin_checked_bytes_total", "Bytes read by the check of the origin")?,
            origin_checks_total: make
                .counter("origin_checks_total", "Completed checks of the whole origin")?,
            origin_damaged_blobs: make
                .gauge("origin_damaged_blobs", "Missing or damaged blobs of published contents")?,
            origin_repairs_total: make.counters(
                "origin_repairs_total",
                "Attempts to repair blobs of published contents",
                "outcome",
            )?,
            cache_size_bytes: make.gauge("cache_size_bytes", "Bytes in the disk cache")?,
            cache_utilization_percent: make.gauge(
                "cache_utilization_percent",
                "Bytes in the disk cache in percent of its capacity",
            )?,
            store_indexing: make.gauges(
                "store_indexing",
                "1 while the index of a store is loading",
                "place",
            )?,
            disk_wait_seconds: make
                .histogram("disk_wait_seconds", "Time that disk operations wait in the queue")?,
            corrupt_blobs_total: make.counters("corrupt_blobs_total", "Damaged blobs", "place")?,
            disk_read_failures_total: make.counters(
                "disk_read_failures_total",
                "Failed disk reads",
                "place",
            )?,
            disk_write_failures_total: make.counters(
                "disk_write_failures_total",
                "Failed disk writes",
                "place",
            )?,
        })
    }

    /// Metrics that are not registered.
    #[cfg(test)]
    pub(crate) fn unregistered() -> Self {
        Self::new(&MetricFactory::new(None)).unwrap()
    }
}

/// Creates the metrics of the shard service, whose names begin with `nsn_relay_`.
pub struct MetricFactory<'a>(Option<&'a Registry>);

impl<'a> MetricFactory<'a> {
    /// Creates metrics and registers them in `registry`, if there is one.
    pub fn new(registry: Option<&'a Registry>) -> Self {
        Self(registry)
    }

    fn add<T>(&self, metric: T) -> Result<T, PrometheusError>
    where
        T: Clone + prometheus_endpoint::prometheus::core::Collector + 'static,
    {
        match self.0 {
            Some(registry) => register(metric, registry),
            None => Ok(metric),
        }
    }

    /// A counter.
    ///
    /// # Errors
    /// If the name is invalid or already registered.
    pub fn counter(&self, name: &str, help: &str) -> Result<Counter<U64>, PrometheusError> {
        self.add(Counter::new(full_name(name), help)?)
    }

    /// Counters by the value of `label`.
    ///
    /// # Errors
    /// If the name is invalid or already registered.
    pub fn counters(
        &self,
        name: &str,
        help: &str,
        label: &str,
    ) -> Result<CounterVec<U64>, PrometheusError> {
        self.add(CounterVec::new(Opts::new(full_name(name), help), &[label])?)
    }

    /// A gauge.
    ///
    /// # Errors
    /// If the name is invalid or already registered.
    pub fn gauge<P: prometheus_endpoint::prometheus::core::Atomic + 'static>(
        &self,
        name: &str,
        help: &str,
    ) -> Result<Gauge<P>, PrometheusError> {
        self.add(Gauge::new(full_name(name), help)?)
    }

    /// Gauges by the value of `label`.
    ///
    /// # Errors
    /// If the name is invalid or already registered.
    pub fn gauges(
        &self,
        name: &str,
        help: &str,
        label: &str,
    ) -> Result<GaugeVec<U64>, PrometheusError> {
        self.add(GaugeVec::new(Opts::new(full_name(name), help), &[label])?)
    }

    /// A histogram of 16 buckets from 0.5 ms to 16 s, each twice as long as the one before.
    ///
    /// # Errors
    /// If the name is invalid or already registered.
    pub fn histogram(&self, name: &str, help: &str) -> Result<Histogram, PrometheusError> {
        let buckets = exponential_buckets(0.0005, 2.0, 16)?;
        self.add(Histogram::with_opts(HistogramOpts::new(full_name(name), help).buckets(buckets))?)
    }
}

fn full_name(name: &str) -> String {
    format!("nsn_relay_{name}")
}

/// Increments a counter, and returns whether to log this event: the first, second, fourth, eighth
/// and so on, so that repeated faults do not fill the log.
pub fn inc_and_should_log(counter: &Counter<U64>) -> bool {
    counter.inc();
    counter.get().is_power_of_two()
}
