//! Boxes, the parts of an MP4 file (ISO/IEC 14496-12, 4.2): a length, a type of four characters and
//! a payload, which may consist of boxes.

use crate::{Error, fields::Fields};
use std::io::{self, Read, Seek, SeekFrom};

pub(crate) type BoxType = [u8; 4];

/// Length of a usual header.
pub(crate) const HEADER: usize = 8;

/// Maximum length of a box that is read into memory. The index of a film takes some 5 MB an hour.
const MAX_READ: u64 = 256 * 1024 * 1024;

/// Maximum number of boxes in a file, without those in other boxes: a day in fragments of a second.
const MAX_BOXES: u32 = 250_000;

/// Type, length of the header and total length of the box that `bytes` begin with. `None` if it does
/// not fit into the `left` bytes of what contains it.
pub(crate) fn header(bytes: &[u8], left: u64) -> Option<(BoxType, usize, u64)> {
    let mut fields = Fields(bytes);
    let (len, kind) = (fields.u32()?, fields.array()?);
    let (header, len) = match len {
        // The box extends to the end.
        0 => (HEADER, left),
        1 => (2 * HEADER, fields.u64()?),
        len => (HEADER, len.into()),
    };
    (header as u64 <= len && len <= left).then_some((kind, header, len))
}

/// Whether a file begins like an MP4 or QuickTime file.
pub(crate) fn is_mp4(head: &[u8]) -> bool {
    head.get(4..8).is_some_and(|kind| {
        [b"ftyp", b"mdat", b"moov", b"pnot", b"wide"].iter().any(|known| kind == *known)
    })
}

/// A box in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileBox {
    pub(crate) kind: BoxType,
    pub(crate) start: u64,
    pub(crate) payload: u64,
    pub(crate) end: u64,
}

/// The boxes of a file, without those in other boxes.
pub(crate) struct FileBoxes<'a, F> {
    file: &'a mut F,
    /// Length of the file.
    pub(crate) len: u64,
    next: u64,
    allowed: u32,
}

impl<'a, F: Read + Seek> FileBoxes<'a, F> {
    pub(crate) fn new(file: &'a mut F) -> Result<Self, Error> {
        let len = file.seek(SeekFrom::End(0))?;
        Ok(Self { file, len, next: 0, allowed: MAX_BOXES })
    }

    /// The next box; `None` at the end of the file, which may be padded with less than a header.
    pub(crate) fn next_box(&mut self) -> Result<Option<FileBox>, Error> {
        let (start, left) = (self.next, self.len.saturating_sub(self.next));
        if left < HEADER as u64 {
            return Ok(None);
        }
        self.allowed = self.allowed.checked_sub(1).ok_or(Error::TooLarge)?;
        let bytes = read_at(self.file, start, 2 * HEADER as u64)?;
        let (kind, header, len) = header(&bytes, left).ok_or(Error::Damaged)?;
        self.next = start.saturating_add(len);
        Ok(Some(FileBox { kind, start, payload: start + header as u64, end: self.next }))
    }

    /// The payload of a box.
    pub(crate) fn read(&mut self, found: &FileBox) -> Result<Vec<u8>, Error> {
        let len = found.end.saturating_sub(found.payload);
        if len > MAX_READ {
            return Err(Error::TooLarge);
        }
        let payload = read_at(self.file, found.payload, len)?;
        if payload.len() as u64 == len { Ok(payload) } else { Err(Error::Damaged) }
    }
}

/// Reads `len` bytes, or less at the end of the file.
pub(crate) fn read_at(file: &mut (impl Read + Seek), start: u64, len: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.seek(SeekFrom::Start(start))?;
    file.take(len).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// A box in memory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemoryBox<'a> {
    pub(crate) kind: BoxType,
    pub(crate) payload: &'a [u8],
    /// With the header.
    pub(crate) whole: &'a [u8],
}

/// The boxes that follow each other in a payload. Ends at the first one that does not fit; what is
/// left then stays in the field.
pub(crate) struct Boxes<'a>(pub(crate) &'a [u8]);

impl<'a> Iterator for Boxes<'a> {
    type Item = MemoryBox<'a>;

    fn next(&mut self) -> Option<MemoryBox<'a>> {
        let (kind, header, len) = header(self.0, self.0.len() as u64)?;
        let (whole, rest) = self.0.split_at_checked(usize::try_from(len).ok()?)?;
        let payload = whole.get(header..)?;
        self.0 = rest;
        Some(MemoryBox { kind, payload, whole })
    }
}

/// Payload of the first box at a path, such as `mdia`, `hdlr`.
pub(crate) fn find<'a>(payload: &'a [u8], path: &[&BoxType]) -> Option<&'a [u8]> {
    path.iter().try_fold(payload, |payload, kind| {
        Boxes(payload).find(|child| child.kind == **kind).map(|child| child.payload)
    })
}

/// Writes a box with these parts as its payload.
pub(crate) fn boxed(kind: &BoxType, parts: &[&[u8]]) -> Result<Vec<u8>, Error> {
    let len = parts.iter().map(|part| part.len()).sum::<usize>() + HEADER;
    let field = u32::try_from(len).map_err(|_| Error::TooLarge)?.to_be_bytes();
    let mut bytes = Vec::with_capacity(len);
    [field.as_slice(), kind].iter().chain(parts).for_each(|part| bytes.extend_from_slice(part));
    Ok(bytes)
}

/// Writes fields of four bytes.
pub(crate) fn fields(fields: &[u32]) -> Vec<u8> {
    fields.iter().flat_map(|field| field.to_be_bytes()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{boxed, sparse_file};
    use std::io::Cursor;

    fn kinds(file: &mut (impl Read + Seek)) -> Result<Vec<BoxType>, Error> {
        let mut boxes = FileBoxes::new(file)?;
        let mut kinds = Vec::new();
        while let Some(found) = boxes.next_box()? {
            kinds.push(found.kind);
        }
        Ok(kinds)
    }

    #[test]
    fn lengths_of_all_forms_are_read() {
        let long = [&1u32.to_be_bytes()[..], b"mdat", &18u64.to_be_bytes(), b"xy"].concat();
        let last = [&0u32.to_be_bytes()[..], b"free", b"to the end"].concat();
        let file = [boxed(b"ftyp", b"isom"), long, last].concat();
        assert_eq!(kinds(&mut Cursor::new(&file)).unwrap(), [*b"ftyp", *b"mdat", *b"free"]);
        assert_eq!(find(&file, &[b"mdat"]).unwrap(), b"xy");
        assert_eq!(find(&file, &[b"free"]).unwrap(), b"to the end");
    }

    #[test]
    fn absurd_lengths_are_refused() {
        for len in [2u32, 7, 1000, u32::MAX] {
            let file = [&len.to_be_bytes()[..], b"moov", &[0; 100]].concat();
            assert!(matches!(kinds(&mut Cursor::new(&file)), Err(Error::Damaged)), "{len}");
            assert!(Boxes(&file).next().is_none());
        }
        let mut file = sparse_file(2 * MAX_READ, &[(4, b"moov")]);
        let mut boxes = FileBoxes::new(&mut file).unwrap();
        let index = boxes.next_box().unwrap().unwrap();
        assert!(matches!(boxes.read(&index), Err(Error::TooLarge)));
    }

    #[test]
    fn number_of_boxes_is_limited() {
        let file = boxed(b"free", b"").repeat(300_000);
        assert!(matches!(kinds(&mut Cursor::new(&file)), Err(Error::TooLarge)));
    }
}
