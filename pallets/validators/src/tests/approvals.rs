//! Accounts that root permits to add themselves.

use frame_support::{assert_noop, assert_ok};
use sp_runtime::{DispatchError, DispatchResult};

use super::{events, listed};
use crate::{Error, Event, GenesisConfig, mock::*};

/// Runs `test` on a chain whose validator is account 1. Account 2 has session keys too.
fn with_candidate(test: impl FnOnce()) {
    chain(&[1, 2], GenesisConfig { initial: vec![1], ..Default::default() }).execute_with(test);
}

fn join(account: AccountId) -> DispatchResult {
    Validators::join(RuntimeOrigin::signed(account))
}

#[test]
fn approved_account_joins_once() {
    with_candidate(|| {
        assert_noop!(join(2), Error::<Test>::NotApproved);
        assert_noop!(Validators::approve(RuntimeOrigin::signed(2), 2), DispatchError::BadOrigin);
        assert_ok!(Validators::approve(RuntimeOrigin::root(), 2));
        assert_eq!(listed(), [1]);

        assert_ok!(join(2));
        assert_eq!(listed(), [1, 2]);
        assert_noop!(
            Validators::approve(RuntimeOrigin::root(), 2),
            Error::<Test>::AlreadyValidator
        );

        assert_ok!(Validators::remove(RuntimeOrigin::root(), 2));
        assert_eq!(listed(), [1]);
        assert_noop!(join(2), Error::<Test>::NotApproved);
    });
}

#[test]
fn approved_account_needs_session_keys() {
    with_candidate(|| {
        assert_ok!(Validators::approve(RuntimeOrigin::root(), 3));
        assert_noop!(join(3), Error::<Test>::NoSessionKeys);
    });
}

#[test]
fn removal_takes_an_approval_back() {
    with_candidate(|| {
        assert_ok!(Validators::approve(RuntimeOrigin::root(), 2));
        assert_ok!(Validators::remove(RuntimeOrigin::root(), 2));
        assert_noop!(join(2), Error::<Test>::NotApproved);
        assert_eq!(
            events(),
            [Event::ValidatorApproved { account: 2 }, Event::ApprovalWithdrawn { account: 2 }]
        );
    });
}
