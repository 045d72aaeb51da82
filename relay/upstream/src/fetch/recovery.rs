//! How a fetch goes on when sources fail, disagree, repeat each other or are found late.

use super::{BlobFetch, FetchResult};
use crate::{
    Source,
    attempt::AttemptError,
    breaker::SourceFault,
    candidates::LookupResult,
    classify_failure,
    error::FetchError,
    rank::Candidate,
    running::{AttemptReason, RunningAttempt, Task},
    search::LookupFailure,
    sync::lock,
    wire::{Code, ExchangeError, PathKind},
};
use libp2p::PeerId;
use nsn_store::inc_and_should_log;
use quinn::ConnectionError;
use std::time::{Duration, Instant};

/// Minimum time for which a source that aborted a response because it is busy is ranked last.
const MIN_BUSY_AFTER_ABORT: Duration = Duration::from_secs(1);

impl<'a> BlobFetch<'a> {
    pub(super) fn on_failure(
        &mut self,
        running: RunningAttempt<'a>,
        error: AttemptError,
        now: Instant,
    ) {
        let RunningAttempt { candidate, task, prefetch, range, path, reason, progress, .. } =
            running;
        if let AttemptError::Exchange { error: exchange, may_redial } = &error {
            let peer = candidate.source.peer;
            match exchange {
                // The source closed the pooled connection earlier or is shutting down, or the path is at fault.
                exchange
                    if exchange.is_connection() && *may_redial && self.sources.may_redial(peer) =>
                {
                    // The idle timeout closed the connection, or another fetch did after it found
                    // the source silent.
                    if let ExchangeError::Connection(
                        ConnectionError::TimedOut | ConnectionError::LocallyClosed,
                    ) = exchange
                    {
                        self.sources.add_unreachable(peer, candidate.confirmed, now);
                    }
                    let range = if task == Task::Blob { self.next_range() } else { range };
                    return self.ask(candidate, task, range, reason, now);
                }
                // Either the viewer's range lies outside the blob, or the blob is shorter than
                // another source claims. The response to a request without a range contains the
                // length.
                ExchangeError::Refused { code: Code::Range, .. }
                    if task == Task::Blob && range.is_some() =>
                {
                    if self.partial.claimed_len().is_none() {
                        self.range = None;
                    }
                    return self.ask(candidate, task, None, reason, now);
                }
                _ => {}
            }
        }
        self.record_failure(&candidate, path, &error, now);
        self.sources.record_failure(&candidate, &error, now);
        match error.retry_after() {
            Some(wait) if !prefetch => {
                // The source aborted the response in favour of another client. The groups received
                // are kept, and it may be asked for the rest if no other source has it.
                let was_aborted = progress.arrivals.is_some();
                let wait = if was_aborted { wait.max(MIN_BUSY_AFTER_ABORT) } else { wait };
                lock(&self.upstream.stats).busy(candidate.source.peer, now + wait);
                if was_aborted {
                    self.allow_retry(candidate);
                }
            }
            // A failed fill would end the responses that have not sent their range yet.
            Some(_) if self.prefetch && self.partial.has_viewers() => {
                self.allow_retry(candidate);
                self.on_demand(now);
            }
            Some(_) if self.prefetch => self.deferred.push(candidate),
            Some(_) => self.allow_retry(candidate),
            None => {}
        }
        self.failures.push(error);
        self.sources.rank();
    }

    /// Counts a failed attempt, and records it against the source if that is at fault.
    pub(super) fn record_failure(
        &self,
        candidate: &Candidate,
        path: Option<PathKind>,
        error: &AttemptError,
        now: Instant,
    ) {
        let (reason, fault) = classify_failure(error);
        let peer = candidate.source.peer;
        self.upstream.metrics.upstream_failures_total.with_label_values(&[reason]).inc();
        let blob = self.partial.id();
        tracing::debug!(target: "nsn::shards", %blob, %peer, %error, "fetch from source failed");
        match fault {
            Some(SourceFault::Corrupt) => self.record_corrupt(peer, now),
            Some(fault) => {
                lock(&self.upstream.stats).record_failure(peer, fault, now);
                // An unreachable source was already recorded for each path.
                if let Some(path) = path {
                    self.upstream.connector.record_failure(peer, path, now);
                }
            }
            None => {}
        }
    }

    fn record_corrupt(&self, peer: PeerId, now: Instant) {
        lock(&self.upstream.stats).record_failure(peer, SourceFault::Corrupt, now);
        let metrics = &self.upstream.metrics;
        if inc_and_should_log(&metrics.corrupt_blobs_total.with_label_values(&["upstream"])) {
            tracing::warn!(
                target: "nsn::shards",
                %peer,
                blob = %self.partial.id(),
                "source sent corrupt data, not using it for now"
            );
        }
    }

    /// Handles the proof that the blob's length differs from the one claimed before.
    pub(super) async fn proven(&mut self, index: usize, len: u32) -> Option<FetchResult> {
        let now = Instant::now();
        let disproved = std::mem::take(&mut self.claimants);
        for peer in &disproved {
            self.record_corrupt(*peer, now);
        }
        self.partial.retract_length();
        if self.partial.claim_length(len).is_err() {
            // Readers have already received the wrong length, so the fill fails. They ask again,
            // and the sources that claimed it are excluded then.
            return Some(Err(FetchError::Corrupt));
        }
        let RunningAttempt { candidate, reason, .. } = self.running.remove(index);
        for running in std::mem::take(&mut self.running) {
            if !disproved.contains(&running.peer()) {
                self.allow_retry(running.candidate);
            }
        }
        self.claimants.insert(candidate.source.peer);
        self.reservation = None;
        self.reserve(len).await;
        let range = self.next_range();
        self.ask(candidate, Task::Blob, range, reason, Instant::now());
        None
    }

    /// Cancels the attempts that only repeat what the attempt at `index` has already delivered.
    /// Returns the new index of that attempt.
    pub(super) fn cancel_duplicates(&mut self, index: usize) -> usize {
        let Some(RunningAttempt { span: Some((front, end)), candidate, progress, .. }) =
            self.running.get(index)
        else {
            return index;
        };
        let (front, end, winner) = (*front, *end, (candidate.source.peer, progress.requested_at));
        let leader = *progress;
        let is_duplicate = |running: &RunningAttempt<'_>| {
            let is_contender =
                running.reason == AttemptReason::Hedge && running.progress.may_overtake(&leader);
            running.task == Task::Blob
                && !is_contender
                && match running.span {
                    Some((next, last)) => last == end && next < front,
                    None => true,
                }
        };
        // The attempt at `index` is at the front, so it is no duplicate itself.
        let removed_before = self.running.iter().take(index).filter(|it| is_duplicate(it)).count();
        let duplicates: Vec<_> = self.running.extract_if(.., |it| is_duplicate(it)).collect();
        for running in duplicates {
            running.record_lost_race(winner);
            self.allow_retry(running.candidate);
        }
        index.saturating_sub(removed_before)
    }

    /// Allows a cancelled source to be asked again if others fail.
    fn allow_retry(&mut self, candidate: Candidate) {
        let peer = candidate.source.peer;
        if self.running.iter().any(|running| running.peer() == peer) {
            return;
        }
        self.sources.put_back([candidate]);
    }

    /// When to look up unreachable sources again; `None` while another source delivers. Prefetches
    /// do this too: a viewer may join, and an attempt at an outdated address keeps other fetches
    /// from dialling the current one.
    pub(super) fn next_lookup_at(&self) -> Option<Instant> {
        let is_receiving = self.running.iter().any(|running| running.progress.arrivals.is_some());
        self.sources.unreachable.due().filter(|_| !is_receiving)
    }

    /// Asks a provider that denied having the blob once more, on a new connection. Returns `false`
    /// if there is none, or if other sources failed for other reasons, so that a viewer retries
    /// anyway.
    pub(super) fn ask_denying(&mut self) -> bool {
        if self.prefetch || self.combined_error() != FetchError::NotFound {
            return false;
        }
        let Some(candidate) = self.sources.take_denying() else { return false };
        self.upstream.connector.pool.forget(&candidate.source.peer);
        let range = self.next_range();
        self.ask(candidate, Task::Blob, range, AttemptReason::Failover, Instant::now());
        true
    }

    /// Replaces the attempt at `index` by a new request to its source, for what is missing now.
    pub(super) fn ask_again(&mut self, index: usize, now: Instant) {
        let RunningAttempt { candidate, reason, .. } = self.running.remove(index);
        let range = self.next_range();
        self.ask(candidate, Task::Blob, range, reason, now);
    }

    /// Takes the groups of an earlier fetch, now that the attempt at `index` has claimed a length. Its
    /// source is asked again if it would begin with one of them.
    pub(super) fn restore_remnant(&mut self, index: usize) {
        let remnant = self.upstream.remnants.take(self.partial.id());
        if remnant.is_some_and(|remnant| self.partial.restore(remnant))
            && let Some((first, _)) = self.running.get(index).and_then(|running| running.span)
            && self.partial.missing(first).is_some_and(|(missing, _)| missing != first)
        {
            self.ask_again(index, Instant::now());
        }
    }

    /// Moves the attempt at `index` from the overlay to QUIC if that works again. The overlay has neither
    /// priorities nor a congestion control that tolerates loss.
    pub(super) fn leave_overlay(&mut self, index: usize, now: Instant) {
        if !self.has_left_overlay
            && let Some(running) = self.running.get(index)
            && running.path == Some(PathKind::Overlay)
            && self.upstream.connector.is_quic_ready(&running.candidate.source, now)
        {
            self.has_left_overlay = true;
            self.ask_again(index, now);
        }
    }

    pub(super) fn on_found(&mut self, result: LookupResult) {
        match result {
            Ok(candidates) => self.add(candidates),
            Err(LookupFailure { unreachable }) => {
                self.lookup_failed = true;
                let now = Instant::now();
                unreachable
                    .into_iter()
                    .for_each(|peer| self.sources.add_unreachable(peer, true, now));
            }
        }
    }

    fn add(&mut self, candidates: Vec<Candidate>) {
        for candidate in candidates {
            let peer = candidate.source.peer;
            if candidate.confirmed {
                self.confirm(&peer);
            }
            let was_lost =
                self.sources.was_asked(&peer) && self.sources.unreachable.contains(&peer);
            if was_lost && !self.is_attempted(&candidate.source) {
                self.sources.allow_again(&peer);
            }
            self.sources.add(candidate);
        }
        self.sources.rank();
    }

    /// Records that a source, perhaps asked speculatively, is known to have the blob.
    fn confirm(&mut self, peer: &PeerId) {
        self.sources.unreachable.confirm(peer);
        for running in self.running.iter_mut().filter(|running| running.peer() == *peer) {
            running.candidate.confirmed = true;
        }
    }

    /// Whether a source is being asked, or dialled at these addresses. An attempt that dials other
    /// addresses is dropped.
    fn is_attempted(&mut self, Source { peer, addrs, .. }: &Source) -> bool {
        let is_outdated =
            |it: &RunningAttempt<'_>| it.path.is_none() && it.candidate.source.addrs != *addrs;
        self.running.retain(|running| running.peer() != *peer || !is_outdated(running));
        self.running.iter().any(|running| running.peer() == *peer)
    }
}
