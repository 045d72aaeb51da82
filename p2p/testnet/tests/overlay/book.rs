//! The peer book: a restarted node finds the network from its saved peers.

use crate::nodes::{identity, start, start_on};
use nsn_p2p::{Multiaddr, Standing};
use nsn_testnet::{self as testnet, Node, Testnet};
use std::{
    cell::Cell,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

/// A testnet whose nodes have their own folders.
async fn net(count: u8, folder: &Path) -> (Testnet, Vec<PathBuf>) {
    let folders: Vec<PathBuf> = (0..count).map(|n| folder.join(n.to_string())).collect();
    let next = Cell::new(0);
    let net = Testnet::start(count, |config| {
        config.dir = Some(folders[next.replace(next.get() + 1)].clone());
    });
    (net.await.unwrap(), folders)
}

/// Waits until a node's book contains this number of peers.
async fn wait_for_book(node: &Node, peers: f64) {
    node.wait_for_metric("nsn_p2p_book_peers", peers).await.unwrap();
}

#[tokio::test]
async fn restarted_node_rejoins_without_a_bootnode() {
    let dir = tempfile::tempdir().unwrap();
    let (mut net, folders) = net(5, dir.path()).await;
    wait_for_book(&net.nodes[3], 4.0).await;
    net.nodes.remove(3).stop().await.unwrap().unwrap();
    let bootnode = net.nodes.remove(0);
    let stopped = bootnode.peer_id();
    bootnode.stop().await.unwrap().unwrap();
    for node in &net.nodes {
        node.wait_for("those that left to be gone", |c| c.connected == 2).await.unwrap();
    }

    let restarted =
        start_on(&net.reputation, 4, vec![], |config| config.dir = Some(folders[3].clone()));
    restarted.wait_for("the network", |c| c.connected == 3 && c.routing_table >= 3).await.unwrap();
    // No other node knew its address, so it dialled the peers itself.
    let peers = restarted.overlay.peers.connected_peers().await.unwrap();
    assert!(peers.iter().any(|peer| peer.direction == "outbound"), "{peers:?}");
    // The stopped peer is still in the book, with its failures.
    let known = restarted.overlay.peers.known_peer(stopped).await.unwrap();
    assert!(!known.connected);
    assert!(known.book.unwrap().failures > 0);
    for node in &net.nodes {
        let view = restarted.overlay.peers.known_peer(node.peer_id()).await.unwrap();
        assert!(view.connected && view.book.is_some_and(|book| book.successes >= 2));
    }
    restarted.stop().await.unwrap().unwrap();
    net.stop().await.unwrap();
}

#[tokio::test]
async fn garbage_book_is_quarantined_and_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("peers.json");
    fs::write(&path, "{ \"peers\": [ garbage").unwrap();
    let other = start(1, vec![], |_| {});
    let node = start(2, vec![other.address().await.unwrap()], |config| {
        config.dir = Some(dir.path().to_owned())
    });
    wait_for_book(&node, 1.0).await;
    assert!(path.with_extension("bad").exists() && !path.exists());
    node.stop().await.unwrap().unwrap();
    let written = fs::read_to_string(&path).unwrap();
    assert!(written.contains(&other.peer_id().to_string()), "{written}");
    other.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn invalid_entries_of_the_file_are_dropped_and_counted() {
    let dir = tempfile::tempdir().unwrap();
    let peer = |peer: String, address: &str| {
        format!(
            r#"{{"peer":"{peer}","last_success_ms":1,"successes":1,"failures":0,
            "addresses":[{{"address":"{address}"}}]}}"#
        )
    };
    let now = nsn_base::clock::unix_ms();
    let good = peer(identity(3).peer_id().to_string(), "/memory/77");
    let good = good.replace("\"last_success_ms\":1", &format!("\"last_success_ms\":{now}"));
    // PeerId of an RSA key, from libp2p's specification.
    let rsa = "QmYyQSo1c1Ym7orWxLYvCrM2EmxFTANf8wXmmE7DWjhx5N".to_owned();
    let peers = [
        "17".to_owned(),
        peer(rsa, "/memory/1"),
        peer(identity(2).peer_id().to_string(), "/memory/1"),
        peer(identity(1).peer_id().to_string(), "/ip4/0.0.0.0/tcp/1"),
        good.clone(),
        good.replace(&identity(3).peer_id().to_string(), &identity(4).peer_id().to_string()),
    ];
    fs::write(dir.path().join("peers.json"), format!("{{\"peers\":[{}]}}", peers.join(",")))
        .unwrap();
    let node = start(2, vec![], |config| {
        config.dir = Some(dir.path().to_owned());
        config.peers.book.peers = 1;
    });
    wait_for_book(&node, 1.0).await;
    for reason in ["malformed", "key_type", "own_key", "no_address", "surplus"] {
        let sample = format!("nsn_p2p_book_dropped_total{{reason=\"{reason}\"}}");
        assert_eq!(node.metric(&sample), 1.0, "{sample}");
    }
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn graylisted_and_foreign_peers_are_not_stored() {
    let dir = tempfile::tempdir().unwrap();
    let (net, _) = net(3, dir.path()).await;
    let (watcher, subject) = (&net.nodes[1], &net.nodes[2]);
    wait_for_book(watcher, 2.0).await;
    let bad = Standing { seeder: 100, ..Standing::NEUTRAL };
    net.reputation.set(subject.identity.key(), Some(bad));
    watcher
        .wait_for("the peer to leave", |c| c.connected == 1 && c.routing_table == 1)
        .await
        .unwrap();
    let known = watcher.overlay.peers.known_peer(subject.peer_id()).await.unwrap();
    assert_eq!((known.book, known.reputation), (None, Some(bad)));

    let foreign = Node::start(testnet::config(), identity(99), [9; 32], &Arc::default()).unwrap();
    let addr: Multiaddr = foreign.address().await.unwrap();
    watcher.overlay.peers.connect(addr).await.unwrap();
    watcher.wait_for("the stranger to leave", |c| c.connected == 1).await.unwrap();
    assert_eq!(watcher.overlay.peers.known_peer(foreign.peer_id()).await.unwrap().book, None);
    foreign.stop().await.unwrap().unwrap();
    net.stop().await.unwrap();
}
