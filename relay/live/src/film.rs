//! The film of a stream: an index, then the init segment and the parts as they were sent.
//!
//! Sender and super-node get the same id from the same parts.

use bytes::Bytes;
use chrono::{DateTime, Local};
use nsn_media::RecordingIndex;
use nsn_shard::{
    content::{BlobId, Manifest, ManifestError, manifest::ShardEntry},
    live::{entry_of, film_type},
};
use std::collections::HashMap;

/// Length of the shards of the index in bytes.
const INDEX_SHARD: usize = 1024 * 1024;

/// Why parts make no film.
#[derive(Debug, thiserror::Error)]
pub enum FilmError {
    /// One of them is damaged.
    #[error(transparent)]
    Media(#[from] nsn_media::Error),
    /// They are too many.
    #[error(transparent)]
    Manifest(#[from] ManifestError),
}

/// A film whose parts are elsewhere.
pub struct Film {
    /// Its manifest.
    pub manifest: Manifest,
    /// The encoded manifest, and the shards that are no parts.
    pub blobs: HashMap<BlobId, Bytes>,
}

/// Collects the parts of a film.
pub struct FilmBuilder {
    init_segment: Bytes,
    index: RecordingIndex,
    parts: Vec<ShardEntry>,
}

impl FilmBuilder {
    /// Begins with an init segment that has no [show](crate::show).
    ///
    /// # Errors
    /// If that is damaged.
    pub fn new(init_segment: Bytes) -> Result<Self, FilmError> {
        Ok(Self { index: RecordingIndex::new(&init_segment)?, init_segment, parts: Vec::new() })
    }

    /// Adds a part, of which `start` has at least the first box.
    ///
    /// # Errors
    /// If it is damaged.
    pub fn add(&mut self, part: ShardEntry, start: &[u8]) -> Result<(), FilmError> {
        self.index.add(start, part.len)?;
        self.parts.push(part);
        Ok(())
    }

    /// The film, for the channel with this address. That takes seconds for a long stream.
    ///
    /// # Errors
    /// See [`FilmError`].
    pub fn finish(self, address: &str) -> Result<Film, FilmError> {
        let media_type = film_type(self.index.has_video(), address);
        let index = Bytes::from(self.index.finish()?);
        let mut blobs: Vec<_> =
            index.chunks(INDEX_SHARD).map(|shard| index.slice_ref(shard)).collect();
        blobs.push(self.init_segment);

        let shards = blobs.iter().map(|blob| entry_of(blob)).chain(self.parts).collect();
        let manifest = Manifest::new(media_type, shards)?;
        blobs.push(manifest.encode().into());

        let blobs = blobs.into_iter().map(|blob| (BlobId::of(&blob), blob)).collect();
        Ok(Film { manifest, blobs })
    }
}

/// When a stream began, in this machine's time zone, for the name of its film.
pub fn start_time(stream: u64) -> String {
    let start = DateTime::from_timestamp_millis(stream.cast_signed()).unwrap_or_default();
    start.with_timezone(&Local).format("%Y-%m-%d %H.%M").to_string()
}
