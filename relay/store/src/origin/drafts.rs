//! Unfinished publications, and removal of contents.
//!
//! Before a publication writes a blob, it appends the blob's id to its journal, the file
//! `publishing/<number>`. If the publication fails, the blobs in the journal are deleted unless
//! something else uses them, and then the journal. After a crash this happens at the next start. The
//! removal of a content uses a journal in the same way. So nothing is deleted by inference: only
//! what a journal names, and only while the manifests of all contents are readable, so that it is
//! certain which blobs they use.
//!
//! Journals are not synced for each blob, which would slow publishing. After a power failure, blobs
//! may be left that neither a content nor a journal names; they are deleted when another publication
//! needs the room (`room`).

use super::{
    CONTENTS, Content, ContentRecord, Origin, OriginError, PublishedContent, Room, UNNAMED,
    replicas::ReplicaRecord,
};
use crate::{
    Batch,
    content::{BlobId, ContentId, Manifest, manifest::MAX_SHARDS},
    sync::lock,
};
use codec::Encode;
use std::{collections::BTreeSet, io, sync::Mutex};

const JOURNALS: &str = "publishing";

/// Maximum length of a journal, in bytes: 15 MB.
const MAX_JOURNAL: u64 = (MAX_SHARDS as u64 + 1) * 32;

/// The blobs of an unfinished publication. It must be [listed](Origin::list) or
/// [discarded](Origin::discard).
pub(crate) struct Draft {
    journal: String,
    pub(super) state: Mutex<DraftState>,
}

#[derive(Default)]
pub(super) struct DraftState {
    /// Blobs that it uses, one for each time that its manifest names them.
    pub(super) used: Vec<BlobId>,
    /// The journal's ids: blobs that belong to no content.
    written: Vec<BlobId>,
    /// Reserved room that is not used yet.
    pub(super) promised: Room,
}

impl Draft {
    /// A draft for which `promised` is reserved.
    pub(super) fn new(promised: Room) -> Self {
        Self {
            journal: new_journal(),
            state: Mutex::new(DraftState { promised, ..DraftState::default() }),
        }
    }
}

/// A content that was removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemovedContent {
    /// Name of the file it was published from.
    pub name: String,
    /// Number of deleted shards, without those that other contents use.
    pub shards: u32,
    /// Total length of the deleted blobs, in bytes.
    pub bytes: u64,
}

/// Why a content could not be removed.
#[derive(Debug, thiserror::Error)]
#[error("cannot remove content {id}: {source}{}", self.advice())]
pub struct RemoveError {
    /// The content.
    pub id: ContentId,
    /// The cause.
    pub source: io::Error,
}

impl RemoveError {
    fn advice(&self) -> &'static str {
        match self.source.kind() {
            // The removal has not begun.
            io::ErrorKind::ResourceBusy => "",
            _ => "; if it is not listed any more, the rest is deleted at the next start",
        }
    }
}

impl Origin {
    /// Begins a publication that needs `room`.
    ///
    /// # Errors
    /// If there is too little room.
    pub(crate) async fn begin(&self, room: Room) -> Result<Draft, OriginError> {
        self.reserve(room).await?;
        Ok(Draft::new(room))
    }

    /// Stores blobs for a publication.
    pub(crate) async fn add(&self, draft: &Draft, batch: Batch) -> Result<(), OriginError> {
        let _stripes = self.files.lock_batch(&batch).await;
        let mut unclaimed: Vec<BlobId> = batch.blobs().iter().map(|blob| blob.id).collect();
        unclaimed.retain(|id| lock(&self.state).is_unclaimed(*id));
        if !unclaimed.is_empty() {
            lock(&draft.state).written.extend(&unclaimed);
            let ids = unclaimed.iter().flat_map(|id| id.0).collect();
            self.files.append_metadata(draft.journal.clone(), ids).await?;
        }

        self.write(&batch).await?;

        let mut state = lock(&self.state);
        let mut draft = lock(&draft.state);
        for blob in batch.blobs() {
            state.add_use(blob.id, blob.len());
            draft.used.push(blob.id);
            let taken = draft.promised.take(Room::of_blob(blob.len().into()));
            state.promised.take(taken);
        }
        unclaimed.into_iter().for_each(|id| state.set_draft(id, true));
        Ok(())
    }

    /// Lists a content whose blobs were all added: the last step of a publication. Returns the name
    /// under which it was listed already, which it keeps. With `replica` it is listed as one, unless
    /// it is known; without, a replica becomes the operator's own content.
    ///
    /// # Errors
    /// If the disk fails. The draft must be discarded then.
    pub(crate) async fn list(
        &self,
        draft: &Draft,
        content: PublishedContent,
        replica: Option<ReplicaRecord>,
    ) -> Result<Option<String>, OriginError> {
        // Of a replica, nothing counts as stored before its shards were looked for.
        let (id, damaged) = (content.content_id, content.damaged_shards);
        let _listing = self.listing.lock().await;
        let known = lock(&self.state).contents.get(&id).cloned();
        let is_known = known.is_some();
        let was_replica = known.as_ref().is_some_and(|known| known.replica.is_some());
        let is_adopted = was_replica && replica.is_none();
        let known_as = known.filter(|known| !known.is_rebuilt && !is_adopted);
        let known_as = known_as.map(|known| known.record.name);
        if known_as.is_none() {
            // Before the content's own record, so that the next start never takes a content of the
            // operator for a replica.
            if was_replica || replica.is_some() {
                self.mark_replica(id, replica).await?;
            }
            let record = ContentRecord {
                version: 1,
                name: content.name,
                media_type: content.media_type,
                total_len: content.total_len,
                shards: content.shards,
                published_ms: content.published_ms,
            };
            let file = format!("{CONTENTS}/{id}");
            if let Err(error) = self.files.write_metadata(file.clone(), record.encode()).await {
                // It may be complete, if only the sync of its folder failed. Then the next start
                // would list a content without shards.
                if !is_known {
                    let _ = self.files.remove_metadata(file).await;
                    if replica.is_some() {
                        let _ = self.mark_replica(id, None).await;
                    }
                }
                return Err(error.into());
            }
            let mut state = lock(&self.state);
            state.wake(id);
            let known = state.contents.remove(&id);
            let is_counted = known.is_some_and(|known| known.is_counted);
            let content = Content { record, is_rebuilt: false, is_counted, damaged, replica };
            state.contents.insert(id, content);
        }
        let promised = {
            let mut state = lock(&self.state);
            let mut draft = lock(&draft.state);
            let used = std::mem::take(&mut draft.used);
            used.iter().for_each(|blob| state.set_draft(*blob, false));
            let content = state.contents.get_mut(&id);
            let was_counted = content.is_some_and(|content| {
                content.damaged = damaged;
                std::mem::replace(&mut content.is_counted, true)
            });
            // The draft's uses become those of the content, unless it has its own.
            if was_counted {
                used.into_iter().for_each(|blob| state.end_use(blob));
            }
            std::mem::take(&mut draft.promised)
        };
        self.release(promised);
        self.damage_changed.notify_one();
        // If this fails, the next start finds that the content uses all of the journal's blobs.
        let _ = self.files.remove_metadata(draft.journal.clone()).await;
        Ok(known_as)
    }

    /// Ends a publication that failed or was cancelled, and deletes what it wrote and nothing else
    /// uses.
    pub(crate) async fn discard(&self, draft: Draft) {
        let Draft { journal, state } = draft;
        let DraftState { used, written, promised } =
            state.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner);
        self.release(promised);
        {
            let mut state = lock(&self.state);
            used.into_iter().for_each(|blob| state.end_use(blob));
        }
        if written.is_empty() {
            return;
        }
        let deleted = async {
            self.delete_unused(written).await?;
            self.files.remove_metadata(journal).await
        };
        if let Err(error) = deleted.await {
            tracing::warn!(
                target: "nsn::shards", %error,
                "cannot delete the shards of a failed publication: the next start tries again"
            );
        }
    }

    pub(super) fn release(&self, promised: Room) {
        lock(&self.state).promised.take(promised);
    }

    /// Deletes those of `ids` that nothing uses. Returns their number and total length.
    ///
    /// # Errors
    /// The first one, after trying all of them.
    pub(super) async fn delete_unused(
        &self,
        ids: impl IntoIterator<Item = BlobId>,
    ) -> io::Result<(u32, u64)> {
        let (mut count, mut bytes, mut result) = (0u32, 0u64, Ok(()));
        for id in ids {
            let _stripe = self.files.lock_blob(id).await;
            let Some(len) = lock(&self.state).take_unused(id) else { continue };
            match self.files.remove(id).await {
                Ok(()) if len > 0 => (count, bytes) = (count + 1, bytes + u64::from(len)),
                Ok(()) => {}
                Err(error) => result = result.and(Err(error)),
            }
        }
        result.map(|()| (count, bytes))
    }

    /// Deletes what interrupted publications and removals left.
    pub(super) async fn remove_leftovers(&self) {
        let journals = match self.files.list_metadata(JOURNALS, MAX_JOURNAL).await {
            Ok(journals) => journals,
            Err(error) => {
                tracing::warn!(
                    target: "nsn::shards", %error,
                    "cannot list the journals of interrupted publications"
                );
                return;
            }
        };
        if journals.is_empty() {
            return;
        }
        if !lock(&self.state).knows_all_uses() {
            tracing::warn!(
                target: "nsn::shards", publications = journals.len(),
                "shards of interrupted publications stay until all manifests are readable"
            );
            return;
        }
        for (name, ids) in journals.into_iter().filter(|(name, _)| is_journal(name)) {
            // An incomplete id was not followed by its blob.
            let deleted = async {
                let ids: Vec<BlobId> =
                    ids?.as_chunks::<32>().0.iter().copied().map(BlobId).collect();
                let deleted = self.delete_unused(ids).await?;
                self.files.remove_metadata(format!("{JOURNALS}/{name}")).await?;
                Ok::<_, io::Error>(deleted)
            };
            match deleted.await {
                Ok((0, _)) => {}
                Ok((blobs, bytes)) => tracing::info!(
                    target: "nsn::shards", blobs, bytes,
                    "deleted what an interrupted publication or removal left"
                ),
                Err(error) => tracing::warn!(
                    target: "nsn::shards", %error,
                    "cannot delete what an interrupted publication or removal left"
                ),
            }
        }
    }

    /// Removes a content, and those of its blobs that nothing else uses. `None` if it is not listed. While the
    /// index loads, the blobs are deleted at the end of that.
    ///
    /// # Errors
    /// If the disk fails. What is left is deleted at the next start.
    pub async fn remove_content(
        &self,
        id: ContentId,
    ) -> Result<Option<RemovedContent>, RemoveError> {
        self.discover_content(id).await.map_err(|source| RemoveError { id, source })?;
        self.unlist_if(id, |_| true).await
    }

    /// Like [`Self::remove_content`], for the contents that `is_removed` selects. Waits for the index.
    pub(super) async fn remove_if(
        &self,
        id: ContentId,
        is_removed: impl Fn(&Content) -> bool,
    ) -> Result<Option<RemovedContent>, RemoveError> {
        self.indexed().await;
        self.unlist_if(id, is_removed).await
    }

    async fn unlist_if(
        &self,
        id: ContentId,
        is_removed: impl Fn(&Content) -> bool,
    ) -> Result<Option<RemovedContent>, RemoveError> {
        let failed = |source| RemoveError { id, source };
        let _listing = self.listing.lock().await;
        let content = lock(&self.state).contents.get(&id).cloned();
        let Some(content) = content.filter(is_removed) else { return Ok(None) };
        let manifest = self.manifest(id).await;
        let shards = manifest.as_ref().map(Manifest::shards).unwrap_or_default();
        let mut blobs: BTreeSet<BlobId> = shards.iter().map(|part| part.id.into()).collect();
        blobs.insert(id.into());
        let journal = new_journal();
        let ids = blobs.iter().flat_map(|blob| blob.0).collect();
        self.files.write_metadata(journal.clone(), ids).await.map_err(failed)?;
        self.files.remove_metadata(format!("{CONTENTS}/{id}")).await.map_err(failed)?;
        if content.replica.is_some() {
            self.mark_replica(id, None).await.map_err(failed)?;
        }
        {
            let mut state = lock(&self.state);
            state.wake(id);
            state.removed.extend((!self.is_indexed()).then_some(id));
            let removed = state.contents.remove(&id);
            if removed.is_some_and(|content| content.is_counted) {
                state.end_use(id.into());
                shards.iter().for_each(|part| state.end_use(part.id.into()));
            }
        }
        self.damage_changed.notify_one();
        blobs.remove(&id.into());
        let mut removed = RemovedContent { name: content.record.name, shards: 0, bytes: 0 };
        if !self.is_indexed() {
            tracing::info!(
                target: "nsn::shards", content = %id,
                "shards of a removed content stay until the index is loaded"
            );
        } else if lock(&self.state).knows_all_uses() {
            let (shards, len) = self.delete_unused(blobs.iter().copied()).await.map_err(failed)?;
            let (_, manifest_len) = self.delete_unused([id.into()]).await.map_err(failed)?;
            self.files.remove_metadata(journal).await.map_err(failed)?;
            (removed.shards, removed.bytes) = (shards, len + manifest_len);
        } else {
            tracing::warn!(
                target: "nsn::shards", content = %id,
                "shards of a removed content stay until all manifests are readable at a start"
            );
        }
        tracing::info!(
            target: "nsn::shards", content = %id, name = ?removed.name, shards = removed.shards,
            bytes = removed.bytes, "content removed"
        );
        Ok(Some(removed))
    }

    /// Counts the uses of a content's blobs, unless that was done, and its missing shards. Returns
    /// the latter.
    pub(super) fn count_missing(&self, id: ContentId, manifest: &Manifest) -> BTreeSet<BlobId> {
        let mut state = lock(&self.state);
        let shards = manifest.shards();
        let (is_counted, replica) = match state.contents.get_mut(&id) {
            Some(content) => {
                if content.is_rebuilt {
                    content.record = rebuilt_record(manifest);
                }
                (std::mem::replace(&mut content.is_counted, true), content.replica)
            }
            // Removed meanwhile.
            None => return BTreeSet::new(),
        };
        if !is_counted {
            state.add_use(id.into(), 0);
            for part in shards {
                match replica {
                    Some(replica) => {
                        state.add_replica_use(part.id.into(), part.len, !replica.is_whole);
                    }
                    None => state.add_use(part.id.into(), part.len),
                }
            }
        }
        let ids = shards.iter().map(|part| BlobId::from(part.id));
        let missing: BTreeSet<_> = ids.filter(|id| state.len_of(*id).is_none()).collect();
        if state.is_scanned
            && let Some(content) = state.contents.get_mut(&id)
        {
            content.damaged = u32::try_from(missing.len()).unwrap_or(u32::MAX);
        }
        missing
    }
}

/// The metadata that a manifest tells.
fn rebuilt_record(manifest: &Manifest) -> ContentRecord {
    ContentRecord {
        version: 1,
        name: UNNAMED.to_owned(),
        media_type: manifest.media_type().to_owned(),
        total_len: manifest.total_len(),
        shards: u32::try_from(manifest.shards().len()).unwrap_or(u32::MAX),
        published_ms: 0,
    }
}

fn is_journal(name: &str) -> bool {
    name.len() == 16 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn new_journal() -> String {
    format!("{JOURNALS}/{:016x}", rand::random::<u64>())
}
