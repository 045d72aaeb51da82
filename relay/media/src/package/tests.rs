use super::*;
use crate::samples::{self, joined};
use proptest::prelude::*;
use std::io::Cursor;

/// The film file for these qualities with subtitles and a poster, its table, and what is lost.
fn assembled(files: &[&[u8]]) -> Result<(Vec<u8>, Table, Vec<Loss>), Error> {
    let read = |(number, file)| Input::read(&mut Cursor::new(file), number);
    let film = Film {
        qualities: files.iter().enumerate().map(read).collect::<Result<_, _>>()?,
        audio: Vec::new(),
        subtitles: vec![("pt-BR".into(), "WEBVTT\n".into())],
        poster: Some(("jpg", b"image".into())),
    };
    let FilmFile { pieces, media_type, losses } = film.assemble()?;
    let file = joined(files, &pieces);
    let total = file.len() as u64;
    let table = joined(&[&file], &[Piece::Range(0, Table::position(&media_type, total).unwrap())]);
    Ok((
        file,
        Table::decode(&table, total).unwrap(),
        losses.into_iter().map(|(_, loss)| loss).collect(),
    ))
}

fn part(file: &[u8], table: &Table, name: &str) -> Vec<u8> {
    let ranges = table.part(name).unwrap().into_iter().map(|range| Piece::Range(0, range));
    joined(&[file], &ranges.collect::<Vec<_>>())
}

/// The time and the bytes of each sample in each track.
fn samples(file: &[u8]) -> Vec<Vec<(i64, Vec<u8>)>> {
    let streams = Input::read(&mut Cursor::new(file), 0).unwrap().streams.into_iter();
    let bytes = |range| joined(&[file], &[Piece::Range(0, range)]);
    streams
        .map(|it| it.samples.iter().map(|s| (s.start, bytes(s.position..s.end()))).collect())
        .collect()
}

/// What an HLS player loads for a playlist.
fn fragmented(file: &[u8], table: &Table, name: &str) -> Vec<u8> {
    let list = String::from_utf8(part(file, table, name)).unwrap();
    let ranges = list.split(['"', ':', '\n']).filter_map(|word| {
        let (len, start) = word.split_once('@')?;
        assert!(list.contains(&format!("film.mp4?{start}")), "{list}");
        let start: u64 = start.parse().unwrap();
        Some(Piece::Range(0, start..start + len.parse::<u64>().unwrap()))
    });
    joined(&[file], &ranges.collect::<Vec<_>>())
}

#[test]
fn index_and_playlists_lead_to_all_samples() {
    let film = samples::Film::new(&[false, true]);
    for original in [film.index_first(), film.index_last()] {
        let (file, table, losses) = assembled(&[&original, &original]).unwrap();
        let tracks = samples(&original);
        assert_eq!((&samples(&file), losses), (&tracks, Vec::new()));
        let names = ["quality.1.m3u8", "audio.und.m3u8", "audio.und-2.m3u8", "quality.2.m3u8"];
        for (name, track) in names.into_iter().zip([0, 1, 2, 0]) {
            assert_eq!(samples(&fragmented(&file, &table, name)), tracks[track..=track], "{name}");
        }
        let second = samples(&part(&file, &table, "audio.und-2.mp4"));
        assert_eq!(second, [tracks[0].clone(), tracks[2].clone()]);
    }
}

#[test]
fn playlists_name_all_parts() {
    let (file, table, _) = assembled(&[&samples::Film::new(&[false]).index_first()]).unwrap();
    let text = |name| String::from_utf8(part(&file, &table, name)).unwrap();
    // The last fragments have a higher bit rate, but only for a second.
    let expected = "\
#EXTM3U
#EXT-X-VERSION:6
#EXT-X-INDEPENDENT-SEGMENTS
#EXT-X-SESSION-DATA:DATA-ID=\"com.apple.hls.poster\",VALUE=\"poster.jpg\"
#EXT-X-MEDIA:TYPE=AUDIO,GROUP-ID=\"AUDIO\",NAME=\"Original\",LANGUAGE=\"und\",DEFAULT=YES,AUTOSELECT=YES,URI=\"audio.und.m3u8\"
#EXT-X-MEDIA:TYPE=SUBTITLES,GROUP-ID=\"SUBTITLES\",NAME=\"Português (BR)\",LANGUAGE=\"pt-BR\",DEFAULT=NO,AUTOSELECT=YES,URI=\"subtitles.pt-br.m3u8\"
#EXT-X-STREAM-INF:BANDWIDTH=934,AVERAGE-BANDWIDTH=934,RESOLUTION=0x0,FRAME-RATE=1.000,AUDIO=\"AUDIO\",SUBTITLES=\"SUBTITLES\",CLOSED-CAPTIONS=NONE
quality.1.m3u8
";
    assert_eq!((text("film.m3u8"), text("poster.jpg")), (expected.into(), "image".into()));
    // Five seconds, and a fragment lasts at least four.
    let quality = text("quality.1.m3u8");
    let lines = ["TARGETDURATION:4\n", "#EXTINF:4.000000,\n", "#EXTINF:1.000000,\n", "ENDLIST"];
    assert!(lines.iter().all(|line| quality.contains(line)), "{quality}");
    assert!(text("subtitles.pt-br.m3u8").contains("#EXTINF:5.000000,\nsubtitles.pt-br.hls.vtt\n"));
}

#[test]
fn other_files_are_refused() {
    let film = samples::Film::new(&[false]).index_first();
    assert!(matches!(assembled(&[&film[..film.len() - 9]]), Err(Error::Damaged)));
    for file in [&b"a text"[..], b""] {
        assert!(matches!(assembled(&[file]), Err(Error::Format)));
    }
    assert!(matches!(assembled(&[&film[..]; 300]), Err(Error::TooManyParts)));
    let silent = samples::Film::new(&[]).index_first();
    assert_eq!(assembled(&[&silent, &film]).unwrap().2, [Loss::Sound("und".into())]);
}

proptest! {
    #[test]
    fn damaged_tables_and_fragments_are_answered(at in 0usize..4000, bytes: [u8; 4]) {
        let plain = samples::Film::new(&[false, true]).index_first();
        let (file, table, _) = assembled(&[&plain]).unwrap();
        for mut file in [plain, fragmented(&file, &table, "quality.1.m3u8")] {
            let at = at % (file.len() - 4);
            file[at..at + 4].copy_from_slice(&bytes);
            let _ = assembled(&[&file]);
        }
    }
}
