//! Whole nodes that connect through a TURN server (coturn), coordinated over a circuit.

use crate::{
    nat::{method, status},
    nodes::{QUIC, start_at, stop_all},
};
use libp2p::multiaddr::Protocol;
use nsn_base::coturn::Coturn;
use nsn_p2p::{
    Config, Multiaddr,
    connections::BanTarget,
    nat::{Method, ReservationMode, Strategy, TurnCarrier, TurnEnabled},
};
use nsn_testnet::Node;
use std::time::Duration;

/// A node without hole punching, which would succeed on loopback.
fn start(n: u8, listen: &str, bootnodes: Vec<Multiaddr>, tweak: impl FnOnce(&mut Config)) -> Node {
    start_at(n, &[listen], bootnodes, |config| {
        config.nat.strategies.order = vec![Strategy::Direct, Strategy::Turn, Strategy::Relay];
        config.nat.strategies.upgrade_after = Duration::from_millis(200);
        config.nat.relay.client.ask_after = Duration::ZERO;
        config.nat.relay.client.retry = Duration::from_millis(200);
        config.nat.turn.upgrade.after = Duration::from_millis(200);
        config.nat.turn.upgrade.retry = Duration::from_millis(200);
        // Dial-backs use any source port, and would succeed where normal dials fail.
        config.nat.server.enabled = false;
        tweak(config);
    })
}

/// Two nodes that are connected through a circuit relay and cannot reach each other directly,
/// because one of them has banned the other's address. The banned one has the TURN server: the
/// server reveals the address of its clients, and bans apply there too.
async fn meet(transport: TurnCarrier, home_has_turn: bool) {
    let Some(coturn) = Coturn::start(&[]).await.unwrap() else { return };
    let uri = coturn.uri(if transport == TurnCarrier::Udp { "udp" } else { "tcp" });
    let with_turn = |config: &mut Config| {
        config.nat.turn.enabled = TurnEnabled::Always;
        config.nat.turn.servers = vec![uri.parse().unwrap()];
        config.nat.turn.credentials = Some(coturn.credentials());
    };
    let relay = start(1, QUIC, vec![], |_| {});
    let bootnode = relay.address().await.unwrap();
    let home = start(2, "/ip4/127.0.0.2/udp/0/quic-v1", vec![bootnode.clone()], |config| {
        config.nat.relay.client.enabled = ReservationMode::Always;
        if home_has_turn {
            with_turn(config);
        }
    });
    let away = start(3, "/ip4/127.0.0.3/udp/0/quic-v1", vec![], |config| {
        if !home_has_turn {
            with_turn(config);
        }
    });
    let (banning_node, banned) =
        if home_has_turn { (&away, "127.0.0.2") } else { (&home, "127.0.0.3") };
    let banned = BanTarget::Ip(banned.parse().unwrap());
    banning_node.overlay.peers.ban(banned, None, "no way there".to_owned()).await.unwrap();
    status(&home, "a place", |status| status.reservations.len() == 1).await;
    let turn_node = if home_has_turn { &home } else { &away };
    let turn = status(turn_node, "an allocation", |status| {
        status.turn.as_ref().is_some_and(|turn| turn.relayed.is_some())
    })
    .await
    .turn
    .unwrap();
    assert_eq!((turn.server, turn.transport), (Some(uri.clone()), Some(transport)));
    assert!(turn.expires_secs.is_some_and(|left| left > 500) && turn.last.is_none());
    let relayed = turn.relayed.unwrap().to_string().replace(':', "/udp/");

    let circuit_addr = bootnode.with(Protocol::P2pCircuit).with(Protocol::P2p(home.peer_id()));
    away.overlay.peers.connect(circuit_addr).await.unwrap();
    for (node, other) in [(&home, &away), (&away, &home)] {
        let peer = other.peer_id();
        status(node, "a connection over TURN", |s| method(s, peer) == Some(Method::Turn)).await;
    }
    let traffic = status(turn_node, "bytes", |status| {
        let turn = status.turn.as_ref().unwrap();
        turn.connections == 1 && turn.bytes_sent > 1000 && turn.bytes_received > 1000
    });
    assert!(traffic.await.turn.unwrap().permissions > 0);
    turn_node
        .wait_for_metric("nsn_p2p_nat_turn_meetings_total{outcome=\"connected\"}", 1.0)
        .await
        .unwrap();
    // The circuit is closed, and the relayed address is not advertised to other peers.
    status(&relay, "the circuit's end", |status| status.circuits.carried == 0).await;
    for node in [&home, &away] {
        let status = node.overlay.peers.status().await.unwrap();
        let all = [status.listen_addrs, status.external_addrs].concat();
        assert!(!all.iter().any(|addr| addr.contains(&relayed)), "{all:?}");
        for peer in node.overlay.peers.connected_peers().await.unwrap() {
            assert!(!peer.addresses.iter().any(|addr| addr.contains(&relayed)), "{peer:?}");
        }
    }
    stop_all([home, away, relay]).await;
}

#[tokio::test]
async fn node_behind_a_nat_is_reached_over_turn() {
    meet(TurnCarrier::Udp, true).await;
}

#[tokio::test]
async fn node_without_udp_is_reached_over_turn_tcp() {
    meet(TurnCarrier::Tcp, true).await;
}

#[tokio::test]
async fn node_is_reached_over_its_peers_turn_server() {
    meet(TurnCarrier::Udp, false).await;
}
