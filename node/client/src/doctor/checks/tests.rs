//! Tests of each finding, and a property test with arbitrary answers.

mod dials;
mod gossip;
mod limits;
mod nat;
mod turn;

use proptest::{collection::vec, prelude::*};
use serde_json::{Value, json};

use super::{
    check_node,
    local::{self, LocalReport, Port, PortState},
    port_of,
};
use crate::doctor::{
    query::{Answers, RpcAnswer},
    report::{Finding, NodeInfo, Report, Verdict},
};

const SLOT_MS: u64 = 3000;

/// Answers of a healthy node on a public chain.
fn healthy() -> Value {
    json!({
        "chain_type": "Live",
        "health": { "peers": 8, "isSyncing": false, "shouldHavePeers": true },
        "slot": 1000,
        "overlay": {
            "peer_id": "12D3", "connected_peers": 10, "connections": 11, "connection_limit": 256,
            "listen_addrs": ["/ip4/0.0.0.0/udp/9000/quic-v1", "/ip4/0.0.0.0/tcp/9000"],
            "shard_addrs": ["/ip4/8.8.8.8/udp/9003/quic-v1"],
            "admission": { "inbound": 4, "inbound_limit": 204, "outbound": 7 },
            "refused": {},
            "lost_peers": 0, "topics": [{ "topic": "tasks", "mesh": 5, "subscribers": 10 }],
            "directory": {
                "mode": "server", "routing_table": 9, "provided": 5, "unannounced": 0, "records": 40,
                "sweep": { "lag_seconds": 0, "network_size": 50 },
            },
        },
        "nat": {
            "state": "public", "confidence": 75, "nat": "none", "public_ip": "8.8.8.8",
            "dial_back_servers": true,
            "addresses": [{
                "address": "/ip4/8.8.8.8/udp/9000/quic-v1", "standing": "confirmed", "for_secs": 60,
                "known_from": ["listener"], "reached_by": 2, "failures": 0,
            }],
            "mappings": [], "mapping_asks": [],
            "stun": [
                { "server": "a:1", "last": "answered", "mapped": "8.8.8.8:7", "took_ms": 20 },
                { "server": "b:1", "last": "answered", "mapped": "8.8.8.8:7", "took_ms": 30 },
            ],
            "connections": [{ "method": "direct" }, { "method": "punched" }],
            "reservations": [], "reservations_wanted": 0,
            "circuits": { "offered": true, "reservations": 3, "carried": 1 },
            "turn": {
                "server": null, "transport": null, "wanted": false, "relayed": null,
                "expires_secs": null, "last": null, "permissions": 0, "channels": 0, "bytes_sent": 0,
                "bytes_received": 0, "connections": 0, "meetings": 0,
            },
        },
        "breakers": [],
        "problems": [],
        "failed_dials": { "blocks": [], "overlay": [] },
        "shards": {
            "phase": "serving", "listen_addrs": ["/ip4/8.8.8.8/udp/9003/quic-v1"], "viewers": 2,
            "region": { "name": "eu", "set": true, "listed": true },
            "relay": { "cache": { "bytes": 5, "capacity": 100, "pinned_bytes": 0 }, "hits": 3, "misses": 1 },
        },
    })
}

/// Parses answers like `query_node`.
fn parse_answers(from: &Value) -> Answers {
    fn one<T: serde::de::DeserializeOwned>(from: &Value, key: &str) -> RpcAnswer<T> {
        if let Some(why) = from.get(key).and_then(|answer| answer.get("broken")) {
            return RpcAnswer::Broken(why.as_str().unwrap().to_owned());
        }
        match from.get(key).cloned().map(serde_json::from_value) {
            Some(Ok(answer)) => RpcAnswer::Received(answer),
            Some(Err(error)) => RpcAnswer::Failed(error.to_string()),
            None => RpcAnswer::Down(format!("the {key} is not running")),
        }
    }
    Answers {
        holdings: None,
        worker_funds: None,
        chain_type: one(from, "chain_type"),
        health: one(from, "health"),
        made_ms: from["slot"].as_u64().map(|slot| slot.saturating_mul(SLOT_MS)),
        slot_ms: Some(SLOT_MS),
        now_ms: 1000 * SLOT_MS + 500,
        overlay: one(from, "overlay"),
        nat: one(from, "nat"),
        breakers: one(from, "breakers"),
        shards: one(from, "shards"),
        limits: one(from, "limits"),
        problems: one(from, "problems"),
        failed_dials: one(from, "failed_dials"),
        network: one(from, "network"),
        roles: one(from, "roles"),
        earnings: None,
    }
}

/// Answers of a node behind a NAT, not directly reachable, with `reservations` relay reservations.
fn behind(state: &str, kind: &str, reservations: usize) -> Value {
    let mut node = healthy();
    node["nat"]["state"] = state.into();
    node["nat"]["nat"] = kind.into();
    node["nat"]["addresses"] = json!([]);
    node["nat"]["reservations"] = vec![json!({}); reservations].into();
    node["nat"]["reservations_wanted"] = 2.into();
    node["nat"]["circuits"]["offered"] = false.into();
    node["nat"]["turn"] = Value::Null;
    node
}

fn find(node: &Value, check: &str) -> Option<Finding> {
    let findings = check_node(&parse_answers(node));
    let matching: Vec<&Finding> =
        findings.iter().filter(|finding| finding.check == check).collect();
    assert!(matching.len() <= 1, "duplicate finding {check}");
    matching.first().map(|finding| (*finding).clone())
}

/// Asserts verdict and text of a finding. Returns its advice.
#[track_caller]
fn expect(node: &Value, check: &str, verdict: Verdict, says: &str) -> String {
    let found = find(node, check).unwrap_or_else(|| panic!("no finding {check}"));
    assert_eq!(found.verdict, verdict, "{found:?}");
    assert!(found.says.contains(says), "{found:?}");
    found.advice.unwrap_or_default()
}

/// Answers of the healthy node with one value changed.
fn with(path: &str, value: Value) -> Value {
    let mut node = healthy();
    set(&mut node, path, value);
    node
}

fn set(node: &mut Value, path: &str, value: Value) {
    *node.pointer_mut(path).unwrap_or_else(|| panic!("no {path}")) = value;
}

#[test]
fn healthy_node_has_no_problems() {
    let findings = check_node(&parse_answers(&healthy()));
    let bad: Vec<&Finding> = findings.iter().filter(|f| f.verdict != Verdict::Ok).collect();
    assert!(bad.is_empty(), "{bad:#?}");
    assert_eq!(findings.len(), 21);
    assert!(findings.iter().all(|finding| finding.advice.is_none()));
    let report = Report::new(NodeInfo { answered: true, ..NodeInfo::default() }, findings);
    assert_eq!((report.code(), report.summary.as_str()), (0, "no problems found"));
}

#[test]
fn chain_reports_missing_peers_and_old_blocks() {
    let none = json!({ "peers": 0, "isSyncing": false, "shouldHavePeers": true });
    let advice = expect(&with("/health", none), "chain", Verdict::Problem, "no peer");
    assert!(advice.contains("--bootnodes"), "{advice}");
    let alone = json!({ "peers": 0, "isSyncing": false, "shouldHavePeers": false });
    expect(&with("/health", alone), "chain", Verdict::Ok, "0 other peers");
    let syncing = json!({ "peers": 2, "isSyncing": true, "shouldHavePeers": true });
    expect(&with("/health", syncing), "chain", Verdict::Note, "is syncing");
    let old = with("/slot", json!(1000 - 21));
    expect(&old, "chain", Verdict::Warning, "63 s old");
    assert_eq!(find(&old, "clock"), None, "the cause is unknown");
    expect(&with("/slot", json!(1000 - 19)), "chain", Verdict::Ok, "in sync");
}

#[test]
fn slow_clock_is_a_problem() {
    expect(&healthy(), "clock", Verdict::Ok, "matches");
    let future = with("/slot", json!(1010));
    let advice = expect(&future, "clock", Verdict::Problem, "29 s in the future");
    assert!(advice.contains("set-ntp"), "{advice}");
    expect(&with("/slot", json!(1001)), "clock", Verdict::Ok, "matches");
    assert_eq!(find(&with("/slot", Value::Null), "clock"), None, "genesis has no slot");
    expect(&with("/slot", json!(u64::MAX)), "clock", Verdict::Problem, "future");
}

#[test]
fn connection_limits_are_reported() {
    expect(
        &healthy(),
        "peers",
        Verdict::Ok,
        "10 overlay peers: 4 connections inbound (limit 204), 7 outbound",
    );
    let mut alone = with("/overlay/connected_peers", 0.into());
    let advice = expect(&alone, "peers", Verdict::Problem, "no overlay peers");
    assert!(advice.contains("--overlay-bootnodes"), "{advice}");
    set(&mut alone, "/chain_type", "Development".into());
    expect(&alone, "peers", Verdict::Note, "no overlay peers");
    set(&mut alone, "/overlay/refused", json!({ "other_chain": 3 }));
    let advice = expect(&alone, "peers", Verdict::Problem, "are on another chain");
    assert!(advice.contains("--chain"), "{advice}");
    let full = with("/overlay/connections", 256.into());
    expect(&full, "peers", Verdict::Warning, "The connection limit is reached");
    let full = with("/overlay/admission/inbound", 204.into());
    expect(&full, "peers", Verdict::Warning, "The limit for inbound connections is reached");
}

#[test]
fn refused_connections_are_counted_by_reason() {
    expect(&healthy(), "admission", Verdict::Ok, "No connections refused");
    let refused = |counts: Value| with("/overlay/refused", counts);
    let banned = refused(json!({ "banned": 2, "rate": 7 }));
    expect(&banned, "admission", Verdict::Note, "7 over the total rate limit, 2 from banned");
    expect(&refused(json!({ "total": 1 })), "admission", Verdict::Warning, "1 over the connection");
    let advice =
        expect(&refused(json!({ "own_key": 1 })), "admission", Verdict::Note, "with this node's");
    assert!(advice.contains("network key"), "{advice}");
    expect(&refused(json!({ "other_chain": 1 })), "admission", Verdict::Note, "another chain");
    let huge = refused(json!({ "total": u64::MAX, "rate": u64::MAX }));
    expect(&huge, "admission", Verdict::Warning, "over the connection limit");
}

#[test]
fn peers_in_dial_backoff_are_counted() {
    expect(&healthy(), "breakers", Verdict::Ok, "No dial backoff");
    let failing = |state: &str, n: usize| {
        with("/breakers", vec![json!({ "state": state, "last_error": "timeout" }); n].into())
    };
    expect(&failing("closed", 3), "breakers", Verdict::Ok, "No dial backoff");
    expect(&failing("open", 3), "breakers", Verdict::Note, "3 peers are in dial backoff");
    expect(&failing("half_open", 11), "breakers", Verdict::Warning, "(11 timeout)");
    let mut few = failing("open", 4);
    set(&mut few, "/overlay/connected_peers", 1.into());
    expect(&few, "breakers", Verdict::Note, "4 peers are in dial backoff");
    let mut answers = parse_answers(&healthy());
    answers.breakers = RpcAnswer::Unsafe;
    let findings = check_node(&answers);
    let found = findings.iter().find(|finding| finding.check == "breakers").unwrap();
    assert_eq!(found.verdict, Verdict::Unknown);
    assert!(found.advice.as_ref().unwrap().contains("--rpc-methods safe"), "{found:?}");
}

#[test]
fn directory_reports_empty_table_and_late_announcements() {
    expect(&healthy(), "directory", Verdict::Ok, "9 peers in the routing table, 40 records");
    let lonely = with("/overlay/directory/routing_table", 0.into());
    expect(&lonely, "directory", Verdict::Warning, "routing table is empty although");
    let mut alone = lonely;
    set(&mut alone, "/overlay/connected_peers", 0.into());
    expect(&alone, "directory", Verdict::Note, "routing table is empty (");
    let behind = with("/overlay/directory/unannounced", 3.into());
    expect(&behind, "directory", Verdict::Note, "3 keys are not announced yet");
    let late = with("/overlay/directory/sweep/lag_seconds", 7200.into());
    expect(&late, "directory", Verdict::Warning, "2 h behind");
    expect(
        &with("/overlay/directory/mode", "client".into()),
        "directory",
        Verdict::Ok,
        "in client mode",
    );
}

#[test]
fn shard_service_is_reported_by_phase() {
    expect(&healthy(), "shard_service", Verdict::Ok, "running as relay, with 2 connections");
    for (phase, verdict, says) in [
        ("starting", Verdict::Warning, "not listening yet"),
        ("draining", Verdict::Warning, "was drained"),
        ("drained", Verdict::Warning, "was drained"),
        ("stopped", Verdict::Problem, "has stopped."),
        ("dreaming", Verdict::Unknown, "dreaming"),
    ] {
        expect(&with("/shards/phase", phase.into()), "shard_service", verdict, says);
    }
    let mut neither = healthy();
    neither.as_object_mut().unwrap().remove("shards");
    expect(&neither, "shard_service", Verdict::Note, "--relay and --super-node");
    for (service, check) in [("/shards", "shard_service"), ("/overlay", "overlay")] {
        let broken = with(service, json!({ "broken": "it has failed (error)" }));
        expect(&broken, check, Verdict::Problem, "It has failed (error).");
    }
    assert_eq!(find(&neither, "cache"), None);
}

#[test]
fn cache_reports_missing_space_and_hit_rate() {
    expect(&healthy(), "cache", Verdict::Ok, "hit rate 75 %");
    let no_room = with("/shards/relay/cache/capacity", 0.into());
    expect(&no_room, "cache", Verdict::Problem, "The disk is too full");
    let pinned = with("/shards/relay/cache/pinned_bytes", 90.into());
    expect(&pinned, "cache", Verdict::Warning, "Pinned blobs");
    expect(&with("/shards/relay/cache/pinned_bytes", 89.into()), "cache", Verdict::Ok, "holds");
    let unused = with("/shards/relay/hits", 0.into());
    expect(&unused, "cache", Verdict::Ok, "hit rate 0 %");
}

#[test]
fn relay_without_https_gets_a_warning() {
    let mut node = healthy();
    node["shards"]["http"] = json!({ "http": "127.0.0.1:9080" });
    expect(&node, "https", Verdict::Warning, "no HTTPS");

    node["shards"]["http"]["public_url"] = "https://films.example".into();
    assert_eq!(find(&node, "https"), None);
}

#[test]
fn first_node_needs_no_peers() {
    let mut node = with("/health/peers", 0.into());
    node["overlay"]["connected_peers"] = 0.into();
    node["roles"] = json!(["Authority"]);
    node["network"] =
        json!(nsn_overview::Overview { validators: vec!["5F".into()], ..Default::default() });
    expect(&node, "chain", Verdict::Note, "no other node has joined yet");
    expect(&node, "peers", Verdict::Note, "no other node has joined yet");

    node["nat"]["addresses"] = json!([]);
    node["overlay"]["shard_addrs"] = json!([]);
    for state in ["cone", "offline"] {
        node["nat"]["state"] = state.into();
        expect(&node, "reachability", Verdict::Note, "is alone");
        expect(&node, "no_shard_address", Verdict::Warning, "advertises no address");
    }

    let mut halted = node.clone();
    halted["problems"] =
        json!([{ "kind": "no_block_production", "message": "no blocks", "cure": "" }]);
    expect(&halted, "chain", Verdict::Problem, "No blocks");

    node["network"]["nodes"] = json!([nsn_overview::Node::default()]);
    expect(&node, "reachability", Verdict::Problem, "offline");
    expect(&node, "chain", Verdict::Problem, "no peer");
}

#[test]
fn unlisted_relay_is_reported_with_its_region() {
    expect(&healthy(), "region", Verdict::Ok, "in region eu");
    let unlisted = with("/shards/region/listed", false.into());
    let advice = expect(&unlisted, "region", Verdict::Note, "not listed in region eu");
    assert!(advice.contains("peer bind`"), "{advice}");
    let advice = expect(
        &with("/shards/region", Value::Null),
        "region",
        Verdict::Warning,
        "bound to an account",
    );
    assert!(advice.contains("--region") && advice.contains("peer bind`"), "{advice}");
}

#[test]
fn missing_shard_address_is_a_problem_for_relays() {
    let mut nowhere = with("/overlay/shard_addrs", json!([]));
    let advice = expect(&nowhere, "no_shard_address", Verdict::Problem, "advertises no address");
    assert!(advice.contains("TCP 9000 and, for shards, UDP 9003 on the router"), "{advice}");
    set(&mut nowhere, "/shards/relay", Value::Null);
    expect(&nowhere, "no_shard_address", Verdict::Warning, "advertises no address");
    set(&mut nowhere, "/shards/phase", "starting".into());
    assert_eq!(find(&nowhere, "no_shard_address"), None);
}

#[test]
fn problems_of_the_node_replace_findings() {
    let mut node = healthy();
    node["problems"] = json!([
        { "kind": "clock_wrong", "message": "the clock is 5 min fast", "cure": "synchronise it" },
        { "kind": "duplicate_key", "message": "another node uses this key", "cure": "" },
        { "kind": "socket_buffer", "message": "the buffers are small", "cure": "raise rmem_max" },
    ]);
    let advice = expect(&node, "clock", Verdict::Problem, "The clock is 5 min fast.");
    assert_eq!(advice, "synchronise it");
    expect(&node, "duplicate_key", Verdict::Problem, "Another node uses this key.");
    expect(&node, "socket_buffer", Verdict::Warning, "The buffers are small.");
    set(&mut node, "/health/peers", 0.into());
    let advice = expect(&node, "chain", Verdict::Problem, "another node uses this node's key");
    assert!(!advice.contains("--bootnodes"), "the option was given: {advice}");

    let stalled =
        json!({ "kind": "no_block_production", "message": "no new block", "cure": "wait" });
    node["problems"].as_array_mut().unwrap().push(stalled.clone());
    expect(&node, "chain", Verdict::Problem, "another node uses this node's key");
    node["problems"] = json!([stalled]);
    assert_eq!(expect(&node, "chain", Verdict::Problem, "No new block."), "wait");
}

#[test]
fn stopped_overlay_gives_one_warning() {
    let mut node = healthy();
    for service in ["overlay", "nat", "breakers", "shards"] {
        node.as_object_mut().unwrap().remove(service);
    }
    let advice = expect(&node, "overlay", Verdict::Warning, "The overlay is not running.");
    assert!(advice.contains("--no-overlay"), "{advice}");
    assert_eq!(check_node(&parse_answers(&node)).len(), 3, "with chain and clock");
    node["nat"] = healthy()["nat"].clone();
    expect(&node, "overlay", Verdict::Warning, "The overlay is not running.");
    expect(&node, "reachability", Verdict::Ok, "This node is reachable");
    let mut strange = healthy();
    strange["nat"] = 5.into();
    expect(&strange, "reachability", Verdict::Unknown, "did not answer this call");
    expect(&strange, "peers", Verdict::Ok, "10 overlay peers");
}

#[test]
fn ports_are_parsed_from_addresses() {
    assert_eq!(port_of("/ip4/0.0.0.0/udp/9000/quic-v1").as_deref(), Some("UDP 9000"));
    assert_eq!(port_of("/ip6/::/tcp/1").as_deref(), Some("TCP 1"));
    for bad in
        ["", "/", "/dns/x/tcp/1", "/ip4/0.0.0.0/tcp/70000", "/ip4/0.0.0.0/sctp/1", "/memory/1"]
    {
        assert_eq!(port_of(bad), None, "{bad}");
    }
}

/// Values that nodes send, and arbitrary ones.
fn value() -> impl Strategy<Value = Value> {
    prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<u64>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<f64>().prop_map(Value::from),
        "\\PC{0,12}".prop_map(Value::from),
        prop::sample::select(vec![
            "cone",
            "symmetric",
            "public",
            "confirmed",
            "impossible",
            "upnp",
            "open",
            "/ip4/:/udp/",
            ":",
        ])
        .prop_map(Value::from),
        Just(json!([])),
        Just(json!({})),
        Just(json!([null, {}, "", 5])),
    ]
}

/// JSON pointers to all parts of a value.
fn pointers(value: &Value, pointer: &str, all: &mut Vec<String>) {
    all.push(pointer.to_owned());
    match value {
        Value::Object(fields) => {
            fields
                .iter()
                .for_each(|(key, value)| pointers(value, &format!("{pointer}/{key}"), all));
        }
        Value::Array(items) => {
            items
                .iter()
                .enumerate()
                .for_each(|(i, item)| pointers(item, &format!("{pointer}/{i}"), all));
        }
        _ => {}
    }
}

proptest! {
    /// Any answers give a report in text and JSON. Each check occurs once, and each problem and
    /// warning has an advice.
    #[test]
    fn arbitrary_answers_give_a_report(
        changes in vec((any::<prop::sample::Index>(), value(), any::<bool>()), 0..12),
        slot_ms in any::<Option<u64>>(),
        now_ms: u64,
    ) {
        let mut node = healthy();
        for (index, value, remove) in changes {
            let mut all = Vec::new();
            pointers(&node, "", &mut all);
            let pointer = index.get(&all).clone();
            match pointer.rsplit_once('/') {
                Some((parent, key)) if remove => {
                    if let Some(Value::Object(fields)) = node.pointer_mut(parent) {
                        fields.remove(key);
                    }
                }
                _ => set(&mut node, &pointer, value),
            }
        }
        let answers = Answers { slot_ms, now_ms, ..parse_answers(&node) };
        let findings = check_node(&answers);
        let mut checks: Vec<&str> = findings.iter().map(|finding| &*finding.check).collect();
        checks.sort_unstable();
        let count = checks.len();
        checks.dedup();
        prop_assert_eq!(count, checks.len());
        for finding in &findings {
            let bad = matches!(finding.verdict, Verdict::Problem | Verdict::Warning);
            prop_assert!(!bad || finding.advice.is_some(), "{:?}", finding);
            prop_assert!(finding.says.ends_with('.'), "{:?}", finding);
        }
        let report = Report::new(NodeInfo { answered: true, ..NodeInfo::default() }, findings);
        prop_assert!(report.code() <= 1);
        prop_assert!(!report.to_string().is_empty());
        prop_assert!(serde_json::to_string(&report).is_ok());
    }
}
