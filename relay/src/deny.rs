//! Contents that this node must not serve: those in files of the operator, and those that root has taken down.
//!
//! A denied content is refused in every protocol, neither fetched nor prefetched, and no longer
//! announced. The files name contents, and accounts, which stand for all contents that they have
//! registered on the chain ([`publishers`]). Requests name shards, not contents, so the node reads
//! the manifest of each denied content, from its stores or once from another node, and denies the
//! shards in it too. Its shards leave the cache. What a super-node has published stays on its disk
//! until `content remove`. [`rules`] says what is refused if contents share shards.

mod file;
mod publishers;
mod rules;
mod runner;
mod takedowns;

pub use file::DenyError;
pub(crate) use file::ListFile;
pub(crate) use runner::{DenyRunner, open_files};

use crate::{
    catalogue::Catalogue,
    content::{BlobId, ContentId, Manifest},
};
use chrono::Local;
use file::{Account, Entry};
use rules::Rules;
use schemars::JsonSchema;
use serde::Serialize;
use std::{
    io,
    path::PathBuf,
    sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard},
};
use takedowns::ChainChecks;
use tokio::{sync::Notify, task::spawn_blocking};

/// The denied blobs. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct DenyList(Arc<Shared>);

#[derive(Default)]
struct Shared {
    /// The file to which entries are added.
    file: Option<PathBuf>,
    /// Knows the accounts and the takedowns; `None` without a chain.
    catalogue: Option<Arc<dyn Catalogue>>,
    rules: RwLock<Rules>,
    checks: ChainChecks,
    /// Notified of new contents to deny.
    changed: Notify,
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

impl DenyList {
    pub(crate) fn new(
        file: Option<PathBuf>,
        catalogue: Option<Arc<dyn Catalogue>>,
        is_relay: bool,
    ) -> Self {
        let rules = RwLock::new(Rules::new(is_relay));
        Self(Arc::new(Shared { file, catalogue, rules, ..Shared::default() }))
    }

    fn rules(&self) -> RwLockReadGuard<'_, Rules> {
        self.0.rules.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn rules_mut(&self) -> RwLockWriteGuard<'_, Rules> {
        self.0.rules.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a manifest or shard must not be served.
    pub(crate) fn contains(&self, id: BlobId) -> bool {
        self.rules().refuses(id)
    }

    /// Whether a content is barred, or lists a barred shard and is not spared.
    pub(crate) fn bars(&self, id: ContentId, manifest: &Manifest) -> bool {
        self.rules().bars(id, manifest)
    }

    /// Whether [`Self::bars`] may hold for any content.
    pub(crate) fn may_bar(&self) -> bool {
        self.rules().may_bar()
    }

    /// Whether an account is denied, and with it its channel.
    pub(crate) fn has_account(&self, account: &Account) -> bool {
        self.rules().accounts().contains(account)
    }

    /// See [`Relay::set_withheld`](crate::Relay::set_withheld).
    pub(crate) fn set_withheld(&self, contents: &[ContentId]) {
        if self.rules_mut().set_withheld(contents.iter().copied().collect()) {
            self.0.changed.notify_one();
        }
    }

    pub(crate) fn status(&self) -> DenyStatus {
        self.rules().status()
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
        if self.rules_mut().add(parsed) {
            self.0.changed.notify_one();
        }
        Ok(path)
    }
}
