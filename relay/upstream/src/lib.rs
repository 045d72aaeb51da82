//! Where a relay gets missing blobs: finds the nodes that have them, ranks these sources, and
//! fetches from the best.
//!
//! ```text
//!  candidates   configured super-nodes, sibling relays, and the [`holders`] of the blob's film: the
//!      │        storage nodes that the chain names, or providers from the directory; if none
//!      │        delivers, all that the [`search`] finds
//!      │
//!  rank         by measured latency, reputation and load; open breakers exclude sources
//!      │
//!  fetch        asks the best source; another one if it is slow (hedge), silent or has failed,
//!      │        which continues where the received data ends
//!      │
//!  attempt      groups of 16 KiB, each verified as it arrives, into the partial blob
//!      │
//!  connect      over a pooled QUIC connection that authenticates the peer; over a stream of the
//!               overlay if QUIC is unavailable or slower than a head start
//! ```
//!
//! Decisions are in modules without I/O ([`rank`], [`latency`], [`hedge`], [`breaker`], [`paths`],
//! [`unreachable`], and the schedule of [`health`]). [`sources`] tracks which sources one fetch has
//! asked. [`fetch`], [`attempt`] and [`connect`] do the I/O.
//!
//! [`PartialBlob`] holds the groups of a blob and passes them to its readers as they arrive;
//! [`MemoryBudget`] limits the memory of all fetches. [`region`] selects the relay's region, and so
//! its siblings, by the round trips to super-nodes.
//!
//! The node implements what this crate needs to know about the network: the [`directory`] of
//! providers and the chain's [`catalogue`]. Blobs come from the crate `nsn-store`, the protocol and
//! the connections from `nsn-shard`, and the order of storage nodes from `nsn-placement`.

mod attempt;
mod breaker;
mod candidates;
pub mod catalogue;
mod connect;
pub mod directory;
mod error;
mod explain;
mod fetch;
mod health;
mod hedge;
mod holders;
mod latency;
mod memory;
mod metrics;
mod partial;
mod paths;
pub mod publishers;
mod rank;
pub mod region;
mod remnants;
mod rtt;
mod running;
pub mod search;
mod siblings;
mod sources;
mod throughput;
mod unreachable;

use nsn_base::sync;

#[cfg(test)]
use nsn_shard::testing::groups;

pub use breaker::BreakerConfig;
pub use connect::{ConnectedLink, Connector, Link, OverlayLink};
pub use error::{FetchError, FillError};
pub use explain::SourceView;
pub use health::HealthConfig;
pub use hedge::HedgeConfig;
pub use memory::{MemoryBudget, Reservation};
pub use metrics::Metrics;
pub use nsn_shard::pool::{DialError, PoolConfig, Source};
pub use partial::{BlobReader, Demand, LengthConflict, PartialBlob};
pub use paths::{OverlayConfig, PathView};
pub use remnants::Remnants;
pub use siblings::{SiblingRelay, Siblings};
pub use throughput::SourceRate;

use attempt::AttemptError;
use breaker::SourceFault;
use client::Address;
use health::Schedule;
use hedge::HedgeBudget;
use holders::Holders;
use nsn_shard::{client, content, overlay, wire};
use rank::SourceStats;
use schemars::JsonSchema;
use search::Search;
use serde::{Deserialize, Serialize};
use std::{
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::sync::Notify;
use wire::{Code, ExchangeError};

/// Divisor of `upstream.memory` for the groups that are kept of unfinished fetches.
const REMNANTS_DIVISOR: u64 = 16;

/// Settings of upstream fetches.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Super-nodes that are asked in addition to those in the directory, as
    /// `/ip4/ADDRESS/udp/PORT/quic-v1/p2p/PEER_ID`. Several addresses of one peer are tried in
    /// turn. At most 64. Default: none.
    #[schemars(with = "Vec<String>")]
    #[schemars(extend("operator" = true))]
    pub super_nodes: Vec<Address>,
    /// Maximum sibling relays that are asked whether they hold a blob. Default: 8, as many as are
    /// named to viewers.
    pub siblings: usize,
    /// Maximum time for the answer of a sibling relay. Default: 200 ms.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub sibling_timeout: Duration,
    /// Connections to sources.
    pub pool: PoolConfig,
    /// Streams over the overlay, the alternative path to sources.
    pub overlay: OverlayConfig,
    /// Maximum peers with a pooled connection. Default: 64.
    #[schemars(extend("operator" = true))]
    pub max_connections: usize,
    /// Time within which a fetch, including the directory lookup, must complete or receive another
    /// eighth of the blob. It starts again after each eighth, and while the source delivers as much of
    /// other blobs. Default: 15 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub deadline: Duration,
    /// Maximum time of a directory lookup. Default: 10 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub directory_timeout: Duration,
    /// How long a source that delivered recently but no longer answers is looked up again, while a
    /// blob is needed and no other source sends it. Default: 12 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub search: Duration,
    /// Maximum time until a source's response header, while it sends nothing else either.
    /// Default: 5 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub header_timeout: Duration,
    /// Maximum time without data from a source, over all its responses. Default: 3 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub stall_timeout: Duration,
    /// Maximum sources asked for one blob; three times as many if none of the first ones delivers
    /// it. Default: 8.
    pub max_sources: usize,
    /// Maximum sources asked for one blob at a time, not counting silent ones. Default: 3.
    pub parallel: usize,
    /// Assumed time to the first 16 KiB from a source without measurements. Default: 100 ms.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub assumed_latency: Duration,
    /// Assumed rate of a source without measurements after the first 16 KiB, in bytes per second.
    /// Default: 8 MiB.
    pub assumed_rate: u32,
    /// Half-life of measurements: after this time a measurement and the assumptions above count
    /// equally. Default: 5 min.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub measured_half_life: Duration,
    /// Hedged requests: when a second source is asked in addition to the first.
    pub hedge: HedgeConfig,
    /// Circuit breakers: when a source is not asked for a while.
    pub breaker: BreakerConfig,
    /// Health checks of sources.
    pub health: HealthConfig,
    /// Sources whose statistics are kept. Default: 1,024, about 512 KiB.
    pub book: usize,
    /// Memory for blobs that are being fetched or not yet written to disk, in bytes. Each blob
    /// briefly needs its length once more while it is assembled. A sixteenth more keeps the verified
    /// parts of unfinished fetches. Default: 256 MiB.
    #[schemars(extend("operator" = true, "follows_machine" = true))]
    pub memory: u64,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            super_nodes: Vec::new(),
            siblings: 8,
            sibling_timeout: Duration::from_millis(200),
            pool: PoolConfig::default(),
            overlay: OverlayConfig::default(),
            max_connections: 64,
            deadline: Duration::from_secs(15),
            directory_timeout: Duration::from_secs(10),
            search: Duration::from_secs(12),
            header_timeout: Duration::from_secs(5),
            stall_timeout: Duration::from_secs(3),
            max_sources: 8,
            parallel: 3,
            assumed_latency: Duration::from_millis(100),
            assumed_rate: 8 * 1024 * 1024,
            measured_half_life: Duration::from_secs(300),
            hedge: HedgeConfig::default(),
            breaker: BreakerConfig::default(),
            health: HealthConfig::default(),
            book: 1024,
            memory: 256 * 1024 * 1024,
        }
    }
}

/// Fetches blobs from other nodes.
pub struct Upstream {
    search: Search,
    /// Configured super-nodes, at most 64.
    super_nodes: Vec<Source>,
    /// Relays of the same region.
    siblings: Siblings,
    connector: Connector,
    stats: Mutex<SourceStats>,
    budget: Mutex<HedgeBudget>,
    schedule: Mutex<Schedule>,
    /// Wakes [`Self::watch_health`] for a check that must not wait.
    schedule_changed: Notify,
    holders: Holders,
    memory: MemoryBudget,
    remnants: Remnants<partial::ReceivedGroups>,
    config: Config,
    metrics: Metrics,
}

impl Upstream {
    /// Makes no connection yet.
    pub fn new(
        search: Search,
        siblings: Siblings,
        (connector, films): (Connector, Arc<nsn_store::films::Films>),
        config: Config,
        metrics: Metrics,
    ) -> Self {
        let super_nodes = candidates::by_peer(&config.super_nodes);
        let schedule = Schedule::new(config.health.clone(), &super_nodes, Instant::now());
        Self {
            search,
            super_nodes,
            siblings,
            connector,
            stats: Mutex::new(SourceStats::new(&config)),
            budget: Mutex::new(HedgeBudget::new(&config.hedge)),
            schedule: Mutex::new(schedule),
            schedule_changed: Notify::new(),
            holders: Holders::new(films),
            memory: MemoryBudget::new(config.memory),
            remnants: Remnants::new(config.memory / REMNANTS_DIVISOR),
            config,
            metrics,
        }
    }

    /// The super-nodes from the settings.
    pub fn configured(&self) -> &[Source] {
        &self.super_nodes
    }

    /// The sources that have delivered lately, the slowest first.
    pub fn source_rates(&self) -> Vec<SourceRate> {
        let mut rates = sync::lock(&self.stats).rates(Instant::now());
        rates.sort_by_key(|rate| (!rate.slow, rate.bytes_per_second));
        rates
    }

    /// Closes the connections to other nodes.
    pub async fn close(&self) {
        self.connector.close().await;
    }
}

/// Metric label of a failed attempt, and the fault it counts as for the source.
fn classify_failure(error: &AttemptError) -> (&'static str, Option<SourceFault>) {
    let failed = Some(SourceFault::Failed);
    match error {
        AttemptError::Dial(_) => ("dial", failed),
        AttemptError::Exchange { error, .. } => match error {
            ExchangeError::Connection(_) | ExchangeError::Overlay(_) => ("connection", failed),
            ExchangeError::Refused { code: Code::NotFound, .. } => ("not_found", None),
            ExchangeError::Refused { code: Code::Busy, .. } => ("busy", None),
            ExchangeError::Reset(Code::Busy) => ("busy", None),
            ExchangeError::Refused { .. } => ("refused", failed),
            ExchangeError::Reset(_) | ExchangeError::ResetUnknown(_) => ("reset", failed),
            ExchangeError::Malformed(_) | ExchangeError::Promise { .. } => ("malformed", failed),
            ExchangeError::TooLittle { .. } => ("too_little", failed),
            ExchangeError::TooMuch(_) => ("too_much", failed),
            ExchangeError::Stalled(_) => ("stalled", failed),
            ExchangeError::WrongHash(_) | ExchangeError::WrongGroup { .. } => {
                ("wrong_hash", Some(SourceFault::Corrupt))
            }
        },
    }
}

/// Combines the failures of all sources into one error.
fn combine_failures(failures: &[AttemptError]) -> FetchError {
    let reasons: Vec<_> = failures.iter().map(|error| classify_failure(error).0).collect();
    let rest_is = |reason| reasons.iter().all(|other| *other == reason || *other == "not_found");
    if reasons.contains(&"wrong_hash") {
        FetchError::Corrupt
    } else if rest_is("not_found") {
        FetchError::NotFound
    } else if rest_is("busy") {
        FetchError::Busy
    } else {
        FetchError::Failed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::content::BlobId;

    fn failed(error: ExchangeError) -> AttemptError {
        AttemptError::Exchange { error, may_redial: false }
    }

    #[test]
    fn failures_combine_into_one_error() {
        let refused = |code| failed(ExchangeError::Refused { code, busy: None });
        let wrong = || failed(ExchangeError::WrongHash(BlobId([0; 32])));
        let not_found = || refused(Code::NotFound);
        let busy = || refused(Code::Busy);
        let internal = || refused(Code::Internal);
        assert_eq!(combine_failures(&[not_found(), not_found()]), FetchError::NotFound);
        assert_eq!(combine_failures(&[not_found(), busy()]), FetchError::Busy);
        assert_eq!(combine_failures(&[busy(), internal()]), FetchError::Failed);
        assert_eq!(combine_failures(&[not_found(), internal()]), FetchError::Failed);
        assert_eq!(combine_failures(&[internal(), wrong(), not_found()]), FetchError::Corrupt);
    }
}
