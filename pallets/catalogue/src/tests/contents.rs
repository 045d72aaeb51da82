//! Calls about contents, and all their errors.

use frame_support::{assert_noop, assert_ok};
use pallet_catalogue_runtime_api::{Content, MAX_BYTES, MAX_WEEKS};
use sp_runtime::{ArithmeticError, DispatchError, DispatchResult, TokenError};

use super::{check, events};
use crate::{Call, Error, Event, Ledger, State, mock::*};

fn state(n: u8) -> State {
    Catalogue::content(id(n)).unwrap().state
}

fn retire(account: AccountId, number: u32) -> DispatchResult {
    submit(by(account), Call::retire { number })
}

fn take_down(n: u8) -> DispatchResult {
    submit(RuntimeOrigin::root(), Call::take_down { id: id(n) })
}

fn renew(account: AccountId, number: u32, weeks: u32) -> DispatchResult {
    submit(by(account), Call::renew { number, weeks })
}

#[test]
fn published_content_is_listed_until_it_ends() {
    chain_with_nodes(1).execute_with(|| {
        System::reset_events();
        assert_ok!(publish(1, 3));
        let ends = 4 * WEEK as u32;
        let content = Content {
            number: 0,
            id: id(1),
            publisher: PUBLISHER,
            bytes: GIB,
            copies: 2,
            registered: 1,
            ends,
            state: State::Active,
            media_type: b"video/mp4".to_vec(),
            title: "Größe".into(),
        };
        assert_eq!(Catalogue::content(id(1)), Some(content.clone()));
        let published = Event::ContentPublished {
            number: 0,
            id: id(1),
            publisher: PUBLISHER,
            bytes: GIB,
            copies: 2,
            ends,
            rent: STARTED + 3 * 2 * PRICE,
            media_type: content.media_type,
            title: content.title,
        };
        assert_eq!(events(), [published]);
        assert_eq!(Catalogue::summary().promised_bytes, 2 * GIB);

        pass_blocks(u64::from(ends) - 2);
        assert_eq!(state(1), State::Active);
        pass_blocks(1);
        assert_eq!(System::block_number(), u64::from(ends));
        assert_eq!(state(1), State::Ended);
        assert_eq!(Catalogue::summary().promised_bytes, 0);
        check();
    });
}

#[test]
fn arguments_out_of_range_are_refused() {
    /// A valid call with one field replaced.
    macro_rules! with {
        ($field:ident, $value:expr) => {{
            let mut call = publish_call(1, 1);
            let Call::publish { $field, .. } = &mut call else { unreachable!() };
            *$field = $value;
            call
        }};
    }
    let mut chain = new_chain();
    chain.execute_with(|| {
        assert_ok!(register_node(0, 100));
        let refused = [
            (with!(bytes, 0), Error::<Test>::BadSize),
            (with!(bytes, MAX_BYTES + 1), Error::BadSize),
            (with!(copies, 1), Error::BadCopies),
            (with!(copies, 6), Error::BadCopies),
            (with!(weeks, 0), Error::BadTime),
            (with!(weeks, MAX_WEEKS + 1), Error::BadTime),
            (with!(title, vec![b'a'; 65]), Error::BadTitle),
            (with!(title, b"\xff".to_vec()), Error::BadTitle),
            (with!(title, b"\x1b[2J".to_vec()), Error::BadTitle),
            (with!(media_type, vec![b'a'; 33]), Error::BadMediaType),
            (with!(media_type, b"video\n".to_vec()), Error::BadMediaType),
        ];
        for (call, error) in refused {
            assert_noop!(submit(by(PUBLISHER), call), error);
        }
        let accepted = [
            with!(bytes, MAX_BYTES),
            with!(copies, 5),
            with!(weeks, MAX_WEEKS),
            with!(title, vec![b'a'; 64]),
            with!(title, Vec::new()),
            with!(media_type, vec![b'a'; 32]),
        ];
        for (n, mut call) in (10..).zip(accepted) {
            if let Call::publish { id, .. } = &mut call {
                *id = [n; 32];
            }
            assert_ok!(submit(by(PUBLISHER), call));
        }
        check();
    });
}

#[test]
fn content_is_registered_once() {
    chain_with_nodes(1).execute_with(|| {
        assert_ok!(publish(1, 1));
        assert_noop!(publish(1, 1), Error::<Test>::AlreadyPublished);
        assert_noop!(submit(by(0), publish_call(1, 5)), Error::<Test>::AlreadyPublished);
    });
}

#[test]
fn ended_and_retired_contents_can_return() {
    chain_with_nodes(1).execute_with(|| {
        assert_ok!(publish(1, 1));
        assert_ok!(publish(2, 9));
        assert_ok!(retire(PUBLISHER, 1));
        assert_ok!(submit(by(3), publish_call(2, 1)));
        assert_eq!(Catalogue::content(id(2)).unwrap().publisher, 3);
        pass_weeks(2);
        assert_eq!(state(1), State::Ended);
        assert_ok!(publish(1, 1));
        assert_eq!(Catalogue::content(id(1)).unwrap().number, 3);
        check();
        // The old registration is removed, the new one is not.
        pass_weeks(5);
        assert_eq!(Catalogue::contents(vec![0, 1, 2, 3]).len(), 1);
        assert_eq!(state(1), State::Ended);
        check();
    });
}

#[test]
fn publishing_needs_room() {
    new_chain().execute_with(|| {
        assert_noop!(publish(1, 1), Error::<Test>::NoRoom);
        assert_ok!(register_node(0, 1));
        // Two copies of a GiB each in half of 64 GiB.
        for n in 0..16 {
            assert_ok!(publish(n, 1));
        }
        assert_noop!(publish(100, 1), Error::<Test>::NoRoom);
        assert_ok!(retire(PUBLISHER, 0));
        assert_ok!(publish(100, 1));
        assert_noop!(publish(101, 1), Error::<Test>::NoRoom);
        assert_ok!(register_node(1, 1));
        assert_ok!(publish(101, 1));
        check();
    });
}

#[test]
fn publishing_needs_money() {
    chain_with_nodes(1).execute_with(|| {
        let poor = 99;
        assert_noop!(submit(by(poor), publish_call(1, 1)), TokenError::FundsUnavailable);
        let price = STARTED + 2 * PRICE + CONTENT_DEPOSIT;
        let set_balance =
            |balance| Balances::force_set_balance(RuntimeOrigin::root(), poor, balance);
        assert_ok!(set_balance(price));
        // The account would be removed.
        assert_noop!(submit(by(poor), publish_call(1, 1)), TokenError::FundsUnavailable);
        assert_ok!(set_balance(price + 1));
        assert_ok!(submit(by(poor), publish_call(1, 1)));
        assert_eq!(balance(poor), 1);
    });
}

#[test]
fn numbers_never_wrap() {
    chain_with_nodes(1).execute_with(|| {
        Ledger::<Test>::mutate(|totals| totals.next_number = u32::MAX);
        assert_noop!(publish(1, 1), ArithmeticError::Overflow);
    });
}

#[test]
fn any_account_can_renew() {
    chain_with_nodes(1).execute_with(|| {
        assert_ok!(publish(1, 1));
        pass_weeks(1);
        System::reset_events();
        assert_ok!(renew(5, 0, 2));
        let ends = 4 * WEEK as u32;
        let renewed = Event::ContentRenewed { number: 0, payer: 5, ends, rent: 2 * 2 * PRICE };
        assert_eq!(events(), [renewed]);
        assert_eq!(Catalogue::content(id(1)).unwrap().ends, ends);
        check();
        pass_weeks(2);
        assert_eq!(state(1), State::Active);
        pass_weeks(1);
        assert_eq!(state(1), State::Ended);
        assert_noop!(renew(5, 1, 1), Error::<Test>::Unknown);
        check();
    });
}

#[test]
fn late_renewal_pays_the_missed_weeks() {
    chain_with_nodes(1).execute_with(|| {
        // All end with week 1.
        (1..=4).for_each(|n| publish(n, 1).unwrap());
        pass_weeks(5);
        assert_ok!(renew(5, 0, 2));
        let (ends, rent) = (8 * WEEK as u32, (4 + 2) * 2 * PRICE);
        assert_eq!(events().pop(), Some(Event::ContentRenewed { number: 0, payer: 5, ends, rent }));
        assert_eq!((state(1), Catalogue::summary().promised_bytes), (State::Active, 2 * GIB));
        assert_eq!(Catalogue::content(id(1)).unwrap().registered, 5 * WEEK as u32);
        // Retired after its end, and registered again.
        assert_ok!(retire(PUBLISHER, 1));
        assert_ok!(publish(3, 1));
        assert_noop!(renew(5, 1, 1), Error::<Test>::NotActive);
        assert_noop!(renew(5, 2, 1), Error::<Test>::NotActive);
        assert_ok!(submit(by(0), Call::retire_node { key: key(0) }));
        assert_noop!(renew(5, 3, 1), Error::<Test>::NoRoom);
        pass_weeks(1);
        assert_noop!(renew(5, 3, 1), Error::<Test>::NotActive);
        check();
    });
}

#[test]
fn rent_is_paid_for_limited_time_ahead() {
    chain_with_nodes(1).execute_with(|| {
        assert_ok!(publish(1, MAX_WEEKS - 1));
        assert_noop!(renew(PUBLISHER, 0, 0), Error::<Test>::BadTime);
        assert_noop!(renew(PUBLISHER, 0, 2), Error::<Test>::BadTime);
        assert_noop!(renew(PUBLISHER, 0, u32::MAX), Error::<Test>::BadTime);
        assert_ok!(renew(PUBLISHER, 0, 1));
        pass_weeks(1);
        assert_noop!(renew(PUBLISHER, 0, 2), Error::<Test>::BadTime);
        assert_ok!(renew(PUBLISHER, 0, 1));
        check();
    });
}

#[test]
fn only_the_publisher_can_retire() {
    chain_with_nodes(1).execute_with(|| {
        assert_ok!(publish(1, 5));
        assert_noop!(retire(0, 0), Error::<Test>::NotPublisher);
        assert_noop!(retire(PUBLISHER, 1), Error::<Test>::Unknown);
        pass_weeks(1);
        assert_ok!(retire(PUBLISHER, 0));
        assert_eq!(events().last(), Some(&Event::ContentRetired { number: 0 }));
        let content = Catalogue::content(id(1)).unwrap();
        assert_eq!(content.state, State::Retired);
        assert!(content.ends <= System::block_number() as u32);
        assert_eq!(Catalogue::summary().promised_bytes, 0);
        assert_noop!(retire(PUBLISHER, 0), Error::<Test>::NotActive);
        assert_noop!(renew(PUBLISHER, 0, 1), Error::<Test>::NotActive);
        check();
    });
}

#[test]
fn taken_down_content_never_returns() {
    chain_with_nodes(1).execute_with(|| {
        assert_ok!(publish(1, 5));
        assert_ok!(publish(2, 1));
        assert_noop!(
            submit(by(PUBLISHER), Call::take_down { id: id(1) }),
            DispatchError::BadOrigin
        );
        assert_noop!(take_down(3), Error::<Test>::Unknown);
        assert_ok!(take_down(1));
        assert_eq!(events().last(), Some(&Event::ContentTakenDown { number: 0, id: id(1) }));
        assert_noop!(take_down(1), Error::<Test>::Barred);
        assert_noop!(publish(1, 1), Error::<Test>::Barred);
        check();
        // Also one that has ended already.
        pass_weeks(2);
        assert_ok!(take_down(2));
        pass_weeks(20);
        for n in [1, 2] {
            assert_eq!(state(n), State::TakenDown);
            assert_noop!(publish(n, 1), Error::<Test>::Barred);
        }
        check();
    });
}

#[test]
fn only_root_sets_the_price() {
    chain_with_nodes(1).execute_with(|| {
        let call = Call::set_price { price: 1_000 };
        assert_noop!(submit(by(PUBLISHER), call.clone()), DispatchError::BadOrigin);
        assert_ok!(publish(1, 1));
        assert_ok!(submit(RuntimeOrigin::root(), call));
        assert_eq!(events().last(), Some(&Event::PriceSet { price: 1_000 }));
        let before = balance(5);
        assert_ok!(renew(5, 0, 1));
        assert_eq!(before - balance(5), 2 * 1_000);
        check();
    });
}

#[test]
fn calls_require_a_signed_origin() {
    chain_with_nodes(1).execute_with(|| {
        let calls = [
            publish_call(1, 1),
            Call::renew { number: 0, weeks: 1 },
            Call::retire { number: 0 },
            Call::register_node { key: key(1), units: 1 },
            Call::retire_node { key: key(0) },
            Call::claim_rent { key: key(0) },
        ];
        for call in calls {
            for origin in [RuntimeOrigin::none(), RuntimeOrigin::root()] {
                assert_noop!(submit(origin, call.clone()), DispatchError::BadOrigin);
            }
        }
    });
}
