//! The channels that recent parts belong to, so that their traffic counts under the channel.

use crate::{catalogue::Channel, content::BlobId, sync::lock};
use lru::LruCache;
use std::{
    num::NonZeroUsize,
    sync::{Arc, Mutex},
};

/// Maximum number of parts, of about 100 bytes each: two minutes of 16 channels with four qualities.
const MAX_PARTS: NonZeroUsize = NonZeroUsize::new(16_384).unwrap();

/// The channel of each recent part.
pub(crate) struct PartOwners(Mutex<LruCache<BlobId, Arc<Channel>>>);

impl Default for PartOwners {
    fn default() -> Self {
        Self(Mutex::new(LruCache::sparse(MAX_PARTS)))
    }
}

impl PartOwners {
    pub(super) fn insert(&self, part: BlobId, channel: Arc<Channel>) {
        lock(&self.0).put(part, channel);
    }

    pub(crate) fn channel_of(&self, part: BlobId) -> Option<Arc<Channel>> {
        lock(&self.0).get(&part).cloned()
    }
}
