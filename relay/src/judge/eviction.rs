//! Deletes from the cache what is gone or forbidden, and nothing that another film needs.

use super::{Judge, Sources, inquiry::MAX_SHARING};
use crate::{
    cache::Cache,
    content::{BlobId, ContentId, Manifest},
    stores::Stores,
    verdict::{Audience, Verdict},
};
use std::collections::HashSet;
use tokio::task::coop::consume_budget;

impl Judge {
    /// Deletes a film from the cache, except for the shards that another film has.
    pub(crate) async fn evict(&self, id: ContentId) {
        let Sources { cache: Some(cache), origin, films, .. } = &self.sources else { return };
        // A later sweep deletes it, when the cache knows its shards.
        if !cache.is_indexed() {
            return;
        }

        films.scan_cache().await;
        let manifest = match films.peek(id) {
            Some(film) => Some(film.manifest.clone()),
            None => Stores { origin: origin.as_deref(), cache: Some(cache) }.manifest(id).await,
        };
        films.forget(id);
        // Any manifest can list the shards that have single pins.
        let pinned_manifest = manifest.as_ref().filter(|_| cache.is_pinned(id.into()));
        if pinned_manifest.is_some() || cache.is_film_pinned(id).await {
            cache.unpin_film(id, pinned_manifest).await;
        }

        let shards = manifest.iter().flat_map(Manifest::shards).map(|it| BlobId::from(it.id));
        let mut shards: HashSet<_> = shards.filter(|it| films.find(*it).is_none()).collect();
        shards.retain(|shard| !cache.is_pinned(*shard));

        // The manifest is the last one, so that the next sweep completes an interrupted eviction.
        let mut blobs: Vec<_> = shards.into_iter().chain([id.into()]).collect();
        blobs.retain(|blob| cache.len_of(*blob).is_some());
        for blob in &blobs {
            purge(cache, *blob).await;
        }
        if !blobs.is_empty() {
            tracing::info!(
                target: "nsn::shards", content = %id,
                "content removed from the cache: it was removed or retired, or has ended"
            );
        }
    }

    /// Deletes those of these shards that are forbidden. Manifests stay, since they name the shards after a restart.
    pub(super) async fn evict_forbidden(&self, shards: &[BlobId]) {
        let Sources { cache: Some(cache), films, .. } = &self.sources else { return };
        for &shard in shards {
            consume_budget().await;
            if cache.len_of(shard).is_none() || self.is_offered(shard) {
                continue;
            }

            films.scan_cache().await;
            let verdict = self.check_blob(shard, Audience::Nodes).await.unwrap_or_default();
            // The other film may be the earlier one, which a chain that cannot be read does not show.
            let is_shared = verdict == Verdict::DeniedAccount
                && films
                    .with_shard(shard, MAX_SHARING)
                    .iter()
                    .any(|it| self.is_offered(it.id.into()));
            if verdict.is_forbidden() && !is_shared {
                purge(cache, shard).await;
            }
        }
    }
}

async fn purge(cache: &Cache, blob: BlobId) {
    if let Err(error) = cache.purge(blob).await {
        tracing::warn!(
            target: "nsn::shards", %blob, %error,
            "cannot delete a blob that is no longer served from the cache; check the disk"
        );
    }
}
