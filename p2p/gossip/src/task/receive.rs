//! Received messages: has them validated, and then logs and forwards them, whichever way they have come.

use super::{Behaviours, Gossip};
use crate::{
    Channel, PeerId, Topic,
    forward_queue::PendingForward,
    message_log::Arrival,
    params::as_f64,
    pubsub_signature::PubsubSignature,
    unwanted_messages::UnwantedRate,
    validate::{Origin, Reason, Refusal, ValidationJob},
    validation_queue::ValidatedMessage,
};
use libp2p::gossipsub::{self, MessageAcceptance, MessageId};
use std::time::{Duration, Instant};

impl Gossip {
    pub(super) fn on_message(
        &mut self,
        channel: Channel,
        from: PeerId,
        id: MessageId,
        message: gossipsub::Message,
        behaviours: &mut Behaviours<'_>,
        now: Instant,
    ) {
        let behaviour = behaviours.of(channel);
        let pubsub: Option<PubsubSignature> = behaviour.take_signature(&message);
        // The wrapper removes messages on other topics before gossipsub sees them.
        let job = Topic::from_hash(&message.topic).map(|topic| ValidationJob {
            topic,
            from,
            author: message.source.unwrap_or(from),
            origin: Origin::Gossipsub(id.clone()),
            data: message.data.into(),
            pubsub: pubsub.into_iter().collect(),
            received: now,
        });
        if job.is_none_or(|job| self.submit(job, now).is_err()) {
            behaviour.inner_mut().report_message_validation_result(
                &id,
                &from,
                MessageAcceptance::Ignore,
            );
            self.exchange.compare_with(&from);
        }
    }

    /// Has a message validated, unless too many wait for that.
    pub(super) fn submit(&mut self, job: ValidationJob, now: Instant) -> Result<(), Reason> {
        let ValidationJob { topic, from, .. } = job;
        let metrics = self.metrics.topics.of(topic);
        metrics.received.inc();
        metrics.message_bytes.observe(as_f64(job.data.len()));
        let result = self.validation.submit(job);
        match result {
            Ok(()) => metrics.validating.inc(),
            Err(reason) => self.refused(Some(topic), reason, &from, now),
        }
        result
    }

    /// The next validation results; `None` once the worker has ended. Cancel safe.
    pub async fn next_results(&mut self) -> Option<Vec<ValidatedMessage>> {
        self.validation.next_results().await
    }

    /// Handles validation results: delivers accepted messages and reports all results to gossipsub.
    pub fn on_results(
        &mut self,
        batch: Vec<ValidatedMessage>,
        is_banned: impl Fn(&PeerId) -> bool,
        mut behaviours: Behaviours<'_>,
        now: Instant,
        now_ms: u64,
    ) {
        for ValidatedMessage { job, outcome } in batch {
            let metrics = self.metrics.topics.of(job.topic);
            metrics.validating.dec();
            metrics.validation.observe(now.saturating_duration_since(job.received).as_secs_f64());

            let result = outcome.and_then(|mut arrival| {
                // It is still forwarded, since one operator's ban must not thin the mesh of others.
                arrival.is_hidden = is_banned(&job.author);
                self.on_valid(&job, arrival, &mut behaviours, now, now_ms)
            });
            if let Err(refusal) = result {
                self.on_invalid(&job, refusal, &mut behaviours, now);
            }
        }
    }

    /// Logs a message unless it is known or exceeds its author's rate, and passes it on.
    fn on_valid(
        &mut self,
        job: &ValidationJob,
        arrival: Arrival,
        behaviours: &mut Behaviours<'_>,
        now: Instant,
        now_ms: u64,
    ) -> Result<(), Refusal> {
        let key = arrival.stored.key;
        let size = arrival.message.payload.len();
        let is_known = self.logs.history().contains(key);
        let mut is_bridged = false;
        if is_known {
            self.metrics.topics.of(job.topic).duplicates.inc();
        } else {
            self.charge(&job.origin, &arrival, now, now_ms)?;
            self.count_accepted(job, &arrival, now, now_ms);
            // Released peers would count an expired message, or one above the author's rate by its arrival.
            is_bridged = matches!(job.origin, Origin::Pieces(_))
                && arrival.stored.expires_ms >= now_ms
                && self.has_released_peers(job.topic)
                && self.limiter.take_on_arrival(arrival.charge(), now);
            if is_bridged {
                self.send_to_released(&arrival, Vec::new(), behaviours, now);
            }
            self.exchange.on_accepted(&arrival, &[]);
            self.logs.append(arrival, now);
        }

        match &job.origin {
            // The same content with another signature has another id, and would pass without a charge.
            Origin::Gossipsub(id) if self.logs.history().mark_forwarded(key) => {
                let [control, bulk] = &mut self.forward_queues;
                let queue = if job.topic.channel() == Channel::Control { control } else { bulk };
                queue.push(
                    PendingForward { id: id.clone(), from: job.from, topic: job.topic, size },
                    now,
                );
            }
            Origin::Gossipsub(id) => {
                let gossipsub = behaviours.of(job.topic.channel()).inner_mut();
                gossipsub.report_message_validation_result(
                    id,
                    &job.from,
                    MessageAcceptance::Ignore,
                );
            }
            Origin::CatchUp(_) if !is_known => {
                self.metrics.topics.of(job.topic).caught_up.inc();
                self.exchange.compare_with_all();
            }
            Origin::Pieces(_) if is_bridged => _ = self.logs.history().mark_forwarded(key),
            Origin::CatchUp(_) | Origin::Pieces(_) => {}
        }
        Ok(())
    }

    fn charge(
        &mut self,
        origin: &Origin,
        arrival: &Arrival,
        now: Instant,
        now_ms: u64,
    ) -> Result<(), Refusal> {
        let charge = arrival.charge();
        let was_offered = self.exchange.is_charged(arrival.stored.key);
        let is_allowed = match origin {
            Origin::Pieces(_) => true,
            Origin::Gossipsub(_) if was_offered => self.limiter.take_on_arrival(charge, now),
            Origin::Gossipsub(_) => self.limiter.take_pushed(charge, now, now_ms),
            Origin::CatchUp(_) => self.limiter.take_pulled(charge, now_ms),
        };
        if is_allowed { Ok(()) } else { Err(Refusal::Ignore(Reason::Allowance)) }
    }

    fn count_accepted(
        &mut self,
        job: &ValidationJob,
        arrival: &Arrival,
        now: Instant,
        now_ms: u64,
    ) {
        self.last_accepted = Some(now);
        if job.topic.needs_validator() {
            self.last_accepted_vote = Some(now);
        }
        // Peers have counted a message that was caught up long ago.
        if !arrival.is_bound && !matches!(job.origin, Origin::CatchUp(_)) {
            self.outbox.on_unbound_message(arrival.message.payload.len(), now);
        }

        let age = Duration::from_millis(now_ms.saturating_sub(arrival.message.created_ms));
        self.metrics.topics.of(job.topic).propagation.observe(age.as_secs_f64());
        self.count_sent(job.topic, job.data.len());
    }

    fn on_invalid(
        &mut self,
        job: &ValidationJob,
        refusal: Refusal,
        behaviours: &mut Behaviours<'_>,
        now: Instant,
    ) {
        match (&job.origin, refusal) {
            (Origin::Gossipsub(id), _) => {
                let acceptance = match refusal {
                    Refusal::Ignore(_) => MessageAcceptance::Ignore,
                    Refusal::Reject(_) => MessageAcceptance::Reject,
                };
                let gossipsub = behaviours.of(job.topic.channel()).inner_mut();
                gossipsub.report_message_validation_result(id, &job.from, acceptance);
            }
            // Its pieces were right, so no peer is at fault.
            (Origin::Pieces(key), Refusal::Ignore(reason) | Refusal::Reject(reason)) => {
                self.exchange.on_refused(*key, now);
                return self.refused(Some(job.topic), reason, &job.from, now);
            }
            (Origin::CatchUp(key), Refusal::Ignore(_)) => self.exchange.on_refused(*key, now),
            (Origin::CatchUp(key), Refusal::Reject(_)) => self.exchange.on_forged(&job.from, *key),
        }

        // The sender cannot know how much of their rate limits others have used, and a requested message is no
        // unwanted one. It can detect all other reasons itself.
        let is_detectable = matches!(job.origin, Origin::Gossipsub(_))
            && (refusal != Refusal::Ignore(Reason::Allowance) || job.author == job.from);
        self.on_refusal(job.from, Some(job.topic), refusal, is_detectable, behaviours, now);
    }

    /// Counts a refused message, and records a fault of its sender if it is one.
    pub(super) fn on_refusal(
        &mut self,
        from: PeerId,
        topic: Option<Topic>,
        refusal: Refusal,
        is_detectable: bool,
        behaviours: &mut Behaviours<'_>,
        now: Instant,
    ) {
        let (Refusal::Ignore(reason) | Refusal::Reject(reason)) = refusal;
        self.refused(topic, reason, &from, now);
        match refusal {
            Refusal::Reject(_) => self.record_fault(&from, behaviours, now),
            Refusal::Ignore(_) if !is_detectable => {}
            // If no vote was accepted recently, this node's list of validators may be outdated.
            Refusal::Ignore(Reason::NotValidator) => {
                self.on_unwanted(from, self.last_accepted_vote, behaviours, now)
            }
            Refusal::Ignore(_) => self.on_unwanted(from, self.last_accepted, behaviours, now),
        }
    }

    /// Counts a message that a peer should not have sent. Too many are a fault.
    pub(super) fn on_unwanted(
        &mut self,
        from: PeerId,
        last_accepted: Option<Instant>,
        behaviours: &mut Behaviours<'_>,
        now: Instant,
    ) {
        // Only peers with such messages get an entry.
        if self.unwanted.get_or_insert_mut(from, UnwantedRate::default).record(last_accepted, now) {
            self.record_fault(&from, behaviours, now);
        }
    }
}
