//! A certificate from a real ACME server: the one that is built into Caddy.

use crate::{
    node::{Node, eventually},
    programs::{find, serve, skip},
    tls,
};
use nsn_base::host::free_port;
use serde_json::json;
use std::{
    fs,
    net::{IpAddr, Ipv4Addr, TcpListener},
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};
use tokio::{
    process::{Child, Command},
    time::timeout,
};

/// ACME servers validate a name at port 443, so the node gets a loopback address of its own.
const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 44, 3, 1));

/// Caddy as an ACME server on a free port of loopback, killed when dropped.
struct AcmeServer {
    _process: Child,
    directory: String,
    ca: PathBuf,
}

impl AcmeServer {
    /// `None` if the test cannot run on this machine.
    async fn start(dir: &Path) -> Option<Self> {
        if let Err(error) = TcpListener::bind((ADDRESS, 443)) {
            skip(&format!("port 443 cannot be opened: {error}"));
            return None;
        }
        let mut command = Command::new(find("caddy")?);
        let port = free_port();
        let route = json!({ "match": [{ "host": ["localhost"] }], "handle": [{ "handler": "acme_server" }] });
        let server = json!({
            "listen": [format!("127.0.0.1:{port}")],
            "automatic_https": { "disable_redirects": true },
            "routes": [route],
        });
        let issuer = json!({ "subjects": ["localhost"], "issuers": [{ "module": "internal" }] });
        let config = json!({
            "admin": { "disabled": true },
            "storage": { "module": "file_system", "root": dir },
            "apps": {
                "http": { "servers": { "acme": server } },
                "pki": { "certificate_authorities": { "local": { "install_trust": false } } },
                "tls": { "automation": { "policies": [issuer] } },
            },
        });
        let file = dir.join("caddy.json");
        fs::write(&file, config.to_string()).unwrap();
        command.args(["run", "--config"]).arg(file).env("XDG_CONFIG_HOME", dir);
        let process = serve(command.stderr(Stdio::null()), port).await;
        let directory = format!("https://localhost:{port}/acme/local/directory");
        let ca = dir.join("pki/authorities/local/root.crt");
        assert!(eventually(20, async || ca.exists()).await, "caddy has no CA");

        // Caddy listens before it has its own certificate, and a node repeats an order only after a minute.
        let answers = async || tls::client(&ca, true).get(directory.parse().unwrap()).await.is_ok();
        assert!(eventually(20, answers).await, "caddy has no certificate");
        Some(Self { _process: process, directory, ca })
    }
}

#[tokio::test]
async fn certificate_for_an_ip_address_is_ordered() {
    let dir = tempfile::tempdir().unwrap();
    let Some(acme) = AcmeServer::start(dir.path()).await else { return };
    let mut config = nsn_http::Config {
        https_listen_addr: Some((ADDRESS, 443).into()),
        ..nsn_http::Config::default()
    };
    config.acme.names = vec![ADDRESS.to_string()];
    config.acme.directory.clone_from(&acme.directory);
    config.acme.server_ca = Some(acme.ca.clone());
    assert_eq!(config.validate(), Ok(()));
    let mut node = Node::with(nsn_relay::Config::default(), config).await;
    // The name is announced once clients can use it.
    assert_eq!(node.status.names, [""; 0]);
    let issued = node.updates.wait_for(|status| !status.names.is_empty());
    let status = timeout(Duration::from_secs(20), issued).await.expect("no certificate").unwrap();
    assert_eq!(status.names, [ADDRESS.to_string()]);
    drop(status);
    let url = format!("https://{ADDRESS}/health").parse().unwrap();
    assert_eq!(tls::client(&acme.ca, true).get(url).await.unwrap().status(), 200);
}

#[tokio::test]
async fn first_order_waits_for_the_port_and_names_an_unreachable_server() {
    let other_program = TcpListener::bind((Ipv4Addr::LOCALHOST, free_port())).unwrap();
    let mut config = nsn_http::Config {
        https_listen_addr: other_program.local_addr().ok(),
        ..nsn_http::Config::default()
    };
    config.acme.names = vec![ADDRESS.to_string()];
    config.acme.directory = format!("https://127.0.0.1:{}/", free_port());
    let node = Node::with(nsn_relay::Config::default(), config).await;
    assert_eq!(node.problem().await.kind, "https_port");

    drop(other_program);
    let has_ordered = async || node.problems.list().iter().any(|it| it.kind == "certificate");
    assert!(eventually(20, has_ordered).await);
    assert!(node.updates.borrow().https.is_some(), "it has ordered without listening");

    let problem = node.problem().await;
    assert!(
        problem.message.contains("cannot reach the ACME server: Connection refused"),
        "{problem:?}"
    );
    assert!(problem.cure.contains("http.acme.directory"), "{problem:?}");
}
