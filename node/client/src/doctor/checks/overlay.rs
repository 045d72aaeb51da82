//! Checks of the overlay: peers, refused connections, dial backoff and the directory.

use std::collections::BTreeMap;

use serde_json::json;

use super::{NodeView, gossip, unavailable};
use crate::{
    doctor::{
        query::RpcAnswer,
        report::{Finding, Verdict, format_duration},
    },
    rpc::answers::{Breaker, Directory},
    text::count,
};

/// Number of peers in dial backoff from which a warning is possible. A few peers have always left
/// the network.
const FEW_BREAKERS: u64 = 5;

/// Maximum delay of announcements in seconds. The reprovide sweep takes up to 12 h and is
/// rate-limited.
const MAX_LAG_SECS: u64 = 3600;

const RAISE_LIMIT: &str = "raise overlay.peers.max_connections if the machine can handle more";

pub(super) fn findings(node: &NodeView<'_>, breakers: &RpcAnswer<Vec<Breaker>>) -> Vec<Finding> {
    let mut findings = vec![peers(node)];
    findings.extend(listening(node));
    findings.push(admission(node));
    findings.push(match breakers {
        RpcAnswer::Received(breakers) => failing(node, breakers),
        other => unavailable("breakers", other),
    });
    findings.extend(node.overlay.directory.as_ref().map(|known| directory(node, known)));
    findings.extend(gossip::findings(node.overlay));
    findings
}

fn peers(node: &NodeView<'_>) -> Finding {
    let overlay = node.overlay;
    let admission = &overlay.admission;
    let slots = format!(
        "{} inbound (limit {}), {} outbound",
        count(admission.inbound, "connection"),
        admission.inbound_limit,
        admission.outbound
    );
    let is_full = |taken: u64, limit: u64| limit > 0 && taken >= limit;
    let other_chain = overlay.refused.get("other_chain");
    let finding = if overlay.connected_peers == 0 && other_chain.is_some_and(|count| *count > 0) {
        let says =
            "This node has no overlay peers, since those that it reaches are on another chain.";
        Finding::new("peers", Verdict::Problem, says).advise(
            "start all nodes with the same specification (--chain), or correct --overlay-bootnodes",
        )
    } else if overlay.connected_peers == 0 {
        let verdict = if node.is_test_chain { Verdict::Note } else { Verdict::Problem };
        Finding::new("peers", verdict, "This node has no overlay peers.").advise(
            "connect the node to other nodes of its chain (--bootnodes), which name their overlay addresses, or set --overlay-bootnodes to running peers, with /p2p/; and allow the overlay's outgoing UDP and TCP traffic (port 9000 by default)",
        )
    } else {
        let says = format!("{}: {slots}.", count(overlay.connected_peers, "overlay peer"));
        let full = |limit: &str| {
            Finding::new("peers", Verdict::Warning, format!("{says} The {limit} is reached."))
                .advise(RAISE_LIMIT)
        };
        if is_full(overlay.connections, overlay.connection_limit) {
            full("connection limit")
        } else if is_full(admission.inbound, admission.inbound_limit) {
            full("limit for inbound connections")
        } else {
            Finding::new("peers", Verdict::Ok, says)
        }
    };
    finding.facts(json!({
        "connected_peers": overlay.connected_peers,
        "connections": overlay.connections,
        "connection_limit": overlay.connection_limit,
        "inbound": admission.inbound,
        "inbound_limit": admission.inbound_limit,
        "outbound": admission.outbound,
    }))
}

/// `None` if the overlay listens on an address.
fn listening(node: &NodeView<'_>) -> Option<Finding> {
    let says = "The overlay listens on no address, so no peer can connect to this node.";
    node.overlay.listen_addrs.is_empty().then(|| {
        Finding::new("listening", Verdict::Problem, says).advise(
            "see the overlay's errors in the node's log, and check --overlay-listen-addr (overlay.listen)",
        )
    })
}

fn admission(node: &NodeView<'_>) -> Finding {
    let refused = &node.overlay.refused;
    let total = refused.values().fold(0_u64, |sum, n| sum.saturating_add(*n));
    let admission = &node.overlay.admission;
    let count_of = |reason: &str| refused.get(reason).copied().unwrap_or_default();
    let finding = if total == 0 {
        Finding::new("admission", Verdict::Ok, "No connections refused since the start.")
    } else {
        let mut reasons: Vec<(&String, &u64)> = refused.iter().filter(|(_, n)| **n > 0).collect();
        reasons.sort_by_key(|(_, n)| std::cmp::Reverse(**n));
        let descriptions = reasons.iter().map(|(reason, n)| format!("{n} {}", why_refused(reason)));
        let descriptions: Vec<String> = descriptions.collect();
        let says = format!("Connections refused since the start: {}.", descriptions.join(", "));
        if count_of("total") > 0 || count_of("outbound_reserve") > 0 {
            Finding::new("admission", Verdict::Warning, says).advise(RAISE_LIMIT)
        } else if count_of("own_key") > 0 {
            Finding::new("admission", Verdict::Note, says).advise(
                "nothing, unless the problem `duplicate_key` reports a copy of this node's network key: an outdated address, or its own in --overlay-bootnodes, leads a node back to itself",
            )
        } else if count_of("other_chain") > 0 {
            Finding::new("admission", Verdict::Note, says).advise(
                "some peers are on another chain: check that --overlay-bootnodes and --chain match",
            )
        } else {
            Finding::new("admission", Verdict::Note, says)
        }
    };
    finding.facts(json!({
        "refused": refused,
        "banned_peers": admission.banned_peers,
        "banned_sources": admission.banned_sources,
    }))
}

fn why_refused(reason: &str) -> &str {
    match reason {
        "total" => "over the connection limit",
        "outbound_reserve" => "over the inbound limit",
        "per_peer" => "over the limit per peer",
        "pending" => "over the limit of pending handshakes",
        "source_rate" => "over the rate limit per address",
        "rate" => "over the total rate limit",
        "ip" => "over the limit per address",
        "ip_group" => "over the limit per network",
        "banned" => "from banned peers",
        "key_type" => "from peers without an ed25519 key",
        "graylisted" => "from graylisted peers",
        "own_key" => "from a peer with this node's network key",
        "other_chain" => "from peers of another chain",
        other => other,
    }
}

fn failing(node: &NodeView<'_>, breakers: &[Breaker]) -> Finding {
    let open: Vec<&Breaker> = breakers.iter().filter(|breaker| breaker.state != "closed").collect();
    let mut why = BTreeMap::<&str, u64>::new();
    for breaker in &open {
        *why.entry(breaker.last_error.as_str()).or_default() += 1;
    }
    let facts = json!({ "open": open.len(), "failing": breakers.len(), "last_errors": why });
    if open.is_empty() {
        let says = "No dial backoff is active.";
        return Finding::new("breakers", Verdict::Ok, says).facts(facts);
    }
    let errors: Vec<String> = why.iter().map(|(error, n)| format!("{n} {error}")).collect();
    let n = open.len() as u64;
    let says = format!(
        "{n} {} in dial backoff after failed attempts ({}).",
        if n == 1 { "peer is" } else { "peers are" },
        errors.join(", ")
    );
    let finding = if n >= FEW_BREAKERS && n > node.overlay.connected_peers {
        Finding::new("breakers", Verdict::Warning, says).advise(
            "more peers fail than are connected: check that firewall and network allow the overlay's outgoing UDP and TCP traffic; p2p_v1_breakers lists the peers",
        )
    } else {
        Finding::new("breakers", Verdict::Note, says)
    };
    finding.facts(facts)
}

fn directory(node: &NodeView<'_>, known: &Directory) -> Finding {
    let Directory { mode, routing_table, provided, unannounced, records, sweep } = known;
    let has_no_peers = *routing_table == 0 && node.overlay.connected_peers == 0;
    let summary = format!(
        "{} in the routing table, {} stored for others, {} provided",
        count(*routing_table, "peer"),
        count(*records, "record"),
        count(*provided, "key")
    );
    let finding = if *routing_table == 0 && !has_no_peers {
        let says = "The directory's routing table is empty although peers are connected: nothing can be looked up or announced.";
        Finding::new("directory", Verdict::Warning, says).advise(
            "connect to a directly reachable peer (--overlay-bootnodes): only those serve the directory",
        )
    } else if *routing_table == 0 {
        let says = format!("The directory's routing table is empty ({summary}).");
        Finding::new("directory", Verdict::Note, says)
    } else if sweep.lag_seconds > MAX_LAG_SECS {
        let says = format!(
            "Announcements to the directory are {} behind ({summary}): others may not find this node's content.",
            format_duration(sweep.lag_seconds)
        );
        Finding::new("directory", Verdict::Warning, says)
            .advise("check whether directory peers are reachable (see breakers and nat_type)")
    } else if *unannounced > 0 {
        let says =
            format!("The directory works ({summary}); {unannounced} keys are not announced yet.");
        Finding::new("directory", Verdict::Note, says)
    } else if mode == "client" {
        let says = format!("The directory works in client mode ({summary}).");
        Finding::new("directory", Verdict::Ok, says)
    } else {
        Finding::new("directory", Verdict::Ok, format!("The directory works ({summary})."))
    };
    finding.facts(json!({
        "mode": mode,
        "routing_table": routing_table,
        "provided": provided,
        "unannounced": unannounced,
        "records": records,
        "lag_seconds": sweep.lag_seconds,
        "network_size": sweep.network_size,
    }))
}
