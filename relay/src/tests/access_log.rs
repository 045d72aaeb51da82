//! The access log of a running service.

use super::{
    mesh::{Mesh, OverlayClient},
    world::{
        Node, Role, TIMEOUTS, blob, config, get_raw, noise, raw, raw_with_windows, read_blob, until,
    },
};
use crate::{
    BlobId, Config,
    gateway::{BytesBySource, Gateway},
    server::{LogFormat, LogLines},
    transport::{self, Windows},
    wire::{get_blob, send_request},
};
use libp2p::identity::Keypair;
use serde_json::Value;
use std::{fs, path::Path};

/// Settings with an access log at `path`.
fn logging(path: &Path, format: LogFormat) -> Config {
    let mut settings = config();
    settings.server.access_log.file = Some(path.into());
    settings.server.access_log.format = format;
    // Manifests are found there at once.
    settings.cache.memory = 1 << 20;
    settings
}

fn gateway(node: &Node) -> Gateway {
    node.relay.gateway().borrow().clone().unwrap()
}

/// Waits until the log has `count` lines, and returns it.
async fn log_with(path: &Path, count: usize) -> String {
    let read = || fs::read_to_string(path).unwrap_or_default();
    until(|| read().matches('\n').count() >= count).await;
    read()
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_have_lines_with_their_content() {
    let (dir, mesh) = (tempfile::tempdir().unwrap(), Mesh::default());
    let path = dir.path().join("access.log");
    let origin = Node::start_on(&mesh, Role::Origin, config()).await;
    let relay = Node::start_on(&mesh, Role::Relay, logging(&path, LogFormat::Json)).await;
    relay.directory.add_everywhere(origin.source());
    let film = origin.publish(&noise(100_000, 90)).await;
    let shard = BlobId::from(film.shards()[0].id);
    let viewer = raw(&relay).await;
    read_blob(&viewer, film.id().into()).await.unwrap();
    log_with(&path, 1).await;
    read_blob(&viewer, shard).await.unwrap();
    log_with(&path, 2).await;
    read_blob(&OverlayClient::of(&mesh, &relay), shard).await.unwrap();
    log_with(&path, 3).await;
    let (absent, _) = blob(10, 91);
    get_blob(&viewer, absent, true, TIMEOUTS).await.unwrap_err();
    log_with(&path, 4).await;
    let range = Some((1 << 20, 1 << 21));
    let beyond = get_raw(shard, range);
    send_request(&viewer, &beyond, TIMEOUTS).await.unwrap_err();

    let log = log_with(&path, 5).await;
    let lines: Vec<Value> = log.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let listed: Vec<_> = lines
        .iter()
        .map(|line| ["way", "address", "status", "end"].map(|key| line[key].to_string()).join(" "))
        .collect();
    assert_eq!(
        listed,
        [
            r#""quic" "127.0.0.0" 200 "complete""#,
            r#""quic" "127.0.0.0" 200 "complete""#,
            r#""overlay" null 200 "complete""#,
            r#""quic" "127.0.0.0" 404 "not_found""#,
            r#""quic" "127.0.0.0" 416 "range""#,
        ]
    );
    for line in &lines[..3] {
        assert_eq!(line["content"], film.id().to_string());
        assert!(line["first_byte_ms"].as_f64() <= line["duration_ms"].as_f64());
    }
    assert_eq!(lines[1]["bytes"], 65_536);
    assert_eq!(lines[1]["source"], "upstream");
    assert_eq!(lines[3]["shard"], absent.to_string());
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_relay_knows_the_content_of_cached_shards() {
    let (dir, folder) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let path = dir.path().join("access.log");
    let origin = Node::start(Role::Origin, config()).await;
    let film = origin.publish(&noise(100_000, 95)).await;
    let shard = BlobId::from(film.shards()[0].id);
    let start = || Node::start_at(folder.path(), Role::Relay, logging(&path, LogFormat::Json));
    let relay = start().await;
    relay.directory.add_everywhere(origin.source());
    let viewer = raw(&relay).await;
    for id in [film.id().into(), shard] {
        read_blob(&viewer, id).await.unwrap();
    }
    until(|| relay.status().cache.entries == 2).await;
    relay.stop().await.unwrap();
    // A viewer that continues does not request the manifest again.
    let relay = start().await;
    read_blob(&raw(&relay).await, shard).await.unwrap();
    let log = log_with(&path, 3).await;
    let last: Value = serde_json::from_str(log.lines().last().unwrap()).unwrap();
    assert_eq!(last["content"], film.id().to_string());
    relay.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelled_request_has_the_bytes_sent() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("access.log");
    let mut settings = logging(&path, LogFormat::Text);
    settings.publish.shard_len = 1 << 20;
    let origin = Node::start(Role::Origin, settings).await;
    let film = origin.publish(&noise(1 << 20, 92)).await;
    let endpoint = transport::client_endpoint(4 << 20).unwrap();
    let (key, windows) =
        (Keypair::generate_ed25519(), Windows { stream: 64 * 1024, connection: 64 * 1024 });
    let viewer = raw_with_windows(windows, &key, &endpoint, &origin, origin.addr).await.unwrap();
    let unread = get_blob(&viewer, film.shards()[0].id.into(), true, TIMEOUTS).await.unwrap();
    viewer.close(0_u32.into(), b"");
    let log = log_with(&path, 1).await;
    drop(unread);
    assert!(log.starts_with("127.0.0.0 - 12D3KooW"), "{log}");
    assert!(log.ends_with(" end=client\n"), "{log}");
    let (_, sent) = log.split_once("HTTP/3\" 200 ").unwrap();
    let sent: u64 = sent.split(' ').next().unwrap().parse().unwrap();
    assert!((1..1 << 20).contains(&sent), "{log}");
    // The month's traffic counts them too.
    assert_eq!(origin.metrics.bytes_sent_total.get(), sent);
    assert_eq!(origin.metrics.bytes_served_total.get(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn viewer_that_leaves_at_the_last_byte_was_served() {
    let origin = Node::start(Role::Origin, config()).await;
    let film = origin.publish(&noise(60_000, 94)).await;
    for _ in 0..50 {
        let viewer = raw(&origin).await;
        read_blob(&viewer, film.shards()[0].id.into()).await.unwrap();
        viewer.close(0_u32.into(), b"");
    }
    until(|| origin.metrics.viewer_connections.get() == 0).await;
    assert_eq!(origin.metrics.bytes_served_total.get(), 50 * 60_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn summary_of_an_unfinished_minute_is_written_at_the_end() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("access.log");
    let mut settings = logging(&path, LogFormat::Json);
    settings.server.access_log.lines = Some(LogLines::Minutes);
    let origin = Node::start(Role::Origin, settings).await;
    let film = origin.publish(&noise(60_000, 93)).await;
    let viewer = raw(&origin).await;
    read_blob(&viewer, film.id().into()).await.unwrap();
    until(|| gateway(&origin).recent().requests == 1).await;
    read_blob(&viewer, film.shards()[0].id.into()).await.unwrap();
    until(|| gateway(&origin).recent().requests == 2).await;
    let recent = gateway(&origin).recent();
    let manifest_len = u64::try_from(film.encode().len()).unwrap();
    let bytes = BytesBySource { disk: 60_000 + manifest_len, ..BytesBySource::default() };
    assert_eq!((recent.viewers, recent.bytes), (1, bytes));
    let [content] = recent.contents.as_slice() else { panic!("{recent:?}") };
    assert_eq!(content.id, BlobId::from(film.id()));
    assert_eq!(content.name.as_deref(), Some("to publish.mp4"));

    origin.stop().await.unwrap();
    let line: Value = serde_json::from_str(&fs::read_to_string(&path).unwrap()).unwrap();
    assert_eq!(line["requests"], 2);
    assert_eq!(line["contents"][0]["id"], film.id().to_string());
}
