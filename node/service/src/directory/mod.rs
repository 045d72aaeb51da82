//! The directory of shards: finds the providers of a blob and their addresses, over the overlay.
//!
//! A provider record names a peer but no address. The address is in the peer's signed service
//! record, which is requested from the peer itself. So a lookup has two steps; the second runs for
//! several providers at once.

pub(crate) mod announcements;
pub(crate) mod https_addr;
pub(crate) mod listener;
mod named_peers;
mod super_nodes;
#[cfg(test)]
mod tests;

use std::{
    future::ready,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use futures::{
    Stream, StreamExt,
    future::{BoxFuture, Either, select},
    stream,
};
use libp2p::{Multiaddr, PeerId};
use nsn_base::{address::quic_socket, sync::lock};
use nsn_chain_view::ChainView;
use nsn_p2p::{
    AddressPolicy, Overlay,
    dht::{self, Key},
    identity::key_of,
    peers::{ServiceError, ServiceRecord},
};
use nsn_relay::{
    BlobId, ContentId, DirectoryError, ProvideClass, ProviderRecord, Source, SuperNode,
};
use tokio::time::timeout;

use crate::{config::directory::Config, directory::announcements::Announcements};
use nsn_overlay::extension::ServiceSlot;

/// Maximum number of providers in a lookup on a cache miss; the fill uses fewer of them.
const SOURCES: usize = 8;

/// Maximum number of providers in the records of one key.
const ALL_SOURCES: usize = 20;

/// Maximum number of concurrent requests for service records.
const MAX_RECORD_REQUESTS: usize = 8;

/// A provider of a blob, and its service record.
#[derive(Clone, Debug)]
pub(crate) struct Provider {
    /// Its PeerId.
    pub(crate) peer: PeerId,
    /// Seeder component of its reputation at the best block; `None` if it is not bound to an
    /// account.
    pub(crate) seeder_score: Option<u16>,
    /// Addresses of its shard service, from its service record. Empty without a record, or if it
    /// serves shards over the overlay only.
    pub(crate) shard_addrs: Vec<Multiaddr>,
    /// Its load from the service record, from 0 (idle) to 255 (full); `None` without a record.
    pub(crate) load: Option<u8>,
}

impl Provider {
    /// The addresses of its shard service, each ending with `/p2p/PEER_ID`, as viewers and settings
    /// expect them.
    pub(crate) fn full_shard_addrs(&self) -> Vec<Multiaddr> {
        let with_peer = |addr: &Multiaddr| addr.clone().with_p2p(self.peer).unwrap_or_else(|a| a);
        self.shard_addrs.iter().map(with_peer).collect()
    }
}

/// Finds and announces providers. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Directory {
    config: Config,
    overlay: ServiceSlot<Overlay>,
    chain: ChainView,
    policy: AddressPolicy,
    /// Maximum numbers of permanent and of cached keys.
    max_keys: (usize, usize),
    announcements: Announcements,
    /// The last complete list of records, at most `max_keys`. It stays in effect while a restarted shard service
    /// loads its index. Across a restart of the node, the overlay remembers what it has announced.
    last_complete: Arc<Mutex<Vec<(ProviderRecord, ProvideClass)>>>,
}

impl Directory {
    /// Creates a directory on `overlay`, which provides at most `max_keys` permanent and cached keys.
    /// `announcements` are used to find super-nodes.
    pub(crate) fn new(
        config: Config,
        overlay: ServiceSlot<Overlay>,
        chain: ChainView,
        policy: AddressPolicy,
        max_keys: (usize, usize),
        announcements: Announcements,
    ) -> Self {
        Self {
            config,
            overlay,
            chain,
            policy,
            max_keys,
            announcements,
            last_complete: Arc::default(),
        }
    }

    /// Finds at most `limit` providers of a content, with their service records.
    ///
    /// # Errors
    /// If the overlay is down or the lookup fails.
    pub(crate) async fn providers_of_content(
        &self,
        content: ContentId,
        limit: usize,
    ) -> Result<Vec<Provider>, DirectoryError> {
        let overlay = self.overlay()?;
        let mut found =
            overlay.dht.find_providers(content_key(content), limit).await.map_err(lookup_error)?;
        found.retain(|peer| !self.graylisted(peer));
        Ok(self.with_records(&overlay, stream::iter(found)).collect().await)
    }

    /// Whether a peer is excluded as a source. As a penalty, it depends on the finalised state.
    fn graylisted(&self, peer: &PeerId) -> bool {
        let scores = key_of(peer).and_then(|key| self.chain.scores(&key));
        scores.is_some_and(|scores| scores.graylisted())
    }

    fn overlay(&self) -> Result<Overlay, DirectoryError> {
        self.overlay.current().ok_or_else(|| lookup_error("the overlay is not running"))
    }

    /// Requests the service records of `peers`, several at once, and yields them in the order of
    /// the responses.
    fn with_records<S: Stream<Item = PeerId> + Send>(
        &self,
        overlay: &Overlay,
        peers: S,
    ) -> impl Stream<Item = Provider> + Send + use<S> {
        let (this, overlay) = (self.clone(), overlay.clone());
        peers
            .map(move |peer| {
                let (this, overlay) = (this.clone(), overlay.clone());
                async move { this.with_record(&overlay, peer).await }
            })
            .buffer_unordered(MAX_RECORD_REQUESTS)
    }

    async fn with_record(&self, overlay: &Overlay, peer: PeerId) -> Provider {
        let request = overlay.peers.service_record(peer);
        let record = record_within(self.config.record_timeout, peer, request).await;
        let shard_addrs = record.as_ref().map(|it| self.allowed_addrs(it)).unwrap_or_default();
        let load = record.map(|record| record.load);
        // Only used for ranking, so the best block will do, even if a reorg reverts it.
        let seeder_score =
            key_of(&peer).and_then(|key| self.chain.best_scores(&key)).map(|scores| scores.seeder);
        Provider { peer, seeder_score, shard_addrs, load }
    }

    /// Finds the first sources of a blob: its providers, and the peers that have just announced it. Gossip is
    /// faster than a provider record, so a relay could not prefetch a new film by the directory alone.
    async fn first_sources<const KEYS: usize>(
        &self,
        blob: BlobId,
        keys: [Key; KEYS],
    ) -> Result<Vec<Source>, DirectoryError> {
        let mut authors = self.announcements.recent_authors(ContentId(blob), Instant::now());
        authors.retain(|peer| !self.graylisted(peer));
        authors.truncate(SOURCES);

        let within = self.config.others_within;
        let announcers = Box::pin(self.sources_among(authors));
        let providers = Box::pin(self.find_sources(keys, SOURCES, within));
        match select(announcers, providers).await {
            Either::Left((sources, providers)) if sources.is_empty() => providers.await,
            Either::Left((mut sources, providers)) => {
                let listed =
                    timeout(within, providers).await.ok().and_then(Result::ok).unwrap_or_default();
                sources.retain(|source| listed.iter().all(|it| it.peer != source.peer));
                Ok([listed, sources].concat())
            }
            Either::Right((Ok(listed), _)) if !listed.is_empty() => Ok(listed),
            Either::Right((unlisted, announcers)) => {
                let sources = announcers.await;
                if sources.is_empty() { unlisted } else { Ok(sources) }
            }
        }
    }

    /// Finds up to `limit` sources of a blob. After the first usable one it waits for others up to
    /// `others_timeout`.
    async fn find_sources<const KEYS: usize>(
        &self,
        keys: [Key; KEYS],
        limit: usize,
        others_timeout: Duration,
    ) -> Result<Vec<Source>, DirectoryError> {
        let overlay = self.overlay()?;
        let sources = self.look_up_sources(&overlay, keys, limit, others_timeout).await?;
        if !sources.is_empty() {
            return Ok(sources);
        }
        // In the first seconds of a node, a lookup may have found no peer to query, which does not
        // show that there are no providers. Such a result is not cached, so the second lookup queries
        // the peers known by now; otherwise it returns the cached result.
        let status = overlay.dht.status().await.map_err(lookup_error)?;
        if status.routing_table == 0 {
            return Err(lookup_error("no peer of the directory is known yet"));
        }
        self.look_up_sources(&overlay, keys, limit, others_timeout).await
    }

    async fn look_up_sources<const KEYS: usize>(
        &self,
        overlay: &Overlay,
        keys: [Key; KEYS],
        limit: usize,
        others_timeout: Duration,
    ) -> Result<Vec<Source>, DirectoryError> {
        let providers_found = overlay.dht.stream_providers(keys, limit);
        let mut lookup = ProviderLookup::default();
        let peers = lookup.without_local(providers_found, overlay.peers.local());
        let trusted = peers.filter_map(|peer| ready((!self.graylisted(&peer)).then_some(peer)));
        let providers = self.with_records(overlay, trusted);
        let usable = providers.filter_map(|provider| ready(source(provider)));
        let mut sources = first_and_others(usable, others_timeout).await;
        if sources.is_empty() {
            lookup.check_not_found(|peer| !self.graylisted(peer))?;
        } else if limit == ALL_SOURCES {
            // The providers that answer may all have lost the blob, while a silent one has it.
            let mut silent = lookup.providers;
            silent
                .retain(|peer| !self.graylisted(peer) && sources.iter().all(|it| it.peer != *peer));
            sources.extend(silent.into_iter().map(Source::unresolved));
        }
        Ok(sources)
    }

    /// Provides these records, and no others.
    async fn provide_list(
        &self,
        records: Vec<(ProviderRecord, ProvideClass)>,
    ) -> Result<(), DirectoryError> {
        let listed = |(record, class)| match class {
            ProvideClass::Kept => (key(record), dht::ProvideClass::Kept),
            ProvideClass::Cached => (key(record), dht::ProvideClass::Cached),
        };

        // An overlay that starts later gets the next list.
        let Some(overlay) = self.overlay.current() else { return Ok(()) };
        overlay
            .dht
            .provide_list(records.into_iter().map(listed).collect())
            .await
            .map_err(lookup_error)
    }

    /// The addresses of a service record that the address policy allows.
    fn allowed_addrs(&self, record: &ServiceRecord) -> Vec<Multiaddr> {
        record.shard_addrs.iter().filter(|addr| self.policy.allows(addr)).cloned().collect()
    }
}

impl nsn_relay::ViewerReputation for Directory {
    fn score(&self, viewer: &PeerId) -> Option<u16> {
        // Only used as a weight, so the best block will do here too.
        key_of(viewer).and_then(|key| self.chain.best_scores(&key)).map(|scores| scores.total())
    }

    fn is_banned(&self, peer: &PeerId) -> bool {
        self.overlay.current().is_some_and(|overlay| overlay.is_banned(peer))
    }
}

impl nsn_relay::Directory for Directory {
    fn sources(&self, blob: BlobId) -> BoxFuture<'_, Result<Vec<Source>, DirectoryError>> {
        Box::pin(self.first_sources(blob, both_keys(blob)))
    }

    fn holders(&self, id: ContentId) -> BoxFuture<'_, Result<Vec<Source>, DirectoryError>> {
        Box::pin(self.first_sources(id.into(), [content_key(id)]))
    }

    fn all_holders(&self, id: ContentId) -> BoxFuture<'_, Result<Vec<PeerId>, DirectoryError>> {
        Box::pin(async move {
            let overlay = self.overlay()?;
            if overlay.dht.status().await.map_err(lookup_error)?.routing_table == 0 {
                return Err(lookup_error("no peer of the directory is known yet"));
            }

            let found = overlay.dht.find_providers(content_key(id), ALL_SOURCES).await;
            let mut peers = found.map_err(lookup_error)?;
            peers.retain(|peer| *peer != overlay.peers.local() && !self.graylisted(peer));
            Ok(peers)
        })
    }

    /// Waits for the full record timeout, since this is called after the sources found earlier did
    /// not have the blob.
    fn all_sources(&self, blob: BlobId) -> BoxFuture<'_, Result<Vec<Source>, DirectoryError>> {
        Box::pin(self.find_sources(both_keys(blob), ALL_SOURCES, self.config.record_timeout))
    }

    fn report_unreachable(&self, peer: PeerId) {
        if let Some(overlay) = self.overlay.current() {
            overlay.peers.report_unresponsive(peer);
        }
    }

    fn super_nodes(
        &self,
        configured: Vec<PeerId>,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<SuperNode>, DirectoryError>> {
        Box::pin(self.find_super_nodes(configured, limit))
    }

    fn provide(
        &self,
        records: Vec<(ProviderRecord, ProvideClass)>,
    ) -> BoxFuture<'_, Result<(), DirectoryError>> {
        lock(&self.last_complete).clone_from(&records);
        Box::pin(self.provide_list(records))
    }

    fn provide_partial(
        &self,
        mut records: Vec<(ProviderRecord, ProvideClass)>,
    ) -> BoxFuture<'_, Result<(), DirectoryError>> {
        records.extend_from_slice(&lock(&self.last_complete));
        Box::pin(self.provide_list(records))
    }

    fn max_records(&self, class: ProvideClass) -> usize {
        match class {
            // One key is the region's.
            ProvideClass::Kept => self.max_keys.0.saturating_sub(1).max(1),
            ProvideClass::Cached => self.max_keys.1,
        }
    }
}

/// Providers that a lookup found, and its error.
#[derive(Default)]
struct ProviderLookup {
    providers: Vec<PeerId>,
    failure: Option<DirectoryError>,
}

impl ProviderLookup {
    /// The providers found, except this node, which has already searched its own stores.
    fn without_local<'a, E: std::fmt::Display + Send + 'a>(
        &'a mut self,
        found: impl Stream<Item = Result<PeerId, E>> + Send + 'a,
        local: PeerId,
    ) -> impl Stream<Item = PeerId> + Send + 'a {
        found.filter_map(move |found| {
            ready(match found {
                Ok(peer) if peer == local => None,
                Ok(peer) => {
                    self.providers.push(peer);
                    Some(peer)
                }
                Err(error) => {
                    self.failure = Some(lookup_error(error));
                    None
                }
            })
        })
    }

    /// Called when no source was found. `Ok` means that the blob has no provider. Otherwise returns
    /// the lookup's error, or the providers that are `trusted` but unreachable now.
    fn check_not_found(self, trusted: impl Fn(&PeerId) -> bool) -> Result<(), DirectoryError> {
        let mut providers = self.providers;
        if providers.is_empty() {
            return self.failure.map_or(Ok(()), Err);
        }
        let reason = format!("none of {} providers is reachable and trusted", providers.len());
        providers.retain(trusted);
        Err(DirectoryError { reason, unreachable: providers })
    }
}

/// The answer to a `request` for the service record of `peer`; `None` if it fails or exceeds `limit`.
pub(crate) async fn record_within<R>(
    limit: Duration,
    peer: PeerId,
    request: impl Future<Output = Result<R, ServiceError>>,
) -> Option<R> {
    match timeout(limit, request).await {
        Ok(Ok(record)) => return Some(record),
        Ok(Err(error)) => {
            tracing::debug!(target: "nsn::services", %peer, %error, "no service record")
        }
        Err(_) => tracing::debug!(target: "nsn::services", %peer, "service record timed out"),
    }
    None
}

/// The first item of `items`, and all others that follow it within `timeout_of_others`.
async fn first_and_others<T>(items: impl Stream<Item = T>, timeout_of_others: Duration) -> Vec<T> {
    let mut items = std::pin::pin!(items);
    let mut all: Vec<T> = items.next().await.into_iter().collect();
    if !all.is_empty() {
        let others = async {
            while let Some(other) = items.next().await {
                all.push(other);
            }
        };
        // A timeout is no error here: it ends the wait for further items.
        let _ = timeout(timeout_of_others, others).await;
    }
    all
}

/// Converts a provider to a source if it has a service record. An address is not needed, since the
/// overlay reaches any peer that sent its record.
fn source(provider: Provider) -> Option<Source> {
    let addrs = provider.shard_addrs.iter().filter_map(quic_socket);
    let addrs: Vec<SocketAddr> =
        addrs.filter(|addr| nsn_base::uplink::has_route(addr.ip())).collect();
    provider.load.is_some().then_some(Source {
        peer: provider.peer,
        addrs,
        seeder_score: provider.seeder_score,
        load: provider.load,
    })
}

fn key(record: ProviderRecord) -> Key {
    match record {
        ProviderRecord::Shard(id) => Key::shard(&BlobId::from(id).0),
        ProviderRecord::Content(id) => content_key(id),
    }
}

/// The keys of a blob that may be a shard or a manifest.
fn both_keys(blob: BlobId) -> [Key; 2] {
    [Key::shard(&blob.0), Key::content(&blob.0)]
}

fn content_key(id: ContentId) -> Key {
    Key::content(&BlobId::from(id).0)
}

pub(crate) fn lookup_error(error: impl std::fmt::Display) -> DirectoryError {
    DirectoryError { reason: error.to_string(), unreachable: Vec::new() }
}
