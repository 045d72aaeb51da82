//! Hostile messages are refused with their reason, and never cause a panic.

use crate::{
    nodes::{identity, poll_until, start},
    raw::Raw,
    refusals::refused,
};
use codec::Encode;
use nsn_base::clock::unix_ms;
use nsn_p2p::{
    OverlayKey, Protocols,
    gossip::{Envelope, Topic},
    peers::{RecordError, Roles, ServiceError, ServiceRecord, Validity},
};
use nsn_testnet::{self as testnet, Node, stock::keypair};

const TASKS: &str = "/nsn/tasks/1.0.0";
const BFT: &str = "/nsn/bft/1.0.0";

/// A node that is connected to a stranger, which subscribes to its topics.
async fn node_and_stranger(record: Vec<u8>) -> (Node, Raw) {
    let node = start(1, vec![], |_| {});
    let stranger = Raw::stranger(2, record).await;
    assert_eq!(node.overlay.peers.connect(stranger.addr.clone()).await, Ok(stranger.peer_id));
    let subscribed = || async {
        let topics = node.overlay.peers.status().await.unwrap().topics;
        topics.iter().filter(|t| t.subscribers == 1).count() == 2
    };
    poll_until(1, async || subscribed().await).await;
    (node, stranger)
}

#[tokio::test]
async fn bad_messages_are_refused_and_good_ones_accepted() {
    let (node, stranger) = node_and_stranger(vec![]).await;
    let mut subscription = node.overlay.gossip.subscribe(Topic::Tasks).unwrap();
    let mut votes = node.overlay.gossip.subscribe(Topic::Bft).unwrap();
    let now = unix_ms();
    let chain = Protocols::new(&testnet::GENESIS);
    let signed = |topic, created_ms| {
        let envelope = Envelope::new(b"hello".to_vec(), created_ms, 1000);
        envelope.sign(&chain, topic, &keypair(2)).unwrap()
    };

    stranger.publish(TASKS, signed(TASKS, now - 60_000)).await;
    node.wait_for_metric(refused("tasks", "expired"), 1.0).await.unwrap();
    stranger.publish(TASKS, signed(TASKS, now + 60_000)).await;
    node.wait_for_metric(refused("tasks", "future"), 1.0).await.unwrap();
    stranger.publish(TASKS, vec![9, 9, 9]).await;
    node.wait_for_metric(refused("tasks", "unknown_version"), 1.0).await.unwrap();
    let score = || async { node.overlay.peers.connected_peers().await.unwrap()[0].gossip_score };
    assert!(score().await >= 0.0, "none of these lowers the sender's score");

    stranger.publish(TASKS, signed(TASKS, now)).await;
    assert_eq!(subscription.recv().await.unwrap().payload, b"hello"[..]);

    stranger.publish(TASKS, b"\x01garbage".to_vec()).await;
    node.wait_for_metric(refused("tasks", "malformed"), 1.0).await.unwrap();
    let after_garbage = score().await;
    assert!(after_garbage < 0.0, "{after_garbage}");
    stranger.publish(BFT, signed(BFT, now)).await;
    node.wait_for_metric(refused("bft", "not_validator"), 1.0).await.unwrap();
    assert!(
        score().await >= after_garbage,
        "the sender is not blamed, because this node may be out of date"
    );

    // No subscriber received any of these messages.
    let overlay = node.overlay.clone();
    node.stop().await.unwrap().unwrap();
    drop(overlay);
    assert!(subscription.recv().await.is_none());
    assert!(votes.recv().await.is_none());
}

#[tokio::test]
async fn flood_of_garbage_leads_to_graylisting() {
    let (node, stranger) = node_and_stranger(vec![]).await;
    for n in 0..20u8 {
        stranger.publish(TASKS, vec![1, n]).await;
    }
    node.wait_for_metric(refused("tasks", "malformed"), 3.0).await.unwrap();
    let score = || async { node.overlay.peers.connected_peers().await.unwrap()[0].gossip_score };
    poll_until(1, async || score().await <= -80.0).await;
    let received = "nsn_p2p_gossipsub_messages_received_total{topic=\"tasks\"}";
    let bytes = "nsn_p2p_bytes_received_total";
    let (messages_before, bytes_before) = (node.metric(received), node.metric(bytes));
    for n in 100..120u8 {
        stranger.publish(TASKS, vec![n; 10_000]).await;
    }
    // The data has arrived, and the driver has run since; no message was processed.
    node.wait_for_metric(bytes, bytes_before + 200_000.0).await.unwrap();
    let mut stranger = stranger;
    assert_eq!(stranger.request(node.peer_id(), vec![1]).await, [0]);
    assert_eq!(node.metric(received), messages_before);
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn garbage_on_the_service_protocol_gets_no_response() {
    let (node, mut stranger) = node_and_stranger(vec![]).await;
    for garbage in [vec![], vec![0], vec![2], vec![1, 1], vec![255; 4096], vec![1; 1 << 16]] {
        // The stream is closed or reset without data.
        let answer = stranger.request(node.peer_id(), garbage).await;
        assert!(answer.is_empty(), "{answer:?}");
    }
    // A valid request still gets a response: no services are offered.
    assert_eq!(stranger.request(node.peer_id(), vec![1]).await, [0]);
    node.stop().await.unwrap().unwrap();
}

fn record(key: OverlayKey, now: u64) -> ServiceRecord {
    ServiceRecord {
        key,
        sequence: 1,
        validity: Validity { issued_ms: now - 1000, expires_ms: now + 600_000 },
        roles: Roles { super_node: true, relay: true },
        region: None,
        shard_addrs: vec!["/ip4/127.0.0.1/udp/9003/quic-v1".parse().unwrap()],
        https_addrs: vec![],
        certificate_hashes: vec![],
        load: 0,
    }
}

fn records_refused(reason: RecordError) -> String {
    format!("nsn_p2p_service_records_refused_total{{reason=\"{}\"}}", reason.label())
}

#[tokio::test]
async fn foreign_or_expired_service_record_is_refused() {
    let (chain, now) = (Protocols::new(&testnet::GENESIS), unix_ms());
    let record = |key| record(key, now);
    let (peer, other) = (identity(2), identity(3));
    let expired = Validity { issued_ms: now - 2000, expires_ms: now - 1000 };
    let not_yet = Validity { issued_ms: now + 120_000, expires_ms: now + 600_000 };
    let for_years = Validity { issued_ms: now - 1000, expires_ms: u64::MAX };
    let valid = |validity| {
        let record = ServiceRecord { validity, ..record(peer.key()) };
        record.sign(&peer, &chain).unwrap()
    };
    let mut many = record(peer.key());
    many.shard_addrs = vec![many.shard_addrs[0].clone(); 9];
    let response = |signed: Vec<u8>| Some(signed).encode();
    let good = record(peer.key()).sign(&peer, &chain).unwrap();
    let cases = [
        (response(good.clone()), Ok(record(peer.key()))),
        (
            response(record(peer.key()).sign(&other, &chain).unwrap()),
            Err(ServiceError::Record(RecordError::Signer)),
        ),
        (
            response(record(other.key()).sign(&other, &chain).unwrap()),
            Err(ServiceError::Record(RecordError::Signer)),
        ),
        (
            response(record(peer.key()).sign(&peer, &Protocols::new(&[9; 32])).unwrap()),
            Err(ServiceError::Record(RecordError::Signature)),
        ),
        (response(valid(expired)), Err(ServiceError::Record(RecordError::Expired))),
        (response(valid(not_yet)), Err(ServiceError::Record(RecordError::Validity))),
        (response(valid(for_years)), Err(ServiceError::Record(RecordError::Validity))),
        (
            response(many.sign(&peer, &chain).unwrap()),
            Err(ServiceError::Record(RecordError::Content)),
        ),
        (response(vec![7; 100]), Err(ServiceError::Record(RecordError::Malformed))),
        (response(vec![]), Err(ServiceError::Record(RecordError::Malformed))),
        (None::<Vec<u8>>.encode(), Err(ServiceError::NotOffered)),
        (vec![], Err(ServiceError::Protocol)),
        (vec![2; 50], Err(ServiceError::Protocol)),
        (vec![1; 1 << 18], Err(ServiceError::Protocol)),
    ];
    for (answer, wanted) in cases {
        let (node, stranger) = node_and_stranger(answer).await;
        assert_eq!(node.overlay.peers.service_record(stranger.peer_id).await, wanted);
        if let Err(ServiceError::Record(reason)) = wanted {
            assert_eq!(node.metric(&records_refused(reason)), 1.0, "{reason}");
        }
        node.stop().await.unwrap().unwrap();
    }
}

#[tokio::test]
async fn outdated_service_record_is_refused() {
    let (chain, now) = (Protocols::new(&testnet::GENESIS), unix_ms());
    let peer = identity(2);
    let numbered = |sequence| {
        let record = ServiceRecord { sequence, ..record(peer.key(), now) };
        Some(record.sign(&peer, &chain).unwrap()).encode()
    };
    let (node, stranger) = node_and_stranger(numbered(5)).await;
    let peers = &node.overlay.peers;
    assert_eq!(peers.service_record(peer.peer_id()).await.unwrap().sequence, 5);
    drop(stranger);
    node.wait_for("it to leave", |c| c.connected == 0).await.unwrap();
    let stranger = Raw::stranger(2, numbered(4)).await;
    assert_eq!(peers.connect(stranger.addr.clone()).await, Ok(peer.peer_id()));
    let older = RecordError::Sequence;
    let fresh = peers.fresh_service_record(peer.peer_id()).await;
    assert_eq!(fresh, Err(ServiceError::Record(older)));
    assert_eq!(node.metric(&records_refused(older)), 1.0);
    node.stop().await.unwrap().unwrap();
}
