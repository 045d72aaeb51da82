//! `storage_v1_*`: this node as a storage node, which keeps contents for the network.

use jsonrpsee::{core::RpcResult, proc_macros::rpc};
use nsn_chain_view::BlockRef;
use nsn_relay::StorageStatus;

use super::{failed, openrpc::documented};
use crate::offchain::{Handles, catalogue::ReadError};

documented! {
    /// The `storage_v1_*` methods.
    #[rpc(server)]
    pub trait StorageApi {
        /// The contents that the chain assigns to this storage node, and how many of them it has.
        /// Null if this node is none and has no contents left from the time when it was one.
        #[method(name = "storage_v1_status")]
        async fn status(&self) -> RpcResult<Option<StorageStatus>>;

        /// Bytes of contents that the disk of this super-node can hold: what it stores, and what is free
        /// beyond `shards.store.reserve`.
        #[method(name = "storage_v1_room")]
        async fn room(&self) -> RpcResult<u64>;
    }
}

/// Implements the methods.
pub struct Storage {
    offchain: Handles,
}

impl Storage {
    /// Creates the methods for the services in `offchain`.
    pub fn new(offchain: Handles) -> Self {
        Self { offchain }
    }
}

#[jsonrpsee::core::async_trait]
impl StorageApiServer for Storage {
    async fn status(&self) -> RpcResult<Option<StorageStatus>> {
        let status = super::origin(&self.offchain)?.storage_status();
        if status.is_none() && self.offchain.catalogue.nodes().block == BlockRef::NONE {
            return Err(failed(ReadError::Outdated));
        }
        Ok(status)
    }

    async fn room(&self) -> RpcResult<u64> {
        super::origin(&self.offchain)?.storage_room().await.map_err(failed)
    }
}
