//! What becomes of a prefetch when a viewer begins to wait for it.
//!
//! The priority of a request cannot be changed, and a new request wastes the data in flight. So a
//! prefetch goes on as long as it gets most of what its source sends, and is replaced otherwise.

use super::BlobFetch;
use crate::running::{RunningAttempt, Task};
use std::time::{Duration, Instant};

/// Time for which a prefetch is observed: in round trips, which a lost packet holds it up, and at least.
const REVIEW_ROUND_TRIPS: u32 = 3;
const MIN_REVIEW: Duration = Duration::from_millis(200);

/// The observation of a prefetch that a viewer waits for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Review {
    due: Instant,
    /// Groups at the beginning: of the attempt, and of all attempts at its source.
    own_groups: u64,
    all_groups: u64,
}

impl Review {
    fn begin(running: &RunningAttempt<'_>, now: Instant) -> Self {
        Self {
            due: now + MIN_REVIEW.max(running.rtt * REVIEW_ROUND_TRIPS),
            own_groups: running.progress.groups.into(),
            all_groups: running.throughput().groups,
        }
    }

    /// Whether the attempt has got at most half of its source's groups until the `next` review.
    fn is_starved(&self, next: &Self) -> bool {
        2 * (next.own_groups - self.own_groups) <= next.all_groups.saturating_sub(self.all_groups)
    }
}

impl BlobFetch<'_> {
    /// Handles the first viewer of a prefetch. Sources that have refused the prefetch may be asked again.
    pub(super) fn on_demand(&mut self, now: Instant) {
        self.prefetch = false;
        self.range = self.partial.awaited_range().filter(|(first, _)| *first > 0).or(self.range);
        self.sources.put_back(std::mem::take(&mut self.deferred));

        for running in self.running.iter_mut().filter(|it| it.prefetch && it.task == Task::Blob) {
            running.progress.exclude_queueing(now);
            running.review = Some(Review::begin(running, now));
        }
    }

    /// Replaces the prefetches that keep a viewer waiting. Returns when the next review is due.
    pub(super) fn promote_prefetches(&mut self, now: Instant) -> Option<Instant> {
        // Backwards, since a replaced attempt moves to the end.
        for index in (0..self.running.len()).rev() {
            let running = self.running.get_mut(index)?;
            let Some(review) = running.review.filter(|review| review.due <= now) else { continue };

            let next = Review::begin(running, now);
            running.review = Some(next);
            if running.progress.connected && review.is_starved(&next) {
                self.ask_again(index, now);
            }
        }
        self.running.iter().filter_map(|running| Some(running.review?.due)).min()
    }
}
