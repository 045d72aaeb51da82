//! The record of all messages of a run: what their authors were told, and where they arrived.

use nsn_base::sync::lock;
use nsn_p2p::{
    GossipHandle,
    gossip::{PublishError, Topic},
};
use std::{
    sync::{Arc, Mutex},
    time::Instant,
};

/// Length of a payload in bytes. It is the number of the message, as text.
const PAYLOAD: usize = 256;

/// One message.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    pub(crate) author: usize,
    pub(crate) topic: Topic,
    pub(crate) at: Instant,
    /// `None` while the call waits.
    pub(crate) result: Option<Result<(), PublishError>>,
    /// The node of each delivery.
    receivers: Vec<usize>,
}

impl Record {
    /// What is wrong with the message, if anything. An author may be told to wait.
    pub(crate) fn fault(&self, subscribers: &[usize]) -> Option<String> {
        let deliveries = |node| self.receivers.iter().filter(|other| *other == node).count();
        let others = subscribers.iter().filter(|node| **node != self.author);
        let wrong: Vec<_> = others.filter(|node| deliveries(*node) != 1).collect();

        let fault = match &self.result {
            Some(Ok(())) if wrong.is_empty() => return None,
            Some(Ok(())) => format!("did not arrive once at {wrong:?}"),
            Some(Err(PublishError::RateLimited { .. })) => return None,
            Some(Err(error)) => format!("was refused: {error}"),
            None => "got no answer".to_owned(),
        };
        Some(format!("a message of node {} on {} {fault}", self.author, self.topic))
    }
}

/// All messages, by their numbers. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Messages(Arc<Mutex<Vec<Record>>>);

impl Messages {
    /// Publishes a new message, without waiting for the answer.
    pub(crate) fn publish(&self, author: usize, topic: Topic, gossip: GossipHandle) {
        let record = Record { author, topic, at: Instant::now(), result: None, receivers: vec![] };
        let mut records = lock(&self.0);
        let number = records.len();
        records.push(record);
        drop(records);

        let records = self.0.clone();
        tokio::spawn(async move {
            let result = gossip.publish(topic, format!("{number:0PAYLOAD$}")).await;
            lock(&records)[number].result = Some(result);
        });
    }

    /// Records what a node receives on any topic.
    pub(crate) fn listen(&self, node: usize, gossip: &GossipHandle) {
        for topic in Topic::ALL {
            let mut subscription = gossip.subscribe(topic).unwrap();
            let records = self.0.clone();
            tokio::spawn(async move {
                while let Some(message) = subscription.recv().await {
                    let number: usize = str::from_utf8(&message.payload).unwrap().parse().unwrap();
                    lock(&records)[number].receivers.push(node);
                }
            });
        }
    }

    /// The messages that were published from a time on.
    pub(crate) fn since(&self, start: Instant) -> Vec<Record> {
        lock(&self.0).iter().filter(|record| record.at >= start).cloned().collect()
    }
}
