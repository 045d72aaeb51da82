//! Interface to the node's index of the catalogue, which outlasts a restart.

use super::{CatalogueError, RegisteredContent};
use crate::content::{ContentId, Manifest};
use futures::future::BoxFuture;
use std::{collections::BTreeSet, sync::Arc};
use tokio::sync::{broadcast, watch};

/// What the node has saved about the catalogue. It may lag behind the chain, so no content is deleted because of it.
pub trait CatalogueIndex: Send + Sync {
    /// The takedowns, beginning with those from before the start.
    fn takedowns(&self) -> watch::Receiver<Arc<Takedowns>>;

    /// Registrations as they are added, changed or removed. A removed one comes in its last state.
    fn changes(&self) -> broadcast::Receiver<Arc<[RegisteredContent]>>;

    /// Registrations by number. Unknown ones are left out.
    fn rows(
        &self,
        numbers: Vec<u32>,
    ) -> BoxFuture<'_, Result<Vec<RegisteredContent>, CatalogueError>>;

    /// All registrations of an account.
    fn published_by(
        &self,
        account: [u8; 32],
    ) -> BoxFuture<'_, Result<Vec<RegisteredContent>, CatalogueError>>;

    /// The saved manifest of a barred or spared content.
    fn manifest(&self, id: ContentId) -> BoxFuture<'_, Option<Manifest>>;

    /// Saves the manifest of a barred or spared content, until it is neither.
    fn save_manifest(&self, manifest: Manifest) -> BoxFuture<'_, ()>;

    /// Saves that this node has stored all of a registration.
    fn save_whole(&self, number: u32) -> BoxFuture<'_, ()>;

    /// For each registration, whether it is known to have had a whole copy.
    fn was_whole(&self, numbers: Vec<u32>) -> BoxFuture<'_, Result<Vec<bool>, CatalogueError>>;
}

/// What root has decided, as of a block that cannot be reverted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Takedowns {
    /// Contents that are refused, with their shards.
    pub barred: BTreeSet<ContentId>,
    /// Contents whose shards are served although a barred content has them too.
    pub spared: BTreeSet<ContentId>,
    /// Whether there may be further ones, since the index lags behind the chain.
    pub is_incomplete: bool,
}
