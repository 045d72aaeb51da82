use super::*;
use crate::{
    Input, RecordingIndex,
    mp4::boxes::{Boxes, find},
};
use proptest::{prelude::*, test_runner::RngSeed};
use std::{io::Cursor, ops::Range};

const AVC: &[u8] = b"\x01\x64\0\x1e\xff\xe1\0\x01a\x01\0\x01b";
const STEREO: &[u8] = &[0x11, 0x90];

/// What the frames of the tests end with, after the time at which they were captured.
const MARK: u8 = 0xa5;

/// Milliseconds of a show.
const LENGTH: i64 = 30_000;

/// How an encoder sends one track. Times are milliseconds.
#[derive(Clone, Debug, Default)]
struct Habits {
    /// Time of the first frame, and when none is captured.
    begin: i64,
    pause: Range<i64>,
    /// Time by which frames arrive late.
    lag: i64,
    /// Frames within this time have one stamp, and arrive together.
    batch: i64,
    /// What is added to the stamps.
    offset: i64,
}

#[derive(Clone, Debug, Default)]
struct Encoder {
    aac: Vec<u8>,
    video: Habits,
    audio: Habits,
    /// By how many thousandths the sound card is too slow.
    drift: i64,
    /// When the clock jumps, and how far.
    jump_at: i64,
    jump: i64,
    has_metadata: bool,
}

impl Encoder {
    fn tidy() -> Self {
        Self { aac: STEREO.into(), has_metadata: true, ..Self::default() }
    }

    /// Its frames in the order in which they arrive.
    fn frames(&self) -> Vec<Frame> {
        let aac = AacConfig::parse(self.aac.clone()).unwrap();
        let audio_micros = aac.millis(u64::from(aac.frame_len) * 1000) * (1000 + self.drift) / 1000;
        let mut frames = Vec::new();
        if self.has_metadata {
            frames.push((0, Frame::Metadata { size: None, has_video: true, has_audio: true }));
        }
        frames.push((self.video.begin, Frame::VideoConfig(AVC.into())));
        frames.push((self.audio.begin, Frame::AudioConfig(self.aac.clone())));

        for (habits, micros, is_video) in
            [(&self.video, 40_000, true), (&self.audio, audio_micros, false)]
        {
            let times = (0..).map(|n| habits.begin + n * micros / 1000);
            let times = times.take_while(|time| *time < LENGTH);
            let mut stamped = i64::MIN;
            for (n, time) in times.filter(|time| !habits.pause.contains(time)).enumerate() {
                if time >= stamped + habits.batch
                    || (stamped + 1..=time).contains(&habits.pause.end)
                {
                    stamped = time;
                }
                let jump = if stamped >= self.jump_at { self.jump } else { 0 };
                let stamp =
                    u32::try_from((stamped + habits.offset + jump).rem_euclid(1 << 32)).unwrap();
                let data = [&time.to_be_bytes()[..], &[MARK]].concat();
                let frame = match is_video {
                    true => {
                        Frame::Video { stamp, composition_offset: 0, is_key: n % 25 == 0, data }
                    }
                    false => Frame::Audio { stamp, data },
                };
                frames.push((stamped + habits.batch + habits.lag, frame));
            }
        }

        frames.sort_by_key(|(arrival, _)| *arrival);
        frames.into_iter().map(|(_, frame)| frame).collect()
    }
}

/// A frame in a film: when it was captured, and when it is played.
#[derive(Clone, Copy, Debug)]
struct Played {
    captured: i64,
    time: i64,
}

struct Recording {
    init_segment: Vec<u8>,
    parts: Vec<Part>,
}

fn assert_is_one_numbered_fragment(part: &Part) {
    let kinds: Vec<_> = Boxes(&part.bytes).map(|child| child.kind).collect();
    assert_eq!(kinds, [*b"moof", *b"mdat"]);

    let header = find(&part.bytes, &[b"moof", b"mfhd"]).unwrap();
    assert_eq!(header, u64::from(part.end.number).to_be_bytes());
}

impl Recording {
    fn assert_parts_suit_hls(&self) {
        let parts: Vec<_> = self.parts.iter().map(|part| (part.millis, part.is_key)).collect();
        assert!(self.parts.iter().all(|part| part.millis <= PART_TARGET), "{parts:?}");
        assert!(
            self.parts.windows(2).all(|pair| pair[0].millis >= MIN_PART || pair[1].is_key),
            "{parts:?}"
        );
    }

    fn description(&self) -> Description {
        let parts = self.parts.iter().map(|part| &part.bytes[..]);
        Description::read([&self.init_segment[..]].into_iter().chain(parts))
    }

    /// The video or audio frames of its film, without silence and copies.
    fn played(&self, is_video: bool) -> Vec<Played> {
        let mut index = RecordingIndex::new(&self.init_segment).unwrap();
        let mut bytes = self.init_segment.clone();
        for part in &self.parts {
            index.add(&part.bytes, part.bytes.len() as u64).unwrap();
            bytes.extend(&part.bytes);
        }
        let film = [index.finish().unwrap().index, bytes].concat();

        let input = Input::read(&mut Cursor::new(&film), 0).unwrap();
        let mut played: Vec<Played> = Vec::new();
        for stream in input.streams.iter().filter(|stream| stream.is_video() == is_video) {
            for sample in &stream.samples {
                // Browsers count audio frames, so there must be no gap between them.
                assert!(is_video || sample.duration == stream.samples[0].duration);
                let data = &film[..usize::try_from(sample.end()).unwrap()];
                let Some(data) = data.strip_suffix(&[MARK]) else { continue };
                let captured = i64::from_be_bytes(*data.last_chunk().unwrap());
                let time = stream.micros(sample.start + i64::from(sample.offset)) / 1000;
                played.pop_if(|last| last.captured == captured);
                played.push(Played { captured, time });
            }
        }
        played
    }
}

/// All that segmenters have made.
#[derive(Default)]
struct Studio {
    recordings: Vec<Recording>,
    notices: Vec<Notice>,
    sent: usize,
}

impl Studio {
    fn of(frames: Vec<Frame>) -> Self {
        let mut studio = Self::default();
        studio.connect(frames);
        studio
    }

    fn connect(&mut self, frames: Vec<Frame>) {
        let mut segmenter = Segmenter::new(self.recordings.last().map(|recording| Previous {
            init_segment: recording.init_segment.clone(),
            end: recording.parts.last().unwrap().end,
        }));
        let mut outputs = Vec::new();
        for frame in frames {
            self.sent += usize::from(matches!(frame, Frame::Video { .. } | Frame::Audio { .. }));
            outputs.extend(segmenter.push(frame).unwrap());
        }
        outputs.extend(segmenter.finish().unwrap());

        for output in outputs {
            match output {
                Output::Tracks { is_continued: true, .. } => {}
                Output::Tracks { init_segment, .. } => {
                    self.recordings.push(Recording { init_segment, parts: Vec::new() });
                }
                Output::Part(part) => self.recordings.last_mut().unwrap().parts.push(part),
                Output::Notice(notice) => self.notices.push(notice),
            }
        }
    }

    fn count(&self, wanted: Notice) -> usize {
        self.notices.iter().filter(|notice| **notice == wanted).count()
    }

    fn assert_nothing_is_lost_silently(&self) {
        let mut kept = 0;
        for recording in &self.recordings {
            assert!(recording.parts[0].is_key);
            assert!(recording.parts.iter().zip(1..).all(|(part, n)| part.end.number == n));
            recording.parts.iter().for_each(assert_is_one_numbered_fragment);
            kept += recording.played(true).len() + recording.played(false).len();
        }
        let reported = self.count(Notice::Priming) + self.count(Notice::Undecodable);
        assert_eq!(kept + reported, self.sent);
    }

    /// The largest distance between a video frame and the audio around it. Where a skew is corrected, the
    /// audio before or after that place counts.
    fn skew(&self) -> i64 {
        let mut largest = 0;
        for recording in &self.recordings {
            let audio = recording.played(false);
            for frame in recording.played(true) {
                let at = audio.partition_point(|sound| sound.captured < frame.captured - 500);
                let near = || {
                    audio[at..].iter().take_while(|sound| sound.captured <= frame.captured + 500)
                };
                if near().any(|sound| sound.captured < frame.captured - 350)
                    && near().any(|sound| sound.captured > frame.captured + 350)
                {
                    let skews = near()
                        .map(|sound| (sound.time - sound.captured) - (frame.time - frame.captured));
                    largest = largest.max(skews.map(i64::abs).min().unwrap());
                }
            }
        }
        largest
    }
}

/// Each accepted type, rate, layout of channels and length of frames.
fn any_aac() -> impl Strategy<Value = Vec<u8>> {
    let plain = (prop::sample::select(&[1_u16, 2, 4]), 0..13_u16, 1..8_u16, 0..2_u16).prop_map(
        |(kind, rate, channels, is_short)| {
            (kind << 11 | rate << 7 | channels << 3 | is_short << 2).to_be_bytes().to_vec()
        },
    );
    let high_efficiency = vec![0x2b, 0x11, 0x88, 0x00];
    let parametric_stereo = vec![0xeb, 0x09, 0x88, 0x00];
    let own_layout = vec![0x11, 0x80, 0x04, 0xc4, 0x04, 0x00, 0x21, 0x10, 0x00];
    let others = prop::sample::select(vec![high_efficiency, parametric_stereo, own_layout]);
    prop_oneof![2 => plain, 1 => others]
}

fn sometimes(values: Range<i64>) -> impl Strategy<Value = i64> {
    prop_oneof![Just(0), values]
}

prop_compose! {
    fn any_encoder()(
        aac in any_aac(),
        begin in sometimes(-12_000..12_000),
        lag in sometimes(-3000..3000),
        batch in sometimes(0..300),
        pause_at in 13_000..20_000_i64,
        pause in sometimes(-9000..9000),
        drift in sometimes(-10..10),
        offset in any::<u32>(),
        jump_at in 16_000..LENGTH,
        jump in prop_oneof![Just(0), -9000..-1000_i64, 0..9000_i64, -3_600_000..3_600_000_i64],
        has_metadata in any::<bool>(),
    ) -> Encoder {
        // Positive values are for the video, and negative ones for the audio.
        let habits = |sign: i64| Habits {
            begin: (sign * begin).max(0),
            pause: pause_at..pause_at + (sign * pause).max(0),
            lag: (sign * lag).max(0),
            batch: (-sign * batch).max(0),
            offset: offset.into(),
        };
        Encoder { aac, video: habits(1), audio: habits(-1), drift, jump_at, jump, has_metadata }
    }
}

fn any_frames() -> impl Strategy<Value = Vec<Frame>> {
    let step = prop_oneof![18 => -5..60, 2 => -5000..5000, 1 => any::<i32>()];
    prop::collection::vec((0..100, step), 0..200).prop_map(|steps| {
        let mut stamp = 0_u32;
        let frames = steps.into_iter().zip(0_i64..).map(|((kind, step), n)| {
            stamp = stamp.wrapping_add_signed(step);
            let data = [&(n << 32 | i64::from(stamp)).to_be_bytes()[..], &[MARK]].concat();
            match kind {
                0 => Frame::AudioConfig(vec![0x12, 0x10]),
                1..5 => Frame::AudioConfig(STEREO.into()),
                5..10 => Frame::VideoConfig(AVC.into()),
                10..55 => Frame::Audio { stamp, data },
                _ => Frame::Video { stamp, composition_offset: 0, is_key: kind > 90, data },
            }
        });
        frames.collect()
    })
}

/// The frames of an encoder whose video repeats these intervals, and ends well before its audio.
fn paced_frames(intervals: &[u32], aac: Option<Vec<u8>>) -> Vec<Frame> {
    let has_video = !intervals.is_empty();
    let mut frames =
        vec![Frame::Metadata { size: Some((640, 360)), has_video, has_audio: aac.is_some() }];
    frames.extend(has_video.then(|| Frame::VideoConfig(AVC.into())));

    let mut stamp = 0;
    for (interval, n) in intervals.iter().cycle().zip(0..) {
        let data = [&i64::from(stamp).to_be_bytes()[..], &[MARK]].concat();
        frames.push(Frame::Video { stamp, composition_offset: 0, is_key: n % 50 == 0, data });
        stamp += interval;
        if i64::from(stamp) >= LENGTH / 2 {
            break;
        }
    }

    let tidy = aac.into_iter().flat_map(|aac| Encoder { aac, ..Encoder::tidy() }.frames());
    frames
        .extend(tidy.filter(|frame| matches!(frame, Frame::AudioConfig(_) | Frame::Audio { .. })));
    frames.sort_by_key(|frame| match frame {
        Frame::Video { stamp, .. } | Frame::Audio { stamp, .. } => Some(*stamp),
        _ => None,
    });
    frames
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn all_frames_are_kept_in_step(encoder in any_encoder()) {
        let studio = Studio::of(encoder.frames());
        studio.assert_nothing_is_lost_silently();
        prop_assert_eq!(studio.count(Notice::Undecodable), 0);
        prop_assert!(studio.skew() <= 100, "{} ms for {:?}", studio.skew(), encoder);
    }

    #[test]
    fn parts_keep_their_target_at_any_frame_rate(
        aac in prop::option::of(any_aac()),
        intervals in prop::collection::vec(prop_oneof![8..120_u32, 8..=600_u32, 8..6000_u32], 1..5),
    ) {
        let longest = if aac.is_some() { u32::MAX } else { PART_TARGET.into() };
        let intervals: Vec<_> = intervals.into_iter().map(|millis| millis.min(longest)).collect();
        let studio = Studio::of(paced_frames(&intervals, aac));
        studio.assert_nothing_is_lost_silently();

        let recording = &studio.recordings[0];
        recording.assert_parts_suit_hls();
        prop_assert!(recording.played(true).iter().all(|frame| frame.time == frame.captured));
    }

    #[test]
    fn audio_alone_keeps_the_target(aac in any_aac()) {
        let studio = Studio::of(paced_frames(&[], Some(aac)));
        studio.assert_nothing_is_lost_silently();
        studio.recordings[0].assert_parts_suit_hls();
    }

    #[test]
    fn any_frames_give_films(connections in prop::collection::vec(any_frames(), 1..3)) {
        let mut studio = Studio::default();
        connections.into_iter().for_each(|frames| studio.connect(frames));
        studio.assert_nothing_is_lost_silently();
    }
}

#[test]
fn tidy_encoder_is_not_corrected() {
    let studio = Studio::of(Encoder::tidy().frames());
    let parts = studio.recordings[0].parts.iter().map(|part| (part.millis, part.is_key));
    assert_eq!(parts.take(58).collect::<Vec<_>>(), [(520, true), (480, false)].repeat(29));
    assert_eq!(studio.notices, []);
    assert_eq!(codecs(&studio.recordings[0].init_segment).unwrap(), "avc1.64001e,mp4a.40.2");
}

#[test]
fn stamps_that_jitter_are_not_corrected() {
    let mut frames = Encoder::tidy().frames();
    for frame in &mut frames {
        if let Frame::Audio { stamp, .. } = frame
            && (100..300).contains(&(*stamp % 1000))
        {
            *stamp += 300 - *stamp % 1000;
        }
    }
    assert_eq!(Studio::of(frames).notices, []);
}

#[test]
fn still_screen_counts_once() {
    let video = Habits { pause: 5500..22_000, ..Habits::default() };
    let studio = Studio::of(Encoder { video, ..Encoder::tidy() }.frames());
    let recording = &studio.recordings[0];
    assert!(recording.played(true).iter().all(|frame| frame.time == frame.captured));

    let durations = recording.parts.iter().map(|part| i64::from(part.millis));
    recording.assert_parts_suit_hls();
    assert!((durations.sum::<i64>() - LENGTH).abs() < 50);
}

#[test]
fn separate_clocks_are_aligned() {
    for offset in [-5000, 5000, 1 << 30] {
        let audio = Habits { offset, ..Habits::default() };
        let studio = Studio::of(Encoder { audio, ..Encoder::tidy() }.frames());
        assert_eq!(studio.notices, [Notice::SeparateClocks]);
        assert!(studio.skew() <= 40);
    }
}

#[test]
fn next_connection_continues_unless_its_audio_differs() {
    let mut studio = Studio::of(Encoder::tidy().frames());
    studio.connect(Encoder::tidy().frames());
    assert_eq!(studio.recordings.len(), 1);

    studio.connect(Encoder { aac: vec![0x12, 0x10], ..Encoder::tidy() }.frames());
    assert_eq!(studio.recordings.len(), 2);
    studio.assert_nothing_is_lost_silently();
}

#[test]
fn audio_without_known_silence_is_refused() {
    let low_delay = Frame::AudioConfig(vec![0xb9, 0x90, 0x00]);
    assert!(matches!(Segmenter::default().push(low_delay), Err(SegmentError::AudioConfig)));
}

#[test]
fn long_frames_without_audio_state_their_duration() {
    let studio = Studio::of(paced_frames(&[1000], None));
    let durations = studio.recordings[0].parts.iter().map(|part| part.millis);
    assert_eq!(durations.collect::<Vec<_>>(), [1000; 15]);
}

#[test]
fn description_has_the_size_and_rate_of_the_video() {
    let describe = |intervals: &[u32]| {
        Studio::of(paced_frames(intervals, Some(STEREO.into()))).recordings[0].description()
    };
    assert_eq!(describe(&[40]).size, Some((640, 360)));
    assert_eq!(describe(&[33, 33, 34]).frame_rate, Some(30));
    assert_eq!(describe(&[17, 16, 17]).frame_rate, Some(60));
    assert_eq!(describe(&[1000]).frame_rate, Some(1));
    assert_eq!(
        describe(&[]),
        Description { codecs: Some("mp4a.40.2".into()), ..Description::default() }
    );
    assert_eq!(Description::read([&b"damaged"[..]; 2]), Description::default());
}
