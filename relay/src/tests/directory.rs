//! A directory for tests, without a network.

use crate::{
    BlobId, Directory, DirectoryError, ProvideClass, ProviderRecord, Source, SuperNode, sync::lock,
};
use futures::future::BoxFuture;
use libp2p::PeerId;
use std::{
    collections::{BTreeMap, HashMap},
    sync::{
        Mutex, OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
};
use tokio::sync::watch;

/// An in-memory directory.
#[derive(Default)]
pub(crate) struct Fake {
    everywhere: Mutex<Vec<Source>>,
    super_nodes: Mutex<Vec<SuperNode>>,
    sources: Mutex<HashMap<BlobId, Vec<Source>>>,
    /// Returned by `all_sources` only.
    rest: Mutex<Vec<Source>>,
    provided: watch::Sender<BTreeMap<ProviderRecord, ProvideClass>>,
    pub(crate) max_records: OnceLock<usize>,
    /// Number of calls of `sources`.
    pub(crate) lookups: AtomicUsize,
    hangs_empty_lookups: AtomicBool,
    /// New addresses of peers, used once the peer is reported as unreachable.
    moved: Mutex<HashMap<PeerId, Source>>,
    /// Number of lookups that will fail because no provider is reachable.
    unreachable: AtomicUsize,
}

impl Fake {
    /// Makes `source` a provider of every blob.
    pub(crate) fn add_everywhere(&self, source: Source) {
        lock(&self.everywhere).push(source);
    }

    /// Makes `source` a provider of every blob, returned by `all_sources` only.
    pub(crate) fn add_last(&self, source: Source) {
        lock(&self.rest).push(source);
    }

    /// Makes `source` a provider of `blob`.
    pub(crate) fn add(&self, blob: BlobId, source: Source) {
        lock(&self.sources).entry(blob).or_default().push(source);
    }

    /// Lookups without a result never end from now on.
    pub(crate) fn hang_empty_lookups(&self) {
        self.hangs_empty_lookups.store(true, SeqCst);
    }

    /// Moves `source` to new addresses, which are returned once it was reported as unreachable.
    pub(crate) fn set_new_address(&self, source: Source) {
        lock(&self.moved).insert(source.peer, source);
    }

    /// The next `times` lookups fail because no provider is reachable.
    pub(crate) fn fail_lookups(&self, times: usize) {
        self.unreachable.store(times, SeqCst);
    }

    /// Sets the known super-nodes.
    pub(crate) fn set_super_nodes(&self, super_nodes: Vec<SuperNode>) {
        *lock(&self.super_nodes) = super_nodes;
    }

    /// Drops all records and starts again.
    pub(crate) fn restart(&self) {
        self.provided.send_modify(BTreeMap::clear);
    }

    /// The records announced and not withdrawn.
    pub(crate) fn provided(&self) -> watch::Receiver<BTreeMap<ProviderRecord, ProvideClass>> {
        self.provided.subscribe()
    }
}

impl Directory for Fake {
    fn sources(&self, blob: BlobId) -> BoxFuture<'_, Result<Vec<Source>, DirectoryError>> {
        self.lookups.fetch_add(1, SeqCst);
        let mut found = lock(&self.everywhere).clone();
        found.extend(lock(&self.sources).get(&blob).cloned().unwrap_or_default());
        if found.is_empty() && self.hangs_empty_lookups.load(SeqCst) {
            return Box::pin(std::future::pending());
        }
        let decrement = |times: usize| times.checked_sub(1);
        let found = match self.unreachable.try_update(SeqCst, SeqCst, decrement) {
            Ok(_) => Err(DirectoryError {
                reason: "no provider is reachable".to_owned(),
                unreachable: found.iter().map(|source| source.peer).collect(),
            }),
            Err(_) => Ok(found),
        };
        Box::pin(std::future::ready(found))
    }

    fn all_sources(&self, blob: BlobId) -> BoxFuture<'_, Result<Vec<Source>, DirectoryError>> {
        Box::pin(async move {
            let mut found = self.sources(blob).await?;
            found.extend(lock(&self.rest).iter().cloned());
            Ok(found)
        })
    }

    fn report_unreachable(&self, peer: PeerId) {
        if let Some(source) = lock(&self.moved).remove(&peer) {
            let mut everywhere = lock(&self.everywhere);
            everywhere.retain(|source| source.peer != peer);
            everywhere.push(source);
        }
    }

    fn super_nodes(
        &self,
        _: Vec<PeerId>,
        max: usize,
    ) -> BoxFuture<'_, Result<Vec<SuperNode>, DirectoryError>> {
        let known = lock(&self.super_nodes).iter().take(max).cloned().collect();
        Box::pin(std::future::ready(Ok(known)))
    }

    fn provide(
        &self,
        records: Vec<(ProviderRecord, ProvideClass)>,
    ) -> BoxFuture<'_, Result<(), DirectoryError>> {
        self.provided.send_replace(records.into_iter().collect());
        Box::pin(std::future::ready(Ok(())))
    }

    fn max_records(&self, _: ProvideClass) -> usize {
        self.max_records.get().copied().unwrap_or(100)
    }
}
