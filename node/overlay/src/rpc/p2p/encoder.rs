//! Encodes each message once for all of its subscribers.

use std::sync::{Arc, Mutex};

use lru::LruCache;
use nsn_base::sync::lock;
use nsn_p2p::gossip::{Delivery, Item, Progress};
use serde_json::value::{RawValue, to_raw_value};

use crate::handle::messages::TopicMessage;

/// Bytes of JSON that are kept: those of three of the largest messages of a control topic.
const MAX_BYTES: usize = 8 << 20;

/// A cache of recent messages in JSON. Subscribers that have lost the same get the same text.
pub(super) struct Encoder {
    describe: Box<dyn Fn(Delivery) -> TopicMessage + Send + Sync>,
    cache: Mutex<Cache>,
}

struct Cache {
    texts: LruCache<Progress, Arc<RawValue>>,
    bytes: usize,
}

impl Encoder {
    pub(super) fn new(describe: impl Fn(Delivery) -> TopicMessage + Send + Sync + 'static) -> Self {
        let cache = Cache { texts: LruCache::unbounded(), bytes: 0 };
        Self { describe: Box::new(describe), cache: Mutex::new(cache) }
    }

    pub(super) fn encode(&self, item: Item) -> serde_json::Result<Arc<RawValue>> {
        let delivery = match item {
            Item::Message(delivery) => delivery,
            Item::Gap(topic, progress) => {
                return to_raw_value(&TopicMessage::of_gap(topic, progress)).map(Arc::from);
            }
        };

        let Cache { texts, bytes } = &mut *lock(&self.cache);
        let progress = delivery.progress;
        if let Some(text) = texts.get(&progress) {
            return Ok(Arc::clone(text));
        }

        let text: Arc<RawValue> = to_raw_value(&(self.describe)(delivery))?.into();
        *bytes += text.get().len();
        texts.put(progress, Arc::clone(&text));
        while *bytes > MAX_BYTES
            && let Some((_, oldest)) = texts.pop_lru()
        {
            *bytes -= oldest.get().len();
        }
        Ok(text)
    }
}
