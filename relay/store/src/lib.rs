//! Stores of a shard service: the origin, the relay's cache, and publishing.
//!
//! [`BlobStore`] is a folder of blob files without a policy: it writes files atomically, verifies
//! what it reads, and moves damaged files to a quarantine. A blob is read as a whole, or opened
//! (`OpenBlob`) and read by group. [`Origin`] keeps published content in one such folder
//! permanently, and [`publish`] adds files to it; the relay's [`cache`] uses another. File
//! operations run on blocking threads, with a limit on their number ([`DiskExecutor`]), except
//! reads of open blobs from the page cache.

mod batch;
mod blob;
mod blob_dir;
mod blob_store;
pub mod cache;
mod check_schedule;
#[cfg(test)]
mod crash;
mod disk;
mod disk_watch;
pub mod films;
#[cfg(test)]
mod killing;
mod manifest_scan;
mod metrics;
mod open_blob;
mod origin;
mod page_cache;
pub mod presence;
pub mod publish;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

use nsn_base::sync;

#[cfg(test)]
use nsn_shard::testing::noise;

pub use batch::Batch;
pub use blob::{Blob, ROUND_LEN};
#[doc(hidden)]
pub use blob_dir::{Faults, Step, before_each_change};
pub use blob_store::{BlobFile, BlobStore, Damage, FolderLock, OpenStoreError, ReadError};
pub use disk::{DiskExecutor, DiskHealth};
pub use metrics::{MetricFactory, Metrics, inc_and_should_log};
pub use open_blob::{MAX_GROUPS_PER_READ, OpenBlob};
pub use origin::MAX_NAME;
pub use origin::{
    DamagedContent, Origin, OriginError, OriginStatus, PublishedContent, Recording, RemoveError,
    RemovedContent, Replica, ReplicaFetch,
};
pub(crate) use origin::{Draft, Room};

use nsn_shard::{content, wire};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Settings of the stores on disk: the origin and the relay's cache.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Maximum number of parallel disk operations of each store. Each holds at most one blob, of up to
    /// 16 MiB. Default: 8.
    #[schemars(extend("operator" = true, "follows_machine" = true))]
    pub parallel: usize,
    /// Files that each store keeps open after reading, with their hashes. Each needs a file
    /// descriptor, and 4 KiB of memory for each MiB of its length.
    /// Default: 256.
    #[schemars(extend("follows_machine" = true))]
    pub open_files: usize,
    /// Damaged files that the cache keeps in its `quarantine` folder for inspection; further ones
    /// are deleted. The default needs up to 256 MiB of disk. The origin keeps all of its damaged
    /// files, and after the next start takes back those that are intact. Default: 16.
    pub quarantine: usize,
    /// Maximum number of blobs in the origin; a file that would exceed it is not published. A
    /// million hold about 1 TB with shards of 1 MiB, and use about 100 MB of memory. Default:
    /// 1,000,000.
    #[schemars(extend("operator" = true, "follows_machine" = true))]
    pub origin_blobs: usize,
    /// Maximum number of contents in the origin; beyond it, nothing is published. Each uses up
    /// to 500 bytes of memory. Default: 100,000.
    #[schemars(extend("operator" = true, "follows_machine" = true))]
    pub origin_contents: usize,
    /// Disk space that origin and cache leave free, in bytes. The chain's database needs it: the
    /// node ends when less than 64 MiB are free, and does not start before there is more. Must be
    /// less than `cache.free_headroom`, or a cache that fills the disk cannot replace anything.
    /// Default: 512 MiB.
    #[schemars(extend("operator" = true))]
    pub reserve: u64,
    /// Age from which reading a cached file updates its modification time. The cache restores its
    /// order of use from these times after a restart. Default: 1 hour.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub touch_after: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            parallel: 8,
            open_files: 256,
            quarantine: 16,
            origin_blobs: 1_000_000,
            origin_contents: 100_000,
            reserve: 512 * 1024 * 1024,
            touch_after: Duration::from_secs(3600),
        }
    }
}
