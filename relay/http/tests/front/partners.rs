//! Links and removals of uploads, between fronts that ask each other over HTTPS.

use crate::{
    node::{Node, body, eventually, noise},
    tls,
};
use nsn_http::{Link, LinkName};
use nsn_overview::{Account, Overview, State};
use nsn_relay::{ContentId, Phase};
use std::{
    fs,
    net::TcpListener,
    sync::Arc,
    time::{Duration, Instant},
};
use tempfile::TempDir;

const LINK: &str = "-/0123456789abcdef";
/// A link that the chain does not have yet.
const ACCOUNT_LINK: &str = "5F/0123456789abcdef";
const TITLE: &str = "At the lake";
const FILM_LEN: usize = 100_000;

/// A super-node with one upload, and a relay. Neither has a partner yet.
struct Pair {
    first: Node,
    relay: Node,
    film: ContentId,
    _dir: TempDir,
}

impl Pair {
    async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let http = nsn_http::Config { partners: Some(Vec::new()), ..tls::settings(dir.path()).0 };
        let deny_list = dir.path().join("denied.txt");
        fs::write(&deny_list, "").unwrap();
        let shards = nsn_relay::Config { deny_list: Some(deny_list), ..Default::default() };
        let first = Node::with(nsn_relay::Config::default(), http.clone()).await;
        let relay = Node::run(shards, http, Some(first.source())).await;

        let film = first.publish("upload.mp4", &noise(FILM_LEN)).await;
        first.uploaded.lock().unwrap().links.extend([LINK, ACCOUNT_LINK].map(|name| Link {
            name: LinkName::parse(name).unwrap(),
            content_id: film,
            title: TITLE.into(),
            description: String::new(),
            replaced_ms: None,
        }));
        Self { first, relay, film, _dir: dir }
    }
}

fn port(node: &Node) -> u16 {
    node.status.https.unwrap().port()
}

/// Makes the fronts at these ports the partners of a node.
fn set_partners(node: &Node, ports: &[u16], state: State) {
    let partner = |port: &u16| nsn_overview::Node {
        peer_id: port.to_string(),
        urls: vec![format!("https://localhost:{port}")],
        is_partner: true,
        seen_ms: Some(0),
        state,
        ..Default::default()
    };
    node.overview.send_replace(Arc::new(Overview {
        nodes: ports.iter().map(partner).collect(),
        accounts: [(String::new(), Account { seeder: 500, ..Account::default() })].into(),
        ..Overview::default()
    }));
}

/// The status on a new connection, which a drain has not closed.
async fn status(node: &Node, path: &str) -> u16 {
    node.get(path, &[("connection", "close")]).await.status().as_u16()
}

async fn assert_shows_links(node: &Node, film: ContentId) {
    for link in [LINK, ACCOUNT_LINK] {
        for path in ["/film/@", "/embed/@", "/film/@.m3u", "/v1/link/@", "/v1/oembed?url=/film/@"] {
            assert!(node.text(&path.replace('@', link)).await.contains(TITLE), "{path}");
        }
        assert!(node.text(&format!("/private/{link}")).await.contains(&film.to_string()));
    }
}

#[tokio::test]
async fn partner_shows_a_link_but_does_not_pass_it_on() {
    let Pair { first, relay, film, _dir } = &Pair::start().await;
    set_partners(relay, &[port(first)], State::Up);
    set_partners(first, &[port(relay)], State::Up);

    assert_shows_links(relay, *film).await;
    assert_eq!(status(relay, &format!("/v1/link/{LINK}?own=1")).await, 404);
    assert_eq!(status(relay, "/film/-/0000000000000000").await, 404);

    relay.relay.deny(&film.to_string(), "").await.unwrap();
    for path in ["film", "private", "v1/link"] {
        assert_eq!(status(relay, &format!("/{path}/{LINK}")).await, 451, "{path}");
    }
}

#[tokio::test]
async fn silent_partner_delays_only_unknown_links() {
    let Pair { first, relay, .. } = &Pair::start().await;
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    set_partners(relay, &[silent.local_addr().unwrap().port(), port(first)], State::Up);

    let began = Instant::now();
    assert_eq!(status(relay, &format!("/v1/link/{LINK}")).await, 200);
    assert!(began.elapsed() < Duration::from_secs(2));
    assert_eq!(status(relay, "/film/-/0000000000000000").await, 502);
}

#[tokio::test]
async fn draining_node_serves_the_page_and_its_partner_the_video() {
    let Pair { first, relay, film, _dir } = &Pair::start().await;
    let video = &format!("/v1/content/{film}");
    set_partners(first, &[port(relay)], State::Up);
    first.has_metric("partners", 1).await;

    // A present viewer keeps the drain waiting.
    let gateway = first.relay.gateway().borrow().clone().unwrap();
    let viewer = gateway.connect([127, 0, 0, 2].into()).unwrap().finishing();
    gateway.drain_by(Instant::now() + Duration::from_secs(3600));
    assert_shows_links(first, *film).await;
    assert_eq!(status(first, video).await, 307);
    assert_eq!(status(first, &format!("{video}?download=Zoë")).await, 307);
    assert!(body(relay.get(video, &[]).await).await == noise(FILM_LEN));

    drop(viewer);
    first.relay.drain();
    first.relay.phase().wait_for(|phase| *phase == Phase::Drained).await.unwrap();
    assert_shows_links(first, *film).await;
    assert_eq!(status(first, video).await, 307);
    assert_eq!(status(first, "/v1/removals").await, 200);

    set_partners(relay, &[port(first)], State::NotServing);
    assert_shows_links(relay, *film).await;
}

#[tokio::test]
async fn removal_leaves_the_lists_at_once_and_reaches_the_partner() {
    let Pair { first, relay, film, _dir } = &Pair::start().await;
    let video = &format!("/v1/content/{film}");
    let other = &format!("/watch/{}", first.publish("other.mp4", b"other").await);
    let names_film = async |path| first.text(path).await.contains(&film.to_string());
    let lists = ["/", "/feed.xml", "/v1/contents", other];
    assert!(body(relay.get(video, &[]).await).await == noise(FILM_LEN));
    for path in lists {
        assert!(eventually(10, async || names_film(path).await).await, "{path}");
    }

    let empty = first.get("/v1/removals", &[]).await;
    let if_changed = &[("if-none-match", empty.headers()["etag"].to_str().unwrap())];
    assert_eq!(first.get("/v1/removals", if_changed).await.status(), 304);

    first.relay.remove_content(*film).await.unwrap().unwrap();
    for path in lists {
        assert!(!names_film(path).await, "{path}");
    }
    assert_eq!(first.get("/v1/removals", if_changed).await.status(), 200);
    assert!(!names_film("/v1/removals").await);
    assert_eq!(status(relay, video).await, 200);

    set_partners(relay, &[port(first)], State::Up);
    assert!(eventually(60, async || status(relay, video).await == 404).await);
    assert_eq!(relay.text("/v1/removals").await, "[]");
}

#[tokio::test]
async fn withdrawn_film_is_neither_served_nor_listed() {
    let Pair { first, film, .. } = &Pair::start().await;
    assert!(first.text("/").await.contains(&film.to_string()));
    first.uploaded.lock().unwrap().films.send_modify(|it| it.withdrawn.extend([*film]));

    for path in ["watch", "private", "poster", "v1/content", "v1/manifest", "v1/shard"] {
        assert_eq!(status(first, &format!("/{path}/{film}")).await, 404, "{path}");
    }
    assert_eq!(status(first, &format!("/v1/link/{LINK}")).await, 404);
    assert!(!first.text("/").await.contains(&film.to_string()));
}
