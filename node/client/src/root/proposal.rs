//! A call of a group that waits for approvals.

use codec::{Decode, DecodeLimit as _, Encode as _};
use nsn_runtime::{AccountId, Balance, BlockNumber, Hash, RuntimeCall};
use pallet_multisig::Timepoint;
use sp_io::hashing::{blake2_128, blake2_256, twox_64, twox_128};

use super::group::Group;
use crate::{Error, tx::Chain};

/// Bytes of a call's hash by which people name its proposal. A proposer cannot find two calls with one id.
const ID_BYTES: usize = 20;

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

    pub(crate) fn id(&self) -> String {
        hex::encode(self.call_hash.split_at(ID_BYTES).0)
    }

    /// The call, from the proposer's transaction. The state has only its hash, which proves that the node
    /// shows the right one. `None` if the node lacks the block, or a wallet has proposed only the hash.
    pub(crate) async fn call(&self, chain: &Chain) -> Result<Option<RuntimeCall>, Error> {
        let bytes = chain.call_in_block(self.opened.height, self.opened.index).await?;
        let outer = bytes
            .and_then(|it| RuntimeCall::decode_all_with_depth_limit(MAX_DEPTH, &mut &it[..]).ok());
        let Some(RuntimeCall::Multisig(pallet_multisig::Call::as_multi { call, .. })) = outer
        else {
            return Ok(None);
        };
        Ok(Some(*call).filter(|call| hash_of(call) == self.call_hash))
    }

    pub(crate) fn cancellation(&self, group: &Group) -> RuntimeCall {
        group.cancel(&self.proposer, self.opened, self.call_hash)
    }
}
