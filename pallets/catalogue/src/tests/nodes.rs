//! Calls about storage nodes, results of audits, and withdrawn bindings.

use frame_support::{assert_noop, assert_ok, traits::Hooks};
use pallet_audits::tally::Verdict::*;
use pallet_catalogue_runtime_api::{MAX_UNITS, StorageNode};
use pallet_reputation::{Component, ScoreWriter};
use sp_runtime::{DispatchResult, TokenError};

use super::{check, events};
use crate::{Call, Cause, Error, Event, StorageNodes, mock::*};

fn retire_node(n: AccountId) -> DispatchResult {
    submit(by(n), Call::retire_node { key: key(n) })
}

fn claim(n: AccountId) -> DispatchResult {
    submit(by(n), Call::claim_rent { key: key(n) })
}

fn node(n: AccountId) -> StorageNode<AccountId> {
    let nodes = Catalogue::storage_nodes(None, 100);
    nodes.into_iter().find(|node| node.account == n).unwrap()
}

fn changed(n: AccountId, units: u32, cause: Cause) -> Event<Test> {
    Event::StorageNodeChanged { index: n as u32, key: key(n), account: n, units, cause }
}

/// Records this many failed audits of operator `n`.
fn fail(n: AccountId, windows: u32) {
    audit(n, Silent, windows);
}

fn units() -> u64 {
    Catalogue::summary().units
}

#[test]
fn node_is_registered_with_a_deposit() {
    new_chain().execute_with(|| {
        let revision = Catalogue::summary().nodes_revision;
        assert_ok!(register_node(2, 3));
        assert_eq!(ENDOWMENT - balance(2), 3 * UNIT_DEPOSIT);
        assert_eq!(events(), [changed(2, 3, Cause::Joined)]);
        let StorageNode { index, key, units, since, until, dropped, .. } = node(2);
        assert_eq!((index, key, units, since), (2, super::key(2), 3, 1));
        assert_eq!((until, dropped), (None, false));
        assert_eq!(self::units(), 3);
        assert_ne!(Catalogue::summary().nodes_revision, revision);
        check();
    });
}

#[test]
fn registration_is_refused_with_a_reason() {
    new_chain().execute_with(|| {
        let of_another = Call::register_node { key: key(2), units: 1 };
        assert_noop!(submit(by(1), of_another), Error::<Test>::NotBound);
        let unbound = Call::register_node { key: [0; 32], units: 1 };
        assert_noop!(submit(by(1), unbound), Error::<Test>::NotBound);
        assert_noop!(register_node(1, 0), Error::<Test>::BadUnits);
        assert_noop!(register_node(1, MAX_UNITS + 1), Error::<Test>::BadUnits);
        assert_ok!(register_node(1, MAX_UNITS));
        assert_noop!(register_node(1, MAX_UNITS), Error::<Test>::AlreadyRegistered);
        assert_ok!(Balances::force_set_balance(RuntimeOrigin::root(), 4, UNIT_DEPOSIT));
        assert_noop!(register_node(4, 1), TokenError::FundsUnavailable);
        assert_noop!(retire_node(4), Error::<Test>::NotRegistered);
        assert_noop!(claim(4), Error::<Test>::NotRegistered);
        check();
    });
}

#[test]
fn retired_node_gets_its_deposit_after_grace() {
    chain_with_nodes(2).execute_with(|| {
        System::reset_events();
        assert_ok!(retire_node(0));
        assert_eq!(events(), [changed(0, 1, Cause::Retired)]);
        assert_eq!((node(0).until, node(0).dropped), (Some(1), false));
        assert_eq!(units(), 1);
        assert_noop!(retire_node(0), Error::<Test>::NotRegistered);
        pass_blocks(GRACE - 1);
        assert_noop!(claim(0), Error::<Test>::NothingToClaim);
        pass_blocks(1);
        assert_ok!(claim(0));
        assert_eq!(balance(0), ENDOWMENT);
        assert_noop!(claim(0), Error::<Test>::NothingToClaim);
        assert_eq!(node(0).until, Some(1), "it stays listed");
        check();
    });
}

/// The seed of a new storage node if the block with its registration has this hash.
fn seed_after(hash: u8) -> u64 {
    new_chain().execute_with(|| {
        let call = Call::register_node { key: key(0), units: 1 };
        assert_ok!(submit(by(0), call));
        assert!(Catalogue::storage_nodes(None, 10).is_empty(), "listed without a seed");
        check();
        let revision = Catalogue::summary().nodes_revision;
        System::initialize(&2, &[hash; 32].into(), &Default::default());
        Catalogue::on_initialize(2);
        assert_ne!(Catalogue::summary().nodes_revision, revision);
        check();
        node(0).seed
    })
}

#[test]
fn seed_is_unknown_when_a_node_registers() {
    assert_eq!(seed_after(1), seed_after(1));
    assert_ne!(seed_after(1), seed_after(2));
}

#[test]
fn returning_node_keeps_its_seed() {
    chain_with_nodes(2).execute_with(|| {
        let seed = node(0).seed;
        assert_ne!(seed, node(1).seed);
        assert_ok!(register_node(0, 2));
        assert_noop!(register_node(0, 1), Error::<Test>::AlreadyRegistered);
        assert_eq!((ENDOWMENT - balance(0), units()), (2 * UNIT_DEPOSIT, 3));
        assert_ok!(retire_node(0));
        // It would get a part of its deposit while others still fetch its contents.
        assert_noop!(register_node(0, 1), Error::<Test>::StillServing);
        pass_blocks(1);
        assert_ok!(register_node(0, 2));
        assert_eq!((node(0).seed, node(0).until), (seed, None));
        assert_ok!(retire_node(0));
        pass_blocks(GRACE);
        assert_ok!(register_node(0, 1));
        assert_eq!((node(0).seed, node(0).since, units()), (seed, 2 + GRACE as u32, 2));
        assert_eq!(ENDOWMENT - balance(0), UNIT_DEPOSIT);
        check();
    });
}

#[test]
fn three_failed_windows_pause_a_node_until_it_delivers() {
    chain_with_nodes(4).execute_with(|| {
        System::reset_events();
        fail(0, 2);
        audit(0, Incomplete, 1);
        fail(0, 2);
        assert!(events().is_empty());
        audit(0, WrongBytes, 1);
        fail(0, 300);
        audit(0, Incomplete, 1);
        assert_eq!(events(), [changed(0, 1, Cause::Dropped)]);
        assert_eq!((node(0).until, node(0).dropped, units()), (Some(1), true, 3));
        check();
        pass_weeks(2);
        System::reset_events();
        audit(0, Delivered, 1);
        assert_eq!(events(), [changed(0, 1, Cause::Joined)]);
        assert_eq!((node(0).until, node(0).dropped, units()), (None, false, 4));
        assert_eq!(Catalogue::earnings(key(0), 1).unwrap().delivered, 1);
        check();
    });
}

#[test]
fn account_can_end_a_pause_either_way() {
    chain_with_nodes(8).execute_with(|| {
        (0..3).for_each(|n| fail(n, 3));
        assert_ok!(register_node(0, 1));
        assert_ok!(retire_node(1));
        pass_blocks(GRACE);
        assert_ok!(claim(2));
        (1..3).for_each(|n| fail(n, 3));
        (1..3).for_each(|n| audit(n, Delivered, 1));
        let states = [0, 1, 2].map(|n| (node(n).until, node(n).dropped));
        assert_eq!(states, [(None, false), (Some(1), false), (Some(1), false)]);
        check();
    });
}

#[test]
fn graylisted_account_registers_and_delivers() {
    new_chain().execute_with(|| {
        Reputation::add(&0, Component::Seeder, -400, pallet_reputation::Cause::Audit);
        assert_ok!(register_node(0, 1));
        fail(0, 1);
        audit(0, Delivered, 3);
        assert_eq!(Catalogue::earnings(key(0), 1).unwrap().delivered, 3);
    });
}

#[test]
fn other_keys_are_not_affected_by_audits() {
    chain_with_nodes(1).execute_with(|| {
        fail(1, 5);
        assert_eq!(StorageNodes::<Test>::iter().count(), 1);
        assert_ok!(register_node(1, 1));
        assert_eq!(node(1).until, None);
    });
}

#[test]
fn half_of_all_units_can_be_paused_a_day() {
    chain_with_nodes(4).execute_with(|| {
        for n in 0..4 {
            fail(n, 3);
        }
        assert_eq!(units(), 2);
        check();
        pass_blocks(1);
        fail(2, 1);
        assert_eq!(units(), 1, "on the next day, after another failure");
        fail(3, 1);
        assert_eq!(units(), 1);
        pass_blocks(2);
        fail(3, 1);
        assert_eq!(units(), 0);
        check();
    });
}

#[test]
fn withdrawn_binding_removes_the_node() {
    chain_with_nodes(2).execute_with(|| {
        let key = key(0);
        assert_ok!(publish(1, 5));
        audit(0, Delivered, 1);
        pass_weeks(3);
        assert_ok!(submit(by(0), pallet_reputation::Call::unbind_peer { key }));
        pass_blocks(UNBIND_DELAY);
        let withdraw = || submit(by(0), pallet_reputation::Call::withdraw { key });
        assert_noop!(withdraw(), Error::<Test>::StillServing);
        assert_ok!(retire_node(0));
        pass_blocks(GRACE - 1);
        assert_noop!(withdraw(), Error::<Test>::StillServing);
        pass_blocks(1);
        System::reset_events();
        assert_ok!(withdraw());
        assert_eq!(events().last(), Some(&changed(0, 1, Cause::Left)));
        assert!(balance(0) > ENDOWMENT, "rent and deposit were paid");
        assert_noop!(claim(0), Error::<Test>::NotBound);
        assert_eq!(Catalogue::storage_nodes(None, 10).len(), 1);
        check();
    });
}
