//! Data of one block's state, as readers see it.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, OnceLock},
};

use codec::Encode as _;
use pallet_reputation_runtime_api::{Earned, OverlayKey, PeerChange, PeerEarned, Scores};

use super::{decay, table::Table};

/// Number and hash of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockRef {
    /// Height; 0 for genesis.
    pub number: u32,
    /// Hash of the header.
    pub hash: nsn_types::Hash,
}

impl BlockRef {
    /// No block. Used where no state was read yet.
    pub const NONE: Self = Self { number: 0, hash: nsn_types::Hash::zero() };
}

/// Differences from a table: the earned scores of a key, or `None` if it is not bound.
type Delta = HashMap<OverlayKey, Option<Earned>, foldhash::quality::RandomState>;

/// The earned scores of all peers: a table and the differences from it.
///
/// Views without changes between them share both, so comparing the pointers detects a change.
#[derive(Clone)]
pub(super) struct Peers {
    table: Arc<Table>,
    /// Empty in a finalised view.
    delta: Arc<Delta>,
    len: usize,
    digest: Arc<OnceLock<[u8; 32]>>,
}

impl Peers {
    pub(super) fn of(table: Arc<Table>) -> Self {
        Self { len: table.len(), table, delta: Arc::default(), digest: Arc::default() }
    }

    /// The same table, with `changes` added to the differences.
    pub(super) fn with(&self, changes: &[PeerChange]) -> Self {
        let mut delta = Delta::clone(&self.delta);
        delta.reserve(changes.len());
        delta.extend(changes.iter().map(|change| (change.key, change.earned)));
        let mut len = self.table.len();
        for (key, earned) in &delta {
            match (self.table.get(key), earned) {
                (None, Some(_)) => len += 1,
                (Some(_), None) => len -= 1,
                _ => {}
            }
        }
        Self { table: self.table.clone(), delta: Arc::new(delta), len, digest: Arc::default() }
    }

    /// Number of keys that differ from the table.
    pub(super) fn delta_len(&self) -> usize {
        self.delta.len()
    }

    /// Whether both have the same table.
    pub(super) fn same_table(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.table, &other.table)
    }

    /// Whether both have the same table and the same differences.
    pub(super) fn same(&self, other: &Self) -> bool {
        self.same_table(other) && Arc::ptr_eq(&self.delta, &other.delta)
    }

    fn earned(&self, key: &OverlayKey) -> Option<&Earned> {
        if !self.delta.is_empty()
            && let Some(earned) = self.delta.get(key)
        {
            return earned.as_ref();
        }
        self.table.get(key)
    }

    fn iter(&self) -> impl Iterator<Item = PeerEarned> {
        let unchanged = self.table.iter().filter(|peer| !self.delta.contains_key(&peer.key));
        let changed = self
            .delta
            .iter()
            .filter_map(|(key, earned)| earned.map(|earned| PeerEarned { key: *key, earned }));
        unchanged.chain(changed)
    }
}

/// Data of one block's state. Cheap to clone.
#[derive(Clone)]
pub struct View {
    /// The block.
    pub block: BlockRef,
    /// Revision of the reputation in that state. Only comparable between blocks of one fork.
    pub revision: u64,
    /// Day of the block, counted from the chain's first one. Scores decay by it.
    pub day: u16,
    /// Overlay keys that are bound to current validators, at most a few per validator.
    pub validators: Arc<HashSet<OverlayKey>>,
    pub(super) peers: Peers,
}

impl View {
    /// A view without a block and without bound keys.
    pub(super) fn empty() -> Self {
        Self {
            block: BlockRef::NONE,
            revision: 0,
            day: 0,
            validators: Arc::default(),
            peers: Peers::of(Arc::default()),
        }
    }

    /// Scores of `key` on the day of the block, after decay. `None` if the key is not bound. Takes
    /// some ten nanoseconds.
    pub fn scores(&self, key: &OverlayKey) -> Option<Scores> {
        self.peers.earned(key).map(|earned| decay::decayed_scores(earned, self.day))
    }

    /// Like `scores`, for a finalised view, which has no differences from its table.
    #[inline]
    pub(super) fn table_scores(&self, key: &OverlayKey) -> Option<Scores> {
        self.peers.table.get(key).map(|earned| decay::decayed_scores(earned, self.day))
    }

    /// Number of bound keys.
    pub const fn bound(&self) -> usize {
        self.peers.len
    }

    /// BLAKE3 hash of the SCALE encoding of all peers (key and earned scores, 44 bytes each),
    /// sorted by key. Two nodes at the same block have the same digest.
    ///
    /// Computed once per revision of the data. With 1,000,000 peers this takes some hundred
    /// milliseconds and 44 MB of temporary memory, so call it on a thread that may block.
    pub fn digest(&self) -> [u8; 32] {
        *self.peers.digest.get_or_init(|| {
            let mut peers: Vec<PeerEarned> = self.peers.iter().collect();
            peers.sort_unstable_by_key(|peer| peer.key);
            let mut hasher = blake3::Hasher::new();
            for peer in &peers {
                peer.using_encoded(|bytes| hasher.update(bytes));
            }
            *hasher.finalize().as_bytes()
        })
    }
}

/// The best and the finalised view at one moment.
#[derive(Clone)]
pub struct Snapshot {
    /// State of the best block. Newer, but a reorg may revert it. Used for ranking.
    pub best: View,
    /// State of the finalised block. Used for penalties.
    pub finalized: View,
}

/// Number of blocks by which the finalised block may trail the best one before services look beyond it. No
/// ordinary reorg is that deep.
pub const MAX_FINALITY_LAG: u32 = 100;

impl Snapshot {
    /// The best view if finality lags by more than [`MAX_FINALITY_LAG`].
    pub(super) fn best_if_lagging(&self) -> Option<&View> {
        let lag = self.best.block.number.saturating_sub(self.finalized.block.number);
        (lag > MAX_FINALITY_LAG).then_some(&self.best)
    }
}
