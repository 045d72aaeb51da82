//! The index of an MP4 file, `moov`: its tracks.

use crate::{
    fields::Fields,
    language,
    mp4::{
        boxes::{Boxes, find},
        sample_entry::{Codec, sample_entry},
    },
};

/// Flag of `tkhd`.
const TRACK_ENABLED: u32 = 1;

/// What a track contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TrackKind {
    Video,
    Audio,
}

/// A track with pictures or sound.
#[derive(Clone, Debug)]
pub(crate) struct Track {
    pub(crate) id: u32,
    pub(crate) kind: TrackKind,
    /// Units of time in a second.
    pub(crate) timescale: u32,
    pub(crate) codec: Codec,
    /// Width and height of pictures in pixels.
    pub(crate) size: (u16, u16),
    /// Tag of BCP 47.
    pub(crate) language: String,
    pub(crate) is_encrypted: bool,
    /// Whether players choose it by default.
    pub(crate) is_enabled: bool,
    /// See [`rotation`].
    pub(crate) rotation: u16,
}

impl Track {
    /// Reads the payload of `trak`. `None` unless it is a readable track with video or audio.
    pub(crate) fn parse(trak: &[u8]) -> Option<Self> {
        let header = find(trak, &[b"tkhd"])?;
        let id = after_times(header)?;
        let times = find(trak, &[b"mdia", b"mdhd"])?;
        let timescale = after_times(times)?;
        let mut handler = Fields(find(trak, &[b"mdia", b"hdlr"])?);
        handler.skip(8)?;
        let kind = match &handler.array()? {
            b"vide" => TrackKind::Video,
            b"soun" => TrackKind::Audio,
            _ => return None,
        };
        let entry = sample_entry(find(trak, &[b"mdia", b"minf", b"stbl", b"stsd"])?)?;
        let mut size = (0, 0);
        let codec = match kind {
            // Images of chapters.
            TrackKind::Video if matches!(&entry.kind, b"jpeg" | b"png ") => return None,
            TrackKind::Video => {
                let mut fields = Fields(entry.payload);
                fields.skip(24)?;
                size = (fields.u16()?, fields.u16()?);
                Codec::of_video(&entry)
            }
            TrackKind::Audio => Codec::of_audio(&entry),
        };
        let language = language_of(times)?;
        let is_encrypted = matches!(&entry.kind, b"encv" | b"enca");
        let is_enabled = Fields(header).u32()? & TRACK_ENABLED != 0;
        let rotation = rotation(header).unwrap_or(0);
        Some(Self {
            id,
            kind,
            timescale,
            codec,
            size,
            language,
            is_encrypted,
            is_enabled,
            rotation,
        })
    }
}

/// The tracks of a film.
#[derive(Clone, Debug)]
pub(crate) struct Movie {
    pub(crate) tracks: Vec<Track>,
    /// Whether fragments with samples follow the index.
    pub(crate) is_fragmented: bool,
}

impl Movie {
    /// Reads the payload of `moov`. Tracks that are neither video nor audio, or that cannot be read,
    /// are left out.
    pub(crate) fn parse(moov: &[u8]) -> Self {
        let tracks = Boxes(moov)
            .filter(|child| child.kind == *b"trak")
            .filter_map(|child| Track::parse(child.payload))
            .collect();
        Self { tracks, is_fragmented: find(moov, &[b"mvex"]).is_some() }
    }

    /// The tracks of a kind.
    pub(crate) fn of_kind(&self, kind: TrackKind) -> impl Iterator<Item = &Track> {
        self.tracks.iter().filter(move |track| track.kind == kind)
    }
}

/// The field after version, flags and the two times of a header; version 1 has longer times.
pub(crate) fn after_times(header: &[u8]) -> Option<u32> {
    let mut fields = Fields(header);
    let version = fields.u32()? >> 24;
    fields.skip(if version == 1 { 16 } else { 8 })?;
    fields.u32()
}

/// The language tag in a payload of `mdhd`.
pub(crate) fn language_of(header: &[u8]) -> Option<String> {
    Fields(header.last_chunk::<4>()?).u16().map(language::unpack)
}

/// The clockwise rotation in a payload of `tkhd`: 0, 90, 180 or 270 degrees.
pub(crate) fn rotation(header: &[u8]) -> Option<u16> {
    // The matrix has nine fields, and width and height follow it.
    let mut matrix = Fields(header.last_chunk::<44>()?);
    let cosine = matrix.u32()?.cast_signed();
    let sine = matrix.u32()?.cast_signed();
    Some(match (cosine, sine) {
        (0, 1..) => 90,
        (..=-1, 0) => 180,
        (0, ..=-1) => 270,
        _ => 0,
    })
}
