//! Starts and stops single nodes. The secret key of node `n` consists of that byte, 32 times.

use nsn_p2p::{Config, Identity, Multiaddr};
use nsn_testnet::{self as testnet, Node, StaticReputation};
use std::{sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};

/// Listen addresses on a free port of loopback.
pub(crate) const TCP: &str = "/ip4/127.0.0.1/tcp/0";
pub(crate) const QUIC: &str = "/ip4/127.0.0.1/udp/0/quic-v1";

/// Timeout for any condition.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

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

/// Like [`start`], on real sockets.
pub(crate) fn start_at(
    n: u8,
    listen: &[&str],
    bootnodes: Vec<Multiaddr>,
    tweak: impl FnOnce(&mut Config),
) -> Node {
    start(n, bootnodes, |config| {
        config.listen = listen.iter().map(|addr| addr.parse().unwrap()).collect();
        tweak(config);
    })
}

/// Keeps the bursts of authors, but lets a new node have them after two seconds.
pub(crate) fn refill_quickly(config: &mut Config) {
    const SPEED: u32 = 8;
    config.gossip.unbound_saved /= SPEED;
    config.gossip.unbound_messages *= SPEED;
    config.gossip.unbound_bytes *= SPEED;
}

/// Stops the nodes one after the other. Each must end without an error.
pub(crate) async fn stop_all(nodes: impl IntoIterator<Item = Node>) {
    for node in nodes {
        node.stop().await.unwrap().unwrap();
    }
}

/// Polls a state without notifications until `probe` returns a value, which must happen within
/// [`TIMEOUT`].
pub(crate) async fn poll<T>(every_ms: u64, mut probe: impl AsyncFnMut() -> Option<T>) -> T {
    let polling = async {
        loop {
            if let Some(value) = probe().await {
                return value;
            }
            sleep(Duration::from_millis(every_ms)).await;
        }
    };
    timeout(TIMEOUT, polling).await.unwrap()
}

/// Like [`poll`], until a condition holds.
pub(crate) async fn poll_until(every_ms: u64, mut holds: impl AsyncFnMut() -> bool) {
    poll(every_ms, async || holds().await.then_some(())).await;
}
