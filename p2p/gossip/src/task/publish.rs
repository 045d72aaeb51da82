//! This node's own messages: checks each call, and signs and sends what the outbox releases.

use super::{Behaviours, Gossip};
use crate::{
    Envelope, EnvelopeRef, Message, OverlayKey, Publication, PublishError, Reputation, Topic,
    clock::unix_ms,
    envelope::{MAX_SMALL_PAYLOAD, millis},
    health::Incident,
    message_log::Arrival,
    outbox::{Departure, Excess, MAX_HOLD, Rights},
    own_messages::Saved,
    pubsub_signature::PubsubSignature,
    validate::{Origin, ValidationJob},
};
use libp2p::{bytes::Bytes, gossipsub};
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

        let now_ms = unix_ms();
        if !self.awaits_clocks(topic, now, now_ms) {
            self.check_clock(message, now, now_ms)?;
        }

        self.outbox.set_rights(rights_of(&self.key, &*self.reputation), now);
        self.outbox.admit(topic, size, message.mode.excess, now)
    }

    /// Checks that some peer may accept this node's creation times.
    fn check_clock(
        &self,
        message: &Publication,
        now: Instant,
        now_ms: u64,
    ) -> Result<(), PublishError> {
        // The node's own work has no caller to tell, and peers may still catch up on it.
        if message.mode.excess == Excess::Wait {
            return Ok(());
        }
        match self.exchange.clock_votes(message.topic, now, now_ms).of_all(&self.config) {
            Some(lead_secs) if !self.has_unknown_clocks(message.topic, now) => {
                Err(PublishError::Clock { lead_secs })
            }
            _ => Ok(()),
        }
    }

    /// Whether a subscriber of a topic cannot be asked for its clock. A new peer may not yet have said that it can.
    fn has_unknown_clocks(&self, topic: Topic, now: Instant) -> bool {
        self.peers.iter().any(|(peer, it)| {
            let is_known = it.role.is_some() || now - it.since >= MAX_HOLD;
            it.subscribed.contains(topic) && is_known && !self.exchange.has_peer(peer)
        })
    }

    /// Whether [`Self::check_clock`] needs the answers of new peers.
    fn awaits_clocks(&self, topic: Topic, now: Instant, now_ms: u64) -> bool {
        *self.subscribers.of(topic) > 0
            && self.exchange.clock_votes(topic, now, now_ms).is_open(&self.config)
            && !self.has_unknown_clocks(topic, now)
    }

    /// Holds the waiting messages back while it is not known whether peers would drop them, and asks those at once.
    pub(super) fn hold_for_clocks(
        &mut self,
        behaviours: &mut Behaviours<'_>,
        now: Instant,
        now_ms: u64,
    ) {
        for topic in Topic::ALL {
            // A hold that has run out is released too, so that the next new peers get their own.
            if self.outbox.waiting(topic) == 0 && !self.outbox.has_hold(topic) {
                continue;
            }
            if !self.awaits_clocks(topic, now, now_ms) {
                self.outbox.release(topic);
            } else if self.outbox.hold(topic, now) {
                self.select_direct_peers(behaviours, now);
                self.select_neighbours(behaviours);
                self.with_exchange(behaviours, now, now_ms, |it, cx| it.ask_for_times(cx));
            }
        }
    }

    /// The seconds by which this node's clock is ahead of most neighbours, or behind if negative. `None` unless they drop
    /// its messages for that.
    pub fn clock_lead_secs(&self, now: Instant, now_ms: u64) -> Option<i64> {
        let votes = |topic| self.exchange.clock_votes(topic, now, now_ms);
        Topic::ALL.into_iter().find_map(|topic| votes(topic).of_majority(&self.config))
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

        // The chain and the known clocks may have changed while the message has waited.
        self.check_author(topic)?;
        self.check_clock(message, now, now_ms)?;

        let arrival = self.sign(topic, payload, now_ms)?;
        let sent = match arrival.stored.pieces {
            Some(_) => self
                .send_large(&arrival, behaviours, now)
                .then_some(())
                .ok_or(PublishError::NoPeers(topic)),
            None => self.send_small(&arrival, behaviours, now),
        };
        match sent {
            Ok(()) => self.count_sent(topic, arrival.stored.data.len()),
            Err(PublishError::NoPeers(_)) if message.mode.allows_no_peers => {}
            Err(error) => return Err(error),
        }
        self.logs.append(arrival, now);
        Ok(())
    }

    fn sign(
        &mut self,
        topic: Topic,
        payload: Vec<u8>,
        now_ms: u64,
    ) -> Result<Arrival, PublishError> {
        let failed = |error: &dyn std::error::Error| PublishError::Failed(error.to_string());
        let created_ms = self.creation_times.next(topic, &payload, now_ms);
        let envelope = Envelope::new(payload, created_ms, millis(self.config.lifetime()));
        let data = envelope.sign(&self.chain, topic.name(), self.identity.keypair());
        let data = Bytes::from(data.map_err(|error| failed(&error))?);
        let envelope = EnvelopeRef::parse(&data).map_err(|error| failed(&error))?;

        // gossipsub signs a small message itself.
        let needs_signature = self.config.strict_sign && envelope.payload.len() > MAX_SMALL_PAYLOAD;
        let pubsub =
            needs_signature.then(|| PubsubSignature::new(&self.identity, topic, &data)).flatten();
        let author = self.identity.peer_id();
        let payload = data.slice_ref(envelope.payload);
        let message = Message { topic, author, author_key: self.key, created_ms, payload };
        Ok(self.validator.arrival(message, &data, &envelope, pubsub))
    }

    fn send_small(
        &mut self,
        arrival: &Arrival,
        behaviours: &mut Behaviours<'_>,
        now: Instant,
    ) -> Result<(), PublishError> {
        let topic = arrival.message.topic;
        let size = arrival.message.payload.len();
        let mut direct = self.direct.recipients(topic, size, now);
        direct.extend(self.near.recipients(size));
        self.exchange.on_accepted(arrival, &[]);

        let data = arrival.stored.data.to_vec();
        let behaviour = behaviours.of(topic.channel());
        match behaviour.with_recipients(&direct, |inner| inner.publish(topic.hash(), data)) {
            Ok(_) => Ok(()),
            Err(gossipsub::PublishError::NoPeersSubscribedToTopic) => {
                Err(PublishError::NoPeers(topic))
            }
            Err(gossipsub::PublishError::AllQueuesFull(peers)) => {
                Err(PublishError::QueuesFull(peers))
            }
            Err(other) => Err(PublishError::Failed(other.to_string())),
        }
    }

    /// Puts the own messages of the previous start into the logs, so that peers can catch up on them.
    pub(super) fn restore_own(&mut self, now: Instant) {
        let local = self.identity.peer_id();
        for Saved { topic, key, data, .. } in self.logs.take_saved() {
            let origin = Origin::CatchUp(key);
            let job = ValidationJob {
                topic,
                from: local,
                author: local,
                origin,
                data,
                pubsub: Vec::new(),
                received: now,
            };
            // A refusal is counted and logged.
            let _ = self.submit(job, now);
        }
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
