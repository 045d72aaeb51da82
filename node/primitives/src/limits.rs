//! What a node can carry: the answer of `relay_v1_limits`.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The [`Ceiling::limit`] if the machine's memory binds.
pub const MEMORY: &str = "memory";
/// The [`Ceiling::limit`] if the limit on file descriptors binds.
pub const DESCRIPTORS: &str = "descriptors";
/// The [`Ceiling::limit`] if the size of the disk binds.
pub const DISK: &str = "disk";
/// The [`Ceiling::limit`] if the cache can reach its capacity.
pub const CACHE_CAPACITY: &str = "shards.cache.capacity";

/// The machine of a node at its start, and what its limits allow. The speed of its uplink, processor
/// and disks may allow less.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "NodeLimits")]
pub struct Limits {
    /// Memory that the node may use, in bytes.
    pub memory: u64,
    /// File descriptors that it may open.
    pub descriptors: u64,
    /// Cores that it may use.
    pub cores: u64,
    /// Connected viewers.
    pub viewers: Ceiling,
    /// Viewers that receive a film over HTTP at the same moment.
    pub players: Ceiling,
    /// Bytes in the cache, in shards of 1 MiB; `None` unless the node is a relay.
    pub cached_bytes: Option<Ceiling>,
    /// Bytes in the origin, in shards of 1 MiB; `None` unless the node is a super-node.
    pub stored_bytes: Option<Ceiling>,
    /// The values in effect of the settings that follow the machine.
    pub settings: BTreeMap<String, u64>,
}

/// The highest amount that the limits allow.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Ceiling {
    /// The amount.
    pub value: u64,
    /// The limit that binds first: `memory`, `descriptors`, `disk`, or the name of a setting.
    pub limit: String,
    /// The amount if all limits followed the machine.
    pub possible: u64,
}

impl Ceiling {
    /// Whether the index of a store is full before its disk or its capacity is.
    pub fn is_bound_by_index(&self) -> bool {
        ![DISK, CACHE_CAPACITY].contains(&self.limit.as_str())
    }
}
