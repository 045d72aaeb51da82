//! What the answers of storage nodes mean for a content. Pure: no clock and no I/O.
//!
//! An answer is a claim, so no money and no deletion depends on it.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use nsn_overview::CopyState;
use nsn_relay::wire::WHOLE;

use crate::catalogue::index::{Answer, CopyCount};

/// Time after its registration for which a content without a copy is arriving.
const ARRIVAL: Duration = Duration::from_hours(1);

/// Time after the last growth of a part for which it is arriving too.
const GROWTH: Duration = Duration::from_mins(10);

/// Time that the other copies have after the first one. They are sent side by side, and end close together.
const FURTHER_COPIES: Duration = Duration::from_secs(20);

/// Time after its registration for which the front page lists a content without a copy. A short film is
/// delivered faster than it is counted.
const LISTED_UNSEEN: Duration = Duration::from_mins(1);

/// What one round has learned about a content.
#[derive(Default)]
pub(super) struct Replies {
    /// The share of each node that was asked; `None` if it did not answer.
    pub(super) shares: BTreeMap<u32, Option<u8>>,
    /// Whether one of them remembers a whole copy.
    pub(super) was_whole: bool,
}

/// What the chain and the survey say about a content and the storage nodes, which are named by index.
pub(super) struct Circumstances<'a> {
    pub(super) paid: u8,
    /// Time since its registration.
    pub(super) age: Duration,
    pub(super) responsible: &'a [u32],
    /// The nodes whose copies count: all that are neither paused nor retired.
    pub(super) active: &'a BTreeSet<u32>,
    /// The same, and those that have stopped lately and may still pass a copy on.
    pub(super) listed: &'a BTreeSet<u32>,
    pub(super) down: &'a BTreeSet<u32>,
    pub(super) now_ms: u64,
}

/// The count of a content after `replies`, which may be empty.
pub(super) fn judge(known: &CopyCount, replies: &Replies, now: &Circumstances<'_>) -> CopyCount {
    let mut count = record(known, replies, now);
    let holders = || count.answers.iter().filter(|it| it.share == WHOLE);
    let available = holders().filter(|it| !it.is_stale && now.active.contains(&it.node)).count();

    // Nodes that should have it or had it, and of which no current answer is known.
    let answer_of = |node: u32| count.answers.iter().find(|it| it.node == node);
    let mut unheard: BTreeSet<u32> =
        holders().map(|it| it.node).chain(now.responsible.iter().copied()).collect();
    unheard.retain(|node| answer_of(*node).is_none_or(|it| it.is_stale));
    let awaited = unheard.difference(now.down).filter(|node| now.active.contains(node)).count();
    // Without any responsible node, all have stopped, and none was asked.
    let has_stopped = now.responsible.is_empty()
        || unheard
            .intersection(now.down)
            .any(|node| answer_of(*node).is_none_or(|it| it.share == WHOLE));
    let has_none = !has_stopped && unheard.is_empty() && holders().next().is_none();

    let is_within = |then_ms: Option<u64>, time| {
        then_ms.is_some_and(|it| Duration::from_millis(now.now_ms.abs_diff(it)) < time)
    };
    let is_new = now.age < ARRIVAL || is_within(count.grown_ms, GROWTH);
    let is_spreading = is_new
        && available > 0
        && matches!(known.state, CopyState::Unknown | CopyState::Arriving)
        && is_within(count.whole_ms, FURTHER_COPIES);

    let paid = usize::from(now.paid);
    count.state = match count.whole_ms {
        _ if available >= paid => CopyState::Complete,
        _ if available + awaited >= paid => CopyState::Unknown,
        _ if has_stopped => CopyState::Lacking,
        Some(_) if is_spreading => CopyState::Arriving,
        Some(_) if has_none => CopyState::Lost,
        Some(_) => CopyState::Lacking,
        None if awaited > 0 => CopyState::Unknown,
        None if is_new => CopyState::Arriving,
        None => CopyState::Undelivered,
    };
    count.available = u8::try_from(available).unwrap_or(u8::MAX);
    count.is_absent = has_none && (count.whole_ms.is_some() || now.age >= LISTED_UNSEEN);
    count
}

/// Merges replies into the earlier answers.
fn record(known: &CopyCount, replies: &Replies, now: &Circumstances<'_>) -> CopyCount {
    let mut count = known.clone();
    let mut answers: BTreeMap<u32, Answer> =
        known.answers.iter().map(|it| (it.node, *it)).collect();
    for (&node, &share) in &replies.shares {
        let Some(share) = share else {
            answers.entry(node).and_modify(|answer| answer.is_stale = true);
            continue;
        };

        let before = answers.insert(node, Answer { node, share, is_stale: false });
        if known.whole_ms.is_none() && before.is_some_and(|it| it.share < share) {
            count.grown_ms = Some(now.now_ms);
        }
        if share == WHOLE || replies.was_whole {
            count.whole_ms.get_or_insert(now.now_ms);
        }
    }

    answers.retain(|node, it| {
        now.listed.contains(node) && (it.share > 0 || now.responsible.contains(node))
    });
    // A node may return with another disk.
    answers.values_mut().for_each(|it| it.is_stale |= now.down.contains(&it.node));
    count.answers = answers.into_values().collect();
    count
}

#[cfg(test)]
mod tests {
    use CopyState::*;

    use super::*;

    /// A film in two copies on nodes 0 and 1. Node 2 is next in line, and node 3 has retired.
    #[derive(Default)]
    struct Film {
        count: CopyCount,
        down: BTreeSet<u32>,
        seconds: u64,
        was_whole: bool,
    }

    impl Film {
        /// Judges it `seconds` later, by the shares of the first nodes. A negative one is no answer.
        fn after(&mut self, seconds: u64, shares: &[i16]) -> (CopyState, u8) {
            self.seconds += seconds;
            let shares = (0..).zip(shares.iter().map(|share| u8::try_from(*share).ok())).collect();
            let now = Circumstances {
                paid: 2,
                age: Duration::from_secs(self.seconds),
                responsible: &[0, 1],
                active: &(0..3).collect(),
                listed: &(0..4).collect(),
                down: &self.down,
                now_ms: self.seconds * 1000,
            };
            self.count = judge(&self.count, &Replies { shares, was_whole: self.was_whole }, &now);
            (self.count.state, self.count.available)
        }
    }

    #[test]
    fn film_that_never_came_lacks_nothing() {
        let mut film = Film::default();
        assert_eq!(film.after(1, &[0, -1]), (Unknown, 0));
        assert_eq!(film.after(1, &[0, 0]), (Arriving, 0));
        assert!(!film.count.is_absent);
        assert_eq!(film.after(3600, &[9, 0]), (Arriving, 0));
        assert_eq!(film.after(600, &[9, 0]), (Undelivered, 0));
        assert!(film.count.is_absent);

        film.down.insert(1);
        assert_eq!(film.after(1, &[]), (Undelivered, 0));
    }

    #[test]
    fn film_that_was_whole_lacks_what_is_missing() {
        let mut film = Film::default();
        assert_eq!(film.after(1, &[255, 90]), (Arriving, 1));
        assert_eq!(film.after(20, &[255, 90]), (Lacking, 1));
        assert_eq!(film.after(1, &[255, 255]), (Complete, 2));
        assert_eq!(film.after(1, &[255, -1]), (Unknown, 1));
        assert_eq!(film.after(1, &[0, 254, 0, 255]), (Lacking, 0), "a retired node can pass it on");
        assert_eq!(film.after(1, &[0, 254, 0, 0]), (Lost, 0));
    }

    #[test]
    fn holder_that_is_down_stops_counting_without_a_request() {
        let mut film = Film::default();
        film.after(1, &[255, 255]);
        film.down.insert(1);
        assert_eq!(film.after(1, &[]), (Lacking, 1));

        film.down.clear();
        assert_eq!(film.after(1, &[]), (Unknown, 1));
        assert_eq!(film.after(1, &[255, 0, 255]), (Complete, 2), "a stand-in counts");
    }

    #[test]
    fn new_observer_learns_of_earlier_losses() {
        assert_eq!(Film { was_whole: true, ..Film::default() }.after(1, &[0, 0]), (Lost, 0));
        assert_eq!(Film { down: [1].into(), ..Film::default() }.after(1, &[0]), (Lacking, 0));
    }
}
