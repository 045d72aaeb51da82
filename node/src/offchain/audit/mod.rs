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
//! | `cache` | announced contents, their manifests, addresses of subjects |
//! | `own` | adds this node's own contents to the cache |
//! | `persistence` | saves most of the cache to disk |
//! | `driver` | carries out plan and window from block to block |
//! | `net` | directory lookups, service records, probes |
//! | `chain` | duties and session keys |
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
mod window;

use std::{
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use nsn_chain_view::ChainView;
use nsn_p2p::{AddressPolicy, Overlay, OverlayKey, gossip};
use nsn_relay::{BlobId, ContentId, Relay, client::probe::Prober};
use nsn_runtime::opaque::Block;
use pallet_audits_runtime_api::AuditsApi;
use sc_transaction_pool_api::TransactionPool;
use sp_api::ProvideRuntimeApi;
use sp_consensus::SyncOracle;
use tokio_util::sync::CancellationToken;

use crate::config::audit::Config;
pub(super) use metrics::Metrics;

use super::{
    ServiceSlot,
    announcements::Announcements,
    catalogue::Catalogue,
    reporter::{Reporter, ReporterId, ReporterSignature},
    supervisor::{BoxError, Policy, ServiceFuture, supervise},
};
use cache::AuditCache;
use persistence::AuditFile;

/// Settings and dependencies from which the auditor is built at each start.
pub(super) struct Service<C, P> {
    pub(super) config: Config,
    /// Block time.
    pub(super) slot: Duration,
    pub(super) client: Arc<C>,
    pub(super) reporter: Arc<Reporter<C, P>>,
    /// Whether the node is still syncing.
    pub(super) sync: Arc<dyn SyncOracle + Send + Sync>,
    pub(super) view: ChainView,
    /// The storage nodes and their contents.
    pub(super) catalogue: Catalogue,
    pub(super) overlay: ServiceSlot<Overlay>,
    /// Which addresses may be dialled.
    pub(super) policy: AddressPolicy,
    /// File for the saved cache.
    pub(super) file: PathBuf,
    /// This node's own overlay key.
    pub(super) own_key: OverlayKey,
    /// Include those of this node.
    pub(super) announcements: Announcements,
    /// Has the manifests of this node's contents.
    pub(super) relay: ServiceSlot<Relay>,
    pub(super) metrics: Metrics,
}

impl<C, P> Service<C, P>
where
    C: ProvideRuntimeApi<Block> + Send + Sync + 'static,
    C::Api: AuditsApi<Block, ReporterId, ReporterSignature>,
    P: TransactionPool<Block = Block> + 'static,
{
    /// Runs until `shutdown`, under a supervisor. The cache is kept across restarts.
    pub(super) async fn run(self, policy: Policy, shutdown: CancellationToken) {
        let budget = usize::try_from(self.config.manifest_bytes).unwrap_or(usize::MAX);
        let file = AuditFile::at(self.file.clone());
        let mut cache = AuditCache::new(budget);
        cache.restore(file.load());
        let cache = Arc::new(Mutex::new(cache));
        let chain = Arc::new(chain::NodeChain {
            client: self.client.clone(),
            reporter: self.reporter.clone(),
            catalogue: self.catalogue.clone(),
            sync: self.sync.clone(),
        });
        let start = move |token: CancellationToken| -> Result<((), ServiceFuture), BoxError> {
            let net = net::ProbeNetwork {
                config: self.config.clone(),
                overlay: self.overlay.clone(),
                cache: cache.clone(),
                catalogue: self.catalogue.clone(),
                own_key: self.own_key,
                relay: self.relay.clone(),
                policy: self.policy,
                prober: Prober::new(self.config.probe.clone())?,
            };
            let prober = net.prober.clone();
            let driver = driver::Driver::new(
                self.config.clone(),
                self.slot,
                chain.clone(),
                net,
                self.view.heads(),
                cache.clone(),
                file.clone(),
                self.own_key,
                self.metrics.clone(),
            );
            let listening = listen(self.overlay.clone(), self.view.clone(), cache.clone());
            let relay = self.relay.clone();
            let recording = own::record_own(
                self.announcements.own(),
                self.own_key,
                cache.clone(),
                move |content| {
                    let relay = relay.current();
                    async move { relay?.manifest(content).await }
                },
            );
            let running = async move {
                let end = tokio::select! {
                    end = driver.run(token) => end,
                    () = listening => Ok(()),
                    () = recording => Ok(()),
                };
                prober.close().await;
                end
            };
            Ok(((), Box::pin(running)))
        };
        supervise("audit", policy, ServiceSlot::empty(), shutdown, start).await;
    }
}

/// Records the announcements of all peers, until the overlay's slot is closed.
async fn listen(overlay: ServiceSlot<Overlay>, view: ChainView, cache: Arc<Mutex<AuditCache>>) {
    let mut overlays = overlay.watch();
    loop {
        let overlay = overlays.borrow_and_update().clone();
        let video = overlay.map(|overlay| overlay.gossip.subscribe(gossip::Topic::Video));
        if let Some(Ok(mut video)) = video {
            while let Some(message) = video.recv().await {
                // Other messages of the topic are live video.
                if let Ok(announcement) = gossip::ContentAnnouncement::from_bytes(&message.payload)
                {
                    let author = message.author_key;
                    let bound = view.scores(&author).is_some();
                    let content = ContentId(BlobId(announcement.content_id));
                    let mut cache = cache.lock().unwrap_or_else(PoisonError::into_inner);
                    cache.record_announcement(author, content, bound);
                }
            }
        }
        if overlays.changed().await.is_err() {
            return;
        }
    }
}
