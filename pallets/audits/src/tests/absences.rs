//! Tests of what silence costs, compared with wrong bytes.

use pallet_reputation::Absent;

use super::check;
use crate::{Counts, mock::*};

/// Audit windows in a day of the default length.
const DAY: usize = 288;

/// Runs one window with these results by binding. Returns the seeder score of the first account.
fn window(results: &[Counts]) -> u16 {
    go_to(20);
    let span = go_to_reports();
    submit_all([0], |binding| results.get(binding as usize).copied());
    go_to(u64::from(span.ends) + 1);
    check();
    seeder(0)
}

fn silent() -> Counts {
    counts(0, 3)
}

fn served() -> Counts {
    counts(3, 0)
}

#[test]
fn each_absence_costs_once() {
    chain(1, 1).execute_with(|| {
        assert!((0..DAY).all(|_| window(&[silent()]) == 450));
        assert_eq!([served(), silent(), silent()].map(|it| window(&[it])), [463, 413, 413]);
    });
}

#[test]
fn many_absences_do_not_graylist() {
    chain(1, 1).execute_with(|| {
        let scores = [silent(), served()].into_iter().cycle().take(40).map(|it| window(&[it]));
        assert_eq!(scores.min(), Some(200));
    });
}

#[test]
fn account_earns_while_another_of_its_keys_is_absent() {
    chain_of(1, vec![0], 2, |_| peer_account(0)).execute_with(|| {
        assert_eq!([(); 3].map(|()| window(&[silent(), served()])), [450, 463, 476]);
    });
}

#[test]
fn after_unbinding_only_wrong_bytes_cost() {
    chain(1, 1).execute_with(|| {
        Reputation::unbind_peer(RuntimeOrigin::signed(peer_account(0)), peer_key(0)).unwrap();
        assert_eq!([silent(), Counts::WRONG_BYTES].map(|it| window(&[it])), [500, 450]);
    });
}

#[test]
fn wrong_bytes_graylist_after_seven_windows() {
    chain(1, 1).execute_with(|| {
        let scores = [Counts::WRONG_BYTES; 7].map(|it| window(&[it]));
        assert_eq!(scores, [450, 400, 350, 300, 250, 200, 150]);
    });
}

#[test]
fn absence_does_not_excuse_wrong_bytes() {
    chain(1, 1).execute_with(|| {
        let scores = [silent(), Counts::WRONG_BYTES, silent()].map(|it| window(&[it]));
        assert_eq!(scores, [450, 400, 400]);
    });
}

#[test]
fn withdrawal_removes_the_absence() {
    chain(1, 1).execute_with(|| {
        window(&[silent()]);
        assert!(Absent::<Test>::contains_key(peer_key(0)));

        let owner = RuntimeOrigin::signed(peer_account(0));
        Reputation::unbind_peer(owner.clone(), peer_key(0)).unwrap();
        go_to(now() + UNBIND_DELAY);
        Reputation::withdraw(owner, peer_key(0)).unwrap();
        assert_eq!(Absent::<Test>::iter().count(), 0);
    });
}
