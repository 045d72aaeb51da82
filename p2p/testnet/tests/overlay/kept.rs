//! State of the directory that survives a restart.

use crate::{
    nodes::{self, stop_all},
    raw::Raw,
};
use nsn_p2p::Config;
use nsn_testnet::{Node, wire::contains_bytes};
use std::{fs, path::Path, time::Duration};

const WRITTEN: &str = "nsn_p2p_kademlia_disk_batches_total";

fn start(secret: u8, folder: &Path, tweak: impl Fn(&mut Config)) -> Node {
    nodes::start(secret, vec![], |config| {
        config.dir = Some(folder.to_owned());
        config.dht.save_every = Duration::from_millis(100);
        tweak(config);
    })
}

fn keys(n: u8) -> impl Iterator<Item = [u8; 32]> {
    (0..n).map(|n| [n; 32])
}

/// Whether a node returns the provider of a key to another peer.
async fn returns_provider(node: &Node, key: [u8; 32], provider: &Raw) -> bool {
    let mut client = Raw::connect(99, node.address().await.unwrap()).await;
    contains_bytes(&client.send_records(&[], &key).await, &provider.peer_id.to_bytes())
}

#[tokio::test]
async fn records_of_others_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(1, dir.path(), |_| {});
    let mut sender = Raw::connect(2, node.address().await.unwrap()).await;
    sender.provide(keys(50)).await;
    node.wait_for_metric(WRITTEN, 1.0).await.unwrap();
    // Records after the last batch are written at shutdown.
    sender.provide([[200; 32]]).await;
    node.stop().await.unwrap().unwrap();

    let node = start(1, dir.path(), |_| {});
    assert!(
        returns_provider(&node, [7; 32], &sender).await
            && returns_provider(&node, [200; 32], &sender).await
    );
    assert_eq!(node.overlay.dht.status().await.unwrap().records, 51);
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn failed_write_is_repeated_without_a_change() {
    let dir = tempfile::tempdir().unwrap();
    // A folder in the place of the temporary file makes each write fail.
    let obstacle = dir.path().join("directory.new");
    fs::create_dir(&obstacle).unwrap();
    let node = start(1, dir.path(), |_| {});
    Raw::connect(2, node.address().await.unwrap()).await.provide(keys(1)).await;
    node.wait_for_metric("nsn_p2p_kademlia_disk_failures_total", 2.0).await.unwrap();
    fs::remove_dir(obstacle).unwrap();
    node.wait_for_metric(WRITTEN, 1.0).await.unwrap();
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn garbage_file_is_quarantined_and_the_node_runs() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("directory.redb");
    fs::write(&path, [0xa5; 10_000]).unwrap();
    let node = start(1, dir.path(), |_| {});
    let mut sender = Raw::connect(2, node.address().await.unwrap()).await;
    assert!(path.with_extension("bad").exists());
    sender.provide(keys(5)).await;
    node.stop().await.unwrap().unwrap();
    let node = start(1, dir.path(), |_| {});
    assert!(returns_provider(&node, [3; 32], &sender).await);
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn table_peers_are_found_without_bootnode_and_book() {
    let dir = tempfile::tempdir().unwrap();
    let others = [2, 3].map(|n| nodes::start(n, vec![], |_| {}));
    let bootnodes = [others[0].address().await.unwrap(), others[1].address().await.unwrap()];
    let node = start(1, dir.path(), |config| config.bootstrap.bootnodes = bootnodes.to_vec());
    for node in others.iter().chain([&node]) {
        node.wait_for("all", |c| c.connected == 2 && c.routing_table == 2).await.unwrap();
    }
    node.stop().await.unwrap().unwrap();
    fs::remove_file(dir.path().join("peers.json")).unwrap();
    for other in &others {
        other.wait_for("the node to be gone", |c| c.connected == 1).await.unwrap();
    }

    let node = start(1, dir.path(), |_| {});
    node.wait_for("the others again", |c| c.routing_table == 2).await.unwrap();
    let reached = "nsn_p2p_kademlia_routing_checks_total{kind=\"kept\",outcome=\"reached\"}";
    assert!(node.metric(reached) >= 1.0, "the second peer may have been learned from the first");
    node.stop().await.unwrap().unwrap();
    stop_all(others).await;
}
