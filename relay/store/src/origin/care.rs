//! Care for stored content: finds damage, and takes restored files back.

use super::{CONTENTS, Origin};
use crate::{
    DiskHealth,
    check_schedule::{CheckSchedule, pause},
    content::{BlobId, ContentId},
    sync::lock,
};
use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

/// Number of contents of which the metadata files are looked for.
const SAMPLE: usize = 8;

/// A content of which blobs are missing or damaged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedContent {
    /// The content.
    pub id: ContentId,
    /// Name of the file it was published from.
    pub name: String,
    /// Its missing blobs: shards, or the manifest alone if that is missing.
    pub missing: Vec<BlobId>,
}

impl Origin {
    /// The folder of the store.
    pub fn folder(&self) -> &Path {
        self.files.root()
    }

    /// Number of listed contents, published or kept for the network.
    pub fn content_count(&self) -> usize {
        lock(&self.state).contents.len()
    }

    /// Whether the listed contents are gone from the disk: the folder is missing, is that below a disk
    /// that was unmounted, or cannot be read. Looks for a few metadata files.
    pub async fn has_vanished(&self) -> bool {
        // None of them is removed meanwhile.
        let _listing = self.listing.lock().await;
        let folder = self.folder().join(CONTENTS);
        let sample: Vec<PathBuf> = {
            let state = lock(&self.state);
            state.contents.keys().take(SAMPLE).map(|id| folder.join(id.to_string())).collect()
        };
        let is_gone = move || !sample.is_empty() && !sample.iter().any(|file| file.exists());
        let has_vanished = self.files.inspect(move |_| Ok(is_gone())).await.unwrap_or(true);
        lock(&self.state).has_vanished = has_vanished;
        has_vanished
    }

    /// Whether the disk can be read, and [`Self::has_vanished`] has found the contents when it last looked.
    pub fn is_present(&self) -> bool {
        self.disk().is_readable() && !lock(&self.state).has_vanished
    }

    /// Whether most contents of the last run are missing, as after a start without their disk. `None` until
    /// [`presence::watch`](crate::presence::watch) has looked.
    pub fn lacks_earlier_contents(&self) -> Option<bool> {
        lock(&self.state).lacks_earlier
    }

    pub(crate) fn set_lacks_earlier_contents(&self, lacks: bool) {
        lock(&self.state).lacks_earlier = Some(lacks);
    }

    /// Whether the disk works.
    pub fn disk(&self) -> &DiskHealth {
        self.files.health()
    }

    /// Waits until a blob was lost or restored since the last call.
    pub async fn damage_changed(&self) {
        self.damage_changed.notified().await;
    }

    /// The damaged contents, without replicas that are being fetched. Reads the manifests of all
    /// contents if a blob is missing, and nothing otherwise. The result has 32 bytes for each missing
    /// blob.
    pub async fn damage(&self) -> Vec<DamagedContent> {
        let ids: Vec<ContentId> = {
            let mut state = lock(&self.state);
            if !state.has_lost() && state.knows_all_uses() {
                let contents = state.contents.values_mut();
                contents.filter(|it| !it.is_partial()).for_each(|content| content.damaged = 0);
                return Vec::new();
            }
            let contents = state.contents.iter().filter(|(_, content)| !content.is_partial());
            contents.map(|(id, _)| *id).collect()
        };
        let mut damaged = Vec::new();
        for id in ids {
            let missing = match self.manifest(id).await {
                Some(manifest) => self.count_missing(id, &manifest).into_iter().collect(),
                None if self.len_of(id.into()).is_none() => vec![id.into()],
                None => Vec::new(),
            };
            // `None` if it was removed meanwhile.
            if let Some(content) = self.content(id).filter(|_| !missing.is_empty()) {
                damaged.push(DamagedContent { id, name: content.name, missing });
            }
        }
        damaged
    }

    /// Takes back quarantined files that are intact. Reads the whole quarantine, which may take
    /// minutes.
    ///
    /// # Errors
    /// If the quarantine cannot be listed.
    pub async fn restore_quarantined(&self) -> io::Result<()> {
        let report = self.files.restore().await?;
        for id in report.restored {
            // Verified again, since it may have been published or removed meanwhile.
            let _stripe = self.files.lock_blob(id).await;
            if self.len_of(id).is_none()
                && let Ok(len) = self.files.verified_len(id).await
            {
                self.admit(id, len);
            }
        }
        if report.damaged > 0 {
            tracing::warn!(
                target: "nsn::shards", files = report.damaged,
                "damaged blob files remain in the quarantine folder"
            );
        }
        Ok(())
    }

    /// Verifies a stored blob on the disk. Returns whether it is lost now.
    pub async fn check_blob(&self, id: BlobId) -> bool {
        self.len_of(id).is_some() && !self.is_intact(id).await && self.len_of(id).is_none()
    }

    /// Like [`Self::check_blob`], but returns whether all its bytes were read and are right.
    pub async fn is_intact(&self, id: BlobId) -> bool {
        let Some(len) = self.len_of(id) else { return false };
        matches!(self.mark_lost(id, self.files.verify(id, len).await), Ok(Some(())))
    }

    /// Verifies the stored shards of a content.
    pub async fn check_content(&self, id: ContentId) {
        let Some(manifest) = self.manifest(id).await else { return };
        for shard in manifest.shards() {
            if self.is_present() {
                self.check_blob(shard.id.into()).await;
            }
        }
    }

    /// Verifies all blobs on the disk, at most `rate` bytes per second and once in each `interval`. Never returns.
    pub async fn check_periodically(&self, rate: u64, interval: Duration) {
        let mut schedule = CheckSchedule::load(&self.files, interval).await;
        loop {
            self.check_folder(schedule.next_folder().await, rate).await;
            if schedule.finish_folder().await {
                self.files.metrics().origin_checks_total.inc();
            }
        }
    }

    /// Verifies the blobs of one of the 256 subfolders. They are taken from the index, so deleted files are noticed too.
    pub(super) async fn check_folder(&self, folder: u8, rate: u64) {
        let ids = lock(&self.state).stored_in(folder);
        for id in ids {
            // Otherwise all blobs of a disk that is unmounted for a while would count as lost.
            let Some(len) = self.len_of(id).filter(|_| self.is_present()) else { continue };
            self.files.metrics().origin_checked_bytes_total.inc_by(len.into());
            self.check_blob(id).await;
            tokio::time::sleep(pause(len, rate)).await;
        }
    }
}
