//! Benchmarks of the calls, with a list of the maximum length, and of the author's record.

use alloc::vec::Vec;

use codec::Decode;
use frame_benchmarking::v2::*;
use frame_support::traits::{EnsureOrigin, Get};
use frame_system::RawOrigin;
use pallet_authorship::EventHandler;
use sp_runtime::traits::TrailingZeroInput;

use crate::{
    Approved, Call, Conduct, ConductOf, Config, Fault, Listed, Pallet, Suspended, Suspension,
};

/// Fills the list with `count` accounts. Returns another account, which has session keys.
fn list<T: Config>(count: u32) -> Result<T::AccountId, BenchmarkError> {
    let accounts: Vec<T::AccountId> = (0..count).map(|n| account("validator", n, 0)).collect();
    Pallet::<T>::replace_list(accounts).map_err(|_| "too many validators")?;
    let candidate: T::AccountId = account("candidate", 0, 0);
    let keys: T::Keys = Decode::decode(&mut TrailingZeroInput::zeroes())
        .map_err(|_| "cannot decode session keys of zeroes")?;
    pallet_session::NextKeys::<T>::insert(&candidate, keys);
    Ok(candidate)
}

#[benchmarks]
mod benchmarks {
    use super::*;

    #[benchmark]
    fn add() -> Result<(), BenchmarkError> {
        let admin =
            T::AdminOrigin::try_successful_origin().map_err(|_| BenchmarkError::Weightless)?;
        let account = list::<T>(T::MaxValidators::get().saturating_sub(1))?;

        #[extrinsic_call]
        _(admin as T::RuntimeOrigin, account.clone());

        assert!(Listed::<T>::get().contains(&account));
        Ok(())
    }

    #[benchmark]
    fn remove() -> Result<(), BenchmarkError> {
        let admin =
            T::AdminOrigin::try_successful_origin().map_err(|_| BenchmarkError::Weightless)?;
        list::<T>(T::MaxValidators::get())?;
        // Removing the first entry moves all others.
        let account = Listed::<T>::get().first().cloned().ok_or("the list is not empty")?;

        #[extrinsic_call]
        _(admin as T::RuntimeOrigin, account.clone());

        assert!(!Listed::<T>::get().contains(&account));
        Ok(())
    }

    // The call's author is cached when the block begins.
    #[benchmark]
    fn note_finalized() -> Result<(), BenchmarkError> {
        let author: T::AccountId = account("validator", 0, 0);
        ConductOf::<T>::insert(&author, Conduct::default());

        let result;
        #[block]
        {
            result = Pallet::<T>::record_finality(Some(author.clone()), 7);
        }

        result?;
        assert_eq!(ConductOf::<T>::get(author).map(|conduct| conduct.finalized), Some(7));
        Ok(())
    }

    #[benchmark]
    fn rejoin() -> Result<(), BenchmarkError> {
        let account = list::<T>(T::MaxValidators::get().saturating_sub(1))?;
        Suspended::<T>::insert(&account, Suspension { fault: Fault::Absence, until: 0 });

        #[extrinsic_call]
        _(RawOrigin::Signed(account.clone()));

        assert!(Listed::<T>::get().contains(&account));
        Ok(())
    }

    #[benchmark]
    fn approve() -> Result<(), BenchmarkError> {
        let admin =
            T::AdminOrigin::try_successful_origin().map_err(|_| BenchmarkError::Weightless)?;
        let account = list::<T>(T::MaxValidators::get())?;

        #[extrinsic_call]
        _(admin as T::RuntimeOrigin, account.clone());

        assert!(Approved::<T>::contains_key(account));
        Ok(())
    }

    #[benchmark]
    fn join() -> Result<(), BenchmarkError> {
        let account = list::<T>(T::MaxValidators::get().saturating_sub(1))?;
        Approved::<T>::insert(&account, ());

        #[extrinsic_call]
        _(RawOrigin::Signed(account.clone()));

        assert!(Listed::<T>::get().contains(&account));
        Ok(())
    }

    #[benchmark]
    fn note_author() -> Result<(), BenchmarkError> {
        let author: T::AccountId = account("validator", 0, 0);
        ConductOf::<T>::insert(&author, Conduct::default());

        #[block]
        {
            Pallet::<T>::note_author(author.clone());
        }

        assert!(ConductOf::<T>::contains_key(author));
        Ok(())
    }

    impl_benchmark_test_suite!(
        Pallet,
        crate::mock::chain(&[1], crate::GenesisConfig::default()),
        crate::mock::Test,
    );
}
