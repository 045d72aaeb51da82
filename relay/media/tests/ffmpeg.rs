//! Compares with ffmpeg: films that this crate rearranges are decoded to the same pictures and sound.
//! Without ffmpeg on this machine, there is nothing to compare with.

#![allow(
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    reason = "clippy.toml allows them only in functions marked as tests, not in their helpers"
)]

use nsn_media::{Error, Film, Input, Loss, Piece, Table, check, index_to_front, probe};
use std::{
    fs::{self, File},
    ops::Range,
    path::Path,
    process::Command,
};

/// A picture that is black and a sound that is silent until 3 s, with a complete picture every second.
const SOURCE: &str = "-f lavfi -i testsrc2=s=64x48:r=25:d=6,drawbox=c=black:t=fill:enable='lt(t,3)' \
    -f lavfi -i sine=1000:d=6:r=48000,volume='gte(t,3)':eval=frame -c:v mpeg4 -g 25 -bf 2 -c:a aac";

/// Runs ffmpeg in a folder, and returns its output and its log. `None` if it is not installed.
fn ffmpeg(dir: &Path, args: &str) -> Option<[String; 2]> {
    let output = Command::new("ffmpeg").args(args.split(' ')).current_dir(dir).output().ok()?;
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Some([output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap()))
}

/// Times and hashes of all decoded pictures and sound.
fn decoded(dir: &Path, file: &str) -> String {
    let [hashes, _] = ffmpeg(dir, &format!("-i {file} -map 0:v -map 0:a -f framemd5 -")).unwrap();
    assert!(hashes.lines().count() > 60, "{hashes}");
    hashes
}

fn slice(bytes: &[u8], range: Range<u64>) -> Vec<u8> {
    bytes[range.start.try_into().unwrap()..range.end.try_into().unwrap()].to_vec()
}

fn joined(file: &Path, pieces: Vec<Piece>) -> Vec<u8> {
    let file = fs::read(file).unwrap();
    let bytes = pieces.into_iter().flat_map(|piece| match piece {
        Piece::Bytes(bytes) => bytes,
        Piece::Range(_, range) => slice(&file, range),
    });
    bytes.collect()
}

/// Writes `film.mp4` and its parts, as a relay serves them, for a file with a subtitle at 3 s.
fn write_film(dir: &Path, name: &str) -> Vec<(usize, Loss)> {
    let qualities = vec![Input::read(&mut File::open(dir.join(name)).unwrap(), 0).unwrap()];
    let subtitles = vec![("en".into(), "WEBVTT\n\n00:03.000 --> 00:04.000\nWhite\n".into())];
    let film = Film { qualities, subtitles, ..Film::default() }.assemble().unwrap();
    let file = joined(&dir.join(name), film.pieces);
    let total = file.len() as u64;
    let table = slice(&file, Table::position(&film.media_type, total).unwrap());
    let table = Table::decode(&table, total).unwrap();
    for name in table.names() {
        let part = table.part(name).unwrap().into_iter().flat_map(|range| slice(&file, range));
        let part: Vec<u8> = part.collect();
        // Names of files have no query.
        let part = match String::from_utf8(part.clone()) {
            Ok(text) => text
                .split("mp4?")
                .map(|it| it.trim_start_matches(char::is_numeric))
                .collect::<Vec<_>>()
                .join("mp4")
                .into(),
            Err(_) => part,
        };
        fs::write(dir.join(name), part).unwrap();
    }
    fs::write(dir.join("film.mp4"), file).unwrap();
    film.losses
}

#[test]
fn moved_index_plays_the_same_film() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let Some(_) = ffmpeg(dir, &format!("{SOURCE} film.mp4")) else { return };
    ffmpeg(dir, "-i film.mp4 -c copy -movflags +faststart expected.mp4");
    let mut film = File::open(dir.join("film.mp4")).unwrap();
    assert_eq!(check(&mut film).unwrap().len(), 2, "index and codec");

    let pieces = index_to_front(&mut film).unwrap().unwrap();
    fs::write(dir.join("moved.mp4"), joined(&dir.join("film.mp4"), pieces)).unwrap();
    assert_eq!(decoded(dir, "moved.mp4"), decoded(dir, "expected.mp4"));
    let mut moved = File::open(dir.join("moved.mp4")).unwrap();
    assert_eq!(index_to_front(&mut moved).unwrap(), None);
}

/// Seconds at which the picture appears, and at which the sound begins.
fn begins(dir: &Path, input: &str) -> [f64; 2] {
    let filters = "-vf blackdetect=d=0.2 -af silencedetect=n=-30dB:d=0.2 -f null -";
    let [_, log] = ffmpeg(dir, &format!("-copyts -i {input} {filters}")).unwrap();
    ["black_end:", "silence_end: "].map(|name| {
        let (_, time) = log.split_once(name).unwrap_or_else(|| panic!("no {name} in {log}"));
        time.split_whitespace().next().unwrap().parse().unwrap()
    })
}

#[test]
fn film_file_keeps_pictures_sound_and_times() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let Some(_) = ffmpeg(dir, &format!("{SOURCE} plain.mp4")) else { return };
    // The forms in which a film reaches publishers.
    ffmpeg(dir, "-ss 1 -i plain.mp4 -vn -c:a aac sound.mp4");
    ffmpeg(dir, "-i plain.mp4 -itsoffset 1 -i sound.mp4 -map 0:v -map 1:a -c copy late.mp4");
    ffmpeg(dir, "-ss 1.5 -i plain.mp4 -c copy cut.mp4");
    ffmpeg(
        dir,
        "-i late.mp4 -c copy -movflags frag_keyframe+delay_moov+default_base_moof moof.mp4",
    );
    ffmpeg(dir, "-i plain.mp4 -c copy -movflags frag_keyframe+delay_moov absolute.mp4");
    ffmpeg(dir, "-i plain.mp4 -c copy -movflags cmaf+delay_moov cmaf.mp4");
    for name in ["plain.mp4", "late.mp4", "cut.mp4", "moof.mp4", "absolute.mp4", "cmaf.mp4"] {
        assert_eq!(write_film(dir, name), []);
        let cut_off = if name == "cut.mp4" { 1.5 } else { 0.0 };
        let cues = fs::read_to_string(dir.join("subtitles.en.hls.vtt")).unwrap();
        let cue: f64 = cues
            .split_once("00:0")
            .unwrap()
            .1
            .split([':', ' '])
            .find(|it| it.contains('.'))
            .unwrap()
            .parse()
            .unwrap();
        for (file, expected) in [("film.mp4", 3.0 - cut_off), ("film.m3u8", cue - cut_off)] {
            for begin in begins(dir, file) {
                assert!((begin - expected).abs() < 0.05, "{name}, {file}: {begin}, not {expected}");
            }
        }
        if ["plain.mp4", "cut.mp4"].contains(&name) {
            assert_eq!(decoded(dir, "film.mp4"), decoded(dir, name));
        }
        let list = fs::read_to_string(dir.join("film.m3u8")).unwrap();
        assert_eq!(list.contains("#EXT-X-START"), cut_off > 0.0, "{list}");
    }
}

#[test]
fn languages_stay_and_losses_are_named() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let Some(_) = ffmpeg(dir, &format!("{SOURCE} plain.mp4")) else { return };
    fs::write(dir.join("a.srt"), "1\n00:00:01,000 --> 00:00:02,000\nHi\n").unwrap();
    let tracks = "-map 0:v -map 0:a -map 0:a -map 0:a -map 1 -c copy -c:a:0 ac3 -c:s mov_text";
    let languages = "-metadata:s:a:1 language=ger -metadata:s:a:2 language=eng";
    ffmpeg(dir, &format!("-i plain.mp4 -i a.srt {tracks} {languages} all.mp4"));
    let codec = Loss::Codec("AC-3 (Dolby Digital)".into());
    assert_eq!(write_film(dir, "all.mp4"), [(0, Loss::Tracks), (0, codec)]);
    for (file, languages) in [("film.m3u8", ["(de)", "(en)"]), ("film.mp4", ["(deu)", "(eng)"])] {
        let [_, log] = ffmpeg(dir, &format!("-i {file} -f null -")).unwrap();
        assert!(languages.iter().all(|it| log.contains(&format!("{it}: Audio: aac"))), "{log}");
    }
    assert_eq!(decoded(dir, "audio.en.mp4"), decoded(dir, "plain.mp4"));
}

#[test]
fn quicktime_files_become_film_files() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    // The higher rate needs version 2 of the sound description.
    for rate in [48_000, 96_000] {
        let Some(_) =
            ffmpeg(dir, &format!("-y {SOURCE} -ar {rate} -metadata:s:a language=ger a.mov"))
        else {
            return;
        };
        assert_eq!(write_film(dir, "a.mov"), []);
        assert_eq!(decoded(dir, "film.mp4"), decoded(dir, "a.mov"));
        assert!(dir.join("audio.de.m3u8").exists());
    }

    ffmpeg(dir, "-i a.mov -map 0 -map 0:a -c copy -c:a:1 pcm_s16le both.mov");
    assert_eq!(write_film(dir, "both.mov"), [(0, Loss::QuickTimeSound("uncompressed".into()))]);

    ffmpeg(dir, "-i a.mov -c copy -c:a pcm_s16le pcm.mov -c copy a.mkv");
    let read = |name| Input::read(&mut File::open(dir.join(name)).unwrap(), 0);
    assert!(matches!(read("pcm.mov"), Err(Error::QuickTimeSound)));
    assert!(matches!(read("a.mkv"), Err(Error::Format)));
}

#[test]
fn default_sound_comes_first_and_chapters_are_named() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let Some(_) = ffmpeg(dir, &format!("{SOURCE} plain.mp4")) else { return };
    fs::write(
        dir.join("chapters"),
        ";FFMETADATA1\n[CHAPTER]\nTIMEBASE=1/1\nSTART=0\nEND=6\ntitle=A\n",
    )
    .unwrap();
    let russian = "-metadata:s:a:0 language=rus -disposition:a:0 0";
    let english = "-metadata:s:a:1 language=eng -disposition:a:1 default";
    ffmpeg(
        dir,
        &format!("-i plain.mp4 -i chapters -map 0 -map 0:a -c copy {russian} {english} two.mp4"),
    );

    assert_eq!(write_film(dir, "two.mp4"), [(0, Loss::Chapters)]);
    let probed = probe(&mut File::open(dir.join("film.mp4")).unwrap()).unwrap();
    assert_eq!(probed.language.as_deref(), Some("en"));
    assert!(fs::read_to_string(dir.join("film.m3u8")).unwrap().contains("\"en\",DEFAULT=YES"));
}

#[test]
fn mp3_files_have_a_length() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    for options in [
        "-q:a 5",
        "-q:a 5 -ac 2 -ar 22050",
        "-write_xing 0",
        "-write_xing 0 -id3v2_version 0 -ar 8000",
    ] {
        let Some(_) = ffmpeg(dir, &format!("-y -f lavfi -i sine=d=7 {options} a.mp3")) else {
            return;
        };
        let probed = probe(&mut File::open(dir.join("a.mp3")).unwrap()).unwrap();
        assert_eq!(probed.duration.unwrap().as_secs(), 7, "{options}");
    }
}

#[test]
fn rotation_tags_are_compared() {
    let plain = include_bytes!("../../../scripts/media/sample.mp4");
    let mut turned = plain.to_vec();
    let matrix = plain.windows(4).position(|kind| kind == b"tkhd").unwrap() + 44;
    turned[matrix..matrix + 8].rotate_left(4);
    assert_eq!(probe(&mut std::io::Cursor::new(&turned)).unwrap().size, Some((360, 640)));

    let read = |file: &[u8], number| Input::read(&mut std::io::Cursor::new(file), number).unwrap();
    let film = Film { qualities: vec![read(&turned, 0), read(plain, 1)], ..Film::default() };
    assert_eq!(film.assemble().unwrap().losses, [(1, Loss::Rotation)]);
}
