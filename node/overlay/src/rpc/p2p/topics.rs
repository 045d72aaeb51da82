//! Topic messages over JSON-RPC, and the limits of the memory that they take.
//!
//! The server of `nsn-node` passes a [`SendQuota`] of the node's budget with each call. The SDK's server
//! does not say when a message has left, so there the number of subscriptions is limited instead.

use std::{
    collections::HashMap,
    future::Future,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use jsonrpsee::{
    PendingSubscriptionSink, SubscriptionMessage, SubscriptionSink, core::server::ConnectionId,
    types::ErrorObjectOwned,
};
use nsn_base::{
    send_budget::{CONNECTION_LIMIT, SendQuota},
    sync::lock,
};
use nsn_p2p::gossip::{Delivery, Item, Page, Subscription, Topic};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sp_core::Bytes;
use tokio::time::sleep;

use super::encoder::Encoder;
use crate::{
    handle::messages::{TopicMessage, deserialize_hex},
    rpc::errors::failed,
    users::Senders,
};

/// Maximum number of topic subscriptions on one connection: one for each topic.
const MAX_PER_CONNECTION: usize = Topic::ALL.len();

/// Maximum number of topic subscriptions at a server without a budget.
const MAX_SUBSCRIPTIONS: usize = 32;

/// Bytes of JSON that each message has at least beside its payload.
const FIELDS_LEN: usize = 224;

/// Bytes of JSON that a gap without a message has at least.
const GAP_LEN: usize = 128;

/// First and longest pause of a subscription whose next message does not fit.
const FIRST_PAUSE: Duration = Duration::from_millis(2);
const LONGEST_PAUSE: Duration = Duration::from_millis(250);

/// Payload of a message to publish, as `0x` and hexadecimal digits.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(transparent)]
#[schemars(inline)]
pub struct Payload(
    #[schemars(with = "String")]
    #[serde(deserialize_with = "deserialize_hex")]
    pub Bytes,
);

/// Answer of `p2p_v1_messages`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct MessagePage {
    /// The messages, oldest first.
    pub messages: Vec<TopicMessage>,
    /// The position to pass as `after` in the next call.
    pub next: String,
    /// Number of messages since `after` that have left the log, or are too large for a page. Those of
    /// other prefixes count too.
    pub missed: u64,
    /// Whether messages with the prefix may be missing between `after` and `next`: some have left the
    /// log, the node could not catch up, the node or its overlay has restarted, or `after` is a
    /// position of another node or topic.
    pub gap: bool,
}

impl MessagePage {
    /// Makes the answer, if the budget has room for it.
    pub(super) fn reserve(
        page: Page,
        senders: &Senders,
        quota: Option<&SendQuota>,
    ) -> Result<Self, ErrorObjectOwned> {
        let Page { deliveries, progress } = page;
        let bytes = deliveries.iter().map(encoded_len).sum();
        if quota.is_some_and(|quota| !quota.try_reserve(bytes, Instant::now())) {
            return Err(failed(
                "too many messages wait for this node's clients: try again in a second",
            ));
        }

        Ok(Self {
            messages: deliveries.into_iter().map(|it| TopicMessage::new(it, senders)).collect(),
            next: progress.position.to_string(),
            missed: progress.missed,
            gap: progress.has_gap,
        })
    }
}

/// The least length of a message in JSON, which has two hexadecimal digits for each byte of payload.
fn encoded_len(delivery: &Delivery) -> usize {
    delivery.message.payload.len() * 2 + FIELDS_LEN
}

/// Number of topic subscriptions of each connection, limited in total and per connection.
#[derive(Clone, Default)]
pub(super) struct SubscriptionLimits(Arc<Mutex<HashMap<ConnectionId, usize>>>);

/// Permit for one subscription, released on drop.
pub(super) struct SubscriptionPermit(SubscriptionLimits, ConnectionId);

impl SubscriptionLimits {
    /// Reserves a subscription for a connection.
    pub(super) fn reserve(
        &self,
        connection: ConnectionId,
        has_budget: bool,
    ) -> Result<SubscriptionPermit, ErrorObjectOwned> {
        let mut counts = lock(&self.0);
        if !has_budget && counts.values().sum::<usize>() >= MAX_SUBSCRIPTIONS {
            return Err(failed(format!(
                "this node already has {MAX_SUBSCRIPTIONS} subscriptions to topics, its maximum: close one, or use another node"
            )));
        }
        let count = counts.entry(connection).or_default();
        if *count >= MAX_PER_CONNECTION {
            return Err(failed(format!(
                "this connection has {MAX_PER_CONNECTION} subscriptions to topics, the maximum"
            )));
        }
        *count += 1;
        drop(counts);
        Ok(SubscriptionPermit(self.clone(), connection))
    }
}

impl Drop for SubscriptionPermit {
    fn drop(&mut self) {
        let mut counts = lock(&self.0.0);
        if let Some(count) = counts.get_mut(&self.1) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.1);
            }
        }
    }
}

/// Forwards topic messages until the subscriber disconnects or the node stops. A slow subscriber does not
/// affect others: it falls behind in the log, and holds no message while it waits.
pub(super) async fn forward_messages(
    pending: PendingSubscriptionSink,
    mut log: Subscription,
    wants_gaps: bool,
    encoder: Arc<Encoder>,
    quota: Option<SendQuota>,
    _permit: SubscriptionPermit,
) {
    // Fails if the subscriber has disconnected.
    let Ok(sink) = pending.accept().await else { return };
    let mut largest = 0;
    let mut pause = FIRST_PAUSE;

    while let Some(Some(item)) = unless_closed(&sink, log.peek_item(wants_gaps)).await {
        let bytes = match &item {
            Item::Message(delivery) => encoded_len(delivery),
            Item::Gap(..) => GAP_LEN,
        };
        largest = largest.max(bytes);
        let fits = match &quota {
            Some(quota) => quota.try_reserve(bytes, Instant::now()),
            None => (sink.max_capacity() - sink.capacity()) * largest <= CONNECTION_LIMIT,
        };
        if !fits {
            drop(item);
            sleep(pause).await;
            pause = (pause * 2).min(LONGEST_PAUSE);
            continue;
        }

        pause = FIRST_PAUSE;
        log.consume_item(&item);
        let is_sent = match encode(&sink, &encoder, item) {
            Some(message) => sink.send(message).await.is_ok(),
            None => false,
        };
        if !is_sent {
            // The connection can outlast the subscription.
            if let Some(quota) = &quota {
                quota.cancel(bytes, Instant::now());
            }
            break;
        }
    }
}

/// Awaits a future; `None` if the subscriber disconnects first.
async fn unless_closed<T>(sink: &SubscriptionSink, future: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        () = sink.closed() => None,
        output = future => Some(output),
    }
}

fn encode(sink: &SubscriptionSink, encoder: &Encoder, item: Item) -> Option<SubscriptionMessage> {
    encoder.encode(item).and_then(|text| SubscriptionMessage::new(sink.method_name(), sink.subscription_id(), &&*text))
        .inspect_err(|error| {
            tracing::warn!(target: "nsn::services", %error, "cannot encode a topic message as JSON");
        })
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use jsonrpsee::{RpcModule, core::EmptyServerParams};
    use nsn_p2p::{Standing, gossip::Topic};
    use nsn_testnet::Testnet;

    fn describe(Delivery { message, progress }: Delivery) -> TopicMessage {
        TopicMessage {
            topic: "bft".to_owned(),
            author: message.author.to_string(),
            author_key: hex::encode(message.author_key),
            created_ms: message.created_ms,
            payload: Bytes(message.payload.to_vec()),
            missed: progress.missed,
            account: None,
            position: String::new(),
            gap: progress.has_gap,
            sender: None,
            id: None,
        }
    }

    #[tokio::test]
    async fn slow_subscriber_gets_newest_and_missed_count() {
        const SENT: u64 = 40;
        let net = Testnet::start(2, |config| config.gossip.control_backlog = 4).await.unwrap();
        let [publisher, receiver] = &net.nodes[..] else { panic!("two nodes") };
        net.reputation.set(publisher.identity.key(), Some(Standing::NEUTRAL));
        let gossip = receiver.overlay.gossip.clone();
        let mut rpc = RpcModule::new(SubscriptionLimits::default());
        let subscribe =
            move |_, pending: PendingSubscriptionSink, topics: Arc<SubscriptionLimits>, _| {
                let messages = gossip.subscribe(Topic::Tasks).unwrap();
                let permit = topics.reserve(pending.connection_id(), false).unwrap();
                forward_messages(
                    pending,
                    messages,
                    false,
                    Arc::new(Encoder::new(describe)),
                    None,
                    permit,
                )
            };
        rpc.register_subscription("subscribe", "message", "unsubscribe", subscribe).unwrap();
        // The queue of its connection has room for one message.
        let mut subscription =
            rpc.subscribe("subscribe", EmptyServerParams::new(), 1).await.unwrap();

        for n in 0..SENT {
            let payload = n.to_be_bytes().to_vec();
            publisher.overlay.gossip.publish(Topic::Tasks, payload).await.unwrap();
        }
        let metric = "nsn_p2p_gossipsub_messages_sent_total{topic=\"tasks\"}";
        receiver.wait_for_metric(metric, SENT as f64).await.unwrap();
        let mut read = 0;
        let last = loop {
            let (message, _) = subscription.next::<TopicMessage>().await.unwrap().unwrap();
            read += 1;
            if read + message.missed == SENT {
                break message;
            }
        };
        assert!(last.missed > SENT / 2, "{last:?}");
        assert_eq!(last.payload.0, (SENT - 1).to_be_bytes(), "the newest is kept");
        let len = serde_json::to_string(&last).unwrap().len();
        assert!(len >= FIELDS_LEN + 2 * last.payload.len(), "more is reserved than sent");
        net.stop().await.unwrap();
    }

    #[test]
    fn subscription_permits_are_limited_and_released() {
        let limits = SubscriptionLimits::default();
        let reserve = |connection: usize| limits.reserve(ConnectionId(connection), false);
        let mut permits: Vec<_> = (0..MAX_SUBSCRIPTIONS).map(|n| reserve(n / 6).unwrap()).collect();
        let refused = reserve(99).err().unwrap();
        assert!(refused.message().contains("32 subscriptions"), "{refused}");
        assert!(limits.reserve(ConnectionId(99), true).is_ok());
        permits.pop();
        assert!(reserve(99).is_ok());
        let refused = reserve(0).err().unwrap();
        assert!(refused.message().contains("this connection has 6"), "{refused}");
        drop(permits);
        assert!(lock(&limits.0).is_empty());
    }
}
