//! Shard streams between whole nodes.

use crate::{
    bare::{Bare, each_stream, until_closed},
    nodes::{TCP, identity, start_at, start_on, stop_all},
    raw::Raw,
};
use futures::{AsyncReadExt, AsyncWriteExt};
use libp2p::core::muxing::StreamMuxerBox;
use nsn_p2p::{
    Config, PeerId,
    dht::Key,
    shards::{OpenError, Substream},
};
use nsn_testnet::{Node, StaticReputation, Testnet, wire::record};
use std::{sync::Arc, time::Duration};
use tokio::sync::mpsc;

const OPEN: &str = "nsn_p2p_shard_streams_open{direction=\"inbound\"}";

fn failed(reason: &str) -> &'static str {
    format!("nsn_p2p_shard_streams_failed_total{{reason=\"{reason}\"}}").leak()
}

async fn read_all(stream: &mut Substream) -> Vec<u8> {
    let mut data = Vec::new();
    stream.read_to_end(&mut data).await.unwrap();
    data
}

async fn next_stream(streams: &mut mpsc::Receiver<Substream>) -> Substream {
    tokio::time::timeout(Duration::from_secs(20), streams.recv()).await.unwrap().unwrap()
}

#[tokio::test]
async fn stream_carries_data_both_ways_with_peer_identity() {
    let net = Testnet::start(2, |_| {}).await.unwrap();
    let [client, server] = &net.nodes[..] else { panic!() };
    let mut streams = server.overlay.shards.accept_streams();
    let mut outbound = client.overlay.shards.open(server.peer_id()).await.unwrap();
    assert_eq!((outbound.peer, outbound.relayed), (server.peer_id(), false));
    outbound.write_all(b"which shard").await.unwrap();
    outbound.close().await.unwrap();
    let mut inbound = next_stream(&mut streams).await;
    assert_eq!((inbound.peer, inbound.relayed), (client.peer_id(), false));
    assert_eq!(read_all(&mut inbound).await, b"which shard");
    // More than the flow control windows, so the reader has to consume it meanwhile.
    let shard = vec![7; 1_000_000];
    let sending = async {
        inbound.write_all(&shard).await.unwrap();
        inbound.close().await.unwrap();
    };
    let ((), received) = futures::join!(sending, read_all(&mut outbound));
    assert!(received == shard);
    assert_eq!(server.metric(OPEN), 1.0);
    drop((outbound, inbound));
    assert_eq!(server.metric(OPEN), 0.0);
    net.stop().await.unwrap();
}

#[tokio::test]
async fn node_without_shard_service_offers_no_streams() {
    let net = Testnet::start(2, |_| {}).await.unwrap();
    let [client, server] = &net.nodes[..] else { panic!() };
    let open = || client.overlay.shards.open(server.peer_id());
    assert_eq!(open().await.err(), Some(OpenError::NotOffered));
    let first = server.overlay.shards.accept_streams();
    let mut second = server.overlay.shards.accept_streams();
    let outbound = open().await.unwrap();
    next_stream(&mut second).await;
    assert!(first.is_closed(), "the later receiver replaces it");
    drop((outbound, first, second));
    assert_eq!(open().await.err(), Some(OpenError::NotOffered));
    assert_eq!(client.metric(failed("not_offered")), 2.0);
    net.stop().await.unwrap();
}

#[tokio::test]
async fn streams_are_limited_on_both_sides() {
    let tweak = |config: &mut Config| {
        config.shards.outbound_per_peer = 3;
        config.shards.inbound_per_peer = 2;
        config.shards.queue = 1;
    };
    let net = Testnet::start(2, tweak).await.unwrap();
    let [client, server] = &net.nodes[..] else { panic!() };
    let mut streams = server.overlay.shards.accept_streams();
    let open = || client.overlay.shards.open(server.peer_id());
    let first = open().await.unwrap();
    let inbound = next_stream(&mut streams).await;
    // One stream waits for the service; the next one exceeds the limit.
    let second = open().await.unwrap();
    server.wait_for_metric(OPEN, 2.0).await.unwrap();
    let mut third = open().await.unwrap();
    server.wait_for_metric(failed("limit"), 1.0).await.unwrap();
    // A stream that is refused breaks or ends.
    let mut nothing = Vec::new();
    let _ = third.read_to_end(&mut nothing).await;
    assert!(nothing.is_empty());
    assert_eq!(open().await.err(), Some(OpenError::Busy));
    assert_eq!(client.metric(failed("limit")), 1.0);
    drop((first, inbound));
    let fourth = open().await.unwrap();
    server.wait_for_metric(failed("queue"), 1.0).await.unwrap();
    drop((second, third, fourth));
    net.stop().await.unwrap();
}

#[tokio::test]
async fn unconnected_peer_is_found_and_dialled() {
    let net = Testnet::start(3, |_| {}).await.unwrap();
    let mut streams = net.nodes[2].overlay.shards.accept_streams();
    let new = start_on(&net.reputation, 99, vec![net.nodes[0].address().await.unwrap()], |_| {});
    new.wait_for("the bootnode", |c| c.routing_table >= 1).await.unwrap();
    let outbound = new.overlay.shards.open(net.nodes[2].peer_id()).await.unwrap();
    assert_eq!(next_stream(&mut streams).await.peer, new.peer_id());
    let nobody = identity(98).peer_id();
    let error = new.overlay.shards.open(nobody).await.err();
    assert_eq!(error, Some(OpenError::Unreachable));
    let own = new.overlay.shards.open(new.peer_id()).await.err();
    assert_eq!(own, Some(OpenError::Unreachable));
    assert_eq!(new.metric(failed("unreachable")), 2.0);
    drop(outbound);
    new.stop().await.unwrap().unwrap();
    net.stop().await.unwrap();
}

/// A provider without connections that is in no routing table: only its provider record contains
/// its address.
#[tokio::test]
async fn provider_is_dialled_at_its_recorded_address() {
    let chain: Arc<StaticReputation> = Arc::default();
    let start = |n, bootnodes| start_on(&chain, n, bootnodes, |_| {});
    let boot = start(1, vec![]);
    let boot_addr = boot.address().await.unwrap();
    let hidden = start(2, vec![]);
    let mut streams = hidden.overlay.shards.accept_streams();
    let changes = hidden.wait_for("its address", |c| !c.listen.is_empty()).await.unwrap();
    // Stores the record in the provider's name, and disconnects.
    let mut sender = Raw::connect(2, boot_addr.clone()).await;
    assert_eq!(sender.peer_id, hidden.peer_id());
    let key = Key::shard(&[3; 32]);
    let records = [key, Key::shard(&[4; 32])]
        .map(|key| record(key.as_bytes(), hidden.peer_id(), &changes.listen));
    sender.send_records(&records, &[0; 32]).await;
    drop(sender);
    let client = start(3, vec![boot_addr]);
    client.wait_for("the bootnode", |c| c.routing_table >= 1).await.unwrap();
    let unknown = client.overlay.shards.open(hidden.peer_id()).await.err();
    assert_eq!(unknown, Some(OpenError::Unreachable), "its address is unknown");
    assert_eq!(client.overlay.dht.find_providers(key, 1).await.unwrap(), [hidden.peer_id()]);
    let outbound = client.overlay.shards.open(hidden.peer_id()).await.unwrap();
    assert_eq!(next_stream(&mut streams).await.peer, client.peer_id());
    drop(outbound);
    stop_all([client, hidden, boot]).await;
}

#[tokio::test]
async fn overlay_shutdown_ends_streams_and_pending_requests() {
    let net = Testnet::start(2, |_| {}).await.unwrap();
    let mut nodes = net.nodes;
    let server = nodes.remove(1);
    let client = nodes.remove(0);
    let mut streams = server.overlay.shards.accept_streams();
    let outbound = client.overlay.shards.open(server.peer_id()).await.unwrap();
    let mut inbound = next_stream(&mut streams).await;
    let shards = client.overlay.shards.clone();
    client.stop().await.unwrap().unwrap();
    assert!(matches!(shards.open(server.peer_id()).await.err(), Some(OpenError::Closed(_))));
    let mut nothing = Vec::new();
    let _ = inbound.read_to_end(&mut nothing).await;
    assert!(nothing.is_empty());
    drop((outbound, inbound));
    server.stop().await.unwrap().unwrap();
}

/// A node, and its connection to a peer that supports no protocols.
async fn node_and_bare(tweak: impl Fn(&mut Config)) -> (Node, PeerId, StreamMuxerBox) {
    let node = start_at(1, &[TCP], vec![], tweak);
    let addr = node.address().await.unwrap();
    let (_, muxer) = Bare::new([2; 32]).dial(&addr).await.unwrap();
    node.wait_for("the peer", |c| c.connected == 1).await.unwrap();
    (node, identity(2).peer_id(), muxer)
}

#[tokio::test]
async fn unresponsive_stream_times_out() {
    let hasty = |config: &mut Config| {
        config.shards.negotiation_timeout = Duration::from_millis(300);
    };
    let (node, peer, muxer) = node_and_bare(hasty).await;
    let silent = tokio::spawn(until_closed(muxer));
    assert_eq!(node.overlay.shards.open(peer).await.err(), Some(OpenError::Timeout));
    assert_eq!(node.metric(failed("timeout")), 1.0);
    node.stop().await.unwrap().unwrap();
    silent.await.unwrap();
}

#[tokio::test]
async fn broken_stream_and_connection_are_counted() {
    let (node, peer, muxer) = node_and_bare(|_| {}).await;
    let nonsense = tokio::spawn(each_stream(muxer, |mut stream| {
        tokio::spawn(async move {
            stream.write_all(&[0xff; 16]).await.unwrap();
            stream.read_to_end(&mut Vec::new()).await
        });
    }));
    assert_eq!(node.overlay.shards.open(peer).await.err(), Some(OpenError::Broken));
    assert_eq!(node.metric(failed("broken")), 1.0);
    node.stop().await.unwrap().unwrap();
    nonsense.await.unwrap();

    let (node, peer, muxer) = node_and_bare(|_| {}).await;
    let silent = tokio::spawn(until_closed(muxer));
    let disconnect = async {
        let open_streams = "nsn_p2p_shard_streams_open{direction=\"outbound\"}";
        node.wait_for_metric(open_streams, 1.0).await.unwrap();
        silent.abort();
    };
    let (opened, ()) = futures::join!(node.overlay.shards.open(peer), disconnect);
    assert_eq!(opened.err(), Some(OpenError::Broken));
    assert_eq!(node.metric(failed("broken")), 1.0);
    node.stop().await.unwrap().unwrap();
}
