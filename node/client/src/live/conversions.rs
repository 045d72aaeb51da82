//! Drives the [`Qualities`] of each stream: runs their ffmpeg, records their parts, and shows their heads.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Instant,
};

use nsn_base::sync::lock;
use nsn_live::qualities::{Action, Place, Qualities, RunId, name};
use nsn_media::segmenter::Part;
use tokio::{sync::mpsc, task::block_in_place};

use super::{
    ffmpeg::{Process, Report},
    outbox::Outbox,
    quality::QualityRecording,
    recording::Recording,
};
use crate::{print_remark, text::escape};

/// Frames of ffmpeg that wait for the studio.
const QUEUE: usize = 256;

pub(super) struct Conversions {
    outbox: Arc<Outbox>,
    /// Of the running stream, and of ended ones until their last parts are made.
    streams: BTreeMap<u64, Qualities>,
    processes: HashMap<RunId, Process>,
    reporter: mpsc::Sender<Report>,
    reports: mpsc::Receiver<Report>,
}

impl Conversions {
    pub(super) fn new(outbox: Arc<Outbox>) -> Self {
        let (reporter, reports) = mpsc::channel(QUEUE);
        Self { outbox, streams: BTreeMap::new(), processes: HashMap::new(), reporter, reports }
    }

    /// Begins or resumes the further qualities of a stream, if it has any.
    pub(super) fn begin(&mut self, recording: &Recording) {
        let stream = recording.head.stream;
        let offered: Vec<_> = recording.further.iter().map(|further| further.quality).collect();
        let Some(mut qualities) = Qualities::new(stream, &recording.log.init_segment, &offered)
        else {
            return;
        };

        let is_resumed = recording.head.end() > 0;
        for further in &recording.further {
            self.show(further);

            // Viewers may have an init segment that the disk has lost, and ffmpeg could make another one.
            if is_resumed && further.quality.has_video() && further.init_segment().is_none() {
                qualities.leave_out(further.number);
                print_remark(format_args!(
                    "{} was not recorded, so it pauses until the next stream",
                    name(further.quality)
                ));
            }
        }
        self.streams.insert(stream, qualities);
    }

    /// Takes a part of the first quality.
    pub(super) fn on_part(&mut self, stream: u64, place: Place, part: &Part) {
        if let Some(qualities) = self.streams.get_mut(&stream) {
            qualities.on_part(place, part, Instant::now());
        }
    }

    /// Completes all parts so far, since the encoder has left or the stream has ended.
    pub(super) fn flush(&mut self) {
        self.streams.values_mut().for_each(|qualities| qualities.flush(Instant::now()));
    }

    /// Waits for a report of ffmpeg, and takes it. It is cancel safe.
    pub(super) async fn receive(&mut self) {
        if let Some(report) = self.reports.recv().await {
            self.take(report);
        }
    }

    pub(super) fn on_tick(&mut self) {
        // Pictures that have waited for a slow disk are no fault of ffmpeg.
        while let Ok(report) = self.reports.try_recv() {
            self.take(report);
        }
        self.streams.values_mut().for_each(|qualities| qualities.on_tick(Instant::now()));
    }

    /// Does what the qualities say.
    pub(super) fn act(&mut self) {
        let next =
            |(stream, qualities): (&u64, &mut Qualities)| Some((*stream, qualities.poll_action()?));
        while let Some((stream, action)) = self.streams.iter_mut().find_map(next) {
            self.apply(stream, action);
        }
    }

    /// Shows the last heads of an ended stream, unless parts are still under way. Returns whether it did.
    pub(super) fn try_end(&mut self, stream: u64) -> bool {
        if !self.streams.get(&stream).is_none_or(Qualities::is_idle) {
            return false;
        }

        self.streams.remove(&stream);
        if let Some(recording) = lock(&self.outbox.recordings).get_mut(&stream) {
            for further in &mut recording.further {
                further.end();
                self.show(further);
            }
        }
        true
    }

    fn take(&mut self, Report { id, event }: Report) {
        if let Some(qualities) = self.streams.get_mut(&id.stream) {
            qualities.on_event(id, event, Instant::now());
        }
    }

    fn apply(&mut self, stream: u64, action: Action) {
        match action {
            Action::Start(id, settings) => {
                self.processes.insert(id, Process::start(id, settings, self.reporter.clone()));
            }
            Action::Feed(id, bytes) => {
                self.processes.entry(id).and_modify(|process| process.feed(bytes));
            }
            Action::Close(id) => {
                self.processes.entry(id).and_modify(Process::close);
            }
            Action::Kill(id) => drop(self.processes.remove(&id)),
            Action::Begin { quality, init_segment } => {
                self.record(stream, quality, |further| further.begin(init_segment.into()));
            }
            Action::Append { quality, place, part } => {
                self.record(stream, quality, |further| further.append(place, part));
            }
            Action::Print(line) => print_remark(escape(&line)),
        }
    }

    /// Changes the recording of a quality, and shows its head.
    fn record(&self, stream: u64, quality: u8, change: impl FnOnce(&mut QualityRecording)) {
        let mut recordings = lock(&self.outbox.recordings);
        let Some(recording) = recordings.get_mut(&stream) else { return };
        if let Some(further) =
            recording.further.iter_mut().find(|further| further.number == quality)
        {
            block_in_place(|| change(further));
            self.show(further);
        }
    }

    fn show(&self, further: &QualityRecording) {
        if let Some(head) = further.head() {
            self.outbox
                .sender
                .send_modify(|sender| sender.set_quality_head(further.number, head.clone()));
        }
    }
}
