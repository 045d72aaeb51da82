//! The life of streams at the sender: when one begins, goes on and ends, and what its user is warned of.
//!
//! It knows nothing of the network, so recording never waits for that.

mod notices;

use notices::Notices;
use nsn_media::{
    frame::Frame,
    segmenter::{Output, Part, Previous, SegmentError, Segmenter, TimeShift},
};
use nsn_shard::live::STREAM_TIMEOUT;
use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

/// Time without a frame after which another encoder may take over.
pub const TAKEOVER_SILENCE: Duration = Duration::from_secs(3);

/// Parts and bytes from which the next keyframe begins another stream: some 14 hours, and less than the chain
/// registers. Without a keyframe, it begins a hundredth later.
const MAX_PARTS: u64 = 90_000;
const MAX_LEN: u64 = 60 << 30;

/// Milliseconds between keyframes above which new viewers begin late.
const LONG_GOP: u64 = 2500;

/// Seconds before the disk is full at which that is announced.
const DISK_WARNING: u64 = 30 * 60;

/// Bytes that wait in memory for a full disk. Beyond them, the encoder is not read.
pub const MAX_UNWRITTEN: u64 = 256 << 20;

/// What is to be done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Begin a stream with this init segment.
    Begin(Vec<u8>),
    /// Add a part to it.
    Append(Part),
    /// End it, and make its film.
    End,
    /// Close the encoder's connection.
    Disconnect,
    /// Print a line.
    Print(String),
}

/// A stream that has not ended.
#[derive(Clone, Debug)]
pub struct Running {
    /// Its tracks, and where they end.
    pub tracks: Previous,
    /// Number of its parts.
    pub parts: u64,
    /// Their bytes.
    pub len: u64,
    /// When it ends unless an encoder is connected.
    pub ends_at: Instant,
}

/// The state of the recording on its disk, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Disk {
    /// What is free.
    pub free: u64,
    /// What the stream needs each second.
    pub rate: u64,
    /// What could not be written of it.
    pub unwritten: u64,
    /// Whether earlier streams will free their room.
    pub has_waiting_films: bool,
}

/// Records the streams of a channel.
#[derive(Default)]
pub struct Recorder {
    /// Of the connected encoder.
    segmenter: Option<Segmenter>,
    init_segment: Vec<u8>,
    /// From the times of the segmenter to those of the running stream.
    shift: TimeShift,
    notices: Notices,
    running: Option<Running>,
    /// Whether the next keyframe begins another stream.
    is_ending: bool,
    /// Milliseconds since the last key part began.
    gop: u64,
    /// Those that were printed for this stream.
    warnings: Vec<&'static str>,
    actions: VecDeque<Action>,
}

impl Recorder {
    /// A recorder, with the stream of an earlier run that an encoder may continue.
    pub fn new(running: Option<Running>) -> Self {
        Self { running, ..Self::default() }
    }

    /// The next thing to do.
    pub fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// An encoder has connected.
    pub fn on_connected(&mut self, now: Instant) {
        self.on_disconnected(now);
        self.on_tick(now);
        let previous = self.running.as_ref().map(|running| running.tracks.clone());
        self.segmenter = Some(Segmenter::new(previous));
        self.shift = TimeShift::default();
    }

    /// It has sent a frame.
    pub fn on_frame(&mut self, frame: Frame, now: Instant) {
        let Some(segmenter) = &mut self.segmenter else { return };
        let outputs = segmenter.push(frame);
        let has_failed = outputs.is_err();
        self.take(outputs, now);

        if has_failed {
            self.actions.push_back(Action::Disconnect);
            self.on_disconnected(now);
        }
    }

    /// Its connection has ended.
    pub fn on_disconnected(&mut self, now: Instant) {
        let Some(segmenter) = self.segmenter.take() else { return };
        self.take(segmenter.finish(), now);

        let lines = std::mem::take(&mut self.notices).lines(true, now);
        self.actions.extend(lines.into_iter().map(Action::Print));
        self.on_tick(now);
    }

    /// Ends the stream: at the encoder's next keyframe, or at once without an encoder.
    pub fn end_stream(&mut self, now: Instant) {
        self.is_ending = self.running.is_some();
        self.on_tick(now);
    }

    /// Ends a stream whose encoder has not returned.
    pub fn on_tick(&mut self, now: Instant) {
        let is_due = self.running.as_ref().is_some_and(|running| now >= running.ends_at);
        if self.segmenter.is_none() && (is_due || self.is_ending) {
            self.end();
        }
    }

    /// Warns of a disk that fills up, and ends the stream if its film will free room.
    pub fn on_disk(&mut self, disk: Disk) {
        let Some(running) = &self.running else { return };
        let frees_room = running.len > disk.unwritten || disk.unwritten > MAX_UNWRITTEN / 4;
        if disk.unwritten > 0 && frees_room && !disk.has_waiting_films {
            self.is_ending = true;
            self.warn("this stream becomes a film now, to make room on the disk for the next one");
        } else if disk.free < disk.rate * DISK_WARNING {
            self.warn("the disk of --folder is full in less than 30 minutes");
        }

        // No keyframe can arrive while the encoder is not read.
        if disk.unwritten >= MAX_UNWRITTEN {
            self.end();
        }
    }

    /// Prints a warning once for each stream.
    pub fn warn(&mut self, warning: &'static str) {
        if !self.warnings.contains(&warning) {
            self.warnings.push(warning);
            self.print(warning);
        }
    }

    fn take(&mut self, outputs: Result<Vec<Output>, SegmentError>, now: Instant) {
        for output in outputs.map_err(|error| self.print(error)).unwrap_or_default() {
            match output {
                Output::Tracks { format, init_segment, is_continued } => {
                    self.print(format_args!("the encoder sends {format}"));
                    format.warnings().into_iter().for_each(|warning| self.print(warning));
                    if self.running.is_some() && !is_continued {
                        self.print("these are other tracks than before, so a new stream begins");
                        self.end();
                    }
                    self.init_segment = init_segment;
                }
                Output::Part(part) => self.append(part, now),
                Output::Notice(notice) => self.notices.add(notice),
            }
        }
        self.actions.extend(self.notices.lines(false, now).into_iter().map(Action::Print));
    }

    fn append(&mut self, mut part: Part, now: Instant) {
        let percent =
            |running: &Running| (running.parts * 100 / MAX_PARTS).max(running.len * 100 / MAX_LEN);
        let percent_full = self.running.as_ref().map_or(0, percent);
        if percent_full > 100 || (part.is_key && (self.is_ending || percent_full == 100)) {
            self.end();
        }

        let running = self.running.get_or_insert_with(|| {
            self.actions.push_back(Action::Begin(self.init_segment.clone()));
            self.shift = TimeShift::to_zero(&self.init_segment, &part);
            let tracks = Previous { init_segment: self.init_segment.clone(), end: part.end };
            Running { tracks, parts: 0, len: 0, ends_at: now }
        });
        self.shift.apply(&mut part);

        running.tracks.end = part.end;
        running.parts += 1;
        running.len += part.bytes.len() as u64;
        running.ends_at = now + STREAM_TIMEOUT;

        self.gop = u64::from(part.millis) + if part.is_key { 0 } else { self.gop };
        self.actions.push_back(Action::Append(part));
        if self.gop > LONG_GOP {
            self.warn(
                "keyframes are rare, so new viewers begin late or wait; in OBS: Settings, Output, \
                 Advanced, Keyframe Interval 1 s; with ffmpeg: -g 30",
            );
        }
    }

    fn end(&mut self) {
        self.actions.extend(self.running.take().map(|_| Action::End));
        self.is_ending = false;
        self.warnings.clear();
    }

    fn print(&mut self, line: impl ToString) {
        self.actions.push_back(Action::Print(line.to_string()));
    }
}
