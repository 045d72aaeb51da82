//! Which blobs are refused. Pure: no clock and no I/O.
//!
//! | a shard belongs to | the shard | any other manifest that lists it |
//! |---|---|---|
//! | a content that the operator denies | refused | served |
//! | a barred content | refused by relays | refused to viewers |
//! | a barred and a spared content | served | refused to viewers |

use super::{
    DenyStatus,
    file::{Account, Entries, Entry},
};
use crate::{
    catalogue::Takedowns,
    content::{BlobId, ContentId, Manifest},
};
use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::Arc,
};

/// Searches for the manifest of a barred or spared content, after each start. It may never have existed, and all
/// relays would repeat the search for ever.
const MAX_SEARCHES: u8 = 5;

/// Why the shards of a content matter. Of several reasons the first one holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Reason {
    Denied,
    Barred,
    Spared,
}

/// The entries of the deny list, the takedowns, and their shards.
#[derive(Debug, Default)]
pub(super) struct Rules {
    is_relay: bool,
    listed: Entries,
    /// Contents that denied accounts have registered.
    registered: HashMap<ContentId, Account>,
    /// Stored contents that are denied until they can be deleted.
    withheld: HashSet<ContentId>,
    takedowns: Arc<Takedowns>,
    /// Barred contents that an incomplete index lacks.
    unindexed: HashSet<ContentId>,
    failed_searches: HashMap<ContentId, u8>,
    /// Barred and spared contents whose manifests the index has.
    saved: HashSet<ContentId>,
    /// Contents whose shards are known.
    resolved: HashMap<ContentId, Shards>,
    /// Number of the resolved contents that have a shard, for each reason.
    uses: HashMap<(BlobId, Reason), u32>,
}

/// The distinct shards of a content, and the reason under which they are counted.
#[derive(Debug)]
struct Shards {
    reason: Reason,
    ids: Vec<BlobId>,
}

impl Rules {
    pub(super) fn new(is_relay: bool) -> Self {
        Self { is_relay, ..Self::default() }
    }

    /// Whether a blob is refused by its id alone.
    pub(super) fn refuses(&self, id: BlobId) -> bool {
        let is_shard_of = |reason| self.uses.contains_key(&(id, reason));
        if self.is_denied(ContentId(id)) || is_shard_of(Reason::Denied) {
            return true;
        }

        let is_barred_shard = is_shard_of(Reason::Barred) && !is_shard_of(Reason::Spared);
        self.is_relay && (is_barred_shard || self.is_barred(ContentId(id)))
    }

    pub(super) fn bars(&self, id: ContentId, manifest: &Manifest) -> bool {
        let mut shards = manifest.shards().iter().map(|shard| (shard.id.into(), Reason::Barred));
        self.is_barred(id) || (!self.is_spared(id) && shards.any(|it| self.uses.contains_key(&it)))
    }

    pub(super) fn may_bar(&self) -> bool {
        self.is_incomplete() || !self.takedowns.barred.is_empty()
    }

    pub(super) fn is_incomplete(&self) -> bool {
        self.takedowns.is_incomplete
    }

    pub(super) fn is_barred(&self, id: ContentId) -> bool {
        self.takedowns.barred.contains(&id) || self.unindexed.contains(&id)
    }

    pub(super) fn is_spared(&self, id: ContentId) -> bool {
        self.takedowns.spared.contains(&id)
    }

    pub(super) fn is_resolved(&self, id: ContentId) -> bool {
        self.resolved.contains_key(&id)
    }

    fn is_denied(&self, id: ContentId) -> bool {
        self.listed.contents.contains(&id)
            || self.registered.contains_key(&id)
            || self.withheld.contains(&id)
    }

    fn reason(&self, id: ContentId) -> Option<Reason> {
        if self.is_denied(id) {
            Some(Reason::Denied)
        } else if self.is_barred(id) {
            Some(Reason::Barred)
        } else {
            self.is_spared(id).then_some(Reason::Spared)
        }
    }

    pub(super) fn accounts(&self) -> &BTreeSet<Account> {
        &self.listed.accounts
    }

    pub(super) fn status(&self) -> DenyStatus {
        DenyStatus {
            contents: self.listed.contents.len(),
            accounts: self.listed.accounts.len(),
            registered: self.registered.len(),
        }
    }

    /// Adds an entry of the deny list. Returns whether it is new.
    pub(super) fn add(&mut self, entry: Entry) -> bool {
        let is_new = self.listed.insert(entry);
        self.recount();
        is_new
    }

    /// Replaces the entries of the deny list.
    pub(super) fn set_entries(&mut self, listed: Entries) {
        self.registered.retain(|_, account| listed.accounts.contains(account));
        self.listed = listed;
        self.recount();
    }

    /// Denies those contents whose publisher is denied. Returns whether any is new.
    pub(super) fn add_registered(
        &mut self,
        contents: impl IntoIterator<Item = (ContentId, Account)>,
    ) -> bool {
        let known = self.registered.len();
        let accounts = &self.listed.accounts;
        self.registered
            .extend(contents.into_iter().filter(|(_, account)| accounts.contains(account)));

        let has_grown = self.registered.len() > known;
        if has_grown {
            self.recount();
        }
        has_grown
    }

    /// Replaces the withheld contents. Returns whether they have changed.
    pub(super) fn set_withheld(&mut self, contents: HashSet<ContentId>) -> bool {
        let has_changed = self.withheld != contents;
        if has_changed {
            self.withheld = contents;
            self.recount();
        }
        has_changed
    }

    pub(super) fn set_takedowns(&mut self, takedowns: Arc<Takedowns>) {
        // Once the index knows a takedown, it also reports its lifting.
        self.unindexed.retain(|id| takedowns.is_incomplete && !takedowns.barred.contains(id));
        let is_decided =
            |id: &ContentId| takedowns.barred.contains(id) || takedowns.spared.contains(id);
        self.failed_searches.retain(|id, _| is_decided(id));
        self.saved.retain(is_decided);
        self.takedowns = takedowns;
        self.recount();
    }

    /// Bars a content until the index is complete.
    pub(super) fn add_unindexed(&mut self, id: ContentId) {
        if self.is_incomplete() && !self.is_barred(id) {
            self.unindexed.insert(id);
            self.recount();
        }
    }

    /// Records that no node has delivered the manifest of a content.
    pub(super) fn count_failed_search(&mut self, id: ContentId) {
        if !self.is_denied(id) {
            let count = self.failed_searches.entry(id).or_default();
            *count = count.saturating_add(1);
        }
    }

    /// Applies the reason of a content to its shards.
    pub(super) fn resolve(&mut self, id: ContentId, manifest: &Manifest) {
        if !self.is_resolved(id) {
            let distinct: HashSet<BlobId> =
                manifest.shards().iter().map(|it| it.id.into()).collect();
            self.count(id, distinct.into_iter().collect());
        }
    }

    pub(super) fn set_saved(&mut self, id: ContentId) {
        self.saved.insert(id);
    }

    /// Contents whose manifests are still needed. Spared ones come before barred ones, so that their shards stay in
    /// the cache.
    pub(super) fn unresolved(&self) -> Vec<ContentId> {
        let Takedowns { barred, spared, .. } = &*self.takedowns;
        let is_wanted =
            |id: &&ContentId| self.failed_searches.get(*id).is_none_or(|it| *it < MAX_SEARCHES);
        let of_root = spared.iter().chain(barred).chain(&self.unindexed).filter(is_wanted);

        let is_unresolved = |id: &&ContentId| !self.is_resolved(**id);
        let listed = self.listed.contents.iter().chain(&self.withheld).filter(is_unresolved);
        let unsaved = of_root.filter(|id| is_unresolved(id) || !self.saved.contains(*id));
        listed.chain(unsaved).chain(self.registered.keys().filter(is_unresolved)).copied().collect()
    }

    fn count(&mut self, id: ContentId, ids: Vec<BlobId>) {
        let Some(reason) = self.reason(id) else { return };
        for shard in &ids {
            *self.uses.entry((*shard, reason)).or_default() += 1;
        }
        self.resolved.insert(id, Shards { reason, ids });
    }

    /// Counts the shards of those contents again whose reason has changed or ended.
    fn recount(&mut self) {
        let changed = self.resolved.iter().filter(|(id, it)| self.reason(**id) != Some(it.reason));
        let changed: Vec<ContentId> = changed.map(|(id, _)| *id).collect();

        for id in changed {
            let Some(Shards { reason, ids }) = self.resolved.remove(&id) else { continue };
            for key in ids.iter().map(|shard| (*shard, reason)) {
                if let Some(count @ 2..) = self.uses.remove(&key) {
                    self.uses.insert(key, count - 1);
                }
            }
            self.count(id, ids);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::content::{ShardId, manifest::ShardEntry};

    fn manifest(shards: &[u8]) -> Manifest {
        let entry = |n: &u8| ShardEntry { id: ShardId(BlobId([*n; 32])), len: 1 };
        Manifest::new("video/mp4", shards.iter().map(entry).collect()).unwrap()
    }

    fn ids(contents: &[&Manifest]) -> BTreeSet<ContentId> {
        contents.iter().map(|it| it.id()).collect()
    }

    fn entries(contents: &[&Manifest], accounts: &[Account]) -> Entries {
        Entries {
            contents: ids(contents).into_iter().collect(),
            accounts: accounts.iter().copied().collect(),
        }
    }

    fn takedowns(barred: &[&Manifest], spared: &[&Manifest]) -> Arc<Takedowns> {
        Arc::new(Takedowns { barred: ids(barred), spared: ids(spared), is_incomplete: false })
    }

    fn refused_shards(rules: &Rules) -> Vec<u8> {
        (0..9).filter(|n| rules.refuses(BlobId([*n; 32]))).collect()
    }

    #[test]
    fn shard_of_two_contents_is_denied_until_both_are_gone() {
        let [one, other] = [manifest(&[1, 2, 2]), manifest(&[2, 3])];
        let mut rules = Rules::default();
        rules.set_entries(entries(&[&one, &other], &[]));
        assert!(rules.refuses(one.id().into()) && refused_shards(&rules).is_empty());

        rules.resolve(one.id(), &one);
        rules.resolve(one.id(), &one);
        assert_eq!(rules.unresolved(), [other.id()]);
        rules.resolve(other.id(), &other);
        assert_eq!(refused_shards(&rules), [1, 2, 3]);

        rules.set_entries(entries(&[&other], &[]));
        assert_eq!(refused_shards(&rules), [2, 3]);
        rules.set_entries(Entries::default());
        assert!(refused_shards(&rules).is_empty() && !rules.refuses(other.id().into()));
    }

    #[test]
    fn contents_of_an_account_are_denied_with_it() {
        let [film, other] = [manifest(&[1]), manifest(&[2])];
        let found = [(film.id(), [1; 32]), (other.id(), [2; 32])];
        let mut rules = Rules::default();
        assert!(!rules.add_registered(found));

        rules.set_entries(entries(&[], &[[1; 32]]));
        assert!(rules.add_registered(found) && !rules.add_registered(found));
        rules.resolve(film.id(), &film);
        assert_eq!(refused_shards(&rules), [1]);
        assert!(rules.refuses(film.id().into()) && !rules.refuses(other.id().into()));
        assert_eq!(rules.status(), DenyStatus { contents: 0, accounts: 1, registered: 1 });

        rules.set_entries(Entries::default());
        assert!(!rules.refuses(film.id().into()) && refused_shards(&rules).is_empty());
    }

    #[test]
    fn spared_content_yields_to_the_operator_and_to_its_own_takedown() {
        let all = [manifest(&[1, 2]), manifest(&[2, 3]), manifest(&[2]), manifest(&[3])];
        let [copy, own, ..] = &all;
        let barred = |rules: &Rules| all.each_ref().map(|it| rules.bars(it.id(), it));
        let mut rules = Rules::new(true);
        rules.set_takedowns(takedowns(&[copy], &[own]));
        all.iter().for_each(|it| rules.resolve(it.id(), it));
        assert_eq!((refused_shards(&rules), barred(&rules)), (vec![1], [true, false, true, false]));

        rules.set_entries(entries(&[copy], &[]));
        assert_eq!(refused_shards(&rules), [1, 2]);
        rules.set_entries(Entries::default());

        rules.set_takedowns(takedowns(&[copy, own], &[own]));
        assert_eq!((refused_shards(&rules), barred(&rules)), (vec![1, 2, 3], [true; 4]));

        rules.set_takedowns(takedowns(&[], &[own]));
        assert_eq!((refused_shards(&rules), barred(&rules)), (vec![], [false; 4]));
    }

    #[test]
    fn withheld_content_is_refused_until_it_is_released() {
        let shard = BlobId([1; 32]);
        let manifest = manifest(&[1]);
        let id = manifest.id();

        let mut rules = Rules::new(false);
        assert!(rules.set_withheld([id].into()));
        assert_eq!(rules.unresolved(), [id]);
        rules.resolve(id, &manifest);
        assert!(rules.refuses(id.into()) && rules.refuses(shard));

        assert!(rules.set_withheld(HashSet::new()));
        assert!(!rules.refuses(id.into()) && !rules.refuses(shard));
    }
}
