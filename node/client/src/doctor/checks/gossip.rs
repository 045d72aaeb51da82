//! Checks of gossip. All are warnings at most, and none is a problem that the node reports, since a
//! released doctor would fail at that.

use serde_json::json;

use crate::{
    doctor::report::{Finding, Verdict, format_duration},
    rpc::answers::{GossipFailure, GossipTopic, Overlay},
    text::count,
};

/// Time without a mesh from which that is reported, in seconds. A mesh forms within a heartbeat.
const MESH_GRACE_SECS: u64 = 10;

/// Time for which a failed message is reported, in seconds.
const RECENT_SECS: u64 = 600;

/// Number of lost peers from which a split is possible. One is just a node that is off.
const MIN_LOST: u64 = 2;

pub(super) fn findings(overlay: &Overlay) -> impl Iterator<Item = Finding> {
    [meshes(overlay), split(overlay), unpublished(overlay), dropped(overlay)].into_iter().flatten()
}

/// `None` without peers, which the check `peers` reports.
fn meshes(overlay: &Overlay) -> Option<Finding> {
    let smallest = overlay.topics.iter().map(|topic| topic.mesh).min();
    let smallest = smallest.filter(|_| overlay.connected_peers > 0)?;
    let names = |is_named: fn(&GossipTopic) -> bool| -> Vec<&str> {
        overlay.topics.iter().filter(|it| is_named(it)).map(|it| it.topic.as_str()).collect()
    };
    let unheard = names(|topic| topic.subscribers == 0);
    let meshless = names(|topic| topic.without_mesh_secs >= Some(MESH_GRACE_SECS));

    let finding = if !unheard.is_empty() {
        let says = format!("No connected peer subscribes to {}.", unheard.join(", "));
        Finding::new("gossip", Verdict::Warning, says).advise(
            "connect to another nsn-node (--overlay-bootnodes); until then, no message there is sent or received",
        )
    } else if !meshless.is_empty() {
        let says = format!(
            "This node is in no gossip mesh on {}, so messages may be lost.",
            meshless.join(", ")
        );
        Finding::new("gossip", Verdict::Warning, says).advise(
            "call p2p_v1_peer on a peer with this node's PeerId, which explains its score; peers prefer nodes that are bound (`nsn-node peer bind`)",
        )
    } else if smallest == 0 {
        let empty = names(|topic| topic.mesh == 0).join(", ");
        Finding::new("gossip", Verdict::Note, format!("No gossip mesh has formed yet on {empty}."))
    } else {
        let says = format!("Each gossip mesh has at least {}.", count(smallest, "peer"));
        Finding::new("gossip", Verdict::Ok, says)
    };
    Some(finding.facts(json!({
        "smallest_mesh": smallest,
        "without_subscribers": unheard,
        "without_mesh": meshless,
    })))
}

/// Warns if a third of the recent peers is unreachable. A node cannot tell whether they are off.
fn split(overlay: &Overlay) -> Option<Finding> {
    let Overlay { lost_peers, connected_peers, .. } = *overlay;
    if lost_peers < MIN_LOST || lost_peers.saturating_mul(2) < connected_peers {
        return None;
    }

    let says = format!(
        "{lost_peers} peers of the last hour are unreachable. If they still run, the overlay is split, and no message reaches them."
    );
    let finding = Finding::new("split", Verdict::Warning, says).advise(
        "check the network and the firewalls between the nodes; they connect again by themselves",
    );
    Some(finding.facts(json!({ "lost_peers": lost_peers, "connected_peers": connected_peers })))
}

fn unpublished(overlay: &Overlay) -> Option<Finding> {
    let what = "This node refused to publish a message";
    recent_failure(overlay, "unpublished", what, |topic| topic.last_unpublished.as_ref())
}

fn dropped(overlay: &Overlay) -> Option<Finding> {
    let what = "This node dropped a received message";
    recent_failure(overlay, "dropped", what, |topic| topic.last_dropped.as_ref())
}

/// The warning for the latest failure of any topic, if that is recent.
fn recent_failure(
    overlay: &Overlay,
    check: &'static str,
    what: &str,
    failure_of: fn(&GossipTopic) -> Option<&GossipFailure>,
) -> Option<Finding> {
    let failures = overlay.topics.iter().filter_map(|it| Some((&it.topic, failure_of(it)?)));
    let recent = failures.filter(|(_, failure)| failure.secs_ago < RECENT_SECS);
    let (topic, GossipFailure { reason, secs_ago }) = recent.min_by_key(|(_, it)| it.secs_ago)?;

    let (why, advice) = match reason.as_str() {
        "rate_limited" => (
            "it exceeded the rate limit",
            "let the application wait as long as the error says; a bound node (`nsn-node peer bind`) may send more",
        ),
        "not_bound" => ("it was too large for an unbound node", "run `nsn-node peer bind`"),
        "queues_full" => ("no peer read fast enough", "publish less, or check this node's uplink"),
        "allowance" => (
            "its author exceeded the rate limit",
            "upgrade the author's node, and give all nodes the same limits in overlay.gossip",
        ),
        "overloaded" => ("too many waited for validation", "check this machine's CPU load"),
        "future" | "expired" => (
            "its time did not fit this machine's clock",
            "synchronise the clocks of all nodes (timedatectl set-ntp true)",
        ),
        other => (other, "run the doctor of the node's own version"),
    };
    let says = format!("{what} on {topic} {} ago: {why}.", format_duration(*secs_ago));
    let facts = json!({ "topic": topic, "reason": reason, "secs_ago": secs_ago });
    Some(Finding::new(check, Verdict::Warning, says).advise(advice).facts(facts))
}
