//! Messages of gossip as applications see them.

use std::{
    num::NonZeroUsize,
    sync::{Arc, Mutex},
};

use lru::LruCache;
use nsn_base::sync::lock;
use nsn_p2p::{
    OverlayKey,
    gossip::{self, Delivery, Filter, Message, Start},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sp_core::Bytes;

use super::OverlayError;
use crate::handles::Handles;

/// Maximum length of a prefix, in bytes.
const MAX_PREFIX: usize = 256;

/// Maximum number of cached authors, 300 bytes each.
const MAX_AUTHORS: NonZeroUsize = NonZeroUsize::new(4_096).unwrap();

/// Options for publishing a message.
#[derive(Clone, Copy, Debug, Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(transform = all_optional)]
#[non_exhaustive]
pub struct PublishOptions {
    /// Whether the call succeeds without a peer that subscribes to the topic. Then only this node's
    /// readers with `own` get the message.
    pub allow_no_peers: bool,
}

/// Options for reading a topic.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(transform = all_optional)]
#[non_exhaustive]
pub struct ReadOptions {
    /// The `position` of the last message that the reader has got, or the `next` of a page.
    pub after: Option<String>,
    /// The first bytes of the wanted payloads, at most 256. In JSON, `0x` and hexadecimal digits.
    #[serde(with = "sp_core::bytes")]
    #[schemars(with = "String")]
    pub prefix: Vec<u8>,
    /// Whether the reader also gets the messages that this node publishes.
    pub own: bool,
}

/// Corrects the schema of a parameter. The generator is set up for answers, which have all their fields.
fn all_optional(schema: &mut schemars::Schema) {
    schema.remove("required");
}

impl ReadOptions {
    pub(super) fn start_or(&self, default: Start) -> Result<Start, OverlayError> {
        let Some(after) = &self.after else { return Ok(default) };
        after.parse().map(Start::After).map_err(OverlayError::invalid)
    }

    pub(super) fn filter(&self) -> Result<Filter, OverlayError> {
        if self.prefix.len() > MAX_PREFIX {
            return Err(OverlayError::invalid(format!("a prefix has at most {MAX_PREFIX} bytes")));
        }
        Ok(Filter { prefix: self.prefix.clone(), has_own: self.own })
    }
}

/// A message of a topic.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TopicMessage {
    /// Short name of the topic.
    pub topic: String,
    /// PeerId of the author, which signed the message.
    pub author: String,
    /// The author's overlay key, 64 hexadecimal digits.
    pub author_key: String,
    /// Creation time set by the author, in milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// Payload as `0x` and hexadecimal digits. The node does not interpret it.
    #[schemars(with = "String")]
    pub payload: Bytes,
    /// Number of messages that this subscription or page has lost so far, because they had left the
    /// node's log. Those of other prefixes count too.
    pub missed: u64,
    /// The account that the author is bound to (SS58); null if it is unbound.
    pub account: Option<String>,
    /// Opaque place of this message in the log of this node. Pass it as `after` to continue.
    #[serde(default)]
    pub position: String,
    /// Whether messages may be missing since the previous one: they had left the log, or the node or
    /// its overlay has restarted.
    #[serde(default)]
    pub gap: bool,
}

/// A subscription to a topic. A slow one loses the oldest messages, and never delays the node.
pub struct Subscription {
    pub(crate) log: gossip::Subscription,
    pub(crate) authors: Arc<Authors>,
}

impl Subscription {
    /// The next message; `None` if none can follow, since the node stops. Cancel safe.
    pub async fn recv(&mut self) -> Option<TopicMessage> {
        let delivery = self.log.peek().await?;
        self.log.consume(&delivery);
        Some(self.authors.describe(delivery))
    }
}

/// The names of an author, at a revision of the chain's reputation.
#[derive(Clone)]
struct Author {
    revision: u64,
    peer_id: String,
    key: String,
    account: Option<String>,
}

/// A cache of authors, so that a thousand readers of a message cost one database read.
pub(crate) struct Authors {
    node: Arc<Handles>,
    cache: Mutex<LruCache<OverlayKey, Author>>,
}

impl Authors {
    pub(super) fn new(node: Arc<Handles>) -> Self {
        Self { node, cache: Mutex::new(LruCache::sparse(MAX_AUTHORS)) }
    }

    pub(crate) fn describe(&self, delivery: Delivery) -> TopicMessage {
        let Delivery { message, progress } = delivery;
        let author = self.author_of(&message);
        TopicMessage {
            topic: message.topic.label().to_owned(),
            author: author.peer_id,
            author_key: author.key,
            created_ms: message.created_ms,
            payload: Bytes(message.payload.to_vec()),
            missed: progress.missed,
            account: author.account,
            position: progress.position.to_string(),
            gap: progress.has_gap,
        }
    }

    fn author_of(&self, message: &Message) -> Author {
        let key = message.author_key;
        let revision = *self.node.chain.changes().borrow();
        if let Some(author) = lock(&self.cache).get(&key).filter(|it| it.revision == revision) {
            return author.clone();
        }

        let is_bound = self.node.chain.scores(&key).is_some();
        let account = self.node.address_of(&key);
        let author = Author {
            revision,
            peer_id: message.author.to_string(),
            key: hex::encode(key),
            account,
        };
        // While finality lags, the view has a binding before the settled block.
        if is_bound == author.account.is_some() {
            lock(&self.cache).put(key, author.clone());
        }
        author
    }
}
