//! Checks of the shard service, which runs as relay, super-node, or both.

use serde_json::json;

use super::{NodeView, problems, unavailable};
use crate::{
    doctor::{
        query::RpcAnswer,
        report::{Finding, Verdict},
    },
    rpc::answers::{Denied, Relay, Shards},
    text::count,
};

/// Share of pinned blobs in the cache from which a warning is given, in percent.
const MAX_PINNED_PERCENT: u128 = 90;

/// Those of the cache and the region are for relays only.
pub(super) fn findings(
    answer: &RpcAnswer<Shards>,
    node: &NodeView<'_>,
    overlay_runs: bool,
) -> Vec<Finding> {
    let shards = match answer {
        RpcAnswer::Received(shards) => shards,
        RpcAnswer::Down(_) if overlay_runs => {
            let says = "No shard service: the node was started without --relay and --super-node, or the service is still starting.";
            return vec![Finding::new("shard_service", Verdict::Note, says)];
        }
        // The finding on the overlay covers this.
        RpcAnswer::Down(_) => return Vec::new(),
        other => return vec![unavailable("shard_service", other)],
    };
    let mut findings = vec![service(shards)];
    findings.extend(shards.indexing.then(index));
    findings.extend(shards.leaving.then(leaving));
    findings.extend(shards.denied.as_ref().and_then(unknown_shards));
    findings.extend(address(shards, node));
    if let Some(relay) = &shards.relay {
        findings.push(cache(relay));
        findings.push(region(shards, node));
        findings.extend(https(shards, node));
    }
    findings
}

fn service(shards: &Shards) -> Finding {
    let roles = shards.roles();
    let finding = match shards.phase.as_str() {
        "serving" => {
            let says = format!(
                "The shard service is running as {roles}, with {}.",
                count(shards.viewers, "connection")
            );
            Finding::new("shard_service", Verdict::Ok, says)
        }
        "starting" => {
            let says = "The shard service is starting and not listening yet.";
            Finding::new("shard_service", Verdict::Warning, says).advise(
                "if this persists, its port may be in use (see the log): free the port, or choose another with --shard-listen-addr",
            )
        }
        "draining" | "drained" => {
            let says = "The shard service was drained (relay_v1_drain) and serves no requests.";
            Finding::new("shard_service", Verdict::Warning, says)
                .advise("run `nsn-node relay resume`, or restart the node to serve again")
        }
        "stopped" => {
            Finding::new("shard_service", Verdict::Problem, "The shard service has stopped.")
                .advise(
                    "correct the error shown in the node's log; the service restarts automatically",
                )
        }
        other => {
            let says = format!("Unknown phase of the shard service: {other}.");
            Finding::new("shard_service", Verdict::Unknown, says)
        }
    };
    finding.facts(json!({
        "phase": shards.phase,
        "listen_addrs": shards.listen_addrs,
        "viewers": shards.viewers,
        "bytes_served": shards.bytes_served,
        "contents": shards.origin.as_ref().map(|origin| origin.contents),
        "origin_bytes": shards.origin.as_ref().map(|origin| origin.bytes),
    }))
}

fn leaving() -> Finding {
    let says = "This node is leaving its network, and takes no new films.";
    Finding::new("leaving", Verdict::Warning, says).advise(
        "switch it off when `nsn-node network remove` allows it, or run `nsn-node relay stay` to keep using it",
    )
}

fn unknown_shards(denied: &Denied) -> Option<Finding> {
    let says = format!(
        "The shards of {} are unknown, since no node has given the manifest. The ids are refused, but another film with the same bytes is not.",
        count(denied.unknown_shards, "denied content")
    );
    let finding = Finding::new("denied_shards", Verdict::Note, says);
    (denied.unknown_shards > 0).then(|| finding.facts(json!({ "unknown": denied.unknown_shards })))
}

fn index() -> Finding {
    let says = "The node is loading its index of stored films. It serves them meanwhile, but publishing waits, nothing new is stored, and the stored sizes in this report are incomplete.";
    Finding::new("store_index", Verdict::Note, says)
}

/// `None` if an address of the shard service is advertised, or none has to be yet. Older nodes do not
/// report this problem themselves.
fn address(shards: &Shards, node: &NodeView<'_>) -> Option<Finding> {
    const CHECK: &str = "no_shard_address";
    let advertised = node.overlay.shard_addrs.as_ref()?;
    (shards.phase == "serving" && advertised.is_empty()).then(|| {
        let says = "The shard service advertises no address, so viewers and other nodes cannot connect to it.";
        let verdict = problems::verdict(CHECK, shards.relay.is_some());
        Finding::new(CHECK, verdict, says).advise(node.port_forwarding_advice())
    })
}

fn cache(relay: &Relay) -> Finding {
    let cache = &relay.cache;
    let pinned =
        u128::from(cache.pinned_bytes) * 100 >= u128::from(cache.capacity) * MAX_PINNED_PERCENT;
    let (used, capacity) = (size(cache.bytes), size(cache.capacity));
    let finding = if cache.capacity == 0 {
        let says = "The disk is too full for the cache.";
        Finding::new("cache", Verdict::Problem, says)
            .advise("free disk space under the base path, or lower --relay-cache-size")
    } else if pinned {
        let says =
            format!("Pinned blobs fill the cache ({} of {capacity}).", size(cache.pinned_bytes));
        Finding::new("cache", Verdict::Warning, says).advise(
            "unpin blobs that are no longer needed (relay_v1_unpin), or raise --relay-cache-size",
        )
    } else {
        let requests = relay.hits.saturating_add(relay.misses);
        let rate = (u128::from(relay.hits) * 100).checked_div(u128::from(requests));
        let rate = rate.map(|rate| format!("; hit rate {rate} %"));
        let full = if relay.evictions > 0 { ", and is evicting" } else { "" };
        let says =
            format!("The cache holds {used} of {capacity}{full}{}.", rate.unwrap_or_default());
        Finding::new("cache", Verdict::Ok, says)
    };
    finding.facts(json!({
        "bytes": cache.bytes,
        "capacity": cache.capacity,
        "pinned_bytes": cache.pinned_bytes,
        "hits": relay.hits,
        "misses": relay.misses,
        "evictions": relay.evictions,
    }))
}

/// `None` if browsers can reach the relay, or need not: on a test chain they are on its machine.
fn https(shards: &Shards, node: &NodeView<'_>) -> Option<Finding> {
    let http = shards.http.as_ref().filter(|_| !node.is_test_chain)?;
    (http.https.is_none() && http.public_url.is_none()).then(|| {
        let says = "This relay has no HTTPS, so browsers on other machines cannot use it.";
        Finding::new("https", Verdict::Warning, says).advise(
            "set https_listen_addr in [http] and names in [http.acme], or public_url behind a proxy",
        )
    })
}

fn region(shards: &Shards, node: &NodeView<'_>) -> Finding {
    let facts = json!({
        "region": shards.region.as_ref().map(|region| &region.name),
        "set": shards.region.as_ref().is_some_and(|region| region.set),
        "listed": shards.region.as_ref().is_some_and(|region| region.listed),
    });
    let finding = match &shards.region {
        None => {
            let says = "This relay has no region, so viewers cannot find it by region: none is set, and no super-node that has a region and a key bound to an account was found.";
            let verdict = if node.is_test_chain { Verdict::Note } else { Verdict::Warning };
            Finding::new("region", verdict, says).advise(
                "set one with --region, or bind the key of a super-node that was started with --region (`nsn-node peer bind`)",
            )
        }
        Some(region) if region.listed => {
            let says = format!("This relay is listed in region {}.", region.name);
            Finding::new("region", Verdict::Ok, says)
        }
        Some(region) if shards.is_drained() => {
            let says = format!("This relay has left region {}, since it is drained.", region.name);
            Finding::new("region", Verdict::Note, says)
        }
        Some(region) => {
            let says = format!("This relay is not listed in region {}.", region.name);
            Finding::new("region", Verdict::Note, says).advise(
                "bind the node's key to an account (`nsn-node peer bind`); no component of its reputation may be below 200",
            )
        }
    };
    finding.facts(facts)
}

/// Formats a size, rounded down.
fn size(bytes: u64) -> String {
    match bytes {
        0..1_048_576 => format!("{} KiB", bytes >> 10),
        1_048_576..1_073_741_824 => format!("{} MiB", bytes >> 20),
        _ => format!("{} GiB", bytes >> 30),
    }
}
