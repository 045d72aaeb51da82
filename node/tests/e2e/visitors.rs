//! One visitor can neither keep the others out nor write into the log.

use std::{fs, time::Duration};

use futures::future::join_all;
use jsonrpsee::{core::client::ClientT as _, rpc_params};
use rustix::process::{Resource, getrlimit, setrlimit};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use crate::harness::{Node, Setup, curl, has_clients};

/// More connections than a port keeps before their first request.
const CROWD: usize = 1_030;

/// Options of curl for another address than that of the test's own connections.
const FROM_ELSEWHERE: [&str; 2] = ["--interface", "127.0.0.2"];

/// Time for what the node does at once.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A node with HTTPS and JSON-RPC at its front, and the addresses of its ports.
struct Server {
    node: Node,
    http: String,
    https: String,
    rpc: String,
}

impl Server {
    async fn start(args: &[&str]) -> Self {
        let settings = "[http]\njson_rpc = true\nhttps_listen_addr = '127.0.0.1:0'\ncertificate = 'cert.pem'\nkey = 'key.pem'";
        let setup = Setup::origin().with(args).with_settings(settings);
        let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        fs::write(setup.base.with_file_name("cert.pem"), made.cert.pem()).unwrap();
        fs::write(setup.base.with_file_name("key.pem"), made.signing_key.serialize_pem()).unwrap();

        let node = Node::start(&setup);
        let is_ready =
            |status: &Value| status["phase"] == "serving" && status["http"]["https"].is_string();
        let status = node.query_until("relay_v1_status", is_ready).await;
        let addr = |name: &str| status["http"][name].as_str().unwrap().to_owned();
        let rpc = node.rpc_url.rsplit("//").next().unwrap().to_owned();
        Self { node, http: addr("http"), https: addr("https"), rpc }
    }
}

/// Opens connections that send nothing, the oldest first.
async fn crowd(addr: &str) -> Vec<TcpStream> {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).unwrap();

    let connections = join_all((0..CROWD).map(|_| TcpStream::connect(addr))).await;
    connections.into_iter().map(Result::unwrap).collect()
}

/// Waits until the node closes a connection.
async fn closed(stream: &mut TcpStream) {
    // A reset is as good as an orderly end.
    let _ = timeout(TIMEOUT, stream.read_to_end(&mut Vec::new())).await.expect("it stays open");
}

/// Sends bytes that make the node close the connection.
async fn send(addr: &str, bytes: &[u8]) {
    let mut stream = TcpStream::connect(addr).await.unwrap();
    stream.write_all(bytes).await.unwrap();
    closed(&mut stream).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_connections_leave_https_to_other_addresses() {
    if !has_clients() {
        return;
    }
    let server = Server::start(&[]).await;

    let _silent = crowd(&server.https).await;
    let health = curl(&format!("https://{}/health", server.https), &FROM_ELSEWHERE).await;
    assert_eq!(health.status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_address_leaves_json_rpc_to_others() {
    if !has_clients() {
        return;
    }
    let server = Server::start(&["--rpc-max-connections=2"]).await;
    let health = format!("http://{}/health", server.rpc);

    let older = server.node.websocket().await;
    let newer = server.node.websocket().await;
    assert_ne!(curl(&health, &[]).await.status, 200);
    assert_eq!(curl(&health, &FROM_ELSEWHERE).await.status, 200);
    timeout(TIMEOUT, older.on_disconnect()).await.unwrap();

    let mut oldest = TcpStream::connect(&server.rpc).await.unwrap();
    let _silent = crowd(&server.rpc).await;
    closed(&mut oldest).await;
    newer.request::<Value, _>("system_chain", rpc_params![]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_input_of_visitors_is_not_logged() {
    if !has_clients() {
        return;
    }
    let Server { node, http, https, rpc } = Server::start(&["--detailed-log-output"]).await;

    // The pool checks the same transaction only once.
    for (url, transaction) in
        [(format!("https://{https}"), "0x04fe"), (format!("http://{rpc}"), "0x04ff")]
    {
        for (method, params) in [
            ("state_call", json!(["CatalogueApi_content", "0x"])),
            ("author_submitExtrinsic", json!([transaction])),
            ("payment_queryInfo", json!([transaction])),
        ] {
            let call = json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params });
            let options = ["-Hcontent-type:application/json", "-d", &call.to_string()];
            let answer = curl(&url, &options).await.text();
            assert!(answer.contains("wasm trap"), "{method}: {answer}");
        }
    }

    // HTTP/2: settings, the answer to a ping that was never sent, and data outside a stream.
    let frames: [&[u8]; 4] = [
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        b"\0\0\0\x04\0\0\0\0\0",
        b"\0\0\x08\x06\x01\0\0\0\0anything",
        &[0; 9],
    ];
    send(&http, &frames.concat()).await;
    // TLS: a ServerHelloDone in place of the ClientHello.
    send(&https, &[22, 3, 3, 0, 4, 14, 0, 0, 0]).await;
    let websocket = node.websocket().await;
    let without_id = websocket.request::<bool, _>("chain_unsubscribeNewHeads", rpc_params![]);
    assert!(!without_id.await.unwrap());

    let (_, _, log) = node.stop();
    let signs = ["panicked", "runtime instance", " h2::", " rustls::", " jsonrpsee-server"];
    let logged: Vec<_> = signs.into_iter().filter(|sign| log.contains(sign)).collect();
    assert!(logged.is_empty(), "{logged:?} in {log}");
}
