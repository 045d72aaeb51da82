//! Totals over all contents and storage nodes: bytes, rent, and its shares.
//!
//! Rent is paid in advance and shared weekly. Each content adds its bytes and its weekly rent to the
//! totals, and [`Totals::schedule`] says by how much they change when a later week begins. So the
//! end of a week has the same cost for any number of contents and storage nodes.

use codec::{Decode, Encode, MaxEncodedLen};
use frame_support::{BoundedVec, traits::ConstU32};
use pallet_catalogue_runtime_api::MAX_WEEKS;
use scale_info::TypeInfo;
use sp_runtime::Percent;

use crate::types::Balance;

/// Maximum number of weeks with a scheduled change: the paid ones, and the one after them.
const MAX_CHANGES: u32 = MAX_WEEKS + 1;

/// Totals over all contents and storage nodes. At most 2.7 kB.
#[derive(Clone, Debug, Decode, Default, Encode, Eq, MaxEncodedLen, PartialEq, TypeInfo)]
pub struct Totals {
    /// Number of the next content.
    pub next_number: u32,
    /// Changes whenever the list of storage nodes does.
    pub nodes_revision: u32,
    /// Bytes of all active contents, times their copies.
    pub bytes: u64,
    /// Units of all active storage nodes.
    pub units: u64,
    /// Shares of this week's rent that storage nodes have earned so far.
    pub earning: u64,
    /// Units that audits have paused on the day `drop_day`.
    pub dropped: u64,
    /// Day of the latest pause.
    pub drop_day: u32,
    /// Rent for this week.
    pub rent: Balance,
    /// Rent that is shared with that of this week: for started and missed weeks, what the division left
    /// over, and that of weeks without shares.
    pub carry: Balance,
    /// All rent and deposits that were paid in and not paid out yet.
    pub reserve: Balance,
    /// Changes at the beginning of the next week, the one after it, and so on.
    pub schedule: BoundedVec<Change, ConstU32<MAX_CHANGES>>,
}

/// Change of the totals at the beginning of a week.
#[derive(Clone, Copy, Debug, Decode, Default, Encode, Eq, MaxEncodedLen, PartialEq, TypeInfo)]
pub struct Change {
    /// Difference to the weekly rent.
    pub rent: i128,
    /// Difference to the bytes.
    pub bytes: i64,
}

impl Totals {
    /// Adds `bytes` and a weekly `rent` for `weeks` weeks. The first of them is the next week if
    /// `ahead` is 0, the one after it if it is 1, and so on.
    pub fn schedule_lease(&mut self, ahead: u32, weeks: u32, rent: Balance, bytes: u64) {
        let (rent, bytes) = (rent.cast_signed(), bytes.cast_signed());
        self.schedule_change(ahead, rent, bytes);
        let end = ahead.saturating_add(weeks);
        self.schedule_change(end, rent.saturating_neg(), bytes.saturating_neg());
    }

    /// Adds `bytes` that are already scheduled to leave at the beginning of a later week, as many
    /// weeks `ahead` as in [`Self::schedule_lease`].
    pub fn add_bytes(&mut self, bytes: u64, ahead: u32) {
        self.bytes = self.bytes.saturating_add(bytes);
        self.schedule_change(ahead, 0, bytes.cast_signed().saturating_neg());
    }

    /// Removes `bytes` now instead of at the beginning of a later week.
    pub fn remove_bytes(&mut self, bytes: u64, ahead: u32) {
        self.bytes = self.bytes.saturating_sub(bytes);
        self.schedule_change(ahead, 0, bytes.cast_signed());
    }

    /// Takes `rent` out of that of this week only.
    pub(crate) fn take_rent(&mut self, rent: Balance) {
        if rent > 0 {
            self.rent = self.rent.saturating_sub(rent);
            self.schedule_change(0, rent.cast_signed(), 0);
        }
    }

    fn schedule_change(&mut self, ahead: u32, rent: i128, bytes: i64) {
        let ahead = ahead as usize;
        let length = self.schedule.len().max(ahead.saturating_add(1));
        self.schedule.bounded_resize(length, Change::default());
        // Always present, since rent is never paid for more than `MAX_WEEKS`.
        if let Some(change) = self.schedule.get_mut(ahead) {
            change.rent = change.rent.saturating_add(rent);
            change.bytes = change.bytes.saturating_add(bytes);
        }
    }

    /// Begins a week. Returns the rent of the last one for each of its shares.
    pub fn begin_week(&mut self) -> Balance {
        let rent = self.rent.saturating_add(self.carry);
        let per_share = rent.checked_div(self.earning.into()).unwrap_or_default();
        self.carry = rent.saturating_sub(per_share.saturating_mul(self.earning.into()));
        self.earning = 0;
        if !self.schedule.is_empty() {
            let change = self.schedule.remove(0);
            self.rent = self.rent.saturating_add_signed(change.rent);
            self.bytes = self.bytes.saturating_add_signed(change.bytes);
        }
        per_share
    }

    /// Whether audits may pause a storage node with `units` on this `day`, of which it then uses up a
    /// part. One node may always be paused, otherwise a large one never could.
    pub fn try_drop(&mut self, day: u32, units: u32, max: Percent) -> bool {
        let before = if day == self.drop_day { self.dropped } else { 0 };
        let after = before.saturating_add(units.into());
        let may_drop = before == 0 || after <= max.mul_floor(self.units.saturating_add(before));
        if may_drop {
            (self.drop_day, self.dropped) = (day, after);
        }
        may_drop
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn totals(units: u64) -> Totals {
        Totals { units, ..Default::default() }
    }

    /// Ends a week with this many shares. Returns the rent for each.
    fn end_week(totals: &mut Totals, shares: u64) -> Balance {
        totals.earning += shares;
        totals.begin_week()
    }

    #[test]
    fn rent_is_shared_in_paid_weeks() {
        let mut totals = totals(4);
        totals.add_bytes(100, 0);
        totals.schedule_lease(0, 2, 41, 100);
        // Renewed for one week at another price.
        totals.schedule_lease(2, 1, 8, 100);
        let weeks: Vec<_> = (0..5).map(|_| (totals.bytes, end_week(&mut totals, 4))).collect();
        assert_eq!(weeks, [(100, 0), (100, 10), (100, 10), (100, 2), (0, 0)]);
        assert_eq!((totals.rent, totals.carry), (0, 2), "90 = 4 * 22 + 2");
        assert!(totals.schedule.is_empty());
    }

    #[test]
    fn rent_without_shares_is_carried_over() {
        let mut totals = totals(0);
        totals.schedule_lease(0, 2, 10, 1);
        assert_eq!([totals.begin_week(), totals.begin_week()], [0, 0]);
        assert_eq!(end_week(&mut totals, 5), 4);
    }

    #[test]
    fn removed_bytes_are_not_removed_twice() {
        let mut totals = totals(1);
        totals.add_bytes(70, 0);
        totals.schedule_lease(0, 3, 1, 70);
        totals.begin_week();
        totals.remove_bytes(70, 2);
        for _ in 0..4 {
            assert_eq!(totals.bytes, 0);
            totals.begin_week();
        }
    }

    #[test]
    fn drops_are_limited_by_day() {
        let quarter = Percent::from_percent(25);
        let mut totals = totals(100);
        let mut try_drop = |day, units: u32| {
            let dropped = totals.try_drop(day, units, quarter);
            totals.units -= if dropped { u64::from(units) } else { 0 };
            dropped
        };
        assert!(try_drop(1, 15));
        assert!(!try_drop(1, 11));
        assert!(try_drop(1, 10));
        assert!(!try_drop(1, 1));
        assert!(try_drop(2, 60), "the first of a day, whatever its size");
        assert!(!try_drop(2, 1));
    }
}
