//! Delivery where meshes alone would lose messages. `tests/faults` has the splits.

use crate::nodes::{identity, poll_until, start, start_at, stop_all};
use futures::future::join_all;
use nsn_p2p::{Multiaddr, Standing, connections::BanTarget, gossip::Topic};
use nsn_testnet::{Node, Testnet};

const VIDEO_SENT: &str = "nsn_p2p_gossipsub_messages_sent_total{topic=\"video\"}";

/// The equal payloads also show that each message gets an id of its own.
#[tokio::test]
async fn burst_on_video_passes_the_short_queues_of_a_forwarder() {
    const BURST: u8 = 60;
    let net = Testnet::start(3, |config| config.gossip.unbound_messages = 1000).await.unwrap();
    let [author, _, listener] = &net.nodes[..] else { panic!("three nodes") };
    let target = BanTarget::Peer(listener.peer_id());
    author.overlay.peers.ban(target, None, String::new()).await.unwrap();
    listener.wait_for("the ban", |changes| changes.connected == 1).await.unwrap();

    let calls = (0..BURST).map(|_| author.overlay.gossip.publish(Topic::Video, [0]));
    assert!(join_all(calls).await.iter().all(Result::is_ok));
    listener.wait_for_metric(VIDEO_SENT, BURST.into()).await.unwrap();
    net.stop().await.unwrap();
}

#[tokio::test]
async fn node_that_no_mesh_takes_says_so_and_gets_all_messages() {
    let net = Testnet::start(7, |config| config.gossip.unbound_mesh = 0).await.unwrap();
    let (unbound, bound) = net.nodes.split_first().unwrap();
    for node in bound {
        net.reputation.set(node.identity.key(), Some(Standing::NEUTRAL));
    }
    poll_until(50, async || {
        let topics = unbound.overlay.peers.status().await.unwrap().topics;
        topics.iter().all(|topic| topic.without_mesh_secs.is_some() && topic.direct == 2)
    })
    .await;

    for node in bound {
        node.overlay.gossip.publish(Topic::Video, [0]).await.unwrap();
    }
    unbound.wait_for_metric(VIDEO_SENT, 6.0).await.unwrap();
    net.stop().await.unwrap();
}

#[tokio::test]
async fn node_with_enough_peers_joins_the_network_of_a_late_bootnode() {
    const LISTEN: &str = "/memory/106";
    let late: Multiaddr = format!("{LISTEN}/p2p/{}", identity(1).peer_id()).parse().unwrap();
    let content = |n, bootnodes| start(n, bootnodes, |config| config.bootstrap.min_peers = 1);
    let has_peers = async |node: &Node, count| {
        node.wait_for("peers", |changes| changes.fewest_listeners == count).await.unwrap();
    };

    let early = content(2, vec![]);
    let node = content(3, vec![early.address().await.unwrap(), late.clone()]);
    has_peers(&node, 1).await;

    let bootnode = start_at(1, &[LISTEN], vec![], |_| {});
    let other = content(4, vec![late]);
    for joined in [&early, &other] {
        has_peers(joined, 3).await;
    }
    stop_all([early, node, bootnode, other]).await;
}
