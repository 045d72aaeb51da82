//! Conduct of the active validators, and its consequences at the end of each session.
//!
//! A validator without a block in a session is absent, and the others regain reputation. As in audits, an
//! absence costs once, never graylists, and costs nothing after a removal. A validator that is
//! absent for [`Config::MissedSessions`] in a row, or has equivocated, is suspended: it leaves the
//! list, and may return with [`Call::rejoin`](crate::Call::rejoin). At most one is suspended per
//! session, and none if fewer than four would remain, or if finality needs its votes.
//!
//! Nothing is judged while finality stands still. On both sides of a network split, the validators
//! of the other side look absent. GRANDPA finalises blocks on one side at most.

use alloc::vec::Vec;

use codec::{Decode, DecodeWithMemTracking, Encode, MaxEncodedLen};
use frame_support::{ensure, pallet_prelude::DispatchResult, traits::Get};
use frame_system::pallet_prelude::BlockNumberFor;
use pallet_reputation::{Cause, Outcome, ScoreReader, ScoreWriter};
use scale_info::TypeInfo;
use sp_runtime::traits::UniqueSaturatedInto;
use sp_staking::SessionIndex;

use crate::{
    ConductOf, Config, Error, Event, FinalityNoted, Listed, Pallet, SessionLength, Suspended,
};

/// Minimum number of validators after a suspension. Four are the fewest of which one may fail
/// without stopping finality.
const MIN_VALIDATORS: usize = 4;

/// Number of rounds of block authors without a block of its own that make a validator absent, if
/// they take longer than a session.
const ABSENT_ROUNDS: u32 = 4;

/// Number of blocks by which finality may lag behind, beyond one round of block authors.
const FINALITY_LAG: u32 = 20;

/// What the chain has observed of an active validator.
#[derive(Clone, Copy, Debug, Decode, Default, Encode, Eq, MaxEncodedLen, PartialEq, TypeInfo)]
pub struct Conduct {
    /// Its latest block, or the block in which it became active.
    pub authored: u32,
    /// The finalised block that it reported last; 0 if it has not reported any.
    pub finalized: u32,
    /// Successive sessions in which it was absent.
    pub missed: u32,
    /// Session in which an equivocation was proven last.
    pub equivocated: Option<SessionIndex>,
}

impl Conduct {
    /// The fault for which it is suspended at the end of `session`. An equivocation counts for
    /// `limit` sessions, since only one validator is suspended per session.
    fn fault(&self, session: SessionIndex, limit: u32) -> Option<Fault> {
        if self.equivocated.is_some_and(|proven| session.saturating_sub(proven) < limit) {
            Some(Fault::Equivocation)
        } else {
            (self.missed >= limit).then_some(Fault::Absence)
        }
    }
}

/// Reason for a suspension. The worst comes last.
#[derive(
    Clone,
    Copy,
    Debug,
    Decode,
    DecodeWithMemTracking,
    Encode,
    Eq,
    MaxEncodedLen,
    Ord,
    PartialEq,
    PartialOrd,
    TypeInfo,
)]
pub enum Fault {
    /// It authored no block for too long.
    Absence,
    /// It signed two different votes in one GRANDPA round.
    Equivocation,
}

/// Suspension of a validator.
#[derive(Clone, Copy, Debug, Decode, Encode, Eq, MaxEncodedLen, PartialEq, TypeInfo)]
pub struct Suspension {
    /// The reason.
    pub fault: Fault,
    /// First block in which the account may return.
    pub until: u32,
}

/// Whether more than a third of `validators` have reported a finalised block that is recent at
/// block `now`. Finality is only safe if fewer are malicious, so at least one report is true.
///
/// Reports are up to one round of block authors old.
fn is_finality_moving(reports: impl Iterator<Item = u32>, validators: u32, now: u32) -> bool {
    let oldest = now.saturating_sub(validators.saturating_add(FINALITY_LAG));
    reports.filter(|finalized| *finalized > oldest).count() > validators as usize / 3
}

impl<T: Config> Pallet<T> {
    /// Number of the current block. Supports chains of up to 2^32 blocks.
    fn now() -> u32 {
        frame_system::Pallet::<T>::block_number().unique_saturated_into()
    }

    fn session_length() -> u32 {
        SessionLength::<T>::get().unique_saturated_into()
    }

    /// Records the finalised block that the `author` of this block reports.
    pub(crate) fn record_finality(author: Option<T::AccountId>, finalized: u32) -> DispatchResult {
        ensure!(!FinalityNoted::<T>::get(), Error::<T>::AlreadyNoted);
        FinalityNoted::<T>::put(true);
        if let Some(author) = author {
            // In the first block of a session, the author may no longer be active.
            ConductOf::<T>::mutate_extant(author, |conduct| conduct.finalized = finalized);
        }
        Ok(())
    }

    /// Records a proven equivocation of `account`, which is suspended for it if it is active.
    pub fn note_equivocation(account: &T::AccountId) {
        let session = pallet_session::CurrentIndex::<T>::get();
        ConductOf::<T>::mutate_extant(account, |conduct| conduct.equivocated = Some(session));
    }

    /// Begins the records of validators that become active in this block, and removes those of
    /// validators that no longer are.
    pub(crate) fn update_records() {
        let active = pallet_session::Validators::<T>::get();
        let gone: Vec<_> =
            ConductOf::<T>::iter_keys().filter(|account| !active.contains(account)).collect();
        gone.iter().for_each(ConductOf::<T>::remove);
        let authored = Self::now();
        for account in active {
            if !ConductOf::<T>::contains_key(&account) {
                ConductOf::<T>::insert(account, Conduct { authored, ..Conduct::default() });
            }
        }
    }

    /// Changes the scores of the active validators by their conduct in `session`, which ends in
    /// this block, and suspends at most one of them.
    pub(crate) fn judge(session: SessionIndex) {
        let active = pallet_session::Validators::<T>::get();
        let validators = u32::try_from(active.len()).unwrap_or(u32::MAX);
        // In the first session after an upgrade, only those that have authored a block since have a
        // record.
        let records: Vec<_> = active
            .into_iter()
            .filter_map(|account| ConductOf::<T>::get(&account).map(|conduct| (account, conduct)))
            .collect();
        let now = Self::now();
        let reports = records.iter().map(|(_, conduct)| conduct.finalized);
        if !is_finality_moving(reports, validators, now) {
            return;
        }

        let limit = T::MissedSessions::get();
        let patience = Self::session_length().max(validators.saturating_mul(ABSENT_ROUNDS));
        let listed = Listed::<T>::get();
        let mut absent = 0;
        let mut faulty = Vec::new();
        for (account, mut conduct) in records {
            let missed = if now.saturating_sub(conduct.authored) >= patience {
                conduct.missed.saturating_add(1)
            } else {
                T::Reputation::record_outcome(&account, Outcome::SessionServed, Cause::Duty);
                0
            };
            if missed != conduct.missed {
                conduct.missed = missed;
                ConductOf::<T>::insert(&account, conduct);
            }
            if listed.binary_search(&account).is_err() {
                continue;
            }
            if missed == 1 {
                Self::charge_absence(&account);
            }
            absent += usize::from(missed > 0);
            if let Some(fault) = conduct.fault(session, limit) {
                faulty.push((fault, missed, account));
            }
        }
        if !faulty.is_empty() {
            Self::suspend_worst(faulty, absent);
        }
    }

    fn charge_absence(account: &T::AccountId) {
        let (component, loss) = Outcome::SessionMissed.effect();
        let loss = T::Reputation::limit_loss(account, component, loss);
        T::Reputation::add(account, component, loss, Cause::Absence);
    }

    /// Suspends the worst of the `faulty` validators that the others can do without. `absent` is the
    /// number of listed validators that missed the session.
    fn suspend_worst(mut faulty: Vec<(Fault, u32, T::AccountId)>, absent: usize) {
        let mut able = Listed::<T>::get().into_inner();
        able.retain(|account| pallet_session::NextKeys::<T>::contains_key(account));
        let can_leave = |(_, missed, account): &(Fault, u32, T::AccountId)| {
            let remaining = able.len() - usize::from(able.binary_search(account).is_ok());
            // Finality needs more than two thirds of the validators. One that is absent itself does
            // not contribute.
            remaining >= MIN_VALIDATORS && (*missed > 0 || absent <= (remaining - 1) / 3)
        };
        faulty.sort_unstable();
        if let Some((fault, _, account)) = faulty.into_iter().rev().find(can_leave) {
            Self::suspend(account, fault);
        }
    }

    /// Removes `account` from the list for `fault`.
    fn suspend(account: T::AccountId, fault: Fault) {
        Listed::<T>::mutate(|list| list.retain(|other| *other != account));
        // It is active for one more session. If root adds it again, the fault does not count twice.
        ConductOf::<T>::mutate_extant(&account, |conduct| {
            conduct.missed = 0;
            conduct.equivocated = None;
        });
        let length = T::SuspensionLength::get().saturating_mul(Self::session_length());
        let until = Self::now().saturating_add(length);
        Suspended::<T>::insert(&account, Suspension { fault, until });
        Self::deposit_event(Event::ValidatorRemoved { account: account.clone() });
        Self::deposit_event(Event::ValidatorSuspended { account, fault, until });
    }

    /// Puts a suspended `account` back into the list.
    pub(crate) fn end_suspension(account: T::AccountId) -> DispatchResult {
        let suspension = Suspended::<T>::get(&account).ok_or(Error::<T>::NotSuspended)?;
        ensure!(Self::now() >= suspension.until, Error::<T>::StillSuspended);
        Self::add_to_list(account)
    }
}

impl<T: Config> pallet_authorship::EventHandler<T::AccountId, BlockNumberFor<T>> for Pallet<T> {
    fn note_author(author: T::AccountId) {
        ConductOf::<T>::mutate(author, |conduct| {
            conduct.get_or_insert_default().authored = Self::now();
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_third_of_validators_cannot_feign_finality() {
        for validators in 1..=100u32 {
            let liars = (validators - 1) / 3;
            let reports = |truthful: u32, finalized: u32| {
                let lies = (0..liars).map(|_| u32::MAX);
                lies.chain((0..truthful).map(move |_| finalized))
            };
            let honest = validators - liars;
            assert!(!is_finality_moving(reports(honest, 500), validators, 1_000), "{validators}");
            assert!(is_finality_moving(reports(honest, 997), validators, 1_000), "{validators}");
            // Nodes of the first versions report nothing.
            assert!(!is_finality_moving(reports(0, 0), validators, 1_000), "{validators}");
        }
    }

    #[test]
    fn finality_has_not_begun_without_reports() {
        assert!(!is_finality_moving([0; 4].into_iter(), 4, 5));
        assert!(is_finality_moving([1, 1, 0, 0].into_iter(), 4, 5));
    }

    #[test]
    fn equivocation_outweighs_absence_and_expires() {
        let absent = Conduct { missed: 3, ..Conduct::default() };
        assert_eq!(absent.fault(10, 4), None);
        assert_eq!(absent.fault(10, 3), Some(Fault::Absence));
        let equivocator = Conduct { equivocated: Some(10), ..absent };
        assert_eq!(equivocator.fault(12, 3), Some(Fault::Equivocation));
        assert_eq!(equivocator.fault(13, 3), Some(Fault::Absence));
        assert_eq!(equivocator.fault(14, 4), None);
        assert!(Fault::Equivocation > Fault::Absence);
    }
}
