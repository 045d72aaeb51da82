//! Test support: the settings and the chain of a node that runs in a test. The crate `nsn-testnet`
//! starts such nodes.

use crate::{AddressPolicy, Config, Multiaddr};
use libp2p::multiaddr::Protocol;
pub use nsn_base::simulated_chain::{GENESIS, StaticReputation};
use std::time::Duration;

/// Configuration of a testnet node: in-process transport on a free port, any address, and shorter
/// intervals where the defaults would delay a test.
pub fn config() -> Config {
    let mut config = Config {
        listen: vec![Multiaddr::empty().with(Protocol::Memory(0))],
        address_policy: AddressPolicy::Any,
        tick: Duration::from_millis(100),
        ..Config::default()
    };
    config.bootstrap.retry_base = Duration::from_millis(200);
    config.bootstrap.ask_every = Duration::from_secs(1);
    config.dht.retry_base = Duration::from_millis(200);
    config.dht.sweep.collect = Duration::from_millis(50);
    config.dht.sweep.moved_settle = Duration::from_millis(200);
    config.peers.breaker.base = Duration::from_millis(200);
    config.peers.breaker.max_alone = Duration::from_secs(1);
    config.peers.breaker.max = Duration::from_secs(2);
    config.peers.breaker.settle = Duration::from_millis(500);
    // Its connections would appear in the counts that tests compare.
    config.peers.duplicate_key_search = Duration::ZERO;
    config.gossip.heartbeat = Duration::from_millis(200);
    config
}

/// Dependencies of a node whose secret key consists of the byte `n`.
#[cfg(test)]
pub(crate) fn deps(n: u8) -> crate::Deps {
    let chain = std::sync::Arc::new(StaticReputation::default());
    crate::Deps {
        identity: crate::Identity::from_secret([n; 32]).unwrap(),
        genesis_hash: GENESIS,
        reputation_changed: chain.changed(),
        reputation: chain,
        metrics: crate::Metrics::unregistered().unwrap(),
        problems: nsn_base::Problems::default(),
    }
}

/// A connection gate without bans.
#[cfg(test)]
pub(crate) fn gate(config: &Config, deps: &crate::Deps) -> nsn_gate::ConnectionGate {
    let (local, metrics) = (deps.identity.peer_id(), deps.metrics.gate.clone());
    let (ban_sender, _) = tokio::sync::watch::channel(Vec::new());
    nsn_gate::ConnectionGate::new(config.gate(), local, Vec::new(), ban_sender, metrics)
}
