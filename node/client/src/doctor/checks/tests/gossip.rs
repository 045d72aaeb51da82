//! The findings about gossip.

use serde_json::{Value, json};

use super::{expect, find, healthy, with};
use crate::doctor::report::Verdict;

/// The healthy node with one field of its topic changed.
fn with_topic(field: &str, value: Value) -> Value {
    let mut node = healthy();
    node["overlay"]["topics"][0][field] = value;
    node
}

#[test]
fn topic_without_subscribers_or_mesh_is_named() {
    expect(&healthy(), "gossip", Verdict::Ok, "at least 5 peers");
    expect(&with_topic("subscribers", json!(0)), "gossip", Verdict::Warning, "subscribes to tasks");
    expect(&with_topic("mesh", json!(0)), "gossip", Verdict::Note, "yet on tasks");

    let meshless = with_topic("without_mesh_secs", json!(10));
    expect(&meshless, "gossip", Verdict::Warning, "no gossip mesh on tasks");
    assert_eq!(find(&with("/overlay/connected_peers", json!(0)), "gossip"), None);
}

#[test]
fn many_lost_peers_may_be_a_split() {
    assert_eq!(find(&with("/overlay/lost_peers", json!(4)), "split"), None);
    expect(&with("/overlay/lost_peers", json!(5)), "split", Verdict::Warning, "5 peers");
}

#[test]
fn failed_messages_are_reported_for_ten_minutes() {
    for (check, reason, says) in
        [("unpublished", "rate_limited", "the rate limit"), ("dropped", "future", "clock")]
    {
        let after = |secs: u64| {
            with_topic(&format!("last_{check}"), json!({ "reason": reason, "secs_ago": secs }))
        };
        expect(&after(599), check, Verdict::Warning, says);
        assert_eq!(find(&after(600), check), None);
    }
}

#[test]
fn clock_that_makes_peers_drop_messages_is_named() {
    let mut node = healthy();
    node["overlay"]["clock_lead_secs"] = json!(20);
    expect(&node, "clock", Verdict::Warning, "20 s ahead of those of its peers");
}
