//! More copies of a registered content.

use frame_support::{assert_noop, assert_ok};
use sp_runtime::DispatchResult;

use super::check;
use crate::{Call, Error, Ledger, mock::*};

fn publish_copies(bytes: u64, copies: u8) {
    let call =
        Call::publish { id: id(1), bytes, copies, weeks: 3, media_type: vec![], title: vec![] };
    assert_ok!(submit(by(PUBLISHER), call));
}

fn raise(account: AccountId, copies: u8) -> DispatchResult {
    submit(by(account), Call::raise_copies { number: 0, copies })
}

#[test]
fn raised_copies_cost_as_much_as_published_ones() {
    let outcome = |first| {
        chain_with_nodes(5).execute_with(|| {
            pass_weeks(1);
            publish_copies(GIB, first);
            assert_eq!(raise(PUBLISHER, 5).is_ok(), first < 5);
            check();
            (balance(PUBLISHER), Ledger::<Test>::get(), Catalogue::content(id(1)))
        })
    };
    assert_eq!(outcome(2), outcome(5));
}

#[test]
fn only_the_publisher_raises_and_only_with_room() {
    chain_with_nodes(3).execute_with(|| {
        publish_copies(40 * GIB, 2);
        assert_noop!(raise(0, 3), Error::<Test>::NotPublisher);
        assert_noop!(raise(PUBLISHER, 2), Error::<Test>::EnoughCopies);
        assert_noop!(raise(PUBLISHER, 6), Error::<Test>::BadCopies);
        assert_noop!(raise(PUBLISHER, 3), Error::<Test>::NoRoom);

        pass_weeks(4);
        assert_noop!(raise(PUBLISHER, 3), Error::<Test>::NotActive);
    });
}
