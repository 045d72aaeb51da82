//! Keeps the notes current, and has what is no longer served deleted from the cache.

use super::{Judge, Sources, inquiry::SIGHTING_LASTS};
use crate::{
    cache::Cache,
    catalogue::RegisteredContent,
    content::{BlobId, ContentId},
    store::Origin,
    verdict::{Audience, Elsewhere, Verdict, decide, is_evicted},
};
use futures::{StreamExt, stream};
use std::{collections::HashSet, sync::Arc, time::Duration};
use tokio::{
    sync::broadcast::{Receiver, error::RecvError},
    task::coop::consume_budget,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

/// Interval at which the cache is searched for films that are gone, and the number of its blobs that are looked at.
const SWEEP_INTERVAL: Duration = Duration::from_millis(if cfg!(test) { 100 } else { 60_000 });
const MAX_SWEPT: usize = 100_000;

/// Interval at which the super-node of a film without viewers is asked again.
const IDLE_SIGHTING_LASTS: Duration = SWEEP_INTERVAL.saturating_mul(60);

/// Least time between two walks over the rules' shards.
const ORDERS_PAUSE: Duration = Duration::from_millis(if cfg!(test) { 10 } else { 1000 });

/// Concurrent reviews of each task.
const PARALLEL: usize = 4;

impl Judge {
    /// Runs until `stop`. It gets all changes of the chain from this call on.
    pub(crate) fn run(self: Arc<Self>, stop: CancellationToken) -> impl Future<Output = ()> {
        let changes = self.sources.catalogue.as_ref().map(|it| it.index().changes());
        async move {
            let tasks = async {
                tokio::join!(
                    self.follow_chain(changes),
                    self.review_due(),
                    self.sweep(),
                    self.follow_orders_in_cache(),
                    self.follow_orders_in_origin(),
                )
            };
            tokio::join!(
                stop.run_until_cancelled(Box::pin(tasks)),
                self.sightings.keep_saved(&stop)
            );
        }
    }

    async fn follow_chain(&self, changes: Option<Receiver<Arc<[RegisteredContent]>>>) {
        let Some(mut changes) = changes else { return };
        loop {
            match changes.recv().await {
                Ok(changed) => {
                    for id in changed.iter().map(|content| content.id) {
                        if self.notes.outdate(id) || self.is_cached(id) {
                            self.notes.set_due(id);
                        }
                    }
                }
                Err(RecvError::Lagged(_)) => self.notes.outdate_all(),
                Err(RecvError::Closed) => return,
            }
        }
    }

    /// Has a film looked at soon, for example because it was pinned.
    pub(crate) fn review_soon(&self, id: ContentId) {
        self.notes.set_due(id);
    }

    async fn review_due(&self) {
        loop {
            let due = stream::iter(self.notes.take_due().await);
            due.for_each_concurrent(PARALLEL, |id| self.review(id, SIGHTING_LASTS)).await;
        }
    }

    /// Reviews the films of the cache, at intervals and after removals.
    async fn sweep(&self) {
        let Sources { cache: Some(cache), removals, deny, .. } = &self.sources else { return };
        let mut uploads = deny.uploads().clone();
        loop {
            tokio::select! {
                () = sleep(SWEEP_INTERVAL) => {}
                () = removals.changed() => {}
                Ok(()) = uploads.changed() => {}
            }

            let review = |id| match removals.contains(id) {
                // A partner's list does not show whether it has removed a film for the second time.
                true => self.review(id, Duration::ZERO),
                false => self.review(id, IDLE_SIGHTING_LASTS),
            };
            stream::iter(self.cached_films(cache).await)
                .for_each_concurrent(PARALLEL, review)
                .await;
        }
    }

    /// The films whose manifests are in the cache or in the index of films.
    async fn cached_films(&self, cache: &Cache) -> HashSet<ContentId> {
        let Sources { catalogue, films, removals, .. } = &self.sources;
        if catalogue.is_some() {
            films.scan_cache().await;
        }

        let mut ids = HashSet::from_iter(films.most_recent(MAX_SWEPT));
        for id in cache.most_recent(MAX_SWEPT).into_iter().map(ContentId) {
            if removals.contains(id) || self.notes.get(id).is_some() {
                ids.insert(id);
            }
            consume_budget().await;
        }
        ids
    }

    /// Brings the note of a film up to date, and evicts the film if its verdict demands that.
    async fn review(&self, id: ContentId, sighting_lasts: Duration) {
        consume_budget().await;
        let is_final = || self.sources.catalogue.as_ref().is_none_or(|it| it.is_final());
        let was_final = is_final();
        let is_read = self.notes.get(id).is_some_and(|note| note.is_read());
        let facts = self.facts(id);

        if decide(&facts, Audience::Viewers).is_gone() {
            // The state may be that of a block which was not final.
            self.notes.outdate(id);
        }
        if (!is_read || facts.end().is_some()) && self.inquire(id, Audience::Viewers).await.is_err()
        {
            return;
        }
        if self.wants_sighting(id, sighting_lasts) && self.search(id).await.is_err() {
            return;
        }

        let facts = self.facts(id);
        self.protect_shards(id, &facts);
        if is_evicted(&facts, was_final && is_final()) {
            self.evict(id).await;
        } else if let Some(film) = self.sources.films.peek(id).filter(|_| facts.is_channel_denied) {
            let shards: Vec<_> = film.manifest.shards().iter().map(|it| it.id.into()).collect();
            self.evict_forbidden(&shards).await;
        }
    }

    /// Whether to ask for the super-node of a film that is served. That of a pinned film is looked for in advance,
    /// since any account can register and retire the film while that node is drained.
    fn wants_sighting(&self, id: ContentId, sighting_lasts: Duration) -> bool {
        let Sources { cache: Some(cache), catalogue, films, .. } = &self.sources else {
            return false;
        };
        if self.facts(id).elsewhere == Elsewhere::Published {
            return !self.was_searched(id, sighting_lasts);
        }

        let is_unasked = self.notes.get(id).is_none_or(|note| note.search.is_none());
        catalogue.is_some() && is_unasked && cache.is_pinned(id.into()) && films.peek(id).is_some()
    }

    fn is_cached(&self, id: ContentId) -> bool {
        self.sources.cache.as_ref().is_some_and(|cache| cache.len_of(id.into()).is_some())
    }

    /// Deletes forbidden shards after each change of the rules, and once more for the fills that were running.
    async fn follow_orders_in_cache(&self) {
        let Sources { cache: Some(cache), deny, .. } = &self.sources else { return };
        let evict_all = async || {
            let films: Vec<_> = deny.rules().shards().values().cloned().collect();
            for shards in films {
                self.evict_forbidden(&shards).await;
            }
        };

        // First, since a denial ends the pins of single blobs.
        cache.adopt_films().await;
        let mut changes = deny.changes();
        loop {
            evict_all().await;
            sleep(ORDERS_PAUSE).await;
            if timeout(SWEEP_INTERVAL, changes.changed()).await.is_err() {
                evict_all().await;
                // `deny` has the sender.
                let _ = changes.changed().await;
            }
        }
    }

    /// Finds the stored films that new orders affect. Other nodes request their shards without their manifests.
    async fn follow_orders_in_origin(&self) {
        let Sources { origin: Some(origin), deny, .. } = &self.sources else { return };
        origin.indexed().await;

        let mut changes = deny.changes();
        let mut compared = HashSet::new();
        loop {
            let films = deny.rules().shards().clone();
            let mut new = films.iter().filter(|(id, _)| !compared.contains(*id));
            let are_shared = new.any(|(_, shards)| self.has_further_film(origin, shards));
            compared = films.into_keys().collect();

            if are_shared || !deny.rules().accounts().is_empty() {
                self.learn_affected(origin, are_shared).await;
            }
            sleep(ORDERS_PAUSE).await;
            // `deny` has the sender.
            let _ = changes.changed().await;
        }
    }

    /// Whether the origin has one of these shards for a film that the rules do not know.
    fn has_further_film(&self, origin: &Origin, shards: &[BlobId]) -> bool {
        shards.iter().any(|shard| {
            let rules = self.sources.deny.rules();
            let known = rules.films_with(*shard).filter(|film| origin.stored_share(*film) > 0);
            origin.uses_of(*shard) > known.count()
        })
    }

    /// Learns the recordings of denied channels. With `reads_all` it reads each manifest, and also learns the films
    /// that share shards with those of the rules.
    async fn learn_affected(&self, origin: &Origin, reads_all: bool) {
        let Sources { deny, films, .. } = &self.sources;
        let is_ruled = |shard| deny.rules().films_with(shard).next().is_some();

        for id in origin.ids_after(None, usize::MAX) {
            consume_budget().await;
            let is_denied = films.peek(id).is_none()
                && self.verdict(id.into(), Audience::Nodes) == Verdict::DeniedAccount;
            if (is_denied || reads_all)
                && let Some(manifest) = origin.manifest(id).await
                && (is_denied || manifest.shards().iter().any(|it| is_ruled(it.id.into())))
            {
                films.learn(&manifest);
                self.review(id, IDLE_SIGHTING_LASTS).await;
            }
        }
    }
}
