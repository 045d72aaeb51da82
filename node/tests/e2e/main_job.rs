//! Publishing on a super-node and fetching through a relay.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
};

use serde_json::Value;

use crate::harness::{
    Film, NODE, Node, Setup, files, get, is_listening, make_file, origin, publish, relay_setup,
    run, same, start_relay,
};

#[tokio::test(flavor = "multi_thread")]
async fn one_process_does_the_whole_job() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(&Setup::validator(&["--super-node", "--relay"]));
    let file = dir.path().join("film.mp4");
    make_file(&file, 3_500_000);
    let published = publish(&node, &file).await;
    assert_eq!(published["total_len"], 3_500_000);
    assert_eq!(published["shards"], 4);
    let id = published["content_id"].as_str().unwrap();

    let out = dir.path().join("back.mp4");
    let from = node.shard_addr().await;
    // As an interrupted download leaves it: two shards, and half of the third.
    let part = dir.path().join(format!("back.mp4.{id}.part"));
    fs::write(&part, &fs::read(&file).unwrap()[..2_500_000]).unwrap();
    let fetched = get(id, &from, &out).await.unwrap();
    assert!(same(&file, &out));
    assert!(!part.exists());
    assert_eq!(fetched["media_type"], "video/mp4");
    assert_eq!(fetched["resumed_shards"], 2);

    let piped = run(&["content", "get", id, "--from", &from, "-o", "/dev/stdout"]).await;
    assert!(piped.status.success(), "{}", String::from_utf8_lossy(&piped.stderr));
    assert!(piped.stdout == fs::read(&file).unwrap(), "the content and nothing else");

    // The manifest and each shard are provided, but there is no peer to announce them to.
    let provided = |status: &Value| status["provided"] == 5 && status["unannounced"] == 5;
    node.query_until("p2p_v1_dhtStatus", provided).await;

    let list = node.query("content_v1_list").await;
    assert_eq!(list[0]["content_id"], id);
    assert!(fs::read_dir(node.base.join("inbox")).unwrap().next().is_none(), "inbox is left empty");

    let (took, status, log) = node.stop();
    assert!(!log.contains("Essential task"), "stopping is not a failure; log:\n{log}");
    assert!(status.success(), "{status}; {log}");
    for line in ["is a validator", "is a super-node", "is a relay", "doctor --rpc ws://127.0.0.1:"]
    {
        assert!(log.contains(line), "{line}: {log}");
    }
    assert!(!log.contains("full node") && !log.contains("CPU architecture"), "{log}");
    assert!(log.contains("off-chain services stopped"), "drained before the end: {log}");
    // As docs/install.md promises for validators.
    assert!(took.as_secs() < 5, "{took:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_serves_100_mb_file_again_without_upstream() {
    let origin = origin();
    let relay = start_relay(&origin, &[]).await;
    let film = origin.publish_film("long.mp4", 100 * 1024 * 1024 + 12_345).await;

    let providers = relay.wait_providers(&film.id).await;
    assert_eq!(providers[0]["peer_id"], origin.peer_id().await);

    film.fetch_from(&relay).await;
    let fetches = relay.metric("nsn_relay_upstream_fetches_total");
    assert_eq!(fetches, 102.0, "101 shards and the manifest");

    assert_eq!(film.fetch_from(&relay).await["from_upstream"], 0);
    assert_eq!(
        relay.metric("nsn_relay_upstream_fetches_total"),
        fetches,
        "second fetch asked upstream"
    );
    assert!(relay.metric("nsn_relay_cache_hits_total") >= 102.0);
    assert!(relay.metric("nsn_relay_bytes_served_total") >= 2.0 * 104_000_000.0);

    let announced = relay.query("content_v1_announced").await;
    assert_eq!(announced[0]["content_id"], film.id);
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_killed_in_the_middle_keeps_complete_shards() {
    let dir = tempfile::tempdir().unwrap();
    let origin = origin();
    let setup = relay_setup(&origin, &[]).await;
    let relay = Node::start(&setup);
    relay.wait_overlay_peers(1).await;
    let Film { file, id } = origin.publish_film("film", 60 * 1024 * 1024).await;

    let out = dir.path().join("out");
    let mut viewer = Command::new(&*NODE);
    viewer.args(["content", "get", &id, "--from", &relay.shard_addr().await, "-o"]).arg(&out);
    let mut viewer = viewer.stderr(Stdio::null()).spawn().unwrap();
    // Some of the shards are in the cache, but not all.
    let has_some = |status: &Value| status["relay"]["cache"]["entries"].as_u64() >= Some(5);
    relay.query_until("relay_v1_status", has_some).await;
    relay.sigkill();
    viewer.kill().unwrap();
    viewer.wait().unwrap();
    let complete = complete_files(&setup.base.join("relay"));

    let relay = Node::start(&setup);
    let status = relay.query_until("relay_v1_status", is_listening).await;
    let cached = status["relay"]["cache"]["entries"].as_u64().unwrap();
    assert!(cached >= 5, "complete shards are still cached: {status}");
    assert_eq!(cached, complete, "every complete file is served again");
    relay.wait_overlay_peers(1).await;
    get(&id, &relay.shard_addr().await, &out).await.unwrap();
    assert!(same(&file, &out));
}

/// Number of files in a cache whose name is the hash of their bytes.
fn complete_files(root: &Path) -> u64 {
    let is_complete = |file: &String| {
        let hash = blake3::hash(&fs::read(root.join(file)).unwrap());
        Path::new(file).ends_with(hash.to_string())
    };
    files(root).into_iter().filter(is_complete).count() as u64
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_super_node_provides_its_content() {
    let bootnode = Node::start(&Setup::validator(&[]));
    let setup = Setup::dev(&["--super-node"])
        .with_each("--overlay-bootnodes", &bootnode.overlay_addrs().await);
    let origin = Node::start(&setup);
    origin.wait_overlay_peers(1).await;
    let film = origin.publish_film("film", 2_000_000).await;
    assert!(origin.stop().1.success());

    let origin = Node::start(&setup);
    origin.wait_overlay_peers(1).await;
    let relay = start_relay(&bootnode, &[]).await;
    relay.wait_providers(&film.id).await;
    film.fetch_from(&relay).await;
}
