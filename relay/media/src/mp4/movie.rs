//! The index of an MP4 file, `moov`: its tracks.

use crate::{
    fields::Fields,
    language,
    mp4::{
        boxes::{Boxes, find},
        sample_entry::{Codec, sample_entry},
    },
};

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
}

impl Track {
    /// Reads the payload of `trak`. `None` unless it is a readable track with video or audio.
    pub(crate) fn parse(trak: &[u8]) -> Option<Self> {
        let id = after_times(find(trak, &[b"tkhd"])?)?;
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
        let [high, low, ..] = *times.last_chunk::<4>()?;
        let language = language::unpack(u16::from_be_bytes([high, low]));
        let is_encrypted = matches!(&entry.kind, b"encv" | b"enca");
        Some(Self { id, kind, timescale, codec, size, language, is_encrypted })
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
