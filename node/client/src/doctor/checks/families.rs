//! Checks of IPv4 and IPv6: how peers and viewers reach the node by each.

use serde_json::json;

use super::NodeView;
use crate::{
    doctor::report::{Finding, Verdict},
    rpc::answers::{Family, ServiceAddress},
    text::count,
};

/// Port at which browsers and ACME servers expect HTTPS.
const HTTPS_PORT: u16 = 443;

/// Age from which that of a proof is stated, in seconds.
const OLD_PROOF_SECS: u64 = 10;

/// A finding for each family with a route. None from older nodes, and on local chains.
pub(super) fn findings(node: &NodeView<'_>, is_relay: bool) -> Vec<Finding> {
    if node.is_test_chain {
        return Vec::new();
    }
    let (ipv4, ipv6) = (node.nat.ipv4.as_ref(), node.nat.ipv6.as_ref());
    let mut findings = Vec::new();
    match ipv4 {
        Some(family) => findings.push(of_ipv4(node, family, is_relay)),
        None if ipv6.is_some() && is_relay => {
            let says = "IPv4: no route; viewers without IPv6 cannot connect.";
            let finding = Finding::new("ipv4", Verdict::Warning, says);
            findings.push(finding.advise("ask the provider for a public IPv4 address"));
        }
        None => {}
    }
    findings.extend(ipv6.map(|family| {
        let is_reached = !family.overlay.is_empty() && (!is_relay || viewers(family).is_some());
        let verdict = if is_reached { Verdict::Ok } else { Verdict::Note };
        describe("ipv6", "IPv6", family, "not reachable", is_relay, verdict)
    }));
    if node.nat.is_ipv6_hidden {
        let says = "IPv6: the video network does not use it, since a VPN carries only IPv4, and peers would learn the address of this line. The block network may still use it.";
        findings.push(Finding::new("ipv6", Verdict::Warning, says).advise(
            "route IPv6 through the VPN too, or switch it off on this machine; if the address may be public, set overlay.nat.ipv6_beside_vpn = true",
        ));
    }
    findings.extend(ipv4.and_then(https));
    findings
}

fn of_ipv4(node: &NodeView<'_>, family: &Family, is_relay: bool) -> Finding {
    let indirect = match node.relayed() {
        0 => "not reachable".to_owned(),
        n => format!("through {}", count(n, "circuit relay")),
    };
    let finding = |verdict| describe("ipv4", "IPv4", family, &indirect, is_relay, verdict);
    let fails = family.shards.as_ref().is_some_and(|shards| shards.failures > 1);
    if is_relay && (viewers(family).is_none() || fails) {
        let port = node.shard_port.as_deref().unwrap_or("the shard service's UDP port");
        return finding(Verdict::Warning).advise(format!(
            "forward {port} to this machine on the router and in firewalls; if the line shares its IPv4 address, ask the provider for a public one"
        ));
    }
    finding(if family.overlay.is_empty() { Verdict::Note } else { Verdict::Ok })
}

/// The address at which viewers connect.
fn viewers(family: &Family) -> Option<&ServiceAddress> {
    family.shards.as_ref().filter(|shards| shards.advertised)
}

fn describe(
    check: &'static str,
    name: &str,
    family: &Family,
    indirect: &str,
    is_relay: bool,
    verdict: Verdict,
) -> Finding {
    let peers = if family.overlay.is_empty() { indirect } else { "directly reachable" };
    let viewers = match viewers(family) {
        _ if !is_relay => String::new(),
        None => "; viewers cannot connect".to_owned(),
        Some(ServiceAddress { address, proven, failures, .. }) => {
            let proof = match (proven, failures) {
                (true, 0) => "reached from outside",
                (true, _) => "the last dial-back has failed",
                (false, _) => "not reached from outside yet",
            };
            format!("; viewers connect at {address} ({proof})")
        }
    };
    let shards = family.shards.as_ref().filter(|shards| shards.proven).map(|shards| shards.address);
    let age = family.shards.as_ref().map(|shards| proof_age(family, shards)).unwrap_or_default();
    Finding::new(check, verdict, format!("{name}: {peers}{viewers}.{age}")).facts(
        json!({ "source": family.source, "overlay": family.overlay, "proven_shards": shards }),
    )
}

/// A further sentence on the age of a service's proof, since a firewall may have changed; empty if it is recent.
fn proof_age(family: &Family, service: &ServiceAddress) -> String {
    let age = family.proof_age_secs.filter(|age| *age >= OLD_PROOF_SECS && service.is_reached());
    age.map(|age| format!(" That was tested within the last {age} s.")).unwrap_or_default()
}

/// `None` without HTTPS, and while the first dial-back has no result.
fn https(family: &Family) -> Option<Finding> {
    let https = family.https.as_ref()?;
    let ServiceAddress { address, failures, .. } = https;
    let is_reached = https.is_reached();
    let says = match is_reached {
        true => format!("HTTPS is reached from outside at {address}.{}", proof_age(family, https)),
        false => format!("HTTPS is not reached from outside at {address}."),
    };
    if is_reached && address.port() == HTTPS_PORT {
        return Some(Finding::new("https", Verdict::Ok, says));
    }
    let verdict = if is_reached { Verdict::Note } else { Verdict::Warning };
    (is_reached || *failures > 0).then(|| {
        Finding::new("https", verdict, says).advise(
            "forward TCP 443 to --https-listen-addr on the router and in firewalls; certificates by ACME need that port",
        )
    })
}
