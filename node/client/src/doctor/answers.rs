//! The answers of a node, as far as the checks use them. Every field is optional, since older nodes
//! lack some, and unknown fields are ignored.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

/// Outcome of a request.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) enum RpcAnswer<T> {
    /// The request was not made.
    #[default]
    Unasked,
    /// The answer.
    Received(T),
    /// The service behind the method is not enabled; message of the node.
    Down(String),
    /// The service behind the method has failed and will be restarted; message of the node.
    Broken(String),
    /// The method is unsafe, and the node does not serve unsafe methods at this address.
    Unsafe,
    /// No answer, or one that cannot be parsed; the reason.
    Failed(String),
}

impl<T> RpcAnswer<T> {
    pub(super) const fn received(&self) -> Option<&T> {
        match self {
            Self::Received(answer) => Some(answer),
            _ => None,
        }
    }
}

/// All answers of one node.
#[derive(Clone, Debug, Default)]
pub(super) struct Answers {
    /// `system_chainType`.
    pub(super) chain_type: RpcAnswer<Value>,
    /// `system_health`.
    pub(super) health: RpcAnswer<Health>,
    /// `chain_getHeader` of the best block.
    pub(super) head: RpcAnswer<Head>,
    /// Length of a slot in milliseconds, from the runtime.
    pub(super) slot_ms: Option<u64>,
    /// Time of this machine after the requests, in milliseconds since the Unix epoch.
    pub(super) now_ms: u64,
    /// `p2p_v1_status`.
    pub(super) overlay: RpcAnswer<Overlay>,
    /// `p2p_v1_natStatus`.
    pub(super) nat: RpcAnswer<Nat>,
    /// `p2p_v1_breakers`.
    pub(super) breakers: RpcAnswer<Vec<Breaker>>,
    /// `relay_v1_status`.
    pub(super) shards: RpcAnswer<Shards>,
    /// `node_v1_problems`. Older nodes lack it.
    pub(super) problems: RpcAnswer<Vec<Problem>>,
}

impl Answers {
    /// Whether this is a development or local chain, where private addresses count as reachable.
    pub(super) fn is_test_chain(&self) -> bool {
        let kind = self.chain_type.received().and_then(Value::as_str);
        kind.is_some_and(|kind| ["Development", "Local"].contains(&kind))
    }

    /// Whether the node reports a problem of this kind.
    pub(super) fn has_problem(&self, kind: &str) -> bool {
        self.problems.received().is_some_and(|all| all.iter().any(|problem| problem.kind == kind))
    }
}

/// A problem that the node reports.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct Problem {
    pub(super) kind: String,
    pub(super) message: String,
    pub(super) cure: String,
}

/// `system_health`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Health {
    pub(super) peers: u64,
    pub(super) is_syncing: bool,
    pub(super) should_have_peers: bool,
}

/// A block's header.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct Head {
    pub(super) number: String,
    pub(super) digest: Digest,
}

/// Digest of a block header.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct Digest {
    /// SCALE-encoded items, each as `0x` and hexadecimal digits.
    pub(super) logs: Vec<String>,
}

/// Start of AURA's pre-runtime digest item: type 6, engine `aura`, length 8.
const AURA_SLOT: &str = "0x066175726120";

impl Head {
    /// The slot of the block; `None` for the genesis block.
    pub(super) fn slot(&self) -> Option<u64> {
        let slot = self.digest.logs.iter().find_map(|log| log.strip_prefix(AURA_SLOT))?;
        little_endian(slot)
    }
}

/// Decodes a little-endian u64 from hexadecimal digits.
pub(super) fn little_endian(hex: &str) -> Option<u64> {
    let mut bytes = [0; 8];
    hex::decode_to_slice(hex.strip_prefix("0x").unwrap_or(hex), &mut bytes).ok()?;
    Some(u64::from_le_bytes(bytes))
}

/// `p2p_v1_status`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct Overlay {
    pub(super) peer_id: Option<String>,
    pub(super) listen_addrs: Vec<String>,
    /// `None` from older nodes.
    pub(super) shard_addrs: Option<Vec<String>>,
    pub(super) connected_peers: u64,
    pub(super) connections: u64,
    pub(super) connection_limit: u64,
    pub(super) admission: Admission,
    pub(super) refused: BTreeMap<String, u64>,
    pub(super) directory: Option<Directory>,
}

/// State of the connection gate.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct Admission {
    pub(super) inbound: u64,
    pub(super) inbound_limit: u64,
    pub(super) outbound: u64,
    pub(super) banned_peers: u64,
    pub(super) banned_sources: u64,
}

/// State of the directory.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct Directory {
    pub(super) mode: String,
    pub(super) routing_table: u64,
    pub(super) provided: u64,
    pub(super) unannounced: u64,
    pub(super) records: u64,
    pub(super) sweep: Sweep,
}

/// Progress of the reprovide sweep.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct Sweep {
    pub(super) lag_seconds: u64,
    pub(super) network_size: Option<u64>,
}

/// `p2p_v1_natStatus`, or the part of it that can be determined without a node.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct Nat {
    pub(super) state: String,
    pub(super) confidence: u64,
    pub(super) nat: String,
    pub(super) public_ip: Option<String>,
    /// `None` without a route, and from older nodes.
    pub(super) ipv4: Option<Family>,
    pub(super) ipv6: Option<Family>,
    pub(super) dial_back_servers: bool,
    pub(super) addresses: Vec<Address>,
    pub(super) mappings: Vec<Mapping>,
    pub(super) mapping_asks: Vec<MappingAsk>,
    pub(super) stun: Vec<Stun>,
    pub(super) connections: Vec<Connection>,
    pub(super) reservations: Vec<Value>,
    pub(super) reservations_wanted: u64,
    pub(super) circuits: Circuits,
    /// `None` if no TURN server is used.
    pub(super) turn: Option<Turn>,
    /// Set only without a node.
    pub(super) routers: Vec<Router>,
}

/// Reachability by IPv4 or IPv6.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct Family {
    pub(super) source: String,
    pub(super) overlay: Vec<String>,
    pub(super) shards: Option<ServiceAddress>,
    pub(super) https: Option<ServiceAddress>,
}

/// Public address of the shard service or of HTTPS.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub(super) struct ServiceAddress {
    pub(super) address: std::net::SocketAddr,
    pub(super) proven: bool,
    pub(super) advertised: bool,
    pub(super) failures: u64,
}

/// An address of the node and its standing.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct Address {
    pub(super) address: String,
    pub(super) standing: String,
    pub(super) for_secs: u64,
    pub(super) known_from: Vec<String>,
    pub(super) reached_by: u64,
    pub(super) failures: u64,
}

impl Address {
    /// Whether the node advertises this address.
    pub(super) fn is_advertised(&self) -> bool {
        ["trusted", "confirmed", "failing"].contains(&self.standing.as_str())
    }

    pub(super) fn known_from(&self, source: &str) -> bool {
        self.known_from.iter().any(|other| other == source)
    }
}

/// A port mapping on the router.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct Mapping {
    pub(super) protocol: String,
    pub(super) transport: String,
    pub(super) port: u64,
    pub(super) external: String,
    pub(super) lease_left_secs: u64,
}

/// Outcome of the last port mapping request, by protocol.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct MappingAsk {
    pub(super) way: String,
    pub(super) last: Option<String>,
}

/// Last answer of a STUN server.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct Stun {
    pub(super) server: String,
    pub(super) last: Option<String>,
    pub(super) mapped: Option<String>,
    pub(super) took_ms: Option<u64>,
}

/// Connection to a peer.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct Connection {
    pub(super) method: String,
}

/// Circuits that the node relays for other nodes.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct Circuits {
    pub(super) offered: bool,
    pub(super) reservations: u64,
    pub(super) carried: u64,
}

/// State of the TURN allocation.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct Turn {
    pub(super) server: Option<String>,
    pub(super) transport: Option<String>,
    pub(super) wanted: bool,
    pub(super) relayed: Option<String>,
    pub(super) expires_secs: Option<u64>,
    pub(super) last: Option<String>,
    pub(super) permissions: u64,
    pub(super) connections: u64,
    pub(super) bytes_sent: u64,
    pub(super) bytes_received: u64,
}

/// Answer of the router to a query that creates no port mapping.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct Router {
    pub(super) protocol: String,
    pub(super) external_ip: Option<String>,
    pub(super) failed: Option<String>,
}

/// Dial backoff of a peer.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct Breaker {
    pub(super) state: String,
    pub(super) last_error: String,
}

/// `relay_v1_status`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct Shards {
    pub(super) phase: String,
    pub(super) listen_addrs: Vec<String>,
    pub(super) region: Option<Region>,
    pub(super) viewers: u64,
    pub(super) bytes_served: u64,
    pub(super) origin: Option<Origin>,
    pub(super) relay: Option<Relay>,
}

/// The region of the node.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct Region {
    pub(super) name: String,
    pub(super) set: bool,
    pub(super) listed: bool,
}

/// Published content of a super-node.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct Origin {
    pub(super) contents: u64,
    pub(super) bytes: u64,
}

/// Cache statistics of a relay.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct Relay {
    pub(super) cache: Cache,
    pub(super) hits: u64,
    pub(super) misses: u64,
    pub(super) evictions: u64,
}

/// Size of the cache in bytes.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct Cache {
    pub(super) bytes: u64,
    pub(super) capacity: u64,
    pub(super) pinned_bytes: u64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn slot_is_read_from_the_aura_item() {
        let head = |logs: &[&str]| Head {
            digest: Digest { logs: logs.iter().map(|log| (*log).to_owned()).collect() },
            ..Head::default()
        };
        let seal = format!("0x0561757261{}", "00".repeat(65));
        let slot = "0x0661757261200100000000000000";
        assert_eq!(head(&[&seal, slot]).slot(), Some(1));
        for bad in ["0x06617572612001", "0x066175726120zz00000000000000", "0x06", "", "é"] {
            assert_eq!(head(&[bad]).slot(), None, "{bad}");
        }
        assert_eq!(head(&[]).slot(), None);
        assert_eq!(little_endian("0xb80b000000000000"), Some(3000));
    }

    #[test]
    fn missing_and_unknown_fields_are_accepted() {
        let nat: Nat = serde_json::from_value(json!({ "state": "cone", "new": [1] })).unwrap();
        assert_eq!((nat.state.as_str(), nat.reservations_wanted), ("cone", 0));
        serde_json::from_value::<Overlay>(json!({})).unwrap();
        serde_json::from_value::<Shards>(json!({ "phase": "serving" })).unwrap();
    }
}
