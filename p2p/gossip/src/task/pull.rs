//! Connects the pull protocol with the rest of gossip, and hands large messages to the peers that lack it.

use super::{Behaviours, Gossip};
use crate::{
    Channel, PeerId, PullEvent, Topic,
    address::SourcePrefix,
    isolation::{Company, MAX_ALONE},
    mesh_admission::Topics,
    message_log::Arrival,
    metrics_builder::gauge,
    pull::{Context, Exchange, Frame, Output, Report},
    score::THRESHOLDS,
    validate::{Reason, Refusal},
};
use codec::Encode;
use libp2p::gossipsub::RawMessage;
use std::time::Instant;

impl Gossip {
    /// Calls the exchange, and does what it returns.
    pub(super) fn with_exchange(
        &mut self,
        behaviours: &mut Behaviours<'_>,
        now: Instant,
        now_ms: u64,
        call: impl FnOnce(&mut Exchange, &mut Context<'_>),
    ) {
        let Self { exchange, logs, validator, limiter, .. } = self;
        call(exchange, &mut Context { logs, validator, limiter, now, now_ms });
        for output in self.exchange.take_outputs() {
            self.on_output(output, behaviours, now);
        }
    }

    fn on_output(&mut self, output: Output, behaviours: &mut Behaviours<'_>, now: Instant) {
        match output {
            Output::Send(peer, frame) => {
                let bytes = gauge(frame.encoded_size());
                if behaviours.pull.send(peer, frame) {
                    self.metrics.pull_bytes_sent.inc_by(bytes);
                } else {
                    self.exchange.on_broken(&peer);
                }
            }
            Output::Validate(job) => {
                let key = job.origin.key();
                if self.submit(job, now).is_err()
                    && let Some(key) = key
                {
                    self.exchange.on_overloaded(key);
                }
            }
            Output::Refused { from, topic, refusal } => {
                // The peer cannot know how much of their rate limits authors have used here.
                let is_detectable = refusal != Refusal::Ignore(Reason::Allowance);
                self.on_refusal(from, topic, refusal, is_detectable, behaviours, now);
            }
            Output::Unrequested(from) => {
                self.on_unwanted(from, self.last_accepted, behaviours, now)
            }
            Output::Lost { topic, head } => {
                tracing::debug!(target: "nsn::gossip", %topic, "no peer has a message that this node lacks");
                self.metrics.topics.of(topic).lost.inc();
                self.logs.report_loss(topic, head, now);
            }
        }
    }

    /// Handles an event of the pull protocol.
    pub fn on_pull(
        &mut self,
        event: PullEvent,
        mut behaviours: Behaviours<'_>,
        now: Instant,
        now_ms: u64,
    ) {
        let PullEvent { peer, report } = event;
        match report {
            Report::Broken => self.exchange.on_broken(&peer),
            Report::Unknown => self.on_unwanted(peer, self.last_accepted, &mut behaviours, now),
            Report::Frame(_) if behaviours.score(&peer) < THRESHOLDS.graylist => {}
            Report::Frame(frame) => {
                // Its first frame can come before its identify information.
                self.on_can_pull(peer, &mut behaviours);
                self.count_received(&frame);
                self.with_exchange(&mut behaviours, now, now_ms, |it, cx| {
                    it.on_frame(peer, frame, cx)
                });
            }
        }
    }

    fn count_received(&self, frame: &Frame) {
        let (topic, bytes) = match frame {
            Frame::Message { topic, data, .. } => (Some(*topic), data.len()),
            Frame::Piece { key, bytes, .. } => (self.exchange.topic_of(*key), bytes.len()),
            _ => return,
        };
        if let Some(topic) = topic {
            self.metrics.topics.of(topic).bytes_received.inc_by(gauge(bytes));
        }
    }

    /// Notes that a connected peer has the pull protocol.
    pub fn on_can_pull(&mut self, peer: PeerId, behaviours: &mut Behaviours<'_>) {
        let Some(state) = self.peers.get(&peer) else { return };
        self.has_new_candidates |= !self.exchange.has_peer(&peer);
        self.exchange.add_peer(peer, state.ip.map(SourcePrefix::from_ip));
        behaviours.control.add_pulling_peer(peer);
        behaviours.bulk.add_pulling_peer(peer);
    }

    /// Makes the members of the meshes and the direct peers the neighbours of the pull protocol.
    pub(super) fn select_neighbours(&mut self, behaviours: &Behaviours<'_>) {
        let mut neighbours = behaviours.meshes();
        for peer in self.direct.all().chain(self.near.all()) {
            neighbours.extend(self.peers.get(peer).map(|state| (*peer, state.subscribed)));
        }
        self.exchange.set_neighbours(|peer| neighbours.get(peer).copied().unwrap_or_default());
    }

    /// The subscribers of a topic that get this node's own messages, by whether they have the pull protocol.
    fn audience(&self, topic: Topic, can_pull: bool, behaviours: &Behaviours<'_>) -> Vec<PeerId> {
        let subscribers = self.peers.iter().filter(|(_, state)| state.subscribed.contains(topic));
        subscribers
            .map(|(peer, _)| *peer)
            .filter(|peer| self.exchange.has_peer(peer) == can_pull)
            .filter(|peer| behaviours.score(peer) >= THRESHOLDS.publish)
            .collect()
    }

    /// Sends an own large message, and returns whether any peer gets it. Like gossipsub, it makes up for a small
    /// mesh with other subscribers, and floods released peers on the control topics.
    pub(super) fn send_large(
        &mut self,
        arrival: &Arrival,
        behaviours: &mut Behaviours<'_>,
        now: Instant,
    ) -> bool {
        let topic = arrival.message.topic;
        self.select_direct_peers(behaviours, now);
        self.select_neighbours(behaviours);
        let mut pulling = self.audience(topic, true, behaviours);
        let mut released = self.audience(topic, false, behaviours);
        let has_audience = !pulling.is_empty() || !released.is_empty();

        let neighbours: Vec<PeerId> = self.exchange.neighbours(topic).collect();
        pulling.retain(|peer| !neighbours.contains(peer));
        pulling.truncate(self.config.mesh.saturating_sub(neighbours.len()));
        self.exchange.on_accepted(arrival, &pulling);

        if topic.channel() == Channel::Bulk {
            let mesh: Vec<_> = behaviours.bulk.inner().mesh_peers(&topic.hash()).copied().collect();
            released.retain(|peer| !mesh.contains(peer));
            released.truncate(self.config.mesh.saturating_sub(mesh.len()));
        }
        if self.has_released_peers(topic) {
            self.send_to_released(arrival, released, behaviours, now);
        }
        has_audience
    }

    /// Whether a subscriber of a topic lacks the pull protocol. Even outside the mesh, it can ask gossipsub for a
    /// message that was advertised.
    pub(super) fn has_released_peers(&self, topic: Topic) -> bool {
        self.peers
            .iter()
            .any(|(peer, it)| it.subscribed.contains(topic) && !self.exchange.has_peer(peer))
    }

    /// Hands a large message to gossipsub for the mesh, the direct peers and the `recipients`, as far as they lack
    /// the pull protocol.
    pub(super) fn send_to_released(
        &mut self,
        arrival: &Arrival,
        mut recipients: Vec<PeerId>,
        behaviours: &mut Behaviours<'_>,
        now: Instant,
    ) {
        let Arrival { message, stored, .. } = arrival;
        let topic = message.topic;
        recipients.extend(self.direct.recipients(topic, message.payload.len(), now));

        let pubsub = stored.pieces.as_ref().and_then(|pieces| pieces.offer.pubsub);
        let raw = RawMessage {
            source: Some(message.author),
            data: stored.data.to_vec(),
            sequence_number: Some(pubsub.map_or_else(rand::random, |it| it.sequence_number)),
            topic: topic.hash(),
            signature: pubsub.map(|it| it.bytes.to_vec()),
            key: None,
            validated: false,
        };
        behaviours.of(topic.channel()).forward_large(raw, &recipients, now);
    }

    /// Gives readers a gap if this node has been without peers for too long, or has had a wrong clock.
    pub(super) fn check_isolation(&mut self, now: Instant, now_ms: u64) {
        let is_clock_wrong = self.exchange.all_clock_votes(now, now_ms).most_differ_by(MAX_ALONE);
        let subscribers = self.peers.iter().filter(|(_, it)| it.subscribed != Topics::default());
        let identified = subscribers.filter(|(_, it)| it.role.is_some());
        let company = match identified.map(|(peer, _)| self.exchange.has_peer(peer)).max() {
            None => Company::None,
            Some(false) => Company::Released,
            Some(true) if is_clock_wrong => Company::None,
            Some(true) => Company::Current,
        };
        if let Some(gap) = self.isolation.update(company, now, now_ms) {
            self.logs.interrupt(gap.is_open, now);
        }
    }
}
