//! Small files for tests.

use crate::Piece;
pub(crate) use crate::mp4::boxes::fields;
use std::{fs::File, os::unix::fs::FileExt};

/// A box.
pub(crate) fn boxed(kind: &[u8; 4], payload: &[u8]) -> Vec<u8> {
    crate::mp4::boxes::boxed(kind, &[payload]).unwrap()
}

/// The bytes of pieces of these files.
pub(crate) fn joined(files: &[&[u8]], pieces: &[Piece]) -> Vec<u8> {
    let bytes = pieces.iter().flat_map(|piece| match piece {
        Piece::Bytes(bytes) => bytes,
        Piece::Range(file, range) => {
            &files[*file][range.start.try_into().unwrap()..range.end.try_into().unwrap()]
        }
    });
    bytes.copied().collect()
}

/// The description of a track in `stsd`: `fields` bytes, then boxes.
pub(crate) fn entry(kind: &[u8; 4], fields: usize, boxes: &[u8]) -> Vec<u8> {
    boxed(kind, &[&vec![0; fields], boxes].concat())
}

/// A track. Its samples are described by `table`, the boxes beside `stsd`.
pub(crate) fn track(id: u32, handler: &[u8; 4], entry: &[u8], table: &[u8]) -> Vec<u8> {
    let stsd = boxed(b"stsd", &[&fields(&[0, 1]), entry].concat());
    let media = [
        boxed(b"mdhd", &fields(&[0, 0, 0, 1000, 0, 0])),
        boxed(b"hdlr", &[&fields(&[0, 0]), &handler[..], &[0; 13]].concat()),
        boxed(b"minf", &boxed(b"stbl", &[&stsd, table].concat())),
    ];
    let header = boxed(b"tkhd", &[fields(&[0, 0, 0, id]), vec![0; 68]].concat());
    boxed(b"trak", &[header, boxed(b"mdia", &media.concat())].concat())
}

/// An MP4 file whose chunks hold their own numbers, so that a wrong position is noticed. Each has one
/// sample of a second. The first track is video, the others are audio.
pub(crate) struct Film {
    /// Audio codec.
    pub(crate) audio: [u8; 4],
    /// Whether the positions in each track have 64 bits.
    tracks: Vec<bool>,
}

impl Film {
    const CHUNKS: usize = 5;

    pub(crate) fn new(tracks: &[bool]) -> Self {
        Self { audio: *b"mp4a", tracks: [&[false], tracks].concat() }
    }

    /// `moov`, with the first chunk at `first`.
    pub(crate) fn index(&self, first: u64) -> Vec<u8> {
        let track = |(number, is_64): (usize, &bool)| {
            let positions = (0..Self::CHUNKS)
                .map(|chunk| first + 4 * (chunk * self.tracks.len() + number) as u64)
                .flat_map(|position| match is_64 {
                    true => position.to_be_bytes().to_vec(),
                    false => u32::try_from(position).unwrap().to_be_bytes().to_vec(),
                });
            let positions: Vec<u8> = fields(&[0, 5]).into_iter().chain(positions).collect();
            let table = [
                boxed(b"stts", &fields(&[0, 1, 5, 1000])),
                boxed(b"stsc", &fields(&[0, 1, 1, 1, 1])),
                boxed(b"stsz", &fields(&[0, 4, 5])),
                boxed(if *is_64 { b"co64" } else { b"stco" }, &positions),
            ];
            let table = table.concat();
            let id = u32::try_from(number).unwrap() + 1;
            match number {
                0 => track(id, b"vide", &entry(b"avc1", 78, &[]), &table),
                _ => track(id, b"soun", &entry(&self.audio, 28, &[]), &table),
            }
        };
        let tracks: Vec<_> = self.tracks.iter().enumerate().map(track).collect();
        boxed(b"moov", &[boxed(b"mvhd", &[0; 100]), tracks.concat()].concat())
    }

    /// The chunks of all tracks in turn.
    pub(crate) fn data(&self) -> Vec<u8> {
        (0..u32::try_from(Self::CHUNKS * self.tracks.len()).unwrap())
            .flat_map(u32::to_be_bytes)
            .collect()
    }

    pub(crate) fn index_first(&self) -> Vec<u8> {
        let start = boxed(b"ftyp", b"isom");
        let first = start.len() + self.index(0).len() + 8;
        [start, self.index(first as u64), boxed(b"mdat", &self.data())].concat()
    }

    pub(crate) fn index_last(&self) -> Vec<u8> {
        let start = boxed(b"ftyp", b"isom");
        let first = start.len() as u64 + 8;
        [start, boxed(b"mdat", &self.data()), self.index(first)].concat()
    }
}

/// A sparse file of `len` bytes, which is zero except for these bytes at their positions.
pub(crate) fn sparse_file(len: u64, parts: &[(u64, &[u8])]) -> File {
    let file = tempfile::tempfile().unwrap();
    file.set_len(len).unwrap();
    parts.iter().for_each(|(at, bytes)| file.write_all_at(bytes, *at).unwrap());
    file
}
