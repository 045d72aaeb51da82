//! The network behaviour around [`Paths`], and the state it shares with the transport.

use super::{
    AttemptView, Config, Strategy,
    paths::{Action, CloseCause, ConnectionOrigin, Paths},
};
use crate::{
    ConnectionGate, Multiaddr, NatMetrics, PeerId,
    address::{CircuitHint, is_circuit, is_udp, strip_peer_id},
    dial_error::is_timeout,
    metrics_builder::gauge,
};
use libp2p::{
    core::{ConnectedPoint, Endpoint, transport::PortUse},
    swarm::{
        CloseConnection, ConnectionDenied, ConnectionError, ConnectionId, FromSwarm,
        NetworkBehaviour, THandler, THandlerInEvent, THandlerOutEvent, ToSwarm,
        dial_opts::{DialOpts, PeerCondition},
        dummy,
    },
};
use nsn_base::sync::lock;
use std::{
    collections::VecDeque,
    convert::Infallible,
    sync::{Arc, Mutex, MutexGuard},
    task::{Context, Poll, Waker},
    time::Instant,
};
use tokio::sync::Notify;

/// [`Paths`], shared by the behaviours and the transport. Cheap to clone. The lock is held only
/// briefly and never across an await.
#[derive(Clone)]
pub struct SharedPaths {
    paths: Arc<Mutex<Paths>>,
    /// Notified when an attempt ends, so that waiting ones can start.
    pub(super) attempt_ended: Arc<Notify>,
    pub(super) metrics: Arc<NatMetrics>,
}

impl SharedPaths {
    /// The state without any connection.
    pub fn new(config: &Config, metrics: Arc<NatMetrics>) -> Self {
        let paths = Arc::new(Mutex::new(Paths::new(config)));
        Self { paths, attempt_ended: Arc::default(), metrics }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Paths> {
        lock(&self.paths)
    }

    /// Sets whether UDP works. While it does not, QUIC addresses are skipped, except for one
    /// `trial`.
    pub(crate) fn set_udp_usable(&self, is_usable: bool, trial: bool) {
        let mut paths = self.lock();
        paths.udp_blocked = !is_usable;
        paths.udp_trial |= trial;
    }
}

/// Adds known circuit addresses to dials, and closes connections that a better one has replaced.
pub struct Behaviour {
    shared: SharedPaths,
    gate: ConnectionGate,
    /// At most one per connection and per stored peer.
    events: VecDeque<ToSwarm<Infallible, Infallible>>,
    waker: Option<Waker>,
}

impl Behaviour {
    /// The behaviour, which shares `shared` with the transport.
    pub fn new(shared: SharedPaths, gate: ConnectionGate) -> Self {
        Self { shared, gate, events: VecDeque::new(), waker: None }
    }

    /// Runs the periodic actions.
    pub fn on_tick(&mut self, now: Instant) {
        let actions = self.shared.lock().poll(now);
        self.execute(actions);
    }

    fn execute(&mut self, actions: impl IntoIterator<Item = Action>) {
        for action in actions {
            self.events.push_back(match action {
                Action::Close(peer_id, id) => {
                    tracing::debug!(target: "nsn::nat", peer = %peer_id, "closing connection, a better one is established");
                    ToSwarm::CloseConnection { peer_id, connection: CloseConnection::One(id) }
                }
                Action::Dial(peer, addresses) => {
                    let opts = DialOpts::peer_id(peer)
                        .condition(PeerCondition::Always)
                        .addresses(addresses)
                        .build();
                    // The peer has answered at another address, so a failure concerns only these.
                    self.gate.register_address_probe(opts.connection_id());
                    ToSwarm::Dial { opts }
                }
            });
        }
        if !self.events.is_empty()
            && let Some(waker) = self.waker.take()
        {
            waker.wake();
        }
    }

    /// Returns the stored attempts of a peer, the oldest first.
    pub fn history(&self, peer: &PeerId, now: Instant) -> Vec<AttemptView> {
        self.shared.lock().history(peer, now)
    }

    fn update_metrics(&self, paths: &Paths) {
        for method in super::Method::ALL {
            let gauges = &self.shared.metrics.current_method;
            let strategy = method.strategy().label();
            gauges.with_label_values(&[strategy]).set(gauge(paths.count(method)));
        }
    }
}

impl NetworkBehaviour for Behaviour {
    type ConnectionHandler = dummy::ConnectionHandler;
    type ToSwarm = Infallible;

    /// Starts a dial in [`Paths`]. The swarm passes its addresses to the transport right after this
    /// call, which lets the transport assign them to the dial.
    fn handle_pending_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: Option<PeerId>,
        _: &[Multiaddr],
        _: Endpoint,
    ) -> Result<Vec<Multiaddr>, ConnectionDenied> {
        let Some(peer) = peer else { return Ok(Vec::new()) };
        let mut paths = self.shared.lock();
        // A TURN dial uses only its own address.
        match paths.begin_dial(id, peer) {
            Strategy::Turn => Ok(Vec::new()),
            Strategy::Direct | Strategy::Punch | Strategy::Relay => Ok(paths.circuits(&peer)),
        }
    }

    fn handle_established_inbound_connection(
        &mut self,
        _: ConnectionId,
        _: PeerId,
        _: &Multiaddr,
        _: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        Ok(dummy::ConnectionHandler)
    }

    fn handle_established_outbound_connection(
        &mut self,
        _: ConnectionId,
        _: PeerId,
        _: &Multiaddr,
        _: Endpoint,
        _: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        Ok(dummy::ConnectionHandler)
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        let mut paths = self.shared.lock();
        let mut replacement = None;
        match event {
            FromSwarm::ConnectionEstablished(opened) => {
                let relayed = opened.endpoint.is_relayed();
                if let ConnectedPoint::Listener { local_addr, .. } = opened.endpoint
                    && paths.turn_address.as_ref() == Some(local_addr)
                {
                    paths.mark_turn_dial(opened.connection_id);
                }
                let origin = ConnectionOrigin {
                    relayed,
                    inbound: opened.endpoint.is_listener(),
                    is_udp: is_udp(opened.endpoint.get_remote_address()),
                };
                paths.on_established(opened.connection_id, opened.peer_id, origin, Instant::now());
                if let ConnectedPoint::Dialer { address, .. } = opened.endpoint
                    && is_circuit(address)
                {
                    // The address works, so it is tried first next time.
                    let addresses = vec![address.clone()];
                    paths.learn(&CircuitHint { peer: opened.peer_id, addresses }, true);
                }
            }
            FromSwarm::ConnectionClosed(closed) => {
                let (id, now) = (closed.connection_id, Instant::now());
                let cause = match closed.cause {
                    Some(error) if is_timeout(error) => CloseCause::Timeout,
                    Some(ConnectionError::IO(_)) => CloseCause::Remote,
                    Some(ConnectionError::KeepAliveTimeout) | None => CloseCause::Local,
                };
                if closed.endpoint.is_relayed() && cause == CloseCause::Timeout {
                    let (ConnectedPoint::Dialer { address: circuit_addr, .. }
                    | ConnectedPoint::Listener { local_addr: circuit_addr, .. }) = closed.endpoint;
                    paths.on_circuit_timeout(id, &strip_peer_id(circuit_addr), now);
                    self.shared.metrics.count_circuit_timeout();
                }
                replacement = paths.on_closed(id, cause, now);
            }
            _ => return,
        }
        self.update_metrics(&paths);
        drop(paths);
        self.execute(replacement);
    }

    fn on_connection_handler_event(
        &mut self,
        _: PeerId,
        _: ConnectionId,
        event: THandlerOutEvent<Self>,
    ) {
        match event {}
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ToSwarm<Infallible, THandlerInEvent<Self>>> {
        if let Some(event) = self.events.pop_front() {
            return Poll::Ready(event);
        }
        self.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}
