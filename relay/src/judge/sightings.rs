//! The super-nodes that were seen to publish films whose registration is over, or that were removed elsewhere.
//!
//! They are saved, so that a relay keeps such a film while its super-node is off, however long that lasts.

use crate::{content::ContentId, removals::Removals, sync::lock};
use libp2p::PeerId;
use lru::LruCache;
use nsn_base::json_file;
use serde::{Deserialize, Serialize};
use std::{
    io,
    num::NonZeroUsize,
    path::PathBuf,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{sync::Notify, task::spawn_blocking, time::sleep};
use tokio_util::sync::CancellationToken;

/// Maximum number of sightings, which take 170 bytes each in the file. The least recently used ones are dropped.
const MAX_SIGHTINGS: NonZeroUsize = NonZeroUsize::new(16_384).unwrap();

/// Least time between two writes of the file.
const SAVE_PAUSE: Duration = Duration::from_secs(5);

/// A super-node's answer that it publishes a film.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Sighting {
    content_id: ContentId,
    peer_id: String,
    /// Whether that node's list of removals had the film already, so that it has published it again.
    is_after_removal: bool,
}

/// The last sighting of each film.
pub(super) struct Sightings {
    /// `None` keeps them in memory only.
    file: Option<PathBuf>,
    by_film: Mutex<LruCache<ContentId, Sighting>>,
    is_unsaved: AtomicBool,
    changed: Notify,
}

impl Sightings {
    pub(super) fn new(file: Option<PathBuf>) -> Self {
        let by_film = Mutex::new(LruCache::sparse(MAX_SIGHTINGS));
        Self { file, by_film, is_unsaved: AtomicBool::new(false), changed: Notify::new() }
    }

    /// The super-node that was seen to publish a film, unless it has removed the film since.
    pub(super) fn publisher(&self, id: ContentId, removals: &Removals) -> Option<PeerId> {
        let sighting = lock(&self.by_film).get(&id)?.clone();
        let is_current = sighting.is_after_removal || !removals.is_from(&sighting.peer_id, id);
        sighting.peer_id.parse().ok().filter(|_| is_current)
    }

    pub(super) fn insert(&self, id: ContentId, peer: PeerId, is_after_removal: bool) {
        let sighting = Sighting { content_id: id, peer_id: peer.to_string(), is_after_removal };
        if lock(&self.by_film).put(id, sighting.clone()) != Some(sighting) {
            self.set_changed();
        }
    }

    pub(super) fn remove(&self, id: ContentId) {
        if lock(&self.by_film).pop(&id).is_some() {
            self.set_changed();
        }
    }

    fn set_changed(&self) {
        self.is_unsaved.store(true, Relaxed);
        self.changed.notify_one();
    }

    pub(super) async fn load(&self) {
        let Some(file) = self.file.clone() else { return };
        let saved: Vec<Sighting> = json_file::load(file).await;

        let mut by_film = lock(&self.by_film);
        for sighting in saved {
            by_film.put(sighting.content_id, sighting);
        }
    }

    /// Writes the file after changes, and a last time at `stop`.
    pub(super) async fn keep_saved(&self, stop: &CancellationToken) {
        while stop.run_until_cancelled(self.changed.notified()).await.is_some() {
            self.save().await;
            stop.run_until_cancelled(sleep(SAVE_PAUSE)).await;
        }
        self.save().await;
    }

    async fn save(&self) {
        let is_unsaved = self.is_unsaved.swap(false, Relaxed);
        let Some(file) = self.file.clone().filter(|_| is_unsaved) else { return };
        let oldest_first: Vec<_> =
            lock(&self.by_film).iter().rev().map(|(_, sighting)| sighting.clone()).collect();

        let written = spawn_blocking(move || json_file::write(&file, &oldest_first)).await;
        if let Err(error) = written.map_err(io::Error::other).flatten() {
            self.is_unsaved.store(true, Relaxed);
            tracing::warn!(
                target: "nsn::shards", %error,
                "cannot save which super-nodes publish the cached films; check the disk"
            );
        }
    }
}
