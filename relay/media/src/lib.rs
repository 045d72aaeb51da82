//! Media files as players need them. Reads containers, never pictures or sound, and no more of a
//! film than its index is held in memory.
//!
//! - [`check`] finds what keeps browsers from playing a file, or from starting it soon.
//! - [`detect_type`] tells the media type from the bytes.
//! - [`index_to_front`] rearranges an MP4 file so that it starts without reading its end.
//! - [`location_patches`] finds and blanks the place where a film was made.
//! - [`Film`] joins [`Input`]s, subtitles and a poster in one film file, whose [`Table`] names its parts.
//! - [`probe`] reads what a page says about a film: its length and its size.
//! - [`rtmp`] receives the frames of an encoder, the [`segmenter`] makes parts of them, and a
//!   [`RecordingIndex`] a film.
//! - [`subtitles`] converts SubRip and SubStation Alpha to WebVTT.

mod check;
mod codec;
mod detect;
mod fields;
pub mod frame;
mod hls;
pub mod language;
mod mp3;
mod mp4;
mod package;
mod probe;
mod recording;
pub mod rtmp;
#[cfg(test)]
mod samples;
pub mod segmenter;
pub mod subtitles;
pub mod table;

pub use check::{Finding, check};
pub use detect::{DetectedFilm, detect_film, detect_type};
pub use mp4::{
    faststart::index_to_front,
    input::Input,
    location::{Patch, location_patches},
};
pub use package::{Film, FilmFile, Loss};
pub use probe::{Probe, UncommonCodec, probe};
pub use recording::{FilmEnds, RecordingFile, RecordingIndex};
pub use table::Table;

/// A part of a rearranged file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Piece {
    /// New bytes.
    Bytes(Vec<u8>),
    /// Bytes of the original file with this number.
    Range(usize, std::ops::Range<u64>),
}

impl Piece {
    /// Length in bytes.
    pub fn byte_len(&self) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::Range(_, range) => range.end - range.start,
        }
    }
}

/// Why an MP4 file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file cannot be read.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// The file ends too early, or its parts do not fit together.
    #[error("the file is incomplete or damaged")]
    Damaged,
    /// The file has another format.
    #[error("it is neither an MP4 nor a QuickTime file")]
    Format,
    /// A QuickTime file has audio, but no AAC.
    #[error("it is a QuickTime file whose sound is not AAC")]
    QuickTimeSound,
    /// The index, or the number of parts, exceeds what films need.
    #[error("the index of the file is too large")]
    TooLarge,
    /// A track is encrypted.
    #[error("the file is encrypted")]
    Encrypted,
    /// An edit list joins several parts of a track, or changes its speed. Fragments cannot say so.
    #[error("its edit list joins several parts or changes the speed")]
    Edited,
    /// The [`Table`] of a film file cannot name them all.
    #[error("the film has too many qualities, languages and subtitles")]
    TooManyParts,
}
