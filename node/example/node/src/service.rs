//! Builds the node from the parts of the SDK.

use std::{sync::Arc, time::Duration};

use example_runtime::{OpaqueBlock as Block, RuntimeApi, hasher};
use jsonrpsee::RpcModule;
use pallet_transaction_payment_rpc::{TransactionPayment, TransactionPaymentApiServer as _};
use sc_client_api::Backend as _;
use sc_consensus_aura as aura;
use sc_consensus_grandpa as grandpa;
use sc_executor::WasmExecutor;
use sc_network::{
    Litep2pNetworkBackend as Network, NotificationMetrics, config::FullNetworkConfiguration,
    multiaddr::Protocol,
};
use sc_service::{Configuration, Error, RpcHandlers, RpcMethods, TaskManager};
use sc_transaction_pool_api::OffchainTransactionPoolFactory;
use sp_consensus_aura::{inherents::InherentDataProvider as SlotProvider, sr25519::AuthorityPair};
use sp_core::offchain::{OffchainStorage as _, STORAGE_PREFIX};
use substrate_frame_rpc_system::{System, SystemApiServer as _};

/// The usual parameters of consensus.
const JUSTIFICATION_PERIOD: u32 = 512;
const GOSSIP_DURATION: Duration = Duration::from_millis(333);
const PROPOSAL_SHARE: f32 = 2.0 / 3.0;

pub(crate) fn start(
    config: Configuration,
    video: &nsn_service::Args,
) -> Result<TaskManager, Error> {
    let video = nsn_service::EffectiveSettings::resolve(video)?;

    // The client and the pool.
    let executor: WasmExecutor = sc_service::new_wasm_executor(&config.executor);
    let (client, backend, keystore, mut tasks) =
        sc_service::new_full_parts::<Block, RuntimeApi, _>(&config, None, executor, Vec::new())?;
    let client = Arc::new(client);
    let keystore = keystore.keystore();
    let essential = tasks.spawn_essential_handle();
    let is_validator = config.role.is_authority();
    let pool =
        sc_transaction_pool::Builder::new(essential.clone(), client.clone(), is_validator.into());
    let pool = Arc::new(pool.with_options(config.transaction_pool.clone()).build());

    // The import of blocks.
    let select_chain = sc_consensus::LongestChain::new(backend.clone());
    let (block_import, link) = grandpa::block_import(
        client.clone(),
        JUSTIFICATION_PERIOD,
        &client,
        select_chain.clone(),
        None,
    )?;
    let slot_duration = aura::slot_duration(&*client)?;
    let inherents = move |_, ()| async move {
        let now = sp_timestamp::InherentDataProvider::from_system_time();
        Ok((SlotProvider::from_timestamp_and_slot_duration(*now, slot_duration), now))
    };
    let import_queue =
        aura::import_queue::<AuthorityPair, _, _, _, _, _>(aura::ImportQueueParams {
            block_import: block_import.clone(),
            justification_import: Some(Box::new(block_import.clone())),
            client: client.clone(),
            create_inherent_data_providers: inherents,
            spawner: &essential,
            registry: None,
            check_for_equivocation: Default::default(),
            telemetry: None,
            compatibility_mode: Default::default(),
        })?;

    // The block network.
    let genesis = client.chain_info().genesis_hash;
    let metrics = NotificationMetrics::new(None);
    let mut net_config = FullNetworkConfiguration::<Block, _, Network>::new(&config.network, None);
    let protocol_name = grandpa::protocol_standard_name(&genesis, &config.chain_spec);
    let (protocol, notification_service) = grandpa::grandpa_peers_set_config::<Block, Network>(
        protocol_name.clone(),
        metrics.clone(),
        net_config.peer_store_handle(),
    );
    net_config.add_notification_protocol(protocol);

    let video = nsn_service::prepare(&config, video, genesis, &mut net_config)?;

    let (network, system_rpc_tx, tx_handler_controller, sync, _) =
        sc_service::build_network(sc_service::BuildNetworkParams {
            config: &config,
            net_config,
            client: client.clone(),
            transaction_pool: pool.clone(),
            spawn_handle: tasks.spawn_handle(),
            spawn_essential_handle: essential.clone(),
            import_queue,
            block_announce_validator_builder: None,
            warp_sync_config: None,
            block_relay: None,
            metrics,
            gap_sync_body_policy: None,
        })?;

    let video_host = nsn_service::Host {
        client: client.clone(),
        pool: pool.clone(),
        keystore: keystore.clone(),
        network: network.clone(),
        sync: sync.clone(),
        block_time: slot_duration.as_duration(),
    };
    let video = video.start(&config, video_host)?;
    let video_rpc = match config.rpc.methods {
        RpcMethods::Unsafe => video.rpc_with_unsafe_methods(),
        RpcMethods::Auto | RpcMethods::Safe => video.rpc(),
    };

    // JSON-RPC on the SDK's server, and the SDK's other tasks.
    let mut module = RpcModule::new(());
    let name_taken = |error| Error::Application(Box::new(error));
    let system = System::new(client.clone(), pool.clone()).into_rpc();
    let payment = TransactionPayment::new(client.clone()).into_rpc();
    module.merge(nsn_service::rpc::check_sdk_input(&system)).map_err(name_taken)?;
    module.merge(nsn_service::rpc::check_sdk_input(&payment)).map_err(name_taken)?;
    module.merge(video_rpc).map_err(name_taken)?;

    // The worker publishes, which is an unsafe method.
    let has_worker =
        config.offchain_worker.enabled && matches!(config.rpc.methods, RpcMethods::Unsafe);
    let worker_storage = backend.offchain_storage().filter(|_| has_worker);

    let local_role = config.role;
    let force_authoring = config.force_authoring;
    let rpc = sc_service::spawn_tasks(sc_service::SpawnTasksParams {
        config,
        client: client.clone(),
        backend,
        task_manager: &mut tasks,
        keystore: keystore.clone(),
        transaction_pool: pool.clone(),
        rpc_builder: Box::new(move |_| Ok(module.clone())),
        network: network.clone(),
        system_rpc_tx,
        tx_handler_controller,
        sync_service: sync.clone(),
        telemetry: None,
        tracing_execute_block: None,
    })?;

    // Two applications of the overlay: a native service, and the runtime's off-chain worker.
    tasks.spawn_handle().spawn("greeter", None, crate::greeter::run(video.overlay()));
    if let Some(mut storage) = worker_storage
        && let Some(url) = local_url(&rpc)
    {
        storage.set(STORAGE_PREFIX, hasher::URL_KEY, url.as_bytes());
        let workers = sc_offchain::OffchainWorkers::new(sc_offchain::OffchainWorkerOptions {
            runtime_api_provider: client.clone(),
            keystore: None,
            offchain_db: Some(storage),
            transaction_pool: None,
            network_provider: Arc::new(network.clone()),
            is_validator,
            enable_http_requests: true,
            custom_extensions: |_| Vec::new(),
        })?;
        let running = workers.run(client.clone(), tasks.spawn_handle());
        tasks.spawn_handle().spawn("offchain-workers", None, running);
    }

    video.set_front_rpc(&rpc.handle());
    video.attach(&mut tasks);

    // Consensus.
    if is_validator {
        let proposer_factory = sc_basic_authorship::ProposerFactory::new(
            tasks.spawn_handle(),
            client.clone(),
            pool.clone(),
            None,
            None,
        );
        let params = aura::StartAuraParams {
            slot_duration,
            client,
            select_chain,
            block_import,
            proposer_factory,
            sync_oracle: sync.clone(),
            justification_sync_link: sync.clone(),
            create_inherent_data_providers: inherents,
            force_authoring,
            backoff_authoring_blocks: None::<()>,
            keystore: keystore.clone(),
            block_proposal_slot_portion: aura::SlotProportion::new(PROPOSAL_SHARE),
            max_block_proposal_slot_portion: None,
            telemetry: None,
            compatibility_mode: Default::default(),
        };
        let author = aura::start_aura::<AuthorityPair, _, _, _, _, _, _, _, _, _, _>(params)?;
        essential.spawn_blocking("aura", None, author);
    }

    let voter = grandpa::run_grandpa_voter(grandpa::GrandpaParams {
        config: grandpa::Config {
            gossip_duration: GOSSIP_DURATION,
            justification_generation_period: JUSTIFICATION_PERIOD,
            name: None,
            observer_enabled: false,
            keystore: is_validator.then_some(keystore),
            local_role,
            telemetry: None,
            protocol_name,
        },
        link,
        network,
        sync,
        notification_service,
        voting_rule: grandpa::VotingRulesBuilder::default().build(),
        prometheus_registry: None,
        shared_voter_state: grandpa::SharedVoterState::empty(),
        telemetry: None,
        offchain_tx_pool_factory: OffchainTransactionPoolFactory::new(pool),
    })?;
    essential.spawn_blocking("grandpa-voter", None, voter);

    Ok(tasks)
}

/// The URL of this node's JSON-RPC on its own machine.
fn local_url(rpc: &RpcHandlers) -> Option<String> {
    rpc.listen_addresses().iter().flatten().find_map(|part| match part {
        Protocol::Tcp(port) => Some(format!("http://127.0.0.1:{port}")),
        _ => None,
    })
}
