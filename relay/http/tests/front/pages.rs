//! The pages as programs read them. `relay/web/test/pages` uses them in browsers.

use crate::node::{Node, noise};
use http::StatusCode;
use serde_json::Value;

const SAMPLE: &[u8] = include_bytes!("../../../../scripts/media/sample.mp4");

#[tokio::test]
async fn links_have_title_length_and_an_absolute_address() {
    let http = nsn_http::Config { name: "Club <1>".into(), ..nsn_http::Config::default() };
    let node = Node::with(nsn_relay::Config::default(), http).await;
    let id = node.publish("A \"lake\" & <b>\u{1b}.mp4", SAMPLE).await;
    let (link, title) =
        (format!("http://films.example/watch/{id}"), "A &quot;lake&quot; &amp; &lt;b&gt;\u{fffd}");
    let page = node.text(&format!("/watch/{id}")).await;
    for (name, value) in
        [("title", title), ("url", &link), ("description", "12 seconds"), ("video:height", "360")]
    {
        assert!(page.contains(&format!("\"og:{name}\" content=\"{value}\"")), "{name}: {page}");
    }
    let (_, preview) = page.split_once("+oembed\" href=\"http://films.example").unwrap();
    let preview = format!("{}&maxwidth=320", preview.split_once('"').unwrap().0);
    let answer: Value = serde_json::from_str(&node.text(&preview).await).unwrap();
    assert_eq!((&answer["type"], &answer["height"]), (&"video".into(), &180.into()));
    assert!(
        answer["html"]
            .as_str()
            .unwrap()
            .contains(&format!("/embed/{id}\" width=\"320\" height=\"180\" title=\"{title}\""))
    );
    assert_eq!(
        node.get(&format!("{preview}&format=xml"), &[]).await.status(),
        StatusCode::NOT_IMPLEMENTED
    );
    let feed = node.text("/feed.xml").await;
    assert!(
        feed.contains(&format!("<id>{link}</id><title>{title}</title>"))
            && feed.contains("Club &lt;1&gt;"),
        "{feed}"
    );
    let playlist = node.text(&format!("/watch/{id}.m3u")).await;
    assert!(
        playlist.ends_with(&format!("<b>\u{fffd}\nhttp://films.example/v1/content/{id}.mp4\n")),
        "{playlist}"
    );
}

#[tokio::test]
async fn only_the_embedded_player_may_be_framed() {
    let node = Node::start().await;
    let id = node.publish("film.mp4", SAMPLE).await;
    for (page, ancestors) in [("embed", None), ("watch", Some("'none'"))] {
        let response = node.get(&format!("/{page}/{id}"), &[]).await;
        let policy = response.headers()["content-security-policy"].to_str().unwrap();
        assert!(policy.starts_with("default-src 'none'"), "{policy}");
        assert_eq!(policy.split("frame-ancestors ").nth(1), ancestors);
    }
}

#[tokio::test]
async fn denied_film_is_refused_and_leaves_all_pages() {
    let list = tempfile::NamedTempFile::new().unwrap();
    let shards =
        nsn_relay::Config { deny_list: Some(list.path().into()), ..nsn_relay::Config::default() };
    let node = Node::with(shards, nsn_http::Config::default()).await;
    let id = node.publish("secret.mp4", SAMPLE).await;
    assert!(node.text(&format!("/embed/{id}")).await.contains("secret"));
    assert!(node.text("/?q=secret").await.contains(">0:12<"));
    let content = format!("/v1/content/{id}");
    assert_eq!(node.get(&content, &[]).await.status(), StatusCode::OK);
    node.relay.deny(&id.to_string(), "").await.unwrap();
    let head = node.send("HEAD", &content, &[]).await;
    assert_eq!(head.status(), StatusCode::UNAVAILABLE_FOR_LEGAL_REASONS);
    for path in ["/", "/feed.xml"] {
        assert!(!node.text(path).await.contains("secret"), "{path}");
    }
    for path in ["/v1/content/", "/watch/", "/embed/", "/poster/", "/v1/oembed?url="] {
        let status = node.get(&format!("{path}{id}"), &[]).await.status();
        assert_eq!(status, StatusCode::UNAVAILABLE_FOR_LEGAL_REASONS, "{path}");
    }
}

#[tokio::test]
async fn relay_finds_the_length_at_the_end_of_a_film() {
    let origin = Node::start().await;
    let padding = [&3_000_008_u32.to_be_bytes()[..], b"free", &noise(3_000_000)].concat();
    let id = origin.publish("film.mp4", &[&padding, SAMPLE].concat()).await;
    let relay = origin.start_relay().await;
    let page = relay.text(&format!("/watch/{id}")).await;
    assert!(page.contains("12 seconds") && page.contains("Untitled"), "{page}");
    let saved = relay.get(&format!("/v1/content/{id}?download"), &[]).await;
    let name = format!("attachment; filename=\"{}.mp4\"", &id.to_string()[..12]);
    assert!(saved.headers()["content-disposition"].to_str().unwrap().starts_with(&name));
}

#[tokio::test]
async fn new_registration_is_being_uploaded() {
    let node = Node::start().await;
    for (number, expected) in [(0, "is not online"), (1, "is being uploaded")] {
        let page = crate::node::body(node.get(&format!("/watch/{number:064}"), &[]).await).await;
        assert!(String::from_utf8_lossy(&page).contains(expected), "{number}");
    }
}

#[tokio::test]
async fn title_with_a_slash_is_found() {
    let node = Node::start().await;
    node.publish("Part 1∕2.mp4", SAMPLE).await;
    assert!(node.text("/?q=1/2").await.contains("Part 1/2"));
}

#[tokio::test]
async fn removed_version_is_not_found_despite_shared_shards() {
    let node = Node::start().await;
    let relay = node.start_relay().await;
    let old = node.publish("old.mp4", SAMPLE).await;
    node.publish("new.mp4", &[SAMPLE, b"corrected"].concat()).await;
    let paths = [format!("/v1/content/{old}"), format!("/watch/{old}")];
    for server in [&node, &relay] {
        assert!(crate::node::body(server.get(&paths[0], &[]).await).await == SAMPLE);
    }

    node.relay.remove_content(old).await.unwrap();
    assert!(
        crate::node::eventually(60, async || relay.relay.purge(old.into()).await.unwrap()).await
    );

    for server in [&node, &relay] {
        for path in &paths {
            assert_eq!(server.get(path, &[]).await.status(), 404, "{path}");
        }
    }
}
