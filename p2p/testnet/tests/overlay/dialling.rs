//! Dial backoff for unreachable peers.

use crate::nodes::{QUIC, TCP, identity, poll_until, start_at, stop_all};
use libp2p::multiaddr::Protocol;
use nsn_base::host::free_port;
use nsn_p2p::{
    Multiaddr, PeerId,
    peers::{BreakerView, ConnectError, ServiceError},
};
use nsn_testnet::Node;
use std::{net::UdpSocket, time::Duration};

async fn breaker(node: &Node, peer: PeerId) -> Option<BreakerView> {
    node.overlay.peers.known_peer(peer).await.unwrap().breaker
}

fn refused(result: &Result<PeerId, ConnectError>) -> bool {
    matches!(result, Err(ConnectError::Refused(why)) if why.contains("failed"))
}

#[tokio::test]
async fn unreachable_peer_is_retried_after_backoff_and_recovers() {
    let node = start_at(1, &[TCP], vec![], |config| {
        config.peers.breaker.base = Duration::from_millis(400);
    });
    let port = free_port();
    let peer = identity(2).peer_id();
    let listen = format!("/ip4/127.0.0.1/tcp/{port}");
    let addr = listen.parse::<Multiaddr>().unwrap().with(Protocol::P2p(peer));
    let dial = || node.overlay.peers.connect(addr.clone());

    // Two failures open the breaker.
    for _ in 0..2 {
        assert!(matches!(dial().await, Err(ConnectError::Failed(_))));
    }
    let view = breaker(&node, peer).await.unwrap();
    assert_eq!((view.state, view.failures, view.last_error), ("open", 2, "refused"));
    assert!((1..=400).contains(&view.next_try_ms), "{view:?}");
    assert_eq!(node.overlay.peers.breakers().await.unwrap().len(), 1);
    node.wait_for_metric("nsn_p2p_breakers_open", 1.0).await.unwrap();
    assert_eq!(node.metric("nsn_p2p_breakers_opened_total"), 1.0);

    // While it is open, no part of the node dials the peer, for example to fetch a service record.
    let failed = "nsn_p2p_connections_failed_total{reason=\"transport\"}";
    let before = node.metric(failed);
    assert!(refused(&dial().await));
    let record = node.overlay.peers.service_record(peer).await;
    assert_eq!(record, Err(ServiceError::Unreachable));
    assert_eq!(node.metric(failed), before);
    assert_eq!(node.metric("nsn_p2p_dials_denied_total{reason=\"breaker_open\"}"), 1.0);
    assert_eq!(breaker(&node, peer).await.unwrap().failures, 2, "a refusal is no failure");

    // After the wait, one dial passes and fails, and the next wait is longer.
    poll_until(5, async || breaker(&node, peer).await.unwrap().state == "half_open").await;
    assert!(matches!(dial().await, Err(ConnectError::Failed(_))));
    let view = breaker(&node, peer).await.unwrap();
    assert_eq!((view.state, view.failures), ("open", 3));
    assert!(view.next_try_ms > 400, "{view:?}");
    assert!(refused(&dial().await));

    // The peer returns and stays connected.
    let restarted = start_at(2, &[&listen], vec![], |_| {});
    restarted.address().await.unwrap();
    poll_until(5, async || breaker(&node, peer).await.unwrap().state == "half_open").await;
    assert_eq!(dial().await, Ok(peer));
    poll_until(5, async || breaker(&node, peer).await.is_none()).await;
    assert!(node.overlay.peers.breakers().await.unwrap().is_empty());
    stop_all([node, restarted]).await;
}

#[tokio::test]
async fn wrong_peer_at_an_address_counts_as_failure() {
    let node = start_at(1, &[TCP], vec![], |_| {});
    let other = start_at(2, &[TCP], vec![], |_| {});
    let wrong_peer = identity(3).peer_id();
    let addr = other.address().await.unwrap();
    let wrong: Multiaddr =
        addr.iter().take(2).collect::<Multiaddr>().with(Protocol::P2p(wrong_peer));
    for _ in 0..2 {
        assert!(matches!(
            node.overlay.peers.connect(wrong.clone()).await,
            Err(ConnectError::Failed(_))
        ));
    }
    assert_eq!(breaker(&node, wrong_peer).await.unwrap().last_error, "wrong_peer");
    assert!(refused(&node.overlay.peers.connect(wrong).await));
    // The peer that responded has no failures.
    assert_eq!(breaker(&node, other.peer_id()).await, None);
    assert_eq!(node.overlay.peers.connect(addr).await, Ok(other.peer_id()));
    stop_all([node, other]).await;
}

#[tokio::test]
async fn unresponsive_address_is_a_timeout() {
    let node = start_at(1, &[QUIC], vec![], |_| {});
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let port = socket.local_addr().unwrap().port();
    let peer = identity(2).peer_id();
    let addr = format!("/ip4/127.0.0.1/udp/{port}/quic-v1").parse::<Multiaddr>().unwrap();
    let addr = addr.with(Protocol::P2p(peer));
    let (first, second) = futures::join!(
        node.overlay.peers.connect(addr.clone()),
        node.overlay.peers.connect(addr.clone()),
    );
    assert!(first.is_err() && second.is_err());
    let view = breaker(&node, peer).await.unwrap();
    assert_eq!((view.failures, view.last_error), (2, "timeout"));
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn peer_that_keeps_hanging_up_enters_backoff() {
    let node = start_at(1, &[TCP], vec![], |config| {
        config.peers.breaker.settle = Duration::from_secs(600);
        // Prevents the node from dialling the peer by itself.
        config.bootstrap.book_dials = 0;
    });
    let peer = identity(2).peer_id();
    let listen = format!("/ip4/127.0.0.1/tcp/{}", free_port());
    let addr = listen.parse::<Multiaddr>().unwrap().with(Protocol::P2p(peer));
    for _ in 0..2 {
        let other = start_at(2, &[&listen], vec![], |_| {});
        other.address().await.unwrap();
        assert_eq!(node.overlay.peers.connect(addr.clone()).await, Ok(peer));
        other.stop().await.unwrap().unwrap();
        node.wait_for("it to have hung up", |c| c.connected == 0).await.unwrap();
    }
    let view = breaker(&node, peer).await.unwrap();
    assert_eq!((view.state, view.failures, view.last_error), ("open", 2, "hung_up"));
    assert!(refused(&node.overlay.peers.connect(addr).await));
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn dials_per_ip_are_limited_across_peers() {
    let node = start_at(1, &[TCP], vec![], |config| config.peers.dials_per_ip = Some(3));
    let port = free_port();
    let mut outcomes = Vec::new();
    for n in 10..16 {
        let peer = identity(n).peer_id();
        let addr = format!("/ip4/127.0.0.1/tcp/{port}").parse::<Multiaddr>().unwrap();
        let failed = node.overlay.peers.connect(addr.with(Protocol::P2p(peer))).await;
        assert!(matches!(failed, Err(ConnectError::Failed(_))), "{failed:?}");
        outcomes.push(breaker(&node, peer).await.is_some());
    }
    // Dials that were refused locally do not count as failures.
    assert_eq!(outcomes, [true, true, true, false, false, false]);
    assert_eq!(node.metric("nsn_p2p_dials_denied_total{reason=\"ip_budget\"}"), 3.0);
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn bootnode_added_at_runtime_is_dialled() {
    let [first, second] = [1, 2].map(|n| start_at(n, &[TCP], vec![], |_| {}));
    let address = second.address().await.unwrap();
    let own = first.address().await.unwrap();
    first.overlay.add_bootnodes(vec!["/ip4/127.0.0.1/tcp/9".parse().unwrap(), own, address]);
    first.wait_for("the bootnode", |c| c.connected == 1).await.unwrap();
    stop_all([first, second]).await;
}
