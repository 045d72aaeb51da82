//! Removal of accounts whose scores have decayed to neutral.
//!
//! An account with 500 in each component is equivalent to one without recorded scores, so it is
//! removed. Scores decay once a day at most, so one iteration over all accounts per day is enough.
//! It is spread over blocks as their remaining weight allows.

use alloc::vec::Vec;

use frame_support::weights::Weight;

use crate::{Config, Pallet, Scores, ScoresOf, Sweeping, WeightInfo, types::Sweep};

/// Maximum number of accounts checked per block. A million accounts take 4,000 blocks, a seventh of
/// a day with a block time of three seconds.
pub(crate) const MAX_SWEPT: u32 = 256;

/// Lets `sweep` check as many entries of a map as the weight `limit` allows, and at most `max`.
/// Returns the weight used.
///
/// `sweep` returns how many it has checked, and `weight` is linear in that number.
pub fn sweep_within(
    limit: Weight,
    max: u32,
    weight: fn(u32) -> Weight,
    sweep: fn(u32) -> u32,
) -> Weight {
    let Some(rest) = limit.checked_sub(&weight(0)) else {
        return Weight::zero();
    };
    let per_entry = weight(1).saturating_sub(weight(0));
    let affordable = rest.checked_div_per_component(&per_entry).unwrap_or(u64::MAX);
    weight(sweep(u32::try_from(affordable).unwrap_or(u32::MAX).min(max)))
}

impl<T: Config> Pallet<T> {
    /// Checks the next accounts and removes neutral ones, with a weight of at most `limit`. Returns
    /// the weight used.
    pub(crate) fn prune_accounts(limit: Weight) -> Weight {
        sweep_within(limit, MAX_SWEPT, T::WeightInfo::on_idle, Self::prune_next)
    }

    /// Checks the next `count` accounts. Returns how many were checked.
    pub(crate) fn prune_next(count: u32) -> u32 {
        let today = Self::day();
        let (day, after) = match Sweeping::<T>::get() {
            Some(Sweep { day, after: Some(account) }) => (day, Some(account)),
            Some(Sweep { day, after: None }) if day >= today => return 0,
            Some(Sweep { after: None, .. }) | None => (today, None),
        };
        if count == 0 {
            return 0;
        }
        let accounts = match after {
            Some(account) => ScoresOf::<T>::iter_from_key(account),
            None => ScoresOf::<T>::iter(),
        };
        // Collected first, because the map must not be modified during the iteration.
        let batch: Vec<_> = accounts.take(count as usize).collect();
        let checked = u32::try_from(batch.len()).unwrap_or(u32::MAX);
        let last = batch.last().map(|(account, _)| account.clone());
        for (account, earned) in batch {
            if earned.scores_on(today) == Scores::default() {
                ScoresOf::<T>::remove(&account);
                // The key was neutral before, but its entry in `peers` changes. Nodes that follow
                // the log must get the same data as those that read all peers.
                Self::mark_scores_changed(&account);
            }
        }
        let after = last.filter(|_| checked == count);
        Sweeping::<T>::put(Sweep { day, after });
        checked
    }
}
