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
//! These groups report on *this node* and its video network, and `rpc.discover` describes them.
//! Other data of the chain, such as reputation, is available through runtime APIs, which
//! client libraries decode by the chain's metadata. Methods that change something, or return addresses of peers or local
//! paths, are unsafe (`--rpc-methods`). Addresses of shard services are not secret: each service
//! publishes its own in a signed service record.
//!
//! The generated traits `*ApiServer` are not for users: they gain methods and parameters in any release.

pub mod content;
pub mod live;
pub mod network;
pub mod relay;
mod sdk_input;
pub(crate) mod sites;
pub mod storage;
pub mod upload;

use std::time::Duration;

use jsonrpsee::{
    RpcModule,
    core::RegisterMethodError,
    types::{ErrorObject, ErrorObjectOwned},
};
use nsn_overlay::extension::{Document, ServiceSlot, bad_argument, failed, service_down};
pub use nsn_overlay::rpc::{node, p2p};
use nsn_primitives::api::code;
use nsn_relay::Relay;
use tokio::time::timeout;

pub use self::sdk_input::check_sdk_input;

/// Time that a call waits for a starting shard service, which loads the index of small stores before it serves.
const START_WAIT: Duration = Duration::from_secs(5);

/// The shard service, or the error if it is not running.
fn shard_service(slot: &ServiceSlot<Relay>) -> Result<Relay, ErrorObjectOwned> {
    slot.current().ok_or_else(|| {
        service_down("shard service", "with --relay or --super-node", slot.failure())
    })
}

/// The shard service of a super-node, or the error if this is none.
fn origin(slot: &ServiceSlot<Relay>) -> Result<Relay, ErrorObjectOwned> {
    let service = slot.current().filter(|service| service.status().origin.is_some());
    service.ok_or_else(|| service_down("origin", "with --super-node", slot.failure()))
}

/// The shard service of a relay, or the error if this is none.
fn cache(slot: &ServiceSlot<Relay>) -> Result<Relay, ErrorObjectOwned> {
    let service = slot.current().filter(|service| service.status().relay.is_some());
    service.ok_or_else(|| service_down("cache", "with --relay", slot.failure()))
}

/// Like [`origin`], but fails until it knows all its contents.
async fn listed_origin(slot: &ServiceSlot<Relay>) -> Result<Relay, ErrorObjectOwned> {
    if_loaded(origin(slot)?, Relay::is_listed).await
}

/// Like [`origin`], but fails until it knows all its blobs.
async fn indexed_origin(slot: &ServiceSlot<Relay>) -> Result<Relay, ErrorObjectOwned> {
    if_loaded(origin(slot)?, Relay::is_origin_indexed).await
}

/// Like [`cache`], but fails until it knows all its blobs.
async fn indexed_cache(slot: &ServiceSlot<Relay>) -> Result<Relay, ErrorObjectOwned> {
    if_loaded(cache(slot)?, Relay::is_cache_indexed).await
}

/// The service, or the error that its index is loading. That can take hours, so calls do not wait for it.
async fn if_loaded(
    service: Relay,
    is_loaded: fn(&Relay) -> bool,
) -> Result<Relay, ErrorObjectOwned> {
    let _ = timeout(START_WAIT, service.ready()).await;
    if is_loaded(&service) {
        return Ok(service);
    }

    let missing = "the node cannot read the disk of its films: `nsn-node doctor` says why";
    Err(match service.is_origin_missing() {
        true => ErrorObject::owned(code::SERVICE_DOWN, missing, None::<()>),
        false => still_indexing(),
    })
}

fn still_indexing() -> ErrorObjectOwned {
    let message = "the node is still starting, and is loading its index of stored films: try again later \
                   (`nsn-node relay status` shows whether it is done)";
    ErrorObject::owned(code::SERVICE_DOWN, message, None::<()>)
}

/// Number of entries in an answer: the `requested` number or else the `default`, but at most `max`.
fn page_limit(requested: Option<u32>, default: usize, max: usize) -> Result<usize, &'static str> {
    match requested {
        None => Ok(default.min(max)),
        Some(0) => Err("limit must be at least 1"),
        Some(requested) => Ok(usize::try_from(requested).unwrap_or(max).min(max)),
    }
}

/// The groups of methods for video.
pub(crate) struct Groups {
    pub(crate) relay: relay::RelayRpc,
    pub(crate) content: content::Content,
    pub(crate) live: live::LiveRpc,
    pub(crate) storage: storage::Storage,
    pub(crate) network: network::Network,
    pub(crate) upload: upload::UploadRpc,
}

impl Groups {
    /// Fails if two methods have the same name.
    pub(crate) fn into_module(self) -> Result<RpcModule<()>, RegisterMethodError> {
        use content::ContentApiServer as _;
        use live::LiveApiServer as _;
        use network::NetworkApiServer as _;
        use relay::RelayApiServer as _;
        use storage::StorageApiServer as _;
        use upload::UploadApiServer as _;

        let mut module = RpcModule::new(());
        module.merge(self.relay.into_rpc())?;
        module.merge(self.content.into_rpc())?;
        module.merge(self.live.into_rpc())?;
        module.merge(self.upload.into_rpc())?;
        module.merge(self.storage.into_rpc())?;
        module.merge(self.network.into_rpc())?;
        Ok(module)
    }
}

/// Adds the methods of the [`Groups`] to the OpenRPC document.
pub(crate) fn describe(document: &mut Document) {
    relay::describe(document);
    content::describe(document);
    live::describe(document);
    storage::describe(document);
    network::describe(document);
    upload::describe(document);
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::Value;

    use super::*;

    fn document() -> Value {
        let mut document = nsn_overlay::extension::document();
        describe(&mut document);
        document.into_json()
    }

    #[test]
    fn copy_of_the_document_is_current() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../js/openrpc.json");
        let document = document();
        let copy = fs::read_to_string(path).unwrap_or_default();
        if serde_json::from_str::<Value>(&copy).ok().as_ref() != Some(&document) {
            let new = std::env::temp_dir().join("nsn-openrpc.json");
            fs::write(&new, serde_json::to_string_pretty(&document).unwrap() + "\n").unwrap();
            panic!("node/js/openrpc.json is out of date: cp {} {path}", new.display());
        }
    }

    #[test]
    fn each_method_is_documented() {
        let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/json-rpc.md");
        let page = fs::read_to_string(page).unwrap();
        for method in document()["methods"].as_array().unwrap() {
            let name = method["name"].as_str().unwrap();
            assert_ne!(method["description"], "", "{name} has no comment");
            assert!(page.contains(name), "docs/json-rpc.md does not name {name}");
        }
    }

    #[test]
    fn page_limit_is_between_one_and_the_maximum() {
        assert_eq!(page_limit(None, 8, 32), Ok(8));
        assert_eq!(page_limit(Some(1), 8, 32), Ok(1));
        assert_eq!(page_limit(Some(u32::MAX), 8, 32), Ok(32));
        assert!(page_limit(Some(0), 8, 32).is_err());
    }
}
