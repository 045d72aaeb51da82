//! Probes of peers that serve, refuse, or send wrong data.

use super::{
    scripted::{Get, Range, Reply, Step, serving},
    verified::{BOUNDARY_LENGTHS, one_shard},
    world::{Node, Role, ScriptedServer, blob, config, noise, raw},
};
use crate::{
    BlobId, ContentId,
    client::probe::{Config, Outcome, Peer, ProbeFailure, ProbeFetchError, Prober, Target},
    wire::{Code, GROUP_LEN, group_count},
};
use libp2p::identity::Keypair;
use std::{
    collections::HashSet,
    net::UdpSocket,
    time::{Duration, Instant},
};

/// More than any probe needs.
const LONG: Duration = Duration::from_secs(20);
/// For probes that run until their deadline.
const SHORT: Duration = Duration::from_millis(400);

fn prober() -> Prober {
    let config = Config { retry_min: Duration::from_millis(10), ..Config::default() };
    Prober::new(config).unwrap()
}

fn node(node: &Node) -> Peer {
    Peer { id: node.relay.peer_id(), addrs: vec![node.addr] }
}

fn scripted_peer(server: &ScriptedServer) -> Peer {
    Peer { id: server.source.peer, addrs: server.source.addrs.clone() }
}

async fn probe(server: &ScriptedServer, target: &Target, within: Duration) -> Outcome {
    prober().probe(&scripted_peer(server), target, within).await
}

fn target(blob: BlobId, len: Option<u32>, choice: u64) -> Target {
    Target { blob, len, choice }
}

fn failure(outcome: Outcome) -> ProbeFailure {
    match outcome {
        Outcome::Failed(reason) => reason,
        other => panic!("{other:?}"),
    }
}

fn served(outcome: Outcome) -> u32 {
    match outcome {
        Outcome::Served { bytes, .. } => bytes,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn any_group_of_awkward_sizes_is_served() {
    let origin = Node::start(Role::Origin, one_shard()).await;
    let prober = prober();
    for (seed, len) in (50..).zip(BOUNDARY_LENGTHS) {
        let id = origin.publish_shard(&noise(len, seed)).await;
        let total = u32::try_from(len).unwrap();
        let count = group_count(total);
        let size_of = |group: u32| (total - group * GROUP_LEN).min(GROUP_LEN);
        for choice in [0, 1, count - 1, count, count / 2, u32::MAX] {
            let group = choice % count;
            let choice = u64::from(choice);
            let known = prober.probe(&node(&origin), &target(id, Some(total), choice), LONG).await;
            assert_eq!(served(known), size_of(group));
            // The first, the last and the selected group, each once.
            let groups = HashSet::from([0, count - 1, group]);
            let unknown = prober.probe(&node(&origin), &target(id, None, choice), LONG).await;
            assert_eq!(served(unknown), groups.into_iter().map(size_of).sum::<u32>());
        }
    }
    prober.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_probe_has_its_own_key() {
    let (id, bytes) = blob(100_000, 60);
    let server = serving(&[(id, bytes)]);
    let prober = prober();
    for choice in 0..5 {
        served(prober.probe(&scripted_peer(&server), &target(id, None, choice), LONG).await);
    }
    let visitors = server.visitors();
    assert_eq!(visitors.len(), 5, "one connection a probe");
    assert_eq!(visitors.into_iter().collect::<HashSet<_>>().len(), 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn not_found_causes_no_fetch() {
    let origin = Node::start(Role::Origin, one_shard()).await;
    let relay = Node::relay_of([origin.source()], config()).await;
    let id = origin.publish_shard(&noise(1000, 61)).await;
    let outcome = prober().probe(&node(&relay), &target(id, Some(1000), 0), LONG).await;
    assert!(matches!(outcome, Outcome::NotFound), "{outcome:?}");
    assert_eq!(relay.fetches(), 0);
    let withholding = Node::start_withholding(Role::Origin, one_shard()).await;
    let id = withholding.publish_shard(&noise(1000, 61)).await;
    let outcome = prober().probe(&node(&withholding), &target(id, None, 0), LONG).await;
    assert!(matches!(outcome, Outcome::NotFound), "{outcome:?}");
    assert_eq!(withholding.refusals("not_found"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_without_dialable_address_is_not_blamed() {
    let peer = Peer { id: Keypair::generate_ed25519().public().to_peer_id(), addrs: vec![] };
    let target = target(BlobId([1; 32]), None, 0);
    let outcome = prober().probe(&peer, &target, LONG).await;
    assert!(matches!(outcome, Outcome::NotAsked(_)), "{outcome:?}");
    // Port 0 cannot be dialled.
    let peer = Peer { addrs: vec![([127, 0, 0, 1], 0).into()], ..peer };
    let outcome = prober().probe(&peer, &target, LONG).await;
    assert!(matches!(outcome, Outcome::NotAsked(_)), "{outcome:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_or_wrong_peer_is_unreachable() {
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let peer = Peer {
        id: Keypair::generate_ed25519().public().to_peer_id(),
        addrs: vec![silent.local_addr().unwrap()],
    };
    let target = target(BlobId([1; 32]), None, 0);
    let started = Instant::now();
    let outcome = prober().probe(&peer, &target, SHORT).await;
    assert_eq!(failure(outcome), ProbeFailure::Unreachable);
    assert!(started.elapsed() >= SHORT);
    // Another peer answers at the address.
    let stranger = serving(&[]);
    let peer = Peer { addrs: stranger.source.addrs.clone(), ..peer };
    let outcome = prober().probe(&peer, &target, LONG).await;
    assert_eq!((failure(outcome), stranger.requests()), (ProbeFailure::Unreachable, 0));
    // The right peer is found at a second address.
    let (id, bytes) = blob(1000, 62);
    let server = serving(&[(id, bytes)]);
    let addrs = [&peer.addrs[..], &server.source.addrs].concat();
    let peer = Peer { addrs, ..scripted_peer(&server) };
    served(prober().probe(&peer, &Target { blob: id, ..target }, LONG).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn busy_peer_is_retried_until_the_deadline() {
    let (id, bytes) = blob(100_000, 63);
    let refusals: [fn(Reply) -> Reply; 3] = [
        |_| Reply::busy(1, vec![]),
        |_| Reply::refusal(Code::Limited),
        |reply| reply.in_steps([Step::Reset(Code::Busy)]),
    ];
    for refuse in refusals {
        let server = ScriptedServer::of(&[(id, bytes.clone())], move |get, reply| {
            if get.nth < 3 { refuse(reply) } else { reply }
        });
        let known = target(id, Some(100_000), 3);
        served(probe(&server, &known, LONG).await);
        assert_eq!(server.requests(), 4);
        let visitors = server.visitors();
        assert_eq!(visitors.iter().collect::<HashSet<_>>().len(), visitors.len());
    }
    // The requested delay is respected, up to a limit.
    let server = ScriptedServer::replying(|_| Reply::busy(u32::MAX, vec![]));
    let outcome = probe(&server, &target(id, None, 0), SHORT).await;
    assert_eq!((failure(outcome), server.requests()), (ProbeFailure::Busy, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_connection_is_retried() {
    let mut settings = one_shard();
    settings.server.max_connections = 1;
    settings.server.shed_retry_after = Duration::from_millis(10);
    let origin = Node::start(Role::Origin, settings).await;
    let id = origin.publish_shard(&noise(1000, 64)).await;
    let first = raw(&origin).await;
    let target = target(id, None, 0);
    let outcome = prober().probe(&node(&origin), &target, SHORT).await;
    assert_eq!(failure(outcome), ProbeFailure::Busy);
    let refused = origin.refusals("connections");
    assert!(refused >= 2, "{refused}");
    first.close(Code::Ok.into(), b"");
    served(prober().probe(&node(&origin), &target, LONG).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_violation_has_its_reason() {
    type Violation = fn(&mut Reply, Range);
    let violations: [(&str, Violation, ProbeFailure); 11] = [
        ("no", |reply, _| *reply = Reply::refusal(Code::Internal), ProbeFailure::Refused),
        (
            "no such request",
            |reply, _| *reply = Reply::refusal(Code::BadRequest),
            ProbeFailure::Refused,
        ),
        ("a byte", |reply, _| *reply.body.last_mut().unwrap() ^= 1, ProbeFailure::WrongBytes),
        ("a hash", |reply, _| reply.body[70] ^= 1, ProbeFailure::WrongBytes),
        ("shorter", |reply, range| reply.claim(3 * GROUP_LEN, range), ProbeFailure::WrongSize),
        ("longer", |reply, range| reply.claim(9 * GROUP_LEN, range), ProbeFailure::WrongSize),
        ("a length", |reply, _| reply.header.length += 1, ProbeFailure::Malformed),
        ("little", |reply, _| reply.body.truncate(9), ProbeFailure::TooLittle),
        ("much", |reply, _| reply.body.resize(1 << 20, 7), ProbeFailure::TooMuch),
        ("silence", |reply, _| reply.steps[1] = Step::Silence, ProbeFailure::Stalled),
        ("a reset", |reply, _| reply.steps[1] = Step::Reset(Code::Internal), ProbeFailure::Lost),
    ];
    let (id, bytes) = blob(7 * GROUP_LEN as usize - 5, 65);
    let total = u32::try_from(bytes.len()).unwrap();
    for (what, violate, reason) in violations {
        let server = ScriptedServer::of(&[(id, bytes.clone())], move |get, mut reply| {
            violate(&mut reply, get.range);
            reply
        });
        let within = if reason == ProbeFailure::Stalled { SHORT } else { LONG };
        let started = Instant::now();
        let outcome = probe(&server, &target(id, Some(total), 2), within).await;
        assert_eq!(failure(outcome), reason, "{what}");
        // Without a known length, a wrong one shows as an invalid proof.
        let reason =
            if reason == ProbeFailure::WrongSize { ProbeFailure::WrongBytes } else { reason };
        let outcome = probe(&server, &target(id, None, 2), within).await;
        assert_eq!(failure(outcome), reason, "{what}");
        assert!(started.elapsed() < LONG, "{what}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_response_is_malformed_and_silence_stalled() {
    let garbage = ScriptedServer::start(|_, mut send| async move {
        let _ = send.write_all(&[0xff; 9000]).await;
        let _ = send.stopped().await;
    });
    let target = target(BlobId([1; 32]), Some(5), 0);
    let outcome = probe(&garbage, &target, LONG).await;
    assert_eq!(failure(outcome), ProbeFailure::Malformed);
    // quinn finishes a dropped stream cleanly, so the response has no header.
    let mute = ScriptedServer::start(|_, send| async move { drop(send) });
    let outcome = probe(&mute, &target, LONG).await;
    assert_eq!(failure(outcome), ProbeFailure::Malformed);
    let silent = ScriptedServer::start(|_, send| async move { drop(send.stopped().await) });
    let outcome = probe(&silent, &target, SHORT).await;
    assert_eq!(failure(outcome), ProbeFailure::Stalled);
}

#[tokio::test(flavor = "multi_thread")]
async fn probe_detects_a_truncated_blob() {
    let (id, bytes) = blob(64 * GROUP_LEN as usize, 66);
    let total = 64 * GROUP_LEN;
    // A blob of 48 groups has the same left half, so the proofs of its groups are valid.
    let claimed = 48 * GROUP_LEN;
    let server = ScriptedServer::of(&[(id, bytes)], move |Get { range, .. }, mut reply| {
        reply.claim(claimed, range);
        reply
    });
    for choice in (0..48).step_by(5) {
        let unknown = probe(&server, &target(id, None, choice), LONG).await;
        assert_eq!(failure(unknown), ProbeFailure::WrongBytes);
        let known = probe(&server, &target(id, Some(total), choice), LONG).await;
        assert_eq!(failure(known), ProbeFailure::WrongSize);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_length_in_a_manifest_is_not_blamed() {
    let origin = Node::start(Role::Origin, one_shard()).await;
    let id = origin.publish_shard(&noise(5 * GROUP_LEN as usize, 67)).await;
    for wrong in [1, GROUP_LEN, 5 * GROUP_LEN - 1, 5 * GROUP_LEN + 1, 16 << 20] {
        for choice in [0, 3, 4, 1023] {
            let target = target(id, Some(wrong), choice);
            served(prober().probe(&node(&origin), &target, LONG).await);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_that_claims_two_lengths_is_caught() {
    let (id, bytes) = blob(5 * GROUP_LEN as usize, 68);
    let total = 5 * GROUP_LEN;
    // Refuses the range first, and then claims the length that was expected.
    let refusing = ScriptedServer::of(&[(id, bytes.clone())], |get, reply| match get.range {
        Some((first, _)) if first > 0 => Reply::refusal(Code::Range),
        _ => reply,
    });
    for len in [Some(total), None] {
        let outcome = probe(&refusing, &target(id, len, 3), LONG).await;
        assert_eq!(failure(outcome), ProbeFailure::WrongSize);
    }
    let changing = ScriptedServer::of(&[(id, bytes)], move |Get { range, .. }, mut reply| {
        if range.is_some_and(|(first, _)| first > 0) {
            reply.claim(6 * GROUP_LEN, range);
        }
        reply
    });
    let outcome = probe(&changing, &target(id, None, 3), LONG).await;
    assert_eq!(failure(outcome), ProbeFailure::WrongSize);
}

#[tokio::test(flavor = "multi_thread")]
async fn small_blobs_and_manifests_are_fetched_whole() {
    let origin = Node::start(Role::Origin, config()).await;
    let manifest = origin.publish(&noise(500_000, 69)).await;
    let (prober, peer) = (prober(), node(&origin));
    let fetched = prober.manifest(&peer, manifest.id(), 1 << 20, LONG).await.unwrap();
    assert_eq!(fetched, manifest);
    let part = manifest.shards()[0];
    let error = prober.blob(&peer, part.id.into(), part.len - 1, LONG).await.unwrap_err();
    assert!(
        matches!(error, ProbeFetchError::TooLong { total, .. } if total == part.len),
        "{error}"
    );
    let bytes = prober.blob(&peer, part.id.into(), part.len, LONG).await.unwrap();
    assert_eq!(BlobId::of(&bytes), part.id.into());
    let error = prober.manifest(&peer, ContentId(part.id.into()), 1 << 20, LONG).await;
    assert!(matches!(error, Err(ProbeFetchError::Manifest(_))));
    let error = prober.blob(&peer, BlobId([9; 32]), 1 << 20, LONG).await.unwrap_err();
    assert!(matches!(error, ProbeFetchError::NotFound), "{error}");
}

#[test]
fn labels_are_distinct_and_stable() {
    let labels: Vec<_> = ProbeFailure::ALL.iter().map(|reason| reason.label()).collect();
    let expected = "unreachable busy refused stalled lost malformed wrong_size wrong_bytes \
                    too_little too_much";
    assert_eq!(labels.join(" "), expected);
}
