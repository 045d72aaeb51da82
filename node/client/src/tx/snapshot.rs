//! Fetches the whole state of a chain over JSON-RPC.

use std::collections::BTreeMap;

use jsonrpsee::rpc_params;
use nsn_runtime::{BlockNumber, Hash, Header};
use serde::Deserialize;
use sp_core::{Bytes, storage::well_known_keys::CODE};

use super::Chain;
use crate::{
    Error,
    progress::Bar,
    rpc::MAX_KEYS,
    slots::made_ms,
    text::{count, size},
};

const FETCHING: &str = "fetching the chain's state";

/// The state after a block, and what the next block needs. It is held in memory.
pub struct Snapshot {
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
        Ok(Snapshot { header, slot, slot_ms, finalized, entries })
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
