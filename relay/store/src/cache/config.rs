//! Settings of the relay's cache.

use super::policy::PolicyKind;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Settings of the relay's cache.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Capacity on disk, in bytes. Overridden by `--relay-cache-size` on the command line. Default:
    /// 10 GiB.
    #[schemars(extend("operator" = true, "reloadable" = true))]
    pub capacity: u64,
    /// Capacity that remains when the disk fills up, in bytes; at most `capacity`. Nothing is
    /// written that would leave less than `store.reserve` of the disk free. Default: 1 GiB.
    #[schemars(extend("operator" = true))]
    pub min_capacity: u64,
    /// Disk space to leave free, in bytes. If other programs use it, the cache shrinks, down to
    /// `min_capacity`. 0 disables this. Default: 1 GiB.
    #[schemars(extend("operator" = true))]
    pub free_headroom: u64,
    /// Interval at which the free disk space is checked. Default: 30 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub resize_every: Duration,
    /// Maximum number of cached blobs. Each uses about 150 bytes of memory for the index.
    /// Default: 1,000,000.
    #[schemars(extend("operator" = true, "follows_machine" = true))]
    pub max_entries: usize,
    /// Eviction policy. `frequency` keeps the most requested blobs, `lru` the most recently used
    /// ones. Default: `frequency`.
    #[schemars(with = "String")]
    #[schemars(extend("operator" = true))]
    pub policy: PolicyKind,
    /// Memory for cached blobs, in bytes. Default: 256 MiB.
    #[schemars(extend("operator" = true, "follows_machine" = true))]
    pub memory: u64,
    /// Maximum length of a blob in memory, in bytes. Default: 4 MiB.
    pub memory_blob: u32,
    /// Time after which a cached blob expires. 0 disables expiry, which is not needed for
    /// correctness, since blobs never change. Default: 0.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    #[schemars(extend("operator" = true))]
    pub ttl: Duration,
    /// Percentage of `capacity` that pinned blobs may use. Default: 25.
    pub pinned_percent: u8,
    /// Maximum number of pinned blobs. Default: 10,000.
    pub max_pins: usize,
    /// Rate at which cached and published files are verified, in bytes per second, for each of the
    /// two. At the default, a pass takes 1.4 days for each TB; it goes on after a restart.
    /// 0 disables it. Default: 8 MiB.
    #[schemars(extend("operator" = true))]
    pub scrub_rate: u64,
    /// Minimum time from the start of one verification pass to the next. Default: 24 h.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub scrub_every: Duration,
    /// Interval at which the index is saved, for a faster start; it is also saved at shutdown.
    /// Saving a million blobs blocks the index for 0.2 s. Default: 1 h.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub snapshot_every: Duration,
    /// Maximum number of blobs written in parallel. Should be less than `store.parallel`, so that
    /// reads are not delayed. Default: 4.
    pub writers: usize,
    /// Maximum time that a blob waits to be written. After that it is served but not cached on
    /// disk. Default: 5 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub write_wait: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            capacity: 10 * 1024 * 1024 * 1024,
            min_capacity: 1024 * 1024 * 1024,
            free_headroom: 1024 * 1024 * 1024,
            resize_every: Duration::from_secs(30),
            max_entries: 1_000_000,
            policy: PolicyKind::Frequency,
            memory: 256 * 1024 * 1024,
            memory_blob: 4 * 1024 * 1024,
            ttl: Duration::ZERO,
            pinned_percent: 25,
            max_pins: 10_000,
            scrub_rate: 8 * 1024 * 1024,
            scrub_every: Duration::from_secs(24 * 3600),
            snapshot_every: Duration::from_secs(3600),
            writers: 4,
            write_wait: Duration::from_secs(5),
        }
    }
}
