//! The processes of ffmpeg that make the pictures of lower qualities. Each reads and writes FLV through pipes.

use std::{io, process::Stdio, time::Duration};

use nsn_live::qualities::{Event, RunId, Settings};
use nsn_media::rtmp::FlvReader;
use rustix::process::{Pid, getpriority_process, setpriority_pgrp};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, copy, sink},
    process::{Child, ChildStderr, ChildStdin, ChildStdout, Command},
    sync::mpsc,
    task::JoinHandle,
    time::timeout,
};

use crate::{
    Error,
    x264::{X264_PARAMS, size_with_shorter_side},
};

/// Options for the input. Probing and frame threads would hold pictures back.
const INPUT: &str = "-protocol_whitelist pipe -probesize 32 -analyzeduration 1 -fpsprobesize 0 \
                     -thread_type slice -copyts -f flv -i pipe:0";

/// The input, the settings and the timeout of the trial at the start.
const TRIAL_INPUT: &str = "-f lavfi -i color=s=128x128:d=0.04";
const TRIAL_SETTINGS: Settings = Settings { side: 64, bit_rate: 100_000, frame_rate: 25 };
const TRIAL_TIMEOUT: Duration = Duration::from_secs(30);

/// Added to the nice value, so that the user's encoder and this command come first.
const NICENESS: i32 = 10;

/// Bytes of ffmpeg's output that are read at once.
const READ_LEN: usize = 64 * 1024;

/// Bytes of its complaints that are kept.
const MAX_COMPLAINT_LEN: u64 = 300;

/// What one of the processes has done.
pub(super) struct Report {
    pub(super) id: RunId,
    pub(super) event: Event,
}

/// A running ffmpeg. Dropping it kills the process. If this command is killed, the closed pipes end it.
pub(super) struct Process {
    /// [`nsn_live::qualities`] limits the bytes in this queue.
    input: Option<mpsc::UnboundedSender<Vec<u8>>>,
    task: JoinHandle<()>,
}

impl Process {
    pub(super) fn start(id: RunId, settings: Settings, reports: mpsc::Sender<Report>) -> Self {
        let (input, queue) = mpsc::unbounded_channel();
        let task = tokio::spawn(async move {
            let event = match run(id, settings, queue, &reports).await {
                Ok(()) => Event::Finished,
                Err(error) => Event::Failed(error.to_string()),
            };
            let _ = reports.send(Report { id, event }).await;
        });
        Self { input: Some(input), task }
    }

    /// Queues bytes for its input.
    pub(super) fn feed(&self, bytes: Vec<u8>) {
        if let Some(input) = &self.input {
            let _ = input.send(bytes);
        }
    }

    /// Ends its input after the queued bytes.
    pub(super) fn close(&mut self) {
        self.input = None;
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Fails unless the ffmpeg of this machine can encode a picture with our options.
pub(super) async fn check() -> Result<(), Error> {
    let trial = command(TRIAL_INPUT, TRIAL_SETTINGS).stdin(Stdio::null()).output();
    let fault = match timeout(TRIAL_TIMEOUT, trial).await {
        Ok(Ok(output)) if output.status.success() => return Ok(()),
        Ok(Ok(output)) => format!("it says “{}”", first_line(&output.stderr)),
        Ok(Err(error)) if error.kind() == io::ErrorKind::NotFound => "it is not installed".into(),
        Ok(Err(error)) => format!("it does not start ({error})"),
        Err(_) => "it hangs".into(),
    };
    Err(Error::Argument(format!(
        "--qualities needs ffmpeg 5.1 or later with x264, but {fault}: install the package ffmpeg, \
         or use --qualities sound"
    )))
}

fn command(input: &str, Settings { side, bit_rate, frame_rate }: Settings) -> Command {
    let size = size_with_shorter_side(side.into());
    // With a full buffer, each start would exceed the rate by the bits of one second.
    let initial_bits = bit_rate / 2;
    let options = format!(
        "-v error -nostdin {input} -vf scale={size},format=yuv420p -fps_mode passthrough \
         -enc_time_base 1:1000 -c:v libx264 -preset veryfast -tune zerolatency -crf 22 \
         -maxrate {bit_rate} -bufsize {bit_rate} -rc_init_occupancy {initial_bits} \
         -force_key_frames source -forced-idr 1 {X264_PARAMS}:fps={frame_rate} \
         -flush_packets 1 -flvflags no_duration_filesize -f flv pipe:1"
    );

    let mut command = Command::new("ffmpeg");
    command.args(options.split_whitespace()).kill_on_drop(true);
    command
}

fn spawn(settings: Settings) -> io::Result<Child> {
    let mut command = command(INPUT, settings);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    // In a group of its own, it gets no Ctrl-C, and so can finish the stream's last parts.
    let child = command.process_group(0).spawn()?;

    // On Linux, only the group stands for all threads.
    if let Some(group) = child.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
        let _ = setpriority_pgrp(Some(group), getpriority_process(None).unwrap_or(0) + NICENESS);
    }
    Ok(child)
}

async fn run(
    id: RunId,
    settings: Settings,
    queue: mpsc::UnboundedReceiver<Vec<u8>>,
    reports: &mpsc::Sender<Report>,
) -> io::Result<()> {
    let mut child = spawn(settings)?;
    let no_pipe = || io::Error::other("no pipe");
    let input = child.stdin.take().ok_or_else(no_pipe)?;
    let output = child.stdout.take().ok_or_else(no_pipe)?;
    let errors = child.stderr.take().ok_or_else(no_pipe)?;

    // This task ends with the queue or the process.
    tokio::spawn(write_input(input, queue));
    let ((), complaint) =
        tokio::try_join!(read_frames(id, output, reports), read_complaint(errors))?;

    match child.wait().await? {
        status if status.success() => Ok(()),
        status if complaint.is_empty() => Err(io::Error::other(status.to_string())),
        status => Err(io::Error::other(format!("{status}, after “{complaint}”"))),
    }
}

async fn write_input(
    mut input: ChildStdin,
    mut queue: mpsc::UnboundedReceiver<Vec<u8>>,
) -> io::Result<()> {
    while let Some(bytes) = queue.recv().await {
        input.write_all(&bytes).await?;
    }
    Ok(())
}

async fn read_frames(
    id: RunId,
    mut output: ChildStdout,
    reports: &mpsc::Sender<Report>,
) -> io::Result<()> {
    let mut reader = FlvReader::default();
    let mut bytes = Vec::with_capacity(READ_LEN);
    while output.read_buf(&mut bytes).await? > 0 {
        for frame in reader.push(&bytes).map_err(io::Error::other)? {
            let _ = reports.send(Report { id, event: Event::Frame(frame) }).await;
        }
        bytes.clear();
    }
    Ok(())
}

/// Reads all complaints, since a full pipe would stop ffmpeg, and returns the first.
async fn read_complaint(mut errors: ChildStderr) -> io::Result<String> {
    let mut start = Vec::new();
    (&mut errors).take(MAX_COMPLAINT_LEN).read_to_end(&mut start).await?;
    copy(&mut errors, &mut sink()).await?;
    Ok(first_line(&start))
}

fn first_line(text: &[u8]) -> String {
    String::from_utf8_lossy(text).lines().next().unwrap_or_default().into()
}
