//! Checks of the node's place in its network: its reputation, and whether it is the first node.

use nsn_overview::{Account, Overview, age};
use serde_json::json;

use crate::doctor::{
    query::Answers,
    report::{Finding, Verdict},
};

/// Number of changes of scores that the text names.
const MAX_CHANGES: usize = 3;

/// On the first node of a chain, replaces the problems that only another node can solve. It has no peer to
/// dial and none that could confirm an address, so it is alone, not offline.
pub(super) fn excuse_first_node(findings: &mut [Finding], answers: &Answers) {
    if !answers.network.received().is_some_and(|network| is_first_node(answers, network)) {
        return;
    }

    for finding in findings.iter_mut().filter(|it| it.verdict == Verdict::Problem) {
        let is_reported_by_node = finding.facts.get("problem").is_some();
        let says = match &*finding.check {
            "chain" if !is_reported_by_node => {
                "This node is the only validator, and no other node has joined yet."
            }
            "peers" => "This node has no overlay peers, since no other node has joined yet.",
            "reachability" => {
                "This node is alone: its reachability is unknown, since no other node has joined yet."
            }
            // The operator can also name the address, so the advice stays.
            "addresses" | "no_shard_address" => {
                finding.verdict = Verdict::Warning;
                continue;
            }
            _ => continue,
        };
        finding.verdict = Verdict::Note;
        finding.says = says.into();
        finding.advice = Some("add one with `nsn-node network invite`".into());
    }
}

/// Whether the node is the only validator, has no peer, and the chain knows no other node.
fn is_first_node(answers: &Answers, network: &Overview) -> bool {
    network.validators.len() == 1
        && network.nodes.iter().all(|node| node.is_self)
        && answers.roles.received().is_some_and(|roles| roles.iter().any(|it| it == "Authority"))
        && answers.health.received().is_some_and(|health| health.peers == 0)
        && answers.overlay.received().is_none_or(|it| it.refused.values().all(|count| *count == 0))
        && !answers.has_problem("duplicate_key")
}

/// `None` if the node is bound to no account.
pub(super) fn reputation(network: &Overview) -> Option<Finding> {
    let address = network.own_account.as_ref()?;
    let account @ Account { seeder, validator, changes, .. } = network.accounts.get(address)?;

    let mut says =
        format!("The node's account has the scores seeder {seeder} and validator {validator}.");
    for change in changes.0.iter().rev().take(MAX_CHANGES) {
        says += &format!(" {} ago: {change}.", age(change.at_ms, network.made_ms));
    }
    let facts = json!({ "account": address, "reputation": account });
    Some(Finding::new("reputation", Verdict::Ok, says).facts(facts))
}
