//! Starts the stores of a shard service, which serve while their indexes load.

use crate::{
    cache::Cache,
    content::{BlobId, ContentId, MAX_BLOB_LEN, Manifest},
    store::{DiskHealth, OpenStoreError, Origin},
};
use futures::{FutureExt, future::select_all};
use nsn_base::Problems;
use std::io;

/// The stores that a node has: at least one.
#[derive(Clone, Copy)]
pub(crate) struct Stores<'a> {
    pub(crate) origin: Option<&'a Origin>,
    pub(crate) cache: Option<&'a Cache>,
}

impl<'a> Stores<'a> {
    /// Keeps their folders locked, loads their indexes, and watches their disks. Returns only if the service cannot
    /// start. A relay needs no disk, since it has other sources.
    pub(crate) async fn watch_disks(self, problems: &Problems) -> OpenStoreError {
        let origin = self.origin.map(|it| it.watch_disk(problems, self.cache.is_none()).boxed());
        let cache = self.cache.map(|it| it.watch_disk().boxed());
        select_all([origin, cache].into_iter().flatten()).await.0
    }

    pub(crate) fn disks(self) -> impl Iterator<Item = &'a DiskHealth> {
        [self.origin.map(Origin::disk), self.cache.map(Cache::disk)].into_iter().flatten()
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

    /// Whether the node can serve nothing, since its only store has failed.
    pub(crate) fn has_failed(self) -> bool {
        let is_gone = |origin: &Origin| {
            let has_lost_all =
                origin.content_count() == 0 && origin.lacks_earlier_contents() == Some(true);
            has_lost_all || !origin.disk().is_readable()
        };
        self.cache.is_none() && self.origin.is_some_and(is_gone)
    }

    /// Like [`Self::manifest`], without waiting for a slow disk.
    pub(crate) async fn manifest_unless_slow(self, id: ContentId) -> Option<Manifest> {
        if let Some(origin) = self.origin
            && let Some(Some(manifest)) = origin.disk().unless_slow(origin.manifest(id)).await
        {
            return Some(manifest);
        }
        let cache = self.cache?;
        cache.disk().unless_slow(cache.manifest(id.into(), MAX_BLOB_LEN)).await??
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
