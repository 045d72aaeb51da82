//! Access of the view to a chain, implemented by a full client.

use std::{collections::HashSet, sync::Arc};

use futures::{StreamExt, stream, stream::BoxStream};
use nsn_types::{AccountId, Block};
use pallet_reputation_runtime_api::{MAX_PAGE, OverlayKey, PeerChange, PeerEarned, ReputationApi};
use sc_client_api::{BlockchainEvents, HeaderBackend};
use sp_api::{ApiError, ProvideRuntimeApi};
use sp_blockchain::{HeaderMetadata, lowest_common_ancestor};

use super::{BlockRef, readable_block};

/// Maximum distance in blocks for which descent is checked, since that walks the headers one by
/// one. Beyond it, all peers are read again, which is correct on any fork.
const MAX_WALK: u32 = 1_000;

/// Why the state of a block could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The runtime call failed, because the state or the API is missing.
    #[error("reputation runtime API call failed: {0}")]
    Runtime(#[from] ApiError),
    /// The ancestors could not be read.
    #[error("cannot read the block's ancestors: {0}")]
    Ancestry(#[from] sp_blockchain::Error),
}

/// Best and finalised block at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heads {
    /// The best block.
    pub best: BlockRef,
    /// The finalised block.
    pub finalized: BlockRef,
}

/// Access to a chain, for [`super::ChainView`]. Implemented by a full client, and by a simulated
/// block tree in tests.
pub trait Chain: Send + Sync + 'static {
    /// The current heads.
    fn heads(&self) -> Heads;

    /// Whether `block` is `ancestor` or descends from it. May return `false` if the distance is too
    /// large to check.
    ///
    /// # Errors
    /// If a header in between is missing.
    fn descends(&self, block: BlockRef, ancestor: BlockRef) -> Result<bool, ReadError>;

    /// The revision of the reputation in the state of `at`.
    ///
    /// # Errors
    /// If the state or the runtime API is missing.
    fn revision(&self, at: BlockRef) -> Result<u64, ReadError>;

    /// The day of `at`, by which scores decay.
    ///
    /// # Errors
    /// As for [`Chain::revision`].
    fn day(&self, at: BlockRef) -> Result<u16, ReadError>;

    /// Changes up to `at` since an ancestor with `revision`, each key once. `None` if the chain's
    /// log does not reach back that far.
    ///
    /// # Errors
    /// As for [`Chain::revision`].
    fn changes_since(
        &self,
        at: BlockRef,
        revision: u64,
    ) -> Result<Option<Vec<PeerChange>>, ReadError>;

    /// All bound keys in the state of `at`, each once. Stops after the page that exceeds `limit`.
    /// The 1,000,000 keys of a full view take 44 MB, at 44 bytes each.
    ///
    /// # Errors
    /// As for [`Chain::revision`].
    fn peers(&self, at: BlockRef, limit: usize) -> Result<Vec<PeerEarned>, ReadError>;

    /// Overlay keys that are bound to the validators in the state of `at`.
    ///
    /// # Errors
    /// As for [`Chain::revision`].
    fn validators(&self, at: BlockRef) -> Result<HashSet<OverlayKey>, ReadError>;

    /// Yields one item per import and per finality notification.
    fn wakeups(&self) -> BoxStream<'static, ()>;
}

impl Chain for Box<dyn Chain> {
    fn heads(&self) -> Heads {
        (**self).heads()
    }

    fn descends(&self, block: BlockRef, ancestor: BlockRef) -> Result<bool, ReadError> {
        (**self).descends(block, ancestor)
    }

    fn revision(&self, at: BlockRef) -> Result<u64, ReadError> {
        (**self).revision(at)
    }

    fn day(&self, at: BlockRef) -> Result<u16, ReadError> {
        (**self).day(at)
    }

    fn changes_since(
        &self,
        at: BlockRef,
        revision: u64,
    ) -> Result<Option<Vec<PeerChange>>, ReadError> {
        (**self).changes_since(at, revision)
    }

    fn peers(&self, at: BlockRef, limit: usize) -> Result<Vec<PeerEarned>, ReadError> {
        (**self).peers(at, limit)
    }

    fn validators(&self, at: BlockRef) -> Result<HashSet<OverlayKey>, ReadError> {
        (**self).validators(at)
    }

    fn wakeups(&self) -> BoxStream<'static, ()> {
        (**self).wakeups()
    }
}

/// A full client as a [`Chain`].
pub struct ClientChain<C>(Arc<C>);

impl<C> ClientChain<C> {
    /// Wraps `client`.
    pub fn new(client: Arc<C>) -> Self {
        Self(client)
    }
}

impl<C> Chain for ClientChain<C>
where
    C: ProvideRuntimeApi<Block>
        + HeaderBackend<Block>
        + HeaderMetadata<Block, Error = sp_blockchain::Error>
        + BlockchainEvents<Block>
        + Send
        + Sync
        + 'static,
    C::Api: ReputationApi<Block, AccountId>,
{
    fn heads(&self) -> Heads {
        let info = self.0.info();
        let best = BlockRef { number: info.best_number, hash: info.best_hash };
        let finalized = BlockRef { number: info.finalized_number, hash: info.finalized_hash };
        Heads {
            best: readable_block(&*self.0, best),
            finalized: readable_block(&*self.0, finalized),
        }
    }

    fn descends(&self, block: BlockRef, ancestor: BlockRef) -> Result<bool, ReadError> {
        if block.hash == ancestor.hash {
            return Ok(true);
        }
        match block.number.checked_sub(ancestor.number) {
            None | Some(0) => Ok(false),
            Some(distance) if distance > MAX_WALK => Ok(false),
            // A warp sync has skipped the headers in between.
            Some(_) if self.0.info().block_gap.is_some_and(|gap| ancestor.number <= gap.end) => {
                Ok(false)
            }
            Some(_) => {
                let common = lowest_common_ancestor(&*self.0, block.hash, ancestor.hash)?;
                Ok(common.hash == ancestor.hash)
            }
        }
    }

    fn revision(&self, at: BlockRef) -> Result<u64, ReadError> {
        Ok(self.0.runtime_api().revision(at.hash)?)
    }

    fn day(&self, at: BlockRef) -> Result<u16, ReadError> {
        Ok(self.0.runtime_api().day(at.hash)?)
    }

    fn changes_since(
        &self,
        at: BlockRef,
        revision: u64,
    ) -> Result<Option<Vec<PeerChange>>, ReadError> {
        Ok(self.0.runtime_api().changes_since(at.hash, revision)?)
    }

    fn peers(&self, at: BlockRef, limit: usize) -> Result<Vec<PeerEarned>, ReadError> {
        let mut peers: Vec<PeerEarned> = Vec::new();
        // Reads one more than the limit, to detect that there are more.
        while peers.len() <= limit {
            let after = peers.last().map(|peer| peer.key);
            let page = self.0.runtime_api().peers(at.hash, after, MAX_PAGE)?;
            if page.is_empty() {
                break;
            }
            peers.extend(page);
        }
        Ok(peers)
    }

    fn validators(&self, at: BlockRef) -> Result<HashSet<OverlayKey>, ReadError> {
        Ok(self.0.runtime_api().validator_keys(at.hash)?.into_iter().collect())
    }

    fn wakeups(&self) -> BoxStream<'static, ()> {
        // A notification pins its block until it is dropped, so it is mapped to () at once.
        let imported = self.0.import_notification_stream().map(drop);
        let finalized = self.0.finality_notification_stream().map(drop);
        stream::select(imported, finalized).boxed()
    }
}
