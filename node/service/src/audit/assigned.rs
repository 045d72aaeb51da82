//! Selects the contents that storage nodes are audited for.
//!
//! The draw ([`nsn_relay::placement::audit`]) depends only on the block before the window, so all auditors
//! ask for the same contents. Shard and group are each auditor's secret.

use std::collections::HashMap;

use nsn_primitives::{
    AccountId,
    catalogue::{Content, State},
};
use nsn_relay::{
    BlobId, ContentId,
    placement::audit::{Active, draw, draw_further},
};
use pallet_audits_runtime_api::Subject;

use crate::catalogue::{Snapshot, placement};

/// The contents of each storage node by its binding, in the order in which it is asked for them.
pub(super) type Assigned = HashMap<u32, Vec<ContentId>>;

/// A drawn content.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    pub(super) number: u32,
    pub(super) copies: u8,
    pub(super) id: ContentId,
}

/// Selects contents for those of `subjects` that are active or paused storage nodes. A paused one is asked
/// for what it would keep, if possible of the contents from before its pause: released nodes fetch none
/// during it. `read` returns registrations by their numbers.
///
/// # Errors
/// Those of `read`.
pub(super) fn select<E>(
    at: &Snapshot,
    subjects: &[Subject],
    read: impl Fn(Vec<u32>) -> Result<Vec<Content<AccountId>>, E>,
) -> Result<Assigned, E> {
    let active = || at.list.iter().filter(|node| node.until.is_none());
    let (common, seed) = (placement(active()), at.hash.to_low_u64_le());
    let read = |numbers, before| Ok(active_before(read(numbers)?, before));
    let mut assigned = Assigned::new();
    for subject in subjects {
        let position = at.list.binary_search_by_key(&subject.binding, |node| node.index);
        let node = position.ok().and_then(|position| at.list.get(position));
        let Some(node) = node.filter(|node| node.until.is_none() || node.dropped) else { continue };
        let with_it = node.dropped.then(|| placement(active().chain([node])));
        let placement = with_it.as_ref().unwrap_or(&common);
        let draw =
            |before| draw(placement, node.index, (seed, at.next_number), |it| read(it, before));
        let mut drawn = draw(node.until.unwrap_or(u32::MAX))?;
        if drawn.is_empty() && node.dropped {
            drawn = draw(u32::MAX)?;
        }
        assigned.insert(node.index, drawn.into_iter().map(|it| it.id).collect());
    }
    Ok(assigned)
}

/// The contents of the storage node `index` that follow if earlier ones were never delivered. Round 0 has those of
/// [`select`], and later rounds may repeat some.
///
/// # Errors
/// Those of `read`.
pub(super) fn select_round<E>(
    at: &Snapshot,
    index: u32,
    round: usize,
    read: impl Fn(Vec<u32>) -> Result<Vec<Content<AccountId>>, E>,
) -> Result<Vec<Candidate>, E> {
    let placement =
        placement(at.list.iter().filter(|node| node.until.is_none() || node.index == index));
    let window = (at.hash.to_low_u64_le(), at.next_number);
    let paused_at = at.list.iter().find(|node| node.index == index).and_then(|node| node.until);

    let mut drawn = Vec::new();
    for before in paused_at.into_iter().chain([u32::MAX]) {
        let read = |numbers| Ok(active_before(read(numbers)?, before));
        drawn.extend(match round.checked_sub(1) {
            None => draw(&placement, index, window, read)?,
            Some(round) => draw_further(&placement, index, window, round, read)?,
        });
    }
    Ok(drawn)
}

/// The active ones of those contents that were registered before a block.
fn active_before(contents: Vec<Content<AccountId>>, block: u32) -> Vec<Active<Candidate>> {
    let describe = |Content { number, bytes, copies, id, .. }| {
        let id = Candidate { number, copies, id: ContentId(BlobId(id)) };
        Active { number, bytes, copies, id }
    };
    contents
        .into_iter()
        .filter(|it| it.state == State::Active && it.registered < block)
        .map(describe)
        .collect()
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use nsn_primitives::{Hash, catalogue::StorageNode};

    use super::*;

    /// What five bindings are asked for after a block with this hash. Node 3 has stopped at `until`, node 4
    /// has retired, and 5 is no storage node. Contents with an odd number have ended.
    fn selected(hash: u8, until: Option<u32>) -> Assigned {
        let node = |n: u8, until: Option<u32>| StorageNode {
            index: n.into(),
            key: [n; 32],
            account: [n; 32].into(),
            units: 1,
            seed: n.into(),
            since: 1,
            until,
            dropped: n == 3 && until.is_some(),
        };
        let list = [node(1, None), node(2, None), node(3, until), node(4, Some(9))].into();
        let content = |number: u32| Content {
            number,
            id: [u8::try_from(number).unwrap(); 32],
            publisher: [9; 32].into(),
            bytes: 1,
            copies: 2,
            registered: number,
            ends: 5_000,
            state: if number.is_multiple_of(2) { State::Active } else { State::Ended },
            media_type: Vec::new(),
            title: Vec::new(),
        };
        let read =
            |numbers: Vec<u32>| Ok::<_, Infallible>(numbers.into_iter().map(content).collect());
        let subjects: Vec<_> = (1..=5).map(|binding| Subject { binding, key: [0; 32] }).collect();
        select(&Snapshot { hash: Hash::repeat_byte(hash), list, next_number: 200 }, &subjects, read)
            .unwrap()
    }

    #[test]
    fn block_decides_and_paused_nodes_are_asked_too() {
        let (active, paused) = (selected(1, None), selected(1, Some(999)));
        assert_eq!(active, selected(1, None));
        assert_ne!(active[&1], selected(2, None)[&1]);
        assert_eq!((paused.len(), &paused[&3]), (3, &active[&3]));
        assert!(selected(1, Some(50))[&3].iter().all(|id| id.0.0[0] < 50));
        assert_eq!(selected(1, Some(0))[&3], active[&3]);
        assert!(active.values().flatten().all(|id| id.0.0[0].is_multiple_of(2)));
    }
}
