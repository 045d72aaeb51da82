//! The chain's client and its other parts, which the node, its services and JSON-RPC share.

use std::sync::Arc;

use codec::Decode;
use nsn_base::{OverlayKey, Problems};
use nsn_chain_view::{BlockRef, MAX_FINALITY_LAG, readable_block};
use nsn_runtime::{AccountId, Hash, Runtime, RuntimeEvent, opaque::Block};
use sc_client_api::{HeaderBackend as _, StorageProvider as _};
use sp_core::storage::StorageKey;
use sp_io::hashing::twox_128;

/// The full client of an NSN chain.
pub type Client = sc_service::TFullClient<
    Block,
    nsn_runtime::RuntimeApi,
    sc_executor::WasmExecutor<sp_io::SubstrateHostFunctions>,
>;
/// The chain's database.
pub type Backend = sc_service::TFullBackend<Block>;
/// The fork choice rule: the longest chain.
pub type SelectChain = sc_consensus::LongestChain<Backend, Block>;
/// The transaction pool.
pub type Pool = sc_transaction_pool::TransactionPoolHandle<Block, Client>;

/// The parts of a running chain. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ChainHandles {
    pub(crate) client: Arc<Client>,
    pub(crate) backend: Arc<Backend>,
    pub(crate) pool: Arc<Pool>,
    pub(crate) keystore: sp_keystore::KeystorePtr,
    /// The block network.
    pub(crate) network: Arc<dyn sc_network::service::traits::NetworkService>,
    pub(crate) sync: Arc<sc_network_sync::SyncingService<Block>>,
    /// The block time.
    pub(crate) slot: sp_consensus_aura::SlotDuration,
    /// The node's list of lasting problems.
    pub(crate) problems: Problems,
}

/// The finalised block, or its parent if its state cannot be read because it replaces the runtime.
pub(crate) fn finalized(client: &Client) -> BlockRef {
    let info = client.info();
    readable_block(client, BlockRef { number: info.finalized_number, hash: info.finalized_hash })
}

/// The block that services read: the finalised one, but at most [`MAX_FINALITY_LAG`] below the best one.
pub(crate) fn settled(client: &Client) -> BlockRef {
    unfinalized_at_depth(client, MAX_FINALITY_LAG).unwrap_or_else(|| finalized(client))
}

/// The block `depth` below the best one; `None` if that is finalised.
pub(crate) fn unfinalized_at_depth(client: &Client, depth: u32) -> Option<BlockRef> {
    let info = client.info();
    let number = info.best_number.saturating_sub(depth);
    if number <= info.finalized_number {
        return None;
    }

    let hash = client.hash(number).ok()??;
    Some(readable_block(client, BlockRef { number, hash }))
}

/// The value of `key` in the state of block `at`; `None` if there is none or it cannot be read.
pub(crate) fn read<T: Decode>(client: &Client, at: Hash, key: &[u8]) -> Option<T> {
    let encoded = client.storage(at, &StorageKey(key.to_vec())).ok()??;
    T::decode(&mut encoded.0.as_slice()).ok()
}

/// The events of a block of the best chain. `None` if its state is missing, or if it has events of a runtime
/// that is newer than this program.
pub(crate) fn events(client: &Client, number: u32) -> Option<Vec<RuntimeEvent>> {
    let at = client.hash(number).ok()??;
    let key = [twox_128(b"System"), twox_128(b"Events")].concat();
    let records: Vec<frame_system::EventRecord<RuntimeEvent, Hash>> = read(client, at, &key)?;
    Some(records.into_iter().map(|record| record.event).collect())
}

/// The account that `key` is bound to at the [`settled`] block. Costs one database read.
pub(crate) fn account_of(client: &Client, key: &OverlayKey) -> Option<AccountId> {
    let key = pallet_reputation::Bound::<Runtime>::hashed_key_for(key);
    let binding = read(client, settled(client).hash, &key);
    binding.map(|binding: pallet_reputation::BindingOf<Runtime>| binding.account)
}
