//! Writes what MP4 files begin with, `ftyp` and `moov`: for players of the whole file with tables of all
//! samples, and for players of fragments without.

use super::{
    boxes::{BoxType, Boxes, HEADER, boxed, fields, find},
    fragment::{Fragment, Rendition},
    write::{
        FRAGMENTED_BRANDS, Length, MediaHeader, PLAIN_BRANDS, TrackHeader, VERSION_1, movie,
        narrow, track_extends,
    },
};
use crate::Error;

/// Normal speed in an edit list: 1, with 16 bits after the point.
const NORMAL_RATE: u32 = 1 << 16;

/// Start of an edit during which nothing is shown.
const EMPTY_EDIT: i64 = -1;

/// Length field of a box whose length follows in 64 bits.
const LARGE_SIZE: u32 = 1;

/// The index of a quality with these audio tracks, and the header of an `mdat` box that ends at `end`.
/// Padded to `len` bytes if it is shorter.
pub(crate) fn head(
    quality: &Rendition<'_>,
    sounds: &[Rendition<'_>],
    len: u64,
    end: u64,
) -> Result<Vec<u8>, Error> {
    let tracks: Vec<_> = [quality].into_iter().chain(sounds).collect();
    let mut head = of_file(&tracks)?;

    // The header of `free`, and the long one of `mdat`.
    let headers = 3 * HEADER;
    if let Some(padding) = (narrow(len)? as usize).checked_sub(head.len() + headers) {
        head.extend(boxed(b"free", &[&vec![0; padding]])?);
    }

    let mdat_len = end.saturating_sub(head.len() as u64);
    Ok([&head[..], &fields(&[LARGE_SIZE]), b"mdat", &mdat_len.to_be_bytes()].concat())
}

/// The index of a file whose samples are those in the fragments of these tracks. Players play the first
/// track of each kind.
fn of_file(tracks: &[&Rendition<'_>]) -> Result<Vec<u8>, Error> {
    let mut traks = Vec::new();
    let mut millis = 0;
    for (at, track) in tracks.iter().enumerate() {
        let stream = track.stream;
        let to_millis = |units| stream.micros(units).max(0).unsigned_abs().div_ceil(1000);
        let begin = to_millis(stream.start());
        let end = to_millis(stream.end());

        // Nothing is shown until a late track begins, and of an early one the beginning is skipped.
        let edit = |millis: u64, start: i64| {
            [&millis.to_be_bytes()[..], &start.to_be_bytes(), &NORMAL_RATE.to_be_bytes()].concat()
        };
        let mut edits = if begin > 0 { vec![edit(begin, EMPTY_EDIT)] } else { Vec::new() };
        edits.push(edit(end.saturating_sub(begin), stream.start().min(0).saturating_neg()));
        let edits = boxed(b"edts", &[&table(b"elst", VERSION_1, edits)?])?;

        let mut earlier = tracks.iter().take(at);
        let header = TrackHeader {
            track_id: narrow(at + 1)?,
            is_enabled: !earlier.any(|other| other.stream.is_video() == stream.is_video()),
            length: Length::Units(end),
            ..track_header(track)?
        };
        traks
            .extend(boxed(b"trak", &[&header.encode()?, &edits, &mdia(track, &track.fragments)?])?);
        millis = millis.max(end);
    }
    movie(&PLAIN_BRANDS, millis, &traks)
}

/// The init segment for the fragments of one track.
pub(crate) fn of_fragments(track: &Rendition<'_>) -> Result<Vec<u8>, Error> {
    let header = track_header(track)?;
    let trak = boxed(b"trak", &[&header.encode()?, &mdia(track, &[])?])?;
    let extends = boxed(b"mvex", &[&track_extends(header.track_id)?])?;
    movie(&FRAGMENTED_BRANDS, 0, &[trak, extends].concat())
}

/// The header of a file's only track. Volume, rotation and size are those of the original.
fn track_header<'a>(track: &Rendition<'a>) -> Result<TrackHeader<'a>, Error> {
    let original = find(&track.stream.trak, &[b"tkhd"]).ok_or(Error::Damaged)?;
    Ok(TrackHeader {
        track_id: 1,
        is_enabled: true,
        length: Length::Units(0),
        alternate_group: u16::from(!track.stream.is_video()),
        presentation: original.last_chunk::<48>().ok_or(Error::Damaged)?,
    })
}

/// `mdia` of a track with these fragments as its chunks.
fn mdia(track: &Rendition<'_>, chunks: &[Fragment<'_>]) -> Result<Vec<u8>, Error> {
    let original = |path: &[&BoxType]| find(&track.stream.trak, path).ok_or(Error::Damaged);
    let samples = chunks.iter().flat_map(|chunk| chunk.samples);
    let header = MediaHeader {
        timescale: track.stream.track.timescale,
        length: Length::Units(samples.map(|sample| u64::from(sample.duration)).sum()),
        language: &track.language,
    };
    let handler = boxed(b"hdlr", &[original(&[b"mdia", b"hdlr"])?])?;

    let others = Boxes(original(&[b"mdia", b"minf"])?).filter(|child| child.kind != *b"stbl");
    let others: Vec<u8> = others.flat_map(|child| child.whole).copied().collect();
    let codecs = boxed(b"stsd", &[original(&[b"mdia", b"minf", b"stbl", b"stsd"])?])?;
    let media = boxed(b"minf", &[&others, &boxed(b"stbl", &[&codecs, &tables(chunks)?])?])?;
    boxed(b"mdia", &[&header.encode()?, &handler, &media])
}

/// The tables of the samples in these chunks.
pub(crate) fn tables(chunks: &[Fragment<'_>]) -> Result<Vec<u8>, Error> {
    let samples = || chunks.iter().flat_map(|chunk| chunk.samples);
    let mut tables = table(b"stts", 0, runs(samples().map(|it| it.duration)))?;
    if samples().any(|it| it.offset != 0) {
        // Version 1 allows negative offsets.
        let version = u32::from(samples().any(|it| it.offset.cast_signed() < 0)) << 24;
        tables.extend(table(b"ctts", version, runs(samples().map(|it| it.offset)))?);
    }
    if samples().any(|it| !it.is_sync) {
        let syncs = (1_u32..).zip(samples()).filter(|(_, it)| it.is_sync);
        tables.extend(table(b"stss", 0, syncs.map(|(number, _)| number.to_be_bytes()))?);
    }
    let count = |len: usize| u32::try_from(len).unwrap_or(u32::MAX);
    let layouts =
        (1..).zip(chunks).map(|(number, it)| fields(&[number, count(it.samples.len()), 1]));
    tables.extend(table(b"stsc", 0, layouts)?);
    let lens: Vec<u32> = samples().map(|it| it.len).collect();
    tables.extend(boxed(b"stsz", &[&fields(&[0, 0, count(lens.len())]), &fields(&lens)])?);
    let positions =
        chunks.iter().map(|it| it.bytes.end.saturating_sub(it.data_len()).to_be_bytes());
    tables.extend(table(if chunks.is_empty() { b"stco" } else { b"co64" }, 0, positions)?);
    Ok(tables)
}

/// Rows with the number of equal values that follow each other, and that value.
fn runs(values: impl Iterator<Item = u32>) -> Vec<Vec<u8>> {
    let values: Vec<u32> = values.collect();
    let row = |run: &[u32]| Some(fields(&[run.len().try_into().ok()?, *run.first()?]));
    values.chunk_by(PartialEq::eq).filter_map(row).collect()
}

/// A box with the number of its rows, and these.
pub(crate) fn table(
    kind: &BoxType,
    version: u32,
    rows: impl IntoIterator<Item = impl AsRef<[u8]>>,
) -> Result<Vec<u8>, Error> {
    let (mut count, mut bytes) = (0, Vec::new());
    for row in rows {
        count += 1;
        bytes.extend_from_slice(row.as_ref());
    }
    boxed(kind, &[&fields(&[version, count]), &bytes])
}
