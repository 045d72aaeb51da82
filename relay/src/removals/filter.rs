//! Decides whether a relay still serves a removed content, and deletes the others from its cache.

use super::Removals;
use crate::{
    cache::Cache,
    catalogue::Catalogue,
    content::{BlobId, ContentId, MAX_BLOB_LEN, Manifest},
    store::{Origin, films::Films},
    sync::lock,
    upstream::Upstream,
};
use futures::{StreamExt, stream};
use lru::LruCache;
use std::{
    collections::HashSet,
    num::NonZeroUsize,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::{sync::Semaphore, time::timeout};

/// Interval at which the cache is searched for removed contents, and the number of its blobs that are looked at.
const SWEEP_INTERVAL: Duration = Duration::from_millis(if cfg!(test) { 100 } else { 60_000 });
const MAX_SWEPT: usize = 100_000;

/// Maximum concurrent searches for a publisher: in total, and those of a sweep.
const MAX_SEARCHES: usize = 32;
const SWEEP_SEARCHES: usize = 4;

/// Maximum time of such a search. A page waits 5 s for a manifest, and then shows a player.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(4);

/// Maximum number of cached verdicts, of about 200 bytes each.
const MAX_VERDICTS: NonZeroUsize = NonZeroUsize::new(4096).unwrap();

/// What keeps a removed content available.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Backing {
    Registration,
    SuperNode,
    Nothing,
}

impl Backing {
    /// Time until it is checked again. Reading the chain is cheap, unlike a search.
    fn max_age(self) -> Duration {
        match self {
            _ if cfg!(test) => Duration::from_millis(50),
            Self::Registration => Duration::from_secs(1),
            Self::SuperNode => Duration::from_secs(30),
            Self::Nothing => Duration::from_secs(3),
        }
    }
}

/// The result of a check.
#[derive(Clone, Copy)]
struct Verdict {
    backing: Backing,
    made_at: Instant,
}

/// The last verdict on a content. It is locked during a check, so that concurrent requests share that.
type VerdictSlot = Arc<tokio::sync::Mutex<Option<Verdict>>>;

/// Applies the removals to a relay.
pub(crate) struct RemovalFilter {
    removals: Removals,
    origin: Option<Arc<Origin>>,
    cache: Arc<Cache>,
    films: Arc<Films>,
    catalogue: Option<Arc<dyn Catalogue>>,
    upstream: Arc<Upstream>,
    verdicts: Mutex<LruCache<ContentId, VerdictSlot>>,
    searches: Semaphore,
}

impl RemovalFilter {
    pub(crate) fn new(
        removals: Removals,
        origin: Option<Arc<Origin>>,
        cache: Arc<Cache>,
        films: Arc<Films>,
        catalogue: Option<Arc<dyn Catalogue>>,
        upstream: Arc<Upstream>,
    ) -> Self {
        let verdicts = Mutex::new(LruCache::sparse(MAX_VERDICTS));
        let searches = Semaphore::new(MAX_SEARCHES);
        Self { removals, origin, cache, films, catalogue, upstream, verdicts, searches }
    }

    /// Whether a content was removed, and is neither registered nor published. Waits only for listed contents.
    pub(crate) async fn refuses(&self, id: ContentId) -> bool {
        self.removals.contains(id)
            && !self.origin.as_ref().is_some_and(|origin| origin.is_published(id))
            && Box::pin(self.backing(id)).await == Backing::Nothing
    }

    async fn backing(&self, id: ContentId) -> Backing {
        let slot = Arc::clone(lock(&self.verdicts).get_or_insert(id, Arc::default));
        let mut verdict = slot.lock().await;

        if verdict.is_none_or(|it| it.made_at.elapsed() >= it.backing.max_age())
            && let Some(backing) = self.check(id).await
        {
            *verdict = Some(Verdict { backing, made_at: Instant::now() });
        }
        verdict.map_or(Backing::Nothing, |it| it.backing)
    }

    /// Asks the chain, and then the providers; `None` if too many searches are running.
    async fn check(&self, id: ContentId) -> Option<Backing> {
        if let Some(catalogue) = &self.catalogue
            && let Ok(Some(registration)) = catalogue.content(id).await
            && registration.is_active()
        {
            return Some(Backing::Registration);
        }

        let _permit = self.searches.try_acquire().ok()?;
        let found = timeout(SEARCH_TIMEOUT, self.upstream.has_publisher(id)).await;
        Some(if found == Ok(true) { Backing::SuperNode } else { Backing::Nothing })
    }

    /// Deletes refused contents from the cache, at intervals and after removals of partners. Never returns.
    pub(crate) async fn sweep(self: Arc<Self>) {
        let evict_if_refused = async |id| {
            if self.refuses(id).await {
                self.evict(id).await;
            }
        };
        loop {
            let _ = timeout(SWEEP_INTERVAL, self.removals.0.changed.notified()).await;
            stream::iter(self.cached()).for_each_concurrent(SWEEP_SEARCHES, evict_if_refused).await;
        }
    }

    /// The listed contents whose manifests are in the cache or in the index of films.
    fn cached(&self) -> HashSet<ContentId> {
        if lock(&self.removals.0.lists).is_empty() {
            return HashSet::new();
        }

        let on_disk = self.cache.most_recent(MAX_SWEPT).into_iter().map(ContentId);
        let all = on_disk.chain(self.films.most_recent(MAX_SWEPT));
        all.filter(|id| self.removals.contains(*id)).collect()
    }

    async fn manifest(&self, id: ContentId) -> Option<Manifest> {
        if let Some(film) = self.films.get(id) {
            return Some(film.manifest.clone());
        }
        match self.cache.manifest(id.into(), MAX_BLOB_LEN).await {
            Some(manifest) => manifest,
            None => self.origin.as_ref()?.manifest(id).await,
        }
    }

    /// Deletes a content from the cache, except for the shards that another known content has.
    pub(crate) async fn evict(&self, id: ContentId) {
        lock(&self.verdicts).pop(&id);
        self.films.scan_cache().await;
        let manifest = self.manifest(id).await;
        self.films.forget(id);

        let shards = manifest.iter().flat_map(Manifest::shards).map(|it| BlobId::from(it.id));
        let mut blobs: Vec<_> = shards.filter(|it| self.films.find(*it).is_none()).collect();
        // The manifest is the last one, so that the next sweep completes an interrupted eviction.
        blobs.push(id.into());
        blobs.retain(|blob| self.cache.len_of(*blob).is_some());

        for blob in blobs {
            if let Err(error) = self.cache.purge(blob).await {
                tracing::warn!(
                    target: "nsn::shards", content = %id, %blob, %error,
                    "cannot delete a removed content from the cache; check the disk"
                );
            }
        }
    }
}
