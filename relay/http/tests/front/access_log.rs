//! The access log of a node, as far as it is about HTTP.

use crate::node::{Node, body, eventually, noise};
use std::fs;

#[tokio::test]
async fn each_http_request_has_one_line() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("access.log");
    let node = Node::with_server(|server| server.access_log.file = Some(path.clone())).await;
    let id = node.publish("film.mp4", &noise(3_000_000)).await;
    let missing = "ab".repeat(32);
    for (path, header) in [
        (format!("/v1/content/{id}.mp4"), ("x-forwarded-for", "203.0.113.7")),
        (format!("/v1/content/{id}"), ("range", "bytes=2000000-2000009")),
        (format!("/v1/content/{missing}"), ("accept", "*/*")),
        ("/a\"b".to_owned(), ("accept", "*/*")),
    ] {
        body(node.get(&path, &[header]).await).await;
    }
    let read = || fs::read_to_string(&path).unwrap_or_default();
    eventually(60, async || read().lines().count() >= 4).await;
    let log = read();
    let lines: Vec<_> = log.lines().collect();
    let expected = [
        ("203.0.113.0", format!("/v1/content/{id} HTTP/1.1\" 200 3000000"), "play end=complete"),
        ("127.0.0.0", format!("/v1/content/{id} HTTP/1.1\" 206 10"), "seek end=complete"),
        ("127.0.0.0", format!("/v1/content/{missing} HTTP/1.1\" 404 "), "- end=not_found"),
        ("127.0.0.0", "/a\\x22b HTTP/1.1\" 404 ".to_owned(), "- end=complete"),
    ];
    assert_eq!(lines.len(), expected.len(), "{log}");
    for (line, (address, request, end)) in lines.into_iter().zip(expected) {
        assert!(line.starts_with(&format!("{address} - - [")), "{line}");
        assert!(line.contains(&format!("] \"GET {request}")), "{line}");
        assert!(line.ends_with(&format!(" priority={end}")), "{line}");
    }
}

#[tokio::test]
async fn node_log_names_the_viewer_behind_a_proxy() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt().with_writer(log.reopen().unwrap()).finish();
    let _guard = tracing::subscriber::set_default(subscriber);
    let http = nsn_http::Config { access_log: true, ..nsn_http::Config::default() };
    let node = Node::with(nsn_relay::Config::default(), http).await;
    body(node.get("/health", &[("x-forwarded-for", "203.0.113.7")]).await).await;
    let log = fs::read_to_string(log.path()).unwrap();
    assert!(log.contains("203.0.113.0"), "{log}");
}

#[tokio::test]
async fn referrer_and_agent_are_logged_on_request_and_stay_text() {
    let headers =
        [("referer", "https://blog.example/a?token=1"), ("user-agent", "Bot \"1\"\t\u{9b}")];
    let named = r#" "https://blog.example/a" "Bot \x221\x22\x09\xC2\x9B" "#;
    for (is_wanted, expected) in [(true, named), (false, r#" "-" "-" "#)] {
        let log = tempfile::NamedTempFile::new().unwrap();
        let node = Node::with_server(|server| {
            server.access_log.file = Some(log.path().to_owned());
            server.access_log.referrer_and_agent = is_wanted;
        })
        .await;
        body(node.get("/health", &headers).await).await;

        let read = || fs::read_to_string(log.path()).unwrap();
        assert!(eventually(20, async || read().contains(expected)).await, "{}", read());
    }
}
