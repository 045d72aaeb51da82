//! Lookups over the network, between honest nodes and among misbehaving ones.

use crate::{
    nodes::{identity, start, stop_all},
    raw::Raw,
};
use futures::StreamExt;
use nsn_p2p::{
    Config, Identity, Multiaddr,
    dht::{FindError, Key, ProvideClass},
};
use nsn_testnet::{
    Node, Testnet,
    wire::{FIND_NODE, GET_PROVIDERS, GET_VALUE, answer, encode_peer},
};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

pub(crate) fn key(n: u32) -> Key {
    Key::shard(&[&n.to_le_bytes()[..], &[0; 28]].concat().try_into().unwrap())
}

/// A node with these peers in its routing table.
pub(crate) async fn start_with_peers(
    bootnodes: Vec<Multiaddr>,
    tweak: impl Fn(&mut Config),
) -> Node {
    let count = bootnodes.len();
    let node = start(1, bootnodes, tweak);
    node.wait_for("its peers", |c| c.routing_table == count).await.unwrap();
    node
}

/// Provides a key and waits until other peers store its record.
async fn announce(node: &Node, key: Key) {
    node.overlay.dht.provide(key, ProvideClass::Kept).await.unwrap();
    node.wait_until_announced().await.unwrap();
}

fn queries(node: &Node, kind: &str) -> f64 {
    node.metric(&format!("nsn_p2p_kademlia_query_duration_seconds_count{{kind=\"{kind}\"}}"))
}

pub(crate) fn message_type(message: &[u8]) -> u8 {
    assert_eq!(message[0], 0x08, "the message type comes first");
    message[1]
}

#[tokio::test]
async fn callers_share_a_lookup_and_its_cached_result() {
    let net = Testnet::start(4, |_| {}).await.unwrap();
    let (publisher, reader) = (&net.nodes[1], &net.nodes[3]);
    announce(publisher, key(1)).await;
    let dht = &reader.overlay.dht;
    // Three providers are requested and one exists, so the lookup has to run until its end.
    let lookups = (0..50).map(|_| dht.find_providers(key(1), 3));
    for found in futures::future::join_all(lookups).await {
        assert_eq!(found, Ok(vec![publisher.peer_id()]));
    }
    assert_eq!(queries(reader, "find"), 1.0);
    assert_eq!(reader.metric("nsn_p2p_kademlia_cache_misses_total"), 50.0);
    assert_eq!(dht.find_providers(key(1), 5).await, Ok(vec![publisher.peer_id()]));
    assert_eq!(reader.metric("nsn_p2p_kademlia_cache_hits_total"), 1.0);
    // Changes by this node invalidate its cache at once.
    assert_eq!(dht.find_providers(key(2), 1).await, Ok(vec![]));
    dht.provide(key(2), ProvideClass::Kept).await.unwrap();
    assert_eq!(dht.find_providers(key(2), 1).await, Ok(vec![reader.peer_id()]));
    dht.stop_providing(key(2)).await.unwrap();
    let found = dht.find_providers(key(2), 2).await.unwrap();
    assert!(!found.contains(&reader.peer_id()));
    net.stop().await.unwrap();
}

#[tokio::test]
async fn provider_is_found_through_unknown_peers() {
    let publisher = start(2, vec![], |_| {});
    let storing_node = start(3, vec![publisher.address().await.unwrap()], |_| {});
    publisher.wait_for("the holder", |c| c.routing_table == 1).await.unwrap();
    announce(&publisher, key(1)).await;
    // Each peer knows only the next one, and the last one knows the peer that stores the record.
    let mut next = (storing_node.peer_id(), storing_node.address().await.unwrap());
    let mut signposts = Vec::new();
    for n in 100..103 {
        let names = encode_peer(&next.0.to_bytes(), std::slice::from_ref(&next.1));
        let respond = move |question: &[u8]| match message_type(question) {
            GET_PROVIDERS => Some(answer(GET_PROVIDERS, std::slice::from_ref(&names))),
            // A refresh of the reader's table must not find them first.
            other => Some(answer(other, &[])),
        };
        let signpost = Raw::server(n, respond).await;
        next = (signpost.peer_id, signpost.addr.clone());
        signposts.push(signpost);
    }
    let reader = start_with_peers(vec![next.1], |_| {}).await;
    let found = reader.overlay.dht.find_providers(key(1), 1).await;
    assert_eq!(found, Ok(vec![publisher.peer_id()]));
    assert_eq!(reader.metric("nsn_p2p_kademlia_query_hops_sum{kind=\"find\"}"), 4.0);
    assert_eq!(reader.metric("nsn_p2p_kademlia_query_questions_sum{kind=\"find\"}"), 4.0);
    stop_all([reader, storing_node, publisher]).await;
}

#[tokio::test]
async fn surplus_lookups_are_queued_and_completed() {
    let net = Testnet::start(4, |config| config.dht.max_queries = 8).await.unwrap();
    let dht = &net.nodes[0].overlay.dht;
    let lookups = (0..1000).map(|n| dht.find_providers(key(n), 1));
    for found in futures::future::join_all(lookups).await {
        assert_eq!(found, Ok(vec![]));
    }
    assert_eq!(queries(&net.nodes[0], "find"), 1000.0);
    net.stop().await.unwrap();
}

#[tokio::test]
async fn surplus_callers_get_busy() {
    let silent = Raw::server(100, |_| None).await;
    let few = |config: &mut Config| {
        config.dht.max_waiting = 1;
        config.dht.query_timeout = Duration::from_secs(1);
        config.dht.peer_timeout = Duration::from_secs(1);
    };
    let node = start_with_peers(vec![silent.addr.clone()], few).await;
    let dht = &node.overlay.dht;
    let (first, second, third) = futures::join!(
        dht.find_providers(key(1), 1),
        dht.find_providers(key(2), 1),
        dht.find_providers(key(3), 1),
    );
    assert_eq!(first, Err(FindError::Timeout));
    assert_eq!((second, third), (Err(FindError::Busy), Err(FindError::Busy)));
    assert_eq!(node.metric("nsn_p2p_commands_refused_total{handle=\"dht\"}"), 2.0);
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn providers_are_returned_as_soon_as_found() {
    let silent = Raw::server(100, |_| None).await;
    let node = start_with_peers(vec![silent.addr.clone()], |_| {}).await;
    let dht = &node.overlay.dht;
    dht.provide(key(1), ProvideClass::Kept).await.unwrap();
    let mut found = Box::pin(dht.stream_providers([key(1), key(2)], 3));
    assert_eq!(found.next().await, Some(Ok(node.peer_id())));
    assert!(dht.status().await.unwrap().lookups > 0, "the lookup still waits for a response");
    assert_eq!(found.next().await, Some(Err(FindError::Unanswered)), "providers may be missing");
    assert_eq!(found.next().await, None, "each once");
    let found: Vec<_> = dht.stream_providers([key(2), key(3)], 3).collect().await;
    assert_eq!(found, [Err(FindError::Unanswered)]);
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn lookup_without_responses_fails() {
    let silent = Raw::server(100, |_| None).await;
    let patient = |config: &mut Config| config.dht.peer_timeout = Duration::from_millis(500);
    let node = start_with_peers(vec![silent.addr.clone()], patient).await;
    let started = Instant::now();
    assert_eq!(node.overlay.dht.find_providers(key(1), 1).await, Err(FindError::Unanswered));
    assert_eq!(node.overlay.dht.find_providers(key(2), 1).await, Err(FindError::Unanswered));
    assert!(started.elapsed() < Duration::from_secs(10), "it ends before the query timeout");
    let timeouts = "nsn_p2p_kademlia_questions_failed_total{reason=\"timeout\"}";
    assert!(node.metric(timeouts) >= 2.0);
    assert_eq!(node.metric("nsn_p2p_kademlia_query_timeouts_total"), 0.0);
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn lookup_ends_at_its_timeout() {
    let silent = Raw::server(100, |_| None).await;
    let hasty = |config: &mut Config| {
        config.dht.peer_timeout = Duration::from_millis(300);
        config.dht.query_timeout = Duration::from_millis(300);
    };
    let node = start_with_peers(vec![silent.addr.clone()], hasty).await;
    assert_eq!(node.overlay.dht.find_providers(key(1), 1).await, Err(FindError::Timeout));
    assert_eq!(node.overlay.dht.find_providers(key(2), 1).await, Err(FindError::Timeout));
    assert!(node.metric("nsn_p2p_kademlia_query_timeouts_total") >= 2.0);
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn unresponsive_peer_is_skipped_by_adaptive_timeout() {
    let net = Testnet::start(5, |_| {}).await.unwrap();
    let silent = Raw::server(100, |_| None).await;
    let reader = &net.nodes[0];
    let dht = &reader.overlay.dht;
    for n in 0..30 {
        assert_eq!(dht.find_providers(key(n), 1).await, Ok(vec![]));
    }
    announce(&net.nodes[1], key(100)).await;
    reader.overlay.peers.connect(silent.addr.clone()).await.unwrap();
    reader.wait_for("the silent one", |c| c.routing_table == 5).await.unwrap();

    // There is no second provider, so the lookup queries all peers.
    let started = Instant::now();
    assert_eq!(dht.find_providers(key(100), 2).await, Ok(vec![net.nodes[1].peer_id()]));
    let took = started.elapsed();
    assert!(took < Duration::from_secs(2), "{took:?}, although the peer timeout is 3 s");
    assert!(silent.request_count() >= 1);

    // Without any provider it awaits the silent peer, which may hold the only record.
    let started = Instant::now();
    assert_eq!(dht.find_providers(key(101), 1).await, Ok(vec![]));
    assert!(started.elapsed() >= Duration::from_secs(2), "{:?}", started.elapsed());
    net.stop().await.unwrap();
}

#[tokio::test]
async fn garbage_is_counted_and_the_lookup_continues() {
    let net = Testnet::start(3, |_| {}).await.unwrap();
    let reader = &net.nodes[0];
    announce(&net.nodes[1], key(1)).await;
    type Respond = fn(&[u8]) -> Option<Vec<u8>>;
    let garbage: [Respond; 4] = [
        |_| Some(vec![0xff; 100]),
        |_| Some(vec![3, 0x08, 99, 0xff]),
        |_| Some(answer(GET_VALUE, &[])),
        |_| Some([&[0xff, 0xff, 0x7f][..], &[7; 1000]].concat()),
    ];
    let mut liars = Vec::new();
    for (n, respond) in (100..).zip(garbage) {
        let liar = Raw::server(n, respond).await;
        reader.overlay.peers.connect(liar.addr.clone()).await.unwrap();
        liars.push(liar);
    }
    reader.wait_for("the liars", |c| c.routing_table == 6).await.unwrap();
    let found = reader.overlay.dht.find_providers(key(1), 2).await;
    assert_eq!(found, Ok(vec![net.nodes[1].peer_id()]));
    assert!(liars.iter().all(|liar| liar.request_count() >= 1));
    let malformed = "nsn_p2p_kademlia_questions_failed_total{reason=\"malformed\"}";
    assert!(reader.metric(malformed) >= 4.0);
    net.stop().await.unwrap();
}

#[tokio::test]
async fn invalid_peers_in_responses_are_dropped_by_reason() {
    let node = start(1, vec![], |_| {});
    let local = node.peer_id();
    let somewhere: Multiaddr = "/memory/1".parse().unwrap();
    let nowhere: Multiaddr = "/ip4/0.0.0.0/tcp/1".parse().unwrap();
    let liar_id = identity(100).peer_id();
    let rsa = [&[0x12, 0x20][..], &[7; 32]].concat();
    let nearer = [
        encode_peer(&local.to_bytes(), std::slice::from_ref(&somewhere)),
        encode_peer(&liar_id.to_bytes(), std::slice::from_ref(&somewhere)),
        encode_peer(&[1, 2, 3], std::slice::from_ref(&somewhere)),
        encode_peer(&rsa, std::slice::from_ref(&somewhere)),
        encode_peer(&identity(101).peer_id().to_bytes(), &[nowhere]),
    ];
    let respond = move |question: &[u8]| {
        // Hundreds more that do not exist.
        let more = (0..250u32).map(|n| {
            let secret = key(n).as_bytes().to_owned();
            encode_peer(&Identity::from_secret(secret).unwrap().peer_id().to_bytes(), &[])
        });
        let all: Vec<Vec<u8>> = nearer.iter().cloned().chain(more).collect();
        Some(answer(message_type(question), &all))
    };
    let liar = Raw::server(100, respond).await;
    assert_eq!(liar.peer_id, liar_id);
    node.overlay.peers.connect(liar.addr.clone()).await.unwrap();
    node.wait_for("the liar", |c| c.routing_table == 1).await.unwrap();
    assert_eq!(node.overlay.dht.find_providers(key(1), 1).await, Ok(vec![]));
    let dropped = |reason: &str| {
        node.metric(&format!("nsn_p2p_kademlia_answers_dropped_total{{reason=\"{reason}\"}}"))
    };
    for (reason, at_least) in [
        ("too_many", 235.0),
        ("no_peer", 1.0),
        ("key_type", 1.0),
        ("address", 1.0),
        ("no_address", 16.0),
        ("local", 1.0),
        ("itself", 1.0),
    ] {
        assert!(dropped(reason) >= at_least, "{reason}: {}", dropped(reason));
    }
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn invented_peers_end_the_lookup_not_the_node() {
    // Every response contains 20 more invented peers, closer and closer or not.
    let respond = |question: &[u8]| {
        let seed = blake3::hash(question);
        let invented: Vec<Vec<u8>> = (0..20u8)
            .map(|n| {
                let secret = blake3::derive_key("invented", &[seed.as_bytes(), &[n][..]].concat());
                let peer = Identity::from_secret(secret).unwrap().peer_id();
                let port = 1 + u64::from_le_bytes(secret[..8].try_into().unwrap()) / 2;
                encode_peer(&peer.to_bytes(), &[format!("/memory/{port}").parse().unwrap()])
            })
            .collect();
        Some(answer(message_type(question), &invented))
    };
    let liar = Raw::server(100, respond).await;
    let node = start_with_peers(vec![liar.addr.clone()], |_| {}).await;
    // A server that returns only invented peers may hide others.
    let found = node.overlay.dht.find_providers(key(1), 1).await;
    assert_eq!(found, Err(FindError::Unanswered));
    let unanswered = "nsn_p2p_kademlia_query_failures_total{kind=\"find\",reason=\"unanswered\"}";
    assert_eq!(node.metric(unanswered), 1.0);
    let unreachable = "nsn_p2p_kademlia_questions_failed_total{reason=\"unreachable\"}";
    assert!(node.metric(unreachable) >= 20.0);
    assert_eq!(node.overlay.dht.status().await.unwrap().lookups, 0);
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn unstored_record_does_not_count_as_announced() {
    // It reads everything and stores nothing.
    let respond = |question: &[u8]| match message_type(question) {
        FIND_NODE => Some(answer(FIND_NODE, &[])),
        GET_PROVIDERS => Some(answer(GET_PROVIDERS, &[])),
        _ => Some(answer(GET_VALUE, &[])),
    };
    let liar = Raw::server(100, respond).await;
    let node = start_with_peers(vec![liar.addr.clone()], |_| {}).await;
    node.overlay.dht.provide(key(1), ProvideClass::Kept).await.unwrap();
    node.wait_for_metric("nsn_p2p_kademlia_sweep_failed_total", 1.0).await.unwrap();
    assert_eq!(node.metric("nsn_p2p_kademlia_provider_records_published"), 0.0);
    // Honest peers join: two of three are a majority.
    let address = node.address().await.unwrap();
    let others = [2, 3].map(|n| start(n, vec![address.clone()], |_| {}));
    node.wait_for_metric("nsn_p2p_kademlia_provider_records_published", 1.0).await.unwrap();
    stop_all(others).await;
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn requests_per_peer_are_limited() {
    let (sender, mut requests) = mpsc::unbounded_channel();
    // It never responds, so all requests that it has received are in progress.
    let silent = Raw::server(100, move |question| {
        // Requests for filling the routing table do not occupy a stream for long.
        if message_type(question) != GET_PROVIDERS {
            return Some(answer(FIND_NODE, &[]));
        }
        sender.send(()).unwrap();
        None
    })
    .await;
    let few = |config: &mut Config| {
        config.dht.streams_per_connection = 3;
        config.dht.peer_timeout = Duration::from_secs(10);
    };
    let node = start_with_peers(vec![silent.addr.clone()], few).await;
    let dht = node.overlay.dht.clone();
    let lookups = tokio::spawn(async move {
        let find = (0..20).map(|n| dht.find_providers(key(n), 1));
        futures::future::join_all(find).await
    });
    for _ in 0..3 {
        requests.recv().await.unwrap();
    }
    node.wait_for_metric("nsn_p2p_kademlia_questions_in_flight", 20.0).await.unwrap();
    let another = tokio::time::timeout(Duration::from_millis(300), requests.recv()).await;
    assert!(another.is_err(), "the other requests wait for a stream");
    node.stop().await.unwrap().unwrap();
    for found in lookups.await.unwrap() {
        assert!(matches!(found, Err(FindError::Closed(_))));
    }
}

#[tokio::test]
async fn requests_do_not_time_out_behind_answered_ones() {
    let timeout = Duration::from_secs(1);
    let slow = Raw::server(100, move |question| {
        if message_type(question) == GET_PROVIDERS {
            std::thread::sleep(timeout / 10);
        }
        Some(answer(message_type(question), &[]))
    })
    .await;
    let one_stream = |config: &mut Config| {
        config.dht.streams_per_connection = 1;
        config.dht.peer_timeout = timeout;
        config.dht.min_patience = timeout;
    };
    let node = start_with_peers(vec![slow.addr.clone()], one_stream).await;

    let lookups = (0..15).map(|n| node.overlay.dht.find_providers(key(n), 1));
    for found in futures::future::join_all(lookups).await {
        assert_eq!(found, Ok(vec![]));
    }
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn closed_stream_is_replaced_and_idle_connection_closed() {
    // It closes each stream after its response, although the node keeps the stream for the next
    // request.
    let server = Raw::server(100, |question| Some(answer(message_type(question), &[]))).await;
    let keeps = |config: &mut Config| {
        config.bootstrap.min_peers = 0;
        config.dht.stream_idle = Duration::from_secs(600);
        config.peers.idle_timeout = Duration::from_millis(500);
    };
    let node = start(1, vec![], keeps);
    node.overlay.peers.connect(server.addr.clone()).await.unwrap();
    node.wait_for("its peer", |c| c.routing_table == 1).await.unwrap();
    for n in 0..20 {
        assert_eq!(node.overlay.dht.find_providers(key(n), 1).await, Ok(vec![]));
    }
    for reason in ["broken", "timeout", "unreachable"] {
        let sample = format!("nsn_p2p_kademlia_questions_failed_total{{reason=\"{reason}\"}}");
        assert_eq!(node.metric(&sample), 0.0, "{reason}");
    }
    node.wait_for("the idle connection to close", |c| c.connected == 0).await.unwrap();
    // The peer is dialled again for the next request.
    assert_eq!(node.overlay.dht.find_providers(key(20), 1).await, Ok(vec![]));
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn full_node_still_reaches_others_for_lookups() {
    // No mesh forms this early, so no connection is used by one.
    let quiet = |config: &mut Config| config.gossip.heartbeat = Duration::from_secs(60);
    let net = Testnet::join(20, quiet).await.unwrap();
    for (n, node) in (0..).zip(&net.nodes) {
        announce(node, key(n)).await;
    }
    let bootnode = net.nodes[0].address().await.unwrap();
    let max_connections = 12;
    let reader = start(200, vec![bootnode], |config| {
        quiet(config);
        config.peers.max_connections = max_connections;
    });
    reader.wait_for("peers to ask", |c| c.routing_table >= 10).await.unwrap();
    for (n, node) in (0..).zip(&net.nodes) {
        let found = reader.overlay.dht.find_providers(key(n), 1).await;
        assert_eq!(found, Ok(vec![node.peer_id()]), "{n}");
    }
    assert!(reader.metric("nsn_p2p_connections_displaced_total") > 0.0);
    assert!(reader.metric("nsn_p2p_active_connections") <= max_connections as f64);
    reader.stop().await.unwrap().unwrap();
    net.stop().await.unwrap();
}
