//! The change log: lets nodes update their copy of the reputation data.
//!
//! During a block, every change is appended to [`Pending`], which has the same cost for any length
//! of the list. At the end of the block the list becomes the [`Log`] entry of a new revision. The
//! log contains accounts, not their keys and scores; these are looked up when a node queries the
//! changes.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use frame_support::{BoundedVec, traits::Get};
use pallet_reputation_runtime_api::MAX_CHANGES;

use crate::{
    Bound, Config, Earned, KeysOf, Log, OverlayKey, Pallet, PeerChange, Pending, Revision,
    types::{Logged, Touched},
};

impl<T: Config> Pallet<T> {
    /// Records a change of this block.
    pub(crate) fn mark_changed(change: Touched<T::AccountId>) {
        // A full list counts as incomplete, so a failure can be ignored here.
        let _ = Pending::<T>::try_append(change);
    }

    /// Records a change of the scores of `account`. Nodes only follow accounts that have keys.
    pub(crate) fn mark_scores_changed(account: &T::AccountId) {
        if KeysOf::<T>::contains_key(account) {
            Self::mark_changed(Touched::Account(account.clone()));
        }
    }

    /// Creates a revision from the changes of this block, if there are any.
    pub(crate) fn commit_revision() {
        let pending = Pending::<T>::take();
        if pending.is_empty() {
            return;
        }
        let complete = (pending.len() as u64) < u64::from(T::MaxTouched::get());
        // Removes duplicates, since several calls may change the same account.
        let touched: BTreeSet<_> = pending.into_iter().collect();
        let touched = complete.then(|| BoundedVec::truncate_from(touched.into_iter().collect()));
        // A u64 does not overflow in the lifetime of a chain.
        let revision = Revision::<T>::get().saturating_add(1);
        Revision::<T>::put(revision);
        Log::<T>::insert(log_key::<T>(revision), Logged { revision, touched });
    }

    /// See `ReputationApi::changes_since`. Costs one read per revision, two per changed account
    /// (scores and keys), and two per other key.
    pub fn changes_since(revision: u64) -> Option<Vec<PeerChange>> {
        let newest = Revision::<T>::get();
        let missing = newest.checked_sub(revision)?;
        if missing > u64::from(T::KeptRevisions::get()) {
            return None;
        }
        let mut touched = BTreeSet::new();
        for revision in revision.saturating_add(1)..=newest {
            let logged =
                Log::<T>::get(log_key::<T>(revision)).filter(|l| l.revision == revision)?;
            touched.extend(logged.touched?);
            // Each entry stands for at least one key, unless its keys are listed themselves. So
            // this check stops early if there are too many changes, before the set gets large: at
            // most `MAX_CHANGES` plus the entries of one block, less than 1 MB.
            if touched.len() > MAX_CHANGES as usize {
                return None;
            }
        }

        let mut changes = BTreeMap::<OverlayKey, Option<Earned>>::new();
        for change in touched {
            match change {
                Touched::Account(account) => {
                    let earned = Self::earned(&account);
                    changes
                        .extend(KeysOf::<T>::get(account).into_iter().map(|k| (k, Some(earned))));
                }
                Touched::Key(key) => {
                    // The key may have been added with its account.
                    changes.entry(key).or_insert_with(|| {
                        Bound::<T>::get(key).map(|binding| Self::earned(&binding.account))
                    });
                }
            }
            if changes.len() > MAX_CHANGES as usize {
                return None;
            }
        }
        Some(changes.into_iter().map(|(key, earned)| PeerChange { key, earned }).collect())
    }
}

/// Storage key of `revision` in the log.
fn log_key<T: Config>(revision: u64) -> u32 {
    let index = revision.checked_rem(T::KeptRevisions::get().into()).unwrap_or_default();
    // Less than the divisor, which is a u32.
    u32::try_from(index).unwrap_or_default()
}
