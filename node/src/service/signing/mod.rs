//! Keeps a validator from signing while another machine uses its session keys.
//!
//! An operator moves a validator, and weeks later the old machine reboots. Both would then make blocks and
//! vote, which costs the validator its place. So a node signs at once only if it has made the newest block
//! with its keys itself. Otherwise it listens for one or two rounds of all validators, and ends if another
//! node makes a block with its keys meanwhile.
//!
//! ```text
//! own blocks ── OwnBlockImport ──> database ─┐
//! client, keystore, sync ────────────────────┴─> Input ── Listener (pure) ──> Gate ──> AURA, GRANDPA
//! ```
//!
//! [`votes`] keeps the same node from voting twice after it has lost its database.

mod listener;
mod vote_record;
mod votes;

use std::{
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::{Duration, Instant, UNIX_EPOCH},
};

use codec::{Decode as _, Encode as _};
use jsonrpsee::core::async_trait;
use nsn_runtime::{Hash, opaque::Block};
use sc_client_api::AuxStore as _;
use sc_consensus::{BlockCheckParams, BlockImport, BlockImportParams, ImportResult};
use sp_api::ProvideRuntimeApi as _;
use sp_blockchain::HeaderBackend as _;
use sp_consensus::SyncOracle as _;
use sp_consensus_aura::{
    AuraApi as _, Slot,
    sr25519::{AuthorityId, AuthoritySignature},
};
use sp_timestamp::Timestamp;
use tokio::sync::watch;

use self::listener::{Decision, Input, Listener};
pub(crate) use self::votes::VoteSelector;
pub(super) use self::votes::Voter;
use super::{ending::Ending, health, partial::GrandpaImport};
use crate::client::ChainHandles;

/// Exit status of a validator whose keys another node uses. The systemd unit does not restart it.
const KEYS_IN_USE: u8 = 78;

/// Time between two looks at the chain.
const INTERVAL: Duration = Duration::from_millis(300);

/// Key under which the database has the slot of the last block made here, and the [`FolderId`].
const OWN_BLOCK: &[u8] = b"nsn_own_block";

/// Identifies a folder, but not its copies: inode, and time of creation in nanoseconds (0 if the file
/// system does not know it).
type FolderId = (u64, u128);

fn folder_id(folder: &Path) -> io::Result<FolderId> {
    let metadata = fs::metadata(folder)?;
    let created = metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    Ok((metadata.ino(), created.unwrap_or_default().as_nanos()))
}

/// Open as soon as the validator may sign. Clones share it.
#[derive(Clone, Debug, Default)]
pub(super) struct Gate(watch::Sender<bool>);

impl Gate {
    pub(super) fn open(&self) {
        self.0.send_replace(true);
    }

    pub(super) async fn opened(self) {
        _ = self.0.subscribe().wait_for(|is_open| *is_open).await;
    }
}

/// Imports the blocks that this node makes, and records the last one in the same transaction.
#[derive(Clone)]
pub(super) struct OwnBlockImport {
    import: GrandpaImport,
    folder: FolderId,
}

impl OwnBlockImport {
    /// `folder` has the chain's data.
    pub(super) fn new(import: GrandpaImport, folder: &Path) -> io::Result<Self> {
        Ok(Self { import, folder: folder_id(folder)? })
    }
}

#[async_trait]
impl BlockImport<Block> for OwnBlockImport {
    type Error = <GrandpaImport as BlockImport<Block>>::Error;

    async fn check_block(
        &self,
        block: BlockCheckParams<Block>,
    ) -> Result<ImportResult, Self::Error> {
        self.import.check_block(block).await
    }

    async fn import_block(
        &self,
        mut block: BlockImportParams<Block>,
    ) -> Result<ImportResult, Self::Error> {
        let slot = sc_consensus_aura::find_pre_digest::<Block, AuthoritySignature>(&block.header);
        if let Ok(slot) = slot {
            let record = (*slot, self.folder).encode();
            block.auxiliary.push((OWN_BLOCK.to_vec(), Some(record)));
        }
        self.import.import_block(block).await
    }
}

/// Opens the gate of a validator.
pub(super) struct Guard {
    pub(super) chain: ChainHandles,
    /// Whether the node makes blocks without peers (`--force-authoring`).
    pub(super) is_forced: bool,
    pub(super) gate: Gate,
    pub(super) ending: Ending,
}

impl Guard {
    /// Waits until the validator may sign, or ends the node. `folder` has the chain's data.
    pub(super) async fn run(self, folder: PathBuf) {
        let made_here = self.made_in(&folder);
        let mut listener = Listener::new(self.chain.slot.as_duration());
        let (mut seen, mut newest) = (Hash::zero(), None);
        let mut is_logged = false;
        // An error means that the node stops.
        while let Ok(status) = self.chain.sync.status().await {
            let best = self.chain.client.info().best_hash;
            let authorities: Result<Vec<AuthorityId>, _> =
                self.chain.client.runtime_api().authorities(best);
            let validators =
                authorities.map_or(0, |all| u32::try_from(all.len()).unwrap_or(u32::MAX));
            let is_syncing = self.chain.sync.is_major_syncing() || status.state.is_major_syncing();
            if !is_syncing {
                newest = self.newest(best, seen, validators.saturating_mul(2)).or(newest);
                seen = best;
            }
            let input = Input {
                has_peers: status.num_peers > 0,
                works_alone: self.is_forced || validators == 1,
                is_syncing,
                is_behind: status.best_seen_block.is_some() || status.queued_blocks > 0,
                validators,
                slot: *Slot::from_timestamp(Timestamp::current(), self.chain.slot),
                newest: newest.map(|(slot, _)| slot),
                made_here,
            };
            match listener.decide(&input, Instant::now()) {
                Decision::Sign => return self.gate.open(),
                Decision::End => {
                    let number = newest.map_or(0, |(_, number)| number);
                    return self.ending.end(KEYS_IN_USE, keys_in_use(number));
                }
                Decision::Listen(left) if !is_logged => {
                    tracing::info!(
                        target: "nsn::services",
                        "this node did not make the last block of this validator: it listens for {} s whether another one uses the session keys, and then signs",
                        left.as_secs()
                    );
                    is_logged = true;
                }
                Decision::Listen(_) | Decision::Wait => {}
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Slot of the last block that was made in this folder, not in one that it is a copy of.
    fn made_in(&self, folder: &Path) -> Option<u64> {
        let record = self.chain.client.get_aux(OWN_BLOCK).ok()??;
        let (slot, made_in) = <(u64, FolderId)>::decode(&mut record.as_slice()).ok()?;
        (made_in == folder_id(folder).ok()?).then_some(slot)
    }

    /// Slot and number of the newest block that is signed with this validator's keys, among `depth`
    /// blocks from `best` back to `seen`.
    fn newest(&self, best: Hash, seen: Hash, depth: u32) -> Option<(u64, u32)> {
        let mut hash = best;
        for _ in 0..depth {
            if hash == seen {
                return None;
            }
            let header = self.chain.client.header(hash).ok()??;
            if let Some(slot) = health::own_slot(&self.chain.keystore, &header) {
                return Some((slot, header.number));
            }
            hash = header.parent_hash;
        }
        None
    }
}

fn keys_in_use(number: u32) -> String {
    format!(
        "another node signs with this validator's session keys, for example block #{number}, so this one ends before it votes twice. If the validator has moved, disable this service for good (`systemctl disable --now nsn-node`); otherwise stop the other node and start this one again; see docs/validator.md#two-nodes-with-the-same-keys"
    )
}
