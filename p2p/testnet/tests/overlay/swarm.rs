//! `nsn-swarm` as its users run it: a process with arguments and output.

use crate::{
    nodes::{QUIC, TCP, start_at},
    refusals::refused,
};
use nsn_p2p::gossip::Topic;
use serde_json::Value;
use std::process::Stdio;
use tokio::process::Command;

const SWARM: &str = env!("CARGO_BIN_EXE_nsn-swarm");

async fn swarm(options: &str) -> (bool, Vec<Value>, String) {
    let args = options.split_whitespace();
    let output = Command::new(SWARM).args(args).stdin(Stdio::null()).output().await.unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let lines = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    (output.status.success(), lines, String::from_utf8(output.stderr).unwrap())
}

async fn load_and_compare(listen: &str, topic: Topic) {
    let node = start_at(1, &[listen], vec![], |_| {});
    let address = node.address().await.unwrap().to_string();
    let mut subscription = node.overlay.gossip.subscribe(topic).unwrap();
    let receiver = tokio::spawn(async move {
        let mut authors = std::collections::HashMap::<_, u64>::new();
        while let Some(message) = subscription.recv().await {
            assert_eq!(message.payload.len(), 100);
            *authors.entry(message.author).or_default() += 1;
        }
        authors
    });
    let options = format!(
        "--against {address} --topic {} --peers 8 --rate 40 --size 100 --ramp 0 \
         --misbehave malformed --duration 2 --linger 0.5",
        topic.label()
    );
    let (success, lines, stderr) = swarm(&options).await;
    assert!(success, "{stderr}");
    assert!(node.metric(refused(topic.label(), "malformed")) >= 1.0);
    node.stop().await.unwrap().unwrap();
    let authors = receiver.await.unwrap();

    assert_eq!(lines[0]["event"], "start");
    assert_eq!(lines[0]["misbehaving"][0]["kind"], "Malformed");
    let (summary, seconds) = lines[1..].split_last().unwrap();
    assert_eq!(summary["event"], "summary");
    assert!(seconds.len() >= 2 && seconds.iter().all(|line| line["event"] == "second"));
    assert_eq!(authors.len(), 8, "the flooding peer is not among them");
    assert_eq!(summary["published"], authors.values().sum::<u64>(), "{summary}");
    assert_eq!(summary["errors"], serde_json::json!({}));
    // Light peers receive each other's messages through the node's mesh.
    assert!(summary["delivered"].as_u64().unwrap() > 0, "{summary}");
    assert!(summary["latency_ms"]["p99"].as_f64().unwrap() > 0.0, "{summary}");
    let sum: u64 = seconds.iter().map(|line| line["published"].as_u64().unwrap()).sum();
    assert!(sum <= summary["published"].as_u64().unwrap());
}

#[tokio::test]
async fn load_report_matches_the_node_over_tcp() {
    load_and_compare(TCP, Topic::Tasks).await;
}

#[tokio::test]
async fn load_report_matches_the_node_on_video() {
    load_and_compare(TCP, Topic::Video).await;
}

#[tokio::test]
async fn load_report_matches_the_node_over_quic() {
    load_and_compare(QUIC, Topic::Tasks).await;
}

/// A kind of misbehaviour, a metric of the node that it raises, and minimum values in the summary.
type MisbehaviourCase = (&'static str, &'static str, &'static [(&'static str, u64)]);

#[tokio::test]
async fn misbehaviour_is_counted_by_the_node() {
    let node = start_at(1, &[TCP], vec![], |_| {});
    let address = node.address().await.unwrap().to_string();
    let established = "nsn_p2p_connections_established_total";
    let kinds: [MisbehaviourCase; 12] = [
        ("bad-signature", refused("tasks", "wrongly_signed"), &[("/abuse", 5)]),
        ("future", refused("tasks", "future"), &[("/abuse", 5)]),
        ("expired", refused("tasks", "expired"), &[("/abuse", 5)]),
        ("unknown-topic", refused("none", "unknown_topic"), &[("/abuse", 5)]),
        ("replay", "nsn_p2p_gossipsub_duplicates_total{topic=\"tasks\"}", &[]),
        ("flood", refused("tasks", "allowance"), &[("/abuse", 100)]),
        ("connect-disconnect", established, &[("/connects", 5)]),
        // The node closes the stream.
        ("oversized", established, &[("/errors/stream", 1)]),
        // The node requests the offered messages.
        ("ihave", established, &[("/wanted", 1000)]),
        // The node accepts the peer into its mesh repeatedly, or prunes it.
        ("graft", established, &[("/abuse", 5)]),
        ("never-read", established, &[("/connected", 1)]),
        ("trickle", established, &[("/connected", 1)]),
    ];
    for (seed, (kind, metric, min)) in (1..).zip(kinds) {
        let before = node.metric(metric);
        let options = format!(
            "--against {address} --topic tasks --peers 0 --seed {seed} --misbehave {kind} \
             --bad-rate 20 --duration 1 --linger 0"
        );
        let (success, lines, stderr) = swarm(&options).await;
        assert!(success, "{kind}: {stderr}");
        node.wait_for_metric(metric, before + 1.0).await.unwrap();
        let summary = lines.last().unwrap();
        for (what, min) in min {
            let number = summary.pointer(what).and_then(Value::as_u64).unwrap_or_default();
            assert!(number >= *min, "{kind}: {what} of {summary}");
        }
    }
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn load_tool_starts_its_own_node_by_default() {
    let (success, lines, stderr) = swarm("--peers 3 --ramp 0 --duration 1 --linger 0.2").await;
    assert!(success, "{stderr}");
    let summary = lines.last().unwrap();
    assert_eq!(summary["connected"], 3, "{summary}");
    assert!(summary["published"].as_u64().unwrap() >= 5, "{summary}");
}

#[tokio::test]
async fn load_tool_rejects_public_addresses() {
    let target = "/ip4/8.8.8.8/tcp/9000/p2p/12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN";
    let (success, lines, stderr) = swarm(&format!("--against {target}")).await;
    assert!(!success && lines.is_empty());
    assert!(stderr.contains("test networks only"), "{stderr}");
}
