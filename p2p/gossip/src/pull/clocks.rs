//! Compares this node's clock with those of its neighbours, since each drops the other's messages if the two differ too much.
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

/// The first question to a peer is repeated at this interval, and for this long. Own messages wait for its answer, and
/// frames are lost when one of two new connections is closed.
const REPEAT_INTERVAL: Duration = Duration::from_millis(500);
const REPEAT_TIME: Duration = Duration::from_secs(3);

/// A question that has no answer yet.
#[derive(Clone, Copy)]
struct Question {
    asked: Instant,
    last_sent: Instant,
}

/// The time that a peer's clock has shown at some moment between `asked` and `answered`.
#[derive(Clone, Copy)]
struct Reading {
    /// Milliseconds since the Unix epoch.
    shown_ms: u64,
    asked: Instant,
    answered: Instant,
}

/// The times by which this node's clock is at least ahead of a peer's, and behind it. At most one is not zero.
#[derive(Clone, Copy)]
pub(crate) struct Lead {
    ahead: Duration,
    behind: Duration,
}

impl Lead {
    fn difference(self) -> Duration {
        self.ahead.max(self.behind)
    }

    /// The lead in seconds, negative if this node is behind. `None` unless it makes the peer drop this node's messages.
    fn harmful_secs(self, config: &Config) -> Option<i64> {
        let seconds = |time: Duration| i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
        if self.ahead > config.max_skew {
            Some(seconds(self.ahead))
        } else {
            (self.behind > config.lifetime()).then(|| -seconds(self.behind))
        }
    }
}

/// What is known of one peer's clock.
#[derive(Default)]
pub(super) struct PeerClock {
    open: Option<Question>,
    reading: Option<Reading>,
}

impl PeerClock {
    /// `None` until the peer has answered.
    fn lead(&self, now: Instant, now_ms: u64) -> Option<Lead> {
        let Reading { shown_ms, asked, answered } = self.reading?;
        let own = Duration::from_millis(now_ms);
        let shown = Duration::from_millis(shown_ms);
        Some(Lead {
            ahead: own.saturating_sub(shown + (now - asked)),
            behind: (shown + (now - answered)).saturating_sub(own),
        })
    }

    /// Returns whether to ask the peer now.
    fn ask(&mut self, config: &Config, now: Instant, now_ms: u64) -> bool {
        let differs = self.lead(now, now_ms).is_some_and(|it| it.difference() > config.max_skew);
        let interval = if differs { INTERVAL_WHILE_DIFFERENT } else { INTERVAL };
        if let Some(question) = &mut self.open
            && self.reading.is_none()
            && now - question.asked < REPEAT_TIME
            && now - question.last_sent >= REPEAT_INTERVAL
        {
            question.last_sent = now;
            return true;
        }

        let is_due = match self.open {
            Some(question) => now - question.asked >= TIMEOUT,
            None => self.reading.is_none_or(|it| now - it.answered >= interval),
        };
        if is_due {
            self.open = Some(Question { asked: now, last_sent: now });
        }
        is_due
    }

    /// Returns whether the answer was expected.
    fn on_answer(&mut self, shown_ms: u64, now: Instant) -> bool {
        let Some(Question { asked, .. }) = self.open.take() else { return false };
        self.reading = Some(Reading { shown_ms, asked, answered: now });
        true
    }
}

impl Exchange {
    pub(crate) fn ask_for_times(&mut self, cx: &Context<'_>) {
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

    /// The leads of this node's clock over those of the neighbours on a topic.
    pub(crate) fn clock_votes(&self, topic: Topic, now: Instant, now_ms: u64) -> ClockVotes {
        let neighbours = self.links.values().filter(|link| link.topics.contains(topic));
        neighbours.map(|link| link.clock.lead(now, now_ms)).collect()
    }

    /// The same for the neighbours on any topic.
    pub(crate) fn all_clock_votes(&self, now: Instant, now_ms: u64) -> ClockVotes {
        let neighbours = self.links.values().filter(|link| link.is_neighbour());
        neighbours.map(|link| link.clock.lead(now, now_ms)).collect()
    }
}

/// The leads of this node's clock over those of its neighbours. A neighbour that has not answered has no vote.
#[derive(Default)]
pub(crate) struct ClockVotes {
    leads: Vec<Lead>,
    has_unanswered: bool,
}

impl FromIterator<Option<Lead>> for ClockVotes {
    fn from_iter<I: IntoIterator<Item = Option<Lead>>>(answers: I) -> Self {
        let mut votes = Self::default();
        for answer in answers {
            votes.has_unanswered |= answer.is_none();
            votes.leads.extend(answer);
        }
        votes
    }
}

impl ClockVotes {
    /// The median lead in seconds, if more than half of the neighbours drop this node's messages.
    pub(crate) fn of_majority(&self, config: &Config) -> Option<i64> {
        let mut leads: Vec<i64> =
            self.leads.iter().filter_map(|lead| lead.harmful_secs(config)).collect();
        leads.sort_unstable();
        leads.get(leads.len() / 2).copied().filter(|_| 2 * leads.len() > self.leads.len())
    }

    /// The same if all do. Some lying neighbours thus cannot silence a node.
    pub(crate) fn of_all(&self, config: &Config) -> Option<i64> {
        self.of_majority(config).filter(|_| !self.has_accepting(config))
    }

    /// Whether no neighbour is known to accept this node's messages, but a further answer may show one.
    pub(crate) fn is_open(&self, config: &Config) -> bool {
        (self.has_unanswered || self.leads.is_empty()) && !self.has_accepting(config)
    }

    fn has_accepting(&self, config: &Config) -> bool {
        self.leads.iter().any(|lead| lead.harmful_secs(config).is_none())
    }

    /// Whether the clocks of more than half of the neighbours differ from this node's by at least `limit`.
    pub(crate) fn most_differ_by(&self, limit: Duration) -> bool {
        2 * self.leads.iter().filter(|lead| lead.difference() >= limit).count() > self.leads.len()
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

    /// The votes of neighbours over which this node has these leads in seconds, or that have not answered.
    fn votes<const N: usize>(leads: [Option<i64>; N]) -> ClockVotes {
        let (clock, now) = answered(NOW_MS, Duration::ZERO);
        let lead = |seconds: i64| clock.lead(now, NOW_MS.saturating_add_signed(seconds * 1000));
        leads.into_iter().map(|seconds| lead(seconds?)).collect()
    }

    #[test]
    fn only_a_difference_that_drops_messages_counts() {
        let lead = |seconds| votes([Some(seconds)]).of_all(&Config::default());
        assert_eq!([10, 11, -120, -121].map(lead), [None, Some(11), None, Some(-121)]);
    }

    #[test]
    fn slow_answer_is_no_difference() {
        for shown_ms in [NOW_MS, NOW_MS + 25_000] {
            let (clock, now) = answered(shown_ms, 25 * SECOND);
            assert_eq!(clock.lead(now, NOW_MS + 25_000).unwrap().difference(), Duration::ZERO);
        }
    }

    #[test]
    fn peer_is_asked_often_only_while_the_clocks_differ() {
        let config = Config::default();
        let (mut clock, now) = answered(NOW_MS, Duration::ZERO);
        assert!(!clock.on_answer(0, now));
        assert!(!clock.ask(&config, now + 5 * SECOND, NOW_MS + 5000));
        assert!(clock.ask(&config, now + 5 * SECOND, NOW_MS + 25_000));

        let (mut fast, now) = answered(NOW_MS + 60_000, Duration::ZERO);
        assert!(fast.ask(&config, now + 5 * SECOND, NOW_MS + 5000));
    }

    #[test]
    fn first_question_is_repeated_for_a_while() {
        let mut clock = PeerClock::default();
        let start = Instant::now();
        let ask =
            |ms| clock.ask(&Config::default(), start + Duration::from_millis(ms), NOW_MS + ms);
        assert_eq!([0, 100, 1000, 4000, 30_000].map(ask), [true, false, true, false, true]);
    }

    #[test]
    fn one_agreeing_neighbour_lets_messages_pass() {
        let config = Config::default();
        let split = votes([Some(20), Some(21), Some(0)]);
        assert_eq!((split.of_majority(&config), split.of_all(&config)), (Some(21), None));
        assert_eq!(votes([Some(20), Some(0)]).of_majority(&config), None);
        assert_eq!(votes([Some(20), None]).of_all(&config), Some(20));
        assert_eq!(votes([]).of_all(&config), None);
    }

    #[test]
    fn vote_is_open_until_one_neighbour_agrees_or_all_have_answered() {
        let all = [votes([]), votes([Some(20), None]), votes([Some(0), None]), votes([Some(20)])];
        assert_eq!(all.map(|it| it.is_open(&Config::default())), [true, true, false, false]);
    }

    #[test]
    fn most_neighbours_must_differ_in_either_direction() {
        let all = [votes([]), votes([Some(60), Some(0)]), votes([Some(60), Some(-60), Some(0)])];
        assert_eq!(all.map(|it| it.most_differ_by(50 * SECOND)), [false, false, true]);
    }
}
