//! The media type of a file by its bytes. The npm package follows the same rules, since the type is part of an id.

use crate::{
    Table,
    check::{HEAD, is_transport_stream},
    mp4::boxes::read_at,
    probe,
    table::{MAX_LEN, PLAYLIST},
};
use std::io::{self, Read, Seek, SeekFrom};

/// Brands of images that have the boxes of an MP4 file.
const IMAGE_BRANDS: [&[u8]; 6] = [b"avif", b"avis", b"heic", b"heix", b"mif1", b"msf1"];

/// A film file that was recognised by its bytes.
#[derive(Debug)]
pub struct DetectedFilm {
    /// Its parts.
    pub table: Table,
    /// The media type that it had when it was made.
    pub media_type: String,
}

/// The media type of a file with video or audio; `None` for other files.
///
/// # Errors
/// Those of `file`.
pub fn detect_type<F: Read + Seek>(file: &mut F) -> io::Result<Option<String>> {
    if let Some(film) = detect_film(file)? {
        return Ok(Some(film.media_type));
    }
    Ok(container_type(&read_at(file, 0, HEAD)?).map(String::from))
}

/// Recognises a film file by the table at its end.
///
/// # Errors
/// Those of `file`.
pub fn detect_film<F: Read + Seek>(file: &mut F) -> io::Result<Option<DetectedFilm>> {
    if !container_type(&read_at(file, 0, HEAD)?).is_some_and(|it| it.ends_with("/mp4")) {
        return Ok(None);
    }

    let len = file.seek(SeekFrom::End(0))?;
    let tail = read_at(file, len.saturating_sub(MAX_LEN), MAX_LEN)?;
    // The names in a table have no braces.
    let start = tail.iter().rposition(|byte| *byte == b'{');
    let json = start.and_then(|start| tail.get(start..)).unwrap_or_default();
    let table = Table::decode(json, len).filter(|table| table.part(PLAYLIST).is_some());
    let Some(table) = table else { return Ok(None) };

    let kind = if probe(file)?.size.is_some() { "video" } else { "audio" };
    Ok(Some(DetectedFilm { table, media_type: format!("{kind}/mp4;film={}", json.len()) }))
}

fn container_type(head: &[u8]) -> Option<&'static str> {
    let has = |at: usize, text: &[u8]| head.get(at..).is_some_and(|it| it.starts_with(text));
    if has(4, b"ftyp") {
        return match head.get(8..12)? {
            b"qt  " => Some("video/quicktime"),
            b"M4A " => Some("audio/mp4"),
            brand => (!IMAGE_BRANDS.contains(&brand)).then_some("video/mp4"),
        };
    }

    Some(match head {
        [0x1a, 0x45, 0xdf, 0xa3, ..] if head.windows(4).any(|it| it == b"webm") => "video/webm",
        [0x1a, 0x45, 0xdf, 0xa3, ..] => "video/x-matroska",
        // A tag, or the header of a frame of layer 3.
        [b'I', b'D', b'3', ..] | [0xff, 0xf2 | 0xf3 | 0xfa | 0xfb, ..] => "audio/mpeg",
        _ if has(0, b"OggS") => "application/ogg",
        _ if has(0, b"fLaC") => "audio/flac",
        _ if has(0, b"RIFF") && has(8, b"WAVE") => "audio/wav",
        _ if is_transport_stream(head) => "video/mp2t",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Film, Input, Piece};
    use proptest::prelude::*;
    use std::io::Cursor;

    const SAMPLE: &[u8] = include_bytes!("../../../scripts/media/sample.mp4");

    fn detected(file: &[u8]) -> Option<String> {
        detect_type(&mut Cursor::new(file)).unwrap()
    }

    #[test]
    fn saved_film_file_gets_its_first_type() {
        let qualities = vec![Input::read(&mut Cursor::new(SAMPLE), 0).unwrap()];
        let film = Film { qualities, ..Film::default() }.assemble().unwrap();
        let bytes = |piece: &Piece| match piece {
            Piece::Bytes(bytes) => bytes.clone(),
            Piece::Range(_, range) => {
                read_at(&mut Cursor::new(SAMPLE), range.start, piece.byte_len()).unwrap()
            }
        };
        let saved: Vec<u8> = film.pieces.iter().flat_map(bytes).collect();

        assert_eq!(detected(&saved), Some(film.media_type));
        assert_eq!(detected(&saved[..saved.len() - 1]).unwrap(), "video/mp4");
    }

    #[test]
    fn images_and_text_have_no_type() {
        for file in [
            &b""[..],
            b"\0\0\0\x18ftypheic",
            b"\xff\xd8\xff",
            b"\xff\xfeH\0",
            br#"{"film.m3u8":[0,1]}"#,
        ] {
            assert_eq!(detected(file), None);
        }
    }

    proptest! {
        #[test]
        fn any_other_end_leaves_an_mp4_file(end in r#"[{}\[\]",:a0-9]{0,40}"#) {
            let file = [b"\0\0\0\x0cftypisom", end.as_bytes()].concat();
            prop_assert_eq!(detected(&file).unwrap(), "video/mp4");
        }
    }
}
