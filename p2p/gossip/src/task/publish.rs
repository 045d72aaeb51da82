//! This node's own messages: checks each call, and signs and sends what the outbox releases.

use super::{Behaviours, Gossip};
use crate::{
    Envelope, Message, OverlayKey, Publication, PublishError, Reputation, Topic,
    health::Incident,
    outbox::{Departure, Rights},
    validate::millis,
};
use libp2p::gossipsub;
use std::time::Instant;

/// What the chain allows a key.
pub(super) fn rights_of(key: &OverlayKey, reputation: &dyn Reputation) -> Rights {
    Rights {
        is_bound: reputation.standing(key).is_some(),
        is_validator: reputation.is_validator(key),
        is_syncing: reputation.is_syncing(),
    }
}

impl Gossip {
    /// Puts a message into the outbox, or refuses it.
    pub(super) fn publish(&mut self, message: Publication, now: Instant) {
        match self.admit(&message, now) {
            Ok(()) => self.outbox.push(message.topic, message.payload.len(), message, now),
            Err(error) => self.answer(message, Err(error), now),
        }
    }

    fn admit(&mut self, message: &Publication, now: Instant) -> Result<(), PublishError> {
        let topic = message.topic;
        let size = message.payload.len();
        let limit = self.config.max_payload(topic);
        if size > limit {
            return Err(PublishError::TooLarge { topic, size, limit });
        }
        if !topic.accepts_payload(&message.payload) {
            return Err(PublishError::InvalidPayload(topic));
        }

        self.check_author(topic)?;
        if *self.subscribers.of(topic) == 0 && !message.mode.allows_no_peers {
            return Err(PublishError::NoPeers(topic));
        }

        self.outbox.set_rights(rights_of(&self.key, &*self.reputation), now);
        self.outbox.admit(topic, size, message.mode.excess, now)
    }

    /// Checks that peers accept this node as an author on a topic.
    fn check_author(&self, topic: Topic) -> Result<(), PublishError> {
        if topic.needs_validator() && !self.reputation.is_validator(&self.key) {
            return Err(PublishError::NotValidator(topic));
        }
        if self.reputation.standing(&self.key).is_some_and(|standing| standing.graylisted()) {
            return Err(PublishError::Graylisted);
        }
        Ok(())
    }

    /// Sends the messages whose turn has come, and answers their callers.
    pub(super) fn send_due(&mut self, behaviours: &mut Behaviours<'_>, now: Instant, now_ms: u64) {
        for topic in Topic::ALL {
            while let Some(Departure { mut message, verdict }) = self.outbox.pop(topic, now) {
                let result =
                    verdict.and_then(|()| self.send(&mut message, behaviours, now, now_ms));
                self.answer(message, result, now);
            }
        }
    }

    /// Sends a message, and moves its payload into the log.
    fn send(
        &mut self,
        message: &mut Publication,
        behaviours: &mut Behaviours<'_>,
        now: Instant,
        now_ms: u64,
    ) -> Result<(), PublishError> {
        let topic = message.topic;
        let payload = std::mem::take(&mut message.payload);

        // The chain may have changed while the message has waited.
        self.check_author(topic)?;

        let created_ms = self.creation_times.next(topic, &payload, now_ms);
        let mut direct = self.direct.recipients(topic, payload.len(), now);
        direct.extend(self.near.recipients(payload.len()));
        let bytes = Envelope::new(payload.clone(), created_ms, millis(self.config.ttl))
            .sign(&self.chain, topic.name(), self.identity.keypair())
            .map_err(|error| PublishError::Failed(error.to_string()))?;
        let len = bytes.len();

        let behaviour = behaviours.of(topic.channel());
        let sent = behaviour.with_recipients(&direct, |inner| inner.publish(topic.hash(), bytes));
        let sent = sent.map_err(|error| match error {
            gossipsub::PublishError::NoPeersSubscribedToTopic => PublishError::NoPeers(topic),
            gossipsub::PublishError::AllQueuesFull(peers) => PublishError::QueuesFull(peers),
            other => PublishError::Failed(other.to_string()),
        });
        match sent {
            Ok(_) => self.count_sent(topic, len),
            Err(PublishError::NoPeers(_)) if message.mode.allows_no_peers => {}
            Err(error) => return Err(error),
        }

        let author = self.identity.peer_id();
        let own =
            Message { topic, author, author_key: self.key, created_ms, payload: payload.into() };
        self.logs.append(own, true, now);
        Ok(())
    }

    fn answer(&mut self, message: Publication, result: Result<(), PublishError>, now: Instant) {
        if let Some(reason) = result.as_ref().err().and_then(PublishError::limit_label) {
            self.metrics.unpublished.with_label_values(&[reason]).inc();
            self.health.of_mut(message.topic).last_unpublished = Some(Incident { reason, at: now });
        }
        // Sending fails if the caller no longer waits, which is no error.
        let _ = message.answer.send(result);
    }
}
