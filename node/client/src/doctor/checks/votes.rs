//! Checks of the votes on finality, and of session keys that will cost one. They only warn.

use nsn_overview::Overview;
use serde_json::json;

use crate::{
    doctor::report::{Finding, Verdict},
    validator::holdings::Holdings,
};

/// `None` while the node has not read its chain.
pub(super) fn votes(network: &Overview) -> Option<Finding> {
    network.validators.first()?;
    let says = network.votes_text().unwrap_or_else(|| "All validators vote.".to_owned());
    let says = format!("{says} {}", network.finality_text());

    let finding = match network.silent_validators.as_deref() {
        None => Finding::new("votes", Verdict::Note, says),
        Some([]) => Finding::new("votes", Verdict::Ok, says),
        Some(_) => Finding::new("votes", Verdict::Warning, says).advise(
            "run `nsn-node doctor` on their nodes; see docs/validator.md#a-validator-does-not-vote",
        ),
    };
    Some(finding.facts(json!({ "silent_validators": network.silent_validators })))
}

pub(super) fn session_keys(holdings: &Holdings) -> Option<Finding> {
    if let Some(shared) = holdings.sessions.iter().find(|accounts| accounts.len() > 1) {
        let accounts: Vec<_> = shared.iter().map(ToString::to_string).collect();
        let says = format!(
            "This node has the session keys of {}, but can vote for only one of them.",
            accounts.join(" and ")
        );
        let finding = Finding::new("session_keys", Verdict::Warning, says)
            .facts(json!({ "accounts": shared }));
        return Some(
            finding.advise(
                "run `nsn-node validator set-keys` for each other account, at its own node",
            ),
        );
    }

    let account = holdings.leaving.first()?;
    let says = format!(
        "{account} has registered session keys that this node lacks, so the node stops voting within two sessions."
    );
    let finding = Finding::new("session_keys", Verdict::Warning, says)
        .facts(json!({ "accounts": [account] }));
    Some(finding.advise("unless the validator moves to another machine, run `nsn-node validator set-keys` at this node"))
}
