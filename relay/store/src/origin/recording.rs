//! The parts of a live stream, stored while it runs, so that its film need not be sent again.

use super::{Draft, Origin, OriginError, PublishedContent, Room};
use crate::{
    MAX_NAME,
    content::{
        BlobId, Manifest,
        manifest::{ShardEntry, max_encoded_len},
    },
    sync::lock,
};
use bytes::Bytes;
use nsn_base::clock::unix_ms;
use std::{io, sync::Arc};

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
        self.origin.add(&self.draft, id, bytes).await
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
            for shard in manifest.shards() {
                let stored = origin.read(shard.id.into()).await.ok().flatten();
                let bytes = match stored.filter(|it| u32::try_from(it.len()) == Ok(shard.len)) {
                    Some(bytes) => bytes,
                    None => fetch(*shard).await?,
                };
                origin.add(&draft, shard.id.into(), bytes).await?;
            }
            origin.add(&draft, content.content_id.into(), manifest.encode().into()).await?;
            origin.list(&draft, content, None).await
        };
        if let Err(error) = listed.await {
            origin.discard(draft).await;
            return Err(error);
        }
        Ok(())
    }
}
