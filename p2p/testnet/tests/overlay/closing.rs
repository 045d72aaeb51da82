//! Shutdown closes all connections quickly, whatever the peers do.

use crate::{
    bare::{Bare, until_closed},
    nodes::{QUIC, TCP, start_at},
};
use std::time::{Duration, Instant};

#[tokio::test]
async fn fifty_connections_close_within_two_seconds() {
    let node = start_at(1, &[TCP, QUIC], vec![], |config| {
        config.admission.burst = 200;
        config.admission.source_burst = 200;
    });
    let listen = node.wait_for("both addresses", |c| c.listen.len() == 2).await.unwrap().listen;

    let (mut answering, mut silent) = (Vec::new(), Vec::new());
    for n in 0..50u8 {
        let mut client = Bare::new([100 + n; 32]);
        let (peer, muxer) = client.dial(&listen[usize::from(n) % 2]).await.unwrap();
        assert_eq!(peer, node.peer_id());
        if n < 40 {
            answering.push(tokio::spawn(until_closed(muxer)));
        } else {
            silent.push((client, muxer));
        }
    }
    node.wait_for("all of them", |c| c.connected == 50).await.unwrap();
    let started = Instant::now();
    node.stop().await.unwrap().unwrap();
    let took = started.elapsed();
    assert!(took < Duration::from_secs(2), "{took:?}");
    // Peers are notified and do not have to wait for a timeout.
    for client in answering {
        tokio::time::timeout(Duration::from_secs(2), client).await.unwrap().unwrap();
    }
}
