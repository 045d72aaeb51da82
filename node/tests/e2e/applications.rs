//! The overlay as an application uses it, on nodes that know each other only through `p2p_v1_connect`.

use std::time::Duration;

use jsonrpsee::{core::client::SubscriptionClientT as _, rpc_params};
use nsn_service::rpc::p2p::{MessagePage, TopicMessage};
use serde_json::{Value, json};
use sp_core::Bytes;
use tokio::time::timeout;

use crate::harness::{Node, Setup, TIMEOUT, is_listening, start, until};

async fn lone_node(args: &[&str]) -> Node {
    let node = start(Setup::dev(args)).await;
    node.query_until("p2p_v1_status", is_listening).await;
    node
}

async fn publish(node: &Node, payload: &[u8]) {
    let options = json!({ "allow_no_peers": true });
    node.call("p2p_v1_publish", rpc_params!["tasks", Bytes(payload.to_vec()), options]).await;
}

async fn page(node: &Node, options: Value) -> MessagePage {
    serde_json::from_value(node.call("p2p_v1_messages", rpc_params!["tasks", options]).await)
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn banned_author_is_not_delivered_through_another_node() {
    let (author, hub, reader) = tokio::join!(lone_node(&[]), lone_node(&[]), lone_node(&[]));
    let author_id = author.peer_id().await;
    let hub_addr = hub.overlay_addrs().await.remove(0);
    for node in [&author, &reader] {
        assert_eq!(node.call("p2p_v1_connect", rpc_params![&hub_addr]).await, hub.peer_id().await);
    }

    let is_heard = async || {
        publish(&author, b"hello").await;
        page(&reader, Value::Null).await.messages.pop()
    };
    assert_eq!(until(TIMEOUT, "a message", &is_heard).await.author, author_id);

    // The reader's node goes on accepting the author's messages, and withholds the old ones too.
    reader.call("p2p_v1_ban", rpc_params![&author_id]).await;
    let accepted = || reader.labelled("nsn_p2p_gossipsub_messages_sent_total", "topic=\"tasks\"");
    let before = accepted();
    until(TIMEOUT, "ten further messages", async || {
        assert_eq!(is_heard().await, None);
        (accepted() >= before + 10.0).then_some(())
    })
    .await;

    reader.call("p2p_v1_unban", rpc_params![&author_id]).await;
    until(TIMEOUT, "a message after the ban", &is_heard).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reader_continues_at_its_position_and_learns_what_is_missing() {
    let node = start(Setup::dev(&[]).with_settings("overlay.gossip.control_backlog = 3")).await;
    node.query_until("p2p_v1_status", is_listening).await;
    let empty = page(&node, Value::Null).await;
    for payload in [b"a1", b"a2", b"b3", b"a4"] {
        publish(&node, payload).await;
    }

    let of_others = page(&node, json!({ "after": empty.next })).await;
    assert_eq!((of_others.messages.len(), of_others.gap), (0, false));
    let options = json!({ "after": empty.next, "prefix": "0x61", "own": true });
    let MessagePage { messages, missed, gap, .. } = page(&node, options.clone()).await;
    assert_eq!(messages.iter().map(|it| &it.payload[..]).collect::<Vec<_>>(), [b"a2", b"a4"]);
    assert_eq!((missed, gap), (1, true));

    let client = node.websocket().await;
    let params = rpc_params!["tasks", options];
    let replay =
        client.subscribe::<TopicMessage, _>("p2p_v1_subscribe", params, "p2p_v1_unsubscribe");
    let mut replay = replay.await.unwrap();
    for message in messages {
        assert_eq!(timeout(TIMEOUT, replay.next()).await.unwrap().unwrap().unwrap(), message);
    }
    let is_sent = async || (node.metric("nsn_rpc_unsent_message_bytes") == 0.0).then_some(());
    until(Duration::from_secs(10), "an empty budget", is_sent).await;

    let read = |options| rpc_params!["tasks", options];
    let too_long = "00".repeat(257);
    node.refuses("p2p_v1_messages", read(json!({ "after": "7" })), "invalid position").await;
    node.refuses("p2p_v1_messages", read(json!({ "prefix": too_long })), "at most 256").await;
    node.refuses("p2p_v1_provide", rpc_params![&too_long], "1 to 256 bytes").await;
    node.refuses("p2p_v1_connect", rpc_params!["alice"], "invalid address").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_and_log_outlast_a_restart_of_the_overlay() {
    let node = lone_node(&["--test-panic", "overlay=8"]).await;
    node.call("p2p_v1_provide", rpc_params!["chat"]).await;
    publish(&node, b"before").await;
    let before = page(&node, json!({ "own": true })).await;

    let client = node.websocket().await;
    let params = rpc_params!["tasks", json!({ "after": before.next, "gaps": true })];
    let gaps =
        client.subscribe::<TopicMessage, _>("p2p_v1_subscribe", params, "p2p_v1_unsubscribe");
    let mut gaps = gaps.await.unwrap();

    node.wait_log("panicked: asked for by --test-panic");
    let item = timeout(TIMEOUT, gaps.next()).await.unwrap().unwrap().unwrap();
    assert!(item.gap && item.author.is_empty(), "{item:?}");
    node.query_until("p2p_v1_dhtStatus", |status| status["sweep"]["application"] == 1).await;
    assert_eq!(page(&node, json!({ "own": true })).await.messages, before.messages);
    assert!(page(&node, json!({ "after": before.next })).await.gap);
}

#[tokio::test(flavor = "multi_thread")]
async fn public_clients_read_but_change_nothing() {
    let node = lone_node(&["--rpc-methods", "safe"]).await;
    for method in ["p2p_v1_provide", "p2p_v1_stopProviding", "p2p_v1_connect"] {
        node.refuses(method, rpc_params!["chat"], "unsafe").await;
    }
    assert_eq!(page(&node, Value::Null).await.messages, []);
}
