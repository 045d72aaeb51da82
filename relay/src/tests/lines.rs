//! What slow and failing lines cause: requests that wait, are repeated, or hold memory for long.

use super::{
    gateway::{ADDR, gateway, get, read},
    scripted::{Step, gated, serving, stepping},
    world::{
        Node, Role, ScriptedServer, TIMEOUTS, blob, config, endpoint_at, get_as, noise, raw_via,
        shards_of, until,
    },
};
use crate::{
    Refusal,
    delay_proxy::{DelayProxy, LinkProfile},
    gateway::Playback,
    wire::{Code, ExchangeTimeouts, GROUP_LEN, Priority, send_request},
};
use futures::future::join_all;
use std::time::{Duration, Instant};

const GROUP: u64 = GROUP_LEN as u64;
const MIB: usize = 1024 * 1024;

#[tokio::test(flavor = "multi_thread")]
async fn prefetches_wait_in_order_without_timing_out() {
    let stall = Duration::from_millis(1500);
    let mut settings = shards_of(512 * 1024);
    settings.server.stall_timeout = stall;
    let origin = Node::start(Role::Origin, settings).await;
    let film = origin.publish(&noise(2 * MIB, 1)).await;

    // A second for each shard.
    let link = LinkProfile {
        rate: Some(512 * 1024),
        queue: 64 * 1024,
        ..LinkProfile::delay(Duration::from_millis(15))
    };
    let line = DelayProxy::start(origin.addr, link).unwrap();
    let connection = &raw_via(&endpoint_at(1), &origin, line.addr()).await.unwrap();

    let priorities = [Priority::Prefetch, Priority::Prefetch, Priority::Prefetch, Priority::Play];
    let requests = film.shards().iter().zip(priorities).map(|(shard, priority)| async move {
        let request = get_as(priority, shard.id.into(), None);
        let answer =
            send_request(connection, &request, ExchangeTimeouts { header: stall, stall }).await;
        answer.unwrap().body(u64::MAX, stall, |_| ()).await.unwrap();
        Instant::now()
    });
    let mut ends = join_all(requests).await;

    ends.rotate_right(1);
    assert!(ends.is_sorted() && ends[3] - ends[0] > stall, "{ends:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn new_fill_keeps_groups_of_an_abandoned_one() {
    let (id, bytes) = blob(20 * GROUP_LEN as usize, 2);
    let source = ScriptedServer::of(&[(id, bytes.clone())], |get, reply| match get.nth {
        0 => reply.in_steps([Step::Groups(8), Step::Silence]),
        _ => reply,
    });
    let relay = Node::relay_of([source.source.clone()], config()).await;
    let client = gateway(&relay).connect(ADDR).unwrap();
    let fetched = relay.metrics.upstream.upstream_bytes_total.with_label_values(&["quic"]);

    let body = client.get(get(id, None)).await.unwrap();
    until(|| fetched.get() == 8 * GROUP).await;
    drop(body);
    until(|| relay.metrics.fills_abandoned_total.get() == 1).await;

    assert!(read(client.get(get(id, None)).await.unwrap()).await.unwrap() == bytes);
    assert_eq!(source.ranges().last(), Some(&Some((8 * GROUP, 20 * GROUP))));
    assert_eq!(fetched.get(), 20 * GROUP);
}

#[tokio::test(flavor = "multi_thread")]
async fn rest_of_a_served_blob_is_a_prefetch() {
    let (id, bytes) = blob(200_000, 3);
    let source = serving(&[(id, bytes)]);
    let relay = Node::relay_of([source.source.clone()], config()).await;
    let client = gateway(&relay).connect(ADDR).unwrap();

    read(client.get(get(id, Some((0, 2)))).await.unwrap()).await.unwrap();
    until(|| relay.status().cache.entries == 1).await;
    assert_eq!(source.priorities(), [(id, Priority::Play), (id, Priority::Prefetch)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn player_waits_for_a_free_fill() {
    let blobs = [blob(50_000, 4), blob(50_000, 5)];
    let (source, gate) = gated(&blobs);
    let mut settings = config();
    settings.fill.parallel = 1;
    let relay = Node::relay_of([source.source.clone()], settings).await;
    let client = gateway(&relay).connect(ADDR).unwrap();

    let playback = Playback::default();
    let playing = blobs.iter().map(async |(id, bytes)| {
        let body = client.get_part(get(*id, None), &playback).await.unwrap();
        assert!(read(body).await.unwrap() == *bytes);
    });
    let opening = async {
        until(|| playback.is_queued()).await;
        let other = client.get(get(blob(10, 6).0, None)).await;
        assert_eq!(other.err().unwrap().refusal, Refusal::Fills, "it can go to another relay");
        gate.add_permits(blobs.len());
    };
    tokio::join!(join_all(playing), opening);
    assert_eq!(relay.refusals("fills"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_readers_of_uncached_blobs_get_temporary_files() {
    let mut settings = shards_of(1024 * 1024);
    settings.server.body_memory = 16 * 1024 * 1024;
    let origin = Node::start(Role::Origin, settings.clone()).await;
    let bytes = noise(24 * MIB, 7);
    let film = origin.publish(&bytes).await;
    let relay = Node::relay_of([origin.source()], settings).await;
    let client = gateway(&relay).connect(ADDR).unwrap();

    let mut slow = Vec::new();
    for shard in film.shards() {
        let mut body = client.get(get(shard.id.into(), None)).await.unwrap();
        relay.wait_for_fills().await;
        relay.relay.purge(shard.id.into()).await.unwrap();
        body.leave_memory().await;
        slow.push(body);
    }
    for (body, expected) in slow.into_iter().zip(bytes.chunks(MIB)) {
        assert!(read(body).await.unwrap() == expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn broken_responses_are_reported() {
    let blobs = [8, 9, 10].map(|seed| blob(200_000, seed));
    let gate = std::sync::Arc::new(tokio::sync::Semaphore::new(0));
    let source =
        stepping(&blobs, &[Step::Groups(2), Step::Wait(gate.clone()), Step::Reset(Code::Internal)]);
    let relay = Node::relay_of([source.source.clone()], config()).await;
    let connection = raw_via(&endpoint_at(1), &relay, relay.addr).await.unwrap();

    for (id, _) in blobs {
        let answer =
            send_request(&connection, &get_as(Priority::Play, id, None), TIMEOUTS).await.unwrap();
        gate.add_permits(1);
        answer.body(u64::MAX, TIMEOUTS.stall, |_| ()).await.unwrap_err();
    }
    assert_eq!(relay.status().broken_responses, 3);
    assert_eq!(relay.status().sources[0].peer_id, source.source.peer.to_string());
    until(|| relay.problems.list().iter().any(|problem| problem.kind == "responses_broken")).await;
}
