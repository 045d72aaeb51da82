//! A QUIC connection survives a change of the client's address (RFC 9000, 9).
//!
//! The test runs a NAT between the two nodes: the client uses one socket of it, the server sees
//! another, which is replaced during the connection.

use crate::nodes::{QUIC, TIMEOUT, start_at, stop_all};
use futures::{AsyncReadExt, AsyncWriteExt};
use libp2p::multiaddr::Protocol;
use nsn_base::address::{quic_addr, quic_socket, strip_peer_id};
use nsn_p2p::{gossip::Topic, shards::Substream};
use nsn_testnet::Node;
use std::net::{Ipv4Addr, SocketAddr};
use tokio::{
    net::UdpSocket,
    sync::{mpsc, oneshot, watch},
    time::timeout,
};

const ESTABLISHED: &str = "nsn_p2p_connections_established_total";
const CLOSED: &str = "nsn_p2p_connections_closed_total";

/// Longer than any QUIC datagram here: path MTU discovery ends at 1,452 bytes.
const LONGEST: usize = 2048;

/// Datagrams that the current mapping has carried, from the client and to it.
#[derive(Clone, Copy, Debug, Default)]
struct Carried {
    out: u64,
    back: u64,
}

struct Nat {
    inside: SocketAddr,
    outside: SocketAddr,
    moves: mpsc::Sender<(UdpSocket, oneshot::Sender<()>)>,
    carried: watch::Receiver<Carried>,
}

impl Nat {
    /// Starts a NAT between a client and this server. It ends with the test.
    async fn start(server: SocketAddr) -> Self {
        let inside = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let outside = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let (moves, move_receiver) = mpsc::channel(1);
        let (count, carried) = watch::channel(Carried::default());
        let at = (inside.local_addr().unwrap(), outside.local_addr().unwrap());
        tokio::spawn(carry(server, inside, outside, move_receiver, count));
        Self { inside: at.0, outside: at.1, moves, carried }
    }

    /// Gives the client another external port at this IP. Datagrams to the previous mapping are
    /// dropped.
    async fn rebind(&mut self, ip: Ipv4Addr) {
        // The previous socket is still open, so the port is different.
        let outside = UdpSocket::bind((ip, 0)).await.unwrap();
        let (done, moved) = oneshot::channel();
        let before = std::mem::replace(&mut self.outside, outside.local_addr().unwrap());
        assert_ne!(self.outside, before);
        self.moves.send((outside, done)).await.unwrap();
        moved.await.unwrap();
    }

    /// Waits until the current mapping has carried datagrams in both directions.
    async fn until_used(&mut self) {
        let used = self.carried.wait_for(|carried| carried.out > 0 && carried.back > 0);
        timeout(TIMEOUT, used).await.unwrap().unwrap();
    }
}

async fn carry(
    server: SocketAddr,
    inside: UdpSocket,
    mut outside: UdpSocket,
    mut moves: mpsc::Receiver<(UdpSocket, oneshot::Sender<()>)>,
    carried: watch::Sender<Carried>,
) {
    let (mut client, mut old_sockets) = (None, Vec::new());
    let (mut from_client, mut from_server) = ([0; LONGEST], [0; LONGEST]);
    loop {
        tokio::select! {
            Ok((length, from)) = inside.recv_from(&mut from_client) => {
                client = Some(from);
                let _ = outside.send_to(&from_client[..length], server).await;
                carried.send_modify(|carried| carried.out += 1);
            }
            Ok((length, from)) = outside.recv_from(&mut from_server) => {
                assert_eq!(from, server);
                let Some(client) = client else { continue };
                let _ = inside.send_to(&from_server[..length], client).await;
                carried.send_modify(|carried| carried.back += 1);
            }
            moved = moves.recv() => {
                let Some((another, done)) = moved else { return };
                old_sockets.push(std::mem::replace(&mut outside, another));
                carried.send_replace(Carried::default());
                done.send(()).unwrap();
            }
        }
    }
}

/// A node that opens no connections by itself.
fn start(n: u8) -> Node {
    start_at(n, &[QUIC], vec![], |config| {
        config.bootstrap.min_peers = 0;
        config.nat.server.enabled = false;
    })
}

async fn send(from: &mut Substream, to: &mut Substream, data: &[u8]) {
    from.write_all(data).await.unwrap();
    from.flush().await.unwrap();
    let mut received = vec![0; data.len()];
    timeout(TIMEOUT, to.read_exact(&mut received)).await.unwrap().unwrap();
    assert_eq!(received, data);
}

async fn gossip(from: &Node, to: &Node) {
    let mut subscription = to.overlay.gossip.subscribe(Topic::Tasks).unwrap();
    from.overlay.gossip.publish(Topic::Tasks, from.peer_id().to_bytes()).await.unwrap();
    let message = timeout(TIMEOUT, subscription.recv()).await.unwrap().unwrap();
    assert_eq!(message.author, from.peer_id());
}

/// Moves the client to another port of `ip`, after which one side sends first. A stream belongs to
/// a single connection, so an open stream that continues to work shows that the connection is the
/// same.
async fn check_after_move(ip: Ipv4Addr, server_is_first: bool) {
    let (server, client) = (start(1), start(2));
    let listen = strip_peer_id(&server.address().await.unwrap());
    let mut nat = Nat::start(quic_socket(&listen).unwrap()).await;
    let mut streams = server.overlay.shards.accept_streams();
    let server_addr = quic_addr(nat.inside).with(Protocol::P2p(server.peer_id()));
    client.overlay.peers.connect(server_addr).await.unwrap();
    for node in [&server, &client] {
        node.wait_for("each other", |c| c.connected == 1 && c.fewest_listeners == 1).await.unwrap();
        // The server has dialled the client for a reachability check, and closes that connection.
        node.wait_for_metric(CLOSED, 1.0).await.unwrap();
    }
    let counts = || [&server, &client].map(|node| (node.metric(ESTABLISHED), node.metric(CLOSED)));
    let before = counts();
    let mut outbound = client.overlay.shards.open(server.peer_id()).await.unwrap();
    let mut inbound = timeout(TIMEOUT, streams.recv()).await.unwrap().unwrap();
    assert!(!outbound.relayed && !inbound.relayed);
    send(&mut outbound, &mut inbound, b"where it was").await;
    send(&mut inbound, &mut outbound, b"seen there").await;

    nat.rebind(ip).await;
    if server_is_first {
        // The server sends to the old mapping until the client sends something.
        send(&mut inbound, &mut outbound, b"still there?").await;
        send(&mut outbound, &mut inbound, b"elsewhere").await;
    } else {
        send(&mut outbound, &mut inbound, b"elsewhere").await;
        send(&mut inbound, &mut outbound, b"seen there").await;
    }
    nat.until_used().await;

    // New streams work too.
    let mut outbound = client.overlay.shards.open(server.peer_id()).await.unwrap();
    let mut inbound = timeout(TIMEOUT, streams.recv()).await.unwrap().unwrap();
    send(&mut outbound, &mut inbound, b"a new stream").await;
    gossip(&client, &server).await;
    gossip(&server, &client).await;
    assert_eq!(counts(), before);
    stop_all([client, server]).await;
}

#[tokio::test]
async fn quic_connection_goes_on_after_port_change() {
    check_after_move(Ipv4Addr::LOCALHOST, false).await;
}

#[tokio::test]
async fn quic_connection_goes_on_after_unannounced_address_change() {
    check_after_move(Ipv4Addr::new(127, 0, 0, 9), true).await;
}
