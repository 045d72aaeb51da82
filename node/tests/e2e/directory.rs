//! Announcing of stored blobs to the directory.

use std::{fs, path::Path, time::Instant};

use jsonrpsee::rpc_params;
use serde_json::Value;

use crate::harness::{Node, Setup};

/// Writes `count` small blobs into a relay's cache directory, as an earlier run would have.
fn fill_cache(base: &Path, count: u32) {
    let cache = base.join("relay");
    for n in 0..count {
        let blob = n.to_le_bytes();
        let name = blake3::hash(&blob).to_hex();
        let folder = cache.join(&name[..2]);
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join(name.as_str()), blob).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_provides_10000_cached_blobs_within_seconds() {
    let setup = Setup::dev(&["--alice", "--relay"]);
    fill_cache(&setup.base, 12_000);
    let node = Node::start(&setup);
    node.shard_addr().await;
    let start = Instant::now();
    let full = |status: &Value| status["provided"] == 10_000;
    node.query_until("p2p_v1_dhtStatus", full).await;
    let took = start.elapsed();
    assert!(took.as_secs() < 20, "{took:?}");
    eprintln!("provided 10,000 blobs in {took:?}");
    // The cache has more blobs than the directory may provide. Nothing is evicted from either.
    let status = node.query("relay_v1_status").await;
    assert_eq!(status["relay"]["cache"]["entries"], 12_000);
    assert_eq!(node.metric("nsn_relay_directory_failures_total"), 0.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_overlay_provides_stored_blobs_again() {
    let args = ["--alice", "--super-node", "--rpc-methods=unsafe", "--test-panic", "overlay=4"];
    let node = Node::start(&Setup::dev(&args));
    node.publish_film("film", 2_500_000).await;
    node.wait_log("panicked: asked for by --test-panic");
    // The manifest and three shards, after the restart.
    let provided = |status: &Value| status["provided"] == 4;
    node.query_until("p2p_v1_dhtStatus", provided).await;
    assert!(node.stop().1.success());
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_fetches_unlisted_shards_of_a_chain_peer() {
    let setup = Setup::dev(&["--super-node"]);
    let origin = Node::start(&setup.with_settings("overlay.dht.max_kept = 2"));
    let setup = Setup::dev(&["--relay"]);
    let relay = Node::start(&setup.with_each("--bootnodes", &origin.chain_addrs().await));
    // The overlay has no bootnode, and finds its first peer through that of the chain.
    relay.wait_overlay_peers(1).await;

    let film = origin.publish_film("film", 5_000_000).await;
    relay.wait_providers(&film.id).await;
    film.fetch_from(&relay).await;
    let is_full = |problems: &Value| problems.to_string().contains("directory_full");
    origin.query_until("node_v1_problems", is_full).await;

    let announced = origin.query("content_v1_announced").await;
    assert_eq!(announced[0]["content_id"], film.id, "also its own");
    // An empty list would look like a node without content.
    relay.refuses("content_v1_list", rpc_params![], "--super-node").await;
    origin.refuses("content_v1_list", rpc_params![(), 0], "at least 1").await;
}
