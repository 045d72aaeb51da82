//! Fills: fetches of missing blobs, shared by all requests for them.
//!
//! A miss joins the blob's fill (`Fills::join`) and reads the [`PartialBlob`]: verified groups as
//! they arrive, then the end of the blob or an error. A fill is a task of the `Runner` and
//! independent of its readers. It ends when all of them leave early. If one has got its range, the
//! rest is fetched with prefetch priority, so that the blob can be cached; `fill.unread` limits this.
//!
//! A fill can be joined until its blob is in the cache, so a blob is never fetched twice in a row.
//! The limit on parallel fills counts only fetches. When the disk is slower than the network, blobs
//! that wait to be written fill `upstream.memory`, which slows fetching down and refuses no
//! requests.
//!
//! A request for a blob that does not exist causes a fill that finds nothing for as long as the
//! directory lookup takes. [`stalled`] limits such fills per client while slots are scarce, and
//! selects the fill to preempt when there are none.
//!
//! A prefetch (`Fills::prefetch`) is a fill too, and any request may join it. It ends if it is
//! cancelled before that.

mod queue;
mod stalled;

use crate::{
    cache::{AdmitError, AdmitRefusal, Cache},
    content::{BlobId, Manifest},
    metrics::Metrics,
    quota::ClientId,
    store::{Blob, inc_and_should_log},
    sync::lock,
    upstream::{BlobReader, Demand, FetchError, FillError, PartialBlob, Reservation, Upstream},
};
use lru::LruCache;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use stalled::StalledFills;
use std::{
    collections::HashMap,
    num::NonZeroUsize,
    pin::pin,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{MissedTickBehavior, interval, timeout},
};
use tokio_util::sync::CancellationToken;

/// Settings of fills: fetches of missing blobs, shared by all requests for them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Maximum number of missing blobs fetched in parallel; further misses are refused as busy,
    /// those of players over HTTP after `server.fill_wait`.
    /// Memory for their data, and for blobs that wait to be written, is limited by
    /// `upstream.memory`. Default: 64.
    #[schemars(extend("operator" = true, "follows_machine" = true))]
    pub parallel: usize,
    /// Maximum number of stalled fills per client (an IPv4 address, an IPv6 /64 or an overlay
    /// peer), enforced once half of `parallel` are in use. A fill is stalled while it has no data,
    /// or if it is slower than 64 KiB/s after 5 s. Further requests are refused as busy. Default:
    /// 8.
    pub searches_per_source: usize,
    /// Time for which a blob that no source has is not looked up again. Default: 2 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub absent_for: Duration,
    /// Maximum number of blobs remembered as absent. The default uses about 1 MB. Default: 10,000.
    pub absent_table: usize,
    /// Time that running fills get to complete at shutdown. Default: 3 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub drain_timeout: Duration,
    /// Announces cached blobs to the directory. Default: true.
    #[schemars(extend("operator" = true))]
    pub announce: bool,
    /// Maximum number of fills that continue without readers, to complete a blob of which a range was
    /// served; further ones end. Otherwise a client
    /// that sends requests and leaves could use up the downlink. Default: 8.
    pub unread: usize,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            parallel: 64,
            searches_per_source: 8,
            absent_for: Duration::from_secs(2),
            absent_table: 10_000,
            drain_timeout: Duration::from_secs(3),
            announce: true,
            unread: 8,
        }
    }
}

/// Interval of the check for fills that wait for memory which stalled fills hold.
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Result of joining a fill.
pub(crate) enum JoinResult {
    /// Reader of the partial blob.
    Fill(BlobReader),
    /// No source had the blob a moment ago.
    RecentlyNotFound,
    /// The maximum number of fills is reached.
    Full,
    /// The client has reached its maximum number of stalled fills.
    ClientLimit,
    /// The service is shutting down.
    Closed,
}

/// Result of a prefetch.
pub(crate) enum PrefetchResult {
    /// A new fill was started.
    Started(BlobReader),
    /// An existing fill was joined.
    Joined(BlobReader),
    /// The limit on prefetches is reached; try again later.
    LimitReached,
    /// No source had the blob a moment ago, or the service is shutting down.
    Absent,
}

/// Starts and joins fills. Clones share them.
#[derive(Clone)]
pub(crate) struct Fills(Arc<Shared>);

struct Shared {
    state: Mutex<State>,
    parallel: usize,
    /// Held by the first of the requests that wait for a slot.
    waiting: tokio::sync::Mutex<()>,
    /// Queue to the runner. It holds the maximum number of fills, and as many that were preempted
    /// before the runner took them, so a counted fill always finds space.
    jobs: mpsc::Sender<Job>,
}

struct State {
    /// Running fills: at most `parallel` that fetch, and those that wait to be written. Each of the
    /// latter holds at least 16 KiB of `upstream.memory`, so there are at most 16,384 at its
    /// default, with 32 MiB of tasks.
    active: HashMap<BlobId, Arc<PartialBlob>>,
    /// Number of fills that are still fetching.
    fetching: usize,
    stalled: StalledFills,
    absent: NegativeCache,
    closed: bool,
}

impl State {
    /// Preempts a stalled fill for `client`, and returns whether there was one. It ends by itself.
    fn preempt_for(&mut self, client: ClientId) -> bool {
        while let Some(partial) = self.stalled.select_victim(client) {
            // If the selected fill has just made progress, another one is selected.
            if self.preempt(&partial) {
                return true;
            }
        }
        false
    }

    /// Preempts a long stalled fill that holds memory while another fill waits for memory.
    fn free_memory(&mut self) {
        if self.active.values().any(|partial| partial.is_waiting_for_memory())
            && let Some(partial) = self.stalled.select_memory_victim()
        {
            self.preempt(&partial);
        }
    }

    fn preempt(&mut self, partial: &PartialBlob) -> bool {
        let preempted = partial.try_preempt();
        self.fetching = self.fetching.saturating_sub(usize::from(preempted));
        preempted
    }

    /// Number of unfinished fills without readers.
    fn unread(&self) -> usize {
        let unread =
            |partial: &&Arc<PartialBlob>| partial.reader_count() == 0 && partial.is_unfinished();
        self.active.values().filter(unread).count()
    }
}

/// Negative cache: blobs that no source had.
struct NegativeCache {
    ttl: Duration,
    /// Expiry times by blob. Bounded: 10,000 entries of about 100 bytes are 1 MB. The oldest are
    /// evicted first.
    until: LruCache<BlobId, Instant>,
}

impl NegativeCache {
    fn contains(&self, id: BlobId, now: Instant) -> bool {
        self.until.peek(&id).is_some_and(|until| now < *until)
    }

    fn insert(&mut self, id: BlobId, now: Instant) {
        self.until.put(id, now + self.ttl);
    }
}

struct Job {
    partial: Arc<PartialBlob>,
    /// The range that the first request wants to read, which is fetched first.
    range: Option<(u64, u64)>,
}

/// Creates the handle and its runner.
pub(crate) fn build(config: &Config) -> (Fills, Runner) {
    let parallel = config.parallel.max(1);
    let (jobs, queue) = mpsc::channel(parallel.saturating_mul(2));
    let capacity = NonZeroUsize::new(config.absent_table).unwrap_or(NonZeroUsize::MIN);
    let absent = NegativeCache { ttl: config.absent_for, until: LruCache::sparse(capacity) };
    let stalled = StalledFills::new(config.searches_per_source);
    let active = HashMap::new();
    let state = Mutex::new(State { active, fetching: 0, stalled, absent, closed: false });
    let fills =
        Fills(Arc::new(Shared { state, parallel, waiting: tokio::sync::Mutex::default(), jobs }));
    (fills.clone(), Runner { fills, queue, config: config.clone() })
}

impl Fills {
    /// Joins the fill of a blob, or starts one that begins with `range`. While the fill is stalled,
    /// it counts against the quota of `client`. Sources receive prefetch requests while all requests
    /// for the blob are prefetches.
    pub(crate) fn join(
        &self,
        id: BlobId,
        range: Option<(u64, u64)>,
        client: Option<ClientId>,
        prefetch: bool,
        now: Instant,
    ) -> JoinResult {
        let demand = if prefetch { Demand::Prefetch } else { Demand::Viewer };
        let mut state = lock(&self.0.state);
        if state.closed {
            return JoinResult::Closed;
        }
        if let Some(partial) = state.active.get(&id) {
            return JoinResult::Fill(partial.request(demand, range));
        }
        if state.absent.contains(id, now) {
            return JoinResult::RecentlyNotFound;
        }
        if state.fetching >= self.0.parallel {
            let may_preempt = |client| state.stalled.has_quota(client) && state.preempt_for(client);
            if !client.is_some_and(may_preempt) {
                return JoinResult::Full;
            }
        }
        let scarce = state.fetching * 2 >= self.0.parallel;
        if scarce && client.is_some_and(|client| !state.stalled.has_quota(client)) {
            return JoinResult::ClientLimit;
        }
        let partial = PartialBlob::new(id);
        let reader = partial.request(demand, range);
        if self.begin(&mut state, Arc::clone(&partial), range).is_none() {
            return JoinResult::Full;
        }
        if let Some(client) = client {
            state.stalled.insert(client, &partial);
        }
        JoinResult::Fill(reader)
    }

    /// Starts the fill of a blob without a request for it, or joins the existing one. At least half
    /// of the slots are reserved for requests. The fill ends if its reader is dropped before a
    /// request joins.
    pub(crate) fn prefetch(&self, id: BlobId, now: Instant) -> PrefetchResult {
        let mut state = lock(&self.0.state);
        if let Some(partial) = state.active.get(&id) {
            return PrefetchResult::Joined(partial.new_reader());
        }
        if state.closed || state.absent.contains(id, now) {
            return PrefetchResult::Absent;
        }
        if (state.fetching + 1) * 2 > self.0.parallel {
            return PrefetchResult::LimitReached;
        }
        self.begin(&mut state, PartialBlob::new(id), None)
            .map_or(PrefetchResult::LimitReached, PrefetchResult::Started)
    }

    fn begin(
        &self,
        state: &mut State,
        partial: Arc<PartialBlob>,
        range: Option<(u64, u64)>,
    ) -> Option<BlobReader> {
        let reader = partial.new_reader();
        self.0.jobs.try_send(Job { partial: Arc::clone(&partial), range }).ok()?;
        state.active.insert(partial.id(), partial);
        state.fetching += 1;
        Some(reader)
    }

    /// Used fill slots in percent.
    pub(crate) fn taken_percent(&self) -> u64 {
        let percent = lock(&self.0.state).fetching.saturating_mul(100) / self.0.parallel;
        u64::try_from(percent).unwrap_or(u64::MAX)
    }

    /// Whether the service is shutting down.
    pub(crate) fn closed(&self) -> bool {
        lock(&self.0.state).closed
    }

    /// Number of fills, including those that wait to be written.
    pub(crate) fn in_flight(&self) -> usize {
        lock(&self.0.state).active.len()
    }
}

/// Runs the fills.
pub(crate) struct Runner {
    fills: Fills,
    queue: mpsc::Receiver<Job>,
    config: Config,
}

/// Fetches blobs from other nodes. Tests replace it.
pub(crate) trait Fetcher: Send + Sync + 'static {
    /// See [`Upstream::fetch`].
    fn fetch(
        &self,
        partial: &PartialBlob,
        range: Option<(u64, u64)>,
    ) -> impl Future<Output = Result<(Arc<Blob>, Reservation), FetchError>> + Send;
}

impl Fetcher for Upstream {
    async fn fetch(
        &self,
        partial: &PartialBlob,
        range: Option<(u64, u64)>,
    ) -> Result<(Arc<Blob>, Reservation), FetchError> {
        Self::fetch(self, partial, range).await
    }
}

/// Dependencies of a fill.
pub(crate) struct Deps<U = Upstream> {
    pub(crate) upstream: Arc<U>,
    pub(crate) cache: Arc<Cache>,
    pub(crate) on_fetched: OnFetched,
    pub(crate) metrics: Metrics,
}

/// Receives each blob that was fetched on request.
pub(crate) type OnFetched = Box<dyn Fn(&Arc<Blob>) + Send + Sync>;

impl Runner {
    /// Runs until `stop`. Then running fills get `drain_timeout` to complete, and the rest is
    /// cancelled.
    pub(crate) async fn run(mut self, deps: Deps, stop: CancellationToken) {
        let deps = Arc::new(deps);
        let mut running = JoinSet::new();
        let indexing = {
            let deps = Arc::clone(&deps);
            running.spawn(async move { deps.upstream.index_cached_manifests().await })
        };
        let mut memory_check = interval(MEMORY_CHECK_INTERVAL);
        memory_check.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = stop.cancelled() => break,
                _ = memory_check.tick() => lock(&self.fills.0.state).free_memory(),
                Some(job) = self.queue.recv() => {
                    let active = FillGuard::new(self.fills.clone(), job);
                    running.spawn(fill(active, Arc::clone(&deps), self.config.unread));
                }
                // The panic hook has reported a panic, and the fill's guard has notified its
                // readers.
                Some(_) = running.join_next(), if !running.is_empty() => {}
            }
        }
        self.close().await;
        indexing.abort();
        let finish = async { while running.join_next().await.is_some() {} };
        if timeout(self.config.drain_timeout, finish).await.is_err() {
            tracing::debug!(
                target: "nsn::shards", fills = running.len(),
                "fills cancelled at shutdown"
            );
        }
        running.shutdown().await;
    }

    /// Refuses new fills and ends the queued ones.
    async fn close(&mut self) {
        lock(&self.fills.0.state).closed = true;
        self.queue.close();
        while let Some(job) = self.queue.recv().await {
            drop(FillGuard::new(self.fills.clone(), job));
        }
    }
}

/// Guard of a running fill. Dropping it removes the fill from the table and notifies its readers.
struct FillGuard {
    fills: Fills,
    job: Job,
    fetching: bool,
    /// What readers get if the blob is incomplete when the guard is dropped.
    error: FillError,
}

impl FillGuard {
    fn new(fills: Fills, job: Job) -> Self {
        Self { fills, job, fetching: true, error: FillError::Stopped }
    }

    /// Ends the fill after a failed fetch. It leaves the table before its readers get the error, so
    /// that their next request starts a new fill.
    fn fail(mut self, error: FetchError) {
        self.error = FillError::Fetch(error);
    }

    /// The fetch is complete; the blob waits to be written.
    fn fetched(&mut self) {
        let mut state = lock(&self.fills.0.state);
        let fetching_count = self.fetching_count();
        state.fetching = state.fetching.saturating_sub(fetching_count);
        self.fetching = false;
    }

    /// 1 if the fill counts as fetching: its fetch is running and it was not preempted. The caller
    /// must hold the state lock.
    fn fetching_count(&self) -> usize {
        usize::from(self.fetching && !self.job.partial.was_preempted())
    }

    /// Waits for `fetch`. Returns `None` if the fill was abandoned or preempted; it cannot be
    /// joined any more then. It is abandoned if it has no readers, is incomplete, and has served no
    /// request or more than `unread` fills have no readers.
    async fn run_unless_abandoned<T>(
        &self,
        unread: usize,
        fetch: impl Future<Output = T>,
    ) -> Option<T> {
        tokio::select! {
            biased;
            fetched = fetch => Some(fetched),
            () = self.abandoned(unread) => None,
            () = self.job.partial.failed() => None,
        }
    }

    async fn abandoned(&self, unread: usize) {
        loop {
            self.job.partial.wait_for_no_readers().await;
            match self.try_abandon(unread) {
                Some(true) => return,
                // A reader may never join, and then the fetch completes.
                Some(false) => self.job.partial.wait_for_reader().await,
                None => {}
            }
        }
    }

    /// Whether the fill is abandoned because it has no readers, and then removes it from the table.
    /// `None` if it has readers.
    fn try_abandon(&self, unread: usize) -> Option<bool> {
        let partial = &self.job.partial;
        // Requests join under this lock, so the number of readers cannot change before the removal.
        let mut state = lock(&self.fills.0.state);
        if partial.reader_count() > 0 {
            return None;
        }
        // The reader of a prefetch leaves when the blob is complete, which may be before the fetch
        // returns.
        let complete = partial.received_groups().is_some_and(|(received, total)| received == total);
        let continues = complete || (partial.has_served() && state.unread() <= unread);
        if !continues {
            state.active.remove(&partial.id());
        }
        Some(!continues)
    }
}

impl Drop for FillGuard {
    fn drop(&mut self) {
        let mut state = lock(&self.fills.0.state);
        let id = self.job.partial.id();
        // An abandoned fill was removed before, and the table may have its successor.
        if state.active.get(&id).is_some_and(|other| Arc::ptr_eq(other, &self.job.partial)) {
            state.active.remove(&id);
        }
        state.fetching = state.fetching.saturating_sub(self.fetching_count());
        // Under the lock, so that the slot cannot be taken from this fill again by preemption.
        self.job.partial.fail(self.error);
    }
}

async fn fill<U: Fetcher>(mut active: FillGuard, deps: Arc<Deps<U>>, unread: usize) {
    let partial = Arc::clone(&active.job.partial);
    let id = partial.id();
    deps.cache.discover(id).await;
    // The request may have missed the cache just before the previous fill of this blob completed.
    if deps.cache.len_of(id).is_some()
        && let Some(Some(whole)) = deps.cache.disk().unless_slow(deps.cache.whole(id)).await
    {
        partial.complete_with(whole);
        return;
    }
    let fetched = {
        let fetch = pin!(deps.upstream.fetch(&partial, active.job.range));
        active.run_unless_abandoned(unread, fetch).await
    };
    let Some(fetched): Option<Result<(Arc<Blob>, Reservation), _>> = fetched else {
        // Releases the slot before the metric changes, so that tests can rely on the order.
        drop(active);
        let Metrics { fills_abandoned_total, fills_displaced_total, .. } = &deps.metrics;
        let counter =
            if partial.was_preempted() { fills_displaced_total } else { fills_abandoned_total };
        counter.inc();
        return;
    };
    let (whole, reservation) = match fetched {
        Ok(fetched) => fetched,
        Err(error) => {
            if error == FetchError::NotFound {
                lock(&active.fills.0.state).absent.insert(id, Instant::now());
            }
            return active.fail(error);
        }
    };
    if Manifest::has_manifest_prefix(whole.bytes(), whole.len()) {
        // Its shards may be found now, even if the directory does not list them.
        lock(&active.fills.0.state).absent.until.clear();
    }
    active.fetched();
    if !partial.is_unrequested() {
        (deps.on_fetched)(&whole);
    }
    let written = deps.cache.admit(whole).await;
    drop(reservation);
    match written {
        Ok(()) => {}
        // Not failures: other blobs are requested more often, which the cache counts, the
        // operator has purged the blob, or the node has just started.
        Err(
            AdmitError::Refused { refused: AdmitRefusal::Unwanted, .. }
            | AdmitError::Purged
            | AdmitError::Indexing,
        ) => {}
        Err(error) => {
            if inc_and_should_log(&deps.metrics.cache_write_failures_total) {
                tracing::warn!(
                    target: "nsn::shards", blob = %id, %error,
                    "cannot write a fetched blob to the cache; it is still served"
                );
            }
        }
    }
}

#[cfg(test)]
mod interleaved;
#[cfg(test)]
mod tests;
