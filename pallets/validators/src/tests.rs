//! Tests together with the session pallet: validators per session, and key ownership proofs.

mod approvals;
mod conduct;
mod random;

use frame_support::{
    assert_noop, assert_ok,
    traits::{Get, GetStorageVersion, KeyOwnerProofSystem},
};
use pallet_session::historical::HistoricalSessions;
use sp_runtime::{DispatchError, key_types::DUMMY, testing::UintAuthorityId};

use crate::{Error, Event, GenesisConfig, KeyOwnerProofs, Listed, SessionPeriod, mock::*};

fn listed() -> Vec<AccountId> {
    Listed::<Test>::get().into_inner()
}

fn events() -> Vec<Event<Test>> {
    System::read_events_for_pallet()
}

/// A key with its type, as in the historical sessions.
fn owned(key: u64) -> (sp_runtime::KeyTypeId, Vec<u8>) {
    (DUMMY, sp_runtime::RuntimeAppPublic::to_raw_vec(&UintAuthorityId(key)))
}

#[test]
fn genesis_lists_all_accounts_with_session_keys() {
    chain(&[3, 1, 2], GenesisConfig::default()).execute_with(|| {
        assert_eq!(listed(), [1, 2, 3]);
        assert_eq!(Session::validators(), [1, 2, 3]);
        assert_ok!(Validators::check_state());
        assert_eq!(Validators::on_chain_storage_version(), 1);
    });
}

#[test]
fn genesis_lists_only_the_initial_validators() {
    let genesis = GenesisConfig { initial: vec![3, 1], ..Default::default() };
    chain(&[1, 2, 3], genesis).execute_with(|| {
        assert_eq!(listed(), [1, 3]);
        assert_eq!(Session::validators(), [1, 3]);
    });
}

#[test]
#[should_panic(expected = "has a duplicate or too many entries")]
fn genesis_refuses_duplicate_validators() {
    chain(&[1], GenesisConfig { initial: vec![1, 1], ..Default::default() });
}

#[test]
#[should_panic(expected = "more accounts have session keys than there may be validators")]
fn genesis_refuses_too_many_session_keys() {
    chain(&[1, 2, 3, 4, 5, 6, 7], GenesisConfig::default());
}

#[test]
#[should_panic(expected = "validators.sessionLength must be at least 1 block")]
fn genesis_refuses_a_session_length_of_zero() {
    chain(&[1], GenesisConfig { session_length: 0, ..Default::default() });
}

#[test]
#[should_panic(expected = "validators.slotDuration must be at least 1000 ms")]
fn genesis_refuses_too_short_slots() {
    chain(&[1], GenesisConfig { slot_duration: 999, ..Default::default() });
}

#[test]
fn genesis_sets_the_session_length() {
    chain(&[1], GenesisConfig { session_length: 7, ..Default::default() }).execute_with(|| {
        assert_eq!(<SessionPeriod<Test> as Get<u64>>::get(), 7);
        go_to_session(2);
        assert_eq!(System::block_number(), 14);
    });
    chain(&[1], GenesisConfig::default()).execute_with(|| {
        go_to_session(2);
        assert_eq!(System::block_number(), 10, "the default is 5");
    });
}

#[test]
fn added_validator_is_active_from_session_after_next() {
    let genesis = GenesisConfig { initial: vec![1], ..Default::default() };
    chain(&[1, 2], genesis).execute_with(|| {
        assert_ok!(Validators::add(RuntimeOrigin::root(), 2));
        assert_eq!(events(), [Event::ValidatorAdded { account: 2 }]);
        go_to_session(1);
        assert_eq!(Session::validators(), [1]);
        go_to_session(2);
        assert_eq!(Session::validators(), [1, 2]);
        assert_ok!(Validators::check_state());
    });
}

#[test]
fn removed_validator_is_active_until_session_after_next() {
    chain(&[1, 2], GenesisConfig::default()).execute_with(|| {
        assert_ok!(Validators::remove(RuntimeOrigin::root(), 1));
        assert_eq!(events(), [Event::ValidatorRemoved { account: 1 }]);
        go_to_session(1);
        assert_eq!(Session::validators(), [1, 2]);
        go_to_session(2);
        assert_eq!(Session::validators(), [2]);
        assert_ok!(Validators::check_state());
    });
}

#[test]
fn adding_requires_session_keys_and_a_new_account() {
    chain(&[1, 2], GenesisConfig::default()).execute_with(|| {
        let root = RuntimeOrigin::root;
        assert_noop!(Validators::add(root(), 9), Error::<Test>::NoSessionKeys);
        assert_noop!(Validators::add(root(), 2), Error::<Test>::AlreadyValidator);
    });
}

#[test]
fn number_of_validators_is_limited() {
    let genesis = GenesisConfig { initial: vec![1, 2, 3, 4, 5, 6], ..Default::default() };
    chain(&[1, 2, 3, 4, 5, 6, 7], genesis).execute_with(|| {
        assert_eq!(MAX_VALIDATORS, 6);
        assert_noop!(Validators::add(RuntimeOrigin::root(), 7), Error::<Test>::TooManyValidators);
    });
}

#[test]
fn last_validator_cannot_be_removed() {
    chain(&[1, 2], GenesisConfig::default()).execute_with(|| {
        let root = RuntimeOrigin::root;
        assert_noop!(Validators::remove(root(), 9), Error::<Test>::NotValidator);
        assert_ok!(Validators::remove(root(), 2));
        assert_noop!(Validators::remove(root(), 2), Error::<Test>::NotValidator);
        assert_noop!(Validators::remove(root(), 1), Error::<Test>::LastValidator);
    });
}

#[test]
fn only_the_admin_changes_the_list() {
    let genesis = GenesisConfig { initial: vec![1], ..Default::default() };
    chain(&[1, 2], genesis).execute_with(|| {
        for origin in [RuntimeOrigin::signed(1), RuntimeOrigin::none()] {
            assert_noop!(Validators::add(origin.clone(), 2), DispatchError::BadOrigin);
            assert_noop!(Validators::remove(origin, 1), DispatchError::BadOrigin);
        }
    });
}

/// Whether the session planned last has other validators or keys than the current one. If so, GRANDPA
/// begins a new set with it.
fn is_change_planned() -> bool {
    pallet_session::QueuedChanged::<Test>::get()
}

#[test]
fn only_changes_begin_new_authority_sets() {
    let genesis = GenesisConfig { initial: vec![1, 2], ..Default::default() };
    chain(&[1, 2, 3], genesis).execute_with(|| {
        let changed_in = |index| {
            go_to_session(index);
            is_change_planned()
        };
        assert!((1..4).all(|index| !changed_in(index)), "quiet sessions");
        assert_ok!(set_keys(2, 22));
        assert!(changed_in(4), "new session keys");
        assert!(!changed_in(5));
        assert_ok!(set_keys(3, 33));
        assert!(!changed_in(6), "the keys of another account");
        assert_ok!(Validators::add(RuntimeOrigin::root(), 3));
        assert!(changed_in(7));
        assert!(!changed_in(8));
        assert_ok!(Validators::remove(RuntimeOrigin::root(), 1));
        assert!(changed_in(9));
        assert!(!changed_in(10));
        assert_eq!(Session::validators(), [2, 3]);
        assert_ok!(Validators::check_state());
    });
}

#[test]
fn validators_stay_if_the_list_is_lost() {
    chain(&[1, 2], GenesisConfig::default()).execute_with(|| {
        go_to_session(1);
        // Not reachable by calls, but the chain must not stop in this case either.
        Listed::<Test>::kill();
        go_to_session(4);
        assert_eq!(Session::validators(), [1, 2]);
    });
}

#[test]
fn last_validator_stays_active_without_session_keys() {
    chain(&[1, 2], GenesisConfig::default()).execute_with(|| {
        go_to_session(1);
        assert_ok!(Session::purge_keys(RuntimeOrigin::signed(1)));
        go_to_session(3);
        assert_eq!(Session::validators(), [2], "a validator without keys is dropped");
        assert_ok!(Session::purge_keys(RuntimeOrigin::signed(2)));
        for index in 4..9 {
            go_to_session(index);
            assert_eq!(Session::validators(), [2]);
            assert_eq!(pallet_session::QueuedKeys::<Test>::get(), [(2, keys(2))]);
        }
        // The keys can be purged repeatedly.
        assert_ok!(Session::purge_keys(RuntimeOrigin::signed(2)));
        go_to_session(12);
        assert_eq!(Session::validators(), [2]);
    });
}

#[test]
fn key_roots_are_kept_for_the_configured_sessions() {
    chain(&[1], GenesisConfig::default()).execute_with(|| {
        let with_root = || {
            let mut sessions: Vec<_> = HistoricalSessions::<Test>::iter_keys().collect();
            sessions.sort();
            sessions
        };
        assert_eq!(with_root(), [0, 1], "genesis plans two sessions");
        go_to_session(2);
        assert_eq!(with_root(), [0, 1, 2, 3]);
        for index in 3..12 {
            go_to_session(index);
            // The next session is planned. The last KEPT_SESSIONS past ones are kept.
            let first = (index - 1).saturating_sub(KEPT_SESSIONS);
            assert_eq!(with_root(), (first..=index + 1).collect::<Vec<_>>());
        }
    });
}

#[test]
fn keys_are_provable_for_their_sessions() {
    chain(&[1, 2], GenesisConfig::default()).execute_with(|| {
        go_to_session(1);
        let old = <KeyOwnerProofs<Test> as KeyOwnerProofSystem<_>>::prove(owned(2)).unwrap();

        assert_ok!(set_keys(2, 22));
        go_to_session(3);
        let new = <KeyOwnerProofs<Test> as KeyOwnerProofSystem<_>>::prove(owned(22)).unwrap();
        go_to_session(4);

        let check = <KeyOwnerProofs<Test> as KeyOwnerProofSystem<_>>::check_proof;
        assert_eq!(check(owned(2), old.clone()), Some((2, ())));
        assert_eq!(check(owned(22), new.clone()), Some((2, ())));
        assert_eq!(check(owned(22), old.clone()), None, "not the key of that session");

        go_to_session(4 + KEPT_SESSIONS);
        assert_eq!(check(owned(2), old), None, "no longer kept");
        assert_eq!(check(owned(22), new), Some((2, ())));
    });
}

#[test]
fn active_key_is_provable_until_replaced() {
    chain(&[1, 2], GenesisConfig::default()).execute_with(|| {
        go_to_session(1);
        assert_ok!(set_keys(2, 22));

        let check = <KeyOwnerProofs<Test> as KeyOwnerProofSystem<_>>::check_proof;
        let proof = <KeyOwnerProofs<Test> as KeyOwnerProofSystem<_>>::prove(owned(2)).unwrap();
        assert_eq!(check(owned(2), proof.clone()), Some((2, ())));
        assert_eq!(check(owned(22), proof.clone()), None, "not in use yet");
        let set = pallet_session::NextKeys::<Test>::get(2).unwrap();
        assert_eq!(set.dummy, UintAuthorityId(22), "creating a proof changes nothing");

        go_to_session(2);
        assert_eq!(check(owned(2), proof), Some((2, ())), "by the stored root of that session");
        let again = <KeyOwnerProofs<Test> as KeyOwnerProofSystem<_>>::prove(owned(2)).unwrap();
        assert_eq!(check(owned(2), again), Some((2, ())), "its last session");
        go_to_session(3);
        let gone = <KeyOwnerProofs<Test> as KeyOwnerProofSystem<_>>::prove(owned(2));
        assert!(gone.is_none_or(|gone| check(owned(2), gone).is_none()));
    });
}
