//! Peers that offer messages that they do not have.

use crate::{
    nodes::{poll_until, start},
    raw::Raw,
};
use nsn_testnet::{
    stock::keypair,
    wire::{field, framed, nest},
};
use std::{ops::Range, time::Duration};
use tokio::time::sleep;

/// An RPC message with an IHAVE for these ids.
pub(crate) fn offer(ids: Range<u32>) -> Vec<u8> {
    let mut ihave = field(1, b"/nsn/tasks/1.0.0");
    ihave.extend(ids.flat_map(|id| field(2, &[&[7; 16][..], &id.to_be_bytes()].concat())));
    framed(&nest(&[3, 1], &ihave))
}

#[tokio::test]
async fn broken_promises_count_after_a_reconnect() {
    let heartbeat = Duration::from_millis(200);
    let node = start(1, vec![], |config| config.gossip.heartbeat = heartbeat);
    let keypair = keypair(2);
    let liar = Raw::start(&keypair).await;
    let peer = liar.peer_id;
    assert_eq!(node.overlay.peers.connect(liar.addr.clone()).await, Ok(peer));
    let status = || async { node.overlay.gossip.explain_score(peer).await.unwrap() };
    for n in 0..4 {
        liar.write(node.peer_id(), offer(n * 5000..(n + 1) * 5000)).await;
        // The node requests these messages in each heartbeat, and receives none.
        sleep(2 * heartbeat).await;
    }
    let thresholds = status().await.thresholds;
    poll_until(10, async || status().await.score < thresholds.graylist).await;
    assert_eq!(status().await.guilt, 0.0, "only gossipsub has counted the faults");

    drop(liar);
    poll_until(1, async || !status().await.connected).await;
    let liar = Raw::start(&keypair).await;
    assert_eq!(node.overlay.peers.connect(liar.addr.clone()).await, Ok(peer));
    poll_until(10, async || status().await.score < thresholds.graylist).await;
    assert!(status().await.guilt > 2.0);
    node.stop().await.unwrap().unwrap();
}
