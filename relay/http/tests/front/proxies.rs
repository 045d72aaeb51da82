//! The configurations for nginx and Caddy in docs/https.md, in front of a node.

use crate::{
    node::{Node, body, noise},
    programs::{find, serve},
    tls,
};
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{Request, StatusCode};
use http_body_util::Empty;
use nsn_base::host::free_port;
use std::{fs, path::Path};
use tokio::process::Command;

const MANUAL: &str = include_str!("../../../../docs/https.md");

/// An address that leads nowhere.
const PUBLIC_URL: &str = "https://localhost:1/films";

/// The manual's code block in a language, with other texts in place of its examples.
fn configuration(language: &str, changes: &[(&str, String)]) -> String {
    let (_, block) = MANUAL.split_once(&format!("```{language}\n")).expect(language);
    let mut text = block.split_once("```").unwrap().0.to_owned();
    for (example, real) in changes {
        assert!(text.contains(example), "the manual's block for {language} has no {example:?}");
        text = text.replace(example, real);
    }
    text
}

/// A node, and a folder with a certificate for the proxy.
async fn start() -> (Node, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    tls::settings(dir.path());
    let http = nsn_http::Config {
        public_url: PUBLIC_URL.to_owned().try_into().ok(),
        ..Default::default()
    };
    (Node::with(nsn_relay::Config::default(), http).await, dir)
}

/// Watches through a proxy with each version of HTTP.
async fn watch(node: &Node, certificates: &Path, port: u16) {
    let film = noise(3_000_000);
    let id = node.publish("film.mp4", &film).await;
    for http2 in [false, true] {
        let client = tls::client(&certificates.join("chain.pem"), http2);
        let read = |range: String| {
            let request =
                Request::get(format!("https://localhost:{port}/films/v1/content/{id}.mp4"));
            let request = request.header("range", range).body(Empty::new()).unwrap();
            let response = client.request(request);
            async move {
                let response = response.await.unwrap();
                assert_eq!(response.status(), StatusCode::PARTIAL_CONTENT);
                assert_eq!(response.headers()["access-control-allow-origin"], "*");
                body(response).await
            }
        };
        assert!(read("bytes=0-".into()).await == film);
        // More requests than a node accepts connections in a second.
        let few = stream::iter(0..300).map(|at| read(format!("bytes={at}-{at}")));
        let few: Vec<Bytes> = few.buffered(20).collect().await;
        assert_eq!(few.concat(), film[..300]);
        // The links of a page stay in the folder.
        let page =
            client.get(format!("https://localhost:{port}/films/watch/{id}").parse().unwrap());
        let page = body(page.await.unwrap()).await;
        let page = String::from_utf8_lossy(&page);
        assert!(
            page.contains(&format!("<video src=\"../v1/content/{id}.mp4\""))
                && !page.contains("=\"/"),
            "{page}"
        );
        assert!(page.contains(&format!("value=\"{PUBLIC_URL}/watch/{id}\"")), "{page}");
    }
}

#[tokio::test]
async fn nginx_passes_films_on() {
    let Some(nginx) = find("nginx") else { return };
    let (node, dir) = start().await;
    let (root, port) = (dir.path().display(), free_port());
    let site = configuration(
        "nginx",
        &[
            ("127.0.0.1:9080", node.status.http.unwrap().to_string()),
            ("listen 443 ssl", format!("listen 127.0.0.1:{port} ssl http2")),
            ("listen [::]:443 ssl;", String::new()),
            ("/etc/letsencrypt/live/films.example/fullchain.pem", format!("{root}/chain.pem")),
            ("/etc/letsencrypt/live/films.example/privkey.pem", format!("{root}/key.pem")),
        ],
    );
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|name| format!("{name}_temp_path {root}/{name};"))
        .concat();
    let file = dir.path().join("nginx.conf");
    let config = format!(
        "daemon off; master_process off; pid {root}/nginx.pid; events {{}}\n\
         http {{ {temporary} access_log off;\n{site}}}"
    );
    fs::write(&file, config).unwrap();
    let mut command = Command::new(nginx);
    let _nginx = serve(command.args(["-e", "stderr", "-c"]).arg(file), port).await;
    watch(&node, dir.path(), port).await;
}

#[tokio::test]
async fn caddy_passes_films_on() {
    let Some(caddy) = find("caddy") else { return };
    let (node, dir) = start().await;
    let (root, port) = (dir.path().display(), free_port());
    let site = configuration(
        "caddyfile",
        &[
            ("127.0.0.1:9080", node.status.http.unwrap().to_string()),
            (
                "films.example {",
                // Instead of a certificate from Let's Encrypt.
                format!("https://localhost:{port} {{\ntls {root}/chain.pem {root}/key.pem"),
            ),
        ],
    );
    let file = dir.path().join("Caddyfile");
    let options = "{\nadmin off\nauto_https disable_redirects\n}\n";
    fs::write(&file, format!("{options}{site}")).unwrap();
    let mut command = Command::new(caddy);
    command.args(["run", "--adapter", "caddyfile", "--config"]).arg(file);
    // Its own files.
    command.env("XDG_CONFIG_HOME", dir.path()).env("XDG_DATA_HOME", dir.path());
    let _caddy = serve(&mut command, port).await;
    watch(&node, dir.path(), port).await;
}
