//! Absence and equivocations: their effect on reputation, suspensions, and the way back.

use std::task::{Context, Poll, Waker};

use frame_support::{
    assert_noop, assert_ok,
    inherent::{InherentData, ProvideInherent},
};
use pallet_reputation::Outcome;
use sp_inherents::InherentDataProvider;
use sp_runtime::DispatchError;

use super::{events, listed};
use crate::{
    Call, ConductOf, Error, Event, Fault, FinalityProvider, GenesisConfig, INHERENT_IDENTIFIER,
    Suspended, mock::*,
};

/// Blocks per session. More than four rounds of the authors in these tests.
const SESSION: u32 = 30;

/// Runs `test` on a chain with the validators `1..=count`. Finality lags behind by two blocks.
fn with_validators(count: u64, test: impl FnOnce()) {
    let holders: Vec<_> = (1..=count).collect();
    let genesis = GenesisConfig { session_length: SESSION.into(), ..Default::default() };
    FinalityLag::set(Some(2));
    Offline::set(Vec::new());
    Outcomes::set(Vec::new());
    chain(&holders, genesis).execute_with(test);
}

fn outcomes_of(account: AccountId) -> Vec<Outcome> {
    let recorded = Outcomes::get().into_iter();
    recorded.filter(|(of, _)| *of == account).map(|(_, outcome)| outcome).collect()
}

fn suspensions() -> Vec<(AccountId, Fault)> {
    let suspended = |event| match event {
        Event::ValidatorSuspended { account, fault, .. } => Some((account, fault)),
        _ => None,
    };
    events().into_iter().filter_map(suspended).collect()
}

#[test]
fn absence_costs_once_and_presence_earns() {
    with_validators(4, || {
        Offline::set(vec![3]);
        go_to_session(2);
        Offline::set(vec![]);
        go_to_session(3);
        let (served, missed) = (Outcome::SessionServed, Outcome::SessionMissed);
        assert_eq!(outcomes_of(3), [missed, served]);
        assert_eq!(outcomes_of(1), [served; 3]);
        assert_eq!(ConductOf::<Test>::get(3).unwrap().missed, 0);
    });
}

#[test]
fn removed_validator_may_be_switched_off() {
    with_validators(4, || {
        assert_ok!(Validators::remove(RuntimeOrigin::root(), 3));
        Offline::set(vec![3]);
        go_to_session(3);
        assert_eq!(outcomes_of(3), []);
    });
}

#[test]
fn absent_validator_is_suspended_and_returns() {
    with_validators(5, || {
        Offline::set(vec![3]);
        go_to_session(MISSED_SESSIONS - 1);
        assert_eq!(listed(), [1, 2, 3, 4, 5]);
        go_to_session(MISSED_SESSIONS);
        let until = (MISSED_SESSIONS + SUSPENSION_LENGTH) * SESSION;
        let removed = Event::ValidatorRemoved { account: 3 };
        let suspended = Event::ValidatorSuspended { account: 3, fault: Fault::Absence, until };
        assert_eq!(events(), [removed, suspended]);
        assert_eq!(listed(), [1, 2, 4, 5]);
        assert_eq!(Session::validators(), [1, 2, 3, 4, 5]);
        go_to_session(MISSED_SESSIONS + 1);
        assert_eq!(Session::validators(), [1, 2, 4, 5]);
        assert_ok!(Validators::check_state());

        let rejoin = |account| Validators::rejoin(RuntimeOrigin::signed(account));
        assert_noop!(rejoin(3), Error::<Test>::StillSuspended);
        assert_noop!(rejoin(1), Error::<Test>::NotSuspended);
        while System::block_number() < until.into() {
            next_block();
        }
        assert_noop!(Validators::rejoin(RuntimeOrigin::root()), DispatchError::BadOrigin);
        Offline::set(vec![]);
        assert_ok!(rejoin(3));
        assert_noop!(rejoin(3), Error::<Test>::NotSuspended);
        go_to_session(Session::current_index() + 2);
        assert_eq!(Session::validators(), [1, 2, 3, 4, 5]);
        go_to_session(Session::current_index() + 2);
        assert_eq!(outcomes_of(3).last(), Some(&Outcome::SessionServed));
        assert_eq!(suspensions().len(), 1);
        assert_ok!(Validators::check_state());
    });
}

#[test]
fn nothing_is_judged_without_finality() {
    for lag in [None, Some(SESSION.into())] {
        with_validators(5, || {
            FinalityLag::set(lag);
            Offline::set(vec![3]);
            Validators::note_equivocation(&2);
            go_to_session(2 * MISSED_SESSIONS);
            assert_eq!(Outcomes::get(), []);
            assert_eq!(listed(), [1, 2, 3, 4, 5]);
        });
    }
}

#[test]
fn four_validators_always_remain() {
    with_validators(6, || {
        Offline::set(vec![2]);
        Validators::note_equivocation(&4);
        go_to_session(1);
        assert_eq!(suspensions(), [(4, Fault::Equivocation)]);
        go_to_session(MISSED_SESSIONS);
        assert_eq!(suspensions()[1..], [(2, Fault::Absence)]);
        Offline::set(vec![1]);
        Validators::note_equivocation(&3);
        go_to_session(3 * MISSED_SESSIONS);
        assert_eq!(listed(), [1, 3, 5, 6]);
        assert_eq!(Session::validators(), [1, 3, 5, 6]);
    });
}

#[test]
fn absent_validators_leave_before_a_needed_equivocator() {
    with_validators(6, || {
        Offline::set(vec![1, 2]);
        go_to_session(1);
        Validators::note_equivocation(&4);
        go_to_session(MISSED_SESSIONS);
        // Without validator 4, two of five would be absent, and finality would stop.
        assert_eq!(suspensions(), [(2, Fault::Absence)]);
        go_to_session(MISSED_SESSIONS + 1);
        assert_eq!(suspensions()[1..], [(4, Fault::Equivocation)]);
    });
}

#[test]
fn validators_without_session_keys_do_not_count() {
    with_validators(5, || {
        assert_ok!(Session::purge_keys(RuntimeOrigin::signed(1)));
        Validators::note_equivocation(&2);
        go_to_session(1);
        assert_eq!(listed(), [1, 2, 3, 4, 5]);
    });
}

#[test]
fn one_equivocator_is_suspended_per_session() {
    with_validators(6, || {
        Validators::note_equivocation(&5);
        Validators::note_equivocation(&6);
        Validators::note_equivocation(&9);
        go_to_session(1);
        assert_eq!(suspensions(), [(6, Fault::Equivocation)]);
        go_to_session(2);
        assert_eq!(suspensions(), [(6, Fault::Equivocation), (5, Fault::Equivocation)]);
        go_to_session(2 * MISSED_SESSIONS);
        assert_eq!(suspensions().len(), 2);
        assert!(!ConductOf::<Test>::contains_key(9), "not a validator");
    });
}

#[test]
fn root_decides_about_suspended_accounts() {
    with_validators(6, || {
        let root = RuntimeOrigin::root;
        Validators::note_equivocation(&6);
        go_to_session(1);
        assert_ok!(Validators::add(root(), 6));
        assert_eq!(Suspended::<Test>::get(6), None);
        go_to_session(3);
        assert_eq!(Session::validators(), [1, 2, 3, 4, 5, 6], "the fault counts once");

        Validators::note_equivocation(&5);
        go_to_session(4);
        assert_ok!(Validators::remove(root(), 5));
        assert_noop!(Validators::remove(root(), 5), Error::<Test>::NotValidator);
        go_to_session(9);
        assert_noop!(Validators::rejoin(RuntimeOrigin::signed(5)), Error::<Test>::NotSuspended);
    });
}

#[test]
fn finality_is_reported_once_by_the_author() {
    with_validators(4, || {
        FinalityLag::set(None);
        next_block();
        let note = |origin, number| Validators::note_finalized(origin, number);
        assert_noop!(note(RuntimeOrigin::signed(1), 1), DispatchError::BadOrigin);
        assert_ok!(note(RuntimeOrigin::none(), 1));
        assert_noop!(note(RuntimeOrigin::none(), 1), Error::<Test>::AlreadyNoted);
        let author = Authorship::author().unwrap();
        assert_eq!(ConductOf::<Test>::get(author).unwrap().finalized, 1);
        next_block();
        assert_ok!(note(RuntimeOrigin::none(), 2));
    });
}

#[test]
fn author_that_leaves_may_report() {
    with_validators(2, || {
        assert_ok!(Validators::remove(RuntimeOrigin::root(), 2));
        // Validator 2 authors the first block of the session without it.
        Offline::set(vec![1]);
        go_to_session(2);
        assert_eq!(Authorship::author(), Some(2));
        assert_eq!(Session::validators(), [1]);
        assert!(!ConductOf::<Test>::contains_key(2));
    });
}

#[test]
fn inherent_is_created_only_from_data() {
    let mut data = InherentData::new();
    assert!(Validators::create_inherent(&data).is_none());
    data.put_data(INHERENT_IDENTIFIER, &1u8).unwrap();
    assert!(Validators::create_inherent(&data).is_none(), "not a block number");

    let mut data = InherentData::new();
    let provider = FinalityProvider::new(7);
    let mut provided = provider.provide_inherent_data(&mut data);
    let result = provided.as_mut().poll(&mut Context::from_waker(Waker::noop()));
    assert!(matches!(result, Poll::Ready(Ok(()))));
    drop(provided);
    let call = Validators::create_inherent(&data).unwrap();
    assert_eq!(call, Call::note_finalized { number: 7 });
    assert!(Validators::is_inherent(&call));
    assert!(!Validators::is_inherent(&Call::rejoin {}));
}
