//! Runs the prefetcher: carries out what the planner decides.

use super::{
    BlobRead, Config, PrefetchInbox, PrefetchRefusal, Pressure, count_refusal,
    plan::{
        BlobKind, CacheView, FetchOutcome, NextAction, PrefetchItem, PrefetchPlanner,
        PrefetchTrigger,
    },
};
use crate::{
    cache::Cache,
    content::{BlobId, Manifest},
    fill::{Fills, PrefetchResult},
    judge::Judge,
    metrics::Metrics,
    playback::ReadAhead,
    store::{Blob, Origin, films::Films},
    upstream::{BlobReader, FillError},
};
use nsn_base::clock::next_tick;
use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    task::JoinSet,
    time::{interval_at, sleep_until},
};
use tokio_util::sync::CancellationToken;

/// Interval at which utilisation is checked while prefetches are queued.
const UTILISATION_INTERVAL: Duration = Duration::from_millis(100);

/// Interval at which the upload rate is measured.
const UPLOAD_RATE_INTERVAL: Duration = Duration::from_secs(1);

/// The prefetcher. One task, plus one for each of `warm.parallel` fetches and one for reading a
/// manifest from the cache.
pub(crate) struct Runner {
    pub(crate) inbox: PrefetchInbox,
    pub(crate) films: Arc<Films>,
    pub(crate) fills: Fills,
    pub(crate) cache: Arc<Cache>,
    pub(crate) origin: Option<Arc<Origin>>,
    pub(crate) pressure: Box<dyn Fn() -> Pressure + Send + Sync>,
    pub(crate) config: Config,
    pub(crate) metrics: Metrics,
    pub(crate) judge: Arc<Judge>,
}

/// Result of a task.
enum TaskResult {
    Fetched {
        id: BlobId,
        started_fill: bool,
        kind: BlobKind,
        end: End,
    },
    /// A blob of the cache was checked for a manifest; `None` if it could not be read.
    Checked {
        id: BlobId,
        manifest: Option<Option<Manifest>>,
    },
}

enum End {
    Whole(Arc<Blob>),
    /// The blob has this length, which is more than expected.
    TooLong(u32),
    Failed(FillError),
    /// Cancelled because of overload, or because its viewer has left.
    Cancelled,
}

/// The running tasks.
struct PrefetchTasks {
    tasks: JoinSet<TaskResult>,
    /// Cancels each running fetch.
    cancel: HashMap<BlobId, CancellationToken>,
    /// Whether a blob of the cache is being checked.
    is_checking: bool,
}

/// The stores of this node.
struct LocalStores<'a> {
    cache: &'a Cache,
    origin: Option<&'a Origin>,
    judge: &'a Judge,
}

impl CacheView for LocalStores<'_> {
    fn holds(&self, id: BlobId) -> bool {
        let in_origin =
            self.origin.is_some_and(|origin| origin.len_of(id).is_some() && origin.is_present());
        // A blob that is not served is not fetched, as if it was stored already.
        in_origin || self.cache.len_of(id).is_some() || !self.judge.is_offered(id)
    }

    fn would_admit_to_disk(&self, id: BlobId, len: u32) -> bool {
        self.cache.would_admit_to_disk(id, len)
    }

    fn fits_in_memory(&self, len: u32) -> bool {
        self.cache.fits_in_memory(len)
    }

    fn capacity(&self) -> u64 {
        self.cache.status().capacity
    }
}

impl Runner {
    /// Runs until `stop`.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let mut plan = PrefetchPlanner::new(self.config.clone(), Instant::now());
        plan.films = Arc::clone(&self.films);
        let mut running =
            PrefetchTasks { tasks: JoinSet::new(), cancel: HashMap::new(), is_checking: false };
        let mut last_expiry = Instant::now();
        let mut upload_timer = interval_at(next_tick(UPLOAD_RATE_INTERVAL), UPLOAD_RATE_INTERVAL);
        loop {
            let wake = self
                .start_due(&mut plan, &mut running)
                .unwrap_or(last_expiry + self.config.judge_every);
            self.metrics.prefetch_unread_bytes.set(plan.unread());
            tokio::select! {
                () = stop.cancelled() => break,
                Some(announced) = self.inbox.announced.recv() => {
                    if let Err(reason) = plan.announced(&announced, &self.stores(), Instant::now()) {
                        count_refusal(&self.metrics, reason);
                    }
                }
                Some(BlobRead { id, ahead }) = self.inbox.read.recv() => match ahead {
                    Some(ahead) => self.on_read(id, &ahead, &mut plan, &mut running),
                    None => self.count_use(plan.record_use(id)),
                },
                Some(whole) = self.inbox.manifests.recv() => {
                    self.learn(whole.id(), Manifest::decode(whole.bytes()).ok().as_ref(), &mut plan);
                }
                // The panic hook has reported the panic. The planner would count the fetch as
                // running forever, so the service restarts instead.
                Some(done) = running.tasks.join_next(), if !running.tasks.is_empty() => match done {
                    Ok(done) => self.on_done(done, &mut plan, &mut running),
                    Err(_) => break,
                },
                _ = upload_timer.tick() => {
                    plan.record_sent(self.metrics.bytes_sent_total.get(), Instant::now());
                }
                () = sleep_until(wake.into()) => {}
            }
            let now = Instant::now();
            if now.saturating_duration_since(last_expiry) >= self.config.judge_every {
                last_expiry = now;
                let wasted = u64::try_from(plan.expire_unread(&self.stores(), now)).unwrap_or(0);
                self.metrics.prefetches_wasted_total.inc_by(wasted);
            }
        }
        running.tasks.shutdown().await;
    }

    fn stores(&self) -> LocalStores<'_> {
        LocalStores { cache: &self.cache, origin: self.origin.as_deref(), judge: &self.judge }
    }

    /// Starts the prefetches that are due. Returns when to check again; `None` if nothing is
    /// queued.
    fn start_due(
        &self,
        plan: &mut PrefetchPlanner,
        running: &mut PrefetchTasks,
    ) -> Option<Instant> {
        for id in plan.take_abandoned() {
            running.cancel.get(&id).inspect(|fetch| fetch.cancel());
        }
        if plan.is_idle() {
            return None;
        }
        let now = Instant::now();
        let next_check = now + UTILISATION_INTERVAL;
        let Pressure { percent: utilisation, sheds_prefetches } = (self.pressure)();
        if sheds_prefetches {
            for _ in 0..plan.shed() {
                count_refusal(&self.metrics, PrefetchRefusal::Busy);
            }
            running.cancel.values().for_each(CancellationToken::cancel);
            return Some(next_check);
        }
        loop {
            match plan.next(&self.stores(), utilisation, now) {
                NextAction::Refused(reason) => count_refusal(&self.metrics, reason),
                NextAction::Fetch(item) => {
                    if !self.start(item, plan, running, now) {
                        return Some(next_check);
                    }
                }
                NextAction::At(at) => return Some(at.min(next_check)),
                NextAction::Full | NextAction::Nothing => return Some(next_check),
            }
        }
    }

    /// Starts a fetch; `false` if it must wait for other fills.
    fn start(
        &self,
        item: PrefetchItem,
        plan: &mut PrefetchPlanner,
        running: &mut PrefetchTasks,
        now: Instant,
    ) -> bool {
        let PrefetchItem { id, len, kind, trigger, .. } = item;
        let (reader, started_fill) = match self.fills.prefetch(id, now) {
            PrefetchResult::Started(reader) => (reader, true),
            PrefetchResult::Joined(reader) => (reader, false),
            PrefetchResult::LimitReached => {
                plan.put_back(id);
                return false;
            }
            PrefetchResult::Absent => {
                count_refusal(&self.metrics, PrefetchRefusal::Absent);
                let _ = plan.finish(id, FetchOutcome::Nothing, now);
                return true;
            }
        };
        if started_fill && !plan.was_read(id) {
            let label = match trigger {
                PrefetchTrigger::Announced(_) => "announced",
                PrefetchTrigger::Ahead => "ahead",
            };
            self.metrics.prefetches_started_total.with_label_values(&[label]).inc();
        } else {
            plan.record_demand(id);
        }
        let cancel = running.cancel.entry(id).or_default().clone();
        running.tasks.spawn(async move {
            // For a manifest `len` is only the maximum.
            let len = (kind == BlobKind::Shard).then_some(len);
            let end = read_fill(reader, len, cancel).await;
            TaskResult::Fetched { id, started_fill, kind, end }
        });
        true
    }

    fn on_done(&self, done: TaskResult, plan: &mut PrefetchPlanner, running: &mut PrefetchTasks) {
        match done {
            TaskResult::Checked { id, manifest } => {
                running.is_checking = false;
                if let Some(manifest) = manifest {
                    self.learn(id, manifest.as_ref(), plan);
                }
            }
            TaskResult::Fetched { id, started_fill, kind, end } => {
                running.cancel.remove(&id);

                // A prefetch that was read counts as used, not as failed too.
                let failed = |reason| {
                    if started_fill && !plan.was_read(id) {
                        self.metrics.prefetches_failed_total.with_label_values(&[reason]).inc();
                    }
                };
                let outcome = match end {
                    End::Whole(whole) => FetchOutcome::Whole {
                        len: whole.len(),
                        manifest: match kind {
                            BlobKind::Manifest { .. } => Manifest::decode(whole.bytes()).ok(),
                            BlobKind::Shard => None,
                        },
                        started_fill,
                    },
                    End::TooLong(len) => {
                        failed("untrue");
                        FetchOutcome::TooLong { len }
                    }
                    End::Failed(error) => {
                        tracing::debug!(
                            target: "nsn::shards",
                            blob = %id,
                            ?error,
                            "prefetch failed"
                        );
                        failed("failed");
                        FetchOutcome::Nothing
                    }
                    End::Cancelled => {
                        failed("dropped");
                        FetchOutcome::Nothing
                    }
                };
                if let Err(reason) = plan.finish(id, outcome, Instant::now()) {
                    count_refusal(&self.metrics, reason);
                }
            }
        }
    }

    fn on_read(
        &self,
        id: BlobId,
        ahead: &ReadAhead,
        plan: &mut PrefetchPlanner,
        running: &mut PrefetchTasks,
    ) {
        self.on_sequential_read(id, ahead, plan);
        if self.config.ahead > 0 && !running.is_checking && !self.films.knows(id) {
            running.is_checking = true;
            let (cache, max_len) = (Arc::clone(&self.cache), self.config.manifest_bytes);
            running.tasks.spawn(async move {
                let manifest = cache.manifest(id, max_len).await;
                TaskResult::Checked { id, manifest }
            });
        }
    }

    fn count_use(&self, used: bool) {
        if used {
            self.metrics.prefetches_used_total.inc();
        }
    }

    fn learn(&self, id: BlobId, manifest: Option<&Manifest>, plan: &mut PrefetchPlanner) {
        let early = plan.learn(id, manifest);
        // The viewer that requested a manifest is about to request its shards, or has begun to.
        for read in early {
            self.on_sequential_read(read, &ReadAhead::default(), plan);
        }
    }

    fn on_sequential_read(&self, id: BlobId, ahead: &ReadAhead, plan: &mut PrefetchPlanner) {
        let outcome =
            plan.read(id, ahead, &self.stores(), (self.pressure)().percent, Instant::now());
        self.count_use(outcome.used);
        if let Some(reason) = outcome.refused {
            count_refusal(&self.metrics, reason);
        }
    }
}

/// Reads a fill to its end, unless the blob is longer than `len` bytes or `cancel` is cancelled. A
/// fill without other readers ends then.
async fn read_fill(reader: BlobReader, len: Option<u32>, cancel: CancellationToken) -> End {
    let whole = async {
        if let Some(len) = len
            && let Some(claimed_len) = reader.wait_longer_than(len).await
        {
            return End::TooLong(claimed_len);
        }
        reader.wait_complete().await.map_or_else(End::Failed, End::Whole)
    };
    tokio::select! {
        end = whole => end,
        () = cancel.cancelled() => End::Cancelled,
    }
}
