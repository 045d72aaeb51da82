//! Access to JSON-RPC methods by pages, wallet extensions, clients of a proxy, and programs on the
//! node's machine.

use std::process::{Command, Stdio};

use jsonrpsee::{
    core::{ClientError, client::ClientT},
    rpc_params,
    ws_client::{HeaderMap, WsClient, WsClientBuilder},
};
use serde_json::{Value, json};

use crate::harness::{Node, Setup};

/// Origin of a wallet extension in Chromium.
const WALLET: &str = "chrome-extension://mopnmbcafieddcagagdcbnhejhlodfdd";

/// Any unsafe method without parameters.
const UNSAFE: &str = "node_v1_problems";

/// Code of the error for an unsafe method.
const REFUSED: i32 = -32_601;

/// Calls a method with curl. `headers` are further ones, such as `Origin: https://films.example`.
fn curl(node: &Node, method: &str, headers: &[&str]) -> Value {
    let text = curl_within("20", node, method, headers);
    serde_json::from_str(&text).unwrap_or_else(|_| panic!("{text:?} is no JSON"))
}

/// Like [`curl`], with a timeout in seconds. Returns the body, which is empty after the timeout.
fn curl_within(seconds: &str, node: &Node, method: &str, headers: &[&str]) -> String {
    let call = json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": [] }).to_string();
    let headers = headers.iter().chain(&["Content-Type: application/json"]);
    let headers = headers.flat_map(|header| ["-H", header]);
    let mut command = Command::new("curl");
    command.args(["-sS", "-m", seconds, "-d", &call]).args(headers).arg(&node.rpc_url);
    String::from_utf8(command.stderr(Stdio::inherit()).output().unwrap().stdout).unwrap()
}

/// Asserts that requests with these headers get the safe methods, but not the unsafe ones.
#[track_caller]
fn assert_safe_only(node: &Node, headers: &[&str]) {
    assert_eq!(curl(node, "system_chain", headers)["result"], "NSN Development", "{headers:?}");
    assert_eq!(curl(node, UNSAFE, headers)["error"]["code"], REFUSED, "{headers:?}");
}

/// Opens a WebSocket as a browser does for a page of `origin`.
async fn websocket(node: &Node, origin: &str) -> WsClient {
    let mut headers = HeaderMap::new();
    headers.insert("origin", origin.parse().unwrap());
    let url = node.rpc_url.replace("http://", "ws://");
    WsClientBuilder::default().set_headers(headers).build(&url).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn unlisted_origins_get_the_safe_methods() {
    let dir = tempfile::tempdir().unwrap();
    let node =
        Node::start(&Setup::of_chain("dev", dir.path(), &["--rpc-cors=https://films.example"]));

    for origin in [WALLET, WALLET, "https://stranger.example"] {
        let client = websocket(&node, origin).await;
        let chain: String = client.request("system_chain", rpc_params![]).await.unwrap();
        assert_eq!(chain, "NSN Development");
        let refused = client.request::<Value, _>(UNSAFE, rpc_params![]).await.unwrap_err();
        assert!(matches!(&refused, ClientError::Call(e) if e.code() == REFUSED), "{refused}");
        assert_safe_only(&node, &[&format!("Origin: {origin}")]);
    }
    // Each origin is logged once.
    node.wait_log("origin=https://stranger.example");
    assert_eq!(node.log_text().matches(WALLET).count(), 1);

    let listed = websocket(&node, "https://films.example").await;
    listed.request::<Value, _>(UNSAFE, rpc_params![]).await.unwrap();
    assert!(curl(&node, UNSAFE, &["Origin: https://films.example"])["result"].is_array());
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_of_a_proxy_get_the_safe_methods() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(&Setup::of_chain("dev", dir.path(), &["--rpc-cors=all"]));
    assert!(curl(&node, UNSAFE, &[])["result"].is_array());
    for header in [
        "Host: rpc.films.example",
        "Forwarded: for=192.0.2.1",
        "Via: 1.1 proxy",
        "X-Forwarded-For: 192.0.2.1",
        "X-Forwarded-Proto: https",
        "X-Real-IP: 192.0.2.1",
    ] {
        assert_safe_only(&node, &[header]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn any_page_may_send_json_and_read_the_answer() {
    let node = Node::start(&Setup::dev(&["--rpc-cors=https://films.example"]));
    // `fetch` asks first whether it may send JSON.
    let ask = [
        "Origin: https://stranger.example",
        "Access-Control-Request-Method: POST",
        "Access-Control-Request-Headers: content-type",
    ];
    let ask = ask.iter().flat_map(|header| ["-H", header]);
    let mut command = Command::new("curl");
    command.args(["-sSi", "-X", "OPTIONS"]).args(ask).arg(&node.rpc_url);
    let answer = String::from_utf8(command.output().unwrap().stdout).unwrap().to_lowercase();
    assert!(answer.starts_with("http/1.1 200"), "{answer}");
    for allowed in ["origin: *", "methods: *", "headers: *"] {
        assert!(answer.contains(&format!("access-control-allow-{allowed}")), "{answer}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn http_clients_have_a_rate_limit_each() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(&Setup::of_chain("dev", dir.path(), &["--rpc-rate-limit=2"]));
    for headers in [&[][..], &["X-Forwarded-For: 192.0.2.1"], &["X-Forwarded-For: 192.0.2.2"]] {
        for _ in 0..2 {
            assert_eq!(curl(&node, "system_chain", headers)["result"], "NSN Development");
        }
        // The next call waits for half a minute.
        assert_eq!(curl_within("1", &node, "system_chain", headers), "", "{headers:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_knows_that_a_busy_node_is_running() {
    let node = Node::start(&Setup::dev(&["--rpc-max-connections=1"]));
    let _only = websocket(&node, "http://localhost").await;
    node.assert_doctor_says("--rpc-max-connections").await;
}
