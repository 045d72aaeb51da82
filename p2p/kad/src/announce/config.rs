//! Settings and status of announcing. Released versions call it the sweep, and a round a visit.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Announcement of the keys that this node provides. Durations are written like `500ms` or `12h`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Time for which new keys are collected, so that those of one keyspace region are announced
    /// together. Default: 500 ms.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub collect: Duration,
    /// Records sent to all peers together, per second. 4,000 records of 150 bytes are 600 KB/s.
    /// Default: 4,000.
    pub rate: u32,
    /// Time for which this node's addresses must differ from the advertised ones before keys are
    /// announced again. Default: 2 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub moved_settle: Duration,
}

impl Default for Config {
    fn default() -> Self {
        let (collect, moved_settle) = (Duration::from_millis(500), Duration::from_secs(2));
        Self { collect, rate: 4_000, moved_settle }
    }
}

/// Counters of announcements since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct SweepCounts {
    /// Lookups of the peers of a region.
    pub lookups: u64,
    /// Batches of records sent to peers.
    pub tells: u64,
    /// Records in these batches.
    pub records: u64,
    /// Keys announced, including renewals.
    pub announced: u64,
    /// Failed announcements, which are retried.
    pub failed: u64,
    /// Completed rounds, each for one region.
    pub visits: u64,
    /// Retired: always 0.
    pub known: u64,
    /// Retired: always 0.
    pub read_backs: u64,
    /// Retired: always 0.
    pub retries: u64,
    /// Retired: always 0.
    pub resumed: u64,
}

/// Status of announcements.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct SweepStatus {
    /// Keys provided permanently.
    pub kept: usize,
    /// Keys provided while their data is cached.
    pub cached: usize,
    /// Keys provided for applications.
    pub application: usize,
    /// Keys not announced to any peer yet.
    pub unannounced: usize,
    /// Delay of the most overdue key, in seconds.
    pub lag_seconds: u64,
    /// Rounds in progress.
    pub visits: usize,
    /// Lookups in flight.
    pub lookups: usize,
    /// Peers that are being sent records.
    pub tells: usize,
    /// Estimated number of peers in the network.
    pub network_size: Option<u64>,
    /// Counters since the start.
    pub done: SweepCounts,
    /// Retired: always 0.
    pub unclaimed: usize,
    /// Retired: always 0.
    pub regions: usize,
    /// Retired: always 0.
    pub regions_done: usize,
}
