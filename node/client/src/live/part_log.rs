//! The parts of one quality on the sender's disk, in two files of a folder.
//!
//! - `stream.mp4`: the init segment and all parts.
//! - `list`: an entry of 55 bytes for each of them, appended after it.

use std::{
    collections::{HashMap, VecDeque},
    fs::File,
    io::{self, Read as _},
    os::unix::fs::FileExt as _,
    path::Path,
    sync::Arc,
    time::SystemTime,
};

use bytes::Bytes;
use codec::{Decode, Encode};
use nsn_media::segmenter::TrackPositions;
use nsn_relay::{
    BlobId,
    content::MAX_BLOB_LEN,
    live::{PartEntry, entry_of},
};

pub(super) const DATA_FILE: &str = "stream.mp4";
pub(super) const LIST_FILE: &str = "list";

/// An entry of the list, in SCALE.
#[derive(Clone, Copy, Encode, Decode)]
struct Entry {
    part: PartEntry,
    video_end: u64,
    audio_end: u64,
    /// Position in `stream.mp4`.
    #[codec(skip)]
    offset: u64,
}

pub(super) const ENTRY_LEN: u64 = 55;

impl Entry {
    fn end(&self) -> u64 {
        self.offset + u64::from(self.part.shard.len)
    }
}

/// Where a blob is.
#[derive(Clone)]
pub(super) enum Location {
    Memory(Bytes),
    Disk { file: Arc<File>, offset: u64, len: u32 },
}

impl Location {
    pub(super) fn read(&self) -> io::Result<Bytes> {
        self.read_start(u32::MAX)
    }

    /// Reads at least the first box.
    pub(super) fn read_first_box(&self) -> io::Result<Bytes> {
        let header = self.read_start(4)?;
        self.read_start(header.first_chunk().map_or(0, |len| u32::from_be_bytes(*len)))
    }

    fn read_start(&self, max_len: u32) -> io::Result<Bytes> {
        match self {
            Self::Memory(bytes) => Ok(bytes.clone()),
            Self::Disk { file, offset, len } => {
                let mut bytes = vec![0; max_len.min(*len) as usize];
                file.read_exact_at(&mut bytes, *offset).map(|()| bytes.into())
            }
        }
    }
}

#[derive(Clone)]
pub(super) struct Files {
    data: Arc<File>,
    list: Arc<File>,
}

impl Files {
    fn open(folder: &Path) -> io::Result<Self> {
        let open = |name| {
            File::options()
                .read(true)
                .write(true)
                .create(true)
                .truncate(false)
                .open(folder.join(name))
        };
        let list = open(LIST_FILE)?;
        list.try_lock().map_err(|_| io::Error::other("another `nsn-node live` uses it"))?;
        Ok(Self { data: open(DATA_FILE)?.into(), list: list.into() })
    }

    /// Makes the parts so far survive a power failure.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.data.sync_data().and_then(|()| self.list.sync_data())
    }

    fn locate(&self, entry: &Entry) -> Location {
        Location::Disk {
            file: Arc::clone(&self.data),
            offset: entry.offset,
            len: entry.part.shard.len,
        }
    }

    /// Reads the list, and cuts off what a crash has left incomplete.
    fn read_entries(&self) -> io::Result<Vec<Entry>> {
        let mut bytes = Vec::new();
        (&*self.list).read_to_end(&mut bytes)?;
        let mut rest = &*bytes;
        let mut entries: Vec<Entry> = Vec::new();
        while let Ok(entry) = Entry::decode(&mut rest)
            && (1..=MAX_BLOB_LEN).contains(&entry.part.shard.len)
        {
            entries.push(Entry { offset: entries.last().map_or(0, Entry::end), ..entry });
        }

        let is_whole = |entry: &Entry| {
            self.locate(entry).read().is_ok_and(|bytes| entry_of(&bytes) == entry.part.shard)
        };
        entries.truncate(entries.iter().rposition(is_whole).map_or(0, |last| last + 1));

        self.cut_after(&entries)?;
        Ok(entries)
    }

    /// Cuts off what follows these entries.
    fn cut_after(&self, entries: &[Entry]) -> io::Result<()> {
        // Only if something is cut, since the time of the last change says whether the stream can go on.
        let data_len = entries.last().map_or(0, Entry::end);
        for (file, len) in [(&self.data, data_len), (&self.list, entries.len() as u64 * ENTRY_LEN)]
        {
            if file.metadata()?.len() > len {
                file.set_len(len)?;
            }
        }
        Ok(())
    }
}

pub(super) struct PartLog {
    pub(super) init_segment: Bytes,
    /// `None` until they could be created.
    pub(super) files: Option<Files>,
    /// The init segment first.
    entries: Vec<Entry>,
    indices: HashMap<BlobId, usize>,
    /// The bytes of the last entries, until they are written.
    unwritten: VecDeque<Bytes>,
}

impl PartLog {
    /// A log of which nothing is written yet.
    pub(super) fn new(init_segment: Bytes) -> Self {
        let part = PartEntry { shard: entry_of(&init_segment), millis: 0, is_key: false };
        Self {
            files: None,
            entries: vec![Entry { part, video_end: 0, audio_end: 0, offset: 0 }],
            indices: HashMap::new(),
            unwritten: [init_segment.clone()].into(),
            init_segment,
        }
    }

    /// Opens the log of an earlier run; `None` if it has no init segment.
    pub(super) fn open(folder: &Path) -> io::Result<Option<Self>> {
        let files = Files::open(folder)?;
        let entries = files.read_entries()?;
        let Some((first, parts)) = entries.split_first() else { return Ok(None) };

        let mut log = Self::new(files.locate(first).read()?);
        log.unwritten.clear();
        log.files = Some(files);
        parts.iter().for_each(|entry| log.push(*entry));
        Ok(Some(log))
    }

    /// Adds a part in memory.
    pub(super) fn append(&mut self, part: PartEntry, end: TrackPositions, bytes: Bytes) {
        self.push(Entry { part, video_end: end.video, audio_end: end.audio, offset: self.len() });
        self.unwritten.push_back(bytes);
    }

    fn push(&mut self, entry: Entry) {
        self.indices.insert(entry.part.shard.id.into(), self.entries.len());
        self.entries.push(entry);
    }

    /// Writes what is only in memory to an existing folder. After a failure it can be called again.
    pub(super) fn write(&mut self, folder: &Path) -> io::Result<()> {
        let files = match &mut self.files {
            Some(files) => files,
            missing => missing.insert(Files::open(folder)?),
        };

        let first = self.entries.len() - self.unwritten.len();
        for (index, entry) in self.entries.iter().enumerate().skip(first) {
            let Some(bytes) = self.unwritten.front() else { break };
            files.data.write_all_at(bytes, entry.offset)?;
            files.list.write_all_at(&entry.encode(), index as u64 * ENTRY_LEN)?;
            self.unwritten.pop_front();
        }
        Ok(())
    }

    /// Deletes all parts after the first `count`.
    pub(super) fn truncate(&mut self, count: usize) -> io::Result<()> {
        let deleted = self.parts().len().saturating_sub(count);
        self.unwritten.truncate(self.unwritten.len().saturating_sub(deleted));
        self.entries.truncate(count + 1);
        self.indices.retain(|_, index| *index <= count);
        self.files.as_ref().map_or(Ok(()), |files| files.cut_after(&self.entries))
    }

    /// When its last part was written.
    pub(super) fn changed_at(&self) -> Option<SystemTime> {
        self.files.as_ref()?.list.metadata().ok()?.modified().ok()
    }

    /// Where its tracks end.
    pub(super) fn end(&self) -> Option<TrackPositions> {
        let last = self.entries.last()?;
        let number = self.parts().len().try_into().ok()?;
        Some(TrackPositions { video: last.video_end, audio: last.audio_end, number })
    }

    /// Its length in bytes.
    pub(super) fn len(&self) -> u64 {
        self.entries.last().map_or(0, Entry::end)
    }

    /// Bytes that are only in memory.
    pub(super) fn unwritten_len(&self) -> u64 {
        let first = self.entries.get(self.entries.len() - self.unwritten.len());
        first.map_or(0, |entry| self.len() - entry.offset)
    }

    pub(super) fn parts(&self) -> impl ExactSizeIterator<Item = PartEntry> {
        self.entries.iter().skip(1).map(|entry| entry.part)
    }

    pub(super) fn locate(&self, id: BlobId) -> Option<Location> {
        let index = *self.indices.get(&id)?;
        match index.checked_sub(self.entries.len() - self.unwritten.len()) {
            Some(at) => self.unwritten.get(at).cloned().map(Location::Memory),
            None => Some(self.files.as_ref()?.locate(self.entries.get(index)?)),
        }
    }
}
