//! A call of a group that waits for approvals.

use codec::{Decode, DecodeLimit as _, Encode as _};
use nsn_runtime::{AccountId, Balance, BlockNumber, Hash, RuntimeCall};
use pallet_multisig::Timepoint;
use sp_io::hashing::{blake2_128, blake2_256, twox_64, twox_128};
use sp_runtime::Weight;

use super::group::Group;
use crate::{Error, tx::Chain};

/// Bytes of the hash by which people name a proposal. A proposer cannot find two calls with one id.
pub(crate) const ID_BYTES: usize = 20;

/// The weight limit in a proposer's transaction, where it has no effect. 0.4.0 and wallets state the call's weight
/// there, so this value marks the proposals that no id of 0.4.0 may name.
pub(super) const PROPOSER_WEIGHT: Weight = Weight::zero();

/// Maximum nesting of a proposed call.
const MAX_DEPTH: u32 = 32;

/// An entry of the multisig pallet.
#[derive(Decode)]
pub(crate) struct Proposal {
    /// Block and index of the proposer's transaction.
    pub(crate) opened: Timepoint<BlockNumber>,
    _deposit: Balance,
    pub(crate) proposer: AccountId,
    pub(crate) approvals: Vec<AccountId>,
    #[codec(skip)]
    pub(crate) call_hash: [u8; 32],
}

/// What the proposer's transaction adds to a proposal.
pub(crate) struct Details {
    /// The id that commands print. A call that 0.4.0 or a wallet has proposed keeps the id of 0.4.0, which its
    /// proposer may have passed on.
    pub(crate) id: String,
    /// `None` if the node lacks the block, or a wallet has proposed only the hash.
    pub(crate) call: Option<RuntimeCall>,
}

/// The id of one proposal of a call. It covers the timepoint, so that an equal call gets another one.
pub(crate) fn unique_id(call_hash: [u8; 32], opened: Timepoint<BlockNumber>) -> String {
    hex::encode(blake2_256(&(call_hash, opened).encode()).split_at(ID_BYTES).0)
}

pub(crate) fn hash_of(call: &RuntimeCall) -> [u8; 32] {
    blake2_256(&call.encode())
}

/// The beginning of the storage keys of a group's proposals.
fn prefix(group: &Group) -> Vec<u8> {
    let account = group.account().encode();
    [&twox_128(b"Multisig")[..], &twox_128(b"Multisigs"), &twox_64(&account), &account].concat()
}

impl Proposal {
    /// Reads a proposal at a block, or at the best one.
    pub(crate) async fn read(
        chain: &Chain,
        group: &Group,
        call_hash: [u8; 32],
        at: Option<Hash>,
    ) -> Result<Option<Self>, Error> {
        let key = [&prefix(group)[..], &blake2_128(&call_hash), &call_hash].concat();
        Ok(chain.rpc().read(&key, at).await?.map(|proposal| Self { call_hash, ..proposal }))
    }

    /// All proposals of a group, oldest first.
    pub(crate) async fn list(chain: &Chain, group: &Group) -> Result<Vec<Self>, Error> {
        let mut proposals = Vec::new();
        for call_hash in chain.rpc().key_endings(&prefix(group)).await? {
            proposals.extend(Self::read(chain, group, call_hash, None).await?);
        }
        proposals.sort_by_key(|it| (it.opened.height, it.opened.index));
        Ok(proposals)
    }

    pub(crate) fn unique_id(&self) -> String {
        unique_id(self.call_hash, self.opened)
    }

    /// The id of 0.4.0, which all proposals of a call share.
    pub(crate) fn call_id(&self) -> String {
        hex::encode(self.call_hash.split_at(ID_BYTES).0)
    }

    /// Reads the proposer's transaction. The state has only the call's hash, which proves that the node shows the
    /// right one.
    pub(crate) async fn details(&self, chain: &Chain) -> Result<Details, Error> {
        let Some(bytes) = chain.call_in_block(self.opened.height, self.opened.index).await? else {
            return Ok(Details { id: self.unique_id(), call: None });
        };
        Ok(match RuntimeCall::decode_all_with_depth_limit(MAX_DEPTH, &mut &bytes[..]) {
            Ok(RuntimeCall::Multisig(pallet_multisig::Call::as_multi {
                call, max_weight, ..
            })) if hash_of(&call) == self.call_hash => {
                let is_marked = max_weight == PROPOSER_WEIGHT;
                let id = if is_marked { self.unique_id() } else { self.call_id() };
                Details { id, call: Some(*call) }
            }
            _ => Details { id: self.call_id(), call: None },
        })
    }

    /// Whether a further signature of `member` would change nothing.
    pub(crate) fn is_signed_by(&self, member: &AccountId, group: &Group) -> bool {
        self.approvals.contains(member) && self.approvals.len() < usize::from(group.threshold)
    }

    pub(crate) fn cancellation(&self, group: &Group) -> RuntimeCall {
        group.cancel(&self.proposer, self.opened, self.call_hash)
    }
}
