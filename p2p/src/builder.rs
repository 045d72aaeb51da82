//! Builds the handles and the driver from the configuration.

use crate::{
    BuildError, Config, Deps, Driver, Overlay, PeersHandle, dht,
    driver::{DomainChannels, Inputs},
    gossip, nat,
    peers::Changes,
    shards,
};
use nsn_base::Tasks;
use std::sync::{Arc, OnceLock};
use tokio::sync::{mpsc, watch};

/// Builds the handles and the driver. Nothing runs before [`Driver::run`]; commands are queued
/// until then.
pub fn build(config: Config, deps: Deps) -> Result<(Overlay, Driver), BuildError> {
    let logs = gossip::Logs::new(&config.gossip, &deps.metrics.gossip, config.dir.as_deref());
    build_with_logs(config, deps, logs)
}

/// Like [`build`], with logs of gossip that outlast this overlay.
pub fn build_with_logs(
    config: Config,
    deps: Deps,
    logs: gossip::Logs,
) -> Result<(Overlay, Driver), BuildError> {
    config.validate()?;
    let metrics = &deps.metrics;
    let (gossip, gossip_ends) = gossip::channels(&config.gossip, &metrics.gossip, logs);
    // Each caller that may wait for a lookup can also have a command in the queue.
    let dht_queue = config.command_queue.max(config.dht.max_waiting);
    let (dht, dht_ends) = dht::channel(dht_queue, &metrics.dht);
    let (calls, peer_calls) = mpsc::channel(config.command_queue);
    let (change_sender, changes) = watch::channel(Changes::default());
    let peers =
        PeersHandle { calls, changes, local: deps.identity.peer_id(), metrics: metrics.clone() };
    let (nat, nat_ends) = nat::channel(config.command_queue, metrics.commands_refused.clone());
    let (shards, shard_requests) = shards::channel(&config.shards, config.command_queue, metrics);
    let reputation = deps.reputation_changed.clone();
    let banned = Arc::new(OnceLock::new());
    let driver = Driver {
        config,
        deps,
        inputs: Inputs {
            gossip: gossip_ends.commands,
            dht: dht_ends,
            peers: peer_calls,
            nat: nat_ends,
            shards: shard_requests,
            reputation,
        },
        channels: DomainChannels {
            logs: gossip_ends.logs,
            changes: change_sender,
            acceptor: shards.acceptor.clone(),
        },
        banned: banned.clone(),
        tasks: Tasks::default(),
    };
    Ok((Overlay { gossip, dht, peers, nat, shards, banned }, driver))
}
