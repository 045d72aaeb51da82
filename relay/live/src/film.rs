//! The film of a stream: an index, then the init segment and the parts as they were sent.
//!
//! It has two forms. The film file ends with playlists and a table, and its shards join several parts, so players
//! load little before they start. The plain form has a shard for each part; it is all that version 0.2.0 knows.
//! Only the film file has further qualities. Sender and super-node get the same id from the same parts.

use bytes::Bytes;
use chrono::{DateTime, Local};
use nsn_media::{FilmEnds, RecordingFile, RecordingIndex};
use nsn_shard::{
    content::{
        BlobId, ContentId, Manifest, ManifestError,
        manifest::{MAX_SHARDS, ShardEntry},
    },
    live::{entry_of, film_type},
};
use std::{collections::HashMap, iter::once, mem::replace};

/// Length of the shards of index and playlists in bytes.
const INDEX_SHARD: usize = 1024 * 1024;

/// Average distance between two cuts of joined parts in bytes: what a verifying player requests at once.
const JOINED_SHARD: u32 = 2 * 1024 * 1024;

/// Maximum length of a shard of several parts in bytes.
const MAX_JOINED_SHARD: usize = 2 * JOINED_SHARD as usize;

/// Maximum bytes of all qualities. The chain registers 64 GiB, of which index and playlists need less than one.
const MAX_MEDIA_LEN: u64 = 63 << 30;

/// Maximum number of their parts. The rest of a manifest is for that GiB.
const MAX_PIECES: usize = MAX_SHARDS - (1 << 30) / INDEX_SHARD;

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
    /// The manifest of its plain form.
    pub plain: Manifest,
    /// `None` if a part is damaged, or if the parts would not play well as segments.
    pub file: Option<FilmFile>,
    /// The encoded manifests, and the shards that contain no parts.
    pub blobs: HashMap<BlobId, Bytes>,
}

/// A film as a film file.
pub struct FilmFile {
    /// The manifest that is published.
    pub manifest: Manifest,
    /// The same bytes with a shard for each part.
    pub pieces: Manifest,
}

/// The ids of the manifests of a [`Film`].
#[derive(Clone, Copy, Debug)]
pub struct FilmIds {
    pub(crate) plain: ContentId,
    pub(crate) file: Option<FileIds>,
    /// Whether a super-node has stored the film file, which rules out the plain form.
    pub(crate) is_file_chosen: bool,
}

impl FilmIds {
    /// Keeps to the form that a super-node has stored, so that the recording has one id. Ignores an unknown id.
    pub fn choose(&mut self, stored: ContentId) {
        self.is_file_chosen |= self.is_file(stored);
        if stored == self.plain {
            self.file = None;
        }
    }

    pub(crate) fn is_file(&self, id: ContentId) -> bool {
        self.file.is_some_and(|file| file.content == id)
    }
}

/// The ids of the manifests of a [`FilmFile`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct FileIds {
    pub(crate) content: ContentId,
    pub(crate) pieces: ContentId,
}

impl Film {
    /// The manifest of its film file, or else the plain one.
    pub fn manifest(&self) -> &Manifest {
        self.file.as_ref().map_or(&self.plain, |file| &file.manifest)
    }

    /// The bytes of [`Self::manifest`], as parts and [blobs](Self::blobs).
    pub fn pieces(&self) -> &Manifest {
        self.file.as_ref().map_or(&self.plain, |file| &file.pieces)
    }

    /// What a sender offers.
    pub fn ids(&self) -> FilmIds {
        let ids =
            |file: &FilmFile| FileIds { content: file.manifest.id(), pieces: file.pieces.id() };
        FilmIds { plain: self.plain.id(), file: self.file.as_ref().map(ids), is_file_chosen: false }
    }
}

/// Collects the parts of a film.
pub struct FilmBuilder {
    init_segment: Bytes,
    index: RecordingIndex,
    parts: Vec<ShardEntry>,
    /// `None` if there will be no film file.
    joiner: Option<Joiner>,
    target: Target,
    further: FurtherQualities,
}

/// The quality that gets the next part.
enum Target {
    First,
    Further(Box<FilmBuilder>),
    LeftOut,
}

/// The init segments and parts of the complete qualities after the first one.
#[derive(Default)]
struct FurtherQualities {
    init_segments: Vec<Bytes>,
    pieces: Vec<ShardEntry>,
    /// The same bytes with joined parts.
    shards: Vec<ShardEntry>,
}

impl FilmBuilder {
    /// Begins with an init segment that has no [show](crate::show).
    ///
    /// # Errors
    /// If that is damaged.
    pub fn new(init_segment: Bytes) -> Result<Self, FilmError> {
        let index = RecordingIndex::new(&init_segment)?;
        Ok(Self {
            index,
            init_segment,
            parts: Vec::new(),
            joiner: Some(Joiner::default()),
            target: Target::First,
            further: FurtherQualities::default(),
        })
    }

    /// Sets whether it makes a film file beside the plain form, as it does by default.
    pub fn with_film_file(self, is_wanted: bool) -> Self {
        Self { joiner: self.joiner.filter(|_| is_wanted), ..self }
    }

    /// Whether it still makes a film file. The plain form needs only the first box of each part.
    pub const fn needs_whole_parts(&self) -> bool {
        self.joiner.is_some()
    }

    /// Begins a further video quality, which gets the parts from now on. It is left out if it is damaged, lacks a
    /// part, or would make the film too long.
    ///
    /// # Errors
    /// If the first quality has no part.
    pub fn begin_quality(&mut self, init_segment: Bytes) -> Result<(), FilmError> {
        if self.parts.is_empty() {
            return Err(nsn_media::Error::Damaged.into());
        }

        self.end_quality();
        if let Ok(quality) = Self::new(init_segment) {
            self.target = Target::Further(Box::new(quality));
        }
        Ok(())
    }

    /// Adds the present further quality to the film file, or leaves it out.
    fn end_quality(&mut self) {
        let Target::Further(quality) = replace(&mut self.target, Target::LeftOut) else { return };
        let Self { init_segment, index, parts, joiner: Some(joiner), .. } = *quality else {
            return;
        };

        let pieces = self.parts.iter().chain(&self.further.pieces).chain(&parts);
        if is_within_limits(pieces) && self.index.add_quality(index) {
            let entry = entry_of(&init_segment);
            self.further.init_segments.push(init_segment);
            self.further.pieces.extend(once(entry).chain(parts));
            self.further.shards.extend(once(entry).chain(joiner.finish()));
        }
    }

    /// Adds a part. If `bytes` are only its first box, there will be no film file, or none with this further
    /// quality.
    ///
    /// # Errors
    /// If it is of the first quality, and its first box is damaged.
    pub fn add(&mut self, part: ShardEntry, bytes: &[u8]) -> Result<(), FilmError> {
        match &mut self.target {
            Target::First => self.add_own(part, bytes)?,
            Target::Further(quality) => {
                if quality.add_own(part, bytes).is_err() {
                    self.target = Target::LeftOut;
                }
            }
            Target::LeftOut => {}
        }
        Ok(())
    }

    fn add_own(&mut self, part: ShardEntry, bytes: &[u8]) -> Result<(), FilmError> {
        self.index.add(bytes, part.len.into())?;
        self.parts.push(part);

        // After damage on the sender's disk, the plain form can still use the super-node's copy of the part.
        self.joiner.take_if(|_| entry_of(bytes) != part);
        if let Some(joiner) = &mut self.joiner {
            joiner.add(part, bytes);
        }
        Ok(())
    }

    /// The film, for the channel with this address. That takes seconds for a long stream.
    ///
    /// # Errors
    /// See [`FilmError`].
    pub fn finish(mut self, address: &str) -> Result<Film, FilmError> {
        self.end_quality();

        let has_video = self.index.has_video();
        let RecordingFile { index, film } = self.index.finish()?;
        let mut blobs = Blobs::default();
        let init_segment = [blobs.add(self.init_segment)];

        let shards = [&blobs.add_shards(index)[..], &init_segment, &self.parts].concat();
        let plain = blobs.add_manifest(film_type(has_video, None, address), shards)?;
        let Some((FilmEnds { index, tail, table_len }, joiner)) = film.zip(self.joiner) else {
            return Ok(Film { plain, file: None, blobs: blobs.0 });
        };

        for init_segment in self.further.init_segments {
            blobs.add(init_segment);
        }

        let index = blobs.add_shards(index);
        let tail = blobs.add_shards(tail);
        let mut manifest_with = |first: &[ShardEntry], further: &[ShardEntry]| {
            let shards = [&index[..], &init_segment, first, further, &tail].concat();
            blobs.add_manifest(film_type(has_video, Some(table_len), address), shards)
        };
        let file = FilmFile {
            manifest: manifest_with(&joiner.finish(), &self.further.shards)?,
            pieces: manifest_with(&self.parts, &self.further.pieces)?,
        };
        Ok(Film { plain, file: Some(file), blobs: blobs.0 })
    }
}

/// Whether a film with these pieces is within the limits of a manifest and of the chain.
fn is_within_limits<'a>(pieces: impl Iterator<Item = &'a ShardEntry> + Clone) -> bool {
    let len: u64 = pieces.clone().map(|piece| u64::from(piece.len)).sum();
    len <= MAX_MEDIA_LEN && pieces.count() <= MAX_PIECES
}

/// Joins parts to shards.
#[derive(Default)]
struct Joiner {
    shards: Vec<ShardEntry>,
    /// The parts after these shards.
    pending: Vec<u8>,
}

impl Joiner {
    fn add(&mut self, part: ShardEntry, bytes: &[u8]) {
        if self.pending.len() + bytes.len() > MAX_JOINED_SHARD {
            self.cut();
        }
        self.pending.extend_from_slice(bytes);

        // Content-defined cuts: the film of a super-node that has missed parts shares most shards with the whole one.
        let hash = BlobId::from(part.id).0.first_chunk().copied().map_or(0, u32::from_le_bytes);
        if hash % JOINED_SHARD < part.len {
            self.cut();
        }
    }

    fn cut(&mut self) {
        if !self.pending.is_empty() {
            self.shards.push(entry_of(&self.pending));
            self.pending.clear();
        }
    }

    fn finish(mut self) -> Vec<ShardEntry> {
        self.cut();
        self.shards
    }
}

/// The blobs that a film adds to its parts.
#[derive(Default)]
struct Blobs(HashMap<BlobId, Bytes>);

impl Blobs {
    fn add(&mut self, blob: Bytes) -> ShardEntry {
        let entry = entry_of(&blob);
        self.0.insert(entry.id.into(), blob);
        entry
    }

    fn add_shards(&mut self, bytes: Vec<u8>) -> Vec<ShardEntry> {
        bytes.chunks(INDEX_SHARD).map(|shard| self.add(Bytes::copy_from_slice(shard))).collect()
    }

    fn add_manifest(
        &mut self,
        media_type: String,
        shards: Vec<ShardEntry>,
    ) -> Result<Manifest, ManifestError> {
        let manifest = Manifest::new(media_type, shards)?;
        self.add(manifest.encode().into());
        Ok(manifest)
    }
}

/// When a stream began, in this machine's time zone, for the name of its film.
pub fn start_time(stream: u64) -> String {
    let start = DateTime::from_timestamp_millis(stream.cast_signed()).unwrap_or_default();
    start.with_timezone(&Local).format("%Y-%m-%d %H.%M").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::iter::repeat_n;

    #[test]
    fn qualities_leave_space_for_the_index() {
        let small = entry_of(b"part");
        assert!(is_within_limits(repeat_n(&small, 4 * 100_000)));
        assert!(!is_within_limits(repeat_n(&small, MAX_SHARDS)));

        let mebibyte = ShardEntry { len: 1 << 20, ..small };
        assert!(is_within_limits(repeat_n(&mebibyte, 62 * 1024)));
        assert!(!is_within_limits(repeat_n(&mebibyte, 64 * 1024)));
    }
}
