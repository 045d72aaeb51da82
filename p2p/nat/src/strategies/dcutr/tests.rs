//! Tests of hole punching, without a network.

use super::*;
use crate::test_support::{self, closed, dialled, id, opened, peer};
use libp2p::{
    core::ConnectedPoint,
    multiaddr::Protocol,
    swarm::{
        DialError, DialFailure,
        behaviour::{ExternalAddrConfirmed, ExternalAddrExpired},
    },
};
use std::io;

const TRIES: u8 = 3;

fn udp(n: u8) -> Multiaddr {
    format!("/ip4/8.8.8.{n}/udp/1/quic-v1").parse().unwrap()
}

fn tcp(n: u8) -> Multiaddr {
    format!("/ip4/8.8.8.{n}/tcp/1").parse().unwrap()
}

/// An inbound connection, direct or through a relay.
fn inbound(relayed: bool) -> ConnectedPoint {
    let local_addr = if relayed { tcp(9).with(Protocol::P2pCircuit) } else { tcp(9) };
    ConnectedPoint::Listener { local_addr, send_back_addr: tcp(1) }
}

/// An outbound connection through a relay.
fn outbound() -> ConnectedPoint {
    dialled(tcp(9).with(Protocol::P2pCircuit))
}

/// Event that the behaviour emits.
#[derive(Debug, PartialEq, Eq)]
enum Emitted {
    /// Start an exchange over this connection.
    Sync(ConnectionId),
    /// Dial.
    Dial(ConnectionId),
}

struct Scene(Behaviour);

impl Scene {
    fn new() -> Self {
        let (config, gate) = (Config::default(), test_support::gate());
        let shared = SharedPaths::new(&config, test_support::metrics());
        Self(Behaviour::new(&config, AddressPolicy::Global, gate, shared))
    }

    fn opened(&mut self, n: usize, endpoint: &ConnectedPoint) {
        self.0.on_swarm_event(opened(id(n), peer(1), endpoint));
    }

    fn closed(&mut self, n: usize, endpoint: &ConnectedPoint) {
        self.0.on_swarm_event(closed(id(n), peer(1), endpoint));
    }

    fn on_sync(&mut self, n: usize, is_initiator: bool, addresses: &[Multiaddr]) {
        let result = Ok(addresses.to_vec());
        self.0.on_connection_handler_event(peer(1), id(n), SyncResult { is_initiator, result });
    }

    fn fail_dial(&mut self, dial: ConnectionId) {
        self.0.on_swarm_event(FromSwarm::DialFailure(DialFailure {
            peer_id: Some(peer(1)),
            error: &DialError::Aborted,
            connection_id: dial,
        }));
    }

    fn events(&mut self) -> Vec<Emitted> {
        let events = std::mem::take(&mut self.0.events).into_iter();
        events
            .map(|event| match event {
                ToSwarm::NotifyHandler { handler: NotifyHandler::One(id), .. } => Emitted::Sync(id),
                ToSwarm::Dial { opts } => Emitted::Dial(opts.connection_id()),
                _ => panic!("unexpected event {event:?}"),
            })
            .collect()
    }

    /// Completes an exchange over the connection and returns the resulting dial.
    fn complete_sync(&mut self, n: usize) -> ConnectionId {
        assert_eq!(self.events(), [Emitted::Sync(id(n))]);
        self.on_sync(n, true, &[udp(1)]);
        match self.events().as_slice() {
            [Emitted::Dial(dial)] => *dial,
            other => panic!("unexpected events {other:?}"),
        }
    }
}

#[test]
fn initiator_retries_three_times() {
    let mut scene = Scene::new();
    scene.0.add_observed_addr(&udp(9));
    scene.opened(1, &outbound());
    assert_eq!(scene.events(), []);
    scene.opened(2, &inbound(true));
    for _ in 0..TRIES {
        let dial = scene.complete_sync(2);
        scene.fail_dial(dial);
    }
    assert_eq!(scene.events(), []);
    assert!(scene.0.dials.is_empty());
}

#[test]
fn new_observed_address_restarts_hole_punching() {
    let mut scene = Scene::new();
    scene.opened(1, &outbound());
    scene.opened(2, &inbound(true));
    assert_eq!(scene.events(), [], "it has no observed address");
    scene.0.add_observed_addr(&udp(9));
    let mut syncs = scene.events();
    syncs.sort_by_key(|events| *events == Emitted::Sync(id(2)));
    assert_eq!(syncs, [1, 2].map(|n| Emitted::Sync(id(n))));
    scene.0.add_observed_addr(&udp(9));
    assert_eq!(scene.events(), [], "the address is known");
    scene.closed(1, &outbound());
    for _ in 1..TRIES {
        scene.0.start_sync(id(2));
    }
    scene.events();
    scene.0.start_sync(id(2));
    assert_eq!(scene.events(), [], "all attempts are used");
    scene.0.add_observed_addr(&tcp(9));
    assert_eq!(scene.events(), [Emitted::Sync(id(2))]);
    scene.0.clear_observed_addrs();
    scene.0.add_observed_addr(&tcp(9));
    assert_eq!(scene.events(), [Emitted::Sync(id(2))], "the mapping is new");
}

/// Starting a container changes the local addresses, which does not affect a public node.
#[test]
fn confirmed_address_is_used_after_a_network_change() {
    let mut scene = Scene::new();
    let addr = &udp(9);
    scene.0.on_swarm_event(FromSwarm::ExternalAddrConfirmed(ExternalAddrConfirmed { addr }));
    scene.0.clear_observed_addrs();
    scene.opened(1, &inbound(true));
    assert_eq!(scene.events(), [Emitted::Sync(id(1))]);
    scene.0.on_swarm_event(FromSwarm::ExternalAddrExpired(ExternalAddrExpired { addr }));
    scene.opened(2, &inbound(true));
    assert_eq!(scene.events(), []);
}

#[test]
fn direct_connection_stops_hole_punching() {
    let mut scene = Scene::new();
    scene.0.add_observed_addr(&udp(9));
    scene.opened(1, &inbound(true));
    let dial = scene.complete_sync(1);
    scene.0.on_swarm_event(opened(dial, peer(1), &inbound(false)));
    assert!(scene.0.dials.is_empty());
    scene.0.add_observed_addr(&tcp(9));
    assert_eq!(scene.events(), [], "it is connected directly");
    scene.opened(3, &inbound(true));
    assert_eq!(scene.events(), []);
    scene.closed(1, &inbound(true));
    scene.closed(2, &inbound(false));
    scene.closed(3, &inbound(true));
    assert!(scene.0.direct.is_empty() && scene.0.circuits.is_empty());
}

#[test]
fn responder_dials_once_and_is_rate_limited() {
    let mut scene = Scene::new();
    scene.opened(1, &outbound());
    scene.on_sync(1, false, &[]);
    assert_eq!(scene.events(), [], "the peer has no observed address");
    scene.on_sync(1, false, &[udp(1)]);
    let events = scene.events();
    let [Emitted::Dial(dial)] = events.as_slice() else { panic!("unexpected events {events:?}") };
    scene.fail_dial(*dial);
    assert_eq!(scene.events(), [], "only the initiator retries");
    for _ in 0..1000 {
        scene.on_sync(1, false, &[udp(1)]);
    }
    // One minute's quota, plus tokens refilled while the test runs.
    let dials = scene.events().len();
    assert!((10..=13).contains(&dials), "{dials}");
}

#[test]
fn failed_exchange_is_counted() {
    let mut scene = Scene::new();
    scene.opened(1, &inbound(true));
    let result = Err(io::ErrorKind::TimedOut.into());
    scene.0.on_connection_handler_event(peer(1), id(1), SyncResult { is_initiator: true, result });
    let failures = &scene.0.shared.metrics.failures;
    assert_eq!(failures.with_label_values(&["punch", "handshake"]).get(), 1);
    assert_eq!(scene.events(), []);
}

#[test]
fn initiator_punches_again_if_the_direct_connection_closes() {
    let mut scene = Scene::new();
    scene.0.add_observed_addr(&udp(9));
    scene.opened(1, &inbound(true));
    scene.complete_sync(1);
    scene.opened(2, &inbound(false));
    scene.closed(2, &inbound(false));
    scene.complete_sync(1);
    // Now the peer initiates.
    scene.on_sync(1, false, &[udp(1)]);
    scene.events();
    scene.opened(3, &inbound(false));
    scene.closed(3, &inbound(false));
    assert_eq!(scene.events(), []);
}
