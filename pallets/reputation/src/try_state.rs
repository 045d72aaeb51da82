//! Invariants of the state between blocks.

use alloc::collections::BTreeMap;

use frame_support::{
    ensure,
    traits::{Get, fungible::InspectHold},
};
use sp_runtime::{DispatchError, traits::Saturating};

use crate::{
    Absent, Bound, Config, HoldReason, KeyHistory, KeysOf, Log, NextIndex, Numbered, Pallet,
    Revision, Scores, ScoresOf, types::BalanceOf,
};

impl<T: Config> Pallet<T> {
    /// Checks the invariants of the whole state. Reads all storage, so it is only for tests and
    /// try-runtime.
    ///
    /// # Errors
    /// Names the violated invariant.
    pub fn check_state() -> Result<(), DispatchError> {
        Self::check_bindings()?;
        Self::check_history()?;
        Self::check_log()
    }

    /// Checks that all maps of bindings are consistent, and that the holds match the deposits.
    fn check_bindings() -> Result<(), DispatchError> {
        let mut bindings = 0usize;
        let mut deposits = BTreeMap::<T::AccountId, BalanceOf<T>>::new();
        for (key, binding) in Bound::<T>::iter() {
            bindings = bindings.saturating_add(1);
            ensure!(binding.index < NextIndex::<T>::get(), "binding index is out of range");
            let account = binding.account;
            ensure!(
                Numbered::<T>::get(binding.index) == Some((key, account.clone())),
                "binding index does not match the binding"
            );
            let deposit = deposits.entry(account).or_default();
            *deposit = deposit.saturating_add(binding.deposit);
        }
        ensure!(Numbered::<T>::iter_keys().count() == bindings, "index entry without a binding");
        ensure!(
            Absent::<T>::iter_keys().all(Bound::<T>::contains_key),
            "absence without a binding"
        );

        let mut listed = 0usize;
        for (account, keys) in KeysOf::<T>::iter() {
            ensure!(!keys.is_empty(), "an account has an empty list of keys");
            ensure!(
                keys.len() <= T::MaxKeysPerAccount::get() as usize,
                "an account has too many keys"
            );
            listed = listed.saturating_add(keys.len());
            let mut sorted = keys.to_vec();
            sorted.sort();
            sorted.dedup();
            ensure!(sorted.len() == keys.len(), "a key is listed twice");
            ensure!(
                keys.iter().all(|k| Bound::<T>::get(k).is_some_and(|b| b.account == account)),
                "a listed key is not bound to its account"
            );
        }
        // Each listed key is bound to the account that lists it, so equal counts mean that all are
        // listed.
        ensure!(listed == bindings, "a bound key is missing in its account's list");
        for (account, deposit) in deposits {
            let held = T::Currency::balance_on_hold(&HoldReason::Binding.into(), &account);
            ensure!(held == deposit, "held balance does not match the deposits");
        }
        Ok(())
    }

    /// Checks that scores are in range, and that only unbound keys with a penalty have a history.
    fn check_history() -> Result<(), DispatchError> {
        ensure!(
            ScoresOf::<T>::iter_values().all(|earned| earned.scores.in_range()),
            "a score exceeds 1,000"
        );
        for (key, past) in KeyHistory::<T>::iter() {
            ensure!(!Bound::<T>::contains_key(key), "history stored for a bound key");
            ensure!(past == past.at_most_neutral(), "key history is above neutral");
            ensure!(past != Scores::default(), "key history is empty");
        }
        Ok(())
    }

    /// Checks the indices and revisions of the change log.
    fn check_log() -> Result<(), DispatchError> {
        for (index, logged) in Log::<T>::iter() {
            ensure!(index < T::KeptRevisions::get(), "change log slot is out of range");
            ensure!(logged.revision <= Revision::<T>::get(), "change log has a future revision");
        }
        Ok(())
    }
}
