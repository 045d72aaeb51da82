//! Checks of this machine, made if no node answers.

use serde_json::json;

use super::{
    NodeView,
    traversal::{protocol, stun, why_no_mapping},
    turn::{self, TurnSettings},
};
use crate::{
    doctor::report::{Finding, Verdict},
    rpc::answers::{Nat, Overlay, Router},
};

/// Results of examining this machine.
#[derive(Clone, Debug, Default)]
pub(in crate::doctor) struct LocalReport {
    /// Listen addresses of the overlay.
    pub(in crate::doctor) listen_addrs: Vec<String>,
    /// Port of the shard service, as `UDP 9003`.
    pub(in crate::doctor) shard_port: Option<String>,
    /// Ports that a node would bind.
    pub(in crate::doctor) ports: Vec<Port>,
    /// Answers of the STUN servers and the router.
    pub(in crate::doctor) nat: Nat,
    /// TURN settings; `None` if a node would use no TURN server.
    pub(in crate::doctor) turn: Option<TurnSettings>,
}

/// A port that a node would bind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::doctor) struct Port {
    /// Transport and address, for example `UDP 0.0.0.0:9000`.
    pub(in crate::doctor) name: String,
    /// The option that sets it.
    pub(in crate::doctor) flag: &'static str,
    pub(in crate::doctor) state: PortState,
}

/// Result of binding a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::doctor) enum PortState {
    Free,
    /// In use by another process.
    Held,
    /// The operating system denies it; the reason.
    Denied(String),
}

/// All findings about this machine. They need valid settings.
pub(in crate::doctor) fn findings(local: &LocalReport) -> Vec<Finding> {
    let overlay = Overlay { listen_addrs: local.listen_addrs.clone(), ..Overlay::default() };
    let shard_port = local.shard_port.clone();
    let node = NodeView { overlay: &overlay, nat: &local.nat, is_test_chain: false, shard_port };
    let mut findings = vec![ports(&local.ports)];
    if !local.nat.stun.is_empty() {
        findings.push(stun(&local.nat));
        findings.push(super::reach::nat_type(&node));
    }
    findings.extend(routers(&node));
    findings.extend(turn::settings_finding(local.turn.as_ref(), &node));
    findings
}

fn ports(ports: &[Port]) -> Finding {
    let facts = ports.iter().map(|port| {
        let (state, why) = match &port.state {
            PortState::Free => ("free", None),
            PortState::Held => ("held", None),
            PortState::Denied(why) => ("barred", Some(why)),
        };
        json!({ "port": port.name, "state": state, "why": why })
    });
    let facts = json!({ "ports": facts.collect::<Vec<_>>() });
    let ports_with =
        |is_wanted: fn(&PortState) -> bool| ports.iter().filter(move |p| is_wanted(&p.state));
    let denied: Vec<String> = ports
        .iter()
        .filter_map(|port| match &port.state {
            PortState::Denied(why) => Some(format!("{} ({why})", port.name)),
            _ => None,
        })
        .collect();
    let in_use: Vec<&str> =
        ports_with(|state| *state == PortState::Held).map(|port| port.name.as_str()).collect();
    let mut flags: Vec<&str> =
        ports_with(|state| *state != PortState::Free).map(|port| port.flag).collect();
    flags.dedup();
    let flags = flags.join(" and ");
    let finding = if !denied.is_empty() {
        let says = format!("These ports cannot be opened: {}.", denied.join(", "));
        Finding::new("ports", Verdict::Problem, says)
            .advise(format!("choose other addresses with {flags}"))
    } else if !in_use.is_empty() {
        let says = format!("Ports in use by another process: {}.", in_use.join(", "));
        Finding::new("ports", Verdict::Warning, says).advise(format!(
            "if that is the node, pass its address with --rpc; otherwise stop that process or choose other addresses with {flags}"
        ))
    } else {
        Finding::new("ports", Verdict::Ok, "All configured ports are free.")
    };
    finding.facts(facts)
}

/// `None` if the router was not queried, as port mapping is disabled.
fn routers(node: &NodeView<'_>) -> Option<Finding> {
    let routers = &node.nat.routers;
    let name = |router: &Router| protocol(&router.protocol).to_owned();
    let supported: Vec<String> = routers
        .iter()
        .filter(|router| router.failed.is_none())
        .map(|router| match &router.external_ip {
            Some(ip) => format!("{} (its address: {ip})", name(router)),
            None => name(router),
        })
        .collect();
    let failed: Vec<String> = routers
        .iter()
        .filter_map(|router| {
            Some(format!("{}: {}", name(router), why_no_mapping(router.failed.as_deref()?)))
        })
        .collect();
    let facts = json!({ "routers": routers, "ports": node.ports() });
    let finding = match (supported.is_empty(), failed.is_empty()) {
        (true, true) => return None,
        (false, _) => {
            let says = format!(
                "The router supports port mapping by {}; the node uses it automatically.",
                supported.join(" and ")
            );
            Finding::new("port_mapping", Verdict::Ok, says)
        }
        (true, false) => {
            let says = format!("Port mapping is not available ({}).", failed.join("; "));
            let is_double_nat = routers.iter().any(|r| r.failed.as_deref() == Some("impossible"));
            let advice = match is_double_nat {
                true => "ask the provider for a public address, or forward the ports on the outer router \
                         too"
                    .to_owned(),
                false => format!("enable UPnP, NAT-PMP or PCP on the router, or {}", node.port_forwarding_advice()),
            };
            Finding::new("port_mapping", Verdict::Warning, says)
                .advise(format!("unless this machine has a public address: {advice}"))
        }
    };
    Some(finding.facts(facts))
}
