//! Tests of joining, refusing, abandoning and preempting fills, without an upstream.

use super::*;
use crate::wire::{GROUP_LEN, Group};
use bytes::Bytes;
use futures::FutureExt;

fn config() -> Config {
    Config { parallel: 2, ..Config::default() }
}

/// A limit on fills without readers that no test reaches.
const MANY: usize = 99;

fn id(n: u8) -> BlobId {
    BlobId([n; 32])
}

fn join(fills: &Fills, n: u8) -> JoinResult {
    fills.join(id(n), None, None, false, Instant::now())
}

/// Requests a new blob at each call, for the client at 10.0.0.`host`.
fn joining(fills: &Fills) -> impl FnMut(u8) -> JoinResult {
    let mut next = 0;
    move |host| {
        next += 1;
        let client = ClientId::at([10, 0, 0, host].into());
        fills.join(id(next), None, Some(client), false, Instant::now())
    }
}

fn reader_of(joined: JoinResult) -> BlobReader {
    let JoinResult::Fill(reader) = joined else { panic!("there is a free slot") };
    reader
}

/// Lets a request read the first of two groups, and leave.
fn serve_range(active: &FillGuard) {
    let partial = &active.job.partial;
    let _reader = partial.request(Demand::Viewer, Some((0, 2)));
    partial.claim_length(GROUP_LEN + 1).unwrap();
    partial.insert_group(Group { index: 0, bytes: vec![0; GROUP_LEN as usize].into() }, &[]);
}

#[test]
fn one_fill_per_blob_up_to_the_limit() {
    let (fills, mut runner) = build(&config());
    for _ in 0..3 {
        assert!(matches!(join(&fills, 1), JoinResult::Fill(_)));
    }
    assert!(matches!(join(&fills, 2), JoinResult::Fill(_)));
    assert!(matches!(join(&fills, 3), JoinResult::Full));
    assert_eq!(fills.in_flight(), 2);
    let jobs: Vec<_> = std::iter::from_fn(|| runner.queue.try_recv().ok()).collect();
    assert_eq!(jobs.iter().map(|job| job.partial.id()).collect::<Vec<_>>(), [id(1), id(2)]);
}

#[test]
fn dropped_fill_notifies_readers_and_leaves_the_table() {
    let (fills, mut runner) = build(&config());
    let reader = reader_of(join(&fills, 1));
    let job = runner.queue.try_recv().unwrap();
    drop(FillGuard::new(fills.clone(), job));
    assert_eq!(reader.wait_for_length().now_or_never(), Some(Err(FillError::Stopped)));
    assert_eq!(fills.in_flight(), 0);
}

#[test]
fn fill_without_readers_ends_beyond_the_limit() {
    let (fills, mut runner) = build(&config());
    let reader = reader_of(join(&fills, 1));
    let active = FillGuard::new(fills.clone(), runner.queue.try_recv().unwrap());
    assert!(active.abandoned(0).now_or_never().is_none(), "it has a reader");
    drop(reader);
    serve_range(&active);
    assert!(active.abandoned(MANY).now_or_never().is_none(), "it always goes on");
    assert!(active.abandoned(0).now_or_never().is_some());
    // The next request starts a new fill, which the end of the old one does not affect.
    let next = reader_of(join(&fills, 1));
    drop(active);
    assert_eq!(fills.in_flight(), 1);
    assert!(next.wait_for_length().now_or_never().is_none());
}

#[test]
fn prefetches_use_half_of_the_slots() {
    let (fills, mut runner) = build(&config());
    let now = Instant::now();
    let PrefetchResult::Started(prefetch) = fills.prefetch(id(1), now) else { panic!() };
    assert!(
        matches!(fills.prefetch(id(2), now), PrefetchResult::LimitReached),
        "the other half is reserved for requests"
    );
    let PrefetchResult::Joined(again) = fills.prefetch(id(1), now) else { panic!() };
    drop(again);
    let active = FillGuard::new(fills.clone(), runner.queue.try_recv().unwrap());
    assert!(active.abandoned(MANY).now_or_never().is_none());
    drop(prefetch);
    assert!(active.abandoned(MANY).now_or_never().is_some(), "even where others always go on");
    assert_eq!(fills.in_flight(), 0);
    drop(active);

    let PrefetchResult::Started(prefetch) = fills.prefetch(id(1), now) else { panic!() };
    let active = FillGuard::new(fills.clone(), runner.queue.try_recv().unwrap());
    let viewer = reader_of(join(&fills, 1));
    drop((prefetch, viewer));
    assert!(active.abandoned(MANY).now_or_never().is_some(), "its viewer has left too");
}

#[test]
fn complete_prefetch_is_kept_without_readers() {
    let (fills, mut runner) = build(&config());
    let PrefetchResult::Started(prefetch) = fills.prefetch(id(1), Instant::now()) else { panic!() };
    let active = FillGuard::new(fills, runner.queue.try_recv().unwrap());
    let partial = &active.job.partial;
    partial.claim_length(GROUP_LEN + 1).unwrap();
    let group = |index, bytes: Vec<u8>| Group { index, bytes: bytes.into() };
    assert!(partial.insert_group(group(0, vec![0; GROUP_LEN as usize]), &[]));
    assert!(active.abandoned(MANY).now_or_never().is_none(), "it has a reader");
    assert!(partial.insert_group(group(1, vec![0]), &[]));
    drop(prefetch);
    assert!(active.abandoned(0).now_or_never().is_none());
}

#[test]
fn stalled_fills_per_client_are_limited_when_crowded() {
    let (fills, mut runner) =
        build(&Config { parallel: 8, searches_per_source: 2, ..Config::default() });
    let mut join = joining(&fills);
    // While slots are free, no client is limited.
    let first_client: Vec<_> = std::iter::repeat_with(|| join(1))
        .map_while(|joined| match joined {
            JoinResult::Fill(reader) => Some(reader),
            JoinResult::ClientLimit => None,
            _ => panic!(),
        })
        .collect();
    assert_eq!(first_client.len(), 4);
    let others = [2, 2, 3].map(&mut join);
    assert!(others.iter().all(|joined| matches!(joined, JoinResult::Fill(_))));
    assert!(matches!(join(2), JoinResult::ClientLimit));
    // Fills with data and finished fills do not count.
    let jobs: Vec<_> = std::iter::from_fn(|| runner.queue.try_recv().ok()).collect();
    let second = jobs.iter().find(|job| job.partial.id() == id(6)).unwrap();
    second.partial.claim_length(1).unwrap();
    assert!(matches!(join(2), JoinResult::ClientLimit), "a claimed length is no data");
    let group = Group { index: 0, bytes: Bytes::from_static(b"x") };
    assert!(second.partial.insert_group(group, &[]));
    assert!(matches!(join(2), JoinResult::Fill(_)));
    assert!(matches!(join(1), JoinResult::Full));
    for job in jobs {
        drop(FillGuard::new(fills.clone(), job));
    }
    assert!(matches!(join(1), JoinResult::Fill(_)));
}

#[test]
fn full_table_preempts_client_with_most_stalled_fills() {
    let (fills, mut runner) =
        build(&Config { parallel: 6, searches_per_source: 3, ..Config::default() });
    let mut join = joining(&fills);
    let readers = [1, 1, 1, 2, 2, 2].map(&mut join).map(reader_of);
    let mut start_fill = || FillGuard::new(fills.clone(), runner.queue.try_recv().unwrap());
    let mut jobs: Vec<FillGuard> = (0..6).map(|_| start_fill()).collect();
    // The last blob of the second client has a source.
    jobs[5].job.partial.claim_length(1).unwrap();
    let group = Group { index: 0, bytes: Bytes::from_static(b"x") };
    assert!(jobs[5].job.partial.insert_group(group, &[]));
    assert!(matches!(join(2), JoinResult::Full), "no client has two more");
    assert!(matches!(join(3), JoinResult::Fill(_)));
    let preempted = Some(Err(FillError::Preempted));
    let results = readers.each_ref().map(|reader| reader.wait_for_length().now_or_never());
    assert_eq!(results, [preempted, None, None, None, None, Some(Ok(1))]);
    assert!(
        jobs[0].run_unless_abandoned(MANY, std::future::pending::<()>()).now_or_never()
            == Some(None)
    );
    assert_eq!(lock(&fills.0.state).fetching, 6);
    // The end of the preempted fill does not release a second slot.
    jobs.remove(0);
    assert_eq!(lock(&fills.0.state).fetching, 6);
    for host in 4..6 {
        assert!(matches!(join(host), JoinResult::Fill(_)), "some clients still have two");
    }
    assert!(matches!(join(6), JoinResult::Full), "each client has one");
    drop(jobs);
    (0..3).for_each(|_| drop(start_fill()));
    assert_eq!((fills.in_flight(), lock(&fills.0.state).fetching), (0, 0));
}

#[test]
fn slow_fill_counts_as_stalled() {
    let (fills, mut runner) =
        build(&Config { parallel: 4, searches_per_source: 2, ..Config::default() });
    let mut join = joining(&fills);
    let readers = [1, 2, 3, 4].map(&mut join).map(reader_of);
    let jobs: Vec<_> = std::iter::from_fn(|| runner.queue.try_recv().ok()).collect();
    for job in &jobs {
        job.partial.claim_length(100 * GROUP_LEN).unwrap();
        for index in 0..39 {
            let bytes = Bytes::from(vec![0; GROUP_LEN as usize]);
            assert!(job.partial.insert_group(Group { index, bytes }, &[]));
        }
    }
    let age = |nth: usize, seconds| jobs[nth].partial.age(Duration::from_secs(seconds));
    assert!(matches!(join(5), JoinResult::Full));
    // 39 groups are enough for 9 seconds, and too few for 10.
    age(0, 5);
    assert!(matches!(join(5), JoinResult::Full));
    age(2, 10);
    age(3, 11);
    let JoinResult::Fill(newcomer) = join(5) else { panic!("the third is stalled") };
    let ended = readers.each_ref().map(|reader| reader.wait_complete().now_or_never());
    assert_eq!(ended.map(|end| end.is_some()), [false, false, true, false]);
    // A fill that waits for memory preempts a slow one, and none that is fast enough.
    let free_memory = || lock(&fills.0.state).free_memory();
    free_memory();
    assert!(readers[3].wait_complete().now_or_never().is_none());
    jobs[1].partial.set_waiting_for_memory(true);
    free_memory();
    assert!(matches!(readers[3].wait_complete().now_or_never(), Some(Err(FillError::Preempted))));
    free_memory();
    assert!(readers[0].wait_complete().now_or_never().is_none());
    assert_eq!(lock(&fills.0.state).fetching, 3);
    drop(newcomer);
}

#[test]
fn abandoned_fills_are_limited() {
    let (fills, mut runner) = build(&Config { parallel: 8, ..Config::default() });
    let unread = 2;
    let mut guards = Vec::new();
    for n in 0..4 {
        let reader = reader_of(join(&fills, n));
        let active = FillGuard::new(fills.clone(), runner.queue.try_recv().unwrap());
        drop(reader);
        serve_range(&active);
        guards.push((active.abandoned(unread).now_or_never().is_some(), active));
    }
    assert_eq!(
        guards.iter().map(|(ended, _)| *ended).collect::<Vec<_>>(),
        [false, false, true, true]
    );
    // If a reader joins such a fill and leaves again, the limit still applies.
    let (_, first) = &guards[0];
    let mut first = std::pin::pin!(first.abandoned(unread));
    assert!(first.as_mut().now_or_never().is_none());
    let again = reader_of(join(&fills, 0));
    assert!(first.as_mut().now_or_never().is_none());
    let reader = reader_of(join(&fills, 4));
    let another = FillGuard::new(fills.clone(), runner.queue.try_recv().unwrap());
    drop(reader);
    serve_range(&another);
    assert!(another.abandoned(unread).now_or_never().is_none(), "two without readers");
    drop(again);
    assert!(first.now_or_never().is_some(), "it is the third now");
}

#[test]
fn client_with_most_stalled_fills_preempts_none() {
    let (fills, mut runner) = build(&Config { parallel: 4, ..Config::default() });
    let mut join = joining(&fills);
    let readers = [1, 2, 2, 2].map(&mut join).map(reader_of);
    let slow = runner.queue.try_recv().unwrap();
    slow.partial.age(Duration::from_secs(60));
    assert!(matches!(join(2), JoinResult::Full));
    assert!(readers[0].wait_for_length().now_or_never().is_none());
}

#[test]
fn absent_blob_is_looked_up_again_later() {
    let (fills, _runner) = build(&config());
    let now = Instant::now();
    let later = now + config().absent_for;
    lock(&fills.0.state).absent.insert(id(1), now);
    assert!(matches!(fills.join(id(1), None, None, false, now), JoinResult::RecentlyNotFound));
    assert!(matches!(fills.join(id(1), None, None, false, later), JoinResult::Fill(_)));
}

#[test]
fn negative_cache_is_bounded() {
    let (fills, _runner) = build(&Config { absent_table: 4, ..config() });
    let mut state = lock(&fills.0.state);
    for n in 0..100 {
        state.absent.insert(id(n), Instant::now());
        assert!(state.absent.until.len() <= 4);
    }
}
