//! Sources that misbehave, and caches that cannot write.

use super::{
    scripted::{Reply, Step, gated, serving},
    world::{Node, Role, ScriptedServer, blob, config, noise, until, without_hedges},
};
use crate::{
    BlobId, Config, Source,
    client::ViewError,
    wire::{Code, ExchangeError, Response},
};
use std::{
    fs,
    time::{Duration, Instant},
};

/// Short timeouts, so that a stalled source is abandoned soon.
fn short_timeouts() -> Config {
    let mut config = without_hedges();
    config.upstream.header_timeout = Duration::from_millis(300);
    config.upstream.stall_timeout = Duration::from_millis(300);
    config.upstream.pool.connect_timeout = Duration::from_millis(300);
    config.upstream.deadline = Duration::from_secs(2);
    config
}

/// How a source misbehaves.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Misbehavior {
    WrongBytes,
    TooLittle,
    StallsInBody,
    StallsBeforeHeader,
    PromisesTooMuch,
    Garbage,
    ResetsInBody,
    Busy,
    NotFound,
}

const ALL: [(Misbehavior, &str, Code); 9] = [
    (Misbehavior::WrongBytes, "wrong_hash", Code::Corrupt),
    (Misbehavior::TooLittle, "too_little", Code::UpstreamFailed),
    (Misbehavior::StallsInBody, "stalled", Code::UpstreamFailed),
    (Misbehavior::StallsBeforeHeader, "stalled", Code::UpstreamFailed),
    (Misbehavior::PromisesTooMuch, "malformed", Code::UpstreamFailed),
    (Misbehavior::Garbage, "malformed", Code::UpstreamFailed),
    (Misbehavior::ResetsInBody, "reset", Code::UpstreamFailed),
    (Misbehavior::Busy, "busy", Code::Busy),
    (Misbehavior::NotFound, "not_found", Code::NotFound),
];

fn misbehaving_source(misbehavior: Misbehavior, bytes: Vec<u8>) -> ScriptedServer {
    if misbehavior == Misbehavior::Garbage {
        return ScriptedServer::start(|_, mut send| async move {
            let _ = send.write_all(&[0xff; 9000]).await;
            let _ = send.stopped().await;
        });
    }
    ScriptedServer::replying(move |get| {
        let mut reply = Reply::valid(&bytes, get);
        let half = Step::Bytes(reply.body.len() / 2);
        match misbehavior {
            Misbehavior::WrongBytes => {
                *reply.body.last_mut().unwrap() ^= 1;
                reply
            }
            Misbehavior::TooLittle => reply.in_steps([half]),
            Misbehavior::StallsInBody => reply.in_steps([half, Step::Silence]),
            Misbehavior::StallsBeforeHeader => reply.after(Step::Silence),
            Misbehavior::PromisesTooMuch => {
                Reply::new(Response::ok(u64::MAX, u64::MAX, None), reply.body)
            }
            Misbehavior::ResetsInBody => reply.in_steps([half, Step::ResetAtOnce(Code::Internal)]),
            Misbehavior::Busy => Reply::busy(1, vec![]),
            Misbehavior::NotFound => Reply::refusal(Code::NotFound),
            Misbehavior::Garbage => unreachable!(),
        }
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn misbehaving_source_is_replaced() {
    for (n, (misbehavior, reason, _)) in (100..).zip(ALL) {
        let (id, bytes) = blob(200_000, n);
        let bad = misbehaving_source(misbehavior, bytes.clone());
        let good = serving(&[(id, bytes.clone())]);
        let relay = Node::relay_of([bad.source.clone()], short_timeouts()).await;
        // Lower reputation, so it is asked second.
        relay.directory.add(id, good.second());
        let fetched =
            relay.viewer().await.fetch(id).await.unwrap_or_else(|e| panic!("{misbehavior:?}: {e}"));
        assert_eq!(fetched.0, bytes, "{misbehavior:?}");
        assert_eq!((bad.requests(), good.requests()), (1, 1), "{misbehavior:?}");
        assert_eq!(relay.upstream_failures(reason), 1, "{misbehavior:?}");
        assert_eq!(relay.fetches(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failure_of_the_only_source_reaches_the_viewer() {
    for (n, (misbehavior, _, code)) in (200..).zip(ALL) {
        let (id, bytes) = blob(200_000, n);
        let bad = misbehaving_source(misbehavior, bytes);
        let relay = Node::relay_of([bad.source.clone()], short_timeouts()).await;
        let started = Instant::now();
        let error = relay.viewer().await.fetch(id).await.unwrap_err();
        let received = match &error {
            ViewError::Exchange(ExchangeError::Refused { code, busy }) => {
                assert_eq!(busy.is_some(), *code == Code::Busy);
                *code
            }
            // The body failed midway, so the reset contains the code.
            ViewError::Exchange(ExchangeError::Reset(code)) => *code,
            error => panic!("{misbehavior:?}: {error}"),
        };
        assert_eq!(received, code, "{misbehavior:?}");
        assert!(started.elapsed() < Duration::from_secs(5), "{misbehavior:?}");
        assert!(!relay.file("relay", id).exists());
        assert_eq!(relay.status().cache.entries, 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn source_of_wrong_bytes_is_counted_and_avoided() {
    let relay = Node::start(Role::Relay, config()).await;
    let blobs = [blob(100_000, 300), blob(100_000, 301)];
    let bad = misbehaving_source(Misbehavior::WrongBytes, blobs[0].1.clone());
    let good = serving(&blobs);
    relay.directory.add_everywhere(bad.source.clone());
    relay.directory.add_everywhere(good.second());
    let viewer = relay.viewer().await;
    for (id, bytes) in blobs {
        assert_eq!(viewer.fetch(id).await.unwrap().0, bytes);
    }
    assert_eq!((bad.requests(), good.requests()), (1, 2));
    assert_eq!(relay.metrics.store.corrupt_blobs_total.with_label_values(&["upstream"]).get(), 1);
    let breakers = |state| relay.metrics.upstream.breakers.with_label_values(&[state]).get();
    until(|| (breakers("open"), breakers("closed")) == (1, 1)).await;
}

/// Sends the body in pieces with a pause after each.
fn source_with_pauses(bytes: Vec<u8>, piece: usize, pause: Duration) -> ScriptedServer {
    ScriptedServer::replying(move |get| {
        let reply = Reply::valid(&bytes, get);
        let pieces = 0..reply.body.len().div_ceil(piece);
        reply.in_steps(pieces.flat_map(|_| [Step::Bytes(piece), Step::Pause(pause)]))
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn deadline_restarts_for_each_eighth_received() {
    // 64 groups: an eighth are eight.
    let (id, bytes) = blob(1 << 20, 450);
    for (groups, completes) in [(16, true), (2, false)] {
        let mut settings = short_timeouts();
        settings.upstream.deadline = Duration::from_secs(1);
        settings.upstream.stall_timeout = Duration::from_secs(10);
        // In the first second it sends four times as much as required, or half of it.
        let slow = source_with_pauses(bytes.clone(), groups * 16_900, Duration::from_millis(500));
        let relay = Node::relay_of([slow.source.clone()], settings).await;
        let began = Instant::now();
        let fetched = relay.viewer().await.fetch(id).await;
        assert!(began.elapsed() >= Duration::from_secs(1));
        assert_eq!(fetched.is_ok(), completes, "{groups} groups a time: {:?}", fetched.err());
        assert_eq!(relay.upstream_failures("deadline"), u64::from(!completes));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn several_silent_sources_are_replaced_before_their_timeout() {
    let (id, bytes) = blob(100_000, 410);
    let silent =
        [(); 5].map(|()| misbehaving_source(Misbehavior::StallsBeforeHeader, bytes.clone()));
    let good = serving(&[(id, bytes.clone())]);
    let mut settings = config();
    settings.upstream.hedge.silent_after = Duration::from_millis(50);
    let relay = Node::start(Role::Relay, settings).await;
    for source in &silent {
        relay.directory.add(id, source.source.clone());
    }
    relay.directory.add(id, Source { seeder_score: Some(100), ..good.source.clone() });
    let started = Instant::now();
    assert_eq!(relay.viewer().await.fetch(id).await.unwrap().0, bytes);
    assert!(started.elapsed() < Duration::from_secs(4), "{:?}", started.elapsed());
    assert!(silent.iter().all(|source| source.requests() == 1) && good.requests() == 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_peer_at_the_address_is_rejected() {
    let (id, bytes) = blob(100_000, 500);
    let good = serving(&[(id, bytes)]);
    let relay = Node::start(Role::Relay, config()).await;
    relay.directory.add(id, Source { peer: libp2p::PeerId::random(), ..good.source.clone() });
    let error = relay.viewer().await.fetch(id).await.unwrap_err();
    assert!(error.to_string().contains("all upstream sources failed"), "{error}");
    assert_eq!((good.requests(), relay.upstream_failures("dial")), (0, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_source_is_dialled_again() {
    let relay = Node::start(Role::Relay, short_timeouts()).await;
    let folder = tempfile::tempdir().unwrap();
    let origin = Node::start_at(folder.path(), Role::Origin, short_timeouts()).await;
    let manifest = origin.publish(&noise(200_000, 600)).await;
    let [first, second, ..] = manifest.shards() else { panic!() };
    relay.directory.add(first.id.into(), origin.source());
    let viewer = relay.viewer().await;
    viewer.fetch(first.id.into()).await.unwrap();
    origin.stop().await.unwrap();
    let origin = Node::start_at(folder.path(), Role::Origin, short_timeouts()).await;
    relay.directory.add(second.id.into(), origin.source());
    viewer.fetch(second.id.into()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn fills_beyond_the_limit_are_busy() {
    let mut settings = config();
    settings.fill.parallel = 1;
    let relay = Node::start(Role::Relay, settings).await;
    let (id, bytes) = blob(1000, 700);
    let (upstream, gate) = gated(&[(id, bytes)]);
    relay.directory.add_everywhere(upstream.source.clone());
    let viewer = relay.viewer().await;
    let other = async {
        until(|| upstream.requests() > 0).await;
        let error = viewer.fetch(BlobId([1; 32])).await.unwrap_err();
        gate.add_permits(9);
        error
    };
    let (fetched, error) = tokio::join!(viewer.fetch(id), other);
    fetched.unwrap();
    let ViewError::Exchange(ExchangeError::Refused { code, busy }) = error else { panic!() };
    assert_eq!(code, Code::Busy);
    assert_eq!(busy.unwrap().retry_after_ms, 1000);
    assert_eq!(relay.refusals("fills"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn cache_that_cannot_write_still_serves() {
    let relay = Node::start(Role::Relay, config()).await;
    let (id, bytes) = blob(1000, 800);
    let upstream = serving(&[(id, bytes.clone())]);
    relay.directory.add(id, upstream.source.clone());
    fs::remove_dir_all(relay.path().join("relay/tmp")).unwrap();
    let viewer = relay.viewer().await;
    assert_eq!(viewer.fetch(id).await.unwrap().0, bytes);
    until(|| relay.metrics.cache_write_failures_total.get() > 0).await;
    assert_eq!(viewer.fetch(id).await.unwrap().0, bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_disk_delays_writes_but_refuses_no_request() {
    let mut settings = config();
    settings.fill.parallel = 1;
    let relay = Node::start(Role::Relay, settings).await;
    let blobs: Vec<_> = (900..905).map(|n| blob(50_000, n)).collect();
    let upstream = serving(&blobs);
    relay.directory.add_everywhere(upstream.source.clone());
    let viewer = relay.viewer().await;
    let cache = relay.relay.shared.cache.as_ref().unwrap();
    let held = cache.hold_writes().await.unwrap();
    // The second time from the fills that wait to be written.
    for (id, bytes) in blobs.iter().chain(&blobs) {
        assert_eq!(viewer.fetch(*id).await.unwrap().0, *bytes);
        // The last byte may reach the viewer just before the fetch releases the only slot.
        until(|| relay.relay.shared.fills.taken_percent() == 0).await;
    }
    let status = relay.status();
    assert_eq!((status.fills_in_flight, status.cache.entries), (blobs.len(), 0));
    drop(held);
    relay.wait_for_fills().await;
    assert_eq!(relay.status().cache.entries, blobs.len());
    assert_eq!(upstream.requests(), blobs.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn write_timeout_serves_without_caching() {
    let mut settings = config();
    settings.cache.write_wait = Duration::from_millis(20);
    let relay = Node::start(Role::Relay, settings).await;
    let (id, bytes) = blob(1000, 910);
    let upstream = serving(&[(id, bytes.clone())]);
    relay.directory.add(id, upstream.source.clone());
    let _held = relay.relay.shared.cache.as_ref().unwrap().hold_writes().await.unwrap();
    assert_eq!(relay.viewer().await.fetch(id).await.unwrap().0, bytes);
    relay.wait_for_fills().await;
    assert_eq!(relay.metrics.cache_write_failures_total.get(), 1);
    assert_eq!(relay.status().cache.entries, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_source_is_tried_beside_a_fast_one() {
    let blobs: Vec<_> = (0..64).map(|n| blob(2_000, 300 + n)).collect();
    let sources = [0, 1].map(|_| serving(&blobs));
    let relay = Node::start(Role::Relay, config()).await;
    let viewer = relay.viewer().await;
    for (id, bytes) in &blobs {
        for source in &sources {
            relay.directory.add(*id, source.source.clone());
        }
        assert_eq!(viewer.fetch(*id).await.unwrap().0, *bytes);
    }
    let requests = sources.each_ref().map(ScriptedServer::requests);
    assert!(requests.iter().all(|requests| *requests > 0), "{requests:?}");
    assert_eq!(requests.iter().sum::<usize>(), blobs.len(), "each was fetched once");
}

/// Sends half of a blob, then resets as busy; later requests are served completely.
fn source_busy_midway(bytes: Vec<u8>) -> ScriptedServer {
    ScriptedServer::replying(move |get| {
        let reply = Reply::valid(&bytes, get);
        let half = Step::Bytes(reply.body.len() / 2);
        // The first groups must be read before the reset, which discards unread data.
        let steps = [half, Step::Pause(Duration::from_millis(100)), Step::ResetAtOnce(Code::Busy)];
        if get.nth == 0 { reply.in_steps(steps) } else { reply }
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn lone_busy_source_is_asked_again() {
    for (seed, expected) in [(400, (2, 0)), (401, (1, 1))] {
        let (id, bytes) = blob(200_000, seed);
        let busy = source_busy_midway(bytes.clone());
        let other = serving(&[(id, bytes.clone())]);
        let relay = Node::relay_of([busy.source.clone()], config()).await;
        if expected.1 > 0 {
            relay.directory.add(id, other.second());
        }
        assert_eq!(relay.viewer().await.fetch(id).await.unwrap().0, bytes);
        assert_eq!((busy.requests(), other.requests()), expected);
    }
}

/// A source that the directory names and that denies the blob may be another node with the same
/// key.
#[tokio::test(flavor = "multi_thread")]
async fn denying_provider_is_asked_on_a_new_connection() {
    let (id, bytes) = blob(50_000, 130);
    let source = ScriptedServer::of(&[(id, bytes)], |get, reply| match get.nth {
        0 => Reply::refusal(Code::NotFound),
        _ => reply,
    });
    let relay = Node::relay_of([source.source.clone()], config()).await;
    relay.viewer().await.fetch(id).await.unwrap();
    assert_eq!((source.requests(), source.visitors().len()), (2, 2));
}
