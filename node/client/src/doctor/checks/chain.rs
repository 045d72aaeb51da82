//! Checks of the chain and of the clock, based on the age of the best block.

use serde_json::json;

use super::unavailable;
use crate::{
    doctor::{
        query::{Answers, RpcAnswer},
        report::{Finding, Verdict, format_duration},
    },
    rpc::answers::Health,
    text::count,
};

/// Maximum age of the best block, in slots: validators may miss several in a row.
const MAX_SLOTS_BEHIND: u64 = 20;

/// Tolerance for a best block in the future, in slots: validators' clocks differ slightly.
const MAX_SLOTS_AHEAD: u64 = 1;

/// Age of the best block that does not show a clock which is too fast for gossip: these slots and milliseconds.
const USUAL_SLOTS_BEHIND: u64 = 2;
const MAX_SKEW_MS: i128 = 10_000;

const SYNCHRONISE: &str =
    "synchronise the clock (timedatectl set-ntp true): records and messages expire by it";

pub(super) fn findings(answers: &Answers) -> Vec<Finding> {
    let health = match &answers.health {
        RpcAnswer::Received(health) => chain(health, answers),
        other => unavailable("chain", other),
    };
    [health].into_iter().chain(clock_by_peers(answers).or_else(|| clock(answers))).collect()
}

/// Age of the best block in milliseconds; negative if it is in the future.
fn age_ms(answers: &Answers) -> Option<i128> {
    Some(i128::from(answers.now_ms) - i128::from(answers.made_ms?))
}

/// Length of `n` slots in milliseconds.
fn slots(answers: &Answers, n: u64) -> i128 {
    i128::from(answers.slot_ms.unwrap_or_default()) * i128::from(n)
}

fn chain(health: &Health, answers: &Answers) -> Finding {
    let Health { peers, is_syncing, should_have_peers } = *health;
    let facts = json!({
        "peers": peers,
        "syncing": is_syncing,
        "best_block_age_ms": age_ms(answers).map(|age| age.to_string()),
    });
    let finding = if should_have_peers && peers == 0 && answers.has_problem("duplicate_key") {
        let says = "The block network has no peer, since another node uses this node's key.";
        Finding::new("chain", Verdict::Problem, says)
            .advise("give one of the two a key of its own: see duplicate_key")
    } else if should_have_peers && peers == 0 {
        Finding::new("chain", Verdict::Problem, "The block network has no peer.").advise(
            "set --bootnodes, or bootNodes in the chain specification, to a node with the same specification (--chain), and allow outgoing TCP 30333 (or the port set by --port)",
        )
    } else if is_syncing {
        let with = count(peers, "peer");
        let says = format!(
            "The node is syncing, with {with}; reputations are those of the blocks imported so far."
        );
        Finding::new("chain", Verdict::Note, says)
    } else {
        match age_ms(answers) {
            Some(age) if age > slots(answers, MAX_SLOTS_BEHIND) => {
                let secs = u64::try_from(age / 1000).unwrap_or(u64::MAX);
                let says = format!(
                    "The best block is {} old: block production has stopped, this node receives no blocks, or a clock is wrong.",
                    format_duration(secs)
                );
                Finding::new("chain", Verdict::Warning, says).advise(
                    "compare with another node of the chain, and check that the clocks of this machine and of the node's machine are synchronised (NTP)",
                )
            }
            _ => {
                let says = format!("The node is in sync, with {}.", count(peers, "other peer"));
                Finding::new("chain", Verdict::Ok, says)
            }
        }
    };
    finding.facts(facts)
}

/// `None` unless peers drop this node's messages for their times.
fn clock_by_peers(answers: &Answers) -> Option<Finding> {
    let lead_secs = answers.overlay.received()?.clock_lead_secs?;
    let says = format!(
        "The node's clock is {} {} those of its peers, so they drop its gossip messages.",
        format_duration(lead_secs.unsigned_abs()),
        if lead_secs < 0 { "behind" } else { "ahead of" },
    );
    let facts = json!({
        "best_block_age_ms": age_ms(answers).map(|age| age.to_string()),
        "clock_lead_secs": lead_secs,
    });
    // A clock that is behind the blocks is a problem, of which this is only a part.
    let is_problem = clock(answers).is_some_and(|it| it.verdict == Verdict::Problem);
    (!is_problem)
        .then(|| Finding::new("clock", Verdict::Warning, says).advise(SYNCHRONISE).facts(facts))
}

/// `None` if no recent block is available to compare with: at genesis, or while syncing.
fn clock(answers: &Answers) -> Option<Finding> {
    let age = age_ms(answers)?;
    let facts = json!({ "best_block_age_ms": age.to_string() });
    let ahead = -age;
    if ahead > slots(answers, MAX_SLOTS_AHEAD) {
        let secs = u64::try_from(ahead / 1000).unwrap_or(u64::MAX);
        let says = format!(
            "The best block is {} in the future: this machine's clock is behind.",
            format_duration(secs)
        );
        let finding = Finding::new("clock", Verdict::Problem, says).advise(SYNCHRONISE);
        return Some(finding.facts(facts));
    }
    let finding = if age <= slots(answers, USUAL_SLOTS_BEHIND) + MAX_SKEW_MS {
        Finding::new("clock", Verdict::Ok, "The clock matches the best block's timestamp.")
    } else {
        let says = format!(
            "The best block is {} old. If validators have missed no slots, this machine's clock is too fast for gossip.",
            format_duration(u64::try_from(age / 1000).unwrap_or(u64::MAX))
        );
        Finding::new("clock", Verdict::Note, says)
    };
    (age <= slots(answers, MAX_SLOTS_BEHIND)).then(|| finding.facts(facts))
}
