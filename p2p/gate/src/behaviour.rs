//! Network behaviour that counts connections and applies admission control by peer, and the dial
//! backoff. The transport has applied the rules by address already.

use super::{
    ConnectionGate, ConnectionRefusal, Direction, EstablishedConnection, breaker,
    dial_breaker::DialBackoff, gate::now,
};
use crate::{Multiaddr, PeerId, Reputation, Standing, address::ip_of, identity::key_of};
use libp2p::{
    core::{ConnectedPoint, Endpoint, transport::PortUse},
    swarm::{
        CloseConnection, ConnectionDenied, ConnectionId, FromSwarm, NetworkBehaviour, THandler,
        THandlerInEvent, THandlerOutEvent, ToSwarm, dummy,
    },
};
use std::{
    collections::VecDeque,
    convert::Infallible,
    sync::Arc,
    task::{Context, Poll, Waker},
};

/// Counts connections and refuses those that admission control does not allow.
pub struct Behaviour {
    /// The dial backoff.
    pub backoff: DialBackoff,
    gate: ConnectionGate,
    reputation: Arc<dyn Reputation>,
    /// Evicted connections to close. Bounded by the limit of evictions.
    evicted: VecDeque<(PeerId, ConnectionId)>,
    waker: Option<Waker>,
}

impl Behaviour {
    /// The behaviour, which shares `gate` with the transport.
    pub fn new(
        gate: ConnectionGate,
        backoff: &breaker::Config,
        reputation: Arc<dyn Reputation>,
    ) -> Self {
        let backoff = DialBackoff::new(backoff, gate.clone());
        Self { backoff, gate, reputation, evicted: VecDeque::new(), waker: None }
    }

    fn standing(&self, peer: &PeerId) -> Option<Standing> {
        self.reputation.standing(&key_of(peer)?)
    }

    fn deny_if_refused<T>(
        &self,
        decision: Result<T, ConnectionRefusal>,
    ) -> Result<T, ConnectionDenied> {
        decision.map_err(|reason| {
            self.gate.count_refusal(reason);
            ConnectionDenied::new(reason)
        })
    }

    /// Updates the table of connections.
    fn count(&self, event: FromSwarm<'_>) {
        let mut admission = self.gate.lock();
        match event {
            FromSwarm::ConnectionEstablished(opened) => {
                let direction = match opened.endpoint {
                    ConnectedPoint::Dialer { .. } => Direction::Outbound,
                    ConnectedPoint::Listener { .. } => Direction::Inbound,
                };
                let connection = EstablishedConnection {
                    peer: opened.peer_id,
                    direction,
                    is_relayed: opened.endpoint.is_relayed(),
                    remote: ip_of(opened.endpoint.get_remote_address()),
                    since: now().instant,
                };
                let standing = self.standing(&opened.peer_id);
                admission.opened(opened.connection_id, connection, standing);
                self.gate.metrics.connections_established.inc();
            }
            FromSwarm::ConnectionClosed(closed) => {
                self.gate.metrics.connections_closed.inc();
                if let Some(connection) = admission.closed(closed.connection_id) {
                    let duration = connection.since.elapsed().as_secs_f64();
                    self.gate.metrics.connection_duration.observe(duration);
                }
            }
            FromSwarm::ListenFailure(failure) => {
                admission.counts.on_pending_ended(failure.connection_id);
            }
            FromSwarm::DialFailure(failure) => {
                admission.counts.on_pending_ended(failure.connection_id)
            }
            _ => return,
        }
        self.gate.update_gauges(&admission);
    }
}

impl NetworkBehaviour for Behaviour {
    type ConnectionHandler = dummy::ConnectionHandler;
    type ToSwarm = Infallible;

    /// The connection has passed the gate and is counted from here on.
    fn handle_pending_inbound_connection(
        &mut self,
        id: ConnectionId,
        _: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<(), ConnectionDenied> {
        self.gate.lock().counts.on_pending_inbound(id, ip_of(remote));
        Ok(())
    }

    fn handle_established_inbound_connection(
        &mut self,
        _: ConnectionId,
        peer: PeerId,
        _: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        let standing = self.standing(&peer);
        let (decision, evicted) = {
            let mut admission = self.gate.lock();
            let decision = admission.admit_inbound(&peer, ip_of(remote), standing, now());
            let victim = decision.ok().flatten();
            (decision, victim.and_then(|id| Some((admission.counts.peer_of(id)?, id))))
        };
        self.deny_if_refused(decision)?;
        if let Some((peer, id)) = evicted {
            tracing::debug!(target: "nsn::overlay", %peer, "closing connection of an unknown peer to accept a known one");
            self.gate.metrics.connections_displaced.inc();
            self.evicted.push_back((peer, id));
            if let Some(waker) = self.waker.take() {
                waker.wake();
            }
        }
        Ok(dummy::ConnectionHandler)
    }

    fn handle_pending_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: Option<PeerId>,
        _: &[Multiaddr],
        _: Endpoint,
    ) -> Result<Vec<Multiaddr>, ConnectionDenied> {
        let standing = peer.as_ref().and_then(|peer| self.standing(peer));
        let decision = {
            let mut admission = self.gate.lock();
            let decision = admission.check_dial(peer.as_ref(), standing, now());
            if decision.is_ok() {
                admission.counts.on_pending_outbound(id);
            }
            decision
        };
        self.deny_if_refused(decision)?;
        // After the limits, so that a dial refused by them does not use up a breaker's trial.
        self.backoff.on_dial(id, peer)?;
        Ok(Vec::new())
    }

    fn handle_established_outbound_connection(
        &mut self,
        _: ConnectionId,
        peer: PeerId,
        remote: &Multiaddr,
        _: Endpoint,
        _: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        let standing = self.standing(&peer);
        let decision = self.gate.lock().admit_outbound(&peer, ip_of(remote), standing, now());
        self.deny_if_refused(decision)?;
        Ok(dummy::ConnectionHandler)
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        // First, since the backoff asks whether any connection is left.
        self.count(event);
        self.backoff.on_swarm_event(event);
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
        if let Some((peer_id, id)) = self.evicted.pop_front() {
            let connection = CloseConnection::One(id);
            return Poll::Ready(ToSwarm::CloseConnection { peer_id, connection });
        }
        self.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}
