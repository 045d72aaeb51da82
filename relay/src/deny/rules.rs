//! Which orders of the operator and of root apply to a film or a shard. Pure: no clock and no I/O.
//!
//! | a shard belongs to | the shard | another film with it |
//! |---|---|---|
//! | a denied id | refused | blocked |
//! | a film of a denied account | refused | blocked |
//! | that, and an earlier film of another account | served | served |
//! | a barred film | refused by relays | blocked |
//! | a barred and a spared film | served | blocked, unless it is spared |

use super::{
    DenyStatus,
    file::{Account, Entries, Entry},
};
use crate::{
    catalogue::{RegisteredContent, Takedowns},
    content::{BlobId, ContentId, Manifest},
    uploaded::UploadedFilms,
};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    sync::Arc,
};

/// Searches for the manifest of a barred or spared content, after each start. It may never have existed, and all
/// relays would repeat the search for ever.
const MAX_SEARCHES: u8 = 5;

/// The orders against a film or a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Orders {
    pub(crate) is_denied: bool,
    /// Number of the first registration by a denied account.
    pub(crate) account_since: Option<u32>,
    pub(crate) is_barred: bool,
}

impl Orders {
    pub(crate) fn is_empty(self) -> bool {
        self == Self::default()
    }

    /// Those of both.
    pub(crate) fn with(self, other: Self) -> Self {
        Self {
            is_denied: self.is_denied || other.is_denied,
            account_since: self.account_since.into_iter().chain(other.account_since).min(),
            is_barred: self.is_barred || other.is_barred,
        }
    }
}

/// The entries of the deny list, the takedowns, and the shards of their films.
#[derive(Debug, Default)]
pub(crate) struct Rules {
    /// Grows whenever an answer may have changed.
    revision: u64,
    listed: Entries,
    /// Contents that denied accounts have registered, with the account of each number.
    registered: HashMap<ContentId, BTreeMap<u32, Account>>,
    /// Numbers of the contents that share shards with those, and may be earlier.
    earlier: HashMap<ContentId, u32>,
    takedowns: Arc<Takedowns>,
    /// Barred contents that an incomplete index lacks.
    unindexed: HashSet<ContentId>,
    failed_searches: HashMap<ContentId, u8>,
    /// Barred and spared contents whose manifests the index has.
    saved: HashSet<ContentId>,
    /// The distinct shards of all these contents, as far as they are known.
    shards: HashMap<ContentId, Arc<[BlobId]>>,
    /// The inverse of `shards`.
    films: HashMap<BlobId, Vec<ContentId>>,
}

impl Rules {
    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// The orders that name a content or its publisher.
    pub(crate) fn against(&self, id: ContentId) -> Orders {
        Orders {
            is_denied: self.listed.contents.contains(&id),
            account_since: self.registered.get(&id).and_then(|it| it.keys().next().copied()),
            is_barred: self.is_barred(id),
        }
    }

    /// The orders against the other forms of an upload.
    pub(crate) fn against_upload(&self, id: ContentId, uploads: &UploadedFilms) -> Orders {
        let orders = uploads.other_forms(id).map(|form| self.against(form));
        self.unless_spared(id, orders.fold(Orders::default(), Orders::with))
    }

    /// The orders against a shard.
    pub(crate) fn against_shard(&self, shard: BlobId, uploads: &UploadedFilms) -> Orders {
        let is_spared = |film| self.is_spared(film) && self.against_film(film, uploads).is_empty();

        let mut orders = self.against_films_with(shard, uploads);
        orders.is_barred &= !self.films_with(shard).any(is_spared);
        orders
    }

    /// The orders that reach a film through its shards. Takes a lookup for each.
    pub(crate) fn against_shards(
        &self,
        id: ContentId,
        manifest: &Manifest,
        uploads: &UploadedFilms,
    ) -> Orders {
        let orders =
            manifest.shards().iter().map(|it| self.against_films_with(it.id.into(), uploads));
        self.unless_spared(id, orders.fold(Orders::default(), Orders::with))
    }

    fn against_film(&self, id: ContentId, uploads: &UploadedFilms) -> Orders {
        self.against(id).with(self.against_upload(id, uploads))
    }

    fn against_films_with(&self, shard: BlobId, uploads: &UploadedFilms) -> Orders {
        let orders = self.films_with(shard).map(|film| self.against_film(film, uploads));
        let mut orders = orders.fold(Orders::default(), Orders::with);

        let first = self.films_with(shard).filter_map(|film| self.earlier.get(&film)).min();
        orders.account_since.take_if(|since| first.is_some_and(|first| first < since));
        orders
    }

    fn unless_spared(&self, id: ContentId, orders: Orders) -> Orders {
        Orders { is_barred: orders.is_barred && !self.is_spared(id), ..orders }
    }

    /// Those films with a shard that matter to the rules.
    pub(crate) fn films_with(&self, shard: BlobId) -> impl Iterator<Item = ContentId> {
        self.films.get(&shard).into_iter().flatten().copied()
    }

    /// The shards of each film that matters to the rules.
    pub(crate) fn shards(&self) -> &HashMap<ContentId, Arc<[BlobId]>> {
        &self.shards
    }

    /// Whether the node's index may lack takedowns and registrations.
    pub(crate) fn is_incomplete(&self) -> bool {
        self.takedowns.is_incomplete
    }

    pub(super) fn is_barred(&self, id: ContentId) -> bool {
        self.takedowns.barred.contains(&id) || self.unindexed.contains(&id)
    }

    pub(crate) fn is_spared(&self, id: ContentId) -> bool {
        self.takedowns.spared.contains(&id)
    }

    /// Whether [`Self::add_earlier`] has added this registration, or a later one of the content.
    pub(crate) fn is_earlier(&self, id: ContentId, number: u32) -> bool {
        self.earlier.get(&id).is_some_and(|known| *known >= number)
    }

    pub(crate) fn accounts(&self) -> &BTreeSet<Account> {
        &self.listed.accounts
    }

    pub(super) fn status(&self) -> DenyStatus {
        DenyStatus {
            contents: self.listed.contents.len(),
            accounts: self.listed.accounts.len(),
            registered: self.registered.len(),
            unknown_shards: self
                .listed
                .contents
                .iter()
                .filter(|id| !self.shards.contains_key(id))
                .count(),
        }
    }

    /// Adds an entry of the deny list.
    pub(super) fn add(&mut self, entry: Entry) {
        self.revision += u64::from(self.listed.insert(entry));
    }

    /// Replaces the entries of the deny list.
    pub(super) fn set_entries(&mut self, listed: Entries) {
        self.registered.retain(|_, numbers| {
            numbers.retain(|_, account| listed.accounts.contains(account));
            !numbers.is_empty()
        });
        if self.registered.is_empty() {
            self.earlier.clear();
        }
        self.listed = listed;
        self.revision += 1;
    }

    /// Applies a registration, which matters if its publisher is denied, or if it replaces an earlier film's.
    pub(crate) fn add_registration(&mut self, content: &RegisteredContent) {
        let RegisteredContent { id, number, publisher, .. } = *content;
        if self.listed.accounts.contains(&publisher) {
            let known = self.registered.entry(id).or_default().insert(number, publisher);
            self.revision += u64::from(known.is_none());
        }
        if self.earlier.get(&id).is_some_and(|known| *known < number) {
            self.earlier.insert(id, number);
            self.revision += 1;
        }
    }

    /// Protects the shards of a registered film from the later registrations of denied accounts.
    pub(crate) fn add_earlier(&mut self, id: ContentId, number: u32, manifest: &Manifest) {
        self.revision += u64::from(self.earlier.insert(id, number) != Some(number));
        self.resolve(id, manifest);
    }

    pub(super) fn set_takedowns(&mut self, takedowns: Arc<Takedowns>) {
        // Once the index knows a takedown, it also reports its lifting.
        self.unindexed.retain(|id| takedowns.is_incomplete && !takedowns.barred.contains(id));
        let is_decided =
            |id: &ContentId| takedowns.barred.contains(id) || takedowns.spared.contains(id);
        self.failed_searches.retain(|id, _| is_decided(id));
        self.saved.retain(is_decided);
        self.takedowns = takedowns;
        self.revision += 1;
    }

    /// Bars a content until the index is complete.
    pub(crate) fn add_unindexed(&mut self, id: ContentId) {
        if self.is_incomplete() && !self.is_barred(id) {
            self.unindexed.insert(id);
            self.revision += 1;
        }
    }

    /// Records that the forms of an upload have changed.
    pub(super) fn on_uploads_changed(&mut self) {
        self.revision += 1;
    }

    /// Records that no node has delivered the manifest of a content.
    pub(super) fn count_failed_search(&mut self, id: ContentId) {
        let count = self.failed_searches.entry(id).or_default();
        *count = count.saturating_add(1);
    }

    /// Adds the shards of a content.
    pub(crate) fn resolve(&mut self, id: ContentId, manifest: &Manifest) {
        if self.shards.contains_key(&id) {
            return;
        }

        let distinct: HashSet<BlobId> = manifest.shards().iter().map(|it| it.id.into()).collect();
        for shard in &distinct {
            // Most shards have one film.
            self.films.entry(*shard).or_insert_with(|| Vec::with_capacity(1)).push(id);
        }
        self.shards.insert(id, distinct.into_iter().collect());
        self.revision += 1;
    }

    pub(super) fn set_saved(&mut self, id: ContentId) {
        self.saved.insert(id);
    }

    /// Contents whose manifests are still needed. Spared ones come before barred ones, so that their shards stay in
    /// the cache.
    pub(super) fn unresolved(&self, uploads: &UploadedFilms) -> Vec<ContentId> {
        let Takedowns { barred, spared, .. } = &*self.takedowns;
        let is_unresolved = |id: &ContentId| !self.shards.contains_key(id);
        let is_wanted =
            |id: &ContentId| self.failed_searches.get(id).is_none_or(|it| *it < MAX_SEARCHES);

        let listed = self.listed.contents.iter().copied();
        let registered = self.registered.keys().copied();
        let barred = barred.iter().chain(&self.unindexed).copied();
        let of_root = spared.iter().copied().chain(barred.clone()).filter(is_wanted);
        let named = listed.clone().chain(barred).chain(registered.clone());
        let forms = named.flat_map(|id| uploads.other_forms(id)).filter(is_wanted);

        let mut ids: Vec<_> = listed.filter(is_unresolved).collect();
        ids.extend(of_root.filter(|id| is_unresolved(id) || !self.saved.contains(id)));
        ids.extend(forms.chain(registered).filter(is_unresolved));
        ids
    }

    /// Frees the shards of the contents that no longer matter. This changes no answer.
    pub(super) fn prune(&mut self, uploads: &UploadedFilms) {
        let matters = |id: ContentId| {
            self.is_spared(id)
                || self.earlier.contains_key(&id)
                || !self.against_film(id, uploads).is_empty()
        };
        let ended: Vec<_> = self.shards.keys().copied().filter(|id| !matters(*id)).collect();

        for id in ended {
            for shard in &*self.shards.remove(&id).unwrap_or_default() {
                let mut films = self.films.remove(shard).unwrap_or_default();
                films.retain(|film| *film != id);
                if !films.is_empty() {
                    self.films.insert(*shard, films);
                }
            }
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

    fn entries(contents: &[&Manifest]) -> Entries {
        Entries { contents: ids(contents).into_iter().collect(), ..Entries::default() }
    }

    fn takedowns(barred: &[&Manifest], spared: &[&Manifest]) -> Arc<Takedowns> {
        Arc::new(Takedowns { barred: ids(barred), spared: ids(spared), is_incomplete: false })
    }

    fn refused_shards(rules: &Rules) -> Vec<u8> {
        let uploads = UploadedFilms::default();
        (0..9).filter(|n| !rules.against_shard(BlobId([*n; 32]), &uploads).is_empty()).collect()
    }

    #[test]
    fn shard_of_two_contents_is_denied_until_both_are_gone() {
        let [one, other] = [manifest(&[1, 2, 2]), manifest(&[2, 3])];
        let uploads = UploadedFilms::default();
        let mut rules = Rules::default();
        rules.set_entries(entries(&[&one, &other]));

        rules.resolve(one.id(), &one);
        assert_eq!(rules.unresolved(&uploads), [other.id()]);
        rules.resolve(other.id(), &other);
        assert_eq!(refused_shards(&rules), [1, 2, 3]);

        rules.set_entries(entries(&[&other]));
        rules.prune(&uploads);
        assert_eq!(refused_shards(&rules), [2, 3]);
        rules.set_entries(Entries::default());
        rules.prune(&uploads);
        assert!(rules.films.is_empty() && rules.shards.is_empty());
    }

    #[test]
    fn spared_content_yields_to_the_operator_and_to_its_own_takedown() {
        let all = [manifest(&[1, 2]), manifest(&[2, 3]), manifest(&[2]), manifest(&[3])];
        let [copy, own, ..] = &all;
        let uploads = UploadedFilms::default();
        let mut rules = Rules::default();
        rules.set_takedowns(takedowns(&[copy], &[own]));
        all.iter().for_each(|it| rules.resolve(it.id(), it));

        let blocked =
            all.each_ref().map(|it| rules.against_shards(it.id(), it, &uploads).is_barred);
        assert_eq!(blocked, [true, false, true, false]);
        assert_eq!(refused_shards(&rules), [1]);

        rules.set_entries(entries(&[copy]));
        assert_eq!(refused_shards(&rules), [1, 2]);
        rules.set_entries(Entries::default());

        rules.set_takedowns(takedowns(&[copy, own], &[own]));
        assert_eq!(refused_shards(&rules), [1, 2, 3]);
    }
}
