//! Interface to the chain's catalogue: the contents that should be kept, and the storage nodes.

mod index;

pub use index::{CatalogueIndex, Takedowns};

use crate::{Source, content::ContentId};
use futures::future::BoxFuture;
use libp2p::PeerId;
use nsn_placement::Placement;
use std::{collections::BTreeMap, sync::Arc};
use tokio::sync::watch;

/// Maximum number of contents in one call of [`Catalogue::contents`].
pub const MAX_NUMBERS: usize = 1000;

/// What the chain says about contents and storage nodes. The node implements it.
pub trait Catalogue: Send + Sync + 'static {
    /// Hash of the chain's first block, which tells it from all others.
    fn chain(&self) -> [u8; 32];

    /// Whether the answers come from a block that was finalised lately. Otherwise they are outdated, or come
    /// from a block that a reorg may revert, so nothing may be deleted because of them.
    fn is_final(&self) -> bool {
        true
    }

    /// The storage nodes and the number of contents. It begins with [`CatalogueView::default`], and
    /// does not change while the node synchronises the chain, so that nobody acts by an old list.
    fn watch(&self) -> watch::Receiver<Arc<CatalogueView>>;

    /// The latest registration of a content; `None` if the chain does not list it. Like
    /// [`Self::contents`], an error if the catalogue cannot be read.
    fn content(
        &self,
        id: ContentId,
    ) -> BoxFuture<'_, Result<Option<RegisteredContent>, CatalogueError>>;

    /// Registered contents by number, at most [`MAX_NUMBERS`]. Unknown ones are left out: those
    /// below [`CatalogueView::next_number`] ended long ago, and storage nodes delete them. So if
    /// the chain's catalogue cannot be read, this is an error, and never an empty list.
    fn contents(
        &self,
        numbers: Vec<u32>,
    ) -> BoxFuture<'_, Result<Vec<RegisteredContent>, CatalogueError>>;

    /// Whether a block that cannot be reverted has a takedown of this content; false if that cannot be read.
    fn is_taken_down(&self, id: ContentId) -> BoxFuture<'_, bool>;

    /// Whether this node has seen its own unbinding, by the best block or earlier, and so takes no new films.
    fn is_leaving(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { false })
    }

    /// The block from which the deposit of a node can be withdrawn, if the best block shows it as being unbound.
    fn leaves(&self, _key: [u8; 32]) -> BoxFuture<'_, Option<u32>> {
        Box::pin(async { None })
    }

    /// The node's index of the catalogue.
    fn index(&self) -> &dyn CatalogueIndex;

    /// The channel of an account; `None` if it has none, as on a chain without channels.
    fn channel(
        &self,
        _account: [u8; 32],
    ) -> BoxFuture<'_, Result<Option<Channel>, CatalogueError>> {
        Box::pin(async { Ok(None) })
    }

    /// Current addresses of peers, from their service records. Those without a record are left out.
    fn sources(&self, peers: Vec<PeerId>) -> BoxFuture<'_, Vec<Source>>;

    /// Public key of the account that an address names, in the chain's format; `None` if it is not
    /// valid.
    fn parse_account(&self, address: &str) -> Option<[u8; 32]>;
}

/// The storage nodes at one block.
#[derive(Clone, Debug, Default)]
pub struct CatalogueView {
    /// The storage nodes to which contents are assigned. A paused node counts itself among them, so
    /// that it has its contents when auditors ask for them.
    pub placement: Arc<Placement>,
    /// The same and those that stopped lately, which may still have contents.
    pub listed: Arc<Placement>,
    /// PeerIds of the listed storage nodes, by index.
    pub peers: Arc<BTreeMap<u32, PeerId>>,
    /// Changes with the list of storage nodes.
    pub revision: u32,
    /// Number that the next content will get.
    pub next_number: u32,
    /// This node, if contents are assigned to it or it is paused.
    pub local: Option<LocalNode>,
}

/// This node as a storage node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalNode {
    /// Its index.
    pub index: u32,
    /// Room that it offers, in units of 64 GiB.
    pub units: u32,
}

/// A content that is registered on the chain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegisteredContent {
    /// Its number, in the order of registration.
    pub number: u32,
    /// Its id.
    pub id: ContentId,
    /// Length in bytes.
    pub bytes: u64,
    /// Number of copies to keep.
    pub copies: u8,
    /// Whether it must be kept.
    pub state: ContentState,
    /// Title, as the publisher wrote it; may be empty.
    pub title: String,
    /// Media type, as the publisher wrote it.
    pub media_type: String,
    /// Public key of the account that registered it.
    pub publisher: [u8; 32],
}

/// The channel of an account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Channel {
    /// Public key of the account.
    pub account: [u8; 32],
    /// Its address.
    pub address: String,
    /// Name, as the account wrote it.
    pub name: String,
    /// A published picture.
    pub picture: Option<ContentId>,
    /// Public Ed25519 key that signs its live streams.
    pub live_key: Option<[u8; 32]>,
    /// Whether no node may carry it.
    pub is_barred: bool,
}

/// State of a registered content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ContentState {
    /// It is paid for.
    Active,
    /// Its paid time is over, but it can still be renewed.
    Ended,
    /// Its publisher has taken it back.
    Retired,
    /// It is barred.
    TakenDown,
}

impl RegisteredContent {
    /// Whether it must be kept and served.
    pub fn is_active(&self) -> bool {
        self.state == ContentState::Active
    }
}

/// Why the catalogue cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot read the chain's catalogue: {0}")]
pub struct CatalogueError(pub String);
