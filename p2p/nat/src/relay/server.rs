//! Circuit relay server: libp2p's relay behaviour with bounded rate limiters and metrics.

use super::ServerConfig as Config;
use crate::{
    CircuitsView, Multiaddr, NatMetrics, PeerId, RateLimiter, TokenRate,
    address::{SourcePrefix, ip_of},
    manual_keep_alive::{KeepAliveCommand, ManualKeepAlive},
    metrics_builder::gauge,
};
use libp2p::{
    core::{Endpoint, transport::PortUse},
    relay::{self, Event, Status, StatusCode},
    swarm::{
        ConnectionDenied, ConnectionId, FromSwarm, NetworkBehaviour, NotifyHandler, THandler,
        THandlerInEvent, THandlerOutEvent, ToSwarm,
        behaviour::{ConnectionClosed, ConnectionEstablished},
    },
};
use nsn_base::sync::lock;
use std::{
    collections::{HashSet, VecDeque},
    sync::{Arc, Mutex},
    task::{Context, Poll, Waker},
    time::Instant,
};

/// Connection id of a fictitious connection that is registered for each connected peer.
/// libp2p-relay 0.22 panics if a renewed reservation is confirmed after the previous one has
/// expired and the peer has no other connection in its table. A peer that delays reading can cause
/// this. Real ids count up from 1.
fn fictitious_connection() -> ConnectionId {
    ConnectionId::new_unchecked(usize::MAX)
}

/// Outcomes of reservation and circuit requests, as metric labels.
pub(crate) const OUTCOMES: [&str; 5] =
    ["accepted", "full", "without_reservation", "unreachable", "refused"];

/// Event of the inner behaviour, converted for our handler.
type Output = ToSwarm<Event, KeepAliveCommand<THandlerInEvent<relay::Behaviour>>>;

/// Peers with an active reservation. Shared with the inner behaviour's rate limiter; its size is
/// bounded by the configuration.
type ReservedPeers = Arc<Mutex<HashSet<PeerId>>>;

/// The circuit relay server.
pub struct Behaviour {
    inner: relay::Behaviour,
    /// Events that the inner behaviour emitted in response to a handler event: a few queued ones
    /// and one command. The swarm polls all of them before it delivers the next handler event.
    outputs: VecDeque<Output>,
    enabled: bool,
    offered: bool,
    reserved: ReservedPeers,
    circuits: usize,
    metrics: Arc<NatMetrics>,
}

impl Behaviour {
    pub(crate) fn new(local: PeerId, config: &Config, metrics: Arc<NatMetrics>) -> Self {
        let reserved = ReservedPeers::default();
        let mut inner = relay::Behaviour::new(local, limits(config, reserved.clone()));
        // libp2p would also enable the server if the only external address is a circuit address.
        inner.set_status(Some(Status::Disable));
        Self {
            inner,
            outputs: VecDeque::new(),
            enabled: config.enabled,
            offered: false,
            reserved,
            circuits: 0,
            metrics,
        }
    }

    /// Enables the server while this node is directly reachable.
    pub(crate) fn on_reachable(&mut self, reachable: bool) {
        let offered = self.enabled && reachable;
        if offered != self.offered {
            self.offered = offered;
            let status = if offered { Status::Enable } else { Status::Disable };
            self.inner.set_status(Some(status));
        }
    }

    pub(crate) fn view(&self) -> CircuitsView {
        CircuitsView {
            offered: self.offered,
            reservations: lock(&self.reserved).len(),
            carried: self.circuits,
        }
    }

    /// Whether the peer has an active reservation.
    pub(crate) fn has_reserved(&self, peer: &PeerId) -> bool {
        lock(&self.reserved).contains(peer)
    }

    fn on_event(&mut self, event: &Event) {
        let [accepted, ..] = OUTCOMES;
        let (kind, outcome) = match event {
            Event::ReservationReqAccepted { src_peer_id, .. } => {
                lock(&self.reserved).insert(*src_peer_id);
                ("reservation", accepted)
            }
            Event::ReservationReqDenied { status, .. } => ("reservation", outcome(status)),
            Event::ReservationTimedOut { src_peer_id } => {
                lock(&self.reserved).remove(src_peer_id);
                return self.update_metrics();
            }
            Event::CircuitReqAccepted { .. } => {
                self.circuits += 1;
                ("circuit", accepted)
            }
            Event::CircuitReqDenied { status, .. } => ("circuit", outcome(status)),
            Event::CircuitClosed { .. } => {
                self.circuits = self.circuits.saturating_sub(1);
                return self.update_metrics();
            }
            // The rest are failures to send a response, and events that follow from closed
            // connections.
            _ => return,
        };
        self.metrics.relay_requests.with_label_values(&[kind, outcome]).inc();
        self.update_metrics();
    }

    /// Polls the inner behaviour and counts its event.
    fn poll_inner(&mut self, cx: &mut Context<'_>) -> Poll<Output> {
        let output = std::task::ready!(self.inner.poll(cx));
        if let ToSwarm::GenerateEvent(event) = &output {
            self.on_event(event);
        }
        Poll::Ready(output.map_in(KeepAliveCommand::Inner))
    }

    /// Sets the keep-alive of a connection when its reservation starts or ends. A reservation has
    /// no stream that would keep the connection alive; a circuit has one on both connections.
    fn keep_alive_command(peer_id: PeerId, id: ConnectionId, output: &Output) -> Option<Output> {
        let keep_alive = match output {
            ToSwarm::GenerateEvent(Event::ReservationReqAccepted { .. }) => true,
            ToSwarm::GenerateEvent(Event::ReservationTimedOut { .. }) => false,
            _ => return None,
        };
        let handler = NotifyHandler::One(id);
        Some(ToSwarm::NotifyHandler {
            peer_id,
            handler,
            event: KeepAliveCommand::SetKeepAlive(keep_alive),
        })
    }

    fn update_metrics(&self) {
        self.metrics.relay_reservations.set(gauge(lock(&self.reserved).len()));
        self.metrics.relay_circuits.set(gauge(self.circuits));
    }

    /// Registers the fictitious connection, see [`fictitious_connection`].
    fn register_fictitious_connection(&mut self, event: &FromSwarm<'_>) {
        match *event {
            FromSwarm::ConnectionEstablished(opened) if opened.other_established == 0 => {
                let fictitious =
                    ConnectionEstablished { connection_id: fictitious_connection(), ..opened };
                self.inner.on_swarm_event(FromSwarm::ConnectionEstablished(fictitious));
            }
            FromSwarm::ConnectionClosed(closed) if closed.remaining_established == 0 => {
                let fictitious =
                    ConnectionClosed { connection_id: fictitious_connection(), ..closed };
                self.inner.on_swarm_event(FromSwarm::ConnectionClosed(fictitious));
                lock(&self.reserved).remove(&closed.peer_id);
                self.update_metrics();
            }
            _ => {}
        }
    }
}

fn outcome(status: &StatusCode) -> &'static str {
    let [accepted, full, without_reservation, unreachable, refused] = OUTCOMES;
    match status {
        StatusCode::OK => accepted,
        StatusCode::ResourceLimitExceeded => full,
        StatusCode::NoReservation => without_reservation,
        StatusCode::ConnectionFailed => unreachable,
        _ => refused,
    }
}

/// Reservations per peer, with at most one per connection.
const MAX_PER_PEER: usize = 2;

/// Converts the configuration into libp2p's limits.
fn limits(config: &Config, reserved: ReservedPeers) -> relay::Config {
    let Config { max_reservations, max_remembered, .. } = *config;
    let rate = |per_minute| Some(TokenRate::per_minute(per_minute));
    let mut sources = RateLimiter::new(rate(config.source_per_minute), None, max_remembered);
    let mut peers = RateLimiter::new(rate(config.peer_per_minute), None, max_remembered);
    let circuits = move |peer: PeerId, addr: &Multiaddr, _| {
        let now = Instant::now();
        let is_source_allowed =
            ip_of(addr).is_none_or(|ip| sources.take(SourcePrefix::from_ip(ip), now));
        is_source_allowed && peers.take(peer, now)
    };
    let mut reservation_sources =
        RateLimiter::new(rate(config.reservations_per_minute), None, max_remembered);
    let reservations = move |peer: PeerId, addr: &Multiaddr, _| {
        let reserved = lock(&reserved);
        (reserved.contains(&peer) || reserved.len() < max_reservations)
            && ip_of(addr).is_none_or(|ip| {
                reservation_sources.take(SourcePrefix::from_ip(ip), Instant::now())
            })
    };
    relay::Config {
        // libp2p counts a renewal as an additional reservation, so a full relay would refuse all
        // renewals. The real limit is enforced above; this value only bounds the number of
        // connections.
        max_reservations: max_reservations.saturating_mul(MAX_PER_PEER + 1),
        max_reservations_per_peer: MAX_PER_PEER,
        reservation_duration: config.reservation_lasts,
        reservation_rate_limiters: vec![Box::new(reservations)],
        max_circuits: config.max_circuits,
        // libp2p allows one more circuit than configured.
        max_circuits_per_peer: config.max_circuits_per_peer.saturating_sub(1),
        max_circuit_duration: config.max_circuit_lasts,
        max_circuit_bytes: config.max_circuit_bytes,
        circuit_src_rate_limiters: vec![Box::new(circuits)],
    }
}

impl NetworkBehaviour for Behaviour {
    type ConnectionHandler = ManualKeepAlive<THandler<relay::Behaviour>>;
    type ToSwarm = Event;

    fn handle_established_inbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        let inner = self.inner.handle_established_inbound_connection(id, peer, local, remote)?;
        Ok(ManualKeepAlive::new(inner))
    }

    fn handle_established_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        addr: &Multiaddr,
        role: Endpoint,
        port: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        let inner =
            self.inner.handle_established_outbound_connection(id, peer, addr, role, port)?;
        Ok(ManualKeepAlive::new(inner))
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        self.register_fictitious_connection(&event);
        self.inner.on_swarm_event(event);
    }

    fn on_connection_handler_event(
        &mut self,
        peer: PeerId,
        id: ConnectionId,
        event: THandlerOutEvent<Self>,
    ) {
        self.inner.on_connection_handler_event(peer, id, event);
        // The event does not name its connection, so collect it while the connection is known. The
        // swarm polls this behaviour next, with its own waker.
        let mut cx = Context::from_waker(Waker::noop());
        while let Poll::Ready(output) = self.poll_inner(&mut cx) {
            let keep_alive_command = Self::keep_alive_command(peer, id, &output);
            self.outputs.push_back(output);
            self.outputs.extend(keep_alive_command);
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Output> {
        match self.outputs.pop_front() {
            Some(output) => Poll::Ready(output),
            None => self.poll_inner(cx),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support;
    use futures::StreamExt;
    use libp2p::{
        Swarm, Transport,
        core::transport::{ListenerId, MemoryTransport},
        multiaddr::Protocol,
        swarm::SwarmEvent,
    };
    use std::time::Duration;
    use tokio::{sync::oneshot, time::timeout};

    const IDLE: Duration = Duration::from_millis(500);

    /// Starts a relay with a short idle timeout. Returns it with its address.
    async fn relay(config: &Config) -> (Swarm<Behaviour>, Multiaddr) {
        let local = test_support::keypair(1).public().to_peer_id();
        let mut behaviour = Behaviour::new(local, config, test_support::metrics());
        behaviour.on_reachable(true);
        let mut swarm = test_support::swarm(1, MemoryTransport::new(), behaviour, IDLE);
        swarm.listen_on("/memory/0".parse().unwrap()).unwrap();
        let SwarmEvent::NewListenAddr { address, .. } = swarm.select_next_some().await else {
            panic!("no address");
        };
        swarm.add_external_address(address.clone());
        (swarm, address.with(Protocol::P2p(local)))
    }

    /// Creates a client that requests a reservation and keeps its connection open.
    fn client(secret: u8, relay: &Multiaddr) -> (Swarm<relay::client::Behaviour>, ListenerId) {
        let local = test_support::keypair(secret).public().to_peer_id();
        let (circuits, behaviour) = relay::client::new(local);
        let transport = circuits.or_transport(MemoryTransport::new());
        let mut swarm = test_support::swarm(secret, transport, behaviour, Duration::from_secs(600));
        let listener = swarm.listen_on(relay.clone().with(Protocol::P2pCircuit)).unwrap();
        (swarm, listener)
    }

    #[tokio::test]
    async fn reservation_keeps_its_connection_until_expiry() {
        // libp2p's client counts in whole seconds, and would renew after three if it still
        // listened.
        let reservation_lasts = Duration::from_secs(4);
        let config = Config { reservation_lasts, ..Config::default() };
        let (mut relay, addr) = relay(&config).await;
        let (mut client, listener) = client(2, &addr);
        let (reserved_sender, mut reserved_receiver) = oneshot::channel();
        let client = tokio::spawn(async move {
            loop {
                tokio::select! {
                _ = client.select_next_some() => {}
                Ok(()) = &mut reserved_receiver => {
                    client.remove_listener(listener);
                    break; } }
            }
            client.for_each(async |_| {}).await;
        });
        let mut reserved_sender = Some(reserved_sender);
        let mut events = Vec::new();
        let closed = async {
            loop {
                match relay.select_next_some().await {
                    SwarmEvent::Behaviour(Event::ReservationReqAccepted { .. }) => {
                        events.push("accepted");
                        if let Some(reserved_sender) = reserved_sender.take() {
                            reserved_sender.send(()).unwrap();
                        }
                    }
                    SwarmEvent::Behaviour(Event::ReservationTimedOut { .. }) => {
                        events.push("timed out");
                    }
                    SwarmEvent::ConnectionClosed { .. } => return,
                    _ => {}
                }
            }
        };
        let closed = timeout(Duration::from_secs(60), closed).await.is_ok();
        assert_eq!((closed, &events[..]), (true, &["accepted", "timed out"][..]));
        client.abort();
    }

    #[tokio::test]
    async fn full_relay_renews_but_grants_nothing_new() {
        let reservation_lasts = Duration::from_secs(4);
        let config = Config { max_reservations: 1, reservation_lasts, ..Config::default() };
        let (mut relay, addr) = relay(&config).await;
        let run =
            |client: Swarm<relay::client::Behaviour>| tokio::spawn(client.for_each(async |_| {}));
        let first = run(client(2, &addr).0);
        let (mut second, mut events) = (None, Vec::new());
        let renewed = async {
            loop {
                match relay.select_next_some().await {
                    SwarmEvent::Behaviour(Event::ReservationReqAccepted {
                        renewed: false, ..
                    }) => {
                        events.push("accepted");
                        second = Some(run(client(3, &addr).0));
                    }
                    SwarmEvent::Behaviour(Event::ReservationReqAccepted { .. }) => return,
                    SwarmEvent::Behaviour(Event::ReservationReqDenied { status, .. }) => {
                        events.push(outcome(&status));
                    }
                    _ => {}
                }
            }
        };
        let renewed = timeout(Duration::from_secs(60), renewed).await.is_ok();
        assert_eq!((renewed, &events[..]), (true, &["accepted", "full"][..]));
        assert_eq!(relay.behaviour().view().reservations, 1);
        first.abort();
        second.unwrap().abort();
    }
}
