//! The types of the chain's client, which the node, its services and JSON-RPC share.

use nsn_runtime::opaque::Block;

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
/// Connects block import with the GRANDPA voter.
pub type GrandpaLink = sc_consensus_grandpa::LinkHalf<Block, Client, SelectChain>;
