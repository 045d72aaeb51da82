//! Runs the ffmpeg that writes the files of a conversion.
//!
//! ffmpeg 5.1 gives an MP4 file a constant frame rate. If the source states none, it may repeat each picture
//! for each tick of the source's clock. Newer versions keep the times, but may state too short a length. The
//! options against both change the bytes of other films, and thus their ids, so they are used only after
//! such a defect was seen.

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::{ChildStdout, Command},
};

use super::{
    ffprobe::{LONG_ANALYSIS, Media, Stream, as_file, command},
    recipe::{Output, Recipe},
    trial::Capability,
    verify,
};
use crate::{Error, content::publish::film::refused, progress::Bar, x264::X264_PARAMS};

/// What follows [`X264_PARAMS`] for [`Timing::Original`]. x264 derives the H.264 level from `fps`, and would
/// otherwise demand a decoder for 1,000 pictures a second. With B-frames, ffmpeg states too short a length for
/// video that ends with long pauses, as the recording of a still screen does.
const ORIGINAL_TIMES: &str = ":fps=60:bframes=0 -fps_mode vfr";

/// When the pictures of a result are shown.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Timing {
    /// As ffmpeg decides.
    Automatic,
    /// At their times in the source.
    Original,
}

/// How a run of ffmpeg has ended.
#[derive(PartialEq, Eq)]
enum End {
    Complete,
    TooManyRepeats,
}

/// Threads of the decoder, of the filters and of each encoder for [`Threads::Fixed`].
pub(super) const FIXED_THREADS: &str = "4";

/// How many threads ffmpeg uses. Each holds pictures of its own.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::content::publish) enum Threads {
    /// As many as suit the machine, for a person who waits.
    Automatic,
    /// The same number, and so the same memory, on each machine.
    Fixed,
}

/// The work of ffmpeg for one file.
pub(super) struct Encoding<'a> {
    pub(super) file: &'a Path,
    pub(super) source: &'a Media,
    pub(super) recipe: &'a Recipe,
    pub(super) folder: &'a Path,
    pub(super) threads: Threads,
}

impl Encoding<'_> {
    pub(super) fn path(&self, output: &Output) -> PathBuf {
        self.folder.join(output.name())
    }

    /// The file with the complaints of ffmpeg.
    pub(super) fn log(&self) -> PathBuf {
        self.folder.join("ffmpeg.log")
    }

    /// Writes all outputs.
    pub(super) async fn run(&self, bar: &mut Bar) -> Result<(), Error> {
        let end = self.attempt(Timing::Automatic, bar).await?;
        if end == End::TooManyRepeats || self.is_mistimed().await? {
            self.attempt(Timing::Original, bar).await?;
        }
        Ok(())
    }

    /// Whether all outputs of an earlier run are there. Those of version 0.2.0 may have too many pictures.
    pub(super) async fn has_usable_outputs(&self) -> io::Result<bool> {
        Ok(self.recipe.outputs().all(|output| self.path(output).exists())
            && !self.is_mistimed().await?)
    }

    async fn is_mistimed(&self) -> io::Result<bool> {
        for film in self.encoded_films() {
            if verify::is_mistimed(self.source, &Media::read(&film).await?) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn encoded_films(&self) -> Vec<PathBuf> {
        let encoded = self.recipe.films().filter(|output| output.options.contains(X264_PARAMS));
        encoded.map(|output| self.path(output)).collect()
    }

    fn command(&self, timing: Timing) -> Command {
        let addition = if timing == Timing::Original { ORIGINAL_TIMES } else { "" };
        let threads = if self.threads == Threads::Fixed { FIXED_THREADS } else { "0" };
        let general = format!(
            "-y -progress pipe:1 -filter_threads 1 -filter_complex_threads {threads} -threads {threads} {LONG_ANALYSIS}"
        );

        let mut ffmpeg = command("ffmpeg", &general.split(' ').collect::<Vec<_>>(), self.file);
        if let Some(graph) = &self.recipe.graph {
            ffmpeg.args(["-filter_complex", graph]);
        }
        for output in self.recipe.outputs() {
            let options = output.options.replace(X264_PARAMS, &[X264_PARAMS, addition].concat());
            ffmpeg
                .args(options.split_whitespace())
                .args(["-threads", threads, "-map_chapters", "-1"])
                .arg(as_file(&self.path(output)));
        }
        ffmpeg
    }

    /// Fails if ffmpeg lacks a part that this recipe needs.
    async fn require_capabilities(&self) -> Result<(), Error> {
        if self.recipe.graph.is_some() {
            Capability::Encoding.require(Command::new("ffmpeg")).await?;
        }
        if self.source.video().is_some_and(Stream::is_hdr) {
            Capability::ToneMapping.require(Command::new("ffmpeg")).await?;
        }
        Ok(())
    }

    async fn attempt(&self, timing: Timing, bar: &mut Bar) -> Result<End, Error> {
        let log_name = self.log().display().to_string();
        let log = fs::File::create(self.log())
            .map_err(|source| Error::File { path: log_name.clone(), source })?;
        let running = self.command(timing).stdout(Stdio::piped()).stderr(log).spawn();
        let mut running = running.map_err(|error| not_started(self.file, error))?;

        let progress = running.stdout.take().ok_or(io::Error::other("no pipe"))?;
        let end = self.follow(progress, timing, bar).await?;

        if end == End::TooManyRepeats {
            running.kill().await?;
        } else if !running.wait().await?.success() {
            self.require_capabilities().await?;

            let text = String::from_utf8_lossy(&fs::read(self.log())?).into_owned();
            let first = text.lines().next().unwrap_or("no reason given");
            let reason = format!("ffmpeg cannot convert it: {first} (more in {log_name})");
            return Err(refused(self.file, reason));
        }
        Ok(end)
    }

    /// Shows how much of the file is converted, until ffmpeg ends or is certain to make too many pictures.
    async fn follow(
        &self,
        progress: ChildStdout,
        timing: Timing,
        bar: &mut Bar,
    ) -> io::Result<End> {
        let len = self.file.metadata()?.len();
        let seconds = self.source.format.duration.parse().unwrap_or(0.0);
        let duration = Duration::try_from_secs_f64(seconds).unwrap_or_default();
        // ffmpeg counts the repeats of all outputs together.
        let max_repeats = verify::max_pictures(self.source)
            .filter(|_| timing == Timing::Automatic)
            .map_or(u64::MAX, |max| max * self.encoded_films().len() as u64);

        let mut lines = BufReader::new(progress).lines();
        while let Ok(Some(line)) = lines.next_line().await {
            let value = |name: &str| line.strip_prefix(name)?.parse::<u64>().ok();
            if value("dup_frames=").is_some_and(|repeats| repeats > max_repeats) {
                return Ok(End::TooManyRepeats);
            }

            let done = value("out_time_us=").and_then(|at| {
                (u128::from(at) * u128::from(len)).checked_div(duration.as_micros())
            });
            if let Some(done) = done {
                bar.set("converting", done.try_into().unwrap_or(len).min(len), len);
            }
        }
        Ok(End::Complete)
    }
}

/// The error for an ffmpeg or ffprobe that could not be started for `file`.
pub(super) fn not_started(file: &Path, error: io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::NotFound => {
            Error::Ffmpeg("--convert needs ffmpeg and ffprobe: install the package ffmpeg".into())
        }
        _ => refused(file, error),
    }
}
