//! Contents that this node must not serve: those in files of the operator and, on a relay, those that
//! root has taken down.
//!
//! A denied content is refused in every protocol, neither fetched nor prefetched, and no longer
//! announced. The files name contents, and accounts, which stand for all contents that they have
//! registered on the chain ([`publishers`]). Requests name shards, not contents, so the node reads
//! the manifest of each denied content, from its stores or once from another node, and denies the
//! shards in it too. Its shards leave the cache. What a super-node has published stays on its disk
//! until `content remove`.

mod file;
mod publishers;
mod runner;

pub use file::DenyError;
pub(crate) use runner::{DenyRunner, open_files};

use crate::{
    catalogue::{Catalogue, RegisteredContent},
    content::{BlobId, ContentId, Manifest},
};
use chrono::Local;
use file::{Account, Entries, Entry};
use schemars::JsonSchema;
use serde::Serialize;
use std::{
    collections::{BTreeSet, HashMap, HashSet},
    io,
    path::PathBuf,
    sync::{Arc, PoisonError, RwLock},
};
use tokio::{sync::Notify, task::spawn_blocking};

/// Searches for the manifest of a content that root has taken down, after each start. Storage nodes delete
/// it, so most searches find nothing, and all relays would repeat them for ever.
const TAKEDOWN_SEARCHES: u8 = 3;

/// The denied blobs. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct DenyList(Arc<Shared>);

#[derive(Default)]
struct Shared {
    /// The file to which entries are added.
    file: Option<PathBuf>,
    /// Knows the accounts; `None` without a chain.
    catalogue: Option<Arc<dyn Catalogue>>,
    denied: RwLock<Denied>,
    /// Notified of new contents to deny.
    changed: Notify,
}

#[derive(Debug, Default)]
struct Denied {
    listed: Entries,
    /// Contents that denied accounts have registered.
    registered: HashMap<ContentId, Account>,
    /// Contents that root has taken down, each with the number of searches that are left for its
    /// manifest. About 40 bytes for each call of root.
    taken_down: HashMap<ContentId, u8>,
    /// Number of denied contents that each shard belongs to.
    shards: HashMap<BlobId, u32>,
    /// Contents whose shards are known.
    resolved: HashMap<ContentId, Vec<BlobId>>,
}

/// What the operator denies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct DenyStatus {
    /// Contents in the deny list.
    pub contents: usize,
    /// Accounts in the deny list.
    pub accounts: usize,
    /// Contents that these accounts have registered, as far as they were found.
    pub registered: usize,
}

impl Denied {
    fn has(&self, id: ContentId) -> bool {
        self.listed.contents.contains(&id)
            || self.registered.contains_key(&id)
            || self.taken_down.contains_key(&id)
    }

    /// Allows the shards of contents that are not denied any more.
    fn release(&mut self) {
        let resolved = self.resolved.keys().copied();
        let released: Vec<_> = resolved.filter(|id| !self.has(*id)).collect();
        for id in released {
            for shard in self.resolved.remove(&id).unwrap_or_default() {
                if let Some(count) = self.shards.get_mut(&shard) {
                    *count = count.saturating_sub(1);
                    if *count == 0 {
                        self.shards.remove(&shard);
                    }
                }
            }
        }
    }
}

impl DenyList {
    pub(crate) fn new(file: Option<PathBuf>, catalogue: Option<Arc<dyn Catalogue>>) -> Self {
        Self(Arc::new(Shared { file, catalogue, ..Shared::default() }))
    }

    /// Whether a manifest or shard must not be served.
    pub(crate) fn contains(&self, id: BlobId) -> bool {
        let denied = self.0.denied.read().unwrap_or_else(PoisonError::into_inner);
        denied.has(ContentId(id)) || denied.shards.contains_key(&id)
    }

    /// Whether an account is denied, and with it its channel.
    pub(crate) fn has_account(&self, account: &Account) -> bool {
        let denied = self.0.denied.read().unwrap_or_else(PoisonError::into_inner);
        denied.listed.accounts.contains(account)
    }

    pub(crate) fn status(&self) -> DenyStatus {
        let denied = self.0.denied.read().unwrap_or_else(PoisonError::into_inner);
        DenyStatus {
            contents: denied.listed.contents.len(),
            accounts: denied.listed.accounts.len(),
            registered: denied.registered.len(),
        }
    }

    /// The denied accounts.
    fn accounts(&self) -> BTreeSet<Account> {
        let denied = self.0.denied.read().unwrap_or_else(PoisonError::into_inner);
        denied.listed.accounts.clone()
    }

    /// The account that an address names.
    fn account(&self, address: &str) -> Option<Account> {
        self.0.catalogue.as_ref()?.parse_account(address)
    }

    /// Adds an entry to the file, with the reason as a comment, and to the list. Returns the path of
    /// the file.
    pub(crate) async fn add(&self, entry: &str, reason: &str) -> Result<PathBuf, DenyError> {
        let entry = entry.trim().to_owned();
        let parsed = Entry::parse(&entry, |address| self.account(address))?;
        let path = self.0.file.clone().ok_or(DenyError::NoFile)?;
        let comment = format!("{} {reason}", Local::now().date_naive());
        let written = {
            let (path, list) = (path.clone(), self.clone());
            let append = move || {
                file::append(&path, &entry, comment.trim(), |address| list.account(address))
            };
            spawn_blocking(append).await
        };
        if let Err(source) = written.map_err(io::Error::other).flatten() {
            return Err(DenyError::File { path, source });
        }
        let mut denied = self.0.denied.write().unwrap_or_else(PoisonError::into_inner);
        if denied.listed.insert(parsed) {
            self.0.changed.notify_one();
        }
        Ok(path)
    }

    /// Replaces the entries.
    fn replace(&self, listed: Entries) {
        let mut denied = self.0.denied.write().unwrap_or_else(PoisonError::into_inner);
        denied.registered.retain(|_, account| listed.accounts.contains(account));
        denied.listed = listed;
        denied.release();
    }

    /// Denies those of the contents that a denied account has registered. Returns whether any is
    /// new.
    fn register(&self, contents: &[RegisteredContent]) -> bool {
        let mut denied = self.0.denied.write().unwrap_or_else(PoisonError::into_inner);
        let Denied { listed, registered, .. } = &mut *denied;
        let known = registered.len();
        let of_denied = contents.iter().filter(|it| listed.accounts.contains(&it.publisher));
        registered.extend(of_denied.map(|content| (content.id, content.publisher)));
        registered.len() > known
    }

    /// Denies contents that root has taken down.
    fn take_down(&self, contents: Vec<ContentId>) {
        for id in contents {
            let mut denied = self.0.denied.write().unwrap_or_else(PoisonError::into_inner);
            denied.taken_down.entry(id).or_insert_with(|| {
                self.0.changed.notify_one();
                TAKEDOWN_SEARCHES
            });
        }
    }

    /// Records that no node has delivered the manifest of a content.
    fn count_failed_search(&self, id: ContentId) {
        let mut denied = self.0.denied.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(left) = denied.taken_down.get_mut(&id) {
            *left = left.saturating_sub(1);
        }
    }

    /// Denies the shards of a denied content, and returns them.
    fn resolve(&self, id: ContentId, manifest: &Manifest) -> Vec<BlobId> {
        let unique: HashSet<BlobId> = manifest.shards().iter().map(|part| part.id.into()).collect();
        let shards: Vec<BlobId> = unique.into_iter().collect();
        let mut denied = self.0.denied.write().unwrap_or_else(PoisonError::into_inner);
        if denied.has(id) && !denied.resolved.contains_key(&id) {
            for shard in &shards {
                *denied.shards.entry(*shard).or_default() += 1;
            }
            denied.resolved.insert(id, shards.clone());
        }
        shards
    }

    /// Denied contents whose shards are not known yet, those of the files first.
    fn unresolved(&self) -> Vec<ContentId> {
        let denied = self.0.denied.read().unwrap_or_else(PoisonError::into_inner);
        let taken_down = denied.taken_down.iter().filter(|(_, left)| **left > 0).map(|(id, _)| id);
        let contents =
            denied.listed.contents.iter().chain(taken_down).chain(denied.registered.keys());
        contents.filter(|id| !denied.resolved.contains_key(*id)).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::content::{ShardId, manifest::ShardEntry};
    use crate::tests::chain::registered;

    fn manifest(shards: &[u8]) -> Manifest {
        let entry = |n: &u8| ShardEntry { id: ShardId(BlobId([*n; 32])), len: 1 };
        Manifest::new("video/mp4", shards.iter().map(entry).collect()).unwrap()
    }

    fn entries(contents: &[ContentId], accounts: &[Account]) -> Entries {
        Entries {
            contents: contents.iter().copied().collect(),
            accounts: accounts.iter().copied().collect(),
        }
    }

    #[test]
    fn shard_of_two_contents_is_denied_until_both_are_gone() {
        let (one, other) = (manifest(&[1, 2, 2]), manifest(&[2, 3]));
        let (first, second) = (one.id(), other.id());
        let list = DenyList::default();
        list.replace(entries(&[first, second], &[]));
        assert!(list.contains(first.into()) && !list.contains(BlobId([1; 32])));
        list.resolve(first, &one);
        list.resolve(first, &one);
        assert_eq!(list.unresolved(), [second]);
        list.resolve(second, &other);
        assert!([1, 2, 3].iter().all(|n| list.contains(BlobId([*n; 32]))));
        list.replace(entries(&[second], &[]));
        assert!(!list.contains(BlobId([1; 32])) && list.contains(BlobId([2; 32])));
        list.replace(Entries::default());
        assert!(!list.contains(BlobId([2; 32])) && !list.contains(second.into()));
    }

    #[test]
    fn contents_of_an_account_are_denied_with_it() {
        let film = manifest(&[1]);
        let of = |id, account| RegisteredContent { publisher: [account; 32], ..registered(id) };
        let other = ContentId(BlobId([9; 32]));
        let found = [of(film.id(), 1), of(other, 2)];
        let list = DenyList::default();
        assert!(!list.register(&found));
        list.replace(entries(&[], &[[1; 32]]));
        assert!(list.register(&found) && !list.register(&found));
        list.resolve(film.id(), &film);
        assert!(list.contains(film.id().into()) && list.contains(BlobId([1; 32])));
        assert!(!list.contains(other.into()));
        assert_eq!(list.status(), DenyStatus { contents: 0, accounts: 1, registered: 1 });
        list.replace(Entries::default());
        assert!(!list.contains(film.id().into()) && !list.contains(BlobId([1; 32])));
    }
}
