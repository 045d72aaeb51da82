//! JSON-RPC methods: those of every Substrate node (`sdk`), and seven groups of this node.
//!
//! - `node_v1_*`: the node as a whole ([`node`]).
//! - `p2p_v1_*`: the overlay of this node ([`p2p`]).
//! - `relay_v1_*`: its shard service ([`relay`]).
//! - `content_v1_*`: publishing and finding content ([`content`]).
//! - `live_v1_*`: channels and live streams ([`live`]).
//! - `storage_v1_*`: this node as a storage node ([`storage`]).
//! - `network_v1_*`: all nodes, as this one sees them ([`network`]).
//!
//! These groups report on *this node* and its video network, and `rpc.discover` describes them
//! (`openrpc`). Other data of the chain, such as reputation, is available through runtime APIs, which
//! client libraries decode by the chain's metadata. Methods that change something, or return addresses of peers or local
//! paths, are unsafe (`--rpc-methods`). Addresses of shard services are not secret: each service
//! publishes its own in a signed service record.

pub mod content;
pub mod live;
pub mod network;
pub mod node;
mod openrpc;
pub mod p2p;
mod parameters;
pub mod relay;
pub(crate) mod sdk;
pub mod storage;

use std::sync::Arc;

use jsonrpsee::{
    RpcModule,
    types::{ErrorObject, ErrorObjectOwned},
};
use nsn_client::api::code;
use nsn_runtime::opaque::Block;
use sc_consensus_grandpa::{
    FinalityProofProvider, GrandpaJustificationStream, SharedAuthoritySet, SharedVoterState,
};
use sc_rpc::SubscriptionTaskExecutor;

use crate::{
    client::{Backend, Client, Pool},
    offchain,
};

/// The error for a call to a `service` that is not running. `options` are the command line options
/// that enable the service. `failure` is the reason of its last failure, from
/// [`offchain::ServiceSlot::failure`], and becomes the error's `data`.
fn service_down(service: &str, options: &str, failure: Option<&'static str>) -> ErrorObjectOwned {
    let message = match &failure {
        Some(reason) => format!(
            "the {service} has failed ({reason}) and will be restarted automatically; see the node's log"
        ),
        None => format!(
            "the {service} is not running: start the node {options}, or retry shortly if it is still starting"
        ),
    };
    ErrorObject::owned(code::SERVICE_DOWN, message, failure)
}

/// The shard service, or the error if it is not running.
fn shard_service(offchain: &offchain::Handles) -> Result<nsn_relay::Relay, ErrorObjectOwned> {
    let slot = &offchain.relay;
    slot.current().ok_or_else(|| {
        service_down("shard service", "with --relay or --super-node", slot.failure())
    })
}

/// The shard service of a super-node, or the error if this is none.
fn origin(offchain: &offchain::Handles) -> Result<nsn_relay::Relay, ErrorObjectOwned> {
    let slot = &offchain.relay;
    let service = slot.current().filter(|service| service.status().origin.is_some());
    service.ok_or_else(|| service_down("origin", "with --super-node", slot.failure()))
}

/// The shard service of a relay, or the error if this is none.
fn cache(offchain: &offchain::Handles) -> Result<nsn_relay::Relay, ErrorObjectOwned> {
    let slot = &offchain.relay;
    let service = slot.current().filter(|service| service.status().relay.is_some());
    service.ok_or_else(|| service_down("cache", "with --relay", slot.failure()))
}

/// The error for a call that failed.
fn failed(error: impl std::fmt::Display) -> ErrorObjectOwned {
    ErrorObject::owned(code::FAILED, error.to_string(), None::<()>)
}

/// The error for a call with an invalid argument.
fn bad_argument(error: impl std::fmt::Display) -> ErrorObjectOwned {
    ErrorObject::owned(code::BAD_ARGUMENT, error.to_string(), None::<()>)
}

/// Number of entries in an answer: the `requested` number or else the `default`, but at most `max`.
fn page_limit(requested: Option<u32>, default: usize, max: usize) -> Result<usize, &'static str> {
    match requested {
        None => Ok(default.min(max)),
        Some(0) => Err("limit must be at least 1"),
        Some(requested) => Ok(usize::try_from(requested).unwrap_or(max).min(max)),
    }
}

/// Dependencies of the GRANDPA methods.
#[derive(Clone)]
pub struct Grandpa {
    authorities: SharedAuthoritySet<nsn_runtime::Hash, nsn_runtime::BlockNumber>,
    voter_state: SharedVoterState,
    justifications: GrandpaJustificationStream<Block>,
    proofs: Arc<FinalityProofProvider<Backend, Block>>,
}

impl Grandpa {
    /// Collects the dependencies from the node's consensus.
    pub fn new(
        backend: &Arc<Backend>,
        link: &sc_consensus_grandpa::LinkHalf<Block, Client, impl Sized>,
        voter_state: &SharedVoterState,
    ) -> Self {
        let authorities = link.shared_authority_set().clone();
        Self {
            proofs: FinalityProofProvider::new_for_service(
                backend.clone(),
                Some(authorities.clone()),
            ),
            authorities,
            voter_state: voter_state.clone(),
            justifications: link.justification_stream(),
        }
    }
}

/// Dependencies of the methods.
#[derive(Clone)]
pub struct Deps {
    /// The chain's client.
    pub client: Arc<Client>,
    /// The transaction pool.
    pub pool: Arc<Pool>,
    /// Handles of the off-chain services.
    pub offchain: offchain::Handles,
    /// Dependencies of the GRANDPA methods.
    pub grandpa: Grandpa,
    /// The `network_v1_*` methods.
    pub network: network::Network,
}

/// All methods except those of the module `sdk`.
///
/// # Errors
/// If two methods have the same name.
pub fn module(
    deps: &Deps,
    executor: SubscriptionTaskExecutor,
) -> Result<RpcModule<()>, Box<dyn std::error::Error + Send + Sync>> {
    use content::ContentApiServer;
    use live::LiveApiServer;
    use network::NetworkApiServer;
    use node::NodeApiServer;
    use p2p::P2pApiServer;
    use pallet_transaction_payment_rpc::{TransactionPayment, TransactionPaymentApiServer};
    use relay::RelayApiServer;
    use sc_consensus_grandpa_rpc::{Grandpa, GrandpaApiServer};
    use storage::StorageApiServer;
    use substrate_frame_rpc_system::{System, SystemApiServer};

    let Deps { client, pool, offchain, grandpa, network } = deps.clone();
    let mut module = RpcModule::new(());
    module.merge(System::new(client.clone(), pool).into_rpc())?;
    module.merge(TransactionPayment::new(client.clone()).into_rpc())?;
    module.merge(
        Grandpa::new(
            executor,
            grandpa.authorities,
            grandpa.voter_state,
            grandpa.justifications,
            grandpa.proofs,
        )
        .into_rpc(),
    )?;
    module.merge(node::Node::new(offchain.problems.clone()).into_rpc())?;
    module.merge(p2p::P2p::new(offchain.clone()).into_rpc())?;
    module.merge(relay::RelayRpc::new(offchain.clone()).into_rpc())?;
    module.merge(content::Content::new(offchain.clone()).into_rpc())?;
    module.merge(live::LiveRpc(offchain.clone()).into_rpc())?;
    module.merge(storage::Storage::new(offchain).into_rpc())?;
    module.merge(network.into_rpc())?;
    let document = document();
    parameters::refuse_unknown(&mut module, &document)?;
    let document = document.into_json();
    module.register_method("rpc.discover", move |_, (), _| document.clone())?;
    Ok(module)
}

/// Describes the methods of this node's own groups.
fn document() -> openrpc::Document {
    let mut document = openrpc::Document::new();
    node::describe(&mut document);
    p2p::describe(&mut document);
    relay::describe(&mut document);
    content::describe(&mut document);
    live::describe(&mut document);
    storage::describe(&mut document);
    network::describe(&mut document);
    document
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_limit_is_between_one_and_the_maximum() {
        assert_eq!(page_limit(None, 8, 32), Ok(8));
        assert_eq!(page_limit(Some(1), 8, 32), Ok(1));
        assert_eq!(page_limit(Some(u32::MAX), 8, 32), Ok(32));
        assert!(page_limit(Some(0), 8, 32).is_err());
    }
}
