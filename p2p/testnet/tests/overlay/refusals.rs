//! Every reason for refusing gossip, tested over the network, and its effect on the sender's score.

use crate::{
    nodes::{identity, start_on},
    raw::{Forged, Raw},
};
use nsn_base::clock::unix_ms;
use nsn_p2p::{
    Config, Standing,
    gossip::{Envelope, MeshRefusal, Topic},
};
use nsn_testnet::{
    Node, StaticReputation, Testnet,
    stock::{keypair, rsa},
    wire::framed,
};
use std::{
    cell::Cell,
    sync::Arc,
    time::{Duration, Instant},
};

const TASKS: &str = "/nsn/tasks/1.0.0";
const DUPLICATES: &str = "nsn_p2p_gossipsub_duplicates_total{topic=\"tasks\"}";
const DELIVERED: &str = "nsn_p2p_gossipsub_messages_sent_total{topic=\"tasks\"}";

fn key(secret: u8) -> nsn_p2p::OverlayKey {
    identity(secret).key()
}

/// A valid message; each number yields a different one.
fn valid(author: u8, number: u64) -> Forged {
    on(TASKS, author, number)
}

fn on(topic: &'static str, author: u8, number: u64) -> Forged {
    let envelope = Envelope::new(number.to_be_bytes().to_vec(), unix_ms(), 60_000);
    Forged::new(&keypair(author), topic, number, &envelope)
}

pub(crate) fn refused(topic: &str, reason: &str) -> &'static str {
    let metric = "nsn_p2p_gossipsub_messages_refused_total";
    format!("{metric}{{reason=\"{reason}\",topic=\"{topic}\"}}").leak()
}

/// Metric of peers that are not admitted to meshes.
fn not_admitted(reason: &str) -> &'static str {
    format!("nsn_p2p_gossipsub_peers_not_admitted{{reason=\"{reason}\"}}").leak()
}

/// A node with key 1 that is connected to a peer with key 2.
async fn node_and_raw(tweak: impl Fn(&mut Config)) -> (Node, Raw, Arc<StaticReputation>) {
    let chain = Arc::default();
    let node = start_on(&chain, 1, vec![], tweak);
    let raw = Raw::start(&keypair(2)).await;
    assert_eq!(node.overlay.peers.connect(raw.addr.clone()).await, Ok(raw.peer_id));
    (node, raw, chain)
}

impl Raw {
    /// Writes these messages on a single stream.
    async fn send(&self, node: &Node, messages: &[Forged]) {
        self.write(
            node.peer_id(),
            messages.iter().flat_map(|message| framed(&message.rpc())).collect(),
        )
        .await;
    }
}

async fn score(node: &Node, raw: &Raw) -> f64 {
    node.overlay.gossip.explain_score(raw.peer_id).await.unwrap().score
}

#[tokio::test]
async fn faults_of_others_are_ignored_without_penalty() {
    let (node, raw, chain) = node_and_raw(|_| {}).await;
    chain.set(key(3), Some(Standing { seeder: 0, ..Standing::NEUTRAL }));
    let good = valid(2, 1);
    raw.send(
        &node,
        &[
            good.clone(),
            // The same message with the next sequence number is a duplicate.
            Forged { number: 2u64.to_be_bytes().to_vec(), ..good.clone() },
            valid(3, 3),
            // With the node's own key as author.
            valid(1, 4),
            // Forwarded votes of a non-validator: two nodes may have different lists of validators.
            on("/nsn/bft/1.0.0", 4, 5),
        ],
    )
    .await;
    for sample in [
        DUPLICATES,
        DELIVERED,
        refused("tasks", "author_graylisted"),
        refused("tasks", "own_message"),
        refused("bft", "not_validator"),
    ] {
        node.wait_for_metric(sample, 1.0).await.unwrap();
        assert_eq!(node.metric(sample), 1.0, "{sample}");
    }
    assert!(score(&node, &raw).await >= 0.0);
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn faults_of_the_sender_lower_its_score() {
    let (good, other) = (valid(2, 1), valid(2, 2));
    let mut badly_signed = other.data.clone();
    *badly_signed.last_mut().unwrap() ^= 1;
    let large = vec![0; (1 << 20) + 2048];
    for (topic, reason, bad) in [
        ("tasks", "wrongly_signed", Forged { data: badly_signed, ..other.clone() }),
        // Any message with the node's own name.
        (
            "tasks",
            "wrongly_signed",
            Forged { author: keypair(1).public().to_peer_id(), ..other.clone() },
        ),
        // A message of one author under the name of another.
        (
            "tasks",
            "wrongly_signed",
            Forged { author: keypair(3).public().to_peer_id(), ..other.clone() },
        ),
        ("tasks", "author_key_type", Forged { author: rsa(), ..other.clone() }),
        // A message for another topic.
        ("tasks", "wrongly_signed", Forged { topic: TASKS, ..on("/nsn/recipes/1.0.0", 2, 2) }),
        ("tasks", "unnumbered", Forged { number: vec![1, 2, 3], ..other.clone() }),
        ("tasks", "oversized", Forged { data: large, ..other.clone() }),
        ("tasks", "malformed", Forged { data: vec![1, 2, 3], ..other.clone() }),
        ("none", "unknown_topic", Forged { topic: "/nsn/rumours/1.0.0", ..other.clone() }),
        // Topics of the other gossipsub behaviour are unknown to this one.
        ("none", "unknown_topic", Forged { topic: "/nsn/video/1.0.0", ..other.clone() }),
    ] {
        let (node, raw, _) = node_and_raw(|_| {}).await;
        raw.send(&node, &[bad, good.clone()]).await;
        let sample = refused(topic, reason);
        node.wait_for_metric(sample, 1.0).await.unwrap();
        node.wait_for_metric(DELIVERED, 1.0).await.unwrap();
        assert_eq!(node.metric(sample), 1.0, "{sample}");
        let status = node.overlay.gossip.explain_score(raw.peer_id).await.unwrap();
        assert!(status.score <= -9.0, "{reason}: {status:?}");
        assert!((0.9..=1.0).contains(&status.guilt), "{reason}: {status:?}");
        assert!(status.refused.iter().any(|r| r.reason == reason && r.count == 1), "{status:?}");
        node.stop().await.unwrap().unwrap();
    }
}

/// A reason, and messages that are refused for it; each number yields a different one.
type Flood = (&'static str, fn(u64) -> Forged);

/// Faults that are harmless once lower the score of a peer that floods with them, even if it
/// reconnects in between.
#[tokio::test]
async fn flood_of_useless_messages_leads_to_graylisting() {
    let long_ago = |n: u64| {
        let envelope = Envelope::new(n.to_be_bytes().to_vec(), unix_ms() - 3_600_000, 1000);
        Forged::new(&keypair(2), TASKS, n, &envelope)
    };
    let by_the_graylisted = |n| valid(3, n);
    let votes = |n| on("/nsn/bft/1.0.0", 4, n);
    let floods: [Flood; 3] =
        [("expired", long_ago), ("author_graylisted", by_the_graylisted), ("not_validator", votes)];
    for (reason, forged) in floods {
        let (node, mut raw, chain) = node_and_raw(|_| {}).await;
        chain.set(key(3), Some(Standing { seeder: 0, ..Standing::NEUTRAL }));
        // The node must have accepted a valid message, or its own clock might be wrong, and a vote,
        // or it might not know the validators.
        chain.set_validator(key(5), true);
        raw.send(&node, &[valid(2, 1), on("/nsn/bft/1.0.0", 5, 2)]).await;
        node.wait_for_metric(DELIVERED, 1.0).await.unwrap();
        node.wait_for_metric("nsn_p2p_gossipsub_messages_sent_total{topic=\"bft\"}", 1.0)
            .await
            .unwrap();
        let topic = if reason == "not_validator" { "bft" } else { "tasks" };
        for round in 0..3 {
            let from = 10 + round * 400;
            let flood: Vec<_> = (from..from + 400).map(forged).collect();
            raw.send(&node, &flood).await;
            let so_far = (round + 1) as f64 * 400.0;
            // Once the peer is graylisted, its messages are ignored.
            while node.metric(refused(topic, reason)) < so_far && score(&node, &raw).await >= -80.0
            {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            if score(&node, &raw).await < -80.0 {
                break;
            }
            drop(raw);
            node.wait_for("it to leave", |c| c.connected == 0).await.unwrap();
            raw = Raw::start(&keypair(2)).await;
            assert_eq!(node.overlay.peers.connect(raw.addr.clone()).await, Ok(raw.peer_id));
        }
        assert!(score(&node, &raw).await < -80.0, "{reason}");
        node.stop().await.unwrap().unwrap();
    }
}

#[tokio::test]
async fn bound_authors_have_a_higher_rate_limit() {
    let (node, raw, chain) = node_and_raw(|c| c.gossip.unbound_messages = 1).await;
    chain.set(key(3), Some(Standing::NEUTRAL));
    let of = |author, from| (from..from + 40).map(move |n| valid(author, n));
    // The burst is worth 16 seconds; one or two more messages are accepted meanwhile.
    raw.send(&node, &of(2, 0).chain(of(3, 100)).collect::<Vec<_>>()).await;
    node.wait_for_metric(DELIVERED, 56.0).await.unwrap();
    node.wait_for_metric(refused("tasks", "allowance"), 20.0).await.unwrap();
    let delivered = node.metric(DELIVERED);
    assert_eq!(delivered + node.metric(refused("tasks", "allowance")), 80.0);
    assert!(delivered <= 60.0, "{delivered}");
    assert!(score(&node, &raw).await >= 0.0, "exceeding the rate limit is not a fault");
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn surplus_validations_are_refused() {
    let (node, raw, chain) = node_and_raw(|c| c.gossip.validations = 1).await;
    chain.set(key(2), Some(Standing::NEUTRAL));
    let messages: Vec<_> = (0..200).map(|n| valid(2, n)).collect();
    raw.send(&node, &messages).await;
    node.wait_for_metric(refused("tasks", "overloaded"), 1.0).await.unwrap();
    assert!(score(&node, &raw).await >= 0.0);
    // Later messages are accepted again.
    let mut subscription = node.overlay.gossip.subscribe(Topic::Tasks).unwrap();
    let mut n = 1000;
    let later = async {
        loop {
            raw.send(&node, &[valid(2, n)]).await;
            if tokio::time::timeout(Duration::from_secs(1), subscription.recv()).await.is_ok() {
                break;
            }
            n += 1;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), later).await.unwrap();
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn oversized_frame_closes_its_stream_and_five_disable_gossip() {
    let (node, raw, _) = node_and_raw(|_| {}).await;
    let reopened = "nsn_p2p_gossipsub_streams_reopened_total{channel=\"control\"}";
    let disabled = "nsn_p2p_gossipsub_handlers_disabled_total{channel=\"control\"}";
    // A frame with a declared length of 64 MiB.
    raw.write(node.peer_id(), vec![0x80, 0x80, 0x80, 0x20, 0, 0, 0]).await;
    node.wait_for_metric(refused("none", "oversized"), 1.0).await.unwrap();
    for n in 1..=3u8 {
        raw.send(&node, &[valid(2, n.into())]).await;
        node.wait_for_metric(reopened, n.into()).await.unwrap();
        node.wait_for_metric(DELIVERED, n.into()).await.unwrap();
    }
    assert_eq!(node.metric(disabled), 0.0);
    raw.write(node.peer_id(), vec![0]).await;
    node.wait_for_metric(disabled, 1.0).await.unwrap();
    node.stop().await.unwrap().unwrap();
}

/// A peer with the best reputation floods one of five nodes with invalid messages.
#[tokio::test]
async fn flooder_is_graylisted_quickly_and_after_reconnecting() {
    let heartbeat = Duration::from_secs(1);
    let net = Testnet::start(5, |config| {
        config.gossip.heartbeat = heartbeat;
        // The honest messages must not wait for the rate limit of a new node.
        config.gossip.unbound_messages = 1000;
    })
    .await
    .unwrap();
    let best = Standing { total: 1000, director: 1000, validator: 1000, seeder: 1000 };
    for node in &net.nodes {
        net.reputation.set(node.identity.key(), Some(Standing::NEUTRAL));
    }
    net.reputation.set(key(50), Some(best));
    let mut raw = Raw::start(&keypair(50)).await;
    let victim = &net.nodes[0];
    let subscriptions: Vec<_> = net.nodes[1..]
        .iter()
        .map(|node| node.overlay.gossip.subscribe(Topic::Tasks).unwrap())
        .collect();
    assert_eq!(victim.overlay.peers.connect(raw.addr.clone()).await, Ok(raw.peer_id));
    assert!(score(victim, &raw).await > 0.0);

    let garbage = |from: u64| -> Vec<_> {
        let garbage = |n: u64| [vec![1], n.to_be_bytes().to_vec()].concat();
        (from..from + 300).map(|n| Forged { data: garbage(n), ..valid(50, n) }).collect()
    };
    let started = Instant::now();
    raw.send(victim, &garbage(0)).await;
    for n in 0..50u64 {
        victim.overlay.gossip.publish(Topic::Tasks, n.to_be_bytes().to_vec()).await.unwrap();
    }
    while score(victim, &raw).await >= -80.0 {
        assert!(started.elapsed() < 3 * heartbeat);
        tokio::task::yield_now().await;
    }
    for mut listener in subscriptions {
        let mut numbers = Vec::new();
        while numbers.len() < 50 {
            let payload = listener.recv().await.unwrap().payload;
            numbers.push(u64::from_be_bytes(payload[..].try_into().unwrap()));
        }
        numbers.sort_unstable();
        assert_eq!(
            numbers,
            (0..50).collect::<Vec<_>>(),
            "every honest message arrives exactly once"
        );
    }

    // The peer disconnects and reconnects with the same key.
    let peer = raw.peer_id;
    drop(raw);
    let disconnected =
        || async { !victim.overlay.gossip.explain_score(peer).await.unwrap().connected };
    while !disconnected().await {
        tokio::task::yield_now().await;
    }
    raw = Raw::start(&keypair(50)).await;
    assert_eq!(victim.overlay.peers.connect(raw.addr.clone()).await, Ok(peer));
    let status = victim.overlay.gossip.explain_score(peer).await.unwrap();
    assert!(status.connected && status.application.total < -80.0, "{status:?}");
    assert!(status.words.iter().any(|w| w.contains("graylisted")), "{status:?}");
    let unread = refused("tasks", "sender_graylisted");
    let before = (victim.metric(unread), victim.metric(refused("tasks", "malformed")));
    raw.send(victim, &garbage(1000)).await;
    victim.wait_for_metric(unread, before.0 + 300.0).await.unwrap();
    assert_eq!(victim.metric(refused("tasks", "malformed")), before.1);
    net.stop().await.unwrap();
}

/// Six bound nodes, and an unbound one that may not be admitted to any mesh.
#[tokio::test]
async fn unbound_peer_outside_meshes_exchanges_gossip() {
    let net = Testnet::start(7, |c| {
        c.gossip.mesh = 4;
        c.gossip.unbound_mesh = 0;
    })
    .await
    .unwrap();
    for node in &net.nodes[..6] {
        net.reputation.set(node.identity.key(), Some(Standing::NEUTRAL));
    }
    let (bound, unbound) = (&net.nodes[0], &net.nodes[6]);
    loop {
        let status = bound.overlay.gossip.explain_score(unbound.peer_id()).await.unwrap();
        if status.application.not_admitted.is_some() && status.meshes.is_empty() {
            assert!(status.score < 0.0 && status.score > status.thresholds.gossip, "{status:?}");
            assert!(status.words.iter().any(|w| w.contains("unbound peers")), "{status:?}");
            break;
        }
        tokio::task::yield_now().await;
    }
    bound.wait_for_metric(not_admitted("unbound"), 1.0).await.unwrap();
    for (speaker, listener) in [(bound, unbound), (unbound, bound)] {
        let mut subscription = listener.overlay.gossip.subscribe(Topic::Tasks).unwrap();
        speaker.overlay.gossip.publish(Topic::Tasks, b"hello".to_vec()).await.unwrap();
        assert_eq!(subscription.recv().await.unwrap().author, speaker.peer_id());
    }
    net.stop().await.unwrap();
}

/// Six nodes at one IP address: each has five peers, four of which form a mesh.
async fn at_one_address(tweak: impl Fn(&mut Config)) -> Testnet {
    let net = Testnet::start(6, |config| {
        config.listen = vec!["/ip4/127.0.0.1/tcp/0".parse().unwrap()];
        config.gossip.mesh = 4;
        tweak(config);
    });
    net.await.unwrap()
}

#[tokio::test]
async fn subnet_at_its_limit_gets_only_the_mesh_minimum() {
    // The other nodes admit the first one to their meshes, so that it has a mesh.
    let first = Cell::new(Some(1));
    let net = at_one_address(|config| config.gossip.mesh_per_group = first.take()).await;
    net.nodes[0].wait_for_metric(not_admitted("ip_group"), 1.0).await.unwrap();
    for node in &net.nodes[1..] {
        assert_eq!(node.metric(not_admitted("ip_group")), 0.0);
    }
    net.stop().await.unwrap();
}

#[tokio::test]
async fn unbound_peer_is_kept_out_by_faults_at_its_ip() {
    let net = at_one_address(|_| {}).await;
    let (node, bound, unbound) = (&net.nodes[0], &net.nodes[1..5], &net.nodes[5]);
    for node in bound {
        net.reputation.set(node.identity.key(), Some(Standing::NEUTRAL));
    }
    let raw = Raw::start_at(&keypair(50), "/ip4/127.0.0.1/tcp/0").await;
    assert_eq!(node.overlay.peers.connect(raw.addr.clone()).await, Ok(raw.peer_id));
    // From then on the peer's messages are ignored, so it can cause no further faults.
    let garbage = |n: u8| Forged { data: vec![1, n], ..valid(50, n.into()) };
    raw.send(node, &[0, 1, 2].map(garbage)).await;
    node.wait_for_metric(not_admitted("source"), 1.0).await.unwrap();
    let why = |peer| async move {
        node.overlay.gossip.explain_score(peer).await.unwrap().application.not_admitted
    };
    assert_eq!(why(unbound.peer_id()).await, Some(MeshRefusal::Source));
    for peer in bound {
        assert_eq!(why(peer.peer_id()).await, None);
    }
    net.stop().await.unwrap();
}
