//! Switches the unsafe methods off, whatever the server allows.
//!
//! By default the SDK's server allows them to each client on its machine, and it does not check the `Origin`
//! of a WebSocket. So any web page in the operator's browser could sign as this node, or delete its films.

use std::sync::Arc;

use jsonrpsee::{MethodCallback, RpcModule, core::RegisterMethodError};
use sc_rpc_api::DenyUnsafe;

/// A copy of `module` whose methods treat each client as one that may only make safe calls.
pub(crate) fn deny_unsafe(module: &RpcModule<()>) -> Result<RpcModule<()>, RegisterMethodError> {
    let mut safe = RpcModule::new(());
    for (name, callback) in module.method_names().filter_map(|it| module.method_with_name(it)) {
        safe.verify_and_insert(name, restricted(callback.clone()))?;
    }
    Ok(safe)
}

fn restricted(callback: MethodCallback) -> MethodCallback {
    // No other kind of method is unsafe.
    let MethodCallback::Async(call) = callback else { return callback };

    MethodCallback::Async(Arc::new(move |id, params, connection, limit, mut extensions| {
        extensions.insert(DenyUnsafe::Yes);
        call(id, params, connection, limit, extensions)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rpc::node::{Node, NodeApiServer as _};

    /// The answer to an unsafe call at a server that allows it.
    async fn call(mut module: RpcModule<()>) -> String {
        module.extensions_mut().insert(DenyUnsafe::No);
        let request = r#"{"jsonrpc":"2.0","id":1,"method":"node_v1_problems"}"#;
        module.raw_json_request(request, 1).await.unwrap().0
    }

    #[tokio::test]
    async fn server_cannot_allow_denied_methods() {
        let node = Node {
            problems: Default::default(),
            failed_block_dials: Default::default(),
            overlay: crate::supervisor::ServiceSlot::empty(),
        };
        let all = node.into_rpc().remove_context();
        let safe = deny_unsafe(&all).unwrap();

        assert!(call(all).await.contains(r#""result":[]"#));
        assert!(call(safe).await.contains("unsafe"));
    }
}
