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
use std::{collections::HashSet, io, sync::Arc};

/// The parts of a running stream: an unfinished publication that grows. It must be discarded, also after its
/// film was published. After a crash, the next start does that.
pub struct Recording {
    origin: Arc<Origin>,
    draft: Draft,
    /// The blobs that it uses, once each. Unlike those in the draft's list, they can be removed.
    blobs: HashSet<BlobId>,
}

impl Recording {
    /// A recording without parts.
    pub fn new(origin: &Arc<Origin>) -> Self {
        Self {
            origin: Arc::clone(origin),
            draft: Draft::new(Room::default()),
            blobs: HashSet::new(),
        }
    }

    /// Stores a part.
    ///
    /// # Errors
    /// If the disk fails or is full.
    pub async fn add(&mut self, id: BlobId, bytes: Bytes) -> Result<(), OriginError> {
        let room = Room::of_blob(bytes.len() as u64);
        self.origin.reserve(room).await?;
        lock(&self.draft.state).promised += room;
        let added = self.origin.add(&self.draft, id, bytes).await;
        let unused = std::mem::take(&mut lock(&self.draft.state).promised);
        self.origin.release(unused);
        added?;

        lock(&self.draft.state).used.clear();
        if !self.blobs.insert(id) {
            lock(&self.origin.state).end_use(id);
        }
        Ok(())
    }

    /// Stores the shards of `manifest`, each of which joins shards of `pieces`. `fetch` returns the pieces that are
    /// not stored. Parts are deleted as they are joined, so the disk never holds the stream twice.
    ///
    /// # Errors
    /// If the disk fails or is full, `fetch` fails, or the manifests differ in their bytes. It can be called again.
    pub async fn join<F: Future<Output = io::Result<Bytes>>>(
        &mut self,
        manifest: &Manifest,
        pieces: &Manifest,
        fetch: impl Fn(ShardEntry) -> F,
    ) -> Result<(), OriginError> {
        let origin = Arc::clone(&self.origin);
        let is_missing = |blob: &ShardEntry| origin.len_of(blob.id.into()).is_none();
        let mut shards = group(manifest, pieces).ok_or_else(mismatch)?;
        shards.retain(|joined| is_missing(&joined.shard));
        let (incomplete, complete): (Vec<_>, Vec<_>) =
            shards.into_iter().partition(|joined| joined.pieces.iter().any(is_missing));

        // A film that does not fit is refused before anything is fetched or deleted.
        let longest = complete.iter().max_by_key(|joined| joined.shard.len);
        let mut room = Room { contents: 1, ..Room::default() };
        for joined in incomplete.iter().chain(longest) {
            room += Room::of_blob(joined.shard.len.into());
        }
        origin.reserve(room).await?;
        origin.release(room);

        // All parts stay while the sender is needed: if it is lost, they still make a film.
        for joined in &incomplete {
            self.add_joined(joined, &fetch).await?;
        }
        for joined in &complete {
            self.add_joined(joined, &fetch).await?;
            self.remove(joined.pieces).await?;
        }
        Ok(())
    }

    async fn add_joined<F: Future<Output = io::Result<Bytes>>>(
        &mut self,
        JoinedShard { shard, pieces }: &JoinedShard<'_>,
        fetch: &impl Fn(ShardEntry) -> F,
    ) -> Result<(), OriginError> {
        let mut bytes = Vec::with_capacity(shard.len as usize);
        for piece in *pieces {
            bytes.extend_from_slice(&read_or_fetch(&self.origin, *piece, fetch).await?);
        }

        if BlobId::of(&bytes) != BlobId::from(shard.id) {
            return Err(mismatch().into());
        }
        self.add(shard.id.into(), bytes.into()).await
    }

    /// Deletes those of these parts that it has stored, unless a content uses them.
    async fn remove(&mut self, parts: &[ShardEntry]) -> io::Result<()> {
        let mut ids: Vec<BlobId> = parts.iter().map(|part| part.id.into()).collect();
        ids.retain(|id| self.blobs.remove(id));
        {
            let mut state = lock(&self.origin.state);
            ids.iter().for_each(|id| state.end_use(*id));
            // A blob that was stored earlier may belong to a content whose manifest is unreadable.
            ids.retain(|id| state.is_unclaimed(*id));
        }
        self.origin.delete_unused(ids).await.map(drop)
    }

    /// Deletes the blobs that no content uses.
    pub async fn discard(self) {
        lock(&self.draft.state).used.extend(self.blobs);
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
                let bytes = read_or_fetch(origin, *shard, &fetch).await?;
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

/// A shard of a film, and the pieces that it consists of.
struct JoinedShard<'a> {
    shard: ShardEntry,
    pieces: &'a [ShardEntry],
}

/// Finds the pieces of each shard by their lengths; `None` if these do not add up.
fn group<'a>(manifest: &Manifest, pieces: &'a Manifest) -> Option<Vec<JoinedShard<'a>>> {
    let mut rest = pieces.shards();
    let mut shards = Vec::new();
    for &shard in manifest.shards() {
        let mut count = 0;
        let mut missing = shard.len;
        while missing > 0 {
            missing = missing.checked_sub(rest.get(count)?.len)?;
            count += 1;
        }
        shards.push(JoinedShard { shard, pieces: rest.split_off(..count)? });
    }
    rest.is_empty().then_some(shards)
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{noise::noise, testing::World};
    use nsn_shard::live::entry_of;
    use std::{cell::Cell, future::ready};

    const PART: usize = 1000;
    const SHARD: usize = 3 * PART;
    const FILM: usize = 10 * PART;

    fn manifest(film: &[u8], shard_len: usize) -> Manifest {
        Manifest::new("video/mp4", film.chunks(shard_len).map(entry_of).collect()).unwrap()
    }

    async fn record(world: &World, parts: &[u8]) -> Recording {
        let mut recording = Recording::new(&world.origin);
        for part in parts.chunks(PART) {
            recording.add(BlobId::of(part), part.to_vec().into()).await.unwrap();
        }
        recording
    }

    async fn lost_sender(_: ShardEntry) -> io::Result<Bytes> {
        Err(io::ErrorKind::NotFound.into())
    }

    #[tokio::test]
    async fn joining_fetches_only_missing_parts_and_frees_the_others() {
        let mut world = World::new().await;
        let film = noise(FILM, 1);
        let joined = manifest(&film, SHARD);
        let pieces = manifest(&film, PART);
        let mut recording = record(&world, &film[..7 * PART]).await;

        assert!(recording.join(&joined, &pieces, lost_sender).await.is_err());
        assert!(
            pieces.shards()[..7].iter().all(|part| world.origin.len_of(part.id.into()).is_some())
        );

        let fetched = Cell::new(0);
        let fetch = |entry| {
            fetched.set(fetched.get() + 1);
            ready(Ok(film
                .chunks(PART)
                .find(|part| entry_of(part) == entry)
                .unwrap()
                .to_vec()
                .into()))
        };
        recording.join(&joined, &pieces, fetch).await.unwrap();
        assert_eq!(fetched.get(), 3);
        assert_eq!(world.origin.status().bytes, (FILM + PART) as u64);

        Recording::publish(&world.origin, &joined, "show".into(), lost_sender).await.unwrap();
        recording.discard().await;
        assert_eq!(world.origin.status().bytes, (FILM + joined.encode().len()) as u64);

        world.restart().await;
        assert_eq!(world.read(joined.id()).await.1, film);
    }

    #[tokio::test]
    async fn pieces_of_other_bytes_are_refused() {
        let world = World::new().await;
        let film = noise(FILM, 1);
        let pieces = manifest(&film, PART);
        let mut recording = record(&world, &film).await;

        for wrong in [
            manifest(&noise(FILM, 2), SHARD),
            manifest(&film, SHARD + 1),
            manifest(&film[..SHARD], SHARD),
        ] {
            let error = recording.join(&wrong, &pieces, lost_sender).await.unwrap_err();
            assert!(error.to_string().contains("do not match"), "{error}");
            assert_eq!(world.origin.status().bytes, FILM as u64);
        }

        recording.discard().await;
        assert_eq!(world.origin.status().bytes, 0);
    }

    #[tokio::test]
    async fn joining_keeps_the_parts_that_a_content_uses() {
        let world = World::new().await;
        let film = noise(FILM, 1);
        let pieces = manifest(&film, PART);
        let mut recording = record(&world, &film).await;
        Recording::publish(&world.origin, &pieces, "plain".into(), lost_sender).await.unwrap();

        recording.join(&manifest(&film, SHARD), &pieces, lost_sender).await.unwrap();
        recording.discard().await;
        assert_eq!(world.read(pieces.id()).await.1, film);
        assert_eq!(world.origin.status().bytes, (FILM + pieces.encode().len()) as u64);
    }
}
