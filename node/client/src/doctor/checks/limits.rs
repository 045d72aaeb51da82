//! What the node can carry, and the limits that bind first.

use nsn_primitives::limits::{Ceiling, DESCRIPTORS, Limits};
use serde_json::json;

use crate::{
    doctor::report::{Finding, Verdict},
    limits::{cure, name},
    rpc::answers::{Cache, Shards},
    text::{count, size},
};

/// Use of a limit from which it counts as nearly reached, in percent.
const NEARLY_PERCENT: u128 = 90;

/// Viewers below which a limit on descriptors is probably an oversight.
const FEW_VIEWERS: u64 = 3000;

const CACHE_ENTRIES: &str = "shards.cache.max_entries";

pub(super) fn findings(limits: &Limits, shards: &Shards) -> Vec<Finding> {
    let mut findings = vec![viewers(limits, shards.viewers)];
    if let (Some(ceiling), Some(relay)) = (&limits.cached_bytes, &shards.relay) {
        findings.push(cache(limits, ceiling, &relay.cache));
    }
    findings.extend(limits.stored_bytes.iter().map(|it| store("origin_limit", "store", it)));
    findings
}

fn viewers(limits: &Limits, connected: u64) -> Finding {
    const CHECK: &str = "viewer_limit";
    let ceiling = &limits.viewers;
    let says = format!(
        "With {} of memory and {} file descriptors, this node admits {}, of which {} can play at once.",
        size(limits.memory),
        limits.descriptors,
        amount(ceiling, |viewers| count(viewers, "viewer")),
        amount(&limits.players, |players| players.to_string()),
    );

    let finding = if is_nearly(connected, ceiling.value) {
        let says = format!("{says} It has {} now.", count(connected, "connection"));
        Finding::new(CHECK, Verdict::Warning, says).advise(cure(ceiling))
    } else if ceiling.limit == DESCRIPTORS && ceiling.value < FEW_VIEWERS {
        Finding::new(CHECK, Verdict::Warning, says).advise(cure(ceiling))
    } else {
        Finding::new(CHECK, Verdict::Ok, says)
    };
    finding.facts(json!(limits))
}

/// The ceiling assumes shards of 1 MiB. Smaller ones fill the index earlier.
fn cache(limits: &Limits, ceiling: &Ceiling, cache: &Cache) -> Finding {
    const CHECK: &str = "cache_limit";
    let is_index_full = limits.settings.get(CACHE_ENTRIES).is_some_and(|max| cache.entries >= *max);
    if ceiling.is_bound_by_index() || !is_index_full || is_nearly(cache.bytes, cache.capacity) {
        return store(CHECK, "cache", ceiling);
    }

    let says = format!(
        "The cache evicts at {} of {}, since it has as many blobs as {CACHE_ENTRIES} allows.",
        size(cache.bytes),
        size(cache.capacity),
    );
    Finding::new(CHECK, Verdict::Warning, says)
        .advise(format!("set {CACHE_ENTRIES} to more than {}, and restart the node", cache.entries))
        .facts(json!(ceiling))
}

fn store(check: &'static str, verb: &str, ceiling: &Ceiling) -> Finding {
    let amount = amount(ceiling, size);
    let finding = if ceiling.is_bound_by_index() {
        let says = format!("This node can {verb} only about {amount}.");
        Finding::new(check, Verdict::Warning, says).advise(cure(ceiling))
    } else {
        Finding::new(check, Verdict::Ok, format!("This node can {verb} {amount}."))
    };
    finding.facts(json!(ceiling))
}

/// An amount with its limit, such as `90 viewers (limited by memory)`.
fn amount(ceiling: &Ceiling, show: impl Fn(u64) -> String) -> String {
    let mut reason = format!("limited by {}", name(ceiling));
    if ceiling.possible > ceiling.value {
        reason += &format!("; {} with default limits", show(ceiling.possible));
    }
    format!("{} ({reason})", show(ceiling.value))
}

fn is_nearly(used: u64, max: u64) -> bool {
    u128::from(used) * 100 >= u128::from(max) * NEARLY_PERCENT
}
