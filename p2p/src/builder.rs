//! Builds the handles and the driver from the configuration, without I/O.

use crate::{
    BuildError, Config, Driver, Identity, Metrics, Overlay, Reputation, dht, gossip, nat, peers,
    shards,
};
use nsn_base::{Problems, Tasks};
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;

/// Dependencies that the node passes to the overlay.
pub struct Deps {
    /// Network key of the node.
    pub identity: Identity,
    /// Hash of the chain's genesis block.
    pub genesis_hash: [u8; 32],
    /// Reputation from the chain.
    pub reputation: Arc<dyn Reputation>,
    /// Changes whenever the answers of `reputation` may have changed.
    pub reputation_changed: watch::Receiver<u64>,
    /// Metrics, registered once and shared by every overlay that the process builds.
    pub metrics: Metrics,
    /// Receives the problems that the operator can fix: `duplicate_key` and `no_shard_address`.
    pub problems: Problems,
}

/// Builds the handles and the driver. Nothing runs before [`Driver::run`]; commands are queued
/// until then.
pub fn build(config: Config, deps: Deps) -> Result<(Overlay, Driver), BuildError> {
    config.validate()?;
    let metrics = &deps.metrics;
    let (gossip, gossip_ends) = gossip::channels(&config.gossip, &metrics.gossip);
    // Each caller that may wait for a lookup can also have a command in the queue.
    let dht_queue = config.command_queue.max(config.dht.max_waiting);
    let (dht, dht_ends) = dht::channel(dht_queue, &metrics.dht);
    let (peers, peer_ends) = peers::channel(config.command_queue, deps.identity.peer_id(), metrics);
    let (nat, nat_ends) = nat::channel(config.command_queue, metrics.commands_refused.clone());
    let (shards, shard_ends) = shards::channel(&config.shards, config.command_queue, metrics);
    let banned = Arc::new(OnceLock::new());
    let driver = Driver {
        config,
        deps,
        gossip: gossip_ends,
        dht: dht_ends,
        peers: peer_ends,
        nat: nat_ends,
        shards: shard_ends,
        banned: banned.clone(),
        tasks: Tasks::default(),
    };
    Ok((Overlay { gossip, dht, peers, nat, shards, banned }, driver))
}
