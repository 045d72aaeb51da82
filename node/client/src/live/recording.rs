//! A stream on the sender's disk, from which it goes on after a crash and becomes a film.
//!
//! The folder `ADDRESS-STREAM` has these files. Those of b303d338 have the first two.
//!
//! - `stream.mp4`: the init segment and all parts.
//! - `list`: an entry of 55 bytes for each of them, appended after it.
//! - `show.json`: the [`ShowArgs`].
//! - `ended`: empty; no encoder continues the stream.
//! - `film.json`: the id of its film, once a super-node has stored that.
//!
//! What a full disk does not take waits in memory.

use std::{
    collections::{HashMap, VecDeque},
    fs::{self, File},
    io::{self, Read as _},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use codec::{Decode, Encode};
use nsn_live::{
    recorder::Running,
    sender::{first_head, push_part},
};
use nsn_media::segmenter::{Part, Previous, TrackPositions};
use nsn_relay::{
    BlobId,
    content::{MAX_BLOB_LEN, manifest::ShardEntry},
    live::{Head, PartEntry, STREAM_TIMEOUT, entry_of},
};
use nsn_runtime::AccountId;

use super::show::ShowArgs;

const DATA_FILE: &str = "stream.mp4";
const LIST_FILE: &str = "list";
const SHOW_FILE: &str = "show.json";
const ENDED_FILE: &str = "ended";
pub(super) const FILM_ID_FILE: &str = "film.json";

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

const ENTRY_LEN: u64 = 55;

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

        // Only if something is cut, since the time of the last change says whether the stream can go on.
        let data_len = entries.last().map_or(0, Entry::end);
        for (file, len) in [(&self.data, data_len), (&self.list, entries.len() as u64 * ENTRY_LEN)]
        {
            if file.metadata()?.len() > len {
                file.set_len(len)?;
            }
        }
        Ok(entries)
    }
}

pub(super) struct Recording {
    pub(super) folder: PathBuf,
    pub(super) show: Option<ShowArgs>,
    /// Its newest parts.
    pub(super) head: Head,
    /// Without the show.
    pub(super) init_segment: Bytes,
    /// Blobs that are not recorded: the init segment with the show, and what the film adds.
    pub(super) other_blobs: HashMap<BlobId, Bytes>,
    /// `None` until they could be created.
    pub(super) files: Option<Files>,
    /// The init segment first.
    entries: Vec<Entry>,
    indices: HashMap<BlobId, usize>,
    /// The bytes of the last entries, until they are written.
    unwritten: VecDeque<Bytes>,
}

impl Recording {
    /// The ids of the streams of an account that have recordings in `parent`, the oldest first.
    pub(super) fn streams(parent: &Path, account: &AccountId) -> Vec<u64> {
        let prefix = format!("{account}-");
        let stream =
            |entry: fs::DirEntry| entry.file_name().to_str()?.strip_prefix(&prefix)?.parse().ok();
        let mut streams: Vec<u64> =
            fs::read_dir(parent).into_iter().flatten().flatten().filter_map(stream).collect();
        streams.sort_unstable();
        streams
    }

    /// A recording of which nothing is written yet.
    pub(super) fn new(
        parent: &Path,
        account: &AccountId,
        stream: u64,
        show: Option<ShowArgs>,
        init_segment: Bytes,
    ) -> Self {
        let shown = match &show {
            Some(show) => show.public().append_to(&init_segment).into(),
            None => init_segment.clone(),
        };
        let part = PartEntry { shard: entry_of(&init_segment), millis: 0, is_key: false };
        Self {
            folder: parent.join(format!("{account}-{stream}")),
            show,
            head: first_head(account.clone().into(), stream, entry_of(&shown)),
            other_blobs: [(BlobId::of(&shown), shown)].into(),
            files: None,
            entries: vec![Entry { part, video_end: 0, audio_end: 0, offset: 0 }],
            indices: HashMap::new(),
            unwritten: [init_segment.clone()].into(),
            init_segment,
        }
    }

    /// Opens the recording of an earlier run. One without a part is deleted.
    pub(super) fn open(
        parent: &Path,
        account: &AccountId,
        stream: u64,
    ) -> io::Result<Option<Self>> {
        let folder = parent.join(format!("{account}-{stream}"));
        let files = Files::open(&folder)?;
        let entries = files.read_entries()?;
        let Some((first, parts)) = entries.split_first().filter(|(_, parts)| !parts.is_empty())
        else {
            return fs::remove_dir_all(folder).map(|()| None);
        };
        let show = match fs::read(folder.join(SHOW_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            json => Some(serde_json::from_slice(&json?).unwrap_or_else(|_| ShowArgs::unknown())),
        };

        let mut recording = Self::new(parent, account, stream, show, files.locate(first).read()?);
        recording.unwritten.clear();
        recording.files = Some(files);
        recording.head.is_ended = folder.join(ENDED_FILE).exists();
        parts.iter().for_each(|entry| recording.push(*entry));
        Ok(Some(recording))
    }

    /// What an encoder would continue; `None` if the stream is over.
    pub(super) fn running(&self) -> Option<Running> {
        let changed = self.files.as_ref()?.list.metadata().ok()?.modified().ok()?;
        let left = STREAM_TIMEOUT.checked_sub(changed.elapsed().unwrap_or(Duration::ZERO))?;
        let last = self.entries.last().filter(|_| !self.head.is_ended)?;

        let end = TrackPositions {
            video: last.video_end,
            audio: last.audio_end,
            number: self.head.end(),
        };
        Some(Running {
            tracks: Previous { init_segment: self.init_segment.to_vec(), end },
            parts: self.head.end().into(),
            len: self.len(),
            ends_at: Instant::now() + left,
        })
    }

    /// Adds a part in memory.
    pub(super) fn append(&mut self, Part { bytes, millis, is_key, end }: Part) {
        let part = PartEntry { shard: entry_of(&bytes), millis, is_key };
        self.push(Entry { part, video_end: end.video, audio_end: end.audio, offset: self.len() });
        self.unwritten.push_back(bytes.into());
    }

    fn push(&mut self, entry: Entry) {
        self.indices.insert(entry.part.shard.id.into(), self.entries.len());
        self.entries.push(entry);
        push_part(&mut self.head, entry.part);
    }

    /// Writes what is only in memory. After a failure it can be called again.
    pub(super) fn write(&mut self) -> io::Result<()> {
        let files = match &mut self.files {
            Some(files) => files,
            missing => {
                // The show comes first: without it, a later start would publish the recording.
                fs::create_dir_all(&self.folder)?;
                fs::write(self.folder.join(SHOW_FILE), serde_json::to_vec(&self.show)?)?;
                nsn_base::json_file::sync(&self.folder.join(SHOW_FILE))?;
                missing.insert(Files::open(&self.folder)?)
            }
        };
        if self.head.is_ended {
            File::create(self.folder.join(ENDED_FILE))?;
        }

        let first = self.entries.len() - self.unwritten.len();
        for (index, entry) in self.entries.iter().enumerate().skip(first) {
            let Some(bytes) = self.unwritten.front() else { break };
            files.data.write_all_at(bytes, entry.offset)?;
            files.list.write_all_at(&entry.encode(), index as u64 * ENTRY_LEN)?;
            self.unwritten.pop_front();
        }
        Ok(())
    }

    /// Whether it becomes a film file. One that version 0.2.0 began keeps the plain form, and so its id.
    pub(super) fn is_film_file(&self) -> bool {
        self.show.as_ref().is_some_and(|show| show.public().film_file)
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

    pub(super) fn parts(&self) -> Vec<ShardEntry> {
        self.entries.iter().skip(1).map(|entry| entry.part.shard).collect()
    }

    pub(super) fn locate(&self, id: BlobId) -> Option<Location> {
        let Some(&index) = self.indices.get(&id) else {
            return self.other_blobs.get(&id).cloned().map(Location::Memory);
        };
        match index.checked_sub(self.entries.len() - self.unwritten.len()) {
            Some(at) => self.unwritten.get(at).cloned().map(Location::Memory),
            None => Some(self.files.as_ref()?.locate(self.entries.get(index)?)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ACCOUNT: AccountId = AccountId::new([1; 32]);

    fn part(n: u8) -> Part {
        let end = TrackPositions { video: n.into(), audio: 0, number: n.into() };
        Part { bytes: vec![n; 10], millis: 600, is_key: n % 2 == 1, end }
    }

    fn recording(parent: &Path) -> Recording {
        let mut recording =
            Recording::new(parent, &ACCOUNT, 7, Some(ShowArgs::default()), part(0).bytes.into());
        (1..100).for_each(|n| recording.append(part(n)));
        recording
    }

    fn assert_parts(recording: &Recording, last: u8) {
        let read = |part: ShardEntry| recording.locate(part.id.into()).unwrap().read().unwrap();
        assert!(recording.parts().into_iter().map(read).eq((1..=last).map(|n| part(n).bytes)));
    }

    #[test]
    fn recording_cut_anywhere_keeps_its_complete_parts() {
        for (file, len, last) in
            [(DATA_FILE, 995, 98), (LIST_FILE, 70 * ENTRY_LEN + 9, 69), (DATA_FILE, 700, 69)]
        {
            let parent = tempfile::tempdir().unwrap();
            let mut written = recording(parent.path());
            written.write().unwrap();
            assert!(Recording::open(parent.path(), &ACCOUNT, 7).is_err());
            let file = File::options().write(true).open(written.folder.join(file)).unwrap();
            file.set_len(len).unwrap();
            drop(written);

            assert_eq!(Recording::streams(parent.path(), &ACCOUNT), [7]);
            let opened = Recording::open(parent.path(), &ACCOUNT, 7).unwrap().unwrap();
            assert_eq!(opened.running().unwrap().tracks.end, part(last).end);
            assert_eq!(opened.head.gops, u32::from(last - 63) / 2);
            assert_parts(&opened, last);
        }
    }

    #[test]
    fn parts_wait_in_memory_and_the_end_is_noted() {
        let temporary = tempfile::tempdir().unwrap();
        let parent = temporary.path().join("live");
        fs::write(&parent, "no folder").unwrap();
        let mut written = recording(&parent);
        assert!(written.write().is_err());
        assert_eq!(written.unwritten_len(), 1000);
        assert_parts(&written, 99);

        fs::remove_file(&parent).unwrap();
        written.head.is_ended = true;
        written.write().unwrap();
        drop(written);

        let opened = Recording::open(&parent, &ACCOUNT, 7).unwrap().unwrap();
        assert!(opened.running().is_none());
        assert_parts(&opened, 99);
    }
}
