//! Pinning and purging films and single blobs on behalf of the operator.
//!
//! A pinned film keeps its pin while a blob of it is missing. That blob is pinned again as soon as it is cached.

use super::{
    AbsenceReason, Cache, PinError,
    film_pins::{FilmPins, blobs_of},
};
use crate::{
    content::{BlobId, ContentId, MAX_BLOB_LEN, Manifest},
    disk::retry_on_shortage,
    manifest_scan::possible_manifests,
    sync::lock,
};
use codec::{DecodeAll as _, Encode as _};
use std::{collections::HashSet, io};

/// Name of the file with the concatenated ids of the pinned blobs.
const FILE: &str = "pins";

/// Name of the file with the pinned films, and its maximum length in bytes. It is written first.
const FILMS_FILE: &str = "film-pins";
const MAX_FILMS_LEN: u64 = 256 << 20;

fn disk_error(error: io::Error) -> PinError {
    PinError::Disk(error.kind())
}

impl Cache {
    /// Protects a blob from eviction and expiry, also across restarts. Waits until the index is complete.
    ///
    /// # Errors
    /// See [`PinError`].
    pub async fn pin(&self, id: BlobId) -> Result<(), PinError> {
        self.indexed().await;
        let mut films = self.film_pins.lock().await;
        {
            let mut index = lock(&self.index);
            if index.pin_count() >= self.config.max_pins && !index.has_pin(id) {
                return Err(PinError::Full);
            }
            index.pin(id)?;
            self.publish_size(&index);
        }

        let has_changed = films.set_single(id, true);
        self.files.sync_blobs(vec![id]).await.map_err(disk_error)?;
        self.save_pins(has_changed.then_some(&*films)).await.map_err(disk_error)
    }

    /// Whether a blob is pinned, by itself or with a film.
    pub fn is_pinned(&self, id: BlobId) -> bool {
        lock(&self.index).peek(id).is_some_and(|view| view.pinned)
    }

    /// Whether a film has a pin of its own, also if blobs of it are missing.
    pub async fn is_film_pinned(&self, id: ContentId) -> bool {
        self.film_pins.lock().await.blobs(id).is_some()
    }

    /// Removes all pins of a blob, and returns whether there was one. The other blobs of its films keep single pins.
    pub async fn unpin(&self, id: BlobId) -> bool {
        self.indexed().await;
        let mut films = self.film_pins.lock().await;
        let has_changed = films.dissolve(id);
        self.release(&[id], has_changed.then_some(&*films)).await
    }

    /// Pins a film. Returns those of its blobs that are not cached yet; they are pinned when they arrive.
    ///
    /// # Errors
    /// [`PinError::Full`] if the whole film does not fit. No further blob is pinned then.
    pub async fn pin_film(&self, manifest: &Manifest) -> Result<Vec<BlobId>, PinError> {
        self.adopt_films().await;
        let mut films = self.film_pins.lock().await;
        let blobs = blobs_of(manifest);
        let singles: Vec<_> = {
            let mut index = lock(&self.index);
            let new = blobs.iter().filter(|blob| !index.has_pin(**blob)).count();
            let is_too_many = new > 0 && index.pin_count() + new > self.config.max_pins;
            if is_too_many || !index.has_room_for_pins(lens_of(manifest)) {
                return Err(PinError::Full);
            }

            let is_single = |blob: &BlobId| index.has_pin(*blob) && films.is_single(*blob);
            let singles = blobs.iter().copied().filter(is_single).collect();
            blobs.iter().for_each(|blob| index.restore_pin(*blob));
            self.publish_size(&index);
            singles
        };
        films.insert(manifest.id(), blobs.clone());
        for blob in singles {
            films.set_single(blob, true);
        }

        let missing: Vec<_> = blobs.iter().copied().filter(|it| !self.is_pinned(*it)).collect();
        if missing.is_empty() {
            self.files.sync_blobs(blobs).await.map_err(disk_error)?;
        }
        self.save_pins(Some(&films)).await.map_err(disk_error)?;
        Ok(missing)
    }

    /// Unpins a film, and returns whether any of it was pinned. Blobs of other pinned films stay pinned. If the film has
    /// no pin of its own, this removes the single pins of the blobs in `manifest`.
    pub async fn unpin_film(&self, id: ContentId, manifest: Option<&Manifest>) -> bool {
        self.adopt_films().await;
        let mut films = self.film_pins.lock().await;
        if let Some(free) = films.remove(id) {
            self.release(&free, Some(&films)).await;
            return true;
        }

        let mut blobs = manifest.map(blobs_of).unwrap_or_default();
        let mut has_changed = false;
        for blob in &blobs {
            has_changed |= films.set_single(*blob, false);
        }
        blobs.retain(|blob| !films.contains(*blob));
        self.release(&blobs, has_changed.then_some(&*films)).await || has_changed
    }

    /// Unpins a film, and purges its blobs except for those of other pinned films. Returns whether its manifest was cached.
    /// For a blob that is no manifest, it is [`Self::purge`].
    ///
    /// # Errors
    /// Like [`Self::purge`].
    pub async fn purge_film(&self, id: ContentId) -> io::Result<bool> {
        let manifest = self.manifest(id.into(), MAX_BLOB_LEN).await.flatten();
        let pinned = self.film_pins.lock().await.blobs(id).map(<[BlobId]>::to_vec);
        let mut shards = pinned.or(manifest.as_ref().map(blobs_of)).unwrap_or_default();
        if self.is_indexed() && !shards.is_empty() {
            self.unpin_film(id, manifest.as_ref()).await;
        }
        let films = self.film_pins.lock().await;
        shards.retain(|blob| *blob != id.into() && !films.contains(*blob));
        drop(films);

        let mut result = Ok(());
        for shard in shards {
            result = result.and(self.purge(shard).await.map(drop));
        }
        // The manifest is the last one, so that a failed purge can be repeated.
        result?;
        self.purge(id.into()).await
    }

    /// Gives each film whose manifest has a single pin, and whose shards are all pinned, one pin instead. Earlier
    /// versions and their commands pin a film blob by blob. Waits until the index is complete.
    pub async fn adopt_films(&self) {
        self.indexed().await;
        let mut singles = lock(&self.index).pins();
        let films = self.film_pins.lock().await;
        singles.retain(|blob| films.is_single(*blob));
        // A read may take the lock of its blob, which comes first.
        drop(films);

        let mut manifests = Vec::new();
        for id in possible_manifests(singles, |id| self.len_of(id)) {
            manifests.extend(self.manifest(id, MAX_BLOB_LEN).await.flatten());
        }

        let mut films = self.film_pins.lock().await;
        manifests.retain(|it| blobs_of(it).iter().all(|blob| lock(&self.index).has_pin(*blob)));
        for manifest in &manifests {
            let blobs = blobs_of(manifest);
            films.insert(manifest.id(), blobs.clone());
            for blob in blobs {
                films.set_single(blob, false);
            }
        }
        if !manifests.is_empty() {
            // A failed write is counted, and the next start adopts them again.
            let _ = self.save_pins(Some(&films)).await;
        }
    }

    /// Takes the pins of blobs out of the index, and saves the pins. Returns whether the index had one of them.
    async fn release(&self, blobs: &[BlobId], changed: Option<&FilmPins>) -> bool {
        let count = {
            let mut index = lock(&self.index);
            let count = blobs.iter().filter(|blob| index.unpin(**blob)).count();
            self.publish_size(&index);
            count
        };
        if count > 0 || changed.is_some() {
            // A failed write is counted; the pins return with the next restart.
            let _ = self.save_pins(changed).await;
        }
        count > 0
    }

    /// The pinned blobs of the previous run, with all blobs of its pinned films, and these films.
    pub(super) async fn pinned(&self) -> (HashSet<BlobId>, FilmPins) {
        let max_len = u64::try_from(self.config.max_pins).unwrap_or(u64::MAX).saturating_mul(32);
        let bytes = self.read_pins(FILE, max_len).await;
        let mut blobs: HashSet<_> = bytes.as_chunks::<32>().0.iter().copied().map(BlobId).collect();

        // Without this file, the films are adopted again.
        let bytes = self.read_pins(FILMS_FILE, MAX_FILMS_LEN).await;
        let saved = FilmPins::decode_all(&mut &bytes[..]).unwrap_or_default();
        let films = FilmPins::restore(saved, |blob| blobs.contains(&blob));
        blobs.extend(films.all_blobs());
        (blobs, films)
    }

    async fn read_pins(&self, file: &str, max_len: u64) -> Vec<u8> {
        let read = retry_on_shortage(|| self.files.read_metadata(file, max_len)).await;
        let read = read.inspect_err(|error| {
            tracing::warn!(target: "nsn::shards", %error, "cannot read the list of pinned blobs");
        });
        read.ok().flatten().unwrap_or_default()
    }

    /// Writes the pins of the index, and before them the films if they have changed. The caller holds their lock.
    pub(super) async fn save_pins(&self, changed: Option<&FilmPins>) -> io::Result<()> {
        if let Some(films) = changed {
            self.files.write_metadata(FILMS_FILE.to_owned(), films.encode()).await?;
        }
        let bytes = lock(&self.index).pins().iter().flat_map(|id| id.0).collect();
        self.files.write_metadata(FILE.to_owned(), bytes).await
    }

    /// Removes a blob from memory and disk, and cancels its pending writes. Its single pin ends, while its pinned films
    /// wait for it. Returns whether it was cached. While the index loads, the blob is only hidden, and its file is
    /// deleted afterwards.
    ///
    /// # Errors
    /// If the file cannot be deleted. The blob is still not served until the node restarts.
    pub async fn purge(&self, id: BlobId) -> io::Result<bool> {
        self.writes.purge(id);
        // Waits for a running write, after which the blob is in the index.
        let _stripe = self.files.lock_blob(id).await;
        let is_deferred = self.defer_purge(id);

        let mut films = if is_deferred { None } else { Some(self.film_pins.lock().await) };
        if let Some(films) = &mut films {
            let has_changed = films.set_single(id, false);
            let unpinned = Some(id).filter(|id| !films.contains(*id));
            self.release(unpinned.as_slice(), has_changed.then_some(&**films)).await;
        }
        let reservation = self.forget(id, AbsenceReason::Purged);
        if films.is_some_and(|films| films.contains(id)) {
            lock(&self.index).restore_pin(id);
        }

        let in_memory = self.drop_from_memory(id);
        if !is_deferred {
            self.files.remove(id).await?;
        }
        Ok(reservation.is_some() || in_memory)
    }
}

/// The distinct blobs of a film with their lengths.
fn lens_of(manifest: &Manifest) -> HashSet<(BlobId, u32)> {
    let own_len = u32::try_from(manifest.encode().len()).unwrap_or(u32::MAX);
    let shards = manifest.shards().iter().map(|shard| (shard.id.into(), shard.len));
    shards.chain([(manifest.id().into(), own_len)]).collect()
}
