//! Finds the tags in which phones and cameras store where a film or photo was made.
//!
//! They are blanked in place, so all positions in the file stay valid. Tracks with a position for each
//! moment, as action cameras write them, are not found.
//!
//! The npm package makes the same search. Both follow the table in `scripts/media/cases.json`.

use crate::{
    Error,
    fields::Fields,
    mp4::boxes::{Boxes, FileBoxes, MemoryBox, find, is_mp4, read_at},
};
use std::io::{self, Read, Seek, SeekFrom};

/// Bytes that are searched at the beginning of a JPEG file, and at both ends of a Matroska file.
const SEARCHED: u64 = 1024 * 1024;

/// Maximum nesting of boxes below `moov`: `trak`, `mdia`, `minf`, `stbl`, `udta`, `meta`, `ilst`.
const MAX_DEPTH: u8 = 7;

/// The type of the `uuid` box with XMP (XMP specification, part 3).
const XMP_UUID: [u8; 16] = 0xbe7a_cfcb_97a9_42e8_9c71_9994_91e3_afac_u128.to_be_bytes();

/// Ids of Matroska's elements `TagName` and `TagString` (RFC 9559).
const TAG_NAME: [u8; 2] = [0x45, 0xa3];
const TAG_STRING: [u8; 2] = [0x44, 0x87];

/// Markers of JPEG: the segment with Exif or XMP, and the start of the image data.
const APP1: u8 = 0xe1;
const START_OF_SCAN: u8 = 0xda;

/// Exif's tags for the position of the GPS directory, and for the latitude within it.
const GPS_DIRECTORY: usize = 0x8825;
const GPS_LATITUDE: usize = 2;

/// Bytes of an entry of an Exif directory: tag, type, count, and a value or its position.
const ENTRY_LEN: usize = 12;

/// Bytes that replace as many of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Patch {
    /// Position of the first one.
    pub at: u64,
    /// The new bytes.
    pub bytes: Vec<u8>,
}

impl Patch {
    /// Changes what it covers of `buffer`, which has the bytes of the file from `start` on.
    pub fn apply(&self, start: u64, buffer: &mut [u8]) {
        let index = |distance: u64| usize::try_from(distance).unwrap_or(usize::MAX);
        let old = buffer.iter_mut().skip(index(self.at.saturating_sub(start)));
        let new = self.bytes.iter().skip(index(start.saturating_sub(self.at)));
        for (old, new) in old.zip(new) {
            *old = *new;
        }
    }
}

/// The patches that blank the location tags of an MP4, QuickTime, Matroska or JPEG file. There are none if
/// it has no such tag.
///
/// # Errors
/// The file cannot be read.
pub fn location_patches<F: Read + Seek>(file: &mut F) -> io::Result<Vec<Patch>> {
    let head = read_at(file, 0, SEARCHED)?;
    let is_padded = matches!(head.as_slice(), [0, _, _, _, b'f', b'r', b'e', b'e', ..]);
    let mut patches = Vec::new();

    if is_mp4(&head) || is_padded {
        // A damaged file is published too, with the tags that come before the damage.
        if let Err(Error::Io(error)) = search_mp4(file, &mut patches) {
            return Err(error);
        }
    } else if head.starts_with(&[0x1a, 0x45, 0xdf, 0xa3]) {
        Search { start: 0, bytes: &head, patches: &mut patches }.matroska();

        let start = file.seek(SeekFrom::End(0))?.saturating_sub(SEARCHED);
        let tail = read_at(file, start, SEARCHED)?;
        Search { start, bytes: &tail, patches: &mut patches }.matroska();
    } else if let Some(segments) = head.strip_prefix(&[0xff, 0xd8]) {
        Search { start: 0, bytes: &head, patches: &mut patches }.jpeg(Fields(segments));
    }
    Ok(patches)
}

fn search_mp4<F: Read + Seek>(file: &mut F, patches: &mut Vec<Patch>) -> Result<(), Error> {
    let mut boxes = FileBoxes::new(file)?;
    while let Some(found) = boxes.next_box()? {
        if !matches!(&found.kind, b"moov" | b"udta" | b"meta" | b"uuid") {
            continue;
        }
        let bytes = boxes.read(&found)?;
        let mut search = Search { start: found.payload, bytes: &bytes, patches };
        match &found.kind {
            b"uuid" => search.xmp(bytes.strip_prefix(&XMP_UUID).unwrap_or_default()),
            b"meta" => search.meta(&bytes, 0),
            _ => search.boxes(&bytes, 0),
        }
    }
    Ok(())
}

/// A search in a part of a file. Each slice that its methods take lies within `bytes`.
struct Search<'a> {
    /// Position of `bytes` in the file.
    start: u64,
    bytes: &'a [u8],
    patches: &'a mut Vec<Patch>,
}

impl Search<'_> {
    /// Replaces the beginning of `part`.
    fn replace(&mut self, part: &[u8], bytes: Vec<u8>) {
        let offset = part.as_ptr().addr() - self.bytes.as_ptr().addr();
        self.patches.push(Patch { at: self.start + offset as u64, bytes });
    }

    fn zero(&mut self, part: &[u8]) {
        self.replace(part, vec![0; part.len()]);
    }

    /// Turns a box into padding.
    fn free(&mut self, tag: &MemoryBox<'_>) {
        if let Some(kind) = tag.whole.get(4..) {
            self.replace(kind, b"free".to_vec());
            self.zero(tag.payload);
        }
    }

    fn boxes(&mut self, payload: &[u8], depth: u8) {
        for child in Boxes(payload) {
            match &child.kind {
                // The tags of Android and QuickTime, and of 3GPP.
                b"\xa9xyz" | b"loci" => self.free(&child),
                b"----" if free_form_name(&child).is_some_and(names_location) => self.free(&child),
                b"XMP_" | b"xml " => self.xmp(child.payload),
                b"uuid" => self.xmp(child.payload.strip_prefix(&XMP_UUID).unwrap_or_default()),
                b"trak" | b"mdia" | b"minf" | b"stbl" | b"udta" | b"ilst" if depth < MAX_DEPTH => {
                    self.boxes(child.payload, depth + 1);
                }
                b"meta" if depth < MAX_DEPTH => self.meta(child.payload, depth + 1),
                _ => {}
            }
        }
    }

    /// Apple's form: `keys` lists names, and the type of an item in `ilst` is the number of its name.
    fn meta(&mut self, payload: &[u8], depth: u8) {
        // MP4 has a version and flags here, QuickTime has none.
        let children = payload.strip_prefix(&[0; 4]).unwrap_or(payload);
        self.boxes(children, depth);

        let keys = find(children, &[b"keys"]).and_then(|keys| keys.get(8..)).unwrap_or_default();
        let numbered = (1..=u32::MAX).zip(Boxes(keys));
        let locations = numbered.filter(|(_, key)| names_location(key.payload));
        let numbers: Vec<u32> = locations.map(|(number, _)| number).collect();

        for item in Boxes(find(children, &[b"ilst"]).unwrap_or_default()) {
            if numbers.binary_search(&u32::from_be_bytes(item.kind)).is_ok() {
                self.free(&item);
            }
        }
    }

    /// Blanks a whole XMP packet if it has a position. White space is its padding.
    fn xmp(&mut self, packet: &[u8]) {
        const PROPERTY: &[u8] = b"GPSLatitude";
        if packet.windows(PROPERTY.len()).any(|word| word.eq_ignore_ascii_case(PROPERTY)) {
            self.replace(packet, vec![b' '; packet.len()]);
        }
    }

    fn matroska(&mut self) {
        let mut rest = self.bytes;
        while let Some((_, next)) = rest.split_first() {
            if let Some(value) = matroska_location(Fields(rest)) {
                self.zero(value);
            }
            rest = next;
        }
    }

    fn jpeg(&mut self, mut segments: Fields<'_>) -> Option<()> {
        loop {
            let [0xff, marker] = segments.array()? else { return None };
            let len = usize::from(segments.u16()?).checked_sub(2)?;
            let payload = segments.0.get(..len)?;
            segments.skip(len)?;

            match (marker, payload.strip_prefix(b"Exif\0\0")) {
                (START_OF_SCAN, _) => return None,
                (APP1, Some(tiff)) => _ = self.exif(tiff),
                (APP1, None) => self.xmp(payload),
                _ => {}
            }
        }
    }

    /// Empties the GPS directory. Other tags stay, since the orientation of the photo is among them.
    fn exif(&mut self, tiff: &[u8]) -> Option<()> {
        /// Exif 3.0 defines this many GPS tags.
        const MAX_GPS_TAGS: usize = 32;

        let number = |at: usize, len: usize| {
            let bytes = tiff.get(at..)?.get(..len)?.iter();
            let append = |sum: usize, byte: &u8| sum << 8 | usize::from(*byte);
            Some(if tiff.starts_with(b"MM") {
                bytes.fold(0, append)
            } else {
                bytes.rfold(0, append)
            })
        };
        let entries = |directory: usize| {
            Some((0..number(directory, 2)?).map(move |index| directory + 2 + index * ENTRY_LEN))
        };
        let find =
            |directory, tag| entries(directory)?.find(|entry| number(*entry, 2) == Some(tag));

        let gps = number(find(number(4, 4)?, GPS_DIRECTORY)? + 8, 4)?;
        find(gps, GPS_LATITUDE)?;
        self.zero(tiff.get(gps..gps + 2 + number(gps, 2)? * ENTRY_LEN)?);

        for entry in entries(gps)?.take(MAX_GPS_TAGS) {
            let len = exif_type_len(number(entry + 2, 2)?).saturating_mul(number(entry + 4, 4)?);
            // Shorter values are within their entry.
            if len > 4
                && let Some(value) = tiff.get(number(entry + 8, 4)?..).and_then(|at| at.get(..len))
            {
                self.zero(value);
            }
        }
        Some(())
    }
}

/// Bytes of one value of a type of Exif: SHORT, LONG and SLONG, RATIONAL and SRATIONAL, or text.
fn exif_type_len(kind: usize) -> usize {
    match kind {
        3 => 2,
        4 | 9 => 4,
        5 | 10 => 8,
        _ => 1,
    }
}

/// The name of a free-form tag of iTunes, without the version and flags before it.
fn free_form_name<'a>(tag: &MemoryBox<'a>) -> Option<&'a [u8]> {
    find(tag.payload, &[b"name"])?.get(4..)
}

/// Whether a tag is `location`, `LOCATION-eng`, `com.apple.quicktime.location.ISO6709` or the like.
fn names_location(name: &[u8]) -> bool {
    name.split(|byte| b".-_".contains(byte)).any(|word| word.eq_ignore_ascii_case(b"location"))
}

/// The value of the location tag whose name is the first element of `elements`, unless it is blank.
fn matroska_location(mut elements: Fields<'_>) -> Option<&[u8]> {
    /// The language and the default flag may come before the value.
    const MAX_ELEMENTS: usize = 4;

    let mut next = || {
        let id: [u8; 2] = elements.array()?;
        // Up to 126 bytes have a length of one byte.
        let len = elements.u8()?.checked_sub(0x80)?;
        let (value, rest) = elements.0.split_at_checked(len.into())?;
        elements.0 = rest;
        Some((id, value))
    };
    next().filter(|(id, name)| *id == TAG_NAME && names_location(name))?;

    let (_, value) =
        std::iter::from_fn(next).take(MAX_ELEMENTS).find(|(id, _)| *id == TAG_STRING)?;
    value.iter().any(|byte| *byte != 0).then_some(value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::boxed;
    use proptest::prelude::*;
    use std::io::Cursor;

    const PLACE: &[u8] = b"+12.3456+065.4321+0.000/";

    fn patches(file: &[u8]) -> Vec<Patch> {
        location_patches(&mut Cursor::new(file)).unwrap()
    }

    fn contains(file: &[u8], text: &[u8]) -> bool {
        file.windows(text.len()).any(|window| window == text)
    }

    /// Files in each form, with [`PLACE`] and with the word "kept".
    fn samples() -> Vec<Vec<u8>> {
        let android = boxed(b"udta", &[boxed(b"\xa9xyz", PLACE), boxed(b"name", b"kept")].concat());

        let name = boxed(b"mdta", b"com.apple.quicktime.location.ISO6709");
        let keys = boxed(b"keys", &[vec![0; 8], boxed(b"mdta", b"allocation"), name].concat());
        let items = [boxed(&[0, 0, 0, 1], b"kept"), boxed(&[0, 0, 0, 2], PLACE)].concat();
        let apple = boxed(b"meta", &[keys, boxed(b"ilst", &items)].concat());

        let xmp = boxed(b"uuid", &[&XMP_UUID, &b"exif:GPSLatitude="[..], PLACE].concat());

        let tiff = [
            &b"MM\0*\0\0\0\x08"[..],
            b"\0\x01\x88\x25\0\x04\0\0\0\x01\0\0\0\x1a\0\0\0\0",
            b"\0\x01\0\x02\0\x05\0\0\0\x03\0\0\0\x2c\0\0\0\0",
            PLACE,
            b"kept",
        ];
        vec![
            boxed(b"moov", &android),
            boxed(b"moov", &boxed(b"trak", &android)),
            boxed(b"moov", &apple),
            [boxed(b"mdat", b"kept"), xmp].concat(),
            [b"\x1a\x45\xdf\xa3\x45\xa3\x88LOCATION\x44\x87\x98", PLACE, b"kept"].concat(),
            [b"\xff\xd8\xff\xe1\0\x50Exif\0\0".to_vec(), tiff.concat()].concat(),
        ]
    }

    #[test]
    fn only_the_location_is_blanked() {
        for mut file in samples() {
            for patch in patches(&file) {
                for (start, buffer) in (0..).step_by(7).zip(file.chunks_mut(7)) {
                    patch.apply(start, buffer);
                }
            }
            assert!(
                !contains(&file, b"3456") && contains(&file, b"kept"),
                "{}",
                file.escape_ascii()
            );
            assert_eq!(patches(&file), []);
        }
    }

    proptest! {
        #[test]
        fn patches_of_damaged_files_stay_within_them(
            mut file in prop::sample::select(samples()),
            changes in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 0..4),
        ) {
            for (index, byte) in changes {
                *index.get_mut(&mut file) = byte;
            }
            for patch in patches(&file) {
                prop_assert!(patch.at + patch.bytes.len() as u64 <= file.len() as u64);
            }
        }
    }
}
