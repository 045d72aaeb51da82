//! Storage migrations.
//!
//! A migration runs in a single block, the first one of the new runtime. The block number is still that of
//! its parent then.

#[cfg(feature = "try-runtime")]
use alloc::vec::Vec;
use core::marker::PhantomData;

use frame_support::{
    migrations::VersionedMigration,
    traits::{Get, UncheckedOnRuntimeUpgrade},
    weights::Weight,
};
use pallet_catalogue_runtime_api::started_week;
use pallet_reputation::Bindings;
#[cfg(feature = "try-runtime")]
use sp_runtime::TryRuntimeError;

use crate::{Config, Earned, Income, Ledger, Node, Pallet, RentPerUnit, Settings, StorageNodes};

/// Migrates from storage version 1 to 2, see [`ToV2`]. Does nothing for any other version.
pub type V1ToV2<T> =
    VersionedMigration<1, 2, ToV2<T>, Pallet<T>, <T as frame_system::Config>::DbWeight>;

/// Migration from rent for registered units to rent for delivered windows.
///
/// Each storage node keeps what version 1 owed it, and its part of the running week so far. The windows
/// after the upgrade share the rest. Dropped nodes that still have their deposit count as paused. Some
/// 5,000 nodes fit into a block; `pre_upgrade` checks that.
pub struct ToV2<T>(PhantomData<T>);

impl<T: Config> UncheckedOnRuntimeUpgrade for ToV2<T> {
    fn on_runtime_upgrade() -> Weight {
        let (terms, now) = (Settings::<T>::get(), Pallet::<T>::now());
        let (week, mut totals) = (terms.week_of(now), Ledger::<T>::get());
        // In version 1, `earning` has the units that were registered since the week began.
        let earning = core::mem::take(&mut totals.earning).into();
        let so_far = totals.rent.saturating_sub(started_week(totals.rent, now, terms.week));
        let so_far = so_far.checked_div(earning).unwrap_or_default();
        totals.take_rent(so_far.saturating_mul(earning));
        totals.units = 0;
        totals.nodes_revision = totals.nodes_revision.wrapping_add(1);
        let mut nodes = 0_u64;
        StorageNodes::<T>::translate(|key, node: Node| {
            nodes = nodes.saturating_add(1);
            let index = u32::from_be_bytes(key);
            // In version 1, `RentPerUnit` has the sum over all weeks before its key.
            let end = RentPerUnit::<T>::get(terms.week_of(node.until.unwrap_or(now)));
            let mut per_unit = 0;
            if node.earns_from <= week {
                per_unit = end.saturating_sub(RentPerUnit::<T>::get(node.earns_from));
                per_unit = per_unit.saturating_add(node.until.map_or(so_far, |_| 0));
            }
            let due = per_unit.saturating_mul(node.units.into());
            Earned::<T>::insert(index, Income { week, due, ..Income::default() });
            if let (None, Some((_, account))) = (node.until, T::Reputation::get(index)) {
                Pallet::<T>::add_room(&mut totals, &account, node.units.cast_signed());
            }
            let failed = if node.deposit == 0 { 0 } else { node.failed };
            Some(Node { failed, earns_from: 0, ..node })
        });
        Ledger::<T>::put(totals);
        let weeks = RentPerUnit::<T>::clear(u32::MAX, None).unique;
        cost::<T>(nodes, weeks.into())
    }

    #[cfg(feature = "try-runtime")]
    fn pre_upgrade() -> Result<Vec<u8>, TryRuntimeError> {
        let nodes = StorageNodes::<T>::iter_keys().count() as u64;
        let weight = cost::<T>(nodes, RentPerUnit::<T>::iter_keys().count() as u64);
        let fits = weight.all_lte(T::BlockWeights::get().max_block);
        frame_support::ensure!(fits, "the migration does not fit into a block");
        Ok(Vec::new())
    }

    /// The invariants compare the reserve, which has not changed, with everything that is owed.
    #[cfg(feature = "try-runtime")]
    fn post_upgrade(_: Vec<u8>) -> Result<(), TryRuntimeError> {
        Pallet::<T>::check_state()
    }
}

/// Weight of the migration. For each node it reads the node, its binding and its account's room, and writes
/// the node, its income and the room. It reads and removes each week's rent.
fn cost<T: Config>(nodes: u64, weeks: u64) -> Weight {
    let accesses = nodes.saturating_mul(3).saturating_add(weeks).saturating_add(3);
    T::DbWeight::get().reads_writes(accesses, accesses)
}
