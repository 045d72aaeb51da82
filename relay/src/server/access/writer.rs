//! Writes the access log.

use super::{
    AccessLogConfig, LogFormat, LogLines, MAX_QUEUED, Summary, Target, Unit,
    line::{Line, json, time},
    name_of,
    record::Record,
    summary::{LastMinute, Window},
};
use crate::{
    live::PartOwners,
    store::{Origin, films::Films},
    sync::lock,
};
use nsn_base::Problems;
use serde::Serialize;
use std::{
    fs::OpenOptions,
    io::{self, Write},
    mem,
    os::unix::fs::OpenOptionsExt,
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant, SystemTime},
};
use tokio::{
    sync::mpsc,
    task::spawn_blocking,
    time::{sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;

const HALF_MINUTE: Duration = Duration::from_secs(30);

/// The node's log says what was served after so many half minutes: every five minutes.
const HALVES_PER_REPORT: u32 = 10;

/// Time for which lines are collected, to write them at once.
const WRITE_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum time to learn which shards belong to stored contents. Meanwhile records wait in the queue.
const LEARN_TIMEOUT: Duration = Duration::from_secs(1);

/// Permissions of a new file. It names clients, so other users cannot read it.
const FILE_MODE: u32 = 0o640;

/// Kind of [`Problems`] for a file that cannot be written.
const PROBLEM: &str = "access_log";

/// Writes the access log. One task.
pub(in crate::server) struct Writer {
    pub(super) records: mpsc::Receiver<Record>,
    /// Records that were dropped and are not in a summary yet.
    pub(super) lost: Arc<AtomicU64>,
    pub(super) last_minute: Arc<Mutex<LastMinute>>,
    pub(super) films: Arc<Films>,
    pub(super) owners: Arc<PartOwners>,
    pub(super) origin: Option<Arc<Origin>>,
    pub(super) config: AccessLogConfig,
    pub(super) problems: Problems,
}

/// The sums since the last summary.
struct Period {
    sums: Window,
    began: Instant,
}

/// The periods that have summaries.
struct Periods {
    minute: Period,
    report: Period,
    /// Half minutes that have ended.
    halves: u32,
    half_ends: Instant,
}

/// A summary as it is written.
#[derive(Serialize)]
struct SummaryLine<'a> {
    time: String,
    #[serde(flatten)]
    summary: &'a Summary,
}

impl Writer {
    /// Writes until `stop`, and then what is left.
    pub(in crate::server) async fn run(mut self, stop: CancellationToken) {
        if self.config.lines() != LogLines::None {
            // A file that cannot be written is reported at once.
            self.write(String::new()).await;
        }
        tokio::select! {
            _ = timeout(LEARN_TIMEOUT, futures::future::join(self.films.scan_origin(), self.films.scan_cache())) => {}
            () = stop.cancelled() => {}
        }
        let (mut records, mut periods) = (Vec::new(), Periods::new(Instant::now()));
        loop {
            let is_last = tokio::select! {
                received = self.records.recv_many(&mut records, MAX_QUEUED) => received == 0,
                () = sleep_until(periods.half_ends.into()) => false,
                () = stop.cancelled(), if !self.records.is_closed() => {
                    self.records.close();
                    false
                }
            };
            // The lines of a moment are written at once. Meanwhile, the manifests that clients have
            // received reach the cache.
            let _ = timeout(WRITE_INTERVAL, stop.cancelled()).await;
            let mut text = self.add(&mut records).await;
            let now = Instant::now();
            if is_last || now >= periods.half_ends {
                text += &self.end_half(&mut periods, is_last, now);
            }
            if !text.is_empty() {
                self.write(text).await;
            }
            if is_last {
                return;
            }
        }
    }

    /// Adds records to the sums, and returns their lines.
    async fn add(&mut self, records: &mut Vec<Record>) -> String {
        let has_lines = self.config.lines() == LogLines::Requests;
        let mut text = String::new();
        for record in records.drain(..) {
            let content = match record.target {
                Some(Target::Content(id)) => Some(id),
                // A refused request may name anything.
                Some(Target::Blob(id)) if record.first_byte.is_some() => {
                    self.films.content_of_stored(id).await
                }
                _ => None,
            };
            // The parts of a stream become the shards of its film.
            let part = record.blob().filter(|_| content.is_none());
            match part.and_then(|id| self.owners.channel_of(id)) {
                Some(channel) => lock(&self.last_minute).current().add_live(&record, channel),
                None => lock(&self.last_minute).current().add(&record, content),
            }
            if has_lines && record.unit != Unit::Part {
                let mut line = Line::new(&record, content, self.config.mask_addresses);
                if let Some(request) =
                    record.http.as_ref().filter(|_| self.config.referrer_and_agent)
                {
                    line.add_headers(request);
                }
                text += &match self.config.format {
                    LogFormat::Text => line.to_text(),
                    LogFormat::Json => json(&line),
                };
                text.push('\n');
            }
        }
        text
    }

    /// Ends a half minute. Returns the line of the minute if it has one now.
    fn end_half(&self, periods: &mut Periods, is_last: bool, now: Instant) -> String {
        let half = {
            let mut last_minute = lock(&self.last_minute);
            last_minute.current().add_lost(self.lost.swap(0, Relaxed));
            last_minute.turn(now)
        };
        let origin = self.origin.as_deref();
        let Periods { minute, report, halves, half_ends } = periods;
        minute.sums.merge(&half);
        report.sums.merge(&half);
        *halves = halves.wrapping_add(1);
        *half_ends = now + HALF_MINUTE;
        if (is_last || halves.is_multiple_of(HALVES_PER_REPORT))
            && let Some(summary) = report.end(origin, now)
        {
            tracing::info!(target: "nsn::access", "served: {summary}");
        }
        if (is_last || halves.is_multiple_of(2))
            && let Some(summary) = minute.end(origin, now)
            && self.config.lines() == LogLines::Minutes
        {
            let time = time(SystemTime::now());
            return match self.config.format {
                LogFormat::Text => format!("{time} {summary}\n"),
                LogFormat::Json => json(&SummaryLine { time, summary: &summary }) + "\n",
            };
        }
        String::new()
    }

    /// Appends lines to the file, or to the node's log if there is none.
    async fn write(&self, text: String) {
        let Some(path) = self.config.file.clone() else {
            let written = spawn_blocking(move || {
                for line in text.lines() {
                    tracing::info!(target: "nsn::access", "{line}");
                }
            });
            // The panic hook has reported a panic.
            let _ = written.await;
            return;
        };
        match spawn_blocking(move || append(&path, &text).map_err(|error| (path, error))).await {
            Ok(Ok(())) => self.problems.clear(PROBLEM),
            Ok(Err((path, error))) => self.problems.report(
                PROBLEM,
                format!("cannot write the access log {}: {error}", path.display()),
                "create its folder for the user of the node, or free some disk space",
            ),
            // The panic hook has reported it.
            Err(_) => {}
        }
    }
}

impl Periods {
    fn new(now: Instant) -> Self {
        let [minute, report] = [(); 2].map(|()| Period { sums: Window::default(), began: now });
        Self { minute, report, halves: 0, half_ends: now + HALF_MINUTE }
    }
}

impl Period {
    /// The summary; `None` if nothing was requested. Begins the next period.
    fn end(&mut self, origin: Option<&Origin>, now: Instant) -> Option<Summary> {
        let sums = mem::take(&mut self.sums);
        let length = now.saturating_duration_since(mem::replace(&mut self.began, now));
        (!sums.is_empty()).then(|| sums.summary(length, |id| name_of(origin, id)))
    }
}

/// Appends text to a file. It is opened each time, at most ten times a second, so that log rotation
/// can move or truncate it at any moment.
fn append(path: &Path, text: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().create(true).append(true).mode(FILE_MODE).open(path)?;
    file.write_all(text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn rotated_file_continues_from_its_beginning() {
        let dir = tempfile::tempdir().unwrap();
        let (path, moved) = (dir.path().join("access.log"), dir.path().join("access.log.1"));
        append(&path, "first\n").unwrap();
        fs::rename(&path, &moved).unwrap();
        append(&path, "second\n").unwrap();
        assert_eq!(fs::read_to_string(&moved).unwrap(), "first\n");
        // As `copytruncate` does.
        fs::File::options().write(true).open(&path).unwrap().set_len(0).unwrap();
        append(&path, "third\n").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "third\n");
    }
}
