//! Concurrent requests for a few blobs, in orders that shuttle chooses.
//!
//! The fills are real, and only the fetches are simulated: they deliver, fail or find nothing after
//! some steps. Tasks yield before each lock of this crate and at each wait, so shuttle controls the
//! interleaving.
//!
//! One test has no cache, and fetches may fail. The other uses the real cache, and all fetches
//! succeed. The cache's disk operations yield too; `nsn-store` tests the order of its locks.

use super::*;
use crate::{
    body::Body,
    cache::{self, PolicyKind},
    store::{self, BlobStore, DiskExecutor},
    sync::SteppingGuard,
    tests::world,
    upstream::MemoryBudget,
    wire::{GROUP_LEN, Group, Outboard},
};
use bytes::Bytes;
use shuttle::{
    future::{JoinHandle, block_on, spawn, yield_now},
    rand::{Rng, thread_rng},
    scheduler::RandomScheduler,
};
use std::{
    iter::zip,
    path::Path,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
};

/// Two groups per blob.
const LEN: usize = 20_000;
const BLOBS: usize = 3;

/// The blobs, and the number of running fetches of each.
struct World {
    blobs: [(Arc<Blob>, AtomicUsize); BLOBS],
    fills: Fills,
    unread: usize,
}

/// One group of a blob.
fn group(whole: &Blob, index: u32) -> Group {
    let at = (index * GROUP_LEN) as usize;
    Group { index, bytes: whole.bytes().slice(at..LEN.min(at + GROUP_LEN as usize)) }
}

fn blobs() -> [Arc<Blob>; BLOBS] {
    std::array::from_fn(|n| {
        let (id, bytes) = world::blob(LEN, n as u64);
        let bytes = Bytes::from(bytes);
        let outboard = Outboard::from_blob(&bytes).unwrap();
        Arc::new(Blob::new(id, bytes, outboard).unwrap())
    })
}

/// A running fetch.
struct Fetching<'a>(&'a AtomicUsize);

impl<'a> Fetching<'a> {
    fn begin(count: &'a AtomicUsize) -> Self {
        assert_eq!(count.fetch_add(1, Relaxed), 0, "a blob has one fetch at a time");
        Self(count)
    }
}

impl Drop for Fetching<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl World {
    fn new(blobs: &[Arc<Blob>; BLOBS], fills: Fills) -> Self {
        let blobs = blobs.each_ref().map(|whole| (Arc::clone(whole), AtomicUsize::new(0)));
        // No fill continues without readers, or one, or all.
        let unread = [0, 1, BLOBS][thread_rng().gen_range(0..3)];
        Self { blobs, fills, unread }
    }

    fn id(&self, n: usize) -> BlobId {
        self.blobs[n].0.id()
    }

    /// A simulated upstream: delivers group by group, and may fail.
    async fn fetch(&self, partial: &PartialBlob) -> Result<Arc<Blob>, FetchError> {
        let (whole, count) = self.blobs.iter().find(|(blob, _)| blob.id() == partial.id()).unwrap();
        let _fetching = Fetching::begin(count);
        let fails_after = thread_rng().gen_range(0..6);
        for index in 0..2 {
            yield_now().await;
            if index == fails_after {
                return Err(FetchError::Failed);
            }
            partial.claim_length(whole.len()).unwrap();
            assert!(partial.insert_group(group(whole, index), &[]) || partial.was_preempted());
        }
        partial.complete_with(Arc::clone(whole));
        // The fetch may do some work after the blob is complete.
        yield_now().await;
        Ok(Arc::clone(whole))
    }

    /// Runs a fill like [`fill`], but without a cache.
    async fn fill(&self, mut active: FillGuard) {
        let partial = Arc::clone(&active.job.partial);
        match active.run_unless_abandoned(self.unread, self.fetch(&partial)).await {
            None => {
                assert!(partial.assemble().is_none(), "a complete blob is kept");
                let continues =
                    partial.has_served() && self.unread == BLOBS && !partial.was_preempted();
                assert!(!continues, "a blob that has served a request is fetched to the end");
            }
            Some(Err(error)) => active.fail(error),
            Some(Ok(_)) => {
                active.fetched();
                // The blob is being written.
                yield_now().await;
            }
        }
    }

    /// Reads a blob to the end, and checks the result.
    async fn read(&self, reader: BlobReader, n: usize) {
        if reader.wait_for_length().await.is_ok() {
            yield_now().await;
        }
        match reader.wait_complete().await {
            Ok(read) => assert_eq!(read.bytes(), self.blobs[n].0.bytes()),
            Err(FillError::Stopped) => {
                assert!(self.fills.closed(), "a fill with readers is not abandoned")
            }
            Err(FillError::Fetch(_)) => {
                if let Some(next) = lock(&self.fills.0.state).active.get(&self.id(n)) {
                    let has_failed = !next.is_unfinished() && next.assemble().is_none();
                    assert!(!has_failed || next.was_preempted(), "a retry joins no failed fill");
                }
            }
            Err(FillError::Preempted) => {}
        }
    }

    /// A request for a blob, in one of three ways.
    async fn request(&self, nth: usize) {
        let (n, now) = (nth % BLOBS, Instant::now());
        // One client has few requests and the other many, which are preempted when slots are
        // scarce.
        let client =
            Some(ClientId::at([10, 0, 0, if nth.is_multiple_of(4) { 1 } else { 2 }].into()));
        match nth / BLOBS % 3 {
            // Reads to the end.
            0 => {
                if let JoinResult::Fill(reader) =
                    self.fills.join(self.id(n), None, client, false, now)
                {
                    self.read(reader, n).await;
                }
            }
            // Leaves at once, or when the first group has arrived.
            1 => {
                if let JoinResult::Fill(reader) =
                    self.fills.join(self.id(n), None, client, false, now)
                    && thread_rng().gen_bool(0.5)
                {
                    let _ = reader.wait_for_length().await;
                }
            }
            // A prefetch, which may be cancelled.
            _ => {
                if let PrefetchResult::Started(reader) | PrefetchResult::Joined(reader) =
                    self.fills.prefetch(self.id(n), now)
                    && thread_rng().gen_bool(0.5)
                {
                    self.read(reader, n).await;
                }
            }
        }
    }
}

/// Takes jobs until it is stopped, like the runner.
async fn run<F: Future<Output = ()> + Send + 'static>(
    mut runner: Runner,
    stop: CancellationToken,
    fill: impl Fn(FillGuard) -> F,
) {
    let mut running: Vec<JoinHandle<()>> = Vec::new();
    loop {
        let job = tokio::select! {
            biased;
            () = stop.cancelled() => break,
            Some(job) = runner.queue.recv() => job,
        };
        running.push(spawn(fill(FillGuard::new(runner.fills.clone(), job))));
    }
    runner.close().await;
    for fill in running {
        fill.await.unwrap();
    }
}

#[test]
fn every_reader_ends_and_no_fetch_is_duplicated() {
    let blobs = blobs();
    let check = move || {
        let _stepping = SteppingGuard::new(shuttle::thread::yield_now);
        // One slot less than there are blobs.
        let (fills, runner) = build(&Config { parallel: 2, ..Config::default() });
        let world = Arc::new(World::new(&blobs, fills));
        block_on(async {
            let stop = CancellationToken::new();
            let runner_world = Arc::clone(&world);
            let running = spawn(run(runner, stop.clone(), move |active| {
                let world = Arc::clone(&runner_world);
                async move { world.fill(active).await }
            }));
            let requests: Vec<JoinHandle<()>> = (0..12)
                .map(|nth| {
                    let world = Arc::clone(&world);
                    spawn(async move { world.request(nth).await })
                })
                .collect();
            // The service stops while requests are running, or after all of them.
            for _ in 0..thread_rng().gen_range(0..100) {
                yield_now().await;
            }
            stop.cancel();
            for request in requests {
                request.await.unwrap();
            }
            running.await.unwrap();
        });
        let state = lock(&world.fills.0.state);
        assert_eq!((state.active.len(), state.fetching), (0, 0));
        assert!(state.closed);
    };
    let mut config = shuttle::Config::new();
    config.stack_size = 256 * 1024;
    shuttle::Runner::new(RandomScheduler::new(2000), config).run(check);
}

/// A source of all blobs that counts its fetches.
struct Sources {
    blobs: [Arc<Blob>; BLOBS],
    fetched: [AtomicUsize; BLOBS],
    memory: MemoryBudget,
}

impl Fetcher for Sources {
    async fn fetch(
        &self,
        partial: &PartialBlob,
        _: Option<(u64, u64)>,
    ) -> Result<(Arc<Blob>, Reservation), FetchError> {
        let (whole, count) =
            zip(&self.blobs, &self.fetched).find(|(whole, _)| whole.id() == partial.id()).unwrap();
        count.fetch_add(1, Relaxed);
        partial.claim_length(whole.len()).unwrap();
        let reservation = self.memory.reserve(whole.len()).await;
        for index in 0..2 {
            yield_now().await;
            assert!(partial.insert_group(group(whole, index), &[]));
        }
        partial.complete_with(Arc::clone(whole));
        yield_now().await;
        Ok((Arc::clone(whole), reservation))
    }
}

/// Looks into the cache and then reads the fill by group, like a viewer's request.
async fn view(cache: &Cache, fills: &Fills, blob: &Blob) {
    let id = blob.id();
    if let Some(whole) = cache.whole(id).await {
        return assert_eq!(whole.bytes(), blob.bytes());
    }
    let JoinResult::Fill(reader) = fills.join(id, None, None, false, Instant::now()) else {
        panic!("there is a slot for each");
    };
    assert_eq!(reader.wait_for_length().await, Ok(blob.len()));
    let body = Body::Partial(reader);
    let mut next = 0;
    while let groups = body.groups(next, 2).await.unwrap()
        && !groups.is_empty()
    {
        for bytes in groups {
            assert_eq!(bytes, group(blob, next).bytes);
            next += 1;
        }
    }
    assert_eq!(next, 2);
}

/// A cache whose disk operations yield, and its files.
fn cache(root: &Path, metrics: &store::Metrics) -> Cache {
    // The files are in memory, so no disk space has to stay free.
    let config = store::Config { reserve: 0, ..store::Config::default() };
    let files = BlobStore::new(root.to_owned(), &config, DiskExecutor::stepping(metrics.clone()));
    let config = cache::Config {
        capacity: 1 << 20,
        min_capacity: 20_000,
        free_headroom: 1000,
        policy: PolicyKind::Lru,
        memory: 0,
        writers: 2,
        ..cache::Config::default()
    };
    Cache::new(files, &config, metrics.clone())
}

/// A folder in memory, where syncing is free, if there is one.
fn memory_folder() -> &'static Path {
    let memory = Path::new("/dev/shm");
    if memory.is_dir() { memory } else { Path::new("/tmp") }
}

#[test]
fn cached_blobs_were_fetched_once() {
    let blobs = blobs();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let check = move || {
        let _clock = runtime.enter();
        let root = tempfile::tempdir_in(memory_folder()).unwrap();
        let metrics = Metrics::unregistered();
        let cache = cache(root.path(), &metrics.store);
        let (fills, runner) = build(&Config::default());
        let deps = Arc::new(Deps {
            upstream: Arc::new(Sources {
                blobs: blobs.clone(),
                fetched: Default::default(),
                memory: MemoryBudget::new(1 << 20),
            }),
            cache: Arc::new(cache),
            on_fetched: Box::new(|_| ()),
            metrics,
        });
        let _stepping = SteppingGuard::new(shuttle::thread::yield_now);
        block_on(async {
            let _lock = deps.cache.open_empty().await.unwrap();
            let stop = CancellationToken::new();
            let runner_deps = Arc::clone(&deps);
            let running = spawn(run(runner, stop.clone(), move |active| {
                fill(active, Arc::clone(&runner_deps), BLOBS)
            }));
            let viewers: Vec<JoinHandle<()>> = (0..9)
                .map(|n| {
                    let (deps, fills) = (Arc::clone(&deps), fills.clone());
                    spawn(async move {
                        view(&deps.cache, &fills, &deps.upstream.blobs[n % BLOBS]).await;
                    })
                })
                .collect();
            for viewer in viewers {
                viewer.await.unwrap();
            }
            stop.cancel();
            running.await.unwrap();
        });
        let fetched = deps.upstream.fetched.each_ref().map(|count| count.load(Relaxed));
        assert_eq!(fetched, [1; BLOBS]);
        assert!(blobs.iter().all(|blob| deps.cache.len_of(blob.id()).is_some()));
        assert_eq!((fills.in_flight(), lock(&fills.0.state).fetching), (0, 0));
    };
    let mut config = shuttle::Config::new();
    config.stack_size = 1024 * 1024;
    shuttle::Runner::new(RandomScheduler::new(300), config).run(check);
}
