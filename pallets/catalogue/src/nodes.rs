//! Implementation of the calls about storage nodes, and what audits and bindings change.

use codec::Encode;
use frame_support::{ensure, pallet_prelude::DispatchResult, traits::Get, weights::Weight};
use pallet_audits::{StorageAudits, tally::Verdict};
use pallet_catalogue_runtime_api::MAX_UNITS;
use pallet_reputation::{Bindings, OnWithdraw, OverlayKey};
use sp_io::hashing::twox_64;

use crate::{
    Config, Earned, Error, Event, Ledger, Pallet, RoomOf, Settings, Sizes, StorageNodes, Unseeded,
    WeightInfo,
    totals::Totals,
    types::{Cause, Node},
};

/// Number of successive failed audit windows after which a storage node is paused. With the default
/// length that is a quarter of an hour, so a restart moves no contents.
pub const FAILED_WINDOWS: u8 = 3;

/// Key of the storage node with the binding `index` in [`StorageNodes`].
pub(crate) fn node_key(index: u32) -> [u8; 4] {
    index.to_be_bytes()
}

impl<T: Config> Pallet<T> {
    /// Registers a storage node, see [`Call::register_node`](crate::Call::register_node).
    pub(crate) fn add_node(account: T::AccountId, key: OverlayKey, units: u32) -> DispatchResult {
        let index = Self::binding_of(&account, key)?;
        ensure!((1..=MAX_UNITS).contains(&units), Error::<T>::BadUnits);
        let mut totals = Ledger::<T>::get();
        let seed = match StorageNodes::<T>::get(node_key(index)) {
            Some(mut earlier) => {
                let is_active = earlier.until.is_none();
                ensure!(!is_active || units > earlier.units, Error::<T>::AlreadyRegistered);
                ensure!(
                    units >= earlier.units || Self::has_left(&earlier),
                    Error::<T>::StillServing
                );
                Self::stop(&mut totals, &account, &mut earlier);
                Self::settle(&mut totals, index, &account, &mut earlier, true);
                earlier.seed
            }
            None => {
                Unseeded::<T>::append(index);
                None
            }
        };
        let deposit = T::UnitDeposit::get().saturating_mul(units.into());
        Self::charge(&mut totals, &account, deposit)?;
        let since = Self::now();
        let node = Node { units, seed, since, until: None, failed: 0, earns_from: 0, deposit };
        Self::add_room(&mut totals, &account, units.cast_signed());
        Self::note_change(&mut totals, index, key, &account, units, Cause::Joined);
        Ledger::<T>::put(totals);
        StorageNodes::<T>::insert(node_key(index), node);
        Ok(())
    }

    /// Stops a storage node, see [`Call::retire_node`](crate::Call::retire_node).
    pub(crate) fn remove_node(account: T::AccountId, key: OverlayKey) -> DispatchResult {
        let (index, mut node) = Self::node_of(&account, key)?;
        ensure!(node.until.is_none() || node.is_paused(), Error::<T>::NotRegistered);
        let mut totals = Ledger::<T>::get();
        Self::stop(&mut totals, &account, &mut node);
        node.failed = 0;
        Self::note_change(&mut totals, index, key, &account, node.units, Cause::Retired);
        Ledger::<T>::put(totals);
        StorageNodes::<T>::insert(node_key(index), node);
        Ok(())
    }

    /// Pays a storage node, see [`Call::claim_rent`](crate::Call::claim_rent).
    pub(crate) fn pay_node(account: T::AccountId, key: OverlayKey) -> DispatchResult {
        let (index, mut node) = Self::node_of(&account, key)?;
        let has_left = Self::has_left(&node);
        let mut totals = Ledger::<T>::get();
        // Without a deposit it must not return.
        if has_left && node.is_paused() {
            node.failed = 0;
            Self::note_change(&mut totals, index, key, &account, node.units, Cause::Retired);
        }
        let was_paid = Self::settle(&mut totals, index, &account, &mut node, has_left);
        ensure!(was_paid, Error::<T>::NothingToClaim);
        Ledger::<T>::put(totals);
        StorageNodes::<T>::insert(node_key(index), node);
        Ok(())
    }

    /// Index of the binding of `key`, if it is bound to `account`.
    fn binding_of(account: &T::AccountId, key: OverlayKey) -> Result<u32, Error<T>> {
        let (index, owner) = T::Reputation::find(key).ok_or(Error::<T>::NotBound)?;
        ensure!(owner == *account, Error::<T>::NotBound);
        Ok(index)
    }

    fn node_of(account: &T::AccountId, key: OverlayKey) -> Result<(u32, Node), Error<T>> {
        let index = Self::binding_of(account, key)?;
        let node = StorageNodes::<T>::get(node_key(index)).ok_or(Error::<T>::NotRegistered)?;
        Ok((index, node))
    }

    /// Draws the seeds of storage nodes that were first registered in the previous block. Returns
    /// the weight used.
    ///
    /// The hash of that block was unknown before, so an account cannot register its node when the
    /// seed suits it, and get the contents that it wants. Another try takes another binding.
    pub(crate) fn draw_seeds() -> Weight {
        let nodes = Unseeded::<T>::take();
        if nodes.is_empty() {
            return Weight::zero();
        }
        let parent = frame_system::Pallet::<T>::parent_hash();
        for index in &nodes {
            let seed = u64::from_le_bytes((parent, index).using_encoded(twox_64));
            StorageNodes::<T>::mutate_extant(node_key(*index), |node| node.seed = Some(seed));
        }
        Ledger::<T>::mutate(|totals| {
            totals.nodes_revision = totals.nodes_revision.wrapping_add(1);
        });
        T::WeightInfo::draw_seed().saturating_mul(nodes.len() as u64)
    }

    /// Whether `node` has stopped and need not serve its contents any more.
    fn has_left(node: &Node) -> bool {
        let grace = Settings::<T>::get().grace;
        node.until.is_some_and(|until| until.saturating_add(grace) <= Self::now())
    }

    /// Takes `node` out of the assignment, unless it has stopped already.
    fn stop(totals: &mut Totals, account: &T::AccountId, node: &mut Node) {
        if node.until.is_none() {
            node.until = Some(Self::now());
            Self::add_room(totals, account, node.units.cast_signed().saturating_neg());
        }
    }

    /// Changes the active units of `account`.
    pub(crate) fn add_room(totals: &mut Totals, account: &T::AccountId, units: i32) {
        totals.units = totals.units.saturating_add_signed(units.into());
        RoomOf::<T>::mutate_exists(account, |room| {
            let old = room.unwrap_or_default();
            let new = old.saturating_add_signed(units);
            Sizes::<T>::mutate(|sizes| sizes.resize(old, new));
            *room = (new > 0).then_some(new);
        });
    }

    /// Pays the rent due to `node`, and its deposit if `with_deposit`. Returns whether there was
    /// anything to pay.
    fn settle(
        totals: &mut Totals,
        index: u32,
        account: &T::AccountId,
        node: &mut Node,
        with_deposit: bool,
    ) -> bool {
        let mut income = Self::income(index);
        let rent = core::mem::take(&mut income.due);
        let deposit = if with_deposit { core::mem::take(&mut node.deposit) } else { 0 };
        if rent == 0 && deposit == 0 {
            return false;
        }
        income.claimed = income.claimed.saturating_add(rent);
        Earned::<T>::insert(index, income);
        Self::pay_out(totals, account, rent.saturating_add(deposit));
        let account = account.clone();
        Self::deposit_event(Event::RentClaimed { index, account, rent, deposit });
        true
    }

    /// Gives the `totals` a new revision, and deposits the event of the change.
    fn note_change(
        totals: &mut Totals,
        index: u32,
        key: OverlayKey,
        account: &T::AccountId,
        units: u32,
        cause: Cause,
    ) {
        totals.nodes_revision = totals.nodes_revision.wrapping_add(1);
        let account = account.clone();
        Self::deposit_event(Event::StorageNodeChanged { index, key, account, units, cause });
    }

    /// Counts a failed window, and pauses `node` after enough of them. If too many were paused today, that
    /// happens after its next failure on another day. Returns the change of the list.
    fn fail(totals: &mut Totals, account: &T::AccountId, node: &mut Node) -> Option<Cause> {
        if node.until.is_some() {
            return None;
        }
        node.failed = node.failed.saturating_add(1);
        let terms = Settings::<T>::get();
        let pauses = node.failed >= FAILED_WINDOWS
            && totals.try_drop(terms.day_of(Self::now()), node.units, terms.max_drops_per_day);
        pauses.then(|| {
            Self::stop(totals, account, node);
            Cause::Dropped
        })
    }

    /// Counts a passed window, which ends a pause. Returns the change of the list.
    fn pass(totals: &mut Totals, account: &T::AccountId, node: &mut Node) -> Option<Cause> {
        let was_paused = node.is_paused();
        node.failed = 0;
        was_paused.then(|| {
            node.until = None;
            Self::add_room(totals, account, node.units.cast_signed());
            Cause::Joined
        })
    }

    /// Gives a node its shares of this week's rent for `windows` delivered windows.
    fn credit(totals: &mut Totals, index: u32, account: &T::AccountId, units: u32, windows: u32) {
        let shares = Sizes::<T>::get().shares(units, RoomOf::<T>::get(account));
        let shares = shares.saturating_mul(windows.into());
        totals.earning = totals.earning.saturating_add(shares);
        let mut income = Self::income(index);
        income.shares = income.shares.saturating_add(shares);
        income.delivered = income.delivered.saturating_add(windows);
        Earned::<T>::insert(index, income);
    }
}

impl<T: Config> StorageAudits for Pallet<T> {
    fn record(index: u32, verdict: Verdict, windows: u32) {
        let node = StorageNodes::<T>::get(node_key(index));
        let node = node.filter(|node| node.until.is_none() || node.deposit > 0);
        let (Some(mut node), Some((key, account))) = (node, T::Reputation::get(index)) else {
            return;
        };
        Self::begin_week_if_due();
        let mut totals = Ledger::<T>::get();
        let change = match verdict {
            Verdict::Incomplete if node.is_paused() => None,
            Verdict::Delivered | Verdict::Incomplete => {
                Self::pass(&mut totals, &account, &mut node)
            }
            Verdict::Silent | Verdict::WrongBytes => Self::fail(&mut totals, &account, &mut node),
        };
        if let Some(cause) = change {
            Self::note_change(&mut totals, index, key, &account, node.units, cause);
        }
        if verdict == Verdict::Delivered && node.until.is_none() {
            Self::credit(&mut totals, index, &account, node.units, windows);
        }
        Ledger::<T>::put(totals);
        StorageNodes::<T>::insert(node_key(index), node);
    }

    fn weight() -> Weight {
        T::WeightInfo::record()
    }
}

impl<T: Config> OnWithdraw<T::AccountId> for Pallet<T> {
    fn on_withdraw(index: u32, key: OverlayKey, account: &T::AccountId) -> DispatchResult {
        let Some(mut node) = StorageNodes::<T>::take(node_key(index)) else {
            return Ok(());
        };
        // Until then other nodes need to know it, to fetch what they have taken over.
        ensure!(Self::has_left(&node), Error::<T>::StillServing);
        let mut totals = Ledger::<T>::get();
        Self::settle(&mut totals, index, account, &mut node, true);
        // The week's rent is shared when it has ended, so its shares go to the others.
        totals.earning = totals.earning.saturating_sub(Self::income(index).shares);
        Earned::<T>::remove(index);
        Self::note_change(&mut totals, index, key, account, node.units, Cause::Left);
        Ledger::<T>::put(totals);
        Ok(())
    }

    fn weight() -> Weight {
        T::WeightInfo::on_withdraw()
    }
}
