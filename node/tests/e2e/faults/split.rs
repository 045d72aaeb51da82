//! Two sites of five nodes that cannot reach each other for a minute.

use std::{
    collections::BTreeSet,
    process::Command,
    time::{Duration, Instant},
};

use futures::future::join_all;
use jsonrpsee::rpc_params;
use nix::sched::{CloneFlags, unshare};
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::{is_there, may_create_networks, succeeds};
use crate::harness::{Node, Setup, subscribe};

const SITE: usize = 5;
const MINUTE: Duration = Duration::from_secs(60);

/// Time in which a message must arrive.
const DELIVERY: Duration = Duration::from_secs(5);

/// The Unix group of each site's processes, by which the firewall knows their packets.
const GROUPS: [u32; 2] = [60_001, 60_002];

fn nft(rules: &str) {
    assert!(Command::new("nft").arg(rules).status().unwrap().success(), "{rules}");
}

async fn start_nodes() -> Vec<Node> {
    let mut nodes: Vec<Node> = Vec::new();
    for number in 0..2 * SITE {
        let mut setup = match nodes.first() {
            Some(bootnode) => Setup::dev(&[]).joining(bootnode).await,
            None => Setup::validator(&[]),
        };
        let runner = format!("setpriv --regid={} --keep-groups", GROUPS[number / SITE]);
        setup.runner = runner.split(' ').map(str::to_owned).collect();
        nodes.push(Node::start(&setup));
    }
    nodes
}

/// Drops the packets of each site to the other one's ports, in the overlay and the block network.
async fn split(nodes: &[Node]) {
    nft("add table inet sites; add chain inet sites out { type filter hook output priority 0; }");
    nft("add chain inet sites in { type filter hook input priority 0; }");
    // A drop on the way out would return an error to the sender.
    for group in GROUPS {
        nft(&format!("add rule inet sites out meta skgid {group} meta mark set {group}"));
    }

    for (number, node) in nodes.iter().enumerate() {
        let others = GROUPS[1 - number / SITE];
        for address in [node.overlay_addrs().await, node.chain_addrs().await].concat() {
            let port = address.split('/').nth(4).unwrap();
            nft(&format!("add rule inet sites in meta mark {others} th dport {port} drop"));
        }
    }
}

/// Lets each node publish on a topic. Returns the number of authors that each one hears.
async fn exchange(nodes: &[Node], topic: &str) -> Vec<usize> {
    let clients = join_all(nodes.iter().map(Node::websocket)).await;
    let subscriptions = join_all(clients.iter().map(|it| subscribe::<Value>(it, topic))).await;
    for node in nodes {
        node.call("p2p_v1_publish", rpc_params![topic, "0x00"]).await;
    }

    let hearing = subscriptions.into_iter().map(async |messages| {
        let mut messages = messages.unwrap();
        let mut authors = BTreeSet::new();
        while authors.len() < nodes.len() - 1
            && let Ok(message) = timeout(DELIVERY, messages.next()).await
        {
            authors.insert(message.unwrap().unwrap()["author"].to_string());
        }
        authors.len()
    });
    join_all(hearing).await
}

#[test]
#[ignore = "takes four minutes and both cores; scripts/test.sh --long runs it"]
fn split_sites_exchange_messages_again_within_a_minute() {
    if !may_create_networks() || !is_there(succeeds("nft --version"), "nft") {
        return;
    }
    // For this thread, and those and the processes that it starts from now on.
    unshare(CloneFlags::CLONE_NEWNET).unwrap();
    assert!(succeeds("ip link set lo up"));

    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let everyone = [2 * SITE - 1; 2 * SITE];
        let nodes = start_nodes().await;
        sleep(MINUTE / 3).await;
        assert_eq!(exchange(&nodes, "tasks").await, everyone);

        split(&nodes).await;
        sleep(MINUTE).await;
        assert_eq!(exchange(&nodes, "tasks").await, [SITE - 1; 2 * SITE]);
        assert!(
            join_all(nodes.iter().map(|node| node.doctor_warns("split"))).await.contains(&true)
        );

        nft("delete table inet sites");
        let repaired = Instant::now();
        while exchange(&nodes, "tasks").await != everyone {
            assert!(repaired.elapsed() < MINUTE);
        }
        eprintln!("all nodes hear each other after {:.0?}", repaired.elapsed());

        // By then, the connections that nothing keeps are closed.
        sleep(MINUTE.saturating_sub(repaired.elapsed())).await;
        for topic in ["recipes", "video", "attestations", "challenges", "tasks"] {
            assert_eq!(exchange(&nodes, topic).await, everyone, "{topic}");
        }
        for node in &nodes {
            assert!(!node.doctor_warns("split").await);
        }
    });
}
