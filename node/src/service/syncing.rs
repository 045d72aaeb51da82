//! Builds the strategy by which the node fetches blocks and states from its peers.

use std::sync::Arc;

use nsn_runtime::{Hash, opaque::Block};
use sc_client_api::{Backend as _, BlockImportOperation as _, HeaderBackend as _, NewBlockState};
use sc_consensus_grandpa::warp_proof::NetworkProvider;
use sc_network::{
    NetworkBackend,
    config::{FullNetworkConfiguration, SyncMode},
};
use sc_network_sync::{
    service::network::NetworkServiceHandle,
    strategy::{
        SyncingStrategy,
        polkadot::{PolkadotSyncingStrategy, PolkadotSyncingStrategyConfig},
    },
};
use sc_service::{
    BuildGenesisBlock as _, ChainSpec, Configuration, GenesisBlockBuilder, SpawnTaskHandle,
    WarpSyncConfig, error::Error as ServiceError,
};

use super::{
    Backend, Client, GrandpaLink,
    first_sync::{Fallback, FirstSync},
    wasm::cached_executor,
};

/// Dependencies of [`strategy`].
pub(super) struct Params<'a> {
    pub(super) config: &'a Configuration,
    pub(super) client: Arc<Client>,
    pub(super) backend: Arc<Backend>,
    pub(super) grandpa_link: &'a GrandpaLink,
    pub(super) network: NetworkServiceHandle,
    pub(super) spawner: SpawnTaskHandle,
    /// Length of the chain from which a warp sync is used, if the configuration asks for one.
    pub(super) min_warp_blocks: u32,
}

/// Registers the protocols of syncing, and returns the strategy for the configured mode.
pub(super) fn strategy<N: NetworkBackend<Block, Hash>>(
    params: Params<'_>,
    net_config: &mut FullNetworkConfiguration<Block, Hash, N>,
) -> Result<Box<dyn SyncingStrategy<Block>>, ServiceError> {
    let Params { config, client, backend, grandpa_link, network, spawner, min_warp_blocks } =
        params;
    let peers = &config.network.default_peers_set;
    let fork_id = config.chain_spec.fork_id();
    let block_downloader = sc_service::build_default_block_downloader(
        &config.protocol_id(),
        fork_id,
        net_config,
        network,
        client.clone(),
        peers.in_peers as usize + peers.out_peers as usize,
        &spawner,
    );

    // Proofs are verified, so one peer is as safe as three, and a small network has no more.
    net_config.network_config.min_peers_to_start_warp_sync = Some(1);
    let voters = grandpa_link.shared_authority_set().clone();
    let proofs = Arc::new(NetworkProvider::new(backend.clone(), voters, Vec::new()));
    let gap_sync_body_policy = sc_service::default_gap_sync_body_policy(config.blocks_pruning);
    let configured = sc_service::build_polkadot_syncing_strategy(
        config.protocol_id(),
        fork_id,
        net_config,
        Some(WarpSyncConfig::WithProvider(proofs)),
        block_downloader.clone(),
        client.clone(),
        &spawner,
        config.prometheus_registry(),
        gap_sync_body_policy.clone(),
    )?;

    let info = client.info();
    let lacks_history = info.finalized_state.is_some() && info.block_gap.is_some();
    if !config.network.sync_mode.is_warp() && !lacks_history {
        return Ok(configured);
    }

    let full = PolkadotSyncingStrategyConfig {
        mode: SyncMode::Full,
        max_parallel_downloads: config.network.max_parallel_downloads,
        max_blocks_per_request: config.network.max_blocks_per_request,
        min_peers_to_start_warp_sync: None,
        metrics_registry: config.prometheus_registry().cloned(),
        // A full sync requests no state.
        state_request_protocol_name: "".into(),
        block_downloader,
        gap_sync_body_policy,
    };
    let spec = config.chain_spec.cloned_box();
    let full_client = client.clone();
    let fallback: Fallback = Box::new(move || {
        store_genesis_state(&*spec, &backend)?;
        Ok(Box::new(PolkadotSyncingStrategy::new(full.clone(), full_client.clone(), None, None)?))
    });
    Ok(Box::new(FirstSync::new(configured, fallback, client, min_warp_blocks)))
}

/// Stores the state of block 0, as the SDK does when it opens a database without a state for a full sync.
fn store_genesis_state(spec: &dyn ChainSpec, backend: &Arc<Backend>) -> sp_blockchain::Result<()> {
    let state = spec.as_storage_builder();
    let builder = GenesisBlockBuilder::new(state, true, backend.clone(), cached_executor())?;

    let _importing = backend.get_import_lock().write();
    let (block, mut operation) = builder.build_genesis_block()?;
    let body = Some(block.extrinsics);
    operation.set_block_data(block.header, body, None, None, NewBlockState::Normal, true)?;
    backend.commit_operation(operation)
}
