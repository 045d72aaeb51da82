//! The handle for publishing, subscribing and explaining scores.

use super::{
    Config, Excess, GossipMetrics, LogWriter, Logs, PeerScore, Subscription, Topic, logs::WeakLogs,
};
use crate::{Closed, OverlayKey, PeerId};
use libp2p::bytes::Bytes;
use thiserror::Error;
use tokio::sync::{mpsc, oneshot};

/// A message that passed validation.
#[derive(Clone, Debug, PartialEq)]
pub struct Message {
    /// The topic on which it arrived.
    pub topic: Topic,
    /// The peer that created and signed it.
    pub author: PeerId,
    /// The author's key.
    pub author_key: OverlayKey,
    /// Creation time by the author's clock, in milliseconds since the Unix epoch. Validation limits
    /// how far it is from this node's time.
    pub created_ms: u64,
    /// The topic's payload. Its content is not validated; that is up to the subscriber.
    pub payload: Bytes,
}

/// Why publishing failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum PublishError {
    /// The payload is larger than the topic allows.
    #[error("message of {size} bytes exceeds the limit of {limit} bytes for topic {topic}")]
    TooLarge {
        /// The topic.
        topic: Topic,
        /// Length of the payload in bytes.
        size: usize,
        /// The topic's limit in bytes.
        limit: usize,
    },
    /// The payload is invalid for the topic; every peer would reject it.
    #[error(
        "invalid payload: topic {0} accepts only content announcements, or a payload that does not begin with the byte 1"
    )]
    InvalidPayload(Topic),
    /// Only validators may publish on this topic.
    #[error("only keys bound to current validators may publish on {0}")]
    NotValidator(Topic),
    /// No connected peer subscribes to the topic.
    #[error("no connected peer subscribes to {0}")]
    NoPeers(Topic),
    /// The send queues of all peers are full.
    #[error("send queues of all {0} peers are full: try again in a second")]
    QueuesFull(usize),
    /// gossipsub failed for another reason.
    #[error("the message could not be published: {0}")]
    Failed(String),
    /// The overlay is not running.
    #[error(transparent)]
    Closed(#[from] Closed),
    /// Peers would drop the message, since this node has used up its rate limit.
    #[error(
        "rate limit for topic {topic} exceeded: try again in {retry_after_ms} ms{}",
        if *is_bound { "" } else { ", or raise the limit with `nsn-node peer bind`" }
    )]
    RateLimited {
        /// The topic.
        topic: Topic,
        /// Time after which the limit allows this message, in milliseconds.
        retry_after_ms: u64,
        /// Whether this node has the higher limit of a bound author already.
        is_bound: bool,
    },
    /// Peers accept a payload of this length only from a bound author.
    #[error(
        "message of {size} bytes exceeds the {limit} bytes that peers accept from an unbound node: \
         bind this node to an account with `nsn-node peer bind`"
    )]
    NotBound {
        /// Length of the payload in bytes.
        size: usize,
        /// The limit of an unbound author in bytes.
        limit: usize,
    },
    /// Peers ignore all messages of this node.
    #[error("peers ignore this node, since its account is graylisted: see `nsn-node doctor`")]
    Graylisted,
    /// All neighbours would drop the message for its creation time.
    #[error(
        "peers would drop the message, since this node's clock is {} s {} theirs: synchronise the clocks (timedatectl set-ntp true)",
        lead_secs.unsigned_abs(),
        if *lead_secs < 0 { "behind" } else { "ahead of" }
    )]
    Clock {
        /// Seconds by which this node's clock is ahead; negative if it is behind.
        lead_secs: i64,
    },
}

impl PublishError {
    /// All results of [`Self::limit_label`].
    pub(crate) const LIMIT_LABELS: [&str; 3] = ["rate_limited", "not_bound", "queues_full"];

    /// The metric label, if a valid message has failed because of a limit.
    pub(crate) fn limit_label(&self) -> Option<&'static str> {
        let [rate_limited, not_bound, queues_full] = Self::LIMIT_LABELS;
        match self {
            Self::RateLimited { .. } => Some(rate_limited),
            Self::NotBound { .. } => Some(not_bound),
            Self::QueuesFull(_) => Some(queues_full),
            _ => None,
        }
    }
}

/// Why a score could not be explained.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ExplainError {
    /// Too many requests are waiting.
    #[error("too many pending gossip requests")]
    Busy,
    /// The overlay is not running.
    #[error(transparent)]
    Closed(#[from] Closed),
}

/// How a message is published.
#[derive(Clone, Copy, Debug, Default)]
pub struct Mode {
    /// What happens beyond the rate limit.
    pub excess: Excess,
    /// Whether it suffices that the message gets into this node's log, if no peer subscribes.
    pub allows_no_peers: bool,
}

/// A call to publish a message.
pub struct Publication {
    pub(crate) topic: Topic,
    pub(crate) payload: Vec<u8>,
    pub(crate) mode: Mode,
    pub(crate) answer: oneshot::Sender<Result<(), PublishError>>,
}

/// A command of the handle to the driver.
pub enum Command {
    /// Publish a message.
    Publish(Publication),
    /// Explain the score of a peer.
    Explain {
        /// The peer.
        peer: PeerId,
        /// Gets its score.
        answer: oneshot::Sender<PeerScore>,
    },
}

/// Publishes messages and creates subscriptions. Cheap to clone.
#[derive(Clone)]
pub struct GossipHandle {
    commands: mpsc::Sender<Command>,
    logs: WeakLogs,
    metrics: GossipMetrics,
}

/// The driver's ends of the channels.
pub struct DriverEnds {
    /// Commands of the handles.
    pub commands: mpsc::Receiver<Command>,
    /// Takes the messages for local readers.
    pub logs: LogWriter,
}

/// Creates the handle and the driver's ends of its channels.
pub fn channels(
    config: &Config,
    metrics: &GossipMetrics,
    logs: Logs,
) -> (GossipHandle, DriverEnds) {
    let (sender, commands) = mpsc::channel(config.publish_queue);
    let handle =
        GossipHandle { commands: sender, logs: logs.downgrade(), metrics: metrics.clone() };
    (handle, DriverEnds { commands, logs: LogWriter::new(logs) })
}

impl GossipHandle {
    /// Signs the payload and sends it to the peers that subscribe to the topic. Returns once it is
    /// queued for a peer, or offered to one, which does not guarantee delivery. Readers of this node get it only
    /// if they ask for own messages.
    ///
    /// A message within the rate limit can wait for its turn, at most twice `unbound_saved`. One
    /// beyond the limit is refused at once.
    pub async fn publish(
        &self,
        topic: Topic,
        payload: impl Into<Vec<u8>>,
    ) -> Result<(), PublishError> {
        self.publish_with(topic, payload.into(), Mode::default()).await
    }

    /// Like [`Self::publish`]. The node's own work uses [`Excess::Wait`], so that an application
    /// that uses up the rate limit cannot starve it.
    pub async fn publish_with(
        &self,
        topic: Topic,
        payload: Vec<u8>,
        mode: Mode,
    ) -> Result<(), PublishError> {
        let (answer, answered) = oneshot::channel();
        let command = Command::Publish(Publication { topic, payload, mode, answer });
        // A burst within the rate limit is longer than the queue.
        self.commands.send(command).await.map_err(|_| Closed)?;
        answered.await.map_err(|_| Closed)?
    }

    /// A peer's gossip score and its components, with an explanation. An unknown peer has the score
    /// of a new one.
    ///
    /// # Errors
    /// If the overlay is busy or not running.
    pub async fn explain_score(&self, peer: PeerId) -> Result<PeerScore, ExplainError> {
        let (answer, answered) = oneshot::channel();
        self.commands.try_send(Command::Explain { peer, answer }).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => {
                self.metrics.commands_refused.with_label_values(&["gossip"]).inc();
                ExplainError::Busy
            }
            mpsc::error::TrySendError::Closed(_) => Closed.into(),
        })?;
        Ok(answered.await.map_err(|_| Closed)?)
    }

    /// Subscribes to new messages of a topic. A slow subscriber misses the oldest messages first.
    pub fn subscribe(&self, topic: Topic) -> Result<Subscription, Closed> {
        Ok(self.logs.upgrade().ok_or(Closed)?.subscribe(topic))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message_log::tests::arrival;

    fn channels_of(config: &Config) -> (GossipHandle, DriverEnds) {
        let metrics = GossipMetrics::unregistered();
        channels(config, &metrics, Logs::new(config, &metrics, None))
    }

    #[tokio::test]
    async fn slow_subscriber_misses_the_oldest_messages() {
        let config = Config { control_backlog: 4, ..Config::default() };
        let (handle, ends) = channels_of(&config);
        let mut subscription = handle.subscribe(Topic::Tasks).unwrap();
        for n in 0..10 {
            ends.logs.append(arrival(n, vec![1]), std::time::Instant::now());
        }
        assert_eq!(subscription.recv().await.unwrap().created_ms, 6);
        assert_eq!(subscription.missed(), 6);
        drop(ends);
        for n in 7..10 {
            assert_eq!(subscription.recv().await.unwrap().created_ms, n);
        }
        assert!(subscription.recv().await.is_none());
        assert_eq!(handle.subscribe(Topic::Tasks).err(), Some(Closed));
        assert_eq!(handle.publish(Topic::Tasks, vec![1]).await, Err(PublishError::Closed(Closed)));
    }

    #[tokio::test]
    async fn burst_waits_for_room_in_the_queue() {
        let (handle, mut ends) = channels_of(&Config::default());
        let calls = futures::future::join_all((0..1000).map(|_| handle.publish(Topic::Tasks, [])));
        tokio::spawn(async move {
            while let Some(Command::Publish(message)) = ends.commands.recv().await {
                message.answer.send(Ok(())).unwrap();
            }
        });
        assert!(calls.await.iter().all(Result::is_ok));
    }

    #[tokio::test]
    async fn full_queue_refuses_only_an_explanation() {
        let config = Config { publish_queue: 1, ..Config::default() };
        let (handle, ends) = channels_of(&config);
        let waiting = tokio::spawn({
            let handle = handle.clone();
            async move { handle.publish(Topic::Tasks, vec![]).await }
        });
        while ends.commands.is_empty() {
            tokio::task::yield_now().await;
        }
        assert_eq!(handle.explain_score(PeerId::random()).await.err(), Some(ExplainError::Busy));
        drop(ends);
        assert_eq!(waiting.await.unwrap(), Err(PublishError::Closed(Closed)));
    }
}
