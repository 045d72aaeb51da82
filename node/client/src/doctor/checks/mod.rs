//! Derives findings from the answers of a node. Pure: no clock, socket or randomness.

mod chain;
mod dials;
mod families;
mod films;
mod gossip;
mod limits;
pub(super) mod local;
mod network;
mod overlay;
mod problems;
mod reach;
mod shards;
#[cfg(test)]
mod tests;
mod traversal;
pub(super) mod turn;
mod votes;

use std::net::SocketAddr;

use libp2p::{Multiaddr, multiaddr::Protocol};
use nsn_base::address::ip_of;

use crate::{
    doctor::{
        query::{Answers, RpcAnswer},
        report::{Finding, Verdict},
    },
    rpc::answers::{Address, Nat, Overlay},
};

/// All findings about a node that answers.
pub(super) fn check_node(answers: &Answers) -> Vec<Finding> {
    let (overlay, nat) = (answers.overlay.received(), answers.nat.received());
    let (no_overlay, no_nat) = Default::default();
    let node = NodeView {
        overlay: overlay.unwrap_or(&no_overlay),
        nat: nat.unwrap_or(&no_nat),
        is_test_chain: answers.is_test_chain(),
        shard_port: answers
            .shards
            .received()
            .and_then(|shards| port_of(shards.listen_addrs.first()?)),
    };
    let is_relay = answers.shards.received().is_some_and(|shards| shards.relay.is_some());
    let mut findings = chain::findings(answers);
    match overlay {
        Some(_) => findings.extend(overlay::findings(&node, &answers.breakers)),
        None => findings.push(unavailable("overlay", &answers.overlay)),
    }
    findings.extend(dials::findings(answers));
    if nat.is_some() {
        findings.extend(reach::findings(&node, answers.shards.received().is_some()));
        let is_drained = answers.shards.received().is_some_and(|shards| shards.is_drained());
        findings.extend(families::findings(&node, is_relay && !is_drained));
        findings.extend(traversal::findings(&node));
    } else if overlay.is_some() {
        findings.push(unavailable("reachability", &answers.nat));
    }
    findings.extend(shards::findings(&answers.shards, &node, overlay.is_some()));
    if let (Some(limits), Some(shards)) = (answers.limits.received(), answers.shards.received()) {
        findings.extend(limits::findings(limits, shards));
    }
    findings.extend(answers.network.received().and_then(network::reputation));
    findings.extend(answers.network.received().and_then(votes::votes));
    findings.extend(answers.holdings.as_ref().and_then(votes::session_keys));
    findings.extend(films::findings(answers));
    let problems = answers.problems.received();
    problems::add(&mut findings, problems.map(Vec::as_slice).unwrap_or_default(), is_relay);
    network::excuse_first_node(&mut findings, answers);
    findings
}

/// Answers about the overlay that several checks use.
struct NodeView<'a> {
    overlay: &'a Overlay,
    nat: &'a Nat,
    /// Whether this is a development or local chain, where private addresses count as reachable.
    is_test_chain: bool,
    /// Port of the shard service, as `UDP 9003`.
    shard_port: Option<String>,
}

impl NodeView<'_> {
    /// The overlay's ports, as `UDP 9000`, without duplicates.
    fn ports(&self) -> Vec<String> {
        let mut ports = Vec::new();
        for port in self.overlay.listen_addrs.iter().filter_map(|addr| port_of(addr)) {
            if !ports.contains(&port) {
                ports.push(port);
            }
        }
        ports
    }

    /// Instructions for forwarding the ports manually.
    fn port_forwarding_advice(&self) -> String {
        let ports = self.ports();
        let mut targets = if ports.is_empty() {
            "the overlay's port (UDP and TCP 9000 unless set otherwise)".to_owned()
        } else {
            ports.join(" and ")
        };
        // The shard service is advertised at the IP address of --overlay-public-addr too.
        if let Some(port) = &self.shard_port {
            targets = format!("{targets} and, for shards, {port}");
        }
        let udp = ports.iter().find_map(|port| port.strip_prefix("UDP ")).unwrap_or("9000");
        let ip = self.nat.public_ip.as_deref().unwrap_or("PUBLIC_IP");
        let family = if ip.contains(':') { "ip6" } else { "ip4" };
        format!(
            "forward {targets} on the router to this machine, allow them in its firewall, and start the node with --overlay-public-addr /{family}/{ip}/udp/{udp}/quic-v1"
        )
    }

    /// The advertised addresses.
    fn advertised(&self) -> Vec<&Address> {
        self.nat.addresses.iter().filter(|address| address.is_advertised()).collect()
    }

    /// Whether an address is advertised in the family that the NAT state describes: IPv4 if it has a
    /// route.
    fn is_direct(&self) -> bool {
        let family = self.nat.ipv4.as_ref().filter(|_| !self.is_test_chain);
        let is_ipv6 = |address: &Address| family.is_some() && address.address.starts_with("/ip6/");
        self.advertised().into_iter().any(|address| !is_ipv6(address))
    }

    /// Number of relay reservations.
    fn relayed(&self) -> u64 {
        u64::try_from(self.nat.reservations.len()).unwrap_or(u64::MAX)
    }
}

/// The port of a listen address: `UDP 9000` for `/ip4/0.0.0.0/udp/9000/quic-v1`.
fn port_of(addr: &str) -> Option<String> {
    let (udp, addr) = socket(&addr.parse().ok()?)?;
    Some(format!("{} {}", if udp { "UDP" } else { "TCP" }, addr.port()))
}

/// The socket address of a listen address, and whether it uses UDP.
pub(super) fn socket(addr: &Multiaddr) -> Option<(bool, SocketAddr)> {
    let ip = ip_of(addr)?;
    match addr.iter().nth(1)? {
        Protocol::Udp(port) => Some((true, SocketAddr::new(ip, port))),
        Protocol::Tcp(port) => Some((false, SocketAddr::new(ip, port))),
        _ => None,
    }
}

/// The finding for a request without an answer.
fn unavailable<T>(check: &'static str, answer: &RpcAnswer<T>) -> Finding {
    match answer {
        RpcAnswer::Down(says) => Finding::new(check, Verdict::Warning, sentence(says)).advise(
            "unless the node was started with --no-overlay, look for the overlay's errors in its log",
        ),
        RpcAnswer::Broken(says) => Finding::new(check, Verdict::Problem, sentence(says))
            .advise("correct the error shown in the node's log; the service restarts automatically"),
        RpcAnswer::Unsafe => Finding::new(
            check,
            Verdict::Unknown,
            "The node's RPC does not allow this call (unsafe method).",
        )
        .advise("run this on the node's host or through an SSH tunnel; a node with --rpc-external, or with --rpc-methods safe, which a proxy needs, never allows it"),
        RpcAnswer::Failed(why) => {
            Finding::new(check, Verdict::Unknown, format!("The node did not answer this call: {why}."))
        }
        RpcAnswer::Received(_) => {
            Finding::new(check, Verdict::Unknown, "The node was not queried.")
        }
    }
}

/// Formats a message as a sentence, with a capital letter and a full stop.
pub(super) fn sentence(text: &str) -> String {
    let text = text.trim().trim_end_matches('.');
    let mut letters = text.chars();
    let first = letters.next().map(|first| first.to_uppercase().to_string()).unwrap_or_default();
    format!("{first}{}.", letters.as_str())
}
