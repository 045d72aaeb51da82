//! Interface of the shard service to the directory: finds the providers of a blob, and announces
//! what this node holds.

use crate::{
    Source,
    content::{BlobId, ProviderRecord},
    region::Region,
};
use futures::{future::BoxFuture, stream::BoxStream};
use libp2p::PeerId;

/// A super-node whose service record states a region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SuperNode {
    /// Its peer and addresses.
    pub source: Source,
    /// Region from its signed service record.
    pub region: Region,
}

/// Expected lifetime of a provided blob; decides which records a full directory drops first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ProvideClass {
    /// Kept permanently by the origin.
    Kept,
    /// Held by the cache until evicted. The record announced longest ago is dropped first.
    Cached,
}

/// A failed directory lookup.
#[derive(Debug, thiserror::Error)]
#[error("directory lookup failed: {reason}")]
pub struct DirectoryError {
    /// Description of the failure.
    pub reason: String,
    /// Some of the providers that are currently unreachable.
    pub unreachable: Vec<PeerId>,
}

/// Why the directory did not add or remove a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AnnounceError {
    /// Its queue is full: try again soon.
    #[error("the directory is busy")]
    Busy,
    /// It holds the maximum number of [`ProvideClass::Kept`] records.
    #[error("the directory is full ({0} permanent records)")]
    Full(usize),
    /// It is not running. When it starts, [`Directory::starts`] yields an item, and everything must
    /// be announced again.
    #[error("the directory is not running")]
    Down,
}

/// The directory of provider records.
///
/// Calls return without waiting for the network: the directory itself paces announcements and
/// repeats them before they expire.
pub trait Directory: Send + Sync + 'static {
    /// Providers of `blob`, as a shard or as a content, with current addresses, in no particular
    /// order. If there are none, the list is empty; that is not an error.
    fn sources(&self, blob: BlobId) -> BoxFuture<'_, Result<Vec<Source>, DirectoryError>>;

    /// Like [`Self::sources`], but returns every provider. For use when those from `sources` no
    /// longer hold the blob.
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

    /// Announces that this node holds something, until [`Self::stop_providing`]. Announcing it
    /// again renews the record's age.
    fn start_providing(
        &self,
        record: ProviderRecord,
        class: ProvideClass,
    ) -> BoxFuture<'_, Result<(), AnnounceError>>;

    /// Withdraws an announcement.
    fn stop_providing(&self, record: ProviderRecord) -> BoxFuture<'_, Result<(), AnnounceError>>;

    /// Maximum number of [`ProvideClass::Cached`] records; beyond it, older ones are dropped.
    fn max_cached(&self) -> usize;

    /// Yields an item for each start of the directory, after which everything held must be
    /// announced again. Yields one at once if it is already running; starts not yet consumed are
    /// merged into one item.
    fn starts(&self) -> BoxStream<'static, ()>;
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

    fn start_providing(
        &self,
        _: ProviderRecord,
        _: ProvideClass,
    ) -> BoxFuture<'_, Result<(), AnnounceError>> {
        Box::pin(async { Ok(()) })
    }

    fn stop_providing(&self, _: ProviderRecord) -> BoxFuture<'_, Result<(), AnnounceError>> {
        Box::pin(async { Ok(()) })
    }

    fn max_cached(&self) -> usize {
        10_000
    }

    fn starts(&self) -> BoxStream<'static, ()> {
        Box::pin(futures::stream::pending())
    }
}
