//! Benchmarks of the calls and hooks, each in its worst case.

use alloc::vec::Vec;

use frame_benchmarking::v2::*;
use frame_support::{
    BoundedVec,
    traits::{
        EnsureOrigin, Get,
        fungible::{Inspect, Mutate},
    },
};
use frame_system::{RawOrigin, pallet_prelude::BlockNumberFor};
use sp_core::crypto::KeyTypeId;
use sp_runtime::traits::Saturating;

use crate::{
    Absences, Absent, Bound, Call, Cause, Config, Earned, KeyHistory, KeysOf, Log, MIN_SCORE,
    Outcome, OverlayKey, Pallet, Pending, Revision, ScoreWriter, Scores, ScoresOf, bind_payload,
    pruning::MAX_SWEPT,
    types::{BalanceOf, Touched},
};

/// Keystore type of the overlay keys in the benchmarks.
const OVERLAY_KEY: KeyTypeId = KeyTypeId(*b"bnch");

/// The lowest possible scores.
const BAD: Scores = Scores { director: MIN_SCORE, validator: MIN_SCORE, seeder: MIN_SCORE };

/// An account with recorded neutral scores, enough balance for a deposit, and `keys` bound keys.
fn account_with<T: Config>(keys: u32) -> Result<T::AccountId, BenchmarkError> {
    let who: T::AccountId = whitelisted_caller();
    let enough: BalanceOf<T> =
        T::Currency::minimum_balance().saturating_add(T::BindingDeposit::get());
    T::Currency::set_balance(&who, enough.saturating_mul(2u32.into()));
    ScoresOf::<T>::insert(&who, Earned::default());
    for n in 0..keys {
        let key = numbered_key(n);
        KeysOf::<T>::try_append(&who, key).map_err(|()| "too many keys")?;
        Pallet::<T>::insert_binding(key, who.clone(), BalanceOf::<T>::default())
            .map_err(|_| "too many bindings")?;
    }
    Ok(who)
}

/// An arbitrary overlay key.
fn numbered_key(n: u32) -> OverlayKey {
    sp_io::hashing::blake2_256(&n.to_le_bytes())
}

/// A new overlay key with its proof for `account`.
fn proved_key<T: Config>(account: &T::AccountId) -> Result<(OverlayKey, [u8; 64]), BenchmarkError> {
    let public = sp_io::crypto::ed25519_generate(OVERLAY_KEY, None);
    let genesis = frame_system::Pallet::<T>::block_hash(BlockNumberFor::<T>::default());
    let nonce = Pallet::<T>::bind_nonce(account);
    let payload = bind_payload(genesis.as_fixed_bytes(), account, &public.0, nonce);
    let proof = sp_io::crypto::ed25519_sign(OVERLAY_KEY, &public, &payload)
        .ok_or("the keystore cannot sign with a generated key")?;
    Ok((public.0, proof.0))
}

/// An account with the maximum number of keys, and the last of them, which was bound by a call.
fn account_with_bound_key<T: Config>() -> Result<(T::AccountId, OverlayKey), BenchmarkError> {
    let who = account_with::<T>(T::MaxKeysPerAccount::get().saturating_sub(1))?;
    let (key, proof) = proved_key::<T>(&who)?;
    Pallet::<T>::bind(who.clone(), key, proof)?;
    Ok((who, key))
}

/// Creates `count` accounts with the scores `earned` and one key each.
fn recorded_accounts<T: Config>(
    count: u32,
    earned: Earned,
) -> Result<Vec<T::AccountId>, BenchmarkError> {
    let mut accounts = Vec::new();
    for n in 0..count {
        let who: T::AccountId = account("recorded", n, 0);
        ScoresOf::<T>::insert(&who, earned);
        KeysOf::<T>::try_append(&who, numbered_key(n)).map_err(|()| "too many keys")?;
        accounts.push(who);
    }
    Ok(accounts)
}

#[benchmarks]
mod benchmarks {
    use super::*;

    /// Binds the last key that the account may have; the key's history lowers all scores.
    #[benchmark]
    fn bind_peer() -> Result<(), BenchmarkError> {
        let who = account_with::<T>(T::MaxKeysPerAccount::get().saturating_sub(1))?;
        let (key, proof) = proved_key::<T>(&who)?;
        KeyHistory::<T>::insert(key, BAD);

        #[extrinsic_call]
        _(RawOrigin::Signed(who.clone()), key, proof);

        assert!(Bound::<T>::contains_key(key));
        assert_eq!(Pallet::<T>::account_scores(&who), Some(BAD));
        Ok(())
    }

    /// Each entry has a different account with recorded scores and a key.
    #[benchmark]
    fn record(n: Linear<0, { T::MaxRecordEntries::get() }>) -> Result<(), BenchmarkError> {
        let origin =
            T::RecordOrigin::try_successful_origin().map_err(|_| BenchmarkError::Weightless)?;
        let accounts = recorded_accounts::<T>(n, Earned::default())?;
        let entries: Vec<_> =
            accounts.iter().map(|who| (who.clone(), Outcome::AuditFailed, 1)).collect();
        let entries = BoundedVec::try_from(entries).map_err(|_| "too many entries")?;

        #[extrinsic_call]
        _(origin as T::RuntimeOrigin, entries);

        assert!(accounts.iter().all(|who| Pallet::<T>::earned(who) != Earned::default()));
        Ok(())
    }

    /// Each entry has a different account with recorded scores and a key, and reaches the floor.
    #[benchmark]
    fn record_limited(n: Linear<0, { T::MaxRecordEntries::get() }>) -> Result<(), BenchmarkError> {
        let origin =
            T::RecordOrigin::try_successful_origin().map_err(|_| BenchmarkError::Weightless)?;
        let accounts = recorded_accounts::<T>(n, Earned::default())?;
        let entries: Vec<_> =
            accounts.iter().map(|who| (who.clone(), Outcome::SlotRejected, 2)).collect();
        let entries = BoundedVec::try_from(entries).map_err(|_| "too many entries")?;

        #[extrinsic_call]
        _(origin as T::RuntimeOrigin, entries);

        let floor = Scores { director: crate::REFEREE_FLOOR, ..Scores::default() };
        assert!(accounts.iter().all(|who| Pallet::<T>::account_scores(who) == Some(floor)));
        Ok(())
    }

    /// The first silence of a key. Callers count the read of the scores themselves.
    #[benchmark]
    fn note_silence() -> Result<(), BenchmarkError> {
        let (who, key) = account_with_bound_key::<T>()?;
        benchmarking::add_to_whitelist(ScoresOf::<T>::hashed_key_for(&who).into());

        #[block]
        {
            Pallet::<T>::note_silence(key, -1);
        }

        assert!(Absent::<T>::contains_key(key));
        Ok(())
    }

    #[benchmark]
    fn unbind_peer() -> Result<(), BenchmarkError> {
        let (who, key) = account_with_bound_key::<T>()?;

        #[extrinsic_call]
        _(RawOrigin::Signed(who), key);

        assert!(Bound::<T>::get(key).is_some_and(|binding| binding.leaves.is_some()));
        Ok(())
    }

    /// The account has the maximum number of keys, and low scores.
    #[benchmark]
    fn withdraw() -> Result<(), BenchmarkError> {
        let (who, key) = account_with_bound_key::<T>()?;
        ScoresOf::<T>::insert(&who, Earned::new(BAD, 0));
        Absent::<T>::insert(key, ());
        Pallet::<T>::unbind(who.clone(), key)?;
        let leaves = Bound::<T>::get(key).and_then(|binding| binding.leaves);
        frame_system::Pallet::<T>::set_block_number(leaves.ok_or("unbinding was not requested")?);

        #[extrinsic_call]
        _(RawOrigin::Signed(who), key);

        assert!(!Bound::<T>::contains_key(key));
        assert_eq!(KeyHistory::<T>::get(key), Some(BAD));
        Ok(())
    }

    /// The account has recorded scores and the maximum number of keys.
    #[benchmark]
    fn add() -> Result<(), BenchmarkError> {
        let who = account_with::<T>(T::MaxKeysPerAccount::get())?;

        #[block]
        {
            Pallet::<T>::record_outcome(&who, Outcome::Equivocated, Cause::Equivocation);
        }

        assert_ne!(Pallet::<T>::earned(&who), Earned::default());
        Ok(())
    }

    /// All checked accounts have a key and are removed.
    #[benchmark]
    fn on_idle(n: Linear<1, MAX_SWEPT>) -> Result<(), BenchmarkError> {
        recorded_accounts::<T>(n, Earned::default())?;

        #[block]
        {
            Pallet::<T>::prune_next(n);
        }

        assert_eq!(ScoresOf::<T>::iter().count(), 0);
        Ok(())
    }

    /// The longest list whose changes are stored; a full one is dropped.
    #[benchmark]
    fn on_finalize(
        n: Linear<1, { T::MaxTouched::get().saturating_sub(1) }>,
    ) -> Result<(), BenchmarkError> {
        let touched: Vec<_> = (0..n).map(|n| Touched::Key(numbered_key(n))).collect();
        let touched = BoundedVec::try_from(touched).map_err(|_| "too many changes")?;
        Pending::<T>::put(touched);

        #[block]
        {
            Pallet::<T>::commit_revision();
        }

        assert_eq!(Revision::<T>::get(), 1);
        assert_eq!(Log::<T>::iter().count(), 1);
        Ok(())
    }

    impl_benchmark_test_suite!(Pallet, crate::mock::chain_with_keystore(), crate::mock::Test,);
}
