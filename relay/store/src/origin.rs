//! The origin: permanent storage of published content.
//!
//! Besides the blobs it stores a small metadata file per content, `contents/<ContentId>`. That file
//! is written last, so every listed content was stored completely. What an unfinished publication
//! has written is recorded in a journal, and removed when it fails or at the next start
//! (`drafts`). A storage node also keeps contents that it fetched for the network (`replicas`).
//!
//! Nothing else is ever deleted, except by [`Origin::remove_content`] and
//! [`Origin::remove_replica`]. A damaged file moves to the quarantine; its content stays listed,
//! with the number of damaged shards, until the shard was restored by hand or [fetched from another
//! node](Origin::put) (`care`).
//!
//! After a start, the origin serves while it loads its index (`startup`).

mod care;
mod drafts;
mod index;
mod recording;
mod replicas;
mod room;
mod startup;
#[cfg(test)]
mod tests;

pub use care::DamagedContent;
pub(crate) use drafts::Draft;
pub use drafts::{RemoveError, RemovedContent};
pub(crate) use index::Room;
pub use recording::Recording;
pub use replicas::{Replica, ReplicaFetch};

use super::{Batch, BlobStore, OpenBlob, ReadError, batch::NewBlob};
use crate::{
    content::{BlobId, ContentId, Manifest, ProviderRecord, ShardId, manifest::ShardEntry},
    disk::is_shortage,
    sync::lock,
};
use bytes::Bytes;
use codec::{Decode, Encode};
use index::{Content, Index};
use replicas::Reservations;
use schemars::JsonSchema;
use serde::Serialize;
use std::{
    io,
    ops::Bound::{Excluded, Unbounded},
    sync::{Arc, Mutex},
};
use tokio::sync::{Notify, SetOnce};

const CONTENTS: &str = "contents";

/// Maximum length of a content's name, in bytes.
pub const MAX_NAME: usize = 255;

/// Name of a content whose metadata file was damaged.
const UNNAMED: &str = "unnamed";

/// The permanent store of a super-node.
pub struct Origin {
    files: BlobStore,
    /// Hash of the first block of the chain for which replicas are kept.
    chain: [u8; 32],
    max_blobs: usize,
    max_contents: usize,
    state: Mutex<Index>,
    /// Serialises changes of the list of contents.
    listing: tokio::sync::Mutex<()>,
    /// Room of the replicas that are being fetched. It is locked before `listing`.
    reservations: tokio::sync::Mutex<Reservations>,
    /// Signals that a blob was lost or restored.
    damage_changed: Notify,
    /// Set when the records of all contents are read.
    listed: SetOnce<()>,
    /// Set when the index is complete.
    indexed: SetOnce<()>,
}

/// Content of the file `contents/<ContentId>`, in SCALE.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
struct ContentRecord {
    version: u8,
    name: String,
    media_type: String,
    total_len: u64,
    shards: u32,
    published_ms: u64,
}

/// A published content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PublishedContent {
    /// Its id: the hash of its manifest.
    pub content_id: ContentId,
    /// Name of the file it was published from.
    pub name: String,
    /// Media type.
    pub media_type: String,
    /// Length in bytes.
    pub total_len: u64,
    /// Number of shards.
    pub shards: u32,
    /// Time of publication, in milliseconds since 1970.
    pub published_ms: u64,
    /// Number of shards that are missing or damaged now; all of them if the manifest is.
    pub damaged_shards: u32,
}

/// Number and size of the blobs in the origin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct OriginStatus {
    /// Published contents.
    pub contents: usize,
    /// Blobs: shards and manifests.
    pub blobs: usize,
    /// Total size of the blobs, in bytes.
    pub bytes: u64,
}

/// Why the origin could not store a blob or content.
#[derive(Debug, thiserror::Error)]
pub enum OriginError {
    /// The disk failed or is full.
    #[error("cannot write to the data directory: {0}")]
    Io(#[from] io::Error),
    /// The disk has too little space for the whole content.
    #[error(
        "the disk is too full: the content needs {} MiB, but only {} MiB are free beyond the \
         {} MiB that stay reserved for the chain (shards.store.reserve); free some space",
        needed.div_ceil(1 << 20), free >> 20, reserve >> 20
    )]
    DiskFull {
        /// Bytes that the content needs.
        needed: u64,
        /// Free bytes, without the reserve and what running publications need.
        free: u64,
        /// Bytes that stay free.
        reserve: u64,
    },
    /// The maximum number of blobs would be exceeded.
    #[error(
        "the origin store is full: the content needs {needed} blobs, but only {free} of {limit} \
         are left; raise shards.store.origin_blobs, or remove contents"
    )]
    TooManyBlobs {
        /// Blobs that the content needs.
        needed: usize,
        /// Blobs that can still be stored.
        free: usize,
        /// The maximum number.
        limit: usize,
    },
    /// The maximum number of contents is reached.
    #[error(
        "the origin store is full ({0} contents); raise shards.store.origin_contents, or remove \
         contents"
    )]
    TooManyContents(usize),
}

/// Whether a failed read says something about the file, and not that the process is short of something.
fn concerns_file(error: &io::Error) -> bool {
    error.raw_os_error().is_some() && !is_shortage(error)
}

impl Origin {
    /// An origin that stores its blobs in `files`. Does not access the disk before [`Self::lock`].
    pub fn new(files: BlobStore, config: &super::Config) -> Self {
        Self {
            files,
            chain: [0; 32],
            max_blobs: config.origin_blobs,
            max_contents: config.origin_contents,
            state: Mutex::default(),
            listing: tokio::sync::Mutex::default(),
            reservations: tokio::sync::Mutex::default(),
            damage_changed: Notify::new(),
            listed: SetOnce::new(),
            indexed: SetOnce::new(),
        }
    }

    /// The same origin, which keeps replicas for the chain with this first block.
    #[must_use]
    pub fn for_chain(self, chain: [u8; 32]) -> Self {
        Self { chain, ..self }
    }

    /// Manifest of a content; `None` if it is missing, damaged, or cannot be read now.
    pub async fn manifest(&self, id: ContentId) -> Option<Manifest> {
        self.read_manifest(id).await.ok()?
    }

    async fn read_manifest(&self, id: ContentId) -> io::Result<Option<Manifest>> {
        self.discover(id.into()).await?;
        let Some(bytes) = self.read(id.into()).await? else { return Ok(None) };
        let manifest = Manifest::decode(&bytes);
        if let Err(error) = &manifest {
            tracing::warn!(
                target: "nsn::shards", content = %id, %error,
                "manifest of a content is invalid"
            );
        }
        Ok(manifest.ok())
    }

    /// Length of a stored blob.
    pub fn len_of(&self, id: BlobId) -> Option<u32> {
        lock(&self.state).len_of(id)
    }

    /// Length of a lost blob whose file was restored. Accesses the disk only for lost blobs; reads
    /// and verifies the whole file if there is one.
    pub async fn recover(&self, id: BlobId) -> Option<u32> {
        if !lock(&self.state).is_lost(id) {
            return None;
        }
        let _stripe = self.files.lock_blob(id).await;
        let len = self.files.verified_len(id).await.ok()?;
        self.admit(id, len);
        tracing::info!(
            target: "nsn::shards", blob = %id,
            "lost blob recovered: its file was put back"
        );
        Some(len)
    }

    /// Records that a blob is stored.
    fn admit(&self, id: BlobId, len: u32) {
        if lock(&self.state).insert(id, len) {
            self.damage_changed.notify_one();
        }
    }

    /// Reads and verifies a blob. `None` if it is not stored, or if its file is missing or damaged;
    /// then it counts as lost.
    ///
    /// # Errors
    /// If the disk failed. The blob may count as lost then too.
    pub async fn read(&self, id: BlobId) -> io::Result<Option<Bytes>> {
        let Some(len) = self.len_of(id) else { return Ok(None) };
        let read = self.files.read(id, len).await;
        self.mark_lost(id, read)
    }

    /// Opens a blob for reading by group. `None` as for [`Self::read`]. If it is read from the disk, the `next` one is
    /// loaded into the page cache with it.
    ///
    /// # Errors
    /// If the disk failed.
    pub async fn stored(
        &self,
        id: BlobId,
        next: Option<BlobId>,
    ) -> io::Result<Option<Arc<OpenBlob>>> {
        let Some(len) = self.len_of(id) else { return Ok(None) };
        let opened = self.files.open_with_next(id, len, next).await;
        self.mark_lost(id, opened)
    }

    /// Marks a blob as lost if its file is missing, damaged or unreadable. An unreadable file stays where it
    /// is, and [counts again](Self::recover) as soon as it can be read.
    fn mark_lost<T>(&self, id: BlobId, result: Result<T, ReadError>) -> io::Result<Option<T>> {
        let (reason, result) = match result {
            Ok(found) => return Ok(Some(found)),
            Err(ReadError::Io(error)) if !concerns_file(&error) => return Err(error),
            Err(ReadError::Io(error)) => (error.to_string(), Err(error)),
            Err(error) => (error.to_string(), Ok(None)),
        };
        let was_stored = {
            let mut state = lock(&self.state);
            let was_stored = state.len_of(id).is_some();
            state.lose(id);
            was_stored
        };
        if was_stored {
            tracing::warn!(target: "nsn::shards", blob = %id, error = %reason, "the origin lost a blob");
            self.damage_changed.notify_one();
        }
        result
    }

    /// Stores a blob that a listed content needs, unless an intact copy is stored already.
    ///
    /// # Errors
    /// If the disk fails or is full.
    pub async fn put(&self, id: BlobId, bytes: Bytes) -> Result<(), OriginError> {
        self.put_all(&Batch::of(id, bytes)).await
    }

    async fn put_all(&self, batch: &Batch) -> Result<(), OriginError> {
        self.indexed().await;
        let _stripes = self.files.lock_batch(batch).await;
        self.write(batch).await
    }

    /// The caller must hold the locks of the batch.
    async fn write(&self, batch: &Batch) -> Result<(), OriginError> {
        let mut missing: Vec<NewBlob> = Vec::new();
        for blob in batch.blobs() {
            let is_repeated = missing.iter().any(|other| other.id == blob.id);
            // Reading a stored blob costs less than writing it, and detects damage. A blob that cannot
            // be read is written again.
            if !is_repeated && !matches!(self.read(blob.id).await, Ok(Some(_))) {
                missing.push(blob.clone());
            }
        }
        if missing.is_empty() {
            return Ok(());
        }

        self.files.put_all(missing.clone()).await?;
        missing.iter().for_each(|blob| self.admit(blob.id, blob.len()));
        Ok(())
    }

    /// The contents that the operator published, ordered by id.
    pub fn contents(&self) -> Vec<PublishedContent> {
        self.contents_after(None, usize::MAX)
    }

    /// At most `limit` contents that the operator published, with ids greater than `after`.
    pub fn contents_after(&self, after: Option<ContentId>, limit: usize) -> Vec<PublishedContent> {
        let state = lock(&self.state);
        let contents = state.contents.range((after.map_or(Unbounded, Excluded), Unbounded));
        let published = contents.filter(|(_, content)| content.replica.is_none());
        published.take(limit).map(|(id, content)| state.view(*id, content)).collect()
    }

    /// At most `limit` ids of published contents and replicas that are greater than `after`, in their order.
    pub fn ids_after(&self, after: Option<ContentId>, limit: usize) -> Vec<ContentId> {
        let state = lock(&self.state);
        let contents = state.contents.range((after.map_or(Unbounded, Excluded), Unbounded));
        contents.take(limit).map(|(id, _)| *id).collect()
    }

    /// How often the manifests of the stored contents name a blob.
    pub fn uses_of(&self, id: BlobId) -> usize {
        lock(&self.state).uses_of(id)
    }

    /// Whether the operator published a content, unlike a replica.
    pub fn is_published(&self, id: ContentId) -> bool {
        lock(&self.state).contents.get(&id).is_some_and(|content| content.replica.is_none())
    }

    /// A content that was stored completely, published or not.
    pub fn content(&self, id: ContentId) -> Option<PublishedContent> {
        let state = lock(&self.state);
        let content = state.contents.get(&id).filter(|content| !content.is_partial());
        content.map(|content| state.view(id, content))
    }

    /// A content with exactly these shards, whatever its media type.
    pub(crate) async fn find_same(&self, shards: &[ShardEntry]) -> Option<PublishedContent> {
        // The usual case needs no search: a shard is new.
        if shards.iter().any(|part| lock(&self.state).is_unclaimed(part.id.into())) {
            return None;
        }
        let total_len: u64 = shards.iter().map(|part| u64::from(part.len)).sum();
        let is_similar = |content: &PublishedContent| {
            content.total_len == total_len && usize::try_from(content.shards) == Ok(shards.len())
        };
        for content in self.contents().into_iter().filter(is_similar) {
            let manifest = self.manifest(content.content_id).await;
            if manifest.is_some_and(|manifest| manifest.shards() == shards) {
                return Some(content);
            }
        }
        None
    }

    /// Whether a content is listed and its manifest stored.
    pub fn holds_content(&self, id: ContentId) -> bool {
        lock(&self.state).holds_content(id)
    }

    /// Whether a blob is stored that is neither the manifest of a listed content nor part only of
    /// an unfinished publication or of replicas.
    pub fn holds_shard(&self, id: ShardId) -> bool {
        lock(&self.state).holds_shard(id.into())
    }

    /// At most `limit` provider records: first the contents, then the other blobs if `shards` is
    /// set and the index is complete, each ordered by id.
    pub fn records(&self, shards: bool, limit: usize) -> Vec<ProviderRecord> {
        let mut records: Vec<_> = {
            let state = lock(&self.state);
            let contents = state.contents.keys().copied();
            let served = contents.filter(|id| state.holds_content(*id) && !state.is_resting(id.0));
            served.map(ProviderRecord::Content).take(limit).collect()
        };

        if shards && self.is_indexed() {
            for folder in 0..=u8::MAX {
                let state = lock(&self.state);
                let shards = state.shards(folder).map(ShardId).map(ProviderRecord::Shard);
                records.extend(shards.take(limit - records.len()));
            }
        }
        records
    }

    /// Number and size of the stored contents and blobs.
    pub fn status(&self) -> OriginStatus {
        let state = lock(&self.state);
        OriginStatus {
            contents: state.contents.values().filter(|it| it.replica.is_none()).count(),
            blobs: state.stored(),
            bytes: state.bytes(),
        }
    }
}
