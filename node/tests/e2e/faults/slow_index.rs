//! A node whose stores take long to list after a restart, as large ones on a spinning disk do.

use std::{collections::BTreeSet, fs};

use jsonrpsee::rpc_params;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::Value;

use super::strace;
use crate::harness::{
    Film, Node, Setup, curl, files, has_clients, origin, outcome, relay_setup, stdout,
};

const FILM_LEN: usize = 100_000;
const LOADING: &str = "loading its index";
const GAUGE: &str = "nsn_relay_store_indexing";
const UPLOAD: &str = "an uploaded text";

/// The strace that holds up a node's listing of its stores. Dropping it lets the node go on.
struct DelayGuard(Pid);

impl DelayGuard {
    fn of(node: &Node) -> Self {
        let status = fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
        let tracer = status.lines().find_map(|line| line.strip_prefix("TracerPid:"));
        let tracer = tracer.unwrap().trim().parse().unwrap();
        assert!(tracer > 0, "the node is not traced");
        Self(Pid::from_raw(tracer))
    }
}

impl Drop for DelayGuard {
    fn drop(&mut self) {
        let _ = kill(self.0, Signal::SIGKILL);
    }
}

/// The setup under strace, which holds up the listing of a folder of each store. `None` without strace.
fn delayed(setup: &Setup) -> Option<Setup> {
    let options = ["-e", "trace=getdents64", "-e", "inject=getdents64:delay_enter=600s"];
    let mut runner = strace(&setup.base.with_file_name("trace"), &options)?;
    // Its filter would outlive strace, and make the calls fail.
    runner.retain(|word| word != "--seccomp-bpf");
    for name in ["shards/contents", "relay/00"] {
        runner.push(format!("--trace-path={}", setup.base.join(name).display()));
    }
    Some(Setup { runner, ..setup.clone() })
}

/// The files of both stores that are named after a blob or a content.
fn stored_files(setup: &Setup) -> BTreeSet<String> {
    let all = ["shards", "relay"].into_iter().flat_map(|name| files(&setup.base.join(name)));
    all.filter(|path| path.len() > 64).collect()
}

async fn status_of(node: &Node, path: &str) -> u16 {
    curl(&node.url(path).await, &[]).await.status
}

async fn text_of(node: &Node, path: &str) -> String {
    curl(&node.url(path).await, &["--include"]).await.text()
}

/// Fetches a film of another node, once that is found.
async fn fetch_missing(node: &Node, film: &Film) {
    let is_found = |explained: &Value| explained["sources"][0]["peer_id"].is_string();
    node.call_until("relay_v1_explain", rpc_params![&film.id], is_found).await;
    film.fetch_from(node).await;
}

/// Asserts that the node is healthy, and says that it is loading where an answer would be incomplete.
async fn assert_says_loading(node: &Node, stored: &Film) {
    assert_eq!(node.metric(GAUGE), 2.0);
    assert_eq!(status_of(node, "/health").await, 200);
    assert!(stdout(node.run(&["relay", "status"]).await).contains("index      loading"));
    assert!(String::from_utf8(node.run(&["doctor"]).await.stdout).unwrap().contains(LOADING));
    assert!(text_of(node, "/").await.contains("does not list all its films yet"));

    for path in ["/v1/contents", "/feed.xml"] {
        assert_eq!(status_of(node, path).await, 503, "{path}");
    }
    for method in ["content_v1_list", "storage_v1_status", "storage_v1_room"] {
        node.refuses(method, rpc_params![], LOADING).await;
    }
    for method in ["relay_v1_pin", "relay_v1_purge"] {
        node.refuses(method, rpc_params![&stored.id], "loading").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_serves_while_its_index_loads() {
    let origin = origin();
    let setup = relay_setup(&origin, &["--super-node", "--rpc-methods=unsafe"]).await;
    let setup = setup.with_settings("http.upload.room = '1GiB'");
    let Some(delayed) = delayed(&setup).filter(|_| has_clients()) else { return };

    let node = Node::start(&setup);
    let stored = node.publish_film("Harbour.mp4", FILM_LEN).await;
    let watched = node.publish_film("Lighthouse.mp4", FILM_LEN).await;
    let denied = node.publish_film("denied.mp4", FILM_LEN).await;
    let shown = outcome(node.run(&["content", "show", &denied.id, "--json"]).await).unwrap();
    let denied_shard = format!("/v1/shard/{}", shown["shards"][0]["id"].as_str().unwrap());
    node.call("relay_v1_deny", rpc_params![&denied.id]).await;
    let invited = node.call("upload_v1_invite", rpc_params!["anna", 1 << 20, 1]).await;

    let cached = origin.publish_film("cached.mp4", FILM_LEN).await;
    fetch_missing(&node, &cached).await;
    stdout(node.run(&["relay", "pin", &cached.id]).await);
    assert!(node.stop().1.success());

    let missing = origin.publish_film("missing.mp4", FILM_LEN).await;
    let before = stored_files(&setup);
    fs::create_dir_all(setup.base.join("relay/00")).unwrap();
    let node = Node::start(&delayed);
    let delay = DelayGuard::of(&node);
    node.shard_addr().await;

    assert_eq!(status_of(&node, &denied_shard).await, 451);
    assert_eq!(node.curl_content(&denied.id).await.status, 451);
    assert!(text_of(&node, &format!("/watch/{}", watched.id)).await.contains("Lighthouse"));
    assert!(text_of(&node, &format!("/v1/content/{}", stored.id)).await.contains("Harbour.mp4"));
    stored.fetch_from(&node).await;

    let url = node.url(&format!("/v1/content/{}", cached.id)).await;
    assert_eq!(curl(&url, &["-Hcache-control: only-if-cached"]).await.status, 200);
    cached.fetch_from(&node).await;
    assert_eq!(node.query("relay_v1_status").await["relay"]["misses"], 0);

    let upload = node.begin_upload(invited["token"].as_str().unwrap(), UPLOAD.len()).await;
    let meanwhile = async {
        fetch_missing(&node, &missing).await;
        assert_says_loading(&node, &stored).await;

        node.call_until("content_v1_publishProgress", rpc_params!["new.mp4"], |it| !it.is_null())
            .await;
        assert_eq!(stored_files(&setup), before);
        drop(delay);
    };
    let (published, (), ()) = tokio::join!(
        node.publish_film("new.mp4", FILM_LEN),
        node.continue_upload(&upload, 0, UPLOAD),
        meanwhile
    );

    published.fetch_from(&node).await;
    assert_eq!(node.uploaded_text(&upload).await, UPLOAD);
    assert!(stored_files(&setup).is_superset(&before));
    assert!(text_of(&node, "/v1/contents").await.contains(&stored.id));
    assert_eq!(node.query("relay_v1_status").await["indexing"], false);
}

#[tokio::test(flavor = "multi_thread")]
async fn removal_holds_while_the_index_loads_and_after_a_crash() {
    let setup = Setup::origin().with_settings("http.upload.room = '1GiB'");
    let Some(delayed) = delayed(&setup).filter(|_| has_clients()) else { return };

    let node = Node::start(&setup);
    let kept = node.publish_film("kept.mp4", FILM_LEN).await;
    let stored =
        || Vec::from_iter(files(&setup.base.join("shards")).into_iter().filter(|it| it.len() > 64));
    let before = stored();
    let removed = node.publish_film("removed.mp4", FILM_LEN).await;
    let invited = node.call("upload_v1_invite", rpc_params!["anna", 1 << 20, 1]).await;
    let upload = node.begin_upload(invited["token"].as_str().unwrap(), UPLOAD.len()).await;
    node.continue_upload(&upload, 0, UPLOAD).await;
    node.uploaded_text(&upload).await;
    let uploaded = node.query("upload_v1_list").await[0]["films"][0]["content_id"].take();
    assert!(node.stop().1.success());

    let node = Node::start(&delayed);
    let delay = DelayGuard::of(&node);
    node.shard_addr().await;
    stdout(node.run(&["upload", "revoke", "anna", "--remove"]).await);
    assert_eq!(node.curl_content(uploaded.as_str().unwrap()).await.status, 404);
    node.signal(Signal::SIGKILL);
    drop(delay);
    node.wait_exit();

    let node = Node::start(&delayed);
    let delay = DelayGuard::of(&node);
    node.shard_addr().await;
    assert_eq!(node.curl_content(&removed.id).await.status, 200);
    stdout(node.run(&["content", "remove", &removed.id]).await);
    for id in [&removed.id, uploaded.as_str().unwrap()] {
        assert_eq!(node.curl_content(id).await.status, 404);
    }

    drop(delay);
    node.query_until("relay_v1_status", |status| status["indexing"] == false).await;
    assert_eq!(stored(), before);
    kept.fetch_from(&node).await;
}
