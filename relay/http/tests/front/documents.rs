//! Validators, compression and shares of responses from memory.

use crate::node::{Node, body, noise};
use flate2::read::GzDecoder;
use nsn_relay::{BlobId, ContentId};
use std::io;

#[tokio::test]
async fn text_is_compressed_on_request_and_has_a_validator() {
    let node = Node::start().await;
    let id = node.publish("film.mp4", &noise(1000)).await;
    for path in ["/web/page/player.js", "/web/style.css", &format!("/watch/{id}")] {
        let plain = String::from_utf8(body(node.get(path, &[]).await).await.to_vec()).unwrap();
        let compressed = node.get(path, &[("accept-encoding", "br, gzip")]).await;
        let headers = compressed.headers().clone();
        assert_eq!(headers["vary"], "accept-encoding", "{path}");
        assert_eq!(io::read_to_string(GzDecoder::new(&*body(compressed).await)).unwrap(), plain);

        let known = [("if-none-match", headers["etag"].to_str().unwrap())];
        assert_eq!(node.get(path, &known).await.status(), 304, "{path}");
    }

    let film = node.get(&format!("/v1/content/{id}"), &[("accept-encoding", "gzip")]).await;
    assert!(body(film).await == noise(1000));
}

#[tokio::test]
async fn only_a_served_film_is_confirmed() {
    let node = Node::start().await;
    let id = node.publish("film.mp4", &noise(1000)).await;
    let etag = format!("\"{id}\"");
    for status in [304, 404] {
        for kind in ["content", "manifest", "shard"] {
            let response = node.get(&format!("/v1/{kind}/{id}"), &[("if-none-match", &etag)]).await;
            assert_eq!(response.status(), status, "{kind}");
        }
        node.relay.remove_content(id).await.unwrap();
    }
}

#[tokio::test]
async fn long_list_of_removals_is_counted_and_limited_for_each_address() {
    let node = Node::start().await;
    for number in 0..500_u32 {
        node.relay.record_removal(ContentId(BlobId::of(&number.to_le_bytes()))).await;
    }
    let ask = async |viewer, etag: &str| {
        node.get("/v1/removals", &[("x-forwarded-for", viewer), ("if-none-match", etag)]).await
    };
    let first = ask("11.0.0.1", "none").await;
    assert!(node.metrics().contains(&format!("nsn_relay_bytes_sent_total {}\n", 500 * 67 + 1)));

    node.relay.drain();
    node.relay.phase().wait_for(|phase| *phase == nsn_relay::Phase::Drained).await.unwrap();
    let mut lists = 1;
    while lists < 100 && ask("11.0.0.1", "none").await.status() == 200 {
        lists += 1;
    }
    assert!((32..50).contains(&lists), "{lists}");
    assert_eq!(ask("11.0.0.1", first.headers()["etag"].to_str().unwrap()).await.status(), 304);
    assert_eq!(ask("11.0.0.2", "none").await.status(), 200);
}

#[tokio::test]
async fn crawlers_get_pages_but_no_films() {
    let rules = Node::start().await.text("/robots.txt").await;
    let (previews, others) = rules.split_once("User-agent: *").unwrap();
    assert!(previews.contains("Twitterbot") && !previews.contains("Disallow"));

    let is_disallowed = |path: &str| {
        others.lines().filter_map(|it| it.strip_prefix("Disallow: ")).any(|it| path.starts_with(it))
    };
    assert!(["/v1/content/ab.mp4?download", "/v1/live/5F.mp4"].into_iter().all(is_disallowed));
    assert!(!["/watch/ab", "/film/-/a", "/poster/ab", "/v1/oembed"].into_iter().any(is_disallowed));
}
