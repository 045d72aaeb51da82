//! Problems that the node itself reports (`node_v1_problems`).

use serde_json::json;

use super::sentence;
use crate::{
    doctor::report::{Finding, Verdict},
    rpc::answers::Problem,
};

/// Adds the node's problems. Each replaces the finding of its check, since the node knows more than
/// its other answers show.
pub(super) fn add(findings: &mut Vec<Finding>, problems: &[Problem], is_relay: bool) {
    // The chain's check then names this reason for missing peers and blocks.
    let has_duplicate_key = problems.iter().any(|problem| problem.kind == "duplicate_key");
    for Problem { kind, message, cure } in problems {
        if kind == "no_block_production" && has_duplicate_key {
            continue;
        }
        let cure = match cure.as_str() {
            "" => "see the node's log",
            cure => cure,
        };
        let check = check(kind);
        findings.retain(|finding| finding.check != check);
        findings.push(
            Finding::new(check.to_owned(), verdict(kind, is_relay), sentence(message))
                .advise(cure)
                .facts(json!({ "problem": kind })),
        );
    }
}

/// The check that a kind of problem belongs to. Most have one of their own.
fn check(kind: &str) -> &str {
    match kind {
        "clock_wrong" => "clock",
        "finality_stalled" | "no_block_production" | "sync_stalled" => "chain",
        "overlay_failed" => "overlay",
        "relay_not_listed" => "region",
        "shard_service_failed" | "traffic_cap" => "shard_service",
        other => other,
    }
}

/// How severe a kind of problem is. Kinds that are not known here count as problems.
pub(super) fn verdict(kind: &str, is_relay: bool) -> Verdict {
    match kind {
        "bbr_missing" | "directory_full" | "memory_limit" | "metrics_port" | "socket_buffer" => {
            Verdict::Warning
        }
        // Another node may be the cause.
        "copies_missing" | "score_fallen" | "shared_url" => Verdict::Warning,
        // Nodes also reach a super-node through the overlay. Viewers of a relay cannot.
        "no_shard_address" if !is_relay => Verdict::Warning,
        _ => Verdict::Problem,
    }
}
