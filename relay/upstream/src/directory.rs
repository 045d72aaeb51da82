//! Interface of the shard service to the directory: finds the providers of a blob, and announces
//! what this node holds.

use crate::{
    Source,
    content::{BlobId, ContentId, ProviderRecord},
};
use futures::future::BoxFuture;
use libp2p::PeerId;
use nsn_base::region::Region;

/// A super-node whose service record states a region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SuperNode {
    /// Its peer and addresses.
    pub source: Source,
    /// Region from its signed service record.
    pub region: Region,
}

/// Expected lifetime of a provided blob. Each class has a limit of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ProvideClass {
    /// Kept permanently by the origin.
    Kept,
    /// Held by the cache until evicted.
    Cached,
}

/// A failed request to the directory.
#[derive(Debug, thiserror::Error)]
#[error("directory lookup failed: {reason}")]
pub struct DirectoryError {
    /// Description of the failure.
    pub reason: String,
    /// Some of the providers that are currently unreachable.
    pub unreachable: Vec<PeerId>,
}

/// The directory of provider records.
///
/// Calls return without waiting for the network: the directory itself paces announcements and
/// repeats them before they expire.
pub trait Directory: Send + Sync + 'static {
    /// Providers of `blob`, as a shard or as a content, with current addresses, in no particular
    /// order. If there are none, the list is empty; that is not an error.
    fn sources(&self, blob: BlobId) -> BoxFuture<'_, Result<Vec<Source>, DirectoryError>>;

    /// Like [`Self::sources`] for a blob that is known to be a manifest, which takes one lookup.
    fn holders(&self, content: ContentId) -> BoxFuture<'_, Result<Vec<Source>, DirectoryError>> {
        self.sources(content.into())
    }

    /// Like [`Self::holders`], but waits for all of them, and includes those that cannot be reached.
    fn all_holders(&self, id: ContentId) -> BoxFuture<'_, Result<Vec<PeerId>, DirectoryError>> {
        Box::pin(async move { Ok(self.holders(id).await?.iter().map(|it| it.peer).collect()) })
    }

    /// Like [`Self::sources`], but returns every provider, also [unresolved](Source::unresolved) ones. For use
    /// when those from `sources` no longer hold the blob.
    fn all_sources(&self, blob: BlobId) -> BoxFuture<'_, Result<Vec<Source>, DirectoryError>> {
        self.sources(blob)
    }

    /// Reports that a source that delivered recently no longer answers. Its cached addresses may be
    /// outdated, and must be looked up before they are returned again.
    fn report_unreachable(&self, _peer: PeerId) {}

    /// At most `max` super-nodes whose service record states a region: those of `preferred` whose
    /// record is available, then others bound to an account in good standing, since this node
    /// derives its own region from them.
    fn super_nodes(
        &self,
        preferred: Vec<PeerId>,
        max: usize,
    ) -> BoxFuture<'_, Result<Vec<SuperNode>, DirectoryError>>;

    /// Announces that this node holds these records, and no others.
    fn provide(
        &self,
        _records: Vec<(ProviderRecord, ProvideClass)>,
    ) -> BoxFuture<'_, Result<(), DirectoryError>> {
        Box::pin(async { Ok(()) })
    }

    /// Like [`Self::provide`], for a list that is incomplete since an index is loading. A directory that outlives
    /// the shard service keeps the records of the last complete list too.
    fn provide_partial(
        &self,
        records: Vec<(ProviderRecord, ProvideClass)>,
    ) -> BoxFuture<'_, Result<(), DirectoryError>> {
        self.provide(records)
    }

    /// Maximum number of records of a class.
    fn max_records(&self, _class: ProvideClass) -> usize {
        10_000
    }
}

/// A directory that names the same sources for each blob, and ignores announcements: for a service without
/// an overlay, as in tests and benchmarks.
pub struct FixedDirectory(pub Vec<Source>);

impl Directory for FixedDirectory {
    fn sources(&self, _: BlobId) -> BoxFuture<'_, Result<Vec<Source>, DirectoryError>> {
        Box::pin(async { Ok(self.0.clone()) })
    }

    fn super_nodes(
        &self,
        _: Vec<PeerId>,
        _: usize,
    ) -> BoxFuture<'_, Result<Vec<SuperNode>, DirectoryError>> {
        Box::pin(async { Ok(Vec::new()) })
    }
}
