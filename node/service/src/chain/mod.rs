//! The host's chain as the services see it. Its client and pool are behind traits, so that nothing else
//! in this crate is generic.

mod adapter;
#[cfg(test)]
pub(crate) mod mock;
pub(crate) mod storage;
#[cfg(test)]
pub(crate) mod test_view;
pub(crate) mod time;

use std::{
    sync::{Arc, Mutex, atomic::AtomicBool},
    time::Duration,
};

use futures::{future::BoxFuture, stream::BoxStream};
use nsn_base::sync::lock;
use nsn_chain_view::{BlockRef, finalized, readable_block, unfinalized_at_depth};
use nsn_metadata::{Event, Metadata};
use nsn_primitives::{
    AccountId, Block, Hash,
    catalogue::{Channel, Content, ContentId, Link, LinkChanges, StorageNode, Summary},
};
use pallet_audits_runtime_api::{Duty, Report};
use sc_transaction_pool_api::error::Error as PoolError;
use sp_api::ApiError;
use sp_blockchain::HeaderBackend;
use sp_core::sr25519;
use sp_runtime::OpaqueExtrinsic;

pub(crate) use adapter::Adapter;
pub use adapter::{HostApi, HostClient};

/// Depth from which the SDK's database cannot revert a block, finalised or not.
pub(crate) const CANONICALIZATION_DELAY: u32 = 4_096;

/// The blocks of a chain, their states and their runtime APIs. Reads block the thread.
pub(crate) trait Chain: Send + Sync {
    fn headers(&self) -> &dyn HeaderBackend<Block>;

    /// Yields one item for each import and each finality notification.
    fn wakeups(&self) -> BoxStream<'static, ()>;

    /// Whether the state of a known block has been deleted.
    fn is_pruned(&self, at: Hash) -> bool;

    /// A value of the state; `None` if there is none or the state is missing.
    fn storage(&self, at: Hash, key: &[u8]) -> Option<Vec<u8>>;

    /// The first `limit` keys of the state that begin with `prefix`.
    fn storage_keys(&self, at: Hash, prefix: &[u8], limit: usize) -> Option<Vec<Vec<u8>>>;

    fn spec_version(&self, at: Hash) -> Result<u32, ApiError>;

    fn metadata(&self, at: Hash) -> Result<Vec<u8>, ApiError>;

    /// Whether the runtime has the catalogue. Fails if it has a version that this program does not know.
    fn has_catalogue(&self, at: Hash) -> Result<bool, ApiError>;

    fn summary(&self, at: Hash) -> Result<Summary, ApiError>;

    fn content(&self, at: Hash, id: ContentId) -> Result<Option<Content<AccountId>>, ApiError>;

    fn contents(&self, at: Hash, numbers: Vec<u32>) -> Result<Vec<Content<AccountId>>, ApiError>;

    fn newest(
        &self,
        at: Hash,
        before: Option<u32>,
        limit: u32,
    ) -> Result<Vec<Content<AccountId>>, ApiError>;

    fn storage_nodes(
        &self,
        at: Hash,
        after: Option<u32>,
        limit: u32,
    ) -> Result<Vec<StorageNode<AccountId>>, ApiError>;

    /// The channel of an account; `None` also if the runtime has no channels.
    fn channel(&self, at: Hash, account: AccountId) -> Result<Option<Channel>, ApiError>;

    /// This and the next two return nothing if the runtime has no links.
    fn link(&self, at: Hash, account: AccountId, name: Vec<u8>) -> Result<Option<Link>, ApiError>;

    fn links_of(&self, at: Hash, numbers: Vec<u32>) -> Result<Vec<Option<Link>>, ApiError>;

    fn link_changes(&self, at: Hash) -> Result<LinkChanges, ApiError>;

    fn duty(&self, at: Hash, reporter: sr25519::Public) -> Result<Option<Duty>, ApiError>;

    fn report_extrinsic(
        &self,
        at: Hash,
        report: Report,
        signature: sr25519::Signature,
    ) -> Result<OpaqueExtrinsic, ApiError>;
}

/// The transaction pool.
pub(crate) trait Pool: Send + Sync {
    /// Submits a local transaction, which is validated against the state of block `at`.
    fn submit(
        &self,
        at: Hash,
        transaction: OpaqueExtrinsic,
    ) -> BoxFuture<'_, Result<(), SubmitError>>;
}

/// Why a transaction was not added to the pool.
pub(crate) enum SubmitError {
    Rejected(PoolError),
    Failed(String),
}

/// Reads a [`Chain`].
pub(crate) struct Client {
    pub(crate) chain: Arc<dyn Chain>,
    /// The usual time between two blocks.
    pub(crate) block_time: Duration,
    /// Whether no peer has had newer blocks for a while. The catalogue's follower sets it.
    pub(crate) is_in_sync: AtomicBool,
    /// The last metadata that was read, with the `spec_version` of its runtime.
    metadata: Mutex<Option<(u32, Arc<Metadata>)>>,
}

impl Client {
    pub(crate) fn new(chain: Arc<dyn Chain>, block_time: Duration) -> Self {
        Self { chain, block_time, is_in_sync: AtomicBool::new(false), metadata: Mutex::default() }
    }

    pub(crate) fn headers(&self) -> &dyn HeaderBackend<Block> {
        self.chain.headers()
    }

    /// What `select` takes from the events of a block of the best chain. `None` if its state is missing,
    /// or an event cannot be read.
    pub(crate) fn events<T>(
        &self,
        number: u32,
        select: impl Fn(&Event<'_>) -> Result<Option<T>, nsn_metadata::Error>,
    ) -> Option<Vec<T>> {
        let hash = self.headers().hash(number).ok()??;
        let encoded = self.chain.storage(hash, &storage::events_key())?;

        // A block that replaces the runtime has the events of the old one.
        let metadata =
            self.metadata(readable_block(self.headers(), BlockRef { number, hash }).hash)?;
        let events = metadata.events(&encoded).ok()?;
        events.iter().filter_map(|event| select(event).transpose()).collect::<Result<_, _>>().ok()
    }

    fn metadata(&self, at: Hash) -> Option<Arc<Metadata>> {
        let version = self.chain.spec_version(at).ok()?;
        let mut cached = lock(&self.metadata);
        if let Some((known, metadata)) = &*cached
            && *known == version
        {
            return Some(Arc::clone(metadata));
        }

        let metadata = Arc::new(Metadata::decode(&self.chain.metadata(at).ok()?).ok()?);
        for pallet in metadata.renamed_pallets() {
            tracing::error!(
                target: "nsn::services",
                "cannot read the events and the storage of a pallet: name it {pallet} in the runtime"
            );
        }
        *cached = Some((version, Arc::clone(&metadata)));
        Some(metadata)
    }
}

/// The block that services read; see [`nsn_chain_view::settled`].
pub(crate) fn settled(client: &Client) -> BlockRef {
    nsn_chain_view::settled(client.headers())
}

/// The finalised block. If its state is pruned, the newest block that this node cannot revert stands in.
pub(crate) fn irreversible(client: &Client) -> BlockRef {
    let finalized = finalized(client.headers());
    let canonical = unfinalized_at_depth(client.headers(), CANONICALIZATION_DELAY);
    canonical.filter(|_| client.chain.is_pruned(finalized.hash)).unwrap_or(finalized)
}
