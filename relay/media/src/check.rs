//! Finds what keeps browsers from playing a file, or from starting it soon.
//!
//! The npm package makes the same check. Both follow the table in `scripts/media/cases.json`.

use crate::{
    Error,
    mp4::{
        boxes::{FileBoxes, is_mp4, read_at},
        movie::{Movie, TrackKind},
    },
};
use std::io::{self, Read, Seek};

/// Bytes at the beginning of a file that tell its container.
pub(crate) const HEAD: u64 = 1024;

/// Distance between the packets of a transport stream, and where the first one begins. Those of
/// cameras and discs have a time before each packet.
const TRANSPORT: [(usize, usize); 2] = [(188, 0), (192, 4)];

/// Something about a file that matters to viewers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// An MP4 file ends too early or has no index, so players do not open it.
    Damaged,
    /// The index of an MP4 file is behind the film, so players fetch the end of the file first.
    IndexAtEnd,
    /// Not all browsers read the container.
    Container {
        /// Name for people.
        name: &'static str,
        /// Whether its usual codecs are common, so that an MP4 file can hold them as they are.
        is_convertible: bool,
    },
    /// Not all browsers play a codec of an MP4 file.
    Codecs {
        /// Name of the video codec, if it is uncommon.
        video: Option<String>,
        /// Name of the audio codec, if it is uncommon.
        audio: Option<String>,
    },
}

/// Checks a file. Files that are no films have no findings.
///
/// # Errors
/// The file cannot be read.
pub fn check<F: Read + Seek>(file: &mut F) -> io::Result<Vec<Finding>> {
    let head = read_at(file, 0, HEAD)?;
    let mut findings = match is_mp4(&head).then(|| check_mp4(file)) {
        Some(Err(Error::Io(error))) => return Err(error),
        Some(Err(_)) => vec![Finding::Damaged],
        Some(Ok(findings)) => findings,
        None => Vec::new(),
    };
    // Converting the codecs changes the container too.
    if !findings.iter().any(|finding| matches!(finding, Finding::Codecs { .. } | Finding::Damaged))
    {
        findings.extend(uncommon_container(&head));
    }
    Ok(findings)
}

fn check_mp4<F: Read + Seek>(file: &mut F) -> Result<Vec<Finding>, Error> {
    let mut boxes = FileBoxes::new(file)?;
    let (mut movie, mut is_data_first, mut is_image) = (None, false, false);
    while let Some(found) = boxes.next_box()? {
        match &found.kind {
            b"moov" => movie = Some(Movie::parse(&boxes.read(&found)?)),
            b"mdat" | b"moof" if movie.is_some() => break,
            b"mdat" | b"moof" => is_data_first = true,
            // HEIF and AVIF images have this in place of tracks.
            b"meta" => is_image = true,
            _ => {}
        }
    }
    let Some(movie) = movie else {
        return if is_image { Ok(Vec::new()) } else { Err(Error::Damaged) };
    };
    let mut findings = Vec::new();
    if is_data_first && !movie.is_fragmented {
        findings.push(Finding::IndexAtEnd);
    }
    let (video, audio) = (uncommon(&movie, TrackKind::Video), uncommon(&movie, TrackKind::Audio));
    if video.is_some() || audio.is_some() {
        findings.push(Finding::Codecs { video, audio });
    }
    Ok(findings)
}

/// The codec of the first track of a kind, if no track has a common one.
fn uncommon(movie: &Movie, kind: TrackKind) -> Option<String> {
    let is_played = movie.of_kind(kind).any(|track| track.codec.is_common);
    movie.of_kind(kind).next().filter(|_| !is_played).map(|track| track.codec.name.clone())
}

pub(crate) fn is_transport_stream(head: &[u8]) -> bool {
    TRANSPORT.iter().any(|(distance, first)| {
        (0..4).all(|packet| head.get(first + packet * distance) == Some(&0x47))
    })
}

/// The container, if not all browsers read it.
fn uncommon_container(head: &[u8]) -> Option<Finding> {
    let contains = |text: &[u8]| head.windows(text.len()).any(|window| window == text);
    let (name, is_convertible) = match head {
        [0x1a, 0x45, 0xdf, 0xa3, ..] if !contains(b"webm") => ("Matroska", true),
        [b'R', b'I', b'F', b'F', _, _, _, _, b'A', b'V', b'I', ..] => ("AVI", false),
        [0x30, 0x26, 0xb2, 0x75, 0x8e, 0x66, ..] => ("Windows Media", false),
        [b'F', b'L', b'V', 1, ..] => ("Flash Video", true),
        [_, _, _, _, b'f', b't', b'y', b'p', b'q', b't', ..] => ("QuickTime", true),
        [0, 0, 1, 0xba, ..] => ("an MPEG program stream", false),
        [b'O', b'g', b'g', b'S', ..] if contains(b"\x80theora") => ("Ogg Theora", false),
        _ if is_transport_stream(head) => ("an MPEG transport stream", true),
        _ => return None,
    };
    Some(Finding::Container { name, is_convertible })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{Film, boxed};
    use proptest::prelude::*;
    use std::io::Cursor;

    fn findings(file: &[u8]) -> Vec<Finding> {
        check(&mut Cursor::new(file)).unwrap()
    }

    #[test]
    fn index_at_the_end_is_found() {
        let film = Film::new(&[false]);
        assert_eq!(findings(&film.index_first()), []);
        assert_eq!(findings(&film.index_last()), [Finding::IndexAtEnd]);
    }

    #[test]
    fn incomplete_files_are_found() {
        let film = Film::new(&[false]);
        for whole in [film.index_first(), film.index_last()] {
            assert_eq!(findings(&whole[..whole.len() - 40]), [Finding::Damaged]);
        }
        assert_eq!(findings(&boxed(b"ftyp", b"isom")), [Finding::Damaged]);
    }

    #[test]
    fn uncommon_codecs_are_found() {
        let mut film = Film::new(&[false]);
        film.audio = *b"ac-3";
        let audio = Some("AC-3 (Dolby Digital)".into());
        assert_eq!(findings(&film.index_first()), [Finding::Codecs { video: None, audio }]);
    }

    #[test]
    fn containers_are_recognised() {
        let matroska = b"\x1a\x45\xdf\xa3\x01\0\0\0\0\0\0\x23\x42\x82\x88matroska";
        let transport: Vec<u8> = (0..4).flat_map(|_| [&[0x47][..], &[0; 187]].concat()).collect();
        for (file, name) in [
            (&matroska[..], Some("Matroska")),
            (b"\x1a\x45\xdf\xa3\x01\0\0\0\0\0\0\x1f\x42\x82\x84webm", None),
            (b"RIFF\0\0\0\0AVI LIST", Some("AVI")),
            (b"RIFF\0\0\0\0WAVEfmt ", None),
            (&transport, Some("an MPEG transport stream")),
            (b"Get free stuff", None),
            (b"G", None),
            (b"", None),
        ] {
            let found = findings(file);
            let found = found.first().map(|finding| match finding {
                Finding::Container { name, .. } => *name,
                other => panic!("{other:?}"),
            });
            assert_eq!(found, name);
        }
        let film = Film::new(&[]).index_first();
        let quicktime = [&boxed(b"ftyp", b"qt  ")[..], &film[12..]].concat();
        let name = Finding::Container { name: "QuickTime", is_convertible: true };
        assert_eq!(findings(&quicktime), [name]);
        let image = [boxed(b"ftyp", b"avif"), boxed(b"meta", b""), boxed(b"mdat", b"x")].concat();
        assert_eq!(findings(&image), []);
    }

    proptest! {
        #[test]
        fn any_file_is_answered(file: Vec<u8>, kind in 0usize..5) {
            let kind = [b"ftyp", b"moov", b"mdat", b"wide", b"free"][kind];
            findings(&file);
            findings(&[boxed(b"ftyp", b"isom"), boxed(kind, &file), file].concat());
        }

        #[test]
        fn damaged_films_are_answered(at in 0usize..4000, bytes: [u8; 4]) {
            let film = Film::new(&[false, true]);
            for mut file in [film.index_first(), film.index_last()] {
                let at = at % (file.len() - 4);
                file[at..at + 4].copy_from_slice(&bytes);
                findings(&file);
                let _ = crate::index_to_front(&mut Cursor::new(&file));
            }
        }
    }
}
