//! Checks of the addresses that the node has dialled in vain (`node_v1_failedDials`).

use std::collections::BTreeSet;

use serde_json::json;

use crate::{
    doctor::{
        query::Answers,
        report::{Finding, Verdict},
    },
    rpc::answers::FailedDial,
    text::escape,
};

/// Maximum number of addresses in a sentence. The facts contain all of them.
const NAMED: usize = 6;

/// The reason of a failure in words, and what to do.
struct Explanation {
    why: &'static str,
    cure: &'static str,
}

pub(super) fn findings(answers: &Answers) -> Vec<Finding> {
    let Some(failed) = answers.failed_dials.received() else { return Vec::new() };
    let overlay = answers.overlay.received();
    let local = overlay.and_then(|overlay| overlay.peer_id.as_ref());
    let (own, of_peers): (Vec<_>, Vec<_>) =
        failed.overlay.iter().cloned().partition(|dial| Some(&dial.peer_id) == local);

    let verdict = |has_peer| if has_peer { Verdict::Note } else { Verdict::Warning };
    let has_block_peer = answers.health.received().is_some_and(|health| health.peers > 0);
    let has_overlay_peer = overlay.is_some_and(|overlay| overlay.connected_peers > 0);
    // Many machines resolve their own name to a private address, which does no harm.
    let is_name_known = own.iter().all(|dial| dial.resolved.is_some());
    [
        finding(
            "block_dials",
            verdict(has_block_peer),
            "The block network cannot connect to",
            &failed.blocks,
        ),
        finding(
            "overlay_dials",
            verdict(has_overlay_peer),
            "The overlay cannot connect to",
            &of_peers,
        ),
        finding(
            "own_name",
            verdict(is_name_known),
            "This node cannot use its public address",
            &own,
        ),
    ]
    .into_iter()
    .flatten()
    .collect()
}

/// `None` without a failure.
fn finding(
    check: &'static str,
    verdict: Verdict,
    lead: &str,
    failed: &[FailedDial],
) -> Option<Finding> {
    let mut names: Vec<String> = failed.iter().take(NAMED).map(describe).collect();
    if failed.len() > NAMED {
        names.push(format!("and {} more", failed.len() - NAMED));
    }
    let cures: BTreeSet<_> = failed.iter().map(|dial| explain(&dial.reason).cure).collect();

    let finding = Finding::new(check, verdict, format!("{lead} {}.", names.join("; ")))
        .advise(Vec::from_iter(cures).join("; "))
        .facts(json!({ "failed": failed }));
    (!failed.is_empty()).then_some(finding)
}

/// Such as `/dns/one.example/tcp/30333 at /ip4/1.2.3.4/tcp/30333 (no answer)`. Peers may have chosen the name.
fn describe(dial: &FailedDial) -> String {
    let at = dial.resolved.as_ref().map(|addr| format!(" at {addr}")).unwrap_or_default();
    escape(&format!("{}{at} ({})", dial.address, explain(&dial.reason).why))
}

fn explain(reason: &str) -> Explanation {
    let (why, cure) = match reason {
        "unknown_name" => ("the name has no address", "correct the name or its DNS records"),
        "no_name_server" => ("no name server answers", "check this machine's /etc/resolv.conf"),
        "no_route" => (
            "no route",
            "check this machine's network, or use an address of the IP version that it has",
        ),
        "not_allowed" => (
            "the address is not usable on this chain",
            "use a public address, also for that name in /etc/hosts",
        ),
        "limited" => (
            "prevented by a ban or a limit of this node",
            "wait a minute, and check the bans with p2p_v1_bans",
        ),
        "refused" => ("connection refused", "start the node at that address, or correct the port"),
        "timeout" => (
            "no answer",
            "check that the machine at that address runs, and that firewalls on both sides allow the port",
        ),
        "wrong_peer" => {
            ("a node with another PeerId answers", "correct the address or its /p2p/ part")
        }
        "handshake" => (
            "the port is open, but gives no peer",
            "check the PeerId, that both nodes have the same chain specification, and whether the address needs /ws",
        ),
        _ => ("an error that this program does not know", "run the node's own `nsn-node doctor`"),
    };
    Explanation { why, cure }
}
