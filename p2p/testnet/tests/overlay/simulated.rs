//! Compares the simulation of the directory with real nodes.

use crate::nodes::{TIMEOUT, poll_until};
use nsn_p2p::{
    Config,
    dht::{Key, ProvideClass},
};
use nsn_testnet::{
    Node, Testnet,
    sim::{LookupReport, Scenario, lookups},
};
use std::time::Duration;

/// Tolerated relative difference of hops and messages per lookup.
const TOLERANCE: f64 = 0.3;

const NODES: u32 = 40;

/// The nodes that look for each key, as offsets from its provider.
const CLIENTS: [usize; 3] = [7, 19, 31];

fn sum(net: &Testnet, what: &str) -> f64 {
    let sample = format!("nsn_p2p_kademlia_{what}{{kind=\"find\"}}");
    net.nodes.iter().map(|node| node.metric(&sample)).sum()
}

#[tokio::test]
async fn simulated_lookups_match_real_nodes() {
    // Gossip is not needed, and forty nodes share the cores. The timeouts are long, so that no peer
    // is skipped when the machine is busy: simulated nodes are never slow.
    let quiet = |config: &mut Config| {
        config.tick = Duration::from_secs(1);
        config.gossip.heartbeat = Duration::from_secs(10);
        config.dht.query_timeout = TIMEOUT;
        config.dht.tell_timeout = TIMEOUT;
        config.dht.peer_timeout = TIMEOUT;
        config.dht.min_patience = TIMEOUT;
    };
    let net = Testnet::join(NODES, quiet).await.unwrap();
    let keys: Vec<Key> = (0..NODES).map(|n| Key::shard(&[n as u8; 32])).collect();
    for (node, key) in net.nodes.iter().zip(&keys) {
        node.overlay.dht.provide(*key, ProvideClass::Kept).await.unwrap();
    }
    for node in &net.nodes {
        node.wait_until_announced().await.unwrap();
    }
    for (n, (provider, key)) in net.nodes.iter().zip(&keys).enumerate() {
        for distance in CLIENTS {
            let client: &Node = &net.nodes[(n + distance) % net.nodes.len()];
            let found = client.overlay.dht.find_providers(*key, 1).await;
            assert_eq!(found, Ok(vec![provider.peer_id()]));
        }
    }
    // Callers get their results before the lookups end, and metrics have no notifications.
    let lookup_count = f64::from(NODES) * CLIENTS.len() as f64;
    poll_until(10, async || sum(&net, "query_questions_count") >= lookup_count).await;
    assert_eq!(sum(&net, "query_questions_count"), lookup_count, "there were no other lookups");
    let real = [sum(&net, "query_hops_sum"), 2.0 * sum(&net, "query_questions_sum")];
    net.stop().await.unwrap();
    let scenario = Scenario { nodes: NODES as usize, ..Scenario::default() };
    let LookupReport { hops, messages, .. } = lookups(&scenario, 300);
    for (what, real, simulated) in [
        ("hops", real[0] / lookup_count, hops.mean),
        ("messages", real[1] / lookup_count, messages.mean),
    ] {
        let times = real / simulated;
        assert!((times - 1.0).abs() < TOLERANCE, "{what}: {real} are {times} times {simulated}");
    }
}
