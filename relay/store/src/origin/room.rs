//! Room for publications: refuses a content that does not fit before any of it is stored.

use super::{Origin, OriginError, Room};
use crate::{ReadError, sync::lock};
use std::collections::BTreeSet;

impl Origin {
    /// Bytes that are stored, and those that are free beyond the reserve.
    ///
    /// # Errors
    /// If the disk fails.
    pub async fn room(&self) -> std::io::Result<u64> {
        Ok(self.files.usable_space().await?.0.saturating_add(self.status().bytes))
    }

    /// Reserves room for a publication. If there is too little, blobs that nothing uses are deleted, and
    /// then resting replicas, provided that they suffice. Waits until the index is complete.
    pub(super) async fn reserve(&self, needed: Room) -> Result<(), OriginError> {
        self.indexed().await;
        if let Err(error) = self.check(needed, Room::default()).await {
            // Otherwise nothing would be gained by deleting them.
            self.check(needed, self.reclaimable()).await.map_err(|_| error)?;
            self.delete_all_unused().await?;
            let mut resting = lock(&self.state).resting().into_iter();
            while let Err(error) = self.check(needed, Room::default()).await {
                let oldest = resting.next().ok_or(error)?;
                // It may have been renewed meanwhile.
                let removed = self.remove_if(oldest, |_| self.is_resting(oldest.into())).await;
                removed.map_err(|error| error.source)?;
            }
        }
        lock(&self.state).promised += needed;
        Ok(())
    }

    /// The room that unused blobs and resting replicas take.
    fn reclaimable(&self) -> Room {
        let mut room = Room { contents: lock(&self.state).resting().len(), ..Room::default() };
        for folder in 0..=u8::MAX {
            room += lock(&self.state).reclaimable(folder);
        }
        room
    }

    /// Checks whether `needed` fits, if `extra` became free.
    async fn check(&self, needed: Room, extra: Room) -> Result<(), OriginError> {
        let (free, reserve) = self.files.usable_space().await?;
        let state = lock(&self.state);
        let free = free.saturating_add(extra.bytes).saturating_sub(state.promised.bytes);
        if needed.bytes > free {
            return Err(OriginError::DiskFull { needed: needed.bytes, free, reserve });
        }
        let used = state.stored().saturating_add(state.promised.blobs);
        let limit = self.max_blobs;
        let free = limit.saturating_sub(used.saturating_sub(extra.blobs));
        if needed.blobs > free {
            return Err(OriginError::TooManyBlobs { needed: needed.blobs, free, limit });
        }
        let used = state.contents.len().saturating_add(state.promised.contents);
        if used.saturating_add(needed.contents).saturating_sub(extra.contents) > self.max_contents
            && needed.contents > 0
        {
            return Err(OriginError::TooManyContents(self.max_contents));
        }
        Ok(())
    }

    /// Deletes the blobs that nothing uses. Older versions left them when publishing failed. They
    /// stay if they may belong to a content whose metadata is damaged or gone.
    async fn delete_all_unused(&self) -> Result<(), OriginError> {
        let unused: Vec<_> =
            (0..=u8::MAX).flat_map(|folder| lock(&self.state).unused(folder)).collect();
        if unused.is_empty() || !lock(&self.state).knows_all_uses() {
            return Ok(());
        }

        let mut kept = BTreeSet::new();
        for (id, len) in &unused {
            match self.files.manifest(*id, *len).await {
                Ok(Some(manifest)) => {
                    kept.insert(*id);
                    kept.extend(manifest.shards().iter().map(|part| part.id.0));
                }
                Err(ReadError::Io(error)) => return Err(error.into()),
                Ok(None) | Err(_) => {}
            }
        }
        let unused = unused.into_iter().map(|(id, _)| id).filter(|id| !kept.contains(id));
        let (blobs, bytes) = self.delete_unused(unused).await?;
        tracing::info!(
            target: "nsn::shards", blobs, bytes,
            "deleted blobs that no content uses, to publish another one"
        );
        Ok(())
    }
}
