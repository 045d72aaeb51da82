//! Fills: forwarding while the blob arrives, hedging, failover and cancelling.

use super::{
    scripted::{Range, Reply, Step, gated, serving, stepping},
    verified::one_shard,
    world::{
        Node, Role, ScriptedServer, TIMEOUTS, blob, config, get_raw, noise, other_relay, raw,
        raw_from_host, until, without_hedges, without_retries,
    },
};
use crate::{
    BlobId, Source,
    client::{Config as ViewerConfig, ViewError, Viewer},
    wire::{Code, ExchangeError, GROUP_LEN, Group, Groups, encode_frame, get_groups},
};
use libp2p::Multiaddr;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::Semaphore;

const GROUP: usize = GROUP_LEN as usize;

/// Requests a verified blob from a relay.
async fn open(relay: &Node, id: BlobId, range: Range) -> Groups {
    let connection = raw(relay).await;
    get_groups(&connection, id, range, true, TIMEOUTS).await.unwrap()
}

/// Reads the next group.
async fn next(groups: Groups) -> (Group, Groups) {
    groups.next().await.unwrap().unwrap()
}

/// Reads to the end, and returns the bytes and the longest wait for a group.
async fn rest(mut groups: Groups) -> Result<(Vec<u8>, Duration), ExchangeError> {
    let (mut bytes, mut longest) = (Vec::new(), Duration::ZERO);
    let mut last = Instant::now();
    while let Some((group, more)) = groups.next().await? {
        longest = longest.max(last.elapsed());
        last = Instant::now();
        bytes.extend_from_slice(&group.bytes);
        groups = more;
    }
    Ok((bytes, longest))
}

fn mib(seed: u64) -> (BlobId, Vec<u8>) {
    blob(1 << 20, seed)
}

#[tokio::test(flavor = "multi_thread")]
async fn miss_reaches_the_viewer_group_by_group() {
    let (id, bytes) = mib(1000);
    let gate = Arc::new(Semaphore::new(0));
    let wait = Step::Wait(Arc::clone(&gate));
    let source = stepping(
        &[(id, bytes.clone())],
        &[Step::Groups(1), wait.clone(), Step::Groups(20), wait, Step::Rest],
    );
    let mut settings = config();
    settings.upstream.stall_timeout = Duration::from_secs(30);
    let relay = Node::relay_of([source.source.clone()], settings).await;
    let groups = open(&relay, id, None).await;
    assert_eq!(groups.source(), Some(crate::wire::ServedFrom::Upstream));
    let (first, mut groups) = next(groups).await;
    assert_eq!(first.bytes, bytes[..GROUP]);
    gate.add_permits(1);
    for index in 1..21 {
        let (group, more) = next(groups).await;
        assert_eq!(group.index, index);
        groups = more;
    }
    assert_eq!(relay.status().cache.entries, 0);
    // A later viewer reads from the beginning, raw or verified.
    let late = open(&relay, id, None).await;
    let viewer = relay.viewer().await;
    let late = tokio::spawn(rest(late));
    gate.add_permits(1);
    assert!(rest(groups).await.unwrap().0 == bytes[21 * GROUP..]);
    assert!(late.await.unwrap().unwrap().0 == bytes);
    assert!(viewer.fetch(id).await.unwrap().0 == bytes);
    assert_eq!(source.ranges(), [None]);
    assert_eq!(relay.fetches(), 1);
    until(|| relay.status().cache.entries == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn when_a_source_dies_another_continues_soon() {
    for (seed, end) in [(1010, Step::Silence), (1011, Step::Reset(Code::Internal))] {
        let (id, bytes) = mib(seed);
        let resets = matches!(end, Step::Reset(_));
        let failing = stepping(&[(id, bytes.clone())], &[Step::Groups(30), end]);
        let healthy = serving(&[(id, bytes.clone())]);
        // The second source may be slow on a busy machine, and must not be hedged with the first.
        let mut settings = config();
        settings.upstream.hedge.after = Duration::from_millis(600);
        let relay = Node::relay_of([failing.source.clone(), healthy.second()], settings).await;
        let (got, longest) = rest(open(&relay, id, None).await).await.unwrap();
        assert!(got == bytes, "the bytes differ");
        assert!(longest < Duration::from_secs(1), "{longest:?}");
        assert_eq!(failing.ranges(), [None]);
        let requests = healthy.ranges();
        let [Some((from, 0x10_0000))] = requests[..] else { panic!("{requests:?}") };
        // Where the first one stopped; a reset may overtake some of the data sent before it.
        let (min, max) = (if resets { 1 } else { 30 }, 30);
        assert!(from % (1 << 14) == 0 && (min..=max).contains(&(from >> 14)), "{from}");
        assert!(relay.metrics.upstream.failovers_total.get() > 0);
        assert_eq!(relay.fetches(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn when_a_source_is_wrong_another_continues() {
    let (id, bytes) = mib(1020);
    let corrupt = stepping(&[(id, bytes.clone())], &[Step::Groups(30), Step::Wrong]);
    let healthy = serving(&[(id, bytes.clone())]);
    let relay = Node::relay_of([corrupt.source.clone(), healthy.second()], without_hedges()).await;
    assert!(rest(open(&relay, id, None).await).await.unwrap().0 == bytes);
    assert_eq!(healthy.ranges(), [Some((30 << 14, 1 << 20))]);
    assert_eq!(relay.upstream_failures("wrong_hash"), 1);
    assert_eq!(relay.metrics.store.corrupt_blobs_total.with_label_values(&["upstream"]).get(), 1);
    until(|| relay.status().cache.entries == 1).await;
    assert!(relay.viewer().await.fetch(id).await.unwrap().0 == bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_group_ends_in_a_reset() {
    let (id, bytes) = mib(1030);
    let gate = Arc::new(Semaphore::new(0));
    let wait = Step::Wait(Arc::clone(&gate));
    let corrupt = stepping(&[(id, bytes.clone())], &[Step::Groups(30), wait, Step::Wrong]);
    let mut settings = config();
    settings.upstream.stall_timeout = Duration::from_secs(30);
    let relay = Node::relay_of([corrupt.source.clone()], settings).await;
    let (first, mut groups) = next(open(&relay, id, None).await).await;
    assert_eq!(first.bytes, bytes[..GROUP]);
    gate.add_permits(1);
    // A reset may overtake groups that were sent before it.
    let mut right = bytes.chunks(GROUP).take(30).skip(1);
    let error = loop {
        match groups.next().await {
            Ok(Some((group, more))) => {
                assert_eq!(Some(&group.bytes[..]), right.next());
                groups = more;
            }
            Ok(None) => panic!("it ended as if it were whole"),
            Err(error) => break error,
        }
    };
    assert!(matches!(error, ExchangeError::Reset(Code::Corrupt)), "{error}");
    assert_eq!(relay.refusals("upstream_corrupt"), 1);
    assert_eq!(relay.status().cache.entries, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn data_after_the_end_is_counted_and_ignored() {
    let (id, bytes) = blob(200_000, 1040);
    let source = ScriptedServer::of(&[(id, bytes.clone())], |_, mut reply| {
        reply.body.push(0);
        reply
    });
    let relay = Node::relay_of([source.source.clone()], config()).await;
    assert_eq!(relay.viewer().await.fetch(id).await.unwrap().0, bytes);
    until(|| relay.upstream_failures("too_much") == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn seek_into_a_cold_blob_comes_first() {
    let (id, bytes) = mib(1050);
    let gate = Arc::new(Semaphore::new(0));
    let wait = Step::Wait(Arc::clone(&gate));
    let source = ScriptedServer::of(&[(id, bytes.clone())], move |get, reply| {
        if get.nth == 0 { reply } else { reply.in_steps([wait.clone(), Step::Rest]) }
    });
    let mut settings = config();
    settings.upstream.stall_timeout = Duration::from_secs(30);
    let relay = Node::relay_of([source.source.clone()], settings).await;
    let range = Some((40 << 14, 42 << 14));
    let part = rest(open(&relay, id, range).await).await.unwrap().0;
    assert!(part == bytes[40 << 14..42 << 14]);
    // The fetch continues to the end of the blob, then from its beginning.
    gate.add_permits(2);
    assert!(rest(open(&relay, id, None).await).await.unwrap().0 == bytes);
    assert_eq!(source.ranges(), [range, Some((42 << 14, 1 << 20)), Some((0, 40 << 14))]);
    assert_eq!(relay.fetches(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn range_outside_a_cold_blob_gets_code_4() {
    let (id, bytes) = blob(100_000, 1051);
    let source = serving(&[(id, bytes)]);
    let relay = Node::relay_of([source.source.clone()], config()).await;
    let connection = raw(&relay).await;
    let result = get_groups(&connection, id, Some((90_000, 100_001)), true, TIMEOUTS).await;
    let error = result.err().unwrap();
    assert!(matches!(error, ExchangeError::Refused { code: Code::Range, .. }), "{error}");
    assert_eq!(relay.refusals("range"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_slow_source_does_not_delay_misses() {
    let blobs: Vec<_> = (0..60).map(|n| blob(100_000, 1100 + n)).collect();
    let pause = Duration::from_millis(1500);
    let slow = stepping(&blobs, &[Step::Pause(pause), Step::Rest]);
    let quick = [(); 2].map(|()| serving(&blobs));
    let sources = [slow.source.clone(), quick[0].source.clone(), quick[1].source.clone()];
    let relay = Node::relay_of(sources, config()).await;
    let viewer = relay.viewer().await;
    for (id, bytes) in &blobs {
        let started = Instant::now();
        assert!(viewer.fetch(*id).await.unwrap().0 == *bytes);
        assert!(started.elapsed() < pause, "{:?}", started.elapsed());
    }
    let requests = slow.ranges().len();
    assert!(requests <= 6, "the slow one was asked {requests} times");
}

#[tokio::test(flavor = "multi_thread")]
async fn hedges_stay_within_their_budget() {
    let blobs: Vec<_> = (0..40).map(|n| blob(20_000, 1200 + n)).collect();
    let pause = Duration::from_millis(60);
    let slow = stepping(&blobs, &[Step::Pause(pause), Step::Rest]);
    let quick = serving(&blobs);
    let mut settings = config();
    settings.upstream.hedge.burst = 2;
    settings.upstream.hedge.silent_after = Duration::from_secs(60);
    settings.upstream.assumed_latency = Duration::from_millis(5);
    // The fast source is unbound, so the slow one is asked first every time.
    let unbound = Source { seeder_score: None, ..quick.source.clone() };
    let relay = Node::relay_of([slow.source.clone(), unbound], settings).await;
    let viewer = relay.viewer().await;
    for (id, bytes) in &blobs {
        assert!(viewer.fetch(*id).await.unwrap().0 == *bytes);
    }
    let hedges = relay.metrics.upstream.hedges_total.with_label_values(&["asked"]).get();
    assert_eq!(hedges, quick.ranges().len() as u64);
    // A burst of two, and one more for every 20 fetches.
    assert!((1..=4).contains(&hedges), "{hedges} hedges");
}

#[tokio::test(flavor = "multi_thread")]
async fn alternative_of_a_slow_source_is_connected_without_a_hedge() {
    let blobs = [blob(300_000, 1250)];
    let closed_gate = Arc::new(Semaphore::new(0));
    let slow = stepping(&blobs, &[Step::Groups(1), Step::Wait(closed_gate)]);
    let alternative = Node::start(Role::Origin, one_shard()).await;
    alternative.publish_shard(&blobs[0].1).await;
    let unbound = Source { seeder_score: None, ..alternative.source() };

    let mut settings = config();
    settings.upstream.hedge.burst = 0;
    settings.upstream.hedge.silent_after = Duration::from_secs(60);
    settings.upstream.stall_timeout = Duration::from_secs(60);
    let relay = Node::relay_of([slow.source.clone(), unbound], settings).await;
    let _reading = open(&relay, blobs[0].0, None).await;

    until(|| relay.metrics.upstream.p2p_peers.get() == 1).await;
    assert_eq!(slow.ranges(), [None]);
    assert_eq!(alternative.relay.status().viewers, 1);
    assert_eq!(relay.metrics.upstream.hedges_total.with_label_values(&["asked"]).get(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_fills_do_not_block_others() {
    let slow = [mib(1320), mib(1321)];
    let (id, bytes) = blob(100_000, 1322);
    let steps = (0..64).flat_map(|_| [Step::Groups(1), Step::Pause(Duration::from_millis(400))]);
    let trickle = stepping(&slow, &steps.collect::<Vec<_>>());
    let good = serving(&[(id, bytes.clone())]);
    let mut settings = config();
    settings.fill.parallel = 2;
    let relay = Node::relay_of([], settings).await;
    relay.directory.add(id, good.source.clone());
    let mut reading = Vec::new();
    for (host, (id, _)) in (2..).zip(&slow) {
        relay.directory.add(*id, trickle.source.clone());
        let connection = raw_from_host(host, &relay).await;
        reading.push(get_groups(&connection, *id, None, true, TIMEOUTS).await.unwrap());
    }
    let newcomer = raw_from_host(9, &relay).await;
    let groups = loop {
        match get_groups(&newcomer, id, None, true, TIMEOUTS).await {
            Ok(groups) => break groups,
            Err(ExchangeError::Refused { code: Code::Busy, .. }) => {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            Err(error) => panic!("{error}"),
        }
    };
    assert!(rest(groups).await.unwrap().0 == bytes);
    // One fill was displaced; the other would take 26 s.
    until(|| relay.metrics.fills_displaced_total.get() == 1).await;
    until(|| relay.status().fills_in_flight == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelled_requests_end_their_fills() {
    let blobs: Vec<_> = (0..6).map(|n| blob(50_000, 1330 + n)).collect();
    let (source, _gate) = gated(&blobs);
    let relay = Node::relay_of([source.source.clone()], config()).await;
    let connection = raw(&relay).await;
    for (count, (id, _)) in (1..).zip(&blobs) {
        let request = get_raw(*id, None);
        let (mut send, receive) = connection.open_bi().await.unwrap();
        send.write_all(&encode_frame(&request).unwrap()).await.unwrap();
        until(|| source.requests() == count).await;
        drop(receive);
    }
    until(|| relay.metrics.fills_abandoned_total.get() == 6).await;
    assert_eq!(relay.status().fills_in_flight, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn conflicting_lengths_are_settled_by_proof() {
    // The first 16 groups of a blob of 20 are also those of a blob of 24, hashes included.
    let (id, bytes) = blob(20 * GROUP, 1400);
    let server = ScriptedServer::of(&[(id, bytes.clone())], |_, mut reply| {
        reply.claim(24 * GROUP_LEN, None);
        reply.in_steps([Step::Groups(16), Step::Silence])
    });
    let good = serving(&[(id, bytes.clone())]);
    let relay = Node::relay_of([server.source.clone(), good.second()], config()).await;
    // The viewer has already received the wrong length, so it must retry.
    let config = ViewerConfig { tries: 2, ..ViewerConfig::default() };
    let viewer = Viewer::connect(relay.address(), None, config).await.unwrap();
    assert!(viewer.fetch(id).await.unwrap().0 == bytes);
    assert_eq!(relay.refusals("upstream_corrupt"), 1);
    assert_eq!(relay.metrics.store.corrupt_blobs_total.with_label_values(&["upstream"]).get(), 1);
    assert!(good.ranges().contains(&Some((20 * GROUP as u64 - 1, 20 * GROUP as u64))));
    assert_eq!(server.ranges(), [None]);
}

#[tokio::test(flavor = "multi_thread")]
async fn configured_super_node_is_asked_and_kept_connected() {
    let origin = Node::start(Role::Origin, one_shard()).await;
    let bytes = noise(300_000, 1600);
    let id = origin.publish_shard(&bytes).await;
    let mut settings = config();
    settings.upstream.super_nodes = vec![origin.address()];
    let relay = Node::relay_of([], settings).await;
    until(|| relay.metrics.upstream.p2p_peers.get() == 1).await;
    assert_eq!(origin.relay.status().viewers, 1);
    assert!(relay.viewer().await.fetch(id).await.unwrap().0 == bytes);
    assert_eq!(relay.metrics.upstream.health_check_failures_total.get(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn unreachable_super_node_fails_its_health_check() {
    let gone = Node::start(Role::Origin, config()).await;
    let mut settings = config();
    settings.upstream.super_nodes = vec![gone.address()];
    settings.upstream.health.timeout = Duration::from_millis(100);
    gone.stop().await.unwrap();
    let relay = Node::relay_of([], settings).await;
    until(|| relay.metrics.upstream.health_check_failures_total.get() > 0).await;
    assert_eq!(relay.metrics.upstream.p2p_peers.get(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn sibling_relay_with_the_blob_is_asked() {
    let origin = Node::start(Role::Origin, one_shard()).await;
    let sibling = Node::relay_of([origin.source()], config()).await;
    let bytes = noise(300_000, 1700);
    let id = origin.publish_shard(&bytes).await;
    sibling.viewer().await.fetch(id).await.unwrap();
    until(|| sibling.status().cache.entries == 1).await;
    let relay = Node::relay_of([], config()).await;
    relay.relay.set_siblings(&[other_relay(&sibling.address().to_string())]);
    until(|| relay.metrics.upstream.p2p_peers.get() == 1).await;
    assert!(relay.viewer().await.fetch(id).await.unwrap().0 == bytes);
    assert_eq!(sibling.status().hits, 1);
    // A sibling without the blob is not asked to fetch it.
    let error = relay.viewer().await.fetch(BlobId([3; 32])).await.unwrap_err();
    let ViewError::Exchange(error) = error else { panic!("{error}") };
    assert!(matches!(error, ExchangeError::Refused { code: Code::NotFound, .. }), "{error}");
    assert_eq!(sibling.fetches(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn viewer_follows_the_redirect_of_a_busy_relay() {
    let (id, bytes) = blob(100_000, 1800);
    let other = serving(&[(id, bytes.clone())]);
    let addr: Multiaddr = other.address().to_string().parse().unwrap();
    let busy = ScriptedServer::replying(move |_| Reply::busy(60_000, vec![addr.to_vec()]));
    let config = ViewerConfig { tries: 2, ..without_retries() };
    let viewer = Viewer::connect(busy.address(), None, config).await.unwrap();
    let started = Instant::now();
    for _ in 0..2 {
        assert_eq!(viewer.fetch(id).await.unwrap().0, bytes);
    }
    assert!(started.elapsed() < Duration::from_secs(30));
    // The second fetch goes to the named relay directly.
    assert_eq!((busy.requests(), other.requests()), (1, 2));
}

#[tokio::test(flavor = "multi_thread")]
async fn viewer_waits_for_a_busy_relay_beyond_its_tries() {
    let (id, bytes) = blob(1000, 1801);
    let busy = ScriptedServer::of(&[(id, bytes.clone())], |get, reply| match get.nth {
        0..3 => Reply::busy(10, vec![]),
        _ => reply,
    });
    let config = ViewerConfig { tries: 2, ..without_retries() };
    let viewer = Viewer::connect(busy.address(), None, config).await.unwrap();
    assert_eq!(viewer.fetch(id).await.unwrap().0, bytes);
}

/// Fetches a blob whose first response is changed by `change` and reset after `groups` groups. Returns the
/// requested ranges. The reset waits until the viewer has read these groups, since it discards unread data.
async fn fetch_after_reset(
    id: BlobId,
    bytes: &[u8],
    groups: usize,
    change: fn(&mut Reply),
) -> Vec<Range> {
    let gate = Arc::new(Semaphore::new(0));
    let steps =
        [Step::Groups(groups), Step::Wait(Arc::clone(&gate)), Step::ResetAtOnce(Code::Internal)];
    let server = ScriptedServer::of(&[(id, bytes.to_vec())], move |get, mut reply| {
        if get.nth > 0 {
            return reply;
        }
        change(&mut reply);
        reply.in_steps(steps.clone())
    });
    let config = ViewerConfig { tries: 2, ..ViewerConfig::default() };
    let viewer = Viewer::connect(server.address(), None, config).await.unwrap();

    let reset = async {
        until(|| viewer.received() >= (groups * GROUP) as u64).await;
        gate.add_permits(1);
    };
    let (fetched, ()) = tokio::join!(viewer.fetch(id), reset);

    assert!(fetched.unwrap().0 == bytes);
    server.ranges()
}

#[tokio::test(flavor = "multi_thread")]
async fn viewer_resumes_a_truncated_body() {
    let (id, bytes) = mib(1900);
    let ranges = fetch_after_reset(id, &bytes, 30, |_| ()).await;
    assert_eq!(ranges, [None, Some((30 << 14, 1 << 20))]);
}

#[tokio::test(flavor = "multi_thread")]
async fn viewer_restarts_after_a_wrong_length() {
    let (id, bytes) = blob(20 * GROUP, 1910);
    let ranges = fetch_after_reset(id, &bytes, 16, |reply| reply.claim(24 * GROUP_LEN, None)).await;
    let wrong_rest = Some((16 << 14, 24 << 14));
    assert_eq!(ranges, [None, wrong_rest, None]);
}

#[tokio::test(flavor = "multi_thread")]
async fn viewer_that_does_not_read_blocks_no_fill() {
    let blobs = [blob(16 << 20, 1920), blob(16 << 20, 1921)];
    let source = serving(&blobs);
    let mut settings = config();
    // Memory for one blob at a time.
    settings.upstream.memory = 16 << 20;
    settings.server.stall_timeout = Duration::from_secs(60);
    let relay = Node::relay_of([source.source.clone()], settings).await;
    let silent = open(&relay, blobs[0].0, None).await;
    until(|| relay.status().cache.entries == 1).await;
    let (id, bytes) = &blobs[1];
    assert!(relay.viewer().await.fetch(*id).await.unwrap().0 == *bytes);
    // The first viewer can still read the whole blob.
    assert!(rest(silent).await.unwrap().0 == blobs[0].1);
}
