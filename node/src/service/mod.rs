//! The Substrate node: client, block network, consensus and JSON-RPC. It adds the video network
//! through the public interface of [`nsn_service`].

pub mod benchmark;
mod clock;
mod consensus;
mod database;
#[cfg(target_os = "linux")]
mod dead_connections;
mod disk;
mod ending;
mod final_state;
mod first_sync;
mod halt;
mod health;
mod network;
mod notify;
mod offchain_workers;
mod options;
mod partial;
mod pool_events;
mod ports;
mod prepare;
mod rounds;
mod rpc_server;
mod signals;
mod signing;
mod spawner;
mod syncing;
mod tasks;
mod upkeep;
mod voter_streams;
mod voters;
pub(crate) mod wasm;

use std::sync::Arc;

use nsn_runtime::opaque::Block;
use nsn_service::{EffectiveSettings, Host};
use sc_client_api::{Backend as _, HeaderBackend as _};
use sc_network::config::{FullNetworkConfiguration, NetworkBackendType};
use sc_service::{
    ChainType, Configuration, PruningMode, TaskManager, error::Error as ServiceError,
};

pub(crate) use disk::check as check_disk;
pub use options::Options;
pub use partial::{Other, Partial, StoredChain, partial, stored_chain};

use crate::{
    client::{Backend, ChainHandles, Client, Pool, SelectChain},
    rpc,
};

/// Connects block import with the GRANDPA voter.
type GrandpaLink = sc_consensus_grandpa::LinkHalf<Block, Client, signing::VoteSelector>;

/// Builds and starts a node: the chain, and the off-chain services that `settings` enable.
///
/// Dropping the returned task manager stops the node, after the off-chain services have drained.
///
/// # Errors
/// If the chain cannot start or the off-chain services cannot be prepared. A service that fails
/// later is restarted by its supervisor.
pub fn full(
    mut config: Configuration,
    settings: EffectiveSettings,
    options: Options,
) -> Result<TaskManager, ServiceError> {
    config.network.network_backend = network::backend(&config.network)?;
    match config.network.network_backend {
        NetworkBackendType::Libp2p => {
            start::<sc_network::NetworkWorker<Block, nsn_runtime::Hash>>(config, settings, options)
        }
        NetworkBackendType::Litep2p => {
            start::<sc_network::Litep2pNetworkBackend>(config, settings, options)
        }
    }
}

fn start<N: sc_network::NetworkBackend<Block, nsn_runtime::Hash>>(
    mut config: Configuration,
    settings: EffectiveSettings,
    options: Options,
) -> Result<TaskManager, ServiceError> {
    let reload_signal = signals::catch()?;
    let drain_limit = settings.settings.drain_limit;
    let relay_region = settings.settings.region.clone().filter(|_| settings.settings.relay);
    let is_validator = config.role.is_authority();

    let database = database::open(&config)?;
    let prefers_warp = settings.settings.relay && !options.has_sync_mode;
    config.network.sync_mode = first_sync::mode(&config, &database, prefers_warp);

    let Partial {
        client,
        backend,
        mut task_manager,
        import_queue,
        keystore_container,
        select_chain,
        transaction_pool,
        other:
            Other { grandpa_import, grandpa_link, vote_selector, mut telemetry, problems, clock, slot },
    } = partial::with_database(&config, database)?;
    // An archive stays one without `--state-pruning`, and has the RPC methods of one.
    if config.state_pruning.is_none() && backend.requires_full_sync() {
        config.state_pruning = Some(PruningMode::ArchiveAll);
    }
    if config.chain_spec.chain_type() == ChainType::Live
        && !settings.settings.overlay.nat.ipv6_beside_vpn
    {
        network::hide_ipv6_beside_vpn(&mut config.network);
    }
    ports::choose_network_port(&mut config.network.listen_addresses, options.has_chain_port)?;

    let authorities = grandpa_link.shared_authority_set().clone();
    if is_validator && !config.disable_grandpa {
        voters::check_password(&keystore_container.keystore(), &authorities)
            .map_err(|text| ServiceError::Application(text.into()))?;
    }

    let silent_validators = tokio::sync::watch::Sender::new(None);
    let mut net_config =
        FullNetworkConfiguration::new(&config.network, config.prometheus_registry().cloned());
    let video =
        nsn_service::prepare(&config, settings, client.info().genesis_hash, &mut net_config)?
            .with_problems(problems.clone())
            .with_silent_validators(silent_validators.subscribe())
            .with_temporary_data(options.is_temporary);

    let params = network::Params {
        config: &config,
        client: client.clone(),
        backend: backend.clone(),
        pool: transaction_pool.clone(),
        grandpa_link: &grandpa_link,
        import_queue,
        clock,
        min_warp_blocks: if prefers_warp { first_sync::MIN_BLOCKS } else { 0 },
        task_manager: &task_manager,
    };
    let network = network::build::<N>(params, net_config)?;

    let chain = ChainHandles {
        client,
        backend,
        pool: transaction_pool,
        keystore: keystore_container.keystore(),
        network: network.service,
        sync: network.sync,
        slot,
        problems,
    };

    let host = Host {
        client: chain.client.clone(),
        pool: chain.pool.clone(),
        keystore: chain.keystore.clone(),
        network: chain.network.clone(),
        sync: chain.sync.clone(),
        block_time: slot.as_duration(),
    };
    let video = video.start(&config, host)?;

    let voter_state = sc_consensus_grandpa::SharedVoterState::empty();
    let rpc = rpc::Deps {
        client: chain.client.clone(),
        pool: chain.pool.clone(),
        grandpa: rpc::Grandpa::new(&chain.backend, &grandpa_link, &voter_state),
    };

    let spawner = task_manager.spawn_handle();
    let ending = options.ending.clone();
    let data_dir = partial::data_dir(&config);
    let params = upkeep::Params {
        voter_state: voter_state.clone(),
        authorities,
        silent_validators,
        relay_region: relay_region.map(String::from),
        ending: ending.clone(),
    };
    upkeep::spawn(&config, &chain, params, &spawner)?;
    offchain_workers::spawn(&config, &chain, &options, &spawner);

    // A validator makes blocks without video, so a restart would do harm.
    let watched = (!is_validator).then(|| video.runtime());
    let alive = notify::run(chain.sync.clone(), watched);

    let gate = signing::Gate::default();
    // The keys of a development chain are public, and its nodes are not moved.
    if is_validator && config.chain_spec.chain_type() != ChainType::Development {
        let guard = signing::Guard {
            chain: chain.clone(),
            is_forced: config.force_authoring,
            gate: gate.clone(),
            ending: ending.clone(),
        };
        spawner.spawn_blocking("signing-guard", None, guard.run(data_dir.clone()));

        let state = Arc::new(voter_state.clone());
        let voter = signing::Voter {
            gate: gate.clone(),
            state: Arc::downgrade(&state),
            authorities: grandpa_link.shared_authority_set().clone(),
        };
        vote_selector.protect(voter, config.keystore.path());
        task_manager.keep_alive(state);
    } else {
        gate.open();
    }
    // An essential task stops the node when it returns.
    task_manager.spawn_essential_handle().spawn("stop-request", None, ending.requested());
    let block_import = signing::OwnBlockImport::new(grandpa_import, &data_dir)?;

    let params = tasks::Params {
        transactions: network.transactions,
        system_rpc: network.system_rpc,
        telemetry: telemetry.as_mut(),
        task_manager: &mut task_manager,
        rpc,
        video: &video,
        options: &options,
    };
    tasks::spawn(&mut config, &chain, params)?;

    if is_validator && !config.disable_grandpa {
        let reopening =
            voter_streams::reopen_while_stalled(chain.clone(), network.grandpa_protocol.clone());
        spawner.spawn("voter-streams", None, reopening);
    }

    let params = consensus::Params {
        select_chain,
        block_import,
        grandpa_link,
        grandpa_protocol: network.grandpa_protocol,
        grandpa_notifications: network.grandpa_notifications,
        voter_state,
        gate,
        telemetry: telemetry.as_ref().map(|telemetry| telemetry.handle()),
        task_manager: &task_manager,
    };
    let halt = consensus::spawn(&config, chain, params, network.halt)?;

    spawner.spawn("reload-settings", None, video.reload_on(reload_signal));
    video.attach(&mut task_manager);
    // Dropped before the services, which drain then.
    task_manager.keep_alive(notify::StopNotice { drain_limit });
    spawner.spawn("service-manager", None, alive);
    Ok(halt.attach(task_manager)?)
}

fn application(error: impl std::error::Error + Send + Sync + 'static) -> ServiceError {
    ServiceError::Application(Box::new(error))
}
