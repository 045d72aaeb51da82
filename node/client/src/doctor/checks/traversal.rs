//! Checks of NAT traversal: STUN servers, port mapping, relay reservations, TURN and types of
//! connections.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use super::{NodeView, turn};
use crate::{
    doctor::report::{Finding, Verdict, format_duration},
    rpc::answers::{Mapping, Nat, Stun},
    text::count,
};

pub(super) fn findings(node: &NodeView<'_>) -> Vec<Finding> {
    let mut stun = stun(node.nat);
    if node.is_test_chain && node.nat.stun.is_empty() {
        stun.advice = None;
    }
    let mut findings = vec![stun, port_mapping(node), reservations(node), circuits(node)];
    findings.extend(turn::finding(node));
    findings.extend(connections(node));
    findings
}

/// The finding on STUN servers, with or without a running node.
pub(super) fn stun(nat: &Nat) -> Finding {
    let servers = &nat.stun;
    let facts = json!({ "servers": servers });
    let answered = |server: &&Stun| server.last.as_deref() == Some("answered");
    let good = servers.iter().filter(answered).count();
    let failing: Vec<String> = servers
        .iter()
        .filter(|server| !answered(server))
        .filter_map(|server| {
            Some(format!("{} ({})", server.server, why_no_stun(server.last.as_deref()?)))
        })
        .collect();
    let public_ips: BTreeSet<&str> =
        servers.iter().filter_map(|server| host_of(server.mapped.as_deref()?)).collect();
    let finding = if servers.is_empty() {
        let says = "No STUN server is configured, so the NAT type is only detected through peers.";
        Finding::new("stun", Verdict::Note, says).advise(
            "for faster detection, set two servers at different addresses: overlay.nat.stun.servers = [\"host:port\", \"host:port\"]. They learn this node's public address",
        )
    } else if !failing.is_empty() {
        let says = match good {
            0 => format!("No STUN server answers: {}.", failing.join(", ")),
            _ => format!(
                "{good} of {} STUN servers answer; failing: {}.",
                servers.len(),
                failing.join(", ")
            ),
        };
        Finding::new("stun", Verdict::Warning, says).advise(match good {
            0 => {
                "check that outgoing UDP is allowed and that the names in overlay.nat.stun.servers are right"
            }
            _ => "replace the failing servers in overlay.nat.stun.servers",
        })
    } else if good == 0 {
        Finding::new("stun", Verdict::Unknown, "The STUN servers have not been queried yet.")
    } else if public_ips.len() > 1 {
        let public_ips: Vec<&str> = public_ips.into_iter().collect();
        let says = format!(
            "The STUN servers report different public addresses: {}.",
            public_ips.join(", ")
        );
        Finding::new("stun", Verdict::Warning, says).advise(
            "unless this network has several uplinks, one of the servers is wrong: replace it in overlay.nat.stun.servers",
        )
    } else {
        let address =
            public_ips.first().map(|ip| format!(" (public address {ip})")).unwrap_or_default();
        let says = match good {
            1 => format!("The STUN server answers{address}."),
            _ => format!("All {good} STUN servers answer{address}."),
        };
        Finding::new("stun", Verdict::Ok, says)
    };
    finding.facts(facts)
}

/// The host of `host:port`.
fn host_of(addr: &str) -> Option<&str> {
    addr.rsplit_once(':').map(|(host, _)| host)
}

fn why_no_stun(last: &str) -> &str {
    match last {
        "timeout" => "no answer",
        "refused" => "the server returned an error",
        "redirect" => "it redirects to another server",
        "impossible" => "it reports an impossible address",
        "malformed" | "oversized" | "wrong_address" | "wrong_transaction" => "invalid responses",
        "unresolved" => "its name cannot be resolved",
        "unsent" => "the request could not be sent",
        other => other,
    }
}

pub(super) fn protocol(name: &str) -> &str {
    match name {
        "upnp" => "UPnP",
        "pcp" => "PCP",
        "pcp_ipv6" => "PCP for IPv6",
        "nat_pmp" => "NAT-PMP",
        other => other,
    }
}

/// Explains the outcome of a failed port mapping request.
pub(super) fn why_no_mapping(failed: &str) -> &str {
    match failed {
        "no_router" => "not supported by any router",
        "timeout" => "no answer",
        "refused" => "refused by the router",
        "malformed" => "invalid responses from the router",
        "io" => "cannot connect to the router",
        "bypassed" => "the traffic bypasses the router, as through a VPN",
        "no_address" => "the router has mapped the ports, but reports no public address",
        "impossible" => "the router has no public address: it is behind another NAT",
        other => other,
    }
}

fn port_mapping(node: &NodeView<'_>) -> Finding {
    let nat = node.nat;
    // Outcomes by protocol, without duplicates: they rarely differ by port.
    let answers: BTreeSet<(&str, &str)> = nat
        .mapping_asks
        .iter()
        .filter_map(|ask| Some((ask.way.as_str(), ask.last.as_deref()?)))
        .collect();
    let failed: Vec<String> = answers
        .iter()
        .filter(|(_, last)| *last != "mapped")
        .map(|(way, last)| {
            let name = if *way == "pcp" { "PCP and NAT-PMP" } else { protocol(way) };
            format!("{name}: {}", why_no_mapping(last))
        })
        .collect();
    // Dial-backs to an address reported by the router have failed, and none succeeded.
    let dial_backs_fail = nat.addresses.iter().any(|address| {
        address.known_from("router") && address.reached_by == 0 && address.failures > 0
    });
    let direct = node.is_direct();
    let finding = if !nat.mappings.is_empty() {
        let mapped: Vec<String> = nat.mappings.iter().map(describe).collect();
        let says = format!("Port mappings: {}.", mapped.join(", "));
        if dial_backs_fail && !direct {
            let says = format!("{says} Dial-backs to it fail.");
            Finding::new("port_mapping", Verdict::Warning, says).advise(
                "there is another NAT or firewall in front of the router: switch the router to bridge mode, forward the port there too, or ask the provider for a public address",
            )
        } else {
            Finding::new("port_mapping", Verdict::Ok, says)
        }
    } else if direct {
        let says = "No port mapping, and none is needed: this node is directly reachable.";
        Finding::new("port_mapping", Verdict::Ok, says)
    } else if nat.mapping_asks.is_empty() {
        let says = "Port mapping is not used: overlay.nat.mapping.enabled is off (auto enables it on public chains only), or the overlay listens on loopback only.";
        Finding::new("port_mapping", Verdict::Note, says).advise(format!(
            "set overlay.nat.mapping.enabled = \"on\", or {}",
            node.port_forwarding_advice()
        ))
    } else if failed.is_empty() {
        Finding::new("port_mapping", Verdict::Unknown, "The router has not answered yet.")
    } else {
        let says = format!("No port mapping ({}).", failed.join("; "));
        let is_double_nat = answers.iter().any(|(_, last)| *last == "impossible");
        let advice = match is_double_nat {
            true => "ask the provider for a public address, or forward the ports on the outer router too; until then, peers use hole punching and circuit relays"
                .to_owned(),
            false => format!("enable UPnP, NAT-PMP or PCP on the router, or {}", node.port_forwarding_advice()),
        };
        Finding::new("port_mapping", Verdict::Warning, says).advise(advice)
    };
    finding.facts(json!({
        "mappings": nat.mappings,
        "answers": answers.iter().map(|(way, last)| json!({ "way": way, "last": last }))
            .collect::<Vec<_>>(),
        "ports": node.ports(),
    }))
}

fn describe(mapping: &Mapping) -> String {
    format!(
        "{} {} to {} by {} (expires in {})",
        mapping.transport.to_uppercase(),
        mapping.port,
        mapping.external,
        protocol(&mapping.protocol),
        format_duration(mapping.lease_left_secs)
    )
}

fn reservations(node: &NodeView<'_>) -> Finding {
    let (active, wanted) = (node.relayed(), node.nat.reservations_wanted);
    let facts = json!({ "held": active, "wanted": wanted });
    let direct = node.is_direct();
    let finding = match wanted {
        0 if active == 0 && direct => {
            let says = "No circuit relay is needed: this node is directly reachable.";
            Finding::new("reservations", Verdict::Ok, says)
        }
        0 if active == 0 => {
            let says = "No relay reservation is requested.";
            Finding::new("reservations", Verdict::Note, says)
                .advise("check overlay.nat.relay.client.enabled, unless the node has just started")
        }
        _ if active < wanted => {
            let says = format!("{active} of {wanted} relay reservations are active.");
            let verdict = if active == 0 { Verdict::Warning } else { Verdict::Note };
            Finding::new("reservations", verdict, says).advise(
                "connect to more directly reachable peers (--overlay-bootnodes); on public chains, reservations are requested only from bootnodes and from peers bound to an account in good standing",
            )
        }
        _ => {
            let says = format!("{} active.", count(active, "relay reservation"));
            Finding::new("reservations", Verdict::Ok, says)
        }
    };
    finding.facts(facts)
}

fn circuits(node: &NodeView<'_>) -> Finding {
    let circuits = &node.nat.circuits;
    let finding = if circuits.offered {
        let says = format!(
            "This node is a circuit relay for peers behind a NAT: {} and {}.",
            count(circuits.reservations, "reservation"),
            count(circuits.carried, "connection")
        );
        Finding::new("circuits", Verdict::Ok, says)
    } else {
        let says = "This node does not relay for others: it is not known to be directly reachable, or overlay.nat.relay.server.enabled is off.";
        Finding::new("circuits", Verdict::Note, says)
    };
    finding.facts(json!(circuits))
}

/// `None` if no peer is connected.
fn connections(node: &NodeView<'_>) -> Option<Finding> {
    let mut methods = BTreeMap::<&str, u64>::new();
    for connection in &node.nat.connections {
        *methods.entry(connection.method.as_str()).or_default() += 1;
    }
    if methods.is_empty() {
        return None;
    }
    let counts: Vec<String> = methods.iter().map(|(method, n)| format!("{n} {method}")).collect();
    let says = format!("Connections by type: {}.", counts.join(", "));
    let finding = if methods.keys().all(|method| *method == "relayed") {
        Finding::new("connections", Verdict::Warning, says).advise(
            "all connections are relayed, which is slow and limited: allow outgoing UDP, and see nat_type and port_mapping",
        )
    } else {
        Finding::new("connections", Verdict::Ok, says)
    };
    Some(finding.facts(json!({ "methods": methods })))
}
