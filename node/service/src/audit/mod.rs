//! Audits: a validator checks whether nodes that serve shards really do.
//!
//! In each audit window the chain assigns subjects to every reporter. This service fetches random
//! parts of the blobs that they claim to hold, as a viewer would, counts the results and submits
//! one signed report. The chain uses the median of the reports of a subject's committee.
//!
//! ```text
//!   chain view ── heads ──▶ driver ── duty? ──▶ runtime API
//!                             │  ▲
//!               lookup, probe │  │ results           one window at a time:
//!                             ▼  │                   plan    what to request when      (pure)
//!   overlay, subjects ◀──── net ─┘                   window  audit, then report        (pure)
//!         │                   │
//!         │ `video`           ▼
//!         └───────────────▶ cache                    reporter ──▶ transaction pool
//! ```
//!
//! | module | content |
//! |---|---|
//! | `plan` | the probes of one window: schedule, limits, and which results count |
//! | `window` | when to report, and when to submit the report again |
//! | `assigned` | contents that a storage node is asked for |
//! | `registered` | registered contents whose relays are looked up |
//! | `cache` | announced contents, their manifests, addresses of subjects |
//! | `own` | adds this node's own contents to the cache |
//! | `persistence` | saves most of the cache to disk |
//! | `driver` | carries out plan and window from block to block |
//! | `net` | directory lookups, service records, probes |
//! | `chain` | duties and session keys |
//! | `shortlist` | skips contents that were never delivered |
//! | `reporter` | signs and submits reports |
//!
//! A probe uses a fresh key and requests a random 16 KiB chunk group of a random shard. So a
//! subject cannot recognise auditors by their key, to serve only them; it may know their IP
//! addresses, though.

mod assigned;
mod cache;
mod chain;
mod driver;
mod metrics;
mod net;
mod own;
mod persistence;
mod plan;
mod registered;
mod reporter;
mod shortlist;
mod window;

use std::{
    path::PathBuf,
    sync::{Arc, Mutex},
};

use nsn_base::sync::lock;
use nsn_chain_view::ChainView;
use nsn_p2p::{
    AddressPolicy, Overlay, OverlayKey,
    gossip::{ContentAnnouncement, Logs, Topic},
};
use nsn_primitives::Hash;
use nsn_relay::{BlobId, ContentId, Relay, client::probe::Prober};
use tokio_util::sync::CancellationToken;

pub(crate) use chain::ChainHandles;
pub(crate) use metrics::Metrics;

use crate::config::audit::Config;
use crate::{catalogue::Catalogue, directory::announcements::Announcements};
use cache::AuditCache;
use nsn_overlay::extension::{BoxError, Policy, ServiceSlot, supervise_task};

/// Settings and dependencies from which the auditor is built at each start.
#[derive(Clone)]
pub(crate) struct Service {
    pub(crate) config: Config,
    pub(crate) chain: ChainHandles,
    pub(crate) own_key: OverlayKey,
    pub(crate) genesis: Hash,
    pub(crate) view: ChainView,
    pub(crate) logs: Logs,
    pub(crate) overlay: ServiceSlot<Overlay>,
    pub(crate) relay: ServiceSlot<Relay>,
    pub(crate) catalogue: Catalogue,
    pub(crate) announcements: Announcements,
    /// Which addresses may be dialled.
    pub(crate) policy: AddressPolicy,
    /// File for the saved cache.
    pub(crate) file: PathBuf,
    pub(crate) metrics: Metrics,
}

impl Service {
    /// Runs until `shutdown`, under a supervisor. The cache is kept across restarts.
    pub(crate) async fn run(self, policy: Policy, shutdown: CancellationToken) {
        let budget = usize::try_from(self.config.manifest_bytes).unwrap_or(usize::MAX);
        let mut cache = AuditCache::new(budget);
        cache.restore(persistence::load(&self.file));
        let cache = Arc::new(Mutex::new(cache));
        let run = move |token| self.clone().audit(cache.clone(), token);
        supervise_task("audit", policy, shutdown, run).await;
    }

    async fn audit(
        self,
        cache: Arc<Mutex<AuditCache>>,
        shutdown: CancellationToken,
    ) -> Result<(), BoxError> {
        let Self { config, chain, own_key, policy, file, metrics, .. } = self;
        let prober = Prober::new(config.probe.clone())?;
        let net = net::ProbeNetwork {
            config: config.clone(),
            own_key,
            overlay: self.overlay,
            relay: self.relay.clone(),
            catalogue: self.catalogue.clone(),
            cache: cache.clone(),
            policy,
            prober: prober.clone(),
            window_begins: 0,
            shortlists: Arc::default(),
        };
        let driver = driver::Driver {
            config,
            slot: chain.client.block_time,
            chain: Arc::new(chain::NodeChain {
                chain,
                genesis: self.genesis,
                catalogue: self.catalogue,
                metrics: metrics.clone(),
            }),
            net,
            heads: self.view.heads(),
            cache: cache.clone(),
            file,
            own_key,
            metrics,
            state: driver::State::default(),
        };
        let recording =
            own::record_own(self.announcements.own(), own_key, cache.clone(), |content| {
                let relay = self.relay.current();
                async move { relay?.manifest(content).await }
            });
        let end = tokio::select! {
            end = driver.run(shutdown) => end,
            () = listen(&self.logs, &self.view, &cache) => Ok(()),
            () = recording => Ok(()),
        };
        prober.close().await;
        end
    }
}

/// Records the announcements of all peers.
async fn listen(logs: &Logs, view: &ChainView, cache: &Mutex<AuditCache>) {
    let mut video = logs.subscribe(Topic::Video);
    while let Some(message) = video.recv().await {
        // Other messages of the topic are live video.
        if let Ok(announcement) = ContentAnnouncement::from_bytes(&message.payload) {
            let bound = view.scores(&message.author_key).is_some();
            let content = ContentId(BlobId(announcement.content_id));
            lock(cache).record_announcement(message.author_key, content, bound);
        }
    }
}
