//! Settings of the directory.

use super::{announce, lookup::MAX_PATHS, routing, store::StoreLimits};
use crate::BuildError;
use nsn_base::setting_checks::{above_zero, require};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Directory settings. Durations are written like `10s` or `12h`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Maximum duration of a lookup. Where peers respond quickly it is shorter: 30 times the time
    /// after which a response is late, and at least twice `peer_timeout`. Default: 10 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub query_timeout: Duration,
    /// Timeout of one request to a peer within a lookup. A response is late earlier: after the mean
    /// response time plus four times its deviation (RFC 6298). The lookup then queries another
    /// peer; a late response still counts. Default: 3 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub peer_timeout: Duration,
    /// Timeout of a batch of provider records sent to one peer, dialling included. Default: 10 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub tell_timeout: Duration,
    /// Minimum time after which a response is late; at most `peer_timeout`. Default: 100 ms.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub min_patience: Duration,
    /// Peers queried in parallel within a lookup. Default: 6.
    pub parallelism: usize,
    /// Disjoint paths of a provider lookup, 1 to 8. No peer is queried on two paths, so a peer that
    /// lies misleads only part of the lookup. Default: 3.
    pub lookup_paths: usize,
    /// Maximum peers of one network (IPv4 /16, IPv6 /32) that count among the closest to a key.
    /// Default: 2, or no limit if `address_policy` is `any`.
    pub max_group_in_lookup: Option<usize>,
    /// Maximum requests to other peers in flight. Worst case: 19 MB, with four addresses of 320
    /// bytes and a response of 16 KiB each. Default: 1,024.
    pub max_questions: usize,
    /// Maximum concurrent dials for requests, 1 KB each. Default: 128.
    pub max_dials: usize,
    /// Concurrent request streams on one connection, 1 to 32; a peer serves at most 32. Default: 8.
    pub streams_per_connection: usize,
    /// Time for which an idle stream is kept for the next request. Default: 5 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub stream_idle: Duration,
    /// Peers that store each provider record, and peers in a bucket, 1 to 20: Kademlia's k.
    /// Default: 20.
    pub replication: usize,
    /// Maximum lookups in flight for callers. Worst case: 256 * 240 KB = 62 MB if every queried
    /// peer lies, otherwise 256 * 20 KB = 5 MB. Default: 256.
    pub max_queries: usize,
    /// Maximum callers that wait for a lookup, in flight or queued; further calls fail as busy.
    /// Worst case: 8,192 * 500 bytes = 4 MB, and as many queued commands of 100 bytes.
    /// Default: 8,192.
    pub max_waiting: usize,
    /// Maximum cached lookup results; the least recently used is evicted, and 0 disables the cache.
    /// Worst case: 4,096 * (64 providers * 32 + 200 bytes) = 9 MB. Default: 4,096.
    pub cache: usize,
    /// Time for which the result of a lookup is cached. Default: 60 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub cache_found: Duration,
    /// Time for which an empty result is cached. Default: 5 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub cache_nothing: Duration,
    /// Maximum providers that one lookup collects. Default: 64.
    pub max_providers: usize,
    /// Maximum providers whose addresses are remembered from responses; the least recently named is
    /// evicted. Worst case: 1,024 * 8 addresses of 320 bytes = 3 MB. Default: 1,024.
    pub whereabouts: usize,
    /// Lifetime of a provider record. Default: 24 h.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub record_ttl: Duration,
    /// Time after which an announced key is reprovided; must be below `record_ttl`. Default: 12 h.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub renew_after: Duration,
    /// Maximum number of keys that this node provides permanently, about one for each blob of
    /// published content; further ones are refused. Worst case: 100,000 * 300 bytes = 30 MB.
    /// Default: 100,000.
    #[schemars(extend("operator" = true, "follows_machine" = true))]
    pub max_kept: usize,
    /// Maximum number of keys that this node provides for cached blobs. Worst case: 10,000 * 300
    /// bytes = 3 MB. Default: 10,000.
    #[schemars(extend("operator" = true))]
    pub max_cached: usize,
    /// Backoff after a failed announcement, doubled with each further failure. Default: 2 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub retry_base: Duration,
    /// Maximum backoff after failed announcements. Default: 5 min.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub retry_max: Duration,
    /// Interval between refreshes of the routing table. Default: 5 min.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub refresh: Duration,
    /// Maximum peers of one network (IPv4 /16, IPv6 /32) in a bucket of the routing table.
    /// Default: 2, or no limit if `address_policy` is `any`.
    pub max_group_in_bucket: Option<usize>,
    /// Maximum peers of one network in the whole routing table. Default: 10, or no limit if
    /// `address_policy` is `any`.
    pub max_group_in_table: Option<usize>,
    /// Maintenance of the routing table.
    pub table: routing::Config,
    /// Minimum interval at which a changed directory is written to disk; it is 10 ms for each
    /// record if that is longer. Shutdown writes it too. Default: 5 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub save_every: Duration,
    /// Limits of the records stored for other peers.
    pub store: StoreLimits,
    /// Announcement of this node's keys.
    pub sweep: announce::Config,
}

impl Default for Config {
    fn default() -> Self {
        const HOUR: u64 = 3600;
        Self {
            query_timeout: Duration::from_secs(10),
            peer_timeout: Duration::from_secs(3),
            tell_timeout: Duration::from_secs(10),
            min_patience: Duration::from_millis(100),
            parallelism: 6,
            lookup_paths: 3,
            max_group_in_lookup: None,
            max_questions: 1024,
            max_dials: 128,
            streams_per_connection: 8,
            stream_idle: Duration::from_secs(5),
            replication: 20,
            max_queries: 256,
            max_waiting: 8192,
            cache: 4096,
            cache_found: Duration::from_secs(60),
            cache_nothing: Duration::from_secs(5),
            max_providers: 64,
            whereabouts: 1024,
            record_ttl: Duration::from_secs(24 * HOUR),
            renew_after: Duration::from_secs(12 * HOUR),
            max_kept: 100_000,
            max_cached: 10_000,
            retry_base: Duration::from_secs(2),
            retry_max: Duration::from_secs(300),
            refresh: Duration::from_secs(300),
            max_group_in_bucket: None,
            max_group_in_table: None,
            table: routing::Config::default(),
            save_every: Duration::from_secs(5),
            store: StoreLimits::default(),
            sweep: announce::Config::default(),
        }
    }
}

impl Config {
    /// Checks the values and how they fit together.
    pub fn validate(&self) -> Result<(), BuildError> {
        above_zero(self.parallelism, "dht.parallelism")?;
        above_zero(self.max_questions, "dht.max_questions")?;
        above_zero(self.max_dials, "dht.max_dials")?;
        above_zero(self.max_queries, "dht.max_queries")?;
        above_zero(self.max_waiting, "dht.max_waiting")?;
        above_zero(self.max_providers, "dht.max_providers")?;
        above_zero(self.whereabouts, "dht.whereabouts")?;
        above_zero(self.max_kept, "dht.max_kept")?;
        above_zero(self.max_cached, "dht.max_cached")?;
        require(
            (1..=MAX_PATHS).contains(&self.lookup_paths),
            "dht.lookup_paths",
            "must be 1 to 8",
        )?;
        require(
            (1..=32).contains(&self.streams_per_connection),
            "dht.streams_per_connection",
            "must be 1 to 32",
        )?;
        above_zero(self.max_group_in_lookup.unwrap_or(1), "dht.max_group_in_lookup")?;
        require(
            self.min_patience <= self.peer_timeout,
            "dht.min_patience",
            "must be at most peer_timeout",
        )?;
        require((1..=20).contains(&self.replication), "dht.replication", "must be 1 to 20")?;
        above_zero(self.max_group_in_bucket.unwrap_or(1), "dht.max_group_in_bucket")?;
        above_zero(self.max_group_in_table.unwrap_or(1), "dht.max_group_in_table")?;
        require(
            self.renew_after < self.record_ttl && !self.renew_after.is_zero(),
            "dht.renew_after",
            "must be above zero and below record_ttl",
        )?;
        require(
            !self.retry_base.is_zero() && self.retry_base <= self.retry_max,
            "dht.retry_base",
            "must be above zero and at most retry_max",
        )?;
        require(
            self.peer_timeout <= self.query_timeout,
            "dht.peer_timeout",
            "must be at most query_timeout",
        )?;
        above_zero(self.save_every, "dht.save_every")?;
        above_zero(self.refresh, "dht.refresh")?;
        self.table.validate()?;
        above_zero(self.sweep.rate, "dht.sweep.rate")?;
        self.store.validate()
    }
}
