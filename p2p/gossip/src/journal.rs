//! The journal: the keys and places of the logged messages, on disk.
//!
//! After a restart, peers bring the recent messages again. The journal tells which of them a reader has got before. It is
//! never synced, since its loss only repeats messages.
//!
//! Its two files are series of [`Record`]s in SCALE. When `gossip.journal` is full, it replaces `gossip.journal.old`.

use crate::{Topic, message_key::Key};
use codec::{Decode, Encode};
use std::{
    fs::{self, File},
    io::{self, Read, Write},
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::{sync::mpsc, task::spawn_blocking, time::sleep};

const FILE: &str = "gossip.journal";
const OLD_FILE: &str = "gossip.journal.old";

const RECORD_BYTES: usize = 41;

/// Length at which a file is full, in bytes: two minutes of 1,000 messages a second.
const FULL_BYTES: u64 = 120_000 * RECORD_BYTES as u64;

/// Maximum number of records that wait for the disk. Further ones are dropped.
const MAX_WAITING: usize = 16_384;

/// Time after a write in which records are collected, so that a busy node writes seldom. A crash loses those.
const PAUSE: Duration = Duration::from_millis(5);

/// A message that was appended to a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Record {
    pub(crate) topic: Topic,
    /// The id of the log, and the number of the message in it.
    pub(crate) log: u64,
    pub(crate) number: u64,
    pub(crate) key: Key,
    pub(crate) created_ms: u64,
}

/// The records in a folder, oldest first. What cannot be read is left out.
pub(crate) fn read(folder: &Path) -> Vec<Record> {
    let mut records = Vec::new();
    for name in [OLD_FILE, FILE] {
        let mut bytes = Vec::new();
        let file = File::open(folder.join(name));
        let _ = file.and_then(|file| file.take(2 * FULL_BYTES).read_to_end(&mut bytes));
        let (whole, _) = bytes.as_chunks::<RECORD_BYTES>();
        records.extend(whole.iter().filter_map(|it| Record::decode(&mut it.as_slice()).ok()));
    }
    records
}

fn append(folder: &Path, records: &[Record]) -> io::Result<()> {
    let path = folder.join(FILE);
    match fs::metadata(&path).map(|file| file.len()) {
        // A part of a record would shift all later ones.
        Ok(len) if len >= FULL_BYTES || !len.is_multiple_of(RECORD_BYTES as u64) => {
            fs::rename(&path, folder.join(OLD_FILE))?;
        }
        Ok(_) => {}
        Err(_) => fs::create_dir_all(folder)?,
    }

    let bytes: Vec<u8> = records.iter().flat_map(Encode::encode).collect();
    File::options().create(true).append(true).open(path)?.write_all(&bytes)
}

/// A queue of records, and the task that writes them. That ends when the queue is dropped and empty.
pub(crate) fn writer(folder: PathBuf) -> (mpsc::Sender<Record>, impl Future<Output = ()> + use<>) {
    let (queue, mut waiting) = mpsc::channel(MAX_WAITING);
    let task = async move {
        let mut is_failing = false;
        loop {
            let mut records = Vec::new();
            if waiting.recv_many(&mut records, MAX_WAITING).await == 0 {
                return;
            }

            let target = folder.clone();
            let Ok(result) = spawn_blocking(move || append(&target, &records)).await else {
                return;
            };
            if let Err(error) = &result
                && !is_failing
            {
                tracing::warn!(
                    target: "nsn::gossip",
                    path = %folder.join(FILE).display(),
                    %error,
                    "cannot write the journal; after a restart, readers can get messages again",
                );
            }
            is_failing = result.is_err();
            sleep(PAUSE).await;
        }
    };
    (queue, task)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(number: u64) -> Record {
        Record { topic: Topic::Video, log: 7, number, key: Key([1; 16]), created_ms: 9 }
    }

    #[tokio::test]
    async fn writer_saves_its_queue_before_it_ends() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join("new");
        let (queue, task) = writer(folder.clone());
        queue.try_send(record(1)).unwrap();
        drop(queue);
        task.await;
        assert_eq!(read(&folder), [record(1)]);
    }

    #[test]
    fn part_of_a_record_spoils_no_other() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(FILE), [record(1).encode(), vec![0; 5]].concat()).unwrap();
        append(dir.path(), &[record(2)]).unwrap();
        assert_eq!(read(dir.path()), [record(1), record(2)]);
    }

    #[test]
    fn only_two_files_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        for number in 1..=2 {
            let file = File::options().create(true).append(true).open(dir.path().join(FILE));
            file.unwrap().set_len(FULL_BYTES).unwrap();
            append(dir.path(), &[record(number)]).unwrap();
        }
        let len = |name| fs::metadata(dir.path().join(name)).unwrap().len();
        assert_eq!([len(OLD_FILE), len(FILE)], [FULL_BYTES, RECORD_BYTES as u64]);
    }
}
