//! TURN within the overlay's task: connects the worker, the swarm and the rendezvous with peers.

use super::{
    config::{AllocationMode, TurnConfig, TurnTransport},
    metrics::{RendezvousOutcome, TurnMetrics},
    outcome::TurnOutcome,
    rendezvous::{Action, LocalCandidates, Rendezvous},
    socket::RelayedSockets,
    wire::{Codec, Request, Response},
    worker::{AllocationState, TurnCommand, TurnEvent, Worker, WorkerChannels},
};
use crate::{
    AddressPolicy, Config, ConnectionGate, Effect, Multiaddr, NatDeps, PeerId, Protocols,
    ReachabilityState, ReachabilityStatus, Strategy, address::quic_addr, strategies::SharedPaths,
};
use libp2p::{
    TransportError,
    core::{ConnectedPoint, transport::ListenerId},
    request_response::{
        self, Message, OutboundFailure, OutboundRequestId, ProtocolSupport, ResponseChannel,
    },
    swarm::{
        ConnectionId,
        dial_opts::{DialOpts, PeerCondition},
    },
};
use nsn_base::Tasks;
use schemars::JsonSchema;
use serde::Serialize;
use std::{
    collections::{HashMap, HashSet, VecDeque},
    io,
    net::SocketAddr,
    time::Instant,
};
use tokio::sync::{mpsc, watch};

/// Length of the queue of worker events, 60 bytes each.
const EVENT_QUEUE: usize = 64;

/// The protocol by which peers agree on a relayed address.
pub(crate) type RendezvousProtocol = request_response::Behaviour<Codec>;

/// Creates the protocol's behaviour. A peer may have as many requests open as are answered in a
/// minute.
pub(crate) fn rendezvous_protocol(
    config: &TurnConfig,
    protocols: &Protocols,
) -> RendezvousProtocol {
    let streams = usize::try_from(config.upgrade.peer_per_minute).unwrap_or(usize::MAX);
    let settings = request_response::Config::default()
        .with_request_timeout(config.upgrade.timeout)
        .with_max_concurrent_streams(streams);
    RendezvousProtocol::new([(protocols.turn(), ProtocolSupport::Full)], settings)
}

/// State of TURN in the node's status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct TurnView {
    /// The current or last server, as configured; null before the first attempt.
    pub server: Option<String>,
    /// Transport to the server.
    pub transport: Option<TurnTransport>,
    /// Whether this node wants an allocation now.
    pub wanted: bool,
    /// The relayed address; null without an allocation.
    pub relayed: Option<SocketAddr>,
    /// Time until the allocation expires if it is not refreshed, in seconds.
    pub expires_secs: Option<u64>,
    /// Why the last allocation failed or ended.
    pub last: Option<TurnOutcome>,
    /// Number of IP addresses with a permission to send to this node.
    pub permissions: usize,
    /// Number of channels at the server.
    pub channels: usize,
    /// Bytes of QUIC datagrams sent over TURN since the start.
    pub bytes_sent: u64,
    /// Bytes of QUIC datagrams received over TURN since the start.
    pub bytes_received: u64,
    /// Connections over TURN, at this node's relayed address or at a peer's.
    pub connections: usize,
    /// Number of peers with which a connection over TURN is being established.
    pub meetings: usize,
}

/// Whose TURN server a connection uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TurnSide {
    /// This node's.
    Own,
    /// The peer's, to which this node connects directly.
    Theirs,
}

/// The task's ends of the worker's channels.
struct WorkerHandle {
    /// Has space for one command for each attempt, and for whether an allocation is wanted.
    commands: mpsc::Sender<TurnCommand>,
    events: mpsc::Receiver<TurnEvent>,
    state: watch::Receiver<AllocationState>,
}

/// The transport's listener on the relayed address.
struct RelayedListener {
    relayed: SocketAddr,
    id: Option<ListenerId>,
}

/// State of TURN in the overlay's task. Beside [`Rendezvous`] it takes 100 bytes for each current
/// attempt, and 16 for each connection over TURN.
pub(crate) struct TurnTask {
    enabled: AllocationMode,
    /// Whether TURN is enabled as a way to reach peers.
    is_strategy_enabled: bool,
    policy: AddressPolicy,
    gate: ConnectionGate,
    shared: SharedPaths,
    rendezvous: Rendezvous,
    worker: Option<WorkerHandle>,
    sockets: RelayedSockets,
    metrics: TurnMetrics,
    wanted: bool,
    /// Commands that the worker's queue had no space for, at most one for each current attempt.
    pending_commands: VecDeque<TurnCommand>,
    mapped: Option<SocketAddr>,
    listener: Option<RelayedListener>,
    /// Listeners of ended allocations whose close event is still to come.
    closing: HashSet<ListenerId>,
    response_channels: HashMap<PeerId, ResponseChannel<Response>>,
    requests: HashMap<OutboundRequestId, PeerId>,
    /// Pending dials of relayed addresses, and whether they start from this node's own one.
    dials: HashMap<ConnectionId, (PeerId, bool)>,
    /// Connections over TURN.
    relayed: HashSet<ConnectionId>,
    /// Effects since the last call of `advance`.
    effects: Vec<Effect>,
}

impl TurnTask {
    /// Starts the worker, which ends when this is closed or dropped. Without configured servers, or
    /// in an in-process network, there is no worker, and this node only dials the relayed addresses
    /// of peers.
    pub(crate) fn start(
        config: &Config,
        deps: &NatDeps,
        metrics: TurnMetrics,
        tasks: &Tasks,
    ) -> Self {
        let (policy, turn) = (deps.policy, &config.turn);
        let (shared, sockets) = (deps.shared.clone(), deps.sockets.clone());
        let is_strategy_enabled = config.strategies.order.contains(&Strategy::Turn);
        let has_server =
            deps.has_network && turn.enabled != AllocationMode::Never && !turn.servers.is_empty();
        let worker = (is_strategy_enabled && has_server).then(|| {
            let (command_sender, command_receiver) = mpsc::channel(turn.upgrade.max_attempts + 1);
            let (event_sender, events) = mpsc::channel(EVENT_QUEUE);
            let (state_sender, state) = watch::channel(AllocationState::default());
            let channels = WorkerChannels {
                commands: command_receiver,
                events: event_sender,
                state: state_sender,
                sockets: sockets.clone(),
            };
            tasks.spawn(Worker::new(turn, policy, channels, metrics.clone()).run());
            WorkerHandle { commands: command_sender, events, state }
        });
        Self {
            enabled: turn.enabled,
            is_strategy_enabled,
            policy,
            gate: deps.gate.clone(),
            shared,
            rendezvous: Rendezvous::new(&turn.upgrade, deps.identity.peer_id(), policy),
            worker,
            sockets,
            metrics,
            wanted: false,
            pending_commands: VecDeque::new(),
            mapped: None,
            listener: None,
            closing: HashSet::new(),
            response_channels: HashMap::new(),
            requests: HashMap::new(),
            dials: HashMap::new(),
            relayed: HashSet::new(),
            effects: Vec::new(),
        }
    }

    /// The worker's next event; `None` without a worker. Cancel safe.
    pub(crate) async fn next_event(&mut self) -> Option<TurnEvent> {
        match &mut self.worker {
            Some(worker) => worker.events.recv().await,
            None => None,
        }
    }

    pub(crate) fn on_worker_event(&mut self, event: TurnEvent, now: Instant) {
        match event {
            TurnEvent::Opened { relayed, mapped } => {
                self.mapped = mapped;
                self.listener = Some(RelayedListener { relayed, id: None });
                self.effects.push(Effect::Listen(quic_addr(relayed)));
            }
            TurnEvent::Lost { relayed } => {
                self.shared.lock().turn_address = None;
                tracing::info!(target: "nsn::nat", %relayed, "TURN allocation ended");
                self.mapped = None;
                if let Some(id) = self.listener.take().and_then(|listener| listener.id) {
                    self.closing.insert(id);
                    self.effects.push(Effect::StopListening(id));
                }
            }
            TurnEvent::Permitted { token, any } => self.rendezvous.on_permitted(token, any, now),
        }
    }

    /// Records a connection. Returns whose TURN server it uses, if any.
    pub(crate) fn on_established(
        &mut self,
        peer: PeerId,
        id: ConnectionId,
        endpoint: &ConnectedPoint,
        now: Instant,
    ) -> Option<TurnSide> {
        let turn_side = match (self.dials.remove(&id), endpoint) {
            (Some((_, true)), _) => Some(TurnSide::Own),
            (Some((_, false)), _) => Some(TurnSide::Theirs),
            (None, ConnectedPoint::Listener { local_addr, .. }) => {
                self.is_relayed(local_addr).then_some(TurnSide::Own)
            }
            (None, ConnectedPoint::Dialer { .. }) => None,
        };
        if turn_side.is_some() {
            tracing::debug!(target: "nsn::nat", %peer, "connected over a TURN server");
            self.relayed.insert(id);
        }
        self.rendezvous.on_connected(peer, endpoint.is_relayed(), now);
        turn_side
    }

    /// Whether an address is this node's relayed address.
    pub(crate) fn is_relayed(&self, addr: &Multiaddr) -> bool {
        self.listener.as_ref().is_some_and(|listener| quic_addr(listener.relayed) == *addr)
    }

    /// Records a closed listener. Returns whether it belonged to an allocation.
    pub(crate) fn on_listener_closed(&mut self, id: ListenerId) -> bool {
        self.listener.take_if(|listener| listener.id == Some(id)).is_some()
            || self.closing.remove(&id)
    }

    pub(crate) fn on_closed(
        &mut self,
        peer: &PeerId,
        id: ConnectionId,
        is_circuit: bool,
        now: Instant,
    ) {
        self.relayed.remove(&id);
        self.rendezvous.on_closed(peer, is_circuit, now);
    }

    /// Records a failed dial. Returns whether it was to a relayed address, which says nothing about
    /// the peer's reachability.
    pub(crate) fn on_dial_failed(&mut self, id: ConnectionId, now: Instant) -> bool {
        let Some((peer, _)) = self.dials.remove(&id) else { return false };
        self.rendezvous.on_dial_failed(&peer, now);
        true
    }

    pub(crate) fn on_rendezvous_event(
        &mut self,
        event: request_response::Event<Request, Response>,
        now: Instant,
    ) {
        match event {
            request_response::Event::Message { peer, message, .. } => match message {
                Message::Request { request, channel, .. } => {
                    // Only one request of a peer at a time: a new one replaces the previous, which
                    // gets no response.
                    self.response_channels.insert(peer, channel);
                    self.rendezvous.on_request(peer, &request.candidates, now);
                }
                Message::Response { request_id, response } => {
                    if let Some(peer) = self.requests.remove(&request_id) {
                        self.rendezvous.on_response(&peer, &response, now);
                    }
                }
            },
            request_response::Event::OutboundFailure { request_id, error, .. } => {
                let Some(peer) = self.requests.remove(&request_id) else { return };
                let outcome = match error {
                    OutboundFailure::Timeout => RendezvousOutcome::Timeout,
                    OutboundFailure::DialFailure | OutboundFailure::ConnectionClosed => {
                        RendezvousOutcome::Gone
                    }
                    OutboundFailure::UnsupportedProtocols => RendezvousOutcome::Refused,
                    OutboundFailure::Io(_) => RendezvousOutcome::Protocol,
                };
                self.rendezvous.on_no_response(&peer, outcome, now);
            }
            request_response::Event::InboundFailure { peer, error, .. } => {
                tracing::debug!(
                    target: "nsn::nat",
                    %peer, %error,
                    "TURN rendezvous request from a peer failed"
                );
            }
            request_response::Event::ResponseSent { .. } => {}
        }
    }

    /// Updates this node's candidates, and decides whether it wants an allocation.
    pub(crate) fn on_tick(
        &mut self,
        verdict: &ReachabilityStatus,
        reflexive: impl IntoIterator<Item = SocketAddr>,
        now: Instant,
    ) {
        let relayed = self.listener.as_ref().filter(|l| l.id.is_some()).map(|l| l.relayed);
        let mut ips = HashSet::new();
        let mut reflexive: Vec<SocketAddr> = self.mapped.into_iter().chain(reflexive).collect();
        reflexive.retain(|at| self.policy.allows_ip(at.ip()) && ips.insert(at.ip()));
        let udp = self.is_strategy_enabled && verdict.state != ReachabilityState::UdpBlocked;
        let symmetric = verdict.state == ReachabilityState::Symmetric;
        self.rendezvous.set_local_candidates(LocalCandidates {
            reflexive,
            relayed,
            udp,
            symmetric,
        });
        self.rendezvous.on_tick(now);
        // Useless offline. While the NAT is unknown, an allocation may be needed.
        let is_needed = !matches!(
            verdict.state,
            ReachabilityState::Public | ReachabilityState::Mapped | ReachabilityState::Offline
        );
        // There is no worker if allocations are never wanted.
        let wanted = self.worker.is_some() && (is_needed || self.enabled == AllocationMode::Always);
        if wanted != self.wanted {
            self.wanted = wanted;
            self.pending_commands.push_front(TurnCommand::SetWanted(wanted));
        }
    }

    /// This node's address may have changed, and the server identifies the allocation by it.
    pub(crate) fn on_network_change(&mut self) {
        if self.wanted && !self.pending_commands.contains(&TurnCommand::Renew) {
            self.pending_commands.push_back(TurnCommand::Renew);
        }
    }

    /// Performs pending actions, and returns those for the swarm. To be called after each event.
    pub(crate) fn advance(
        &mut self,
        protocol: &mut RendezvousProtocol,
        now: Instant,
    ) -> Vec<Effect> {
        for action in self.rendezvous.actions() {
            match action {
                Action::SendRequest(peer, candidates) => {
                    let id = protocol.send_request(&peer, Request::new(candidates));
                    self.requests.insert(id, peer);
                }
                Action::Answer(peer, response) => {
                    if let Some(channel) = self.response_channels.remove(&peer) {
                        // Fails only if the peer has disconnected.
                        let _ = protocol.send_response(channel, response);
                    }
                }
                Action::Permit(token, ips) => {
                    self.pending_commands.push_back(TurnCommand::Permit { token, ips })
                }
                Action::Dial { peer, to, from_relayed } => {
                    if from_relayed {
                        self.sockets.route_via_relay(to);
                    }
                    self.dial(peer, to, from_relayed);
                }
                Action::Ended { by_peer, outcome } => {
                    tracing::debug!(
                        target: "nsn::nat",
                        by_peer, outcome = outcome.label(),
                        "TURN rendezvous ended"
                    );
                    self.metrics.count_rendezvous(by_peer, outcome);
                }
            }
        }
        self.send_commands(now);
        std::mem::take(&mut self.effects)
    }

    /// Handles the result of listening on the relayed address.
    pub(crate) fn on_listen(&mut self, result: Result<ListenerId, TransportError<io::Error>>) {
        match (result, &mut self.listener) {
            (Ok(id), Some(listener)) => {
                listener.id = Some(id);
                self.shared.lock().turn_address = Some(quic_addr(listener.relayed));
            }
            (Ok(_), None) => {}
            (Err(error), listener) => {
                tracing::warn!(
                    target: "nsn::nat",
                    %error,
                    "cannot listen on the TURN relayed address"
                );
                *listener = None;
            }
        }
    }

    fn send_commands(&mut self, now: Instant) {
        let Some(worker) = &self.worker else {
            for command in self.pending_commands.drain(..) {
                if let TurnCommand::Permit { token, .. } = command {
                    self.rendezvous.on_permitted(token, false, now);
                }
            }
            return;
        };
        while let Some(command) = self.pending_commands.pop_front() {
            if let Err(error) = worker.commands.try_send(command) {
                self.pending_commands.push_front(error.into_inner());
                return;
            }
        }
    }

    fn dial(&mut self, peer: PeerId, to: SocketAddr, from_relayed: bool) {
        let opts = DialOpts::peer_id(peer)
            .condition(PeerCondition::Always)
            .addresses(vec![quic_addr(to)])
            .build();
        let id = opts.connection_id();
        // An additional connection beside the circuit. Its failure says nothing about the peer.
        self.gate.allow_extra_connection(&peer);
        self.gate.register_address_probe(id);
        self.shared.lock().mark_turn_dial(id);
        self.dials.insert(id, (peer, from_relayed));
        self.effects.push(Effect::Dial(opts));
    }

    pub(crate) fn view(&self, now: Instant) -> Option<TurnView> {
        let state = self.worker.as_ref()?.state.borrow();
        let remaining_secs = |ends: Instant| ends.saturating_duration_since(now).as_secs();
        Some(TurnView {
            server: state.server.as_ref().map(ToString::to_string),
            transport: state.server.as_ref().map(|server| server.transport),
            wanted: self.wanted,
            relayed: state.allocation.map(|allocation| allocation.relayed),
            expires_secs: state.allocation.map(|allocation| remaining_secs(allocation.ends)),
            last: state.last,
            permissions: state.permissions,
            channels: state.channels,
            bytes_sent: self.metrics.bytes_sent.get(),
            bytes_received: self.metrics.bytes_received.get(),
            connections: self.relayed.len(),
            meetings: self.rendezvous.active_attempts(),
        })
    }

    /// Ends the worker, which releases the allocation.
    pub(crate) fn close(&mut self) {
        self.worker = None;
    }
}
