//! A node that is killed and started again within seconds.

use crate::nodes::{start_with, stop_all};
use nsn_p2p::{Config, Multiaddr, gossip::Topic};
use nsn_testnet::{self as testnet, Node};
use std::{net::UdpSocket, time::Duration};
use tokio::{runtime, time::timeout};

/// Longer than the restarted node needs: its peer notices the dead connection with the next
/// keep-alive packet, after 1.5 s. Shorter than the 10 s after which the peer closes the new
/// connection, if no gossip uses it, and the nodes connect once more.
const LIMIT: Duration = Duration::from_secs(8);

fn start(n: u8, listen: &str, bootnodes: Vec<Multiaddr>) -> Node {
    let mut config = Config { listen: vec![listen.parse().unwrap()], ..testnet::config() };
    config.bootstrap.bootnodes = bootnodes;
    start_with(n, config)
}

async fn until_connected(node: &Node) {
    node.wait_for("the other node", |c| c.connected == 1 && c.fewest_listeners == 1).await.unwrap();
}

#[tokio::test]
async fn killed_node_publishes_soon_after_restart() {
    const ANY: &str = "/ip4/127.0.0.1/udp/0/quic-v1";
    // Shutting a runtime down ends all tasks where they are, so nothing is sent any more.
    let process = runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let process = process.unwrap();
    let killed = {
        let _guard = process.enter();
        start(1, ANY, vec![])
    };
    let address = killed.address().await.unwrap();
    let survivor = start(2, ANY, vec![address.clone()]);
    until_connected(&survivor).await;
    until_connected(&killed).await;
    process.shutdown_background();
    drop(killed);

    let text = address.to_string();
    let listen = text.split("/p2p/").next().unwrap();
    let port: u16 = text.split('/').nth(4).unwrap().parse().unwrap();
    while UdpSocket::bind(("127.0.0.1", port)).is_err() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(survivor.metric("nsn_p2p_connected_peers"), 1.0, "it has noticed nothing");
    let restarted = start(1, listen, vec![survivor.address().await.unwrap()]);
    let mut subscription = survivor.overlay.gossip.subscribe(Topic::Tasks).unwrap();
    timeout(LIMIT, until_connected(&restarted)).await.expect("it learns of a subscriber");
    restarted.overlay.gossip.publish(Topic::Tasks, vec![7]).await.unwrap();
    let message = timeout(LIMIT, subscription.recv()).await.unwrap().unwrap();
    assert_eq!((message.author, message.payload.to_vec()), (restarted.peer_id(), vec![7]));
    stop_all([restarted, survivor]).await;
}
