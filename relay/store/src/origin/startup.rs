//! Loads the origin's index while it serves, which takes hours for 20 TB on a spinning disk.
//!
//! | stage | what is known | how the rest is found |
//! |---|---|---|
//! | locked | nothing | [`Origin::discover`] looks for the files of one id |
//! | listed | all contents | the same, for blobs |
//! | indexed | all blobs, and which contents use them | |
//!
//! No blob is written or deleted before the last stage, since either needs to know all uses of the blob. A
//! removal meanwhile deletes the record of its content, and leaves the blobs in a journal.

use super::{CONTENTS, Content, ContentRecord, Origin, UNNAMED, replicas::ReplicaRecord};
use crate::{
    BlobFile, FolderLock, OpenStoreError,
    content::{BlobId, ContentId},
    disk::{Fault, retry_on_shortage},
    disk_watch::{DiskWatch, Report},
    presence,
    sync::lock,
};
use codec::DecodeAll;
use nsn_base::Problems;
use std::{io, path::Path, sync::Arc};

/// Maximum size of a content's record, in bytes. With the longest name and media type it is smaller.
const MAX_RECORD: u64 = 512;

/// Kind of the problem that is reported while the origin serves its contents, but cannot store any.
const UNWRITABLE: &str = "origin_unwritable";

fn describe(folder: &Path, fault: &Fault) -> Option<Report> {
    let folder = folder.display();
    Some(match fault.prevents_reads() {
        true => Report {
            kind: presence::PROBLEM,
            effect: format!("the contents in {folder} cannot be read"),
        },
        false => {
            Report { kind: UNWRITABLE, effect: format!("no content can be stored in {folder}") }
        }
    })
}

impl Origin {
    /// Locks the folder, loads the index, and reports faults of the disk. Returns only at the start: if another process
    /// has the folder, or if it cannot be read and `is_required`.
    pub async fn watch_disk(&self, problems: &Problems, is_required: bool) -> OpenStoreError {
        DiskWatch::new(&self.files, problems, describe).run(is_required, || self.load_index()).await
    }

    /// Creates the folder if needed, and locks it. For an origin that is not [watched](Self::watch_disk).
    ///
    /// # Errors
    /// See [`OpenStoreError`].
    pub async fn lock(&self) -> Result<FolderLock, OpenStoreError> {
        self.files.set_indexing(true);
        self.files.lock().await
    }

    /// Lists the contents and blobs of a locked origin, and removes what unfinished publications left. Logs a warning
    /// for each damaged content. The quarantine is left to [`Self::restore_quarantined`].
    ///
    /// # Errors
    /// See [`OpenStoreError`].
    pub async fn load_index(&self) -> Result<(), OpenStoreError> {
        let contents = match self.is_listed() {
            // An earlier attempt has failed after this step.
            true => self.ids_after(None, usize::MAX),
            false => self.list_contents().await,
        };
        let _ = self.listed.set(());

        self.scan_blobs().await?;
        for id in contents {
            self.count_uses(id).await;
        }
        lock(&self.state).are_uses_counted = true;

        self.remove_stray_marks().await;

        // No removal may add a journal between these steps.
        let _listing = self.listing.lock().await;
        self.remove_leftovers().await;
        let _ = self.indexed.set(());
        lock(&self.state).removed.clear();
        self.files.set_indexing(false);

        let status = self.status();
        tracing::info!(target: "nsn::shards", contents = status.contents, bytes = status.bytes, "origin opened");
        Ok(())
    }

    /// Whether all contents are known.
    pub fn is_listed(&self) -> bool {
        self.listed.initialized()
    }

    /// Like [`Self::is_listed`], but false if the disk has failed to list them.
    pub fn knows_all_contents(&self) -> bool {
        lock(&self.state).has_all_contents
    }

    /// Waits until all contents are known.
    pub async fn listed(&self) {
        self.listed.wait().await;
    }

    /// Whether the index is complete.
    pub fn is_indexed(&self) -> bool {
        self.indexed.initialized()
    }

    /// Waits until the index is complete.
    pub async fn indexed(&self) {
        self.indexed.wait().await;
    }

    /// Adds the blob and the content with this id to an incomplete index, if they are on the disk.
    ///
    /// # Errors
    /// If the disk fails, so that it is unknown whether they are stored.
    pub async fn discover(&self, id: BlobId) -> io::Result<()> {
        if self.is_indexed() {
            return Ok(());
        }

        let is_unknown = lock(&self.state).is_unknown(id);
        if is_unknown && let Some(file) = self.files.blob_file(id).await? {
            let mut state = lock(&self.state);
            // The scan may have ended meanwhile, and the file may have been deleted since.
            if state.is_unknown(id) {
                state.insert(id, file.len);
            }
        }
        self.discover_content(ContentId(id)).await
    }

    /// Like [`Self::discover`], for the content alone. Its blobs count as stored until they are looked for.
    ///
    /// # Errors
    /// If the disk fails.
    pub async fn discover_content(&self, id: ContentId) -> io::Result<()> {
        if self.is_listed() || lock(&self.state).contents.contains_key(&id) {
            return Ok(());
        }

        if let Some(record) = self.read_record(id).await? {
            self.insert_content(id, &record, self.read_mark(id).await?);
        }
        Ok(())
    }

    /// Reads the records of all contents, and returns their ids.
    async fn list_contents(&self) -> Vec<ContentId> {
        let ids: Vec<ContentId> = match retry_on_shortage(|| self.files.metadata_names(CONTENTS))
            .await
        {
            Ok(names) => names.iter().filter_map(|name| name.parse().ok()).collect(),
            Err(error) => {
                tracing::warn!(target: "nsn::shards", %error, "cannot list the published contents");
                return Vec::new();
            }
        };

        for &id in &ids {
            let record = retry_on_shortage(|| self.read_record(id)).await.ok().flatten();
            let mark = retry_on_shortage(|| self.read_mark(id)).await.unwrap_or_else(|error| {
                tracing::warn!(
                    target: "nsn::shards", content = %id, %error,
                    "cannot read whether a content is kept for the network: it counts as published here"
                );
                None
            });
            self.insert_content(id, &record.unwrap_or_default(), mark);
        }
        lock(&self.state).has_all_contents = true;
        ids
    }

    async fn read_record(&self, id: ContentId) -> io::Result<Option<Vec<u8>>> {
        self.files.read_metadata(&format!("{CONTENTS}/{id}"), MAX_RECORD).await
    }

    /// Adds a content that was found on the disk, unless the index knows better by now.
    fn insert_content(&self, id: ContentId, mut record: &[u8], replica: Option<ReplicaRecord>) {
        let mut state = lock(&self.state);
        if self.is_listed() || state.contents.contains_key(&id) || state.removed.contains(&id) {
            return;
        }

        let decoded = ContentRecord::decode_all(&mut record).ok();
        let is_rebuilt = decoded.is_none();
        if is_rebuilt {
            tracing::warn!(
                target: "nsn::shards", content = %id,
                "metadata of a content is corrupt: its name is lost; publish the file again"
            );
        }

        let unnamed =
            || ContentRecord { version: 1, name: UNNAMED.to_owned(), ..ContentRecord::default() };
        let record = decoded.unwrap_or_else(unnamed);
        let mut content = Content { record, is_rebuilt, is_counted: false, damaged: 0, replica };
        if content.is_partial() {
            content.damaged = content.record.shards;
        }
        state.contents.insert(id, content);
    }

    async fn scan_blobs(&self) -> Result<(), OpenStoreError> {
        let insert = |files: Vec<BlobFile>| {
            for file in files {
                // Locked for each blob, since requests need the index meanwhile.
                lock(&self.state).insert(file.id, file.len);
            }
        };
        self.files.scan(Arc::new(|_| None), insert).await?;

        let mut state = lock(&self.state);
        state.is_scanned = true;
        if state.stored() > self.max_blobs {
            tracing::warn!(
                target: "nsn::shards", blobs = state.stored(), limit = self.max_blobs,
                "the origin has more blobs than shards.store.origin_blobs: raise it to publish more"
            );
        }
        Ok(())
    }

    /// Counts the uses of a content's blobs, and logs its damage.
    async fn count_uses(&self, id: ContentId) {
        let Some(content) = lock(&self.state).contents.get(&id).cloned() else { return };
        let name = &content.record.name;
        let manifest = retry_on_shortage(|| self.read_manifest(id)).await.ok().flatten();
        let missing = manifest.map(|manifest| self.count_missing(id, &manifest).len());

        match missing {
            // It is fetched again.
            None if content.is_partial() => self.forget_partial(id).await,
            None => tracing::warn!(
                target: "nsn::shards", content = %id, ?name,
                "manifest of a content is missing or damaged"
            ),
            Some(missing @ 1..) if !content.is_partial() => tracing::warn!(
                target: "nsn::shards", content = %id, ?name, missing,
                "shards of a content are missing"
            ),
            Some(_) => {}
        }
    }
}
