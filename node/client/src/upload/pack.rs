//! `nsn-node upload pack`: the packer, which the upload worker runs in its sandbox.
//!
//! It makes a film file of the original and the attachments in its current folder, and writes that to standard
//! output. Standard error has a [`Message`] on each line.

use std::{
    fs::{self, File},
    io::{self, Read as _, Seek as _, SeekFrom},
    os::fd::AsFd as _,
    path::{Path, PathBuf},
};

use clap::Args;
use nsn_media::{DetectedFilm, Table, check, detect_film};
use nsn_upload::{POSTER, language_of};
use rustix::process::{Resource, Rlimit, nice, setrlimit};
use serde::{Deserialize, Serialize};

use crate::{
    Error,
    content::steps::{FilmBytes, Parts},
    print_remark,
    progress::{Bar, refreshing},
    text::size,
};

/// Name of the uploaded file, and of the folder that its conversion makes.
pub(super) const ORIGINAL: &str = "original";
const CONVERTED: &str = "original.converted";

/// Stack of each thread of ffmpeg, in bytes. It counts as memory.
const STACK_LEN: u64 = 2 << 20;

/// How much lower the priority of a conversion is, so that the node's viewers come first.
const NICENESS: i32 = 10;

/// Maximum length of a poster or subtitles that are taken from a film file, in bytes.
const MAX_PART: u64 = 16 << 20;

/// What ffmpeg and x264 log when they get no memory. A decoder then skips pictures, and may still succeed.
const OUT_OF_MEMORY: [&str; 3] =
    ["Cannot allocate memory", "malloc of size", "temporarily unavailable"];

/// `upload pack`.
#[derive(Debug, Args)]
pub struct Pack {
    /// Convert the film with ffmpeg.
    #[arg(long)]
    convert: bool,
    /// Maximum memory of each process.
    #[arg(long, value_name = "BYTES")]
    max_memory: u64,
    /// Maximum length of each file that is written.
    #[arg(long, value_name = "BYTES")]
    max_len: u64,
}

/// What the packer tells the worker.
#[derive(Serialize, Deserialize)]
pub(super) enum Message {
    Progress {
        percent: u8,
    },
    End(Outcome),
    /// This machine cannot convert the film. The reason is for the operator.
    Unable {
        reason: String,
    },
}

/// What the packer has made of a film. The sentences are for the uploader.
#[derive(Serialize, Deserialize)]
pub(super) enum Outcome {
    Packed {
        notes: Vec<String>,
    },
    /// The original is a film file that lacks nothing.
    Unchanged,
    Failed {
        reason: String,
    },
}

impl Pack {
    pub(super) async fn run(&self) -> Result<(), Error> {
        self.set_limits()?;
        send(&Message::Progress { percent: 0 });

        send(&match Box::pin(self.pack()).await {
            Ok(outcome) => Message::End(outcome),
            Err(Error::Ffmpeg(reason)) => Message::Unable { reason },
            Err(error) => Message::End(Outcome::Failed { reason: sentence(&error.to_string()) }),
        });
        Ok(())
    }

    /// Limits this process and ffmpeg. The sandbox lacks the capability to raise the limits again.
    fn set_limits(&self) -> io::Result<()> {
        let set = |resource, bytes| {
            setrlimit(resource, Rlimit { current: Some(bytes), maximum: Some(bytes) })
        };
        set(Resource::Data, self.max_memory)?;
        set(Resource::Fsize, self.max_len)?;
        set(Resource::Stack, STACK_LEN)?;
        set(Resource::Core, 0)?;
        Ok(nice(NICENESS).map(drop)?)
    }

    async fn pack(&self) -> Result<Outcome, Error> {
        let mut original = File::open(ORIGINAL)?;
        let mut parts = attachments()?;
        let mut notes = Vec::new();

        if let Some(DetectedFilm { table, .. }) = detect_film(&mut original)? {
            let has_qualities = table.qualities() > 1;
            let has_attachments = parts.poster.is_some() || !parts.subtitles.is_empty();
            if has_qualities
                && !has_attachments
                && (!self.convert || check(&mut original)?.is_empty())
            {
                return Ok(Outcome::Unchanged);
            }

            if has_qualities && !self.convert {
                notes.push("Only the first quality of the file was kept.".into());
            }
            add_own_parts(&mut parts, &original, &table)?;
        }

        let film = self.join(parts).await;
        self.check_limits(film.as_ref().map_or(0, FilmBytes::len))?;
        let film = film?;

        film.write(io::stdout().as_fd().try_clone_to_owned()?.into())?;
        // The node has told the uploader what only a conversion mends.
        let advice = film.advice.iter().filter(|line| !line.contains("--convert"));
        notes.extend(advice.map(|line| sentence(line)));
        Ok(Outcome::Packed { notes })
    }

    /// Lays out the film file, and reports the progress.
    async fn join(&self, parts: Parts) -> Result<FilmBytes, Error> {
        let mut bar = Bar::new("", true);
        let progress = bar.percent();
        let mut reported = 0;

        let packing = Box::pin(parts.pack(Path::new(ORIGINAL), self.convert, &mut bar));
        refreshing(packing, || {
            let percent = *progress.borrow();
            if std::mem::replace(&mut reported, percent) != percent {
                send(&Message::Progress { percent });
            }
        })
        .await
    }

    /// Fails if ffmpeg has reached a limit, or a film file of `len` bytes would.
    fn check_limits(&self, len: u64) -> Result<(), Error> {
        let files = fs::read_dir(CONVERTED).into_iter().flatten().flatten();
        let longest = files.flat_map(|file| file.metadata()).map(|it| it.len()).fold(len, u64::max);
        if longest >= self.max_len {
            return Err(Error::Argument(format!(
                "the result would be larger than the limit of {}",
                size(self.max_len)
            )));
        }

        let log = fs::read(Path::new(CONVERTED).join("ffmpeg.log")).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        if OUT_OF_MEMORY.iter().any(|words| log.contains(words)) {
            return Err(Error::Argument(format!(
                "it needs more memory than the limit of {}",
                size(self.max_memory)
            )));
        }
        Ok(())
    }
}

fn send(message: &Message) {
    print_remark(serde_json::json!(message));
}

/// The poster and the subtitles in the current folder.
fn attachments() -> io::Result<Parts> {
    let mut parts = Parts::default();
    for entry in fs::read_dir(".")? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if let Some(language) = language_of(&name) {
            parts.subtitles.insert(language.to_owned(), name.into());
        } else if name == POSTER {
            parts.poster = Some(name.into());
        }
    }
    Ok(parts)
}

/// Adds the poster and the subtitles of a film file, where no attachment replaces them.
fn add_own_parts(parts: &mut Parts, film: &File, table: &Table) -> io::Result<()> {
    for language in table.subtitle_languages() {
        if !parts.subtitles.keys().any(|attached| attached.eq_ignore_ascii_case(language)) {
            let file = extract(film, table, &format!("subtitles.{language}.vtt"))?;
            parts.subtitles.insert(language.to_owned(), file);
        }
    }

    if parts.poster.is_none() {
        let name = table.names().into_iter().find(|name| name.starts_with("poster."));
        parts.poster = name.map(|name| extract(film, table, name)).transpose()?;
    }
    Ok(())
}

/// Saves a part of a film file under its name.
fn extract(mut film: &File, table: &Table, name: &str) -> io::Result<PathBuf> {
    let mut part = File::create(name)?;
    for range in table.part(name).unwrap_or_default() {
        film.seek(SeekFrom::Start(range.start))?;
        io::copy(&mut film.take((range.end - range.start).min(MAX_PART)), &mut part)?;
    }
    Ok(name.into())
}

/// A line of `content publish` for the uploader, who has neither its files nor its options.
fn sentence(line: &str) -> String {
    let hints = ["; --", " (more in ", ": get the whole file"];
    let end = hints.iter().filter_map(|hint| line.find(hint)).min().unwrap_or(line.len());
    let line = line.split_at(end).0.replace(&format!("{CONVERTED}/film.mp4"), "the result");

    let mut line = match line.strip_prefix(ORIGINAL) {
        Some(rest) => {
            rest.strip_prefix(": ").map_or_else(|| format!("the file{rest}"), String::from)
        }
        None => line,
    };
    if !line.starts_with("ffmpeg")
        && let Some(first) = line.get_mut(..1)
    {
        first.make_ascii_uppercase();
    }
    line + "."
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sentences_name_no_files_and_no_options() {
        for (line, expected) in [
            ("original: its chapters are left out", "Its chapters are left out."),
            ("original has HEVC video; --convert mends that", "The file has HEVC video."),
            (
                "original: ffmpeg cannot convert it: x (more in a.log)",
                "ffmpeg cannot convert it: x.",
            ),
            (
                "original may be incomplete: original.converted/film.mp4 is short",
                "The file may be incomplete: the result is short.",
            ),
        ] {
            assert_eq!(sentence(line), expected);
        }
    }
}
