//! Nodes on real sockets.

use crate::nodes::{QUIC, TCP, refill_quickly, start_at, stop_all};
use nsn_base::host::free_port;
use nsn_p2p::{Multiaddr, RunError, gossip::Topic};
use nsn_testnet::Node;
use std::{collections::HashSet, net::TcpListener};

fn start(n: u8, listen: &[&str], bootnodes: Vec<Multiaddr>) -> Node {
    start_at(n, listen, bootnodes, refill_quickly)
}

async fn connect_and_talk(listen: &[&str]) {
    let first = start(1, listen, vec![]);
    let second = start(2, listen, vec![first.address().await.unwrap()]);
    for node in [&first, &second] {
        node.wait_for("each other", |c| c.connected == 1 && c.fewest_listeners == 1).await.unwrap();
    }
    let mut subscription = first.overlay.gossip.subscribe(Topic::Video).unwrap();
    second.overlay.gossip.publish(Topic::Video, vec![5; 1 << 20]).await.unwrap();
    assert_eq!(subscription.recv().await.unwrap().payload.len(), 1 << 20);
    assert!(second.metric("nsn_p2p_bytes_sent_total") > 1_000_000.0);
    assert!(first.metric("nsn_p2p_bytes_received_total") > 1_000_000.0);
    first.stop().await.unwrap().unwrap();
    second.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn quic_connects() {
    connect_and_talk(&[QUIC]).await;
}

#[tokio::test]
async fn quic_connects_with_unspecified_listen_address() {
    connect_and_talk(&["/ip4/0.0.0.0/udp/0/quic-v1"]).await;
}

/// Needs IPv6 on the loopback interface.
#[tokio::test]
async fn quic_connects_over_ipv6() {
    connect_and_talk(&["/ip6/::1/udp/0/quic-v1"]).await;
}

#[tokio::test]
async fn tcp_connects() {
    connect_and_talk(&[TCP]).await;
}

#[tokio::test]
async fn tcp_and_quic_together_connect() {
    connect_and_talk(&[QUIC, TCP]).await;
}

/// Needs IPv6 on the loopback interface.
#[tokio::test]
async fn both_families_share_one_port() {
    let port = free_port();
    let kinds = [format!("tcp/{port}"), format!("udp/{port}/quic-v1")];
    let listen =
        kinds.each_ref().map(|kind| [format!("/ip4/0.0.0.0/{kind}"), format!("/ip6/::/{kind}")]);
    let listen: Vec<&str> = listen.iter().flatten().map(String::as_str).collect();
    let first = start(1, &listen, vec![]);
    for (n, host) in (2..).zip(["/ip4/127.0.0.1", "/ip6/::1"]) {
        for kind in &kinds {
            let address: Multiaddr = format!("{host}/{kind}").parse().unwrap();
            first.wait_for("the listener", |c| c.listen.contains(&address)).await.unwrap();
            let second = start(n, &[TCP], vec![]);
            assert_eq!(second.overlay.peers.connect(address).await, Ok(first.peer_id()));
            second.stop().await.unwrap().unwrap();
        }
    }
    first.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn port_in_use_yields_one_clear_error() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("/ip4/127.0.0.1/tcp/{}", listener.local_addr().unwrap().port());
    let result = start(1, &[&address], vec![]).ended().await.unwrap();
    let error = result.unwrap_err();
    assert!(matches!(error, RunError::Listen { .. }));
    let text = error.to_string();
    assert!(text.contains(&address) && text.contains("--overlay-listen-addr"), "{text}");
    assert!(!text.contains('\n'));
}

#[tokio::test]
async fn port_of_another_node_is_in_use() {
    for kind in ["tcp/0", "udp/0/quic-v1"] {
        let first = start(1, &[&format!("/ip4/127.0.0.1/{kind}")], vec![]);
        let changes = first.wait_for("a listen address", |c| !c.listen.is_empty()).await.unwrap();
        let address = changes.listen[0].to_string();
        let result = start(2, &[&address], vec![]).ended().await.unwrap();
        assert!(matches!(result, Err(RunError::Listen { .. })), "{kind}");
        first.stop().await.unwrap().unwrap();
    }
}

#[tokio::test]
async fn free_port_replaces_taken_one() {
    let port = free_port();
    let kinds = [format!("udp/{port}/quic-v1"), format!("tcp/{port}")];
    let [quic, tcp] = kinds.map(|kind| format!("/ip4/127.0.0.1/{kind}"));
    let start = |n| start_at(n, &[&quic, &tcp], vec![], |config| config.free_port_if_taken = true);
    let nodes = [start(1), start(2)];
    let mut addresses = HashSet::new();
    for node in &nodes {
        let listening = node.wait_for("both listeners", |c| c.listen.len() == 2).await.unwrap();
        addresses.extend(listening.listen);
    }
    assert_eq!(addresses.len(), 4, "{addresses:?}");
    stop_all(nodes).await;
}

#[tokio::test]
async fn address_without_transport_is_rejected() {
    let result = start(1, &[TCP, "/unix/x"], vec![]).ended().await.unwrap();
    let text = result.unwrap_err().to_string();
    assert!(text.contains("/unix/x") && text.contains("unsupported transport"), "{text}");
}

/// Needs an interface with multicast.
#[tokio::test]
async fn mdns_connects_nodes_of_a_local_network() {
    let start =
        |n| start_at(n, &["/ip4/0.0.0.0/tcp/0"], vec![], |config| config.bootstrap.mdns = true);
    let (first, second) = (start(1), start(2));
    first.wait_for("the other node", |c| c.connected == 1).await.unwrap();
    second.wait_for("the other node", |c| c.connected == 1).await.unwrap();
    first.stop().await.unwrap().unwrap();
    second.stop().await.unwrap().unwrap();
}
