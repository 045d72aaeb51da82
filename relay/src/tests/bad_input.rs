//! Invalid requests, misbehaving viewers, and damaged or failing disks.

use super::{
    scripted::gated,
    world::{
        Node, Role, TIMEOUTS, admitted, blob, config, endpoint_at, get_raw, memory_of, noise,
        origin_and_relay, other_relay, raw, raw_from, raw_from_host, raw_with_key,
        raw_with_windows, read_blob, shards_of, until,
    },
};
use crate::{
    BlobId,
    client::{self, Viewer},
    transport::Windows,
    wire::{
        Busy, Code, Encoding, ExchangeError, Request, Response, ServedFrom, encode_frame, get_blob,
        read_frame, send_request,
    },
};
use futures::{StreamExt, stream};
use libp2p::identity::Keypair;
use quinn::{Connection, ConnectionError, ReadError};
use std::{
    fs,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::watch;

/// Sends bytes as a request and returns the response code.
async fn send_raw(connection: &Connection, bytes: &[u8], finish: bool) -> Code {
    let (mut send, mut receive) = connection.open_bi().await.unwrap();
    send.write_all(bytes).await.unwrap();
    if finish {
        let _ = send.finish();
    }
    let response: Response = read_frame(&mut receive).await.unwrap();
    assert_eq!(response.length, 0);
    assert_eq!(receive.read(&mut [0; 1]).await.unwrap(), None);
    response.code
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_request_gets_code_2() {
    let mut settings = config();
    settings.server.request_timeout = Duration::from_millis(200);
    let node = Node::start(Role::Relay, settings).await;
    let connection = raw(&node).await;
    let id = BlobId([1; 32]);
    let request = Request::Get { id, range: None, encoding: Encoding::Raw, fill: false };
    let get = encode_frame(&request).unwrap();
    let mut unknown_encoding = get.clone();
    let at = unknown_encoding.len() - 2;
    unknown_encoding[at] = 2;
    let bad: [(&str, &[u8]); 8] = [
        ("nothing", &[]),
        ("half a length", &[0]),
        ("no length", &[0, 0]),
        ("a frame above 4 KiB", &[0x10, 0x01]),
        ("a huge frame", &[0xff, 0xff, 1, 2, 3]),
        ("an unknown request", &[0, 1, 9]),
        ("a truncated frame", &get[..get.len() - 1]),
        ("an unknown encoding", &unknown_encoding),
    ];
    for (what, bytes) in bad {
        assert_eq!(send_raw(&connection, bytes, true).await, Code::BadRequest, "{what}");
    }
    assert_eq!(node.refusals("bad_frame"), 8);
    // An unfinished request is refused after the timeout.
    assert_eq!(send_raw(&connection, &get[..5], false).await, Code::BadRequest);
    assert_eq!(node.refusals("slow_request"), 1);
    assert_eq!(send_raw(&connection, &get, true).await, Code::NotFound);
}

#[tokio::test(flavor = "multi_thread")]
async fn too_many_ids_get_code_3() {
    let node = Node::start(Role::Relay, config()).await;
    let connection = raw(&node).await;
    let has = |n| Request::Has { ids: vec![BlobId([1; 32]); n] };
    let error = send_request(&connection, &has(121), TIMEOUTS).await.unwrap_err();
    assert!(matches!(error, ExchangeError::Refused { code: Code::TooLarge, .. }), "{error}");
    assert_eq!(send_request(&connection, &has(120), TIMEOUTS).await.unwrap().header().length, 120);
    assert_eq!(node.refusals("too_many_ids"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_cache_file_is_quarantined_and_fetched_again() {
    let (origin, relay) = origin_and_relay(config()).await;
    let manifest = origin.publish(&noise(200_000, 20)).await;
    let viewer = relay.viewer().await;
    for (part, truncate) in manifest.shards().iter().zip([false, true]) {
        let id = BlobId::from(part.id);
        let bytes = viewer.fetch(id).await.unwrap().0;
        relay.wait_for_fills().await;
        let mut damaged = bytes.to_vec();
        damaged[100] ^= 1;
        if truncate {
            damaged.truncate(10);
        }
        fs::write(relay.file("relay", id), damaged).unwrap();
        assert_eq!(viewer.fetch(id).await.unwrap().0, bytes);
        assert!(relay.path().join("relay/quarantine").join(id.to_string()).exists());
    }
    assert_eq!(relay.metrics.store.corrupt_blobs_total.with_label_values(&["cache"]).get(), 2);
    assert_eq!(relay.fetches(), 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_origin_file_is_never_served() {
    let origin = Node::start(Role::Origin, config()).await;
    let id = origin.publish_shard(&noise(1000, 21)).await;
    fs::write(origin.file("shards", id), noise(1000, 22)).unwrap();
    let connection = raw(&origin).await;
    let error = get_blob(&connection, id, true, TIMEOUTS).await.unwrap_err();
    assert!(matches!(error, ExchangeError::Refused { code: Code::NotFound, .. }), "{error}");
    assert_eq!(origin.metrics.store.corrupt_blobs_total.with_label_values(&["origin"]).get(), 1);
    // The record is withdrawn, and publishing again repairs the file.
    origin.wait_for_record(id, false).await;
    origin.publish(&noise(1000, 21)).await;
    read_blob(&connection, id).await.unwrap();
}

/// Replaces a file by a link to itself, which cannot be opened, even by root. In one step, since the
/// origin may check its files at any time, and forgets one that is missing.
fn make_unreadable(file: &Path) {
    let link = file.with_extension("link");
    std::os::unix::fs::symlink(file, &link).unwrap();
    fs::rename(&link, file).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn unreadable_origin_file_gets_code_10() {
    let origin = Node::start(Role::Origin, config()).await;
    let id = origin.publish_shard(&noise(1000, 27)).await;
    let file = origin.file("shards", id);
    make_unreadable(&file);
    let connection = raw(&origin).await;
    let error = get_blob(&connection, id, true, TIMEOUTS).await.unwrap_err();
    assert!(matches!(error, ExchangeError::Refused { code: Code::Internal, .. }), "{error}");
    assert_eq!(origin.refusals("internal"), 1);
    // The repair may have tried to read the file too.
    let failures = &origin.metrics.store.disk_read_failures_total;
    assert!(failures.with_label_values(&["origin"]).get() >= 1);
    // Once the disk works again, the blob is served again.
    let restored = file.with_extension("restored");
    fs::write(&restored, noise(1000, 27)).unwrap();
    fs::rename(&restored, &file).unwrap();
    assert_eq!(read_blob(&connection, id).await.unwrap(), noise(1000, 27));
}

#[tokio::test(flavor = "multi_thread")]
async fn unreadable_origin_file_is_fetched_from_upstream() {
    let other = Node::start(Role::Origin, config()).await;
    let both = Node::start(Role::Both, config()).await;
    both.directory.add_everywhere(other.source());
    let id = other.publish_shard(&noise(1000, 27)).await;
    both.publish(&noise(1000, 27)).await;
    let file = both.file("shards", id);
    make_unreadable(&file);
    let (bytes, source) = both.viewer().await.fetch(id).await.unwrap();
    assert_eq!((&bytes[..], source), (&noise(1000, 27)[..], Some(ServedFrom::Upstream)));
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_or_missing_cache_file_is_withdrawn() {
    let (origin, relay) = origin_and_relay(config()).await;
    let manifest = origin.publish(&noise(100_000, 28)).await;
    let connection = raw(&relay).await;
    let [damaged, gone] = manifest.shards() else { panic!() };
    for part in [damaged, gone] {
        read_blob(&connection, part.id.into()).await.unwrap();
        relay.wait_for_record(part.id.into(), true).await;
    }
    fs::write(relay.file("relay", damaged.id.into()), b"x").unwrap();
    fs::remove_file(relay.file("relay", gone.id.into())).unwrap();
    for part in [damaged, gone] {
        // A fill would announce it again.
        let error = get_blob(&connection, part.id.into(), false, TIMEOUTS).await.unwrap_err();
        assert!(matches!(error, ExchangeError::Refused { code: Code::NotFound, .. }), "{error}");
    }
    relay.directory.provided().wait_for(|provided| provided.is_empty()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn exhausted_memory_preempts_the_largest_holder() {
    const MIB: usize = 1024 * 1024;
    let mut settings = shards_of(1 << 20);
    settings.server.stall_timeout = Duration::from_secs(100);
    settings.server.body_memory = 16 << 20;
    let origin = Node::start(Role::Origin, settings).await;
    let manifest = origin.publish(&noise(15 * MIB + 1, 27)).await;
    let Some((small, shards)) = manifest.shards().split_last() else { panic!() };
    // The second address holds nine of the fifteen shards, each other address one.
    let mut responses = Vec::new();
    for (n, shard) in (0u8..).zip(shards) {
        let host = [10 + n, 2][usize::from(n < 9)];
        let endpoint = endpoint_at(host);
        let windows = Windows { stream: 64 * 1024, connection: 64 * 1024 };
        let slow = Keypair::generate_ed25519();
        let slow = raw_with_windows(windows, &slow, &endpoint, &origin, origin.addr).await.unwrap();
        responses.push(get_blob(&slow, shard.id.into(), true, TIMEOUTS).await.unwrap());
    }
    // A new viewer is refused first and has to retry.
    let newcomer = raw_from_host(3, &origin).await;
    let pending = loop {
        match get_blob(&newcomer, small.id.into(), true, TIMEOUTS).await {
            Ok(pending) => break pending,
            Err(ExchangeError::Refused { code: Code::Busy, .. }) => {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            Err(error) => panic!("{error}"),
        }
    };
    pending.verified(TIMEOUTS.stall).await.unwrap();
    let mut responses = responses.into_iter();
    let error = responses.next().unwrap().verified(TIMEOUTS.stall).await.unwrap_err();
    assert!(matches!(error, ExchangeError::Reset(Code::Busy)), "{error}");
    for response in responses {
        response.verified(TIMEOUTS.stall).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_beyond_memory_or_limit_are_busy() {
    let mut settings = memory_of(16);
    settings.server.memory_wait = Duration::from_millis(50);
    settings.server.max_requests = 2;
    settings.server.shed_viewers_above = 0;
    let origin = Node::start(Role::Origin, settings).await;
    let manifest = origin.publish(&noise(17 * 1024 * 1024, 24)).await;
    let [large, small] = manifest.shards() else { panic!() };
    let (connection, other) = (raw_from_host(1, &origin).await, raw_from_host(2, &origin).await);
    // Holds all the memory until it is read.
    let held = get_blob(&other, large.id.into(), true, TIMEOUTS).await.unwrap();
    let error = get_blob(&connection, small.id.into(), true, TIMEOUTS).await.unwrap_err();
    let ExchangeError::Refused { code: Code::Busy, busy: Some(_) } = error else { panic!() };
    assert_eq!(origin.refusals("memory"), 1);
    // Takes the second of the two request permits.
    let (mut send, _receive) = connection.open_bi().await.unwrap();
    send.write_all(&[0]).await.unwrap();
    while origin.refusals("requests") == 0 {
        match send_request(&connection, &Request::Status, TIMEOUTS).await {
            Ok(_) => {}
            Err(error) => {
                assert!(matches!(error, ExchangeError::Reset(Code::Busy)), "{error}");
            }
        }
    }
    held.verified(TIMEOUTS.stall).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_address_leaves_memory_to_others() {
    let origin = Node::start(Role::Origin, memory_of(40)).await;
    let manifest = origin.publish(&noise(33 * 1024 * 1024, 30)).await;
    let [one, two, small] = manifest.shards() else { panic!() };
    // Over two connections, without reading.
    let slow = [raw_from_host(2, &origin).await, raw_from_host(2, &origin).await];
    let responses = [
        get_blob(&slow[0], one.id.into(), true, TIMEOUTS).await.unwrap(),
        get_blob(&slow[1], two.id.into(), true, TIMEOUTS).await.unwrap(),
    ];
    let error = get_blob(&slow[1], small.id.into(), true, TIMEOUTS).await.unwrap_err();
    let ExchangeError::Refused { code: Code::Busy, busy: Some(_) } = error else { panic!() };
    assert_eq!(origin.refusals("memory_per_source"), 1);
    let other = raw_from_host(3, &origin).await;
    read_blob(&other, small.id.into()).await.unwrap();
    drop(responses);
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_connection_says_when_and_where_to_retry() {
    let mut settings = config();
    settings.server.max_connections = 2;
    settings.server.shed_retry_after = Duration::from_secs(7);
    // No timer is this precise, so the service counts as overloaded and explains fewer refusals.
    settings.server.late_at_most = Duration::from_nanos(1);
    let node = Node::start(Role::Relay, settings).await;
    until(|| node.metrics.lateness_seconds.get() > 0.0).await;
    let other = other_relay("/ip4/192.0.2.1/udp/9003/quic-v1");
    node.relay.set_siblings(std::slice::from_ref(&other));
    let _open = [raw(&node).await, raw(&node).await];
    let refused = raw(&node).await;
    let error = send_request(&refused, &Request::Status, TIMEOUTS).await.unwrap_err();
    let ExchangeError::Refused { code: Code::Busy, busy } = error else { panic!("{error}") };
    let expected = Busy { retry_after_ms: 7000, others: vec![other.addr.to_vec()] };
    assert_eq!((busy, node.refusals("connections")), (Some(expected), 1));
    // After the budget of 25 a second, clients at this address learn only that they are refused.
    let endpoint = endpoint_at(1);
    let refusals = stream::iter(0..500).map(|_| raw_from(&endpoint, &node)).buffer_unordered(100);
    let plain = refusals.any(async |result| {
        matches!(result, Err(ConnectionError::ConnectionClosed(close)) if
            close.error_code == quinn::TransportErrorCode::CONNECTION_REFUSED)
    });
    assert!(plain.await);
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_viewer_uses_another_known_relay() {
    let mut settings = config();
    settings.server.max_connections = 1;
    let (full, other) =
        (Node::start(Role::Relay, settings).await, Node::start(Role::Origin, config()).await);
    let id = other.publish_shard(&noise(1000, 31)).await;
    let _open = raw(&full).await;
    let viewer = Viewer::connect(full.address(), None, client::Config::default()).await.unwrap();
    viewer.set_alternatives(vec![other.address()]);
    viewer.fetch(id).await.unwrap();
    assert!(full.refusals("connections") > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn banned_peer_is_disconnected() {
    let node = Node::start(Role::Relay, config()).await;
    let banned = Keypair::generate_ed25519();
    node.scores.ban(banned.public().to_peer_id());
    let endpoint = endpoint_at(1);
    let connection = raw_with_key(&banned, &endpoint, &node, node.addr).await.unwrap();
    let ConnectionError::ApplicationClosed(close) = connection.closed().await else { panic!() };
    assert_eq!((close.error_code, &*close.reason), (Code::Limited.into(), &b"banned"[..]));
    until(|| node.refusals("banned") == 1).await;
    assert!(admitted(&endpoint, &node).await.is_some(), "other peers at this address are served");
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_rate_holds_for_many_addresses() {
    let mut settings = config();
    settings.server.connections_per_second = 3;
    let node = Node::start(Role::Relay, settings).await;
    let (began, mut accepted) = (Instant::now(), 0);
    for host in 2..50 {
        let endpoint = endpoint_at(host);
        accepted += u32::from(admitted(&endpoint, &node).await.is_some());
    }
    // A burst of three, and three more per second.
    let max = 3 + u32::try_from(began.elapsed().as_secs()).unwrap() * 3 + 3;
    assert!((3..=max).contains(&accepted) && accepted < 48, "{accepted}, and {max} at most");
    assert_eq!(node.refusals("connection_rate"), u64::from(48 - accepted));
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_per_address_are_limited() {
    let mut settings = config();
    settings.server.connections_per_source = 2;
    let node = Node::start(Role::Relay, settings).await;
    // Another port does not make another address.
    let (one, same, other) = (endpoint_at(1), endpoint_at(1), endpoint_at(2));
    let first = admitted(&one, &node).await.unwrap();
    let _second = admitted(&same, &node).await.unwrap();
    assert!(admitted(&same, &node).await.is_none());
    assert_eq!((node.refusals("connections_per_source"), node.refusals("connections")), (1, 0));
    let _other = admitted(&other, &node).await.unwrap();
    // A closed connection makes room for a new one.
    first.close(Code::Ok.into(), b"");
    while admitted(&one, &node).await.is_none() {
        tokio::task::yield_now().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_per_address_are_limited() {
    let mut settings = config();
    settings.server.requests_per_source = 2;
    let node = Node::start(Role::Relay, settings).await;
    let loud = endpoint_at(1);
    // Unfinished requests over two connections.
    let mut begun = Vec::new();
    for _ in 0..2 {
        let connection = raw_from(&loud, &node).await.unwrap();
        let (mut send, receive) = connection.open_bi().await.unwrap();
        send.write_all(&[0]).await.unwrap();
        begun.push((send, receive, connection));
    }
    let third = raw_from(&loud, &node).await.unwrap();
    while node.refusals("requests_per_source") == 0 {
        match send_request(&third, &Request::Status, TIMEOUTS).await {
            Ok(_) => {}
            Err(error) => assert!(matches!(error, ExchangeError::Reset(Code::Busy)), "{error}"),
        }
    }
    send_request(&raw_from_host(2, &node).await, &Request::Status, TIMEOUTS).await.unwrap();
    begun.clear();
    while send_request(&third, &Request::Status, TIMEOUTS).await.is_err() {
        tokio::task::yield_now().await;
    }
}

/// Some addresses request missing blobs as fast as they are refused, while another address must get
/// each of its cold blobs. Returns the relay.
async fn fetch_despite_missing_blobs(addresses: u8) -> Node {
    const BLOBS: usize = 50;
    const REQUESTS_PER_FETCH: usize = 1000;
    let origin = Node::start(Role::Origin, config()).await;
    let manifest = origin.publish(&noise(BLOBS * 64 * 1024, 29)).await;
    let mut settings = config();
    settings.fill.parallel = 8;
    settings.fill.searches_per_source = 2;
    settings.upstream.directory_timeout = Duration::from_secs(1);
    let relay = Node::start(Role::Relay, settings).await;
    relay.directory.hang_empty_lookups();
    for part in manifest.shards() {
        relay.directory.add(part.id.into(), origin.source());
    }
    let quiet = raw_from_host(1, &relay).await;
    let mut loud = Vec::new();
    for n in 0..addresses {
        loud.push(raw_from_host(2 + n, &relay).await);
    }

    let requests = watch::Sender::new(0);
    let requesting = stream::iter(0..BLOBS * REQUESTS_PER_FETCH).for_each_concurrent(150, |n| {
        let (loud, requests) = (&loud[n % loud.len()], &requests);
        async move {
            let id = BlobId::of(&n.to_le_bytes());
            let answer = get_blob(loud, id, true, TIMEOUTS).await;
            assert!(matches!(answer, Err(ExchangeError::Refused { .. })));
            requests.send_modify(|requests| *requests += 1);
        }
    });
    let reading = async {
        let mut seen = requests.subscribe();
        for (n, part) in manifest.shards().iter().enumerate() {
            // Spread over the whole run.
            seen.wait_for(|requests| *requests >= n * REQUESTS_PER_FETCH).await.unwrap();
            read_blob(&quiet, part.id.into()).await.unwrap();
        }
    };
    futures::join!(requesting, reading);
    relay
}

#[tokio::test(flavor = "multi_thread")]
async fn fills_of_missing_blobs_are_displaced() {
    // With two stalled fills per address they use all eight.
    let relay = fetch_despite_missing_blobs(4).await;
    assert!(relay.metrics.fills_displaced_total.get() > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_for_missing_blobs_do_not_block_fills() {
    let relay = fetch_despite_missing_blobs(1).await;
    assert_eq!(relay.refusals("fills"), 0);
    let refused = relay.refusals("searches_per_source");
    assert!(refused > 0 && relay.refusals("upstream_failed") > 0, "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn client_with_another_alpn_is_refused() {
    let node = Node::start(Role::Relay, config()).await;
    let identity = Keypair::generate_ed25519();
    let mut tls = libp2p_tls::make_client_config(&identity, Some(node.relay.peer_id())).unwrap();
    tls.alpn_protocols = vec![b"h3".to_vec()];
    let crypto = quinn::crypto::rustls::QuicClientConfig::try_from(tls).unwrap();
    let endpoint = crate::transport::client_endpoint(65536).unwrap();
    let config = quinn::ClientConfig::new(Arc::new(crypto));
    let connecting = endpoint.connect_with(config, node.addr, "x").unwrap();
    assert!(matches!(connecting.await, Err(ConnectionError::ConnectionClosed(_))));
    until(|| node.refusals("handshake") > 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_server_leaves_no_clean_end() {
    let origin = Node::start(Role::Origin, shards_of(16 * 1024 * 1024)).await;
    let id = origin.publish_shard(&noise(16 * 1024 * 1024, 25)).await;
    let connection = raw(&origin).await;
    let pending = get_blob(&connection, id, true, TIMEOUTS).await.unwrap();
    origin.kill().await;
    // A reset, a close, or silence if that packet is lost; never a clean end.
    let result = pending.verified(Duration::from_secs(1)).await;
    assert!(result.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelled_request_ends_before_its_fill() {
    let (id, bytes) = blob(1000, 26);
    let (upstream, _gate) = gated(&[(id, bytes)]);
    let relay = Node::relay_of([upstream.source.clone()], config()).await;
    let connection = raw(&relay).await;
    let request = encode_frame(&get_raw(id, None));
    let (mut send, mut receive) = connection.open_bi().await.unwrap();
    send.write_all(&request.unwrap()).await.unwrap();
    until(|| upstream.requests() > 0).await;
    receive.stop(Code::Ok.into()).unwrap();
    // The server's side of the stream ends too, long before the fill.
    assert!(send.stopped().await.is_ok());
    let result = receive.read(&mut [0; 1]).await;
    assert!(matches!(result, Err(ReadError::ClosedStream) | Ok(None)), "{result:?}");
}
