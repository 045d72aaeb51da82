//! `nsn-node relay`, the deny list, and the limits of a relay's traffic.

use std::{fs, process::Command};

use jsonrpsee::rpc_params;
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::harness::{Node, Setup, TIMEOUT, origin, run, start_relay, stdout, until};

/// Runs a command on `node`, and returns its output.
async fn relay(node: &Node, args: &[&str]) -> String {
    stdout(node.run(&[&["relay"], args].concat()).await)
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_show_and_control_a_relay() {
    let origin = origin();
    let node = start_relay(&origin, &["--rpc-methods=unsafe"]).await;
    let id = origin.publish_film("film", 3_000_000).await.id;
    let found = |explained: &Value| explained["sources"][0]["peer_id"].is_string();
    node.call_until("relay_v1_explain", rpc_params![&id], found).await;

    assert!(relay(&node, &["pin", &id]).await.starts_with(&format!("pinned {id}")));
    let status = relay(&node, &["status"]).await;
    assert!(status.contains("serving, as relay") && status.contains(" MiB pinned"), "{status}");
    let listed = |served: &Value| served["contents"][0]["id"] == id;
    node.query_until("relay_v1_served", listed).await;
    let top = relay(&node, &["top"]).await;
    assert!(top.contains(&id[..12]), "{top}");
    let health = run(&["health", "--rpc", &node.rpc_url]).await;
    assert!(health.status.success() && health.stdout == b"healthy\n", "{health:?}");
    let purged: Value = relay(&node, &["purge", &id, "--json"]).await.parse().unwrap();
    assert_eq!(purged, json!({ "content_id": id, "was_pinned": true }));
    let denied = relay(&node, &["deny", &id, "--reason", "court order"]).await;
    let list = node.base.join("denied.txt");
    assert!(denied.contains(list.to_str().unwrap()), "{denied}");
    assert!(fs::read_to_string(&list).unwrap().ends_with("court order\n"));
    let shown = node.run(&["content", "show", &id]).await;
    assert!(!shown.status.success(), "a denied content is not served");
    assert!(relay(&node, &["drain"]).await.starts_with("drained"));
}

/// Status of the HTTP response for a content.
pub(crate) async fn http_status(node: &Node, id: &str) -> String {
    let listens = |status: &Value| status["http"]["http"].is_string();
    let status = node.query_until("relay_v1_status", listens).await;
    let url = format!("http://{}/v1/content/{id}", status["http"]["http"].as_str().unwrap());
    let answer = async || {
        let options = ["--silent", "--output", "/dev/null", "--write-out", "%{http_code}", &url];
        let status = Command::new("curl").args(options).output().unwrap().stdout;
        // The service is starting.
        (status != b"503").then(|| String::from_utf8(status).unwrap())
    };
    until(TIMEOUT, "an answer over HTTP", answer).await
}

#[tokio::test(flavor = "multi_thread")]
async fn denied_films_stay_denied_after_restarts() {
    let dir = tempfile::tempdir().unwrap();
    let shared = dir.path().join("shared.txt");
    let setup = Setup::dev(&["--super-node", "--rpc-methods=unsafe"]).with_settings("");
    let node = Node::start(&setup);
    let film = node.publish_film("one", 100_000).await;
    let one = film.id.clone();
    let two = node.publish_film("two", 100_000).await.id;
    assert_eq!(http_status(&node, &one).await, "200");
    relay(&node, &["deny", &one]).await;
    assert_eq!(http_status(&node, &one).await, "451");
    let again = node.run(&["content", "publish", film.file.to_str().unwrap()]).await;
    assert!(String::from_utf8_lossy(&again.stderr).contains("does not serve it"), "{again:?}");
    assert!(node.stop().1.success());

    // A line that is no entry, and a second list. Then both files are lost.
    let own = setup.base.join("denied.txt");
    fs::write(&own, fs::read_to_string(&own).unwrap() + "film.mp4\n").unwrap();
    fs::write(&shared, &two).unwrap();
    setup.write_settings(&format!("shards.deny_list = {shared:?}"));
    for fault in ["line 3", "No such file"] {
        let node = Node::start(&setup);
        assert_eq!(
            [http_status(&node, &one).await, http_status(&node, &two).await],
            ["451", "451"]
        );
        let is_named = |problems: &Value| problems.to_string().contains(fault);
        node.query_until("node_v1_problems", is_named).await;
        assert!(node.stop().1.success());
        let _ = (fs::remove_file(&own), fs::remove_file(&shared));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn capped_service_returns_when_the_cap_is_raised() {
    let setup = Setup::dev(&["--super-node", "--rpc-methods=unsafe"])
        .with_settings("shards.traffic.monthly_bytes = 1");
    let node = Node::start(&setup);
    let id = node.publish_film("film", 100_000).await.id;
    assert!(node.run(&["content", "show", &id]).await.status.success());
    let capped =
        |status: &Value| status["phase"] == "drained" && status["traffic"]["capped"] == true;
    node.query_until("relay_v1_status", capped).await;
    node.assert_doctor_says("traffic has reached its limit").await;
    assert!(node.stop().1.success());

    let node = Node::start(&setup);
    node.query_until("relay_v1_status", capped).await;
    setup.write_settings("shards.traffic.monthly_bytes = \"1TB\"");
    node.signal(Signal::SIGHUP);
    let serving =
        |status: &Value| status["phase"] == "serving" && status["traffic"]["capped"] == false;
    node.query_until("relay_v1_status", serving).await;
    assert!(node.run(&["content", "show", &id]).await.status.success());
    assert_eq!(node.metric("nsn_service_failures_total"), 0.0);
    assert!(node.stop().1.success());
}
