//! Selects the connection for each stream, and dials peers that are not connected.

use super::{
    Config, OpenError, StreamAcceptor,
    handle::Answer,
    handler::{Handler, SharedState},
    reason,
    stream_limit::{StreamLimiter, StreamPermit},
};
use crate::{
    Metrics, Multiaddr, PeerId, Protocols, address::is_circuit, bootstrap,
    connections::ConnectionGate,
};
use libp2p::{
    core::{Endpoint, transport::PortUse},
    swarm::{
        ConnectionDenied, ConnectionId, DialError, DialFailure, FromSwarm, NetworkBehaviour,
        NotifyHandler, THandler, THandlerInEvent, THandlerOutEvent, ToSwarm,
        behaviour::ConnectionEstablished,
        dial_opts::{DialOpts, PeerCondition},
    },
};
use std::{
    collections::{HashMap, VecDeque},
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};

/// A caller's request for a stream.
pub(crate) struct OpenRequest {
    pub(super) answer: Answer,
    pub(super) permit: StreamPermit,
    deadline: Instant,
}

impl std::fmt::Debug for OpenRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OpenRequest").field("deadline", &self.deadline).finish_non_exhaustive()
    }
}

/// Requests of the behaviour to the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// Find the peer's addresses in the directory and pass them to [`Behaviour::on_located`].
    Locate(PeerId),
}

/// A peer that is not connected, with the requests that wait for a connection.
struct UnconnectedPeer {
    requests: Vec<OpenRequest>,
    stage: Stage,
    /// Whether the directory was asked. It is asked only once.
    located: bool,
}

/// What the requests for an unconnected peer wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// A dial by this behaviour.
    Ours(ConnectionId),
    /// A dial by another behaviour.
    Others,
    /// A lookup of the peer's addresses in the directory.
    Locating,
}

/// Opens streams to peers and accepts theirs.
pub(crate) struct Behaviour {
    local: PeerId,
    shared: SharedState,
    outbound: StreamLimiter,
    max_waiting: usize,
    open_timeout: Duration,
    /// Has all connections.
    gate: ConnectionGate,
    /// Peers to connect to. Each has at least one request, so `max_waiting` bounds them.
    unconnected: HashMap<PeerId, UnconnectedPeer>,
    /// At most two per request.
    events: VecDeque<ToSwarm<Event, OpenRequest>>,
    waker: Option<Waker>,
}

impl Behaviour {
    pub(crate) fn new(
        local: PeerId,
        config: &Config,
        protocols: &Protocols,
        acceptor: StreamAcceptor,
        gate: ConnectionGate,
        metrics: &Metrics,
    ) -> Self {
        let open = |direction| metrics.shard_streams_open.with_label_values(&[direction]);
        let inbound = StreamLimiter::new(config.inbound_per_peer, config.inbound, open("inbound"));
        let outbound =
            StreamLimiter::new(config.outbound_per_peer, config.outbound, open("outbound"));
        Self {
            local,
            shared: SharedState {
                protocol: protocols.shard(),
                acceptor,
                inbound,
                kept_for: config.kept_for,
                negotiation_timeout: config.negotiation_timeout,
                opened: metrics.shard_streams.clone(),
                failed: metrics.shard_streams_failed.clone(),
            },
            outbound,
            max_waiting: config.max_waiting,
            open_timeout: config.open_timeout,
            gate,
            unconnected: HashMap::new(),
            events: VecDeque::new(),
            waker: None,
        }
    }

    /// Opens a stream. `answer` always receives a result.
    pub(crate) fn open(&mut self, peer: PeerId, answer: Answer, now: Instant) {
        let refused = |reason, error, answer: Answer| {
            self.shared.failed(reason);
            let _ = answer.send(Err(error));
        };
        if peer == self.local {
            return refused(reason::UNREACHABLE, OpenError::Unreachable, answer);
        }
        let Some(permit) = self.outbound.try_acquire(peer) else {
            return refused(reason::LIMIT, OpenError::Busy, answer);
        };
        let connection = self.gate.best_connection(&peer);
        let waiting = self.unconnected.values().map(|unconnected| unconnected.requests.len());
        if connection.is_none() && waiting.sum::<usize>() >= self.max_waiting {
            return refused(reason::LIMIT, OpenError::Busy, answer);
        }
        let request = OpenRequest { answer, permit, deadline: now + self.open_timeout };
        match connection {
            Some(connection) => self.send_to_handler(peer, connection, request),
            None => self.wait(peer, request),
        }
        self.wake();
    }

    /// Whether the peer has open streams in either direction.
    pub(crate) fn carries(&self, peer: &PeerId) -> bool {
        self.outbound.has(peer) || self.shared.inbound.has(peer)
    }

    /// Continues with the addresses that the directory has found, which may be none.
    pub(crate) fn on_located(&mut self, peer: PeerId, addresses: Vec<Multiaddr>) {
        match self.unconnected.get(&peer).map(|unconnected| unconnected.stage) {
            Some(Stage::Locating) if addresses.is_empty() => self.fail_requests(&peer),
            // The lookup may have been requested by another behaviour.
            None | Some(Stage::Ours(_) | Stage::Others) => {}
            Some(Stage::Locating) => self.dial(peer, bootstrap::dial(peer, addresses)),
        }
        self.wake();
    }

    /// Whether requests wait for a connection to the peer.
    pub(crate) fn is_awaited(&self, peer: &PeerId) -> bool {
        self.unconnected.contains_key(peer)
    }

    /// Drops waiting requests that have timed out or whose callers have gone.
    pub(crate) fn expire(&mut self, now: Instant) {
        self.unconnected.retain(|_, unconnected| {
            let expired = unconnected
                .requests
                .extract_if(.., |request| request.deadline <= now || request.answer.is_closed());
            for request in expired {
                self.shared.failed(reason::TIMEOUT);
                let _ = request.answer.send(Err(OpenError::Timeout));
            }
            !unconnected.requests.is_empty()
        });
    }

    fn send_to_handler(&mut self, peer_id: PeerId, id: ConnectionId, request: OpenRequest) {
        let handler = NotifyHandler::One(id);
        self.events.push_back(ToSwarm::NotifyHandler { peer_id, handler, event: request });
    }

    fn wait(&mut self, peer: PeerId, request: OpenRequest) {
        if let Some(unconnected) = self.unconnected.get_mut(&peer) {
            return unconnected.requests.push(request);
        }
        let unconnected =
            UnconnectedPeer { requests: vec![request], stage: Stage::Others, located: false };
        self.unconnected.insert(peer, unconnected);
        // The behaviours add the addresses that the routing table and provider records contain.
        let dial = DialOpts::peer_id(peer).condition(PeerCondition::DisconnectedAndNotDialing);
        self.dial(peer, dial.build());
    }

    fn dial(&mut self, peer: PeerId, opts: DialOpts) {
        if let Some(unconnected) = self.unconnected.get_mut(&peer) {
            unconnected.stage = Stage::Ours(opts.connection_id());
            self.events.push_back(ToSwarm::Dial { opts });
        }
    }

    fn fail_requests(&mut self, peer: &PeerId) {
        for request in self.take(peer) {
            self.shared.failed(reason::UNREACHABLE);
            let _ = request.answer.send(Err(OpenError::Unreachable));
        }
    }

    fn take(&mut self, peer: &PeerId) -> Vec<OpenRequest> {
        self.unconnected.remove(peer).map(|unconnected| unconnected.requests).unwrap_or_default()
    }

    fn established(&mut self, opened: &ConnectionEstablished<'_>) {
        for request in self.take(&opened.peer_id) {
            self.send_to_handler(opened.peer_id, opened.connection_id, request);
        }
        self.wake();
    }

    fn dial_failed(&mut self, failure: &DialFailure<'_>) {
        let Some(peer) = failure.peer_id else { return };
        let Some(unconnected) = self.unconnected.get_mut(&peer) else { return };
        match unconnected.stage {
            Stage::Ours(id) if id == failure.connection_id => {}
            Stage::Others => {}
            // Another dial failed; the awaited step continues.
            Stage::Ours(_) | Stage::Locating => return,
        }
        match failure.error {
            // Another behaviour already dials the peer, and its result counts for this request too.
            DialError::DialPeerConditionFalse(_) => unconnected.stage = Stage::Others,
            // This node refuses to dial the peer, at any address.
            DialError::Denied { .. } => self.fail_requests(&peer),
            _ if unconnected.located => self.fail_requests(&peer),
            _ => {
                (unconnected.stage, unconnected.located) = (Stage::Locating, true);
                self.events.push_back(ToSwarm::GenerateEvent(Event::Locate(peer)));
            }
        }
        self.wake();
    }

    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

impl NetworkBehaviour for Behaviour {
    type ConnectionHandler = Handler;
    type ToSwarm = Event;

    fn handle_established_inbound_connection(
        &mut self,
        _: ConnectionId,
        peer: PeerId,
        local: &Multiaddr,
        _: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        Ok(Handler::new(self.shared.clone(), peer, is_circuit(local)))
    }

    fn handle_established_outbound_connection(
        &mut self,
        _: ConnectionId,
        peer: PeerId,
        address: &Multiaddr,
        _: Endpoint,
        _: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        Ok(Handler::new(self.shared.clone(), peer, is_circuit(address)))
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        match event {
            FromSwarm::ConnectionEstablished(opened) => self.established(&opened),
            FromSwarm::DialFailure(failure) => self.dial_failed(&failure),
            _ => {}
        }
    }

    fn on_connection_handler_event(
        &mut self,
        _: PeerId,
        _: ConnectionId,
        never: THandlerOutEvent<Self>,
    ) {
        match never {}
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ToSwarm<Event, THandlerInEvent<Self>>> {
        if let Some(event) = self.events.pop_front() {
            return Poll::Ready(event);
        }
        self.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}
