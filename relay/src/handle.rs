//! Handle to a running shard service, for the rest of the node.

use crate::{
    cache::{Cache, CacheStatus, Explanation, PinError, Tier},
    content::{
        BlobId, ContentId, Manifest, Progress,
        publish::{self, PublishError, Published},
    },
    deny::{DenyError, DenyStatus, LocalManifests},
    fill::Fills,
    judge::Judge,
    keep::{StorageNode, StorageStatus},
    metrics::Metrics,
    prefetch::{AnnouncedContent, PrefetchHandle},
    publisher::{Intake, PublishQueue, UploadCounter},
    region::{self, LocalRegion, Region},
    server::gateway::Gateway,
    store::{DiskHealth, Origin, OriginStatus, PublishedContent, RemoveError, RemovedContent},
    stores::Stores,
    upstream::{SiblingRelay, Siblings, SourceView, Upstream},
    verdict::{Audience, Verdict},
};
use libp2p::PeerId;
use schemars::JsonSchema;
use serde::Serialize;
use std::{
    io,
    net::SocketAddr,
    path::PathBuf,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Handle to a shard service. Clones refer to the same service.
#[derive(Clone)]
pub struct Relay {
    pub(crate) shared: Arc<Shared>,
}

pub(crate) struct Shared {
    pub(crate) local_peer: PeerId,
    pub(crate) origin: Option<Arc<Origin>>,
    pub(crate) cache: Option<Arc<Cache>>,
    pub(crate) fills: Fills,
    pub(crate) metrics: Metrics,
    pub(crate) judge: Arc<Judge>,
    pub(crate) phase: watch::Receiver<Phase>,
    pub(crate) gateway: watch::Receiver<Option<Gateway>>,
    pub(crate) publishes: PublishQueue,
    pub(crate) intake: Arc<Intake>,
    pub(crate) siblings: Siblings,
    pub(crate) local_region: LocalRegion,
    /// `None` on a node without a cache.
    pub(crate) prefetcher: Option<PrefetchHandle>,
    /// Set when a relay has started.
    pub(crate) upstream: Arc<OnceLock<Arc<Upstream>>>,
    /// Serialises `explain_sources` calls, each of which queries the directory.
    pub(crate) explain_lock: tokio::sync::Mutex<()>,
    /// `None` if this node cannot be a storage node.
    pub(crate) storage: Option<StorageNode>,
    /// Cancelled to drain the service before the node stops.
    pub(crate) drain: CancellationToken,
    /// Whether the operator has undone that, so that a new service has to replace this one.
    pub(crate) is_resumed: AtomicBool,
}

/// Lifecycle phase of the service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case", tag = "phase")]
pub enum Phase {
    /// Not listening yet.
    Starting,
    /// Listening and answering requests.
    Serving {
        /// Listen address with the actual port.
        listen_addr: SocketAddr,
    },
    /// Shutting down: running requests are completed.
    Draining,
    /// Drained on request by [`Relay::drain`]: no requests are served, and the node can be stopped.
    Drained,
    /// Ended.
    Stopped {
        /// Error, unless it was stopped. Left out of the public status, since it may contain paths
        /// of this machine.
        #[serde(skip)]
        reason: Option<String>,
    },
}

/// The service stopped before it was ready.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the shard service has stopped: {reason}")]
pub struct NotReady {
    /// Human-readable cause.
    pub reason: String,
}

/// Status of the service.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
#[schemars(rename = "ServiceStatus")]
pub struct Status {
    /// Lifecycle phase.
    #[serde(flatten)]
    pub phase: Phase,
    /// PeerId that its connections authenticate.
    pub peer_id: String,
    /// Open connections.
    pub viewers: u64,
    /// Bytes of response bodies acknowledged by viewers since the process started.
    pub bytes_served: u64,
    /// Content of the origin; `None` if the node is not a super-node.
    pub origin: Option<OriginStatus>,
    /// State of the relay; `None` if the node is not a relay.
    pub relay: Option<RelayStatus>,
}

/// Status of the relay. Counters start with the process.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct RelayStatus {
    /// Size and use of the cache.
    pub cache: CacheStatus,
    /// Requests answered from the cache.
    pub hits: u64,
    /// Requests that the cache could not answer.
    pub misses: u64,
    /// Evicted blobs.
    pub evictions: u64,
    /// Blobs fetched from other nodes.
    pub upstream_fetches: u64,
    /// Running fills.
    pub fills_in_flight: usize,
    /// Region of this relay.
    pub region: region::Status,
    /// Results of prefetching.
    pub prefetch: PrefetchStatus,
    /// Responses that broke off by a fault of this node or its sources.
    pub broken_responses: u64,
    /// The sources that have delivered in the last five minutes, the slowest first.
    pub sources: Vec<crate::upstream::SourceRate>,
}

/// Results of prefetching. Counters start with the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct PrefetchStatus {
    /// Prefetches of announced content.
    pub announced: u64,
    /// Prefetches of shards that follow one being read.
    pub ahead: u64,
    /// Prefetched blobs that were read.
    pub used: u64,
    /// Prefetched blobs that were not read in time.
    pub wasted: u64,
    /// Bytes of prefetched blobs that may still be read.
    pub unread_bytes: u64,
}

impl Relay {
    /// PeerId that the service's connections authenticate.
    pub fn peer_id(&self) -> PeerId {
        self.shared.local_peer
    }

    /// Receiver for the lifecycle phase.
    pub fn phase(&self) -> watch::Receiver<Phase> {
        self.shared.phase.clone()
    }

    /// Waits until the service is listening, and returns the address.
    ///
    /// # Errors
    /// If it stopped instead.
    pub async fn ready(&self) -> Result<SocketAddr, NotReady> {
        let mut phase = self.shared.phase.clone();
        let settled = phase.wait_for(|phase| *phase != Phase::Starting).await;
        let stopped = |reason: &str| NotReady { reason: reason.to_owned() };
        match settled.as_deref() {
            Ok(Phase::Serving { listen_addr }) => Ok(*listen_addr),
            Ok(Phase::Stopped { reason: Some(reason) }) => Err(stopped(reason)),
            Ok(_) => Err(stopped("it was asked to stop")),
            Err(_) => Err(stopped("it failed")),
        }
    }

    pub(crate) fn stores(&self) -> Stores<'_> {
        Stores { origin: self.shared.origin.as_deref(), cache: self.shared.cache.as_deref() }
    }

    pub(crate) fn local_manifests(&self) -> LocalManifests<'_> {
        LocalManifests { stores: self.stores(), films: &self.shared.judge.sources.films }
    }

    /// Whether the node leaves the network. Callers then begin no new publication or upload.
    pub async fn is_leaving(&self) -> bool {
        self.shared.judge.is_leaving().await
    }

    /// Lets the service know of unfinished uploads, which hold the removal of a leaving node back. Call it once,
    /// before the service runs.
    pub fn set_upload_counter(&self, counter: UploadCounter) {
        let _ = self.shared.intake.uploads.set(counter);
    }

    /// Whether the disk of the origin cannot be read, or is missing.
    pub fn is_origin_missing(&self) -> bool {
        self.stores().origin.is_some_and(|origin| !origin.is_present())
    }

    /// Whether all contents of the origin are known. Until then, which takes minutes after the start of a large node,
    /// the methods that return contents know only some: see [`Self::discover`].
    pub fn is_listed(&self) -> bool {
        self.stores().is_listed()
    }

    /// Whether the indexes of origin and cache are complete. Until then, which may take hours, the sizes in
    /// [`Self::status`] are too small, and that store neither adds nor deletes anything.
    pub fn is_indexed(&self) -> bool {
        self.stores().is_indexed()
    }

    /// Like [`Self::is_indexed`], for the origin alone.
    pub fn is_origin_indexed(&self) -> bool {
        self.stores().origin.is_none_or(Origin::is_indexed)
    }

    /// Like [`Self::is_indexed`], for the cache alone.
    pub fn is_cache_indexed(&self) -> bool {
        self.stores().cache.is_none_or(Cache::is_indexed)
    }

    /// Waits until [`Self::is_listed`], or until the service has stopped.
    pub async fn listed(&self) {
        self.while_loading(self.stores().listed()).await;
    }

    /// Waits until [`Self::is_indexed`], or until the service has stopped.
    pub async fn indexed(&self) {
        self.while_loading(self.stores().indexed()).await;
    }

    async fn while_loading(&self, loaded: impl Future<Output = ()>) {
        let mut phase = self.phase();
        tokio::select! {
            () = loaded => {}
            _ = phase.wait_for(|phase| matches!(phase, Phase::Stopped { .. })) => {}
        }
    }

    /// Makes the blob or content with this id known to the other methods, if it is stored. Costs a few seeks while an
    /// index loads, and nothing afterwards.
    ///
    /// # Errors
    /// If the origin's disk fails.
    pub async fn discover(&self, id: BlobId) -> io::Result<()> {
        self.stores().discover(id).await
    }

    /// The listen address with the actual port; `None` while the service is not listening.
    pub fn local_addr(&self) -> Option<SocketAddr> {
        match &*self.shared.phase.borrow() {
            Phase::Serving { listen_addr } => Some(*listen_addr),
            _ => None,
        }
    }

    /// Current status. Cheap: it uses neither disk nor network.
    pub fn status(&self) -> Status {
        let Shared { origin, cache, fills, metrics, local_region, .. } = &*self.shared;
        let started = |cause| metrics.prefetches_started_total.with_label_values(&[cause]).get();
        Status {
            phase: self.shared.phase.borrow().clone(),
            peer_id: self.shared.local_peer.to_string(),
            viewers: metrics.viewer_connections.get(),
            bytes_served: metrics.bytes_served_total.get(),
            origin: origin.as_ref().map(|origin| origin.status()),
            relay: cache.as_ref().map(|cache| RelayStatus {
                cache: cache.status(),
                hits: metrics.cache_hits_total.get(),
                misses: metrics.cache_misses_total.get(),
                evictions: metrics.store.cache_evictions_total.get(),
                upstream_fetches: metrics.upstream.upstream_fetches_total.get(),
                fills_in_flight: fills.in_flight(),
                region: local_region.status(),
                broken_responses: metrics.responses_broken_total.get(),
                sources: self.shared.upstream.get().map(|it| it.source_rates()).unwrap_or_default(),
                prefetch: PrefetchStatus {
                    announced: started("announced"),
                    ahead: started("ahead"),
                    used: metrics.prefetches_used_total.get(),
                    wasted: metrics.prefetches_wasted_total.get(),
                    unread_bytes: metrics.prefetch_unread_bytes.get(),
                },
            }),
        }
    }

    /// What this node keeps as a storage node; `None` if it is none and keeps nothing of the time when
    /// it was one. Cheap.
    pub fn storage_status(&self) -> Option<StorageStatus> {
        self.shared.storage.as_ref()?.status()
    }

    /// Bytes that the origin stores and that are free for it; 0 without an origin.
    ///
    /// # Errors
    /// If the disk fails.
    pub async fn storage_room(&self) -> io::Result<u64> {
        let Some(origin) = &self.shared.origin else { return Ok(0) };
        origin.room().await
    }

    /// Sets the sibling relays, ordered from best to worst, initially none. Refusals under load and
    /// while shutting down name them to viewers, and a miss is fetched from them. At most 8 are
    /// used.
    pub fn set_siblings(&self, relays: &[SiblingRelay]) {
        self.shared.siblings.set(relays);
    }

    /// Receiver for the region of this node: the configured one, or the nearest one as measured.
    /// `None` until it is known.
    pub fn region(&self) -> watch::Receiver<Option<Region>> {
        self.shared.local_region.watch()
    }

    /// Handles an announcement of new content: prefetches its beginning if that is worthwhile.
    /// Never waits. Does nothing on a node without a cache.
    pub fn handle_announcement(&self, announced: AnnouncedContent) {
        if let Some(prefetcher) = &self.shared.prefetcher {
            prefetcher.announced(announced);
        }
    }

    /// See [`Gateway::load`]; 0 while the service does not run.
    pub fn load(&self) -> u8 {
        self.shared.gateway.borrow().as_ref().map_or(0, Gateway::load)
    }

    /// Publishes a file: stores its shards and manifest, lists the content and queues its provider
    /// records. Does not wait for the directory. Waits for its turn if others are being published.
    /// Continues if the caller is dropped; [`PublishRequest::cancel`](publish::PublishRequest::cancel)
    /// ends it.
    ///
    /// # Errors
    /// See [`PublishError`].
    pub async fn publish(
        &self,
        request: publish::PublishRequest,
        progress: watch::Sender<Progress>,
    ) -> Result<Published, PublishError> {
        if self.shared.origin.is_none() {
            return Err(PublishError::NoOrigin);
        }
        self.shared.publishes.publish(request, progress).await
    }

    /// Removes a published content, with those of its shards that no other content needs, and
    /// withdraws its provider records. `None` if it is not published here. Records the
    /// removal as [`Self::record_removal`] does. While the index loads, the shards are deleted later.
    ///
    /// # Errors
    /// If the disk fails, or the service does not run.
    pub async fn remove_content(
        &self,
        id: ContentId,
    ) -> Result<Option<RemovedContent>, RemoveError> {
        let Some(origin) = &self.shared.origin else { return Ok(None) };
        if matches!(&*self.shared.phase.borrow(), Phase::Starting | Phase::Stopped { .. }) {
            let source = io::Error::other("the shard service is not running");
            return Err(RemoveError { id, source });
        }
        origin.discover_content(id).await.map_err(|source| RemoveError { id, source })?;

        self.shared.judge.sources.deny.save_if_denied(id, self.local_manifests()).await;
        // The entry comes first, so that no cache can stand in for the origin meanwhile or after a crash.
        if origin.content(id).is_some() {
            self.record_removal(id).await;
        }
        origin.remove_content(id).await
    }

    /// Adds a content to this node's [`Removals`](crate::Removals), and deletes it from the cache. This node and the relays that have
    /// it as a partner then serve it only while it is registered or a super-node publishes it. Failures are logged.
    pub async fn record_removal(&self, id: ContentId) {
        let judge = &self.shared.judge;
        judge.sources.deny.save_if_denied(id, self.local_manifests()).await;
        judge.sources.removals.add_own(id).await;
        Box::pin(judge.evict(id)).await;
    }

    /// Whether viewers get a manifest or shard, by what is known now. Cheap.
    pub fn verdict(&self, id: BlobId) -> Verdict {
        self.shared.judge.verdict(id, Audience::Viewers)
    }

    /// Explains where a blob is stored on this node, and why or why not. Cheap.
    pub fn explain(&self, id: BlobId) -> Explanation {
        let cached = self.shared.cache.as_ref().map(|cache| cache.explain(id));
        let mut explanation = cached.unwrap_or_default();
        if let Some(len) = self.shared.origin.as_ref().and_then(|origin| origin.len_of(id)) {
            explanation.tiers.push(Tier::Origin);
            explanation.len = Some(len);
        }
        explanation
    }

    /// Upstream sources of a blob, in the order in which they would be used. Empty on a node
    /// without a cache, or before it has started. Queries the directory, which may take
    /// `upstream.directory_timeout`. Concurrent calls run one after the other.
    pub async fn explain_sources(&self, id: BlobId) -> Vec<SourceView> {
        let Some(upstream) = self.shared.upstream.get() else { return Vec::new() };
        let _guard = self.shared.explain_lock.lock().await;
        upstream.explain(id).await
    }

    /// Drains the service: it refuses new viewers, refers the present ones to other relays,
    /// completes running responses, and then serves no requests until [`Self::resume`].
    /// [`Self::phase`] reports when this is done.
    pub fn drain(&self) {
        self.shared.is_resumed.store(false, Relaxed);
        self.shared.drain.cancel();
    }

    /// Undoes [`Self::drain`] and [`Gateway::drain_by`]. If the drain has begun, the
    /// [control](crate::traffic::Control) has this service replaced.
    pub fn resume(&self) {
        if let Some(gateway) = &*self.shared.gateway.borrow() {
            gateway.cancel_drain();
        }
        self.shared.is_resumed.store(self.shared.drain.is_cancelled(), Relaxed);
    }

    /// Whether only a new service can do what is wanted: serve after a drain, or use a folder that was replaced.
    pub(crate) fn needs_restart(&self) -> bool {
        if self.shared.drain.is_cancelled() {
            return self.shared.is_resumed.load(Relaxed);
        }
        let is_leaving = self.shared.gateway.borrow().as_ref().is_some_and(Gateway::is_leaving);
        !is_leaving && self.stores().disks().any(DiskHealth::is_replaced)
    }

    /// Changes the cache's capacity, in bytes, and its maximum number of blobs.
    pub fn set_cache_capacity(&self, capacity: u64, max_entries: usize) {
        if let Some(cache) = &self.shared.cache {
            cache.set_capacity(capacity, max_entries);
        }
    }

    /// Protects a cached blob from eviction and expiry until [`Self::unpin`] or [`Self::purge`],
    /// also across restarts.
    ///
    /// # Errors
    /// If the blob is not in the cache, or the limit for pinned blobs is reached.
    pub async fn pin(&self, id: BlobId) -> Result<(), PinError> {
        self.shared.cache.as_ref().ok_or(PinError::NotHeld)?.pin(id).await?;

        let judge = &self.shared.judge;
        if judge.sources.films.peek(ContentId(id)).is_some() {
            judge.review_soon(ContentId(id));
        }
        Ok(())
    }

    /// Removes a pin, and returns whether there was one.
    pub async fn unpin(&self, id: BlobId) -> bool {
        match &self.shared.cache {
            Some(cache) => cache.unpin(id).await,
            None => false,
        }
    }

    /// Pins a film whose manifest this node has. Returns those of its blobs that the cache lacks: each is pinned when a
    /// viewer's request has fetched it.
    ///
    /// # Errors
    /// If the manifest is unknown, or the film exceeds the limit for pinned blobs.
    pub async fn pin_film(&self, id: ContentId) -> Result<Vec<BlobId>, PinError> {
        let cache = self.shared.cache.as_ref().ok_or(PinError::NotHeld)?;
        let manifest = self.known_manifest(id).await.ok_or(PinError::NotHeld)?;
        let missing = cache.pin_film(&manifest).await?;

        self.shared.judge.sources.films.learn(&manifest);
        self.shared.judge.review_soon(id);
        Ok(missing)
    }

    /// Unpins a film, and returns whether any of it was pinned. The shards of other pinned films stay pinned.
    pub async fn unpin_film(&self, id: ContentId) -> bool {
        let Some(cache) = &self.shared.cache else { return false };
        cache.unpin_film(id, self.known_manifest(id).await.as_ref()).await
    }

    async fn known_manifest(&self, id: ContentId) -> Option<Manifest> {
        match self.shared.judge.sources.films.peek(id) {
            Some(film) => Some(film.manifest.clone()),
            None => self.stores().manifest(id).await,
        }
    }

    /// Removes a blob from the cache, pinned or not, and withdraws its provider record. If it is a manifest, the
    /// whole content is removed and unpinned, except for the shards of other pinned films. Returns whether it was
    /// cached. It is fetched again on the next request.
    ///
    /// # Errors
    /// If a file cannot be deleted. The blob is still not served until the node restarts.
    pub async fn purge(&self, id: BlobId) -> io::Result<bool> {
        let Some(cache) = &self.shared.cache else { return Ok(false) };
        let id = ContentId(id);
        let sources = &self.shared.judge.sources;
        sources.deny.save_if_denied(id, self.local_manifests()).await;

        sources.films.forget(id);
        cache.purge_film(id).await
    }

    /// Adds a content id, or the address of an account, to the deny list, with the reason as a
    /// comment. Returns the path of the list's file.
    ///
    /// # Errors
    /// See [`DenyError`].
    pub async fn deny(&self, entry: &str, reason: &str) -> Result<PathBuf, DenyError> {
        self.shared.judge.sources.deny.add(entry, reason, self.local_manifests()).await
    }

    /// What the operator denies.
    pub fn deny_status(&self) -> DenyStatus {
        self.shared.judge.sources.deny.status()
    }

    /// Receiver for the access of other protocols to the service; `None` while it does not serve.
    pub fn gateway(&self) -> watch::Receiver<Option<Gateway>> {
        self.shared.gateway.clone()
    }

    /// Manifest of a content that this node keeps; `None` if it is missing or damaged.
    pub async fn manifest(&self, id: ContentId) -> Option<Manifest> {
        let origin = self.shared.origin.as_ref()?;
        origin.discover_content(id).await.ok()?;
        origin.content(id)?;
        origin.manifest(id).await
    }

    /// A content that this node keeps, with its name and media type. It was published here, or fetched
    /// because this is a storage node; then its name is the title on the chain.
    pub fn content_info(&self, id: ContentId) -> Option<PublishedContent> {
        self.shared.origin.as_ref()?.content(id)
    }

    /// Whether the operator has published a content here.
    pub fn is_published(&self, id: ContentId) -> bool {
        self.shared.origin.as_ref().is_some_and(|origin| origin.is_published(id))
    }

    /// The numbers of the registrations that are stored here.
    pub fn replica_numbers(&self) -> Vec<u32> {
        self.shared.origin.iter().flat_map(|origin| origin.replicas()).map(|it| it.number).collect()
    }

    /// The contents that were published here, ordered by id; empty without an origin.
    pub fn contents(&self) -> Vec<PublishedContent> {
        self.contents_after(None, usize::MAX)
    }

    /// At most `limit` of the contents that were published here, with ids greater than `after`.
    pub fn contents_after(&self, after: Option<ContentId>, limit: usize) -> Vec<PublishedContent> {
        let origin = self.shared.origin.as_ref();
        origin.map(|origin| origin.contents_after(after, limit)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_omits_the_stop_reason() {
        let stopped = Phase::Stopped { reason: Some("/srv/nsn is full".to_owned()) };
        assert_eq!(serde_json::to_string(&stopped).unwrap(), r#"{"phase":"stopped"}"#);
    }
}
