//! The rules of RFC 8216bis for each version of a playlist. Numbers after "Apple" are rules of its authoring
//! specification.

use crate::world::{STEP, SUPER_NODE, World};
use chrono::DateTime;
use nsn_live::{
    hls::{Description, Directives, Playlist, ReloadError, Variant, multivariant},
    sender::{first_head, push_part},
    show::Show,
};
use nsn_shard::live::{Head, PartEntry, entry_of};
use proptest::{prelude::*, test_runner::RngSeed};
use std::collections::BTreeMap;

const PROMISE: Option<u16> = Some(600);

/// The number that follows a name. Seconds become milliseconds.
fn number_after(text: &str, name: &str) -> u64 {
    let digits = text.split_once(name).unwrap().1.split([',', '\n', '-']).next().unwrap();
    digits.replace('.', "").parse().unwrap()
}

/// A complete segment in a playlist.
#[derive(Clone, Debug, PartialEq)]
struct Segment {
    unix_ms: u64,
    millis: u64,
    first: u32,
    last: u32,
}

impl Segment {
    /// Reads the lines from the value of a date on; `None` for the open segment.
    fn parse(text: &str) -> Option<Self> {
        let date = DateTime::parse_from_rfc3339(text.lines().next()?).unwrap();
        let (first, last) =
            text.lines().find_map(|line| line.strip_suffix(".mp4"))?.split_once('-')?;
        Some(Self {
            unix_ms: date.timestamp_millis().unsigned_abs(),
            millis: number_after(text, "#EXTINF:"),
            first: first.parse().unwrap(),
            last: last.parse().unwrap(),
        })
    }
}

/// The playlist of a stream at a node. Each version is checked.
struct Stream {
    head: Head,
    show: Show,
    playlist: Option<Playlist>,
    /// All segments so far, by their sequence numbers.
    seen: BTreeMap<u64, Segment>,
}

impl Stream {
    fn new(part_target: Option<u16>) -> Self {
        let head = Head { time: 0, ..first_head([1; 32], 5, entry_of(b"init")) };
        Self {
            head,
            show: Show { part_target, ..Show::default() },
            playlist: None,
            seen: BTreeMap::new(),
        }
    }

    fn playlist(&self) -> &Playlist {
        self.playlist.as_ref().unwrap()
    }

    fn multivariant(&self, head: &Head, tracks: Description) -> String {
        multivariant(&[Variant { path: "A".into(), playlist: self.playlist(), head, tracks }])
    }

    /// Adds a part at the sender only.
    fn record(&mut self, millis: u16, is_key: bool) {
        push_part(&mut self.head, PartEntry { shard: entry_of(b"part"), millis, is_key });
        self.head.time += u64::from(millis);
    }

    /// Adds a key part and further ones with these durations.
    fn send_gop(&mut self, durations: &[u16]) {
        for (index, millis) in durations.iter().enumerate() {
            self.record(*millis, index == 0);
            self.receive(self.head.first);
        }
    }

    /// Lets the node hold the parts from `start` on, and returns the listed segments.
    fn receive(&mut self, start: u32) -> Vec<Segment> {
        self.playlist = Some(Playlist::new(self.playlist.as_ref(), &self.head, start, &self.show));
        let text = self.playlist().media();
        assert_eq!(number_after(&text, "TARGETDURATION:"), 2);
        match self.show.part_target {
            PROMISE => self.check_parts(&text),
            _ => assert!(!text.contains("PART"), "{text}"),
        }

        let segments: Vec<_> =
            text.split("DATE-TIME:").skip(1).filter_map(Segment::parse).collect();
        assert_eq!(segments.len(), text.matches("#EXTINF").count(), "Apple 8.4: {text}");
        for (segment, sequence) in segments.iter().zip(number_after(&text, "MEDIA-SEQUENCE:")..) {
            assert!(segment.millis < 2500, "Apple 7.7: {text}");
            assert_eq!(self.seen.entry(sequence).or_insert_with(|| segment.clone()), segment);
        }
        assert!(
            segments.windows(2).all(|pair| pair[0].last + 1 == pair[1].first),
            "Apple 7.1: {text}"
        );
        assert!(
            self.seen.values().is_sorted_by(|one, next| one.unix_ms + one.millis <= next.unix_ms)
        );
        segments
    }

    fn check_parts(&self, text: &str) {
        assert_eq!(number_after(text, "PART-TARGET="), 600);
        assert_eq!(number_after(text, "PART-HOLD-BACK="), 1800, "Apple 14.3");

        let mut numbers = Vec::new();
        for (line, next) in text.lines().zip(text.lines().skip(1)) {
            let Some(part) = line.strip_prefix("#EXT-X-PART:") else { continue };
            let may_be_short = part.ends_with("INDEPENDENT=YES") || next.starts_with("#EXTINF");
            let millis = number_after(part, "DURATION=");
            assert!(millis <= 600 && (millis >= 510 || may_be_short), "{text}");
            numbers.push(number_after(part, "URI=\""));
        }

        let end = u64::from(self.head.end());
        assert_eq!(numbers, Vec::from_iter(end - numbers.len() as u64..end), "{text}");
        assert_eq!(numbers.is_empty(), self.head.parts.last().unwrap().millis > 600);

        let has_hint = text.contains(&format!("HINT:TYPE=PART,URI=\"{end}-{end}.mp4\""));
        assert_eq!(has_hint, !numbers.is_empty() && !self.head.is_ended, "{text}");
    }

    /// The answer to a blocking reload. An empty text stands for a missing directive.
    fn satisfies(&self, segment: &str, part: &str) -> Result<bool, ReloadError> {
        let directive = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        self.playlist()
            .satisfies(&Directives { segment: directive(segment), part: directive(part) })
    }
}

fn check_encoder(keyframes: Vec<u32>, part_target: Option<u16>) {
    let mut world = World::new(0);
    world.is_key = Box::new(move |stamp| stamp == 0 || keyframes.contains(&(stamp / STEP)));
    world.run(1);

    let mut stream = Stream::new(part_target);
    for _ in 0..1500 {
        world.step();
        let window = world.window(SUPER_NODE);
        if window.head == stream.head {
            continue;
        }
        stream.head = window.head.clone();
        let segments = stream.receive(window.start);
        let Some(newest) = segments.last() else { continue };

        let millis: u64 = segments.iter().map(|segment| segment.millis).sum();
        assert!(segments[0].first == 0 || (millis >= 6000 && segments.len() >= 6), "Apple 8.11");
        assert!(
            world.now.unix_ms.abs_diff(newest.unix_ms + newest.millis) <= 3000,
            "RFC 6.2.1, Apple 8.5"
        );

        let variants = stream.multivariant(&window.head, Description::default());
        let parts =
            window.head.parts_from(newest.first).filter(|(number, _)| *number <= newest.last);
        let len: u64 = parts.map(|(_, part)| u64::from(part.shard.len)).sum();
        let peak = number_after(&variants, ":BANDWIDTH=");
        assert!(newest.millis < 1000 || peak >= len * 8000 / newest.millis, "Apple 1.29");
    }
    assert!(stream.seen.len() >= 24);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn playlists_keep_the_rules_with_uneven_keyframes(
        keyframes in prop::collection::vec(0..1500_u32, 0..60),
        part_target in prop::sample::select(&[None, PROMISE, PROMISE, Some(200)]),
    ) {
        check_encoder(keyframes, part_target);
    }

    #[test]
    fn playlists_keep_the_rules_with_a_broken_promise_and_gaps(
        parts in prop::collection::vec((prop_oneof![6 => 505..605_u16, 2 => 0..600_u16, 1 => any::<u16>()], 0..20), 150),
    ) {
        let mut stream = Stream::new(PROMISE);
        let mut start = 0;
        for (millis, dice) in parts {
            stream.record(millis, dice < 5);
            match dice {
                0 | 5 => start = stream.head.end(),
                _ => drop(stream.receive(start.max(stream.head.first))),
            }
        }
    }
}

#[test]
fn playlists_have_parts_dates_and_tracks() {
    let mut stream = Stream::new(PROMISE);
    stream.send_gop(&[520, 480]);
    stream.send_gop(&[520]);
    let expected = r#"#EXTM3U
#EXT-X-VERSION:7
#EXT-X-TARGETDURATION:2
#EXT-X-SERVER-CONTROL:CAN-BLOCK-RELOAD=YES,PART-HOLD-BACK=1.800
#EXT-X-PART-INF:PART-TARGET=0.600
#EXT-X-MEDIA-SEQUENCE:0
#EXT-X-MAP:URI="init.mp4"
#EXT-X-PROGRAM-DATE-TIME:1970-01-01T00:00:00.000Z
#EXT-X-PART:DURATION=0.520,URI="0-0.mp4",INDEPENDENT=YES
#EXT-X-PART:DURATION=0.480,URI="1-1.mp4"
#EXTINF:1.000,
0-1.mp4
#EXT-X-PROGRAM-DATE-TIME:1970-01-01T00:00:01.000Z
#EXT-X-PART:DURATION=0.520,URI="2-2.mp4",INDEPENDENT=YES
#EXT-X-PRELOAD-HINT:TYPE=PART,URI="3-3.mp4"
"#;
    assert_eq!(stream.playlist().media(), expected);

    let tracks = Description {
        codecs: Some("avc1.64001e".into()),
        size: Some((640, 360)),
        frame_rate: Some(25),
    };
    let variants = stream.multivariant(&stream.head, tracks);
    assert!(
        variants.ends_with(
            "CODECS=\"avc1.64001e\",RESOLUTION=640x360,FRAME-RATE=25.000\nA/5/live.m3u8\n"
        )
    );
}

#[test]
fn shortened_playlist_has_three_target_durations() {
    let mut stream = Stream::new(PROMISE);
    (0..10).for_each(|_| stream.send_gop(&[520, 520, 520, 440]));
    assert_eq!(stream.playlist().media().matches("#EXTINF").count(), 6);
    assert_eq!(stream.playlist().media().matches("#EXT-X-PART:").count(), 12);
    assert_eq!(stream.playlist().shortened().media().matches("#EXTINF").count(), 3);
}

#[test]
fn new_players_get_parts_only_while_segments_begin_with_keyframes() {
    let offers_parts = |stream: &Stream| {
        let text = stream.multivariant(&stream.head, Description::default());
        assert_ne!(
            text.contains("INDEPENDENT-SEGMENTS"),
            text.ends_with("?parts=0\n"),
            "Apple 9.12"
        );
        text.ends_with("live.m3u8\n")
    };

    let mut stream = Stream::new(PROMISE);
    stream.send_gop(&[520, 520, 520, 520, 320]);
    assert!(!stream.playlist().can_choose_variant());
    stream.send_gop(&[520]);
    assert!(stream.playlist().can_choose_variant() && offers_parts(&stream));

    stream.send_gop(&[520; 16]);
    assert!(!offers_parts(&stream));
    assert!(!stream.playlist().without_parts().media().contains("PART"));

    (0..32).for_each(|_| stream.send_gop(&[520, 480]));
    assert!(offers_parts(&stream));
}

#[test]
fn changed_show_does_not_change_the_tags() {
    for (before, after) in [(None, PROMISE), (PROMISE, None)] {
        let mut stream = Stream::new(before);
        stream.send_gop(&[520, 480]);
        let changed =
            Playlist::new(Some(stream.playlist()), &stream.head, 0, &Stream::new(after).show);
        assert_eq!(changed.media(), stream.playlist().media());
    }
}

#[test]
fn reload_blocks_until_its_segment_or_part_is_listed() {
    let mut stream = Stream::new(PROMISE);
    (0..10).for_each(|_| stream.send_gop(&[520, 480]));
    for (segment, part) in [("", ""), ("0", "7"), ("8", "2"), ("9", ""), ("9", "1")] {
        assert_eq!(stream.satisfies(segment, part), Ok(true), "{segment} {part}");
    }
    for (segment, part) in [("9", "2"), ("10", ""), ("10", "0"), ("10", "4"), ("11", "")] {
        assert_eq!(stream.satisfies(segment, part), Ok(false), "{segment} {part}");
    }

    stream.send_gop(&[520]);
    assert_eq!([stream.satisfies("9", "2"), stream.satisfies("10", "0")], [Ok(true); 2]);
    assert_eq!([stream.satisfies("10", ""), stream.satisfies("10", "1")], [Ok(false); 2]);
}

#[test]
fn wrong_directives_are_refused_only_by_a_running_stream_with_parts() {
    let [mut running, mut ended, mut plain] = [PROMISE, PROMISE, None].map(Stream::new);
    ended.head.is_ended = true;
    for stream in [&mut running, &mut ended, &mut plain] {
        stream.send_gop(&[520, 480]);
    }

    for (segment, part, error) in [
        ("", "0", ReloadError::Invalid),
        ("-1", "", ReloadError::Invalid),
        ("1", "x", ReloadError::Invalid),
        ("3", "", ReloadError::TooFarAhead),
        ("1", "5", ReloadError::TooFarAhead),
        ("18446744073709551615", "18446744073709551615", ReloadError::TooFarAhead),
    ] {
        assert_eq!(running.satisfies(segment, part), Err(error), "{segment} {part}");
        assert_eq!([ended.satisfies(segment, part), plain.satisfies(segment, part)], [Ok(true); 2]);
    }
}

#[test]
fn viewer_resumes_at_parts_that_are_held_or_due() {
    let mut world = World::new(0);
    world.run(40);
    let window = world.window(SUPER_NODE);
    let numbers: Vec<_> = (0..200).filter(|number| window.can_resume_at(*number)).collect();
    assert!(window.start > 0);
    assert_eq!(numbers, Vec::from_iter(window.start..=window.head.end() + 64));
}
