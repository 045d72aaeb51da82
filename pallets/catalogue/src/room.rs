//! The room that copies can use.
//!
//! An account keeps at most one copy of a content, so room beyond what the other accounts can match is of
//! no use. With `U` units in all, contents of this volume fit in `k` copies:
//!
//! ```text
//! V(k) = min over 0 ≤ a < k of (U − the a largest accounts) / (k − a)
//! ```
//!
//! With fewer than `k` accounts, `k` is their number. The largest accounts are estimated by the mean of
//! their class, so that a change has a constant cost. The result is never below the exact one.

use codec::{Decode, Encode, MaxEncodedLen};
use frame_support::{BoundedVec, traits::ConstU32};
use pallet_catalogue_runtime_api::{GIB, UNIT_BYTES};
use scale_info::TypeInfo;

/// Copies by which the room is judged for which an account earns.
const USUAL_COPIES: u8 = 3;

/// The accounts with active storage nodes, by the binary logarithm of their units. At most 385 bytes.
#[derive(Clone, Debug, Decode, Default, Encode, Eq, MaxEncodedLen, PartialEq, TypeInfo)]
pub struct Classes(BoundedVec<Class, ConstU32<{ u32::BITS }>>);

#[derive(Clone, Copy, Debug, Decode, Default, Encode, Eq, MaxEncodedLen, PartialEq, TypeInfo)]
struct Class {
    accounts: u32,
    units: u64,
}

impl Classes {
    /// Records that the units of an account change from `old` to `new`. Zero is no account.
    pub fn resize(&mut self, old: u32, new: u32) {
        if let Some(class) = self.class_of(old) {
            class.accounts = class.accounts.saturating_sub(1);
            class.units = class.units.saturating_sub(old.into());
        }
        if let Some(class) = self.class_of(new) {
            class.accounts = class.accounts.saturating_add(1);
            class.units = class.units.saturating_add(new.into());
        }
        while self.0.last().is_some_and(|class| class.accounts == 0) {
            self.0.pop();
        }
    }

    fn class_of(&mut self, units: u32) -> Option<&mut Class> {
        let at = units.checked_ilog2()? as usize;
        self.0.bounded_resize(self.0.len().max(at.saturating_add(1)), Class::default());
        self.0.get_mut(at)
    }

    /// Whether `bytes` in all may be promised, the last of them in `copies` copies. Only half of the usable
    /// room is: the hash that assigns contents does not fill nodes evenly, and the others take over from
    /// those that fail.
    pub fn has_room_for(&self, bytes: u64, copies: u8) -> bool {
        u128::from(bytes) <= self.usable(copies).0 / 2
    }

    /// Shares of the rent that a node with `units` earns for a delivered window, if its account has
    /// `room` units: one for each GiB, and for at most `V(3)` of an account.
    pub fn shares(&self, units: u32, room: u32) -> u64 {
        let (bytes, copies) = self.usable(USUAL_COPIES);
        let room = u128::from(room);
        let volume = bytes.checked_div(copies).unwrap_or_default();
        let counted = volume.min(room.saturating_mul(UNIT_BYTES.into()));
        let shares =
            counted.saturating_mul(units.into()).checked_div(room.saturating_mul(GIB.into()));
        shares.and_then(|shares| shares.try_into().ok()).unwrap_or_default()
    }

    /// `k · V(k)` in bytes, and `k`.
    fn usable(&self, copies: u8) -> (u128, u128) {
        let bytes = |class: &Class| u128::from(class.units).saturating_mul(UNIT_BYTES.into());
        let accounts: u128 = self.0.iter().map(|class| u128::from(class.accounts)).sum();
        let copies = accounts.min(copies.into());
        let mut largest = self.0.iter().rev().flat_map(|class| {
            let mean = bytes(class).checked_div(class.accounts.into()).unwrap_or_default();
            (0..class.accounts).map(move |_| mean)
        });
        let mut rest: u128 = self.0.iter().map(bytes).sum();
        let mut usable = rest;
        for others in (1..copies).rev() {
            rest = rest.saturating_sub(largest.next().unwrap_or_default());
            usable =
                usable.min(rest.saturating_mul(copies).checked_div(others).unwrap_or_default());
        }
        (usable, copies)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn classes(accounts: &[u32]) -> Classes {
        let mut classes = Classes::default();
        accounts.iter().for_each(|units| classes.resize(0, *units));
        classes
    }

    #[test]
    fn half_of_the_usable_room_can_be_promised() {
        for (accounts, copies, units) in [
            (&[][..], 3, 0),
            (&[4], 3, 4),
            (&[2, 2, 2, 2], 3, 8),
            (&[1_000, 10, 10], 3, 30),
            (&[1_000, 10, 10], 2, 40),
            (&[1, 16], 3, 2),
        ] {
            let fits = |bytes| classes(accounts).has_room_for(bytes, copies);
            let half = units * UNIT_BYTES / 2;
            assert!(fits(half) && !fits(half + 1), "{accounts:?} in {copies} copies");
        }
    }

    #[test]
    fn account_earns_for_what_others_can_match() {
        let classes = classes(&[60_000, 16, 16, 16]);
        assert_eq!(classes.shares(16, 16), 16 * 64);
        assert_eq!(classes.shares(60_000, 60_000), 24 * 64);
        assert_eq!(classes.shares(30_000, 60_000), 12 * 64, "one of two nodes");
    }

    proptest! {
        #[test]
        fn estimate_is_between_the_exact_room_and_twice_that(
            mut accounts in prop::collection::vec(prop_oneof![1u32..9, 1u32..600], 1..12),
            copies in 2u8..6,
        ) {
            let mut classes = classes(&accounts);
            accounts.sort_unstable_by(|a, b| b.cmp(a));
            let k = accounts.len().min(copies.into());
            let rest = |a: usize| u128::from(accounts[a..].iter().sum::<u32>()) * u128::from(UNIT_BYTES);
            let exact = (0..k).map(|a| rest(a) * k as u128 / (k - a) as u128).min().unwrap();
            prop_assert!((exact..=2 * exact).contains(&classes.usable(copies).0));
            accounts.iter().for_each(|units| classes.resize(*units, 0));
            prop_assert_eq!(classes, Classes::default());
        }
    }
}
