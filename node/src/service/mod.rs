//! The Substrate node: client, block network, consensus and JSON-RPC. Only `start` refers to the
//! video network: it starts its services and passes their handles to the RPC methods.

pub mod benchmark;
mod clock;
mod consensus;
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
mod options;
mod partial;
mod ports;
mod prepare;
mod reload;
mod rounds;
mod rpc_server;
mod signing;
mod spawner;
mod syncing;
mod tasks;
pub(crate) mod wasm;

use std::{io, sync::Arc};

use nsn_runtime::opaque::Block;
use sc_client_api::Backend as _;
use sc_network::config::NetworkBackendType;
use sc_service::{
    ChainType, Configuration, PruningMode, TaskManager, error::Error as ServiceError,
};

pub(crate) use disk::check as check_disk;
pub use options::Options;
pub use partial::{Other, Partial, partial};

use crate::{
    client::{Backend, ChainHandles, Client, Pool, SelectChain},
    config, offchain, rpc,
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
    settings: config::EffectiveSettings,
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
    mut settings: config::EffectiveSettings,
    options: Options,
) -> Result<TaskManager, ServiceError> {
    let reload_signal = reload::catch_signals()?;
    let (reloader, live_settings) =
        reload::Reloader::new(options.nsn.clone(), &config, settings.settings.clone());
    let named = offchain::bootnodes_of_spec(&*config.chain_spec).map_err(io::Error::other)?;
    settings.settings.overlay.bootstrap.bootnodes.extend(named);
    settings.settings.overlay.validate().map_err(io::Error::other)?;
    let drain_limit = settings.settings.drain_limit;
    if !nsn_base::host::has_ipv6() {
        ports::use_ipv4(&mut settings.settings);
    }
    let has_http_addr = settings.settings.http.listen_addr.is_some();

    let database = partial::open_database(&config)?;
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

    let network = network::build::<N>(network::Params {
        config: &config,
        client: client.clone(),
        backend: backend.clone(),
        pool: transaction_pool.clone(),
        grandpa_link: &grandpa_link,
        import_queue,
        clock,
        min_warp_blocks: if prefers_warp { first_sync::MIN_BLOCKS } else { 0 },
        task_manager: &task_manager,
    })?;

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

    let relay_region = settings.settings.region.clone().filter(|_| settings.settings.relay);
    let http = settings.settings.http.clone();
    let (protocol, is_temporary) = (network.overlay_addrs, options.is_temporary);
    let offchain =
        offchain::start(&config, &chain, settings, live_settings, protocol, is_temporary)
            .map_err(ServiceError::Application)?;

    let voter_state = sc_consensus_grandpa::SharedVoterState::empty();
    let rpc = rpc::Deps {
        client: chain.client.clone(),
        pool: chain.pool.clone(),
        offchain: offchain.handles.clone(),
        network: rpc::network::Network::new(offchain.handles.clone(), &http, &*config.chain_spec),
        grandpa: rpc::Grandpa::new(&chain.backend, &grandpa_link, &voter_state),
    };

    let (spawner, is_validator) = (task_manager.spawn_handle(), config.role.is_authority());
    // Several nodes on one machine are common on test chains.
    if !has_http_addr
        && !matches!(config.chain_spec.chain_type(), ChainType::Development | ChainType::Local)
    {
        let watching =
            ports::watch_http_port(offchain.handles.http.clone(), chain.problems.clone());
        spawner.spawn("http-port", None, watching);
    }
    let ending = options.ending.clone();
    let (data_dir, base_path) = (partial::data_dir(&config), config.base_path.path().into());
    // With `--no-prometheus`, the metrics go to a registry that is never exported.
    let registry = config.prometheus_registry().cloned().unwrap_or_default();
    let disk = disk::Watch::new(data_dir.clone(), base_path, &registry, chain.problems.clone())?;
    spawner.spawn_blocking("disk-space", None, disk.run(ending.clone()));
    let observer = health::Observer {
        client: chain.client.clone(),
        keystore: is_validator.then(|| chain.keystore.clone()),
        overlay_key: chain.network.local_peer_id().into_ed25519(),
        region: relay_region.map(String::from),
    };
    let metrics = health::Metrics::new(&registry, is_validator).map_err(application)?;
    let health = health::watch(observer, chain.clone(), !config.disable_grandpa, metrics);
    spawner.spawn_blocking("chain-health", None, health);
    let pruning = rounds::prune(chain.client.clone(), voter_state.clone(), slot);
    spawner.spawn_blocking("prune-rounds", None, pruning);
    spawner.spawn_blocking("prepare-runtime", None, prepare::run(chain.client.clone()));
    #[cfg(target_os = "linux")]
    spawner.spawn_blocking("dead-connections", None, dead_connections::run(chain.network.clone()));

    // A validator makes blocks without video, so a restart would do harm.
    let watched = (!is_validator).then(|| offchain.handles.threads.clone());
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
        public_rpc: &offchain.public_rpc,
        options: &options,
    };
    tasks::spawn(&mut config, &chain, params)?;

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
    let halt = consensus::spawn(&config, chain, params)?;

    offchain.attach(&mut task_manager);
    // Dropped before the services, which drain then.
    task_manager.keep_alive(notify::StopNotice { drain_limit });
    spawner.spawn("service-manager", None, alive);
    spawner.spawn("reload-settings", None, reloader.run(reload_signal));
    Ok(halt.attach(task_manager)?)
}

fn application(error: impl std::error::Error + Send + Sync + 'static) -> ServiceError {
    ServiceError::Application(Box::new(error))
}
