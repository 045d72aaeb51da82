//! `node_v1_*`: the node as a whole.

use std::time::Instant;

use jsonrpsee::{Extensions, core::RpcResult, proc_macros::rpc};
use nsn_base::{
    Problem, Problems,
    failed_dials::{FailedDial, FailedDials},
};
use nsn_p2p::Overlay;
use sc_rpc_api::check_if_safe;
use schemars::JsonSchema;
use serde::Serialize;

use super::{errors::failed, openrpc::Document};
use crate::{documented, supervisor::ServiceSlot};

/// The addresses whose last dial has failed, in both networks.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct FailedDialList {
    /// Of the block network's boot nodes and reserved nodes that are not connected. Their ports are tried
    /// only while that network has no peer.
    pub blocks: Vec<FailedDial>,
    /// Of the overlay's bootnodes that are not connected, and of all its peers while none is. Empty while
    /// the overlay does not run.
    pub overlay: Vec<FailedDial>,
}

documented! {
    /// The `node_v1_*` methods.
    #[rpc(server)]
    pub trait NodeApi {
        /// Lasting problems that the operator can fix, such as a full disk. Unsafe, since they name
        /// local paths.
        #[method(name = "node_v1_problems", with_extensions)]
        async fn problems(&self) -> RpcResult<Vec<Problem>>;

        /// The addresses that the node has dialled in vain, each with the reason. Unsafe, since they
        /// may be private.
        #[method(name = "node_v1_failedDials", with_extensions)]
        async fn failed_dials(&self) -> RpcResult<FailedDialList>;
    }
}

/// Implements the methods.
pub struct Node {
    pub(crate) problems: Problems,
    pub(crate) failed_block_dials: FailedDials,
    pub(crate) overlay: ServiceSlot<Overlay>,
}

#[jsonrpsee::core::async_trait]
impl NodeApiServer for Node {
    async fn problems(&self, ext: &Extensions) -> RpcResult<Vec<Problem>> {
        check_if_safe(ext)?;
        Ok(self.problems.list())
    }

    async fn failed_dials(&self, ext: &Extensions) -> RpcResult<FailedDialList> {
        check_if_safe(ext)?;
        let overlay = match self.overlay.current() {
            Some(overlay) => overlay.peers.failed_dials().await.map_err(failed)?,
            None => Vec::new(),
        };
        Ok(FailedDialList {
            blocks: self.failed_block_dials.list(|_| true, Instant::now()),
            overlay,
        })
    }
}
