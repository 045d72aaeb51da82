//! The tally: from the reporters' counts to the change of a score.
//!
//! The counts of one reporter give a *step*, and the steps of a committee give one *outcome*: their
//! median. If more than half of the counted members are honest, the outcome lies within the range
//! of their steps.
//!
//! If more than two thirds of the committee have reported, only those members count. Otherwise the
//! whole committee counts, and a missing report stands for no change, so that a change needs the
//! agreement of more than half of *all* members. That is stricter than the first rule, where a
//! third of the committee can be enough (half of two thirds), so it adds no way to manipulate
//! scores. Without it, a third of the reporters could prevent any outcome for a subject by not
//! reporting on it: if 33 of 100 are silent, two in five committees of 64 have no more than two
//! thirds left, and more of them if further reporters are missing by chance.

use alloc::vec::Vec;

use pallet_audits_runtime_api::{Counts, DELIVERIES};
use pallet_reputation::{Absences, Outcome, OverlayKey};

/// Score change for a failed audit.
pub const FAILED: i16 = Outcome::AuditFailed.delta();
/// Score change for a passed audit.
pub const PASSED: i16 = Outcome::AuditPassed.delta();
/// Score change for each served fetch.
pub const SERVED: i16 = Outcome::ShardServed.delta();
/// Maximum number of served fetches that count in a window.
pub const MAX_SERVED: u8 = 5;

/// Lowest score change in a window.
pub const WORST: i16 = FAILED;
/// Highest score change in a window.
pub const BEST: i16 = PASSED + SERVED * MAX_SERVED as i16;

/// The step for `counts`, in [`WORST`]`..=`[`BEST`]; `None` without fetches. An audit has failed if
/// at least half of the fetches were missed.
pub fn score_delta(counts: Counts) -> Option<i16> {
    let (served, missed) = (counts.served(), counts.missed());
    let audit = match (served, missed) {
        (0, 0) => return None,
        (served, missed) if missed > 0 && missed >= served => FAILED,
        _ => PASSED,
    };
    Some(audit.saturating_add(SERVED.saturating_mul(i16::from(served.min(MAX_SERVED)))))
}

/// Whether `reported` is more than two thirds of `committee`.
pub fn quorum(reported: u32, committee: u32) -> bool {
    reported.saturating_mul(3) > committee.saturating_mul(2)
}

/// The outcome of the `steps` that members of a `committee` reported, in any order; `None` if there
/// is none. See the module's documentation.
pub fn committee_delta(mut steps: Vec<i16>, committee: u32) -> Option<i16> {
    let reported = u32::try_from(steps.len()).unwrap_or(u32::MAX);
    if quorum(reported, committee) {
        steps.sort_unstable();
        return lower_middle(&steps);
    }
    steps.resize(committee.max(reported) as usize, 0);
    steps.sort_unstable();
    let (lower, upper) = (lower_middle(&steps)?, upper_middle(&steps)?);
    // The smaller change of the two middle values, so that half of the members is not enough.
    let outcome = if lower > 0 { lower } else { upper.min(0) };
    (outcome != 0).then_some(outcome)
}

/// What a window says about a subject.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Verdict {
    /// It has served all contents that it was asked for.
    Delivered,
    /// It has passed the audit, but refused or missed a content.
    Incomplete,
    /// It has failed the audit without sending wrong bytes.
    Silent,
    /// It has sent wrong bytes.
    WrongBytes,
}

/// The score change and the verdict for the `counts` that members of a `committee` reported; `None` if
/// there is no outcome. Each question is decided by the rule of [`committee_delta`].
pub fn judge(counts: &[Counts], committee: u32) -> Option<(i16, Verdict)> {
    let decide = |step: fn(Counts) -> Option<i16>| {
        committee_delta(counts.iter().copied().filter_map(step).collect(), committee)
    };
    let step = decide(score_delta)?;
    let verdict = if step > 0 {
        let vote =
            |it: Counts| Some(if it.served() >= DELIVERIES && it.missed() == 0 { 1 } else { -1 });
        if decide(vote) == Some(1) { Verdict::Delivered } else { Verdict::Incomplete }
    } else {
        let vote = |it: Counts| Some(if it == Counts::WRONG_BYTES { -1 } else { 1 });
        if decide(vote) == Some(-1) { Verdict::WrongBytes } else { Verdict::Silent }
    };
    Some((step, verdict))
}

/// Records in the ledger `L` whether `key` has answered, and returns the part of `step` that applies.
pub fn apply_absence<L: Absences>(key: OverlayKey, step: i16, verdict: Verdict) -> i16 {
    match verdict {
        Verdict::Silent => L::note_silence(key, step),
        Verdict::WrongBytes => step,
        Verdict::Delivered | Verdict::Incomplete => {
            L::note_presence(key);
            step
        }
    }
}

/// Whether a committee's result `step` is a passed or a failed audit.
pub fn outcome(step: i16) -> Outcome {
    if step < 0 { Outcome::AuditFailed } else { Outcome::AuditPassed }
}

/// The median of `sorted`; the lower middle value if there are two.
fn lower_middle(sorted: &[i16]) -> Option<i16> {
    sorted.get(sorted.len().checked_sub(1)? / 2).copied()
}

/// The median of `sorted`; the upper middle value if there are two.
fn upper_middle(sorted: &[i16]) -> Option<i16> {
    sorted.get(sorted.len() / 2).copied()
}

/// Limits the change of an account with several keys. `moved` is the account's change in this
/// window so far, and `step` the outcome of another of its keys. Returns the change to apply now,
/// and the account's total change.
///
/// The first key changes the score. A further key that failed lowers it, to the worst step of all
/// keys; a further key that passed has no effect. So several keys neither multiply gains or losses,
/// nor compensate for a bad one. The total change of an account in a window lies in
/// [`WORST`]`..=`[`BEST`]. That also holds if a score has reached a limit and a change was applied
/// only in part, which is why a gain is not reverted before a loss.
pub fn limit_account_delta(moved: Option<i16>, step: i16) -> (i16, i16) {
    let step = step.clamp(WORST, BEST);
    match moved {
        None => (step, step),
        Some(moved) if step < 0 => {
            let loss = moved.min(0);
            let worst = step.min(loss);
            (worst.saturating_sub(loss), worst)
        }
        Some(moved) => (0, moved),
    }
}

#[cfg(test)]
#[allow(clippy::cast_possible_truncation)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn counts(served: u8, missed: u8) -> Counts {
        Counts::new(served, missed).unwrap()
    }

    #[test]
    fn counts_map_to_steps() {
        assert_eq!(score_delta(counts(0, 0)), None);
        assert_eq!(score_delta(counts(1, 0)), Some(11));
        assert_eq!(score_delta(counts(3, 0)), Some(13));
        assert_eq!(score_delta(counts(3, 1)), Some(13));
        assert_eq!(score_delta(counts(5, 0)), Some(15));
        assert_eq!(score_delta(counts(15, 0)), Some(15), "at most five count");
        assert_eq!(score_delta(counts(0, 1)), Some(-50));
        assert_eq!(score_delta(counts(0, 15)), Some(-50));
        assert_eq!(score_delta(counts(1, 1)), Some(-49), "a tie has failed");
        assert_eq!(score_delta(counts(1, 2)), Some(-49));
    }

    #[test]
    fn step_bounds_match_the_deltas() {
        assert_eq!((WORST, BEST), (-50, 15));
    }

    #[test]
    fn quorum_is_more_than_two_thirds() {
        for (committee, needed) in [(1, 1), (2, 2), (3, 3), (4, 3), (6, 5), (63, 43), (64, 43)] {
            assert!(quorum(needed, committee), "{needed} of {committee}");
            assert!(!quorum(needed - 1, committee), "{needed} - 1 of {committee}");
        }
    }

    #[test]
    fn quorum_uses_the_median_of_reports() {
        assert_eq!(committee_delta(vec![11], 1), Some(11));
        assert_eq!(committee_delta(vec![-50, 11], 2), Some(-50), "the lower middle");
        assert_eq!(committee_delta(vec![13, -50, 12], 4), Some(12));
        assert_eq!(committee_delta(vec![13, -50, 12, 11], 4), Some(11));
    }

    #[test]
    fn no_quorum_needs_a_majority_of_all() {
        assert_eq!(committee_delta(vec![], 1), None);
        assert_eq!(committee_delta(vec![-50], 2), None);
        assert_eq!(committee_delta(vec![-50, -50], 4), None, "half");
        assert_eq!(committee_delta(vec![-50; 32], 64), None, "half");
        assert_eq!(committee_delta(vec![-50; 33], 64), Some(-50));
        assert_eq!(committee_delta(vec![11; 32], 64), None, "half");
        assert_eq!(committee_delta(vec![11; 33], 64), Some(11));
        let split: Vec<_> = [vec![-50; 32], vec![11; 10]].concat();
        assert_eq!(committee_delta(split, 64), None);
        let split: Vec<_> = [vec![-50; 32], vec![-49], vec![11; 9]].concat();
        assert_eq!(committee_delta(split, 64), Some(-49), "agreed by more than half, or worse");
    }

    #[test]
    fn verdict_is_that_of_the_majority() {
        use Verdict::*;
        let cases = [
            (counts(3, 0), Delivered),
            (counts(2, 0), Incomplete),
            (counts(3, 1), Incomplete),
            (counts(0, 2), Silent),
            (Counts::WRONG_BYTES, WrongBytes),
        ];
        for (lie, _) in cases {
            for (truth, expected) in cases {
                let reports = [vec![lie; 31], vec![truth; 33]].concat();
                assert_eq!(judge(&reports, 64).unwrap().1, expected, "{lie:?} against {truth:?}");
            }
            assert_eq!(judge(&[lie; 32], 64), None, "the others got only refusals");
        }
    }

    #[test]
    fn account_with_many_keys_changes_once() {
        assert_eq!(limit_account_delta(None, 11), (11, 11));
        assert_eq!(limit_account_delta(Some(11), 13), (0, 11), "a single gain");
        assert_eq!(limit_account_delta(Some(11), -49), (-49, -49));
        assert_eq!(limit_account_delta(Some(-49), -50), (-1, -50), "the worst");
        assert_eq!(limit_account_delta(Some(-50), 15), (0, -50), "a gain does not compensate");
    }

    fn reported() -> impl Strategy<Value = i16> {
        (0u8..=15, 0u8..=15).prop_filter_map("nothing counted", |(served, missed)| {
            score_delta(Counts::new(served, missed)?)
        })
    }

    proptest! {
        #[test]
        fn steps_are_bounded(byte: u8) {
            // Decoded counts may have any value.
            let counts: Counts = codec::Decode::decode(&mut &[byte][..]).unwrap();
            let (served, missed) = (counts.served(), counts.missed());
            if let Some(step) = score_delta(counts) {
                prop_assert!((WORST..=BEST).contains(&step));
                prop_assert_eq!(step < 0, missed > 0 && missed >= served);
            }
        }

        /// If less than half of the counted members lie, the outcome lies within the range of the
        /// others, where a missing report stands for no change.
        #[test]
        fn outcome_lies_within_honest_steps(
            honest in prop::collection::vec(prop::option::weighted(0.9, reported()), 1..43),
            lies in prop::collection::vec(prop::option::weighted(0.7, reported()), 0..42),
        ) {
            // Less than half of all members, and of those that report.
            let honest_steps: Vec<i16> = honest.iter().flatten().copied().collect();
            let lies: Vec<_> = lies.into_iter().take(honest.len() - 1).collect();
            let false_steps: Vec<i16> =
                lies.iter().flatten().copied().take(honest_steps.len().saturating_sub(1)).collect();
            let committee = (honest.len() + lies.len()) as u32;
            let with_quorum = quorum((honest_steps.len() + false_steps.len()) as u32, committee);

            let steps = [honest_steps.clone(), false_steps].concat();
            if let Some(outcome) = committee_delta(steps, committee) {
                let has_silent = honest.iter().any(Option::is_none) && !with_quorum;
                let range = honest_steps.iter().copied().chain(has_silent.then_some(0));
                prop_assert!(range.clone().min().is_some_and(|min| min <= outcome));
                prop_assert!(range.max().is_some_and(|max| outcome <= max));
            }
        }

        /// The outcome does not depend on the order of reports, and is never zero or out of bounds.
        #[test]
        fn outcome_is_bounded_and_independent_of_order(
            steps in prop::collection::vec(reported(), 0..64), silent in 0u32..64,
        ) {
            let committee = steps.len() as u32 + silent;
            let found = committee_delta(steps.clone(), committee);
            prop_assert!(found.is_none_or(|step| step != 0 && (WORST..=BEST).contains(&step)));
            prop_assert_eq!(found, committee_delta(steps.into_iter().rev().collect(), committee));
        }

        /// Without a quorum, more than half of the committee has reported at least the applied
        /// change.
        #[test]
        fn change_without_quorum_has_a_majority(
            steps in prop::collection::vec(reported(), 1..64), silent in 0u32..64,
        ) {
            let committee = steps.len() as u32 + silent;
            prop_assume!(!quorum(steps.len() as u32, committee));
            let found = committee_delta(steps.clone(), committee);
            let supporters = |step: i16| {
                let matching =
                    steps.iter().filter(|s| if step < 0 { **s <= step } else { **s >= step });
                matching.count() as u32
            };
            if let Some(step) = found {
                prop_assert!(2 * supporters(step) > committee);
            } else {
                prop_assert!(2 * supporters(-1) <= committee && 2 * supporters(1) <= committee);
            }
        }

        /// With any number of keys and any initial score, a window changes a score by at most one
        /// worst or one best step.
        #[test]
        fn account_change_is_within_one_step(
            steps in prop::collection::vec(-60i16..20, 1..16), start in 0i16..=1_000,
        ) {
            let (mut moved, mut score) = (None, start);
            for step in &steps {
                let (change, total) = limit_account_delta(moved, *step);
                moved = Some(total);
                score = (score + change).clamp(0, 1_000);
                prop_assert!((WORST..=BEST).contains(&(score - start)));
            }
            let worst = (*steps.iter().min().unwrap()).clamp(WORST, BEST);
            if worst < 0 {
                prop_assert_eq!(moved, Some(worst));
                prop_assert!(score <= start + BEST + worst || score == 0);
            }
        }
    }
}
