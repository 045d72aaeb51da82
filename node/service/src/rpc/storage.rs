//! `storage_v1_*`: this node as a storage node, which keeps contents for the network.

use jsonrpsee::{core::RpcResult, proc_macros::rpc};
use nsn_chain_view::BlockRef;
use nsn_overlay::extension::{Document, ServiceSlot, documented};
use nsn_relay::StorageStatus;

use super::{failed, indexed_origin, listed_origin};
use crate::catalogue::{Catalogue, ReadError};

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
    pub(crate) relay: ServiceSlot<nsn_relay::Relay>,
    pub(crate) catalogue: Catalogue,
}

#[jsonrpsee::core::async_trait]
impl StorageApiServer for Storage {
    async fn status(&self) -> RpcResult<Option<StorageStatus>> {
        let status = listed_origin(&self.relay).await?.storage_status();
        if status.is_none() && self.catalogue.nodes().block == BlockRef::NONE {
            return Err(failed(ReadError::Outdated));
        }
        Ok(status)
    }

    async fn room(&self) -> RpcResult<u64> {
        indexed_origin(&self.relay).await?.storage_room().await.map_err(failed)
    }
}
