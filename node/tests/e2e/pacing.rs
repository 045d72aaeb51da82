//! An application that publishes as fast as it can.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicU32, Ordering},
    time::{Duration, Instant},
};

use futures::future::{join, join_all};
use jsonrpsee::{core::ClientError, rpc_params};
use serde_json::Value;
use sp_keyring::Sr25519Keyring;
use tokio::time::{sleep, timeout};

use crate::harness::{Node, TIMEOUT, origin, start_relay, subscribe};

/// Error codes of JSON-RPC.
const FAILED: i32 = -33002;
const BAD_ARGUMENT: i32 = -33003;

/// Duration of a flood. Without pacing, it would graylist an unbound author.
const FLOOD: Duration = Duration::from_secs(15);

/// Calls at a time: more than wait for the rate limit, and more than `publish_queue`.
const CALLERS: usize = 80;

/// Publishes on `tasks` in tight loops. Checks that each listener gets all accepted messages, refuses
/// none, and holds nothing against the author. Returns their number.
pub(crate) async fn flood(author: &Node, listeners: &[&Node]) -> usize {
    let mut subscriptions = Vec::new();
    for listener in listeners {
        let client = listener.websocket().await;
        subscriptions.push((subscribe::<Value>(&client, "tasks").await.unwrap(), client));
    }
    let is_heard = |status: &Value| {
        let mut topics = status["topics"].as_array().unwrap().iter();
        topics.all(|topic| topic["subscribers"].as_u64() >= Some(listeners.len() as u64))
    };
    author.query_until("p2p_v1_status", is_heard).await;

    let (finished, accepted) = tokio::sync::watch::channel(None);
    let listening = subscriptions.iter_mut().map(async |(messages, _)| {
        let mut received = BTreeSet::new();
        let end = Instant::now() + FLOOD + TIMEOUT;
        while accepted.borrow().as_ref() != Some(&received) {
            assert!(Instant::now() < end, "only {} messages have arrived", received.len());
            if let Ok(message) = timeout(Duration::from_millis(100), messages.next()).await {
                let payload = message.unwrap().unwrap()["payload"].as_str().unwrap().to_owned();
                assert!(received.insert(payload));
            }
        }
        received.len()
    });
    let publishing = async { finished.send_replace(Some(publish_in_loops(author).await)) };
    let (counts, _) = join(join_all(listening), publishing).await;

    let author_id = author.peer_id().await;
    for listener in listeners {
        assert_eq!(listener.metric("nsn_p2p_gossipsub_messages_refused_total"), 0.0);
        let peer = listener.call("p2p_v1_peer", rpc_params![&author_id]).await;
        assert!(peer["gossip"]["score"].as_f64() > Some(0.0), "{peer}");
    }
    eprintln!("{} messages were accepted, and all have arrived", counts[0]);
    counts[0]
}

/// Returns the accepted payloads.
async fn publish_in_loops(author: &Node) -> BTreeSet<String> {
    let end = Instant::now() + FLOOD;
    let next = AtomicU32::new(0);
    let caller = async |_| {
        let mut accepted = Vec::new();
        while Instant::now() < end {
            let payload = format!("0x{:08x}", next.fetch_add(1, Ordering::Relaxed));
            match author.try_call("p2p_v1_publish", rpc_params!["tasks", &payload]).await {
                Ok(_) => accepted.push(payload),
                Err(error) => _ = time_to_wait(error),
            }
        }
        accepted
    };
    join_all((0..CALLERS).map(caller)).await.into_iter().flatten().collect()
}

fn time_to_wait(error: ClientError) -> Duration {
    let ClientError::Call(error) = error else { panic!("{error}") };
    assert!(error.code() == FAILED && error.message().contains("try again in"), "{error}");
    let data: Value = serde_json::from_str(error.data().unwrap().get()).unwrap();
    Duration::from_millis(data["retry_after_ms"].as_u64().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn publisher_in_a_tight_loop_loses_neither_messages_nor_score() {
    let secret = [7; 32];
    let validator = origin();
    let relay = start_relay(&validator, &[]).await;
    let author =
        start_relay(&validator, &["--super-node", "--node-key", &hex::encode(secret)]).await;
    let unbound = flood(&author, &[&validator, &relay]).await;
    assert!(unbound >= 160, "{unbound}");

    let bytes = |count: usize| rpc_params!["video", format!("0x{}", "00".repeat(count))];
    let too_large = author.try_call("p2p_v1_publish", bytes(2 << 20)).await;
    let Err(ClientError::Call(error)) = too_large else { panic!("{too_large:?}") };
    assert!(error.code() == BAD_ARGUMENT && error.message().contains("peer bind"), "{error}");

    author.call("p2p_v1_publish", bytes(1 << 20)).await;
    let wait = time_to_wait(author.try_call("p2p_v1_publish", bytes(1 << 20)).await.unwrap_err());
    assert!(author.doctor_warns("unpublished").await);
    sleep(wait).await;
    author.call("p2p_v1_publish", bytes(1 << 20)).await;

    // The node's own announcement waits for the limit that the application has just used up.
    let film = author.publish_film("film.mp4", 1000).await;
    relay.query_until("content_v1_announced", |list| list[0]["content_id"] == film.id).await;

    author.bind(&secret, Sr25519Keyring::Bob).await;
    flood(&author, &[&validator, &relay]).await;
    assert!(flood(&author, &[&validator, &relay]).await > 2 * unbound);
}
