//! Looks on the disks for what a request names, while the indexes of the stores load.

use super::Lookup;
use crate::{
    content::{BlobId, ContentId},
    error::Refusal,
    stores::Stores,
};
use std::time::Duration;
use tokio::time::timeout;

/// Time after which a question about several ids is refused as busy. What was found stays in the index, so the next
/// attempt gets further.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(2);

impl Lookup {
    pub(crate) fn stores(&self) -> Stores<'_> {
        Stores {
            origin: self.origin.as_deref(),
            cache: self.relay.as_ref().map(|relay| &*relay.cache),
        }
    }

    /// Makes a stored blob known to the lookup. The origin's disk, which is usually the slower one, is asked last.
    pub(crate) async fn discover(&self, id: BlobId) -> Result<(), Refusal> {
        let stores = self.stores();
        if stores.is_indexed() || self.live.blob(id).is_some() {
            return Ok(());
        }

        if let Some(cache) = stores.cache {
            Box::pin(cache.discover(id)).await;
            if cache.len_of(id).is_some() {
                return Ok(());
            }
        }
        let Some(origin) = stores.origin else { return Ok(()) };
        Box::pin(origin.discover(id)).await.map_err(|_| Refusal::Internal)
    }

    /// Like [`Self::discover`], before [`Self::find`], which has other sources while the origin's disk is slow.
    pub(crate) async fn discover_unless_slow(&self, id: BlobId) -> Result<(), Refusal> {
        let Some(disk) = self.origin.as_ref().map(|origin| origin.disk()) else {
            return self.discover(id).await;
        };
        match disk.unless_slow(self.discover(id)).await {
            Some(Err(refusal)) if !disk.is_slow() => Err(refusal),
            _ => Ok(()),
        }
    }

    /// Prepares the answer to a question about blobs.
    pub(crate) async fn discover_blobs(&self, ids: &[BlobId]) -> Result<(), Refusal> {
        let all = async {
            for id in ids {
                self.discover(*id).await?;
            }
            Ok(())
        };
        timeout(QUESTION_TIMEOUT, all).await.unwrap_or(Err(Refusal::Requests))
    }

    /// Prepares the answer to a question about contents.
    pub(crate) async fn discover_contents(&self, ids: &[ContentId]) -> Result<(), Refusal> {
        let Some(origin) = &self.origin else { return Ok(()) };
        let all = async {
            for id in ids {
                origin.discover_content(*id).await.map_err(|_| Refusal::Internal)?;
            }
            Ok(())
        };
        timeout(QUESTION_TIMEOUT, all).await.unwrap_or(Err(Refusal::Requests))
    }

    /// Whether a blob is in an origin whose index loads. The prefetcher would take the shards after it for missing.
    pub(crate) fn is_in_unindexed_origin(&self, id: BlobId) -> bool {
        self.origin
            .as_ref()
            .is_some_and(|origin| !origin.is_indexed() && origin.len_of(id).is_some())
    }
}
