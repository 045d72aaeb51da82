//! The running overlay, as its host holds it.

use jsonrpsee::RpcModule;
use sc_service::TaskManager;
use tokio_util::sync::CancellationToken;

use crate::{handle::OverlayHandle, rpc::methods::Methods, threads::DrainGuard};

/// The running overlay with its helpers. Dropping this stops them.
#[must_use = "the overlay stops unless `attach` ties it to the node"]
pub struct Services {
    pub(crate) handle: OverlayHandle,
    pub(crate) methods: Methods,
    pub(crate) threads: tokio::runtime::Handle,
    pub(crate) guard: DrainGuard,
    /// Cancelled when a service fails under `service_failure = "exit"`.
    pub(crate) fatal: CancellationToken,
}

impl Services {
    /// Gossip, the directory and reputation, for the host's own services.
    pub fn handle(&self) -> OverlayHandle {
        self.handle.clone()
    }

    /// The [JSON-RPC methods](crate::rpc). The unsafe ones refuse each call, whatever `--rpc-methods` says.
    pub fn rpc(&self) -> RpcModule<()> {
        self.methods.safe.clone()
    }

    /// Like [`Self::rpc`], but the server decides which clients may call unsafe methods, by the extension
    /// [`sc_rpc_api::DenyUnsafe`]. `nsn-node gossip publish` and `peer bind` need them.
    ///
    /// The SDK's server does not check the `Origin` of a WebSocket. With it, each web page in a browser on the
    /// node's machine can call them too, and sign as this node.
    pub fn rpc_with_unsafe_methods(&self) -> RpcModule<()> {
        self.methods.all.clone()
    }

    /// The Tokio runtime of the overlay. Its threads yield to the chain's, and a panic on them does not end the node.
    pub fn runtime(&self) -> tokio::runtime::Handle {
        self.threads.clone()
    }

    /// Ties the overlay to the node: it stops with the node, and with `service_failure = "exit"` the node stops when
    /// it fails. Call it after `sc_service::spawn_tasks`, so that JSON-RPC answers while it stops.
    pub fn attach(self, task_manager: &mut TaskManager) {
        // An essential task stops the node when it returns.
        let failure = self.fatal.cancelled_owned();
        task_manager.spawn_essential_handle().spawn("nsn-services", None, failure);
        task_manager.keep_alive(self.guard);
    }
}
