//! Writes the peer book periodically, outside the driver's task.

use super::{Book, BookFile, Config, FILE};
use crate::json_file;
use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};
use tokio::task::{JoinHandle, spawn_blocking};

/// Writes `peers.json`: one write at a time, and at most one per `save_every`.
pub(crate) struct BookWriter {
    path: PathBuf,
    interval: Duration,
    next: Instant,
    writing: Option<JoinHandle<()>>,
}

impl BookWriter {
    pub(crate) fn new(folder: &Path, config: &Config, now: Instant) -> Self {
        let (path, interval) = (folder.join(FILE), config.save_every);
        Self { path, interval, next: now + interval, writing: None }
    }

    /// Reads the file on a blocking thread. Returns an empty book if the file is missing or
    /// corrupt.
    pub(crate) async fn read(folder: &Path) -> BookFile {
        json_file::load(folder.join(FILE)).await
    }

    /// Starts a write if one is due and the previous one has completed.
    pub(crate) fn on_tick(&mut self, book: &mut Book, now: Instant) {
        let busy = self.writing.as_ref().is_some_and(|task| !task.is_finished());
        if now < self.next || busy {
            return;
        }
        if let Some(saved) = book.take_changes() {
            self.next = now + self.interval;
            self.writing = Some(self.write(saved));
        }
    }

    /// Writes unsaved changes and waits for completion.
    pub(crate) async fn finish(mut self, book: &mut Book) {
        if let Some(task) = self.writing.take() {
            // A failed write has logged its error.
            let _ = task.await;
        }
        if let Some(saved) = book.take_changes() {
            let _ = self.write(saved).await;
        }
    }

    fn write(&self, saved: BookFile) -> JoinHandle<()> {
        let path = self.path.clone();
        spawn_blocking(move || {
            if let Err(error) = json_file::write(&path, &saved) {
                tracing::warn!(
                    target: "nsn::overlay",
                    path = %path.display(),
                    %error,
                    "cannot save the peer book; new peers will be forgotten on restart",
                );
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::tests::{addr, book, connect, peer},
        *,
    };
    use std::fs;

    #[tokio::test]
    async fn writes_once_per_interval_and_at_the_end() {
        let dir = tempfile::tempdir().unwrap();
        let (config, now, mut book) = (Config::default(), Instant::now(), book(10, 100));
        let mut writer = BookWriter::new(dir.path(), &config, now);
        let written = || fs::read_to_string(dir.path().join(FILE)).unwrap_or_default();
        connect(&mut book, 1, 1, true, &[], 1);
        writer.on_tick(&mut book, now + config.save_every - Duration::from_millis(1));
        assert!(writer.writing.is_none(), "not yet");
        writer.on_tick(&mut book, now + config.save_every);
        writer.writing.take().unwrap().await.unwrap();
        assert!(written().contains(&peer(1).to_string()));

        connect(&mut book, 2, 1, false, &[addr(1, 1)], 2);
        writer.on_tick(&mut book, now + config.save_every + Duration::from_secs(1));
        assert!(writer.writing.is_none(), "once in an interval");
        writer.finish(&mut book).await;
        assert!(written().contains(&peer(2).to_string()));
        assert_eq!(BookWriter::read(dir.path()).await.len(), 2);
    }

    #[tokio::test]
    async fn unwritable_folder_only_loses_the_file() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("file"), "").unwrap();
        let folder = dir.path().join("file/under");
        let mut book = book(10, 100);
        connect(&mut book, 1, 1, true, &[], 1);
        let writer = BookWriter::new(&folder, &Config::default(), Instant::now());
        writer.finish(&mut book).await;
        assert_eq!(book.len(), 1);
        assert_eq!(BookWriter::read(&folder).await.len(), 0);
    }
}
