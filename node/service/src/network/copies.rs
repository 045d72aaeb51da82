//! Finds the registered contents that lack copies.
//!
//! A copy counts while a storage node has to keep it and is not known to be down. Whether that node has the
//! bytes is for the audits, which pause it otherwise.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use nsn_chain_view::BlockRef;
use nsn_overview::{Copies, MissingCopies};
use nsn_p2p::OverlayKey;
use nsn_primitives::{
    AccountId,
    catalogue::{COPIES, Content, MAX_PAGE, State, StorageNode},
};
use nsn_relay::BlobId;

use crate::catalogue::{Catalogue, StorageNodes, text};

/// Time from the end of a scan to the next one while the storage nodes stay as they are.
const PAUSE: Duration = Duration::from_secs(60);

/// Looks through the catalogue, one page at each step.
#[derive(Default)]
pub(super) struct CopyScan {
    /// The result of the last complete scan.
    pub(super) missing: MissingCopies,
    /// Whether that scan saw the storage nodes as they are now.
    pub(super) is_current: bool,
    /// The result of the running scan so far, and the number of its next content.
    found: MissingCopies,
    next: u32,
    /// The working storage nodes when the last scan began, by index.
    working: BTreeSet<u32>,
    ended_at: Option<Instant>,
}

impl CopyScan {
    /// Takes a step. `down` has the keys of the nodes that do not serve. Blocks the thread.
    pub(super) fn advance(
        &mut self,
        catalogue: &Catalogue,
        down: BTreeSet<OverlayKey>,
        now: Instant,
    ) {
        let nodes = catalogue.nodes();
        if nodes.block == BlockRef::NONE {
            return;
        }
        let active = || nodes.list.iter().filter(|node| node.until.is_none());
        let is_working = |node: &&StorageNode<AccountId>| !down.contains(&node.key);

        // With enough accounts and no failure, each content has all its nodes.
        let accounts: BTreeSet<_> = active().map(|node| &node.account).collect();
        let is_whole =
            accounts.len() >= usize::from(*COPIES.end()) && active().all(|it| is_working(&it));
        if is_whole || nodes.summary.next_number == 0 {
            *self = Self { is_current: true, ..Self::default() };
            return;
        }

        let working: BTreeSet<u32> = active().filter(is_working).map(|node| node.index).collect();
        self.is_current &= working == self.working;
        if self.next == 0 {
            if self.is_current && self.ended_at.is_some_and(|at| now - at < PAUSE) {
                return;
            }
            self.working.clone_from(&working);
        }

        let end = self.next.saturating_add(MAX_PAGE).min(nodes.summary.next_number);
        let Ok(page) = catalogue.registrations(nodes.block.hash, (self.next..end).collect()) else {
            return;
        };
        for copies in page.iter().filter_map(|content| shortage(content, &nodes, &working)) {
            self.found.add(copies);
        }

        self.next = end;
        if end == nodes.summary.next_number {
            self.missing = std::mem::take(&mut self.found);
            self.is_current = working == self.working;
            self.next = 0;
            self.ended_at = Some(now);
        }
    }
}

/// The copies of a content if it has too few.
fn shortage(
    content: &Content<AccountId>,
    nodes: &StorageNodes,
    working: &BTreeSet<u32>,
) -> Option<Copies> {
    if content.state != State::Active {
        return None;
    }

    let responsible = nodes.view.placement.nodes_of(content.number, content.copies.into());
    let available = responsible.iter().map(|index| u8::from(working.contains(index))).sum();
    (available < content.copies).then(|| Copies {
        content_id: BlobId(content.id).to_string(),
        title: text(&content.title),
        available,
        paid: content.copies,
    })
}
