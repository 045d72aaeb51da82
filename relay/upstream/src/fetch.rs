//! The fetch of one blob: asks the best source, and others if it fails or is slow.
//!
//! Verified groups from all sources go into the [`PartialBlob`]. A later source is asked only for
//! what is missing, so it continues at the byte where another one stopped. When two sources send
//! the same groups, the one behind is cancelled.
//!
//! The decisions are elsewhere: which source to ask next in [`sources`](super::sources), when to
//! ask another one in [`hedge`](super::hedge). This module starts the attempts and takes what they
//! deliver; [`recovery`] goes on when that is not the whole blob.

mod promotion;
mod recovery;

pub(crate) use promotion::Review;

use super::{
    Upstream,
    attempt::{AttemptError, AttemptEvent, AttemptRequest, attempt},
    candidates::LookupResult,
    combine_failures,
    hedge::{AttemptProgress, SharedConnection, hedge_deadlines},
    holders::ArrivingManifest,
    rank::{Candidate, USUAL_GROUPS},
    running::{AttemptGuard, AttemptReason, RunningAttempt, Task, next_event},
    sources::SourceQueue,
};
use crate::{
    error::FetchError,
    memory::Reservation,
    partial::PartialBlob,
    sync::lock,
    wire::{ExchangeError, ExchangeTimeouts, GROUP_LEN, GroupSpan, Priority, group_count},
};
use futures::{
    FutureExt, StreamExt,
    future::{BoxFuture, OptionFuture},
    stream,
};
use libp2p::PeerId;
use nsn_base::clock::sleep_until;
use nsn_store::Blob;
use std::{
    collections::HashSet,
    pin::pin,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::time::timeout;

/// Parts of a blob for each of which [`Config::deadline`](super::Config::deadline) starts again.
const PARTS: u32 = 8;

/// Maximum wait for the end of the stream after the last group.
const END_WITHIN: Duration = Duration::from_millis(100);

/// Time after which a fetch without a connected source widens its search. Dials to a lost machine, and lookups
/// that wait for one, would take most of the deadline.
const WIDEN_AFTER: Duration = Duration::from_secs(2);

/// A running fetch.
struct BlobFetch<'a> {
    upstream: &'a Upstream,
    partial: &'a PartialBlob,
    /// Range to fetch first.
    range: Option<(u64, u64)>,
    /// Whether sources are asked with prefetch priority, because no request waits for the blob.
    prefetch: bool,
    sources: SourceQueue<'a>,
    /// Sources that were too busy for a prefetch, to be asked again once a request waits.
    deferred: Vec<Candidate>,
    /// At most `upstream.parallel`, plus silent ones.
    running: Vec<RunningAttempt<'a>>,
    /// Sources that claimed the current length of the blob.
    claimants: HashSet<PeerId>,
    failures: Vec<AttemptError>,
    has_pending_lookups: bool,
    lookup_failed: bool,
    reservation: Option<Reservation>,
    /// Set if the blob is a manifest, until that is indexed.
    arriving: Option<ArrivingManifest<'a>>,
    began: Option<Instant>,
    /// Whether an attempt was moved from the overlay to QUIC, which happens once.
    has_left_overlay: bool,
    /// Hedges so far. Fewer than `upstream.parallel`, so that one slow fetch does not use up the budget.
    hedges: usize,
    /// The source that was connected last, for the deadline.
    last_source: &'a Mutex<Option<DeliveryMark>>,
}

/// A source, and the number of groups that it had delivered to all fetches at some time.
struct DeliveryMark {
    peer: PeerId,
    groups: u64,
}

/// Keeps the verified groups of a fetch that fails or is dropped.
struct RemnantGuard<'a> {
    upstream: &'a Upstream,
    partial: &'a PartialBlob,
}

impl Drop for RemnantGuard<'_> {
    fn drop(&mut self) {
        if let Some(remnant) = self.partial.remnant() {
            let size = remnant.size();
            self.upstream.remnants.insert(self.partial.id(), remnant, size);
        }
    }
}

/// Result of a fetch.
type FetchResult = Result<(Arc<Blob>, Reservation), FetchError>;

impl Upstream {
    /// Fetches a blob into `partial`, `range` first, with prefetch priority until a request waits
    /// for it. Returns the blob with its memory reservation. On failure the caller must notify the
    /// readers.
    ///
    /// # Errors
    /// See [`FetchError`]. Returns within the configured deadline, unless data arrives steadily.
    pub async fn fetch(&self, partial: &PartialBlob, range: Option<(u64, u64)>) -> FetchResult {
        let _remnant = RemnantGuard { upstream: self, partial };
        let last_source = Mutex::new(None);
        let mut fetch = pin!(BlobFetch::new(self, partial, range, &last_source).run());
        let mut received_before = 0;
        loop {
            let prefetched = partial.is_prefetch_only();
            if let Ok(result) = timeout(self.config.deadline, &mut fetch).await {
                return result;
            }
            // A fetch that progresses steadily is not restarted with another source, which may be
            // no faster.
            let (received, groups) = partial.received_groups().unwrap_or_default();
            // A request has begun to wait for the prefetch, and its sources were asked again.
            let was_restarted = prefetched && !partial.is_prefetch_only();
            let of_source = lock(&last_source).as_mut().map_or(0, |mark| {
                let groups = lock(&self.stats).throughput(mark.peer).groups;
                groups.saturating_sub(std::mem::replace(&mut mark.groups, groups))
            });
            let is_queued = of_source >= u64::from(groups.max(USUAL_GROUPS) / PARTS)
                && !partial.is_waiting_for_memory();
            if !was_restarted
                && !is_queued
                && (groups == 0
                    || received.saturating_sub(received_before) < groups.div_ceil(PARTS))
            {
                tracing::debug!(
                    target: "nsn::shards",
                    blob = %partial.id(),
                    received,
                    groups,
                    "fetch timed out"
                );
                self.metrics.upstream_failures_total.with_label_values(&["deadline"]).inc();
                return Err(FetchError::Failed);
            }
            received_before = received;
        }
    }
}

impl<'a> BlobFetch<'a> {
    fn new(
        upstream: &'a Upstream,
        partial: &'a PartialBlob,
        range: Option<(u64, u64)>,
        last_source: &'a Mutex<Option<DeliveryMark>>,
    ) -> Self {
        Self {
            upstream,
            partial,
            range,
            prefetch: partial.is_prefetch_only(),
            sources: SourceQueue::new(upstream, partial.id()),
            deferred: Vec::new(),
            running: Vec::new(),
            claimants: HashSet::new(),
            failures: Vec::new(),
            has_pending_lookups: true,
            lookup_failed: false,
            reservation: None,
            arriving: None,
            began: None,
            has_left_overlay: false,
            hedges: 0,
            last_source,
        }
    }

    /// Runs until the blob is complete or no source is left.
    async fn run(mut self) -> FetchResult {
        let upstream = self.upstream;
        let started = Instant::now();
        let mut lookups = upstream.candidates(self.partial.id());
        let mut repeated_lookup: Option<BoxFuture<'_, LookupResult>> = None;
        loop {
            let now = Instant::now();
            let review = self.promote_prefetches(now);
            let wake = self.start_due_attempts(now).into_iter().chain(review).min();
            let widening = self.widening_at(started);
            if widening.is_some_and(|at| at <= now) {
                let may_have_providers = self.has_pending_lookups || !self.sources.none_asked();
                let wider = upstream.widest_candidates(self.partial.id(), may_have_providers);
                lookups = if self.has_pending_lookups {
                    stream::select(lookups, wider).boxed()
                } else {
                    wider
                };
                self.has_pending_lookups = true;
                self.sources.widen();
            }

            let next_lookup = self.next_lookup_at();
            let will_look_up =
                self.has_pending_lookups || next_lookup.is_some() || repeated_lookup.is_some();
            if self.running.is_empty() && !will_look_up && !self.ask_denying() {
                return Err(self.combined_error());
            }

            let wake = wake.into_iter().chain(widening).min();
            let [wake, next_lookup] = [wake, next_lookup].map(sleep_until);
            tokio::select! {
                biased;
                (at, event) = next_event(&mut self.running) => {
                    if let Some(end) = self.on_event(at, event).await {
                        return end;
                    }
                }
                result = lookups.next(), if self.has_pending_lookups => match result {
                    Some(result) => self.on_found(result),
                    None => self.has_pending_lookups = false,
                },
                Some(result) = OptionFuture::from(repeated_lookup.as_mut()) => {
                    repeated_lookup = None;
                    // It replaces the first lookups, but not those of the widened search.
                    self.lookup_failed &= self.sources.is_widened();
                    self.on_found(result);
                }
                () = next_lookup => {
                    self.sources.unreachable.lookup_started(Instant::now());
                    // Replaces the previous lookup, which may still wait for an unreachable node.
                    // The queries it started continue in the directory.
                    let all = self.sources.is_widened();
                    let lookup = upstream.ask_directory_again(self.partial.id(), all);
                    repeated_lookup = Some(lookup.boxed());
                }
                () = self.partial.wait_for_demand(), if self.prefetch => self.on_demand(Instant::now()),
                () = wake => {}
            }
        }
    }

    /// When to widen the search of a fetch that `started` then; `None` if that is done, or a source is connected.
    fn widening_at(&self, started: Instant) -> Option<Instant> {
        let is_connected = self.running.iter().any(|running| running.path.is_some());
        let is_exhausted = self.running.is_empty() && !self.has_pending_lookups;
        let at = if is_exhausted { started } else { started + WIDEN_AFTER };
        (!self.sources.is_widened() && !is_connected).then_some(at)
    }

    /// Starts the attempts that are due, and returns when the next one may be.
    fn start_due_attempts(&mut self, now: Instant) -> Option<Instant> {
        loop {
            let best = self.sources.best()?;
            // A source with an open breaker is asked only once no other can be found.
            if best.open && self.has_pending_lookups {
                return None;
            }
            let reason = if self.running.is_empty() {
                if self.sources.none_asked() {
                    AttemptReason::First
                } else {
                    AttemptReason::Failover
                }
            } else {
                let hedge = &self.upstream.config.hedge;
                let all = self.running.iter().map(|running| {
                    let groups_left = self.groups_left(running);
                    let connection = SharedConnection {
                        rtt: running.rtt,
                        last_group: running.throughput().last_group,
                        max_wait: (!self.prefetch).then_some(self.upstream.config.stall_timeout),
                    };
                    hedge_deadlines(&running.progress, groups_left, &best.forecast, hedge)
                        .on(connection, &running.progress)
                });
                let deadlines = all.max_by_key(|deadlines| (deadlines.slow, deadlines.silent))?;
                if now >= deadlines.silent {
                    AttemptReason::Failover
                } else if self.running.len().max(self.hedges + 1) >= self.upstream.config.parallel {
                    return Some(deadlines.silent);
                } else if now < deadlines.slow {
                    return Some(deadlines.slow.min(deadlines.silent));
                } else if lock(&self.upstream.budget).take() {
                    AttemptReason::Hedge
                } else {
                    self.upstream.prepare_failover(&best.candidate.source, now);
                    return Some(deadlines.silent);
                }
            };
            let candidate = self.sources.take()?;
            self.start(candidate, reason, now);
        }
    }

    /// Number of groups that an attempt still has to deliver.
    fn groups_left(&self, running: &RunningAttempt<'_>) -> u32 {
        let total = self.partial.claimed_len().map_or(USUAL_GROUPS, group_count);
        running.span.map_or(total, |(next, end)| end.saturating_sub(next))
    }

    fn start(&mut self, candidate: Candidate, reason: AttemptReason, now: Instant) {
        if self.began.is_none() {
            self.began = Some(now);
            self.upstream.metrics.upstream_fetches_total.inc();
            lock(&self.upstream.budget).earn();
        }
        let has_data = self.partial.received_groups().is_some_and(|(received, _)| received > 0);
        match reason {
            AttemptReason::Hedge => {
                self.hedges += 1;
                self.upstream.metrics.hedges_total.with_label_values(&["asked"]).inc()
            }
            AttemptReason::Failover if has_data => self.upstream.metrics.failovers_total.inc(),
            AttemptReason::First | AttemptReason::Failover => {}
        }
        let range = self.next_range();
        self.ask(candidate, Task::Blob, range, reason, now);
    }

    /// The next range to request; `None` for the whole blob.
    fn next_range(&self) -> Option<(u64, u64)> {
        let range = self.partial.awaited_range().or(self.range);
        let first_group = range.map_or(0, |(first, _)| first / u64::from(GROUP_LEN));
        let first_group = u32::try_from(first_group).unwrap_or(0);
        match (self.partial.claimed_len(), self.partial.missing(first_group)) {
            (Some(len), Some((first, end))) => {
                let offset = |group: u32| u64::from(group) * u64::from(GROUP_LEN);
                Some((offset(first), offset(end).min(u64::from(len))))
            }
            _ => self.range,
        }
    }

    fn ask(
        &mut self,
        candidate: Candidate,
        task: Task,
        range: Option<(u64, u64)>,
        reason: AttemptReason,
        now: Instant,
    ) {
        let config = &self.upstream.config;
        let timeouts =
            ExchangeTimeouts { header: config.header_timeout, stall: config.stall_timeout };
        let request = AttemptRequest {
            connector: &self.upstream.connector,
            source: candidate.source.clone(),
            id: self.partial.id(),
            range,
            priority: if self.prefetch { Priority::Prefetch } else { Priority::Play },
            timeouts,
        };
        tracing::debug!(
            target: "nsn::shards",
            blob = %self.partial.id(),
            peer = %candidate.source.peer,
            reason = ?reason,
            "requesting blob from source"
        );
        self.running.push(RunningAttempt {
            guard: AttemptGuard::new(self.upstream, candidate.source.peer),
            candidate,
            task,
            prefetch: self.prefetch,
            range,
            span: None,
            progress: AttemptProgress::new(now),
            path: None,
            rtt: Duration::ZERO,
            review: None,
            reason,
            events: attempt(request),
        });
    }

    /// Handles an event of the attempt at `index`. Returns the result if the fetch has ended.
    async fn on_event(
        &mut self,
        index: usize,
        event: Option<Result<AttemptEvent, AttemptError>>,
    ) -> Option<FetchResult> {
        let now = Instant::now();
        let running = self.running.get_mut(index)?;
        match event {
            Some(Ok(AttemptEvent::Connected { path, rtt })) => {
                running.progress.connected(now);
                running.path = Some(path);
                running.rtt = rtt;
                running.retry_quic(now);

                let mark =
                    DeliveryMark { peer: running.peer(), groups: running.throughput().groups };
                *lock(self.last_source) = Some(mark);
            }
            Some(Ok(AttemptEvent::Header { len })) => self.on_header(index, len).await,
            Some(Ok(AttemptEvent::Group(group, nodes))) => {
                running.group(group.bytes.len(), now);
                if let Task::Proof { len } = running.task {
                    return self.proven(index, len).await;
                }
                if let Some((next, _)) = &mut running.span {
                    *next = group.index.saturating_add(1);
                }
                if group.index == 0
                    && let Some(len) = self.partial.claimed_len()
                {
                    self.arriving = self.upstream.holders.arriving(&group.bytes, len);
                }
                self.partial.insert_group(group, &nodes);
                let index = self.cancel_duplicates(index);
                if self.partial.missing(0).is_none() {
                    return self.complete(index).await;
                }
                self.leave_overlay(index, now);
            }
            None => {
                let running = self.running.remove(index);
                running.record_delivery();
                // The requested range is complete, but the blob is not.
                self.prefetch = self.partial.is_prefetch_only();
                let range = self.next_range();
                self.ask(running.candidate, Task::Blob, range, AttemptReason::First, now);
            }
            Some(Err(error)) => {
                let running = self.running.remove(index);
                self.on_failure(running, error, now);
            }
        }
        None
    }

    /// Handles a response header: the source has the blob and claims its length.
    async fn on_header(&mut self, index: usize, len: u32) {
        let Some(running) = self.running.get_mut(index) else { return };
        self.sources.unreachable.remove(&running.peer());
        if let Task::Proof { len: claimed } = running.task {
            if claimed != len {
                let running = self.running.remove(index);
                let error = ExchangeError::Promise { length: 0, total: u64::from(len) };
                let error = AttemptError::Exchange { error, may_redial: false };
                self.on_failure(running, error, Instant::now());
            }
            return;
        }
        if self.partial.claim_length(len).is_err() {
            // Two sources claim different lengths. The last group proves the right one.
            let RunningAttempt { candidate, reason, .. } = self.running.remove(index);
            let range = Some((u64::from(len).saturating_sub(1), u64::from(len)));
            self.ask(candidate, Task::Proof { len }, range, reason, Instant::now());
            return;
        }
        self.claimants.insert(running.peer());
        let span = GroupSpan::covering(len, running.range).map(|span| (span.first(), span.end()));
        running.span = span.or(Some((0, group_count(len))));
        if self.reservation.is_none() {
            self.reserve(len).await;
            self.restore_remnant(index);
        }
    }

    /// Waits for memory for the blob; no body is read before. The time is not counted against the
    /// sources.
    async fn reserve(&mut self, len: u32) {
        let began = Instant::now();
        self.partial.set_waiting_for_memory(true);
        self.reservation = Some(self.upstream.memory.reserve(len).await);
        self.partial.set_waiting_for_memory(false);
        for running in &mut self.running {
            running.progress.exclude_pause(began.elapsed());
        }
    }

    /// Ends the fetch: all groups have arrived, the last one from the attempt at `index`.
    async fn complete(&mut self, index: usize) -> Option<FetchResult> {
        let blob = self.partial.assemble()?;
        if let Some(began) = self.began {
            let took = began.elapsed().as_secs_f64();
            self.upstream.metrics.upstream_fetch_latency_seconds.observe(took);
            tracing::debug!(
                target: "nsn::shards",
                blob = %self.partial.id(),
                bytes = blob.len(),
                duration = ?began.elapsed(),
                "blob fetched"
            );
        }
        let mut winner = self.running.remove(index);
        winner.record_delivery();
        self.upstream.holders.record_delivery(&blob, &winner.candidate.source);
        self.arriving = None;
        for running in std::mem::take(&mut self.running) {
            running.record_lost_race((winner.peer(), winner.progress.requested_at));
        }
        // The readers have the whole blob. Whether the body ends correctly only affects the
        // ranking.
        if let Ok(Some(Err(error))) = timeout(END_WITHIN, winner.events.next()).await {
            self.record_failure(&winner.candidate, winner.path, &error, Instant::now());
        }
        let reservation = match self.reservation.take() {
            Some(reservation) => reservation,
            None => self.upstream.memory.reserve(blob.len()).await,
        };
        Some(Ok((blob, reservation)))
    }

    /// Combines the failures into one error.
    fn combined_error(&self) -> FetchError {
        match combine_failures(&self.failures) {
            // A provider that could not be looked up, or was not asked, may have the blob.
            FetchError::NotFound if self.lookup_failed || self.sources.has_unasked() => {
                FetchError::Failed
            }
            error => error,
        }
    }
}
