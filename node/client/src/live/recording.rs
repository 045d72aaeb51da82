//! A stream on the sender's disk, from which it goes on after a crash and becomes a film.
//!
//! The folder `ADDRESS-STREAM` has `stream.mp4`, with the beginning and all parts, and `list`, with an entry of
//! 55 bytes for each of them. They are appended in this order.

use std::{
    fs::{self, File},
    io::{self, BufReader, Read as _, Write as _},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use codec::{Decode, Encode};
use nsn_media::live::{Ends, Part};
use nsn_relay::{
    content::{MAX_BLOB_LEN, manifest::ShardEntry},
    live::{Head, MAX_PARTS, PartEntry, VERSION, entry_of},
};

/// Limits of a stream: some 14 hours, and less than the chain registers.
const MAX_ENTRIES: usize = 90_000;
const MAX_LEN: u64 = 60 << 30;

/// An entry of the list, in SCALE: the part, and where its pictures and its sound end.
type Entry = (PartEntry, u64, u64);
const ENTRY_LEN: u64 = 55;

/// Where a blob is in a recording.
pub(super) type Place = (Arc<File>, u64, ShardEntry);

/// Reads a blob.
pub(super) fn read((file, offset, shard): &Place) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; shard.len as usize];
    file.read_exact_at(&mut bytes, *offset).map(|()| bytes)
}

pub(super) struct Recording {
    pub(super) folder: PathBuf,
    pub(super) stream: u64,
    data: Arc<File>,
    list: File,
    /// The beginning first, each with its position in `data`.
    entries: Vec<(u64, Entry)>,
}

impl Recording {
    /// The ids of the streams of an account that have recordings in `parent`, the oldest first.
    pub(super) fn streams(parent: &Path, address: &str) -> Vec<u64> {
        let stream = |entry: fs::DirEntry| {
            entry.file_name().to_str()?.strip_prefix(address)?.strip_prefix('-')?.parse().ok()
        };
        let mut streams: Vec<u64> =
            fs::read_dir(parent).into_iter().flatten().flatten().filter_map(stream).collect();
        streams.sort_unstable();
        streams
    }

    /// Opens or creates a recording, without what a crash has left incomplete.
    pub(super) fn open(parent: &Path, address: &str, stream: u64) -> io::Result<Self> {
        let folder = parent.join(format!("{address}-{stream}"));
        fs::create_dir_all(&folder)?;
        let open =
            |name| File::options().read(true).append(true).create(true).open(folder.join(name));
        let (data, mut list, mut bytes) =
            (Arc::new(open("stream.mp4")?), open("list")?, Vec::new());
        list.try_lock().map_err(|_| io::Error::other("another `nsn-node live` uses it"))?;
        list.read_to_end(&mut bytes)?;
        let (mut recording, mut rest) =
            (Self { folder, stream, data, list, entries: Vec::new() }, &*bytes);
        while let Ok(
            entry @ (PartEntry { shard: ShardEntry { len: 1..=MAX_BLOB_LEN, .. }, .. }, ..),
        ) = Entry::decode(&mut rest)
        {
            recording.entries.push((recording.len(), entry));
        }
        let is_damaged =
            |place: Place| !read(&place).is_ok_and(|bytes| entry_of(&bytes) == place.2);
        while recording.places().next_back().is_some_and(is_damaged) {
            recording.entries.pop();
        }
        // Only if something is cut, since the time of the last change says whether the stream can go on.
        for (file, len) in [
            (&*recording.data, recording.len()),
            (&recording.list, recording.entries.len() as u64 * ENTRY_LEN),
        ] {
            if file.metadata()?.len() > len {
                file.set_len(len)?;
            }
        }
        Ok(recording)
    }

    /// Adds the beginning, or a part.
    pub(super) fn append(&mut self, Part { bytes, millis, is_key, ends }: &Part) -> io::Result<()> {
        let entry = (
            PartEntry { shard: entry_of(bytes), millis: *millis, is_key: *is_key },
            ends.pictures,
            ends.sound,
        );
        (&*self.data).write_all(bytes)?;
        self.list.write_all(&entry.encode())?;
        self.entries.push((self.len(), entry));
        Ok(())
    }

    /// Makes the parts so far survive a power failure.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.data.sync_data().and_then(|()| self.list.sync_data())
    }

    /// The beginning and all parts.
    pub(super) fn places(&self) -> impl DoubleEndedIterator<Item = Place> {
        self.entries
            .iter()
            .map(|(offset, (part, ..))| (Arc::clone(&self.data), *offset, part.shard))
    }

    pub(super) fn len(&self) -> u64 {
        self.entries.last().map_or(0, |(offset, (part, ..))| offset + u64::from(part.shard.len))
    }

    pub(super) fn is_full(&self) -> bool {
        self.entries.len() >= MAX_ENTRIES || self.len() >= MAX_LEN
    }

    pub(super) fn ends(&self) -> Ends {
        let number = u32::try_from(self.entries.len().saturating_sub(1)).unwrap_or(0);
        self.entries
            .last()
            .map(|&(_, (_, pictures, sound))| Ends { pictures, sound, number })
            .unwrap_or_default()
    }

    /// Time since the last part.
    pub(super) fn idle_time(&self) -> Duration {
        let changed =
            self.list.metadata().and_then(|it| it.modified()).unwrap_or(SystemTime::UNIX_EPOCH);
        changed.elapsed().unwrap_or_default()
    }

    /// A head with the newest parts, without its time. `None` if there is no part.
    pub(super) fn head(&self, channel: [u8; 32]) -> Option<Head> {
        let ((_, (beginning, ..)), parts) =
            self.entries.split_first().filter(|(_, parts)| !parts.is_empty())?;
        let (older, newest) = parts.split_at(parts.len().saturating_sub(MAX_PARTS));
        Some(Head {
            version: VERSION,
            channel,
            stream: self.stream,
            time: 0,
            is_ended: false,
            beginning: beginning.shard,
            first: older.len().try_into().ok()?,
            groups: older.iter().filter(|(_, (part, ..))| part.is_key).count().try_into().ok()?,
            parts: newest.iter().map(|(_, (part, ..))| *part).collect(),
            film: None,
        })
    }

    /// What precedes the recording in its film.
    pub(super) fn index(&self) -> Result<Vec<u8>, nsn_media::Error> {
        nsn_media::index_of_fragments(&mut BufReader::new(File::open(
            self.folder.join("stream.mp4"),
        )?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recording_cut_anywhere_keeps_its_complete_parts() {
        let parent = tempfile::tempdir().unwrap();
        let open = || Recording::open(parent.path(), "A", 7).unwrap();
        let part = |n: u8| Part {
            bytes: vec![n; 10],
            millis: 600,
            is_key: n % 2 == 1,
            ends: Ends { pictures: n.into(), sound: 0, number: n.into() },
        };
        for (file, len, last) in
            [("stream.mp4", 995, 98), ("list", 70 * ENTRY_LEN + 9, 69), ("stream.mp4", 700, 69)]
        {
            let mut recording = open();
            let next = u8::try_from(recording.places().count()).unwrap();
            (next..100).for_each(|n| recording.append(&part(n)).unwrap());
            assert!(Recording::open(parent.path(), "A", 7).is_err());
            File::options()
                .write(true)
                .open(recording.folder.join(file))
                .unwrap()
                .set_len(len)
                .unwrap();
            drop(recording);
            let (recording, kept) = (open(), u32::from(last));
            let head = recording.head([0; 32]).unwrap();
            assert_eq!(
                (recording.ends(), head.end(), head.groups),
                (part(last).ends, kept, (kept - 63) / 2)
            );
            assert!(
                recording
                    .places()
                    .zip(0..)
                    .all(|(place, n)| read(&place).unwrap() == part(n).bytes)
            );
        }
        assert_eq!(Recording::streams(parent.path(), "A"), [7]);
    }
}
