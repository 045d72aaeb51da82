//! Settings of prefetching.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Settings of prefetching.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Maximum concurrent prefetches. They never take more than half of `fill.parallel` from fills
    /// that a request waits for. Announced content gets two of them, or an eighth if that is more.
    /// Default: 16.
    #[schemars(extend("follows_machine" = true))]
    pub parallel: usize,
    /// Maximum prefetch rate, in bytes per second; 0 for no limit. Default: 16 MiB.
    #[schemars(extend("operator" = true, "follows_machine" = true))]
    pub bytes_per_second: u64,
    /// Share of the cache for prefetched blobs that were not read yet, in percent; 0 disables
    /// prefetching. Default: 10.
    #[schemars(extend("operator" = true))]
    pub cache_percent: u8,
    /// Utilisation in percent at which no new prefetch starts: the highest of requests, memory,
    /// bandwidth and scheduling delay. From `server.shed_prefetch_above` on, queued and running
    /// prefetches are cancelled. Default: 50.
    pub idle_below: u8,
    /// Minimum capacity of the node's uplink, in bytes per second. The current upload rate to
    /// viewers is compared with this or with the highest recent rate, whichever is higher:
    /// announced content waits while `idle_below` percent are in use. Set it to the real capacity:
    /// an uplink that always sends more than this counts as full. Default: 12,500,000, which is 100
    /// Mbit/s.
    #[schemars(extend("operator" = true))]
    pub line_bytes_per_second: u64,
    /// Time after which an unread prefetch counts as wasted. Default: 24 h.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub judge_after: Duration,
    /// Interval at which unread prefetches are checked for age and eviction. Default: 1 min.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub judge_every: Duration,
    /// Maximum unread prefetches that are tracked. Default: 10,000 of about 150 bytes, 1.5 MB.
    pub table: usize,
    /// Minimum `seeder` score, 0 to 1000, of the account whose peer announces a content. Default:
    /// 500, the initial score.
    pub min_score: u16,
    /// Maximum bytes prefetched per account and hour because of its announcements, over all its
    /// keys; 0 disables these prefetches. Default: 256 MiB.
    #[schemars(extend("operator" = true))]
    pub account_bytes: u64,
    /// Maximum accounts with a budget in use. While the table is full, announcements of other
    /// accounts are refused. Default: 1,000 of about 250 bytes, 250 KB.
    pub accounts: usize,
    /// Bytes prefetched from the beginning of an announced content; the rest follows when viewers
    /// read it. Default: 32 MiB.
    pub content_bytes: u64,
    /// Time between the announcement of a content and its prefetch; at most 1 min. Default: 0 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub announced_delay: Duration,
    /// Maximum queued blobs of announced content. Default: 256 of about 150 bytes.
    pub queue: usize,
    /// Maximum time that a blob of announced content is queued. Default: 10 min.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub patience: Duration,
    /// Announced contents that are remembered, so that repeated announcements have no effect.
    /// Default: 10,000 of about 100 bytes, 1 MB.
    pub contents: usize,
    /// Maximum shards prefetched after the one that a viewer reads; 0 disables this. A player over
    /// HTTP gets fewer while it reads more slowly than they arrive. Default: 6.
    pub ahead: usize,
    /// Maximum total length of the shards prefetched after the one that a viewer reads, in bytes.
    /// Default: 16 MiB.
    pub ahead_bytes: u64,
    /// Maximum time that shards after the one that a viewer reads are queued. Default: 5 s, since
    /// the viewer requests them itself by then.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub ahead_patience: Duration,
    /// Maximum length of a manifest that is decoded, in bytes. Default: 1 MiB, which is 29,000
    /// shards.
    pub manifest_bytes: u32,
    /// Maximum number of shards in a content for which those after a read are prefetched.
    /// Default: 100,000.
    pub shards: usize,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            parallel: 16,
            bytes_per_second: 16 * 1024 * 1024,
            cache_percent: 10,
            idle_below: 50,
            line_bytes_per_second: 12_500_000,
            judge_after: Duration::from_secs(24 * 3600),
            judge_every: Duration::from_secs(60),
            table: 10_000,
            min_score: 500,
            account_bytes: 256 * 1024 * 1024,
            accounts: 1000,
            content_bytes: 32 * 1024 * 1024,
            announced_delay: Duration::ZERO,
            queue: 256,
            patience: Duration::from_secs(600),
            contents: 10_000,
            ahead: 6,
            ahead_bytes: 16 * 1024 * 1024,
            ahead_patience: Duration::from_secs(5),
            manifest_bytes: 1024 * 1024,
            shards: 100_000,
        }
    }
}
