//! Changes and invariants of the list of validators.

use alloc::vec::Vec;

use frame_support::{BoundedVec, ensure, pallet_prelude::DispatchResult};
use frame_system::pallet_prelude::BlockNumberFor;
use sp_runtime::DispatchError;

use crate::{Approved, ConductOf, Config, Error, Event, Listed, Pallet, SessionLength, Suspended};

impl<T: Config> Pallet<T> {
    pub(crate) fn add_to_list(account: T::AccountId) -> DispatchResult {
        ensure!(pallet_session::NextKeys::<T>::contains_key(&account), Error::<T>::NoSessionKeys);
        let mut list = Listed::<T>::get();
        let Err(index) = list.binary_search(&account) else {
            return Err(Error::<T>::AlreadyValidator.into());
        };
        list.try_insert(index, account.clone()).map_err(|_| Error::<T>::TooManyValidators)?;
        Listed::<T>::put(list);
        Suspended::<T>::remove(&account);
        Approved::<T>::remove(&account);
        Self::deposit_event(Event::ValidatorAdded { account });
        Ok(())
    }

    pub(crate) fn remove_from_list(account: T::AccountId) -> DispatchResult {
        let was_approved = Approved::<T>::take(&account).is_some();
        if was_approved {
            Self::deposit_event(Event::ApprovalWithdrawn { account: account.clone() });
        }

        if Suspended::<T>::take(&account).is_none() {
            if was_approved {
                return Ok(());
            }
            let mut list = Listed::<T>::get();
            let index = list.binary_search(&account).map_err(|_| Error::<T>::NotValidator)?;
            ensure!(list.len() > 1, Error::<T>::LastValidator);
            list.remove(index);
            Listed::<T>::put(list);
        }
        Self::deposit_event(Event::ValidatorRemoved { account });
        Ok(())
    }

    /// Replaces the list by `accounts`, sorted.
    pub(crate) fn replace_list(mut accounts: Vec<T::AccountId>) -> Result<(), Error<T>> {
        accounts.sort();
        ensure!(accounts.is_sorted_by(|a, b| a < b), Error::<T>::AlreadyValidator);
        let list: BoundedVec<_, _> =
            accounts.try_into().map_err(|_| Error::<T>::TooManyValidators)?;
        Listed::<T>::put(list);
        Ok(())
    }

    /// Checks the invariants: the list is sorted, has no duplicates, no suspended or approved accounts and is
    /// not empty, and only active validators have a record of their conduct.
    ///
    /// # Errors
    /// Names the violated invariant.
    pub fn check_state() -> Result<(), DispatchError> {
        let list = Listed::<T>::get();
        ensure!(!list.is_empty(), "no validators");
        ensure!(
            list.is_sorted_by(|a, b| a < b),
            "the validators are not sorted or have duplicates"
        );
        ensure!(
            SessionLength::<T>::get() > BlockNumberFor::<T>::default(),
            "the session length is 0"
        );
        ensure!(
            Suspended::<T>::iter_keys().all(|account| list.binary_search(&account).is_err()),
            "a suspended account is in the list of validators"
        );
        ensure!(
            Approved::<T>::iter_keys().all(|account| list.binary_search(&account).is_err()),
            "an approved account is in the list of validators"
        );
        let active = pallet_session::Validators::<T>::get();
        ensure!(
            ConductOf::<T>::iter_keys().all(|account| active.contains(&account)),
            "there is a record of an account that is no active validator"
        );
        Ok(())
    }
}
