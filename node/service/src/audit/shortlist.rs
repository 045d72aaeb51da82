//! Skips the drawn contents of a storage node that were never delivered. Pure: no clock and no I/O.
//!
//! A probe for each of them would use up the window. So after the first one, the auditor asks the subject and the
//! witnesses which contents they claim to have. A content is skipped if the subject does not claim it, and too few
//! witnesses do for a refusal to count. The order of the draw stays, so the subject cannot choose its probes.

use std::{
    collections::{HashMap, HashSet, VecDeque},
    time::Duration,
};

use nsn_relay::ContentId;
use pallet_audits_runtime_api::DELIVERIES;

use super::assigned::Candidate;

/// A drawn content, and the storage nodes that claim to have all of it.
pub(super) struct Claims {
    pub(super) id: ContentId,
    pub(super) is_claimed_by_subject: bool,
    pub(super) witnesses: Vec<u32>,
    /// Number of witnesses that must deliver it for a refusal to count.
    pub(super) needed: usize,
}

/// The contents that one storage node may still be asked for in a window.
#[derive(Default)]
pub(super) struct Shortlist {
    /// The next round of the draw.
    pub(super) round: usize,
    /// Nodes that are not asked any more in this window: silent ones, and witnesses that are slow or do not deliver.
    pub(super) ignored: HashSet<u32>,
    /// Time that each witness has taken for its claims so far.
    pub(super) waited: HashMap<u32, Duration>,
    seen: HashSet<u32>,
    queue: VecDeque<Claims>,
}

impl Shortlist {
    /// Ends a round, and returns those of its contents that no earlier one had.
    pub(super) fn take_new(&mut self, mut drawn: Vec<Candidate>) -> Vec<Candidate> {
        self.round += 1;
        drawn.retain(|it| self.seen.insert(it.number));
        drawn
    }

    pub(super) fn extend(&mut self, claims: impl IntoIterator<Item = Claims>) {
        self.queue.extend(claims);
    }

    /// Passes a content whose refusal did not count, and all before it. The `failing` witnesses were asked for it
    /// in vain.
    pub(super) fn pass(&mut self, refused: ContentId, failing: &[u32]) {
        let Some(position) = self.queue.iter().position(|it| it.id == refused) else { return };
        if let Some(claims) = self.queue.drain(..=position).next_back() {
            self.ignored.extend(claims.witnesses.iter().filter(|node| failing.contains(node)));
        }
    }

    /// The next contents to ask for, as many as a window needs at most.
    pub(super) fn upcoming(&mut self) -> Vec<ContentId> {
        self.queue.retain(|it| {
            let witnesses = it.witnesses.iter().filter(|node| !self.ignored.contains(node));
            it.is_claimed_by_subject || witnesses.count() >= it.needed
        });
        self.queue.iter().take(DELIVERIES.into()).map(|it| it.id).collect()
    }
}

#[cfg(test)]
mod tests {
    use nsn_relay::BlobId;

    use super::*;

    fn id(n: u8) -> ContentId {
        ContentId(BlobId([n; 32]))
    }

    #[test]
    fn false_witness_costs_one_probe_and_a_dropped_film_stays() {
        const LIAR: u32 = 8;
        let claims = |n| Claims {
            id: id(n),
            is_claimed_by_subject: matches!(n, 0 | 90),
            witnesses: match n {
                10..80 => vec![LIAR],
                85 => vec![1],
                _ => vec![],
            },
            needed: 1,
        };
        let mut list = Shortlist::default();
        list.extend((0..100).map(claims));

        list.pass(id(1), &[]);
        assert_eq!(list.upcoming(), [10, 11, 12].map(id));
        list.pass(id(10), &[]);
        assert_eq!(
            list.upcoming(),
            [11, 12, 13].map(id),
            "it was retired, so no witness was asked"
        );
        list.pass(id(11), &[1, LIAR]);
        assert_eq!(list.upcoming(), [85, 90].map(id));
    }
}
