//! Every reason to refuse a connection, tested over real sockets. All of 127.0.0.0/8 is this
//! machine, so a client can use many addresses.

use crate::{
    bare::{Bare, until_closed},
    nodes::{QUIC, TCP, poll_until, start_at, start_on, stop_all},
};
use libp2p::multiaddr::Protocol;
use nsn_p2p::{
    Config, Multiaddr, Standing,
    connections::{AutoSwitch, BanError, BanTarget, UnbanError},
    peers::{Changes, ConnectError},
};
use nsn_testnet::{Node, StaticReputation, stock::rsa};
use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::AsyncReadExt,
    net::{TcpSocket, TcpStream},
};

type Chain = Arc<StaticReputation>;

/// A node without an AutoNAT server, whose connections would take slots.
fn start(n: u8, listen: &str, chain: &Chain, tweak: impl FnOnce(&mut Config)) -> Node {
    start_on(chain, n, vec![], |config| {
        config.listen = vec![listen.parse().unwrap()];
        config.nat.server.enabled = false;
        tweak(config);
    })
}

/// A node that opens no connections by itself. Over QUIC it connects from this address; over TCP
/// libp2p lets the system choose, which uses 127.0.0.1.
///
/// Its dial backoff is disabled, because the limits of the other node are under test.
fn peer_at(n: u8, from: &str, chain: &Chain) -> Node {
    start(n, from, chain, |config| config.peers.breaker.failures = 1_000)
}

fn refused(reason: &str) -> &'static str {
    format!("nsn_p2p_connections_refused_total{{reason=\"{reason}\"}}").leak()
}

const PENDING: &str = "nsn_p2p_connections_pending{direction=\"inbound\"}";

/// The node's TCP listen address.
async fn socket_of(node: &Node) -> SocketAddr {
    let tcp = |addr: &Multiaddr| {
        let mut parts = addr.iter();
        match (parts.next()?, parts.next()?) {
            (Protocol::Ip4(ip), Protocol::Tcp(port)) => Some(SocketAddr::from((ip, port))),
            _ => None,
        }
    };
    let listens = |c: &Changes| c.listen.iter().any(|addr| tcp(addr).is_some());
    let changes = node.wait_for("a TCP address", listens).await.unwrap();
    changes.listen.iter().find_map(tcp).unwrap()
}

/// The node's QUIC listen address.
async fn quic_of(node: &Node) -> Multiaddr {
    let quic = |addr: &&Multiaddr| addr.iter().any(|part| part == Protocol::QuicV1);
    let listens = |c: &Changes| c.listen.iter().any(|addr| quic(&addr));
    let changes = node.wait_for("a QUIC address", listens).await.unwrap();
    changes.listen.iter().find(quic).unwrap().clone()
}

/// Opens a TCP connection without a handshake.
async fn open_tcp(node: &Node, from: [u8; 4]) -> TcpStream {
    let to = socket_of(node).await;
    let socket = TcpSocket::new_v4().unwrap();
    // Otherwise a node that listens on the same port of another address could not dial from it.
    socket.set_reuseaddr(true).unwrap();
    socket.bind((Ipv4Addr::from(from), 0).into()).unwrap();
    socket.connect(to).await.unwrap()
}

/// Waits until the node has closed the connection.
async fn wait_until_closed(mut stream: TcpStream) {
    // End of stream or reset.
    let read = stream.read(&mut [0; 64]).await;
    assert!(matches!(read, Ok(0) | Err(_)), "{read:?}");
}

#[tokio::test]
async fn source_over_its_rate_is_refused_others_accepted() {
    let node = start_at(1, &[TCP], vec![], |config| {
        config.admission.source_burst = 2;
        config.admission.source_rate = 1;
    });
    let _connections =
        [open_tcp(&node, [127, 0, 0, 2]).await, open_tcp(&node, [127, 0, 0, 2]).await];
    wait_until_closed(open_tcp(&node, [127, 0, 0, 2]).await).await;
    assert_eq!(node.metric(refused("source_rate")), 1.0);
    let _other = open_tcp(&node, [127, 0, 0, 3]).await;
    node.wait_for_metric(PENDING, 3.0).await.unwrap();
    let status = node.overlay.peers.status().await.unwrap().admission;
    assert_eq!((status.pending_inbound, status.recent_sources), (3, 2));
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn global_connection_rate_is_enforced() {
    let node = start_at(1, &[TCP], vec![], |config| {
        config.admission.burst = 4;
        config.admission.rate = 1;
    });
    let _connections =
        [open_tcp(&node, [127, 0, 0, 2]).await, open_tcp(&node, [127, 0, 0, 3]).await];
    wait_until_closed(open_tcp(&node, [127, 0, 0, 4]).await).await;
    assert_eq!(node.metric(refused("rate")), 1.0);
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn limits_per_ip_and_subnet_are_enforced() {
    let node = start_at(1, &[TCP], vec![], |config| {
        config.admission.caps_by_address = AutoSwitch::On;
        config.admission.max_per_ip = 2;
        config.admission.max_per_ip_group = 3;
    });
    let _connections =
        [open_tcp(&node, [127, 0, 0, 2]).await, open_tcp(&node, [127, 0, 0, 2]).await];
    wait_until_closed(open_tcp(&node, [127, 0, 0, 2]).await).await;
    assert_eq!(node.metric(refused("ip")), 1.0);
    let _third = open_tcp(&node, [127, 0, 0, 3]).await;
    wait_until_closed(open_tcp(&node, [127, 0, 0, 4]).await).await;
    assert_eq!(node.metric(refused("ip_group")), 1.0);
    let _elsewhere = open_tcp(&node, [127, 1, 0, 4]).await;
    node.wait_for_metric(PENDING, 4.0).await.unwrap();
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn stalled_handshakes_use_half_of_the_slots() {
    let node = start_at(1, &[TCP], vec![], |config| {
        config.peers.max_pending_inbound = 4;
        config.admission.max_pending_per_source = 1;
    });
    let _connections =
        [open_tcp(&node, [127, 0, 0, 2]).await, open_tcp(&node, [127, 0, 0, 3]).await];
    wait_until_closed(open_tcp(&node, [127, 0, 0, 4]).await).await;
    assert_eq!(node.metric(refused("pending")), 1.0);
    drop(_connections);
    // Their slots are free again.
    poll_until(1, async || node.metric(PENDING) == 0.0).await;
    let _connections = open_tcp(&node, [127, 0, 0, 2]).await;
    wait_until_closed(open_tcp(&node, [127, 0, 0, 2]).await).await;
    assert_eq!(node.metric(refused("pending")), 2.0, "one source may use one of them");
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn slots_are_reserved_for_outbound_connections() {
    let chain = Chain::default();
    let node = start(1, TCP, &chain, |config| {
        config.peers.max_connections = 2;
        config.admission.outbound_reserve = 50;
    });
    let addr = node.address().await.unwrap();
    let peers = [2, 3, 4].map(|n| peer_at(n, TCP, &chain));
    peers[0].overlay.peers.connect(addr.clone()).await.unwrap();
    // The node dials back to check its reachability, and closes that connection.
    let table = |c: &Changes| c.connected == 1 && c.routing_table == 1;
    node.wait_for("its inbound peer", table).await.unwrap();
    poll_until(1, async || node.overlay.peers.status().await.unwrap().connections == 1).await;
    assert!(peers[1].overlay.peers.connect(addr.clone()).await.is_err());
    assert_eq!(node.metric(refused("outbound_reserve")), 1.0);
    let outbound = peers[1].address().await.unwrap();
    node.overlay.peers.connect(outbound).await.unwrap();
    let status = node.overlay.peers.status().await.unwrap().admission;
    assert_eq!((status.inbound, status.inbound_limit, status.outbound), (1, 1, 1));

    assert!(peers[2].overlay.peers.connect(addr).await.is_err());
    // The outbound peer dials back too, sooner or later, and is refused for the same reason.
    assert!(node.metric(refused("total")) >= 1.0);
    let third_addr = peers[2].address().await.unwrap();
    let full = node.overlay.peers.connect(third_addr).await.unwrap_err();
    assert!(
        matches!(&full, ConnectError::Refused(why) if why.contains("peers.max_connections")),
        "{full}"
    );
    stop_all(peers.into_iter().chain([node])).await;
}

#[tokio::test]
async fn one_peer_is_limited_in_its_connections() {
    let chain = Chain::default();
    let node = start(1, TCP, &chain, |config| config.peers.max_per_peer = 1);
    let addr = node.address().await.unwrap();
    let twins = [peer_at(2, TCP, &chain), peer_at(2, TCP, &chain)];
    twins[0].overlay.peers.connect(addr.clone()).await.unwrap();
    node.wait_for("the first", |c| c.connected == 1).await.unwrap();
    // The handshake succeeds; the node closes the second connection afterwards.
    let _ = twins[1].overlay.peers.connect(addr).await;
    node.wait_for_metric(refused("per_peer"), 1.0).await.unwrap();
    twins[1].wait_for("to be hung up on", |c| c.connected == 0).await.unwrap();
    stop_all(twins.into_iter().chain([node])).await;
}

#[tokio::test]
async fn invalid_peer_keys_are_not_dialled() {
    let node = start_at(1, &[TCP], vec![], |_| {});
    let dial = |peer: String| {
        let addr: Multiaddr = format!("/ip4/127.0.0.1/tcp/9/p2p/{peer}").parse().unwrap();
        node.overlay.peers.connect(addr)
    };
    assert!(matches!(dial(rsa().to_string()).await, Err(ConnectError::Refused(_))));
    assert_eq!(node.metric(refused("key_type")), 1.0);
    let own = node.peer_id().to_string();
    assert!(matches!(dial(own).await, Err(ConnectError::Refused(_))));
    assert_eq!(node.metric(refused("own_key")), 1.0);
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn peer_with_this_nodes_own_key_is_disconnected() {
    let node = start_at(1, &[TCP], vec![], |_| {});
    let addr = node.address().await.unwrap();
    let (peer, muxer) = Bare::new([1; 32]).dial(&addr).await.unwrap();
    assert_eq!(peer, node.peer_id());
    until_closed(muxer).await;
    let own_key = "nsn_p2p_connections_failed_total{reason=\"own_key\"}";
    node.wait_for_metric(own_key, 1.0).await.unwrap();
    assert_eq!(node.overlay.peers.status().await.unwrap().connections, 0);
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn banned_peer_is_refused_until_unbanned() {
    let chain = Chain::default();
    let dir = tempfile::tempdir().unwrap();
    let overlay_dir = Some(dir.path().join("overlay"));
    let start_node = || start(1, QUIC, &chain, |config| config.dir = overlay_dir.clone());
    let node = start_node();
    let peer_node = peer_at(2, &QUIC.replace("127.0.0.1", "127.0.0.9"), &chain);
    let addr = node.address().await.unwrap();
    peer_node.overlay.peers.connect(addr.clone()).await.unwrap();
    node.wait_for("the peer", |c| c.connected == 1).await.unwrap();

    let ip: BanTarget = "127.0.0.9".parse().unwrap();
    let ban = node.overlay.peers.ban(ip, None, "spam".to_owned()).await.unwrap();
    assert_eq!((ban.target, ban.until_ms), (ip, None));
    node.wait_for("the peer to leave", |c| c.connected == 0).await.unwrap();
    peer_node.wait_for("to be hung up on", |c| c.connected == 0).await.unwrap();
    assert!(peer_node.overlay.peers.connect(addr).await.is_err());
    node.wait_for_metric(refused("banned"), 1.0).await.unwrap();
    let peer_addr = peer_node.address().await.unwrap();
    let error = node.overlay.peers.connect(peer_addr.clone()).await.unwrap_err();
    assert!(error.to_string().contains("banned"), "{error}");
    assert_eq!(node.metric("nsn_p2p_bans{target=\"ip\"}"), 1.0);
    node.stop().await.unwrap().unwrap();

    // The ban persists across a restart.
    let node = start_node();
    let addr = node.address().await.unwrap();
    assert_eq!(node.overlay.peers.bans().await.unwrap(), std::slice::from_ref(&ban));
    assert!(peer_node.overlay.peers.connect(addr.clone()).await.is_err());
    assert_eq!(node.overlay.peers.unban(ip).await, Ok(ban));
    assert_eq!(node.overlay.peers.unban(ip).await, Err(UnbanError::NotBanned));

    // A ban by PeerId applies at any address.
    let peer = BanTarget::Peer(peer_node.peer_id());
    node.overlay.peers.ban(peer, Some(Duration::from_secs(3600)), String::new()).await.unwrap();
    assert!(node.overlay.is_banned(&peer_node.peer_id()));
    let before = node.metric(refused("banned"));
    let _ = peer_node.overlay.peers.connect(addr.clone()).await;
    node.wait_for_metric(refused("banned"), before + 1.0).await.unwrap();
    peer_node.wait_for("to be hung up on", |c| c.connected == 0).await.unwrap();
    assert!(matches!(node.overlay.peers.connect(peer_addr).await, Err(ConnectError::Refused(_))));
    node.overlay.peers.unban(peer).await.unwrap();
    assert!(!node.overlay.is_banned(&peer_node.peer_id()));
    peer_node.overlay.peers.connect(addr).await.unwrap();
    node.stop().await.unwrap().unwrap();
    peer_node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn banned_address_is_disconnected_over_tcp() {
    let node = start_at(1, &[TCP], vec![], |_| {});
    let ip: BanTarget = "127.0.0.9".parse().unwrap();
    node.overlay.peers.ban(ip, None, String::new()).await.unwrap();
    wait_until_closed(open_tcp(&node, [127, 0, 0, 9]).await).await;
    assert_eq!(node.metric(refused("banned")), 1.0);
    let _connections = open_tcp(&node, [127, 0, 0, 8]).await;
    node.wait_for_metric(PENDING, 1.0).await.unwrap();
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn invalid_bans_are_rejected_and_expired_ones_removed() {
    let node = start_at(1, &[TCP], vec![], |config| config.admission.max_bans = 1);
    let ban = |target, duration| node.overlay.peers.ban(target, duration, String::new());
    let own = BanTarget::Peer(node.peer_id());
    assert_eq!(ban(own, None).await, Err(BanError::OwnKey));
    let ip: BanTarget = "9.9.9.9".parse().unwrap();
    assert_eq!(ban(ip, Some(Duration::ZERO)).await, Err(BanError::Duration));
    ban(ip, Some(Duration::from_millis(1))).await.unwrap();
    poll_until(1, async || node.overlay.peers.bans().await.unwrap().is_empty()).await;
    ban("9.9.9.8".parse().unwrap(), None).await.unwrap();
    assert_eq!(ban(ip, None).await, Err(BanError::Full));
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn fast_quic_connections_must_validate_their_address() {
    let node = start_at(1, &[QUIC], vec![], |config| config.admission.source_rate = 1);
    let addr = quic_of(&node).await;
    let mut connections = Vec::new();
    while let Ok(connection) = Bare::new([100 + connections.len() as u8; 32]).dial(&addr).await {
        connections.push(connection);
        assert!(connections.len() < 100, "no connection was refused");
    }
    assert!(connections.len() >= 10, "{}", connections.len());
    node.wait_for("all of them", |c| c.connected == connections.len()).await.unwrap();
    // The first half of the source's burst needs no address validation.
    let validated = node.metric("nsn_p2p_connections_proofs_asked_total");
    assert!(
        validated >= 3.0 && validated <= connections.len() as f64 - 5.0,
        "{validated} of {}",
        connections.len()
    );
    assert_eq!(node.metric(refused("source_rate")), 1.0);
    node.stop().await.unwrap().unwrap();
}

/// A node and a peer with a good reputation that was connected before and has left. The peer is
/// returned last.
async fn node_that_knows(tweak: impl FnOnce(&mut Config)) -> (Chain, Node, Node) {
    let chain = Chain::default();
    let node = start(1, QUIC, &chain, tweak);
    let known = || peer_at(2, &QUIC.replace("127.0.0.1", "127.0.0.7"), &chain);
    let first = known();
    chain.set(first.identity.key(), Some(Standing::NEUTRAL));
    first.overlay.peers.connect(quic_of(&node).await).await.unwrap();
    node.wait_for("the known peer", |c| c.connected == 1).await.unwrap();
    first.stop().await.unwrap().unwrap();
    node.wait_for("it to leave", |c| c.connected == 0).await.unwrap();
    let returning = known();
    (chain, node, returning)
}

#[tokio::test]
async fn known_peer_connects_during_a_burst() {
    let (_, node, known) = node_that_knows(|config| {
        config.listen.push(TCP.parse().unwrap());
        config.admission.burst = 40;
        config.admission.rate = 1;
    })
    .await;
    let mut connections = Vec::new();
    for n in 0..1000u16 {
        connections.push(open_tcp(&node, [127, 0, 1, 1 + (n % 200) as u8]).await);
    }
    node.wait_for_metric(refused("rate"), 900.0).await.unwrap();
    known.overlay.peers.connect(quic_of(&node).await).await.unwrap();
    node.wait_for("the known peer", |c| c.connected == 1).await.unwrap();
    let status = node.overlay.peers.status().await.unwrap().admission;
    assert!(status.pending_inbound <= 32 && status.recent_sources <= 64, "{status:?}");
    node.stop().await.unwrap().unwrap();
    known.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn known_peer_evicts_an_unknown_one() {
    // One inbound slot, and one reserved for outbound connections.
    let (chain, node, known) = node_that_knows(|config| config.peers.max_connections = 2).await;
    let addr = node.address().await.unwrap();
    let strangers = [3, 4].map(|n| peer_at(n, &QUIC.replace(".1", &format!(".{n}")), &chain));
    strangers[0].overlay.peers.connect(addr.clone()).await.unwrap();
    node.wait_for("a stranger", |c| c.connected == 1).await.unwrap();
    assert!(strangers[1].overlay.peers.connect(addr.clone()).await.is_err());
    assert_eq!(node.metric("nsn_p2p_connections_displaced_total"), 0.0);

    known.overlay.peers.connect(addr).await.unwrap();
    node.wait_for_metric("nsn_p2p_connections_displaced_total", 1.0).await.unwrap();
    // The node may dial the evicted peer, because the outbound slot is free.
    strangers[0].wait_for_metric("nsn_p2p_connections_closed_total", 1.0).await.unwrap();
    let peers = node.overlay.peers.connected_peers().await.unwrap();
    assert!(peers.iter().any(|peer| peer.peer_id == known.peer_id().to_string()));
    stop_all(strangers.into_iter().chain([node, known])).await;
}
