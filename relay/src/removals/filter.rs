//! Decides whether a relay still serves a removed content, and deletes the others from its cache.

use super::Removals;
use crate::{
    cache::Cache,
    catalogue::Catalogue,
    content::{BlobId, ContentId, MAX_BLOB_LEN, Manifest},
    error::Refusal,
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

/// Time for which a super-node's last confirmation counts while searches are inconclusive.
const GRACE: Duration = Duration::from_mins(2);

/// Maximum number of cached verdicts, of about 200 bytes each.
const MAX_VERDICTS: NonZeroUsize = NonZeroUsize::new(4096).unwrap();

/// What keeps a removed content available.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Backing {
    Registration,
    SuperNode { confirmed_at: Instant },
    Nothing,
}

impl Backing {
    /// What is left of it after an inconclusive search.
    fn unconfirmed(self, now: Instant) -> Self {
        match self {
            Self::SuperNode { confirmed_at } if now < confirmed_at + GRACE => self,
            _ => Self::Nothing,
        }
    }

    /// Time until it is checked again. Reading the chain is cheap, unlike a search.
    fn max_age(self) -> Duration {
        match self {
            _ if cfg!(test) => Duration::from_millis(50),
            Self::Registration => Duration::from_secs(1),
            Self::SuperNode { .. } => Duration::from_secs(30),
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

    /// Refuses a removed content that is neither registered nor published with [`Refusal::NotFound`], and one that
    /// cannot be checked now with [`Refusal::Requests`]. Waits only for listed contents.
    pub(crate) async fn admit(&self, id: ContentId) -> Result<(), Refusal> {
        let is_served = !self.removals.contains(id)
            || Box::pin(self.is_published(id)).await?
            || Box::pin(self.backing(id)).await? != Backing::Nothing;
        if is_served { Ok(()) } else { Err(Refusal::NotFound) }
    }

    async fn is_published(&self, id: ContentId) -> Result<bool, Refusal> {
        let Some(origin) = &self.origin else { return Ok(false) };
        origin.discover_content(id).await.map_err(|_| Refusal::Internal)?;
        Ok(origin.is_published(id))
    }

    async fn backing(&self, id: ContentId) -> Result<Backing, Refusal> {
        let slot = Arc::clone(lock(&self.verdicts).get_or_insert(id, Arc::default));
        let mut verdict = slot.lock().await;
        if let Some(fresh) = verdict.filter(|it| it.made_at.elapsed() < it.backing.max_age()) {
            return Ok(fresh.backing);
        }

        let backing = self.check(id, verdict.map_or(Backing::Nothing, |it| it.backing)).await?;
        *verdict = Some(Verdict { backing, made_at: Instant::now() });
        Ok(backing)
    }

    /// Asks the chain, and then the providers. Fails if too many searches are running.
    async fn check(&self, id: ContentId, earlier: Backing) -> Result<Backing, Refusal> {
        if let Some(catalogue) = &self.catalogue
            && let Ok(Some(registration)) = catalogue.content(id).await
            && registration.is_active()
        {
            return Ok(Backing::Registration);
        }

        let _permit = self.searches.try_acquire().map_err(|_| Refusal::Requests)?;
        let found = timeout(SEARCH_TIMEOUT, self.upstream.has_publisher(id)).await;
        Ok(match found.ok().flatten() {
            Some(true) => Backing::SuperNode { confirmed_at: Instant::now() },
            Some(false) => Backing::Nothing,
            None => earlier.unconfirmed(Instant::now()),
        })
    }

    /// Deletes refused contents from the cache, at intervals and after removals of partners. Never returns.
    pub(crate) async fn sweep(self: Arc<Self>) {
        let evict_if_refused = async |id| {
            if self.admit(id).await == Err(Refusal::NotFound) {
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
        // A later sweep deletes it, when the cache knows its shards.
        if !self.cache.is_indexed() {
            return;
        }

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_confirmation_outlasts_an_inconclusive_search() {
        let now = Instant::now();
        let confirmed = Backing::SuperNode { confirmed_at: now };

        assert!(confirmed.unconfirmed(now + GRACE / 2) == confirmed);
        assert!(confirmed.unconfirmed(now + GRACE) == Backing::Nothing);
        assert!(Backing::Registration.unconfirmed(now) == Backing::Nothing);
    }
}
