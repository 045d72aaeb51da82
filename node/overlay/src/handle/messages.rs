//! Messages of gossip as applications see them.

use nsn_base::input::parse_padded_hex;
use nsn_p2p::gossip::{self, Delivery, Filter, Item, Progress, Start, Topic};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, de::Error as _};
use sp_core::{Bytes, crypto::Ss58Codec as _};

use crate::{error::Error, users::Senders};

/// Maximum length of a prefix, in bytes.
const MAX_PREFIX: usize = 256;

/// Options for publishing a message.
#[derive(Clone, Copy, Debug, Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(transform = all_optional)]
#[non_exhaustive]
pub struct PublishOptions {
    /// Whether the call succeeds without a peer that subscribes to the topic. Then this node's
    /// readers with `own` get the message, and peers that connect before it expires.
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
    #[serde(serialize_with = "sp_core::bytes::serialize", deserialize_with = "deserialize_hex")]
    #[schemars(with = "String")]
    pub prefix: Vec<u8>,
    /// Whether the reader also gets the messages that this node publishes.
    pub own: bool,
    /// Whether a subscription also gets a gap that no message follows yet. Such an item has an empty
    /// `author` and no payload. Pages report each gap anyway.
    pub gaps: bool,
}

/// Reads hexadecimal bytes from JSON. The SDK's `Bytes` would count white space as digits, and so shift the others.
pub(crate) fn deserialize_hex<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: From<Vec<u8>>,
{
    let text = String::deserialize(deserializer)?;
    let invalid = |error| D::Error::custom(format!("invalid hexadecimal bytes: {error}"));
    parse_padded_hex(&text).map(T::from).map_err(invalid)
}

/// Corrects the schema of a parameter. The generator is set up for answers, which have all their fields.
fn all_optional(schema: &mut schemars::Schema) {
    schema.remove("required");
}

impl ReadOptions {
    pub(super) fn start_or(&self, default: Start) -> Result<Start, Error> {
        let Some(after) = &self.after else { return Ok(default) };
        after.parse().map(Start::After).map_err(Error::invalid)
    }

    pub(super) fn filter(&self) -> Result<Filter, Error> {
        if self.prefix.len() > MAX_PREFIX {
            return Err(Error::invalid(format!("a prefix has at most {MAX_PREFIX} bytes")));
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
    /// Whether messages may be missing since the previous one: they had left the log, the node
    /// could not catch up, or the node or its overlay has restarted.
    #[serde(default)]
    pub gap: bool,
    /// The account that has signed this message as a user (SS58); null for a message of the author
    /// itself, and for one that fails a check. The last 217 bytes of the payload are then its proof.
    #[serde(default)]
    pub sender: Option<String>,
    /// With a sender, the hash of what it has signed, as `0x` and 64 hexadecimal digits. A message
    /// that several nodes have published comes once for each, with the same id.
    #[serde(default)]
    pub id: Option<String>,
}

impl TopicMessage {
    /// Costs one database read if the author is bound, and two more for a sender.
    pub(crate) fn new(delivery: Delivery, senders: &Senders) -> Self {
        let Delivery { message, progress } = delivery;
        let sender = senders.of(&message);
        Self {
            topic: message.topic.label().to_owned(),
            author: message.author.to_string(),
            author_key: hex::encode(message.author_key),
            created_ms: message.created_ms,
            payload: Bytes(message.payload.to_vec()),
            missed: progress.missed,
            account: senders.accounts.address_of(&message.author_key),
            position: progress.position.to_string(),
            gap: progress.has_gap,
            sender: sender.as_ref().map(|it| it.account.to_ss58check()),
            id: sender.map(|it| format!("0x{}", hex::encode(it.id))),
        }
    }

    /// The item for a gap that no message follows yet.
    pub(crate) fn of_gap(topic: Topic, progress: Progress) -> Self {
        Self {
            topic: topic.label().to_owned(),
            author: String::new(),
            author_key: String::new(),
            created_ms: 0,
            payload: Bytes(Vec::new()),
            missed: progress.missed,
            account: None,
            position: progress.position.to_string(),
            gap: true,
            sender: None,
            id: None,
        }
    }
}

/// A subscription to a topic. A slow one loses the oldest messages, and never delays the node.
pub struct Subscription {
    pub(crate) log: gossip::Subscription,
    pub(crate) wants_gaps: bool,
    pub(crate) senders: Senders,
}

impl Subscription {
    /// The next message; `None` if none can follow, since the node stops. Cancel safe.
    pub async fn recv(&mut self) -> Option<TopicMessage> {
        let item = self.log.peek_item(self.wants_gaps).await?;
        self.log.consume_item(&item);
        Some(match item {
            Item::Message(delivery) => TopicMessage::new(delivery, &self.senders),
            Item::Gap(topic, progress) => TopicMessage::of_gap(topic, progress),
        })
    }
}
