//! Contents and storage nodes in blocks: with fees, audits and the limits of a block.

use codec::Encode;
use frame_support::{assert_ok, dispatch::DispatchClass};
use frame_system::limits::{BlockLength, BlockWeights};
use pallet_audits_runtime_api::runtime_decl_for_audits_api::AuditsApiV1 as _;
use pallet_catalogue::{Call, Cause, Event};
use pallet_catalogue_runtime_api::{
    MAX_MEDIA_TYPE, MAX_TITLE, State, runtime_decl_for_catalogue_api::CatalogueApiV1 as _,
};
use sp_genesis_builder::DEV_RUNTIME_PRESET;
use sp_keyring::Sr25519Keyring::{Alice, Bob, Charlie};

use super::{
    account,
    audits::report_by,
    chain::{Chain, KEY, genesis_with_key},
    check_state,
};
use crate::{Balances, DAYS, Runtime, RuntimeCall, System, UNIT};

/// The development chain with a storage node of Bob.
fn chain() -> Chain {
    let mut chain = Chain::new(&genesis_with_key(DEV_RUNTIME_PRESET, Bob));
    chain.block();
    chain.submit(Bob, Call::register_node { key: KEY, units: 100 }).unwrap();
    chain
}

/// The registration of a content of a GiB with the longest texts.
fn publish(n: u16) -> RuntimeCall {
    let mut id = [0; 32];
    id[..2].copy_from_slice(&n.to_le_bytes());
    let call = Call::<Runtime>::publish {
        id,
        bytes: 1 << 30,
        copies: 3,
        weeks: 52,
        media_type: vec![b'm'; MAX_MEDIA_TYPE as usize],
        title: vec![b't'; MAX_TITLE as usize],
    };
    call.into()
}

#[test]
fn content_is_registered_for_its_price() {
    let mut chain = chain();
    let before = chain.run(|| Balances::free_balance(account(Charlie)));
    chain.submit(Charlie, publish(1)).unwrap();
    chain.run(|| {
        let [content] = &Runtime::newest(None, 10)[..] else { panic!("one content is registered") };
        assert_eq!((content.state, &content.publisher), (State::Active, &account(Charlie)));
        assert_eq!(content.ends, 53 * 7 * DAYS);
        let paid = before - Balances::free_balance(account(Charlie));
        let price = 159 * UNIT / 1_000 + UNIT / 2;
        assert!(
            (price - UNIT / 1_000..price + UNIT / 100).contains(&paid),
            "rent, deposit and a fee: {paid}"
        );
        assert_eq!(Runtime::summary().units, 100);
        check_state();
    });
}

/// Computed from what the blocks with one and two publications have used, since a thousand take half
/// a minute in a build for tests.
#[test]
fn block_has_room_for_a_thousand_publications() {
    let mut chain = chain();
    let mut used = |calls: std::ops::Range<u16>| {
        let transactions = chain.signed_in_turn(Charlie, calls.map(publish).collect());
        let length = transactions.iter().map(Encode::encoded_size).max().unwrap();
        let results = chain.block_with(transactions);
        assert!(results.iter().all(|result| *result == Ok(Ok(()))), "{results:?}");
        let weight = chain.run(System::block_weight);
        (*weight.get(DispatchClass::Normal), weight.total(), length)
    };
    let (one, total, _) = used(0..1);
    let (two, _, length) = used(1..3);
    let limits: BlockWeights = <Runtime as frame_system::Config>::BlockWeights::get();
    let lengths: BlockLength = <Runtime as frame_system::Config>::BlockLength::get();
    let normal = limits.get(DispatchClass::Normal).max_total.unwrap();
    let thousand = (two - one) * 1_000;
    assert!(thousand.all_lte(normal), "{thousand:?} of {normal:?}");
    assert!((total + thousand).all_lte(limits.max_block), "with the hooks of all pallets");
    assert!(length * 1_000 < *lengths.max.get(DispatchClass::Normal) as usize);
}

#[test]
fn storage_node_that_fails_three_windows_is_paused() {
    let mut chain = chain();
    let mut windows = 0;
    loop {
        chain.block();
        assert!(chain.number() < 100, "not dropped after {windows} windows");
        let dropped = chain.run(|| {
            let changes = System::read_events_for_pallet::<Event<Runtime>>();
            changes.into_iter().find_map(|event| match event {
                Event::StorageNodeChanged { cause, .. } => Some(cause),
                _ => None,
            })
        });
        if let Some(cause) = dropped {
            assert_eq!(cause, Cause::Dropped);
            break;
        }
        let Some(duty) = chain.run(|| Runtime::duty(Alice.public().into())) else {
            continue;
        };
        if duty.reported || chain.number() + 1 < duty.reports_from || chain.number() >= duty.ends {
            continue;
        }
        windows += 1;
        let report = report_by(&mut chain, Alice, Alice);
        assert_ok!(chain.block_with(vec![report]).remove(0).unwrap());
    }
    assert_eq!(windows, 3);
    chain.run(|| {
        let [node] = &Runtime::storage_nodes(None, 10)[..] else { panic!("it stays listed") };
        assert_eq!((node.until, node.dropped), (Some(System::block_number()), true));
        assert_eq!(crate::Reputation::account_scores(&account(Bob)).unwrap().seeder, 450);
        check_state();
    });
}
