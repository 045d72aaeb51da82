//! Which pinned blobs belong to pinned films. Pure: no clock and no I/O.
//!
//! The index has a pin for each blob of a pinned film. All its other pins are *single* ones.

use crate::content::{BlobId, ContentId, Manifest};
use codec::{Decode, Encode};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// The pinned films.
#[derive(Debug, Default, Encode, Decode)]
pub(super) struct FilmPins {
    /// The distinct blobs of each, with its manifest. They are known also while the cache lacks that.
    films: BTreeMap<[u8; 32], Vec<BlobId>>,
    /// Those of their blobs that have a single pin too.
    also_single: BTreeSet<BlobId>,
    /// The number of films with each blob.
    #[codec(skip)]
    uses: HashMap<BlobId, usize>,
}

/// The manifest and the distinct shards of a film.
pub(super) fn blobs_of(manifest: &Manifest) -> Vec<BlobId> {
    let shards = manifest.shards().iter().map(|shard| shard.id.into());
    BTreeSet::from_iter(shards.chain([manifest.id().into()])).into_iter().collect()
}

impl FilmPins {
    /// Those of a file whose manifests are among the pinned blobs. Earlier versions change only the blobs.
    pub(super) fn restore(saved: Self, is_pinned: impl Fn(BlobId) -> bool) -> Self {
        let mut pins = Self::default();
        for (id, blobs) in saved.films.into_iter().filter(|(id, _)| is_pinned(BlobId(*id))) {
            pins.insert(ContentId(BlobId(id)), blobs);
        }
        for blob in saved.also_single {
            pins.set_single(blob, is_pinned(blob));
        }
        pins
    }

    pub(super) fn blobs(&self, id: ContentId) -> Option<&[BlobId]> {
        self.films.get(&id.0.0).map(Vec::as_slice)
    }

    /// The blobs of all pinned films.
    pub(super) fn all_blobs(&self) -> impl Iterator<Item = BlobId> {
        self.uses.keys().copied()
    }

    /// Whether a pinned film has a blob.
    pub(super) fn contains(&self, blob: BlobId) -> bool {
        self.uses.contains_key(&blob)
    }

    /// Whether a pinned blob has a single pin.
    pub(super) fn is_single(&self, blob: BlobId) -> bool {
        !self.contains(blob) || self.also_single.contains(&blob)
    }

    /// Records whether a blob has a single pin. Returns whether that has changed anything here.
    pub(super) fn set_single(&mut self, blob: BlobId, is_single: bool) -> bool {
        match is_single && self.contains(blob) {
            true => self.also_single.insert(blob),
            false => self.also_single.remove(&blob),
        }
    }

    pub(super) fn insert(&mut self, id: ContentId, blobs: Vec<BlobId>) {
        if self.blobs(id).is_none() {
            blobs.iter().for_each(|blob| *self.uses.entry(*blob).or_default() += 1);
            self.films.insert(id.0.0, blobs);
        }
    }

    /// Removes a film. Returns those of its blobs that have no pin left; `None` if it was not pinned.
    pub(super) fn remove(&mut self, id: ContentId) -> Option<Vec<BlobId>> {
        let mut blobs = self.films.remove(&id.0.0)?;
        blobs.retain(|blob| {
            let others = self.uses.remove(blob).unwrap_or(1) - 1;
            if others > 0 {
                self.uses.insert(*blob, others);
            }
            others == 0 && !self.also_single.remove(blob)
        });
        Some(blobs)
    }

    /// Turns each film with this blob into single pins. Returns whether there was one.
    pub(super) fn dissolve(&mut self, blob: BlobId) -> bool {
        if !self.contains(blob) {
            return false;
        }

        let with_blob = self.films.iter().filter(|(_, blobs)| blobs.binary_search(&blob).is_ok());
        let with_blob: Vec<_> = with_blob.map(|(id, blobs)| (*id, blobs.clone())).collect();
        for (id, blobs) in with_blob {
            self.also_single.extend(blobs);
            self.remove(ContentId(BlobId(id)));
        }
        true
    }
}
