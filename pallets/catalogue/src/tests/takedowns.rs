//! Barred, spared and released contents.

use frame_support::{assert_noop, assert_ok};
use sp_runtime::{DispatchError, DispatchResult};

use super::{check, events};
use crate::{Call, Error, Event, Spared, State, mock::*};

fn as_root(call: Call<Test>) -> DispatchResult {
    assert_noop!(submit(by(PUBLISHER), call.clone()), DispatchError::BadOrigin);
    submit(RuntimeOrigin::root(), call)
}

#[test]
fn unregistered_id_is_barred_until_it_is_released() {
    chain_with_nodes(2).execute_with(|| {
        assert_ok!(as_root(Call::bar { id: id(1) }));
        assert_eq!(events().last(), Some(&Event::ContentTakenDown { number: 0, id: id(1) }));
        assert_eq!(Catalogue::summary().promised_bytes, 0);
        check();

        pass_weeks(9);
        assert_noop!(publish(1, 1), Error::<Test>::Barred);
        assert_noop!(as_root(Call::bar { id: id(1) }), Error::<Test>::Barred);

        assert_ok!(as_root(Call::release { id: id(1) }));
        assert_noop!(as_root(Call::release { id: id(1) }), Error::<Test>::NotActive);
        assert_ok!(publish(1, 1));
        check();
    });
}

#[test]
fn release_frees_the_room_and_returns_the_deposit() {
    chain_with_nodes(2).execute_with(|| {
        assert_ok!(publish(1, 50));
        assert_ok!(publish(2, 50));
        let deposits: u128 = crate::Contents::<Test>::iter_values().map(|it| it.deposit).sum();
        let before = balance(PUBLISHER);

        assert_ok!(as_root(Call::bar { id: id(2) }));
        for n in [1, 2] {
            assert_ok!(as_root(Call::release { id: id(n) }));
            assert_eq!(Catalogue::content(id(n)).unwrap().state, State::Retired);
        }
        assert_eq!(Catalogue::summary().promised_bytes, 0);

        pass_weeks(6);
        assert_eq!(balance(PUBLISHER), before + deposits);
        check();
    });
}

#[test]
fn sparing_is_reported_at_the_end_of_the_block() {
    new_chain().execute_with(|| {
        for spared in [true, false] {
            System::reset_events();
            System::set_extrinsic_index(7);
            assert_ok!(as_root(Call::spare { id: id(1), spared }));
            assert_eq!(Spared::<Test>::contains_key(id(1)), spared);
            assert_eq!(events(), []);

            pass_blocks(2);
            assert_eq!(events(), [Event::ContentSpared { extrinsic: Some(7), id: id(1), spared }]);
        }
    });
}
