//! The records of this node's stores.

use crate::{
    announce::Inventory,
    cache::Cache,
    content::{BlobId, ContentId, ProviderRecord, ShardId},
    deny::DenyList,
    directory::ProvideClass,
    store::Origin,
};
use std::sync::Arc;

/// Records of the origin and of the relay's cache.
pub(crate) struct LocalInventory {
    pub(crate) origin: Option<Arc<Origin>>,
    /// Also `None` if cached blobs are not announced.
    pub(crate) cache: Option<Arc<Cache>>,
    /// What is not served, and therefore not announced.
    pub(crate) deny: DenyList,
}

impl Inventory for LocalInventory {
    fn class_of(&self, record: ProviderRecord) -> Option<ProvideClass> {
        let (ProviderRecord::Content(ContentId(id)) | ProviderRecord::Shard(ShardId(id))) = record;
        if self.deny.contains(id) {
            return None;
        }
        let is_in_origin = self.origin.as_ref().is_some_and(|origin| match record {
            ProviderRecord::Content(id) => {
                origin.holds_content(id) && !origin.is_resting(id.into())
            }
            ProviderRecord::Shard(id) => origin.holds_shard(id),
        });
        let cached = || match record {
            // Blobs that are only in memory do not count: they may be evicted at any time, without
            // a notification.
            ProviderRecord::Shard(ShardId(id)) => self.cache.as_ref()?.len_on_disk(id),
            // A relay cannot know whether a blob is a shard or a manifest. Sources are looked up
            // under both keys, so one record is enough.
            ProviderRecord::Content(_) => None,
        };
        if is_in_origin { Some(ProvideClass::Kept) } else { cached().map(|_| ProvideClass::Cached) }
    }

    fn origin_records_after(
        &self,
        after: Option<ProviderRecord>,
        limit: usize,
    ) -> Vec<ProviderRecord> {
        self.origin.as_ref().map(|origin| origin.records_after(after, limit)).unwrap_or_default()
    }

    fn origin_len(&self) -> usize {
        self.origin.as_ref().map_or(0, |origin| origin.record_count())
    }

    fn cached(&self, limit: usize) -> Vec<BlobId> {
        self.cache.as_ref().map(|cache| cache.most_recent(limit)).unwrap_or_default()
    }
}
