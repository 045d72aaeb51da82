//! Outcomes that change a score and by how much, and the causes that events name.

use codec::{Decode, DecodeWithMemTracking, Encode, MaxEncodedLen};
use scale_info::TypeInfo;

use crate::Component;

/// Result of something that an account did or failed to do.
///
/// [`Outcome::effect`] defines the change of the score for each. A failure costs more than a
/// success earns, so that doing half of the work does not pay off.
#[derive(
    Clone,
    Copy,
    Debug,
    Decode,
    DecodeWithMemTracking,
    Encode,
    Eq,
    MaxEncodedLen,
    PartialEq,
    TypeInfo,
)]
pub enum Outcome {
    /// The content that it produced for its slot was accepted.
    SlotAccepted,
    /// The content that it produced for its slot was rejected.
    SlotRejected,
    /// It produced nothing for its slot.
    SlotMissed,
    /// Its vote matched the result of the voting.
    VoteRight,
    /// Its vote opposed the result of the voting.
    VoteWrong,
    /// It served the data that it claims to store.
    AuditPassed,
    /// It did not serve the data that it claims to store, or not in time.
    AuditFailed,
    /// It completed a task.
    TaskDone,
    /// It accepted a task and failed to complete it.
    TaskFailed,
    /// It served a shard to an auditor. Reports of other peers do not count.
    ShardServed,
    /// It signed two different votes in one GRANDPA round. As this is proven, a single one
    /// graylists an account with a neutral score.
    Equivocated,
    /// As a validator, it was absent for a session.
    SessionMissed,
    /// As a validator, it took part in a session. This restores a score up to
    /// [`NEUTRAL_SCORE`](crate::NEUTRAL_SCORE), but never raises it further: otherwise a single
    /// equivocation would no longer graylist a validator.
    SessionServed,
}

impl Outcome {
    /// All outcomes.
    pub const ALL: [Self; 13] = [
        Self::SlotAccepted,
        Self::SlotRejected,
        Self::SlotMissed,
        Self::VoteRight,
        Self::VoteWrong,
        Self::AuditPassed,
        Self::AuditFailed,
        Self::TaskDone,
        Self::TaskFailed,
        Self::ShardServed,
        Self::Equivocated,
        Self::SessionMissed,
        Self::SessionServed,
    ];

    /// The component that it changes, and by how much.
    pub const fn effect(self) -> (Component, i16) {
        match self {
            Self::SlotAccepted => (Component::Director, 100),
            Self::SlotRejected => (Component::Director, -200),
            Self::SlotMissed => (Component::Director, -150),
            Self::VoteRight => (Component::Validator, 5),
            Self::VoteWrong => (Component::Validator, -10),
            Self::AuditPassed => (Component::Seeder, 10),
            Self::AuditFailed => (Component::Seeder, -50),
            Self::TaskDone => (Component::Director, 5),
            Self::TaskFailed => (Component::Director, -10),
            Self::ShardServed => (Component::Seeder, 1),
            Self::Equivocated => (Component::Validator, -400),
            Self::SessionMissed => (Component::Validator, -10),
            Self::SessionServed => (Component::Validator, 1),
        }
    }

    /// The change of its component.
    pub const fn delta(self) -> i16 {
        self.effect().1
    }

    /// The change of its component for `times` outcomes. Saturates far beyond the range of a score.
    pub fn delta_of(self, times: u16) -> i16 {
        let sum = i32::from(self.delta()).saturating_mul(i32::from(times));
        let sum = sum.clamp(i16::MIN.into(), i16::MAX.into());
        i16::try_from(sum).unwrap_or_default()
    }
}

/// Why a score changed.
#[derive(
    Clone,
    Copy,
    Debug,
    Decode,
    DecodeWithMemTracking,
    Encode,
    Eq,
    MaxEncodedLen,
    PartialEq,
    TypeInfo,
)]
pub enum Cause {
    /// An audit of one of its overlay keys.
    Audit,
    /// A proven GRANDPA equivocation.
    Equivocation,
    /// The call `record`, usually by governance, or `record_limited`, usually by a referee.
    Governance,
    /// It bound an overlay key whose history has lower scores.
    Binding,
    /// As a validator, it was absent.
    Absence,
    /// As a validator, it took part.
    Duty,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Earned, GRAYLIST_BELOW, MAX_SCORE, NEUTRAL_SCORE, Scores};

    #[test]
    fn failures_cost_more_than_successes_earn() {
        for component in [Component::Director, Component::Validator, Component::Seeder] {
            let deltas = Outcome::ALL.map(Outcome::effect).into_iter();
            let (good, bad): (Vec<i16>, Vec<i16>) = deltas
                .filter(|(changed, _)| *changed == component)
                .map(|(_, delta)| delta)
                .partition(|delta| *delta > 0);
            assert!(bad.iter().all(|delta| *delta < 0), "{component:?}");
            assert!(good.iter().max().unwrap() < &bad.iter().map(|delta| -delta).max().unwrap());
        }
    }

    #[test]
    fn delta_of_many_equals_single_deltas() {
        for outcome in Outcome::ALL {
            for times in [0, 1, 2, 7, 1_000, u16::MAX] {
                let low = Scores { director: 300, validator: 300, seeder: 300 };
                let (mut at_once, mut one_by_one) = (Earned::new(low, 0), Earned::new(low, 0));
                at_once.record(outcome, times, 0);
                (0..times.min(MAX_SCORE)).for_each(|_| one_by_one.record(outcome, 1, 0));
                assert_eq!(at_once, one_by_one, "{outcome:?}, {times} times");
            }
        }
    }

    #[test]
    fn one_equivocation_graylists_from_neutral() {
        let score = NEUTRAL_SCORE.saturating_add_signed(Outcome::Equivocated.delta());
        assert!(score < GRAYLIST_BELOW);
    }
}
