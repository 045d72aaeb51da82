//! Responses of a relay whose source is behind a line.

use crate::node::{Node, body, eventually, noise};
use nsn_relay::{
    Source,
    delay_proxy::{DelayProxy, LinkProfile},
};
use std::time::{Duration, Instant};

const MIB: usize = 1024 * 1024;

/// A relay that gives up a fetch within seconds, and its line of 1 MiB/s.
async fn relay_of(origin: &Node) -> (Node, DelayProxy) {
    let link = LinkProfile {
        rate: Some(MIB as u64),
        queue: 64 * 1024,
        ..LinkProfile::delay(Duration::from_millis(10))
    };
    let line = DelayProxy::start(origin.relay.local_addr().unwrap(), link).unwrap();
    let source = Source {
        peer: origin.relay.peer_id(),
        addrs: vec![line.addr()],
        seeder_score: None,
        load: None,
    };

    let mut shards = nsn_relay::Config::default();
    shards.upstream.deadline = Duration::from_secs(2);
    (Node::run(shards, nsn_http::Config::default(), Some(source)).await, line)
}

fn status(node: &Node) -> nsn_relay::RelayStatus {
    node.relay.status().relay.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn response_outlasts_its_fills() {
    let origin = Node::start().await;
    let film = noise(3 * MIB);
    let id = origin.publish("film.bin", &film).await;
    let (relay, line) = relay_of(&origin).await;

    let response = relay.get(&format!("/v1/content/{id}"), &[]).await;
    let outage = async {
        assert!(eventually(30, async || status(&relay).cache.entries >= 2).await);
        line.cut(true);
        tokio::time::sleep(Duration::from_secs(5)).await;
        line.cut(false);
    };
    let (received, ()) = tokio::join!(body(response), outage);

    assert!(received == film);
    assert!(status(&relay).upstream_fetches > 4, "a fill has failed");
    assert_eq!(status(&relay).broken_responses, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn status_waits_for_the_first_byte() {
    let origin = Node::start().await;
    let film = noise(8 * MIB);
    let path = format!("/v1/content/{}", origin.publish("film.bin", &film).await);
    let (relay, line) = relay_of(&origin).await;
    body(relay.get(&path, &[("range", "bytes=0-1")]).await).await;

    line.cut(true);
    let began = Instant::now();
    let refused = relay.get(&path, &[("range", "bytes=4194304-4194305")]).await;
    assert_eq!(refused.status(), 502);
    assert!((14..20).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());

    let outage = async {
        tokio::time::sleep(Duration::from_secs(3)).await;
        line.cut(false);
    };
    let (response, ()) =
        tokio::join!(relay.get(&path, &[("range", "bytes=6291456-6291457")]), outage);
    assert_eq!(response.status(), 206);
    assert_eq!(body(response).await, film[6 * MIB..][..2]);
    assert_eq!(status(&relay).broken_responses, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn probes_and_departed_viewers_get_no_prefetch() {
    let origin = Node::start().await;
    let id = origin.publish("film.bin", &noise(8 * MIB)).await;
    let path = format!("/v1/content/{id}");
    let (relay, _line) = relay_of(&origin).await;

    body(relay.get(&path, &[("range", "bytes=0-1")]).await).await;
    assert!(eventually(30, async || status(&relay).cache.entries == 2).await);
    assert_eq!(status(&relay).prefetch.ahead, 0);

    let response = relay.get(&path, &[("range", "bytes=4194304-")]).await;
    assert!(eventually(30, async || status(&relay).prefetch.ahead >= 2).await);
    drop(response);
    assert!(eventually(30, async || status(&relay).fills_in_flight == 0).await);
    assert!(status(&relay).cache.entries < 4, "of three shards, at most one was complete");
}
