//! Contents that this node must not serve: those in files of the operator, and those that root has taken down.
//!
//! The files name contents, and accounts, which stand for all contents that they have registered on the chain
//! ([`publishers`]). Requests name shards, not contents, so the node reads the manifest of each such content, from its
//! stores or once from another node, and [keeps a copy](saved). [`rules`] says which orders apply to a blob; they are one source of its verdict.

mod file;
mod publishers;
mod rules;
mod runner;
mod saved;
mod takedowns;

pub use file::DenyError;
pub(crate) use rules::Orders;
pub(crate) use runner::DenyRunner;
pub(crate) use saved::LocalManifests;

use crate::{catalogue::Catalogue, content::ContentId, uploaded::UploadedFilms};
use chrono::Local;
use file::{Account, Entry, ListFile};
use nsn_base::Problems;
use rules::Rules;
use schemars::JsonSchema;
use serde::Serialize;
use std::{
    io,
    path::PathBuf,
    sync::{Arc, PoisonError, RwLock, RwLockReadGuard},
};
use tokio::{
    sync::{Mutex, watch},
    task::spawn_blocking,
};

/// The denied blobs. Clones share them.
#[derive(Clone)]
pub(crate) struct DenyList(Arc<Shared>);

struct Shared {
    /// The file to which entries are added.
    file: Option<PathBuf>,
    /// The files that are read; none before the service starts.
    files: Mutex<Vec<ListFile>>,
    problems: Problems,
    /// Knows the accounts and the takedowns; `None` without a chain.
    catalogue: Option<Arc<dyn Catalogue>>,
    rules: RwLock<Rules>,
    /// It is locked after `rules`.
    uploads: watch::Receiver<UploadedFilms>,
    /// Notified when the rules have changed.
    changed: watch::Sender<()>,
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
    /// Contents in the deny list whose manifests this node has not found. Their shards are not refused yet.
    pub unknown_shards: usize,
}

impl DenyList {
    pub(crate) fn new(
        file: Option<PathBuf>,
        catalogue: Option<Arc<dyn Catalogue>>,
        uploads: watch::Receiver<UploadedFilms>,
        problems: Problems,
    ) -> Self {
        let changed = watch::Sender::new(());
        let (files, rules) = Default::default();
        Self(Arc::new(Shared { file, files, problems, catalogue, rules, uploads, changed }))
    }

    pub(crate) fn rules(&self) -> RwLockReadGuard<'_, Rules> {
        self.0.rules.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// The forms of this node's uploads. An order against one of them holds for all.
    pub(crate) fn uploads(&self) -> &watch::Receiver<UploadedFilms> {
        &self.0.uploads
    }

    /// Changes the rules, and reports that if an answer may differ.
    pub(crate) fn change(&self, change: impl FnOnce(&mut Rules)) {
        let mut rules = self.0.rules.write().unwrap_or_else(PoisonError::into_inner);
        let revision = rules.revision();
        change(&mut rules);

        if rules.revision() != revision {
            self.0.changed.send_replace(());
        }
    }

    /// Reports later changes of the rules.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.0.changed.subscribe()
    }

    /// Contents whose manifests are still needed.
    fn unresolved(&self) -> Vec<ContentId> {
        self.rules().unresolved(&self.0.uploads.borrow())
    }

    pub(crate) fn status(&self) -> DenyStatus {
        self.rules().status()
    }

    /// The account that an address names.
    pub(crate) fn account(&self, address: &str) -> Option<Account> {
        self.0.catalogue.as_ref()?.parse_account(address)
    }

    /// Adds an entry to the file, with the reason as a comment, and to the list. Returns the path of
    /// the file.
    pub(crate) async fn add(
        &self,
        entry: &str,
        reason: &str,
        local: LocalManifests<'_>,
    ) -> Result<PathBuf, DenyError> {
        let parsed = Entry::parse(entry, |address| self.account(address))?;
        // An id may be wrapped, and the file has one entry a line.
        let entry: String = entry.split_whitespace().collect();
        let account = self.account(&entry);
        let path = self.0.file.clone().ok_or(DenyError::NoFile)?;
        // First, since a storage node deletes a denied content at once.
        let manifest = match parsed {
            Entry::Content(id) => self.save_local(id, local).await,
            Entry::Account(_) => None,
        };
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
        self.change(|rules| {
            rules.add(parsed);
            manifest.inspect(|manifest| rules.resolve(manifest.id(), manifest));
        });

        if let Some((catalogue, account)) = self.0.catalogue.as_ref().zip(account) {
            // The runner tries again, and reports a failure.
            let _ = self.deny_published(catalogue.index(), [account].into()).await;
        }
        Ok(path)
    }
}
