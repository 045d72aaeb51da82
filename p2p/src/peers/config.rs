//! Settings of connections, dials and service records.

use super::{book, breaker};
use crate::{
    BuildError,
    setting_checks::{above_zero, require},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Settings of connections, dials and service records. Durations are written like `10s` or `5m`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Maximum number of connections; `admission.outbound_reserve` reserves a part for outbound
    /// ones. Default: 256.
    #[schemars(extend("operator" = true))]
    pub max_connections: usize,
    /// Maximum number of connections to one peer. This node may open one more, to check the peer's
    /// addresses. Default: 2.
    pub max_per_peer: usize,
    /// Maximum number of inbound connections in handshake, half of them reserved for known sources.
    /// Default: 64.
    pub max_pending_inbound: usize,
    /// Timeout for establishing a connection, inbound or outbound. `nat.strategies` has shorter
    /// timeouts for single outbound attempts. Default: 10 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub handshake_timeout: Duration,
    /// Time after which an unused connection is closed. Streams use a connection, except those of
    /// gossip; so do membership in a gossip mesh, being a direct peer of gossip, and a relay
    /// reservation. Higher values cost CPU time: a node that joins a small network connects to all of
    /// it, and in a test with 100 nodes that kept these connections for a minute, gossip was delayed.
    /// Default: 10 s, as in libp2p.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub idle_timeout: Duration,
    /// Validity of this node's service record, which is signed again after half of it; 2 s to 24 h.
    /// Default: 10 min.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub service_lifetime: Duration,
    /// Timeout for fetching a peer's service record, including finding and dialling the peer.
    /// Default: 10 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub service_timeout: Duration,
    /// Time for which a fetched service record is used before it is fetched again. Load and
    /// addresses change more often than records expire. 0 fetches it every time; at most 24 h.
    /// Default: 60 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub service_max_age: Duration,
    /// Like `service_max_age`, for records without a shard address, or of a peer that has moved or was
    /// unreachable within `service_max_age`: it may not know its external address yet. Values above
    /// `service_max_age` have no effect. Default: 10 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub service_max_age_without_address: Duration,
    /// Maximum number of cached service records; the least recently used are evicted. Default:
    /// 10,000, which is at most 10,000 * 4 KiB = 40 MB; a typical record takes 500 bytes.
    pub service_cache: usize,
    /// Maximum number of peers whose service record is being fetched. Default: 256.
    pub max_service_lookups: usize,
    /// Maximum number of callers that wait for service records. Default: 1,024.
    pub max_service_waiting: usize,
    /// Maximum number of pending calls that connect to a peer, about 200 bytes each. Programs may
    /// well make a hundred at once. `admission.max_pending_outbound` also limits the dials.
    /// Default: 128.
    pub max_connecting: usize,
    /// Maximum dials per IP address (IPv6: per /64) and minute; each address of a peer counts.
    /// Bootnodes given by IP are exempt. Default: 10, and unlimited if `address_policy` is `any`.
    pub dials_per_ip: Option<u32>,
    /// Interval of the search for another node that uses this node's key, for example after a copy
    /// of its disk. A throwaway key asks three peers where this node is reachable, and dials unknown
    /// addresses. The first search starts after 30 s, and the interval doubles up to an hour while
    /// none finds one. 0 disables it. Default: 1 min.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub duplicate_key_search: Duration,
    /// Dial backoff for unreachable peers.
    pub breaker: breaker::Config,
    /// Peer book: known peers and their addresses, saved across restarts.
    pub book: book::Config,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            max_connections: 256,
            max_per_peer: 2,
            max_pending_inbound: 64,
            handshake_timeout: Duration::from_secs(10),
            idle_timeout: Duration::from_secs(10),
            service_lifetime: Duration::from_secs(600),
            service_timeout: Duration::from_secs(10),
            service_max_age: Duration::from_secs(60),
            service_max_age_without_address: Duration::from_secs(10),
            service_cache: 10_000,
            max_service_lookups: 256,
            max_service_waiting: 1024,
            max_connecting: 128,
            dials_per_ip: None,
            duplicate_key_search: Duration::from_secs(60),
            breaker: breaker::Config::default(),
            book: book::Config::default(),
        }
    }
}

impl Config {
    pub(crate) fn validate(&self) -> Result<(), BuildError> {
        above_zero(self.max_connections, "peers.max_connections")?;
        above_zero(self.max_per_peer, "peers.max_per_peer")?;
        above_zero(self.max_pending_inbound, "peers.max_pending_inbound")?;
        above_zero(self.service_cache, "peers.service_cache")?;
        above_zero(self.max_service_lookups, "peers.max_service_lookups")?;
        above_zero(self.max_service_waiting, "peers.max_service_waiting")?;
        above_zero(self.max_connecting, "peers.max_connecting")?;
        let max = super::record::MAX_LIFETIME;
        let is_lifetime_valid = (Duration::from_secs(2)..=max).contains(&self.service_lifetime);
        require(is_lifetime_valid, "peers.service_lifetime", "must be 2s to 24h")?;
        require(self.service_max_age <= max, "peers.service_max_age", "must be at most 24h")?;
        above_zero(self.dials_per_ip.unwrap_or(1), "peers.dials_per_ip")?;
        self.breaker.validate()?;
        self.book.validate()
    }
}
