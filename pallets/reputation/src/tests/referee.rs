//! The limits of `record_limited`.

use proptest::prelude::*;
use sp_runtime::{DispatchError, DispatchResult};

use super::*;
use crate::{Earned, Error, MAX_SCORE, REFEREE_FLOOR, ScoresOf};

fn record_limited(origin: RuntimeOrigin, entries: &[(AccountId, Outcome, u16)]) -> DispatchResult {
    submit(origin, crate::Call::record_limited { entries: entries.to_vec().try_into().unwrap() })
}

#[test]
fn each_entry_stops_at_the_floor() {
    new_chain().execute_with(|| {
        let entries = [(ALICE, Outcome::SlotRejected, 9), (ALICE, Outcome::TaskDone, 1)];
        assert_ok!(record_limited(RuntimeOrigin::root(), &entries));

        let event = changed(ALICE, Component::Director, -195, 305, Cause::Governance);
        assert_eq!(events().last(), Some(&event));
    });
}

#[test]
fn wrong_origin_or_outcome_changes_nothing() {
    new_chain().execute_with(|| {
        let entries = [(ALICE, Outcome::TaskFailed, 1), (BOB, Outcome::AuditFailed, 1)];
        let by_account = record_limited(RuntimeOrigin::signed(BOB), &entries[..1]);
        assert_eq!(by_account, Err(DispatchError::BadOrigin));

        let by_root = record_limited(RuntimeOrigin::root(), &entries);
        assert_eq!(by_root, Err(Error::<Test>::OutcomeNotAllowed.into()));
        assert_eq!(Reputation::account_scores(&ALICE), None);
    });
}

proptest! {
    #[test]
    fn only_director_changes_and_the_graylist_stays(
        earned in prop::array::uniform3(0..=MAX_SCORE),
        verdicts in prop::collection::vec(
            (prop::sample::select(&Outcome::ALL), prop_oneof![0..4_u16, any::<u16>()], 0..30_u64),
            1..20,
        ),
    ) {
        new_chain().execute_with(|| {
            let [director, validator, seeder] = earned;
            ScoresOf::<Test>::insert(ALICE, Earned::new(scores(director, validator, seeder), 0));

            for (outcome, times, days) in verdicts {
                pass_days(days);
                let before = Reputation::account_scores(&ALICE).unwrap_or_default();
                let result = record_limited(RuntimeOrigin::root(), &[(ALICE, outcome, times)]);

                let mut expected = before;
                if result.is_ok() && !before.graylisted() {
                    let moved = before.director.saturating_add_signed(outcome.delta_of(times));
                    expected.director = moved.clamp(before.director.min(REFEREE_FLOOR), MAX_SCORE);
                }
                assert_eq!(result.is_ok(), outcome.effect().0 == Component::Director);
                assert_eq!(Reputation::account_scores(&ALICE).unwrap_or_default(), expected);
            }
        });
    }
}
