//! Finds the sources of a shard by the content that it belongs to.
//!
//! The directory may list a content but not all of its shards, because a node announces a bounded
//! number of records. Such a shard is found at the sources of its content: those that delivered
//! other parts of it, the storage nodes that the chain names, and those that the directory lists for
//! the content id. The [index](Films) says which content a shard belongs to.

use super::{Source, Upstream, candidates::LookupResult, rank::Candidate};
use crate::{
    content::{BlobId, ContentId, Manifest},
    sync::lock,
};
use futures::{StreamExt, stream::FuturesUnordered};
use lru::LruCache;
use nsn_store::{Blob, films::Films};
use std::{
    num::NonZeroUsize,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::{sync::watch, time::timeout};

/// Maximum wait for a manifest that is arriving. A viewer may request a shard a moment before the
/// manifest, which it has received through this relay, is complete here.
const MANIFEST_WAIT: Duration = Duration::from_millis(500);

/// Maximum wait for the manifests in the cache to be read. A lookup goes on without them then.
const CACHE_WAIT: Duration = Duration::from_secs(5);

/// Contents whose sources are remembered, and the number of these. Each takes about 200 bytes: 3 MiB in all.
const MAX_CONTENTS: NonZeroUsize = NonZeroUsize::new(4096).unwrap();
const MAX_SOURCES: usize = 4;

/// Contents known to this relay, and their sources.
pub(super) struct Contents {
    films: Arc<Films>,
    /// The sources that delivered parts of a content, the latest first.
    sources: Mutex<LruCache<ContentId, Vec<Source>>>,
    /// Number of manifests that are arriving.
    arriving: watch::Sender<usize>,
}

/// Marks a manifest as arriving until dropped.
pub(super) struct ArrivingManifest<'a>(&'a Contents);

impl Drop for ArrivingManifest<'_> {
    fn drop(&mut self) {
        self.0.arriving.send_modify(|count| *count = count.saturating_sub(1));
    }
}

impl Contents {
    pub(super) fn new(films: Arc<Films>) -> Self {
        Self {
            films,
            sources: Mutex::new(LruCache::sparse(MAX_CONTENTS)),
            arriving: watch::Sender::new(0),
        }
    }

    /// Marks a blob of `len` bytes as arriving if its first bytes are those of a manifest. Must be
    /// called before readers receive these bytes.
    pub(super) fn arriving(&self, first: &[u8], len: u32) -> Option<ArrivingManifest<'_>> {
        Manifest::has_manifest_prefix(first, len).then(|| {
            self.arriving.send_modify(|count| *count += 1);
            ArrivingManifest(self)
        })
    }

    /// Records that a source has delivered a blob.
    pub(super) fn record_delivery(&self, blob: &Blob, source: &Source) {
        if Manifest::has_manifest_prefix(blob.bytes(), blob.len())
            && let Ok(manifest) = Manifest::decode(blob.bytes())
        {
            self.films.learn(&manifest);
        }
        if let Some(content) = self.known_content_of(blob.id()) {
            let mut all = lock(&self.sources);
            let sources = all.get_or_insert_mut(content, Vec::new);
            sources.retain(|known| known.peer != source.peer);
            sources.insert(0, source.clone());
            sources.truncate(MAX_SOURCES);
        }
    }

    /// The content that a blob belongs to, if that is known now.
    pub(super) fn known_content_of(&self, id: BlobId) -> Option<ContentId> {
        self.films.find(id).map(|(film, _)| film.id)
    }

    /// Like [`Self::known_content_of`], but first waits for arriving manifests and those in the
    /// cache if necessary.
    async fn content_of(&self, id: BlobId) -> Option<ContentId> {
        let known = self.known_content_of(id);
        if known.is_some() {
            return known;
        }
        let _ =
            timeout(MANIFEST_WAIT, self.arriving.subscribe().wait_for(|count| *count == 0)).await;
        let _ = timeout(CACHE_WAIT, self.films.scan_cache()).await;
        self.known_content_of(id)
    }
}

impl Upstream {
    /// Indexes the manifests in the cache, and returns.
    pub async fn index_cached_manifests(&self) {
        self.contents.films.scan_cache().await;
    }

    /// Sources of the content that a blob belongs to: those that delivered parts of it, and the
    /// storage nodes that the chain names, or else the providers in the directory.
    pub(super) async fn ask_content(&self, id: BlobId) -> LookupResult {
        let mut known = match self.contents.known_content_of(id) {
            Some(_) => Vec::new(),
            // It may be a manifest itself.
            None => self.storage_nodes.of(ContentId(id)).await,
        };
        if known.is_empty() {
            let Some(content) = self.contents.content_of(id).await else { return Ok(Vec::new()) };
            known = lock(&self.contents.sources).get(&content).cloned().unwrap_or_default();
            known.extend(self.storage_nodes.of(content).await);
            if known.is_empty() {
                return self.ask_directory(content.into(), false).await;
            }
        }
        // They may hold only parts of it.
        Ok(known.into_iter().map(|source| Candidate { source, confirmed: false }).collect())
    }

    /// Providers of the content that a blob belongs to, from the directory.
    pub(super) async fn ask_content_providers(&self, id: BlobId) -> LookupResult {
        match self.contents.content_of(id).await {
            Some(content) => self.ask_directory(content.into(), true).await,
            None => Ok(Vec::new()),
        }
    }

    /// Looks up the providers of a blob again, and those of its content if that is known. Returns
    /// the first that are found.
    pub(super) async fn ask_directory_again(&self, id: BlobId, all: bool) -> LookupResult {
        let content = self.contents.known_content_of(id).map(BlobId::from);
        let mut lookups: FuturesUnordered<_> = [Some(id), content]
            .into_iter()
            .flatten()
            .map(|id| self.ask_directory(id, all))
            .collect();
        let mut result = Ok(Vec::new());
        while let Some(next) = lookups.next().await {
            match next {
                Ok(found) if !found.is_empty() => return Ok(found),
                Ok(_) => {}
                Err(unreachable) => result = Err(unreachable),
            }
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        content::{ShardId, manifest::ShardEntry},
        wire::Outboard,
    };

    #[test]
    fn latest_sources_are_kept() {
        let contents = Contents::new(Arc::new(Films::new(None, None)));
        let part = ShardEntry { id: ShardId(BlobId([1; 32])), len: 10 };
        let manifest = Manifest::new("video/mp4", vec![part]).unwrap();
        let source = |n| Source {
            peer: libp2p::PeerId::random(),
            addrs: vec![],
            seeder_score: None,
            load: Some(n),
        };
        let sources: Vec<_> = (0..6).map(source).collect();
        let bytes = manifest.encode();
        let blob = Blob::new(
            manifest.id().into(),
            bytes.clone().into(),
            Outboard::from_blob(&bytes).unwrap(),
        )
        .unwrap();
        sources
            .iter()
            .chain(&sources[3..4])
            .for_each(|source| contents.record_delivery(&blob, source));
        let latest = lock(&contents.sources).pop(&manifest.id()).unwrap();
        assert_eq!(latest.iter().flat_map(|it| it.load).collect::<Vec<_>>(), [3, 5, 4, 2]);
    }

    #[tokio::test]
    async fn lookup_waits_for_an_arriving_manifest() {
        let contents = Contents::new(Arc::new(Films::new(None, None)));
        let shard = BlobId([1; 32]);
        let part = ShardEntry { id: ShardId(shard), len: 10 };
        let manifest = Manifest::new("video/mp4", vec![part]).unwrap();
        let bytes = manifest.encode();
        let len = u32::try_from(bytes.len()).unwrap();
        assert!(contents.arriving(&bytes, len + 1).is_none());
        let arriving = contents.arriving(&bytes, len).unwrap();
        let complete = async {
            tokio::task::yield_now().await;
            contents.films.learn(&manifest);
            drop(arriving);
        };
        let (found, ()) = tokio::join!(contents.content_of(shard), complete);
        assert_eq!(found, Some(manifest.id()));
        assert_eq!(contents.content_of(BlobId([2; 32])).await, None);
    }
}
