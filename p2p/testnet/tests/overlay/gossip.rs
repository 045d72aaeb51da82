//! Gossip between honest nodes.

use crate::nodes::{poll_until, refill_quickly};
use nsn_p2p::{
    Standing,
    gossip::{ContentAnnouncement, PublishError, Topic},
};
use nsn_testnet::Testnet;

#[tokio::test]
async fn nodes_with_one_bootnode_receive_every_topic() {
    let net = Testnet::start(5, |_| {}).await.unwrap();
    net.reputation.set_validator(net.nodes[2].identity.key(), true);
    for (n, topic) in Topic::ALL.into_iter().enumerate() {
        // Votes come from the validator, other topics from each node in turn.
        let speaker = if topic == Topic::Bft { 2 } else { n % net.nodes.len() };
        let listeners: Vec<_> =
            net.nodes.iter().map(|node| node.overlay.gossip.subscribe(topic).unwrap()).collect();
        let payload = format!("on {topic}").into_bytes();
        net.nodes[speaker].overlay.gossip.publish(topic, payload.clone()).await.unwrap();
        for (at, mut listener) in listeners.into_iter().enumerate() {
            if at == speaker {
                continue;
            }
            let message = listener.recv().await.unwrap();
            assert_eq!(message.payload, payload);
            assert_eq!(message.topic, topic);
            assert_eq!(message.author, net.nodes[speaker].peer_id());
            assert_eq!(message.author_key, net.nodes[speaker].identity.key());
        }
        let metric = |node: usize, name: &str| {
            net.nodes[node].metric(&format!("nsn_p2p_gossipsub_{name}{{topic=\"{topic}\"}}"))
        };
        assert!(metric(speaker, "messages_sent_total") >= 1.0);
        assert!(metric(speaker, "message_bytes_sent_total") >= 1.0);
        let listener = (speaker + 1) % net.nodes.len();
        assert!(metric(listener, "message_bytes_received_total") >= 1.0);
        for counted in ["validation_seconds", "message_bytes", "propagation_seconds"] {
            assert!(metric(listener, &format!("{counted}_count")) >= 1.0, "{counted}");
        }
    }
    net.stop().await.unwrap();
}

#[tokio::test]
async fn unread_messages_are_counted_as_backlog() {
    let net = Testnet::start(2, |_| {}).await.unwrap();
    let [speaker, listener] = &net.nodes[..] else { panic!("two nodes") };
    let mut slow = listener.overlay.gossip.subscribe(Topic::Tasks).unwrap();
    for n in 0..5 {
        speaker.overlay.gossip.publish(Topic::Tasks, vec![n]).await.unwrap();
    }
    let backlog = "nsn_p2p_gossipsub_backlog_messages{topic=\"tasks\"}";
    listener.wait_for_metric(backlog, 5.0).await.unwrap();
    assert_eq!(listener.metric("nsn_p2p_gossipsub_validations_in_flight{topic=\"tasks\"}"), 0.0);
    for _ in 0..5 {
        slow.recv().await.unwrap();
    }
    poll_until(10, async || listener.metric(backlog) == 0.0).await;
    net.stop().await.unwrap();
}

#[tokio::test]
async fn announcement_and_large_chunk_pass_on_video() {
    let net = Testnet::start(3, refill_quickly).await.unwrap();
    // An unbound author would exceed its rate limit.
    net.reputation.set(net.nodes[1].identity.key(), Some(Standing::NEUTRAL));
    let mut subscription = net.nodes[2].overlay.gossip.subscribe(Topic::Video).unwrap();
    let announcement = ContentAnnouncement::new([7; 32], 1 << 30, 1024);
    let gossip = &net.nodes[1].overlay.gossip;
    gossip.publish(Topic::Video, announcement.to_bytes()).await.unwrap();
    let message = subscription.recv().await.unwrap();
    assert_eq!(ContentAnnouncement::from_bytes(&message.payload), Ok(announcement));

    let chunk: Vec<u8> = (0..16u32 << 20).map(|n| (n % 251) as u8).collect();
    gossip.publish(Topic::Video, chunk.clone()).await.unwrap();
    assert!(subscription.recv().await.unwrap().payload == chunk);
    // The stream still works.
    gossip.publish(Topic::Video, b"after".to_vec()).await.unwrap();
    assert_eq!(subscription.recv().await.unwrap().payload, b"after"[..]);
    net.stop().await.unwrap();
}

#[tokio::test]
async fn invalid_publications_are_rejected_locally() {
    let net = Testnet::start(2, refill_quickly).await.unwrap();
    let gossip = &net.nodes[0].overlay.gossip;
    assert_eq!(
        gossip.publish(Topic::Bft, vec![1]).await,
        Err(PublishError::NotValidator(Topic::Bft))
    );
    assert_eq!(
        gossip.publish(Topic::Video, vec![ContentAnnouncement::VERSION]).await,
        Err(PublishError::InvalidPayload(Topic::Video))
    );
    let size = (1 << 20) + 1;
    assert_eq!(
        gossip.publish(Topic::Tasks, vec![0; size]).await,
        Err(PublishError::TooLarge { topic: Topic::Tasks, size, limit: 1 << 20 })
    );
    let mut subscription = net.nodes[1].overlay.gossip.subscribe(Topic::Tasks).unwrap();
    gossip.publish(Topic::Tasks, vec![0; 1 << 20]).await.unwrap();
    assert_eq!(
        subscription.recv().await.unwrap().payload.len(),
        1 << 20,
        "a message of maximum size passes"
    );

    let too_large = PublishError::NotBound { size, limit: 1 << 20 };
    assert_eq!(gossip.publish(Topic::Video, vec![0; size]).await, Err(too_large));
    let unpublished = "nsn_p2p_gossipsub_messages_unpublished_total{reason=\"not_bound\"}";
    assert_eq!(net.nodes[0].metric(unpublished), 1.0);

    net.reputation
        .set(net.nodes[0].identity.key(), Some(Standing { seeder: 0, ..Standing::NEUTRAL }));
    assert_eq!(gossip.publish(Topic::Tasks, []).await, Err(PublishError::Graylisted));
    net.stop().await.unwrap();
}

#[tokio::test]
async fn publish_without_peers_fails() {
    let net = Testnet::start(1, |_| {}).await.unwrap();
    assert_eq!(
        net.nodes[0].overlay.gossip.publish(Topic::Tasks, vec![1]).await,
        Err(PublishError::NoPeers(Topic::Tasks))
    );
    net.stop().await.unwrap();
}
