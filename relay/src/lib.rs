//! Shard service of an NSN node: an origin that stores published shards, and a relay that caches
//! shards, serves them over QUIC and fetches missing ones.
//!
//! # Path of a shard request
//!
//! ```text
//!  viewer                                                         other nodes
//!    │ QUIC, or the overlay                                             ▲
//!    ▼                                                                  │ QUIC, or the overlay
//!  server     accept ─ limits ─ handshake ─ read the request ─ shed     │
//!    │                                                                  │
//!    ▼                                                                  │
//!  lookup     origin ───────── hit ────────────────┐                    │
//!    │ miss                                        │                    │
//!    ├────── cache ─────────── hit ────────────────┤ a body, with       │
//!    │ miss                                        │ reserved memory    │
//!    └────── fill, shared by all readers ──────────┤                    │
//!              │            ▲   by group           ▼                    │
//!              ▼            │              send until acknowledged    │
//!            upstream     verify ◀── ask, hedge, resume ◀── rank ────────┘
//!                           │
//!                           └─ complete: admit to the cache
//! ```
//!
//! 1. **Accept** ([`server`]): connections beyond the limits or the rate limit are refused before
//!    the handshake. Under load, clients validate their address first (QUIC Retry). TLS
//!    authenticates the peer. Nodes that cannot reach this node's port use the [`overlay`], with
//!    limits per peer.
//! 2. **Request** ([`wire`]): one frame per stream, limited in size and time. Under load,
//!    prefetches are refused first, then new viewers.
//! 3. **Lookup**: data from the disk is verified in groups of 16 KiB. Damaged files are quarantined
//!    and count as missing.
//! 4. **Fill** ([`fill`]): a miss joins the blob's fill, which is independent of any single viewer,
//!    and reads groups as they arrive (`body`).
//! 5. **Upstream** ([`upstream`]): super-nodes from the settings, sibling relays and providers from
//!    the [`Directory`] are ranked by measured latency and reliability. The best source is asked
//!    first. If it is slow, silent or fails, another one continues at the current offset. Each
//!    group is verified as it arrives.
//! 6. **Admit** ([`cache`]): the blob is kept in memory. It is also written to disk if it is
//!    requested more often than the blobs to be evicted for it.
//! 7. **Send**: the response uses reserved memory. With a rate limit, its pieces wait for their
//!    turn (`pacing`): viewers get fair shares, and seeks precede prefetches. A viewer that reads
//!    too slowly is disconnected. Bodies are raw, or contain the hashes to verify each group on
//!    arrival ([`wire`]). An incomplete body ends with a stream reset and a [`Code`](wire::Code).
//!
//! A relay also prefetches announced content and the shards that follow one being read
//! ([`prefetch`]), and determines its region ([`region`]).
//!
//! A super-node publishes files into its origin ([`content::publish`]). The [`client`] module is a
//! viewer; it also tests whether other nodes serve the shards they announce ([`client::probe`]). A
//! super-node that is registered on the chain as a storage node also keeps contents of others
//! ([`keep`]), which clients without a super-node [`offer`] to it.
//!
//! # Tasks
//!
//! [`build`] creates a handle and a [`Driver`] without any I/O. The driver runs these tasks and
//! joins them when it ends:
//!
//! - the server, with a task per connection (`server.max_connections`) and per request
//!   (`server.max_requests`), two for pacing, and one for the access log;
//! - the fills (`fill.parallel`) and the health checks of sources;
//! - the prefetcher (`warm.parallel`) and the region selection;
//! - the announcer, the publisher (`publish.publishes`), and the maintenance of cache and origin
//!   (`repair`, `judge`);
//! - the storage node ([`keep`]), if the node reads the chain;
//! - one for each [`live`] channel.
//!
//! [`traffic`] limits the service from outside: it drains it when the month's traffic is used up.

pub mod announce;
mod body;
mod config;
pub mod content;
mod delivery;
mod deny;
mod driver;
mod error;
pub mod fill;
mod handle;
mod judge;
mod keep;
pub mod live;
mod lookup;
mod metrics;
pub mod offer;
mod playback;
pub mod prefetch;
mod publisher;
mod quota;
mod removals;
mod repair;
mod reputation;
pub mod server;
mod stores;
#[cfg(test)]
mod tests;
pub mod traffic;
mod uploaded;
mod verdict;
mod verifier;

pub use catalogue::{
    Catalogue, CatalogueError, CatalogueIndex, CatalogueView, Channel, ContentState, LocalNode,
    RegisteredContent, Takedowns,
};
pub use config::Config;
pub use content::{BlobId, ContentId, Manifest, Progress, ProviderRecord, ShardId, Stage};
pub use deny::{DenyError, DenyStatus};
pub use directory::{Directory, DirectoryError, FixedDirectory, ProvideClass, SuperNode};
pub use driver::Driver;
pub use error::{BuildError, Refusal, RunError};
pub use handle::{NotReady, Phase, PrefetchStatus, Relay, RelayStatus, Status};
pub use keep::StorageStatus;
pub use metrics::Metrics;
pub use nsn_base::{Problem, Problems};
pub use nsn_placement as placement;
#[doc(hidden)]
pub use nsn_shard::delay_proxy;
pub use nsn_shard::{client, overlay, wire};
pub use nsn_store as store;
pub use nsn_store::cache;
pub use nsn_upstream as upstream;
pub use nsn_upstream::region;
pub use overlay::{OpenStreamError, Overlay, Substream};
pub use prefetch::{AccountId, AnnouncedContent, Sponsor};
pub use publisher::UploadCounter;
pub use region::Region;
pub use removals::{MAX_REMOVALS, RemovalKey, Removals};
pub use reputation::{NoReputation, ViewerReputation};
pub use server::gateway;
pub use store::{RemoveError, RemovedContent};
pub use transport::{Cipher, Congestion, Quic, TlsError};
pub use uploaded::UploadedFilms;
pub use upstream::{SiblingRelay, Source};
pub use verdict::Verdict;

use cache::Cache;
use handle::Shared;
use libp2p::identity::Keypair;
use nsn_base::sync;
use nsn_pacing as pacing;
use nsn_shard::transport;
use nsn_upstream::{catalogue, directory};
use std::{path::PathBuf, sync::Arc};
use store::{BlobStore, DiskExecutor, Origin};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Dependencies of a shard service.
pub struct Deps {
    /// The node's network key, which its connections authenticate.
    pub identity: Keypair,
    /// The directory of providers.
    pub directory: Arc<dyn Directory>,
    /// Reputation of viewers.
    pub standing: Arc<dyn ViewerReputation>,
    /// Path to nodes whose shard service has no reachable address; `None` without an overlay.
    pub overlay: Option<Arc<dyn Overlay>>,
    /// Metrics, registered once by the caller, so that counters continue when the service is
    /// restarted.
    pub metrics: Metrics,
    /// Receives lasting problems that the operator can fix.
    pub problems: Problems,
    /// Directory of the origin. If given, the node is a super-node.
    pub origin_dir: Option<PathBuf>,
    /// Directory of the cache. If given, the node is a relay.
    pub cache_dir: Option<PathBuf>,
    /// Region from the settings; `None` to select it automatically.
    pub region: Option<Region>,
    /// The chain's catalogue of contents and storage nodes; `None` without a chain.
    pub catalogue: Option<Arc<dyn Catalogue>>,
    /// The films that were made of this node's uploads; `None` if it takes none.
    pub uploads: Option<watch::Receiver<UploadedFilms>>,
    /// `None` except in tests.
    pub misbehaviour: Option<Misbehaviour>,
}

/// A fault that the service commits on purpose, for tests of whether audits detect it. Announcing,
/// publishing and caching continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Misbehaviour {
    /// Every blob request is answered with "not found".
    Withhold,
    /// Each piece of a response ends with wrong bytes.
    Corrupt,
}

/// Creates a shard service. No I/O happens before [`Driver::run`].
///
/// # Errors
/// If a setting is out of range, or no directory is given.
pub fn build(config: Config, deps: Deps) -> Result<(Relay, Driver), BuildError> {
    config.validate()?;
    let Deps {
        identity,
        directory,
        standing: reputation,
        overlay,
        metrics,
        problems,
        origin_dir,
        cache_dir,
        region,
        catalogue,
        uploads,
        misbehaviour,
    } = deps;
    if origin_dir.is_none() && cache_dir.is_none() {
        return Err(BuildError::NoRole);
    }
    let tls = transport::server_config(&identity, &config.server.endpoint())?;
    // Each store has its own queue, so that a slow disk of one does not hold up the other.
    let queue = || DiskExecutor::new(config.store.parallel, metrics.store.clone());
    // The files that are published may be on a third disk.
    let disk = queue();
    let files = |root| BlobStore::new(root, &config.store, queue());
    let chain = catalogue.as_ref().map_or([0; 32], |catalogue| catalogue.chain());
    let origin =
        origin_dir.map(|dir| Arc::new(Origin::new(files(dir), &config.store).for_chain(chain)));
    let cache = cache_dir.map(|dir| {
        let cache = Cache::new(files(dir), &config.cache, metrics.store.clone());
        Arc::new(cache.with_problems(problems.clone()))
    });
    let (fills, fill_runner) = fill::build(&config.fill);
    let own_list = config.own_deny_list.as_ref().or(config.deny_list.as_ref());
    let uploads = uploads.unwrap_or_else(|| watch::Sender::default().subscribe());
    let films = store::films::Films::new(origin.clone(), cache.clone());
    let films = Arc::new(films.for_connections(config.server.max_connections));
    let upstream = Arc::default();
    let sources = judge::Sources {
        deny: deny::DenyList::new(own_list.cloned(), catalogue.clone(), uploads, problems.clone()),
        removals: Removals::new(config.removals_file.clone()),
        origin: origin.clone(),
        cache: cache.clone(),
        films: Arc::clone(&films),
        catalogue: catalogue.clone(),
        upstream: Arc::clone(&upstream),
    };
    let sightings = config.removals_file.as_ref().map(|it| it.with_file_name("publishers.json"));
    let judge = judge::Judge::new(sources, sightings);
    let storage = origin.clone().zip(catalogue.clone()).map(|(origin, catalogue)| {
        let deps = keep::Deps {
            origin,
            catalogue,
            judge: Arc::clone(&judge),
            metrics: metrics.clone(),
            problems: problems.clone(),
        };
        keep::build(&config.keep, deps)
    });
    let (publish_queue, publishes) = publisher::queue(config.publish.publishes);
    let siblings = upstream::Siblings::default();
    let local_region = region::LocalRegion::new(region);
    let (prefetcher, inbox) = prefetch::build(&config.warm, metrics.clone());
    let drain = CancellationToken::new();
    let (phase, phase_receiver) = watch::channel(Phase::Starting);
    let (gateway, gateway_receiver) = watch::channel(None);

    let shared = Shared {
        local_peer: identity.public().to_peer_id(),
        origin: origin.clone(),
        cache: cache.clone(),
        fills: fills.clone(),
        metrics: metrics.clone(),
        judge: Arc::clone(&judge),
        phase: phase_receiver,
        gateway: gateway_receiver,
        intake: Arc::new(publisher::Intake::new(publish_queue.clone())),
        publishes: publish_queue,
        siblings: siblings.clone(),
        local_region: local_region.clone(),
        prefetcher: cache.is_some().then(|| prefetcher.clone()),
        upstream: Arc::clone(&upstream),
        explain_lock: tokio::sync::Mutex::default(),
        storage: storage.as_ref().map(|(node, _)| node.clone()),
        drain: drain.clone(),
        is_resumed: false.into(),
    };
    let relay = Relay { shared: Arc::new(shared) };
    let driver = Driver {
        films,
        relay: relay.clone(),
        config,
        identity,
        directory,
        reputation,
        siblings,
        overlay,
        upstream,
        drain,
        metrics,
        disk,
        tls,
        origin,
        cache,
        fills,
        fill_runner,
        local_region,
        prefetcher,
        inbox,
        publishes,
        phase,
        gateway,
        problems,
        judge,
        catalogue,
        storage,
        misbehaviour,
    };
    Ok((relay, driver))
}
