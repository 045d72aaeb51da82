//! A sample call of each method. Its parameters are valid, so that the method gets to the one that is replaced.

use jsonrpsee::core::client::{Subscription, SubscriptionKind};
use serde_json::{Map, Value, json};
use sp_keyring::Sr25519Keyring::Alice;

use crate::harness::Node;

/// Methods of the SDK with their parameters, which a node does not describe. `BLOCK` stands for the hash of a block,
/// `FOLLOWER` for a subscription of `chainHead_v1_follow`, and `CHILD` for the key of a child trie.
const SDK_METHODS: &[(&str, &str)] = &[
    ("account_nextIndex system_accountNextIndex", r#"["ACCOUNT"]"#),
    (
        "archive_v1_body archive_v1_header chain_getBlock chain_getHeader chain_getRuntimeVersion",
        "[BLOCK]",
    ),
    ("state_getMetadata state_getRuntimeVersion", "[BLOCK]"),
    ("archive_v1_call", r#"[BLOCK, "Core_version", "0x"]"#),
    ("archive_v1_hashByHeight chain_getBlockHash chain_getHead grandpa_proveFinality", "[0]"),
    ("author_hasKey", r#"["0x00", "test"]"#),
    ("author_hasSessionKeys author_rotateKeysWithOwner author_submitExtrinsic", r#"["0x00"]"#),
    ("author_insertKey", r#"["test", "//Alice", "0x00"]"#),
    ("author_removeExtrinsic", r#"[[{ "extrinsic": "0x00" }, { "hash": BLOCK }]]"#),
    (
        "bitswap_v1_get system_addLogFilter system_addReservedPeer system_removeReservedPeer",
        r#"["a"]"#,
    ),
    (
        "childstate_getKeys childstate_getStorage childstate_getStorageHash",
        r#"[CHILD, "0x00", BLOCK]"#,
    ),
    ("childstate_getStorageSize", r#"[CHILD, "0x00", BLOCK]"#),
    ("childstate_getKeysPaged childstate_getKeysPagedAt", r#"[CHILD, "0x00", 1, "0x00", BLOCK]"#),
    ("childstate_getStorageEntries state_getChildReadProof", r#"[CHILD, ["0x00"], BLOCK]"#),
    ("offchain_localStorageClear offchain_localStorageGet", r#"["PERSISTENT", "0x00"]"#),
    ("offchain_localStorageSet", r#"["PERSISTENT", "0x00", "0x00"]"#),
    (
        "payment_queryFeeDetails payment_queryInfo system_dryRun system_dryRunAt",
        r#"["0x00", BLOCK]"#,
    ),
    ("state_call state_callAt state_callRecorded", r#"["CatalogueApi_summary", "0x", BLOCK]"#),
    ("state_getKeys state_getPairs state_getStorage state_getStorageAt", "[KEY, BLOCK]"),
    (
        "state_getStorageHash state_getStorageHashAt state_getStorageSize state_getStorageSizeAt",
        "[KEY, BLOCK]",
    ),
    ("state_getKeysPaged state_getKeysPagedAt", "[KEY, 1, KEY, BLOCK]"),
    ("state_getReadProof state_queryStorageAt", "[[KEY], BLOCK]"),
    ("state_queryStorage", "[[KEY], BLOCK, BLOCK]"),
    ("state_traceBlock", r#"[BLOCK, "state", "00", "Put"]"#),
];

/// The same for those that need a WebSocket.
const SDK_WEBSOCKET_METHODS: &[(&str, &str)] = &[
    (
        "archive_v1_storage",
        r#"[BLOCK, [{ "key": KEY, "type": "descendantsValues", "paginationStartKey": KEY }], "0x00"]"#,
    ),
    (
        "archive_v1_storageDiff",
        r#"[BLOCK, [{ "key": KEY, "returnType": "value", "childTrieKey": "0x00" }], BLOCK]"#,
    ),
    (
        "author_submitAndWatchExtrinsic transactionWatch_v1_submitAndWatch transaction_v1_broadcast",
        r#"["0x00"]"#,
    ),
    ("chainHead_v1_body chainHead_v1_header chainHead_v1_unpin", "[FOLLOWER, BLOCK]"),
    ("chainHead_v1_call", r#"[FOLLOWER, BLOCK, "Core_version", "0x"]"#),
    ("chainHead_v1_continue chainHead_v1_stopOperation", r#"[FOLLOWER, "1"]"#),
    ("chainHead_v1_follow", "[false]"),
    ("chainHead_v1_storage", r#"[FOLLOWER, BLOCK, [{ "key": KEY, "type": "value" }], "0x00"]"#),
    ("state_subscribeStorage", "[[KEY]]"),
    (SDK_SUBSCRIPTION_ENDS, r#"["1"]"#),
];

const SDK_SUBSCRIPTION_ENDS: &str = "archive_v1_stopStorage archive_v1_storageDiff_stopStorageDiff \
    author_unwatchExtrinsic chainHead_v1_unfollow chain_unsubscribeAllHeads chain_unsubscribeFinalisedHeads \
    chain_unsubscribeFinalizedHeads chain_unsubscribeNewHead chain_unsubscribeNewHeads \
    chain_unsubscribeRuntimeVersion grandpa_unsubscribeJustifications state_unsubscribeRuntimeVersion \
    state_unsubscribeStorage transactionWatch_v1_unwatch transaction_v1_stop unsubscribe_newHead";

const WITHOUT_PARAMETERS: &str = "archive_v1_finalizedHeight archive_v1_genesisHash author_pendingExtrinsics \
    author_rotateKeys chainSpec_v1_chainName chainSpec_v1_genesisHash chainSpec_v1_properties \
    chain_getFinalisedHead chain_getFinalizedHead chain_subscribeAllHeads chain_subscribeFinalisedHeads \
    chain_subscribeFinalizedHeads chain_subscribeNewHead chain_subscribeNewHeads chain_subscribeRuntimeVersion \
    grandpa_roundState grandpa_subscribeJustifications rpc.discover rpc_methods state_subscribeRuntimeVersion \
    subscribe_newHead system_chain system_chainType system_health system_localListenAddresses system_localPeerId \
    system_name system_nodeRoles system_peers system_properties system_reservedPeers system_resetLogFilter \
    system_syncState system_unstable_networkState system_version";

/// A method with valid parameters.
pub(super) struct Sample {
    pub(super) method: String,
    pub(super) params: Value,
    pub(super) needs_websocket: bool,
}

impl Sample {
    /// The JSON pointer of each value in the parameters that is neither a list nor an object.
    pub(super) fn places(&self) -> Vec<String> {
        fn below(pointer: String, value: &Value) -> Vec<String> {
            match value {
                Value::Array(items) => {
                    let items = items.iter().enumerate();
                    items
                        .flat_map(|(index, item)| below(format!("{pointer}/{index}"), item))
                        .collect()
                }
                Value::Object(fields) => fields
                    .iter()
                    .flat_map(|(name, it)| below(format!("{pointer}/{name}"), it))
                    .collect(),
                _ => vec![pointer],
            }
        }
        below(String::new(), &self.params)
    }

    pub(super) fn with_text(&self, place: &str, text: &str) -> Value {
        let mut params = self.params.clone();
        *params.pointer_mut(place).unwrap() = text.into();
        params
    }
}

/// At least one sample for each method of the node. `follower` has pinned `block`.
pub(super) async fn samples(
    node: &Node,
    block: &Value,
    follower: Option<&Subscription<Value>>,
) -> Vec<Sample> {
    let follower = match follower.map(Subscription::kind) {
        Some(SubscriptionKind::Subscription(id)) => json!(id),
        _ => json!("none"),
    };
    let document = node.query("rpc.discover").await;
    let peer = node.peer_id().await;

    let mut samples = Vec::new();
    for method in node.query("rpc_methods").await["methods"].as_array().unwrap() {
        let method = method.as_str().unwrap();
        let mut described = document["methods"].as_array().unwrap().iter();
        match described.find(|described| described["name"] == method) {
            Some(described) => {
                samples.extend(Schemas { document: &document, peer: &peer }.samples(described))
            }
            None => samples.push(sdk_sample(method, block, &follower)),
        }
    }
    samples
}

fn sdk_sample(method: &str, block: &Value, follower: &Value) -> Sample {
    let find = |table: &[(&str, &'static str)]| {
        let has_method = |names: &str| names.split(' ').any(|name| name == method);
        table.iter().find(|(names, _)| has_method(names)).map(|(_, params)| *params)
    };
    let over_websocket = find(SDK_WEBSOCKET_METHODS);
    let params = over_websocket.or(find(SDK_METHODS)).or(find(&[(WITHOUT_PARAMETERS, "[]")]));
    let params =
        params.unwrap_or_else(|| panic!("{method} is new: give it a sample in {}", file!()));

    // The front passes on the keys of this map.
    let map = ["Validators", "Approved"]
        .map(|name| hex::encode(sp_io::hashing::twox_128(name.as_bytes())));
    let params = params
        .replace("BLOCK", &block.to_string())
        .replace("CHILD", &format!("\"0x{}\"", hex::encode(":child_storage:default:a")))
        .replace("KEY", &format!("\"0x{}\"", map.concat()))
        .replace("ACCOUNT", &Alice.to_account_id().to_string())
        .replace("FOLLOWER", &follower.to_string());
    let params = serde_json::from_str(&params).unwrap();
    Sample { method: method.to_owned(), params, needs_websocket: over_websocket.is_some() }
}

/// Makes samples from the node's OpenRPC document.
struct Schemas<'a> {
    document: &'a Value,
    peer: &'a Value,
}

impl Schemas<'_> {
    fn samples(&self, described: &Value) -> Vec<Sample> {
        let method = described["name"].as_str().unwrap();
        let parameters = described["params"].as_array().unwrap().iter();
        let by_name =
            self.objects(parameters.map(|it| (it["name"].as_str().unwrap(), &it["schema"])));
        let needs_websocket = method.ends_with("subscribe");
        by_name
            .into_iter()
            .map(|params| Sample { method: method.to_owned(), params, needs_websocket })
            .collect()
    }

    /// Objects with these fields, in all combinations of their variants.
    fn objects<'a>(&self, fields: impl Iterator<Item = (&'a str, &'a Value)>) -> Vec<Value> {
        let mut objects = vec![Map::new()];
        for (name, schema) in fields {
            let values = self.values(name, schema);
            let with_each_value = |object: Map<String, Value>| {
                values.iter().map(move |value| {
                    let mut object = object.clone();
                    object.insert(name.to_owned(), value.clone());
                    object
                })
            };
            objects = objects.into_iter().flat_map(with_each_value).collect();
        }
        objects.into_iter().map(Value::Object).collect()
    }

    /// A value for each variant of a schema, except for null.
    fn values(&self, name: &str, schema: &Value) -> Vec<Value> {
        if let Some(pointer) = schema["$ref"].as_str() {
            return self.values(name, self.document.pointer(&pointer[1..]).unwrap());
        }
        if let Some(variants) =
            ["allOf", "anyOf", "oneOf"].iter().find_map(|it| schema[it].as_array())
        {
            let mut values: Vec<_> =
                variants.iter().flat_map(|variant| self.values(name, variant)).collect();
            // One word of an enumeration is enough.
            values.dedup_by(|later, first| later.is_string() && first.is_string());
            return values;
        }
        if let Some(word) = schema.get("const").or(schema["enum"].get(0)) {
            return vec![word.clone()];
        }

        match schema["type"].as_str().or(schema["type"][0].as_str()).unwrap() {
            "null" => Vec::new(),
            "boolean" => vec![false.into()],
            "integer" | "number" => vec![1.into()],
            "string" => vec![self.text(name)],
            "array" => vec![self.values(name, &schema["items"]).into()],
            _ => {
                let fields = schema["properties"].as_object().unwrap();
                self.objects(fields.iter().map(|(name, schema)| (name.as_str(), schema)))
            }
        }
    }

    /// A valid text for a parameter of this name.
    fn text(&self, name: &str) -> Value {
        match name {
            "account" => Alice.to_account_id().to_string().into(),
            "after" | "content_id" | "target" => "ab".repeat(32).into(),
            "payload" | "prefix" | "jpeg" => "0xffd8".into(),
            "peer_id" => self.peer.clone(),
            "topic" => "tasks".into(),
            _ => "eu".into(),
        }
    }
}
