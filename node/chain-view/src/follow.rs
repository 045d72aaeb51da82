//! Moves a view from one block to another, and decides what is kept and what is read again.
//!
//! The finalised view only moves forward. It keeps its table if the revision is unchanged, else
//! applies the changes from the chain's change log, and reads all peers if the log does not reach
//! back far enough.
//!
//! The best view is the finalised table plus the differences at the best block, which are read from
//! that block's state. So a reorg costs only the differences between the new fork and the finalised
//! block, and no changes of the old fork remain. If finality lags so far behind that the log does
//! not reach back, the previous best view is updated instead, provided that its block is an
//! ancestor.
//!
//! Revisions are counted per fork, so equal revisions on two forks do not mean equal data. The log
//! may only be queried with the revision of an *ancestor*.

use std::{collections::HashSet, sync::Arc};

use pallet_reputation_runtime_api::{OverlayKey, PeerChange};

use super::{
    BlockRef, Chain, ReadError, View,
    left_right::{Applied, LeftRightTables},
    table::Table,
    view::Peers,
};

/// Maximum number of differences in a best view: 65,536 of about 100 bytes, 6.5 MB. Only reached if
/// finality lags behind by more than the chain's log.
const MAX_DELTA: usize = 65_536;

/// How a view reached its block; a metric label.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AdvanceKind {
    /// A descendant with the same revision: the table was kept.
    Kept,
    /// A descendant: its changes were applied.
    Changed,
    /// A block of another fork: its changes since the finalised block were applied.
    Reorganised,
    /// All peers were read.
    Rebuilt,
}

impl AdvanceKind {
    pub(super) const fn label(self) -> &'static str {
        match self {
            Self::Kept => "kept",
            Self::Changed => "changed",
            Self::Reorganised => "reorganised",
            Self::Rebuilt => "rebuilt",
        }
    }
}

/// A view at its new block.
pub(super) struct Advance {
    pub(super) view: View,
    pub(super) kind: AdvanceKind,
    /// Number of applied changes.
    pub(super) changes: usize,
    pub(super) applied: Applied,
}

impl Advance {
    /// An advance that has written no table.
    fn without_table(view: View, kind: AdvanceKind, changes: usize) -> Self {
        Self { view, kind, changes, applied: Applied::default() }
    }
}

/// Moves the finalised view from `old` to `target`. `buffers` contain the table of `old`. They are
/// modified last, so an error leaves everything unchanged.
///
/// # Errors
/// If the state of `target` cannot be read.
pub(super) fn finalized<C: Chain>(
    chain: &C,
    buffers: &mut LeftRightTables,
    old: &View,
    target: BlockRef,
) -> Result<Advance, ReadError> {
    let facts = BlockFacts::read(chain, old, target)?;
    let descends = old.block != BlockRef::NONE && chain.descends(target, old.block)?;
    if descends && facts.revision == old.revision {
        return Ok(Advance::without_table(facts.with(old.peers.clone()), AdvanceKind::Kept, 0));
    }
    let changes = if descends { changes(chain, target, old.revision) } else { None };
    let (kind, changes, applied) = match changes {
        Some(changes) => (AdvanceKind::Changed, changes.len(), buffers.apply(changes)),
        None => {
            let peers = chain.peers(target, buffers.limit())?;
            (AdvanceKind::Rebuilt, 0, buffers.replace(&peers))
        }
    };
    let view = facts.with(Peers::of(buffers.current().clone()));
    Ok(Advance { view, kind, changes, applied })
}

/// Moves the best view from `old` to `target`. `finalized` is the current finalised view. If all
/// peers have to be read, at most `limit` of them are kept.
///
/// # Errors
/// If the state of `target` cannot be read.
pub(super) fn best<C: Chain>(
    chain: &C,
    finalized: &View,
    old: &View,
    target: BlockRef,
    limit: usize,
) -> Result<Advance, ReadError> {
    let is_first = old.block == BlockRef::NONE;
    let descends = !is_first && chain.descends(target, old.block)?;
    let kind_at = |revision| {
        if descends && revision == old.revision {
            AdvanceKind::Kept
        } else if descends || is_first {
            AdvanceKind::Changed
        } else {
            AdvanceKind::Reorganised
        }
    };
    if target == finalized.block {
        return Ok(Advance::without_table(finalized.clone(), kind_at(finalized.revision), 0));
    }
    let facts = BlockFacts::read(chain, old, target)?;
    let kind = kind_at(facts.revision);
    let advance = |peers, changes| Ok(Advance::without_table(facts.with(peers), kind, changes));
    if kind == AdvanceKind::Kept && old.peers.same_table(&finalized.peers) {
        return advance(old.peers.clone(), 0);
    }
    if finalized.block != BlockRef::NONE && chain.descends(target, finalized.block)? {
        if facts.revision == finalized.revision {
            return advance(finalized.peers.clone(), 0);
        }
        if let Some(changes) = changes(chain, target, finalized.revision) {
            return advance(finalized.peers.with(&changes), changes.len());
        }
    }
    if kind == AdvanceKind::Kept {
        return advance(old.peers.clone(), 0);
    }
    if descends
        && let Some(changes) = changes(chain, target, old.revision)
        && old.peers.delta_len() + changes.len() <= MAX_DELTA
    {
        return advance(old.peers.with(&changes), changes.len());
    }
    let peers = chain.peers(target, limit)?;
    let refused = peers.len().saturating_sub(limit);
    let view = facts.with(Peers::of(Arc::new(Table::new(&peers, limit))));
    Ok(Advance {
        view,
        kind: AdvanceKind::Rebuilt,
        changes: 0,
        applied: Applied { copied: None, refused },
    })
}

/// Changes after `revision` from the change log of `target`. An error counts as no answer, so that
/// all peers are read instead; if the state is missing, that read reports it.
fn changes<C: Chain>(chain: &C, target: BlockRef, revision: u64) -> Option<Vec<PeerChange>> {
    chain.changes_since(target, revision).unwrap_or_else(|error| {
        tracing::debug!(target: "nsn::services", %error, "cannot read reputation changes; reading all peers");
        None
    })
}

/// Data of a view, except the peers.
struct BlockFacts {
    block: BlockRef,
    revision: u64,
    day: u16,
    validators: Arc<HashSet<OverlayKey>>,
}

impl BlockFacts {
    fn read<C: Chain>(chain: &C, old: &View, block: BlockRef) -> Result<Self, ReadError> {
        Ok(Self {
            block,
            revision: chain.revision(block)?,
            day: chain.day(block)?,
            validators: keep_if_equal(&old.validators, chain.validators(block)?),
        })
    }

    fn with(&self, peers: Peers) -> View {
        let Self { block, revision, day, .. } = *self;
        View { block, revision, day, validators: self.validators.clone(), peers }
    }
}

/// Returns the old set if nothing changed, so that comparing the pointers detects a change.
fn keep_if_equal(
    old: &Arc<HashSet<OverlayKey>>,
    new: HashSet<OverlayKey>,
) -> Arc<HashSet<OverlayKey>> {
    if **old == new { old.clone() } else { Arc::new(new) }
}
