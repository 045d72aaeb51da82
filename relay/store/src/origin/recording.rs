//! The parts of a live stream, stored while it runs, so that its film need not be sent again.

use super::{Draft, Origin, OriginError, PublishedContent, Room};
use crate::{
    Batch, MAX_NAME,
    content::{
        BlobId, Manifest,
        manifest::{ShardEntry, max_encoded_len},
    },
    sync::lock,
};
use bytes::Bytes;
use nsn_base::clock::unix_ms;
use nsn_shard::live::entry_of;
use std::{collections::HashMap, io, mem, sync::Arc};
use tokio::task::spawn_blocking;

/// The parts of a running stream: an unfinished publication that grows. It must be discarded, also after its
/// film was published. After a crash, the next start does that.
pub struct Recording {
    origin: Arc<Origin>,
    draft: Draft,
}

impl Recording {
    /// A recording without parts.
    pub fn new(origin: &Arc<Origin>) -> Self {
        Self { origin: Arc::clone(origin), draft: Draft::new(Room::default()) }
    }

    /// Stores a part.
    ///
    /// # Errors
    /// If the disk fails or is full.
    pub async fn add(&self, id: BlobId, bytes: Bytes) -> Result<(), OriginError> {
        let room = Room::of_blob(bytes.len() as u64);
        self.origin.reserve(room).await?;
        lock(&self.draft.state).promised += room;
        self.origin.add(&self.draft, Batch::of(id, bytes)).await
    }

    /// Deletes the parts that no content uses.
    pub async fn discard(self) {
        self.origin.discard(self.draft).await;
    }

    /// Publishes an MP4 file under `title`. `fetch` returns those of its shards that are not stored.
    ///
    /// # Errors
    /// If the disk fails or is full, or `fetch` fails.
    pub async fn publish<F: Future<Output = io::Result<Bytes>>>(
        origin: &Origin,
        manifest: &Manifest,
        mut title: String,
        fetch: impl Fn(ShardEntry) -> F,
    ) -> Result<(), OriginError> {
        let shards = u32::try_from(manifest.shards().len()).unwrap_or(u32::MAX);
        let mut room =
            Room { contents: 1, ..Room::of_blob(max_encoded_len(shards).unwrap_or(0).into()) };
        for missing in manifest.shards().iter().filter(|it| origin.len_of(it.id.into()).is_none()) {
            room += Room::of_blob(missing.len.into());
        }
        title.truncate(title.floor_char_boundary(MAX_NAME - 4));
        let content = PublishedContent {
            content_id: manifest.id(),
            name: format!("{title}.mp4"),
            media_type: manifest.media_type().to_owned(),
            total_len: manifest.total_len(),
            shards,
            published_ms: unix_ms(),
            damaged_shards: 0,
        };
        let draft = origin.begin(room).await?;
        let listed = async {
            let mut batch = Batch::default();
            for shard in manifest.shards() {
                batch.push(shard.id.into(), read_or_fetch(origin, *shard, &fetch).await?);
                if batch.is_full() {
                    origin.add(&draft, mem::take(&mut batch)).await?;
                }
            }

            batch.push(content.content_id.into(), manifest.encode().into());
            origin.add(&draft, batch).await?;
            origin.list(&draft, content, None).await
        };
        if let Err(error) = listed.await {
            origin.discard(draft).await;
            return Err(error);
        }
        Ok(())
    }

    /// Publishes an MP4 file whose shards each join shards of `pieces`. `fetch` returns the pieces that are not
    /// stored. No part is deleted, so after a failure they still make a film.
    ///
    /// # Errors
    /// As [`Self::publish`], or if the manifests differ in their bytes. A file that does not fit beside its parts is
    /// refused before anything is fetched or written.
    pub async fn publish_joined<F: Future<Output = io::Result<Bytes>>>(
        origin: &Origin,
        manifest: &Manifest,
        pieces: &Manifest,
        title: String,
        fetch: impl Fn(ShardEntry) -> F,
    ) -> Result<(), OriginError> {
        let groups = group(manifest, pieces).ok_or_else(mismatch)?;
        Self::publish(origin, manifest, title, |shard| join(origin, shard, &groups, &fetch)).await
    }
}

/// The pieces of each shard of a film.
type Groups = HashMap<BlobId, Vec<ShardEntry>>;

/// Finds the pieces of each shard by their lengths; `None` if these do not add up.
fn group(manifest: &Manifest, pieces: &Manifest) -> Option<Groups> {
    let mut rest = pieces.shards();
    let mut groups = Groups::new();
    for &shard in manifest.shards() {
        let mut count = 0;
        let mut missing = shard.len;
        while missing > 0 {
            missing = missing.checked_sub(rest.get(count)?.len)?;
            count += 1;
        }
        groups.insert(shard.id.into(), rest.split_off(..count)?.to_vec());
    }
    rest.is_empty().then_some(groups)
}

/// Makes a shard of its pieces, and verifies it.
async fn join<F: Future<Output = io::Result<Bytes>>>(
    origin: &Origin,
    shard: ShardEntry,
    groups: &Groups,
    fetch: &impl Fn(ShardEntry) -> F,
) -> io::Result<Bytes> {
    let mut bytes = Vec::with_capacity(shard.len as usize);
    for piece in groups.get(&BlobId::from(shard.id)).ok_or_else(mismatch)? {
        bytes.extend_from_slice(&read_or_fetch(origin, *piece, fetch).await?);
    }

    let verified = spawn_blocking(move || (entry_of(&bytes) == shard).then_some(bytes)).await?;
    verified.map(Bytes::from).ok_or_else(mismatch)
}

async fn read_or_fetch<F: Future<Output = io::Result<Bytes>>>(
    origin: &Origin,
    blob: ShardEntry,
    fetch: &impl Fn(ShardEntry) -> F,
) -> io::Result<Bytes> {
    let stored = origin.read(blob.id.into()).await.ok().flatten();
    match stored.filter(|bytes| bytes.len() == blob.len as usize) {
        Some(bytes) => Ok(bytes),
        None => fetch(blob).await,
    }
}

fn mismatch() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the pieces of a film do not match its shards")
}
