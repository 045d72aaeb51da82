//! The JSON-RPC methods of the services, in eight groups, and the types of their answers.
//!
//! - `node_v1_*`: the node as a whole ([`node`]).
//! - `p2p_v1_*`: the overlay of this node ([`p2p`]).
//! - `relay_v1_*`: its shard service ([`relay`]).
//! - `content_v1_*`: publishing and finding content ([`content`]).
//! - `live_v1_*`: channels and live streams ([`live`]).
//! - `storage_v1_*`: this node as a storage node ([`storage`]).
//! - `upload_v1_*`: invitations to upload films ([`upload`]).
//! - `network_v1_*`: all nodes, as this one sees them ([`network`]).
//!
//! These groups report on *this node* and its video network, and `rpc.discover` describes them
//! (`openrpc`). Other data of the chain, such as reputation, is available through runtime APIs, which
//! client libraries decode by the chain's metadata. Methods that change something, or return addresses of peers or local
//! paths, are unsafe (`--rpc-methods`). Addresses of shard services are not secret: each service
//! publishes its own in a signed service record.
//!
//! The generated traits `*ApiServer` are not for users: they gain methods and parameters in any release.

pub mod content;
pub mod live;
pub mod network;
pub mod node;
mod openrpc;
pub mod p2p;
mod parameters;
pub mod relay;
mod safety;
mod sdk_input;
pub mod storage;
pub mod upload;

use std::time::Duration;

use jsonrpsee::{
    RpcModule,
    core::RegisterMethodError,
    types::{ErrorObject, ErrorObjectOwned},
};
use nsn_primitives::api::code;
use tokio::time::timeout;

pub(crate) use self::safety::deny_unsafe;
pub use self::sdk_input::check_sdk_input;
use crate::{OverlayHandle, handles::Handles};

/// Time that a call waits for a starting shard service, which loads the index of small stores before it serves.
const START_WAIT: Duration = Duration::from_secs(5);

/// The error for a call to a `service` that is not running. `options` are the command line options
/// that enable the service. `failure` is the reason of its last failure, from
/// [`crate::supervisor::ServiceSlot::failure`], and becomes the error's `data`.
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
fn shard_service(services: &Handles) -> Result<nsn_relay::Relay, ErrorObjectOwned> {
    let slot = &services.relay;
    slot.current().ok_or_else(|| {
        service_down("shard service", "with --relay or --super-node", slot.failure())
    })
}

/// The shard service of a super-node, or the error if this is none.
fn origin(services: &Handles) -> Result<nsn_relay::Relay, ErrorObjectOwned> {
    let slot = &services.relay;
    let service = slot.current().filter(|service| service.status().origin.is_some());
    service.ok_or_else(|| service_down("origin", "with --super-node", slot.failure()))
}

/// The shard service of a relay, or the error if this is none.
fn cache(services: &Handles) -> Result<nsn_relay::Relay, ErrorObjectOwned> {
    let slot = &services.relay;
    let service = slot.current().filter(|service| service.status().relay.is_some());
    service.ok_or_else(|| service_down("cache", "with --relay", slot.failure()))
}

/// Like [`origin`], but fails until it knows all its contents.
async fn listed_origin(services: &Handles) -> Result<nsn_relay::Relay, ErrorObjectOwned> {
    if_loaded(origin(services)?, nsn_relay::Relay::is_listed).await
}

/// Like [`origin`], but fails until it knows all its blobs.
async fn indexed_origin(services: &Handles) -> Result<nsn_relay::Relay, ErrorObjectOwned> {
    if_loaded(origin(services)?, nsn_relay::Relay::is_origin_indexed).await
}

/// Like [`cache`], but fails until it knows all its blobs.
async fn indexed_cache(services: &Handles) -> Result<nsn_relay::Relay, ErrorObjectOwned> {
    if_loaded(cache(services)?, nsn_relay::Relay::is_cache_indexed).await
}

/// The service, or the error that its index is loading. That can take hours, so calls do not wait for it.
async fn if_loaded(
    service: nsn_relay::Relay,
    is_loaded: fn(&nsn_relay::Relay) -> bool,
) -> Result<nsn_relay::Relay, ErrorObjectOwned> {
    let _ = timeout(START_WAIT, service.ready()).await;
    Some(service).filter(is_loaded).ok_or_else(still_indexing)
}

fn still_indexing() -> ErrorObjectOwned {
    let message = "the node is still starting, and is loading its index of stored films: try again later \
                   (`nsn-node relay status` shows whether it is done)";
    ErrorObject::owned(code::SERVICE_DOWN, message, None::<()>)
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

/// All methods. Fails if two of them have the same name.
pub(crate) fn module(
    services: Handles,
    overlay: OverlayHandle,
    network: network::Network,
) -> Result<RpcModule<()>, RegisterMethodError> {
    use content::ContentApiServer;
    use live::LiveApiServer;
    use network::NetworkApiServer;
    use node::NodeApiServer;
    use p2p::P2pApiServer;
    use relay::RelayApiServer;
    use storage::StorageApiServer;
    use upload::UploadApiServer;

    let mut module = RpcModule::new(());
    let node = node::Node {
        problems: services.problems.clone(),
        failed_block_dials: services.failed_block_dials.clone(),
        overlay: services.overlay.clone(),
    };
    module.merge(node.into_rpc())?;
    module.merge(p2p::P2p::new(services.clone(), overlay).into_rpc())?;
    module.merge(relay::RelayRpc::new(services.clone()).into_rpc())?;
    module.merge(content::Content::new(services.clone()).into_rpc())?;
    module.merge(live::LiveRpc(services.clone()).into_rpc())?;
    module.merge(upload::UploadRpc(services.clone()).into_rpc())?;
    module.merge(storage::Storage::new(services).into_rpc())?;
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
    upload::describe(&mut document);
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
