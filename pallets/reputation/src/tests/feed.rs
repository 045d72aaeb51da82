//! Pages, revisions and changes.

use std::collections::BTreeMap;

use frame_support::assert_ok;
use sp_core::H256;

use super::{ALICE, BOB, record, scores};
use crate::{
    Earned, GenesisConfig, Log, Outcome::*, OverlayKey, PeerChange, PeerEarned, PeerScore, Pending,
    Scores, mock::*,
};

/// Changes since `revision` by key; `None` if the log does not reach back.
fn changes(revision: u64) -> Option<BTreeMap<OverlayKey, Option<Scores>>> {
    let changes = Reputation::changes_since(revision)?;
    let day = Reputation::day();
    let count = changes.len();
    let by_key: BTreeMap<_, _> = changes
        .into_iter()
        .map(|PeerChange { key, earned }| (key, earned.map(|earned| earned.scores_on(day))))
        .collect();
    assert_eq!(by_key.len(), count, "duplicate key");
    Some(by_key)
}

fn changed(seed: u8, scores: Scores) -> (OverlayKey, Option<Scores>) {
    (key(seed), Some(scores))
}

fn unbound(seed: u8) -> (OverlayKey, Option<Scores>) {
    (key(seed), None)
}

#[test]
fn page_contains_earned_scores_with_their_days() {
    new_chain().execute_with(|| {
        bind(1, ALICE);
        pass_days(3);
        record(&[(ALICE, AuditPassed, 1)]);
        pass_days(30);
        let earned = Earned { scores: scores(500, 500, 510), days: [0, 0, 3] };
        assert_eq!(Reputation::peers(None, 10), [PeerEarned { key: key(1), earned }]);
    });
}

#[test]
fn pages_of_any_size_list_each_peer_once() {
    new_chain().execute_with(|| {
        for seed in 0..20 {
            bind(seed, AccountId::from(seed / 3));
        }
        record(&[(3, SlotAccepted, 1)]);
        let all = Reputation::peers(None, u32::MAX);
        assert_eq!(all.len(), 20);
        let day = Reputation::day();
        for PeerEarned { key, earned } in &all {
            let score = PeerScore { key: *key, scores: earned.scores_on(day) };
            assert_eq!(Reputation::peer_score(*key), Some(score));
        }

        for size in [1, 7, 20, 1_000] {
            let mut paged = Vec::new();
            loop {
                let page = Reputation::peers(paged.last().map(|peer: &PeerEarned| peer.key), size);
                assert!(page.len() <= size as usize);
                if page.is_empty() {
                    break;
                }
                paged.extend(page);
            }
            assert_eq!(paged, all, "pages of {size}");
        }
        assert!(Reputation::peers(None, 0).is_empty());
    });
}

#[test]
fn page_is_limited_to_1000() {
    let bindings = (0..1_001).map(|n| (H256::from_low_u64_be(n), n)).collect();
    chain(GenesisConfig { bindings, ..Default::default() }).execute_with(|| {
        let page = Reputation::peers(None, u32::MAX);
        assert_eq!(page.len(), 1_000);
        assert_eq!(Reputation::peers(page.last().map(|peer| peer.key), u32::MAX).len(), 1);
    });
}

#[test]
fn revision_increases_once_per_block_with_changes() {
    new_chain().execute_with(|| {
        next_block();
        assert_eq!(Reputation::revision(), 0, "no change");
        record(&[(ALICE, ShardServed, 10)]);
        next_block();
        assert_eq!(Reputation::revision(), 0, "the account has no key");

        bind(1, ALICE);
        bind(2, ALICE);
        record(&[(ALICE, AuditPassed, 1)]);
        assert_eq!(Reputation::revision(), 0, "it increases at the end of the block");
        next_block();
        assert_eq!(Reputation::revision(), 1);
        next_block();
        assert_eq!(Reputation::revision(), 1);
        record(&[(BOB, AuditFailed, 1)]);
        record(&[(ALICE, AuditFailed, 0)]);
        next_block();
        assert_eq!(Reputation::revision(), 1, "no data about a bound key changed");
        record(&[(ALICE, AuditFailed, 1)]);
        next_block();
        assert_eq!(Reputation::revision(), 2);
        assert!(!Pending::<Test>::exists());
    });
}

#[test]
fn changes_are_listed_since_each_revision() {
    new_chain().execute_with(|| {
        bind(1, ALICE);
        bind(2, ALICE);
        next_block();
        bind(3, BOB);
        next_block();
        record(&[(ALICE, AuditPassed, 1)]);
        next_block();
        assert_eq!(Reputation::revision(), 3);

        let (neutral, good) = (Scores::default(), scores(500, 500, 510));
        let all = [changed(1, good), changed(2, good), changed(3, neutral)].into();
        assert_eq!(changes(0), Some(all));
        assert_eq!(
            changes(1),
            Some([changed(1, good), changed(2, good), changed(3, neutral)].into())
        );
        assert_eq!(changes(2), Some([changed(1, good), changed(2, good)].into()));
        assert_eq!(changes(3), Some([].into()));
        assert_eq!(changes(4), None, "a future revision");
    });
}

#[test]
fn changes_include_unbound_and_rebound_keys() {
    new_chain().execute_with(|| {
        bind(1, ALICE);
        bind(2, ALICE);
        record(&[(ALICE, AuditFailed, 1)]);
        next_block();
        unbind(1, ALICE);
        next_block();
        assert_eq!(Reputation::revision(), 2, "the unbind request is no change");
        assert_eq!(changes(1), Some([unbound(1)].into()));
        assert_eq!(changes(0), Some([unbound(1), changed(2, scores(500, 500, 450))].into()));

        // Bob takes over the key's history, which affects his other key too.
        bind(3, BOB);
        next_block();
        let revision = Reputation::revision();
        bind(1, BOB);
        next_block();
        let bad = scores(500, 500, 450);
        assert_eq!(changes(revision), Some([changed(1, bad), changed(3, bad)].into()));
    });
}

#[test]
fn old_revisions_are_dropped() {
    new_chain().execute_with(|| {
        bind(1, ALICE);
        for _ in 0..10 {
            record(&[(ALICE, AuditPassed, 1)]);
            next_block();
        }
        let newest = Reputation::revision();
        assert_eq!(newest, 10);
        let kept = u64::from(KEPT_REVISIONS);
        assert!(changes(newest - kept).is_some());
        assert_eq!(changes(newest - kept - 1), None);
        assert_eq!(Log::<Test>::iter().count() as u64, kept);
        assert_ok!(Reputation::check_state());
    });
}

#[test]
fn block_with_too_many_changes_is_not_logged() {
    new_chain().execute_with(|| {
        for seed in 0..u8::try_from(MAX_TOUCHED).unwrap() {
            bind(seed, seed.into());
        }
        next_block();
        assert_eq!(Reputation::revision(), 1);
        assert_eq!(changes(0), None);
        record(&[(ALICE, AuditPassed, 1)]);
        next_block();
        assert_eq!(changes(1), Some([changed(1, scores(500, 500, 510))].into()));
        assert_eq!(changes(0), None);
        // One change less is logged.
        for seed in 0..u8::try_from(MAX_TOUCHED).unwrap() - 1 {
            record(&[(seed.into(), AuditFailed, 1)]);
        }
        next_block();
        assert_eq!(changes(2).unwrap().len(), MAX_TOUCHED as usize - 1);
    });
}

#[test]
fn repeated_change_in_a_block_is_logged_once() {
    new_chain().execute_with(|| {
        bind(1, ALICE);
        next_block();
        record(&[(ALICE, AuditPassed, 1)]);
        record(&[(ALICE, AuditPassed, 1)]);
        next_block();
        let index = u32::try_from(Reputation::revision() % u64::from(KEPT_REVISIONS)).unwrap();
        assert_eq!(Log::<Test>::get(index).unwrap().touched.unwrap().len(), 1);
        assert_eq!(changes(1), Some([changed(1, scores(500, 500, 520))].into()));
    });
}
