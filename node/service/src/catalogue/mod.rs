//! The chain's catalogue at the [`settled`] block: the registered contents, and the storage nodes that
//! keep them.
//!
//! ```text
//! client ─── settled block ───> Follower ── StorageNodes ──> shard service, audits, RPC
//!    └───────────── contents, when something asks for them ──────────┘
//! ```
//!
//! The storage nodes are in memory: at most [`MAX_NODES`], which take some 300 bytes each. From them
//! each node computes which ones keep a content ([`nsn_relay::placement`]). There may be ten million
//! contents, so these are read from the chain's state on demand. The [`index`] finds them by anything but their
//! number or id.
//!
//! A chain whose runtime has no catalogue yet is one without contents and storage nodes.

mod departure;
mod follower;
mod gateway;
pub(crate) mod index;
mod links;
mod metrics;
mod nodes;
#[cfg(test)]
mod tests;

use std::{io, ops::Range, path::PathBuf, sync::Arc};

use futures::future::BoxFuture;
use libp2p::PeerId;
use nsn_chain_view::{BlockRef, MAX_FINALITY_LAG, finalized, readable_block, unfinalized_at_depth};
use nsn_p2p::{OverlayKey, identity::peer_id_of};
use nsn_primitives::{
    AccountId, Hash,
    catalogue::{Content, MAX_PAGE, State, StorageNode},
};
use nsn_relay::{
    BlobId, CatalogueError, CatalogueIndex, CatalogueView, Channel, ContentId, ContentState,
    DirectoryError, RegisteredContent, Source, placement::plan::NEXT_IN_LINE,
};
use sp_api::ApiError;
use tokio::sync::watch;

use crate::{
    chain::{
        Chain, Client, irreversible, settled, storage,
        time::{Calendar, halt, has_recent_block},
    },
    directory::{Directory, Provider, lookup_error},
};

use departure::Departure;
pub(crate) use follower::Follower;
pub(crate) use links::{is_own_link, uploaded_version};
pub(crate) use metrics::Metrics;
pub(crate) use nodes::placement;
pub(crate) use nodes::{MAX_NODES, StorageNodes};

/// Why the catalogue could not be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    /// The runtime call failed, because the state is missing.
    #[error("cannot read the chain's catalogue: {0}")]
    Runtime(#[from] ApiError),
    /// The call panicked, or the node stops.
    #[error("reading the chain's catalogue was interrupted: {0}")]
    Interrupted(#[from] tokio::task::JoinError),
    /// What was not found may be registered in a later block.
    #[error(
        "this node does not know what is registered on the chain, since it has no block of the last ten minutes: wait until it has fetched the newest blocks; `nsn-node doctor` says why it does not"
    )]
    Outdated,
}

/// A storage node that has a content, or may have it.
#[derive(Clone, Debug)]
pub(crate) struct ContentNode {
    /// The storage node.
    pub(crate) node: StorageNode<AccountId>,
    /// Whether it has to keep the content; otherwise it is a substitute.
    pub(crate) is_responsible: bool,
    /// Its addresses.
    pub(crate) provider: Provider,
}

/// The storage nodes and the number of contents at a block that need not be finalised.
pub(crate) struct Snapshot {
    pub(crate) hash: Hash,
    /// By index, with those that have stopped.
    pub(crate) list: Arc<[StorageNode<AccountId>]>,
    pub(crate) next_number: u32,
}

/// Reads the catalogue. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Catalogue {
    pub(crate) index: index::Index,
    client: Arc<Client>,
    departure: Arc<Departure>,
    nodes: watch::Receiver<StorageNodes>,
    views: watch::Receiver<Arc<CatalogueView>>,
    directory: Directory,
    /// Selects the block at which registrations, links and channels are read.
    block: fn(&Client) -> BlockRef,
}

/// Creates a reader of the catalogue, and the follower that keeps its list of storage nodes current.
/// `own_key` is this node's overlay key, and `directory` knows the addresses of storage nodes.
pub(crate) fn build(
    client: Arc<Client>,
    index_file: PathBuf,
    own_key: OverlayKey,
    directory: Directory,
    metrics: Metrics,
    problems: nsn_base::Problems,
) -> (Catalogue, Follower) {
    let (nodes, views) =
        (watch::Sender::new(StorageNodes::default()), watch::Sender::new(Arc::default()));
    let mark_file = index_file.with_file_name("leaving.json");
    let departure = Arc::new(Departure::open(client.clone(), own_key, mark_file));
    let catalogue = Catalogue {
        index: index::Index::new(index_file, client.clone()),
        client: client.clone(),
        departure: Arc::clone(&departure),
        nodes: nodes.subscribe(),
        views: views.subscribe(),
        directory,
        block: settled,
    };
    (catalogue, Follower { client, own_key, departure, nodes, views, metrics, problems })
}

impl Catalogue {
    /// Whether this node has seen its own unbinding, and so takes no new films.
    pub(crate) async fn is_leaving(&self) -> bool {
        let departure = Arc::clone(&self.departure);
        tokio::task::spawn_blocking(move || departure.refresh()).await.unwrap_or(false)
    }

    /// Lets a leaving node take new films again, or takes that back. Returns whether it was leaving.
    pub(crate) async fn set_staying(&self, stays: bool) -> io::Result<bool> {
        let departure = Arc::clone(&self.departure);
        tokio::task::spawn_blocking(move || departure.set_cleared(stays)).await?
    }

    /// A reader of the finalised block if `is_required`, however far that lags behind the best one.
    pub(crate) fn with_finality(&self, is_required: bool) -> Self {
        let mut reader = self.clone();
        if is_required {
            reader.block = |client| finalized(client.headers());
        }
        reader
    }

    /// The storage nodes at the settled block.
    pub(crate) fn nodes(&self) -> StorageNodes {
        self.nodes.borrow().clone()
    }

    /// The registration of a content; `None` if there never was one, or if it was removed from the
    /// state some weeks after its end.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub(crate) async fn registration(
        &self,
        id: ContentId,
    ) -> Result<Option<Content<AccountId>>, ReadError> {
        let id = BlobId::from(id).0;
        let found = self.read(move |api, at| api.content(at, id)).await?.flatten();
        if found.is_none() {
            self.check_recent()?;
        }
        Ok(found)
    }

    /// The catalogue at a block of the best chain; `None` if there is no such block, or it has no catalogue.
    /// Blocks the thread.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub(crate) fn at(&self, block: u32) -> Result<Option<Snapshot>, ApiError> {
        let (Ok(Some(hash)), known) = (self.client.headers().hash(block), self.nodes()) else {
            return Ok(None);
        };
        let hash = readable_block(self.client.headers(), BlockRef { number: block, hash }).hash;
        read_at(&self.client, hash, |api, at| {
            let summary = api.summary(at)?;
            let is_known = summary.nodes_revision == known.summary.nodes_revision;
            let list = if is_known { known.list } else { follower::read_list(api, at)?.into() };
            Ok(Snapshot { hash, list, next_number: summary.next_number })
        })
    }

    /// Registrations by number at the block `at`, at most [`MAX_PAGE`]. Unknown numbers are left out. Blocks
    /// the thread.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub(crate) fn registrations(
        &self,
        at: Hash,
        numbers: Vec<u32>,
    ) -> Result<Vec<Content<AccountId>>, ApiError> {
        let mut found = self.index.active_at(at, &numbers).unwrap_or_default();
        let others: Vec<u32> =
            numbers.iter().copied().filter(|number| !found.contains_key(number)).collect();
        if !others.is_empty() {
            let read = read_at(&self.client, at, move |api, at| api.contents(at, others))?;
            found.extend(read.into_iter().flatten().map(|content| (content.number, content)));
        }
        Ok(numbers.iter().filter_map(|number| found.remove(number)).collect())
    }

    /// Like [`Self::registrations`] at the settled block, on a thread that may block.
    pub(crate) async fn numbered(
        &self,
        numbers: Vec<u32>,
    ) -> Result<Vec<Content<AccountId>>, ReadError> {
        Ok(self.read(move |api, at| api.contents(at, numbers)).await?.unwrap_or_default())
    }

    /// The latest registrations of those of these contents that have one.
    pub(crate) async fn latest(
        &self,
        ids: Vec<ContentId>,
    ) -> Result<Vec<Content<AccountId>>, ReadError> {
        let read = move |api: &dyn Chain, at| {
            ids.iter()
                .filter_map(|id| api.content(at, id.0.0).transpose())
                .collect::<Result<Vec<_>, _>>()
        };
        Ok(self.read(read).await?.unwrap_or_default())
    }

    /// Registrations, each with the time from its block to its end in milliseconds since 1970. The times of
    /// blocks that this node does not have are estimated from the settled one.
    pub(crate) async fn with_times(
        &self,
        contents: Vec<Content<AccountId>>,
    ) -> Result<Vec<(Content<AccountId>, Range<u64>)>, ReadError> {
        if contents.is_empty() {
            return Ok(Vec::new());
        }
        let client = self.client.clone();
        let read = move || {
            let calendar = Calendar::new(&client);
            let times: Vec<_> = contents
                .iter()
                .map(|it| calendar.time(it.registered)..calendar.time(it.ends))
                .collect();
            contents.into_iter().zip(times).collect()
        };
        Ok(tokio::task::spawn_blocking(read).await?)
    }

    /// At most `limit` registrations with a number below `before`, newest first.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub(crate) async fn newest(
        &self,
        before: Option<u32>,
        limit: u32,
    ) -> Result<Vec<Content<AccountId>>, ReadError> {
        let limit = limit.min(MAX_PAGE);
        let newest = self.read(move |api, at| api.newest(at, before, limit)).await?;
        let newest = newest.unwrap_or_default();
        if newest.is_empty() && before.is_none() {
            self.check_recent()?;
        }
        Ok(newest)
    }

    /// Fails if the state is too old to say that something is not registered.
    fn check_recent(&self) -> Result<(), ReadError> {
        has_recent_block(&self.client).then_some(()).ok_or(ReadError::Outdated)
    }

    /// The storage nodes of a content in the order of responsibility, with their addresses:
    /// those that have to keep it, and [`NEXT_IN_LINE`] others.
    ///
    /// # Errors
    /// If the overlay is down, or the node has not reached the chain's newest blocks yet.
    pub(crate) async fn nodes_of(
        &self,
        content: &Content<AccountId>,
    ) -> Result<Vec<ContentNode>, DirectoryError> {
        let nodes = self.nodes();
        if nodes.block == BlockRef::NONE {
            return Err(lookup_error(
                "the storage nodes are not known yet: wait until this node has synchronised the chain",
            ));
        }
        let copies = usize::from(content.copies);
        let placed = nodes.view.placement.nodes_of(content.number, copies + NEXT_IN_LINE);
        self.describe_nodes(&nodes, placed, copies).await
    }

    /// The retired storage nodes that had a part of a registration when the census last asked them.
    ///
    /// # Errors
    /// If the overlay is down.
    pub(crate) async fn leaving_holders(
        &self,
        number: u32,
    ) -> Result<Vec<ContentNode>, DirectoryError> {
        let nodes = self.nodes();
        let row = self.index.read(move |view| view.row(number)).await.ok().flatten();
        let answers = row.into_iter().flat_map(|row| row.copies.answers).filter(|it| !it.is_stale);
        let holders =
            answers.map(|it| it.node).filter(|it| nodes.retired().any(|node| node.index == *it));
        self.describe_nodes(&nodes, holders.collect(), 0).await
    }

    /// Storage nodes with their addresses. The first `copies` of them are responsible.
    async fn describe_nodes(
        &self,
        nodes: &StorageNodes,
        indices: Vec<u32>,
        copies: usize,
    ) -> Result<Vec<ContentNode>, DirectoryError> {
        let placed = indices.into_iter().enumerate().filter_map(|(rank, index)| {
            let node = nodes.get(index)?.clone();
            Some((peer_id_of(&node.key)?, node, rank < copies))
        });
        let placed: Vec<_> = placed.collect();
        let peers = placed.iter().map(|(peer, ..)| *peer).collect();
        let providers = self.directory.with_addresses(peers).await?;
        let nodes =
            placed.into_iter().zip(providers).map(|((_, node, is_responsible), provider)| {
                ContentNode { node, is_responsible, provider }
            });
        Ok(nodes.collect())
    }

    /// Calls the runtime API at this reader's block, on a thread that may block. `None` if the
    /// runtime has no catalogue.
    async fn read<T: Send + 'static>(
        &self,
        call: impl FnOnce(&dyn Chain, Hash) -> Result<T, ApiError> + Send + 'static,
    ) -> Result<Option<T>, ReadError> {
        let client = self.client.clone();
        let block = self.block;
        let read = move || read_at(&client, block(&client).hash, call);
        Ok(tokio::task::spawn_blocking(read).await??)
    }
}

/// Calls the runtime API in the state of block `at`; `None` if its runtime has no catalogue.
fn read_at<T>(
    client: &Client,
    at: Hash,
    call: impl FnOnce(&dyn Chain, Hash) -> Result<T, ApiError>,
) -> Result<Option<T>, ApiError> {
    client.chain.has_catalogue(at)?.then(|| call(&*client.chain, at)).transpose()
}

/// What the shard service needs to know of a registration.
fn registered(content: Content<AccountId>) -> RegisteredContent {
    RegisteredContent {
        number: content.number,
        id: ContentId(BlobId(content.id)),
        bytes: content.bytes,
        copies: content.copies,
        state: match content.state {
            State::Active => ContentState::Active,
            State::Ended => ContentState::Ended,
            State::Retired => ContentState::Retired,
            State::TakenDown => ContentState::TakenDown,
        },
        title: text(&content.title),
        media_type: text(&content.media_type),
        publisher: content.publisher.into(),
    }
}

/// A text of the chain, which has checked its encoding and refuses control characters.
pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

impl nsn_relay::Catalogue for Catalogue {
    fn chain(&self) -> [u8; 32] {
        self.client.headers().info().genesis_hash.0
    }

    fn is_final(&self) -> bool {
        unfinalized_at_depth(self.client.headers(), MAX_FINALITY_LAG).is_none()
            && halt(&self.client, nsn_base::clock::unix_ms()).is_none()
    }

    fn watch(&self) -> watch::Receiver<Arc<CatalogueView>> {
        self.views.clone()
    }

    fn content(
        &self,
        id: ContentId,
    ) -> BoxFuture<'_, Result<Option<RegisteredContent>, CatalogueError>> {
        Box::pin(async move { Ok(self.registration(id).await.map_err(failed)?.map(registered)) })
    }

    fn contents(
        &self,
        numbers: Vec<u32>,
    ) -> BoxFuture<'_, Result<Vec<RegisteredContent>, CatalogueError>> {
        Box::pin(async move {
            // A storage node deletes what is missing in the answer.
            let contents = self.read(move |api, at| api.contents(at, numbers)).await;
            let contents = contents.map_err(failed)?.ok_or_else(|| {
                CatalogueError("the chain's runtime has no catalogue of contents".to_owned())
            })?;
            Ok(contents.into_iter().map(registered).collect())
        })
    }

    fn is_taken_down(&self, id: ContentId) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let found = Self { block: irreversible, ..self.clone() }.registration(id).await;
            matches!(found, Ok(Some(Content { state: State::TakenDown, .. })))
        })
    }

    fn is_leaving(&self) -> BoxFuture<'_, bool> {
        Box::pin(Self::is_leaving(self))
    }

    fn leaves(&self, key: [u8; 32]) -> BoxFuture<'_, Option<u32>> {
        let client = self.client.clone();
        let read = move || storage::membership(&client, client.headers().info().best_hash, &key);
        Box::pin(async {
            match tokio::task::spawn_blocking(read).await {
                Ok(storage::Membership::Unbinding { leaves }) => Some(leaves),
                _ => None,
            }
        })
    }

    fn index(&self) -> &dyn CatalogueIndex {
        &self.index
    }

    fn channel(&self, key: [u8; 32]) -> BoxFuture<'_, Result<Option<Channel>, CatalogueError>> {
        let client = self.client.clone();
        let read = move |api: &dyn Chain, at| {
            let mut channel = api.channel(at, key.into())?;
            // A bar waits for finality. If the finalised state is pruned, it may be an old one, and holds.
            if let Some(channel) = channel.as_mut().filter(|channel| channel.barred)
                && let Ok(finalized) = api.channel(finalized(client.headers()).hash, key.into())
            {
                channel.barred = finalized.is_some_and(|channel| channel.barred);
            }
            Ok(channel)
        };
        Box::pin(async move {
            Ok(self.read(read).await.map_err(failed)?.flatten().map(|channel| Channel {
                account: key,
                address: AccountId::from(key).to_string(),
                name: text(&channel.profile.name),
                picture: channel.profile.picture.map(|id| ContentId(BlobId(id))),
                live_key: channel.profile.live_key,
                is_barred: channel.barred,
            }))
        })
    }

    fn sources(&self, peers: Vec<PeerId>) -> BoxFuture<'_, Vec<Source>> {
        Box::pin(self.directory.sources_among(peers))
    }

    fn parse_account(&self, address: &str) -> Option<[u8; 32]> {
        nsn_primitives::parse_account(address).ok().map(Into::into)
    }
}

fn failed(error: ReadError) -> CatalogueError {
    CatalogueError(error.to_string())
}
