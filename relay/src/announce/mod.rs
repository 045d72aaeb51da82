//! Announces this node's blobs to the directory.
//!
//! Changes of the inventory mark the record ([`Announcer`]). The [`Runner`] processes marked
//! records, a few at a time: it checks whether the record is stored *at that moment*, and provides
//! or withdraws it. Therefore the order of the marks does not matter, and the directory ends with
//! the current state.
//!
//! The queue of marks is bounded. If it is full, a stored record is announced by a later scan of
//! the whole inventory. A removed record would not be found by a scan, so its mark waits for space,
//! or uses additional space if the caller cannot wait.
//!
//! Scans run only for this reason and when the directory starts ([`queue`]), since the directory
//! reprovides its records itself.

mod full;
mod queue;

use crate::{
    cache::runner::RecordAnnouncer,
    content::{BlobId, ProviderRecord, ShardId},
    directory::{AnnounceError, Directory, ProvideClass},
    metrics::Metrics,
    store::inc_and_should_log,
    sync::lock,
};
use full::KeptRecords;
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use nsn_base::{
    Problems,
    clock::sleep_until,
    metrics_builder::gauge,
    token_bucket::{TokenBucket, TokenRate},
};
use queue::{AnnounceQueue, Outcome, PAGE};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::{sync::Notify, time::timeout};
use tokio_util::sync::CancellationToken;

/// Settings of announcing blobs to the directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Maximum number of provider records that wait to be announced. The default uses 400 KiB.
    /// Default: 4,096.
    pub queue: usize,
    /// Number of records announced in parallel. Default: 16.
    pub parallel: usize,
    /// Pause after the directory was busy. It doubles each time, up to 2 s. Default: 50 ms.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub retry_pause: Duration,
    /// Timeout for a request to the directory, which then counts as busy. The directory only has to
    /// record the request, so it normally answers at once. Default: 10 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub answers_within: Duration,
    /// Time since the last announcement after which a cached blob is announced again when it is
    /// served. The directory keeps only the most recently announced cached blobs. Default: 10 min.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub touch_after: Duration,
    /// Maximum number of repeated announcements of cached blobs per second; 0 disables them. At the
    /// default, the records of a directory that keeps 10,000 cached blobs can all change within a
    /// quarter of an hour. Default: 10.
    pub touches_per_second: u32,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            queue: 4096,
            parallel: 16,
            retry_pause: Duration::from_millis(50),
            answers_within: Duration::from_secs(10),
            touch_after: Duration::from_secs(600),
            touches_per_second: 10,
        }
    }
}

/// The records that this node stores, in all stores.
pub(crate) trait Inventory: Send + Sync + 'static {
    /// Whether and how a record is stored now.
    fn class_of(&self, record: ProviderRecord) -> Option<ProvideClass>;

    /// At most `limit` records of the origin that follow `after`, in a stable order.
    fn origin_records_after(
        &self,
        after: Option<ProviderRecord>,
        limit: usize,
    ) -> Vec<ProviderRecord>;

    /// Number of the origin's records.
    fn origin_len(&self) -> usize;

    /// The most recently used cached blobs, at most `limit`.
    fn cached(&self, limit: usize) -> Vec<BlobId>;
}

/// Marks records to be announced or withdrawn. Clones share the queue.
#[derive(Clone)]
pub(crate) struct Announcer(Arc<Shared>);

struct Shared {
    state: Mutex<State>,
    /// Signals that there is a marked record or a scan.
    marked: Notify,
    /// Signals that the queue has space.
    space: Notify,
    touch_after: Duration,
    touch_rate: TokenRate,
    metrics: Metrics,
}

struct State {
    queue: AnnounceQueue,
    touches: TokenBucket,
    closed: bool,
}

/// Announces and withdraws marked records.
pub(crate) struct Runner {
    shared: Arc<Shared>,
    inventory: Arc<dyn Inventory>,
    directory: Arc<dyn Directory>,
    kept: KeptRecords,
    parallel: usize,
    answers_within: Duration,
}

pub(crate) fn build(
    config: &Config,
    directory: Arc<dyn Directory>,
    inventory: Arc<dyn Inventory>,
    metrics: Metrics,
    problems: Problems,
) -> (Announcer, Runner) {
    let queue = AnnounceQueue::new(config.queue, directory.max_cached(), config.retry_pause);
    let shared = Arc::new(Shared {
        state: Mutex::new(State { queue, touches: TokenBucket::default(), closed: false }),
        marked: Notify::new(),
        space: Notify::new(),
        touch_after: config.touch_after,
        touch_rate: TokenRate::per_second(config.touches_per_second, config.touches_per_second),
        metrics,
    });
    let Config { parallel, answers_within, .. } = *config;
    let runner = Runner {
        shared: Arc::clone(&shared),
        kept: KeptRecords::new(Arc::clone(&directory), Arc::clone(&inventory), problems),
        inventory,
        directory,
        parallel,
        answers_within,
    };
    (Announcer(shared), runner)
}

impl Announcer {
    /// Marks a stored record. Never waits: if the queue is full, a scan of the whole inventory
    /// announces it.
    pub(crate) fn provide(&self, record: ProviderRecord) {
        if self.mark(record) {
            return;
        }
        if lock(&self.0.state).queue.scan_again() {
            self.0.metrics.announcement_scans_total.with_label_values(&["overflow"]).inc();
        }
        self.0.marked.notify_one();
    }

    /// Marks a removed record. Waits for space in the queue, since a scan would not find it.
    pub(crate) async fn withdraw(&self, record: ProviderRecord) {
        loop {
            let space = self.0.space.notified();
            let mut space = std::pin::pin!(space);
            // Registers for notifications before trying, so that none is missed.
            space.as_mut().enable();
            if self.mark(record) {
                return;
            }
            space.await;
        }
    }

    /// Like `withdraw`, but never waits. Withdrawals may fill the queue to eight times its
    /// capacity; beyond that they are dropped, and the directory lists the record until newer ones
    /// displace it or it restarts.
    pub(crate) fn withdraw_nonblocking(&self, record: ProviderRecord) {
        let mut state = lock(&self.0.state);
        let marked = state.closed || state.queue.mark_withdrawn(record);
        drop(state);
        self.0.marked.notify_one();
        let failures = &self.0.metrics.upstream.directory_failures_total;
        if !marked && inc_and_should_log(&failures.with_label_values(&["stop_providing"])) {
            tracing::warn!(
                target: "nsn::shards",
                "cannot withdraw provider records: directory busy, it still lists removed blobs"
            );
        }
    }

    /// Whether a cached blob in use should be announced again; `announced_at` is `None` if it never
    /// was.
    pub(crate) fn is_stale(&self, announced_at: Option<Instant>, now: Instant) -> bool {
        announced_at.is_none_or(|at| now.saturating_duration_since(at) >= self.0.touch_after)
    }

    /// Announces a cached blob in use again, if its last announcement [is stale](Self::is_stale).
    /// Returns false if the rate limit or a full queue prevents it.
    pub(crate) fn try_reannounce(&self, id: BlobId, now: Instant) -> bool {
        let allowed = lock(&self.0.state).touches.try_take(self.0.touch_rate, now);
        let touched = allowed && self.mark(ProviderRecord::Shard(ShardId(id)));
        let outcome = if touched { "told" } else { "limited" };
        self.0.metrics.announcement_touches_total.with_label_values(&[outcome]).inc();
        touched
    }

    /// Returns false if the queue is full.
    fn mark(&self, record: ProviderRecord) -> bool {
        let mut state = lock(&self.0.state);
        let marked = state.closed || state.queue.mark(record);
        drop(state);
        if marked {
            self.0.marked.notify_one();
        }
        marked
    }
}

impl RecordAnnouncer for Announcer {
    fn provide(&self, record: ProviderRecord) {
        Self::provide(self, record);
    }

    fn withdraw(&self, record: ProviderRecord) -> BoxFuture<'_, ()> {
        Box::pin(Self::withdraw(self, record))
    }
}

impl Runner {
    /// Runs until `stop`. Waiting records are then dropped, since the next start of the service
    /// announces everything.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let mut starts = self.directory.starts().fuse();
        let mut running = FuturesUnordered::new();
        loop {
            while running.len() < self.parallel
                && let Some(record) = self.next()
            {
                running.push(self.announce(record));
            }
            let resumes_at = lock(&self.shared.state).queue.resumes_at();
            tokio::select! {
                () = stop.cancelled() => return,
                Some(()) = starts.next() => {
                    lock(&self.shared.state).queue.scan();
                    self.shared.metrics.announcement_scans_total.with_label_values(&["start"]).inc();
                }
                Some((record, outcome)) = running.next(), if !running.is_empty() => {
                    lock(&self.shared.state).queue.ended(record, outcome, Instant::now());
                    self.shared.space.notify_waiters();
                }
                () = self.shared.marked.notified() => {}
                () = sleep_until(resumes_at) => {}
            }
        }
    }

    fn next(&self) -> Option<ProviderRecord> {
        let mut state = lock(&self.shared.state);
        let next = state.queue.next(&*self.inventory, Instant::now());
        self.shared.metrics.announcements_waiting.set(gauge(state.queue.waiting()));
        next
    }

    async fn announce(&self, record: ProviderRecord) -> (ProviderRecord, Outcome) {
        let (operation, request) = match self.inventory.class_of(record) {
            Some(ProvideClass::Kept) => ("provide", self.kept.provide(record).boxed()),
            Some(class) => ("provide", self.directory.start_providing(record, class)),
            None => ("stop_providing", self.directory.stop_providing(record)),
        };
        let result =
            timeout(self.answers_within, request).await.unwrap_or(Err(AnnounceError::Busy));
        let Err(error) = result else {
            // Records that the directory refused find space now.
            if operation == "stop_providing" && self.kept.fit_again() {
                lock(&self.shared.state).queue.scan_again();
            }
            return (record, Outcome::Settled);
        };
        let failures =
            self.shared.metrics.upstream.directory_failures_total.with_label_values(&[operation]);
        failures.inc();
        let outcome = match error {
            AnnounceError::Busy => Outcome::Busy,
            // Reported as a problem. When the directory starts, a scan announces everything.
            AnnounceError::Full(_) | AnnounceError::Down => Outcome::Settled,
        };
        tracing::debug!(
            target: "nsn::shards", operation, ?record, %error,
            "request to the directory failed"
        );
        (record, outcome)
    }
}

/// Withdraws all records, when the service has stopped serving while the directory continues.
pub(crate) async fn withdraw_all(inventory: &dyn Inventory, directory: &dyn Directory) {
    let mut after = None;
    loop {
        let page = inventory.origin_records_after(after, PAGE);
        let Some(last) = page.last().copied() else { break };
        for record in page {
            withdraw(record, directory).await;
        }
        after = Some(last);
    }
    // All cached blobs, since the directory may list others than the most recently used ones.
    for id in inventory.cached(usize::MAX) {
        withdraw(ProviderRecord::Shard(ShardId(id)), directory).await;
    }
}

async fn withdraw(record: ProviderRecord, directory: &dyn Directory) {
    while directory.stop_providing(record).await == Err(AnnounceError::Busy) {
        tokio::time::sleep(BUSY_PAUSE).await;
    }
}

const BUSY_PAUSE: Duration = Duration::from_millis(50);

impl Drop for Runner {
    fn drop(&mut self) {
        lock(&self.shared.state).closed = true;
        self.shared.space.notify_waiters();
    }
}

#[cfg(test)]
mod tests;
