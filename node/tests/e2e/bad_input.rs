//! Invalid input from operators, clients and peers, and the resulting errors.

use std::{fs, net::UdpSocket, os::unix::fs::symlink};

use jsonrpsee::rpc_params;
use serde_json::Value;

use crate::harness::{Node, Setup, free_port, get, make_file, origin, publish, run};

/// Runs `nsn-node` with arguments that must fail, and returns its standard error.
async fn refused(args: &[&str]) -> String {
    let out = run(args).await;
    assert!(!out.status.success(), "{args:?} was accepted");
    String::from_utf8_lossy(&out.stderr).into_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_flags_and_settings_give_one_line_errors() {
    let dir = tempfile::tempdir().unwrap();
    let text = refused(&["--relay-cache-size", "many"]).await;
    assert!(text.contains("relay-cache-size") && text.contains("GiB"), "{text}");
    let text = refused(&["--dev", "--region", "Über"]).await;
    assert!(text.contains("1 to 32"), "{text}");
    let text = refused(&["--overlay-bootnodes", "here"]).await;
    assert!(text.contains("overlay-bootnodes"), "{text}");
    let text = refused(&["--no-overlay", "--relay"]).await;
    assert!(text.contains("--no-overlay") && text.contains("--relay"), "{text}");

    let config = dir.path().join("nsn.toml");
    fs::write(&config, "[shards]\nlisten = 5\n").unwrap();
    let text = refused(&["--dev", "--nsn-config", config.to_str().unwrap()]).await;
    assert!(text.contains("nsn.toml") && text.contains("listen"), "{text}");
    let text = refused(&["--dev", "--nsn-config", "/does/not/exist.toml"]).await;
    assert!(text.contains("/does/not/exist.toml"), "{text}");

    let bootnode = format!("/ip4/127.0.0.1/tcp/{}", free_port());
    let text = refused(&["--dev", "--tmp", "--overlay-bootnodes", &bootnode]).await;
    assert!(text.contains("/p2p/"), "a bootnode without its PeerId: {text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn unwritable_data_directory_is_named() {
    let dir = tempfile::tempdir().unwrap();
    // A file in place of the directory, since permissions do not stop tests that run as root.
    fs::write(dir.path().join("chains"), b"").unwrap();
    let base = dir.path().to_str().unwrap();
    let text =
        refused(&["--dev", "--base-path", base, "--rpc-port=0", "--port=0", "--no-prometheus"])
            .await;
    assert!(text.contains("chains") && text.contains("--base-path"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_inbox_only_affects_publishing() {
    let setup = Setup::validator(&["--super-node"]);
    fs::create_dir(&setup.base).unwrap();
    symlink(setup.base.with_file_name("not-mounted"), setup.base.join("inbox")).unwrap();
    let node = Node::start(&setup);
    node.wait_height(1).await;
    let error = node.try_call("content_v1_inbox", rpc_params![]).await.unwrap_err().to_string();
    assert!(error.contains("inbox") && error.contains("mounted"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn port_in_use_is_named_beside_running_chain() {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap();
    let mut setup = Setup::validator(&["--relay"]);
    *setup.value("--shard-listen-addr") = address.to_string();
    let node = Node::start(&setup);
    let line = node.wait_log(&format!("UDP {address} is in use by another program"));
    assert!(line.contains("--shard-listen-addr"), "{line}");
    node.wait_height(2).await;
    // The service starts by itself once the port is free.
    drop(socket);
    node.shard_addr().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_regular_files_of_the_inbox_are_published() {
    let dir = tempfile::tempdir().unwrap();
    let origin = origin();
    let inbox = origin.query("content_v1_inbox").await;
    let inbox = std::path::PathBuf::from(inbox.as_str().unwrap());
    make_file(&dir.path().join("secret"), 100);
    symlink(dir.path().join("secret"), inbox.join("link")).unwrap();
    origin.shard_addr().await;
    for name in ["../secret", "/etc/hostname", "link", "missing.mp4", ""] {
        let error = origin.try_call("content_v1_publish", rpc_params![name]).await.unwrap_err();
        assert!(error.to_string().contains("inbox"), "{name}: {error}");
        let jsonrpsee::core::ClientError::Call(refusal) = &error else { panic!("{error}") };
        assert_eq!(refusal.code(), nsn_client::api::code::BAD_ARGUMENT, "{name}: {error}");
    }
    assert_eq!(origin.query("content_v1_list").await, serde_json::json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn safe_rpc_refuses_unsafe_methods() {
    let node = Node::start(&Setup::dev(&["--super-node", "--rpc-methods=safe"]));
    node.try_call("content_v1_inbox", rpc_params![]).await.unwrap_err();
    node.query_until("p2p_v1_status", |_| true).await;
    for (method, params) in [
        ("content_v1_publish", rpc_params!["x"]),
        ("content_v1_publishProgress", rpc_params!["x"]),
        ("content_v1_cancelPublish", rpc_params!["x"]),
        ("content_v1_remove", rpc_params!["00".repeat(32)]),
        ("node_v1_failedDials", rpc_params![]),
        ("node_v1_problems", rpc_params![]),
        ("p2p_v1_peers", rpc_params![]),
        ("p2p_v1_peer", rpc_params!["00".repeat(32)]),
        ("p2p_v1_breakers", rpc_params![]),
        ("p2p_v1_bans", rpc_params![]),
        ("p2p_v1_ban", rpc_params!["8.8.8.8"]),
        ("p2p_v1_unban", rpc_params!["8.8.8.8"]),
        ("p2p_v1_publish", rpc_params!["tasks", "0x00"]),
        ("relay_v1_pin", rpc_params!["00".repeat(32)]),
        ("relay_v1_unpin", rpc_params!["00".repeat(32)]),
        ("relay_v1_purge", rpc_params!["00".repeat(32)]),
        ("relay_v1_drain", rpc_params![]),
    ] {
        node.refuses(method, params, "unsafe").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_content_and_wrong_peer_are_errors() {
    let dir = tempfile::tempdir().unwrap();
    let origin = origin();
    let from = origin.shard_addr().await;
    let out = dir.path().join("out");
    let text = get(&"00".repeat(32), &from, &out).await.unwrap_err();
    assert!(text.contains("not found"), "{text}");
    assert!(!out.exists());

    let text = get("1234", &from, &out).await.unwrap_err();
    assert!(text.contains("64 hex digits"), "{text}");

    let stranger = Node::start(&Setup::dev(&["--super-node"]));
    let wrong_key = stranger.shard_addr().await;
    let peer = wrong_key.rsplit('/').next().unwrap();
    let wrong_peer_addr = format!("{}/p2p/{peer}", from.split("/p2p/").next().unwrap());
    let id = origin.publish_film("film", 1000).await.id;
    let text = get(&id, &wrong_peer_addr, &out).await.unwrap_err();
    assert!(text.contains("invalid peer certificate"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_shard_is_reported_until_restored_or_republished() {
    let dir = tempfile::tempdir().unwrap();
    let origin = origin();
    let film = origin.publish_film("film", 3 * 1024 * 1024).await;
    let shard = blake3::hash(&fs::read(&film.file).unwrap()[..1024 * 1024]).to_hex().to_string();
    let path = origin.base.join("shards").join(&shard[..2]).join(&shard);
    let intact = fs::read(&path).unwrap();
    let mut bytes = intact.clone();
    bytes[500_000] ^= 1;
    fs::write(&path, bytes).unwrap();

    let out = dir.path().join("out");
    let text = get(&film.id, &origin.shard_addr().await, &out).await.unwrap_err();
    assert!(text.contains(&format!("cannot fetch shard {shard}")), "{text}");
    assert!(!out.exists(), "no file with wrong content");
    let damaged = |list: &Value| list[0]["damaged_shards"] == 1;
    origin.query_until("content_v1_list", damaged).await;
    let named = |problems: &Value| {
        let problems = problems.as_array().unwrap().iter();
        let mut damaged = problems.filter(|problem| problem["kind"] == "content_damaged");
        damaged.any(|problem| problem["message"].as_str().unwrap().contains("film"))
    };
    origin.query_until("node_v1_problems", named).await;

    // From a backup, without a restart.
    fs::write(&path, &intact).unwrap();
    film.fetch_from(&origin).await;

    fs::remove_file(&path).unwrap();
    publish(&origin, &film.file).await;
    film.fetch_from(&origin).await;
}
