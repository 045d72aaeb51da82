//! The life of streams: from the first frame of an encoder to the film on the super-node.

use std::{
    fs, io,
    net::{Shutdown, TcpStream},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use nsn_base::{clock::unix_ms, sync::lock};
use nsn_media::live::{Cutter, Ends, Frame, Part};
use nsn_relay::{
    Manifest,
    live::{Head, STREAM_TIMEOUT, entry_of, film_type},
};
use serde_json::json;
use tokio::{sync::mpsc, task::block_in_place, time::sleep};

use super::{
    ingest::Input,
    recording::{self, Recording},
    sender::{Sender, Served},
};
use crate::{
    Error,
    content::{Entry, Interrupt, Registrar},
    print_remark,
    progress::Bar,
    rpc::ClientArgs,
    text::{count, escape, size},
};

/// Milliseconds between key pictures above which new viewers begin late, and above which they cannot begin.
const LONG_GROUP: u32 = 2500;
const MAX_GROUP: u32 = 30_000;

const KEY_ADVICE: &str =
    "in OBS: Settings, Output, Advanced, Keyframe Interval 1 s; with ffmpeg: -g 30";

/// Length of the shards of a film's index in bytes.
const INDEX_SHARD: usize = 1024 * 1024;

/// Interval at which timeouts are checked.
const TICK: Duration = Duration::from_millis(250);

/// Number of parts after which the state of the stream is printed: about a minute.
const REPORT_EVERY: u32 = 100;

pub(super) struct Streamer {
    sender: Arc<Sender>,
    folder: PathBuf,
    address: String,
    /// Registers films under a title.
    registrar: Option<(Registrar, String)>,
    output: ClientArgs,
    /// The running stream.
    recording: Option<Recording>,
    /// The connected encoder.
    encoder: Option<(TcpStream, Cutter)>,
    /// Milliseconds since the last key part.
    group: u32,
    /// Warnings that were printed for this stream.
    warnings: Vec<&'static str>,
    /// The last failure to register a film. It is returned at the end, so that streams go on.
    register_error: Option<Error>,
}

impl Streamer {
    pub(super) fn new(
        sender: Arc<Sender>,
        folder: PathBuf,
        registrar: Option<(Registrar, String)>,
        output: ClientArgs,
    ) -> Self {
        let (address, warnings) = (sender.key.account.to_string(), Vec::new());
        Self {
            sender,
            folder,
            address,
            registrar,
            output,
            recording: None,
            encoder: None,
            group: 0,
            warnings,
            register_error: None,
        }
    }

    /// Streams until a signal, and publishes the film. A signal during that leaves it to the next start.
    pub(super) async fn run(
        mut self,
        mut inputs: mpsc::Receiver<Input>,
        mut interrupt: Interrupt,
    ) -> Result<(), Error> {
        let kept =
            format!("the same command publishes what is recorded in {}", self.folder.display());
        let (mut streams, mut is_last) =
            (Recording::streams(&self.folder, &self.address).into_iter(), false);
        while !is_last {
            let (is_behind, earlier) = (self.sender.is_behind(), streams.next());
            if is_behind && self.encoder.is_some() {
                self.warn("the uplink is too slow for the stream: lower the encoder's bit rate");
            }
            let input = tokio::select! {
                biased;
                () = interrupt.received() => { is_last = true; None }
                () = std::future::ready(()), if earlier.is_some() => None,
                input = inputs.recv(), if !is_behind => input,
                () = sleep(TICK) => None,
            };
            let step = async {
                match (input, earlier) {
                    _ if is_last => return self.disconnect().await.and(self.finish().await),
                    (Some(input), _) => self.take(input).await?,
                    (None, Some(stream)) => self.resume(stream).await?,
                    (None, None)
                        if self
                            .recording
                            .as_ref()
                            .is_some_and(|it| it.idle_time() > STREAM_TIMEOUT) =>
                    {
                        self.finish().await?
                    }
                    (None, None) => {}
                }
                Ok(())
            };
            tokio::select! {
                biased;
                done = Box::pin(step) => done?,
                () = interrupt.received() => return Err(Error::Interrupted(kept)),
            }
        }
        self.register_error.map_or(Ok(()), Err)
    }

    /// Takes up the recording of an earlier run. It becomes a film unless an encoder continues it in time.
    async fn resume(&mut self, stream: u64) -> Result<(), Error> {
        self.finish().await?;
        let recording = Recording::open(&self.folder, &self.address, stream)
            .map_err(file_error(&self.folder))?;
        print_remark(format_args!("found {} of an earlier stream", size(recording.len())));
        lock(&self.sender.blobs)
            .extend(recording.places().map(|it| (it.2.id.into(), Served::Recorded(it))));
        let is_over = recording.idle_time() > STREAM_TIMEOUT || self.head(&recording).is_none();
        self.sender.set_head(self.head(&recording).filter(|_| !is_over));
        self.recording = Some(recording);
        if is_over { self.finish().await } else { Ok(()) }
    }

    async fn take(&mut self, input: Input) -> Result<(), Error> {
        match input {
            Input::Opened(socket) => {
                print_remark("encoder connected");
                self.encoder = Some((socket, Cutter::default()));
            }
            Input::Frame(frame) => self.push(frame).await?,
            Input::Closed => {
                self.disconnect().await?;
                print_remark(
                    "encoder disconnected; Ctrl-C ends the stream, as do 2 minutes without an encoder",
                );
            }
        }
        Ok(())
    }

    /// Records the encoder's last frames, and closes its connection.
    async fn disconnect(&mut self) -> Result<(), Error> {
        if let Some(part) = self.encoder.as_mut().and_then(|(_, cutter)| cutter.cut().ok()?) {
            self.record(&part).await?;
        }
        if let Some((socket, _)) = self.encoder.take() {
            let _ = socket.shutdown(Shutdown::Both);
        }
        Ok(())
    }

    async fn push(&mut self, frame: Frame) -> Result<(), Error> {
        let Some((socket, cutter)) = &mut self.encoder else { return Ok(()) };
        let is_first = cutter.format().is_none();
        let part = cutter.push(frame).unwrap_or_else(|error| {
            print_remark(error);
            let _ = socket.shutdown(Shutdown::Both);
            None
        });
        if let (Some(format), Some(recording)) =
            (cutter.format().filter(|_| is_first), &self.recording)
        {
            let beginning = recording.places().next().and_then(|it| recording::read(&it).ok());
            if beginning.is_some_and(|it| format.continues(&it)) {
                cutter.continue_at(recording.ends());
            } else {
                print_remark(
                    "the encoder has other tracks or another format of sound, so a new stream begins",
                );
                self.finish().await?;
            }
        }
        if let Some(part) = part { self.record(&part).await } else { Ok(()) }
    }

    /// Adds a part to the stream, or begins one with it.
    async fn record(&mut self, part: &Part) -> Result<(), Error> {
        self.group = u32::from(part.millis) + if part.is_key { 0 } else { self.group };
        if self.group > MAX_GROUP {
            self.finish().await?;
            return Err(Error::Argument(format!(
                "viewers cannot begin without a key picture in 30 s; {KEY_ADVICE}"
            )));
        }
        if self.group > LONG_GROUP
            && self.warn("key pictures are rare, so new viewers begin that much later")
        {
            print_remark(KEY_ADVICE);
        }
        if part.is_key && self.recording.as_ref().is_some_and(Recording::is_full) {
            self.finish().await?;
        }
        let format = self.encoder.as_ref().and_then(|(_, cutter)| cutter.format());
        let mut recording = match (self.recording.take(), format) {
            (Some(recording), _) => recording,
            (None, Some(format)) if part.is_key => {
                let bytes =
                    format.beginning().map_err(|error| Error::Argument(error.to_string()))?;
                let mut recording = Recording::open(&self.folder, &self.address, unix_ms())
                    .map_err(file_error(&self.folder))?;
                self.append(
                    &mut recording,
                    &Part { bytes, millis: 0, is_key: false, ends: Ends::default() },
                )?;
                self.warnings.clear();
                self.output
                    .print(json!({ "event": "started", "stream": recording.stream }), "live")?;
                recording
            }
            (None, _) => return Ok(()),
        };
        self.append(&mut recording, part)?;
        let head = self.head(&recording);
        if let Some(head) = head.as_ref().filter(|it| it.end() % REPORT_EVERY == 30) {
            self.report(head);
        }
        self.sender.set_head(head);
        block_in_place(|| self.recording.insert(recording).sync()).map_err(file_error(&self.folder))
    }

    fn append(&self, recording: &mut Recording, part: &Part) -> Result<(), Error> {
        block_in_place(|| recording.append(part)).map_err(file_error(&self.folder))?;
        let place = recording.places().next_back();
        lock(&self.sender.blobs).extend(place.map(|it| (it.2.id.into(), Served::Recorded(it))));
        Ok(())
    }

    fn head(&self, recording: &Recording) -> Option<Head> {
        recording.head(self.sender.key.account.clone().into())
    }

    fn report(&mut self, head: &Head) {
        let (rate, progress) = (head.rate(), *self.sender.progress.borrow());
        print_remark(format_args!(
            "{} kbit/s, {}",
            rate * 8 / 1000,
            count(progress.viewers.into(), "viewer")
        ));
        if progress.rate.is_some_and(|max| rate > max) {
            self.warn("the super-node takes a lower bit rate: lower it, or raise shards.live.bytes_per_second there");
        }
    }

    /// Prints a warning once for each stream. Returns whether it did so now.
    fn warn(&mut self, warning: &'static str) -> bool {
        let is_new = !self.warnings.contains(&warning);
        if is_new {
            print_remark(warning);
            self.warnings.push(warning);
        }
        is_new
    }

    /// Ends the stream if there is one, and waits until the super-node has its film.
    async fn finish(&mut self) -> Result<(), Error> {
        let Some(recording) = self.recording.take() else { return Ok(()) };
        let mut registered = Ok(());
        if let Some(head) = self.head(&recording).map(|head| Head { is_ended: true, ..head }) {
            print_remark("the stream has ended; publishing its film");
            self.sender.set_head(Some(head.clone()));
            let manifest = block_in_place(|| self.serve_film(&recording))?;
            let (id, bytes) = (manifest.id(), manifest.total_len());
            let time = self.sender.set_head(Some(Head { film: Some(id), ..head }));
            drop(self.sender.progress.subscribe().wait_for(|it| it.after >= time).await);
            self.output
                .print(json!({ "event": "film", "content_id": id, "total_len": bytes }), id)?;
            if let Some((registrar, title)) = &self.registrar {
                let entry = Entry { id, bytes, media_type: manifest.media_type(), title };
                let mut bar = Bar::new("registering", self.output.json);
                let name = escape(title);
                registered = registrar.register(Path::new(&name), &entry, &mut bar).await.map(drop);
                bar.finish();
            }
        }
        self.sender.set_head(None);
        lock(&self.sender.blobs).clear();
        if let Err(error) = registered {
            print_remark(format_args!("{error}; the next start registers this film"));
            self.register_error = Some(error);
            return Ok(());
        }
        fs::remove_dir_all(&recording.folder).map_err(file_error(&recording.folder))
    }

    /// Makes the film of a recording: an index, and the parts as they were sent.
    fn serve_film(&self, recording: &Recording) -> Result<Manifest, Error> {
        let fail = |error: &dyn std::fmt::Display| {
            Error::Argument(format!(
                "cannot make a film of {}: {error}; move that folder away",
                recording.folder.display()
            ))
        };
        let index = Bytes::from(recording.index().map_err(|error| fail(&error))?);
        let pieces: Vec<_> =
            index.chunks(INDEX_SHARD).map(|it| (entry_of(it), index.slice_ref(it))).collect();
        let shards = pieces
            .iter()
            .map(|(shard, _)| *shard)
            .chain(recording.places().map(|it| it.2))
            .collect();
        let media_type = film_type(recording.ends().pictures > 0, &self.address);
        let manifest = Manifest::new(media_type, shards).map_err(|error| fail(&error))?;
        let blobs = pieces.into_iter().map(|(shard, bytes)| (shard.id.into(), bytes));
        let blobs = blobs.chain([(manifest.id().into(), manifest.encode().into())]);
        lock(&self.sender.blobs).extend(blobs.map(|(id, bytes)| (id, Served::Memory(bytes))));
        Ok(manifest)
    }
}

fn file_error(path: &Path) -> impl Fn(io::Error) -> Error {
    move |source| Error::File { path: path.display().to_string(), source }
}
