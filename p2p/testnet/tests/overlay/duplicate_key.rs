//! Two nodes with one key.

use crate::nodes::{start_with, stop_all};
use nsn_p2p::{Config, Multiaddr};
use nsn_testnet::{self as testnet, Node};
use std::time::Duration;
use tokio::time::timeout;

fn start(n: u8, bootnodes: Vec<Multiaddr>) -> Node {
    let listen = vec!["/ip4/127.0.0.1/udp/0/quic-v1".parse().unwrap()];
    let mut config = Config { listen, ..testnet::config() };
    config.bootstrap.bootnodes = bootnodes;
    config.peers.duplicate_key_search = Duration::from_millis(500);
    start_with(n, config)
}

/// The message about a duplicate key. There is no notification, so this polls every 10 ms.
async fn message(node: &Node) -> String {
    let reported = async {
        loop {
            let problem = node.problems.list().into_iter().find(|p| p.kind == "duplicate_key");
            match problem {
                Some(problem) => return problem.message,
                None => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        }
    };
    timeout(Duration::from_secs(60), reported).await.unwrap()
}

/// Asserts that each of two nodes with one key reports the address of the other. Takes some seconds,
/// since a search waits whether the connection it made was to its own node.
async fn assert_reported(twins: &[Node; 2]) {
    for (twin, copy) in [(0, 1), (1, 0)] {
        let text = message(&twins[twin]).await;
        let address = twins[copy].address().await.unwrap().to_string();
        let address = address.split("/p2p/").next().unwrap().to_owned();
        assert!(
            text.contains(&address) && text.contains(&twins[0].peer_id().to_string()),
            "{text}"
        );
    }
}

#[tokio::test]
async fn both_nodes_with_one_key_report_it() {
    let other = start(1, vec![]);
    let bootnodes = vec![other.address().await.unwrap()];
    let original = start(2, bootnodes.clone());
    other.wait_for("the first node", |c| c.routing_table == 1).await.unwrap();
    let twins = [original, start(2, bootnodes)];
    assert_reported(&twins).await;
    assert!(other.problems.list().is_empty());
    stop_all(twins.into_iter().chain([other])).await;
}

#[tokio::test]
async fn nodes_that_start_together_report_their_key() {
    let other = start(1, vec![]);
    let bootnodes = vec![other.address().await.unwrap()];
    let twins = [start(2, bootnodes.clone()), start(2, bootnodes)];
    assert_reported(&twins).await;
    stop_all(twins.into_iter().chain([other])).await;
}
