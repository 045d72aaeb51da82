//! What became of the call of a multisig that a transaction has signed, by the events of its block.
//!
//! The state cannot tell: an executed call and a cancelled one both leave no entry, and an equal call may have a
//! new one.

use nsn_metadata::{Error, Event};
use nsn_runtime::{AccountId, BlockNumber};
use pallet_multisig::Timepoint;

/// A signature under the call of a multisig that goes on waiting.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Approval {
    /// Block and index of the proposer's transaction.
    pub(crate) opened: Timepoint<BlockNumber>,
    /// Whether this signature has proposed the call.
    pub(crate) is_first: bool,
}

/// The state of an approved call at the end of the block.
pub(super) enum Fate {
    Waiting(Approval),
    /// The transaction with this index has executed it.
    Executed {
        index: u32,
    },
    Cancelled,
}

/// The fate of the call that the transaction at `position` has approved. `None` if it has approved none, or has
/// executed it.
pub(super) fn fate(
    events: &[Event<'_>],
    position: Timepoint<BlockNumber>,
) -> Result<Option<Fate>, Error> {
    let of_multisigs = || events.iter().filter(|event| event.pallet == "Multisig");
    // The events of an executed call come before that of its execution.
    let Some(own) = of_multisigs().rfind(|event| event.extrinsic == Some(position.index)) else {
        return Ok(None);
    };
    let approval = match own.name {
        "NewMultisig" => Approval { opened: position, is_first: true },
        "MultisigApproval" => Approval { opened: own.field("timepoint")?, is_first: false },
        _ => return Ok(None),
    };

    for event in of_multisigs() {
        let end = match (event.name, event.extrinsic) {
            ("MultisigExecuted", Some(index)) => Fate::Executed { index },
            ("MultisigCancelled", _) => Fate::Cancelled,
            _ => continue,
        };
        let opened: Timepoint<BlockNumber> = event.field("timepoint")?;
        if opened == approval.opened && subject(event)? == subject(own)? {
            return Ok(Some(end));
        }
    }
    Ok(Some(Fate::Waiting(approval)))
}

/// The multisig and the hash of the call that an event concerns.
fn subject(event: &Event<'_>) -> Result<(AccountId, [u8; 32]), Error> {
    Ok((event.field("multisig")?, event.field("call_hash")?))
}
