//! The checks of `validator note-stalled`.
//!
//! GRANDPA stores the call's number as the end of the old set of voters, so a wrong one cannot be corrected. One
//! that is too high can stop all blocks.

use nsn_runtime::{BlockNumber, Runtime};
use pallet_validators::{Conduct, ConductOf};
use sp_io::hashing::twox_128;

use super::seats::Seats;
use crate::{Error, api::MAX_UNFINALIZED, tx::Chain};

/// What a node shows of a stall.
#[derive(Clone, Debug, Default)]
struct Stall {
    finalized: BlockNumber,
    best: BlockNumber,
    /// The highest finalised block that a validator has reported in its blocks.
    reported: BlockNumber,
    /// Whether an earlier call has yet to show its effect.
    is_noted: bool,
    /// Why the validators of the next session would finalise nothing either.
    risk: Option<String>,
}

/// The number for the call: `given`, or else the node's finalised block. Fails if the call would do harm.
/// `is_forced` leaves only the checks that the number is possible at all.
pub(crate) async fn last_finalized(
    chain: &Chain,
    given: Option<BlockNumber>,
    is_forced: bool,
) -> Result<BlockNumber, Error> {
    let stall = Stall::read(chain).await?;
    let number = given.unwrap_or(stall.finalized);
    stall.check_range(number).map_err(Error::Argument)?;

    match stall.objection(number) {
        Some(reason) if !is_forced => {
            Err(Error::Argument(format!("{reason}; --force signs it anyway")))
        }
        _ => Ok(number),
    }
}

impl Stall {
    async fn read(chain: &Chain) -> Result<Self, Error> {
        let seats = Seats::read(chain, &Default::default()).await?;
        let mut reported = 0;
        for account in &seats.serving {
            let conduct: Option<Conduct> =
                chain.read(&ConductOf::<Runtime>::hashed_key_for(account)).await?;
            reported = reported.max(conduct.map_or(0, |it| it.finalized));
        }

        let finalized = chain.rpc().finalized_header().await?.number;
        let best = chain.rpc().best_header().await?.number;
        let key = |item: &[u8]| [twox_128(b"Grandpa"), twox_128(item)].concat();
        let is_waiting = chain.read::<()>(&key(b"Stalled")).await?.is_some();
        let forced_at: Option<BlockNumber> = chain.read(&key(b"NextForced")).await?;
        let is_recent = forced_at.is_some_and(|at| best < at.saturating_add(MAX_UNFINALIZED));

        Ok(Self {
            finalized,
            best,
            reported,
            is_noted: is_waiting || is_recent,
            risk: seats.risk_of_next_session(),
        })
    }

    fn check_range(&self, number: BlockNumber) -> Result<(), String> {
        let Self { finalized, best, .. } = *self;
        if best.saturating_sub(finalized) <= MAX_UNFINALIZED {
            return Err(format!(
                "blocks are being finalised, the last one is {finalized}: no call is needed"
            ));
        }
        if !(finalized..=best).contains(&number) {
            return Err(format!(
                "block {number} cannot be the last finalised one: this node has finalised block {finalized}, and its newest is {best}"
            ));
        }
        Ok(())
    }

    fn objection(&self, number: BlockNumber) -> Option<String> {
        let Self { finalized, reported, .. } = *self;
        if number > finalized {
            return Some(format!(
                "this node has finalised block {finalized}, not {number}, and a number that is too high stops all blocks: leave it out, or ask the node that has finalised it"
            ));
        }
        if reported > finalized {
            return Some(format!(
                "a validator has finalised block {reported}, and this node only {finalized}: ask the node that has finalised it"
            ));
        }
        if self.is_noted {
            return Some(
                "root has noted the stall already: wait until the next session is a minute old"
                    .into(),
            );
        }
        self.risk.as_ref().map(|risk| format!("{risk}: first remove the lost ones with `nsn-node validator remove`, and wait for two new sessions"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stall() -> Stall {
        Stall { finalized: 100, best: 150, reported: 100, ..Stall::default() }
    }

    #[test]
    fn only_a_possible_end_of_finality_is_signed() {
        let moving = Stall { best: 120, ..stall() };
        assert!(moving.check_range(100).unwrap_err().starts_with("blocks are being"));
        for (number, is_possible) in [(99, false), (100, true), (150, true), (151, false)] {
            assert_eq!(stall().check_range(number).is_ok(), is_possible, "{number}");
        }
    }

    #[test]
    fn each_slip_has_its_remedy() {
        assert_eq!(stall().objection(100), None);
        for (stall, number, remedy) in [
            (stall(), 101, "leave it out"),
            (Stall { reported: 101, ..stall() }, 100, "ask the node"),
            (Stall { is_noted: true, ..stall() }, 100, "wait until"),
            (Stall { risk: Some(String::new()), ..stall() }, 100, "first remove"),
        ] {
            assert!(stall.objection(number).unwrap().contains(remedy), "{stall:?}");
        }
    }
}
