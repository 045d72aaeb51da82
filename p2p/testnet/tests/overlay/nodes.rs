//! Starts and stops single nodes. The secret key of node `n` consists of that byte, 32 times.

use nsn_p2p::{Config, Identity, Multiaddr};
use nsn_testnet::{self as testnet, Node, StaticReputation};
use std::sync::Arc;

pub(crate) fn identity(n: u8) -> Identity {
    Identity::from_secret([n; 32]).unwrap()
}

/// A node with the testnet's configuration, changed by `tweak`.
pub(crate) fn start(n: u8, bootnodes: Vec<Multiaddr>, tweak: impl FnOnce(&mut Config)) -> Node {
    start_on(&Arc::default(), n, bootnodes, tweak)
}

/// Like [`start`], with a chain that the test controls.
pub(crate) fn start_on(
    chain: &Arc<StaticReputation>,
    n: u8,
    bootnodes: Vec<Multiaddr>,
    tweak: impl FnOnce(&mut Config),
) -> Node {
    let mut config = testnet::config();
    config.bootstrap.bootnodes = bootnodes;
    tweak(&mut config);
    Node::start(config, identity(n), testnet::GENESIS, chain).unwrap()
}

/// A node with this configuration.
pub(crate) fn start_with(n: u8, config: Config) -> Node {
    Node::start(config, identity(n), testnet::GENESIS, &Arc::default()).unwrap()
}

/// Stops the nodes one after the other. Each must end without an error.
pub(crate) async fn stop_all(nodes: impl IntoIterator<Item = Node>) {
    for node in nodes {
        node.stop().await.unwrap().unwrap();
    }
}
