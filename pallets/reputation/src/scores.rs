//! Changes of scores.

use alloc::{collections::BTreeMap, vec::Vec};

use frame_support::{ensure, pallet_prelude::DispatchResult, traits::Get};
use frame_system::pallet_prelude::BlockNumberFor;
use sp_runtime::traits::{CheckedDiv, UniqueSaturatedInto};

use crate::{
    Cause, Component, Config, Earned, Entries, Error, Event, Outcome, Pallet, ScoreReader,
    ScoreWriter, ScoresOf, traits::within_margin,
};

/// Director score below which `record_limited` lowers no account. It lies well above the graylist.
pub const REFEREE_FLOOR: u16 = 300;

/// Like [`Earned::record`], but stops at [`REFEREE_FLOOR`] and leaves graylisted scores as they are.
fn record_limited(earned: &mut Earned, outcome: Outcome, times: u16, day: u16) {
    let scores = earned.scores_on(day);
    let margin = scores.director.saturating_sub(REFEREE_FLOOR);
    let delta = within_margin(outcome.delta_of(times), margin);

    if delta != 0 && !scores.graylisted() {
        earned.apply(Component::Director, delta, day);
    }
}

impl<T: Config> Pallet<T> {
    /// Day of this block, counted from the chain's first day. See `ReputationApi::day`.
    pub fn day() -> u16 {
        let now: BlockNumberFor<T> = frame_system::Pallet::<T>::block_number();
        // `integrity_test` rejects a length of 0.
        now.checked_div(&T::DayLength::get()).unwrap_or_default().unique_saturated_into()
    }

    /// Applies `entries` within the limits of a referee, or none of them.
    pub(crate) fn apply_limited(entries: Entries<T>) -> DispatchResult {
        for (_, outcome, _) in &entries {
            let (component, _) = outcome.effect();
            ensure!(component == Component::Director, Error::<T>::OutcomeNotAllowed);
        }

        Self::apply(entries, record_limited);
        Ok(())
    }

    /// Applies `entries` to the scores, in order. `record` has the parameters of [`Earned::record`].
    pub(crate) fn apply(entries: Entries<T>, record: impl Fn(&mut Earned, Outcome, u16, u16)) {
        // An account with several entries is read and written once, with events for their sum.
        let mut accounts = BTreeMap::<T::AccountId, Vec<(Outcome, u16)>>::new();
        for (account, outcome, times) in entries {
            accounts.entry(account).or_default().push((outcome, times));
        }
        for (account, outcomes) in accounts {
            Self::change(account, Cause::Governance, |earned, day| {
                for (outcome, times) in outcomes {
                    record(earned, outcome, times, day);
                }
            });
        }
    }

    /// Changes the earned scores of `account` with `edit`, which gets them and the current day.
    /// Deposits events if they differ.
    pub(crate) fn change(account: T::AccountId, cause: Cause, edit: impl FnOnce(&mut Earned, u16)) {
        let day = Self::day();
        // For nodes, an account without recorded scores equals one with neutral scores.
        let before = Self::earned(&account);
        let mut after = before;
        edit(&mut after, day);
        if before == after {
            return;
        }
        ScoresOf::<T>::insert(&account, after);
        Self::mark_scores_changed(&account);
        let (old, scores) = (before.scores_on(day), after.scores_on(day));
        Self::deposit_event(Event::ScoresRecorded { account: account.clone(), scores });
        for component in Component::ALL {
            // With the date: a score at its limit keeps its value, but its decay starts anew.
            if before.get(component) == after.get(component) {
                continue;
            }
            let account = account.clone();
            let score = scores.get(component);
            // Both are at most 1,000.
            let change = score.checked_signed_diff(old.get(component)).unwrap_or_default();
            Self::deposit_event(Event::ScoreChanged { account, component, change, score, cause });
        }
    }

    /// Points that `component` of `account` can lose without falling into the graylist.
    fn margin(account: &T::AccountId, component: Component) -> u16 {
        let score = Self::account_scores(account).unwrap_or_default().get(component);
        score.saturating_sub(pallet_reputation_runtime_api::GRAYLIST_BELOW)
    }
}

impl<T: Config> ScoreReader<T::AccountId> for Pallet<T> {
    fn seeder_margin(account: &T::AccountId) -> u16 {
        Self::margin(account, Component::Seeder)
    }

    fn limit_loss(account: &T::AccountId, component: Component, delta: i16) -> i16 {
        within_margin(delta, Self::margin(account, component))
    }
}

impl<T: Config> ScoreWriter<T::AccountId> for Pallet<T> {
    fn add(account: &T::AccountId, component: Component, delta: i16, cause: Cause) {
        if delta != 0 {
            Self::change(account.clone(), cause, |earned, day| earned.apply(component, delta, day));
        }
    }

    fn record_outcome(account: &T::AccountId, outcome: Outcome, cause: Cause) {
        Self::change(account.clone(), cause, |earned, day| earned.record(outcome, 1, day));
    }
}
