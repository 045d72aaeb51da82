//! The methods that every Substrate node answers: `author_*`, `chain_*`, `state_*`, `system_*`,
//! `offchain_*` and the groups of the new specification (`chainHead_v1_*`, `transaction_v1_*` and
//! so on).

use std::error::Error;

use jsonrpsee::RpcModule;
use nsn_runtime::opaque::Block;
use sc_client_api::{Backend as _, HeaderBackend};
use sc_rpc::{
    SubscriptionTaskExecutor,
    author::{Author, AuthorApiServer},
    chain::ChainApiServer,
    offchain::{Offchain, OffchainApiServer},
    state::{ChildStateApiServer, StateApiServer},
    system::{Request, System, SystemApiServer, SystemInfo},
};
use sc_rpc_spec_v2::{
    archive::{Archive, ArchiveApiServer},
    bitswap::{Bitswap, BitswapApiServer},
    chain_head::{ChainHead, ChainHeadApiServer, ChainHeadConfig},
    chain_spec::{ChainSpec, ChainSpecApiServer},
    transaction::{
        Transaction, TransactionApiServer, TransactionBroadcast, TransactionBroadcastApiServer,
        TransactionMetrics,
    },
};
use sc_service::Configuration;
use sc_utils::mpsc::TracingUnboundedSender;

use crate::client::ChainHandles;

/// Maximum number of concurrent transaction broadcasts per connection.
const BROADCASTS_PER_CONNECTION: usize = 16;

/// Maximum number of blocks pinned by the subscribers of `chainHead_v1_follow`. The database pins 2,048
/// (`PINNING_CACHE_SIZE` of `sc-client-db`); a quarter is left for notifications and running calls.
const PINNED_BLOCKS: usize = 2_048 / 4 * 3;

/// Maximum number of blocks after the last finalised one for a new subscriber of `chainHead_v1_follow`:
/// 75 minutes without finality. Beyond it, the SDK stops all subscribers of the node, and again
/// whenever one of them comes back. Each pins these blocks, 16 finalised ones, and some on forks. The
/// SDK remembers 496 of them, and reports the others a second time when they become final.
const UNFINALIZED_BLOCKS: usize = 1_500;

/// All methods of a Substrate node. `system` takes the requests of `system_*` to the block network.
///
/// # Errors
/// If two methods have the same name, or a metric cannot be registered.
pub(crate) fn module(
    config: &Configuration,
    chain: &ChainHandles,
    system: TracingUnboundedSender<Request<Block>>,
    executor: &SubscriptionTaskExecutor,
) -> Result<RpcModule<()>, Box<dyn Error + Send + Sync>> {
    let ChainHandles { client, backend, pool, keystore, sync, .. } = chain.clone();
    let spec = &config.chain_spec;
    let genesis = client.info().genesis_hash;
    let mut module = RpcModule::new(());

    let info = SystemInfo {
        impl_name: config.impl_name.clone(),
        impl_version: config.impl_version.clone(),
        chain_name: spec.name().into(),
        properties: spec.properties(),
        chain_type: spec.chain_type(),
    };
    module.merge(System::new(info, system).into_rpc())?;
    module.merge(sc_rpc::chain::new_full(client.clone(), executor.clone()).into_rpc())?;
    let (state, child_state) = sc_rpc::state::new_full(client.clone(), executor.clone(), None);
    module.merge(state.into_rpc())?;
    module.merge(child_state.into_rpc())?;
    module
        .merge(Author::new(client.clone(), pool.clone(), keystore, executor.clone()).into_rpc())?;
    if let Some(storage) = backend.offchain_storage() {
        module.merge(Offchain::new(storage).into_rpc())?;
    }

    module.merge(
        ChainHead::new(
            client.clone(),
            backend.clone(),
            executor.clone(),
            ChainHeadConfig {
                global_max_pinned_blocks: PINNED_BLOCKS,
                max_lagging_distance: UNFINALIZED_BLOCKS,
                // A new subscriber gets an event for each of these blocks at once.
                subscription_buffer_cap: PINNED_BLOCKS,
                ..ChainHeadConfig::default()
            },
        )
        .into_rpc(),
    )?;
    module.merge(ChainSpec::new(spec.name().into(), genesis, spec.properties()).into_rpc())?;
    module.merge(
        TransactionBroadcast::new(
            client.clone(),
            pool.clone(),
            executor.clone(),
            BROADCASTS_PER_CONNECTION,
        )
        .into_rpc(),
    )?;
    let metrics = config.prometheus_registry().map(TransactionMetrics::new).transpose()?;
    module.merge(Transaction::new(client.clone(), pool, executor.clone(), metrics).into_rpc())?;
    module.merge(Bitswap::new(client.clone(), sync).into_rpc())?;
    // The `archive_*` methods need the bodies and states of all blocks.
    let keeps_state = config.state_pruning.as_ref().is_some_and(|pruning| pruning.is_archive());
    if keeps_state && config.blocks_pruning.is_archive() {
        module.merge(Archive::new(client, backend, genesis, executor.clone()).into_rpc())?;
    }
    Ok(module)
}
