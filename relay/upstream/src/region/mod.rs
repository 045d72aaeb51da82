//! The region of this relay.
//!
//! The region is configured or selected automatically. For the selection, the relay measures the
//! round trips to super-nodes with a known region: those from the settings, and those for which the
//! [`directory`](crate::directory) has a signed service record. All are measured in parallel, three
//! times each, and the region of the one with the shortest median is selected. The relay repeats
//! this, finally every hour, since the first measurement may precede the discovery of most
//! super-nodes. [`select`](self) describes when the region changes.
//!
//! A configured region is never measured.

mod runner;
mod select;

pub use nsn_base::region::Region;
pub use runner::Runner;
pub use select::RegionRtt;

use crate::sync::lock;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::sync::watch;

/// Settings of the automatic region selection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Interval between measurements. After a region was selected, the interval starts with `retry`
    /// and doubles up to this. Default: 1 h.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub every: Duration,
    /// Interval between measurements while no region is known, or another one seems nearer.
    /// Default: 30 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub retry: Duration,
    /// Maximum number of super-nodes to measure. Each takes one of the `upstream.max_connections`.
    /// Default: 32.
    pub super_nodes: usize,
    /// Number of requests to each super-node, one after the other. Their median counts if more than
    /// half are answered. Default: 3.
    pub samples: usize,
    /// Timeout of each request, including the handshake before the first. Default: 2 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub timeout: Duration,
    /// Minimum difference at which another region counts as nearer, in percent of the round trip.
    /// Default: 20.
    pub margin_percent: u8,
    /// Minimum difference at which another region counts as nearer, in addition to
    /// `margin_percent`. Default: 5 ms.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub margin: Duration,
    /// Number of measurements in a row, `retry` apart, in which another region must be nearer
    /// before the relay changes to it. Default: 3.
    pub confirm: u32,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            every: Duration::from_secs(3600),
            retry: Duration::from_secs(30),
            super_nodes: 32,
            samples: 3,
            timeout: Duration::from_secs(2),
            margin_percent: 20,
            margin: Duration::from_millis(5),
            confirm: 3,
        }
    }
}

/// Region of this relay and its measurements.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "RegionStatus")]
pub struct Status {
    /// Name of the region; `None` before one is known.
    #[schemars(with = "Option<String>")]
    pub name: Option<Region>,
    /// Whether the region is configured.
    pub set: bool,
    /// Distances of the regions at the last measurement, the nearest first; at most
    /// `region.super_nodes`.
    pub measured: Vec<RegionRtt>,
}

/// The region of this relay. Clones share it.
#[derive(Clone)]
pub struct LocalRegion {
    set: bool,
    region: watch::Sender<Option<Region>>,
    /// At most `region.super_nodes` entries of about 60 bytes.
    measured: Arc<Mutex<Vec<RegionRtt>>>,
}

impl LocalRegion {
    /// The configured region, if any.
    pub fn new(set: Option<Region>) -> Self {
        Self { set: set.is_some(), region: watch::Sender::new(set), measured: Arc::default() }
    }

    /// Whether the region is configured.
    pub fn is_set(&self) -> bool {
        self.set
    }

    /// Receiver for the region.
    pub fn watch(&self) -> watch::Receiver<Option<Region>> {
        self.region.subscribe()
    }

    /// The region, and the last measurements.
    pub fn status(&self) -> Status {
        Status {
            name: self.region.borrow().clone(),
            set: self.set,
            measured: lock(&self.measured).clone(),
        }
    }
}
