//! The limits of JSON-RPC at the front.

use crate::node::Node;
use http::Request;
use hyper_util::{client::legacy::Client, rt::TokioExecutor};

/// The status of a call from the address `viewer`.
async fn post(node: &Node, viewer: &str, body: impl ToString) -> u16 {
    let request = Request::post(format!("http://{}/", node.status.http.unwrap()));
    let request = request.header("x-forwarded-for", viewer).body(body.to_string()).unwrap();
    let client = Client::builder(TokioExecutor::new()).build_http();
    client.request(request).await.unwrap().status().as_u16()
}

#[tokio::test]
async fn json_rpc_is_off_by_default() {
    assert_eq!(post(&Node::start().await, "11.0.0.1", 1).await, 405);
}

#[tokio::test]
async fn size_and_rate_are_limited() {
    let config = nsn_http::Config { json_rpc: true, ..Default::default() };
    let node = Node::with(nsn_relay::Config::default(), config).await;
    assert_eq!(post(&node, "11.0.0.1", " ".repeat(33 << 10)).await, 413);
    assert_eq!(post(&node, "11.0.0.1", (2 << 20) + 1).await, 413);

    let mut statuses = Vec::new();
    for _ in 0..12 {
        statuses.push(post(&node, "11.0.0.2", 2 << 20).await);
    }
    assert!(statuses.starts_with(&[200; 4]) && statuses.contains(&429), "{statuses:?}");
    assert_eq!(post(&node, "11.0.0.3", 1).await, 200);
}
