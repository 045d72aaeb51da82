//! What present and new viewers get from a node that is busy or drains.

use crate::node::{Node, body, eventually, noise};
use bytes::Bytes;
use http::Request;
use http_body_util::Empty;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use nsn_relay::gateway::{BUSY_LOAD, FULL_LOAD};
use std::time::{Duration, Instant};
use tokio::net::TcpStream;

/// A node that sends 2 MB/s, and the path of a film.
async fn paced(len: usize) -> (Node, String) {
    let node = Node::with_server(|server| server.bytes_per_second = 2_000_000).await;
    let id = node.publish("film.mp4", &noise(len)).await;
    (node, format!("/v1/content/{id}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn load_counts_bandwidth() {
    let (node, film) = paced(60_000_000).await;
    let download = tokio::spawn(body(node.get(&film, &[]).await));
    let load = async || {
        let health = node.get("/health", &[]).await;
        health.headers()["nsn-load"].to_str().unwrap().parse::<u8>().unwrap()
    };

    assert!(eventually(25, async || (BUSY_LOAD..FULL_LOAD).contains(&load().await)).await);
    download.abort();
    assert!(eventually(25, async || load().await < BUSY_LOAD / 2).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn response_of_many_shards_outlasts_a_drain() {
    let node = Node::with_server(|server| server.bytes_per_second = 8_000_000).await;
    let film = format!("/v1/content/{}", node.publish("film.mp4", &noise(12_000_000)).await);
    let response = node.get(&film, &[]).await;

    node.relay.drain();
    assert!(body(response).await == noise(12_000_000));
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_drain_serves_only_present_viewers() {
    let (node, film) = paced(60_000_000).await;
    let _playing = node.get(&film, &[("x-forwarded-for", "11.0.0.1")]).await;
    let seek = async |viewer| {
        node.get(&film, &[("x-forwarded-for", viewer), ("range", "bytes=5-9")]).await.status()
    };
    let gateway = node.relay.gateway().borrow().clone().unwrap();

    gateway.drain_by(Instant::now() + Duration::from_secs(3600));
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(seek("11.0.0.1").await, 206);
    assert_eq!(seek("11.0.0.2").await, 503);
    assert_eq!(node.get("/health", &[]).await.status(), 503);

    gateway.drain_by(Instant::now());
    assert!(eventually(10, async || gateway.draining().is_cancelled()).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn shared_name_closes_the_port_when_drained() {
    let config = nsn_http::Config {
        https_listen_addr: Some(([127, 0, 0, 1], nsn_base::host::free_port()).into()),
        // The port opens without a usable certificate too.
        certificate: Some("missing.pem".into()),
        key: Some("missing.key".into()),
        shared_url: Some("https://localhost:1".to_owned().try_into().unwrap()),
        ..Default::default()
    };
    let node = Node::with(nsn_relay::Config::default(), config).await;
    let is_open = async || TcpStream::connect(node.status.https.unwrap()).await.is_ok();
    assert!(eventually(10, is_open).await);
    assert!(node.text("/feed.xml").await.contains("https://localhost:1/"));

    // It has no viewers to wait for.
    node.relay
        .gateway()
        .borrow()
        .as_ref()
        .unwrap()
        .drain_by(Instant::now() + Duration::from_secs(3600));
    assert!(eventually(10, async || !is_open().await).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn drained_node_sends_the_scripts_of_a_page_on_one_connection() {
    let (node, film) = paced(1_000).await;
    node.relay.drain();
    node.relay.phase().wait_for(|phase| *phase == nsn_relay::Phase::Drained).await.unwrap();
    let get = |path: &str| {
        Request::get(format!("http://localhost{path}")).body(Empty::<Bytes>::new()).unwrap()
    };
    assert_eq!(node.get(&film, &[]).await.status(), 503);

    let stream = TcpStream::connect(node.status.http.unwrap()).await.unwrap();
    let (mut page, connection) =
        http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    let connection = tokio::spawn(connection);

    for (path, status) in
        [("/web/page/dom.js", 200), (film.as_str(), 503), ("/web/page/relays.js", 200)]
    {
        assert_eq!(page.send_request(get(path)).await.unwrap().status(), status, "{path}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(eventually(15, async || connection.is_finished()).await);
}
