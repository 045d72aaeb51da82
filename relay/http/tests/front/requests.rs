use crate::node::{Node, body, noise};
use http::StatusCode;
use http_body_util::BodyExt;
use std::{
    fs,
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

const MIB: usize = 1024 * 1024;

#[tokio::test]
async fn players_get_the_ranges_that_they_ask_for() {
    let node = Node::start().await;
    let film = noise(3 * MIB + 500);
    let id = node.publish("film.mp4", &film).await;
    let path = format!("/v1/content/{id}.mp4");

    let whole = node.get(&path, &[]).await;
    assert_eq!(whole.status(), StatusCode::OK);
    assert_eq!(whole.headers()["content-type"], "video/mp4");
    assert_eq!(whole.headers()["content-length"], film.len().to_string());
    assert_eq!(whole.headers()["etag"], format!("\"{id}\""));
    assert_eq!(whole.headers()["access-control-allow-origin"], "*");
    assert_eq!(
        whole.headers()["content-disposition"],
        "inline; filename=\"film.mp4\"; filename*=UTF-8''film.mp4"
    );
    assert!(body(whole).await == film);

    // Across two shards, to the end, the last bytes, and the first request of most browsers.
    for (range, first, last) in [
        (format!("bytes={}-{}", MIB - 5, MIB + 4), MIB - 5, MIB + 4),
        (format!("bytes={}-", 3 * MIB), 3 * MIB, film.len() - 1),
        ("bytes=-10".into(), film.len() - 10, film.len() - 1),
        ("bytes=0-".into(), 0, film.len() - 1),
    ] {
        let part = node.get(&path, &[("range", &range)]).await;
        assert_eq!(part.status(), StatusCode::PARTIAL_CONTENT, "{range}");
        let expected = format!("bytes {first}-{last}/{}", film.len());
        assert_eq!(part.headers()["content-range"], expected, "{range}");
        assert!(body(part).await == film[first..=last], "{range}");
    }
    let beyond = node.get(&path, &[("range", &format!("bytes={}-", film.len()))]).await;
    assert_eq!(beyond.status(), StatusCode::RANGE_NOT_SATISFIABLE);
    assert_eq!(beyond.headers()["content-range"], format!("bytes */{}", film.len()));
    // A part of another content does not continue with this one.
    let other = node.get(&path, &[("range", "bytes=5-9"), ("if-range", "\"other\"")]).await;
    assert_eq!(other.status(), StatusCode::OK);
}

#[tokio::test]
async fn parts_of_a_film_file_have_names() {
    let (origin, film) = (Node::start().await, noise(2 * MIB));
    let publish = async |table: &str| {
        let media_type = format!("video/mp4;film={}", table.len());
        origin.publish_as("film.mp4", &[&film, table.as_bytes()].concat(), Some(media_type)).await
    };
    let id = publish(r#"{"film.m3u8":[5,3],"audio.de.mp4":[1048570,10,0,10],"subtitles.en.vtt":[9,1],"a.html":[0,1]}"#).await;
    let node = origin.start_relay().await;
    let get = async |end: &str, range| {
        node.get(&format!("/v1/content/{id}{end}"), &[("range", range)]).await
    };
    assert_eq!(get(".m3u8", "").await.headers()["location"], format!("{id}/film.m3u8"));
    let playlist = get("/film.m3u8", "").await;
    assert_eq!(playlist.headers()["content-type"], "application/vnd.apple.mpegurl");
    assert!(body(playlist).await == film[5..8]);
    let joined = get("/audio.de.mp4", "bytes=2-12").await;
    assert_eq!(joined.headers()["content-range"], "bytes 2-12/20");
    assert!(body(joined).await == [&film[MIB - 4..MIB + 4], &film[..3]].concat());
    assert!(body(get("/film.mp4?7", "bytes=7-9").await).await == film[7..10]);
    assert_eq!(get("/a.html", "").await.headers()["content-type"], "application/octet-stream");
    assert_eq!(get("/other.vtt", "").await.status(), StatusCode::NOT_FOUND);
    let page = node.text(&format!("/embed/{id}?audio=de")).await;
    assert!(page.contains("/audio.de.mp4\"") && page.contains("label=\"English\""), "{page}");
    // With a table that points outside, it is a plain file.
    let plain = publish(r#"{"film.m3u8":[5,3000000]}"#).await;
    for (end, status) in [(".m3u8", StatusCode::OK), ("/film.m3u8", StatusCode::NOT_FOUND)] {
        assert_eq!(node.get(&format!("/v1/content/{plain}{end}"), &[]).await.status(), status);
    }
}

#[tokio::test]
async fn caching_headers_are_complete() {
    let node = Node::start().await;
    let id = node.publish("film.mp4", &noise(1000)).await;
    let path = format!("/v1/content/{id}");
    let head = node.send("HEAD", &path, &[("range", "bytes=0-9")]).await;
    assert_eq!(head.headers()["content-length"], "1000");
    assert!(head.headers()["cache-control"].to_str().unwrap().contains("immutable"));
    assert!(body(head).await.is_empty());
    let tag = format!("\"{id}\"");
    let same = node.get(&path, &[("if-none-match", &tag)]).await;
    assert_eq!(same.status(), StatusCode::NOT_MODIFIED);
    let preflight = node.send("OPTIONS", &path, &[("origin", "https://films.example")]).await;
    assert!(
        preflight.headers()["access-control-allow-headers"].to_str().unwrap().contains("range")
    );
    assert_eq!(node.send("POST", &path, &[]).await.status(), StatusCode::METHOD_NOT_ALLOWED);
    let stored = [("cache-control", "only-if-cached")];
    assert_eq!(node.get(&path, &stored).await.status(), StatusCode::OK);
    let missing = format!("/v1/content/{}", "ab".repeat(32));
    assert_eq!(node.get(&missing, &stored).await.status(), StatusCode::GATEWAY_TIMEOUT);
    assert_eq!(node.get(&missing, &[]).await.status(), StatusCode::NOT_FOUND);
    assert_eq!(node.get("/v1/content/film", &[]).await.status(), StatusCode::BAD_REQUEST);
    assert_eq!(node.get("/elsewhere", &[]).await.status(), StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn pages_of_publishers_are_downloads() {
    let node = Node::start().await;
    let id = node.publish("page.html", b"<script>alert(1)</script>").await;
    let page = node.get(&format!("/v1/content/{id}"), &[]).await;
    assert_eq!(page.headers()["content-type"], "application/octet-stream");
    assert_eq!(page.headers()["x-content-type-options"], "nosniff");
    assert_eq!(page.headers()["content-security-policy"], "sandbox");
    let disposition = page.headers()["content-disposition"].to_str().unwrap();
    assert!(disposition.starts_with("attachment; filename=\"page.html\""), "{disposition}");
    // The page that lists it shows its name as text.
    assert!(node.text("/").await.contains("page.html"));
}

#[tokio::test]
async fn shards_come_with_the_hashes_to_verify_them() {
    let node = Node::start().await;
    let film = noise(100_000);
    let id = node.publish("film.mp4", &film).await;
    let manifest = body(node.get(&format!("/v1/manifest/{id}"), &[]).await).await;
    assert_eq!(blake3::hash(&manifest).to_string(), id.to_string());
    let shard = blake3::hash(&film);
    // The beginning of the film can come with the manifest.
    let start = node.get(&format!("/v1/manifest/{id}?to=2"), &[]).await;
    assert_eq!(start.headers()["nsn-first-length"], manifest.len().to_string());
    let start = body(start).await;
    let groups = body(node.get(&format!("/v1/shard/{shard}?from=0&to=2"), &[]).await).await;
    assert_eq!(start, [manifest, groups].concat());
    // 7 groups of 16 KiB, and 64 bytes for each of the 6 nodes above them.
    let verified = body(node.get(&format!("/v1/shard/{shard}"), &[]).await).await;
    assert_eq!(verified.len(), film.len() + 6 * 64);
    // The last group and the way to it.
    let last = body(node.get(&format!("/v1/shard/{shard}?from=6&to=7"), &[]).await).await;
    assert_eq!(last.len(), film.len() - 6 * 16_384 + 2 * 64);
    assert!(last.ends_with(&film[6 * 16_384..]));
    let open = node.get(&format!("/v1/shard/{shard}?from=6"), &[]).await;
    assert_eq!(open.status(), StatusCode::BAD_REQUEST);
}

#[tokio::test]
async fn damaged_content_never_ends_cleanly() {
    let node = Node::start().await;
    let film = noise(4 * MIB);
    let id = node.publish("film.mp4", &film).await;
    let shard = blake3::hash(&film[3 * MIB..]).to_string();
    let path = node.dir().join("shards").join(&shard[..2]).join(&shard);
    let mut bytes = fs::read(&path).unwrap();
    bytes[MIB / 2] ^= 1;
    fs::write(&path, bytes).unwrap();
    let mut response = node.get(&format!("/v1/content/{id}"), &[]).await.into_body();
    let (mut received, mut failed) = (Vec::new(), false);
    while let Some(frame) = response.frame().await {
        match frame {
            Ok(frame) => received.extend_from_slice(&frame.into_data().unwrap_or_default()),
            Err(_) => {
                failed = true;
                break;
            }
        }
    }
    assert!(failed, "a truncated film must not look complete");
    assert!(received.len() >= 3 * MIB - 500_000 && film.starts_with(&received));
}

#[tokio::test]
async fn relays_and_health_are_answered() {
    let node = Node::start().await;
    assert_eq!(node.get("/health", &[]).await.status(), StatusCode::OK);
    assert_eq!(node.get("/health", &[]).await.headers()["content-length"], "8");
    assert!(node.text("/v1/relays?region=eu").await.contains("https://eu.example"));
    assert_eq!(node.text("/v1/contents").await, "[]");
}

#[tokio::test]
async fn viewers_behind_a_proxy_have_their_own_limits() {
    let node = Node::with_server(|server| server.requests_per_source = 1).await;
    // More than the buffers of both sockets hold.
    let id = node.publish("film.mp4", &noise(12 * MIB)).await;
    let path = format!("/v1/content/{id}");
    let get = async |viewer| node.get(&path, &[("x-forwarded-for", viewer)]).await;
    let part = [("x-forwarded-for", "192.0.2.2"), ("range", "bytes=0-99")];
    let unread = get("192.0.2.1").await;
    assert_eq!(unread.status(), StatusCode::OK);
    assert_eq!(get("192.0.2.1").await.status(), StatusCode::SERVICE_UNAVAILABLE);
    let other = node.get(&path, &part).await;
    assert_eq!(other.status(), StatusCode::PARTIAL_CONTENT);
    assert_eq!(body(other).await.len(), 100);
    drop(unread);
}

#[tokio::test]
async fn registered_contents_are_listed_in_pages() {
    let node = Node::start().await;
    let newest = node.text("/v1/registered").await;
    assert!(newest.starts_with("[{\"number\":1,") && newest.contains("\"title\":\"film 1\""));
    assert!(node.text("/v1/registered?before=1").await.starts_with("[{\"number\":0,"));
    assert_eq!(node.text("/v1/registered?before=0").await, "[]");
    let older = node.text("/?before=1").await;
    assert!(older.contains("film 0") && !older.contains("film 1"), "{older}");
}

#[tokio::test]
async fn drained_service_ends_connections_and_names_the_cap() {
    let node = Node::start().await;
    let mut open = TcpStream::connect(node.status.http.unwrap()).await.unwrap();
    open.write_all(b"GET /health HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();
    assert!(open.read(&mut [0; 4096]).await.unwrap() > 0);
    node.relay.drain();
    // An idle connection would last for a minute, and one in use for ever.
    let mut rest = Vec::new();
    timeout(Duration::from_secs(20), open.read_to_end(&mut rest)).await.unwrap().unwrap();

    assert_eq!(node.get("/", &[]).await.headers()["retry-after"], "1");
    node.traffic.send_modify(|it| (it.capped, it.next_month) = (true, "2027-01-01".into()));
    let refused = node.get("/", &[]).await;
    assert_eq!(refused.status(), StatusCode::SERVICE_UNAVAILABLE);
    assert_eq!(refused.headers()["retry-after"], "600");
    assert_eq!(body(refused).await, "this node has used up its traffic until 2027-01-01\n");
}

#[tokio::test]
async fn relay_fetches_unless_only_if_cached() {
    let origin = Node::start().await;
    let film = noise(2 * MIB);
    let id = origin.publish("film.mp4", &film).await;
    let relay = origin.start_relay().await;
    let stored = [("cache-control", "only-if-cached")];
    let status = async |path: &str| relay.get(path, &stored).await.status();
    let (content, manifest) = (format!("/v1/content/{id}"), format!("/v1/manifest/{id}"));
    let shard = format!("/v1/shard/{}", blake3::hash(&film[..MIB]));
    assert_eq!(status(&content).await, StatusCode::GATEWAY_TIMEOUT);
    for path in [&manifest, &shard] {
        assert_eq!(status(path).await, StatusCode::NOT_FOUND, "{path}");
        let fetched = relay.get(path, &[]).await;
        assert_eq!(fetched.headers()["x-cache"], "MISS", "{path}");
        assert!(!body(fetched).await.is_empty());
    }
    // The relay has the first shard now, but not the second.
    assert_eq!(status(&content).await, StatusCode::GATEWAY_TIMEOUT);
    let began = Instant::now();
    let fetched = relay.get(&content, &[]).await;
    let timing = fetched.headers()["server-timing"].to_str().unwrap();
    let ms: f64 = timing.strip_prefix("relay;dur=").unwrap().parse().unwrap();
    assert!(ms > 0.0 && ms < began.elapsed().as_secs_f64() * 1000.0 + 0.1, "{timing}");
    assert!(body(fetched).await == film);
    let hit = origin.get(&content, &stored).await;
    assert!(hit.headers()["x-cache"].to_str().unwrap().starts_with("HIT "), "{hit:?}");
}
