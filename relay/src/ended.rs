//! Removes contents from a relay's cache that the chain does not keep any more, because they have
//! ended or were retired. Contents that were never registered stay. Those that root has taken down are
//! denied, which deletes their shards and needs their manifests.

use crate::{
    cache::Cache,
    catalogue::{Catalogue, ContentState},
    content::ContentId,
    handle::Relay,
    store::films::{Films, cached_manifests},
};
use futures::StreamExt;
use std::{pin::pin, sync::Arc, time::Duration};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// Interval at which the contents of the cache are looked up on the chain.
const INTERVAL: Duration = Duration::from_millis(if cfg!(test) { 3000 } else { 3_600_000 });

/// Interval at which the contents that were used last are looked up, and their number. So a film that is
/// taken back while people watch it goes within seconds.
const WATCHED_INTERVAL: Duration = Duration::from_millis(if cfg!(test) { 100 } else { 10_000 });
const MAX_WATCHED: usize = 32;

/// Looks up the contents in `cache` until `stop`, and removes ended ones through `relay`.
pub(crate) async fn remove_ended(
    relay: Relay,
    (cache, films): (Arc<Cache>, Arc<Films>),
    catalogue: Arc<dyn Catalogue>,
    stop: CancellationToken,
) {
    let state = async |id| {
        let was_final = catalogue.is_final();
        let content = catalogue.content(id).await.ok()??;
        (was_final && catalogue.is_final()).then_some(content.state)
    };
    let all = async {
        loop {
            sleep(INTERVAL).await;
            let mut manifests = pin!(cached_manifests(&cache));
            while let Some(id) = manifests.next().await.map(|manifest| manifest.id()) {
                if matches!(state(id).await, Some(ContentState::Ended | ContentState::Retired)) {
                    remove(&relay, id).await;
                }
            }
        }
    };
    let watched = async {
        loop {
            sleep(WATCHED_INTERVAL).await;
            for id in films.most_recent(MAX_WATCHED) {
                // An ended film may still be served by its publisher's super-node.
                if cache.len_of(id.into()).is_some()
                    && state(id).await == Some(ContentState::Retired)
                {
                    remove(&relay, id).await;
                }
            }
        }
    };
    stop.run_until_cancelled(async { tokio::join!(all, watched) }).await;
}

async fn remove(relay: &Relay, id: ContentId) {
    match relay.purge(id.into()).await {
        Ok(_) => tracing::info!(
            target: "nsn::shards", content = %id,
            "content removed from the cache: it has ended, or was retired"
        ),
        Err(error) => tracing::warn!(
            target: "nsn::shards", content = %id, %error,
            "cannot remove an ended content from the cache"
        ),
    }
}
