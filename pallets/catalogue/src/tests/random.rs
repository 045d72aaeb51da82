//! Random valid and invalid calls by all origins over time, checked against the invariants.

use std::collections::BTreeSet;

use frame_support::weights::Weight;
use pallet_audits::tally::Verdict::{self, *};
use pallet_catalogue_runtime_api::{COPIES, MAX_BYTES, MAX_WEEKS, UNIT_BYTES};
use pallet_reputation::{Cause, Component, ScoreWriter};
use proptest::prelude::*;
use sp_runtime::{DispatchError, DispatchResult, StateVersion};

use crate::{Call, Contents, Ledger, mock::*};

type Caller = frame_system::RawOrigin<AccountId>;

#[derive(Clone, Debug)]
enum Action {
    Call { caller: Caller, call: Call<Test> },
    Binding { caller: AccountId, call: pallet_reputation::Call<Test> },
    Audit { index: AccountId, verdict: Verdict, times: u32 },
    Score { account: AccountId, delta: i16 },
    Blocks { count: u64, idle: Weight },
    Weeks { count: u64 },
}

impl Action {
    /// Performs the action. Returns `Ok` for actions that cannot fail.
    fn perform(&self) -> DispatchResult {
        match self.clone() {
            Self::Call { caller, call } => submit(caller.into(), call),
            Self::Binding { caller, call } => submit(by(caller), call),
            Self::Audit { index, verdict, times } => {
                audit(index, verdict, times);
                Ok(())
            }
            Self::Score { account, delta } => {
                Reputation::add(&account, Component::Seeder, delta, Cause::Audit);
                Ok(())
            }
            Self::Blocks { count, idle } => {
                (0..count).for_each(|_| next_block_idle(idle));
                Ok(())
            }
            Self::Weeks { count } => {
                pass_weeks(count);
                Ok(())
            }
        }
    }
}

/// Mostly a value in range, sometimes one just outside.
fn near<N: Copy + core::fmt::Debug + 'static>(
    good: Vec<N>,
    bad: Vec<N>,
) -> impl Strategy<Value = N> {
    prop_oneof![9 => prop::sample::select(good), 1 => prop::sample::select(bad)]
}

fn call() -> impl Strategy<Value = Call<Test>> {
    let bytes = near(vec![1, GIB, 7 * GIB + 1, MAX_BYTES], vec![0, MAX_BYTES + 1, u64::MAX]);
    let weeks =
        || near(vec![1, 2, 3, 5, MAX_WEEKS - 1, MAX_WEEKS], vec![0, MAX_WEEKS + 1, u32::MAX]);
    let copies = near(COPIES.collect(), vec![0, 1, 6]);
    let long = "0123456789012345678901234567890123456789012345678901234567890123456789";
    let media_type = near(vec!["", "video/mp4"], vec!["Größe", long]);
    let title = near(vec!["", "a", "Größe"], vec!["\n", long]);
    let publish = (0u8..5, bytes, copies, weeks(), media_type, title).prop_map(
        |(n, bytes, copies, weeks, media_type, title)| Call::publish {
            id: id(n),
            bytes,
            copies,
            weeks,
            media_type: media_type.into(),
            title: title.into(),
        },
    );
    let number = || 0u32..12;
    // The last key is not bound.
    let any_key = || (0..=OPERATORS.end).prop_map(key);
    prop_oneof![
        6 => publish,
        2 => (number(), weeks()).prop_map(|(number, weeks)| Call::renew { number, weeks }),
        1 => number().prop_map(|number| Call::retire { number }),
        1 => (0u8..5).prop_map(|n| Call::take_down { id: id(n) }),
        1 => (0u8..5).prop_map(|n| Call::bar { id: id(n) }),
        1 => (0u8..5).prop_map(|n| Call::release { id: id(n) }),
        2 => (0u32..4, 1u8..7).prop_map(|(number, copies)| Call::raise_copies { number, copies }),
        1 => near(vec![0, 1, 1_000], vec![u128::MAX]).prop_map(|price| Call::set_price { price }),
        3 => (any_key(), near(vec![1, 2, 30], vec![0, u32::MAX]))
            .prop_map(|(key, units)| Call::register_node { key, units }),
        2 => any_key().prop_map(|key| Call::retire_node { key }),
        3 => any_key().prop_map(|key| Call::claim_rent { key }),
    ]
}

/// The account that may make the `call`.
fn caller_of(call: &Call<Test>) -> Caller {
    match call {
        Call::take_down { .. }
        | Call::bar { .. }
        | Call::release { .. }
        | Call::set_price { .. } => Caller::Root,
        Call::register_node { key, .. } | Call::retire_node { key } | Call::claim_rent { key } => {
            Caller::Signed(AccountId::from(key[0]) - 1)
        }
        _ => Caller::Signed(PUBLISHER),
    }
}

fn action() -> impl Strategy<Value = Action> {
    // The last account has no balance.
    let account = || prop::sample::select(vec![0, 1, 2, PUBLISHER, 99]);
    let caller = prop_oneof![
        4 => account().prop_map(Caller::Signed),
        1 => Just(Caller::Root),
        1 => Just(Caller::None),
    ];
    let own = call().prop_map(|call| Action::Call { caller: caller_of(&call), call });
    let mixed = (caller, call()).prop_map(|(caller, call)| Action::Call { caller, call });
    let binding = (OPERATORS, any::<bool>()).prop_map(|(caller, withdraws)| {
        let key = key(caller);
        let call = if withdraws {
            pallet_reputation::Call::withdraw { key }
        } else {
            pallet_reputation::Call::unbind_peer { key }
        };
        Action::Binding { caller, call }
    });
    let idle = prop_oneof![
        Just(Weight::zero()),
        Just(Weight::MAX),
        (0..2_000_000_000u64, 0..100_000u64)
            .prop_map(|(time, proof)| Weight::from_parts(time, proof)),
    ];
    prop_oneof![
        16 => own,
        3 => mixed,
        2 => binding,
        8 => (0u64..9, prop::sample::select(vec![Delivered, Incomplete, Silent, WrongBytes]), 1u32..5)
            .prop_map(|(index, verdict, times)| Action::Audit { index, verdict, times }),
        1 => (account(), prop::sample::select(vec![-400, 400]))
            .prop_map(|(account, delta)| Action::Score { account, delta }),
        6 => (1..12u64, idle).prop_map(|(count, idle)| Action::Blocks { count, idle }),
        3 => (1..8u64).prop_map(|count| Action::Weeks { count }),
    ]
}

/// Random actions on a chain that has some room at first.
fn actions() -> impl Strategy<Value = Vec<Action>> {
    let first = (OPERATORS, 1..40u32).prop_map(|(n, units)| Action::Call {
        caller: Caller::Signed(n),
        call: Call::register_node { key: key(n), units },
    });
    (prop::collection::vec(first, 2), prop::collection::vec(action(), 1..80))
        .prop_map(|(first, rest)| [first, rest].concat())
}

fn root() -> Vec<u8> {
    sp_io::storage::root(StateVersion::V1)
}

/// Stops all storage nodes, pays out everything that can be claimed, and withdraws all bindings.
fn wind_up() {
    pass_weeks(u64::from(MAX_WEEKS) + 6);
    for n in OPERATORS {
        let _ = submit(by(n), Call::retire_node { key: key(n) });
    }
    pass_blocks(GRACE);
    for n in OPERATORS {
        let _ = submit(by(n), Call::claim_rent { key: key(n) });
        let _ = submit(by(n), pallet_reputation::Call::unbind_peer { key: key(n) });
    }
    pass_blocks(UNBIND_DELAY);
    for n in OPERATORS {
        let _ = submit(by(n), pallet_reputation::Call::withdraw { key: key(n) });
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// The invariants always hold. A failed call returns a specific error and changes nothing.
    /// Contents are accepted only while there is room. No money appears or disappears, and in the
    /// end all of it is paid out but what nobody may claim.
    #[test]
    fn invariants_hold_after_random_calls(actions in actions()) {
        new_chain().execute_with(|| {
            let issuance = Balances::total_issuance();
            let (mut state, mut bytes) = (root(), 0);
            for action in actions {
                let result = action.perform();
                let before = std::mem::replace(&mut state, root());
                if let Err(error) = result {
                    let is_specific = matches!(
                        error,
                        DispatchError::BadOrigin | DispatchError::Module(_) | DispatchError::Token(_)
                    );
                    prop_assert!(is_specific, "{action:?}: {error:?}");
                    prop_assert!(state == before, "{action:?} failed but changed the state");
                }
                prop_assert_eq!(Catalogue::check_state(), Ok(()), "after {:?}", action);
                prop_assert_eq!(Reputation::check_state(), Ok(()), "after {:?}", action);
                let totals = Ledger::<Test>::get();
                prop_assert_eq!(Balances::total_issuance() + totals.reserve, issuance);
                let before = std::mem::replace(&mut bytes, totals.bytes);
                let has_room = totals.bytes <= totals.units * UNIT_BYTES / 2;
                prop_assert!(totals.bytes <= before || has_room);
            }
            wind_up();
            let totals = Ledger::<Test>::get();
            prop_assert_eq!((totals.bytes, totals.units, totals.rent), (0, 0, 0));
            prop_assert!(Catalogue::storage_nodes(None, 10).is_empty());
            // Contents that were taken down keep their deposit. Barred ids that were never registered have none.
            let published = Contents::<Test>::iter_values().filter(|it| it.deposit > 0);
            let kept = CONTENT_DEPOSIT * published.count() as u128;
            prop_assert_eq!(totals.reserve, totals.carry + kept);
            Ok(())
        })?;
    }
}

/// Checks that the random actions cover all errors and events.
#[test]
fn random_actions_cover_all_errors_and_events() {
    use proptest::{strategy::ValueTree, test_runner::TestRunner};

    let mut runner = TestRunner::deterministic();
    let (mut errors, mut events) = (BTreeSet::new(), BTreeSet::new());
    for _ in 0..150 {
        let actions = actions().new_tree(&mut runner).unwrap().current();
        new_chain().execute_with(|| {
            for action in actions {
                if let Err(error) = action.perform() {
                    errors.insert(<&'static str>::from(error));
                }
            }
            wind_up();
            for event in super::events() {
                let name = format!("{event:?}");
                let name = name.split([' ', '{']).next().unwrap().to_owned();
                let cause = format!("{event:?}");
                let cause = cause.split("cause: ").nth(1).unwrap_or_default().to_owned();
                events.insert(name + &cause);
            }
        });
    }
    let expected = [
        "AlreadyPublished",
        "AlreadyRegistered",
        "Bad origin",
        "BadCopies",
        "BadMediaType",
        "BadSize",
        "BadTime",
        "BadTitle",
        "BadUnits",
        "Barred",
        "Funds are unavailable",
        "NoRoom",
        "NotActive",
        "NotBound",
        "NotPublisher",
        "NotRegistered",
        "NothingToClaim",
        "StillServing",
        "Unknown",
    ];
    let expected: BTreeSet<_> = expected.into();
    assert!(errors.is_superset(&expected), "{:?}", expected.difference(&errors));
    // Seven names, and the storage nodes' with four causes.
    assert_eq!(events.len(), 11, "{events:?}");
}
