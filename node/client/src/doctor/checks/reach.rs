//! Checks of reachability: addresses, dial-back, type of NAT and UDP.

use std::net::IpAddr;

use serde_json::json;

use super::NodeView;
use crate::{
    doctor::report::{Finding, Verdict},
    rpc::answers::Address,
    text::count,
};

/// Maximum number of addresses in a sentence. The facts contain all of them.
const NAMED: usize = 3;

pub(super) fn findings(node: &NodeView<'_>, serves_shards: bool) -> Vec<Finding> {
    let mut findings = vec![reachability(node), addresses(node)];
    findings.extend(misleading_name(node));
    findings.extend(dial_back(node));
    findings.push(nat_type(node));
    findings.extend(udp(node, serves_shards));
    findings
}

fn reachability(node: &NodeView<'_>) -> Finding {
    let nat = node.nat;
    let (advertised, relayed) = (node.advertised(), node.relayed());
    let confidence = format!("confidence {} %", nat.confidence);
    let with_relays = match relayed {
        0 => "and it has no relay reservation, so it is unreachable".to_owned(),
        n => format!("but it is reachable through {}", count(n, "circuit relay")),
    };
    // Nodes that depend on circuit relays.
    let indirect = |why: &str| {
        let verdict = if relayed == 0 { Verdict::Problem } else { Verdict::Warning };
        let says =
            format!("This node is not directly reachable ({why}; {confidence}), {with_relays}.");
        Finding::new("reachability", verdict, says).advise(node.port_forwarding_advice())
    };
    let finding = match nat.state.as_str() {
        "offline" if node.is_test_chain => {
            let says = "This node has no peers, so its reachability is unknown. That is normal for a single node of a development or local chain.";
            Finding::new("reachability", Verdict::Note, says)
        }
        "offline" => {
            let says = format!("This node is offline: it cannot reach any peer ({confidence}).");
            Finding::new("reachability", Verdict::Problem, says).advise(
                "check the machine's network connection, and that outgoing UDP and TCP from the overlay's ports are allowed; if both are fine, see `peers`",
            )
        }
        "public" if fails_all_dial_backs(node) => {
            let says =
                "No peer can connect to this node: dial-backs to its configured addresses fail.";
            Finding::new("reachability", Verdict::Warning, says)
                .advise(node.port_forwarding_advice())
        }
        "public" | "mapped" => {
            let how = match nat.state.as_str() {
                "public" => "at its own public address",
                _ => "through a port mapping on its router",
            };
            let proof = if advertised.iter().any(|address| address.reached_by > 0) {
                "confirmed by dial-back"
            } else if advertised.iter().any(|address| address.known_from("operator")) {
                "as configured, not confirmed by dial-back yet"
            } else if node.is_test_chain {
                "not checked on development and local chains"
            } else {
                "not confirmed by dial-back yet"
            };
            let says = format!("This node is reachable {how} ({proof}; {confidence}).");
            Finding::new("reachability", Verdict::Ok, says)
        }
        // The NAT has endpoint-independent filtering, so peers reach the mapped address.
        "cone" | "symmetric" if node.is_direct() => {
            let says = format!(
                "This node is reachable through a NAT with endpoint-independent filtering ({confidence})."
            );
            Finding::new("reachability", Verdict::Ok, says)
        }
        "cone" => indirect("it is behind a NAT or firewall that allows hole punching"),
        "symmetric" => indirect("it is behind a symmetric NAT"),
        "udp_blocked" => indirect("outgoing UDP is blocked"),
        "unknown" | "" => {
            let rest = match (relayed, advertised.is_empty()) {
                (0, true) => String::new(),
                (0, false) => " at its advertised addresses".to_owned(),
                (_, _) => format!(", {with_relays}"),
            };
            let says =
                format!("It is not known yet whether this node is directly reachable{rest}.");
            Finding::new("reachability", Verdict::Unknown, says).advise(
                "wait a minute after the start; detection needs a connected peer or STUN servers",
            )
        }
        other => {
            let says = format!("Unknown NAT state: {other}.");
            Finding::new("reachability", Verdict::Unknown, says)
        }
    };
    finding.facts(json!({
        "state": nat.state,
        "confidence": nat.confidence,
        "public_ip": nat.public_ip,
        "reservations": relayed,
    }))
}

/// Whether the configured addresses, which stay advertised, keep failing, and no other address works. Names are
/// not tested themselves.
fn fails_all_dial_backs(node: &NodeView<'_>) -> bool {
    let tested = || node.nat.addresses.iter().filter(|address| address.address.starts_with("/ip"));
    let has_failed = |address: &Address| address.failures > 1;
    tested().any(|address| address.known_from("operator") && has_failed(address))
        && tested().filter(|address| address.is_advertised()).all(has_failed)
}

fn addresses(node: &NodeView<'_>) -> Finding {
    let all = &node.nat.addresses;
    let advertised = node.advertised();
    let describe = |address: &&Address| {
        let proof = match (address.reached_by, address.known_from("operator")) {
            (0, true) => "configured, not confirmed".to_owned(),
            (0, false) => "not confirmed".to_owned(),
            (n, _) => format!("confirmed by {}", count(n, "peer")),
        };
        format!("{} ({proof})", address.address)
    };
    let list = |addresses: &[&Address]| {
        let mut names: Vec<String> = addresses.iter().take(NAMED).map(describe).collect();
        let more = addresses.len().saturating_sub(NAMED);
        if more > 0 {
            names.push(format!("and {more} more"));
        }
        names.join(", ")
    };
    // A name stays advertised when an address to which it leads is withdrawn.
    let is_given_out =
        |address: &Address| address.is_advertised() || address.known_from("operator");
    let failing: Vec<&Address> =
        all.iter().filter(|address| is_given_out(address) && address.failures > 0).collect();
    let dropped: Vec<&Address> = all.iter().filter(|a| a.standing == "withdrawn").collect();
    let is_unsettled = ["", "unknown", "offline"].contains(&node.nat.state.as_str());
    let none_advertised = |says: String| match node.relayed() > 0 || is_unsettled {
        true => Finding::new("addresses", Verdict::Note, says),
        false => {
            Finding::new("addresses", Verdict::Problem, says).advise(node.port_forwarding_advice())
        }
    };
    let finding = if !failing.is_empty() {
        let says = format!("Dial-backs to advertised addresses fail: {}.", list(&failing));
        Finding::new("addresses", Verdict::Warning, says).advise(format!(
            "check these addresses, remove a wrong --overlay-public-addr, and {}",
            node.port_forwarding_advice()
        ))
    } else if !advertised.is_empty() {
        let says = format!("Advertised addresses: {}.", list(&advertised));
        Finding::new("addresses", Verdict::Ok, says)
    } else if !dropped.is_empty() {
        none_advertised(format!(
            "No address is advertised: dial-backs failed for {}.",
            list(&dropped)
        ))
    } else if all.is_empty() {
        none_advertised("No dialable address of this node is known.".to_owned())
    } else {
        let candidates: Vec<&Address> = all.iter().collect();
        let says = format!("Addresses not confirmed by dial-back yet: {}.", list(&candidates));
        Finding::new("addresses", Verdict::Note, says)
    };
    finding.facts(json!({ "addresses": all }))
}

/// `None` unless this node's name leads to an IP address at which dial-backs fail, and peers see it at another.
fn misleading_name(node: &NodeView<'_>) -> Option<Finding> {
    let configured = || node.nat.addresses.iter().filter(|address| address.known_from("operator"));
    let name = configured().find_map(|it| it.host().filter(|_| it.address.starts_with("/dns")))?;
    let seen: IpAddr = node.nat.public_ip.as_ref()?.parse().ok()?;
    let ip_of = |address: &Address| address.host()?.parse::<IpAddr>().ok();
    if configured().any(|address| ip_of(address) == Some(seen)) {
        return None;
    }
    let mut failing = configured().filter(|address| address.failures > 0).filter_map(ip_of);
    let wrong = failing.find(|ip| ip.is_ipv4() == seen.is_ipv4())?;

    let says = format!(
        "The name {name} leads to {wrong}, where dial-backs fail. Peers see this node at {seen}."
    );
    let finding = Finding::new("name_record", Verdict::Warning, says)
        .advise(format!("set the DNS record of {name} to {seen}"));
    Some(finding.facts(json!({ "name": name, "resolved": wrong, "public_ip": seen })))
}

/// `None` if no dial-back is needed, or no peer is connected.
fn dial_back(node: &NodeView<'_>) -> Option<Finding> {
    let facts = json!({ "dial_back_servers": node.nat.dial_back_servers });
    if node.nat.dial_back_servers {
        let says = "A connected peer offers dial-back (AutoNAT), so addresses can be confirmed.";
        return Some(Finding::new("dial_back", Verdict::Ok, says).facts(facts));
    }
    let is_confirmed = node.advertised().iter().any(|address| address.reached_by > 0);
    if node.is_test_chain || is_confirmed || node.overlay.connected_peers == 0 {
        return None;
    }
    let says = "No connected peer offers dial-back (AutoNAT), so addresses cannot be confirmed.";
    let finding = Finding::new("dial_back", Verdict::Warning, says).advise(
        "add a directly reachable peer with overlay.nat.server enabled to --overlay-bootnodes",
    );
    Some(finding.facts(facts))
}

/// Peers that are reachable with each type of NAT. Hole punching works between two NATs with
/// endpoint-independent mapping (RFC 4787). A symmetric NAT needs a remote NAT that does not filter
/// by port. Only nodes of earlier releases tell the two restricted cones apart.
pub(super) fn nat_type(node: &NodeView<'_>) -> Finding {
    let finding = match node.nat.nat.as_str() {
        "none" => Finding::new(
            "nat_type",
            Verdict::Ok,
            "No NAT: all peers can be reached, those behind NATs by hole punching.",
        ),
        "full_cone" => Finding::new(
            "nat_type",
            Verdict::Ok,
            "Full-cone NAT: all peers can be reached, directly or by hole punching.",
        ),
        "restricted_cone" => Finding::new(
            "nat_type",
            Verdict::Note,
            "Restricted-cone NAT: public peers are reached directly, all others by hole punching.",
        ),
        kind @ ("port_restricted_cone" | "cone") => {
            let how = match kind {
                "cone" => "filtering not known",
                _ => "port-restricted",
            };
            let says = format!(
                "Cone NAT ({how}): public peers are reached directly, peers behind NATs by hole punching, peers behind symmetric NATs only through circuit relays."
            );
            Finding::new("nat_type", Verdict::Note, says)
        }
        "symmetric" => Finding::new(
            "nat_type",
            Verdict::Warning,
            "Symmetric NAT: public peers are reached directly, peers behind NATs without port filtering by hole punching, all others only through circuit relays.",
        )
        .advise(format!("enable UPnP, NAT-PMP or PCP on the router, or {}", node.port_forwarding_advice())),
        "udp_blocked" => Finding::new(
            "nat_type",
            Verdict::Note,
            "The NAT type is unknown because outgoing UDP is blocked: peers are reached over TCP or through circuit relays.",
        ),
        _ if node.is_test_chain => Finding::new(
            "nat_type",
            Verdict::Note,
            "The NAT type is not known, and not needed on a development or local chain.",
        ),
        _ => Finding::new("nat_type", Verdict::Unknown, "The NAT type is not known yet.").advise(
            "set two STUN servers at different addresses in overlay.nat.stun.servers, or wait for peers from two different networks",
        ),
    };
    finding.facts(json!({ "nat": node.nat.nat }))
}

/// `None` if it is not known whether UDP works.
fn udp(node: &NodeView<'_>, serves_shards: bool) -> Option<Finding> {
    let nat = node.nat;
    let answered =
        nat.stun.iter().filter(|server| server.last.as_deref() == Some("answered")).count();
    let facts = json!({ "stun_answers": answered });
    if nat.state == "udp_blocked" || nat.nat == "udp_blocked" {
        let (verdict, cost) = match serves_shards {
            true => (
                Verdict::Problem,
                "shards are served over UDP, so viewers outside this network cannot connect",
            ),
            false => (
                Verdict::Warning,
                "peers are reached over TCP only, and hole punching is not possible",
            ),
        };
        let says = format!("Outgoing UDP is blocked: {cost}.");
        let finding = Finding::new("udp", verdict, says).advise(
            "allow outgoing UDP in the firewalls of this machine and its network; no setting of the node can replace it",
        );
        return Some(finding.facts(facts));
    }
    if nat.is_quic_filtered {
        let viewers =
            if serves_shards { " Viewers who fetch shards over QUIC may fail." } else { "" };
        let says = format!(
            "QUIC connections carry no data after their handshake, so peers are reached over TCP.{viewers}"
        );
        let finding = Finding::new("udp", Verdict::Warning, says)
            .advise("let the firewalls of this machine and its network pass all UDP packets of the node's ports");
        return Some(finding.facts(facts));
    }
    (answered > 0)
        .then(|| Finding::new("udp", Verdict::Ok, "UDP works: STUN servers answer.").facts(facts))
}
