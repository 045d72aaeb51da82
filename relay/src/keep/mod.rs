//! The storage node: keeps the contents that the chain assigns to this node.
//!
//! ```text
//!  chain ──▶ catalogue ──▶ runner ──▶ plan (`nsn-placement`): what to fetch, what to delete
//!                             │
//!  publisher ── offers ───────┼──▶ fetch ──▶ origin: a replica, served like published content
//!                             │      ▲
//!                             └──▶ peers: other storage nodes and super-nodes
//! ```
//!
//! Nobody can push data to a storage node: it fetches what is assigned to it, from nodes that have
//! it or over the connection of a client that offers it. It deletes a content only when that has
//! ended, or when its room is needed and enough nodes before it in line have delivered a part of
//! it. What the operator published is never deleted, nor what is kept for another chain.

mod fetch;
mod offers;
mod peers;
mod runner;
mod tasks;

pub(crate) use offers::OfferGuard;
pub(crate) use runner::Runner;

use crate::{
    catalogue::{Catalogue, CatalogueView, RegisteredContent},
    content::{ContentId, Manifest},
    error::Refusal,
    judge::Judge,
    metrics::Metrics,
    placement::plan::{NEXT_IN_LINE, Plan, Summary, Timing},
    store::{Origin, OriginError, PublishedContent},
    sync::lock,
    upstream::MemoryBudget,
    wire::{ExchangeTimeouts, get_blob},
};
use bytes::Bytes;
use fetch::FetchFailure;
use nsn_base::Problems;
use offers::Offers;
use quinn::Connection;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::sync::{Semaphore, SemaphorePermit, mpsc, watch};

/// The unit in which storage nodes offer room: 64 GiB.
const UNIT_BYTES: u64 = 64 << 30;

/// Maximum number of contents of other chains in a status.
const MAX_OTHERS: usize = 1000;

/// Maximum concurrent requests of each kind that read the index of the catalogue.
const MAX_INDEX_READS: usize = 4;

/// Memory for shards that are being fetched, in bytes.
const MEMORY: u64 = 64 * 1024 * 1024;

/// Timeouts for the manifest of an offered content, which a client sends at once.
const MANIFEST_TIMEOUTS: ExchangeTimeouts =
    ExchangeTimeouts { header: Duration::from_secs(10), stall: Duration::from_secs(10) };

/// Settings of a storage node: a super-node that is registered on the chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Maximum rate at which assigned contents are fetched, in bytes per second; 0 disables the
    /// limit. Default: 32 MiB, so that 1 GB takes about half a minute.
    #[schemars(extend("operator" = true))]
    pub bytes_per_second: u64,
    /// Maximum number of contents fetched in parallel, without offered ones. Default: 4.
    pub parallel: usize,
    /// Maximum number of clients that publish contents on this node at a time; further ones are
    /// refused as busy. Default: 16.
    pub offers: usize,
    /// Interval at which this node counts the copies of contents for which it is next in line. After two
    /// or three low counts it stands in. Default: 1 day.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub count_every: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            bytes_per_second: 32 * 1024 * 1024,
            parallel: 4,
            offers: 16,
            count_every: Timing::default().count_every,
        }
    }
}

/// What a storage node keeps for the network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct StorageStatus {
    /// Index of this storage node on the chain, also while it is paused; null after it has left.
    pub index: Option<u32>,
    /// Room that it offers, in units of 64 GiB.
    pub units: u32,
    /// Contents assigned to this node.
    pub contents: u32,
    /// Of these, the ones that are stored completely.
    pub whole: u32,
    /// Of these, the ones that no node delivered at the last attempt.
    pub undelivered: u32,
    /// Length of the assigned contents that are stored completely, in bytes.
    pub bytes: u64,
    /// Length of the other assigned contents, in bytes.
    pub missing_bytes: u64,
    /// Stored contents that are no longer assigned to this node. It keeps each of them until its room is
    /// needed and other nodes have it, or for a while after its end.
    pub leaving: u32,
    /// Contents that it keeps in place of responsible nodes that lack them.
    pub for_others: u32,
    /// Ids of the contents that are being fetched, as hexadecimal digits.
    #[schemars(with = "Vec<String>")]
    pub fetching: Vec<ContentId>,
    /// Contents that this node fetched for another chain, at most 1,000. It leaves them alone. An older
    /// program did not record the chain; then those are listed that this chain does not know.
    pub other_chains: Vec<OtherContent>,
}

/// A content that was fetched for another chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct OtherContent {
    /// The ContentId, 64 hexadecimal digits.
    #[schemars(with = "String")]
    pub content_id: ContentId,
    /// Its title there.
    pub name: String,
    /// Length in bytes.
    pub total_len: u64,
}

/// Dependencies of a storage node.
pub(crate) struct Deps {
    pub(crate) origin: Arc<Origin>,
    pub(crate) catalogue: Arc<dyn Catalogue>,
    pub(crate) judge: Arc<Judge>,
    pub(crate) metrics: Metrics,
    pub(crate) problems: Problems,
}

/// Handle to the storage node. Clones share it.
#[derive(Clone)]
pub(crate) struct StorageNode(Arc<Shared>);

struct Shared {
    origin: Arc<Origin>,
    catalogue: Arc<dyn Catalogue>,
    view: watch::Receiver<Arc<CatalogueView>>,
    judge: Arc<Judge>,
    metrics: Metrics,
    problems: Problems,
    offers: Offers,
    /// Accepted offers for the runner.
    accepted: mpsc::Sender<RegisteredContent>,
    state: Mutex<State>,
    memory: MemoryBudget,
    history_reads: Semaphore,
    manifest_reads: Semaphore,
    config: Config,
}

struct State {
    plan: Plan,
    fetching: BTreeSet<ContentId>,
    /// When an assigned content last found no room.
    full_at: Option<Instant>,
    /// Length of an assigned content that did not fit on the disk since copies were last released.
    lacking_bytes: u64,
    /// Whether all replicas from before the start were compared with the newest state of the chain.
    knows_others: bool,
}

pub(crate) fn build(config: &Config, deps: Deps) -> (StorageNode, Runner) {
    let Deps { origin, catalogue, judge, metrics, problems } = deps;
    let (accepted, queue) = mpsc::channel(config.offers.max(1));
    let state = State {
        plan: Plan::new(Timing { count_every: config.count_every, ..timing() }),
        fetching: BTreeSet::new(),
        full_at: None,
        lacking_bytes: 0,
        knows_others: false,
    };
    let shared = Arc::new(Shared {
        origin,
        view: catalogue.watch(),
        catalogue,
        judge,
        metrics,
        problems,
        offers: Offers::new(config.offers),
        accepted,
        state: Mutex::new(state),
        memory: MemoryBudget::new(MEMORY),
        history_reads: Semaphore::new(MAX_INDEX_READS),
        manifest_reads: Semaphore::new(MAX_INDEX_READS),
        config: config.clone(),
    });
    (StorageNode(Arc::clone(&shared)), Runner::new(shared, queue))
}

/// Tests wait for what takes minutes and hours otherwise.
fn timing() -> Timing {
    if cfg!(test) {
        let retry = Duration::from_millis(100);
        return Timing {
            retry,
            retry_max: 4 * retry,
            keep_partial: 20 * retry,
            ..Timing::default()
        };
    }
    Timing::default()
}

impl From<FetchFailure> for Refusal {
    fn from(failure: FetchFailure) -> Self {
        match failure {
            FetchFailure::NoSource => Self::UpstreamFailed,
            FetchFailure::WrongLength { .. } => Self::WrongLength,
            FetchFailure::NoUnits { .. } => Self::NoRoom,
            FetchFailure::Origin(OriginError::Io(error))
                if error.kind() != std::io::ErrorKind::StorageFull =>
            {
                Self::Internal
            }
            FetchFailure::Origin(_) => Self::NoRoom,
        }
    }
}

impl StorageNode {
    /// Accepts a content that a client offers, or refuses it. Its manifest is fetched first, so
    /// that a wrong length or a lack of room is noticed before the client sends anything else.
    pub(crate) async fn accept(
        &self,
        id: ContentId,
        connection: &Connection,
    ) -> Result<OfferGuard, Refusal> {
        let shared = &self.0;
        let slot = shared.offers.slot(connection)?;
        if shared.judge.denies(id) {
            return Err(Refusal::Denied);
        }
        let content = shared.catalogue.content(id).await.map_err(|error| {
            // Any client can cause this while the chain syncs.
            tracing::debug!(target: "nsn::shards", content = %id, %error, "cannot check an offer");
            Refusal::Offers
        })?;
        let content = content.filter(RegisteredContent::is_active).ok_or(Refusal::NotRegistered)?;
        let view = shared.view.borrow().clone();
        let local = view.local.ok_or(Refusal::NotAssigned)?;
        let copies = usize::from(content.copies) + NEXT_IN_LINE;
        if !view.placement.nodes_of(content.number, copies).contains(&local.index) {
            return Err(Refusal::NotAssigned);
        }
        if !shared.origin.is_indexed() {
            return Err(Refusal::Offers);
        }

        let mut manifest = None;
        if shared.origin.stored_share(id) < u8::MAX {
            manifest = match shared.origin.manifest(id).await {
                Some(manifest) => Some(manifest),
                None => offered_manifest(id, connection).await,
            };
            if manifest.is_none() {
                return Err(Refusal::UpstreamFailed);
            }
        }
        let shared = Arc::clone(shared);
        // The request may end at any time, and half of a change would stay on the disk.
        let accepted = tokio::spawn(async move {
            if let Some(manifest) = manifest {
                drop(shared.begin(&content, manifest).await?);
            }
            let guard = slot.accept(id);
            shared.metrics.storage_offers_total.inc();
            // Fails only if the service is shutting down.
            shared.accepted.send(content).await.map_err(|_| Refusal::ShuttingDown)?;
            Ok::<_, Refusal>(guard)
        });
        accepted.await.map_err(|_| Refusal::Internal)?
    }

    /// The answer to [`WasWhole`](crate::wire::Request::WasWhole).
    pub(crate) async fn was_whole(&self, numbers: Vec<u32>) -> Result<Bytes, Refusal> {
        let _permit = self.0.history_reads.acquire().await;
        let answers = self.0.catalogue.index().was_whole(numbers).await;
        Ok(answers.map_err(|_| Refusal::Internal)?.into_iter().map(u8::from).collect())
    }

    /// Permits reading the manifest of a barred content, and keeping it until its client's quota has it.
    pub(crate) fn reserve_manifest(&self) -> Result<SemaphorePermit<'_>, Refusal> {
        self.0.manifest_reads.try_acquire().map_err(|_| Refusal::Requests)
    }

    /// What this node keeps; `None` if it is no storage node and keeps nothing of the time when it
    /// was one.
    pub(crate) fn status(&self) -> Option<StorageStatus> {
        self.0.status()
    }
}

async fn offered_manifest(id: ContentId, connection: &Connection) -> Option<Manifest> {
    let pending = get_blob(connection, id.into(), false, MANIFEST_TIMEOUTS).await.ok()?;
    Manifest::decode(&pending.verified(MANIFEST_TIMEOUTS.stall).await.ok()?).ok()
}

impl Shared {
    fn status(&self) -> Option<StorageStatus> {
        let local = self.view.borrow().local;
        let state = lock(&self.state);
        let others = match state.knows_others {
            true => self.origin.replicas_of_others(MAX_OTHERS),
            false => Vec::new(),
        };
        let other = |PublishedContent { content_id, name, total_len, .. }| OtherContent {
            content_id,
            name,
            total_len,
        };
        let Summary {
            contents, whole, undelivered, bytes, missing_bytes, leaving, for_others, ..
        } = state.plan.summary();
        let status = StorageStatus {
            index: local.map(|local| local.index),
            units: local.map_or(0, |local| local.units),
            contents,
            whole,
            undelivered,
            bytes,
            missing_bytes,
            leaving,
            for_others,
            fetching: state.fetching.iter().copied().collect(),
            other_chains: others.into_iter().map(other).collect(),
        };
        (local.is_some() || leaving > 0 || !status.other_chains.is_empty()).then_some(status)
    }

    /// Fails if a content does not fit into the room that this node offers.
    fn check_units(&self, content: &RegisteredContent) -> Result<(), FetchFailure> {
        let units = self.view.borrow().local.map_or(0, |local| local.units);
        let room = UNIT_BYTES.saturating_mul(units.into());
        let fits = lock(&self.state).plan.fits(content.number, content.bytes, room);
        if fits { Ok(()) } else { Err(FetchFailure::NoUnits { units }) }
    }
}

/// Time since the plan's start.
#[derive(Clone, Copy)]
struct Clock(Instant);

impl Clock {
    fn now(self) -> Duration {
        self.0.elapsed()
    }

    fn at(self, time: Duration) -> Instant {
        self.0 + time
    }
}
