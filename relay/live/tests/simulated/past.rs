//! The heads of the past, and the playlist that is made of them.

use crate::ladder::{PART_MILLIS, Stream};
use nsn_live::{
    hls::RewindPlaylist,
    past::{History, Span, SpanCache, SpanQuery},
};
use nsn_shard::live::{Head, PastHead, Position};
use proptest::{collection::vec, prelude::*, test_runner::RngSeed};
use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

const MILLIS: u32 = PART_MILLIS as u32;

/// A stream at its super-node.
struct Stored {
    stream: Stream,
    history: History,
    numbers: BTreeSet<u32>,
}

impl Stored {
    /// Receives a head after each of these numbers of parts. Beyond 64, parts are missed.
    fn new(gop: u32, steps: &[u32]) -> Self {
        let mut stream = Stream::new(gop);
        let mut history = History::default();
        let mut numbers = BTreeSet::new();
        for step in steps {
            (1..*step).for_each(|_| stream.record(0));
            stream.send(0);

            let window = stream.window(0);
            let first = window.start.max(window.head.end() - step);
            history.add(Span {
                first,
                millis: first * MILLIS,
                head: window.head.clone(),
                signed: window.signed.clone(),
            });
            numbers.extend(first..window.head.end());
        }
        Self { stream, history, numbers }
    }

    fn span(&self, position: Position) -> Arc<Span> {
        self.history.spans_from(position).remove(0)
    }

    fn ended_playlist(&self) -> String {
        let head = Head { is_ended: true, ..self.stream.window(0).head.clone() };
        let mut playlist = RewindPlaylist::default();
        while let Some(number) = playlist.missing_before(&head) {
            playlist.add_span(&self.span(Position::Part(number)));
        }

        playlist.add_head(&head);
        String::from_utf8(playlist.text().unwrap().into()).unwrap()
    }
}

#[test]
fn history_keeps_one_head_for_64_parts() {
    let stored = Stored::new(2, &[1; 200]);
    let spans = stored.history.spans_from(Position::Part(0));
    assert!(spans.iter().map(|span| span.first).eq([0, 64, 128, 192]));

    assert_eq!(stored.span(Position::Millis(u32::MAX)).first, 192);
    assert!(stored.history.spans_from(Position::Part(200)).is_empty());
}

#[test]
fn changed_head_or_that_of_another_stream_or_quality_is_refused() {
    let stored = Stored::new(2, &[10]);
    let sent = stored.span(Position::Part(0)).to_wire();
    let is_taken = |head: &PastHead, quality, stream| {
        Span::verify(head.clone(), &stored.stream.signer(quality), stream).is_ok()
    };
    assert!(is_taken(&sent, 0, 5));
    assert!(!is_taken(&sent, 1, 5));
    assert!(!is_taken(&sent, 0, 6));
    assert!(!is_taken(&PastHead { first: 10, ..sent.clone() }, 0, 5));

    let mut changed = sent;
    changed.signed[200] ^= 1;
    assert!(!is_taken(&changed, 0, 5));
}

#[test]
fn cache_of_a_relay_does_not_grow_with_the_stream() {
    let stored = Stored::new(2, &[64; 300]);
    let starts = || (0..300).map(|index| Position::Part(index * 64));
    let mut cache = SpanCache::default();
    let now = Instant::now();
    starts().for_each(|from| {
        cache.insert(SpanQuery { stream: 5, quality: 0, from }, &[stored.span(from)], now)
    });

    let hits = |stream, quality| {
        starts().filter_map(|from| cache.get(SpanQuery { stream, quality, from }, now)).count()
    };
    assert_eq!([hits(5, 0), hits(5, 1), hits(6, 0)], [256, 0, 0]);
}

#[test]
fn newest_span_is_repeated_only_briefly() {
    let stored = Stored::new(2, &[10]);
    let end = SpanQuery { stream: 5, quality: 0, from: Position::Millis(u32::MAX) };
    let now = Instant::now();
    let mut cache = SpanCache::default();
    cache.insert(end, &[stored.span(end.from)], now);

    assert!(cache.get(end, now).is_some());
    assert!(cache.get(end, now + Duration::from_secs(1)).is_none());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn each_stored_part_is_found_by_number_and_time(steps in vec(1..90_u32, 1..12)) {
        let stored = Stored::new(2, &steps);
        for number in 0..steps.iter().sum() {
            let span = stored.span(Position::Part(number));
            prop_assert_eq!(span.part(number).is_some(), stored.numbers.contains(&number));
            prop_assert_eq!(stored.span(Position::Millis(number * MILLIS + 1)).first, span.first);
        }
    }

    #[test]
    fn playlist_has_stored_parts_at_their_times_and_gaps_between(gop in 1..20_u32, steps in vec(1..90_u32, 1..12)) {
        let stored = Stored::new(gop, &[&[1][..], &steps].concat());
        let text = stored.ended_playlist();
        prop_assert!(text.ends_with("#EXT-X-ENDLIST\n"));

        let mut time = 0;
        let mut next = 0;
        for segment in text.split("#EXTINF:").skip(1) {
            let fields: Vec<_> = segment.split([',', '\n', '-']).collect();
            let millis: u32 = fields[0].replace('.', "").parse().unwrap();
            prop_assert!(millis < 6500);

            if let Ok(first) = fields[2].parse::<u32>() {
                let last: u32 = fields[3].trim_end_matches(".mp4").parse().unwrap();
                prop_assert_eq!(time, first * MILLIS);
                prop_assert!(first == next || first.is_multiple_of(gop));
                prop_assert!((first..=last).all(|number| stored.numbers.contains(&number)));
                next = last + 1;
            }
            time += millis;
        }
        prop_assert_eq!(next, stored.stream.window(0).head.end());
    }
}
