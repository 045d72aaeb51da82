//! Changes and decay of scores.

use frame_support::assert_noop;
use sp_runtime::{DispatchError, Perbill};
use sp_staking::offence::{OffenceDetails, OnOffenceHandler};

use super::{ALICE, BOB, changed, events, record, record_call, scores};
use crate::{
    Cause, Component::*, Config, Event, GenesisConfig, Outcome, Outcome::*, ScoreReader,
    ScoreWriter, Scores, ScoresOf, WeightInfo, mock::*,
};

#[test]
fn only_the_record_origin_can_record() {
    new_chain().execute_with(|| {
        for origin in [RuntimeOrigin::signed(ALICE), RuntimeOrigin::none()] {
            let call = record_call(&[(ALICE, ShardServed, 1)]);
            assert_noop!(submit(origin, call), DispatchError::BadOrigin);
        }
    });
}

#[test]
fn each_outcome_has_its_effect() {
    // Operators restore scores by these values, see docs/validator.md.
    let expected = [
        (SlotAccepted, scores(500, 400, 400)),
        (SlotRejected, scores(200, 400, 400)),
        (SlotMissed, scores(250, 400, 400)),
        (VoteRight, scores(400, 405, 400)),
        (VoteWrong, scores(400, 390, 400)),
        (AuditPassed, scores(400, 400, 410)),
        (AuditFailed, scores(400, 400, 350)),
        (TaskDone, scores(405, 400, 400)),
        (TaskFailed, scores(390, 400, 400)),
        (ShardServed, scores(400, 400, 401)),
        (Equivocated, scores(400, 0, 400)),
        (SessionMissed, scores(400, 390, 400)),
        (SessionServed, scores(400, 401, 400)),
    ];
    assert_eq!(expected.map(|(outcome, _)| outcome), Outcome::ALL);
    for (outcome, expected) in expected {
        let genesis =
            GenesisConfig { scores: vec![(ALICE, scores(400, 400, 400))], ..Default::default() };
        chain(genesis).execute_with(|| {
            record(&[(ALICE, outcome, 1)]);
            assert_eq!(Reputation::account_scores(&ALICE), Some(expected), "{outcome:?}");
        });
    }
}

#[test]
fn scores_start_at_500_and_stay_in_range() {
    new_chain().execute_with(|| {
        assert_eq!(Reputation::account_scores(&ALICE), None);
        record(&[(ALICE, SlotAccepted, 1), (BOB, VoteWrong, 15)]);
        assert_eq!(Reputation::account_scores(&ALICE), Some(scores(600, 500, 500)));
        assert_eq!(Reputation::account_scores(&BOB), Some(scores(500, 350, 500)));

        record(&[(ALICE, SlotAccepted, u16::MAX), (BOB, VoteWrong, u16::MAX)]);
        assert_eq!(Reputation::account_scores(&ALICE), Some(scores(1_000, 500, 500)));
        assert_eq!(Reputation::account_scores(&BOB), Some(scores(500, 0, 500)));
    });
}

#[test]
fn entries_apply_in_order_with_events_by_account() {
    new_chain().execute_with(|| {
        // Applying the sum of the changes would result in 900.
        record(&[
            (ALICE, SlotAccepted, 6),
            (BOB, ShardServed, 1),
            (ALICE, SlotRejected, 1),
            (ALICE, VoteWrong, 1),
        ]);
        let cause = Cause::Governance;
        assert_eq!(
            events(),
            [
                Event::ScoresRecorded { account: ALICE, scores: scores(800, 490, 500) },
                changed(ALICE, Director, 300, 800, cause),
                changed(ALICE, Validator, -10, 490, cause),
                Event::ScoresRecorded { account: BOB, scores: scores(500, 500, 501) },
                changed(BOB, Seeder, 1, 501, cause),
            ]
        );
    });
}

#[test]
fn each_change_names_its_cause() {
    new_chain().execute_with(|| {
        let last = || events().pop().unwrap();
        Reputation::add(&ALICE, Seeder, 13, Cause::Audit);
        assert_eq!(last(), changed(ALICE, Seeder, 13, 513, Cause::Audit));
        let offender = OffenceDetails { offender: (ALICE, ()), reporters: vec![] };
        Reputation::on_offence(&[offender], &[Perbill::one()], 0);
        assert_eq!(last(), changed(ALICE, Validator, -400, 100, Cause::Equivocation));
        Reputation::record_outcome(&ALICE, SessionMissed, Cause::Absence);
        assert_eq!(last(), changed(ALICE, Validator, -10, 90, Cause::Absence));
        Reputation::record_outcome(&ALICE, SessionServed, Cause::Duty);
        assert_eq!(last(), changed(ALICE, Validator, 1, 91, Cause::Duty));

        record(&[(BOB, AuditFailed, 1)]);
        bind(1, BOB);
        unbind(1, BOB);
        bind(1, ALICE);
        assert_eq!(last(), changed(ALICE, Seeder, -63, 450, Cause::Binding));
    });
}

#[test]
fn change_at_the_limit_restarts_decay() {
    new_chain().execute_with(|| {
        record(&[(ALICE, SlotAccepted, 5)]);
        pass_days(6);
        record(&[(ALICE, SlotAccepted, 1)]);
        assert_eq!(events().pop(), Some(changed(ALICE, Director, 0, 1_000, Cause::Governance)));
        pass_days(6);
        assert_eq!(Reputation::account_scores(&ALICE), Some(scores(1_000, 500, 500)));
    });
}

#[test]
fn served_sessions_end_graylisting_without_root() {
    new_chain().execute_with(|| {
        Reputation::record_outcome(&ALICE, Equivocated, Cause::Equivocation);
        let serve = |sessions| {
            for _ in 0..sessions {
                Reputation::record_outcome(&ALICE, SessionServed, Cause::Duty);
            }
            Reputation::account_scores(&ALICE).unwrap()
        };
        assert!(serve(99).graylisted());
        assert!(!serve(1).graylisted());
        assert_eq!(serve(301), Scores::default(), "not above neutral");
        let count = events().len();
        serve(1);
        assert_eq!(events().len(), count, "no event without a change");
    });
}

#[test]
fn zero_changes_are_not_recorded() {
    new_chain().execute_with(|| {
        record(&[]);
        record(&[(ALICE, ShardServed, 0)]);
        Reputation::add(&ALICE, Seeder, 0, Cause::Audit);
        assert_eq!(ScoresOf::<Test>::iter().count(), 0);
        assert!(events().is_empty());
    });
}

#[test]
fn score_writer_changes_scores() {
    new_chain().execute_with(|| {
        Reputation::add(&ALICE, Seeder, -37, Cause::Audit);
        assert_eq!(Reputation::account_scores(&ALICE), Some(scores(500, 500, 463)));
        Reputation::add(&ALICE, Seeder, i16::MIN, Cause::Audit);
        assert_eq!(Reputation::account_scores(&ALICE), Some(scores(500, 500, 0)));
        assert_eq!(events().pop(), Some(changed(ALICE, Seeder, -463, 0, Cause::Audit)));
    });
}

#[test]
fn high_scores_decay_weekly_and_low_ones_stay() {
    new_chain().execute_with(|| {
        record(&[(ALICE, SlotAccepted, 4), (ALICE, AuditFailed, 4)]);
        let on_day = |days| {
            pass_days(days);
            Reputation::account_scores(&ALICE).unwrap()
        };
        assert_eq!(on_day(6), scores(900, 500, 300));
        assert_eq!(on_day(1), scores(880, 500, 300));
        assert_eq!(on_day(7), scores(861, 500, 300));
        assert_eq!(on_day(7 * 200), scores(500, 500, 300));
        assert_eq!(
            ScoresOf::<Test>::get(ALICE).unwrap().scores.director,
            900,
            "decay is computed on read"
        );
    });
}

#[test]
fn change_applies_after_decay_and_restarts_its_week() {
    new_chain().execute_with(|| {
        record(&[(ALICE, SlotAccepted, 4), (ALICE, AuditPassed, 40)]);
        pass_days(7);
        record(&[(ALICE, SlotMissed, 1)]);
        assert_eq!(Reputation::account_scores(&ALICE), Some(scores(730, 500, 880)));
        pass_days(6);
        assert_eq!(Reputation::account_scores(&ALICE), Some(scores(730, 500, 880)));
        pass_days(1);
        assert_eq!(Reputation::account_scores(&ALICE), Some(scores(718, 500, 861)));
    });
}

#[test]
fn days_are_counted_from_genesis_and_saturate() {
    new_chain().execute_with(|| {
        for (block, day) in [(0, 0), (DAY - 1, 0), (DAY, 1), (65_535 * DAY, u16::MAX)] {
            System::set_block_number(block);
            assert_eq!(Reputation::day(), day);
        }
        System::set_block_number(u64::MAX);
        assert_eq!(Reputation::day(), u16::MAX);
    });
}

#[test]
fn offenders_are_penalised_regardless_of_the_fraction() {
    new_chain().execute_with(|| {
        let offender = |account| OffenceDetails { offender: (account, ()), reporters: vec![9] };
        let fractions = [Perbill::zero(), Perbill::one()];
        let weight = Reputation::on_offence(&[offender(ALICE), offender(BOB)], &fractions, 0);
        for account in [ALICE, BOB] {
            let scores = Reputation::account_scores(&account).unwrap();
            assert_eq!(scores, self::scores(500, 100, 500));
            assert!(scores.graylisted());
        }
        let one = <<Test as Config>::WeightInfo as WeightInfo>::add();
        assert_eq!(weight, one.saturating_mul(2));
        assert_eq!(Reputation::account_scores(&9), None, "reporters get no reward");
    });
}

#[test]
fn view_functions_return_scores() {
    let recorded = (0..20).map(|account| (account, scores(500, 500, 520))).collect();
    chain(GenesisConfig { scores: recorded, ..Default::default() }).execute_with(|| {
        bind(1, ALICE);
        pass_days(7);
        let decayed = scores(500, 500, 519);
        assert_eq!(Reputation::score_of_account(ALICE), Some(decayed));
        assert_eq!(Reputation::score_of_account(99), None);
        assert_eq!(Reputation::score_of_peer(key(1)).unwrap().scores, decayed);
        assert_eq!(Reputation::score_of_peer(key(3)), None);

        let all = Reputation::page_of_scores(None, u32::MAX);
        assert_eq!(all.len(), 20);
        let mut paged: Vec<(AccountId, Scores)> = Vec::new();
        loop {
            let page = Reputation::page_of_scores(paged.last().map(|(who, _)| *who), 7);
            if page.is_empty() {
                break;
            }
            assert!(page.len() <= 7);
            paged.extend(page);
        }
        assert_eq!(paged, all);
        assert!(all.iter().all(|(_, scores)| *scores == decayed));
        assert!(Reputation::page_of_scores(None, 0).is_empty());
    });
}

#[test]
fn reader_with_only_a_seeder_margin_limits_that_score() {
    /// A reader as version 0.2.0 required it.
    struct Reader;
    impl ScoreReader<AccountId> for Reader {
        fn seeder_margin(account: &AccountId) -> u16 {
            Reputation::seeder_margin(account)
        }
    }

    new_chain().execute_with(|| {
        let loss = Reader::limit_loss(&ALICE, Seeder, -1000);
        assert_eq!(loss, Reputation::limit_loss(&ALICE, Seeder, -1000));
        assert_eq!(Reader::limit_loss(&ALICE, Validator, -1000), -1000);

        Reputation::add(&ALICE, Seeder, loss + 7, Cause::Absence);
        assert_eq!(Reputation::seeder_margin(&ALICE), 7);
    });
}
