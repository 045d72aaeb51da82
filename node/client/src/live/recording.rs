//! A stream on the sender's disk, from which it goes on after a crash and becomes a film.
//!
//! The folder `ADDRESS-STREAM` has these files. Those of b303d338 have the first two.
//!
//! - `stream.mp4` and `list`: the [`PartLog`] of the first quality.
//! - `show.json`: the [`ShowArgs`].
//! - `ended`: empty; no encoder continues the stream.
//! - `film.json`: the id of its film, once a super-node has stored that.
//! - `quality-NUMBER`: a [`QualityRecording`] for each further quality.
//!
//! What a full disk does not take waits in memory.

use std::{
    collections::HashMap,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use bytes::Bytes;
use nsn_live::{
    recorder::Running,
    sender::{first_head, push_part},
};
use nsn_media::segmenter::{Part, Previous};
use nsn_relay::{
    BlobId,
    content::manifest::ShardEntry,
    live::{Head, PartEntry, STREAM_TIMEOUT, entry_of},
};
use nsn_runtime::AccountId;

use super::{
    part_log::{Location, PartLog},
    quality::QualityRecording,
    show::ShowArgs,
};

const SHOW_FILE: &str = "show.json";
const ENDED_FILE: &str = "ended";
pub(super) const FILM_ID_FILE: &str = "film.json";

pub(super) struct Recording {
    pub(super) folder: PathBuf,
    pub(super) show: Option<ShowArgs>,
    /// Its newest parts.
    pub(super) head: Head,
    /// Blobs that are not recorded: the init segment with the show, and what the film adds.
    pub(super) other_blobs: HashMap<BlobId, Bytes>,
    /// The first quality. Its init segment has no show.
    pub(super) log: PartLog,
    pub(super) further: Vec<QualityRecording>,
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
        let folder = parent.join(format!("{account}-{stream}"));
        let head = first_head(account.clone().into(), stream, entry_of(&shown));

        let offered = (1..=u8::MAX).zip(show.iter().flat_map(|show| &show.offered));
        let further = offered.map(|(number, quality)| {
            QualityRecording::new(&folder, head.clone(), number, *quality)
        });
        Self {
            further: further.collect(),
            folder,
            show,
            head,
            other_blobs: [(BlobId::of(&shown), shown)].into(),
            log: PartLog::new(init_segment),
        }
    }

    /// Opens the recording of an earlier run. One without a part is deleted.
    pub(super) fn open(
        parent: &Path,
        account: &AccountId,
        stream: u64,
    ) -> io::Result<Option<Self>> {
        let folder = parent.join(format!("{account}-{stream}"));
        let Some(log) = PartLog::open(&folder)?.filter(|log| log.parts().len() > 0) else {
            return fs::remove_dir_all(folder).map(|()| None);
        };
        let show = match fs::read(folder.join(SHOW_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            json => Some(serde_json::from_slice(&json?).unwrap_or_else(|_| ShowArgs::unknown())),
        };

        let mut recording = Self::new(parent, account, stream, show, log.init_segment.clone());
        recording.head.is_ended = folder.join(ENDED_FILE).exists();
        log.parts().for_each(|part| push_part(&mut recording.head, part));
        for further in &mut recording.further {
            // The stream goes on without a quality that cannot be read.
            let _ = further.open(log.parts().len());
        }

        recording.log = log;
        Ok(Some(recording))
    }

    /// What an encoder would continue; `None` if the stream is over.
    pub(super) fn running(&self) -> Option<Running> {
        let changed = self.log.changed_at()?;
        let left = STREAM_TIMEOUT.checked_sub(changed.elapsed().unwrap_or(Duration::ZERO))?;
        let end = self.log.end().filter(|_| !self.head.is_ended)?;

        Some(Running {
            tracks: Previous { init_segment: self.log.init_segment.to_vec(), end },
            parts: self.head.end().into(),
            len: self.log.len(),
            ends_at: Instant::now() + left,
        })
    }

    /// Adds a part in memory.
    pub(super) fn append(&mut self, Part { bytes, millis, is_key, end }: Part) {
        let part = PartEntry { shard: entry_of(&bytes), millis, is_key };
        self.log.append(part, end, bytes.into());
        push_part(&mut self.head, part);
    }

    /// Writes what is only in memory. After a failure it can be called again.
    ///
    /// If the disk is full, further qualities free their space. Those of an ended stream stay for its film.
    pub(super) fn write(&mut self) -> io::Result<()> {
        match self.write_first_quality() {
            Err(error) if !self.head.is_ended && !self.further.is_empty() => {
                self.further.iter_mut().for_each(|further| further.give_up_disk(&error));
                self.write_first_quality()
            }
            written => written,
        }
    }

    fn write_first_quality(&mut self) -> io::Result<()> {
        if self.log.files.is_none() {
            // The show comes first: without it, a later start would publish the recording.
            fs::create_dir_all(&self.folder)?;
            fs::write(self.folder.join(SHOW_FILE), serde_json::to_vec(&self.show)?)?;
            nsn_base::json_file::sync(&self.folder.join(SHOW_FILE))?;
        }
        if self.head.is_ended {
            File::create(self.folder.join(ENDED_FILE))?;
        }

        self.log.write(&self.folder)
    }

    /// Whether it becomes a film file. One that version 0.2.0 began keeps the plain form, and so its id.
    pub(super) fn is_film_file(&self) -> bool {
        self.show.as_ref().is_some_and(|show| show.public().film_file)
    }

    /// Bytes per second that it adds to the disk.
    pub(super) fn disk_rate(&self) -> u64 {
        self.head.rate() + self.further.iter().map(QualityRecording::disk_rate).sum::<u64>()
    }

    /// Bytes that wait in memory for a full disk.
    pub(super) fn unwritten_len(&self) -> u64 {
        self.log.unwritten_len()
    }

    pub(super) fn parts(&self) -> Vec<ShardEntry> {
        self.log.parts().map(|part| part.shard).collect()
    }

    pub(super) fn locate(&self, id: BlobId) -> Option<Location> {
        self.log
            .locate(id)
            .or_else(|| self.other_blobs.get(&id).cloned().map(Location::Memory))
            .or_else(|| self.further.iter().find_map(|further| further.locate(id)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::live::part_log::{DATA_FILE, ENTRY_LEN, LIST_FILE};
    use nsn_media::segmenter::TrackPositions;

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
