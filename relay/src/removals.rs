//! Contents that were removed at this node or at a partner, and which caches must not keep alive.
//!
//! A removal bars nothing: a listed content is served while it is registered or a super-node publishes it.

mod lists;

pub use lists::{MAX_REMOVALS, RemovalKey};

use crate::{content::ContentId, sync::lock};
use bytes::Bytes;
use lists::Lists;
use nsn_base::json_file;
use std::{
    io,
    path::PathBuf,
    sync::{Arc, Mutex},
};
use tokio::{
    sync::{Notify, OnceCell},
    task::spawn_blocking,
};

/// The durable lists of removals. Clones share them.
#[derive(Clone)]
pub struct Removals(Arc<Shared>);

#[derive(Default)]
struct Shared {
    /// `None` keeps the lists in memory only.
    file: Option<PathBuf>,
    lists: Mutex<Lists>,
    /// The own list as JSON, until it changes. It is locked before `lists`.
    own_json: Mutex<Option<Bytes>>,
    loaded: OnceCell<()>,
    /// Locked while the file is written, so that an older version never replaces a newer one.
    writing: Mutex<()>,
    /// Notified of new removals of partners.
    changed: Notify,
}

impl Removals {
    pub(crate) fn new(file: Option<PathBuf>) -> Self {
        Self(Arc::new(Shared { file, ..Shared::default() }))
    }

    /// The removals at this node, oldest first.
    pub fn own(&self) -> Vec<RemovalKey> {
        lock(&self.0.lists).own().to_vec()
    }

    /// [`Self::own`] as JSON, up to 274 kB.
    pub fn own_json(&self) -> Bytes {
        // Writing keys does not fail.
        let encode = || serde_json::to_vec(&self.own()).unwrap_or_default().into();
        lock(&self.0.own_json).get_or_insert_with(encode).clone()
    }

    /// Adds the removals of the partner with this PeerId, oldest first.
    pub async fn add_of_partner(&self, peer_id: &str, keys: &[RemovalKey]) {
        self.load().await;
        if lock(&self.0.lists).add_of_partner(peer_id, keys) {
            self.0.changed.notify_one();
            self.save().await;
        }
    }

    pub(crate) async fn add_own(&self, id: ContentId) {
        self.load().await;
        lock(&self.0.lists).add_own(RemovalKey::of(id));
        lock(&self.0.own_json).take();
        self.save().await;
    }

    pub(crate) fn contains(&self, id: ContentId) -> bool {
        lock(&self.0.lists).contains(id)
    }

    /// Whether the list of the partner with this PeerId has a content.
    pub(crate) fn is_from(&self, peer_id: &str, id: ContentId) -> bool {
        lock(&self.0.lists).is_from(peer_id, id)
    }

    /// Waits for new removals of a partner.
    pub(crate) async fn changed(&self) {
        self.0.changed.notified().await;
    }

    /// Reads the file, unless that was done.
    pub(crate) async fn load(&self) {
        let Some(file) = self.0.file.clone() else { return };
        let read = async {
            let saved = json_file::load(file).await;
            *lock(&self.0.lists) = Lists::new(saved);
            lock(&self.0.own_json).take();
        };
        self.0.loaded.get_or_init(|| read).await;
    }

    /// Writes and syncs the file. A failure is only logged, since removing a content must work on a full disk.
    async fn save(&self) {
        let Some(file) = self.0.file.clone() else { return };
        let shared = Arc::clone(&self.0);
        let written = spawn_blocking(move || {
            let _writing = lock(&shared.writing);
            let saved = lock(&shared.lists).saved().clone();
            json_file::write(&file, &saved)
        });

        if let Err(error) = written.await.map_err(io::Error::other).flatten() {
            tracing::warn!(
                target: "nsn::shards", %error,
                "cannot save the list of removed contents, so a restart loses its newest entries; check the disk"
            );
        }
    }
}
