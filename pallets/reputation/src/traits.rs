//! Interfaces for other pallets.

use frame_support::{pallet_prelude::DispatchResult, weights::Weight};

use crate::{Cause, Component, Outcome, OverlayKey};

/// Reads bindings.
pub trait Bindings<AccountId> {
    /// The index of the next binding. Indices are assigned in ascending order, from 0.
    fn next_index() -> u32;

    /// Overlay key and account of the binding `index`; `None` if it does not exist or was
    /// withdrawn. After an unbind request a binding still exists until it is withdrawn. One read.
    fn get(index: u32) -> Option<(OverlayKey, AccountId)>;

    /// Index and account of the binding of `key`; `None` if it is not bound. One read.
    fn find(key: OverlayKey) -> Option<(u32, AccountId)>;
}

/// Reads scores. An implementation without methods limits no loss.
pub trait ScoreReader<AccountId> {
    /// Points that the seeder score of `account` can lose without falling into the graylist. One read.
    ///
    /// The default is `u16::MAX`, whatever [`Self::limit_loss`] returns.
    fn seeder_margin(_account: &AccountId) -> u16 {
        u16::MAX
    }

    /// Limits the loss `delta`, so that it does not move `component` of `account` into the graylist. One read.
    ///
    /// The default limits only losses of the seeder score, by [`Self::seeder_margin`].
    fn limit_loss(account: &AccountId, component: Component, delta: i16) -> i16 {
        match component {
            Component::Seeder => within_margin(delta, Self::seeder_margin(account)),
            Component::Director | Component::Validator => delta,
        }
    }
}

/// The part of `delta` that costs at most `margin` points.
pub(crate) fn within_margin(delta: i16, margin: u16) -> i16 {
    delta.max(0_i16.saturating_sub_unsigned(margin))
}

/// Records which bound keys do not answer. An absence costs once, never graylists, and costs nothing after an
/// unbind request.
pub trait Absences {
    /// Records that `key` was silent in an audit. Returns the part of the loss `delta` that applies to the seeder
    /// score of its account.
    fn note_silence(key: OverlayKey, delta: i16) -> i16;

    /// Ends the absence of `key`, if there is one.
    fn note_presence(key: OverlayKey);

    /// Maximum weight of either call, without the read of the scores.
    fn weight() -> Weight;
}

/// Learns that a binding ends.
pub trait OnWithdraw<AccountId> {
    /// Called while the binding `index` of `key` to `account` is withdrawn.
    ///
    /// # Errors
    /// If the binding is still needed. Then it stays.
    fn on_withdraw(index: u32, key: OverlayKey, account: &AccountId) -> DispatchResult;

    /// Maximum weight of [`Self::on_withdraw`].
    fn weight() -> Weight;
}

impl<AccountId> OnWithdraw<AccountId> for () {
    fn on_withdraw(_: u32, _: OverlayKey, _: &AccountId) -> DispatchResult {
        Ok(())
    }

    fn weight() -> Weight {
        Weight::zero()
    }
}

/// Changes scores. Each call has the weight [`WeightInfo::add`](crate::WeightInfo::add).
///
/// Must not be used in `on_finalize`, since nodes would learn of the change one block late.
pub trait ScoreWriter<AccountId> {
    /// Adds `delta` to `component` of `account`, and clamps the result to `0..=1000`. A `delta` of
    /// 0 has no effect. See [`Outcome`] for the usual amounts.
    fn add(account: &AccountId, component: Component, delta: i16, cause: Cause);

    /// Applies the effect of one `outcome` to the scores of `account`.
    fn record_outcome(account: &AccountId, outcome: Outcome, cause: Cause);
}
