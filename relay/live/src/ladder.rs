//! All qualities of a channel at one node.
//!
//! The first quality never waits for the others. They get the rate and the memory that it leaves, and viewers get
//! one of them only while it keeps up.

use crate::{
    Now,
    follower::{Follower, Received, Step},
    status::QualityStatus,
    window::{MAX_LEN, Window},
};
use nsn_shard::live::MAX_FURTHER_QUALITIES;
use std::{
    array,
    collections::VecDeque,
    sync::Arc,
    time::{Duration, Instant},
};

/// Maximum number of qualities, with the first one.
pub const MAX_QUALITIES: usize = MAX_FURTHER_QUALITIES as usize + 1;

/// Time by which a further quality may get a part later than the first one, and about as many parts.
const MAX_LAG: Duration = Duration::from_millis(2500);
const MAX_LAG_PARTS: u32 = 5;

/// Bytes that the window of a further quality may have even if the first one takes all memory.
const MIN_SHARE: u64 = 4 * 1024 * 1024;

/// Whether viewers get a quality.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Availability {
    /// Its first head may still come.
    Expected,
    /// Its window keeps up.
    Available,
    /// The stream has no such quality, its converter has paused, or it does not arrive here.
    Unavailable,
}

/// When the window of the first quality reached the number `end`.
struct Arrival {
    end: u32,
    at: Instant,
}

/// What the further qualities of a stream must have by now.
struct Schedule {
    stream: u64,
    /// Those within the last [`MAX_LAG`].
    arrivals: VecDeque<Arrival>,
    due_end: u32,
    is_window_due: bool,
}

/// The followers of a channel, which all have the same parent.
pub struct Ladder {
    /// By the number of their quality.
    followers: [Follower; MAX_QUALITIES],
    schedule: Option<Schedule>,
}

impl Ladder {
    /// A ladder without a stream, which fetches this many bytes per second on average.
    pub fn new(bytes_per_second: u64, now: Instant) -> Self {
        Self { followers: array::from_fn(|_| Follower::new(bytes_per_second, now)), schedule: None }
    }

    /// What it holds of a quality, also of an unavailable one. All windows are of the same stream.
    pub fn window(&self, quality: u8) -> Option<&Arc<Window>> {
        self.follower(quality)?.window()
    }

    /// See [`Follower::after`].
    pub fn after(&self, quality: u8) -> u64 {
        self.follower(quality).map_or(0, Follower::after)
    }

    /// Whether there is a stream whose show has this quality.
    pub fn is_listed(&self, quality: u8) -> bool {
        self.window(0).is_some_and(|first| usize::from(quality) <= first.show.qualities.len())
    }

    /// Whether viewers get a quality.
    pub fn availability(&self, quality: u8) -> Availability {
        let Some(schedule) = &self.schedule else { return Availability::Expected };
        match self.window(quality) {
            Some(window) if quality == 0 || window.head.end() >= schedule.due_end => {
                Availability::Available
            }
            None if self.is_listed(quality) && !schedule.is_window_due => Availability::Expected,
            _ => Availability::Unavailable,
        }
    }

    /// The further qualities of the stream.
    pub fn qualities(&self) -> Vec<QualityStatus> {
        let listed = self.window(0).into_iter().flat_map(|first| &first.show.qualities);
        let statuses = listed.zip(1..).map(|(quality, number)| QualityStatus {
            number,
            width: quality.width,
            height: quality.height,
            bit_rate: quality.bit_rate,
            is_available: self.availability(number) == Availability::Available,
        });
        statuses.collect()
    }

    /// See [`Follower::on_parent`].
    pub fn on_parent(&mut self, is_sender: bool) {
        self.followers.iter_mut().for_each(|follower| follower.on_parent(is_sender));
    }

    /// See [`Follower::on_head`].
    pub fn on_head(
        &mut self,
        quality: u8,
        received: Received,
        has_room: bool,
        now: Instant,
    ) -> Step {
        let share = |first: &Arc<Window>| {
            MAX_LEN.saturating_sub(first.held_len()) / first.show.qualities.len().max(1) as u64
        };
        let max_len =
            if quality == 0 { MAX_LEN } else { self.window(0).map_or(0, share).max(MIN_SHARE) };

        self.step(quality, now, |follower| {
            follower.max_len = max_len;
            follower.on_head(received, has_room, now)
        })
    }

    /// See [`Follower::on_fetch_failed`].
    pub fn on_fetch_failed(&mut self, quality: u8, is_not_found: bool, now: Instant) -> Step {
        self.step(quality, now, |follower| follower.on_fetch_failed(is_not_found, now))
    }

    /// Whether [`Self::on_fetched`] should wait for the first quality, which decides where segments end.
    pub fn is_ahead(&self, quality: u8) -> bool {
        let Some(head) = self.follower(quality).and_then(Follower::pending_head) else {
            return false;
        };
        let Some(first) = self.window(0).map(|window| &window.head) else { return false };

        let is_covered = first.stream == head.stream && first.end() >= head.end();
        quality > 0 && head.time > first.time && !is_covered
    }

    /// See [`Follower::on_fetched`].
    pub fn on_fetched(&mut self, quality: u8, init_segment: &[u8], now: Now) -> Step {
        let first = self.window(0).cloned();
        match self.followers.get_mut(usize::from(quality)) {
            Some(follower) if quality == 0 => drop(follower.on_fetched(init_segment, now)),
            Some(follower) => follower.on_fetched_beside(first.as_deref(), now),
            None => {}
        }

        self.on_tick(now);
        Step::RequestHead
    }

    /// Notes which parts are due, and forgets a stream whose heads have ceased.
    pub fn on_tick(&mut self, now: Now) {
        let [first, further @ ..] = &mut self.followers;
        first.expire(now.unix_ms);

        let head = first.window().map(|window| &window.head);
        let stream = head.map(|head| head.stream);
        further.iter_mut().for_each(|follower| follower.retain_stream(stream));
        self.schedule.take_if(|schedule| Some(schedule.stream) != stream);
        let Some(head) = head else { return };

        let schedule = self.schedule.get_or_insert(Schedule {
            stream: head.stream,
            arrivals: VecDeque::new(),
            due_end: head.end().saturating_sub(MAX_LAG_PARTS),
            is_window_due: false,
        });
        if schedule.arrivals.back().is_none_or(|last| last.end != head.end()) {
            schedule.arrivals.push_back(Arrival { end: head.end(), at: now.instant });
        }
        while let Some(due) =
            schedule.arrivals.front().filter(|arrival| now.instant >= arrival.at + MAX_LAG)
        {
            schedule.due_end = due.end;
            schedule.is_window_due = true;
            schedule.arrivals.pop_front();
        }
    }

    fn follower(&self, quality: u8) -> Option<&Follower> {
        self.followers.get(usize::from(quality))
    }

    /// Gets a step from a follower, and charges what it fetches to the qualities that give way to it: all to the
    /// first one, and the better further ones to the smaller.
    fn step(
        &mut self,
        quality: u8,
        now: Instant,
        decide: impl FnOnce(&mut Follower) -> Step,
    ) -> Step {
        let Some(follower) = self.followers.get_mut(usize::from(quality)) else {
            return Step::RequestHead;
        };
        let step = decide(follower);
        let Step::Fetch { blobs, .. } = &step else { return step };

        let len = follower.missing_len(blobs);
        let end = if quality == 0 { MAX_QUALITIES } else { quality.into() };
        self.followers.iter_mut().take(end).skip(1).for_each(|other| other.charge(len, now));
        step
    }
}
