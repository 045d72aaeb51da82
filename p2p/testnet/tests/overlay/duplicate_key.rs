//! Two nodes with one key.

use crate::nodes::{QUIC, poll, start_at, stop_all};
use nsn_p2p::Multiaddr;
use nsn_testnet::Node;
use std::time::Duration;

fn start(n: u8, bootnodes: Vec<Multiaddr>) -> Node {
    start_at(n, &[QUIC], bootnodes, |config| {
        config.peers.duplicate_key_search = Duration::from_millis(500)
    })
}

/// Asserts that each of two nodes with one key reports the address of the other. Takes some seconds,
/// since a search waits whether the connection it made was to its own node.
async fn assert_reported(twins: &[Node; 2]) {
    for (twin, copy) in [(0, 1), (1, 0)] {
        let problem =
            async || twins[twin].problems.list().into_iter().find(|p| p.kind == "duplicate_key");
        let text = poll(10, problem).await.message;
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
