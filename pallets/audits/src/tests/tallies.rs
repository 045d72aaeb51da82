//! Tests of the score changes that reports cause.

use pallet_reputation::{
    Cause, Component,
    Event::{ScoreChanged, ScoresRecorded},
    Outcome, Scores,
};

use super::{check, events};
use crate::{Event, MovedAccounts, Reports, Tallies, mock::*, tally::Verdict};

/// The session has windows in blocks 20 to 29 and 30 to 39. All `validators` report `counts` in the
/// first, which is then tallied.
fn one_window(
    validators: impl IntoIterator<Item = AccountId>,
    counts_of: impl Fn(AccountId, u32) -> Option<crate::Counts>,
) {
    go_to(20);
    go_to_reports();
    for (index, n) in validators.into_iter().enumerate() {
        if index > 0 && index % MAX_REPORTS_PER_BLOCK as usize == 0 {
            go_to(now() + 1);
        }
        submit(n, report_of(n, |binding| counts_of(n, binding))).unwrap();
    }
    go_to(39);
    check();
}

#[test]
fn unanimous_reports_change_the_score() {
    chain(4, 3).execute_with(|| {
        one_window(0..4, |_, binding| match binding {
            0 => Some(counts(3, 0)),
            1 => Some(counts(0, 3)),
            _ => None,
        });
        assert_eq!((seeder(0), seeder(1), seeder(2)), (513, 450, 500));
        let scores = Reputation::account_scores(&peer_account(1)).unwrap();
        assert_eq!(
            (scores.director, scores.validator),
            (500, 500),
            "only the seeder score changes"
        );
    });
}

#[test]
fn finished_tally_emits_an_event_and_is_removed() {
    chain(4, 3).execute_with(|| {
        go_to(20);
        go_to_reports();
        submit_all(0..4, |_| Some(counts(1, 0)));
        assert_eq!(Reports::<Test>::iter().count(), 4);
        go_to(30);
        assert!(events().contains(&Event::Tallied {
            session: 1,
            window: 0,
            reports: 4,
            decided: 3,
            undecided: 0,
        }));
        assert_eq!(Reports::<Test>::iter().count(), 0);
        assert!(!Tallies::<Test>::exists() && !MovedAccounts::<Test>::exists());
    });
}

#[test]
fn events_name_subjects_outcomes_and_changes() {
    chain(6, 3).execute_with(|| {
        go_to(20);
        go_to_reports();
        submit_all(0..3, |_| Some(counts(0, 1)));
        submit_all(3..6, |binding| match binding {
            0 => Some(counts(0, 1)),
            1 => Some(counts(2, 0)),
            _ => None,
        });
        go_to(30);
        let audited = |n: u32, reports, outcome| {
            let (key, account) = (peer_key(n), peer_account(n));
            let event =
                Event::SubjectAudited { session: 1, window: 0, key, account, reports, outcome };
            RuntimeEvent::Audits(event)
        };
        let recorded = |n: u32, change: i16| {
            let (account, score) = (peer_account(n), 500u16.saturating_add_signed(change));
            let (component, cause) = (Component::Seeder, Cause::Audit);
            let scores = Scores { seeder: score, ..Default::default() };
            [
                ScoresRecorded { account, scores },
                ScoreChanged { account, component, change, score, cause },
            ]
            .map(RuntimeEvent::Reputation)
        };
        let expected: Vec<RuntimeEvent> = [
            &[audited(0, 6, Some(Outcome::AuditFailed))][..],
            &recorded(0, -50),
            // Three against three: the lower middle value.
            &[audited(1, 6, Some(Outcome::AuditFailed))],
            &recorded(1, -50),
            &[audited(2, 3, None)],
        ]
        .concat();
        let all: Vec<_> = System::events().into_iter().map(|record| record.event).collect();
        assert_eq!(all[..expected.len()], expected);
    });
}

#[test]
fn storage_nodes_learn_of_decided_subjects() {
    chain(6, 4).execute_with(|| {
        one_window(0..6, |n, binding| match binding {
            0 => Some(counts(3, 0)),
            1 => Some(counts(1, 1)),
            // Three of six reports are too few.
            2 => (n < 3).then(|| counts(0, 1)),
            _ => None,
        });
        assert_eq!(Recorded::get(), [(0, Verdict::Delivered), (1, Verdict::Silent)]);
    });
}

#[test]
fn quorum_is_two_thirds_of_the_committee() {
    for (validators, reporting, changes) in [
        (1, 1, true),
        (2, 2, true),
        (3, 3, true),
        (4, 3, true),
        (6, 5, true),
        (1, 0, false),
        (2, 1, false),
    ] {
        chain(validators, 1).execute_with(|| {
            one_window(0..reporting, |_, _| Some(counts(0, 1)));
            let score = if changes { 450 } else { 500 };
            assert_eq!(seeder(0), score, "{reporting} of {validators}");
        });
    }
}

#[test]
fn no_quorum_needs_a_majority_of_all() {
    // With six members, five are a quorum. With four reports, all four must agree.
    for (votes, score) in
        [([-1, -1, -1, -1], 450), ([-1, -1, -1, 1], 500), ([1, 1, 1, 1], 511), ([1, 1, 1, -1], 500)]
    {
        chain(6, 1).execute_with(|| {
            one_window(0..4, |n, _| {
                Some(if votes[n as usize] < 0 { counts(0, 1) } else { counts(1, 0) })
            });
            assert_eq!(seeder(0), score, "{votes:?}");
        });
    }
    chain(6, 1).execute_with(|| {
        one_window(0..3, |_, _| Some(counts(0, 1)));
        assert_eq!(seeder(0), 500, "half of the members");
    });
}

#[test]
fn silent_third_does_not_block_an_outcome() {
    chain(100, 20).execute_with(|| {
        one_window(0..67, |_, _| Some(counts(0, 2)));
        assert!((0..20).all(|peer| seeder(peer) == 450), "{:?}", seeders());
    });
}

#[test]
fn lying_third_does_not_change_outcomes() {
    chain(100, 20).execute_with(|| {
        one_window(0..100, |n, binding| {
            let bad = binding < 10;
            Some(if bad == (n < 67) { counts(0, 3) } else { counts(3, 0) })
        });
        assert!((0..10).all(|peer| seeder(peer) == 450), "{:?}", seeders());
        assert!((10..20).all(|peer| seeder(peer) == 513), "{:?}", seeders());
    });
}

#[test]
fn outcome_is_the_median() {
    chain(4, 1).execute_with(|| {
        let results = [counts(1, 0), counts(2, 0), counts(4, 0), counts(0, 15)];
        one_window(0..4, |n, _| Some(results[n as usize]));
        assert_eq!(seeder(0), 511, "the lower of the two middle values");
    });
}

#[test]
fn peers_without_agreement_keep_their_score() {
    chain(6, 2).execute_with(|| {
        go_to(20);
        go_to_reports();
        submit_all(0..6, |binding| (binding == 0).then(|| counts(1, 0)));
        go_to(30);
        assert_eq!((seeder(0), seeder(1)), (511, 500));
        go_to_reports();
        submit_all(0..3, |_| Some(counts(0, 1)));
        go_to(40);
        assert!(events().contains(&Event::Tallied {
            session: 1,
            window: 1,
            reports: 3,
            decided: 0,
            undecided: 2,
        }));
        assert_eq!((seeder(0), seeder(1)), (511, 500));
    });
}

#[test]
fn spare_weight_tallies_a_second_chunk() {
    for (idle, blocks) in [(false, 3), (true, 2)] {
        // 300 peers make three chunks, of 128, 128 and 44.
        chain(4, 300).execute_with(|| {
            go_to(20);
            go_to_reports();
            submit_all(0..4, |_| Some(counts(1, 0)));
            go_to(29);
            if idle {
                IdleWeight::set(frame_support::weights::Weight::MAX);
            }
            let mut sizes = vec![seeders().len()];
            while Tallies::<Test>::exists() || now() < 30 {
                go_to(now() + 1);
                sizes.push(seeders().len());
                check();
            }
            let expected: &[usize] = if idle { &[0, 128, 300] } else { &[0, 128, 256, 300] };
            assert_eq!(sizes, expected);
            assert_eq!(now(), 29 + blocks);
        });
    }
}

#[test]
fn full_tally_ends_before_the_next_window() {
    chain(4, 1_000).execute_with(|| {
        for window in 0..4 {
            go_to(20 + 10 * window);
            assert_eq!(Tallies::<Test>::get().len(), usize::from(window > 0));
            go_to_reports();
            submit_all(0..4, |_| Some(counts(1, 0)));
            check();
            go_to(29 + 10 * window);
            assert_eq!(Tallies::<Test>::get().len(), 0);
            check();
        }
        assert_eq!(seeders().len(), 1_000);
    });
}

#[test]
fn windows_keep_their_reports_separate() {
    chain(4, 1_000).execute_with(|| {
        go_to(20);
        go_to_reports();
        submit_all(0..4, |_| Some(counts(1, 0)));
        // Chunk 5 of 0..=7 is tallied at the beginning of this block.
        go_to(35);
        submit_all(0..4, |_| Some(counts(0, 1)));
        go_to(39);
        assert!(seeders().values().all(|score| *score == 511));
        go_to(49);
        assert!(seeders().values().all(|score| *score == 461));
    });
}

#[test]
fn account_with_many_keys_changes_once() {
    let account = |n: u32| peer_account(if n < 16 { 0 } else { n });
    for (bad, score) in [(0, 511), (1, 450), (16, 450)] {
        let mut chain = chain_of(4, (0..4).collect(), 17, account);
        chain.execute_with(|| {
            begin_block();
            one_window(0..4, |_, binding| {
                Some(if binding < bad { counts(0, 1) } else { counts(1, 0) })
            });
            assert_eq!(seeder(0), score, "{bad} of 16 keys fail");
            assert_eq!(seeder(16), 511);
        });
    }
}

#[test]
fn withdrawn_key_changes_no_score() {
    chain(4, 2).execute_with(|| {
        go_to(20);
        Reputation::unbind_peer(RuntimeOrigin::signed(peer_account(0)), peer_key(0)).unwrap();
        go_to_reports();
        submit_all(0..4, |_| Some(counts(0, 1)));
        Reputation::withdraw(RuntimeOrigin::signed(peer_account(0)), peer_key(0)).unwrap();
        go_to(30);
        assert!(events().contains(&Event::Tallied {
            session: 1,
            window: 0,
            reports: 4,
            decided: 1,
            undecided: 1,
        }));
        assert_eq!((seeder(0), seeder(1)), (500, 450));
        let events = events().into_iter();
        let audited = events.filter(|event| matches!(event, Event::SubjectAudited { .. }));
        assert_eq!(audited.count(), 1, "a withdrawn key has no event");
    });
}
