//! `nsn-node doctor` with running nodes and without one.

mod staged;

use std::process::Output;

use serde_json::Value;

use crate::harness::{Node, Setup, free_port, origin, run, start_relay};

async fn examine(url: &str, args: &[&str]) -> Output {
    run(&[&["doctor", "--rpc-url", url], args].concat()).await
}

fn code(out: &Output) -> i32 {
    out.status.code().unwrap()
}

fn json(out: &Output) -> Value {
    serde_json::from_slice(&out.stdout).unwrap()
}

/// Asserts that the finding `check` has this verdict, and that it says `text`. Returns its JSON.
#[track_caller]
fn expect<'a>(report: &'a Value, check: &str, verdict: &str, text: &str) -> &'a Value {
    let findings = report["findings"].as_array().unwrap();
    let found = findings.iter().find(|finding| finding["check"] == check);
    let found = found.unwrap_or_else(|| panic!("no finding {check} in {report}"));
    assert_eq!(found["verdict"], verdict, "{found}");
    assert!(found["says"].as_str().unwrap().contains(text), "{found}");
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_names_the_limits_that_bind() {
    let settings = "shards.cache.max_entries = 20\nshards.server.max_connections = 100";
    let node = Node::start(&Setup::dev(&["--relay"]).with_settings(settings));
    node.shard_addr().await;

    let report = json(&examine(&node.rpc_url, &["--json"]).await);
    expect(&report, "cache_limit", "warning", "20.00 MiB (limited by shards.cache.max_entries");
    expect(&report, "viewer_limit", "ok", "90 viewers (limited by shards.server.max_connections");
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_reports_a_running_relay() {
    let origin = origin();
    let relay = start_relay(&origin, &[]).await;
    relay.shard_addr().await;
    relay.wait_height(2).await;
    relay.query_until("p2p_v1_status", |status| status["routing_table"] == 1).await;

    let out = examine(&relay.rpc_url, &["--json"]).await;
    let report = json(&out);
    assert_eq!(code(&out), 0, "{report:#}");
    assert_eq!(report["node"]["answered"], true);
    assert_eq!(report["node"]["peer_id"], relay.peer_id().await);
    for check in ["chain", "clock", "peers", "directory", "shard_service", "cache"] {
        expect(&report, check, "ok", "");
    }
    assert_eq!(expect(&report, "peers", "ok", "")["facts"]["connected_peers"], 1);
    // No STUN server is configured, and a local chain needs none.
    let stun = expect(&report, "stun", "note", "");
    assert!(stun["do"].is_null(), "{stun}");

    let text = examine(&relay.rpc_url, &[]).await;
    assert_eq!(code(&text), 0);
    let text = String::from_utf8(text.stdout).unwrap();
    assert!(text.contains("peers: 1 overlay peer: "), "{text}");
    assert!(text.lines().last().unwrap().starts_with("In short: "), "{text}");

    // Without a peer of the block network, the relay has a problem.
    assert!(origin.stop().1.success());
    let gone = |health: &Value| health["peers"] == 0;
    relay.query_until("system_health", gone).await;
    let out = examine(&relay.rpc_url, &["--json"]).await;
    let report = json(&out);
    expect(&report, "chain", "problem", "");
    assert_eq!(code(&out), 1, "{report:#}");
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_reports_disabled_overlay_and_unsafe_methods() {
    let without = Node::start(&Setup::dev(&["--no-overlay"]));
    let report = json(&examine(&without.rpc_url, &["--json"]).await);
    expect(&report, "overlay", "warning", "--no-overlay");
    drop(without);

    let strict = Node::start(&Setup::dev(&["--rpc-methods=safe"]));
    strict.overlay_addrs().await;
    let out = examine(&strict.rpc_url, &["--json"]).await;
    let report = json(&out);
    let breakers = expect(&report, "breakers", "unknown", "");
    assert!(breakers["do"].as_str().unwrap().contains("--rpc-methods safe"), "{breakers}");
    // A development chain may have a single node.
    expect(&report, "peers", "note", "");
    assert_eq!(code(&out), 0, "{report:#}");
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_checks_settings_and_ports_without_a_node() {
    let dir = tempfile::tempdir().unwrap();
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let socket_addr = socket.local_addr().unwrap();
    let url = format!("http://127.0.0.1:{}", free_port());
    let shards = format!("--shard-listen-addr={socket_addr}");
    let overlay = format!("--overlay-listen-addr=/ip4/127.0.0.1/udp/{}/quic-v1", free_port());
    let args = ["--relay", &shards, &overlay];
    let out = examine(&url, &[&args[..], &["--json"]].concat()).await;
    assert_eq!(code(&out), 2);
    let report = json(&out);
    assert_eq!(report["node"]["answered"], false);
    let node = expect(&report, "node", "problem", &url);
    assert!(node["do"].as_str().unwrap().contains("--rpc"), "{node}");
    expect(&report, "ports", "warning", &format!("UDP {socket_addr}"));
    expect(&report, "settings", "ok", "");

    // It takes the node's options, and asks at its port. Other commands have the same status 2.
    let port = url.rsplit(':').next().unwrap();
    let of_node = ["doctor", "--json", "--dev", "--validator", "--no-overlay", "--rpc-port", port];
    assert_eq!(json(&run(&of_node).await)["node"]["url"], url);
    for (line, status) in [("relay status", 2), ("health", 1), ("doctor --typo", 64)] {
        let args: Vec<&str> = line.split(' ').chain(["--rpc", &url]).collect();
        assert_eq!(code(&run(&args).await), status, "{line}");
    }

    drop(socket);
    let text = examine(&url, &args).await;
    assert_eq!(code(&text), 2);
    let text = String::from_utf8(text.stdout).unwrap();
    assert!(text.contains("What to do: "), "{text}");
    assert!(text.contains("No node answers at"), "{text}");
    assert!(text.contains("ports: All configured ports are free."), "{text}");

    let config = dir.path().join("nsn.toml");
    let settings = ["--json", "--nsn-config", config.to_str().unwrap()];
    let turn = "[overlay.nat.turn]\nservers = [\"turn:turn.example\"]\ncredentials = \"secret\"\n";
    std::fs::write(&config, turn).unwrap();
    let report = json(&examine(&url, &settings).await);
    // The path is relative to the settings file, and the file does not exist.
    let turn = expect(&report, "turn", "problem", dir.path().join("secret").to_str().unwrap());
    assert_eq!(turn["facts"]["servers"][0], "turn:turn.example:3478?transport=udp");

    std::fs::write(&config, "relai = true\n").unwrap();
    let out = examine(&url, &settings).await;
    assert_eq!(code(&out), 2);
    expect(&json(&out), "settings", "problem", "relai");
}
