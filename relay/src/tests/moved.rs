//! Sources that change their address or become unreachable.

use super::{
    scripted::Step,
    world::{Node, Role, ScriptedServer, blob, config, noise, shards_of},
};
use crate::{
    Source,
    client::{self, Address, Viewer},
};
use futures::future::try_join_all;
use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};
use tokio::{net::UdpSocket, task::AbortHandle};

/// Forwards datagrams between clients and `to`. Returns its address. Its sockets are never closed,
/// so after an abort datagrams are lost without an ICMP error.
async fn start_forwarder(to: SocketAddr) -> (SocketAddr, AbortHandle) {
    start_forwarder_until(to, Arc::new(AtomicUsize::new(usize::MAX))).await
}

/// Like [`start_forwarder`], but drops the responses after the first `responses` datagrams.
async fn start_forwarder_until(
    to: SocketAddr,
    responses: Arc<AtomicUsize>,
) -> (SocketAddr, AbortHandle) {
    let near: &UdpSocket = Box::leak(Box::new(UdpSocket::bind("127.0.0.1:0").await.unwrap()));
    let far: &UdpSocket = Box::leak(Box::new(UdpSocket::bind("127.0.0.1:0").await.unwrap()));
    let task = tokio::spawn(async move {
        let (mut request, mut response, mut client) = ([0; 2048], [0; 2048], None);
        loop {
            tokio::select! {
                Ok((length, from)) = near.recv_from(&mut request) => {
                    client = Some(from);
                    far.send_to(&request[..length], to).await.unwrap();
                }
                Ok((length, _)) = far.recv_from(&mut response) => {
                    let decrement = |left: usize| left.checked_sub(1);
                    if responses.try_update(Relaxed, Relaxed, decrement).is_err() {
                        continue;
                    }
                    near.send_to(&response[..length], client.unwrap()).await.unwrap();
                }
            }
        }
    });
    (near.local_addr().unwrap(), task.abort_handle())
}

/// Connects a relay to an origin through a forwarder, and fetches a blob from it.
async fn fetch_through_forwarder(relay: &Node, origin: &Node) -> AbortHandle {
    let (addr, forwarder) = start_forwarder(origin.addr).await;
    relay.directory.add_everywhere(Source { addrs: vec![addr], ..origin.source() });
    let manifest = origin.publish(&noise(10_000, 1)).await;
    relay.viewer().await.fetch(manifest.shards()[0].id.into()).await.unwrap();
    forwarder
}

#[tokio::test(flavor = "multi_thread")]
async fn moved_source_is_found_within_the_same_fetch() {
    let origin = Node::start(Role::Origin, config()).await;
    let relay = Node::start(Role::Relay, config()).await;
    let forwarder = fetch_through_forwarder(&relay, &origin).await;
    let manifest = origin.publish(&noise(60_000, 2)).await;
    let viewer = relay.viewer().await;
    forwarder.abort();
    // The directory returns the new address once the source was reported as unreachable.
    relay.directory.set_new_address(origin.source());
    let began = Instant::now();
    viewer.fetch(manifest.shards()[0].id.into()).await.unwrap();
    let took = began.elapsed();
    // The dead connection is detected after a second; dialling the old address would take five.
    let settings = config().upstream.pool;
    assert!(took >= settings.unanswered && took < settings.connect_timeout, "{took:?}");
    assert_eq!(relay.upstream_failures("dial"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_fetches_all_find_the_moved_source() {
    let origin = Node::start(Role::Origin, config()).await;
    let relay = Node::start(Role::Relay, config()).await;
    let forwarder = fetch_through_forwarder(&relay, &origin).await;
    let mut ids = Vec::new();
    for seed in 2..6 {
        ids.push(origin.publish_shard(&noise(60_000, seed)).await);
    }
    let viewer = relay.viewer().await;
    forwarder.abort();
    relay.directory.set_new_address(origin.source());
    let began = Instant::now();
    try_join_all(ids.into_iter().map(|id| viewer.fetch(id))).await.unwrap();
    // One fetch closes the dead connection, and none waits for a dial to the old address to time
    // out.
    let took = began.elapsed();
    assert!(took < config().upstream.pool.connect_timeout, "{took:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn lookup_of_a_known_source_is_retried() {
    let origin = Node::start(Role::Origin, config()).await;
    let relay = Node::start(Role::Relay, config()).await;
    let _forwarder = fetch_through_forwarder(&relay, &origin).await;
    let manifest = origin.publish(&noise(60_000, 2)).await;
    let id = manifest.shards()[0].id.into();
    relay.directory.fail_lookups(3);
    relay.viewer().await.fetch(id).await.unwrap();
    let failed = relay.metrics.upstream.directory_failures_total.with_label_values(&["sources"]);
    assert_eq!(failed.get(), 3);

    // A source that never delivered is not looked up again.
    let other = Node::relay_of([origin.source()], config()).await;
    other.directory.fail_lookups(1);
    other.viewer().await.fetch(id).await.unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
async fn evicted_copies_do_not_hide_the_origin() {
    let origin = Node::start(Role::Origin, config()).await;
    let relay = Node::start(Role::Relay, config()).await;
    let id = origin.publish_shard(&noise(60_000, 2)).await;
    let mut evicted = Vec::new();
    for _ in 0..8 {
        let other = Node::start(Role::Relay, config()).await;
        relay.directory.add_everywhere(other.source());
        evicted.push(other);
    }
    relay.directory.add_last(origin.source());
    relay.viewer().await.fetch(id).await.unwrap();
    assert_eq!(relay.upstream_failures("not_found"), 8);
}

// Takes four seconds: three without data, and one until the connection counts as dead.
#[tokio::test(flavor = "multi_thread")]
async fn vanished_service_is_reported_and_used_again() {
    let origin = Node::start(Role::Origin, shards_of(4 * 1024 * 1024)).await;
    let id = origin.publish_shard(&noise(4 * 1024 * 1024, 4)).await;
    let responses = Arc::new(AtomicUsize::new(500));
    let (socket, _forwarder) = start_forwarder_until(origin.addr, Arc::clone(&responses)).await;
    let mut settings = client::Config::default();
    settings.pool.connect_timeout = Duration::from_secs(1);
    let address = Address { socket, peer: origin.relay.peer_id() };
    let viewer = Viewer::connect(address, None, settings).await.unwrap();
    let mut stalled = viewer.stalled();
    let began = Instant::now();
    let reported = async {
        let silence = stalled.wait_for(Option::is_some).await.unwrap().clone().unwrap();
        assert!(silence.reason.contains(&socket.to_string()), "{}", silence.reason);
        let is_lost = |it: &Option<client::Stalled>| {
            it.as_ref().is_some_and(|it| it.reason.contains("connection lost"))
        };
        stalled.wait_for(is_lost).await.unwrap();
        assert!(began.elapsed() < Duration::from_secs(8), "{:?}", began.elapsed());
        assert!((1..4 * 1024 * 1024).contains(&viewer.received()));
        responses.store(usize::MAX, Relaxed);
    };
    let (fetched, ()) = tokio::join!(viewer.fetch(id), reported);
    assert_eq!(fetched.unwrap().0.len(), 4 * 1024 * 1024);
    assert!(viewer.stalled().borrow().is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_response_is_no_dead_connection() {
    let (id, bytes) = blob(50_000, 3);
    let mut settings = config();
    settings.upstream.pool.unanswered = Duration::from_millis(200);
    let pause = Step::Pause(Duration::from_secs(1));
    let slow = ScriptedServer::of(&[(id, bytes)], move |_, reply| reply.after(pause.clone()));
    let relay = Node::relay_of([slow.source.clone()], settings).await;
    relay.viewer().await.fetch(id).await.unwrap();
    assert_eq!((slow.requests(), slow.visitors().len()), (1, 1));
}
