//! Shard services that reach each other over the overlay.

use super::{
    mesh::{End, Mesh, OverlayClient, OverlaySource},
    world::{Node, Role, blob, config, noise, until},
};
use crate::{
    Source,
    client::Viewer,
    sync::lock,
    wire::{
        Code, ExchangeError, ExchangeTimeouts, PathKind, Request, RequestTransport, Response,
        get_blob, get_groups, read_frame, send_request,
    },
};
use std::{
    net::UdpSocket,
    time::{Duration, Instant},
};

const TIMEOUTS: ExchangeTimeouts =
    ExchangeTimeouts { header: Duration::from_secs(10), stall: Duration::from_secs(10) };

/// An origin without an address for its shard service and a relay, both on `mesh`, and a viewer of
/// the relay.
async fn behind_a_nat(mesh: &Mesh) -> (Node, Node, Viewer) {
    let origin = Node::start_on(mesh, Role::Origin, config()).await;
    let relay = Node::start_on(mesh, Role::Relay, config()).await;
    relay.directory.add_everywhere(origin.source_without_address());
    let viewer = relay.viewer().await;
    (origin, relay, viewer)
}

fn by_path(counters: &prometheus_endpoint::CounterVec<prometheus_endpoint::U64>) -> [u64; 2] {
    ["quic", "overlay"].map(|path| counters.with_label_values(&[path]).get())
}

#[tokio::test(flavor = "multi_thread")]
async fn source_without_address_is_reached_over_the_overlay() {
    let mesh = Mesh::default();
    let (origin, relay, viewer) = behind_a_nat(&mesh).await;
    let bytes = noise(1_000_000, 1);
    let manifest = origin.publish(&bytes).await;
    let mut whole = Vec::new();
    for part in manifest.shards() {
        whole.extend_from_slice(&viewer.fetch(part.id.into()).await.unwrap().0);
    }
    assert!(whole == bytes);
    let shards = u64::try_from(manifest.shards().len()).unwrap();
    // The viewer receives the last bytes before the relay counts them.
    until(|| by_path(&relay.metrics.upstream.upstream_deliveries_total) == [0, shards]).await;
    assert_eq!(by_path(&relay.metrics.upstream.upstream_bytes_total), [0, 1_000_000]);
    until(|| origin.metrics.substreams.get() == 0).await;
    let [direct, served] = by_path(&origin.metrics.bytes_served_by_way_total);
    // Including the hashes between the groups.
    assert!(direct == 0 && served > 1_000_000, "{direct} {served}");
    assert_eq!(origin.metrics.bytes_served_total.get(), served);
    assert_eq!(by_path(&relay.metrics.bytes_served_by_way_total)[1], 0, "viewers come over QUIC");
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_over_the_overlay_behave_as_over_quic() {
    let mesh = Mesh::default();
    let origin = Node::start_on(&mesh, Role::Origin, config()).await;
    let bytes = noise(60_000, 2);
    let part = origin.publish(&bytes).await.shards()[0];
    let client = OverlayClient::of(&mesh, &origin);
    let raw = get_blob(&client, part.id.into(), false, TIMEOUTS).await.unwrap();
    assert!(raw.verified(TIMEOUTS.stall).await.unwrap() == bytes);
    let range = Some((20_000, 20_010));
    let groups = get_groups(&client, part.id.into(), range, false, TIMEOUTS).await;
    assert!(groups.unwrap().all().await.unwrap() == bytes[16_384..32_768]);
    send_request(&client, &Request::Status, TIMEOUTS).await.unwrap();
    let outside = Some((60_000, 60_001));
    let error = get_groups(&client, part.id.into(), outside, false, TIMEOUTS).await;
    let error = error.err().unwrap();
    assert!(matches!(error, ExchangeError::Refused { code: Code::Range, .. }), "{error}");
    let (absent, _) = blob(10, 9);
    let error = get_blob(&client, absent, false, TIMEOUTS).await.unwrap_err();
    assert!(matches!(error, ExchangeError::Refused { code: Code::NotFound, .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn unreachable_quic_path_costs_its_head_start_once() {
    let mesh = Mesh::default();
    let origin = Node::start_on(&mesh, Role::Origin, config()).await;
    let mut settings = config();
    let start = Duration::from_secs(2);
    settings.upstream.overlay.head_start = start;
    let relay = Node::start_on(&mesh, Role::Relay, settings).await;
    // Nothing reads from this socket.
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let source = Source { addrs: vec![socket.local_addr().unwrap()], ..origin.source() };
    relay.directory.add_everywhere(source);
    let manifest = origin.publish(&noise(190_000, 3)).await;
    let viewer = relay.viewer().await;
    let mut took = Vec::new();
    for part in manifest.shards() {
        let began = Instant::now();
        viewer.fetch(part.id.into()).await.unwrap();
        took.push(began.elapsed());
    }
    assert!(took[0] >= start && took[0] < start * 5, "{took:?}");
    // After that the overlay is tried first.
    assert!(took[1..].iter().all(|took| *took < start), "{took:?}");
    assert_eq!(by_path(&relay.metrics.upstream.upstream_bytes_total), [0, 190_000]);
    assert!(by_path(&relay.metrics.upstream.upstream_way_failures_total)[0] >= 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn reachable_address_is_preferred_and_explained() {
    let mesh = Mesh::default();
    let origin = Node::start_on(&mesh, Role::Origin, config()).await;
    let relay = Node::start_on(&mesh, Role::Relay, config()).await;
    relay.directory.add_everywhere(origin.source());
    let id = origin.publish_shard(&noise(50_000, 4)).await;
    relay.viewer().await.fetch(id).await.unwrap();
    assert_eq!(by_path(&relay.metrics.upstream.upstream_bytes_total), [50_000, 0]);
    assert_eq!(by_path(&origin.metrics.bytes_served_by_way_total)[1], 0);
    let sources = relay.relay.explain_sources(id).await;
    let paths: Vec<_> = sources[0].ways.iter().map(|path| path.way).collect();
    assert_eq!((sources.len(), paths), (1, PathKind::ALL.to_vec()));
    assert!(sources[0].ways[0].expected_ms.is_some() && sources[0].ways[1].expected_ms.is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn misbehaving_overlay_source_is_replaced() {
    let (id, bytes) = blob(300_000, 5);
    let truncate: fn(&mut Vec<u8>) = |body| body.truncate(100_000);
    for (reason, change, end) in [
        ("reset", truncate, End::With(Code::Internal)),
        ("connection", truncate, End::Lost),
        ("wrong_hash", |body| *body.last_mut().unwrap() ^= 1, End::With(Code::Ok)),
        ("too_little", truncate, End::With(Code::Ok)),
    ] {
        let mesh = Mesh::default();
        let relay = Node::start_on(&mesh, Role::Relay, config()).await;
        let bad = OverlaySource::start(&mesh, &bytes, change, end);
        let good = OverlaySource::start(&mesh, &bytes, |_| {}, End::With(Code::Ok));
        // The misbehaving source is asked first.
        let worse = Source { seeder_score: Some(0), ..good.source.clone() };
        relay.directory.add(id, bad.source.clone());
        relay.directory.add(id, worse);
        let (fetched, _) = relay.viewer().await.fetch(id).await.unwrap();
        assert!(fetched == bytes, "{reason}");
        assert_eq!(relay.upstream_failures(reason), 1, "{reason}");
        let failures = by_path(&relay.metrics.upstream.upstream_way_failures_total)[1];
        assert_eq!(failures, u64::from(reason != "wrong_hash"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_overlay_source_ends_in_code_7() {
    let mesh = Mesh::default();
    let mut settings = config();
    settings.upstream.stall_timeout = Duration::from_millis(300);
    let relay = Node::start_on(&mesh, Role::Relay, settings).await;
    let (id, bytes) = blob(200_000, 6);
    let silent = OverlaySource::start(&mesh, &bytes, |body| body.truncate(50_000), End::Silence);
    relay.directory.add(id, silent.source.clone());
    let viewer = relay.viewer().await;
    let error = viewer.fetch(id).await.unwrap_err();
    assert!(error.to_string().contains("code 7"), "{error}");
    assert_eq!(relay.upstream_failures("stalled"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn returning_overlay_source_is_asked_again() {
    let mesh = Mesh::default();
    let (origin, relay, viewer) = behind_a_nat(&mesh).await;
    let manifest = origin.publish(&noise(120_000, 7)).await;
    let listener = lock(&mesh.listeners).get(&origin.relay.peer_id()).cloned().unwrap();
    mesh.leave(origin.relay.peer_id());
    let id = manifest.shards()[0].id.into();
    viewer.fetch(id).await.unwrap_err();
    assert_eq!(relay.upstream_failures("dial"), 1);
    lock(&mesh.listeners).insert(origin.relay.peer_id(), listener);
    viewer.fetch(id).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn substream_limits_refuse_with_a_code() {
    let mesh = Mesh::default();
    let mut settings = config();
    settings.server.overlay.per_peer = 2;
    settings.server.overlay.max = 3;
    let origin = Node::start_on(&mesh, Role::Origin, settings).await;
    let [one, other] = std::array::from_fn(|_| OverlayClient::of(&mesh, &origin));
    // Streams without a request.
    let open_stream = |client: &OverlayClient| mesh.open(client.local_peer, client.node).unwrap();
    let mut streams = vec![open_stream(&one), open_stream(&one)];
    let refused =
        async |client: &OverlayClient| match send_request(client, &Request::Status, TIMEOUTS).await
        {
            Err(ExchangeError::Reset(code)) => code,
            answer => panic!("{answer:?}"),
        };
    assert_eq!(refused(&one).await, Code::Limited);
    streams.push(open_stream(&other));
    assert_eq!(refused(&other).await, Code::Busy);
    assert_eq!((origin.refusals("substreams_per_peer"), origin.refusals("substreams")), (1, 1));
    assert_eq!(origin.metrics.substreams.get(), 3);
    drop(streams);
    let answered = async {
        while send_request(&other, &Request::Status, TIMEOUTS).await.is_err() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(5), answered).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn garbage_and_unfinished_requests_are_refused() {
    let mesh = Mesh::default();
    let mut settings = config();
    settings.server.request_timeout = Duration::from_millis(100);
    let origin = Node::start_on(&mesh, Role::Origin, settings).await;
    let client = OverlayClient::of(&mesh, &origin);
    for (frame, reason) in [(&[0xff, 0xff][..], "bad_frame"), (&[], "slow_request")] {
        let mut reader = client.send(frame).await.unwrap();
        let response: Response = read_frame(&mut reader).await.unwrap();
        assert_eq!(response.code, Code::BadRequest);
        assert_eq!(origin.refusals(reason), 1, "{reason}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_data_through_circuits_is_paced() {
    for (mesh, paced) in [(Mesh::through_circuits(), true), (Mesh::default(), false)] {
        let mut settings = config();
        settings.server.overlay.circuit_bytes_per_second = 200_000;
        settings.server.viewer_burst = Duration::from_millis(1);
        settings.publish.shard_len = 1 << 20;
        let origin = Node::start_on(&mesh, Role::Origin, settings).await;
        let bytes = noise(400_000, 8);
        let part = origin.publish(&bytes).await.shards()[0];
        let client = OverlayClient::of(&mesh, &origin);
        let began = Instant::now();
        let raw = get_blob(&client, part.id.into(), false, TIMEOUTS).await.unwrap();
        assert!(raw.verified(TIMEOUTS.stall).await.unwrap() == bytes);
        let took = began.elapsed();
        assert_eq!(took > Duration::from_millis(800), paced, "{took:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_finishes_and_refuses_overlay_requests() {
    let mesh = Mesh::default();
    let origin = Node::start_on(&mesh, Role::Origin, config()).await;
    let bytes = noise(60_000, 9);
    let part = origin.publish(&bytes).await.shards()[0];
    let client = OverlayClient::of(&mesh, &origin);
    // The response is not read yet, so the request is still running.
    let raw = get_blob(&client, part.id.into(), false, TIMEOUTS).await.unwrap();
    origin.stop.cancel();
    let mut phase = origin.relay.phase();
    phase.wait_for(|phase| *phase == crate::Phase::Draining).await.unwrap();
    let refused = async {
        loop {
            match send_request(&client, &Request::Status, TIMEOUTS).await {
                Err(ExchangeError::Reset(code) | ExchangeError::Refused { code, .. }) => {
                    return code;
                }
                // Sent before the server began to drain, or at that moment.
                Ok(_) | Err(ExchangeError::Overlay(_)) => tokio::task::yield_now().await,
                Err(error) => panic!("{error}"),
            }
        }
    };
    assert_eq!(refused.await, Code::ShuttingDown);
    assert!(raw.verified(TIMEOUTS.stall).await.unwrap() == bytes);
    origin.stop().await.unwrap();
}
