//! Tests of the findings about limits.

use super::*;

/// Answers of a relay that states its limits, with one value changed.
fn relay_with(path: &str, value: Value) -> Value {
    let mut node = healthy();
    node["shards"]["relay"]["cache"]["entries"] = 5.into();
    node["limits"] = json!({
        "memory": 1 << 30, "descriptors": 20_000, "cores": 2,
        "viewers": { "value": 4000, "limit": "descriptors", "possible": 4000 },
        "players": { "value": 2000, "limit": "memory", "possible": 2000 },
        "cached_bytes": { "value": 100, "limit": "shards.cache.capacity", "possible": 100 },
        "stored_bytes": { "value": 100, "limit": "disk", "possible": 100 },
        "settings": { "shards.cache.max_entries": 20 },
    });
    set(&mut node, path, value);
    node
}

#[test]
fn viewer_limit_warns_if_it_is_near_or_low() {
    let node = relay_with("/shards/viewers", 3599.into());
    expect(&node, "viewer_limit", Verdict::Ok, "4000 viewers (limited by file descriptors)");

    let node = relay_with("/shards/viewers", 3600.into());
    expect(&node, "viewer_limit", Verdict::Warning, "3600 connections");

    let node = relay_with("/limits/viewers/value", 600.into());
    assert!(expect(&node, "viewer_limit", Verdict::Warning, "600 viewers").contains("LimitNOFILE"));
}

#[test]
fn index_that_fills_before_its_store_is_a_warning() {
    let node = relay_with("/limits/stored_bytes/limit", "memory".into());
    expect(&node, "cache_limit", Verdict::Ok, "shards.cache.capacity");
    assert!(expect(&node, "origin_limit", Verdict::Warning, "only").contains("more memory"));

    let node = relay_with("/limits/cached_bytes/limit", "shards.cache.max_entries".into());
    expect(&node, "cache_limit", Verdict::Warning, "limited by shards.cache.max_entries");

    let node = relay_with("/shards/relay/cache/entries", 20.into());
    expect(&node, "cache_limit", Verdict::Warning, "evicts at 5 B of 100 B");
}

#[test]
fn missing_bbr_is_a_warning() {
    let node = with("/problems", json!([{ "kind": "bbr_missing", "message": "no BBR" }]));
    expect(&node, "bbr_missing", Verdict::Warning, "BBR");
}
