//! A copy of a chain's whole state, fetched over JSON-RPC, on which a new runtime is tried.

use std::collections::BTreeMap;

use codec::Encode as _;
use jsonrpsee::rpc_params;
use nsn_metadata::Metadata;
use nsn_runtime::{AccountId, Balance, BlockNumber, Hash, Header, Runtime, UNIT};
use serde::Deserialize;
use sp_core::{Bytes, Pair as _, sr25519, storage::well_known_keys::CODE};
use sp_runtime::generic::Era;

use super::{
    AccountInfo, CallError, Chain, Signer,
    format::{Format, Terms},
};
use crate::{
    Error,
    progress::Bar,
    rpc::MAX_KEYS,
    slots::made_ms,
    text::{count, size},
};

/// What the account of [`Snapshot::add_signer`] has for its fee.
const TRIAL_BALANCE: Balance = 1_000 * UNIT;

const FETCHING: &str = "fetching the chain's state";

/// The state after a block, and what the next block needs. It is held in memory.
pub struct Snapshot {
    /// Hash of block 0.
    pub genesis: Hash,
    /// Header of the block.
    pub header: Header,
    /// Slot of the block.
    pub slot: u64,
    /// Length of a slot in milliseconds.
    pub slot_ms: u64,
    /// Number of the last finalised block.
    pub finalized: BlockNumber,
    /// All keys and values, but not the runtime's code.
    pub entries: BTreeMap<Vec<u8>, Vec<u8>>,
}

/// An element of the answer of `state_queryStorageAt`.
#[derive(Deserialize)]
struct ChangeSet {
    changes: Vec<(Bytes, Option<Bytes>)>,
}

impl Snapshot {
    /// Adds an account with money to the copy, and signs with it the call that authorises a runtime, as the commands
    /// would for a runtime with this encoded metadata and these versions. Returns the account and the transaction.
    ///
    /// # Errors
    /// If this program cannot sign for that runtime.
    pub fn add_signer(
        &mut self,
        metadata: &[u8],
        spec_version: u32,
        transaction_version: u32,
    ) -> Result<(AccountId, Vec<u8>), CallError> {
        let signer = Signer::new(sr25519::Pair::from_seed(&rand::random()));
        let mut info = AccountInfo { providers: 1, ..AccountInfo::default() };
        info.data.free = TRIAL_BALANCE;
        let key = frame_system::Account::<Runtime>::hashed_key_for(signer.account());
        self.entries.insert(key, info.encode());

        let metadata =
            Metadata::decode(metadata).map_err(|_| CallError::Unreadable("the metadata"))?;
        let format = Format { metadata, is_trusted: true };
        let genesis = self.genesis;
        let terms = Terms {
            genesis,
            spec_version,
            transaction_version,
            nonce: 0,
            era: Era::Immortal,
            era_block: genesis,
        };
        let call = frame_system::Call::authorize_upgrade { code_hash: Hash::zero() };
        let call = format.call(&pallet_sudo::Call::sudo { call: Box::new(call.into()) }.into())?;
        Ok((signer.account().clone(), format.sign(&signer, &call, &terms)?.bytes))
    }
}

impl Chain {
    /// Fetches the state of the best block, and shows the progress.
    ///
    /// # Errors
    /// [`Error::Refused`] if the node does not give its state, or has discarded it meanwhile. Another one if the
    /// node stops answering.
    pub async fn snapshot(&self) -> Result<Snapshot, Error> {
        let finalized = self.rpc.finalized_header().await?.number;
        let header = self.rpc.best_header().await?;
        let at = header.hash();
        // A proxy may refuse the method in any way.
        let mut keys = self.keys_after(None, at).await.map_err(|error| match error {
            Error::Refused(_) => error,
            other => Error::Refused(other.to_string()),
        })?;

        let mut bar = Bar::new(FETCHING, false);
        let mut entries = BTreeMap::new();
        let mut bytes = 0;
        while let Some(last) = keys.last().cloned() {
            keys.retain(|key| key.0 != CODE);
            for (key, value) in self.values(&keys, at).await? {
                bytes += (key.len() + value.len()) as u64;
                entries.insert(key, value);
            }
            bar.count(&format!(
                "{FETCHING}: {}, {}",
                count(entries.len() as u64, "key"),
                size(bytes)
            ));
            keys = self.keys_after(Some(&last), at).await?;
            // Ends also at a node that repeats a page.
            keys.retain(|key| *key > last);
        }
        bar.finish();

        let slot_ms = self.slot_ms;
        let slot = made_ms(&header, slot_ms).unwrap_or_default() / slot_ms;
        Ok(Snapshot { genesis: self.genesis, header, slot, slot_ms, finalized, entries })
    }

    async fn keys_after(&self, last: Option<&Bytes>, at: Hash) -> Result<Vec<Bytes>, Error> {
        self.rpc.call("state_getKeysPaged", rpc_params!["0x", MAX_KEYS, last, at]).await
    }

    /// The keys with their values. A request that fails is halved, since its answer may have been too long.
    async fn values(&self, keys: &[Bytes], at: Hash) -> Result<Vec<(Vec<u8>, Vec<u8>)>, Error> {
        let mut entries = Vec::new();
        let mut parts = vec![keys];
        while let Some(part) = parts.pop() {
            let answer: Result<Vec<ChangeSet>, _> =
                self.rpc.call("state_queryStorageAt", rpc_params![part, at]).await;
            match answer {
                Ok(sets) => {
                    let changes = sets.into_iter().flat_map(|set| set.changes);
                    entries.extend(changes.filter_map(|(key, value)| Some((key.0, value?.0))));
                }
                Err(Error::Refused(_)) if part.len() > 1 => {
                    parts.extend(<[_; 2]>::from(part.split_at(part.len() / 2)));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(entries)
    }
}
