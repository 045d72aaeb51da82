use crate::node::{Node, body, noise};
use bytes::Bytes;
use http::{Request, Version};
use http_body_util::Empty;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioExecutor,
};
use rustls::{
    ClientConfig, RootCertStore,
    crypto::aws_lc_rs,
    pki_types::{CertificateDer, pem::PemObject},
};
use std::{
    fs,
    net::TcpListener,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::time::timeout;

/// A client for servers whose certificates the PEM file `ca` vouches for, with one version of HTTP.
pub(crate) fn client(
    ca: &Path,
    http2: bool,
) -> Client<HttpsConnector<HttpConnector>, Empty<Bytes>> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(ca).unwrap()).unwrap();
    let tls = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let builder = HttpsConnectorBuilder::new().with_tls_config(tls).https_only();
    let connector =
        if http2 { builder.enable_http2().build() } else { builder.enable_http1().build() };
    Client::builder(TokioExecutor::new()).http2_only(http2).build(connector)
}

/// Settings for HTTPS on a free port, with a certificate in `dir`. Returns the path of the
/// certificate too.
pub(crate) fn settings(dir: &Path) -> (nsn_http::Config, PathBuf) {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let (certificate, key) = (dir.join("chain.pem"), dir.join("key.pem"));
    fs::write(&certificate, made.cert.pem()).unwrap();
    fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    let config = nsn_http::Config {
        https_listen_addr: Some(([127, 0, 0, 1], 0).into()),
        certificate: Some(certificate.clone()),
        key: Some(key),
        ..nsn_http::Config::default()
    };
    assert_eq!(config.validate(), Ok(()));
    (config, certificate)
}

#[tokio::test]
async fn https_serves_both_versions_of_http() {
    let dir = tempfile::tempdir().unwrap();
    let (config, certificate) = settings(dir.path());
    let node = Node::with(nsn_relay::Config::default(), config).await;
    let film = noise(2_000_000);
    let id = node.publish("film.mp4", &film).await;
    let port = node.status.https.unwrap().port();
    for version in [Version::HTTP_11, Version::HTTP_2] {
        let client = client(&certificate, version == Version::HTTP_2);
        let url = format!("https://localhost:{port}/v1/content/{id}");
        let request = Request::get(url).header("range", "bytes=1000-").body(Empty::new()).unwrap();
        let response = client.request(request).await.unwrap();
        assert_eq!((response.status().as_u16(), response.version()), (206, version));
        assert!(body(response).await == film[1000..]);
    }
}

/// Status of `/health` over HTTPS; `None` if the handshake fails.
async fn health(ca: &Path, port: u16) -> Option<u16> {
    let url = format!("https://localhost:{port}/health");
    let response = client(ca, true).get(url.parse().unwrap()).await;
    response.ok().map(|response| response.status().as_u16())
}

#[tokio::test]
async fn https_begins_once_the_key_is_readable() {
    let dir = tempfile::tempdir().unwrap();
    let (config, certificate) = settings(dir.path());
    let (key, hidden) = (config.key.clone().unwrap(), dir.path().join("hidden"));
    fs::rename(&key, &hidden).unwrap();
    let mut node = Node::with(nsn_relay::Config::default(), config).await;
    let port = node.status.https.unwrap().port();
    assert_eq!(node.get("/health", &[]).await.status(), 200);
    assert_eq!(health(&certificate, port).await, None);
    let problem = node.problem().await;
    assert!(problem.kind == "certificate" && problem.message.contains("key.pem"), "{problem:?}");

    fs::rename(hidden, key).unwrap();
    let loaded = node.updates.wait_for(|status| status.names == ["localhost"]);
    timeout(Duration::from_secs(20), loaded).await.expect("no certificate").unwrap();
    assert_eq!(health(&certificate, port).await, Some(200));
    assert_eq!(node.problems.list(), []);
    let metrics = node.metrics();
    let expiry = metrics.lines().find(|line| line.starts_with("nsn_http_certificate_expiry"));
    assert!(expiry.is_some_and(|line| !line.ends_with(" 0")), "{metrics}");
}

#[tokio::test]
async fn taken_https_port_leaves_plain_http() {
    let dir = tempfile::tempdir().unwrap();
    let (mut config, certificate) = settings(dir.path());
    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = other.local_addr().unwrap();
    config.https_listen_addr = Some(addr);
    let mut node = Node::with(nsn_relay::Config::default(), config).await;
    assert_eq!(node.get("/health", &[]).await.status(), 200);
    let problem = node.problem().await;
    assert!(problem.message.contains(&addr.to_string()), "{problem:?}");

    drop(other);
    let bound = node.updates.wait_for(|status| status.https == Some(addr));
    timeout(Duration::from_secs(20), bound).await.expect("the port is not used").unwrap();
    assert_eq!(health(&certificate, addr.port()).await, Some(200));
}
