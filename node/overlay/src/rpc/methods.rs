//! Collects the methods of the overlay and of its applications, and adds the checks that all of them get.

use jsonrpsee::{RpcModule, core::RegisterMethodError};

use super::{
    node::{self, Node, NodeApiServer as _},
    openrpc::Document,
    p2p::{self, P2p, P2pApiServer as _},
    parameters::refuse_unknown,
    safety::deny_unsafe,
};

/// The description of the overlay's own methods.
pub fn document() -> Document {
    let mut document = Document::new();
    node::describe(&mut document);
    p2p::describe(&mut document);
    document
}

/// The methods for the host's server.
pub(crate) struct Methods {
    pub(crate) all: RpcModule<()>,
    /// The same, but the unsafe ones refuse each call.
    pub(crate) safe: RpcModule<()>,
}

/// Methods with their description.
pub(crate) struct MethodsBuilder {
    module: RpcModule<()>,
    document: Document,
}

impl MethodsBuilder {
    pub(crate) fn new(node: Node, p2p: P2p) -> Result<Self, RegisterMethodError> {
        let mut module = RpcModule::new(());
        module.merge(node.into_rpc())?;
        module.merge(p2p.into_rpc())?;
        Ok(Self { module, document: document() })
    }

    pub(crate) fn add(
        &mut self,
        module: RpcModule<()>,
        describe: fn(&mut Document),
    ) -> Result<(), RegisterMethodError> {
        describe(&mut self.document);
        self.module.merge(module)
    }

    pub(crate) fn finish(self) -> Result<Methods, RegisterMethodError> {
        let Self { mut module, document } = self;
        refuse_unknown(&mut module, &document)?;
        let document = document.into_json();
        module.register_method("rpc.discover", move |_, (), _| document.clone())?;
        Ok(Methods { safe: deny_unsafe(&module)?, all: module })
    }
}
