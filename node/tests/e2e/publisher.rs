//! The `content` commands, as a publisher uses them with a running node.

use std::{
    collections::BTreeSet,
    fs,
    net::{Ipv6Addr, UdpSocket},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use jsonrpsee::rpc_params;
use nix::sys::signal::Signal;
use serde_json::Value;

use crate::harness::{
    Film, NODE, Node, Setup, TIMEOUT, files, get, make_file, outcome, publish, run, same,
    signal_to, stdout,
};

/// Starts a super-node whose shard service listens on all addresses, of both families if this machine
/// has IPv6.
fn super_node() -> Node {
    let mut setup = Setup::dev(&["--super-node", "--rpc-methods=unsafe"]);
    let any = if has_ipv6() { "[::]" } else { "0.0.0.0" };
    let shards = setup.value("--shard-listen-addr");
    *shards = shards.replace("127.0.0.1", any);
    Node::start(&setup)
}

fn has_ipv6() -> bool {
    UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn film_is_published_once_fetched_anywhere_and_removed() {
    let dir = tempfile::tempdir().unwrap();
    let node = super_node();
    let [film, copy, target] =
        ["film.mp4", "copy.mp4", "8f3a77c0"].map(|name| dir.path().join(name));
    make_file(&target, 2_500_000);
    fs::copy(&target, &copy).unwrap();
    // Programs that manage files leave links with their names.
    std::os::unix::fs::symlink(&target, &film).unwrap();
    let published = publish(&node, &film).await;
    assert_eq!((&published["known_as"], &published["temporary"]), (&().into(), &false.into()));
    let listed = node.query("content_v1_list").await;
    assert_eq!([&listed[0]["name"], &listed[0]["media_type"]], ["film.mp4", "video/mp4"]);
    let stored = files(&node.base.join("shards"));
    let again = publish(&node, &copy).await;
    assert_eq!(again["content_id"], published["content_id"]);
    assert_eq!(again["known_as"], "film.mp4");
    assert_eq!(files(&node.base.join("shards")), stored);

    // As copied from a web page or a transaction, and as the beginning of the id.
    let id = published["content_id"].as_str().unwrap();
    let folder = dir.path().join("films");
    fs::create_dir(&folder).unwrap();
    for id in [format!(" 0x{} ", id.to_uppercase()), id[..12].to_owned()] {
        stdout(node.run(&["content", "get", &id, "-o", folder.to_str().unwrap()]).await);
    }
    assert_eq!(files(&folder), BTreeSet::from(["film.mp4".into()]), "complete, so kept");
    assert!(same(&film, &folder.join("film.mp4")));
    let out = node.run(&["content", "get", id, "-o", "-"]).await;
    assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
    assert!(out.stdout == fs::read(&film).unwrap(), "the content and nothing else");
    let status = node.query("relay_v1_status").await;
    let addrs: Vec<_> =
        status["listen_addrs"].as_array().unwrap().iter().map(|a| a.as_str().unwrap()).collect();
    let loopback = ["/ip4/127.0.0.1/", "/ip6/::1/"];
    for ip in &loopback[..if has_ipv6() { 2 } else { 1 }] {
        let from = addrs.iter().find(|addr| addr.starts_with(ip));
        let from = from.unwrap_or_else(|| panic!("no {ip} in {addrs:?}"));
        Film { file: film.clone(), id: id.to_owned() }.fetch(from).await;
    }

    // The beginning of an id may be that of another film.
    for command in [["content", "remove"], ["relay", "deny"]] {
        let out = run(&[&command[..], &[&id[..12], "--rpc-url", &node.rpc_url]].concat()).await;
        let error = String::from_utf8_lossy(&out.stderr);
        assert!(!out.status.success() && error.contains(&format!("{id} (film.mp4)")), "{error}");
    }
    let removed = outcome(node.run(&["content", "remove", id, "--json"]).await).unwrap();
    assert_eq!((&removed["name"], &removed["shards"]), (&"film.mp4".into(), &3.into()));
    assert_eq!(node.query("content_v1_list").await, serde_json::json!([]));
    assert_eq!(files(&node.base.join("shards")), BTreeSet::from(["lock".into(), "probe".into()]));
    let error = get(id, &node.shard_addr().await, &folder.join("gone")).await.unwrap_err();
    assert!(error.contains("not found"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_publication_leaves_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let node = super_node();
    node.shard_addr().await;
    let before = files(&node.base.join("shards"));
    // Takes seconds to read, but no room on the disk.
    let film = dir.path().join("film.mp4");
    fs::File::create(&film).unwrap().set_len(4 << 30).unwrap();
    let mut client = Command::new(&*NODE)
        .args(["content", "publish", film.to_str().unwrap(), "--rpc-url", &node.rpc_url])
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let is_running = |progress: &Value| progress.is_object();
    node.call_until("content_v1_publishProgress", rpc_params!["film.mp4"], is_running).await;
    // Like Ctrl-C.
    signal_to(&client, Signal::SIGINT);
    let interrupted = Instant::now();
    while client.try_wait().unwrap().is_none() {
        assert!(interrupted.elapsed() < TIMEOUT);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let took = interrupted.elapsed();
    let out = client.wait_with_output().unwrap();
    let text = String::from_utf8_lossy(&out.stderr);
    assert!(!out.status.success() && text.contains("was not published"), "{text}");
    assert!(took < Duration::from_secs(10), "{took:?}");
    let progress = node.call("content_v1_publishProgress", rpc_params!["film.mp4"]).await;
    assert!(progress.is_null(), "{progress}");
    assert_eq!(files(&node.base.join("shards")), before);
    assert!(files(&node.base.join("inbox")).is_empty());
}
