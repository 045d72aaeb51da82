//! Compares this node's clock with those of its neighbours, which drop its messages if the two differ too much.
//!
//! A neighbour's answer is kept with the monotonic times of question and answer. So a step of this node's clock shows
//! at once, and a slow line never looks like a difference.

use super::{Context, Exchange, Frame, Output};
use crate::{Config, PeerId, Topic};
use std::time::{Duration, Instant};

/// Time after which a neighbour is asked again. Clocks drift by seconds a day.
const INTERVAL: Duration = Duration::from_secs(600);

/// The same while the clocks differ, since the neighbour's may be corrected.
const INTERVAL_WHILE_DIFFERENT: Duration = Duration::from_secs(2);

/// Time after which a question counts as lost.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The time that a peer's clock has shown at some moment between `asked` and `answered`.
#[derive(Clone, Copy)]
struct Reading {
    /// Milliseconds since the Unix epoch.
    shown_ms: u64,
    asked: Instant,
    answered: Instant,
}

/// What is known of one peer's clock.
#[derive(Default)]
pub(super) struct PeerClock {
    open_since: Option<Instant>,
    reading: Option<Reading>,
}

impl PeerClock {
    /// The seconds by which this node is ahead of the peer, or behind if negative. `None` unless that makes the peer drop
    /// its messages for certain.
    fn harmful_lead(&self, config: &Config, now: Instant, now_ms: u64) -> Option<i64> {
        let Reading { shown_ms, asked, answered } = self.reading?;
        let own = Duration::from_millis(now_ms);
        let shown = Duration::from_millis(shown_ms);
        let ahead = own.saturating_sub(shown + (now - asked));
        let behind = (shown + (now - answered)).saturating_sub(own);

        let seconds = |time: Duration| i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
        if ahead > config.max_skew {
            Some(seconds(ahead))
        } else {
            (behind > config.lifetime()).then(|| -seconds(behind))
        }
    }

    /// Returns whether to ask the peer now.
    fn ask(&mut self, config: &Config, now: Instant, now_ms: u64) -> bool {
        let differs = self.harmful_lead(config, now, now_ms).is_some();
        let interval = if differs { INTERVAL_WHILE_DIFFERENT } else { INTERVAL };
        let is_due = match self.open_since {
            Some(asked) => now - asked >= TIMEOUT,
            None => self.reading.is_none_or(|it| now - it.answered >= interval),
        };
        if is_due {
            self.open_since = Some(now);
        }
        is_due
    }

    /// Returns whether the answer was expected.
    fn on_answer(&mut self, shown_ms: u64, now: Instant) -> bool {
        let Some(asked) = self.open_since.take() else { return false };
        self.reading = Some(Reading { shown_ms, asked, answered: now });
        true
    }
}

impl Exchange {
    pub(super) fn ask_for_times(&mut self, cx: &Context<'_>) {
        for (peer, link) in &mut self.links {
            if link.is_neighbour() && link.clock.ask(cx.validator.config(), cx.now, cx.now_ms) {
                self.outputs.push(Output::Send(*peer, Frame::TimeRequest));
            }
        }
    }

    pub(super) fn on_time(&mut self, from: PeerId, shown_ms: u64, now: Instant) {
        if !self.links.get_mut(&from).is_some_and(|link| link.clock.on_answer(shown_ms, now)) {
            self.outputs.push(Output::Unrequested(from));
        }
    }

    /// How the clocks of the neighbours on a topic judge this node's.
    pub(crate) fn clock_votes(
        &self,
        topic: Topic,
        config: &Config,
        now: Instant,
        now_ms: u64,
    ) -> ClockVotes {
        let neighbours = self.links.values().filter(|link| link.topics.contains(topic));
        ClockVotes(neighbours.map(|link| link.clock.harmful_lead(config, now, now_ms)).collect())
    }
}

/// For each neighbour, the lead of this node's clock in seconds, if the neighbour drops messages for it.
pub(crate) struct ClockVotes(Vec<Option<i64>>);

impl ClockVotes {
    /// The median lead, if more than half of the neighbours drop this node's messages.
    pub(crate) fn of_majority(&self) -> Option<i64> {
        let mut leads: Vec<i64> = self.0.iter().copied().flatten().collect();
        leads.sort_unstable();
        leads.get(leads.len() / 2).copied().filter(|_| 2 * leads.len() > self.0.len())
    }

    /// The same if all do. Some lying neighbours thus cannot silence a node.
    pub(crate) fn of_all(&self) -> Option<i64> {
        self.0.iter().all(Option::is_some).then(|| self.of_majority()).flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;
    const SECOND: Duration = Duration::from_secs(1);

    /// A peer that has answered `shown_ms` after `delay`, and the time of that.
    fn answered(shown_ms: u64, delay: Duration) -> (PeerClock, Instant) {
        let mut clock = PeerClock::default();
        let asked = Instant::now();
        assert!(clock.ask(&Config::default(), asked, NOW_MS));
        assert!(clock.on_answer(shown_ms, asked + delay));
        (clock, asked + delay)
    }

    #[test]
    fn only_a_difference_that_drops_messages_counts() {
        let (clock, now) = answered(NOW_MS, Duration::ZERO);
        let lead = |seconds: i64| {
            clock.harmful_lead(
                &Config::default(),
                now,
                NOW_MS.saturating_add_signed(seconds * 1000),
            )
        };
        assert_eq!([10, 11, -120, -121].map(lead), [None, Some(11), None, Some(-121)]);
    }

    #[test]
    fn slow_answer_is_no_difference() {
        for shown_ms in [NOW_MS, NOW_MS + 25_000] {
            let (clock, now) = answered(shown_ms, 25 * SECOND);
            assert_eq!(clock.harmful_lead(&Config::default(), now, NOW_MS + 25_000), None);
        }
    }

    #[test]
    fn peer_is_asked_often_only_while_the_clocks_differ() {
        let config = Config::default();
        let (mut clock, now) = answered(NOW_MS, Duration::ZERO);
        assert!(!clock.on_answer(0, now));
        assert!(!clock.ask(&config, now + 5 * SECOND, NOW_MS + 5000));
        assert!(clock.ask(&config, now + 5 * SECOND, NOW_MS + 25_000));
    }

    #[test]
    fn one_agreeing_neighbour_lets_messages_pass() {
        let split = ClockVotes(vec![Some(20), Some(21), None]);
        assert_eq!((split.of_majority(), split.of_all()), (Some(21), None));
        assert_eq!(ClockVotes(vec![Some(20), None]).of_majority(), None);
        assert_eq!(ClockVotes(vec![Some(20)]).of_all(), Some(20));
        assert_eq!(ClockVotes(Vec::new()).of_all(), None);
    }
}
