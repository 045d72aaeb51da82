//! The JSON-RPC methods of the HTTP front: a fixed list, whatever `--rpc-methods` says.

use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
use jsonrpsee::{
    Methods,
    types::error::{INTERNAL_ERROR_CODE, INVALID_REQUEST_CODE, PARSE_ERROR_CODE},
};
use nsn_base::input::parse_padded_hex;
use nsn_primitives::api::code;
use sc_rpc_api::DenyUnsafe;
use serde_json::{Value, json};
use tokio::{runtime::Handle, sync::Semaphore, task::spawn_blocking};

/// What the commands and the npm package need to sign, publish and join. All are safe, and none names an
/// address that its node has not announced.
const METHODS: &[&str] = &[
    "author_pendingExtrinsics",
    "author_submitExtrinsic",
    "chain_getBlock",
    "chain_getBlockHash",
    "chain_getFinalizedHead",
    "chain_getHeader",
    "content_v1_announced",
    "content_v1_byLength",
    "content_v1_byPublisher",
    "content_v1_link",
    "content_v1_list",
    "content_v1_registered",
    "content_v1_registration",
    "content_v1_storageNodes",
    "network_v1_handover",
    "network_v1_link",
    "network_v1_relays",
    "network_v1_specification",
    "network_v1_status",
    "payment_queryInfo",
    "relay_v1_find",
    "state_call",
    "state_getKeysPaged",
    "state_getMetadata",
    "state_getRuntimeVersion",
    "state_getStorage",
    "system_accountNextIndex",
    "system_chain",
    "system_health",
    "system_properties",
];

/// Methods that wait for other nodes, within limits of their own. They must not hold up the others.
const WAITING_METHODS: [&str; 3] =
    ["content_v1_storageNodes", "network_v1_handover", "relay_v1_find"];

/// The functions of `state_call`. Others execute whole blocks.
const RUNTIME_FUNCTIONS: &[&str] = &[
    "AuraApi_slot_duration",
    "CatalogueApi_content",
    "CatalogueApi_contents",
    "CatalogueApi_newest",
    "CatalogueApi_storage_nodes",
    "CatalogueApi_summary",
    "ChannelApi_channel",
    "LinkApi_link",
    "LinkApi_links",
    "LinkApi_links_of",
    "Metadata_metadata_at_version",
    "StorageApi_earnings",
];

/// The maps whose keys `state_getKeysPaged` lists: the waiting calls of multisigs, and approved validators.
const LISTED_MAPS: [[&str; 2]; 2] = [["Multisig", "Multisigs"], ["Validators", "Approved"]];

/// Least length of a pallet's storage key, in bytes. Shorter keys name the runtime's megabytes of code.
const MIN_KEY_LEN: usize = 31;

/// Maximum number of calls at a time. The chain keeps eight instances of its runtime.
const MAX_CALLS: usize = 4;

/// Passes calls on to the node's methods, on the threads of the services.
pub(crate) struct PublicRpc {
    methods: OnceLock<Methods>,
    calls: Arc<Semaphore>,
}

/// The error of a response.
#[derive(Debug)]
struct Refusal {
    code: i32,
    message: &'static str,
}

impl PublicRpc {
    pub(crate) fn new() -> Self {
        Self { methods: OnceLock::new(), calls: Arc::new(Semaphore::new(MAX_CALLS)) }
    }

    /// Sets the node's methods, which are built after the services have started.
    pub(crate) fn connect(&self, mut methods: Methods) {
        methods.extensions_mut().insert(DenyUnsafe::Yes);
        let _ = self.methods.set(methods);
    }

    async fn forward(&self, request: &Value) -> Result<String, Refusal> {
        let method = check(request)?;
        let starting = Refusal { code: code::SERVICE_DOWN, message: "the node is starting" };
        let methods = self.methods.get().ok_or(starting)?.clone();
        // Written anew, so that the methods read exactly what was checked.
        let request = request.to_string();
        let call = async move { methods.raw_json_request(&request, 1).await };

        let answered = if WAITING_METHODS.contains(&method) {
            Ok(call.await)
        } else {
            let permit = Arc::clone(&self.calls).acquire_owned().await;
            // Some methods of the SDK block their thread.
            spawn_blocking(move || {
                let _permit = permit;
                Handle::current().block_on(call)
            })
            .await
        };
        match answered {
            Ok(Ok((response, _))) => Ok(response),
            Ok(Err(_)) => Err(Refusal { code: INVALID_REQUEST_CODE, message: "Invalid request" }),
            Err(_) => Err(Refusal { code: INTERNAL_ERROR_CODE, message: "Internal error" }),
        }
    }
}

impl nsn_http::PublicRpc for PublicRpc {
    fn call(&self, request: Vec<u8>) -> BoxFuture<'_, String> {
        Box::pin(async move {
            let request = serde_json::from_slice::<Value>(&request).ok();
            let response = match &request {
                Some(request) => self.forward(request).await,
                None => Err(Refusal { code: PARSE_ERROR_CODE, message: "Parse error" }),
            };
            response.unwrap_or_else(|Refusal { code, message }| {
                let id = request.as_ref().and_then(|request| request.get("id"));
                let error = json!({ "code": code, "message": message });
                json!({ "jsonrpc": "2.0", "id": id, "error": error }).to_string()
            })
        })
    }
}

/// The method of a call that any client may make.
fn check(request: &Value) -> Result<&str, Refusal> {
    let Some(method) = request.get("method").and_then(Value::as_str) else {
        return Err(Refusal { code: INVALID_REQUEST_CODE, message: "send one call, not a batch" });
    };

    let first = request.get("params").and_then(|params| params.get(0)?.as_str());
    let key = || parse_padded_hex(first?).ok();
    let is_allowed = match method {
        "state_call" => first.is_some_and(|function| RUNTIME_FUNCTIONS.contains(&function)),
        "state_getStorage" => key().is_some_and(|key| key.len() >= MIN_KEY_LEN),
        "state_getKeysPaged" => key().is_some_and(|key| is_in_listed_map(&key)),
        _ => METHODS.contains(&method),
    };
    is_allowed.then_some(method).ok_or(Refusal {
        code: code::FAILED,
        message: "its HTTPS address does not pass this call on: run the command on the node's host",
    })
}

fn is_in_listed_map(key: &[u8]) -> bool {
    LISTED_MAPS.iter().any(|names| {
        key.starts_with(&names.map(|name| sp_io::hashing::twox_128(name.as_bytes())).concat())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_allowed(method: &str, params: Value) -> bool {
        check(&json!({ "method": method, "params": params })).is_ok()
    }

    #[test]
    fn only_cheap_reads_of_the_state_pass() {
        assert!(is_allowed("state_call", json!(["CatalogueApi_summary", "0x"])));
        assert!(!is_allowed("state_call", json!(["Core_execute_block", "0x"])));
        assert!(!is_allowed(
            "state_call",
            json!({ "0": "CatalogueApi_summary", "name": "Core_execute_block" })
        ));

        assert!(is_allowed("state_getStorage", json!([format!("0x{}", "ab".repeat(32))])));
        assert!(!is_allowed("state_getStorage", json!(["0x3a636f6465"])));
        assert!(is_allowed("state_getStorage", json!(["ab ".repeat(32)])));
        assert!(!is_allowed("state_getStorage", json!([format!("0x3a636f6465{:64}", "")])));
        assert!(!is_allowed("state_getKeysPaged", json!(["0x", 1000])));
        assert!(!is_allowed("state_getStorageAt", json!(["0x3a636f6465"])));
    }

    #[test]
    fn manual_lists_the_methods() {
        let page = include_str!("../../../../docs/json-rpc.md");
        let (_, section) = page.split_once("## At the HTTPS front").unwrap();
        let (section, _) = section.split_once("\n## ").unwrap();
        for name in METHODS.iter().chain(RUNTIME_FUNCTIONS) {
            let (group, rest) = name.split_once("_v1_").or(name.split_once('_')).unwrap();
            assert!(
                section.lines().any(|line| line.contains(group) && line.contains(rest)),
                "{name}"
            );
        }
    }
}
