//! What a page says about a film, from a few kilobytes of its headers. A relay has to fetch each part of a
//! file that is read, so the tables of an index are skipped.

use crate::{
    fields::Fields,
    mp3,
    mp4::{
        boxes::{BoxType, header, read_at},
        movie::{language_of, rotation},
        sample_entry::{Codec, sample_entry},
    },
};
use std::{
    io::{self, Read, Seek, SeekFrom},
    ops::Range,
    time::Duration,
};

/// Maximum number of bytes that are read of a box, and of the beginning of a Matroska file.
const MAX_READ: u64 = 8 * 1024;

/// Maximum number of boxes that are looked at within another one.
const MAX_CHILDREN: usize = 24;

/// Facts about a film. All are unknown unless it is an MP4, QuickTime, WebM, Matroska or MP3 file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Probe {
    /// Its length.
    pub duration: Option<Duration>,
    /// Width and height of its pictures in pixels, after their rotation.
    pub size: Option<(u16, u16)>,
    /// Bytes of an MP4 file's index, which a browser loads whole before it starts.
    pub index_len: u64,
    /// Language tag of an MP4 file's first sound track.
    pub language: Option<String>,
    /// Of its first video track and its first sound track, the codecs that not all browsers play.
    pub uncommon: Vec<UncommonCodec>,
}

/// A codec that not all browsers play.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UncommonCodec {
    /// Whether it is that of the pictures.
    pub is_video: bool,
    /// Name for people.
    pub name: String,
    /// Value for the `codecs` parameter of a media type, if it is known.
    pub parameter: Option<String>,
}

/// Reads the headers of a file.
///
/// # Errors
/// Those of `file`.
pub fn probe<F: Read + Seek>(file: &mut F) -> io::Result<Probe> {
    let len = file.seek(SeekFrom::End(0))?;
    let head = read(file, 0..len)?;
    let mut probe = Probe::default();
    if head.starts_with(&[0x1a, 0x45, 0xdf, 0xa3]) {
        add_matroska(&mut probe, Fields(&head));
    } else if let Some(moov) = find(file, 0..len, &[b"moov"])? {
        probe.index_len = moov.end - moov.start;
        add_mp4(&mut probe, file, moov)?;
    } else {
        probe.duration = mp3::duration(file, &head, len)?;
    }
    probe.duration = probe.duration.filter(|duration| !duration.is_zero());
    probe.size = probe.size.filter(|(width, height)| *width > 0 && *height > 0);
    Ok(probe)
}

fn read<F: Read + Seek>(file: &mut F, range: Range<u64>) -> io::Result<Vec<u8>> {
    read_at(file, range.start, (range.end - range.start).min(MAX_READ))
}

/// Position of the payload of the first box at a path.
fn find<F: Read + Seek>(
    file: &mut F,
    mut within: Range<u64>,
    path: &[&BoxType],
) -> io::Result<Option<Range<u64>>> {
    let Some((wanted, rest)) = path.split_first() else { return Ok(Some(within)) };
    for _ in 0..MAX_CHILDREN {
        let Range { start, end } = within;
        let bytes = read(file, start..end.min(start.saturating_add(16)))?;
        let Some((kind, header, len)) = header(&bytes, end - start) else { break };
        if kind == **wanted {
            return find(file, start + header as u64..start + len, rest);
        }
        within.start += len;
    }
    Ok(None)
}

fn add_mp4<F: Read + Seek>(probe: &mut Probe, file: &mut F, moov: Range<u64>) -> io::Result<()> {
    let payload = |file: &mut F, within: &Range<u64>, path: &[&BoxType]| {
        find(file, within.clone(), path)?.map_or(Ok(Vec::new()), |found| read(file, found))
    };
    probe.duration = movie_duration(Fields(&payload(file, &moov, &[b"mvhd"])?));
    let (mut rest, mut wanted) = (moov, vec![*b"vide", *b"soun"]);
    for _ in 0..MAX_CHILDREN {
        let Some(trak) = find(file, rest.clone(), &[b"trak"])? else { break };
        rest.start = trak.end;
        let handler = payload(file, &trak, &[b"mdia", b"hdlr"])?;
        let Some(at) = wanted.iter().position(|kind| handler.get(8..12) == Some(kind)) else {
            continue;
        };
        let is_video = wanted.remove(at) == *b"vide";
        let descriptions = payload(file, &trak, &[b"mdia", b"minf", b"stbl", b"stsd"])?;
        let Some(entry) = sample_entry(&descriptions) else { continue };
        let codec = if is_video { Codec::of_video(&entry) } else { Codec::of_audio(&entry) };
        if is_video {
            let mut fields = Fields(entry.payload.get(24..).unwrap_or_default());
            let size = fields.u16().zip(fields.u16());
            let is_turned = matches!(rotation(&payload(file, &trak, &[b"tkhd"])?), Some(90 | 270));
            probe.size = if is_turned { size.map(|(width, height)| (height, width)) } else { size };
        } else {
            probe.language = language_of(&payload(file, &trak, &[b"mdia", b"mdhd"])?);
        }
        if !codec.is_common {
            let Codec { name, parameter, .. } = codec;
            probe.uncommon.push(UncommonCodec { is_video, name, parameter });
        }
        if wanted.is_empty() {
            break;
        }
    }
    Ok(())
}

/// The duration in the payload of `mvhd`, where all bits are set if it is unknown.
fn movie_duration(mut header: Fields<'_>) -> Option<Duration> {
    let is_wide = header.u32()? >> 24 == 1;
    header.skip(if is_wide { 16 } else { 8 })?;
    let timescale = header.u32()?;
    let units = if is_wide { header.u64()? } else { header.u32()?.into() };
    let is_known = units != u64::MAX && units != u64::from(u32::MAX);
    Duration::from_secs(units).checked_div(timescale).filter(|_| is_known)
}

/// Reads elements (RFC 9559) until the first cluster, or until the bytes end.
fn add_matroska(probe: &mut Probe, mut bytes: Fields<'_>) -> Option<()> {
    let number = |bytes: &[u8]| bytes.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
    let variable = |bytes: &mut Fields<'_>| {
        let len = bytes.0.first()?.checked_ilog2().map(|bit| 8 - bit)?;
        let (field, rest) = bytes.0.split_at_checked(len as usize)?;
        bytes.0 = rest;
        Some((number(field), 1_u64 << (7 * len)))
    };
    let (mut nanos_per_unit, mut units, mut width) = (1_000_000_u32, None, 0);
    loop {
        let ((id, _), (len, marker)) = (variable(&mut bytes)?, variable(&mut bytes)?);
        // Segment, Info, Tracks, TrackEntry and Video contain the elements that follow.
        if matches!(id, 0x1853_8067 | 0x1549_a966 | 0x1654_ae6b | 0xae | 0xe0) {
            continue;
        }
        let (value, rest) = bytes.0.split_at_checked((len - marker).try_into().ok()?)?;
        bytes.0 = rest;
        match (id, value.len()) {
            (0x2a_d7b1, _) => nanos_per_unit = number(value).try_into().ok()?,
            (0x4489, 4) => units = Some(f32::from_be_bytes(value.try_into().ok()?).into()),
            (0x4489, 8) => units = Some(f64::from_bits(number(value))),
            (0xb0, _) => width = number(value).try_into().ok()?,
            (0xba, _) => probe.size = probe.size.or(Some((width, number(value).try_into().ok()?))),
            (0x1f43_b675, _) => return None,
            _ => {}
        }
        let seconds = units.map(|units: f64| units * f64::from(nanos_per_unit) / 1e9);
        probe.duration = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::Film;
    use proptest::prelude::*;
    use std::io::Cursor;

    const MATROSKA: &[u8] = b"\x1a\x45\xdf\xa3\x80\x18\x53\x80\x67\xff\x15\x49\xa9\x66\x87\
        \x44\x89\x84\x46\x3b\x80\x00\x16\x54\xae\x6b\x8b\xae\x89\xe0\x87\xb0\x82\x01\x40\xba\x81\xb4";

    fn probed(file: &[u8]) -> Probe {
        probe(&mut Cursor::new(file)).unwrap()
    }

    #[test]
    fn length_size_and_codecs_are_found() {
        let (duration, size) = (Some(Duration::from_secs(12)), Some((320, 180)));
        assert_eq!(probed(MATROSKA), Probe { duration, size, ..Probe::default() });
        let sample = probed(include_bytes!("../../../scripts/media/sample.mp4"));
        assert_eq!((sample.duration.unwrap().as_secs(), sample.size), (12, Some((640, 360))));
        let mut film = Film::new(&[false]);
        film.audio = *b"ac-3";
        let Probe { uncommon, .. } = probed(&film.index_last());
        assert!(matches!(&uncommon[..], [one] if !one.is_video && one.name.starts_with("AC-3")));
        assert_eq!(probed(b"a text"), Probe::default());
    }

    proptest! {
        #[test]
        fn damaged_films_are_answered(at in 0usize..4000, bytes: [u8; 4], is_mp4: bool) {
            let mut file = if is_mp4 { Film::new(&[true]).index_first() } else { MATROSKA.to_vec() };
            let at = at % (file.len() - 4);
            file[at..at + 4].copy_from_slice(&bytes);
            prop_assert!(probed(&file).uncommon.len() <= 2);
        }
    }
}
