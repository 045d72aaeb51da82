//! Circuit relays: reservations, connections through them, and their limits.

use crate::{
    hidden::{Hidden, PeerEvent},
    nat::{method, status},
    nodes::{self, QUIC, identity, poll_until, stop_all},
    raw::Raw,
};
use libp2p::{multiaddr::Protocol, relay::HOP_PROTOCOL_NAME};
use nsn_p2p::{
    Config, Multiaddr, PeerId,
    dht::{Key, ProvideClass},
    nat::{Method, ReservationMode, Status, Strategy},
    peers::ConnectError,
};
use nsn_testnet::{
    Node,
    wire::{contains_bytes, providers_request},
};
use std::time::Duration;

fn one_reservation(config: &mut Config) {
    config.nat.relay.client.enabled = ReservationMode::Always;
    config.nat.relay.client.reservations = 1;
}

/// Without hole punching, which does not work on the in-process transport.
fn start(n: u8, bootnodes: Vec<Multiaddr>, tweak: impl FnOnce(&mut Config)) -> Node {
    nodes::start(n, bootnodes, |config| {
        config.nat.strategies.order = vec![Strategy::Direct, Strategy::Relay];
        config.nat.relay.client.retry = Duration::from_millis(200);
        config.dht.cache = 0;
        tweak(config);
    })
}

/// Two relays that do not know each other, and their addresses.
async fn two_relays() -> ([Node; 2], Vec<Multiaddr>) {
    let relays = [1, 2].map(|n| start(n, vec![], |_| {}));
    let addresses = vec![relays[0].address().await.unwrap(), relays[1].address().await.unwrap()];
    (relays, addresses)
}

/// Waits until the node finds a provider in the directory.
async fn wait_for_provider(node: &Node, key: Key, provider: PeerId) {
    poll_until(50, async || node.overlay.dht.find_providers(key, 20).await == Ok(vec![provider]))
        .await;
}

fn failures(strategy: &str, reason: &str) -> &'static str {
    let metric = "nsn_p2p_nat_traversal_failures_total";
    format!("{metric}{{reason=\"{reason}\",strategy=\"{strategy}\"}}").leak()
}

/// Circuits requested at a relay, by outcome.
fn circuits(outcome: &str) -> &'static str {
    let metric = "nsn_p2p_nat_relay_requests_total";
    format!("{metric}{{kind=\"circuit\",outcome=\"{outcome}\"}}").leak()
}

/// A node with reservations advertises its circuit addresses, is reachable through them, and the
/// relay counts the bytes.
#[tokio::test]
async fn node_with_reservations_is_reached_through_relays() {
    let (relays, bootnodes) = two_relays().await;
    let node = start(3, bootnodes.clone(), |config| {
        config.nat.relay.client.enabled = ReservationMode::Always;
    });
    let node_status =
        status(&node, "two reservations", |status| status.reservations.len() == 2).await;
    let advertised = node.overlay.peers.status().await.unwrap().external_addrs;
    for reservation in &node_status.reservations {
        assert!(advertised.contains(&reservation.address), "{advertised:?}");
    }
    for relay in &relays {
        let relay_status = status(relay, "a reservation", |s| s.circuits.reservations == 1).await;
        assert!(relay_status.circuits.offered && relay_status.circuits.carried == 0);
        assert_eq!(method(&relay_status, node.peer_id()), Some(Method::Direct));
    }

    let mut stranger = Hidden::start(9);
    let circuit_addr = bootnodes[0].clone().with(Protocol::P2pCircuit);
    stranger.dial(circuit_addr.with(Protocol::P2p(node.peer_id()))).await;
    stranger.until(PeerEvent::Connected { peer: node.peer_id(), relayed: true }).await;
    let reached = |s: &Status| method(s, stranger.peer_id) == Some(Method::Relayed);
    status(&node, "the stranger", reached).await;
    status(&relays[0], "a circuit", |status| status.circuits.carried == 1).await;
    for direction in ["sent", "received"] {
        let metric = format!("nsn_p2p_nat_circuit_bytes_total{{direction=\"{direction}\"}}");
        node.wait_for_metric(metric.leak(), 100.0).await.unwrap();
    }
    relays[0].wait_for_metric("nsn_p2p_nat_relay_bytes_total", 200.0).await.unwrap();
    for kind in ["reservations", "circuits"] {
        let metric = format!("nsn_p2p_nat_relay_{kind}");
        relays[0].wait_for_metric(metric.leak(), 1.0).await.unwrap();
    }
    node.wait_for_metric("nsn_p2p_nat_reservations", 2.0).await.unwrap();
    for direct in ["successes_total", "connect_seconds_count", "current_method"] {
        let metric = format!("nsn_p2p_nat_traversal_{direct}{{strategy=\"direct\"}}");
        node.wait_for_metric(metric.leak(), 2.0).await.unwrap();
    }
    assert_eq!(relays[1].metric("nsn_p2p_nat_relay_bytes_total"), 0.0);

    drop(stranger);
    status(&relays[0], "its end", |status| status.circuits.carried == 0).await;
    stop_all(relays.into_iter().chain([node])).await;
}

/// When the relay of a reservation stops, its address is withdrawn and another relay is used.
#[tokio::test]
async fn lost_relay_is_replaced_by_another() {
    let (relays, bootnodes) = two_relays().await;
    let node = start(3, bootnodes, one_reservation);
    let node_status = status(&node, "a reservation", |status| status.reservations.len() == 1).await;
    let first = node_status.reservations[0].clone();
    let [a, b] = relays;
    let (stopped, other) = if first.relay == a.peer_id().to_string() { (a, b) } else { (b, a) };
    stopped.stop().await.unwrap().unwrap();
    let wanted = other.peer_id().to_string();
    let has_moved =
        |status: &Status| matches!(&status.reservations[..], [it] if it.relay == wanted);
    status(&node, "a reservation at the other", has_moved).await;
    let advertised = node.overlay.peers.status().await.unwrap().external_addrs;
    assert!(!advertised.contains(&first.address), "{advertised:?}");
    let lost = "nsn_p2p_nat_reservations_ended_total{reason=\"lost\"}";
    node.wait_for_metric(lost, 1.0).await.unwrap();
    stop_all([node, other]).await;
}

/// When a provider changes its relay, stored provider records get the new address.
#[tokio::test]
async fn records_follow_a_provider_to_its_next_relay() {
    let (relays, mut bootnodes) = two_relays().await;
    let directory_node =
        start(4, bootnodes.clone(), |config| config.nat.relay.server.enabled = false);
    bootnodes.push(directory_node.address().await.unwrap());
    let node = start(3, bootnodes, one_reservation);
    let node_status = status(&node, "a reservation", |status| status.reservations.len() == 1).await;
    let address: Multiaddr = node_status.reservations[0].address.parse().unwrap();
    let key = Key::content(&[5; 32]);
    node.overlay.dht.provide(key, ProvideClass::Kept).await.unwrap();
    let mut client = Raw::connect(9, directory_node.address().await.unwrap()).await;
    wait_for_address(&mut client, key, &address).await;

    let first = node_status.reservations[0].relay.clone();
    let [a, b] = relays;
    let (stopped, other) = if first == a.peer_id().to_string() { (a, b) } else { (b, a) };
    stopped.stop().await.unwrap().unwrap();
    let moved = status(
        &node,
        "another place",
        |status| matches!(&status.reservations[..], [reservation] if reservation.relay != first),
    )
    .await;
    let second: Multiaddr = moved.reservations[0].address.parse().unwrap();
    wait_for_address(&mut client, key, &second).await;
    stop_all([node, other, directory_node]).await;
}

/// Waits until a provider record contains an address.
async fn wait_for_address(client: &mut Raw, key: Key, address: &Multiaddr) {
    let request = providers_request(key.as_bytes());
    poll_until(50, async || contains_bytes(&client.ask(request.clone()).await, &address.to_vec()))
        .await;
}

/// The relay closes a circuit at its byte limit, and limits the rate of circuits per peer.
#[tokio::test]
async fn relay_limits_bytes_and_circuits_per_peer() {
    let max_bytes = 100_000;
    let relay = start(1, vec![], |config| {
        config.nat.relay.server.max_circuit_bytes = max_bytes;
        config.nat.relay.server.peer_per_minute = 2;
    });
    let at_relay = relay.address().await.unwrap();
    let node = start(2, vec![at_relay.clone()], |config| {
        config.nat.relay.client.enabled = ReservationMode::Always;
    });
    status(&node, "a reservation", |status| status.reservations.len() == 1).await;
    let mut stranger = Hidden::start(9);
    let circuit_addr = at_relay.with(Protocol::P2pCircuit).with(Protocol::P2p(node.peer_id()));
    for _ in 0..2 {
        stranger.dial(circuit_addr.clone()).await;
        stranger.until(PeerEvent::Connected { peer: node.peer_id(), relayed: true }).await;
        stranger.send_request(node.peer_id(), vec![0; 200_000]).await;
        stranger.until(PeerEvent::Closed { peer: node.peer_id(), relayed: true }).await;
    }
    status(&relay, "both ends", |status| status.circuits.carried == 0).await;
    let relayed_bytes = relay.metric("nsn_p2p_nat_relay_bytes_total");
    // The limit is checked after each buffer of 8 KiB, in both directions.
    let buffers = 2.0 * 2.0 * 8192.0;
    assert!(
        (2.0 * 90_000.0..=2.0 * 100_000.0 + buffers).contains(&relayed_bytes),
        "{relayed_bytes}"
    );
    stranger.dial(circuit_addr).await;
    stranger.until(PeerEvent::Failed).await;
    relay.wait_for_metric(circuits("full"), 1.0).await.unwrap();
    stop_all([node, relay]).await;
}

/// With all circuits in use, the relay refuses the next one and gives the reason. The client then
/// uses the other relay in the provider's record.
#[tokio::test]
async fn relay_that_is_full_refuses_and_next_is_tried() {
    let full = start(1, vec![], |config| config.nat.relay.server.max_circuits = 1);
    let at_full = full.address().await.unwrap();
    let free = start(2, vec![at_full.clone()], |_| {});
    let at_free = free.address().await.unwrap();
    let mut provider = Hidden::start(7);
    provider.reserve(&at_free).await;
    provider.reserve(&at_full).await;
    let mut first = Hidden::start(8);
    first.dial(provider.through(&at_full)).await;
    first.until(PeerEvent::Connected { peer: provider.peer_id, relayed: true }).await;

    let node = start(3, vec![at_full.clone()], |config| {
        // Ensures that the second relay is tried because the first one failed, not because it is
        // slow.
        config.nat.strategies.next_relay = Duration::from_secs(100);
        config.peers.breaker.failures = 100;
    });
    let refused = node.overlay.peers.connect(provider.through(&at_full)).await.unwrap_err();
    assert!(matches!(&refused, ConnectError::Failed(why) if why.contains("resource limit")));
    node.wait_for_metric(failures("relay", "relay_full"), 1.0).await.unwrap();
    full.wait_for_metric(circuits("full"), 1.0).await.unwrap();

    let key = Key::content(&[5; 32]);
    let addrs = [provider.through(&at_full), provider.through(&at_free)];
    provider.provide(key, full.peer_id(), &addrs).await;
    wait_for_provider(&node, key, provider.peer_id).await;
    // The peer offers no services; only the connection matters.
    let _ = node.overlay.peers.service_record(provider.peer_id).await;
    let reached = |s: &Status| method(s, provider.peer_id) == Some(Method::Relayed);
    status(&node, "the provider", reached).await;
    node.wait_for_metric(failures("relay", "relay_full"), 2.0).await.unwrap();
    let known = node.overlay.peers.known_peer(provider.peer_id).await.unwrap();
    let outcomes: Vec<_> = known.attempts.iter().map(|attempt| attempt.outcome).collect();
    assert_eq!(outcomes, ["relay_full", "relay_full", "connected"]);
    assert!(known.attempts.iter().all(|attempt| attempt.strategy == Strategy::Relay));
    stop_all([node, free, full]).await;
}

#[tokio::test]
async fn relay_reports_why_a_circuit_failed() {
    let relay = start(1, vec![], |_| {});
    let at_relay = relay.address().await.unwrap();
    let node = start(2, vec![], |_| {});
    let absent = identity(6).peer_id();
    let silent = Raw::refusing(7, &at_relay, &[]).await;
    // Status 202 in a STOP response: permission denied.
    let refuses = Raw::refusing(8, &at_relay, &[5, 0x08, 1, 0x20, 0xca, 1]).await;
    for (peer, outcome, reason) in [
        (absent, "without_reservation", "relay_without_peer"),
        (silent.peer_id, "unreachable", "relay_failed"),
        (refuses.peer_id, "refused", "relay_refused"),
    ] {
        let circuit_addr = at_relay.clone().with(Protocol::P2pCircuit).with(Protocol::P2p(peer));
        let failed = node.overlay.peers.connect(circuit_addr).await;
        assert!(matches!(failed, Err(ConnectError::Failed(_))), "{failed:?}");
        relay.wait_for_metric(circuits(outcome), 1.0).await.unwrap();
        node.wait_for_metric(failures("relay", reason), 1.0).await.unwrap();
    }
    stop_all([node, relay]).await;
}

/// An unresponsive relay costs a bounded time, both for a circuit and for a reservation.
#[tokio::test]
async fn unresponsive_relay_times_out() {
    let silent_relay = Raw::silent(6, HOP_PROTOCOL_NAME).await;
    let silent = silent_relay.addr.clone();
    let limit = Duration::from_millis(300);
    let node = start(1, vec![silent.clone()], |config| {
        one_reservation(config);
        config.nat.relay.client.timeout = limit;
        config.nat.strategies.relay_timeout = limit;
    });
    let unreachable = Hidden::start(7);
    let started = std::time::Instant::now();
    let failed = node.overlay.peers.connect(unreachable.through(&silent)).await.unwrap_err();
    assert!(matches!(&failed, ConnectError::Failed(why) if why.contains("timed out")), "{failed}");
    assert!((limit..limit * 10).contains(&started.elapsed()), "{:?}", started.elapsed());
    node.wait_for_metric(failures("relay", "timeout"), 1.0).await.unwrap();

    // A responsive relay is asked too, and grants the reservation.
    let relay = start(2, vec![node.address().await.unwrap()], |_| {});
    let wanted = relay.peer_id().to_string();
    status(&node, "a place at the other", |status| {
        status.reservations.iter().any(|reservation| reservation.relay == wanted)
    })
    .await;
    stop_all([node, relay]).await;
}

/// Neither side sends requests over the connection, so only the keep-alive detects the loss.
#[tokio::test]
async fn silent_circuit_is_closed_and_counted() {
    let relay = start(1, vec![], |_| {});
    let at_relay = relay.address().await.unwrap();
    let mut provider = Hidden::start(7);
    provider.reserve(&at_relay).await;
    let node = start(3, vec![at_relay.clone()], |config| {
        config.nat.relay.client.silence = Duration::from_secs(2);
    });
    node.overlay.peers.connect(provider.through(&at_relay)).await.unwrap();
    node.wait_for_metric(failures("relay", "silent"), 1.0).await.unwrap();
    let known = node.overlay.peers.known_peer(provider.peer_id).await.unwrap();
    assert_eq!(known.attempts.last().unwrap().outcome, "silent");
    assert!(!known.connected);
    stop_all([node, relay]).await;
}

/// Over QUIC on loopback, both sides punch a hole, and the circuit is closed.
#[tokio::test]
async fn circuit_becomes_a_connection_through_a_hole() {
    let quic = |config: &mut Config| {
        config.listen = vec![QUIC.parse().unwrap()];
        config.nat.strategies = Default::default();
        config.nat.strategies.upgrade_after = Duration::from_millis(200);
    };
    let relay = start(1, vec![], quic);
    let at_relay = relay.address().await.unwrap();
    let node = start(2, vec![at_relay.clone()], |config| {
        quic(config);
        config.nat.relay.client.enabled = ReservationMode::Always;
    });
    status(&node, "a reservation", |status| status.reservations.len() == 1).await;
    let mut other = Hidden::punching(9);
    other.listen(QUIC.parse().unwrap()).await;
    // The relay reports the observed address to the peer, which sends it to the node.
    other.dial(at_relay.clone()).await;
    other.until(PeerEvent::Connected { peer: relay.peer_id(), relayed: false }).await;
    other.until(PeerEvent::Candidate).await;
    let circuit_addr = at_relay.with(Protocol::P2pCircuit).with(Protocol::P2p(node.peer_id()));
    other.dial(circuit_addr).await;
    other.until(PeerEvent::Connected { peer: node.peer_id(), relayed: true }).await;
    let punched = |s: &Status| method(s, other.peer_id) == Some(Method::Punched);
    status(&node, "a hole", punched).await;
    other.until(PeerEvent::Closed { peer: node.peer_id(), relayed: true }).await;
    let attempts = "nsn_p2p_nat_traversal_attempts_total{strategy=\"punch\"}";
    node.wait_for_metric(attempts, 1.0).await.unwrap();
    let after = status(&node, "one connection of each", |s| s.connections.len() == 2).await;
    assert_eq!(method(&after, other.peer_id), Some(Method::Punched));
    stop_all([node, relay]).await;
}

/// False circuit addresses in a record cost little time.
#[tokio::test]
async fn record_with_a_dead_relay_delays_little() {
    let silent_relay = Raw::silent(6, HOP_PROTOCOL_NAME).await;
    let silent = silent_relay.addr.clone();
    let relay = start(1, vec![], |_| {});
    let at_relay = relay.address().await.unwrap();
    let mut provider = Hidden::start(7);
    provider.reserve(&at_relay).await;
    let key = Key::content(&[5; 32]);
    let addrs = [provider.through(&silent), provider.through(&at_relay)];
    provider.provide(key, relay.peer_id(), &addrs).await;
    let node = start(3, vec![at_relay], |config| {
        config.nat.strategies.relay_timeout = Duration::from_millis(300);
        config.nat.strategies.next_relay = Duration::from_secs(100);
    });
    wait_for_provider(&node, key, provider.peer_id).await;
    let _ = node.overlay.peers.service_record(provider.peer_id).await;
    let reached = |s: &Status| method(s, provider.peer_id) == Some(Method::Relayed);
    status(&node, "the provider", reached).await;
    node.wait_for_metric(failures("relay", "timeout"), 1.0).await.unwrap();
    stop_all([node, relay]).await;
}
