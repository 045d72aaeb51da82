//! A node that is killed and started again within seconds.

use crate::nodes::{QUIC, poll_until, start_at, stop_all};
use nsn_base::address::{quic_socket, strip_peer_id};
use nsn_p2p::gossip::Topic;
use nsn_testnet::Node;
use std::{net::UdpSocket, time::Duration};
use tokio::{runtime, time::timeout};

/// Longer than the restarted node needs: its peer notices the dead connection with the next
/// keep-alive packet, after 1.5 s. Shorter than the 10 s after which the peer closes the new
/// connection, if no gossip uses it, and the nodes connect once more.
const LIMIT: Duration = Duration::from_secs(8);

async fn until_connected(node: &Node) {
    node.wait_for("the other node", |c| c.connected == 1 && c.fewest_listeners == 1).await.unwrap();
}

#[tokio::test]
async fn killed_node_publishes_soon_after_restart() {
    // Shutting a runtime down ends all tasks where they are, so nothing is sent any more.
    let process = runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let process = process.unwrap();
    let killed = {
        let _guard = process.enter();
        start_at(1, &[QUIC], vec![], |_| {})
    };
    let address = killed.address().await.unwrap();
    let survivor = start_at(2, &[QUIC], vec![address.clone()], |_| {});
    until_connected(&survivor).await;
    until_connected(&killed).await;
    process.shutdown_background();
    drop(killed);

    let listen = strip_peer_id(&address);
    poll_until(10, async || UdpSocket::bind(quic_socket(&listen).unwrap()).is_ok()).await;
    assert_eq!(survivor.metric("nsn_p2p_connected_peers"), 1.0, "it has noticed nothing");
    let restarted =
        start_at(1, &[&listen.to_string()], vec![survivor.address().await.unwrap()], |_| {});
    let mut subscription = survivor.overlay.gossip.subscribe(Topic::Tasks).unwrap();
    timeout(LIMIT, until_connected(&restarted)).await.expect("it learns of a subscriber");
    restarted.overlay.gossip.publish(Topic::Tasks, vec![7]).await.unwrap();
    let message = timeout(LIMIT, subscription.recv()).await.unwrap().unwrap();
    assert_eq!((message.author, message.payload.to_vec()), (restarted.peer_id(), vec![7]));
    stop_all([restarted, survivor]).await;
}
