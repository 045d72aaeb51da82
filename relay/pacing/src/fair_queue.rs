//! Fair queueing of pieces when the bandwidth is limited.
//!
//! Each viewer has a *lane* with a weight. Lanes take turns by virtual time (start-time fair
//! queueing): sending advances a lane's time by the bytes divided by its weight, and the lane with
//! the earliest time is next. A lane that was idle starts at the present time of the others, so it
//! earns no credit. The others share what a lane does not use, so the result is max-min fair by
//! weight. Within a lane, seeks precede playback, and playback precedes prefetches, which go
//! by their tickets.
//!
//! A decision takes time logarithmic in the number of lanes. This module neither reads the clock
//! nor waits; see [`super::Pacer`].

use super::DebtBucket;
use libp2p::PeerId;
use lru::LruCache;
use nsn_shard::wire::Priority;
use std::{
    collections::{BTreeSet, VecDeque},
    time::{Duration, Instant},
};

/// Weight of an unbound viewer. Other weights are relative to it.
pub const DEFAULT_WEIGHT: u32 = 100;

/// Burst of the total limit, as time at its rate: longer than the timers' resolution of 1 ms.
const BURST: Duration = Duration::from_millis(20);
/// Burst of a limit near the capacity of the line, where it becomes a queue.
const SHORT_BURST: Duration = Duration::from_millis(5);
/// Minimum burst in bytes: the largest piece.
const MIN_BURST: u64 = 64 * 1024;

/// Bandwidth limits. A rate of 0 disables a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rates {
    /// Limit for all viewers together, in bytes per second.
    pub total: u64,
    /// Limit for a viewer of weight [`DEFAULT_WEIGHT`], in bytes per second; proportional for other
    /// weights.
    pub viewer: u64,
    /// Burst after a pause, as time at the viewer's rate.
    pub burst: Duration,
    /// Maximum number of lanes to keep: 3 MB for 10,000, with about 300 bytes each. Lanes with
    /// waiting pieces are always kept; the number of requests limits them.
    pub lanes: usize,
}

impl Rates {
    fn total_bucket(&self, now: Instant) -> DebtBucket {
        let burst = bytes_in(self.total, BURST).max(MIN_BURST);
        DebtBucket::full(self.total, burst, now)
    }

    fn viewer_bucket(&self, weight: u32, now: Instant) -> DebtBucket {
        let rate = self.viewer.saturating_mul(u64::from(weight)) / u64::from(DEFAULT_WEIGHT);
        DebtBucket::full(rate, bytes_in(rate, self.burst).max(MIN_BURST), now)
    }
}

/// A piece that waits for its turn. The caller chooses the ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct QueuedPiece {
    ticket: u64,
    bytes: u32,
}

/// State of a lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LaneState {
    /// No piece is waiting.
    Idle,
    /// Ready to send; the next piece starts at this virtual time.
    Ready(u64),
    /// Delayed by its own rate limit until this time.
    RateLimited(Instant),
}

#[derive(Debug)]
struct Lane {
    weight: u32,
    /// Virtual time at the end of its last piece.
    finish: u64,
    limit: DebtBucket,
    /// Waiting pieces by priority, the lowest first.
    waiting: [VecDeque<QueuedPiece>; 3],
    state: LaneState,
}

impl Lane {
    /// The queue of its most urgent piece.
    fn head(&mut self) -> Option<&mut VecDeque<QueuedPiece>> {
        self.waiting.iter_mut().rev().find(|pieces| !pieces.is_empty())
    }
}

/// The next action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// Send the piece with this ticket.
    Go(u64),
    /// Nothing is due before this time.
    At(Instant),
    /// No piece is waiting.
    Nothing,
}

/// The lanes, ordered by when they may send.
#[derive(Debug)]
pub(crate) struct FairQueue {
    rates: Rates,
    total: DebtBucket,
    /// Virtual time at the start of the last piece.
    clock: u64,
    lanes: LruCache<PeerId, Lane>,
    ready: BTreeSet<(u64, PeerId)>,
    rate_limited: BTreeSet<(Instant, PeerId)>,
}

impl FairQueue {
    pub(crate) fn new(rates: Rates, now: Instant) -> Self {
        Self {
            rates,
            total: rates.total_bucket(now),
            clock: 0,
            lanes: LruCache::unbounded(),
            ready: BTreeSet::new(),
            rate_limited: BTreeSet::new(),
        }
    }

    /// Changes the limits in bytes per second; 0 disables one. All bursts are available again.
    pub(crate) fn set_rates(&mut self, total: u64, viewer: u64, now: Instant) {
        self.rates = Rates { total, viewer, ..self.rates };
        self.total = self.rates.total_bucket(now);
        for (_, lane) in &mut self.lanes {
            lane.limit = self.rates.viewer_bucket(lane.weight, now);
        }
        let rate_limited: Vec<_> = self.rate_limited.iter().map(|(_, viewer)| *viewer).collect();
        for viewer in rate_limited {
            self.reschedule(viewer, now);
        }
    }

    /// Changes the total limit without permitting a burst, and allows only short ones from now on.
    pub(crate) fn adjust_total(&mut self, total: u64, now: Instant) {
        self.rates.total = total;
        self.total.adjust(total, bytes_in(total, SHORT_BURST), now);
    }

    /// Number of lanes with waiting pieces.
    pub(crate) fn busy(&self) -> usize {
        self.ready.len().saturating_add(self.rate_limited.len())
    }

    /// Adds a piece to a viewer's lane.
    pub(crate) fn enqueue(
        &mut self,
        viewer: PeerId,
        weight: u32,
        priority: Priority,
        (ticket, bytes): (u64, u32),
        now: Instant,
    ) {
        let rates = self.rates;
        let lane = self.lanes.get_or_insert_mut(viewer, || Lane {
            weight,
            finish: 0,
            limit: rates.viewer_bucket(weight, now),
            waiting: Default::default(),
            state: LaneState::Idle,
        });
        lane.weight = weight.max(1);
        let [prefetch, play, seek] = &mut lane.waiting;
        let pieces = match priority {
            Priority::Prefetch => prefetch,
            Priority::Play => play,
            Priority::Seek => seek,
        };
        let place = match priority {
            Priority::Prefetch => pieces.partition_point(|piece| piece.ticket < ticket),
            Priority::Play | Priority::Seek => pieces.len(),
        };
        pieces.insert(place, QueuedPiece { ticket, bytes });
        if lane.state == LaneState::Idle {
            self.reschedule(viewer, now);
        }
        self.remove_idle_lanes(now);
    }

    /// Removes a piece if it is still waiting.
    pub(crate) fn withdraw(&mut self, viewer: PeerId, ticket: u64, now: Instant) {
        let Some(lane) = self.lanes.peek_mut(&viewer) else { return };
        for pieces in &mut lane.waiting {
            pieces.retain(|piece| piece.ticket != ticket);
        }
        if lane.head().is_none() {
            self.reschedule(viewer, now);
        }
    }

    /// The next action at the time `now`. A returned piece is removed from the queue.
    pub(crate) fn next(&mut self, now: Instant) -> Next {
        while let Some((until, viewer)) =
            self.rate_limited.first().copied().filter(|first| first.0 <= now)
        {
            self.rate_limited.remove(&(until, viewer));
            self.reschedule(viewer, now);
        }
        let Some((start, viewer)) = self.ready.first().copied() else {
            return self.rate_limited.first().map_or(Next::Nothing, |(until, _)| Next::At(*until));
        };
        if let Some(at) = self.total.wait(now) {
            return Next::At(at);
        }
        let sent = self.lanes.peek_mut(&viewer).and_then(|lane| {
            let piece = lane.head()?.pop_front()?;
            lane.limit.spend(piece.bytes, now);
            let cost = u64::from(piece.bytes).saturating_mul(u64::from(DEFAULT_WEIGHT));
            lane.finish = start.saturating_add(cost / u64::from(lane.weight));
            Some(piece)
        });
        self.clock = self.clock.max(start);
        self.reschedule(viewer, now);
        match sent {
            Some(piece) => {
                self.total.spend(piece.bytes, now);
                Next::Go(piece.ticket)
            }
            // Unreachable: a ready lane has a waiting piece.
            None => Next::At(now),
        }
    }

    /// Updates the state of a lane and its place in the queues.
    fn reschedule(&mut self, viewer: PeerId, now: Instant) {
        let Some(lane) = self.lanes.peek_mut(&viewer) else { return };
        match lane.state {
            LaneState::Idle => {}
            LaneState::Ready(start) => {
                self.ready.remove(&(start, viewer));
            }
            LaneState::RateLimited(until) => {
                self.rate_limited.remove(&(until, viewer));
            }
        }
        lane.state = if lane.head().is_none() {
            LaneState::Idle
        } else if let Some(until) = lane.limit.wait(now) {
            self.rate_limited.insert((until, viewer));
            LaneState::RateLimited(until)
        } else {
            let start = lane.finish.max(self.clock);
            self.ready.insert((start, viewer));
            LaneState::Ready(start)
        };
    }

    /// Removes the least recently used idle lanes, if there are too many or they would not differ
    /// from new ones.
    fn remove_idle_lanes(&mut self, now: Instant) {
        // Two per call are enough, since a call adds at most one lane.
        for _ in 0..2 {
            let too_many = self.lanes.len() > self.rates.lanes;
            let Some(viewer) = self.lanes.peek_lru().map(|(viewer, _)| *viewer) else { return };
            let Some(lane) = self.lanes.peek_mut(&viewer) else { return };
            if lane.state != LaneState::Idle {
                // Marks the lane as recently used, since it has waiting pieces.
                self.lanes.promote(&viewer);
            } else if too_many || (lane.finish <= self.clock && lane.limit.is_full(now)) {
                // A new lane would start in the same state.
                self.lanes.pop(&viewer);
            } else {
                return;
            }
        }
    }
}

fn bytes_in(rate: u64, time: Duration) -> u64 {
    let millis = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    rate.saturating_mul(millis) / 1000
}

#[cfg(test)]
mod tests;
