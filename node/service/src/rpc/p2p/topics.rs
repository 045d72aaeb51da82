//! Topic messages over JSON-RPC, for programs that run beside the node.

use std::{
    collections::HashMap,
    future::Future,
    sync::{Arc, Mutex},
    time::Duration,
};

use jsonrpsee::{
    PendingSubscriptionSink, SubscriptionMessage, SubscriptionSink,
    core::server::ConnectionId,
    types::{ErrorObject, ErrorObjectOwned},
};
use nsn_base::sync::lock;
use nsn_p2p::{
    GossipHandle,
    gossip::{Message, PublishError, Topic},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sp_core::Bytes;
use tokio::time::sleep;

use crate::{
    overlay::TopicSubscription,
    rpc::{bad_argument, code, failed},
};

/// Maximum number of topic subscriptions on one connection: one for each topic.
const MAX_PER_CONNECTION: usize = 6;

/// Maximum bytes of JSON queued on the connection of a slow subscriber; one message of any size is
/// always allowed. The RPC server limits only the number of queued messages, and one may take 32
/// MiB.
const MAX_UNREAD: usize = 4 << 20;

/// Interval of checking whether a slow subscriber has read its queue.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Maximum number of topic subscriptions on the node. Subscribers of a topic share one backlog;
/// each adds only the messages queued on its connection, see [`MAX_UNREAD`].
const MAX_SUBSCRIPTIONS: usize = 32;

/// Payload of a message to publish, as `0x` and hexadecimal digits.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(transparent)]
#[schemars(inline)]
pub struct Payload(#[schemars(with = "String")] pub Bytes);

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
    /// Number of messages that this subscription has lost so far because it was read too slowly.
    pub missed: u64,
}

impl TopicMessage {
    fn new(message: &Message, missed: u64) -> Self {
        Self {
            topic: message.topic.label().to_owned(),
            author: message.author.to_string(),
            author_key: hex::encode(message.author_key),
            created_ms: message.created_ms,
            payload: Bytes(message.payload.to_vec()),
            missed,
        }
    }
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
    ) -> Result<SubscriptionPermit, ErrorObjectOwned> {
        let mut counts = lock(&self.0);
        if counts.values().sum::<usize>() >= MAX_SUBSCRIPTIONS {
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

/// Publishes a message. The error code distinguishes invalid arguments from failures of the node.
pub(super) async fn publish(
    gossip: &GossipHandle,
    topic: Topic,
    payload: Vec<u8>,
) -> Result<(), ErrorObjectOwned> {
    gossip.publish(topic, payload).await.map_err(|error| match error {
        PublishError::TooLarge { .. }
        | PublishError::InvalidPayload(_)
        | PublishError::NotBound { .. }
        | PublishError::NotValidator(_) => bad_argument(error),
        PublishError::RateLimited { retry_after_ms, .. } => {
            let data = serde_json::json!({ "retry_after_ms": retry_after_ms });
            ErrorObject::owned(code::FAILED, error.to_string(), Some(data))
        }
        PublishError::Closed(_) => {
            ErrorObject::owned(code::SERVICE_DOWN, error.to_string(), None::<()>)
        }
        error => failed(error),
    })
}

/// Forwards topic messages until the subscriber disconnects or the node stops. A slow subscriber
/// does not affect others: its own subscription drops the oldest messages.
pub(super) async fn forward_messages(
    pending: PendingSubscriptionSink,
    mut messages: TopicSubscription,
    permit: SubscriptionPermit,
) {
    // Fails if the subscriber has disconnected.
    let Ok(sink) = pending.accept().await else { return };
    let mut largest = 0;
    while let Some(Some(message)) = unless_closed(&sink, messages.recv()).await {
        // JSON contains two hexadecimal digits for each byte of the payload.
        largest = largest.max(message.payload.len() * 2);
        let unread = || sink.max_capacity() - sink.capacity();
        while unread() * largest > MAX_UNREAD && !sink.is_closed() {
            sleep(POLL_INTERVAL).await;
        }
        let message = TopicMessage::new(&message, messages.missed());
        let Some(message) = encode(&sink, &message) else { break };
        if sink.send(message).await.is_err() {
            break;
        }
    }
    drop(permit);
}

/// Awaits a future; `None` if the subscriber disconnects first.
async fn unless_closed<T>(sink: &SubscriptionSink, future: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        output = future => Some(output),
        () = sink.closed() => None,
    }
}

fn encode(sink: &SubscriptionSink, message: &TopicMessage) -> Option<SubscriptionMessage> {
    SubscriptionMessage::new(sink.method_name(), sink.subscription_id(), message)
        .inspect_err(|error| {
            tracing::warn!(target: "nsn::services", %error, "cannot encode a topic message as JSON");
        })
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use jsonrpsee::{RpcModule, core::EmptyServerParams};
    use nsn_p2p::Standing;
    use nsn_testnet::Testnet;
    use tokio::sync::watch;

    #[tokio::test]
    async fn slow_subscriber_gets_newest_and_missed_count() {
        const SENT: u64 = 40;
        let net = Testnet::start(2, |config| config.gossip.control_backlog = 4).await.unwrap();
        let [publisher, receiver] = &net.nodes[..] else { panic!("two nodes") };
        net.reputation.set(publisher.identity.key(), Some(Standing::NEUTRAL));
        let overlay = watch::Sender::new(Some(receiver.overlay.clone()));
        let mut rpc = RpcModule::new(SubscriptionLimits::default());
        let subscribe =
            move |_, pending: PendingSubscriptionSink, topics: Arc<SubscriptionLimits>, _| {
                let messages = TopicSubscription::new(Topic::Tasks, overlay.subscribe());
                let permit = topics.reserve(pending.connection_id()).unwrap();
                forward_messages(pending, messages, permit)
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
        net.stop().await.unwrap();
    }

    #[test]
    fn subscription_permits_are_limited_and_released() {
        let limits = SubscriptionLimits::default();
        let reserve = |connection: usize| limits.reserve(ConnectionId(connection));
        let mut permits: Vec<_> = (0..MAX_SUBSCRIPTIONS).map(|n| reserve(n / 6).unwrap()).collect();
        let refused = reserve(99).err().unwrap();
        assert!(refused.message().contains("32 subscriptions"), "{refused}");
        permits.pop();
        assert!(reserve(99).is_ok());
        let refused = reserve(0).err().unwrap();
        assert!(refused.message().contains("this connection has 6"), "{refused}");
        drop(permits);
        assert!(lock(&limits.0).is_empty());
    }
}
