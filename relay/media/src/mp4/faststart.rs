//! Moves the index of an MP4 file to the front, so that players need not fetch the end of the file
//! before they start. The pictures and the sound stay as they are.

use crate::{
    Error, Piece,
    fields::Fields,
    mp4::boxes::{BoxType, Boxes, FileBoxes, MemoryBox, boxed, fields, find},
};
use std::io::{Read, Seek};

/// Boxes that lead from `moov` to the positions of a track's chunks.
const PATH: [&BoxType; 4] = [b"trak", b"mdia", b"minf", b"stbl"];

/// The pieces of the same MP4 file with its index before the film. `None` if it is there already, or
/// if the film is in fragments, which have indexes of their own.
///
/// # Errors
/// The file cannot be read, or it is not an MP4 file whose index can be moved.
pub fn index_to_front<F: Read + Seek>(file: &mut F) -> Result<Option<Vec<Piece>>, Error> {
    let mut boxes = FileBoxes::new(file)?;
    let mut data = None;
    let index = loop {
        let found = boxes.next_box()?.ok_or(Error::Damaged)?;
        match &found.kind {
            b"moof" => return Ok(None),
            b"moov" => break found,
            b"mdat" => data = data.or(Some(found.start)),
            _ => {}
        }
    };
    let Some(front) = data else { return Ok(None) };
    let moov = boxes.read(&index)?;
    if find(&moov, &[b"mvex"]).is_some() {
        return Ok(None);
    }

    // Wider positions at most double the index. Where they may be needed, all tables get them.
    let longest = boxes.len.saturating_add(moov.len() as u64).saturating_add(8);
    let is_wide = longest > u32::MAX.into();
    let new_index = |shift: Shift<'_>| boxed(b"moov", &[&moved(&moov, &PATH, is_wide, shift)?]);
    // The length of the new index does not depend on the positions in it.
    let new_len = new_index(&|position| position)?.len() as u64;
    let shift = |position: u64| match position {
        _ if position < front => position,
        _ if position < index.start => position.saturating_add(new_len),
        _ => position.saturating_add(new_len).saturating_sub(index.end - index.start),
    };

    let mut pieces = vec![Piece::Range(0, 0..front), Piece::Bytes(new_index(&shift)?)];
    pieces.extend([Piece::Range(0, front..index.start), Piece::Range(0, index.end..boxes.len)]);
    pieces.retain(|piece| piece.byte_len() > 0);
    Ok(Some(pieces))
}

/// Gives the new position of a byte.
type Shift<'a> = &'a dyn Fn(u64) -> u64;

/// A payload with other positions. The boxes that `path` begins with lead to them. With `is_wide`,
/// positions of 32 bits get 64.
fn moved(
    payload: &[u8],
    path: &[&BoxType],
    is_wide: bool,
    shift: Shift<'_>,
) -> Result<Vec<u8>, Error> {
    let (mut boxes, mut out) = (Boxes(payload), Vec::new());
    for child in boxes.by_ref() {
        match (path.split_first(), &child.kind) {
            (Some((next, rest)), kind) if kind == *next => {
                out.extend(boxed(kind, &[&moved(child.payload, rest, is_wide, shift)?])?);
            }
            (None, b"stco" | b"co64") => out.extend(moved_table(&child, is_wide, shift)?),
            // Positions of encryption data.
            (None, b"saio") => return Err(Error::Encrypted),
            _ => out.extend_from_slice(child.whole),
        }
    }
    // Some programs end lists with a zero.
    if boxes.0.len() >= 8 {
        return Err(Error::Damaged);
    }
    out.extend_from_slice(boxes.0);
    Ok(out)
}

/// The box with the new positions of a track's chunks.
fn moved_table(table: &MemoryBox<'_>, is_wide: bool, shift: Shift<'_>) -> Result<Vec<u8>, Error> {
    let was_wide = table.kind == *b"co64";
    let is_wide = was_wide || is_wide;
    let (mut entries, mut out) = (Fields(table.payload), Vec::new());
    let (version, count) = entries.u32().zip(entries.u32()).ok_or(Error::Damaged)?;
    for _ in 0..count {
        let position = if was_wide { entries.u64() } else { entries.u32().map(u64::from) };
        let position = shift(position.ok_or(Error::Damaged)?);
        if is_wide {
            out.extend(position.to_be_bytes());
        } else {
            // Only a position beyond the end of the file does not fit.
            out.extend(u32::try_from(position).map_err(|_| Error::Damaged)?.to_be_bytes());
        }
    }
    boxed(if is_wide { b"co64" } else { b"stco" }, &[&fields(&[version, count]), &out])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{Film, boxed, joined, sparse_file};
    use proptest::prelude::*;
    use std::io::{Cursor, SeekFrom};

    /// The rearranged file.
    fn assembled(file: &[u8]) -> Option<Vec<u8>> {
        Some(joined(&[file], &index_to_front(&mut Cursor::new(file)).unwrap()?))
    }

    /// Positions of the chunks of each track, and whether they have 64 bits.
    fn positions(moov: &[u8]) -> Vec<(bool, Vec<u64>)> {
        let tracks = Boxes(moov).filter(|child| child.kind == *b"trak");
        let tables = tracks.map(|track| {
            let table = find(track.payload, &PATH[1..]).unwrap();
            let read = |kind, len| {
                let entries = find(table, &[kind])?[8..].chunks(len);
                Some(
                    entries
                        .map(|e| e.iter().fold(0, |sum, b| (sum << 8) | u64::from(*b)))
                        .collect(),
                )
            };
            match read(b"co64", 8) {
                Some(positions) => (true, positions),
                None => (false, read(b"stco", 4).unwrap()),
            }
        });
        tables.collect()
    }

    /// Checks that each chunk is where the index says, in the order of [`Film::data`].
    fn assert_intact(file: &[u8]) {
        let tracks = positions(find(file, &[b"moov"]).unwrap());
        for (number, (_, positions)) in tracks.iter().enumerate() {
            for (chunk, position) in positions.iter().enumerate() {
                let position = usize::try_from(*position).unwrap();
                let expected = u32::try_from(chunk * tracks.len() + number).unwrap().to_be_bytes();
                assert_eq!(file[position..position + 4], expected);
            }
        }
    }

    #[test]
    fn files_that_start_soon_stay_as_they_are() {
        let film = Film::new(&[false]);
        assert_eq!(assembled(&film.index_first()), None);
        let fragment = [boxed(b"moof", b""), boxed(b"mdat", b"x")].concat();
        assert_eq!(assembled(&[&fragment[..], &film.index(0)].concat()), None);
        let moov = boxed(b"moov", &boxed(b"mvex", b""));
        assert_eq!(assembled(&[boxed(b"mdat", b"x"), moov].concat()), None);
    }

    #[test]
    fn positions_grow_to_64_bits_where_needed() {
        let film = Film::new(&[true, false]);
        let chunks = u64::from(u32::MAX) - 1000;
        let index = film.index(chunks);
        // Data of unknown length up to the index has a length of 64 bits.
        let header = [&1u32.to_be_bytes()[..], b"mdat", &(chunks + 1000).to_be_bytes()].concat();
        let parts = [(0, &header[..]), (chunks, &film.data()), (chunks + 1000, &index)];
        let mut file = sparse_file(chunks + 1000 + index.len() as u64, &parts);
        let pieces = index_to_front(&mut file).unwrap().unwrap();
        let [Piece::Bytes(moved), Piece::Range(0, rest)] = &pieces[..] else {
            panic!("{pieces:?}")
        };
        assert_eq!(*rest, 0..chunks + 1000);
        let tracks = positions(find(moved, &[b"moov"]).unwrap());
        let old = positions(find(&index, &[b"moov"]).unwrap());
        assert_eq!(tracks.len(), 3);
        for ((is_wide, new), (_, old)) in tracks.iter().zip(old) {
            assert!(is_wide);
            let moved_by = moved.len() as u64;
            assert_eq!(*new, old.iter().map(|old| old + moved_by).collect::<Vec<_>>());
        }
        file.seek(SeekFrom::Start(tracks[0].1[1] - moved.len() as u64)).unwrap();
        let mut chunk = [0; 4];
        file.read_exact(&mut chunk).unwrap();
        assert_eq!(u32::from_be_bytes(chunk), 3);
    }

    #[test]
    fn damaged_tables_are_refused() {
        let whole = Film::new(&[]).index_last();
        let table = whole.windows(4).position(|kind| kind == b"stco").unwrap();
        // Number of entries, and length of the box.
        for (at, bytes) in [(table + 8, [0, 0, 0, 6]), (table - 4, [9; 4])] {
            let mut file = whole.clone();
            file[at..at + 4].copy_from_slice(&bytes);
            let result = index_to_front(&mut Cursor::new(&file));
            assert!(matches!(result, Err(Error::Damaged)), "{at}");
        }
    }

    proptest! {
        #[test]
        fn chunks_are_where_the_index_says(
            tracks in prop::collection::vec(any::<bool>(), 0..4),
            between in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40), 4),
        ) {
            let film = Film::new(&tracks);
            let [first, second, third, last] = &between[..] else { unreachable!() };
            let start = [boxed(b"ftyp", b"isom"), boxed(b"free", first)].concat();
            // The index is between the data of an earlier and a later recording.
            let before = [start, boxed(b"mdat", second)].concat();
            let data = boxed(b"mdat", &film.data());
            let after = [boxed(b"udta", third), boxed(b"mdat", last)].concat();

            let at = (before.len() + 8) as u64;
            let file = [&before[..], &data, &film.index(at), &after].concat();
            assert_intact(&file);
            let moved = assembled(&file).unwrap();
            assert_intact(&moved);
            prop_assert_eq!(assembled(&moved), None);
            prop_assert_eq!(moved.len(), file.len());

            let at = (before.len() + film.index(0).len() + after.len() + 8) as u64;
            let file = [&before[..], &film.index(at), &after, &data].concat();
            assert_intact(&assembled(&file).unwrap());
        }
    }
}
