//! The answers of a node, as far as the commands use them. Every field is optional, since older nodes
//! lack some, and unknown fields are ignored. Those that can be serialised are printed by
//! `doctor --json` as they are.

use std::collections::BTreeMap;

use nsn_relay::traffic;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A problem that the node reports.
#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub(crate) struct Problem {
    pub(crate) kind: String,
    pub(crate) message: String,
    pub(crate) cure: String,
}

/// `system_health`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Health {
    pub(crate) peers: u64,
    pub(crate) is_syncing: bool,
    pub(crate) should_have_peers: bool,
}

/// `p2p_v1_status`.
#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub(crate) struct Overlay {
    pub(crate) peer_id: Option<String>,
    pub(crate) listen_addrs: Vec<String>,
    /// `None` from older nodes.
    pub(crate) shard_addrs: Option<Vec<String>>,
    pub(crate) connected_peers: u64,
    pub(crate) connections: u64,
    pub(crate) connection_limit: u64,
    pub(crate) admission: Admission,
    pub(crate) refused: BTreeMap<String, u64>,
    pub(crate) directory: Option<Directory>,
    pub(crate) lost_peers: u64,
    pub(crate) topics: Vec<GossipTopic>,
    pub(crate) clock_lead_secs: Option<i64>,
}

/// State of a gossip topic.
#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub(crate) struct GossipTopic {
    pub(crate) topic: String,
    pub(crate) mesh: u64,
    pub(crate) subscribers: u64,
    pub(crate) without_mesh_secs: Option<u64>,
    pub(crate) last_unpublished: Option<GossipFailure>,
    pub(crate) last_dropped: Option<GossipFailure>,
}

/// A gossip message that has failed.
#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub(crate) struct GossipFailure {
    pub(crate) reason: String,
    pub(crate) secs_ago: u64,
}

/// State of the connection gate.
#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub(crate) struct Admission {
    pub(crate) inbound: u64,
    pub(crate) inbound_limit: u64,
    pub(crate) outbound: u64,
    pub(crate) banned_peers: u64,
    pub(crate) banned_sources: u64,
}

/// State of the directory.
#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub(crate) struct Directory {
    pub(crate) mode: String,
    pub(crate) routing_table: u64,
    pub(crate) provided: u64,
    pub(crate) unannounced: u64,
    pub(crate) records: u64,
    pub(crate) sweep: Sweep,
}

/// Progress of the reprovide sweep.
#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub(crate) struct Sweep {
    pub(crate) lag_seconds: u64,
    pub(crate) network_size: Option<u64>,
}

/// `p2p_v1_natStatus`, or the part of it that can be determined without a node.
#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub(crate) struct Nat {
    pub(crate) is_ipv6_hidden: bool,
    pub(crate) is_quic_filtered: bool,
    pub(crate) state: String,
    pub(crate) confidence: u64,
    pub(crate) nat: String,
    pub(crate) public_ip: Option<String>,
    /// `None` without a route, and from older nodes.
    pub(crate) ipv4: Option<Family>,
    pub(crate) ipv6: Option<Family>,
    pub(crate) dial_back_servers: bool,
    pub(crate) addresses: Vec<Address>,
    pub(crate) mappings: Vec<Mapping>,
    pub(crate) mapping_asks: Vec<MappingAsk>,
    pub(crate) stun: Vec<Stun>,
    pub(crate) connections: Vec<Connection>,
    pub(crate) reservations: Vec<Value>,
    pub(crate) reservations_wanted: u64,
    pub(crate) circuits: Circuits,
    /// `None` if no TURN server is used.
    pub(crate) turn: Option<Turn>,
    /// Set only without a node.
    #[cfg_attr(test, schemars(skip))]
    pub(crate) routers: Vec<Router>,
}

/// Reachability by IPv4 or IPv6.
#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub(crate) struct Family {
    pub(crate) source: String,
    pub(crate) overlay: Vec<String>,
    pub(crate) shards: Option<ServiceAddress>,
    pub(crate) https: Option<ServiceAddress>,
    pub(crate) proof_age_secs: Option<u64>,
}

/// Public address of the shard service or of HTTPS.
#[derive(Clone, Debug, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct ServiceAddress {
    pub(crate) address: std::net::SocketAddr,
    pub(crate) proven: bool,
    pub(crate) advertised: bool,
    pub(crate) failures: u64,
}

impl ServiceAddress {
    /// Whether its last dial-back has arrived. A proof outlasts one failure.
    pub(crate) fn is_reached(&self) -> bool {
        self.proven && self.failures == 0
    }
}

/// An address of the node and its standing.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub(crate) struct Address {
    pub(crate) address: String,
    pub(crate) standing: String,
    pub(crate) for_secs: u64,
    pub(crate) known_from: Vec<String>,
    pub(crate) reached_by: u64,
    pub(crate) failures: u64,
}

impl Address {
    /// Whether the node advertises this address.
    pub(crate) fn is_advertised(&self) -> bool {
        ["trusted", "confirmed", "failing"].contains(&self.standing.as_str())
    }

    /// Its name or IP address.
    pub(crate) fn host(&self) -> Option<&str> {
        self.address.split('/').nth(2)
    }

    pub(crate) fn known_from(&self, source: &str) -> bool {
        self.known_from.iter().any(|other| other == source)
    }
}

/// A port mapping on the router.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub(crate) struct Mapping {
    pub(crate) protocol: String,
    pub(crate) transport: String,
    pub(crate) port: u64,
    pub(crate) external: String,
    pub(crate) lease_left_secs: u64,
}

/// Outcome of the last port mapping request, by protocol.
#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub(crate) struct MappingAsk {
    pub(crate) way: String,
    pub(crate) last: Option<String>,
}

/// Last answer of a STUN server.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub(crate) struct Stun {
    pub(crate) server: String,
    pub(crate) last: Option<String>,
    pub(crate) mapped: Option<String>,
    pub(crate) took_ms: Option<u64>,
}

/// Connection to a peer.
#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub(crate) struct Connection {
    pub(crate) method: String,
}

/// Circuits that the node relays for other nodes.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub(crate) struct Circuits {
    pub(crate) offered: bool,
    pub(crate) reservations: u64,
    pub(crate) carried: u64,
}

/// State of the TURN allocation.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub(crate) struct Turn {
    pub(crate) server: Option<String>,
    pub(crate) transport: Option<String>,
    pub(crate) wanted: bool,
    pub(crate) relayed: Option<String>,
    pub(crate) expires_secs: Option<u64>,
    pub(crate) last: Option<String>,
    pub(crate) permissions: u64,
    pub(crate) connections: u64,
    pub(crate) bytes_sent: u64,
    pub(crate) bytes_received: u64,
}

/// Answer of the router to a query that creates no port mapping.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct Router {
    pub(crate) protocol: String,
    pub(crate) external_ip: Option<String>,
    pub(crate) failed: Option<String>,
}

/// `node_v1_failedDials`.
#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub(crate) struct FailedDials {
    pub(crate) blocks: Vec<FailedDial>,
    pub(crate) overlay: Vec<FailedDial>,
}

/// An address whose last dial has failed.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub(crate) struct FailedDial {
    pub(crate) peer_id: String,
    pub(crate) address: String,
    pub(crate) resolved: Option<String>,
    pub(crate) reason: String,
    pub(crate) ago_secs: u64,
}

/// Dial backoff of a peer.
#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub(crate) struct Breaker {
    pub(crate) state: String,
    pub(crate) last_error: String,
}

/// `relay_v1_status`.
#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub(crate) struct Shards {
    pub(crate) phase: String,
    pub(crate) listen_addrs: Vec<String>,
    pub(crate) region: Option<Region>,
    pub(crate) viewers: u64,
    pub(crate) bytes_served: u64,
    pub(crate) origin: Option<Origin>,
    pub(crate) relay: Option<Relay>,
    pub(crate) traffic: Option<traffic::Status>,
    pub(crate) denied: Option<Denied>,
    pub(crate) indexing: bool,
    pub(crate) resumptions: u32,
    pub(crate) leaving: bool,
    pub(crate) http: Option<Http>,
}

/// Where the HTTP front is reached.
#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub(crate) struct Http {
    pub(crate) http: Option<std::net::SocketAddr>,
    pub(crate) https: Option<std::net::SocketAddr>,
    pub(crate) names: Vec<String>,
    pub(crate) public_url: Option<String>,
}

impl Shards {
    /// Whether it has withdrawn its addresses on purpose.
    pub(crate) fn is_drained(&self) -> bool {
        matches!(self.phase.as_str(), "draining" | "drained")
    }

    /// What the service runs as.
    pub(crate) const fn roles(&self) -> &'static str {
        match (&self.relay, &self.origin) {
            (Some(_), Some(_)) => "relay and super-node",
            (Some(_), None) => "relay",
            (None, _) => "super-node",
        }
    }
}

/// Entries of the deny lists.
#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub(crate) struct Denied {
    pub(crate) contents: u64,
    pub(crate) accounts: u64,
    /// Contents of these accounts.
    pub(crate) registered: u64,
    pub(crate) unknown_shards: u64,
}

/// The region of the node.
#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub(crate) struct Region {
    pub(crate) name: String,
    pub(crate) set: bool,
    pub(crate) listed: bool,
}

/// Published content of a super-node.
#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub(crate) struct Origin {
    pub(crate) contents: u64,
    pub(crate) bytes: u64,
}

/// Cache statistics of a relay.
#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub(crate) struct Relay {
    pub(crate) cache: Cache,
    pub(crate) hits: u64,
    pub(crate) misses: u64,
    pub(crate) evictions: u64,
    pub(crate) broken_responses: u64,
    pub(crate) sources: Vec<SourceRate>,
}

/// A source that has delivered lately.
#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub(crate) struct SourceRate {
    pub(crate) peer_id: String,
    pub(crate) bytes_per_second: u64,
    pub(crate) slow: bool,
}

/// Size of the cache in bytes.
#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub(crate) struct Cache {
    pub(crate) bytes: u64,
    pub(crate) capacity: u64,
    pub(crate) pinned_bytes: u64,
    /// Number of blobs.
    pub(crate) entries: u64,
}

/// A misspelt field would read as its default, so each is looked up in the node's own description.
#[cfg(test)]
mod tests {
    use schemars::{JsonSchema, generate::SchemaSettings};

    use super::*;

    /// The fields that a schema allows at any depth, such as `.topics[].mesh`.
    fn fields(schema: &Value, document: &Value, path: &str) -> Vec<String> {
        if let Some(reference) = schema["$ref"].as_str() {
            return fields(document.pointer(&reference[1..]).unwrap(), document, path);
        }

        let mut found = vec![path.to_owned()];
        let variants =
            ["allOf", "anyOf", "oneOf"].into_iter().filter_map(|key| schema[key].as_array());
        found.extend(variants.flatten().flat_map(|variant| fields(variant, document, path)));
        for (name, field) in schema["properties"].as_object().into_iter().flatten() {
            found.extend(fields(field, document, &format!("{path}.{name}")));
        }
        if schema["items"].is_object() {
            found.extend(fields(&schema["items"], document, &format!("{path}[]")));
        }
        found
    }

    fn unknown_fields<T: JsonSchema>(method: &str) -> Vec<String> {
        let document: Value =
            serde_json::from_str(include_str!("../../../js/openrpc.json")).unwrap();
        let methods = document["methods"].as_array().unwrap();
        let described = methods.iter().find(|it| it["name"] == method).unwrap();
        let known = fields(&described["result"]["schema"], &document, method);

        let own = SchemaSettings::draft07().into_generator().into_root_schema_for::<T>().to_value();
        fields(&own, &own, method).into_iter().filter(|field| !known.contains(field)).collect()
    }

    #[test]
    fn each_field_is_in_the_answer_of_its_method() {
        let unknown = [
            unknown_fields::<Vec<Problem>>("node_v1_problems"),
            unknown_fields::<FailedDials>("node_v1_failedDials"),
            unknown_fields::<Overlay>("p2p_v1_status"),
            unknown_fields::<Nat>("p2p_v1_natStatus"),
            unknown_fields::<Vec<Breaker>>("p2p_v1_breakers"),
            unknown_fields::<Shards>("relay_v1_status"),
        ];
        assert_eq!(unknown.concat(), [""; 0]);
    }

    #[test]
    fn field_of_another_answer_is_noticed() {
        let unknown = unknown_fields::<Vec<Breaker>>("node_v1_problems");
        assert!(unknown.contains(&"node_v1_problems[].last_error".to_owned()), "{unknown:?}");
    }
}
