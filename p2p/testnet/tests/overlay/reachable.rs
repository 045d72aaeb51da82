//! Only reachable peers are in the routing table.

use crate::{
    nodes::{poll_until, start, stop_all},
    upgrade::kad_server,
};
use futures::StreamExt;
use libp2p::{Swarm, identify, kad, swarm::NetworkBehaviour};
use nsn_base::address::strip_peer_id;
use nsn_p2p::{Multiaddr, PeerId, Protocols};
use nsn_testnet::{
    self as testnet, Node, Testnet,
    stock::{keypair, listen, run_until, swarm},
};
use std::time::Duration;
use tokio::task::JoinHandle;

fn checks(kind: &str, outcome: &str) -> &'static str {
    let metric = "nsn_p2p_kademlia_routing_checks_total";
    format!("{metric}{{kind=\"{kind}\",outcome=\"{outcome}\"}}").leak()
}

/// A directory server of this chain that advertises some address.
#[derive(NetworkBehaviour)]
pub(crate) struct Claims {
    identify: identify::Behaviour,
    pub(crate) kad: kad::Behaviour<kad::store::MemoryStore>,
}

pub(crate) fn claims(secret: u8) -> Swarm<Claims> {
    let keypair = keypair(secret);
    let peer = keypair.public().to_peer_id();
    let chain = Protocols::new(&testnet::GENESIS).chain().to_owned();
    let kad = kad_server(peer);
    let identify = identify::Config::new(chain, keypair.public()).with_hide_listen_addrs(true);
    let behaviour = Claims { identify: identify::Behaviour::new(identify), kad };
    swarm(&keypair, behaviour)
}

/// Connects to the node and advertises `address`.
fn claim(secret: u8, address: Multiaddr, node: Multiaddr) -> JoinHandle<()> {
    let mut swarm = claims(secret);
    swarm.add_external_address(address);
    swarm.dial(node).unwrap();
    tokio::spawn(async move {
        loop {
            swarm.select_next_some().await;
        }
    })
}

#[tokio::test]
async fn unreachable_peer_never_enters_the_table() {
    let (node, elsewhere) = (start(1, vec![], |_| {}), start(9, vec![], |_| {}));
    let address = node.address().await.unwrap();
    // At one address nothing listens, at the other another peer.
    let nowhere: Multiaddr = "/memory/987654321987".parse().unwrap();
    let others = elsewhere.wait_for("an address", |c| !c.listen.is_empty()).await.unwrap();
    let tasks = [claim(2, nowhere, address.clone()), claim(3, others.listen[0].clone(), address)];
    node.wait_for_metric(checks("newcomer", "failed"), 2.0).await.unwrap();
    let refused = "nsn_p2p_kademlia_routing_refused_total{reason=\"unreachable\"}";
    assert_eq!(node.metric(refused), 2.0);
    assert_eq!(node.overlay.dht.status().await.unwrap().routing_table, 0);
    assert_eq!(
        node.overlay.peers.status().await.unwrap().connected_peers,
        2,
        "they may stay connected"
    );
    tasks.iter().for_each(JoinHandle::abort);
    node.stop().await.unwrap().unwrap();
    elsewhere.stop().await.unwrap().unwrap();
}

/// Waits until the node returns exactly these addresses of a peer in directory responses.
async fn wait_for_returned_addresses(node: &Node, peer: PeerId, wanted: &[&Multiaddr]) {
    let wanted: Vec<String> = wanted.iter().map(ToString::to_string).collect();
    poll_until(10, async || node.overlay.peers.known_peer(peer).await.unwrap().directory == wanted)
        .await;
}

#[tokio::test]
async fn old_addresses_are_dropped_once_behind_a_nat() {
    let node = start(1, vec![], |_| {});
    let mut swarm = claims(2);
    let peer = *swarm.local_peer_id();
    let before = strip_peer_id(&listen(&mut swarm, "/memory/0").await);
    swarm.add_external_address(before.clone());
    let kad = &mut swarm.behaviour_mut().kad;
    kad.add_address(&node.peer_id(), node.address().await.unwrap());
    kad.start_providing(kad::RecordKey::new(&[7; 32])).unwrap();
    run_until(&mut swarm, wait_for_returned_addresses(&node, peer, &[&before])).await;
    let now: Multiaddr = "/memory/987654321987".parse().unwrap();
    swarm.remove_external_address(&before);
    swarm.add_external_address(now.clone());
    swarm.behaviour_mut().kad.set_mode(Some(kad::Mode::Client));
    run_until(&mut swarm, wait_for_returned_addresses(&node, peer, &[&now])).await;
    assert_eq!(node.overlay.dht.status().await.unwrap().routing_table, 0);
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn inbound_peer_is_dialled_once_and_added() {
    let (node, other) = (start(1, vec![], |_| {}), start(2, vec![], |_| {}));
    other.overlay.peers.connect(node.address().await.unwrap()).await.unwrap();
    node.wait_for("the other", |c| c.routing_table == 1).await.unwrap();
    other.wait_for("the node", |c| c.routing_table == 1).await.unwrap();
    assert_eq!(node.metric(checks("newcomer", "reached")), 1.0);
    assert_eq!(other.metric(checks("newcomer", "reached")), 0.0, "its own dial was enough");
    // The dial was only a check: one of the two connections is closed.
    poll_until(1, async || node.overlay.peers.status().await.unwrap().connections == 1).await;
    node.stop().await.unwrap().unwrap();
    other.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn simultaneous_reachability_checks_are_limited() {
    let node = start(1, vec![], |config| {
        config.dht.table.check_burst = 1;
        config.dht.table.check_rate = 1;
        config.dht.table.check_queue = 1;
    });
    let mut others = Vec::new();
    for secret in 2..6 {
        let other = start(secret, vec![], |_| {});
        other.overlay.peers.connect(node.address().await.unwrap()).await.unwrap();
        others.push(other);
    }
    let refused = "nsn_p2p_kademlia_routing_refused_total{reason=\"unchecked\"}";
    node.wait_for_metric(refused, 1.0).await.unwrap();
    stop_all(others.into_iter().chain([node])).await;
}

#[tokio::test]
async fn dead_peer_is_removed_from_the_table() {
    let node = start(1, vec![], |config| {
        config.dht.table.stale_after = Duration::from_millis(200);
        config.dht.table.stale_retry = Duration::from_millis(200);
        // One peer is enough, so the node dials the other one only for reachability checks.
        config.bootstrap.min_peers = 1;
    });
    let (other, remaining) = (start(2, vec![], |_| {}), start(3, vec![], |_| {}));
    for other in [&other, &remaining] {
        other.overlay.peers.connect(node.address().await.unwrap()).await.unwrap();
    }
    node.wait_for("both", |c| c.routing_table == 2).await.unwrap();
    other.stop().await.unwrap().unwrap();
    node.wait_for("one of them to leave", |c| c.routing_table == 1).await.unwrap();
    node.wait_for_metric("nsn_p2p_kademlia_routing_dead_total", 1.0).await.unwrap();
    assert!(node.metric(checks("stale", "failed")) >= 1.0);
    assert_eq!(node.overlay.peers.status().await.unwrap().connected_peers, 1);
    node.stop().await.unwrap().unwrap();
    remaining.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn successful_refresh_is_counted() {
    let net =
        Testnet::start(3, |config| config.dht.refresh = Duration::from_millis(500)).await.unwrap();
    for node in &net.nodes {
        let done = "nsn_p2p_kademlia_bootstrap_success_total";
        node.wait_for_metric(done, 2.0).await.unwrap();
        let succeeded = "nsn_p2p_kademlia_routing_refreshes_total{outcome=\"succeeded\"}";
        assert!(node.metric(succeeded) >= 2.0);
        let lookups = "nsn_p2p_kademlia_query_duration_seconds_count{kind=\"refresh\"}";
        assert!(node.metric(lookups) >= 2.0);
    }
    net.stop().await.unwrap();
}
