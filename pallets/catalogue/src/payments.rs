//! Rent and deposits.

use frame_support::{
    pallet_prelude::DispatchResult,
    traits::{
        fungible::Mutate,
        tokens::{Fortitude, Precision, Preservation},
    },
    weights::Weight,
};
use sp_runtime::traits::UniqueSaturatedInto;

use crate::{
    Config, Earned, Ledger, Pallet, RentPerUnit, Settings, WeightInfo,
    totals::Totals,
    types::{Balance, Income},
};

impl<T: Config> Pallet<T> {
    /// Number of the current block. Supports chains of up to 2^32 blocks.
    pub(crate) fn now() -> u32 {
        frame_system::Pallet::<T>::block_number().unique_saturated_into()
    }

    /// The current week, counted from the chain's first.
    pub(crate) fn week() -> u32 {
        Settings::<T>::get().week_of(Self::now())
    }

    /// Moves `amount` from the account `who` to the reserve.
    pub(crate) fn charge(
        totals: &mut Totals,
        who: &T::AccountId,
        amount: Balance,
    ) -> DispatchResult {
        let (keep, all, free) = (Preservation::Preserve, Precision::Exact, Fortitude::Polite);
        T::Currency::burn_from(who, amount, keep, all, free)?;
        totals.reserve = totals.reserve.saturating_add(amount);
        Ok(())
    }

    /// Moves `amount` from the reserve to the account `who`.
    pub(crate) fn pay_out(totals: &mut Totals, who: &T::AccountId, amount: Balance) {
        let amount = amount.min(totals.reserve);
        totals.reserve = totals.reserve.saturating_sub(amount);
        if amount > 0 {
            // Fails only if the account does not exist and `amount` is below the minimum balance.
            // It is lost then, as such a rest of an account is.
            let _ = T::Currency::mint_into(who, amount);
        }
    }

    /// What the storage node `index` has earned, with the shares of an ended week turned into rent.
    pub(crate) fn income(index: u32) -> Income {
        let (income, week) = (Earned::<T>::get(index), Self::week());
        if income.week == week {
            return income;
        }
        let rent = RentPerUnit::<T>::get(income.week).saturating_mul(income.shares.into());
        Income { week, shares: 0, delivered: 0, due: income.due.saturating_add(rent), ..income }
    }

    /// Shares the rent of the last week in the first block of a new one. Returns the weight of that,
    /// without settings and ledger.
    ///
    /// Audits may be tallied in the same block before the hook of this pallet runs. The week begins first
    /// then, so that their shares count in the new one.
    pub(crate) fn begin_week_if_due() -> Weight {
        let (terms, now) = (Settings::<T>::get(), Self::now());
        if now.checked_rem(terms.week) != Some(0) {
            return Weight::zero();
        }
        let ended = terms.week_of(now).saturating_sub(1);
        if !RentPerUnit::<T>::contains_key(ended) {
            Self::end_week(ended);
        }
        T::WeightInfo::begin_week()
    }

    /// Shares the rent of `week`, and begins the next one.
    pub(crate) fn end_week(week: u32) {
        RentPerUnit::<T>::insert(week, Ledger::<T>::mutate(Totals::begin_week));
    }
}
