//! What a node keeps of the chain's events, which are pruned within minutes.

use crate::{Change, Tally};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const DAY_MS: u64 = 86_400_000;

/// Days for which audits are counted.
const AUDIT_DAYS: u64 = 30;

/// Maximum number of changes of an account.
const MAX_CHANGES: usize = 16;

/// The last changes of an account's scores, the oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Course(pub Vec<Change>);

impl Course {
    /// Adds a change. It is joined with the last one of its score if that has the same reason and is less
    /// than a day old. Otherwise the gains of an hour would displace the loss before them.
    pub fn add(&mut self, mut new: Change) {
        let last = self.0.iter().enumerate().rfind(|(_, old)| old.component == new.component);
        if let Some((place, old)) = last
            && old.cause == new.cause
            && old.change.signum() == new.change.signum()
            && new.at_ms.saturating_sub(old.at_ms) < DAY_MS
        {
            new.change = new.change.saturating_add(old.change);
            new.times = new.times.saturating_add(old.times);
            self.0.remove(place);
        }

        self.0.push(new);
        self.0.drain(..self.0.len().saturating_sub(MAX_CHANGES));
    }

    /// The latest loss of the last day that has not been regained.
    pub fn open_loss(&self, now_ms: u64) -> Option<&Change> {
        self.0.iter().rfind(|loss| {
            let latest = self.0.iter().rfind(|change| change.component == loss.component);
            loss.change < 0
                && now_ms.saturating_sub(loss.at_ms) < DAY_MS
                && latest.is_some_and(|latest| latest.score < loss.score_before())
        })
    }
}

impl Change {
    /// The score before it.
    pub fn score_before(&self) -> u16 {
        self.score.saturating_add_signed(self.change.saturating_neg())
    }
}

/// The audits of a node in the last 30 days, by day since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct AuditLog(BTreeMap<u64, Tally>);

impl AuditLog {
    /// Counts an audit.
    pub fn add(&mut self, has_passed: bool, now_ms: u64) {
        self.0.entry(now_ms / DAY_MS).or_default().add(has_passed);
        self.0.retain(|day, _| *day >= first_day(now_ms));
    }

    /// The sum of all days.
    pub fn tally(&self, now_ms: u64) -> Tally {
        self.0.range(first_day(now_ms)..).fold(Tally::default(), |sum, (_, day)| Tally {
            passed: sum.passed.saturating_add(day.passed),
            total: sum.total.saturating_add(day.total),
        })
    }
}

fn first_day(now_ms: u64) -> u64 {
    (now_ms / DAY_MS + 1).saturating_sub(AUDIT_DAYS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Cause, Component};
    use proptest::{collection::vec, prelude::*};

    /// The course of audits at the time 0 that begin at the score 500.
    fn course(steps: &[i16]) -> Course {
        let mut course = Course::default();
        let mut score = 500_u16;
        for &change in steps {
            score = score.saturating_add_signed(change);
            let component = Component::Seeder;
            course.add(Change {
                at_ms: 0,
                component,
                change,
                score,
                cause: Cause::Audit,
                times: 1,
            });
        }
        course
    }

    #[test]
    fn many_gains_do_not_displace_a_loss() {
        let course = course(&[&[-50, -50][..], &[1; 40]].concat());
        assert_eq!(course.open_loss(0).unwrap().to_string(), "seeder -100 to 400: failed 2 audits");
    }

    #[test]
    fn loss_is_open_until_regained_or_old() {
        assert!(course(&[-50, 49]).open_loss(DAY_MS - 1).is_some());
        assert!(course(&[-50, 49]).open_loss(DAY_MS).is_none());
        assert!(course(&[-50, 49, 1]).open_loss(0).is_none());
    }

    #[test]
    fn year_of_audits_leaves_thirty_days() {
        let mut log = AuditLog::default();
        (0..365).for_each(|day| log.add(day % 2 == 0, day * DAY_MS));

        assert_eq!(log.0.len(), 30);
        assert_eq!(log.tally(364 * DAY_MS), Tally { passed: 15, total: 30 });
        assert_eq!(log.tally(400 * DAY_MS), Tally::default());
    }

    proptest! {
        #[test]
        fn course_is_bounded_and_has_no_gaps(steps in vec(-5_i16..=5, 0..100)) {
            let Course(changes) = course(&steps);
            prop_assert!(changes.len() <= MAX_CHANGES);
            prop_assert!(changes.windows(2).all(|pair| pair[0].score == pair[1].score_before()));
        }
    }
}
