//! What the origin stores, in memory: blobs, contents, and how many contents use a blob. No I/O.

use super::{ContentRecord, PublishedContent, replicas::ReplicaRecord};
use crate::content::{BlobId, ContentId};
use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    ops::AddAssign,
    time::Instant,
};

/// Disk space and entries that a publication needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Room {
    /// Bytes on disk, as [estimated](disk_size).
    pub(crate) bytes: u64,
    /// Blobs: shards and manifests.
    pub(crate) blobs: usize,
    /// Contents: 0 or 1.
    pub(crate) contents: usize,
}

impl Room {
    /// The room for one blob.
    pub(crate) fn of_blob(len: u64) -> Self {
        Self { bytes: disk_size(len), blobs: 1, contents: 0 }
    }

    /// Reduces this room, down to nothing, and returns by how much.
    pub(super) fn take(&mut self, other: Self) -> Self {
        let taken = Self {
            bytes: self.bytes.min(other.bytes),
            blobs: self.blobs.min(other.blobs),
            contents: self.contents.min(other.contents),
        };
        self.bytes -= taken.bytes;
        self.blobs -= taken.blobs;
        self.contents -= taken.contents;
        taken
    }
}

impl AddAssign for Room {
    fn add_assign(&mut self, other: Self) {
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.blobs = self.blobs.saturating_add(other.blobs);
        self.contents = self.contents.saturating_add(other.contents);
    }
}

/// Estimated disk space of a blob in bytes: its data, its outboard (0.4 %), and the unused parts of
/// the last block of both files.
fn disk_size(len: u64) -> u64 {
    len.saturating_add(len / 256).saturating_add(8192)
}

/// A blob that is stored, or that a content needs.
#[derive(Clone, Copy, Debug, Default)]
struct Blob {
    len: u32,
    /// Uses by listed contents and running publications, one for each time that a manifest names
    /// it.
    uses: u32,
    /// Those of the uses that are by resting replicas.
    resting: u32,
    /// Whether there is a file that was not found to be damaged.
    is_stored: bool,
    /// Whether it was written by a running publication, and no listed content uses it yet.
    is_draft: bool,
    /// Whether only replicas use it.
    is_replica: bool,
    /// Whether it was never stored, and only replicas that are being fetched use it.
    is_awaited: bool,
}

impl Blob {
    fn is_unused(&self) -> bool {
        self.uses == 0 && self.is_stored && !self.is_draft
    }

    fn is_resting(&self) -> bool {
        self.resting > 0 && self.resting >= self.uses
    }
}

/// A listed content.
#[derive(Clone, Debug)]
pub(super) struct Content {
    pub(super) record: ContentRecord,
    /// Whether the metadata file was damaged, so that the name is lost.
    pub(super) is_rebuilt: bool,
    /// Whether the uses of its blobs are counted; not if the manifest could not be read yet.
    pub(super) is_counted: bool,
    /// Missing or damaged shards.
    pub(super) damaged: u32,
    /// Set if this node keeps it for the network; `None` if the operator published it.
    pub(super) replica: Option<ReplicaRecord>,
}

impl Content {
    /// Whether it is a replica that was not fetched completely yet.
    pub(super) fn is_partial(&self) -> bool {
        self.replica.is_some_and(|replica| !replica.is_whole)
    }
}

/// Blobs and contents of the origin.
#[derive(Default)]
pub(super) struct Index {
    /// Entries of 48 bytes, 100 MB for a million.
    blobs: BTreeMap<BlobId, Blob>,
    stored: usize,
    awaited: usize,
    bytes: u64,
    /// Whether the disk was gone at the last look.
    pub(super) has_vanished: bool,
    /// Whether most contents of the last run are missing; `None` before the first look.
    pub(super) lacks_earlier: Option<bool>,
    /// 50 MB for 100,000 contents.
    pub(super) contents: BTreeMap<ContentId, Content>,
    /// Resting replicas: since when they rest, and the blobs that they use.
    resting: BTreeMap<ContentId, (Instant, Vec<BlobId>)>,
    /// Contents that were removed while the index loads. Their blobs are deleted afterwards.
    pub(super) removed: BTreeSet<ContentId>,
    /// Room reserved for running publications that is not used yet.
    pub(super) promised: Room,
    /// Whether all metadata files could be listed.
    pub(super) has_all_contents: bool,
    /// Whether all blob files were listed. Until then, a blob that is not stored according to the index may be.
    pub(super) is_scanned: bool,
    /// Whether the uses in all readable manifests were counted.
    pub(super) are_uses_counted: bool,
}

impl Index {
    /// Records that a blob is stored. Returns whether it was lost before.
    pub(super) fn insert(&mut self, id: BlobId, len: u32) -> bool {
        let was_lost = self.is_lost(id);
        let blob = self.blobs.entry(id).or_default();
        if blob.is_stored {
            return false;
        }
        self.awaited -= usize::from(blob.is_awaited);
        *blob = Blob { len, is_stored: true, is_awaited: false, ..*blob };
        self.stored += 1;
        self.bytes += u64::from(len);
        was_lost
    }

    /// Records that the file of a stored blob is missing or damaged. It may be restored.
    pub(super) fn lose(&mut self, id: BlobId) {
        if let Some(blob) = self.blobs.get_mut(&id).filter(|blob| blob.is_stored) {
            blob.is_stored = false;
            self.stored -= 1;
            self.bytes = self.bytes.saturating_sub(u64::from(blob.len));
        }
    }

    /// Length of a stored blob.
    pub(super) fn len_of(&self, id: BlobId) -> Option<u32> {
        self.blobs.get(&id).filter(|blob| blob.is_stored).map(|blob| blob.len)
    }

    pub(super) fn uses_of(&self, id: BlobId) -> usize {
        self.blobs.get(&id).map_or(0, |blob| blob.uses as usize)
    }

    /// Whether only the disk can tell if a blob is stored.
    pub(super) fn is_unknown(&self, id: BlobId) -> bool {
        !self.is_scanned && self.len_of(id).is_none()
    }

    /// Whether the manifest of a listed content is stored, or was not looked for yet.
    pub(super) fn has_manifest(&self, id: ContentId) -> bool {
        self.blobs.get(&id.0).map_or(!self.is_scanned, |blob| blob.is_stored)
    }

    /// The blobs whose ids begin with this byte. A walk over all blobs releases the lock between two subfolders, since
    /// it takes 10 ms for each million.
    fn in_folder(&self, folder: u8) -> impl Iterator<Item = (BlobId, &Blob)> {
        let bound =
            |rest: u8| BlobId(std::array::from_fn(|at| if at == 0 { folder } else { rest }));
        self.blobs.range(bound(0)..=bound(u8::MAX)).map(|(id, blob)| (*id, blob))
    }

    /// The stored blobs of a subfolder.
    pub(super) fn stored_in(&self, folder: u8) -> Vec<BlobId> {
        self.in_folder(folder).filter(|(_, blob)| blob.is_stored).map(|(id, _)| id).collect()
    }

    /// Whether a blob is known, but its file is missing or damaged.
    pub(super) fn is_lost(&self, id: BlobId) -> bool {
        match self.blobs.get(&id) {
            Some(blob) => !blob.is_stored && !blob.is_awaited,
            // The manifest was missing at the start already.
            None => self.contents.contains_key(&ContentId(id)),
        }
    }

    /// Whether some blob is lost.
    pub(super) fn has_lost(&self) -> bool {
        self.blobs.len() > self.stored + self.awaited
    }

    /// Counts a use of a blob of `len` bytes. One that is not stored is lost from now on.
    pub(super) fn add_use(&mut self, id: BlobId, len: u32) {
        let blob = self.blobs.entry(id).or_insert(Blob { len, ..Blob::default() });
        blob.uses = blob.uses.saturating_add(1);
        blob.is_replica = false;
        self.awaited -= usize::from(std::mem::take(&mut blob.is_awaited));
    }

    /// Counts a use of a blob by a replica. While that `is_partial`, a blob that was never stored is
    /// awaited, not lost.
    pub(super) fn add_replica_use(&mut self, id: BlobId, len: u32, is_partial: bool) {
        let blob = self.blobs.entry(id).or_insert_with(|| {
            self.awaited += usize::from(is_partial);
            Blob { len, is_awaited: is_partial, ..Blob::default() }
        });
        blob.is_replica |= blob.uses == 0 && !blob.is_draft;
        blob.uses = blob.uses.saturating_add(1);
    }

    /// Ends a use of a blob.
    pub(super) fn end_use(&mut self, id: BlobId) {
        if let Entry::Occupied(mut entry) = self.blobs.entry(id) {
            let blob = entry.get_mut();
            blob.uses = blob.uses.saturating_sub(1);
            if blob.uses == 0 && !blob.is_stored {
                self.awaited -= usize::from(blob.is_awaited);
                entry.remove();
            }
        }
    }

    /// Lets a replica rest, whose uses of these blobs are counted.
    pub(super) fn rest(&mut self, id: ContentId, blobs: Vec<BlobId>, now: Instant) {
        self.wake(id);
        for blob in &blobs {
            self.blobs.entry(*blob).and_modify(|blob| blob.resting += 1);
        }
        self.resting.insert(id, (now, blobs));
    }

    /// Ends the rest of a replica. Returns whether it was resting.
    pub(super) fn wake(&mut self, id: ContentId) -> bool {
        let Some((_, blobs)) = self.resting.remove(&id) else { return false };
        for blob in blobs {
            self.blobs.entry(blob).and_modify(|blob| blob.resting = blob.resting.saturating_sub(1));
        }
        true
    }

    /// Whether only resting replicas use a blob, or it is the manifest of a removed content.
    pub(super) fn is_resting(&self, id: BlobId) -> bool {
        if self.removed.contains(&ContentId(id)) {
            return true;
        }
        if !self.are_uses_counted {
            // Another content may turn out to use a shard.
            return self.resting.contains_key(&ContentId(id));
        }
        self.blobs.get(&id).is_some_and(Blob::is_resting)
    }

    /// The resting replicas, those that have rested longest first.
    pub(super) fn resting(&self) -> Vec<ContentId> {
        let mut ids: Vec<_> = self.resting.keys().copied().collect();
        ids.sort_by_key(|id| self.resting.get(id).map(|(since, _)| *since));
        ids
    }

    /// The room that unused blobs and those of resting replicas take in a subfolder.
    pub(super) fn reclaimable(&self, folder: u8) -> Room {
        let mut room = Room::default();
        for (_, blob) in self.in_folder(folder) {
            if blob.is_unused() || (blob.is_stored && blob.is_resting()) {
                room += Room::of_blob(blob.len.into());
            }
        }
        room
    }

    /// Whether a blob that a publication is about to use belongs to no content: it is to be written
    /// now, or another running publication has written it.
    pub(super) fn is_unclaimed(&self, id: BlobId) -> bool {
        self.blobs.get(&id).is_none_or(|blob| blob.is_draft || (!blob.is_stored && blob.uses == 0))
    }

    /// Sets whether a blob belongs to running publications only.
    pub(super) fn set_draft(&mut self, id: BlobId, is_draft: bool) {
        if let Some(blob) = self.blobs.get_mut(&id) {
            blob.is_draft = is_draft;
        }
    }

    /// Removes a blob that nothing uses, before its file is deleted. `None` if it is in use.
    pub(super) fn take_unused(&mut self, id: BlobId) -> Option<u32> {
        match self.blobs.get(&id) {
            Some(blob) if blob.uses > 0 => None,
            Some(_) => {
                let len = self.len_of(id).unwrap_or(0);
                self.lose(id);
                self.blobs.remove(&id);
                Some(len)
            }
            None => Some(0),
        }
    }

    /// Stored blobs of a subfolder that neither a content nor a running publication uses, with their lengths.
    pub(super) fn unused(&self, folder: u8) -> Vec<(BlobId, u32)> {
        self.in_folder(folder)
            .filter(|(_, blob)| blob.is_unused())
            .map(|(id, blob)| (id, blob.len))
            .collect()
    }

    /// Whether it is certain which blobs no content uses: all contents are listed, and all of their
    /// manifests were read.
    pub(super) fn knows_all_uses(&self) -> bool {
        self.has_all_contents && self.contents.values().all(|content| content.is_counted)
    }

    /// Whether a content is listed, was stored completely, and has its manifest.
    pub(super) fn holds_content(&self, id: ContentId) -> bool {
        self.contents.get(&id).is_some_and(|content| !content.is_partial()) && self.has_manifest(id)
    }

    /// A content as the operator sees it.
    pub(super) fn view(&self, id: ContentId, content: &Content) -> PublishedContent {
        let Content { record, damaged, .. } = content;
        // Without the manifest no shard can be found.
        let has_manifest = self.has_manifest(id);
        PublishedContent {
            content_id: id,
            name: record.name.clone(),
            media_type: record.media_type.clone(),
            total_len: record.total_len,
            shards: record.shards,
            published_ms: record.published_ms,
            damaged_shards: if has_manifest { *damaged } else { record.shards.max(1) },
        }
    }

    /// Whether a blob is announced as a shard: it is stored, not the manifest of a listed content, and
    /// part of neither an unfinished publication nor only of replicas.
    pub(super) fn holds_shard(&self, id: BlobId) -> bool {
        self.blobs.get(&id).is_some_and(|blob| self.is_shard(id, blob))
    }

    fn is_shard(&self, id: BlobId, blob: &Blob) -> bool {
        let is_own = blob.is_stored && !blob.is_draft && !blob.is_replica && !blob.is_resting();
        is_own && !self.contents.contains_key(&ContentId(id))
    }

    /// The shards of a subfolder that are announced.
    pub(super) fn shards(&self, folder: u8) -> impl Iterator<Item = BlobId> {
        self.in_folder(folder).filter(|(id, blob)| self.is_shard(*id, blob)).map(|(id, _)| id)
    }

    /// Number of stored blobs.
    pub(super) fn stored(&self) -> usize {
        self.stored
    }

    /// Total length of the stored blobs.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[derive(Clone, Debug)]
    enum Change {
        Insert(u8),
        Lose(u8),
        Use(u8),
        Await(u8),
        End(u8),
        Take(u8),
    }

    fn change() -> impl Strategy<Value = Change> {
        let id = || 0..4u8;
        prop_oneof![
            id().prop_map(Change::Insert),
            id().prop_map(Change::Lose),
            id().prop_map(Change::Use),
            id().prop_map(Change::Await),
            id().prop_map(Change::End),
            id().prop_map(Change::Take),
        ]
    }

    proptest! {
        /// Totals follow the blobs, and a blob in use is never taken away.
        #[test]
        fn index_counts_blobs_and_protects_used_ones(changes in prop::collection::vec(change(), 0..60)) {
            let mut index = Index::default();
            let mut uses = [0u32; 4];
            let id = |n: u8| BlobId([n; 32]);
            for change in changes {
                match change {
                    Change::Insert(n) => {
                        index.insert(id(n), 10 + u32::from(n));
                    }
                    Change::Lose(n) => index.lose(id(n)),
                    Change::Use(n) => {
                        index.add_use(id(n), 10 + u32::from(n));
                        uses[usize::from(n)] += 1;
                    }
                    Change::Await(n) => {
                        let was_known = index.blobs.contains_key(&id(n));
                        let had_lost = index.has_lost();
                        index.add_replica_use(id(n), 10 + u32::from(n), true);
                        uses[usize::from(n)] += 1;
                        prop_assert_eq!(index.has_lost(), had_lost);
                        prop_assert!(was_known || !index.is_lost(id(n)));
                    }
                    Change::End(n) => {
                        index.end_use(id(n));
                        uses[usize::from(n)] = uses[usize::from(n)].saturating_sub(1);
                    }
                    Change::Take(n) => {
                        prop_assert_eq!(index.take_unused(id(n)).is_some(), uses[usize::from(n)] == 0);
                    }
                }
                let lens: Vec<_> = (0..4).filter_map(|n| index.len_of(id(n))).collect();
                prop_assert_eq!(index.stored(), lens.len());
                prop_assert_eq!(index.bytes(), lens.iter().map(|len| u64::from(*len)).sum::<u64>());
                let is_awaited = |id| index.blobs.get(&id).is_some_and(|blob| blob.is_awaited);
                prop_assert_eq!(index.awaited, (0..4).filter(|n| is_awaited(id(*n))).count());
                let is_known = |n: &u8| {
                    index.len_of(id(*n)).is_some() || index.is_lost(id(*n)) || is_awaited(id(*n))
                };
                prop_assert!((0..4).filter(|n| uses[usize::from(*n)] > 0).all(|n| is_known(&n)));
            }
        }
    }
}
