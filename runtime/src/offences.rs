//! Reports of GRANDPA equivocations, and their penalty.
//!
//! A node that sees two different votes of one validator in the same GRANDPA round submits both to
//! the runtime, with a key ownership proof, in an unsigned transaction that is not propagated.
//! [`pallet_grandpa`] checks the signatures, the set and the session. [`pallet_offences`] stores
//! the offence, so that it counts once. This module applies the penalty: it lowers the validator
//! score of the account, and [`pallet_validators`] suspends it at the end of the session. There is
//! no reward for the reporter.

use alloc::{vec, vec::Vec};

use frame_support::weights::Weight;
use frame_system::offchain::{CreateBare, CreateTransactionBase};
use pallet_reputation::MIN_SCORE;
use pallet_session::historical::IdentificationTuple;
use sp_runtime::Perbill;
use sp_staking::offence::{Offence, OffenceDetails, OffenceError, OnOffenceHandler, ReportOffence};

use crate::{
    AccountId, Offences, Reputation, Runtime, RuntimeCall, UncheckedExtrinsic, Validators,
};

/// A validator's account and its full identification.
type Offender = IdentificationTuple<Runtime>;

/// Handles offences with a valid proof. If `Offences` accepts an offence as new, `Reputation` and
/// `Validators` apply its penalty.
///
/// `Offences` could call `Reputation` itself, through its `OnOffenceHandler`. But with each new
/// offender it also passes the earlier ones of the same round, since it is designed for slashes
/// that grow with the number of offenders. Each offender would then be penalised repeatedly.
pub struct EquivocationPenalty;

impl EquivocationPenalty {
    /// Whether another offence can still lower the score of `offender`. This also limits the
    /// storage of `Offences`: otherwise a validator could equivocate in any number of rounds to
    /// fill the state with reports against itself.
    fn can_be_penalised((account, ()): &Offender) -> bool {
        Reputation::account_scores(account).is_none_or(|scores| scores.validator > MIN_SCORE)
    }
}

impl<O: Offence<Offender>> ReportOffence<AccountId, Offender, O> for EquivocationPenalty {
    fn report_offence(reporters: Vec<AccountId>, offence: O) -> Result<(), OffenceError> {
        let offenders = offence.offenders();
        if !offenders.iter().any(Self::can_be_penalised) {
            return Err(OffenceError::DuplicateReport);
        }
        let session = offence.session_index();
        let fractions = vec![Perbill::one(); offenders.len()];
        let details: Vec<_> = offenders
            .into_iter()
            .map(|offender| OffenceDetails { offender, reporters: reporters.clone() })
            .collect();
        <Offences as ReportOffence<_, _, O>>::report_offence(reporters, offence)?;
        let _: Weight = Reputation::on_offence(&details, &fractions, session);
        for OffenceDetails { offender: (account, ()), .. } in &details {
            Validators::note_equivocation(account);
        }
        Ok(())
    }

    fn is_known_offence(offenders: &[Offender], slot: &O::Slot) -> bool {
        !offenders.iter().any(Self::can_be_penalised)
            || <Offences as ReportOffence<_, _, O>>::is_known_offence(offenders, slot)
    }
}

impl<LocalCall> CreateTransactionBase<LocalCall> for Runtime
where
    RuntimeCall: From<LocalCall>,
{
    type Extrinsic = UncheckedExtrinsic;
    type RuntimeCall = RuntimeCall;
}

impl<LocalCall> CreateBare<LocalCall> for Runtime
where
    RuntimeCall: From<LocalCall>,
{
    fn create_bare(call: RuntimeCall) -> UncheckedExtrinsic {
        UncheckedExtrinsic::new_bare_legacy(call)
    }
}
