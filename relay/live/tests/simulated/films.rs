//! The two forms of a stream's film.

use libp2p::identity::ed25519::Keypair;
use nsn_live::{
    Now,
    film::{Film, FilmBuilder, FilmIds},
    follower::{Received, Signer},
    recorder::{Action, Recorder},
    sender::{Sender, first_head},
};
use nsn_media::{Table, frame::Frame, segmenter::Part};
use nsn_shard::{
    content::{ContentId, manifest::ShardEntry},
    live::{FilmStatus, entry_of},
    wire::Request,
};
use std::{
    iter::from_fn,
    time::{Duration, Instant},
};

const ACCOUNT: [u8; 32] = [1; 32];
const VIDEO_CONFIG: &[u8] = b"\x01\x64\0\x1e\xff\xe1\0\x01a\x01\0\x01b";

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
    recorder.on_frame(Frame::VideoConfig(VIDEO_CONFIG.into()), now);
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
    streams_of(&mut recorder)
}

/// A stream with 40 s of sound. The arguments are in seconds.
fn record_with_sound(pictures_end: u32, key_interval: u32) -> Stream {
    let now = Instant::now();
    let mut recorder = Recorder::default();
    recorder.on_connected(now);
    recorder.on_frame(Frame::Metadata { size: None, has_video: true, has_audio: true }, now);
    recorder.on_frame(Frame::VideoConfig(VIDEO_CONFIG.into()), now);

    // AAC at 32 kHz has a frame every 32 ms.
    recorder.on_frame(Frame::AudioConfig(vec![0x12, 0x90]), now);
    for stamp in 0..40_000 {
        if stamp % 40 == 0 && stamp < pictures_end * 1000 {
            let is_key = stamp % (key_interval * 1000) == 0;
            let data = vec![1; 100];
            recorder.on_frame(Frame::Video { stamp, composition_offset: 0, is_key, data }, now);
        }
        if stamp % 32 == 0 {
            recorder.on_frame(Frame::Audio { stamp, data: vec![1; 10] }, now);
        }
    }
    recorder.on_disconnected(now);
    streams_of(&mut recorder).remove(0)
}

fn streams_of(recorder: &mut Recorder) -> Vec<Stream> {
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
        self.builder(&[]).finish("A").unwrap()
    }

    /// A builder that has its parts, and those of further qualities.
    fn builder(&self, further: &[&Self]) -> FilmBuilder {
        let mut builder = FilmBuilder::new(self.init_segment.clone().into()).unwrap();
        self.add_parts(&mut builder);
        for quality in further {
            builder.begin_quality(quality.init_segment.clone().into()).unwrap();
            quality.add_parts(&mut builder);
        }
        builder
    }

    fn add_parts(&self, builder: &mut FilmBuilder) {
        for part in &self.parts {
            builder.add(entry_of(&part.bytes), &part.bytes).unwrap();
        }
    }

    fn add_damaged_parts(&self, builder: &mut FilmBuilder) {
        for part in &self.parts {
            let mut damaged = part.bytes.clone();
            *damaged.last_mut().unwrap() ^= 1;
            builder.add(entry_of(&part.bytes), &damaged).unwrap();
        }
    }

    fn file(&self, film: &Film, further: &[&Self]) -> Vec<u8> {
        let mut parts = self.parts.iter().chain(further.iter().flat_map(|quality| &quality.parts));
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

/// The bytes that a playlist names as `LENGTH@START`.
fn byte_range<'a>(file: &'a [u8], range: &str) -> &'a [u8] {
    let numbers: Vec<u64> = range.split('@').map(|number| number.parse().unwrap()).collect();
    slice(file, numbers[1], numbers[1] + numbers[0])
}

fn playlist<'a>(film: &Film, file: &'a [u8], name: &str) -> &'a str {
    let total = film.manifest().total_len();
    let position = Table::position(film.manifest().media_type(), total).unwrap();
    let table = Table::decode(slice(file, position.start, total), total).unwrap();
    let position = table.part(name).unwrap().remove(0);
    str::from_utf8(slice(file, position.start, position.end)).unwrap()
}

fn check_shards(film: &Film, file: &[u8]) {
    for span in film.manifest().spans() {
        let shard = slice(file, span.offset, span.offset + u64::from(span.part.len));
        assert_eq!(entry_of(shard), span.part);
    }
}

/// Checks that a playlist has all of a stream of 20 s.
fn check_segments(playlist: &str, file: &[u8], stream: &Stream) {
    let values =
        |tag: &str| playlist.lines().filter_map(|line| line.strip_prefix(tag)).collect::<Vec<_>>();
    assert_eq!(values("#EXT-X-TARGETDURATION:"), ["6"]);
    assert_eq!(values("#EXTINF:"), ["6.000000,", "6.000000,", "6.000000,", "2.000000,"]);

    let map = values("#EXT-X-MAP:")[0].rsplit('"').nth(1).unwrap();
    assert_eq!(byte_range(file, map), stream.init_segment);

    let mut played = Vec::new();
    for range in values("#EXT-X-BYTERANGE:") {
        let segment = byte_range(file, range);
        assert!(stream.parts.iter().any(|part| part.is_key && segment.starts_with(&part.bytes)));
        played.extend_from_slice(segment);
    }
    assert!(played.iter().eq(stream.parts.iter().flat_map(|part| &part.bytes)));
}

#[test]
fn segments_last_six_seconds_and_begin_with_key_parts() {
    let stream = record(&[20], 100).remove(0);
    let film = stream.film();
    let file = stream.file(&film, &[]);
    check_segments(playlist(&film, &file, "quality.1.m3u8"), &file, &stream);
}

#[test]
fn further_qualities_have_the_segments_of_the_first() {
    let [first, second, third] = [5000, 300, 100].map(|len| record(&[20], len).remove(0));
    let film = first.builder(&[&second, &third]).finish("A").unwrap();
    let file = first.file(&film, &[&second, &third]);
    check_shards(&film, &file);

    let lines = playlist(&film, &file, "film.m3u8").lines();
    let names: Vec<_> = lines.filter(|line| !line.starts_with('#')).collect();
    assert_eq!(names, ["quality.1.m3u8", "quality.2.m3u8", "quality.3.m3u8"]);
    for (name, stream) in names.iter().zip([&first, &second, &third]) {
        check_segments(playlist(&film, &file, name), &file, stream);
    }
}

#[test]
fn further_quality_leaves_index_and_plain_form() {
    let [first, second] = [300, 100].map(|len| record(&[20], len).remove(0));
    let film = first.builder(&[&second]).finish("A").unwrap();
    assert_eq!(film.plain, first.film().plain);

    // An index ends with the header of `mdat`, whose last eight of 16 bytes are its length.
    let file = first.file(&film, &[&second]);
    let plain_index = &film.blobs[&film.plain.shards()[0].id.into()];
    let (index, mdat_len) = file[..plain_index.len()].split_last_chunk().unwrap();
    assert!(plain_index.starts_with(index));
    assert_eq!(u64::from_be_bytes(*mdat_len), (file.len() - plain_index.len() + 16) as u64);

    let plain = first.builder(&[&second]).with_film_file(false).finish("A").unwrap();
    assert_eq!(*plain.manifest(), film.plain);
}

#[test]
fn unfit_quality_is_left_out_and_the_next_one_stays() {
    let [first, last] = [300, 100].map(|len| record(&[40], len).remove(0));
    let id = |further: &[&Stream]| first.builder(further).finish("A").unwrap().manifest().id();
    let faults: [fn(&mut Stream); 6] = [
        |stream| stream.init_segment.truncate(40),
        |stream| stream.parts.clear(),
        |stream| drop(stream.parts.pop()),
        |stream| drop(stream.parts.remove(5)),
        |stream| stream.parts[5].bytes.truncate(40),
        |stream| *stream = record_with_sound(40, 2),
    ];

    for (number, fault) in faults.iter().enumerate() {
        let mut unfit = record(&[40], 200).remove(0);
        fault(&mut unfit);
        assert_eq!(id(&[&unfit]), id(&[]), "{number}");
        assert_eq!(id(&[&unfit, &last]), id(&[&last]), "{number}");
    }
}

#[test]
fn quality_needs_each_keyframe_of_the_first() {
    let [frequent, rare] = [3, 6].map(|interval| record_with_sound(40, interval));
    let is_added = |first: &Stream, second| {
        first.builder(&[second]).finish("A").unwrap().manifest() != first.film().manifest()
    };
    assert!(is_added(&rare, &frequent));
    assert!(!is_added(&frequent, &rare));
}

#[test]
fn damaged_picture_leaves_its_further_quality_out() {
    let [first, second] = [300, 100].map(|len| record(&[2], len).remove(0));
    let mut builder = first.builder(&[]);
    builder.begin_quality(second.init_segment.clone().into()).unwrap();
    second.add_damaged_parts(&mut builder);

    assert!(builder.needs_whole_parts());
    assert_eq!(builder.finish("A").unwrap().manifest(), first.film().manifest());
}

#[test]
fn shards_join_parts_and_most_outlast_a_missed_one() {
    let mut stream = record(&[200], 5000).remove(0);
    let whole = stream.film();
    let file = stream.file(&whole, &[]);
    let shards = whole.manifest().shards();
    assert!(shards.len() < stream.parts.len() / 10, "{}", shards.len());
    check_shards(&whole, &file);

    stream.parts.remove(3);
    let interrupted = stream.film();
    let shared = shards.iter().filter(|shard| interrupted.manifest().shards().contains(shard));
    assert!(shared.count() > shards.len() / 2);
}

#[test]
fn next_stream_of_an_encoder_begins_at_zero() {
    let streams = record(&[10, 20], 100);
    for (next, first) in streams[1].parts[..8].iter().zip(&streams[0].parts) {
        // The sequence number, which goes on, ends at byte 24.
        assert_eq!(next.bytes[24..], first.bytes[24..]);
        assert_eq!(next.end.video, first.end.video);
    }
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
    stream.add_damaged_parts(&mut builder);
    assert_eq!(*builder.finish("A").unwrap().manifest(), stream.film().plain);
}

#[test]
fn first_boxes_suffice_for_the_plain_form() {
    let stream = record(&[2], 100).remove(0);
    let mut builder = FilmBuilder::new(stream.init_segment.clone().into()).unwrap();
    for part in &stream.parts {
        let len = u32::from_be_bytes(*part.bytes.first_chunk().unwrap());
        builder.add(entry_of(&part.bytes), &part.bytes[..len as usize]).unwrap();
    }
    assert_eq!(*builder.finish("A").unwrap().manifest(), stream.film().plain);
}

#[test]
fn still_screen_at_the_end_leaves_the_plain_form() {
    assert!(record_with_sound(39, 2).film().file.is_some());
    assert!(record_with_sound(35, 2).film().file.is_none());
}

#[test]
fn rare_keyframes_leave_the_plain_form() {
    assert!(record_with_sound(40, 29).film().file.is_some());
    assert!(record_with_sound(40, 31).film().file.is_none());
}

#[test]
fn start_without_a_keyframe_leaves_the_plain_form() {
    let mut stream = record(&[20], 100).remove(0);
    stream.parts.remove(0);
    assert!(stream.film().file.is_none());
}

/// A sender with a film, as its super-node sees it.
struct Offer {
    sender: Sender,
    live_key: [u8; 32],
    now: Now,
}

impl Offer {
    fn new(ids: FilmIds) -> Self {
        let key = Keypair::generate();
        let now = Now { instant: Instant::now(), unix_ms: 1 << 40 };
        let mut offer = Self { live_key: key.public().to_bytes(), sender: Sender::new(key), now };
        offer.sender.offer_film(first_head(ACCOUNT, now.unix_ms, entry_of(b"init")), ids, None);
        offer.change_node();
        offer
    }

    fn change_node(&mut self) {
        self.sender.on_disconnected();
        self.sender.on_connected(1_250_000, self.now.instant);
    }

    /// Answers the next request, and returns the id in it.
    fn answer(&mut self, status: Option<&FilmStatus>) -> Option<ContentId> {
        self.now.instant += Duration::from_secs(5);
        let request = self.sender.film_request(self.now.instant)?;
        let (Request::Film { content, .. } | Request::FilmFile { content, .. }) = request else {
            return None;
        };
        self.sender.on_film_status(content, status, self.now.instant);
        Some(content)
    }

    fn film_in_head(&mut self) -> Option<ContentId> {
        let answer = self.sender.follow_answer(self.now);
        let signer = Signer { account: ACCOUNT, live_key: Some(self.live_key), quality: 0 };
        Received::verify(answer, &signer, 0, self.now.unix_ms).unwrap().head.film
    }
}

#[test]
fn head_names_a_film_file_only_to_a_node_that_has_it() {
    let film = record(&[2], 100)[0].film();
    let file = Some(film.file.as_ref().unwrap().manifest.id());
    let mut offer = Offer::new(film.ids());

    for status in [Some(&FilmStatus::Stored), None, Some(&FilmStatus::Stored)] {
        assert_eq!(offer.film_in_head(), None);
        assert_eq!(offer.answer(status), file);
        assert_eq!(offer.answer(status), None);
        assert_eq!(offer.film_in_head(), status.and(file));

        offer.change_node();
        assert_eq!(offer.sender.stored_film(), file);
    }
}

#[test]
fn full_node_is_offered_both_forms_in_turn() {
    let film = record(&[2], 100)[0].film();
    let file = film.file.as_ref().unwrap().manifest.id();
    let mut offer = Offer::new(film.ids());

    for id in [file, file, film.plain.id(), file, file] {
        assert_eq!(offer.answer(Some(&FilmStatus::Failed("full".into()))), Some(id));
    }
    offer.answer(Some(&FilmStatus::Stored));
    assert_eq!(offer.film_in_head(), Some(film.plain.id()));
}

#[test]
fn form_of_an_earlier_run_stays() {
    let film = record(&[2], 100)[0].film();
    for (id, last) in [(film.plain.id(), Some(&FilmStatus::Stored)), (film.manifest().id(), None)] {
        let mut ids = film.ids();
        ids.choose(id);
        let mut offer = Offer::new(ids);

        for _ in 0..4 {
            assert_eq!(offer.answer(Some(&FilmStatus::Failed("full".into()))), Some(id));
        }
        offer.answer(last);
        assert_eq!(offer.sender.stored_film(), Some(id));
    }
}
