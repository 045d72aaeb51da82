//! The removals, takedowns, index of the catalogue and upload worker's state of a released version.

use jsonrpsee::rpc_params;
use serde_json::{Value, json};

use super::{check_list, strings};
use crate::harness::{Node, TIMEOUT, curl, until};

/// Compares both nodes with `catalogue` of the recorded facts.
pub(super) async fn check(origin: &Node, relay: &Node, facts: &Value) {
    let removals = curl(&origin.url("/v1/removals").await, &[]).await;
    assert_eq!(serde_json::from_slice::<Value>(&removals.body).unwrap(), facts["removals"]);
    for id in strings(&facts["removed"]) {
        assert_eq!(origin.curl_content(id).await.status, 404, "{id}");
    }

    // Both films have the same bytes.
    for (film, status) in [("barred", 451), ("spared", 200)] {
        let id = facts[film].as_str().unwrap();
        let has_status = async || (relay.curl_content(id).await.status == status).then_some(());
        until(TIMEOUT, &format!("status {status} for the {film} film"), has_status).await;
    }

    for (account, released) in facts["by_publisher"].as_object().unwrap() {
        let page =
            origin.call_until("content_v1_byPublisher", rpc_params![account], |_| true).await;
        check_list(&page["contents"], released);
    }

    // The worker would pay for no film again, and would retire the removed one.
    let tasks = origin.call("upload_v1_tasks", rpc_params![&facts["worker"]]).await;
    check_list(&json!([tasks]), &json!([facts["tasks"]]));
    for (name, released) in facts["attachments"].as_object().unwrap() {
        let params = rpc_params![&facts["finished"], name];
        assert_eq!(origin.call("upload_v1_attachment", params).await, *released, "{name}");
    }
}

/// Checks that the relay has kept a pinned film whose registration is over. Its super-node must be off, so that only
/// `publishers.json` says that the film is still published.
pub(super) async fn check_retired(relay: &Node, facts: &Value) {
    for blob in strings(&facts["pinned"]) {
        assert_eq!(relay.call("relay_v1_explain", rpc_params![blob]).await["pinned"], true);
    }

    let id = facts["content_id"].as_str().unwrap();
    let is_served = async || (relay.curl_content(id).await.status == 200).then_some(());
    until(TIMEOUT, "the retired film", is_served).await;
}
