//! What curl gets over HTTPS from a node that is full, drained or stopping.

use std::{fs, time::Duration};

use futures::future::join_all;
use nix::sys::signal::Signal;
use tokio::{net::TcpStream, time::timeout};

use crate::harness::{Node, Setup, TIMEOUT, curl, free_port, has_clients, run_program, until};

const HTTP_VERSIONS: [&str; 2] = ["--http1.1", "--http2"];

/// A super-node with HTTPS, and a film.
struct Site {
    node: Node,
    url: String,
    film_url: String,
}

impl Site {
    /// `server` has the settings of `[shards.server]`.
    async fn start(server: &str) -> Self {
        let setup = Setup::origin().with(&["--region=eu"]);
        let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let certificate = setup.base.with_extension("pem");
        let key = setup.base.with_extension("key");
        fs::write(&certificate, made.cert.pem()).unwrap();
        fs::write(&key, made.signing_key.serialize_pem()).unwrap();

        let address = format!("127.0.0.1:{}", free_port());
        let node = Node::start(&setup.with_settings(&format!(
            "[http]\nhttps_listen_addr = '{address}'\ncertificate = {certificate:?}\nkey = {key:?}\n\
             [shards.server]\n{server}"
        )));
        // Shorter responses end whole.
        let film = node.publish_film("film.mp4", 9_000_000).await;

        let url = format!("https://{address}");
        let site = Self { node, film_url: format!("{url}/v1/content/{}", film.id), url };
        site.wait_health(200).await;
        site
    }

    async fn wait_health(&self, status: u16) {
        let url = format!("{}/health", self.url);
        let has_status = async || (curl(&url, &[]).await.status == status).then_some(());
        until(TIMEOUT / 6, &format!("status {status} of /health"), has_status).await;
    }

    async fn wait_connections(&self, count: f64) {
        let has_them = async || (self.node.metric("nsn_http_connections") == count).then_some(());
        until(TIMEOUT, &format!("{count} connections"), has_them).await;
    }

    async fn assert_refuses(&self) {
        self.wait_health(503).await;
        for version in HTTP_VERSIONS {
            let refused = curl(&self.film_url, &[version, "--include"]).await;
            assert_eq!(refused.status, 503, "{version}");
            assert!(refused.text().contains("retry-after: "), "{}", refused.text());
        }
    }

    /// Asserts that slow downloads break off soon after `stop`.
    async fn assert_downloads_end(&self, stop: impl AsyncFnOnce()) {
        // On a busy machine a request may get 503 instead, which -f counts as a failure too.
        let download =
            async |version| run_program("curl", &["-skf", "-m40", version, &self.film_url]).await;
        let stopping = async {
            self.wait_connections(2.0).await;
            tokio::time::sleep(Duration::from_secs(1)).await;
            stop().await;
        };

        let both = async { tokio::join!(join_all(HTTP_VERSIONS.map(download)), stopping) };
        let (downloads, ()) =
            timeout(Duration::from_secs(30), both).await.expect("a download hangs");
        for download in downloads {
            assert!(!download.status.success(), "a part looks like the whole film");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn full_node_answers_and_names_other_relays() {
    if !has_clients() {
        return;
    }
    let site = Site::start("max_connections = 2").await;
    let relays = format!("{}/v1/relays?region=eu", site.url);
    let listed = curl(&relays, &[]).await.text();

    let plain = site.node.url("").await.replace("http://", "");
    // A connection of curl counts until the node has noticed its end.
    site.wait_connections(0.0).await;
    let _viewers = join_all((0..2).map(|_| TcpStream::connect(&plain))).await;
    site.wait_connections(2.0).await;

    site.assert_refuses().await;
    assert_eq!(curl(&relays, &[]).await.text(), listed);
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_ends_paced_responses() {
    if !has_clients() {
        return;
    }
    let site =
        Site::start("bytes_per_second = '40kB'\nleast_share = 1\ndrain_timeout = '1s'").await;

    site.assert_downloads_end(async || drop(site.node.query("relay_v1_drain").await)).await;
    site.assert_refuses().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stopping_node_answers_until_it_ends() {
    if !has_clients() {
        return;
    }
    let site = Site::start("bytes_per_second = '40kB'\nleast_share = 1").await;

    site.assert_downloads_end(async || {
        site.node.signal(Signal::SIGTERM);
        site.assert_refuses().await;
    })
    .await;
    assert!(site.node.wait_exit().1.success());
}
