//! Requests to other nodes: who has a content, its blobs, and a proof that a node delivers it.

use crate::{
    catalogue::{Catalogue, CatalogueView},
    content::{BlobId, ContentId, Manifest, manifest::ShardEntry},
    pacing::DebtBucket,
    sync::lock,
    upstream::{
        Connector, Link, Remnants, Source,
        search::{Scope, Search},
    },
    wire::{Code, ExchangeError, ExchangeTimeouts, GROUP_LEN, WHOLE, get_blob, get_groups, kept},
};
use bytes::Bytes;
use futures::future::join_all;
use libp2p::PeerId;
use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::time::{sleep_until, timeout};

/// Maximum time for the answer of a storage node, with its address and the handshake.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(if cfg!(test) { 1000 } else { 4000 });

/// How long a storage node that did not answer is not asked again. After a failure most contents to
/// repair name the same dead node.
const SILENT_FOR: Duration = Duration::from_millis(if cfg!(test) { 500 } else { 10_000 });

/// Timeouts of blobs. Publishers may have slow uplinks, which all requests share.
const TIMEOUTS: ExchangeTimeouts =
    ExchangeTimeouts { header: Duration::from_secs(30), stall: Duration::from_secs(20) };

/// Minimum rate of a blob, in bytes per second: an uplink of 128 kbit/s sends two at a time faster than
/// this. Otherwise a source could keep a fetch running with a byte now and then.
const MIN_RATE: u32 = 4 * 1024;

/// Memory for the verified beginnings of shards whose request has failed, in bytes.
const PREFIX_MEMORY: u64 = 16 * 1024 * 1024;

/// A node that may have a content.
pub(super) struct Holder {
    pub(super) peer: PeerId,
    pub(super) link: Link,
    /// Whether it has said that it has all of it.
    pub(super) is_whole: bool,
}

/// Asks other nodes for contents.
pub(super) struct Peers {
    connector: Connector,
    catalogue: Arc<dyn Catalogue>,
    search: Search,
    bandwidth: Mutex<DebtBucket>,
    prefixes: Remnants<Vec<u8>>,
    /// Storage nodes that did not answer, with the time. At most one entry for each.
    silent: Mutex<HashMap<PeerId, Instant>>,
}

impl Peers {
    pub(super) fn new(
        connector: Connector,
        catalogue: Arc<dyn Catalogue>,
        search: Search,
        bytes_per_second: u64,
    ) -> Self {
        let burst = bytes_per_second / 4;
        let bandwidth = DebtBucket::full(bytes_per_second, burst, Instant::now());
        Self {
            connector,
            catalogue,
            search,
            bandwidth: Mutex::new(bandwidth),
            prefixes: Remnants::new(PREFIX_MEMORY),
            silent: Mutex::default(),
        }
    }

    /// The reachable nodes of a scope that may have a content. Storage nodes are asked whether they have any
    /// of it; relays cannot say that.
    pub(super) async fn holders(&self, id: ContentId, scope: Scope) -> Vec<Holder> {
        let sources = self.search.sources(id, scope).await.unwrap_or_default();
        let answers = sources.iter().map(|source| async move {
            if scope.is_on_chain() {
                return self.ask(source.peer, id).await;
            }
            Some(Holder { peer: source.peer, link: self.connect(source).await?, is_whole: false })
        });
        join_all(answers).await.into_iter().flatten().collect()
    }

    /// Asks a storage node for a content; `None` if it has nothing of it, or does not answer.
    async fn ask(&self, peer: PeerId, id: ContentId) -> Option<Holder> {
        let is_silent = |at: &Instant| at.elapsed() < SILENT_FOR;
        if lock(&self.silent).get(&peer).is_some_and(is_silent) {
            return None;
        }
        let answer = async {
            let source =
                self.catalogue.sources(vec![peer]).await.pop().unwrap_or(Source::unresolved(peer));
            let mut link = self.connect(&source).await?;
            let mut kept = self.kept(&link, id).await;
            if link.has_died_unused() {
                link = self.connect(&source).await?;
                kept = self.kept(&link, id).await;
            }
            match kept {
                Ok(kept) => Some((link, kept)),
                // A program without this request, or a node that is busy.
                Err(ExchangeError::Refused { .. }) => Some((link, 0)),
                Err(_) => None,
            }
        };
        match timeout(ANSWER_TIMEOUT, answer).await.ok().flatten() {
            Some((link, kept)) => {
                lock(&self.silent).remove(&peer);
                (kept > 0).then_some(Holder { peer, link, is_whole: kept == WHOLE })
            }
            None => {
                tracing::debug!(target: "nsn::shards", %peer, "storage node does not answer");
                lock(&self.silent).insert(peer, Instant::now());
                None
            }
        }
    }

    async fn connect(&self, source: &Source) -> Option<Link> {
        self.connector.connect(source).await.ok().map(|connected| connected.link)
    }

    async fn kept(&self, link: &Link, id: ContentId) -> Result<u8, ExchangeError> {
        let shares = self.connector.exchange(link, kept(link, &[id], TIMEOUTS)).await?;
        Ok(shares.first().copied().unwrap_or_default())
    }

    /// Fetches and verifies a blob, when the rate limit permits it.
    pub(super) async fn blob(&self, link: &Link, id: BlobId) -> Result<Bytes, ExchangeError> {
        let response = get_blob(link, id, false, TIMEOUTS);
        let pending = self.connector.exchange(link, response).await?;
        self.receive(pending.size(), pending.verified(TIMEOUTS.stall)).await
    }

    /// Fetches a shard, from where an earlier request has stopped.
    pub(super) async fn shard(
        &self,
        link: &Link,
        shard: ShardEntry,
    ) -> Result<Bytes, ExchangeError> {
        let id = shard.id.into();
        let mut prefix = self.prefixes.take(id).unwrap_or_default();

        match self.complete(link, shard, &mut prefix).await {
            Ok(()) => Ok(prefix.into()),
            Err(error) if may_need_raw(&error) => self.blob(link, id).await,
            Err(error) => {
                if prefix.len() < shard.len as usize {
                    prefix.shrink_to_fit();
                    let bytes = prefix.len() as u64;
                    self.prefixes.insert(id, prefix, bytes);
                }
                Err(error)
            }
        }
    }

    /// Appends the rest of a shard to its verified beginning, group by group.
    async fn complete(
        &self,
        link: &Link,
        shard: ShardEntry,
        prefix: &mut Vec<u8>,
    ) -> Result<(), ExchangeError> {
        let rest = (prefix.len() as u64, shard.len.into());
        let response = get_groups(link, shard.id.into(), Some(rest), false, TIMEOUTS);
        let mut groups = self.connector.exchange(link, response).await?;

        let span = groups.span();
        if span.total() != shard.len {
            return Err(ExchangeError::Promise {
                length: span.encoded_len(),
                total: span.total().into(),
            });
        }

        prefix.reserve_exact(span.bytes() as usize);
        let reading = async {
            while let Some((group, rest)) = groups.next().await? {
                prefix.extend_from_slice(&group.bytes);
                groups = rest;
            }
            Ok(())
        };
        self.receive(span.bytes(), Box::pin(reading)).await
    }

    /// Reads a body of `len` bytes when the rate limit permits it, at [`MIN_RATE`] or faster.
    async fn receive<T>(
        &self,
        len: u32,
        reading: impl Future<Output = Result<T, ExchangeError>>,
    ) -> Result<T, ExchangeError> {
        while let Some(at) = self.take_bandwidth(len, Instant::now()) {
            sleep_until(at.into()).await;
        }

        let within = Duration::from_secs(u64::from(len / MIN_RATE)) + TIMEOUTS.stall;
        timeout(within, reading).await.unwrap_or(Err(ExchangeError::Stalled(within)))
    }

    /// Takes bandwidth for a blob, or returns when to try again.
    fn take_bandwidth(&self, len: u32, now: Instant) -> Option<Instant> {
        let mut bandwidth = lock(&self.bandwidth);
        let wait = bandwidth.wait(now);
        if wait.is_none() {
            bandwidth.spend(len, now);
        }
        wait
    }

    /// Counts those of `nodes` that have a content whole. With its manifest, they must also deliver 16 KiB
    /// of it that they cannot predict.
    pub(super) async fn count(
        &self,
        view: &CatalogueView,
        nodes: &[u32],
        id: ContentId,
        manifest: Option<&Manifest>,
    ) -> usize {
        let checks = nodes.iter().map(|node| async {
            let Some(peer) = view.peers.get(node) else { return false };
            match (self.ask(*peer, id).await.filter(|holder| holder.is_whole), manifest) {
                (Some(holder), Some(manifest)) => self.delivers(&holder.link, manifest).await,
                (holder, _) => holder.is_some(),
            }
        });
        join_all(checks).await.into_iter().filter(|has| *has).count()
    }

    async fn delivers(&self, link: &Link, manifest: &Manifest) -> bool {
        let choice = usize::try_from(rand::random::<u32>()).unwrap_or(0);
        let shards = manifest.shards();
        let Some(shard) = shards.get(choice % shards.len().max(1)) else { return false };
        let groups = u64::from(shard.len.div_ceil(GROUP_LEN).max(1));
        let first = rand::random::<u64>() % groups * u64::from(GROUP_LEN);
        let range = (first, (first + u64::from(GROUP_LEN)).min(shard.len.into()));
        let response = get_groups(link, shard.id.into(), Some(range), false, TIMEOUTS);
        match self.connector.exchange(link, response).await {
            Ok(groups) => groups.all().await.is_ok(),
            Err(_) => false,
        }
    }

    /// Closes the connections to other nodes.
    pub(super) async fn close(&self) {
        self.connector.close().await;
    }
}

/// Whether a request for verified groups may have failed because the source sends whole raw blobs only.
/// The protocol requires no more of a client that offers a content.
fn may_need_raw(error: &ExchangeError) -> bool {
    match error {
        ExchangeError::Refused { code, .. } | ExchangeError::Reset(code) => *code != Code::Busy,
        ExchangeError::Promise { .. }
        | ExchangeError::Malformed(_)
        | ExchangeError::ResetUnknown(_) => true,
        _ => false,
    }
}
