//! The lists of removals in memory: this node's, and one for each partner, so that none displaces another's entries.

use crate::content::{BlobId, ContentId};
use serde::{Deserialize, Serialize};
use std::collections::HashSet;

/// Maximum number of removals in the list of one node. The oldest ones are dropped.
pub const MAX_REMOVALS: usize = 4096;

/// Maximum number of partners' lists. Full lists take about 13 MB of memory, and 10 MB in the file.
const MAX_PARTNER_LISTS: usize = 32;

/// The BLAKE3 hash of a removed content's id. Lists are public, and an id would let their readers fetch the
/// content from the caches of other relays.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RemovalKey(BlobId);

impl RemovalKey {
    /// The key of a content.
    pub fn of(id: ContentId) -> Self {
        Self(BlobId::of(&BlobId::from(id).0))
    }
}

/// The lists as the file has them, each with its oldest entry first.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct SavedLists {
    own: Vec<RemovalKey>,
    partners: Vec<PartnerList>,
}

#[derive(Clone, Serialize, Deserialize)]
struct PartnerList {
    peer_id: String,
    keys: Vec<RemovalKey>,
}

/// The lists, with an index of all their entries.
#[derive(Default)]
pub(super) struct Lists {
    saved: SavedLists,
    index: HashSet<RemovalKey>,
}

impl Lists {
    pub(super) fn new(saved: SavedLists) -> Self {
        Self { index: index_of(&saved), saved }
    }

    pub(super) fn saved(&self) -> &SavedLists {
        &self.saved
    }

    pub(super) fn own(&self) -> &[RemovalKey] {
        &self.saved.own
    }

    pub(super) fn contains(&self, id: ContentId) -> bool {
        !self.index.is_empty() && self.index.contains(&RemovalKey::of(id))
    }

    pub(super) fn is_from(&self, peer_id: &str, id: ContentId) -> bool {
        let list = self.saved.partners.iter().find(|it| it.peer_id == peer_id);
        self.contains(id) && list.is_some_and(|it| it.keys.contains(&RemovalKey::of(id)))
    }

    pub(super) fn add_own(&mut self, key: RemovalKey) {
        self.saved.own = appended(&self.saved.own, &[key]);
        self.index = index_of(&self.saved);
    }

    /// Adds to a partner's list, and returns whether it has changed. Earlier entries stay, since the partner may
    /// have lost its disk.
    pub(super) fn add_of_partner(&mut self, peer_id: &str, added: &[RemovalKey]) -> bool {
        let partners = &mut self.saved.partners;
        let known = partners.iter().find(|it| it.peer_id == peer_id);
        let known = known.map(|it| it.keys.as_slice()).unwrap_or_default();
        let keys = appended(known, added);
        if keys == known {
            return false;
        }

        partners.retain(|it| it.peer_id != peer_id);
        partners.push(PartnerList { peer_id: peer_id.to_owned(), keys });
        keep_last(partners, MAX_PARTNER_LISTS);
        self.index = index_of(&self.saved);
        true
    }
}

fn index_of(saved: &SavedLists) -> HashSet<RemovalKey> {
    saved.partners.iter().flat_map(|it| &it.keys).chain(&saved.own).copied().collect()
}

/// A list with further entries. One that it has already moves to the end.
fn appended(known: &[RemovalKey], added: &[RemovalKey]) -> Vec<RemovalKey> {
    let moved: HashSet<_> = added.iter().collect();
    let mut keys = known.iter().filter(|it| !moved.contains(it)).chain(added).copied().collect();
    keep_last(&mut keys, MAX_REMOVALS);
    keys
}

fn keep_last<T>(items: &mut Vec<T>, limit: usize) {
    items.drain(..items.len().saturating_sub(limit));
    items.shrink_to_fit();
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: usize) -> ContentId {
        ContentId(BlobId::of(&number.to_le_bytes()))
    }

    fn key(number: usize) -> RemovalKey {
        RemovalKey::of(id(number))
    }

    #[test]
    fn long_list_displaces_only_its_own_oldest_entries() {
        let mut lists = Lists::default();
        lists.add_own(key(0));
        lists.add_of_partner("quiet", &[key(1)]);
        lists.add_of_partner("busy", &[key(2)]);

        let many: Vec<_> = (3..).take(MAX_REMOVALS).map(key).collect();
        assert!(lists.add_of_partner("busy", &many));
        assert!(!lists.add_of_partner("busy", &many));
        assert!(!lists.add_of_partner("quiet", &[]));

        assert_eq!([0, 1, 2, 3].map(|it| lists.contains(id(it))), [true, true, false, true]);
        assert_eq!(lists.own(), [key(0)]);
    }

    #[test]
    fn further_partner_displaces_the_oldest_list() {
        let mut lists = Lists::default();
        for number in 0..=MAX_PARTNER_LISTS {
            lists.add_of_partner(&number.to_string(), &[key(number)]);
        }
        assert_eq!([0, 1].map(|it| lists.contains(id(it))), [false, true]);
    }
}
