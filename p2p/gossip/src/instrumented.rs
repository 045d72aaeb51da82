//! A wrapper around gossipsub that adds metrics, reports and a filter.
//!
//! gossipsub drops messages that are wrongly signed, oversized or on an unknown topic, and counts
//! duplicates, but reports none of this. The wrapper sees each RPC before gossipsub: it counts
//! messages, removes those that are useless (gossipsub would cache messages on topics without
//! subscription for five heartbeats, at 1 MiB each) and reports them. Everything else passes
//! unchanged. The wrapper also serves the direct peers of the [`ring`](crate::ring), and chooses the recipients of
//! [large messages](crate::large_messages).

mod handler;

use super::{
    Channel, GossipMetrics, Topic,
    inner::{Inner, InnerEvent, InnerHandler},
    large_messages::LargeMessages,
    params::id_of,
    pubsub_signature::PubsubSignature,
    score::THRESHOLDS,
    topic::ByTopic,
    validate::Reason,
    verify_once::VerifiedFrames,
};
use crate::{Multiaddr, PeerId, metrics_builder::gauge};
use futures::future::Either;
use handler::{Handler, HandlerCommand, StreamFailure};
use libp2p::{
    core::{ConnectedPoint, Endpoint, transport::PortUse},
    gossipsub::{
        Event, Message, MessageAcceptance, MessageId, RawMessage, TopicHash, ValidationError,
    },
    swarm::{
        CloseConnection, ConnectionClosed, ConnectionDenied, ConnectionHandler, ConnectionId,
        FromSwarm, NetworkBehaviour, NotifyHandler, THandlerInEvent, THandlerOutEvent, ToSwarm,
        behaviour::ConnectionEstablished,
    },
};
use std::{
    collections::{HashMap, HashSet, VecDeque},
    task::{Context, Poll},
    time::{Duration, Instant},
};

/// An application score so high that gossipsub keeps no record of a peer that disconnects.
const FORGET_SCORE: f64 = 1e30;

/// The connection of the events that the wrapper makes. gossipsub does not read it.
const NO_CONNECTION: usize = 0;

/// Events of the behaviour.
#[derive(Debug)]
pub enum GossipEvent {
    /// An event of gossipsub.
    Event(Event),
    /// A dropped message for which its sender is penalised. gossipsub refuses it or never gets it.
    Refused {
        /// Its sender.
        from: PeerId,
        /// Its topic, if known.
        topic: Option<Topic>,
        /// Why it was dropped.
        reason: Reason,
    },
    /// gossipsub has disabled itself on a connection to the peer. The connection is closed, because
    /// it would carry no more gossip; the next one starts afresh.
    Disabled(PeerId),
    /// A peer has disconnected with this negative score, not counting the application score.
    Disconnected {
        /// The peer.
        peer: PeerId,
        /// The score.
        measured: f64,
    },
}

/// One gossipsub behaviour with metrics and a filter.
pub struct InstrumentedGossipsub {
    inner: Inner,
    channel: Channel,
    /// Maximum message size in bytes.
    largest: usize,
    metrics: GossipMetrics,
    /// Messages passed to gossipsub that it has not reported as events yet. Those left when it has
    /// no more events are duplicates.
    unreported: ByTopic<u64>,
    /// Bounded by the messages of one RPC, at most 500 of 64 bytes, or by one disconnecting peer,
    /// since the swarm takes all of them before it delivers another event.
    reports: VecDeque<GossipEvent>,
    /// Connections to close because gossipsub is disabled on them; at most all open ones.
    connections_to_close: VecDeque<(PeerId, ConnectionId)>,
    /// The connections of each peer, oldest first.
    connections: HashMap<PeerId, Vec<ConnectionId>>,
    /// The connections that are kept open for direct peers.
    kept: HashSet<(PeerId, ConnectionId)>,
    /// Connections that have entered or left `kept`, and whose handlers do not know that yet.
    kept_changes: Vec<(PeerId, ConnectionId)>,
    verified: VerifiedFrames,
    local: PeerId,
    large: LargeMessages,
}

impl InstrumentedGossipsub {
    /// Refuses messages of more than `largest` bytes.
    pub(crate) fn new(
        inner: Inner,
        channel: Channel,
        largest: usize,
        local: PeerId,
        heartbeat: Duration,
        metrics: GossipMetrics,
    ) -> Self {
        let unreported = ByTopic::new(|_| 0);
        let (reports, connections_to_close) = (VecDeque::new(), VecDeque::new());
        Self {
            inner,
            channel,
            largest,
            metrics,
            unreported,
            reports,
            connections_to_close,
            connections: HashMap::new(),
            kept: HashSet::new(),
            kept_changes: Vec::new(),
            verified: VerifiedFrames::default(),
            local,
            large: LargeMessages::new(heartbeat),
        }
    }

    /// Lets gossipsub send a message to these peers too, if they subscribe to its topic. They are
    /// explicit peers only meanwhile, since gossipsub keeps such peers out of its meshes.
    pub(crate) fn with_recipients<T>(
        &mut self,
        peers: &[PeerId],
        send: impl FnOnce(&mut Inner) -> T,
    ) -> T {
        // gossipsub would dial an explicit peer that has just disconnected.
        for peer in peers.iter().filter(|peer| self.connections.contains_key(peer)) {
            self.inner.add_explicit_peer(peer);
        }

        let result = send(&mut self.inner);
        peers.iter().for_each(|peer| self.inner.remove_explicit_peer(peer));
        result
    }

    /// Notes that a connected peer pulls large messages.
    pub(crate) fn add_pulling_peer(&mut self, peer: PeerId) {
        if self.connections.contains_key(&peer) {
            self.large.pulling.insert(peer);
        }
    }

    /// Keeps gossipsub from sending a large message to the peers that pull it. Call it just before it is accepted.
    pub(crate) fn spare_pulling_peers(&mut self, id: MessageId, now: Instant) {
        self.large.on_forwarding(id.clone(), now);
        for peer in &self.large.pulling {
            if let Some(event) = self.large.as_declined([&id]) {
                self.inner.on_connection_handler_event(
                    *peer,
                    ConnectionId::new_unchecked(NO_CONNECTION),
                    event,
                );
            }
        }
    }

    /// Lets gossipsub forward a valid large message that it has not received, also to these peers.
    pub(crate) fn forward_large(&mut self, message: RawMessage, peers: &[PeerId], now: Instant) {
        let id = MessageId::new(&id_of(&message.topic, message.source.as_ref(), &message.data));
        let Some(event) = self.large.as_received(message) else { return };
        let local = self.local;
        self.inner.on_connection_handler_event(
            local,
            ConnectionId::new_unchecked(NO_CONNECTION),
            event,
        );
        self.spare_pulling_peers(id.clone(), now);
        self.with_recipients(peers, |inner| {
            inner.report_message_validation_result(&id, &local, MessageAcceptance::Accept)
        });
    }

    /// gossipsub's signature of a large message that it has just reported.
    pub(crate) fn take_signature(&mut self, message: &Message) -> Option<PubsubSignature> {
        self.large.take_signature(message)
    }

    fn wrap(&mut self, inner: InnerHandler) -> Handler {
        self.large.upgrade.get_or_insert_with(|| inner.listen_protocol().into_upgrade().0);
        Handler::new(inner, self.verified.clone())
    }

    /// Keeps the oldest connection to each of these peers open, as gossipsub does for a mesh.
    pub(crate) fn keep_alive<'a>(&mut self, peers: impl Iterator<Item = &'a PeerId>) {
        let oldest = |peer: &PeerId| Some((*peer, *self.connections.get(peer)?.first()?));
        let kept: HashSet<_> = peers.filter_map(oldest).collect();
        self.kept_changes.extend(kept.symmetric_difference(&self.kept));
        self.kept = kept;
    }

    /// The wrapped gossipsub behaviour.
    pub fn inner(&self) -> &Inner {
        &self.inner
    }

    /// The wrapped gossipsub behaviour.
    pub(crate) fn inner_mut(&mut self) -> &mut Inner {
        &mut self.inner
    }

    /// Handles the disconnect of a peer. By itself, gossipsub would keep the record of each peer
    /// with a score of zero or less for an hour and then forget it, so a peer could reset its
    /// score by waiting. Instead, a negative score is reported and no record is kept.
    fn on_peer_disconnected(&mut self, peer: PeerId) {
        self.inner.set_application_score(&peer, 0.0);
        let measured = self.inner.peer_score(&peer).unwrap_or_default();
        if measured < 0.0 {
            self.reports.push_back(GossipEvent::Disconnected { peer, measured });
        }
        self.inner.set_application_score(&peer, FORGET_SCORE);
    }

    /// Sends this node's subscriptions to a connected peer again, after one of its connections has
    /// closed. gossipsub sends them on the first connection only (rust-libp2p#5097). If the peer was
    /// killed and restarted, its first connection is a dead one of the old process, and without
    /// subscribers the new process cannot publish.
    fn resend_subscriptions(
        &mut self,
        peer_id: PeerId,
        connection_id: ConnectionId,
        endpoint: &ConnectedPoint,
    ) {
        // gossipsub sends them for each "first" connection, and uses only the PeerId of the event.
        self.inner.on_swarm_event(FromSwarm::ConnectionEstablished(ConnectionEstablished {
            peer_id,
            connection_id,
            endpoint,
            failed_addresses: &[],
            other_established: 0,
        }));
    }

    /// Inspects an RPC before gossipsub does, and removes useless messages.
    fn inspect_rpc(&mut self, from: PeerId, event: &mut InnerEvent) {
        let InnerEvent::Message { rpc, invalid_messages } = event else { return };
        // It may be an IWANT for a large message, and gossipsub heeds an IDONTWANT for only 3 s.
        if !rpc.control_msgs.is_empty()
            && self.large.pulling.contains(&from)
            && let Some(declined) = self.large.all_as_declined(Instant::now())
        {
            self.inner.on_connection_handler_event(
                from,
                ConnectionId::new_unchecked(NO_CONNECTION),
                declined,
            );
        }
        if rpc.messages.is_empty() && invalid_messages.is_empty() {
            return;
        }
        let channel = self.channel;
        let topic_of =
            |hash: &TopicHash| Topic::from_hash(hash).filter(|topic| topic.channel() == channel);
        // gossipsub would drop all messages of this peer anyway; they do not count as further
        // faults.
        let score = self.inner.peer_score(&from).unwrap_or_default();
        if score < THRESHOLDS.graylist {
            let refused = rpc.messages.iter().map(|m| &m.topic);
            for hash in refused.chain(invalid_messages.iter().map(|(m, _)| &m.topic)) {
                self.metrics.refused(topic_of(hash), Reason::SenderGraylisted);
            }
            rpc.messages.clear();
            return;
        }
        for (message, error) in invalid_messages.iter() {
            let (topic, reason) = (topic_of(&message.topic), reason_of(*error));
            self.reports.push_back(GossipEvent::Refused { from, topic, reason });
        }
        rpc.messages.retain(|message| {
            let topic = topic_of(&message.topic);
            if let Some(topic) = topic {
                self.metrics.topics.of(topic).bytes_received.inc_by(gauge(message.data.len()));
            }
            let reason = match topic {
                None => Reason::UnknownTopic,
                Some(_) if message.data.len() > self.largest => Reason::Oversized,
                Some(_) if message.source.is_none() => Reason::WronglySigned,
                Some(topic) => {
                    *self.unreported.of_mut(topic) += 1;
                    self.large.keep_signature(message);
                    return true;
                }
            };
            self.reports.push_back(GossipEvent::Refused { from, topic, reason });
            false
        });
    }

    /// Counts the messages that gossipsub has not reported, once it has no more events: duplicates.
    fn count_duplicates(&mut self) {
        for topic in Topic::ALL {
            let duplicates = std::mem::take(self.unreported.of_mut(topic));
            if duplicates > 0 {
                self.metrics.topics.of(topic).duplicates.inc_by(duplicates);
            }
        }
    }
}

/// Maps an error of gossipsub's codec.
fn reason_of(error: ValidationError) -> Reason {
    match error {
        ValidationError::MessageSizeTooLargeForTopic => Reason::Oversized,
        ValidationError::EmptySequenceNumber | ValidationError::InvalidSequenceNumber => {
            Reason::Unnumbered
        }
        ValidationError::TransformFailed => Reason::Malformed,
        ValidationError::InvalidSignature
        | ValidationError::InvalidPeerId
        | ValidationError::SignaturePresent
        | ValidationError::SequenceNumberPresent
        | ValidationError::MessageSourcePresent => Reason::WronglySigned,
    }
}

impl NetworkBehaviour for InstrumentedGossipsub {
    type ConnectionHandler = Handler;
    type ToSwarm = GossipEvent;

    fn handle_established_inbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<Handler, ConnectionDenied> {
        let inner = self.inner.handle_established_inbound_connection(id, peer, local, remote)?;
        Ok(self.wrap(inner))
    }

    fn handle_established_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        addr: &Multiaddr,
        role: Endpoint,
        port: PortUse,
    ) -> Result<Handler, ConnectionDenied> {
        let inner =
            self.inner.handle_established_outbound_connection(id, peer, addr, role, port)?;
        Ok(self.wrap(inner))
    }

    /// Hides peers' addresses from gossipsub, which would remember each of them forever.
    /// [`mesh_admission`](super::mesh_admission) limits peers by network instead.
    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        let (local_addr, send_back_addr) = (Multiaddr::empty(), Multiaddr::empty());
        let endpoint = &ConnectedPoint::Listener { local_addr, send_back_addr };
        match event {
            FromSwarm::ConnectionEstablished(opened) => {
                self.connections.entry(opened.peer_id).or_default().push(opened.connection_id);
                let opened = ConnectionEstablished { endpoint, ..opened };
                self.inner.on_swarm_event(FromSwarm::ConnectionEstablished(opened));
            }
            FromSwarm::ConnectionClosed(closed) => {
                if closed.remaining_established == 0 {
                    self.connections.remove(&closed.peer_id);
                    self.large.pulling.remove(&closed.peer_id);
                    self.on_peer_disconnected(closed.peer_id);
                } else if let Some(connections) = self.connections.get_mut(&closed.peer_id) {
                    connections.retain(|id| *id != closed.connection_id);
                }
                let (peer_id, connection_id) = (closed.peer_id, closed.connection_id);
                let has_others = closed.remaining_established > 0;
                let closed = ConnectionClosed { endpoint, ..closed };
                self.inner.on_swarm_event(FromSwarm::ConnectionClosed(closed));
                if has_others {
                    self.resend_subscriptions(peer_id, connection_id, endpoint);
                }
            }
            FromSwarm::AddressChange(_) => {}
            event => self.inner.on_swarm_event(event),
        }
    }

    fn on_connection_handler_event(
        &mut self,
        peer: PeerId,
        id: ConnectionId,
        event: THandlerOutEvent<Self>,
    ) {
        match event {
            Either::Left(mut event) => {
                self.inspect_rpc(peer, &mut event);
                self.inner.on_connection_handler_event(peer, id, event);
            }
            Either::Right(StreamFailure::Reopened) => self.metrics.reopened(self.channel),
            Either::Right(StreamFailure::Disabled) => {
                self.metrics.disabled(self.channel);
                self.reports.push_back(GossipEvent::Disabled(peer));
                self.connections_to_close.push_back((peer, id));
            }
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ToSwarm<GossipEvent, THandlerInEvent<Self>>> {
        if let Some(report) = self.reports.pop_front() {
            return Poll::Ready(ToSwarm::GenerateEvent(report));
        }
        if let Some((peer_id, id)) = self.connections_to_close.pop_front() {
            let connection = CloseConnection::One(id);
            return Poll::Ready(ToSwarm::CloseConnection { peer_id, connection });
        }
        if let Some((peer_id, id)) = self.kept_changes.pop() {
            let handler = NotifyHandler::One(id);
            let event = HandlerCommand::KeepAlive(self.kept.contains(&(peer_id, id)));
            return Poll::Ready(ToSwarm::NotifyHandler { peer_id, handler, event });
        }
        let event = loop {
            let Poll::Ready(event) = self.inner.poll(cx) else {
                self.count_duplicates();
                self.large.forget_signatures();
                return Poll::Pending;
            };
            match event {
                // One that the wrapper has made.
                ToSwarm::GenerateEvent(Event::Message { propagation_source, .. })
                    if propagation_source == self.local => {}
                event => break event,
            }
        };
        if let ToSwarm::GenerateEvent(Event::Message { message, .. }) = &event
            && let Some(topic) = Topic::from_hash(&message.topic)
        {
            let unreported = self.unreported.of_mut(topic);
            *unreported = unreported.saturating_sub(1);
        }
        Poll::Ready(event.map_out(GossipEvent::Event).map_in(HandlerCommand::Inner))
    }
}
