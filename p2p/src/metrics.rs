//! Prometheus metrics of the overlay.
//!
//! The names that begin with `nsn_p2p_` are used by dashboards and must not change. A metric has
//! labels only where a single number would hide the reason.

use crate::{
    connections::GateMetrics, dht::DhtMetrics, gossip::GossipMetrics,
    metrics_builder::MetricsBuilder, nat::NatMetrics, peers, shards,
};
use prometheus_endpoint::{Counter, CounterVec, Gauge, GaugeVec, PrometheusError, Registry, U64};
use std::sync::Arc;

/// Metrics of the overlay. Registered once per process and cloned into each overlay that is built,
/// so counters continue after a restart of the service.
#[derive(Clone)]
pub struct Metrics {
    pub(crate) bytes_sent: Counter<U64>,
    pub(crate) bytes_received: Counter<U64>,
    pub(crate) connections_failed: CounterVec<U64>,
    pub(crate) commands_refused: CounterVec<U64>,

    pub(crate) gate: GateMetrics,
    /// Those of gossip, which its logs need too.
    pub gossip: GossipMetrics,
    /// Behind an `Arc`, so that the clone in each handle stays small.
    pub(crate) nat: Arc<NatMetrics>,
    pub(crate) dht: DhtMetrics,

    pub(crate) service_records_refused: CounterVec<U64>,

    pub(crate) shard_streams: CounterVec<U64>,
    pub(crate) shard_streams_failed: CounterVec<U64>,
    pub(crate) shard_streams_open: GaugeVec<U64>,

    pub(crate) book_peers: Gauge<U64>,
    pub(crate) book_dropped: CounterVec<U64>,
}

impl Metrics {
    /// Registers all metrics. Fails if the registry already contains one of the names.
    pub fn register(registry: &Registry) -> Result<Self, PrometheusError> {
        Self::make(&MetricsBuilder(Some(registry)))
    }

    /// Metrics that are not registered, for tests and tools.
    pub fn unregistered() -> Result<Self, PrometheusError> {
        Self::make(&MetricsBuilder(None))
    }

    fn make(m: &MetricsBuilder<'_>) -> Result<Self, PrometheusError> {
        let commands_refused = m.counters(
            "commands_refused_total",
            "Calls refused because a command channel was full, by handle",
            &["handle"],
        )?;
        let this = Self {
            bytes_sent: m.counter("bytes_sent_total", "Bytes written to streams of peers")?,
            bytes_received: m
                .counter("bytes_received_total", "Bytes read from streams of peers")?,
            connections_failed: m.counters(
                "connections_failed_total",
                "Connections that were attempted and failed, by reason",
                &["reason"],
            )?,
            gate: GateMetrics::make(m)?,
            gossip: GossipMetrics::make(m, commands_refused.clone())?,
            nat: Arc::new(NatMetrics::make(m)?),
            dht: DhtMetrics::make(m, commands_refused.clone())?,
            commands_refused,
            service_records_refused: m.counters(
                "service_records_refused_total",
                "Service records that failed verification, by reason",
                &["reason"],
            )?,
            shard_streams: m.counters(
                "shard_streams_total",
                "Shard streams opened, by direction",
                &["direction"],
            )?,
            shard_streams_failed: m.counters(
                "shard_streams_failed_total",
                "Shard streams that could not be opened or were not accepted, by reason",
                &["reason"],
            )?,
            shard_streams_open: m.gauges(
                "shard_streams_open",
                "Open shard streams, by direction",
                &["direction"],
            )?,
            book_peers: m.gauge("book_peers", "Peers in the peer book")?,
            book_dropped: m.counters(
                "book_dropped_total",
                "Entries of the saved peer book dropped at start, by reason",
                &["reason"],
            )?,
        };
        // A metric with labels is exported only after its first use. Dashboards need the zeros from
        // the start.
        for reason in peers::FAILURES {
            this.connections_failed.with_label_values(&[reason]).inc_by(0);
        }
        for reason in peers::DROPPED {
            this.book_dropped.with_label_values(&[reason]).inc_by(0);
        }
        for reason in shards::reason::ALL {
            this.shard_streams_failed.with_label_values(&[reason]).inc_by(0);
        }
        for direction in ["inbound", "outbound"] {
            this.shard_streams.with_label_values(&[direction]).inc_by(0);
            this.shard_streams_open.with_label_values(&[direction]);
        }
        Ok(this)
    }

    /// Resets all gauges of the overlay's state to zero. Configured limits and counters stay.
    pub(crate) fn overlay_ended(&self) {
        self.book_peers.set(0);
        self.gate.ended();
        self.gossip.ended();
        self.nat.ended();
        self.dht.ended();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prometheus_endpoint::prometheus::{Encoder, TextEncoder};

    #[test]
    fn metric_names_have_the_prefix_and_never_change() {
        let registry = Registry::new();
        let _metrics = Metrics::register(&registry).unwrap();
        let mut text = Vec::new();
        TextEncoder::new().encode(&registry.gather(), &mut text).unwrap();
        let text = String::from_utf8(text).unwrap();
        for line in text.lines().filter(|l| !l.starts_with('#')) {
            assert!(line.starts_with("nsn_p2p_"), "{line}");
            assert!(!line.contains("__"), "{line}");
        }
        assert!(!text.contains("# EOF"));
        for fixed in [
            "nsn_p2p_active_connections",
            "nsn_p2p_connected_peers",
            "nsn_p2p_bytes_sent_total",
            "nsn_p2p_bytes_received_total",
            "nsn_p2p_connections_established_total",
            "nsn_p2p_connections_failed_total{reason=\"transport\"} 0",
            "nsn_p2p_connections_closed_total",
            "nsn_p2p_connection_limit",
            "nsn_p2p_connection_duration_seconds",
            "nsn_p2p_gossipsub_mesh_size",
            "nsn_p2p_gossipsub_messages_sent_total",
            "nsn_p2p_gossipsub_messages_received_total",
            "nsn_p2p_gossipsub_validation_seconds",
            "nsn_p2p_gossipsub_duplicates_total{topic=\"video\"} 0",
            "nsn_p2p_gossipsub_message_bytes",
            "nsn_p2p_kademlia_routing_table_size",
            "nsn_p2p_kademlia_query_duration_seconds_count{kind=\"find\"} 0",
            "nsn_p2p_kademlia_query_timeouts_total",
            "nsn_p2p_kademlia_provider_records_published",
            "nsn_p2p_kademlia_bootstrap_success_total",
        ] {
            assert!(text.contains(fixed), "{fixed} is missing");
        }
    }
}
