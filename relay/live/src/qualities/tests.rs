use super::*;
use crate::sender::first_head;
use nsn_media::{
    RecordingIndex,
    rtmp::FlvReader,
    segmenter::{Output, Segmenter},
};
use nsn_shard::live::entry_of;
use std::{collections::HashMap, mem::take};

const AVC: &[u8] = b"\x01\x64\0\x1e\xff\xe1\0\x01a\x01\0\x01b";
const STEREO_48_KHZ: &[u8] = &[0x11, 0x90];
const FRAME_MILLIS: u32 = 40;
const FRAME_RATE: u32 = 25;

/// Numbers of the qualities.
const LOW: usize = 1;
const SOUND: usize = 2;

/// A stand-in for ffmpeg that holds back two pictures, as for B-frames.
#[derive(Default)]
struct Process {
    reader: FlvReader,
    frames: VecDeque<Frame>,
    is_closed: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    Stopped,
    Crashing,
    /// It drops the fourth frame of each second.
    Lossy,
    NoKeyframes,
}

/// What a quality has got.
struct Made {
    init_segment: Vec<u8>,
    head: Head,
    parts: Vec<Part>,
}

/// An encoder of 640x360 with a keyframe each second, and `--qualities 180`.
struct Studio {
    now: Instant,
    segmenter: Segmenter,
    frames: u32,
    audio_frames: u32,
    /// Length of a video frame; 0 for a still screen.
    frame_len: usize,
    fault: Option<Fault>,
    qualities: Option<Qualities>,
    processes: HashMap<RunId, Process>,
    starts: Vec<Settings>,
    made: [Made; 3],
    lines: Vec<String>,
}

impl Studio {
    /// One that has streamed for five seconds at 1 Mbit/s.
    fn new() -> Self {
        let head = first_head([0; 32], 1, entry_of(b""));
        let mut studio = Self {
            now: Instant::now(),
            segmenter: Segmenter::default(),
            frames: 0,
            audio_frames: 0,
            frame_len: 4500,
            fault: None,
            qualities: None,
            processes: HashMap::new(),
            starts: Vec::new(),
            made: std::array::from_fn(|_| Made {
                init_segment: Vec::new(),
                head: head.clone(),
                parts: Vec::new(),
            }),
            lines: Vec::new(),
        };

        studio.send(Frame::Metadata { size: Some((640, 360)), has_video: true, has_audio: true });
        studio.send(Frame::VideoConfig(AVC.into()));
        studio.send(Frame::AudioConfig(STEREO_48_KHZ.into()));
        studio.stream(5);
        studio
    }

    fn stream(&mut self, seconds: u32) {
        for _ in 0..seconds * FRAME_RATE {
            let stamp = self.frames * FRAME_MILLIS;
            let is_key = self.frames.is_multiple_of(FRAME_RATE);
            self.frames += 1;
            if self.frame_len > 0 {
                self.send(Frame::Video {
                    stamp,
                    composition_offset: 0,
                    is_key,
                    data: vec![0; self.frame_len],
                });
            }

            while self.audio_frames * 1024 / 48 <= stamp {
                self.send(Frame::Audio {
                    stamp: self.audio_frames * 1024 / 48,
                    data: vec![1; 256],
                });
                self.audio_frames += 1;
            }
            self.wait(Duration::from_millis(FRAME_MILLIS.into()));
        }
    }

    fn send(&mut self, frame: Frame) {
        for output in self.segmenter.push(frame).unwrap() {
            match output {
                Output::Tracks { init_segment, .. } => self.made[0].init_segment = init_segment,
                Output::Part(part) => self.take_part(part),
                Output::Notice(_) => {}
            }
        }
    }

    fn take_part(&mut self, part: Part) {
        let Made { init_segment, head, .. } = &self.made[0];
        let qualities = self.qualities.get_or_insert_with(|| {
            let offer = Offer::new(&"180".parse().unwrap(), init_segment, &part);
            Qualities::new(1, init_segment, &offer.qualities).unwrap()
        });

        let place = Place::after(head);
        qualities.on_part(place, &part, self.now);
        self.act(Action::Append { quality: 0, place, part });
    }

    fn wait(&mut self, time: Duration) {
        self.now += time;
        let Some(mut qualities) = self.qualities.take() else { return };
        qualities.on_tick(self.now);

        while let Some(action) = qualities.poll_action() {
            self.act(action);
            for (&id, process) in &mut self.processes {
                for event in process.work(self.fault) {
                    qualities.on_event(id, event, self.now);
                }
            }
        }
        self.qualities = Some(qualities);
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::Start(id, settings) => {
                self.processes.insert(id, Process::default());
                self.starts.push(settings);
            }
            Action::Feed(id, bytes) => {
                let process = self.processes.get_mut(&id).unwrap();
                process.frames.extend(process.reader.push(&bytes).unwrap());
            }
            Action::Close(id) => self.processes.get_mut(&id).unwrap().is_closed = true,
            Action::Kill(id) => drop(self.processes.remove(&id)),
            Action::Begin { quality, init_segment } => {
                self.made[usize::from(quality)].init_segment = init_segment
            }
            Action::Append { quality, place, part } => {
                let made = &mut self.made[usize::from(quality)];
                let entry = PartEntry {
                    shard: entry_of(&part.bytes),
                    millis: part.millis,
                    is_key: part.is_key,
                };
                place.add_to(&mut made.head, entry);
                made.parts.push(part);
            }
            Action::Print(line) => self.lines.push(line),
        }
    }

    fn flush(&mut self) {
        self.qualities.as_mut().unwrap().flush(self.now);
        self.wait(Duration::ZERO);
    }

    /// Ends the stream, and checks that a quality has the times and the sound of each part, and makes a film.
    fn assert_is_complete(&mut self, quality: usize) {
        self.flush();
        let sounds = |made: &Made| -> Vec<Part> {
            made.parts
                .iter()
                .map(|part| Contents::read(part).unwrap().sound_alone().unwrap())
                .collect()
        };
        assert!(sounds(&self.made[quality]) == sounds(&self.made[0]), "{:?}", self.lines);

        let mut index = RecordingIndex::new(&self.made[quality].init_segment).unwrap();
        for part in &self.made[quality].parts {
            index.add(&part.bytes, part.bytes.len() as u64).unwrap();
        }
        assert_eq!(index.has_video(), quality == LOW);
        index.finish().unwrap();
    }

    /// The duration of the video in each part.
    fn video_times(&self, quality: usize) -> Vec<u32> {
        let parts = self.made[quality].parts.iter();
        parts.map(|part| Contents::read(part).unwrap().frame_durations().sum()).collect()
    }
}

impl Process {
    fn work(&mut self, fault: Option<Fault>) -> Vec<Event> {
        match fault {
            Some(Fault::Stopped) => return Vec::new(),
            Some(Fault::Crashing) => return vec![Event::Failed("signal 9".into())],
            _ => {}
        }

        let held = if self.is_closed { 0 } else { 2 };
        let frames = self.frames.drain(..self.frames.len().saturating_sub(held));
        let frames = frames.filter_map(|frame| match frame {
            Frame::Video { stamp, .. }
                if fault == Some(Fault::Lossy) && stamp % 1000 == 3 * FRAME_MILLIS =>
            {
                None
            }
            Frame::Video { stamp, is_key, .. } => {
                let is_key = is_key && fault != Some(Fault::NoKeyframes);
                Some(Frame::Video { stamp, composition_offset: 0, is_key, data: vec![2; 10] })
            }
            other => Some(other),
        });
        frames.map(Event::Frame).chain(self.is_closed.then_some(Event::Finished)).collect()
    }
}

#[test]
fn offer_lists_smaller_pictures_and_the_sound_with_their_rates() {
    let [source, _, sound] = Studio::new().made;
    let wanted = "720,270,180".parse().unwrap();

    let offer = Offer::new(&wanted, &source.init_segment, &source.parts[0]);
    let listed: Vec<_> = offer
        .qualities
        .iter()
        .map(|it| (it.width, it.height, (it.bit_rate + 50_000) / 100_000))
        .collect();
    assert_eq!(listed, [(480, 270, 6), (320, 180, 3), (0, 0, 1)]);
    assert!(matches!(&offer.notices[..], [line] if line.contains("720p")));

    let lowest =
        Offer::new(&"270".parse().unwrap(), &source.init_segment, &source.parts[0]).qualities[0];
    assert!(lowest.bit_rate < 400_000);
    assert!(Offer::new(&wanted, &sound.init_segment, &sound.parts[0]).qualities.is_empty());
}

#[test]
fn dropped_frames_leave_no_gap() {
    let mut studio = Studio::new();
    studio.fault = Some(Fault::Lossy);
    studio.stream(30);

    studio.assert_is_complete(LOW);
    assert_eq!(studio.video_times(LOW), studio.video_times(0));
    assert_eq!(studio.starts.len(), 1);
    assert!(studio.processes.is_empty());
}

#[test]
fn failing_ffmpeg_pauses_only_its_quality_which_resumes_at_a_key_part() {
    for (fault, reason) in [
        (Fault::Stopped, "too slow"),
        (Fault::Crashing, "signal 9"),
        (Fault::NoKeyframes, "keyframe"),
    ] {
        let mut studio = Studio::new();
        studio.fault = Some(fault);
        studio.stream(7);
        assert!(
            matches!(&take(&mut studio.lines)[..], [line] if line.contains(reason)),
            "{reason}"
        );

        studio.fault = None;
        studio.stream(10);
        assert_eq!(studio.lines, ["the quality 180p is back"]);
        studio.assert_is_complete(SOUND);

        let head = &studio.made[LOW].head;
        assert!(head.first > 0 && head.parts[0].is_key);
        assert_eq!(Place::after(head), Place::after(&studio.made[0].head));
    }
}

#[test]
fn restarts_back_off_until_ffmpeg_has_been_stable() {
    let mut studio = Studio::new();
    studio.fault = Some(Fault::Crashing);
    studio.stream(100);
    // The first start, and those after pauses of 1, 2, 4, 8, 16 and 32 s.
    assert_eq!(studio.starts.len(), 7);

    studio.fault = None;
    studio.stream(100);
    studio.starts.clear();
    studio.fault = Some(Fault::Crashing);
    studio.stream(3);
    assert_eq!(studio.starts.len(), 1);
}

#[test]
fn waiting_parts_are_limited_in_bytes() {
    let mut studio = Studio::new();
    studio.fault = Some(Fault::Stopped);
    studio.frame_len = MAX_WAITING_LEN / FRAME_RATE as usize;
    studio.stream(2);
    assert!(studio.lines[0].contains("too slow"));
}

#[test]
fn end_waits_only_briefly_for_a_stopped_ffmpeg() {
    let mut studio = Studio::new();
    studio.fault = Some(Fault::Stopped);
    studio.flush();
    assert!(!studio.qualities.as_ref().unwrap().is_idle());

    studio.wait(MAX_LAG);
    assert!(studio.qualities.unwrap().is_idle() && studio.processes.is_empty());
}

#[test]
fn still_screen_and_silent_encoder_are_no_lag() {
    let mut studio = Studio::new();
    studio.wait(10 * MAX_LAG);
    let frame_len = take(&mut studio.frame_len);
    studio.stream(20);
    assert_eq!(studio.made[LOW].head.end(), studio.made[0].head.end());

    studio.frame_len = frame_len;
    studio.stream(10);
    studio.assert_is_complete(LOW);
    assert_eq!(studio.video_times(LOW), studio.video_times(0));
}

#[test]
fn rate_follows_the_source_without_a_gap() {
    let mut studio = Studio::new();
    assert_eq!(
        studio.starts,
        [Settings { side: 180, bit_rate: studio.starts[0].bit_rate, frame_rate: 25 }]
    );

    studio.frame_len *= 10;
    studio.stream(30);
    assert!((530_000..=800_000).contains(&studio.starts.last().unwrap().bit_rate));

    studio.frame_len /= 20;
    studio.stream(30);
    assert!(studio.starts.last().unwrap().bit_rate < 125_000);
    studio.assert_is_complete(LOW);
    assert_eq!(studio.video_times(LOW), studio.video_times(0));
}
