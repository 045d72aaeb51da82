//! A pallet whose off-chain worker reads a topic of the overlay, and answers on it.
//!
//! It answers each message `hash/ask TEXT` on `tasks` with `hash/answer HASH`. It reaches the overlay by
//! the JSON-RPC of its own node, so the runtime needs no further host functions.

use alloc::{format, string::String, vec::Vec};

use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};
use sp_core::{Bytes, bytes::to_hex};
use sp_runtime::offchain::{
    Duration, StorageKind, Timestamp, http,
    storage::StorageValueRef,
    storage_lock::{StorageLock, Time},
};

pub use pallet::*;

/// Key of the node's JSON-RPC URL in the off-chain storage, as UTF-8. Without it the worker is idle.
pub const URL_KEY: &[u8] = b"hasher/url";

/// Keys of the worker's position in the topic's log, and of its lock.
const POSITION_KEY: &[u8] = b"hasher/position";
const LOCK_KEY: &[u8] = b"hasher/lock";

const TOPIC: &str = "tasks";
const QUESTION: &[u8] = b"hash/ask ";

/// Time limit of one run. The node can hold an answer back for 32 s.
const TIME_LIMIT: Duration = Duration::from_millis(60_000);

#[allow(unused_qualifications, clippy::expect_used, reason = "the macro generates them")]
#[frame_support::pallet]
pub mod pallet {
    use frame_support::pallet_prelude::*;
    use frame_system::pallet_prelude::*;

    #[pallet::pallet]
    pub struct Pallet<T>(_);

    #[pallet::config]
    pub trait Config: frame_system::Config {}

    #[pallet::hooks]
    impl<T: Config> Hooks<BlockNumberFor<T>> for Pallet<T> {
        fn offchain_worker(_: BlockNumberFor<T>) {
            if let Err(error) = super::answer_questions() {
                log::warn!(target: "hasher", "{error}; trying again after the next block");
            }
        }
    }
}

/// Answer of `p2p_v1_messages`.
#[derive(Deserialize)]
struct Page {
    messages: Vec<Message>,
    next: String,
    gap: bool,
}

#[derive(Deserialize)]
struct Message {
    payload: Bytes,
    position: String,
}

/// Answers the questions of one page.
fn answer_questions() -> Result<(), String> {
    let Some(node) = Node::from_storage() else { return Ok(()) };

    // The workers of several blocks can run at once, and would answer twice.
    let mut lock = StorageLock::<Time>::with_deadline(LOCK_KEY, TIME_LIMIT);
    let Ok(_guard) = lock.try_lock() else { return Ok(()) };

    let position = StorageValueRef::persistent(POSITION_KEY);
    let after = position.get::<String>().unwrap_or_default();
    let options = json!({ "after": after, "prefix": to_hex(QUESTION, false), "own": true });
    let page: Page = node.call("p2p_v1_messages", &json!([TOPIC, options]))?;
    if page.gap {
        log::warn!(target: "hasher", "some questions may be lost");
    }

    for message in page.messages {
        let text = message.payload.strip_prefix(QUESTION).unwrap_or_default();
        let answer = format!("hash/answer {}", to_hex(&sp_io::hashing::sha2_256(text), false));
        let payload = to_hex(answer.as_bytes(), false);
        node.call::<()>("p2p_v1_publish", &json!([TOPIC, payload, { "allow_no_peers": true }]))?;

        // After each answer, so that the next run continues here if this one fails.
        position.set(&message.position);
    }
    position.set(&page.next);
    Ok(())
}

/// The JSON-RPC of the worker's own node.
struct Node {
    url: String,
    deadline: Timestamp,
}

impl Node {
    fn from_storage() -> Option<Self> {
        let url = sp_io::offchain::local_storage_get(StorageKind::PERSISTENT, URL_KEY)?;
        let deadline = sp_io::offchain::timestamp().add(TIME_LIMIT);
        Some(Self { url: String::from_utf8(url).ok()?, deadline })
    }

    fn call<T: DeserializeOwned>(&self, method: &str, params: &Value) -> Result<T, String> {
        let request = json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params });
        let response = self.post(&request).ok_or_else(|| format!("{method} got no answer"))?;
        let result =
            response.get("result").ok_or_else(|| format!("{method} failed: {response}"))?;
        T::deserialize(result).map_err(|error| format!("{method} has an unknown answer: {error}"))
    }

    fn post(&self, body: &Value) -> Option<Value> {
        let request = http::Request::post(&self.url, [serde_json::to_vec(body).ok()?]);
        let request = request.add_header("Content-Type", "application/json");
        let pending = request.deadline(self.deadline).send().ok()?;

        let mut response = pending.try_wait(self.deadline).ok()?.ok()?.body();
        response.deadline(self.deadline);
        serde_json::from_slice(&response.collect::<Vec<u8>>()).ok()
    }
}
