//! Removes contents from a relay's cache that the chain does not keep any more, because they have
//! ended, or were retired or taken down. Contents that were never registered stay.

use crate::{
    cache::Cache, catalogue::Catalogue, content::ContentId, handle::Relay,
    store::films::cached_manifests,
};
use futures::StreamExt;
use std::{pin::pin, sync::Arc, time::Duration};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// Interval at which the contents of the cache are looked up on the chain.
const INTERVAL: Duration = Duration::from_millis(if cfg!(test) { 500 } else { 3_600_000 });

/// Looks up the contents in `cache` until `stop`, and removes ended ones through `relay`.
pub(crate) async fn remove_ended(
    relay: Relay,
    cache: Arc<Cache>,
    catalogue: Arc<dyn Catalogue>,
    stop: CancellationToken,
) {
    let removing = async {
        loop {
            sleep(INTERVAL).await;
            let mut manifests = pin!(cached_manifests(&cache));
            while let Some(manifest) = manifests.next().await {
                remove_if_ended(&relay, &*catalogue, manifest.id()).await;
            }
        }
    };
    tokio::select! {
        () = removing => {}
        () = stop.cancelled() => {}
    }
}

async fn remove_if_ended(relay: &Relay, catalogue: &dyn Catalogue, id: ContentId) {
    if !matches!(catalogue.content(id).await, Ok(Some(content)) if !content.is_active()) {
        return;
    }
    match relay.purge(id.into()).await {
        Ok(_) => tracing::info!(
            target: "nsn::shards", content = %id,
            "content removed from the cache: it has ended, or was retired or taken down"
        ),
        Err(error) => tracing::warn!(
            target: "nsn::shards", content = %id, %error,
            "cannot remove an ended content from the cache"
        ),
    }
}
