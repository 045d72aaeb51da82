//! Clients that break rules or waste the server's time.

use crate::{
    node::{Node, body, eventually, noise},
    tls,
};
use bytes::Bytes;
use futures::{StreamExt, future, stream};
use http::{Request, StatusCode};
use http_body_util::Empty;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustix::process::{Resource, getrlimit, setrlimit};
use std::time::Duration;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{sleep, timeout},
};

const REFUSED: &str = "connections_refused_total";

async fn connect(node: &Node) -> TcpStream {
    TcpStream::connect(node.status.http.unwrap()).await.unwrap()
}

/// An HTTP/2 connection without TLS.
async fn connect_http2(node: &Node) -> SendRequest<Empty<Bytes>> {
    let stream = TokioIo::new(connect(node).await);
    let (requests, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    requests
}

/// A request for the page of this node, with a header.
fn request(name: &str, value: &str) -> Request<Empty<Bytes>> {
    Request::get("http://localhost/").header(name, value).body(Empty::new()).unwrap()
}

/// Sends bytes, and returns what the server answers until it closes the connection.
async fn answer(node: &Node, sent: impl Into<Vec<u8>>) -> Vec<u8> {
    let (mut reader, mut writer) = connect(node).await.into_split();
    let sent = sent.into();
    // The server may answer before it has read everything, and then resets the connection.
    let sending = tokio::spawn(async move {
        let _ = writer.write_all(&sent).await;
        writer
    });
    let mut answer = Vec::new();
    let _ = reader.read_to_end(&mut answer).await;
    drop(sending.await.unwrap());
    answer
}

#[tokio::test]
async fn absurd_headers_get_the_right_status() {
    let node = Node::start().await;
    let id = node.publish("film.mp4", &noise(1000)).await;
    let ranges = |count| vec!["0-0"; count].join(",");
    let get = |path: &str, headers: &str| {
        format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n{headers}\r\n\r\n")
    };
    let film = format!("/v1/content/{id}");
    for (sent, status) in [
        (get(&film, &format!("range: bytes={}", ranges(1_000_000))), 431),
        (get(&film, &format!("range: bytes={}", ranges(10_000))), 416),
        (get(&film, &format!("range: bytes={}-", "9".repeat(1000))), 416),
        (get(&film, &"a: b\r\n".repeat(10_000)), 431),
        (get(&format!("/{}", "a".repeat(1_000_000)), ""), 431),
        (get(&film, "a\0b: c"), 400),
        ("\u{1}\u{2}\u{3}\r\n\r\n".into(), 400),
    ] {
        let answer = answer(&node, sent.as_str()).await;
        let answer = String::from_utf8_lossy(&answer);
        let start = sent.get(..100).unwrap_or(&sent);
        assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{start:?}: {answer:?}");
    }
    node.counted(REFUSED, "headers_too_large", 3).await;
    node.counted(REFUSED, "malformed", 2).await;
    let mut requests = connect_http2(&node).await;
    let response = requests.send_request(request("a", &"b".repeat(20_000))).await.unwrap();
    assert_eq!(response.status(), StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE);
    // The connection stays usable.
    let response = requests.send_request(request("a", &"b".repeat(15_000))).await.unwrap();
    assert_eq!(response.status(), StatusCode::OK);
}

#[tokio::test]
async fn many_ranges_of_one_byte_are_answered() {
    let node = Node::start().await;
    let film = noise(3000);
    let id = node.publish("film.mp4", &film).await;
    let requests = connect_http2(&node).await;
    let read = |at: usize| {
        let mut requests = requests.clone();
        let request = Request::get(format!("http://localhost/v1/content/{id}"))
            .header("range", format!("bytes={at}-{at}"));
        async move {
            requests.ready().await.unwrap();
            let response =
                requests.send_request(request.body(Empty::new()).unwrap()).await.unwrap();
            assert_eq!(response.status(), StatusCode::PARTIAL_CONTENT);
            body(response).await
        }
    };
    let received: Vec<Bytes> = stream::iter(0..film.len()).map(read).buffered(500).collect().await;
    assert!(received.concat() == film);
}

#[tokio::test]
async fn slow_reader_is_cut_off() {
    let node = Node::with_server(|server| server.stall_timeout = Duration::from_millis(50)).await;
    // More than the buffers of both sockets hold.
    let id = node.publish("film.mp4", &noise(24 * 1024 * 1024)).await;
    let mut stream = connect(&node).await;
    let request = format!("GET /v1/content/{id} HTTP/1.1\r\nhost: localhost\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    node.counted("responses_aborted_total", "stalled", 1).await;
    assert_eq!(node.get("/health", &[]).await.status(), StatusCode::OK);
}

/// An HTTP/2 frame.
fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let len = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&len[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

#[tokio::test]
async fn flood_of_resets_ends_the_connection() {
    const ENHANCE_YOUR_CALM: [u8; 4] = [0, 0, 0, 11];
    let node = Node::start().await;
    // GET http://a/ with indexed fields (RFC 7541, appendix A).
    let fields = [0x82, 0x86, 0x84, 0x41, 1, b'a'];
    let resets = (0..2000).flat_map(|n| {
        let stream = 2 * n + 1;
        [frame(1, 5, stream, &fields), frame(3, 0, stream, &[0, 0, 0, 8])].concat()
    });
    let start = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), frame(4, 0, 0, &[])].concat();
    let answer = answer(&node, start.into_iter().chain(resets).collect::<Vec<_>>()).await;
    let mut rest = answer.as_slice();
    let mut goodbye = None;
    while let [a, b, c, kind, _, _, _, _, _, payload @ ..] = rest {
        let len = usize::try_from(u32::from_be_bytes([0, *a, *b, *c])).unwrap();
        let (payload, after) = payload.split_at(len.min(payload.len()));
        // GOAWAY has the last stream and the reason.
        if *kind == 7 {
            goodbye = payload.get(4..8);
        }
        rest = after;
    }
    assert_eq!(goodbye, Some(&ENHANCE_YOUR_CALM[..]), "{answer:?}");
    node.counted(REFUSED, "http2", 1).await;
}

/// Takes three seconds, in which the server would notice a client that has stalled.
#[tokio::test]
async fn reader_that_pauses_after_a_burst_gets_everything() {
    let mut shards = nsn_relay::Config::default();
    shards.server.stall_timeout = Duration::from_secs(1);
    // With a limit, bodies are sent in pieces of 64 KiB.
    shards.server.bytes_per_second = 1 << 30;
    let node = Node::with(shards, nsn_http::Config::default()).await;
    // More than the burst and the buffers of both sockets.
    let film = noise(24 * 1024 * 1024);
    let id = node.publish("film.mp4", &film).await;
    let mut stream = connect(&node).await;
    let headers = "host: localhost\r\nconnection: close\r\n\r\n";
    let request = format!("GET /v1/content/{id} HTTP/1.1\r\n{headers}");
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.read_exact(&mut vec![0; 4 * 1024 * 1024]).await.unwrap();
    sleep(Duration::from_secs(3)).await;
    let mut rest = Vec::new();
    stream.read_to_end(&mut rest).await.unwrap();
    assert!(film.ends_with(&rest), "cut off after {} bytes", rest.len());
}

/// Takes five seconds, the time that the server gives them.
#[tokio::test]
async fn connections_without_a_request_are_closed() {
    let dir = tempfile::tempdir().unwrap();
    let (mut http, _) = tls::settings(dir.path());
    http.idle_timeout = Duration::from_secs(1);
    let node = Node::with(nsn_relay::Config::default(), http).await;
    let wait = async |addr, start: &[u8]| {
        let mut stream = TcpStream::connect(addr).await.unwrap();
        stream.write_all(start).await.unwrap();
        let mut answer = Vec::new();
        let _ = stream.read_to_end(&mut answer).await;
    };
    // The first bytes of a TLS handshake and of a request.
    let handshake = wait(node.status.https.unwrap(), &[22, 3, 1, 2, 0, 1]);
    let headers = wait(node.status.http.unwrap(), b"GET / HTTP/1.1\r\nhost: ");
    // A client that answers pings, but requests nothing more.
    let idle = async {
        let mut requests = connect_http2(&node).await;
        body(requests.send_request(request("a", "b")).await.unwrap()).await;
        assert!(eventually(15, async || requests.is_closed()).await);
    };
    let all = async { tokio::join!(handshake, headers, idle) };
    timeout(Duration::from_secs(15), all).await.expect("a connection stays open");
    node.counted(REFUSED, "handshake_timeout", 1).await;
}

#[tokio::test]
async fn short_requests_postpone_the_idle_timeout() {
    let dir = tempfile::tempdir().unwrap();
    let (mut http, _) = tls::settings(dir.path());
    http.idle_timeout = Duration::from_secs(3);
    let node = Node::with(nsn_relay::Config::default(), http).await;

    let mut requests = connect_http2(&node).await;
    for _ in 0..3 {
        sleep(Duration::from_millis(1300)).await;
        body(requests.send_request(request("a", "b")).await.unwrap()).await;
    }
    assert!(eventually(15, async || requests.is_closed()).await);
}

#[tokio::test]
async fn handshake_beyond_the_limit_preempts_another() {
    // Each connection has two descriptors here.
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let (http, _) = tls::settings(dir.path());
    let node = Node::with(nsn_relay::Config::default(), http).await;
    let connect = || TcpStream::connect(node.status.https.unwrap());
    let silent = future::join_all((0..1025).map(|_| connect())).await;
    node.counted(REFUSED, "handshakes", 1).await;
    assert!(silent.iter().all(Result::is_ok));
    assert_eq!(node.get("/health", &[]).await.status(), StatusCode::OK);
}

#[tokio::test]
async fn connection_beyond_the_limit_gets_an_answer() {
    let node = Node::with_server(|server| server.max_connections = 1).await;
    let first = connect(&node).await;
    node.has_metric("connections", 1).await;
    let refused = node.get("/health", &[]).await;
    assert_eq!(refused.status(), StatusCode::SERVICE_UNAVAILABLE);
    assert!(refused.headers().contains_key("retry-after"));
    assert_eq!(body(refused).await, "this node is full; try again soon\n");
    drop(first);
    node.has_metric("connections", 0).await;
    assert_eq!(node.get("/health", &[]).await.status(), StatusCode::OK);
}
