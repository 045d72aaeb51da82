//! A running attempt at a source, and the statistics derived from its outcome.

use super::{
    Upstream,
    attempt::{AttemptError, AttemptEvent},
    fetch::Review,
    hedge::AttemptProgress,
    rank::{Candidate, USUAL_GROUPS},
    throughput::Throughput,
};
use crate::{sync::lock, wire::PathKind};
use futures::{StreamExt, stream::BoxStream};
use libp2p::PeerId;
use std::{
    future::poll_fn,
    task::Poll,
    time::{Duration, Instant},
};

/// A running attempt.
pub(super) struct RunningAttempt<'a> {
    pub(super) candidate: Candidate,
    pub(super) task: Task,
    /// Whether it was requested with prefetch priority.
    pub(super) prefetch: bool,
    /// The requested byte range.
    pub(super) range: Option<(u64, u64)>,
    /// The next group and one past the last; known once the header has arrived.
    pub(super) span: Option<(u32, u32)>,
    pub(super) progress: AttemptProgress,
    /// Path to the source; known once connected.
    pub(super) path: Option<PathKind>,
    /// Round-trip time when it was connected; zero if unknown.
    pub(super) rtt: Duration,
    /// Set while it is a prefetch that a viewer waits for.
    pub(super) review: Option<Review>,
    pub(super) reason: AttemptReason,
    pub(super) events: BoxStream<'a, Result<AttemptEvent, AttemptError>>,
    pub(super) guard: AttemptGuard<'a>,
}

/// Purpose of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Task {
    /// Groups of the blob.
    Blob,
    /// The last group of a blob of this length, which proves that length.
    Proof { len: u32 },
}

/// Why a source is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AttemptReason {
    /// It is the first source of this fetch.
    First,
    /// Another source is slow.
    Hedge,
    /// Another source failed or is silent.
    Failover,
}

/// Counts a running attempt at a source until dropped.
pub(super) struct AttemptGuard<'a> {
    upstream: &'a Upstream,
    peer: PeerId,
}

impl<'a> AttemptGuard<'a> {
    pub(super) fn new(upstream: &'a Upstream, peer: PeerId) -> Self {
        lock(&upstream.stats).attempt_started(peer, Instant::now());
        Self { upstream, peer }
    }
}

impl Drop for AttemptGuard<'_> {
    fn drop(&mut self) {
        lock(&self.upstream.stats).attempt_ended(self.peer);
    }
}

impl RunningAttempt<'_> {
    pub(super) fn peer(&self) -> PeerId {
        self.candidate.source.peer
    }

    /// What its source has delivered over all attempts.
    pub(super) fn throughput(&self) -> Throughput {
        *lock(&self.guard.upstream.stats).throughput(self.peer())
    }

    /// Records the arrival of a group of `bytes`.
    pub(super) fn group(&mut self, bytes: usize, now: Instant) {
        let (upstream, peer) = (self.guard.upstream, self.peer());
        let is_awaited = !self.prefetch || self.review.is_some();
        let since = self.progress.last_data();
        lock(&upstream.stats).throughput(peer).record(bytes, since, is_awaited, now);

        self.progress.group(now);
        if let Some(path) = self.path {
            let counter = upstream.metrics.upstream_bytes_total.with_label_values(&[path.label()]);
            counter.inc_by(bytes as u64);
        }
        // A prefetch waits behind other requests on purpose.
        if self.progress.groups == 1
            && !self.prefetch
            && let Some(took) = self.progress.first()
        {
            lock(&upstream.stats).first(peer, took, now);
            if let Some(path) = self.path {
                lock(&upstream.connector.paths).first(peer, path, took, now);
            }
            upstream.metrics.upstream_first_group_seconds.observe(took.as_secs_f64());
        }
    }

    /// Records that the source delivered what was requested.
    pub(super) fn record_delivery(&self) {
        let (upstream, now, pace) = (self.guard.upstream, Instant::now(), self.progress.pace());
        let source = &self.candidate.source;
        let mut stats = lock(&upstream.stats);
        if let Some(pace) = pace {
            stats.pace(source.peer, pace, now);
        }
        stats.record_success(source.peer, now);
        drop(stats);
        if let Some(path) = self.path {
            upstream.connector.record_delivery(source.peer, path, pace, now);
        }
        lock(&upstream.schedule).record_delivery(source, now);
        self.retry_quic(now);
        self.count_hedge("won");
    }

    /// Has QUIC tried again soon if this attempt uses the overlay.
    pub(super) fn retry_quic(&self, now: Instant) {
        if self.path == Some(PathKind::Overlay) {
            lock(&self.guard.upstream.schedule).retry_quic(&self.candidate.source, now);
        }
    }

    /// Records that the source `winner`, asked at `requested_at`, was faster.
    pub(super) fn record_lost_race(&self, (winner, requested_at): (PeerId, Instant)) {
        let peer = self.peer();
        // Being behind says nothing about a hedge, or another request after that of the winner.
        if self.progress.requested_at <= requested_at
            && peer != winner
            && self.reason != AttemptReason::Hedge
        {
            let now = Instant::now();
            let mut stats = lock(&self.guard.upstream.stats);
            // With half of a shard, its own time is known.
            if self.progress.groups < USUAL_GROUPS / 2 {
                stats.record_lost_race(peer);
            }
            if self.progress.arrivals.is_none() {
                stats.first(peer, now.saturating_duration_since(self.progress.requested_at), now);
            }
            if let Some(pace) = self.progress.pace() {
                stats.pace(peer, pace, now);
            }
        }
        self.count_hedge("lost");
    }

    fn count_hedge(&self, outcome: &str) {
        if self.reason == AttemptReason::Hedge {
            let hedges = &self.guard.upstream.metrics.hedges_total;
            hedges.with_label_values(&[outcome]).inc();
        }
    }
}

/// The next event of any attempt, with the index of that attempt.
pub(super) async fn next_event(
    running: &mut [RunningAttempt<'_>],
) -> (usize, Option<Result<AttemptEvent, AttemptError>>) {
    poll_fn(|context| {
        for (index, running) in running.iter_mut().enumerate() {
            if let Poll::Ready(event) = running.events.poll_next_unpin(context) {
                return Poll::Ready((index, event));
            }
        }
        Poll::Pending
    })
    .await
}
