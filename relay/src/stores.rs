//! Starts the stores of a shard service, which serve while their indexes load.

use crate::{
    cache::Cache,
    content::{BlobId, ContentId, MAX_BLOB_LEN, Manifest},
    store::{FolderLock, OpenStoreError, Origin},
};
use std::io;

/// The stores that a node has.
#[derive(Clone, Copy)]
pub(crate) struct Stores<'a> {
    pub(crate) origin: Option<&'a Origin>,
    pub(crate) cache: Option<&'a Cache>,
}

impl Stores<'_> {
    /// Locks their folders against other processes.
    pub(crate) async fn lock(self) -> Result<Vec<FolderLock>, OpenStoreError> {
        let mut locks = Vec::new();
        if let Some(origin) = self.origin {
            locks.push(origin.lock().await?);
        }
        if let Some(cache) = self.cache {
            locks.push(cache.lock().await?);
        }
        Ok(locks)
    }

    /// Loads both indexes at the same time, since they may be on different disks.
    pub(crate) async fn load_indexes(self) -> Result<(), OpenStoreError> {
        tokio::try_join!(self.load_origin(), self.load_cache()).map(drop)
    }

    async fn load_origin(self) -> Result<(), OpenStoreError> {
        let Some(origin) = self.origin else { return Ok(()) };
        origin.load_index().await?;

        let status = origin.status();
        tracing::info!(target: "nsn::shards", contents = status.contents, bytes = status.bytes, "origin opened");
        Ok(())
    }

    async fn load_cache(self) -> Result<(), OpenStoreError> {
        let Some(cache) = self.cache else { return Ok(()) };
        cache.load_index().await?;

        let status = cache.status();
        tracing::info!(target: "nsn::shards", bytes = status.bytes, capacity = status.capacity, "cache opened");
        Ok(())
    }

    pub(crate) fn is_listed(self) -> bool {
        self.origin.is_none_or(Origin::is_listed)
    }

    pub(crate) fn is_indexed(self) -> bool {
        self.origin.is_none_or(Origin::is_indexed) && self.cache.is_none_or(Cache::is_indexed)
    }

    pub(crate) async fn listed(self) {
        if let Some(origin) = self.origin {
            origin.listed().await;
        }
    }

    pub(crate) async fn indexed(self) {
        if let Some(origin) = self.origin {
            origin.indexed().await;
        }
        if let Some(cache) = self.cache {
            cache.indexed().await;
        }
    }

    /// Adds what the disks have under an id to the incomplete indexes.
    pub(crate) async fn discover(self, id: BlobId) -> io::Result<()> {
        if let Some(cache) = self.cache {
            cache.discover(id).await;
        }
        match self.origin {
            Some(origin) => origin.discover(id).await,
            None => Ok(()),
        }
    }

    /// The manifest of a content, from either store.
    pub(crate) async fn manifest(self, id: ContentId) -> Option<Manifest> {
        if let Some(origin) = self.origin
            && let Some(manifest) = origin.manifest(id).await
        {
            return Some(manifest);
        }
        self.cache?.manifest(id.into(), MAX_BLOB_LEN).await.flatten()
    }
}
