//! The chain's client and its other parts, which the node's tasks and JSON-RPC share.

use std::sync::Arc;

use codec::Decode;
use nsn_base::{OverlayKey, Problems};
use nsn_chain_view::settled;
use nsn_runtime::{AccountId, Hash, Runtime, opaque::Block};
use sc_client_api::StorageProvider as _;
use sp_core::storage::StorageKey;

use crate::executor::Executor;

/// The full client of an NSN chain.
pub type Client = sc_service::TFullClient<Block, nsn_runtime::RuntimeApi, Executor>;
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

/// The value of `key` in the state of block `at`; `None` if there is none or it cannot be read.
pub(crate) fn read<T: Decode>(client: &Client, at: Hash, key: &[u8]) -> Option<T> {
    let encoded = client.storage(at, &StorageKey(key.to_vec())).ok()??;
    T::decode(&mut encoded.0.as_slice()).ok()
}

/// The account that `key` is bound to at the [`settled`] block. Costs one database read.
pub(crate) fn account_of(client: &Client, key: &OverlayKey) -> Option<AccountId> {
    let key = pallet_reputation::Bound::<Runtime>::hashed_key_for(key);
    let binding = read(client, settled(client).hash, &key);
    binding.map(|binding: pallet_reputation::BindingOf<Runtime>| binding.account)
}
