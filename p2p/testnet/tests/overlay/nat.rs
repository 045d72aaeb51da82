//! Reachability of whole nodes on loopback: dial-backs, observed addresses, STUN and port mapping.

use crate::{
    moved::black_hole,
    nodes::{QUIC, TCP, TIMEOUT, poll_until, start, start_at},
    raw::Raw,
};
use libp2p::StreamProtocol;
use nsn_base::host::free_port;
use nsn_p2p::{
    Config, Multiaddr, PeerId,
    nat::{AddressStatus, Method, ReachabilityState, Status, StunOutcome},
};
use nsn_testnet::{
    Node,
    wire::{contains_bytes, field, framed, nest},
};
use std::time::{Duration, Instant};
use tokio::net::UdpSocket;

/// Waits until the NAT status fulfils a condition. It has no notifications, so this polls.
pub(crate) async fn status(node: &Node, what: &str, wanted: impl Fn(&Status) -> bool) -> Status {
    let began = Instant::now();
    loop {
        let status = node.overlay.nat.status().await.unwrap();
        if wanted(&status) {
            return status;
        }
        assert!(began.elapsed() < TIMEOUT, "timed out waiting for {what}: {status:#?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// How the best connection to a peer was established.
pub(crate) fn method(status: &Status, peer: PeerId) -> Option<Method> {
    let peer = peer.to_string();
    status.connections.iter().find(|known| known.peer_id == peer).map(|known| known.method)
}

#[tokio::test]
async fn listen_and_configured_addresses_are_advertised() {
    let public: Multiaddr = "/ip4/127.0.0.9/tcp/9000".parse().unwrap();
    let node =
        start_at(1, &[QUIC, TCP], vec![], |config| config.public_addrs = vec![public.clone()]);
    let status = status(&node, "three addresses", |status| status.addresses.len() == 3).await;
    assert!(status.addresses.iter().all(|address| address.standing == AddressStatus::Trusted));
    let configured = status.addresses.iter().find(|a| a.address == public.to_string()).unwrap();
    assert_eq!(configured.known_from, ["operator"]);
    assert_eq!((status.verdict.state, status.verdict.confidence), (ReachabilityState::Public, 100));
    assert!(!status.dial_back_servers && status.stun.is_empty() && status.mappings.is_empty());
    node.stop().await.unwrap().unwrap();
}

/// Starts a STUN server that reports this address to every client.
async fn stun_server(mapped: std::net::SocketAddr) -> String {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let server_addr = socket.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        let mut buffer = [0; 1500];
        while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
            assert!(length >= 20);
            let std::net::SocketAddr::V4(mapped) = mapped else { return };
            // MAPPED-ADDRESS, 12 bytes (RFC 8489, 14.1).
            let mut answer = vec![1, 1, 0, 12];
            answer.extend_from_slice(&buffer[4..20]);
            answer.extend_from_slice(&[0, 1, 0, 8, 0, 1]);
            answer.extend_from_slice(&mapped.port().to_be_bytes());
            answer.extend_from_slice(&mapped.ip().octets());
            let _ = socket.send_to(&answer, from).await;
        }
    });
    server_addr
}

#[tokio::test]
async fn stun_results_are_shown_per_server() {
    let mapped = "8.8.8.8:4242".parse().unwrap();
    let responsive = stun_server(mapped).await;
    let dead = format!("127.0.0.1:{}", free_port());
    let node = start_at(1, &[QUIC, TCP], vec![], |config| {
        config.nat.stun.servers = vec![responsive.clone(), dead.clone()];
    });
    let both = |status: &Status| status.stun.iter().all(|server| server.last.is_some());
    let status = status(&node, "answers", both).await;
    assert_eq!(status.verdict.public_ip, Some(mapped.ip()));
    assert_eq!(
        (status.stun[0].last, status.stun[0].mapped),
        (Some(StunOutcome::Answered), Some(mapped))
    );
    assert_eq!((status.stun[1].server.as_str(), status.stun[1].mapped), (dead.as_str(), None));
    let counted = "nsn_p2p_nat_stun_answers_total{outcome=\"answered\"}";
    node.wait_for_metric(counted, 1.0).await.unwrap();
    node.stop().await.unwrap().unwrap();
}

/// A peer, and a node that connects to it and maps its port at this router.
async fn peer_and_node_behind(
    router: std::net::IpAddr,
    tweak: impl FnOnce(&mut Config),
) -> (Node, Node) {
    let peer = start_at(1, &[QUIC, TCP], vec![], |_| {});
    // Only a non-loopback address gets a port mapping; the router reports the external address.
    let node =
        start_at(2, &["/ip4/0.0.0.0/tcp/0"], vec![peer.address().await.unwrap()], |config| {
            config.nat.mapping.enabled = nsn_p2p::nat::AutoSwitch::On;
            config.nat.mapping.upnp = false;
            config.nat.mapping.gateway = Some(router);
            tweak(config);
        });
    (peer, node)
}

/// A candidate is advertised after a peer's dial-back has confirmed it; one that no peer reaches is
/// not. The node listens on another loopback address, which the peer cannot know.
#[tokio::test]
async fn candidate_is_advertised_after_a_dial_back() {
    let router = fake_router([127, 0, 0, 77], 0).await;
    let (first, second) = peer_and_node_behind(router, |_| {}).await;
    let confirmed = status(&second, "a confirmed mapping", |status| {
        status.addresses.iter().any(|address| address.standing == AddressStatus::Confirmed)
    })
    .await;
    let address =
        confirmed.addresses.iter().find(|a| a.standing == AddressStatus::Confirmed).unwrap();
    assert_eq!(address.known_from, ["router"]);
    assert!(address.address.starts_with("/ip4/127.0.0.77/tcp/"), "{}", address.address);
    assert_eq!(address.reached_by, 1);
    assert!(!confirmed.mappings.is_empty());
    let advertised = second.overlay.peers.status().await.unwrap().external_addrs;
    assert!(advertised.contains(&address.address), "{advertised:?}");
    second.wait_for_metric("nsn_p2p_nat_dial_backs_total{outcome=\"reached\"}", 1.0).await.unwrap();
    first
        .wait_for_metric("nsn_p2p_nat_dial_backs_served_total{outcome=\"dialled\"}", 1.0)
        .await
        .unwrap();
    // The connection of the dial-back is closed again.
    poll_until(20, async || second.overlay.peers.status().await.unwrap().connections <= 1).await;
    second.stop().await.unwrap().unwrap();
    first.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn unreachable_mapping_is_not_advertised() {
    let router = fake_router([127, 0, 0, 78], 1).await;
    let (first, second) =
        peer_and_node_behind(router, |config| config.nat.retry = Duration::from_millis(200)).await;
    let withdrawn = status(&second, "a withdrawn mapping", |status| {
        status.addresses.iter().any(|address| address.standing == AddressStatus::Withdrawn)
    })
    .await;
    let address =
        withdrawn.addresses.iter().find(|a| a.standing == AddressStatus::Withdrawn).unwrap();
    assert!(address.failures >= 2);
    let advertised = second.overlay.peers.status().await.unwrap().external_addrs;
    assert!(!advertised.contains(&address.address), "{advertised:?}");
    second.stop().await.unwrap().unwrap();
    first.stop().await.unwrap().unwrap();
}

/// A NAT-PMP router that reports a mapping of each port to that port minus `offset` at an external
/// address. Without an offset, a node that listens on all addresses is in fact reachable there.
async fn fake_router(external: [u8; 4], offset: u16) -> std::net::IpAddr {
    let (ip, socket) = loop {
        let [a, b, c] = rand::random::<[u8; 3]>();
        let ip = std::net::Ipv4Addr::new(127, a.max(1), b, c.clamp(2, 250));
        // Port of NAT-PMP (RFC 6886, 3.1).
        if let Ok(socket) = UdpSocket::bind((ip, 5351)).await {
            break (ip, socket);
        }
    };
    tokio::spawn(async move {
        let mut buffer = [0; 1100];
        while let Ok((_, from)) = socket.recv_from(&mut buffer).await {
            let head = [0, buffer[1] | 0x80, 0, 0, 0, 0, 0, 9];
            let answer = match buffer[..2] {
                // A PCP request: the response says that only version 0 is supported.
                [2, _] => vec![0, 0, 0, 1, 0, 0, 0, 9],
                [0, 0] => [&head[..], &external].concat(),
                _ => {
                    let wanted = u16::from_be_bytes([buffer[4], buffer[5]]);
                    let lease = &buffer[8..12];
                    let is_deletion = lease == [0; 4];
                    let port = if is_deletion { 0 } else { wanted.wrapping_sub(offset) };
                    [&head[..], &buffer[4..6], &port.to_be_bytes(), lease].concat()
                }
            };
            let _ = socket.send_to(&answer, from).await;
        }
    });
    ip.into()
}

pub(crate) const DIAL_REQUEST: StreamProtocol =
    StreamProtocol::new("/libp2p/autonat/2/dial-request");

/// The status in responses that contain a result for the address.
pub(crate) const DIALLED: [u8; 3] = [0x08, 0xc8, 1];

/// A request for a dial-back to this address, with the maximum amount of data that a server may
/// require first.
pub(crate) fn dial_request(address: &Multiaddr) -> Vec<u8> {
    let request = [field(1, &address.to_vec()), vec![0x11, 1, 2, 3, 4, 5, 6, 7, 8]].concat();
    [framed(&field(1, &request)), framed(&nest(&[4, 1], &[0; 4000])).repeat(25)].concat()
}

fn served(outcome: &str) -> &'static str {
    format!("nsn_p2p_nat_dial_backs_served_total{{outcome=\"{outcome}\"}}").leak()
}

#[tokio::test]
async fn dial_backs_are_rate_limited_per_peer() {
    let node = start(1, vec![], |config| config.nat.server.peer_per_minute = 1);
    let mut peer = Raw::connect_with(DIAL_REQUEST, 2, node.address().await.unwrap()).await;
    let nowhere = dial_request(&"/memory/987654321987".parse().unwrap());
    assert!(contains_bytes(&peer.ask(nowhere.clone()).await, &DIALLED));
    let refused = peer.ask(nowhere).await;
    assert!(!refused.is_empty() && !contains_bytes(&refused, &DIALLED), "{refused:?}");
    assert_eq!([node.metric(served("dialled")), node.metric(served("refused_rate"))], [1.0; 2]);
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn simultaneous_dial_backs_are_limited() {
    let node = start(1, vec![], |config| config.nat.server.max_dials = 1);
    let at = node.address().await.unwrap();
    let (_transport, silent) = black_hole().await;
    let mut first = Raw::connect_with(DIAL_REQUEST, 2, at.clone()).await;
    let mut second = Raw::connect_with(DIAL_REQUEST, 3, at).await;
    let request = dial_request(&silent);
    let pending = tokio::spawn({
        let request = request.clone();
        async move { first.ask(request).await }
    });
    node.wait_for_metric(served("dialled"), 1.0).await.unwrap();
    let refused = second.ask(request).await;
    assert!(!refused.is_empty() && !contains_bytes(&refused, &DIALLED), "{refused:?}");
    assert_eq!(node.metric(served("refused_busy")), 1.0);
    pending.abort();
    node.stop().await.unwrap().unwrap();
}
