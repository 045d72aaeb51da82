//! A peer whose addresses have changed.

use crate::{
    nodes::{TIMEOUT, start, stop_all},
    raw::Raw,
    reachable::{Claims, ClaimsEvent, claims},
};
use futures::{StreamExt, future::poll_fn};
use libp2p::{
    Swarm, Transport,
    core::transport::{ListenerId, MemoryTransport, TransportEvent},
    identify,
    multiaddr::Protocol,
    swarm::{ConnectionId, SwarmEvent},
};
use nsn_p2p::{Multiaddr, dht::Key};
use nsn_testnet::wire::record;
use std::{pin::Pin, time::Duration};
use tokio::time::timeout;

const ATTEMPTS: &str = "nsn_p2p_nat_traversal_attempts_total{strategy=\"direct\"}";
const TIMEOUTS: &str =
    "nsn_p2p_nat_traversal_failures_total{reason=\"timeout\",strategy=\"direct\"}";

/// An address that accepts connections, but never sends data while the transport lives.
pub(crate) async fn black_hole() -> (MemoryTransport, Multiaddr) {
    let mut transport = MemoryTransport::new();
    let any = Multiaddr::empty().with(Protocol::Memory(0));
    transport.listen_on(ListenerId::next(), any).unwrap();
    loop {
        let event = poll_fn(|cx| Pin::new(&mut transport).poll(cx)).await;
        if let TransportEvent::NewAddress { listen_addr, .. } = event {
            return (transport, listen_addr);
        }
    }
}

#[tokio::test]
async fn new_address_is_dialled_during_a_stalled_dial() {
    let boot = start(1, vec![], |_| {});
    let boot_addr = boot.address().await.unwrap();
    let moved = start(2, vec![], |_| {});
    let peer = moved.peer_id();
    let _streams = moved.overlay.shards.accept_streams();
    let listen_addrs =
        moved.wait_for("its address", |c| !c.listen.is_empty()).await.unwrap().listen;
    let (_hole, stalled_addr) = black_hole().await;
    // Announces the peer's new address in its name.
    let mut sender = Raw::connect(2, boot_addr.clone()).await;
    let [before, after] = [3, 4].map(|n| Key::shard(&[n; 32]));
    sender.send_records(&[record(before.as_bytes(), peer, &[stalled_addr])], &[0; 32]).await;

    let client = start(3, vec![boot_addr], |config| {
        config.nat.strategies.direct_timeout = Duration::from_secs(60);
        config.peers.handshake_timeout = Duration::from_secs(60);
        config.shards.open_timeout = Duration::from_secs(60);
    });
    client.wait_for("the bootnode", |c| c.routing_table >= 1).await.unwrap();
    assert_eq!(client.overlay.dht.find_providers(before, 1).await.unwrap(), [peer]);
    let attempts = client.metric(ATTEMPTS);
    let shards = client.overlay.shards.clone();
    let opening = tokio::spawn(async move { shards.open(peer).await });
    client.wait_for_metric(ATTEMPTS, attempts + 1.0).await.unwrap();

    sender.send_records(&[record(after.as_bytes(), peer, &listen_addrs)], &[0; 32]).await;
    assert_eq!(client.overlay.dht.find_providers(after, 1).await.unwrap(), [peer]);
    let stream = opening.await.unwrap().unwrap();
    assert_eq!(stream.peer, peer);
    assert_eq!(client.metric(TIMEOUTS), 0.0, "the first dial is still in progress");
    drop((stream, sender));
    stop_all([client, moved, boot]).await;
}

#[tokio::test]
async fn book_peer_is_dialled_at_its_new_address() {
    let boot = start(1, vec![], |_| {});
    let boot_addr = boot.address().await.unwrap();
    let client = start(3, vec![boot_addr.clone()], |config| {
        config.bootstrap.book_retry = Duration::from_millis(200);
    });
    let before = start(2, vec![], |_| {});
    let peer = before.peer_id();
    client.overlay.peers.connect(before.address().await.unwrap()).await.unwrap();
    client.wait_for("both", |c| c.connected == 2 && c.routing_table == 2).await.unwrap();
    assert!(client.overlay.peers.known_peer(peer).await.unwrap().book.is_some());
    before.stop().await.unwrap().unwrap();
    client.wait_for("it to leave", |c| c.connected == 1).await.unwrap();

    let after = start(2, vec![], |_| {});
    let listen_addrs =
        after.wait_for("its address", |c| !c.listen.is_empty()).await.unwrap().listen;
    let key = Key::shard(&[3; 32]);
    let mut sender = Raw::connect(2, boot_addr).await;
    sender.send_records(&[record(key.as_bytes(), peer, &listen_addrs)], &[0; 32]).await;
    drop(sender);
    assert_eq!(client.overlay.dht.find_providers(key, 1).await.unwrap(), [peer]);
    client.wait_for("it to be found", |c| c.connected == 2).await.unwrap();
    stop_all([client, after, boot]).await;
}

/// The connection over which the next identify message arrives.
async fn next_identify(swarm: &mut Swarm<Claims>) -> ConnectionId {
    loop {
        let event = timeout(TIMEOUT, swarm.select_next_some()).await.unwrap();
        if let SwarmEvent::Behaviour(ClaimsEvent::Identify(event)) = event
            && let identify::Event::Received { connection_id, .. } = event
        {
            return connection_id;
        }
    }
}

#[tokio::test]
async fn addresses_are_pushed_again_when_one_of_two_connections_closes() {
    let node = start(1, vec![], |_| {});
    let address = node.address().await.unwrap();
    let mut swarm = claims(2);
    swarm.dial(address.clone()).unwrap();
    let first = next_identify(&mut swarm).await;
    swarm.dial(address).unwrap();
    while next_identify(&mut swarm).await == first {}

    swarm.close_connection(first);

    assert_ne!(next_identify(&mut swarm).await, first);
    stop_all([node]).await;
}
