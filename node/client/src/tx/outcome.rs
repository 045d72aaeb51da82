//! Whether a call had an effect, and why not.

use nsn_metadata::{Event, Metadata};
use nsn_runtime::{AccountId, Balance, BlockNumber};
use pallet_multisig::Timepoint;
use sp_core::crypto::Ss58Codec as _;
use sp_io::hashing::twox_128;
use sp_runtime::{DispatchError, DispatchResult, ModuleError};

use super::{
    TRUST_VARIABLE,
    multisig::{self, Approval, Fate},
};
use crate::text::{units, units_left};

const UNREADABLE: CallError = CallError::Unreadable("the outcome of the call, which is in a block");

/// Why a call had no effect, or why that is unknown.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The account cannot pay for the call.
    #[error("{}", too_little(.account, .chain, *.free, *.needed, *.amount))]
    Balance {
        /// The account.
        account: AccountId,
        /// Name of the chain.
        chain: String,
        /// What it has.
        free: Balance,
        /// What it must have: the amount, the fee and the minimum balance.
        needed: Balance,
        /// What the call holds or sends.
        amount: Balance,
    },
    /// The node did not accept the transaction. The text is that of the node.
    #[error("the node refused the transaction: {0}")]
    Refused(String),
    /// The transaction is in a block, but its call failed.
    #[error("the call failed: {name}{}", cure(.name))]
    Failed {
        /// Name of the error, such as `Reputation.KeyAlreadyBound`.
        name: String,
    },
    /// The transaction has approved the call of a multisig, and its proposer has cancelled that in the same block.
    #[error("the call was not executed: its proposer has cancelled it just after your approval")]
    Cancelled,
    /// No block contains the transaction, and none can any more.
    #[error(
        "no block took the transaction while it was valid, and none can any more: run `nsn-node doctor` on the node, and try again"
    )]
    NotIncluded,
    /// Another transaction has used the nonce, so this one can never take effect.
    #[error(
        "another transaction of the account took the place of this one, which had no effect: try again"
    )]
    Displaced,
    /// The node shows another transaction with the nonce, whose signature proves nothing.
    #[error(
        "the node says that another transaction of the account took the place of this one, but does not prove it, so the call may still take effect: look at another node before you try again"
    )]
    Unproven,
    /// Another command of this machine does not release the account's next nonce.
    #[error(
        "another command of this account on this machine does not finish, so the call was not sent: end that command, and try again"
    )]
    NoTurn,
    /// No block contains the transaction yet.
    #[error(
        "the chain stands still or the node is cut off, and the call may still take effect later{}: run `nsn-node doctor` on the node, and look before you try again",
        deadline(*.last)
    )]
    Open {
        /// Last block that can contain it.
        last: BlockNumber,
    },
    /// The node did not say what became of the transaction.
    #[error(
        "the connection to the node was lost, and the call may still take effect: look before you try again"
    )]
    ConnectionLost,
    /// The chain's runtime is newer than this program.
    #[error(
        "cannot read {0}, since the chain's runtime is another one than this program knows: use the nsn-node of the chain's nodes"
    )]
    Unreadable(&'static str),
    /// The chain's runtime lacks something that the command needs.
    #[error("this command does not work on this chain: {0}")]
    Metadata(#[from] nsn_metadata::Error),
    /// The chain's transactions have this extension, whose values this program does not know.
    #[error(
        "cannot sign with the chain's transaction extension {0:?}: use a wallet, with --print-call"
    )]
    Extension(String),
    /// A node on another machine describes other transactions than those of an NSN chain.
    #[error(
        "nothing was signed, since the node describes other transactions than those of an NSN chain, and a false description could get any call signed: use a node on this machine, or set {TRUST_VARIABLE}=1 if you trust this one"
    )]
    Untrusted,
}

impl CallError {
    /// Whether the node says that a transaction in a block or in its pool has the nonce.
    pub(super) fn is_nonce_taken(&self) -> bool {
        self.is_refused_for(&["is outdated", "too low priority"])
    }

    /// Whether the node's pool may still check against an old block, as after the initial synchronisation. From
    /// there the era begins at another block, whose hash is part of what is signed.
    pub(super) fn is_era_unknown(&self) -> bool {
        self.is_refused_for(&["ancient birth block", "bad signature", "State already discarded"])
    }

    fn is_refused_for(&self, causes: &[&str]) -> bool {
        matches!(self, Self::Refused(reason) if causes.iter().any(|cause| reason.contains(cause)))
    }
}

/// Until when a call may take effect, if its last block is known.
fn deadline(last: BlockNumber) -> String {
    match last {
        BlockNumber::MAX => String::new(),
        last => format!(", until block {last} is final"),
    }
}

/// Storage key of a block's events.
pub(super) fn events_key() -> Vec<u8> {
    [twox_128(b"System"), twox_128(b"Events")].concat()
}

/// Checks by the events of a block that the call of the transaction at `position` succeeded, and each call that it
/// makes for another origin. Returns its approval, if it has signed the call of a multisig that goes on waiting.
pub(super) fn check(
    metadata: &Metadata,
    events: &[u8],
    position: Timepoint<BlockNumber>,
) -> Result<Option<Approval>, CallError> {
    let events = metadata.events(events).map_err(|_| UNREADABLE)?;
    check_results(metadata, &events, position.index)?;

    match multisig::fate(&events, position).map_err(|_| UNREADABLE)? {
        None => Ok(None),
        Some(Fate::Waiting(approval)) => Ok(Some(approval)),
        Some(Fate::Executed { index }) => check_results(metadata, &events, index).map(|()| None),
        Some(Fate::Cancelled) => Err(CallError::Cancelled),
    }
}

/// Fails if an event of the transaction number `index` reports an error. A rejected runtime counts as one, though
/// its call succeeds.
fn check_results(metadata: &Metadata, events: &[Event<'_>], index: u32) -> Result<(), CallError> {
    let own = || events.iter().filter(|event| event.extrinsic == Some(index));
    // A handover also cancels the old root's calls, some of which may have ended meanwhile.
    let is_handover = own().any(|event| (event.pallet, event.name) == ("Sudo", "KeyChanged"));
    let decisive = own().filter(|event| !(is_handover && event.name == "SudoAsDone"));

    let results: Vec<_> =
        decisive.filter_map(result).collect::<Result<_, _>>().map_err(|_| UNREADABLE)?;
    let result = results.into_iter().reduce(Result::and).ok_or(UNREADABLE)?;
    result.map_err(|error| CallError::Failed { name: name(metadata, error) })
}

/// The result of a call, if this event decides it.
fn result(event: &Event<'_>) -> Option<Result<DispatchResult, nsn_metadata::Error>> {
    match (event.pallet, event.name) {
        ("System", "ExtrinsicSuccess") => Some(Ok(Ok(()))),
        ("System", "ExtrinsicFailed") => Some(event.field("dispatch_error").map(Err)),
        ("System", "RejectedInvalidAuthorizedUpgrade")
        | ("Utility", "BatchInterrupted" | "ItemFailed") => Some(event.field("error").map(Err)),
        ("Sudo", "Sudid" | "SudoAsDone") => Some(event.field("sudo_result")),
        ("Multisig", "MultisigExecuted")
        | ("Proxy", "ProxyExecuted")
        | ("Utility", "DispatchedAs") => Some(event.field("result")),
        _ => None,
    }
}

/// Name of an error: `Reputation.KeyAlreadyBound`, `Token.FundsUnavailable`, `BadOrigin`.
fn name(metadata: &Metadata, error: DispatchError) -> String {
    if let DispatchError::Module(ModuleError { index, error: [variant, ..], .. }) = error
        && let Some(name) = metadata.error_name(index, variant)
    {
        return name;
    }
    format!("{error:?}").replace('(', ".").replace(')', "")
}

/// What to do about an error, if its name does not say it.
fn cure(name: &str) -> &'static str {
    match name {
        "Sudo.RequireSudo" => "; only the chain's root account can do this",
        "Validators.NoSessionKeys" => {
            "; the account registers them with `nsn-node validator set-keys`"
        }
        "Multisig.NoTimepoint" | "Multisig.UnexpectedTimepoint" | "Multisig.WrongTimepoint" => {
            "; another member has signed or cancelled the call meanwhile: see `nsn-node root show`"
        }
        "Proxy.NotFound" => {
            "; a proxy that the call names has ended meanwhile: repeat the command that has made the call"
        }
        "Session.InvalidProof" => "; the session keys were made for another account",
        "Catalogue.NoRoom" => {
            "; half of the room that storage nodes have for so many copies is promised already: try later, or with fewer copies"
        }
        "Catalogue.AlreadyLinked" => "; a film has one link, which `nsn-node link list` shows",
        "Catalogue.BadSize" => "; the content is empty or larger than the limit of 64 GiB",
        "Catalogue.BadTime" => "; the paid time would end more than 104 weeks ahead: lower --weeks",
        "Catalogue.NotBound" => "; `nsn-node peer bind` binds the node to the account",
        "Catalogue.Graylisted" => "; the account's reputation is too low for a storage node",
        "Catalogue.AlreadyRegistered" => {
            "; the node has at least that capacity already: to lower it, run `nsn-node storage retire` first"
        }
        "Catalogue.NotRegistered" => "; the node is no storage node",
        "Catalogue.StillServing" => {
            "; that works some days after `nsn-node storage retire`, when `storage claim` returns the deposit"
        }
        "Catalogue.NothingToClaim" => {
            "; the rent of a week can be claimed after its end, and the deposit is returned some days after `nsn-node storage retire`"
        }
        _ => "",
    }
}

fn too_little(
    account: &AccountId,
    chain: &str,
    free: Balance,
    needed: Balance,
    amount: Balance,
) -> String {
    let amount = match amount {
        0 => String::new(),
        amount => format!("{} for the call, the rest ", units(amount)),
    };
    format!(
        "{} has {} UNIT on the chain {chain:?}, and needs {}: {amount}for the fee and the minimum balance. Send it at least {} UNIT",
        account.to_ss58check(),
        units_left(free),
        units(needed),
        units(needed.saturating_sub(free)),
    )
}

#[cfg(test)]
mod tests {
    use codec::Encode as _;
    use frame_system::{EventRecord, Phase};
    use nsn_runtime::{Hash, Runtime, RuntimeEvent, UNIT};

    use super::*;
    use crate::tx::format::tests::{SHIFT, changed, move_pallets, own};

    fn record((index, event): (u32, RuntimeEvent)) -> EventRecord<RuntimeEvent, Hash> {
        EventRecord { phase: Phase::ApplyExtrinsic(index), event, topics: vec![Hash::zero()] }
    }

    fn at(index: u32) -> Timepoint<BlockNumber> {
        Timepoint { height: 9, index }
    }

    fn success() -> RuntimeEvent {
        frame_system::Event::ExtrinsicSuccess { dispatch_info: Default::default() }.into()
    }

    fn failed(dispatch_error: DispatchError) -> RuntimeEvent {
        let dispatch_info = Default::default();
        RuntimeEvent::System(frame_system::Event::ExtrinsicFailed { dispatch_error, dispatch_info })
    }

    fn sudid(error: DispatchError) -> RuntimeEvent {
        RuntimeEvent::Sudo(pallet_sudo::Event::Sudid { sudo_result: Err(error) })
    }

    #[test]
    fn error_of_the_own_transaction_is_named() {
        let bound = pallet_reputation::Error::<Runtime>::KeyAlreadyBound.into();
        let missing = pallet_validators::Error::<Runtime>::NoSessionKeys.into();
        let funds = DispatchError::Token(sp_runtime::TokenError::FundsUnavailable);
        let rejected = frame_system::Event::RejectedInvalidAuthorizedUpgrade {
            code_hash: Default::default(),
            error: frame_system::Error::<Runtime>::SpecVersionNeedsToIncrease.into(),
        };
        let events = [
            (0, success()),
            (1, failed(bound)),
            (2, sudid(missing)),
            (2, success()),
            (3, failed(funds)),
            (4, failed(DispatchError::BadOrigin)),
            (5, RuntimeEvent::System(rejected)),
            (5, success()),
        ];
        let events = events.map(record).as_slice().encode();
        let metadata = own().metadata;
        let text = |index| check(&metadata, &events, at(index)).map_err(|error| error.to_string());
        assert_eq!(text(0), Ok(None));
        for (index, name) in [
            (1, "Reputation.KeyAlreadyBound"),
            (2, "Validators.NoSessionKeys; the account registers them"),
            (3, "Token.FundsUnavailable"),
            (4, "BadOrigin"),
            (5, "System.SpecVersionNeedsToIncrease"),
        ] {
            let error = text(index).unwrap_err();
            assert!(error.contains(name), "{error}");
        }
        assert!(matches!(check(&metadata, &events, at(6)), Err(CallError::Unreadable(_))));
    }

    /// The outcome of the first of some transactions that succeed, each with these further events.
    fn first_of(transactions: &[&[RuntimeEvent]]) -> Result<Option<Approval>, String> {
        let records = (0..).zip(transactions).flat_map(|(index, events)| {
            events.iter().cloned().chain([success()]).map(move |event| record((index, event)))
        });
        let events = records.collect::<Vec<_>>().encode();
        check(&own().metadata, &events, at(0)).map_err(|error| error.to_string())
    }

    #[test]
    fn approval_shares_the_fate_of_its_own_proposal() {
        use pallet_multisig::Event;

        let (approving, multisig) = (AccountId::from([1; 32]), AccountId::from([2; 32]));
        let (call_hash, opened) = ([3; 32], Timepoint { height: 5, index: 2 });
        let executed = |timepoint, result| -> RuntimeEvent {
            let (approving, multisig) = (approving.clone(), multisig.clone());
            Event::MultisigExecuted { approving, timepoint, multisig, call_hash, result }.into()
        };
        let (member, group) = (approving.clone(), multisig.clone());
        let new = [Event::NewMultisig { approving: member, multisig: group, call_hash }.into()];
        let (member, group) = (approving.clone(), multisig.clone());
        let approval = Event::MultisigApproval {
            approving: member,
            timepoint: opened,
            multisig: group,
            call_hash,
        };
        let approval = [approval.into()];
        let (member, group) = (approving.clone(), multisig.clone());
        let cancelled = Event::MultisigCancelled {
            cancelling: member,
            timepoint: opened,
            multisig: group,
            call_hash,
        };

        assert_eq!(first_of(&[&new]), Ok(Some(Approval { opened: at(0), is_first: true })));
        let waiting = Ok(Some(Approval { opened, is_first: false }));
        assert_eq!(first_of(&[&approval]), waiting);
        assert_eq!(first_of(&[&approval, &[executed(at(7), Ok(()))]]), waiting);
        assert_eq!(first_of(&[&[executed(opened, Ok(()))], &new]), Ok(None));
        assert_eq!(first_of(&[&approval, &[executed(opened, Ok(()))], &new]), Ok(None));
        let failure = [executed(opened, Err(DispatchError::BadOrigin))];
        assert!(first_of(&[&approval, &failure]).unwrap_err().contains("BadOrigin"));
        assert!(first_of(&[&approval, &[cancelled.into()]]).unwrap_err().contains("cancelled"));
    }

    #[test]
    fn failed_step_fails_the_call_except_in_a_handover() {
        let error = DispatchError::BadOrigin;
        let step: RuntimeEvent = pallet_sudo::Event::SudoAsDone { sudo_result: Err(error) }.into();
        let interrupted = pallet_utility::Event::BatchInterrupted { index: 1, error }.into();
        let proxied = pallet_proxy::Event::ProxyExecuted { result: Err(error) }.into();
        for event in [step.clone(), interrupted, proxied] {
            assert!(first_of(&[&[event]]).unwrap_err().contains("BadOrigin"));
        }

        let handover = pallet_sudo::Event::KeyChanged { old: None, new: [1; 32].into() }.into();
        assert_eq!(first_of(&[&[step, handover]]), Ok(None));
    }

    #[test]
    fn missing_money_is_stated_in_units() {
        let account = sp_keyring::Sr25519Keyring::Bob.to_account_id();
        let text = |free, needed, amount| {
            let (account, chain) = (account.clone(), "My chain".to_owned());
            CallError::Balance { account, chain, free, needed, amount }.to_string()
        };
        let error = text(UNIT * 5 / 2 + 7, 10 * UNIT + 1_234_567_890, 10 * UNIT);
        assert!(
            error.contains("has 2.5 UNIT on the chain \"My chain\", and needs 10.002"),
            "{error}"
        );
        assert!(
            error.contains("10 for the call") && error.contains("at least 7.502 UNIT"),
            "{error}"
        );
        assert!(!text(0, UNIT / 500, 0).contains("call"));
    }

    #[test]
    fn events_of_unknown_pallets_are_skipped() {
        let format = changed(|metadata| {
            move_pallets(metadata);
            metadata.pallets.last_mut().unwrap().name = "Unknown".into();
        });
        let unknown = pallet_catalogue::Event::ContentTakenDown { number: 1, id: [2; 32] };

        let mut events = codec::Compact(2_u32).encode();
        for event in [unknown.into(), failed(DispatchError::BadOrigin)] {
            let mut record = record((0, event)).encode();
            // The index of the pallet follows the phase.
            record[5] += SHIFT;
            events.extend(record);
        }

        assert!(matches!(check(&format.metadata, &events, at(0)), Err(CallError::Failed { .. })));
        for len in 0..events.len() {
            assert!(matches!(
                check(&format.metadata, &events[..len], at(0)),
                Err(CallError::Unreadable(_))
            ));
        }
    }
}
