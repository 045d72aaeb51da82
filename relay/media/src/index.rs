//! Writes what MP4 files begin with, `ftyp` and `moov`: for players of the whole file with tables of all
//! samples, and for players of fragments without.

use crate::{
    Error,
    boxes::{BoxType, Boxes, boxed, fields, find},
    film::Rendition,
    fragment::Fragment,
    language,
};

/// Version and flags of a box with times of 64 bits.
const WIDE: u32 = 0x100_0000;

/// 1, with 16 bits after the point.
pub(crate) const ONE: u32 = 0x1_0000;

/// The beginning of a file whose samples are those in the fragments of these tracks. Players play the
/// first track of each kind.
pub(crate) fn of_file(tracks: &[&Rendition<'_>]) -> Result<Vec<u8>, Error> {
    let (mut traks, mut millis) = (Vec::new(), 0);
    for (at, track) in tracks.iter().enumerate() {
        let stream = track.stream;
        let to_millis = |units| stream.micros(units).max(0).unsigned_abs().div_ceil(1000);
        let (begin, end) = (to_millis(stream.start()), to_millis(stream.end()));
        let edit = |millis: u64, start: i64| {
            [&millis.to_be_bytes()[..], &start.to_be_bytes(), &ONE.to_be_bytes()].concat()
        };
        // Nothing is shown until a late track begins, and of an early one the beginning is skipped.
        let mut edits = if begin > 0 { vec![edit(begin, -1)] } else { Vec::new() };
        edits.push(edit(end.saturating_sub(begin), stream.start().min(0).saturating_neg()));
        let edits = boxed(b"edts", &[&table(b"elst", WIDE, edits)?])?;
        let is_enabled =
            !tracks.iter().take(at).any(|it| it.stream.is_video() == stream.is_video());
        let id = u32::try_from(at + 1).map_err(|_| Error::TooLarge)?;
        traks.extend(trak(track, (id, is_enabled, end), &edits, &track.fragments)?);
        millis = millis.max(end);
    }
    movie(b"isom\0\0\0\0isomiso2mp41", millis, &traks)
}

/// The beginning of a file with the fragments of one track.
pub(crate) fn of_fragments(track: &Rendition<'_>) -> Result<Vec<u8>, Error> {
    let extends = boxed(b"mvex", &[&boxed(b"trex", &[&fields(&[0, 1, 1, 0, 0, 0])])?])?;
    movie(b"iso6\0\0\0\0iso6mp41", 0, &[trak(track, (1, true, 0), &[], &[])?, extends].concat())
}

/// `ftyp` and `moov` with these boxes.
pub(crate) fn movie(brands: &[u8], millis: u64, children: &[u8]) -> Result<Vec<u8>, Error> {
    // Speed, volume, a matrix that changes nothing, and no id for further tracks.
    let rest =
        [ONE, ONE << 8, 0, 0, ONE, 0, 0, 0, ONE, 0, 0, 0, ONE << 14, 0, 0, 0, 0, 0, 0, u32::MAX];
    let times = fields(&[WIDE, 0, 0, 0, 0, 1000]);
    let header = boxed(b"mvhd", &[&times, &millis.to_be_bytes(), &fields(&rest)])?;
    Ok([boxed(b"ftyp", &[brands])?, boxed(b"moov", &[&header, children])?].concat())
}

/// A track that lasts `millis`, with these fragments as its chunks.
fn trak(
    Rendition { stream, language, .. }: &Rendition<'_>,
    (id, is_enabled, millis): (u32, bool, u64),
    edits: &[u8],
    chunks: &[Fragment<'_>],
) -> Result<Vec<u8>, Error> {
    let original = |path: &[&BoxType]| find(&stream.trak, path).ok_or(Error::Damaged);
    // Volume, rotation and size stay. All sound tracks are in one group of alternatives.
    let looks = original(&[b"tkhd"])?.last_chunk::<48>().ok_or(Error::Damaged)?;
    let start = fields(&[WIDE | 2 | u32::from(is_enabled), 0, 0, 0, 0, id, 0]);
    let group = fields(&[0, 0, u32::from(!stream.is_video())]);
    let header = boxed(b"tkhd", &[&start, &millis.to_be_bytes(), &group, looks])?;

    let units: u64 = chunks.iter().flat_map(|it| it.samples).map(|it| u64::from(it.duration)).sum();
    let times = fields(&[WIDE, 0, 0, 0, 0, stream.track.timescale]);
    let language = language::pack(language).to_be_bytes();
    let times = boxed(b"mdhd", &[&times, &units.to_be_bytes(), &language, &[0; 2]])?;
    let handler = boxed(b"hdlr", &[original(&[b"mdia", b"hdlr"])?])?;
    let others = Boxes(original(&[b"mdia", b"minf"])?).filter(|child| child.kind != *b"stbl");
    let others: Vec<u8> = others.flat_map(|child| child.whole).copied().collect();
    let codecs = boxed(b"stsd", &[original(&[b"mdia", b"minf", b"stbl", b"stsd"])?])?;
    let media = boxed(b"minf", &[&others, &boxed(b"stbl", &[&codecs, &tables(chunks)?])?])?;
    boxed(b"trak", &[&header, edits, &boxed(b"mdia", &[&times, &handler, &media])?])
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
fn table(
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
