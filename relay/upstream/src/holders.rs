//! The holders of a film: one list that the fetches of all its shards share.
//!
//! It has the sources that delivered parts of the film lately, and the storage nodes that the chain
//! names, or else the providers that the directory lists for the film's one key. The [index](Films)
//! says which film a shard belongs to.

use super::{
    Source, Upstream,
    candidates::{LookupResult, confirmed},
    rank::Candidate,
    search::Scope,
};
use crate::{
    content::{BlobId, ContentId, Manifest},
    sync::lock,
};
use futures::{
    FutureExt, StreamExt,
    future::{BoxFuture, Shared, ready},
    stream::{self, BoxStream},
};
use lru::LruCache;
use nsn_store::{Blob, films::Films};
use std::{
    num::NonZeroUsize,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::{sync::watch, time::timeout};

/// Maximum wait for a manifest that is arriving. A viewer may request a shard a moment before the
/// manifest, which it has received through this relay, is complete here.
const MANIFEST_WAIT: Duration = Duration::from_millis(500);

/// Maximum wait for the manifests in the cache to be read. A lookup goes on without them then.
const CACHE_WAIT: Duration = Duration::from_secs(5);

/// Films whose holders are remembered, of about 3 KB each, and the sources that delivered for each.
const MAX_FILMS: NonZeroUsize = NonZeroUsize::new(1024).unwrap();
const MAX_DELIVERED: usize = 4;

/// Time for which the result of a lookup is used: if it is complete, or else.
const COMPLETE_FOR: Duration = Duration::from_secs(60);
const INCOMPLETE_FOR: Duration = Duration::from_secs(5);

/// A result, and whether it is complete. All fetches await the same one, so it outlasts the first.
type SharedLookup = Shared<BoxFuture<'static, (LookupResult, bool)>>;

/// The last lookup of one kind for a film, and its start.
#[derive(Default)]
struct LastLookup(Option<(SharedLookup, Instant)>);

impl LastLookup {
    /// The last lookup, or a new one if that is outdated.
    fn current<F>(&mut self, now: Instant, new: impl FnOnce() -> F) -> SharedLookup
    where
        F: Future<Output = (LookupResult, bool)> + Send + 'static,
    {
        self.0.take_if(|(lookup, began)| {
            let is_incomplete = matches!(lookup.peek(), Some((_, false)));
            now >= *began + if is_incomplete { INCOMPLETE_FOR } else { COMPLETE_FOR }
        });
        self.0.get_or_insert_with(|| (new().boxed().shared(), now)).0.clone()
    }

    /// The sources that it has found, if it has ended.
    fn found(&self) -> impl Iterator<Item = Candidate> {
        let result = self.0.as_ref().and_then(|(lookup, _)| lookup.peek()?.0.clone().ok());
        result.into_iter().flatten()
    }
}

/// The holders of one film.
#[derive(Default)]
struct FilmHolders {
    /// The sources that delivered parts of it, the latest first.
    delivered: Vec<Source>,
    on_chain: LastLookup,
    in_directory: LastLookup,
}

/// The holders of the films that were fetched last.
pub(super) struct Holders {
    films: Arc<Films>,
    by_film: Mutex<LruCache<ContentId, FilmHolders>>,
    /// Number of manifests that are arriving.
    arriving: watch::Sender<usize>,
}

/// Marks a manifest as arriving until dropped.
pub(super) struct ArrivingManifest<'a>(&'a Holders);

impl Drop for ArrivingManifest<'_> {
    fn drop(&mut self) {
        self.0.arriving.send_modify(|count| *count = count.saturating_sub(1));
    }
}

impl Holders {
    pub(super) fn new(films: Arc<Films>) -> Self {
        Self {
            films,
            by_film: Mutex::new(LruCache::sparse(MAX_FILMS)),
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
        if let Some(film) = self.known_film_of(blob.id()) {
            self.update(film, |FilmHolders { delivered, .. }| {
                delivered.retain(|known| known.peer != source.peer);
                delivered.insert(0, source.clone());
                delivered.truncate(MAX_DELIVERED);
            });
        }
    }

    fn update<T>(&self, film: ContentId, update: impl FnOnce(&mut FilmHolders) -> T) -> T {
        update(lock(&self.by_film).get_or_insert_mut(film, FilmHolders::default))
    }

    /// Drops the providers of a blob's film, since their addresses may be outdated. Returns the film.
    pub(super) fn forget_providers(&self, id: BlobId) -> Option<ContentId> {
        let film = self.known_film_of(id)?;
        self.update(film, |holders| holders.in_directory = LastLookup::default());
        Some(film)
    }

    fn known_film_of(&self, id: BlobId) -> Option<ContentId> {
        self.films.find(id).map(|(film, _)| film.id)
    }

    /// The film that a blob belongs to. If that is unknown, it waits for arriving manifests.
    pub(super) async fn film_of(&self, id: BlobId) -> Option<ContentId> {
        if self.known_film_of(id).is_none() {
            let mut arriving = self.arriving.subscribe();
            let _ = timeout(MANIFEST_WAIT, arriving.wait_for(|count| *count == 0)).await;
        }
        self.known_film_of(id)
    }

    /// Like [`Self::film_of`], but also waits for the manifests in the cache to be read.
    pub(super) async fn cached_film_of(&self, id: BlobId) -> Option<ContentId> {
        if self.film_of(id).await.is_none() {
            let _ = timeout(CACHE_WAIT, self.films.scan_cache()).await;
        }
        self.known_film_of(id)
    }
}

impl Upstream {
    /// Indexes the manifests in the cache, and returns.
    pub async fn index_cached_manifests(&self) {
        self.holders.films.scan_cache().await;
    }

    /// The holders of a film: at once those that are known, then those of its current lookups.
    pub(super) fn holders_of(&self, film: ContentId) -> BoxStream<'_, LookupResult> {
        let siblings = self.siblings();
        let (known, on_chain) = self.holders.update(film, |holders| {
            let new = || {
                let search = self.search.clone();
                async move {
                    let nodes = search.sources(film, Scope::Line).await;
                    let is_complete =
                        nodes.as_ref().is_ok_and(|it| it.iter().all(Source::is_resolved));
                    (nodes.map(resolved), is_complete)
                }
            };
            let on_chain = holders.on_chain.current(Instant::now(), new);
            // Siblings hold parts, and were asked for this one.
            let is_other = |source: &&Source| siblings.iter().all(|it| it.peer != source.peer);
            let delivered = holders.delivered.iter().filter(is_other).cloned().map(guess);
            let found = holders.on_chain.found().chain(holders.in_directory.found());
            (delivered.chain(found).collect(), on_chain)
        });
        let current = async move {
            if let (Ok(nodes), _) = on_chain.await
                && !nodes.is_empty()
            {
                return Ok(nodes);
            }
            let search = self.search.clone();
            let new = move || async move {
                let found = search.sources(film, Scope::Providers).await.map(confirmed);
                let is_complete = found.as_ref().is_ok_and(|found| !found.is_empty());
                (found, is_complete)
            };
            self.holders.update(film, |it| it.in_directory.current(Instant::now(), new)).await.0
        };
        stream::once(ready(Ok(known))).chain(current.into_stream()).boxed()
    }
}

/// A source that may hold a blob.
pub(super) fn guess(source: Source) -> Candidate {
    Candidate { source, confirmed: false }
}

/// The sources that have a service record. The others are probably off, so a viewer does not wait for them first.
pub(super) fn resolved(sources: Vec<Source>) -> Vec<Candidate> {
    sources.into_iter().filter(Source::is_resolved).map(guess).collect()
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
        let holders = Holders::new(Arc::new(Films::new(None, None)));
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
        let outboard = Outboard::from_blob(&bytes).unwrap();
        let blob = Blob::new(manifest.id().into(), bytes.into(), outboard).unwrap();
        for source in sources.iter().chain(&sources[3..4]) {
            holders.record_delivery(&blob, source);
        }
        let latest = lock(&holders.by_film).pop(&manifest.id()).unwrap().delivered;
        assert_eq!(latest.iter().flat_map(|it| it.load).collect::<Vec<_>>(), [3, 5, 4, 2]);
    }

    #[tokio::test]
    async fn lookup_waits_for_an_arriving_manifest() {
        let holders = Holders::new(Arc::new(Films::new(None, None)));
        let shard = BlobId([1; 32]);
        let part = ShardEntry { id: ShardId(shard), len: 10 };
        let manifest = Manifest::new("video/mp4", vec![part]).unwrap();
        let bytes = manifest.encode();
        let len = u32::try_from(bytes.len()).unwrap();
        assert!(holders.arriving(&bytes, len + 1).is_none());
        let arriving = holders.arriving(&bytes, len).unwrap();
        let complete = async {
            tokio::task::yield_now().await;
            holders.films.learn(&manifest);
            drop(arriving);
        };
        let (found, ()) = tokio::join!(holders.film_of(shard), complete);
        assert_eq!(found, Some(manifest.id()));
        assert_eq!(holders.film_of(BlobId([2; 32])).await, None);
    }
}
