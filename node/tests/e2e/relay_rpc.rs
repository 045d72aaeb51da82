//! The `relay_v1_*` methods for operators of a relay.

use jsonrpsee::rpc_params;
use serde_json::Value;

use crate::harness::{origin, outcome, start_relay};

#[tokio::test(flavor = "multi_thread")]
async fn relay_explains_pins_purges_and_drains() {
    let origin = origin();
    let relay = start_relay(&origin, &["--rpc-methods=unsafe"]).await;
    let film = origin.publish_film("film", 3_000_000).await;
    let id = film.id.as_str();

    // The content id is the blob id of the manifest.
    let absent = |explained: &Value| {
        explained["tiers"].as_array().is_some_and(Vec::is_empty)
            && explained["sources"][0]["addresses"][0].is_string()
    };
    let explained = relay.call_until("relay_v1_explain", rpc_params![id], absent).await;
    let status = origin.query("relay_v1_status").await;
    assert_eq!(explained["sources"][0]["peer_id"], status["peer_id"]);
    assert_eq!(explained["sources"][0]["named"], true);
    assert_eq!(explained["sources"].as_array().map(Vec::len), Some(1));
    relay.refuses("relay_v1_pin", rpc_params![id], "fetch it first").await;
    relay.refuses("relay_v1_explain", rpc_params!["x"], "64 hex digits").await;
    let explained = origin.call("relay_v1_explain", rpc_params![id]).await;
    assert_eq!(explained["tiers"], serde_json::json!(["origin"]), "{explained}");

    film.fetch_from(&relay).await;
    let on_disk = |explained: &Value| {
        explained["tiers"].as_array().is_some_and(|tiers| tiers.contains(&"disk".into()))
    };
    let explained = relay.call_until("relay_v1_explain", rpc_params![id], on_disk).await;
    assert_eq!((&explained["why"], &explained["pinned"]), (&"room".into(), &false.into()));
    relay.call("relay_v1_pin", rpc_params![id]).await;
    // Pinning a content means pinning each of its shards.
    let shown = outcome(relay.run(&["content", "show", id, "--json"]).await).unwrap();
    assert_eq!((&shown["content_id"], &shown["total_len"]), (&id.into(), &3_000_000.into()));
    let shards = shown["shards"].as_array().unwrap();
    assert_eq!(shards.iter().map(|shard| shard["len"].as_u64().unwrap()).sum::<u64>(), 3_000_000);
    for shard in shards {
        relay.call_until("relay_v1_explain", rpc_params![&shard["id"]], on_disk).await;
        relay.call("relay_v1_pin", rpc_params![&shard["id"]]).await;
    }
    assert_eq!(relay.call("relay_v1_explain", rpc_params![id]).await["pinned"], true);
    assert_eq!(relay.call("relay_v1_unpin", rpc_params![id]).await, true);
    assert_eq!(relay.call("relay_v1_purge", rpc_params![id]).await, true);
    assert_eq!(relay.call("relay_v1_purge", rpc_params![id]).await, false);
    // The content id removes the shards too, pinned or not.
    let status = relay.query("relay_v1_status").await;
    assert_eq!(status["relay"]["cache"]["entries"], 0, "{status}");
    let explained = relay.call("relay_v1_explain", rpc_params![id]).await;
    assert_eq!(explained["last"][0], "purged", "{explained}");

    relay.query("relay_v1_drain").await;
    let drained = |status: &Value| status["phase"] == "drained";
    let status = relay.query_until("relay_v1_status", drained).await;
    assert_eq!(status["listen_addrs"].as_array().map(Vec::len), Some(0));
    relay.wait_height(relay.height().await + 2).await;
    assert_eq!(relay.metric("nsn_service_failures_total"), 0.0);
    assert!(relay.stop().1.success());
}

#[tokio::test(flavor = "multi_thread")]
async fn explain_hides_source_addresses_from_safe_rpc() {
    let origin = origin();
    let relay = start_relay(&origin, &["--rpc-methods=safe"]).await;
    let id = origin.publish_film("film", 100_000).await.id;
    let found = |explained: &Value| {
        explained["sources"].as_array().is_some_and(|sources| sources.len() == 1)
    };
    let explained = relay.call_until("relay_v1_explain", rpc_params![&id], found).await;
    assert_eq!(explained["sources"][0]["addresses"], serde_json::json!([]), "{explained}");
}
