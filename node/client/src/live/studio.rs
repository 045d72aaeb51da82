//! Feeds the [`Recorder`], and does what it says: writes recordings, and queues them for their films.

use std::{
    collections::VecDeque,
    io,
    net::{Shutdown, TcpStream},
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use nsn_base::{clock::unix_ms, sync::lock};
use nsn_live::{
    qualities::{Offer, Place},
    recorder::{Action, Disk, MAX_UNWRITTEN, Recorder},
};
use nsn_media::segmenter::Part;
use nsn_relay::live::Head;
use serde_json::json;
use tokio::{
    sync::mpsc,
    task::block_in_place,
    time::{interval, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    controls::EndRequests,
    conversions::Conversions,
    films::Ended,
    free_bytes,
    ingest::Input,
    outbox::Outbox,
    part_log::Files,
    quality::QualityRecording,
    recording::Recording,
    show::{FilmMode, ShowArgs},
};
use crate::{
    Error, print_remark,
    rpc::ClientArgs,
    text::{count, size},
};

/// Interval at which timeouts are checked, and the recording is synced.
const TICK: Duration = Duration::from_millis(500);

/// Time at the end for the frames that the encoder has sent already.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Number of parts after which the state of the stream is first printed, and then again: about a minute.
const FIRST_REPORT: u32 = 30;
const REPORT_EVERY: u32 = 100;

pub(super) struct Studio {
    outbox: Arc<Outbox>,
    folder: PathBuf,
    show: ShowArgs,
    output: ClientArgs,
    films: mpsc::UnboundedSender<Ended>,
    recorder: Recorder,
    conversions: Conversions,
    /// The init segment of a new stream, until its first part has come.
    beginning: Option<Vec<u8>>,
    /// Ended streams whose films wait for the last parts of further qualities.
    ending: VecDeque<Ended>,
    encoder: Option<Arc<TcpStream>>,
    /// Id of the latest stream.
    stream: u64,
    unsynced: Option<Files>,
    is_disk_failing: bool,
    is_old_node_reported: bool,
}

impl Studio {
    /// Takes up the recordings of earlier runs. The newest goes on if it has neither ended nor other options.
    pub(super) fn open(
        outbox: Arc<Outbox>,
        folder: PathBuf,
        show: ShowArgs,
        output: ClientArgs,
        films: mpsc::UnboundedSender<Ended>,
    ) -> io::Result<Self> {
        std::fs::create_dir_all(&folder)?;
        rustix::fs::access(&folder, rustix::fs::Access::WRITE_OK)?;
        let streams = Recording::streams(&folder, &outbox.key.account);
        let mut studio = Self {
            conversions: Conversions::new(Arc::clone(&outbox)),
            beginning: None,
            ending: VecDeque::new(),
            outbox,
            folder,
            show,
            output,
            films,
            recorder: Recorder::default(),
            encoder: None,
            stream: streams.last().copied().unwrap_or(0),
            unsynced: None,
            is_disk_failing: false,
            is_old_node_reported: false,
        };

        for stream in streams {
            if let Some(recording) =
                Recording::open(&studio.folder, &studio.outbox.key.account, stream)?
            {
                studio.resume(recording);
            }
        }
        Ok(studio)
    }

    fn resume(&mut self, mut recording: Recording) {
        print_remark(format_args!("found {} of an earlier stream", size(recording.log.len())));
        let stream = recording.head.stream;
        let is_same_show = recording.show.clone().unwrap_or_default().has_same_options(&self.show);
        match recording.running().filter(|_| stream == self.stream && is_same_show) {
            Some(running) => {
                self.recorder = Recorder::new(Some(running));
                self.outbox.sender.send_modify(|sender| sender.set_head(recording.head.clone()));
                self.conversions.begin(&recording);
            }
            None => self.ending.push_back(note_end(&mut recording)),
        }
        lock(&self.outbox.recordings).insert(stream, recording);
    }

    /// Records until `stop`, and then ends the stream.
    pub(super) async fn run(
        mut self,
        mut inputs: mpsc::Receiver<Input>,
        mut end_requests: EndRequests,
        stop: CancellationToken,
    ) -> Result<(), Error> {
        let mut ticks = interval(TICK);
        loop {
            let has_room = self.outbox.unwritten_len() < MAX_UNWRITTEN;
            if !has_room {
                self.recorder.warn("disk and memory are full, so the encoder has to wait");
            }
            tokio::select! {
                () = stop.cancelled() => break,
                () = end_requests.received() => self.recorder.end_stream(Instant::now()),
                _ = ticks.tick() => block_in_place(|| self.on_tick()),
                Some(input) = inputs.recv(), if has_room => self.take(input),
                () = self.conversions.receive() => {}
            }
            self.act()?;
        }

        // Reading ends when the socket's buffer is empty.
        self.shut_down(Shutdown::Read);
        let draining = async {
            while self.encoder.is_some()
                && let Some(input @ Input::Frame(_)) = inputs.recv().await
            {
                self.take(input);
            }
        };
        let _ = timeout(DRAIN_TIMEOUT, draining).await;
        self.shut_down(Shutdown::Both);

        self.recorder.on_disconnected(Instant::now());
        self.recorder.end_stream(Instant::now());
        self.act()?;

        while !self.ending.is_empty() {
            tokio::select! {
                _ = ticks.tick() => self.conversions.on_tick(),
                () = self.conversions.receive() => {}
            }
            self.act()?;
        }
        Ok(())
    }

    fn take(&mut self, input: Input) {
        let now = Instant::now();
        match input {
            Input::Opened(socket) => {
                print_remark("encoder connected");
                self.encoder = Some(socket);
                self.recorder.on_connected(now);
            }
            Input::Frame(frame) => self.recorder.on_frame(frame, now),
            Input::Closed => {
                print_remark(
                    "encoder disconnected; Enter ends the stream, as do Ctrl-C and 2 minutes without an encoder",
                );
                self.encoder = None;
                self.recorder.on_disconnected(now);
            }
        }
    }

    fn on_tick(&mut self) {
        self.recorder.on_tick(Instant::now());
        self.conversions.on_tick();
        self.write();
        self.sync();
    }

    fn act(&mut self) -> Result<(), Error> {
        while let Some(action) = self.recorder.poll_action() {
            match action {
                Action::Begin(init_segment) => self.beginning = Some(init_segment),
                Action::Append(part) => {
                    if let Some(init_segment) = self.beginning.take() {
                        self.begin(init_segment, &part)?;
                    }
                    block_in_place(|| self.append(part));
                }
                Action::End => block_in_place(|| self.end()),
                Action::Disconnect => self.shut_down(Shutdown::Both),
                Action::Print(line) => print_remark(line),
            }
        }

        if self.encoder.is_none() {
            self.conversions.flush();
        }
        self.conversions.act();
        self.queue_films();
        Ok(())
    }

    fn begin(&mut self, init_segment: Vec<u8>, first: &Part) -> Result<(), Error> {
        let mut show = self.show.clone();
        if let Some(wanted) = &show.qualities {
            let offer = Offer::new(wanted, &init_segment, first);
            offer.notices.into_iter().for_each(print_remark);
            show.offered = offer.qualities;
        }

        self.stream = unix_ms().max(self.stream + 1);
        let account = &self.outbox.key.account;
        let recording =
            Recording::new(&self.folder, account, self.stream, Some(show), init_segment.into());
        self.conversions.begin(&recording);

        let mut recordings = lock(&self.outbox.recordings);
        let earlier = recordings.values_mut().flat_map(|earlier| &mut earlier.further);
        earlier.for_each(QualityRecording::clear_memory);
        recordings.insert(self.stream, recording);
        drop(recordings);

        self.output.print(json!({ "event": "started", "stream": self.stream }), "live")
    }

    fn append(&mut self, part: Part) {
        lock(&self.outbox.recordings).entry(self.stream).and_modify(|recording| {
            self.conversions.on_part(self.stream, Place::after(&recording.head), &part);
            recording.append(part);
        });
        self.write();

        let recordings = lock(&self.outbox.recordings);
        let Some(recording) = recordings.get(&self.stream) else { return };
        let head = recording.head.clone();
        self.unsynced = recording.log.files.clone();
        self.recorder.on_disk(Disk {
            free: free_bytes(&self.folder),
            rate: recording.disk_rate(),
            unwritten: recording.unwritten_len(),
            has_waiting_films: recordings.len() > 1,
        });
        drop(recordings);

        self.outbox.sender.send_modify(|sender| sender.set_head(head.clone()));
        self.report(&head);
    }

    fn end(&mut self) {
        print_remark(match self.show.film {
            FilmMode::Publish => "the stream has ended; publishing its film",
            FilmMode::Convert => "the stream has ended; converting its film",
            FilmMode::Keep => "the stream has ended; writing its film",
            FilmMode::None => "the stream has ended",
        });
        self.sync();

        if let Some(recording) = lock(&self.outbox.recordings).get_mut(&self.stream) {
            let head = Head { is_ended: true, ..recording.head.clone() };
            self.outbox.sender.send_modify(|sender| sender.set_head(head));
            self.ending.push_back(note_end(recording));
        }
        self.conversions.flush();
    }

    /// Queues ended streams for their films, in order, once no quality gets further parts.
    fn queue_films(&mut self) {
        while self.ending.front().is_some_and(|ended| self.conversions.try_end(ended.head.stream))
            && let Some(ended) = self.ending.pop_front()
        {
            let _ = self.films.send(ended);
        }
    }

    /// Writes what is only in memory, the oldest first.
    fn write(&mut self) {
        let mut recordings = lock(&self.outbox.recordings);
        let mut unwritten =
            recordings.values_mut().filter(|recording| recording.unwritten_len() > 0);
        let written = unwritten.try_for_each(Recording::write);
        if let Err(error) = &written
            && !self.is_disk_failing
        {
            print_remark(format_args!("cannot write the recording: {error}; it waits in memory"));
        }
        self.is_disk_failing = written.is_err();
    }

    fn sync(&mut self) {
        if self.unsynced.take().is_some_and(|files| files.sync().is_err()) {
            self.recorder.warn("the disk of --folder reports errors, so the recording is not safe");
        }
    }

    fn report(&mut self, head: &Head) {
        let sender = self.outbox.sender.borrow();
        if sender.is_behind(Instant::now()) {
            self.recorder
                .warn("the uplink is too slow for the stream: lower the encoder's bit rate");
        }
        if sender.has_ignored_qualities() && !self.is_old_node_reported {
            self.is_old_node_reported = true;
            print_remark(
                "the super-node takes only the first quality: upgrade it, or leave out --qualities",
            );
        }
        if head.end() % REPORT_EVERY != FIRST_REPORT {
            return;
        }

        let node = sender.node();
        let audience =
            node.map_or("only recorded".into(), |node| count(node.viewers.into(), "viewer"));
        let rate = sender.rate();
        let scope = if rate > head.rate() { " in all qualities" } else { "" };
        print_remark(format_args!("{} kbit/s{scope}, {audience}", rate * 8 / 1000));
        if node.is_some_and(|node| rate > node.rate) {
            self.recorder.warn(
                "the super-node takes a lower bit rate: lower it, or raise \
                 shards.live.bytes_per_second there",
            );
        }
    }

    fn shut_down(&self, how: Shutdown) {
        if let Some(socket) = &self.encoder {
            let _ = socket.shutdown(how);
        }
    }
}

/// Notes the end of a stream in its recording.
fn note_end(recording: &mut Recording) -> Ended {
    recording.head.is_ended = true;
    // Without the note, the stream ends by its age.
    let _ = recording.write();

    let show = recording.show.clone().unwrap_or_default();
    Ended { head: recording.head.clone(), show, folder: recording.folder.clone() }
}
