//! The tasks that keep a chain's node healthy, beyond those of the SDK's template.

use sc_consensus_grandpa::SharedVoterState;
use sc_service::{Configuration, SpawnTaskHandle, error::Error as ServiceError};
use tokio::sync::watch;

use super::{
    application, disk,
    ending::Ending,
    health, partial, prepare, rounds,
    voters::{Authorities, SilentValidators, Voters},
};
use crate::client::ChainHandles;

/// Dependencies of [`spawn`].
pub(super) struct Params {
    pub(super) voter_state: SharedVoterState,
    pub(super) authorities: Authorities,
    pub(super) silent_validators: watch::Sender<SilentValidators>,
    /// The region that the operator has set. `None` if this is no relay.
    pub(super) relay_region: Option<String>,
    pub(super) ending: Ending,
}

/// Starts the tasks. Fails if a metric cannot be registered.
pub(super) fn spawn(
    config: &Configuration,
    chain: &ChainHandles,
    params: Params,
    spawner: &SpawnTaskHandle,
) -> Result<(), ServiceError> {
    let Params { voter_state, authorities, silent_validators, relay_region, ending } = params;
    let is_validator = config.role.is_authority();
    let base_path = config.base_path.path().into();

    // With `--no-prometheus`, the metrics go to a registry that is never exported.
    let registry = config.prometheus_registry().cloned().unwrap_or_default();
    let disk =
        disk::Watch::new(partial::data_dir(config), base_path, &registry, chain.problems.clone())?;
    spawner.spawn_blocking("disk-space", None, disk.run(ending));

    let observer = health::Observer {
        client: chain.client.clone(),
        keystore: is_validator.then(|| chain.keystore.clone()),
        overlay_key: chain.network.local_peer_id().into_ed25519(),
        region: relay_region,
    };
    let metrics = health::Metrics::new(&registry, is_validator).map_err(application)?;
    let health = health::watch(
        observer,
        chain.clone(),
        !config.disable_grandpa,
        silent_validators.subscribe(),
        metrics,
    );
    spawner.spawn_blocking("chain-health", None, health);

    let voters = Voters { chain: chain.clone(), state: voter_state.clone(), authorities };
    spawner.spawn_blocking("watch-voters", None, voters.watch(silent_validators));

    let pruning = rounds::prune(chain.client.clone(), voter_state, chain.slot);
    spawner.spawn_blocking("prune-rounds", None, pruning);
    spawner.spawn_blocking("prepare-runtime", None, prepare::run(chain.client.clone()));
    #[cfg(target_os = "linux")]
    spawner.spawn_blocking(
        "dead-connections",
        None,
        super::dead_connections::run(chain.network.clone()),
    );

    Ok(())
}
