//! The signatures of root's members, as the chain's events record them.

use codec::{Decode as _, Encode as _};
use frame_system::{EventRecord, Phase};
use jsonrpsee::rpc_params;
use nsn_runtime::{AccountId, Hash, RuntimeEvent};
use pallet_multisig::{Event, Timepoint};
use sp_io::hashing::{blake2_256, twox_128};

use crate::harness::{Node, decoded};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Effect {
    Proposed,
    Approved,
    Executed { is_ok: bool },
    Cancelled,
}

/// A transaction of a member that has changed a proposal.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) block: u64,
    pub(super) member: AccountId,
    pub(super) effect: Effect,
    pub(super) call_hash: [u8; 32],
    /// The proposal's id, as docs/reference/root.md defines it.
    pub(super) id: String,
}

/// The entries of a block, in their order.
pub(super) async fn entries(node: &Node, block: u64) -> Vec<Entry> {
    let key = format!("0x{}", hex::encode([twox_128(b"System"), twox_128(b"Events")].concat()));
    let events =
        node.call("state_getStorage", rpc_params![key, node.block_hash(block).await]).await;
    let records =
        Vec::<EventRecord<RuntimeEvent, Hash>>::decode(&mut &decoded(&events)[..]).unwrap();
    let has_failed = |phase: &Phase| {
        records.iter().filter(|it| it.phase == *phase).any(|it| {
            matches!(
                it.event,
                RuntimeEvent::Sudo(pallet_sudo::Event::Sudid { sudo_result: Err(_) })
            )
        })
    };

    let entry = |record: &EventRecord<RuntimeEvent, Hash>| {
        let RuntimeEvent::Multisig(event) = record.event.clone() else { return None };
        let Phase::ApplyExtrinsic(index) = record.phase else { return None };
        let (member, effect, call_hash, opened) = match event {
            Event::NewMultisig { approving, call_hash, .. } => {
                let opened = Timepoint { height: block.try_into().unwrap(), index };
                (approving, Effect::Proposed, call_hash, opened)
            }
            Event::MultisigApproval { approving, timepoint, call_hash, .. } => {
                (approving, Effect::Approved, call_hash, timepoint)
            }
            Event::MultisigExecuted { approving, timepoint, call_hash, result, .. } => {
                let is_ok = result.is_ok() && !has_failed(&record.phase);
                (approving, Effect::Executed { is_ok }, call_hash, timepoint)
            }
            Event::MultisigCancelled { cancelling, timepoint, call_hash, .. } => {
                (cancelling, Effect::Cancelled, call_hash, timepoint)
            }
            _ => return None,
        };
        let id = hex::encode(&blake2_256(&(call_hash, opened).encode())[..20]);
        Some(Entry { block, member, effect, call_hash, id })
    };
    records.iter().filter_map(entry).collect()
}
