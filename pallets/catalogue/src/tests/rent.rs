//! Who pays and who earns how much.

use frame_support::{assert_noop, assert_ok};
use pallet_audits::{StorageAudits, tally::Verdict::*};

use super::{check, events};
use crate::{Balance, Call, Error, Event, mock::*};

/// Claims the rent of operator `n`, and returns it.
pub(super) fn claim(n: AccountId) -> Balance {
    System::reset_events();
    assert_ok!(submit(by(n), Call::claim_rent { key: key(n) }));
    let Some(Event::RentClaimed { rent, .. }) = events().pop() else { panic!("no event") };
    rent
}

/// A chain whose second week begins, with the same number of units for four nodes and a content for ten
/// weeks. The rent of the first week went to node 3.
fn paid_chain() -> sp_io::TestExternalities {
    let mut chain = chain_with_nodes(4);
    chain.execute_with(|| {
        assert_ok!(publish(1, 10));
        audit(3, Delivered, 1);
        pass_weeks(1);
    });
    chain
}

#[test]
fn rent_is_shared_by_units_and_delivered_windows() {
    paid_chain().execute_with(|| {
        assert_eq!(claim(3), STARTED);
        assert_ok!(register_node(1, 2));
        assert_ok!(register_node(2, 2));
        audit(0, Delivered, 2);
        audit(0, Incomplete, 5);
        // With more than 1,000 bindings, one audit stands for several windows.
        Catalogue::record(1, Delivered, 3);
        let nothing = |n| submit(by(n), Call::claim_rent { key: key(n) });
        assert_noop!(nothing(0), Error::<Test>::NothingToClaim);
        let expected = Catalogue::earnings(key(0), 1).unwrap().expected;
        check();
        pass_weeks(3);
        assert_eq!((claim(0), claim(1), expected), (PRICE / 2, PRICE * 3 / 2, PRICE / 2));
        assert_noop!(nothing(2), Error::<Test>::NothingToClaim);
        check();
    });
}

#[test]
fn earnings_name_money_and_windows() {
    paid_chain().execute_with(|| {
        pass_blocks(9);
        audit(3, Delivered, 2);
        audit(3, Silent, 1);
        let earnings = pallet_catalogue_runtime_api::Earnings {
            claimed: 0,
            due: STARTED,
            expected: 2 * PRICE,
            deposit: UNIT_DEPOSIT,
            delivered: 2,
            windows: 3,
            failed: 1,
        };
        assert_eq!(Catalogue::earnings(key(3), 3), Some(earnings));
        claim(3);
        let earnings = Catalogue::earnings(key(3), 3).unwrap();
        assert_eq!((earnings.claimed, earnings.due), (STARTED, 0));
        assert_eq!(Catalogue::earnings(key(4), 3), None);
    });
}

#[test]
fn room_that_copies_cannot_use_earns_nothing() {
    paid_chain().execute_with(|| {
        assert_ok!(submit(by(3), Call::retire_node { key: key(3) }));
        assert_ok!(register_node(0, 501));
        (0..3).for_each(|n| audit(n, Delivered, 1));
        pass_weeks(1);
        assert_eq!([0, 1, 2].map(claim), [2 * PRICE / 3; 3]);
        check();
    });
}

#[test]
fn stopped_nodes_keep_what_they_have_delivered() {
    paid_chain().execute_with(|| {
        (0..3).for_each(|n| audit(n, Delivered, 1));
        assert_ok!(submit(by(0), Call::retire_node { key: key(0) }));
        audit(0, Delivered, 5);
        audit(1, Silent, 3);
        pass_weeks(1);
        assert_eq!([0, 1, 2].map(claim), [2 * PRICE / 3; 3]);
        assert_eq!(balance(1), ENDOWMENT + 2 * PRICE / 3, "with the deposit");
        check();
    });
}

/// The rent also waits for weeks in which a window is delivered.
#[test]
fn retired_content_pays_to_the_end() {
    paid_chain().execute_with(|| {
        assert_ok!(submit(by(PUBLISHER), Call::retire { number: 0 }));
        pass_weeks(12);
        audit(0, Delivered, 1);
        pass_weeks(1);
        assert_eq!(claim(0), 10 * 2 * PRICE);
        assert_eq!(balance(PUBLISHER), ENDOWMENT - STARTED - 10 * 2 * PRICE, "with the deposit");
        check();
    });
}

/// Audits are tallied in `on_initialize` of another pallet, which may run first.
#[test]
fn window_in_first_block_of_week_counts_in_it() {
    paid_chain().execute_with(|| {
        audit(0, Delivered, 1);
        pass_blocks(WEEK - 1);
        System::set_block_number(2 * WEEK);
        audit(1, Delivered, 1);
        <Catalogue as frame_support::traits::Hooks<_>>::on_initialize(2 * WEEK);
        check();
        pass_weeks(1);
        assert_eq!([0, 1].map(claim), [2 * PRICE; 2]);
    });
}
