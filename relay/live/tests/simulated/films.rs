//! The two forms of a stream's film.

use nsn_live::{
    film::{Film, FilmBuilder},
    recorder::{Action, Recorder},
};
use nsn_media::{Table, frame::Frame, segmenter::Part};
use nsn_shard::{content::manifest::ShardEntry, live::entry_of};
use std::{iter::from_fn, time::Instant};

struct Stream {
    init_segment: Vec<u8>,
    parts: Vec<Part>,
}

/// The streams of an encoder that sends 25 pictures a second, with a keyframe every 2 s. They end at these
/// seconds.
fn record(ends: &[u32], frame_len: usize) -> Vec<Stream> {
    let now = Instant::now();
    let mut recorder = Recorder::default();
    recorder.on_connected(now);
    recorder.on_frame(Frame::Metadata { size: None, has_video: true, has_audio: false }, now);
    recorder.on_frame(Frame::VideoConfig(b"\x01\x64\0\x1e\xff\xe1\0\x01a\x01\0\x01b".into()), now);
    for stamp in (0..ends.last().unwrap() * 1000).step_by(40) {
        if ends.iter().any(|end| end * 1000 == stamp) {
            recorder.end_stream(now);
        }
        let data = vec![1; frame_len];
        recorder.on_frame(
            Frame::Video { stamp, composition_offset: 0, is_key: stamp % 2000 == 0, data },
            now,
        );
    }
    recorder.on_disconnected(now);

    let mut streams = Vec::new();
    for action in from_fn(|| recorder.poll_action()) {
        match action {
            Action::Begin(init_segment) => streams.push(Stream { init_segment, parts: Vec::new() }),
            Action::Append(part) => streams.last_mut().unwrap().parts.push(part),
            _ => {}
        }
    }
    streams
}

impl Stream {
    fn film(&self) -> Film {
        let mut builder = FilmBuilder::new(self.init_segment.clone().into()).unwrap();
        for part in &self.parts {
            builder.add(entry_of(&part.bytes), &part.bytes).unwrap();
        }
        builder.finish("A").unwrap()
    }

    fn file(&self, film: &Film) -> Vec<u8> {
        let mut parts = self.parts.iter();
        let bytes = |piece: &ShardEntry| match film.blobs.get(&piece.id.into()) {
            Some(blob) => &blob[..],
            None => &parts.next().unwrap().bytes[..],
        };
        film.pieces().shards().iter().map(bytes).collect::<Vec<_>>().concat()
    }
}

fn slice(file: &[u8], start: u64, end: u64) -> &[u8] {
    &file[usize::try_from(start).unwrap()..usize::try_from(end).unwrap()]
}

#[test]
fn segments_last_six_seconds_and_begin_with_key_parts() {
    let stream = record(&[20], 100).remove(0);
    let film = stream.film();
    let file = stream.file(&film);
    let total = film.manifest().total_len();
    let position = Table::position(film.manifest().media_type(), total).unwrap();
    let table = Table::decode(slice(&file, position.start, total), total).unwrap();
    let position = table.part("quality.1.m3u8").unwrap().remove(0);
    let playlist = str::from_utf8(slice(&file, position.start, position.end)).unwrap();

    let values =
        |tag: &str| playlist.lines().filter_map(|line| line.strip_prefix(tag)).collect::<Vec<_>>();
    assert_eq!(values("#EXT-X-TARGETDURATION:"), ["6"]);
    assert_eq!(values("#EXTINF:"), ["6.000000,", "6.000000,", "6.000000,", "2.000000,"]);

    let mut played = Vec::new();
    for range in values("#EXT-X-BYTERANGE:") {
        let numbers: Vec<u64> = range.split('@').map(|number| number.parse().unwrap()).collect();
        let segment = slice(&file, numbers[1], numbers[1] + numbers[0]);
        assert!(stream.parts.iter().any(|part| part.is_key && segment.starts_with(&part.bytes)));
        played.extend_from_slice(segment);
    }
    assert!(played.iter().eq(stream.parts.iter().flat_map(|part| &part.bytes)));
}

#[test]
fn shards_join_parts_and_most_outlast_a_missed_one() {
    let mut stream = record(&[200], 5000).remove(0);
    let whole = stream.film();
    let file = stream.file(&whole);
    let shards = whole.manifest().shards();
    assert!(shards.len() < stream.parts.len() / 10, "{}", shards.len());
    for span in whole.manifest().spans() {
        assert_eq!(
            entry_of(slice(&file, span.offset, span.offset + u64::from(span.part.len))),
            span.part
        );
    }

    stream.parts.remove(3);
    let interrupted = stream.film();
    let shared = shards.iter().filter(|shard| interrupted.manifest().shards().contains(shard));
    assert!(shared.count() > shards.len() / 2);
}

#[test]
fn next_stream_of_an_encoder_begins_at_zero() {
    let streams = record(&[10, 20], 100);
    assert_eq!(streams[1].parts[..8], streams[0].parts[..8]);
    assert!(streams[1].film().file.is_some());
}

#[test]
fn long_gap_leaves_the_plain_form() {
    for missed in [0..8, 8..16] {
        let mut stream = record(&[20], 100).remove(0);
        stream.parts.drain(missed);
        assert_eq!(stream.film().manifest().media_type(), "video/mp4;channel=A");
    }
}

#[test]
fn damaged_picture_leaves_the_plain_form() {
    let stream = record(&[2], 100).remove(0);
    let mut builder = FilmBuilder::new(stream.init_segment.clone().into()).unwrap();
    for part in &stream.parts {
        let mut damaged = part.bytes.clone();
        *damaged.last_mut().unwrap() ^= 1;
        builder.add(entry_of(&part.bytes), &damaged).unwrap();
    }
    assert_eq!(*builder.finish("A").unwrap().manifest(), stream.film().plain);
}
