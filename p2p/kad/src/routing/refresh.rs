//! Schedules the lookups that refresh the routing table: near this node, and in each bucket without
//! a recent lookup.
//!
//! Each refresh starts with a lookup of this node's own key, which finds its neighbours. It reveals
//! little about the distant, larger buckets, so lookups of a random point in each of them follow,
//! one at a time with a pause in between. Buckets that another lookup has covered meanwhile are
//! skipped.
//!
//! While the table is small, it is refreshed again whenever it has grown: new peers may know
//! others, and in a small network every node should know all others.

use super::Config;
use crate::keyspace::Point;
use std::{
    collections::{HashMap, VecDeque},
    time::{Duration, Instant},
};

/// Maximum buckets covered by a refresh. In a network of 10,000 nodes the first 10 hold more peers
/// than the lookup of the own key finds; each further one doubles the network.
const MAX_BUCKETS: u32 = 16;

/// Delay of the next refresh after a small table has grown, so that one refresh covers several new
/// peers.
const SETTLE: Duration = Duration::from_secs(1);

/// Target of a lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// This node's own key.
    Own,
    /// A random point with this number of leading bits in common with this node's.
    Bucket(u32),
}

/// Status of a refresh.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RefreshStatus {
    /// Lookups are left.
    Open,
    /// Completed; peers responded.
    Succeeded,
    /// Completed without any response.
    Failed,
}

/// The remaining lookups of a refresh and their schedule.
#[derive(Debug)]
pub(super) struct Refresh {
    every: Duration,
    pause: Duration,
    /// At most [`MAX_BUCKETS`] and the own key.
    remaining: VecDeque<Target>,
    /// The lookup in flight.
    pub(super) current: Option<Target>,
    found: bool,
    /// Whether a small table has grown since the refresh started.
    has_grown: bool,
    /// Earliest time of the next refresh, or of the next lookup of this one.
    next: Instant,
    /// Time of the last lookup in each bucket, for at most 256 buckets.
    last_lookups: HashMap<u32, Instant>,
}

impl Refresh {
    /// The first refresh starts at once.
    pub(super) fn new(every: Duration, config: &Config, now: Instant) -> Self {
        Self {
            every,
            pause: config.refresh_pause,
            remaining: VecDeque::new(),
            current: None,
            found: false,
            has_grown: false,
            next: now,
            last_lookups: HashMap::new(),
        }
    }

    /// Whether a lookup may start now.
    pub(super) fn due(&self, now: Instant) -> bool {
        self.current.is_none() && self.next <= now
    }

    /// The next lookup to start now; its end must be reported to [`Self::ended`]. `depth` is the
    /// number of buckets with more peers than the lookup of the own key finds.
    pub(super) fn next(&mut self, depth: u32, now: Instant) -> Option<Target> {
        if !self.due(now) {
            return None;
        }
        if self.remaining.is_empty() {
            self.found = false;
            self.has_grown = false;
            self.remaining.push_back(Target::Own);
            self.remaining.extend((0..depth.min(MAX_BUCKETS)).map(Target::Bucket));
        }
        while let Some(target) = self.remaining.pop_front() {
            if !self.is_covered(target, now) {
                self.current = Some(target);
                return Some(target);
            }
        }
        None
    }

    /// Whether the target is a bucket with a recent lookup.
    fn is_covered(&self, target: Target, now: Instant) -> bool {
        let Target::Bucket(bucket) = target else { return false };
        self.last_lookups
            .get(&bucket)
            .is_some_and(|at| now.saturating_duration_since(*at) < self.every)
    }

    /// Handles the end of the lookup; `found` says whether peers responded.
    pub(super) fn ended(&mut self, found: bool, now: Instant) -> RefreshStatus {
        if let Some(Target::Bucket(bucket)) = self.current.take()
            && found
        {
            self.on_bucket_lookup(bucket, now);
        }
        self.found |= found;
        // Recently covered buckets would be skipped later anyway.
        let remaining = self.remaining.iter().filter(|target| !self.is_covered(**target, now));
        self.remaining = remaining.copied().collect();
        if !self.remaining.is_empty() {
            self.next = now + self.pause;
            return RefreshStatus::Open;
        }
        self.next = now + if self.has_grown { SETTLE } else { self.every };
        if self.found { RefreshStatus::Succeeded } else { RefreshStatus::Failed }
    }

    /// Records a lookup in a bucket.
    pub(super) fn on_bucket_lookup(&mut self, bucket: u32, now: Instant) {
        self.last_lookups.insert(bucket, now);
    }

    /// Starts the next refresh no later than `at`, unless one is in progress.
    pub(super) fn schedule_by(&mut self, at: Instant) {
        if self.remaining.is_empty() && self.current.is_none() {
            self.next = self.next.min(at);
        }
    }

    /// Schedules another refresh soon, or after the current one, since there may be new peers.
    pub(super) fn on_growth(&mut self, now: Instant) {
        self.has_grown = true;
        self.schedule_by(now + SETTLE);
    }
}

/// Finds bytes whose point has exactly `bucket` leading bits in common with `own`. This takes about
/// 2^(bucket + 1) attempts: about 130,000, or 40 ms, for [`MAX_BUCKETS`]. `None` after a few times
/// as many attempts.
pub(super) fn preimage(own: &Point, bucket: u32, seed: [u8; 24]) -> Option<Vec<u8>> {
    let tries = 16u64.checked_shl(bucket)?.min(1 << 21);
    (0..tries).find_map(|n| {
        let bytes = [&seed[..], &n.to_le_bytes()].concat();
        (Point::of_bytes(&bytes).common_prefix(own) == bucket).then_some(bytes)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refresh(now: Instant) -> Refresh {
        Refresh::new(Duration::from_secs(300), &Config::default(), now)
    }

    fn seconds(n: u64) -> Duration {
        Duration::from_secs(n)
    }

    #[test]
    fn refresh_covers_the_own_key_then_each_bucket() {
        let mut now = Instant::now();
        let mut refresh = refresh(now);
        assert_eq!(refresh.next(2, now), Some(Target::Own));
        assert_eq!(refresh.next(2, now), None, "one at a time");
        assert_eq!(refresh.ended(true, now), RefreshStatus::Open);
        assert_eq!(refresh.next(2, now), None, "a pause");
        for bucket in [0, 1] {
            now += seconds(2);
            assert_eq!(refresh.next(2, now), Some(Target::Bucket(bucket)));
            let status = if bucket == 1 { RefreshStatus::Succeeded } else { RefreshStatus::Open };
            assert_eq!(refresh.ended(true, now), status);
        }
        assert_eq!(refresh.next(2, now + seconds(299)), None);
        refresh.on_bucket_lookup(1, now + seconds(200));
        now += seconds(300);
        assert_eq!(refresh.next(2, now), Some(Target::Own));
        assert_eq!(refresh.ended(true, now), RefreshStatus::Open);
        now += seconds(2);
        assert_eq!(refresh.next(2, now), Some(Target::Bucket(0)));
        assert_eq!(
            refresh.ended(true, now),
            RefreshStatus::Succeeded,
            "the other bucket was covered"
        );
    }

    #[test]
    fn refresh_without_responses_fails() {
        let now = Instant::now();
        let mut refresh = refresh(now);
        assert_eq!(refresh.next(0, now), Some(Target::Own));
        refresh.schedule_by(now);
        assert_eq!(refresh.next(0, now), None, "one is under way");
        assert_eq!(refresh.ended(false, now), RefreshStatus::Failed);
        assert_eq!(refresh.next(0, now), None);
        refresh.schedule_by(now + seconds(10));
        assert_eq!(refresh.next(300, now + seconds(10)), Some(Target::Own));
        assert_eq!(refresh.remaining.len(), 16, "no more buckets than these");
    }

    #[test]
    fn growing_small_table_is_refreshed_again() {
        let now = Instant::now();
        let mut refresh = refresh(now);
        assert_eq!(refresh.next(0, now), Some(Target::Own));
        refresh.on_growth(now);
        assert_eq!(refresh.ended(true, now), RefreshStatus::Succeeded);
        assert_eq!(refresh.next(0, now), None, "more may come");
        assert_eq!(refresh.next(0, now + SETTLE), Some(Target::Own));
        assert_eq!(refresh.ended(true, now + SETTLE), RefreshStatus::Succeeded);
        let later = now + seconds(100);
        assert_eq!(refresh.next(0, later), None, "no new peer");
        refresh.on_growth(later);
        refresh.on_growth(later + SETTLE / 2);
        assert_eq!(refresh.next(0, later + SETTLE), Some(Target::Own));
    }

    #[test]
    fn preimages_exist_for_all_buckets() {
        let own = Point::of_bytes(b"own");
        for bucket in 0..12 {
            let bytes = preimage(&own, bucket, [3; 24]).unwrap();
            assert_eq!(Point::of_bytes(&bytes).common_prefix(&own), bucket);
        }
        assert_eq!(preimage(&own, 255, [3; 24]), None);
    }
}
