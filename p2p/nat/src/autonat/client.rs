//! AutoNAT v2 client: has addresses of this node dialled back.
//!
//! It replaces libp2p's client, which tests each candidate only once and never drops any. It is
//! also stricter: a nonce counts only on a new inbound connection from the requested server, over
//! the transport of the tested address. The client cannot see which address the server dialled, so
//! a dishonest server can confirm a wrong address in place of a working one.

use super::handler::{Handler, HandlerCommand, HandlerEvent};
use crate::{
    ConnectionGate, Multiaddr, PeerId,
    address::{ip_of, is_udp},
    reachability::DialBack,
};
use libp2p::{
    core::{ConnectedPoint, Endpoint, transport::PortUse},
    swarm::{
        CloseConnection, ConnectionDenied, ConnectionId, FromSwarm, NetworkBehaviour,
        NotifyHandler, THandler, THandlerInEvent, THandlerOutEvent, ToSwarm,
    },
};
use nsn_base::uplink::Family;
use rand::seq::IteratorRandom;
use std::{
    collections::{HashMap, VecDeque},
    task::{Context, Poll, Waker},
    time::Duration,
};

/// Result of a dial-back request.
#[derive(Debug, PartialEq, Eq)]
pub struct DialBackResult {
    pub(crate) addr: Multiaddr,
    pub(crate) outcome: DialBack,
}

#[derive(Debug)]
struct Connection {
    peer: PeerId,
    inbound: bool,
    udp: bool,
    is_server: bool,
    /// The families that the peer is known to have. Without a route, released servers report an
    /// address as unreachable.
    families: Vec<Family>,
    /// Sequence number of the connection.
    sequence: u64,
}

#[derive(Debug)]
struct Test {
    addr: Multiaddr,
    server: PeerId,
    connection_id: ConnectionId,
    /// Connections with at least this sequence number were opened after the request.
    min_sequence: u64,
    /// Connection on which the nonce arrived.
    dial_back: Option<ConnectionId>,
}

/// The client. Takes 120 bytes per connection and 500 bytes per pending request.
pub struct Behaviour {
    gate: ConnectionGate,
    limit: Duration,
    connections: HashMap<ConnectionId, Connection>,
    next_sequence: u64,
    /// Pending requests by nonce.
    tests: HashMap<u64, Test>,
    /// At most three per request.
    events: VecDeque<ToSwarm<DialBackResult, HandlerCommand>>,
    waker: Option<Waker>,
}

impl Behaviour {
    /// `limit` is the timeout of a dial-back.
    pub(crate) fn new(gate: ConnectionGate, limit: Duration) -> Self {
        Self {
            gate,
            limit,
            connections: HashMap::new(),
            next_sequence: 0,
            tests: HashMap::new(),
            events: VecDeque::new(),
            waker: None,
        }
    }

    /// Whether any connected peer offers dial-backs.
    pub(crate) fn has_servers(&self) -> bool {
        self.connections.values().any(|connection| connection.is_server)
    }

    /// Handles the addresses that the peer of a connection advertises.
    pub(crate) fn on_advertised(&mut self, id: ConnectionId, families: &[Family]) {
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.families.extend(families);
            connection.families.sort_unstable();
            connection.families.dedup();
        }
    }

    /// Requests a dial-back to `addr`, from a server in `avoid` only if there is no other. Returns
    /// `false` if there is no server with its family; otherwise the result follows as [`DialBackResult`].
    pub(crate) fn request_dial_back(&mut self, addr: Multiaddr, avoid: &[PeerId]) -> bool {
        let family = ip_of(&addr).map_or(Family::V4, Family::of);
        let servers = |skip_avoided: bool| {
            self.connections
                .iter()
                .filter(move |(_, c)| c.families.contains(&family))
                .filter(move |(_, c)| c.is_server && (!skip_avoided || !avoid.contains(&c.peer)))
                .map(|(id, c)| (*id, c.peer))
        };
        let mut rng = rand::rng();
        let chosen = servers(true).choose(&mut rng).or_else(|| servers(false).choose(&mut rng));
        let Some((connection_id, server)) = chosen else { return false };
        let nonce = rand::random();
        // The dial-back may exceed the server's connection limit.
        self.gate.allow_extra_connection(&server);
        let test = Test {
            addr: addr.clone(),
            server,
            connection_id,
            min_sequence: self.next_sequence,
            dial_back: None,
        };
        self.tests.insert(nonce, test);
        let command = HandlerCommand::RequestDialBack { addr, nonce };
        self.notify(server, connection_id, command);
        true
    }

    fn notify(&mut self, peer_id: PeerId, connection_id: ConnectionId, event: HandlerCommand) {
        let handler = NotifyHandler::One(connection_id);
        self.push(ToSwarm::NotifyHandler { peer_id, handler, event });
    }

    fn push(&mut self, event: ToSwarm<DialBackResult, HandlerCommand>) {
        self.events.push_back(event);
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    /// Handles a nonce that arrived on a connection.
    fn on_nonce(&mut self, peer: PeerId, connection_id: ConnectionId, nonce: u64) {
        let (Some(test), Some(connection)) =
            (self.tests.get_mut(&nonce), self.connections.get(&connection_id))
        else {
            return;
        };
        let is_valid = connection.inbound
            && connection.sequence >= test.min_sequence
            && test.server == peer
            && connection.udp == is_udp(&test.addr);
        if is_valid && test.dial_back.is_none() {
            test.dial_back = Some(connection_id);
            self.notify(peer, connection_id, HandlerCommand::Accept { nonce });
        }
    }

    fn on_request_ended(&mut self, nonce: u64, reached: Option<bool>) {
        let Some(test) = self.tests.remove(&nonce) else { return };
        let outcome = match (reached, test.dial_back) {
            (Some(true), Some(_)) => DialBack::Reached(test.server),
            (Some(false), None) => DialBack::Failed(test.server),
            // The server's response contradicts the observation, or there was none.
            _ => DialBack::Unanswered,
        };
        if let Some(connection_id) = test.dial_back {
            // The dial-back connection is no longer needed.
            let connection = CloseConnection::One(connection_id);
            self.push(ToSwarm::CloseConnection { peer_id: test.server, connection });
        }
        self.push(ToSwarm::GenerateEvent(DialBackResult { addr: test.addr, outcome }));
    }
}

impl NetworkBehaviour for Behaviour {
    type ConnectionHandler = Handler;
    type ToSwarm = DialBackResult;

    fn handle_established_inbound_connection(
        &mut self,
        _: ConnectionId,
        _: PeerId,
        _: &Multiaddr,
        _: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        Ok(Handler::new(true, self.limit))
    }

    fn handle_established_outbound_connection(
        &mut self,
        _: ConnectionId,
        _: PeerId,
        _: &Multiaddr,
        _: Endpoint,
        _: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        Ok(Handler::new(false, self.limit))
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        match event {
            FromSwarm::ConnectionEstablished(opened) => {
                let (inbound, addr) = match opened.endpoint {
                    ConnectedPoint::Dialer { address, .. } => (false, address),
                    ConnectedPoint::Listener { local_addr, .. } => (true, local_addr),
                };
                let connection = Connection {
                    peer: opened.peer_id,
                    inbound,
                    udp: is_udp(addr),
                    is_server: false,
                    families: vec![ip_of(addr).map_or(Family::V4, Family::of)],
                    sequence: self.next_sequence,
                };
                self.next_sequence += 1;
                self.connections.insert(opened.connection_id, connection);
            }
            FromSwarm::ConnectionClosed(closed) => {
                self.connections.remove(&closed.connection_id);
                let broken =
                    self.tests.iter().filter(|(_, it)| it.connection_id == closed.connection_id);
                let broken: Vec<u64> = broken.map(|(nonce, _)| *nonce).collect();
                for nonce in broken {
                    self.on_request_ended(nonce, None);
                }
            }
            _ => {}
        }
    }

    fn on_connection_handler_event(
        &mut self,
        peer: PeerId,
        id: ConnectionId,
        event: THandlerOutEvent<Self>,
    ) {
        match event {
            HandlerEvent::ServerSupport(is_server) => {
                if let Some(connection) = self.connections.get_mut(&id) {
                    connection.is_server = is_server;
                }
            }
            HandlerEvent::DialBackReceived { nonce } => self.on_nonce(peer, id, nonce),
            HandlerEvent::Ended { nonce, reached } => {
                if self.tests.get(&nonce).is_some_and(|test| test.connection_id == id) {
                    self.on_request_ended(nonce, reached);
                }
            }
        }
    }

    fn poll(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<ToSwarm<DialBackResult, THandlerInEvent<Self>>> {
        if let Some(event) = self.events.pop_front() {
            return Poll::Ready(event);
        }
        self.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{self, closed, dialled, id, opened, peer};

    const LIMIT: Duration = Duration::from_secs(15);

    fn udp() -> Multiaddr {
        "/ip4/8.8.8.8/udp/9000/quic-v1".parse().unwrap()
    }

    fn tcp() -> Multiaddr {
        "/ip4/8.8.8.8/tcp/9000".parse().unwrap()
    }

    fn accepted(local_addr: Multiaddr) -> ConnectedPoint {
        ConnectedPoint::Listener { send_back_addr: local_addr.clone(), local_addr }
    }

    struct Scene {
        client: Behaviour,
    }

    impl Scene {
        fn new() -> Self {
            Self { client: Behaviour::new(test_support::gate(), LIMIT) }
        }

        fn opened(&mut self, n: usize, peer: PeerId, endpoint: &ConnectedPoint) {
            self.client.on_swarm_event(opened(id(n), peer, endpoint));
        }

        fn on_handler_event(&mut self, n: usize, peer: PeerId, event: HandlerEvent) {
            self.client.on_connection_handler_event(peer, id(n), event);
        }

        /// Delivers a nonce on the new connection 2.
        fn dial_back(&mut self, from: PeerId, endpoint: &ConnectedPoint, nonce: u64) {
            self.opened(2, from, endpoint);
            self.on_handler_event(2, from, HandlerEvent::DialBackReceived { nonce });
        }

        /// Connects a server on connection 1 and requests a dial-back to `addr`. Returns the nonce.
        fn request(&mut self, addr: Multiaddr) -> u64 {
            self.opened(1, peer(1), &dialled(tcp()));
            assert!(!self.client.request_dial_back(addr.clone(), &[]), "there is no server");
            self.on_handler_event(1, peer(1), HandlerEvent::ServerSupport(true));
            assert!(self.client.request_dial_back(addr, &[]));
            *self.client.tests.keys().next().unwrap()
        }

        /// Returns the result of the only request, and the connections closed after it.
        fn take_result(&mut self) -> (Option<DialBack>, Vec<ConnectionId>) {
            let (mut outcome, mut closed) = (None, Vec::new());
            for event in self.client.events.drain(..) {
                match event {
                    ToSwarm::GenerateEvent(tested) => outcome = Some(tested.outcome),
                    ToSwarm::CloseConnection { connection: CloseConnection::One(id), .. } => {
                        closed.push(id);
                    }
                    _ => {}
                }
            }
            (outcome, closed)
        }
    }

    #[test]
    fn nonce_on_a_new_connection_confirms_the_address() {
        let mut scene = Scene::new();
        let nonce = scene.request(udp());
        scene.dial_back(peer(1), &accepted(udp()), nonce);
        scene.on_handler_event(1, peer(1), HandlerEvent::Ended { nonce, reached: Some(true) });
        assert_eq!(scene.take_result(), (Some(DialBack::Reached(peer(1))), vec![id(2)]));
    }

    #[test]
    fn nonce_from_elsewhere_confirms_nothing() {
        // From another peer, over another transport, on an outbound connection, or with another
        // nonce.
        for (sender, endpoint, off) in [
            (peer(2), accepted(udp()), 0),
            (peer(1), accepted(tcp()), 0),
            (peer(1), dialled(udp()), 0),
            (peer(1), accepted(udp()), 1),
        ] {
            let mut scene = Scene::new();
            let nonce = scene.request(udp());
            scene.dial_back(sender, &endpoint, nonce ^ off);
            scene.on_handler_event(1, peer(1), HandlerEvent::Ended { nonce, reached: Some(true) });
            assert_eq!(scene.take_result(), (Some(DialBack::Unanswered), vec![]), "{endpoint:?}");
        }
        // On a connection that existed before the request.
        let mut scene = Scene::new();
        scene.opened(2, peer(1), &accepted(udp()));
        let nonce = scene.request(udp());
        scene.on_handler_event(2, peer(1), HandlerEvent::DialBackReceived { nonce });
        scene.on_handler_event(1, peer(1), HandlerEvent::Ended { nonce, reached: Some(true) });
        assert_eq!(scene.take_result().0, Some(DialBack::Unanswered));
    }

    #[test]
    fn contradictory_result_is_ignored() {
        let mut scene = Scene::new();
        let nonce = scene.request(udp());
        scene.on_handler_event(1, peer(1), HandlerEvent::Ended { nonce, reached: Some(false) });
        assert_eq!(scene.take_result().0, Some(DialBack::Failed(peer(1))));

        let mut scene = Scene::new();
        let nonce = scene.request(udp());
        scene.dial_back(peer(1), &accepted(udp()), nonce);
        scene.on_handler_event(1, peer(1), HandlerEvent::Ended { nonce, reached: Some(false) });
        assert_eq!(scene.take_result().0, Some(DialBack::Unanswered), "the nonce has arrived");

        let mut scene = Scene::new();
        let nonce = scene.request(udp());
        scene.opened(3, peer(3), &dialled(tcp()));
        scene.on_handler_event(3, peer(3), HandlerEvent::Ended { nonce, reached: Some(false) });
        assert_eq!(scene.take_result().0, None, "the request went to another server");
    }

    #[test]
    fn disconnected_server_gives_no_result() {
        let mut scene = Scene::new();
        scene.request(udp());
        scene.client.on_swarm_event(closed(id(1), peer(1), &dialled(tcp())));
        assert_eq!(scene.take_result().0, Some(DialBack::Unanswered));
        assert!(!scene.client.has_servers() && scene.client.tests.is_empty());
    }

    #[test]
    fn failed_server_is_avoided_if_possible() {
        let mut scene = Scene::new();
        scene.request(udp());
        scene.client.tests.clear();
        assert!(scene.client.request_dial_back(udp(), &[peer(1)]));
        scene.client.tests.clear();
        scene.opened(2, peer(2), &dialled(tcp()));
        scene.on_handler_event(2, peer(2), HandlerEvent::ServerSupport(true));
        for _ in 0..20 {
            assert!(scene.client.request_dial_back(udp(), &[peer(1)]));
        }
        assert!(scene.client.tests.values().all(|test| test.server == peer(2)));
    }
}
