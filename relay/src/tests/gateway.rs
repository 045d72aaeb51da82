//! Blobs for clients of another protocol, through the gateway.

use super::world::{Node, Role, blob, config, noise, shards_of, until};
use crate::{
    BlobId, Refusal,
    gateway::{BlobBody, Gateway, GatewayRequest, Playback, Refused},
    wire::{Encoding, Priority, ServedFrom},
};
use std::{net::IpAddr, time::Duration};

pub(super) const ADDR: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));

pub(super) fn get(id: BlobId, range: Option<(u64, u64)>) -> GatewayRequest {
    GatewayRequest { id, range, encoding: Encoding::Raw, priority: Priority::Play, fill: true }
}

pub(super) fn gateway(node: &Node) -> Gateway {
    node.relay.gateway().borrow().clone().unwrap()
}

pub(super) async fn read(mut body: BlobBody) -> Result<Vec<u8>, Refused> {
    let mut bytes = Vec::new();
    while let Some(chunks) = body.next().await? {
        bytes.extend(chunks.concat());
    }
    Ok(bytes)
}

#[tokio::test(flavor = "multi_thread")]
async fn body_is_served_and_counted() {
    let origin = Node::start(Role::Origin, shards_of(4 * 1024 * 1024)).await;
    let bytes = noise(3_000_000, 60);
    let id = origin.publish_shard(&bytes).await;
    let client = gateway(&origin).connect(ADDR).unwrap();
    assert_eq!(origin.metrics.viewer_connections.get(), 1);
    let body = client.get(get(id, None)).await.unwrap();
    assert_eq!((body.total(), body.length()), (3_000_000, 3_000_000));
    assert_eq!(body.source(), ServedFrom::Disk);
    assert!(read(body).await.unwrap() == bytes);
    let part = client.get(get(id, Some((1_000_000, 1_500_000)))).await.unwrap();
    assert_eq!((part.total(), part.length()), (3_000_000, 500_000));
    assert!(read(part).await.unwrap() == bytes[1_000_000..1_500_000]);
    // An incomplete response is not counted.
    client.get(get(id, None)).await.unwrap().next().await.unwrap();
    assert_eq!(origin.metrics.bytes_served_total.get(), 3_500_000);
    drop(client);
    assert_eq!(origin.metrics.viewer_connections.get(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn fast_client_gets_longer_pieces() {
    let origin = Node::start(Role::Origin, shards_of(1024 * 1024)).await;
    let bytes = noise(1_000_000, 59);
    let id = origin.publish_shard(&bytes).await;
    let client = gateway(&origin).connect(ADDR).unwrap();
    let mut playback = Playback::default();
    for (is_fast, piece_len) in [(false, 64 * 1024), (true, 128 * 1024)] {
        playback.is_fast = is_fast;
        let mut body = client.get_part(get(id, None), &playback).await.unwrap();
        let first = body.next().await.unwrap().unwrap().concat();
        assert_eq!(first.len(), piece_len);
        assert!([first, read(body).await.unwrap()].concat() == bytes);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_name_the_reason() {
    let mut settings = config();
    settings.server.connections_per_source = 1;
    settings.server.requests_per_source = 1;
    let origin = Node::start(Role::Origin, settings).await;
    let id = origin.publish_shard(&noise(50_000, 61)).await;
    let gateway = gateway(&origin);
    let client = gateway.connect(ADDR).unwrap();
    let refused = gateway.connect(ADDR).err().unwrap();
    assert_eq!(refused.refusal, Refusal::SourceConnections);
    assert_eq!(refused.retry_after, Some(Duration::from_secs(5)));
    assert!(gateway.holds(id) && !gateway.holds(blob(10, 62).0));
    for (request, expected) in [
        (get(blob(10, 62).0, None), Refusal::NotFound),
        (get(id, Some((0, 50_001))), Refusal::Range),
    ] {
        let refused = client.get(request).await.err().unwrap();
        assert_eq!((refused.refusal, refused.retry_after), (expected, None));
    }
    let _running = client.get(get(id, None)).await.unwrap();
    let refused = client.get(get(id, None)).await.err().unwrap();
    assert_eq!(refused.refusal, Refusal::SourceRequests);
    assert!(refused.retry_after.is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_behind_a_proxy_have_own_quotas() {
    let mut settings = config();
    settings.server.requests_per_source = 1;
    let origin = Node::start(Role::Origin, settings).await;
    let id = origin.publish_shard(&noise(50_000, 65)).await;
    let proxy = gateway(&origin).connect([127, 0, 0, 1].into()).unwrap();
    let clients = [ADDR, [192, 0, 2, 2].into()].map(|addr| proxy.forwarded(addr));
    drop(proxy);
    let _running = clients[0].get(get(id, None)).await.unwrap();
    let refused = clients[0].get(get(id, None)).await.err().unwrap();
    assert_eq!(refused.refusal, Refusal::SourceRequests);
    read(clients[1].get(get(id, None)).await.unwrap()).await.unwrap();
    assert_eq!(origin.metrics.viewer_connections.get(), 1, "the proxy's");
}

#[tokio::test(flavor = "multi_thread")]
async fn blobs_leave_memory_while_slow_clients_read_them() {
    let mut settings = shards_of(1024 * 1024);
    settings.cache.memory = 64 * 1024 * 1024;
    settings.server.body_memory = 16 * 1024 * 1024;
    let origin = Node::start(Role::Origin, settings.clone()).await;
    let bytes = noise(32 * 1024 * 1024, 66);
    let film = origin.publish(&bytes).await;
    let relay = Node::relay_of([origin.source()], settings).await;
    let gateway = gateway(&relay);
    let mut slow = Vec::new();
    for (host, shard) in (0..).zip(film.shards()) {
        let client = gateway.connect([192, 0, 2, host].into()).unwrap();
        let mut body = client.get(get(shard.id.into(), None)).await.unwrap();
        let first = body.next().await.unwrap().unwrap().concat();
        // Until the fill has been written to disk, the blob is in memory only.
        relay.wait_for_fills().await;
        body.leave_memory().await;
        slow.push((first, body));
    }
    for ((first, body), expected) in slow.into_iter().zip(bytes.chunks(1024 * 1024)) {
        assert!([first, read(body).await.unwrap()].concat() == expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn shared_blobs_keep_a_quarter_of_the_memory() {
    let mut settings = shards_of(1024 * 1024);
    settings.cache.memory = 64 * 1024 * 1024;
    settings.server.body_memory = 16 * 1024 * 1024;
    let origin = Node::start(Role::Origin, settings.clone()).await;
    let film = origin.publish(&noise(5 * 1024 * 1024, 67)).await;
    let relay = Node::relay_of([origin.source()], settings).await;
    let client = gateway(&relay).connect(ADDR).unwrap();

    let mut readers = Vec::new();
    let mut may_stay = Vec::new();
    for shard in film.shards() {
        let request = get(shard.id.into(), None);
        read(client.get(request).await.unwrap()).await.unwrap();
        relay.wait_for_fills().await;

        let first = client.get(request).await.unwrap();
        assert!(first.holds_memory(), "it is alone");
        let second = client.get(request).await.unwrap();
        may_stay.push(!second.holds_memory());
        readers.extend([first, second]);
    }
    assert_eq!(may_stay, [true, true, true, false, false]);
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_waits_for_the_body() {
    let origin = Node::start(Role::Origin, config()).await;
    let bytes = noise(50_000, 63);
    let id = origin.publish_shard(&bytes).await;
    let gateway = gateway(&origin);
    let client = gateway.connect(ADDR).unwrap();
    let body = client.get(get(id, None)).await.unwrap();
    let draining = gateway.draining();
    let stopped = tokio::spawn(origin.stop());
    draining.cancelled().await;
    assert_eq!(client.get(get(id, None)).await.err().unwrap().refusal, Refusal::ShuttingDown);
    assert!(!gateway.aborted().is_cancelled());
    assert!(read(body).await.unwrap() == bytes);
    stopped.await.unwrap().unwrap();
    assert!(gateway.aborted().is_cancelled());
}

#[tokio::test(flavor = "multi_thread")]
async fn new_rate_limit_applies_to_a_running_service() {
    let origin = Node::start(Role::Origin, config()).await;
    let id = origin.publish_shard(&noise(60_000, 64)).await;
    let gateway = gateway(&origin);
    let client = gateway.connect(ADDR).unwrap();
    gateway.set_rates(100_000, 0);
    let began = std::time::Instant::now();
    for _ in 0..3 {
        read(client.get(get(id, None)).await.unwrap()).await.unwrap();
    }
    // The burst covers the first response, and the second goes into debt.
    assert!(began.elapsed() > Duration::from_millis(400), "{:?}", began.elapsed());
    gateway.set_rates(0, 0);
    until(|| origin.metrics.turn_wait_seconds.get_sample_count() > 0).await;
}
