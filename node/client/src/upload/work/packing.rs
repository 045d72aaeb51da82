//! Makes the file that the worker registers: a film file, or else the original.
//!
//! Two runs of ffmpeg give different bytes. So the result is on the disk before anything is paid, and a worker that
//! starts again finds the same id.

use std::{
    fs::{self, File},
    io,
    path::Path,
    process::Stdio,
};

use humantime_serde::re::humantime::format_duration;
use nsn_base::json_file;
use nsn_relay::content::extension_of;
use nsn_runtime::catalogue::MAX_BYTES;
use nsn_upload::{NOT_CONVERTED, POSTER, language_of};
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader},
    process::Child,
    task::spawn_blocking,
    time::{sleep, timeout},
};

use super::{
    POLL_INTERVAL,
    folder::{create_empty, remove_all, require_space},
    job::Job,
};
use crate::{
    Error,
    progress::Bar,
    upload::pack::{Message, Outcome},
};

/// Names in the folder of a job.
pub(super) const FILM: &str = "film";
const RECORD: &str = "film.json";
const ORIGINAL: &str = "original";
const SCRATCH: &str = "scratch";

/// A film file may be this many times as long as its original, and so many bytes more. The quota of an invitation
/// counts only the original, and a small file can hold days of video.
const MAX_GROWTH_FACTOR: u64 = 10;
const MAX_GROWTH: u64 = 256 << 20;

/// Maximum length of all messages of a packer, in bytes.
const MAX_MESSAGES: u64 = 1 << 20;

/// What is saved beside the file [`FILM`].
#[derive(Serialize, Deserialize)]
pub(super) struct Packed {
    pub(super) media_type: String,
    /// Sentences for the uploader.
    pub(super) notes: Vec<String>,
}

impl Job<'_> {
    /// Writes the file [`FILM`], unless an earlier attempt has. An error is a fault of this machine or of the node.
    pub(super) async fn pack(&self, bar: &mut Bar) -> Result<Packed, Error> {
        let record = self.folder.join(RECORD);
        if let Some(packed) = json_file::read_or_quarantine(&record) {
            return Ok(packed);
        }

        create_empty(&self.folder)?;
        let packed = self.write_film(bar).await;
        // A full disk must not keep smaller films waiting.
        let packed = packed.inspect_err(|_| drop(remove_all(&self.folder)))?;

        let film = self.folder.join(FILM);
        spawn_blocking(move || json_file::sync(&film)).await.map_err(io::Error::from)??;
        json_file::write(&record, &packed)?;
        Ok(packed)
    }

    async fn write_film(&self, bar: &mut Bar) -> Result<Packed, Error> {
        let original = self.folder.join(ORIGINAL);
        let film = self.folder.join(FILM);
        let manifest = self.worker.node.manifest(self.link.content_id).await?;
        let media_type = manifest.media_type().to_owned();
        require_space(&self.folder, manifest.total_len())?;
        self.worker.node.download(self.link.content_id, &original).await?;

        let mut notes = Vec::new();
        let is_playable = !self.link.is_private() && may_be_film(&media_type);
        if is_playable && self.make_film_file(&mut notes, bar).await? {
            fs::remove_file(original)?;
        } else {
            fs::rename(original, &film)?;
        }

        let detected = nsn_media::detect_type(&mut File::open(film)?)?.filter(|_| is_playable);
        Ok(Packed { media_type: detected.unwrap_or(media_type), notes })
    }

    /// Returns false if the original stays. A film that cannot be converted may still get its poster and subtitles.
    async fn make_film_file(&self, notes: &mut Vec<String>, bar: &mut Bar) -> Result<bool, Error> {
        let converts = self.worker.args.convert;
        let mut outcome = self.run_packer(converts, bar).await?;
        if converts && let Outcome::Failed { reason } = &outcome {
            notes.push(format!("{NOT_CONVERTED} {reason}"));
            outcome = self.run_packer(false, bar).await?;
        }

        match outcome {
            Outcome::Packed { notes: further } => {
                notes.extend(further);
                return Ok(true);
            }
            Outcome::Failed { .. } if !self.link.attachments.is_empty() => {
                notes.push("No poster or subtitles could be added to this file.".into());
            }
            Outcome::Failed { .. } | Outcome::Unchanged => {}
        }
        Ok(false)
    }

    async fn run_packer(&self, converts: bool, bar: &mut Bar) -> Result<Outcome, Error> {
        let scratch = self.folder.join(SCRATCH);
        create_empty(&scratch)?;
        for name in
            self.link.attachments.keys().filter(|it| *it == POSTER || language_of(it).is_some())
        {
            fs::write(scratch.join(name), self.worker.node.attachment(&self.link, name).await?)?;
        }

        let max_time = self.worker.args.max_time;
        let mut packer = self.start_packer(&scratch, converts)?;
        let outcome = tokio::select! {
            outcome = timeout(max_time, follow(&mut packer, bar)) => outcome.unwrap_or_else(|_| {
                let reason = format!("It takes longer than the limit of {}.", format_duration(max_time));
                Ok(Outcome::Failed { reason })
            }),
            error = disk_is_full(&self.folder) => Err(error),
        };

        packer.kill().await?;
        // Otherwise a full disk would count as a fault of the film.
        require_space(&self.folder, 0)?;
        remove_all(&scratch)?;
        outcome
    }

    fn start_packer(&self, scratch: &Path, converts: bool) -> Result<Child, Error> {
        let original = self.folder.join(ORIGINAL);
        let len = original.metadata()?.len();
        // What ffmpeg makes, and the film file.
        require_space(&self.folder, len * (1 + u64::from(converts)))?;

        let max_len = (len * MAX_GROWTH_FACTOR + MAX_GROWTH).min(MAX_BYTES);
        let mut packer = self.worker.sandbox.packer(&original, scratch);
        packer.arg(format!("--max-memory={}", self.worker.args.max_memory));
        packer.arg(format!("--max-len={max_len}")).args(converts.then_some("--convert"));
        Ok(packer.stdout(File::create(self.folder.join(FILM))?).stderr(Stdio::piped()).spawn()?)
    }
}

/// Shows the progress of a packer, and returns its outcome.
async fn follow(packer: &mut Child, bar: &mut Bar) -> Result<Outcome, Error> {
    let messages = packer.stderr.take().ok_or(io::Error::other("no pipe"))?;
    let mut lines = BufReader::new(messages.take(MAX_MESSAGES)).lines();
    let mut has_started = false;
    let mut complaint = String::new();

    while let Ok(Some(line)) = lines.next_line().await {
        match serde_json::from_str(&line) {
            Ok(Message::Progress { percent }) => {
                has_started = true;
                bar.set("converting", percent.into(), 100);
            }
            Ok(Message::End(outcome)) => return Ok(outcome),
            Ok(Message::Unable { reason }) => return Err(Error::Ffmpeg(reason)),
            Err(_) => complaint = line,
        }
    }

    if !has_started {
        return Err(Error::Argument(format!("cannot start the sandbox: {complaint}")));
    }
    Ok(Outcome::Failed { reason: "The converter has crashed, or run out of memory.".into() })
}

/// Completes when the disk of a folder is down to its reserve.
async fn disk_is_full(folder: &Path) -> Error {
    loop {
        if let Err(error) = require_space(folder, 0) {
            return error;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Whether a file may have video or audio. ffmpeg would also make a film of a photo.
fn may_be_film(media_type: &str) -> bool {
    ["video/", "audio/", "application/ogg"].iter().any(|kind| media_type.starts_with(kind))
        || extension_of(media_type).is_none()
}
