//! Metrics of the chain's catalogue, `nsn_catalogue_*`.

use nsn_primitives::catalogue::{Summary, UNIT_BYTES};
use prometheus_endpoint::{Counter, Gauge, PrometheusError, Registry, U64, register};

use super::StorageNodes;

/// Metrics of the catalogue at the settled block.
#[derive(Clone)]
pub(crate) struct Metrics {
    contents: Gauge<U64>,
    nodes: Gauge<U64>,
    capacity: Gauge<U64>,
    promised: Gauge<U64>,
    failures: Counter<U64>,
}

impl Metrics {
    /// Registers the metrics.
    ///
    /// # Errors
    /// When a name is already taken in `registry`.
    pub(crate) fn register(registry: &Registry) -> Result<Self, PrometheusError> {
        let gauge = |name, help| register(Gauge::new(name, help)?, registry);
        Ok(Self {
            contents: gauge(
                "nsn_catalogue_contents",
                "Contents registered on the chain so far, ended ones included",
            )?,
            nodes: gauge(
                "nsn_catalogue_storage_nodes",
                "Storage nodes that are assigned contents",
            )?,
            capacity: gauge(
                "nsn_catalogue_capacity_bytes",
                "Room that the storage nodes have registered",
            )?,
            promised: gauge(
                "nsn_catalogue_promised_bytes",
                "Room that the registered contents need, all copies included",
            )?,
            failures: register(
                Counter::new(
                    "nsn_catalogue_failures_total",
                    "Blocks whose catalogue could not be read",
                )?,
                registry,
            )?,
        })
    }

    pub(super) fn advanced(&self, nodes: &StorageNodes) {
        let Summary { next_number, units, promised_bytes, .. } = &nodes.summary;
        let active = nodes.list.iter().filter(|node| node.until.is_none()).count();
        self.contents.set((*next_number).into());
        self.nodes.set(u64::try_from(active).unwrap_or(u64::MAX));
        self.capacity.set(units.saturating_mul(UNIT_BYTES));
        self.promised.set(*promised_bytes);
    }

    pub(super) fn failed(&self) {
        self.failures.inc();
    }
}
