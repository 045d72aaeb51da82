//! Load shedding, fairness between viewers, seeks, and closing connections.

use super::{
    scripted::{Reply, Step},
    world::{
        Node, Role, ScriptedServer, TIMEOUTS, blob, config, endpoint_at, get_as, get_raw,
        memory_of, noise, other_relay, raw, raw_from_host, raw_via, raw_with_key, read_blob,
        shards_of, until,
    },
};
use crate::{
    BlobId, SiblingRelay,
    delay_proxy::{DelayProxy, LinkProfile},
    wire::{
        Busy, Code, Cost, ExchangeError, Priority, Request, ServedFrom, decode_close_reason,
        encode_frame, get_blob, send_request,
    },
};
use quinn::{Connection, ConnectionError};
use std::time::Duration;
use tokio::{sync::watch, task::JoinSet};

const MIB: usize = 1024 * 1024;

/// As by default on a machine with many cores.
#[tokio::test(flavor = "multi_thread")]
async fn sixteen_sockets_serve_all_viewers() {
    let mut settings = config();
    settings.server.sockets = 16;
    let origin = Node::start(Role::Origin, settings).await;
    let bytes = noise(60_000, 95);
    let id = origin.publish_shard(&bytes).await;
    for _ in 0..64 {
        assert!(origin.viewer().await.fetch(id).await.unwrap().0 == bytes);
    }
}

/// Sends a request and returns the code and the `Busy` of a refusal.
async fn refused(connection: &Connection, request: &Request) -> Option<(Code, Option<Busy>)> {
    match send_request(connection, request, TIMEOUTS).await {
        Ok(_) => None,
        Err(ExchangeError::Refused { code, busy }) => Some((code, busy)),
        Err(error) => panic!("{error}"),
    }
}

async fn body(connection: &Connection, request: &Request) -> usize {
    let answer = send_request(connection, request, TIMEOUTS).await.unwrap();
    answer.body(64 << 20, TIMEOUTS.stall, |_| {}).await.unwrap().len()
}

fn relays() -> Vec<SiblingRelay> {
    vec![other_relay("/ip4/192.0.2.1/udp/9003/quic-v1")]
}

fn sibling_addrs() -> Vec<Vec<u8>> {
    relays().iter().map(|relay| relay.addr.to_vec()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn sheds_prefetches_then_new_viewers() {
    let mut settings = memory_of(32);
    settings.server.shed_prefetch_above = 40;
    settings.server.shed_viewers_above = 90;
    settings.server.shed_retry_after = Duration::from_secs(7);
    let origin = Node::start(Role::Origin, settings).await;
    origin.relay.set_siblings(&relays());
    let manifest = origin.publish(&noise(33 * MIB, 40)).await;
    let [one, two, small] = manifest.shards() else { panic!() };
    let small = BlobId::from(small.id);
    let connection = raw(&origin).await;
    assert_eq!(refused(&connection, &get_as(Priority::Prefetch, small, None)).await, None);
    // Half of the memory is held until this is read.
    let first = get_blob(&connection, one.id.into(), true, TIMEOUTS).await.unwrap();
    let (code, busy) =
        refused(&connection, &get_as(Priority::Prefetch, small, None)).await.unwrap();
    assert_eq!((code, origin.refusals("prefetch")), (Code::Busy, 1));
    assert_eq!(busy, Some(Busy { retry_after_ms: 1000, others: sibling_addrs() }));
    let newcomer = raw_from_host(3, &origin).await;
    assert_eq!(refused(&newcomer, &get_as(Priority::Play, small, None)).await, None);
    // All of it is held now, the other half by another address.
    let other = raw_from_host(2, &origin).await;
    let second = get_blob(&other, two.id.into(), true, TIMEOUTS).await.unwrap();
    let late = raw_from_host(4, &origin).await;
    let (code, busy) = refused(&late, &get_as(Priority::Seek, small, None)).await.unwrap();
    assert_eq!((code, origin.refusals("new_viewer")), (Code::Busy, 1));
    assert_eq!(busy, Some(Busy { retry_after_ms: 7000, others: sibling_addrs() }));
    // A viewer that was served before waits for memory, and gets it.
    let response = tokio::spawn(async move {
        let request = get_as(Priority::Play, small, None);
        send_request(&newcomer, &request, TIMEOUTS).await.map(|answer| answer.header().code)
    });
    first.verified(TIMEOUTS.stall).await.unwrap();
    second.verified(TIMEOUTS.stall).await.unwrap();
    assert_eq!(response.await.unwrap().unwrap(), Code::Ok);
    while refused(&late, &get_as(Priority::Play, small, None)).await.is_some() {
        tokio::task::yield_now().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn scheduling_delay_redirects_new_viewers() {
    let mut settings = config();
    // No timer is this precise.
    settings.server.late_at_most = Duration::from_nanos(1);
    let origin = Node::start(Role::Origin, settings).await;
    origin.relay.set_siblings(&relays());
    until(|| origin.metrics.lateness_seconds.get() > 0.0).await;
    let request = get_as(Priority::Play, blob(1, 48).0, None);
    let (code, busy) = refused(&raw(&origin).await, &request).await.unwrap();
    assert_eq!((code, origin.refusals("new_viewer")), (Code::Busy, 1));
    assert_eq!(busy.unwrap().others, sibling_addrs());
}

#[tokio::test(flavor = "multi_thread")]
async fn returning_viewer_is_not_new() {
    let origin = Node::start(Role::Origin, memory_of(34)).await;
    let manifest = origin.publish(&noise(33 * MIB, 47)).await;
    let [one, two, small] = manifest.shards() else { panic!() };
    let get = get_as(Priority::Play, small.id.into(), None);
    let identity = libp2p::identity::Keypair::generate_ed25519();
    let endpoint = crate::transport::client_endpoint(4 << 20).unwrap();
    let connect = || raw_with_key(&identity, &endpoint, &origin, origin.addr);
    let first = connect().await.unwrap();
    assert_eq!(body(&first, &get).await, MIB);
    first.close(Code::Ok.into(), b"");
    until(|| origin.metrics.viewer_connections.get() == 0).await;
    let others = [raw_from_host(2, &origin).await, raw_from_host(3, &origin).await];
    let _held = [
        get_blob(&others[0], one.id.into(), true, TIMEOUTS).await.unwrap(),
        get_blob(&others[1], two.id.into(), true, TIMEOUTS).await.unwrap(),
    ];
    assert!(refused(&raw(&origin).await, &get).await.is_some());
    assert_eq!(origin.refusals("new_viewer"), 1);
    assert_eq!(body(&connect().await.unwrap(), &get).await, MIB);
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_without_requests_is_closed() {
    let mut settings = config();
    settings.server.idle_timeout = Duration::from_millis(300);
    let node = Node::start(Role::Relay, settings).await;
    let identity = libp2p::identity::Keypair::generate_ed25519();
    let windows = crate::transport::Windows::SHARDS;
    let (peer, idle) = (node.relay.peer_id(), Duration::from_secs(30));
    let mut config = crate::transport::client_config(&identity, peer, windows, idle).unwrap();
    let mut transport = quinn::TransportConfig::default();
    transport.keep_alive_interval(Some(Duration::from_millis(50)));
    config.transport_config(std::sync::Arc::new(transport));
    let endpoint = crate::transport::client_endpoint(65536).unwrap();
    let connection = endpoint.connect_with(config, node.addr, "x").unwrap().await.unwrap();
    let closed = tokio::time::timeout(Duration::from_secs(20), connection.closed()).await;
    assert!(matches!(closed, Ok(ConnectionError::ApplicationClosed(_))), "{closed:?}");
    until(|| node.metrics.viewer_connections.get() == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn seek_overtakes_a_prefetch() {
    let mut settings = shards_of(4 * 1024 * 1024);
    settings.server.bytes_per_second = 4_000_000;
    let origin = Node::start(Role::Origin, settings).await;
    let id = origin.publish_shard(&noise(4 * MIB, 41)).await;
    let connection = raw(&origin).await;
    // Takes one second on its own.
    let prefetch =
        send_request(&connection, &get_as(Priority::Prefetch, id, None), TIMEOUTS).await.unwrap();
    let mut prefetching = tokio::spawn(prefetch.body(16 << 20, TIMEOUTS.stall, |_| {}));
    let seek = get_as(Priority::Seek, id, Some((3_000_000, 3_100_000)));
    tokio::select! {
        got = body(&connection, &seek) => assert_eq!(got, 100_000),
        _ = &mut prefetching => panic!("the prefetch was first"),
    }
    assert_eq!(prefetching.await.unwrap().unwrap().len(), 4 * MIB);
}

#[tokio::test(flavor = "multi_thread")]
async fn crowded_server_closes_idle_connections_early() {
    let mut settings = config();
    settings.server.max_connections = 4;
    settings.server.idle_timeout = Duration::from_secs(20);
    let origin = Node::start(Role::Origin, settings).await;
    let id = origin.publish_shard(&noise(1000, 51)).await;
    let served = raw(&origin).await;
    assert_eq!(body(&served, &get_as(Priority::Play, id, None)).await, 1000);
    let silent = raw(&origin).await;
    let closed = tokio::time::timeout(Duration::from_secs(10), silent.closed()).await;
    assert!(matches!(closed, Ok(ConnectionError::ApplicationClosed(_))), "{closed:?}");
    assert_eq!(served.close_reason(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn file_reader_reserves_only_data_in_flight() {
    let mut settings = shards_of(16 * 1024 * 1024);
    settings.server.body_memory = 32 * 1024 * 1024;
    settings.server.send_window = 1024 * 1024;
    settings.server.stall_timeout = Duration::from_secs(100);
    let origin = Node::start(Role::Origin, settings).await;
    let id = origin.publish_shard(&noise(16 * MIB, 52)).await;
    let mut reading = Vec::new();
    for host in 2..10 {
        let connection = raw_from_host(host, &origin).await;
        reading.push(get_blob(&connection, id, true, TIMEOUTS).await.unwrap());
    }
    for pending in reading {
        assert_eq!(pending.verified(TIMEOUTS.stall).await.unwrap().len(), 16 * MIB);
    }
}

/// Prefetches a blob of 8 MiB over a link that needs 4 s for it, and checks that a seek overtakes
/// it although the connection has already buffered part of the prefetch.
async fn check_seek_over_slow_link(node: &Node, id: BlobId, expected_source: ServedFrom) {
    let (delay, rate) = (Duration::from_millis(10), Some(2 * 1024 * 1024));
    let proxy = DelayProxy::start(
        node.addr,
        LinkProfile { rate, queue: 256 * 1024, ..LinkProfile::delay(delay) },
    )
    .unwrap();
    let endpoint = endpoint_at(1);
    let connection = raw_via(&endpoint, node, proxy.addr()).await.unwrap();
    let prefetch =
        send_request(&connection, &get_as(Priority::Prefetch, id, None), TIMEOUTS).await.unwrap();
    assert_eq!(prefetch.header().source, Some(expected_source));
    let (received, mut receiver) = watch::channel(0);
    let mut prefetching = tokio::spawn(prefetch.body(16 << 20, TIMEOUTS.stall, move |bytes| {
        received.send_modify(|received| *received += bytes.len());
    }));
    receiver.wait_for(|received| *received > MIB).await.unwrap();
    let before = *receiver.borrow();
    let seek = get_as(Priority::Seek, id, Some((5_000_000, 6_500_000)));
    tokio::select! {
        got = body(&connection, &seek) => assert_eq!(got, 1_500_000),
        _ = &mut prefetching => panic!("the prefetch was first"),
    }
    // Only what the connection had buffered arrives before the seek.
    let meanwhile = *receiver.borrow() - before;
    assert!(meanwhile < 1_250_000, "{meanwhile} bytes of the prefetch came before it");
    assert_eq!(prefetching.await.unwrap().unwrap().len(), 8 * MIB);
}

#[tokio::test(flavor = "multi_thread")]
async fn seek_overtakes_a_prefetch_over_a_slow_link() {
    let mut settings = shards_of(8 * 1024 * 1024);
    settings.server.send_window = 1024 * 1024;
    let origin = Node::start(Role::Origin, settings.clone()).await;
    let id = origin.publish_shard(&noise(8 * MIB, 43)).await;
    check_seek_over_slow_link(&origin, id, ServedFrom::Disk).await;
    // From memory the whole blob is written at once.
    settings.cache.memory = 64 * 1024 * 1024;
    settings.cache.memory_blob = 8 * 1024 * 1024;
    let relay = Node::relay_of([origin.source()], settings).await;
    for _ in 0..2 {
        relay.viewer().await.fetch(id).await.unwrap();
    }
    check_seek_over_slow_link(&relay, id, ServedFrom::Memory).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn viewers_share_the_rate_equally() {
    let mut settings = shards_of(1024 * 1024);
    settings.server.bytes_per_second = 3_000_000;
    let origin = Node::start(Role::Origin, settings).await;
    let id = origin.publish_shard(&noise(MIB, 42)).await;
    let (modest, greedy) = (raw(&origin).await, raw(&origin).await);
    // Four concurrent requests get one share too.
    let mut greedy_requests = JoinSet::new();
    for _ in 0..4 {
        let greedy = greedy.clone();
        greedy_requests
            .spawn(async move { body(&greedy, &get_as(Priority::Play, id, None)).await });
    }
    let request = get_as(Priority::Play, id, None);
    tokio::select! {
        got = body(&modest, &request) => assert_eq!(got, MIB),
        _ = greedy_requests.join_next() => panic!("the greedy one was first"),
    }
    assert_eq!(greedy_requests.join_all().await, vec![MIB; 4]);
}

#[tokio::test(flavor = "multi_thread")]
async fn top_score_doubles_the_bandwidth_share() {
    let mut settings = shards_of(1024 * 1024);
    settings.server.bytes_per_second = 3_000_000;
    let origin = Node::start(Role::Origin, settings).await;
    let id = origin.publish_shard(&noise(MIB, 46)).await;
    let identity = libp2p::identity::Keypair::generate_ed25519();
    origin.scores.set(identity.public().to_peer_id(), 1000);
    let endpoint = crate::transport::client_endpoint(4 << 20).unwrap();
    let known = raw_with_key(&identity, &endpoint, &origin, origin.addr).await.unwrap();
    let stranger = raw(&origin).await;
    // With equal shares, three requests would take longer than two.
    let all = |connection: Connection, count| async move {
        let mut all = JoinSet::new();
        for _ in 0..count {
            let connection = connection.clone();
            all.spawn(async move { body(&connection, &get_as(Priority::Play, id, None)).await });
        }
        all.join_all().await
    };
    let (three, mut two) = (all(known, 3), Box::pin(all(stranger, 2)));
    tokio::select! {
        got = three => assert_eq!(got, [MIB; 3]),
        _ = &mut two => panic!("the stranger was first"),
    }
    assert_eq!(two.await, [MIB; 2], "and is served");
}

#[tokio::test(flavor = "multi_thread")]
async fn rate_per_viewer_is_limited() {
    let mut settings = shards_of(1024 * 1024);
    settings.server.bytes_per_second_per_viewer = 2_000_000;
    settings.server.viewer_burst = Duration::ZERO;
    let origin = Node::start(Role::Origin, settings).await;
    let id = origin.publish_shard(&noise(MIB, 43)).await;
    let began = std::time::Instant::now();
    assert_eq!(body(&raw(&origin).await, &get_as(Priority::Play, id, None)).await, MIB);
    // All but the first pieces, 128 KiB, at 2 MB per second.
    assert!(began.elapsed() > Duration::from_millis(450), "{:?}", began.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn cost_is_reported_on_request_only() {
    let origin = Node::start(Role::Origin, config()).await;
    let id = origin.publish_shard(&noise(50_000, 44)).await;
    let connection = raw(&origin).await;
    let answer =
        send_request(&connection, &get_as(Priority::Play, id, None), TIMEOUTS).await.unwrap();
    assert_eq!(answer.header().source, Some(ServedFrom::Disk));
    let spent = answer.header().cost.spent().unwrap();
    assert!(spent.disk_us > 0 && spent.upstream_us == 0, "{spent:?}");
    let plain = get_raw(id, None);
    let answer = send_request(&connection, &plain, TIMEOUTS).await.unwrap();
    assert_eq!(answer.header().cost, Cost::UNKNOWN);
}

#[tokio::test(flavor = "multi_thread")]
async fn close_at_shutdown_names_other_relays() {
    let origin = Node::start(Role::Origin, config()).await;
    origin.relay.set_siblings(&relays());
    let id = origin.publish_shard(&noise(1000, 45)).await;
    let (used, unused) = (raw(&origin).await, raw(&origin).await);
    read_blob(&used, id).await.unwrap();
    origin.stop().await.unwrap();
    for connection in [used, unused] {
        let ConnectionError::ApplicationClosed(close) = connection.closed().await else { panic!() };
        assert_eq!(close.error_code, Code::ShuttingDown.into());
        assert_eq!(decode_close_reason(&close.reason), sibling_addrs());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn many_handshakes_require_address_validation() {
    let mut settings = config();
    settings.server.handshakes_unproven = 0;
    let node = Node::start(Role::Relay, settings).await;
    let connection = raw(&node).await;
    assert_eq!(node.metrics.address_checks_total.get(), 1);
    send_request(&connection, &Request::Status, TIMEOUTS).await.unwrap();
    let node = Node::start(Role::Relay, config()).await;
    raw(&node).await;
    assert_eq!(node.metrics.address_checks_total.get(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_per_connection_are_limited() {
    let mut settings = config();
    settings.server.max_streams = 3;
    settings.server.request_timeout = Duration::from_secs(1);
    let node = Node::start(Role::Relay, settings).await;
    let connection = raw(&node).await;
    let mut open = Vec::new();
    for _ in 0..3 {
        // The server sees a stream only once it carries data.
        let (mut send, receive) = connection.open_bi().await.unwrap();
        send.write_all(&[0]).await.unwrap();
        open.push((send, receive));
    }
    let mut fourth = Box::pin(connection.open_bi());
    assert!(futures::poll!(&mut fourth).is_pending());
    // The server aborts unused streams, but only the viewer's side can free their slots.
    until(|| node.refusals("slow_request") >= 3).await;
    assert!(futures::poll!(&mut fourth).is_pending());
    drop(open);
    fourth.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn seek_is_inferred_from_the_range() {
    let mut settings = shards_of(2 * 1024 * 1024);
    settings.server.bytes_per_second = 2_000_000;
    let origin = Node::start(Role::Origin, settings).await;
    let id = origin.publish_shard(&noise(2 * MIB, 46)).await;
    let connection = raw_from_host(1, &origin).await;
    let playing = send_request(&connection, &get_raw(id, None), TIMEOUTS).await.unwrap();
    let mut playing = tokio::spawn(playing.body(16 << 20, TIMEOUTS.stall, |_| {}));
    let request = get_raw(id, Some((1_500_000, 1_600_000)));
    tokio::select! {
        got = body(&connection, &request) => assert_eq!(got, 100_000),
        _ = &mut playing => panic!("what was played was first"),
    }
    assert_eq!(playing.await.unwrap().unwrap().len(), 2 * MIB);
}

/// A source that refuses, resets, or sends another blob of the same length.
fn source(code: Option<Code>) -> ScriptedServer {
    ScriptedServer::replying(move |get| match code {
        None => Reply::valid(&noise(100_000, 48), get),
        Some(Code::Internal) => {
            Reply::refusal(Code::Internal).after(Step::ResetAtOnce(Code::Internal))
        }
        Some(code) => Reply::refusal(code),
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn upstream_failures_have_their_own_codes() {
    let (id, _) = blob(100_000, 47);
    let cases = [
        (Some(Code::Busy), Code::Busy, "upstream_busy"),
        (Some(Code::Internal), Code::UpstreamFailed, "upstream_failed"),
        (None, Code::Corrupt, "upstream_corrupt"),
    ];
    for (refusal, expected, reason) in cases {
        let upstream = source(refusal);
        let relay = Node::relay_of([upstream.source.clone()], config()).await;
        let connection = raw(&relay).await;
        // A body is forwarded as it arrives, so the header may be sent before the error is
        // detected.
        let code = match read_blob(&connection, id).await.unwrap_err() {
            ExchangeError::Reset(code) | ExchangeError::Refused { code, .. } => code,
            error => panic!("{error}"),
        };
        assert_eq!((code, relay.refusals(reason)), (expected, 1), "{reason}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn viewer_that_reads_too_slowly_is_reset() {
    let mut settings = shards_of(16 * 1024 * 1024);
    settings.server.stall_timeout = Duration::from_millis(300);
    let origin = Node::start(Role::Origin, settings).await;
    let id = origin.publish_shard(&noise(16 * MIB, 50)).await;
    let connection = raw(&origin).await;
    let (mut send, mut receive) = connection.open_bi().await.unwrap();
    let request = get_raw(id, None);
    send.write_all(&encode_frame(&request).unwrap()).await.unwrap();
    // 100 KB per second, while 64 KiB in 0.3 s are required.
    let mut interval = tokio::time::interval(Duration::from_millis(10));
    let error = loop {
        interval.tick().await;
        match receive.read(&mut [0; 1024]).await {
            Ok(read) => assert!(read.is_some(), "a clean end"),
            Err(error) => break error,
        }
    };
    assert_eq!(error, quinn::ReadError::Reset(Code::Limited.into()));
    assert_eq!(origin.refusals("slow_reader"), 1);
    assert_eq!(origin.metrics.bytes_served_total.get(), 0);
}
