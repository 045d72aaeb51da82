//! A further quality on the sender's disk: a [`PartLog`] in the folder `quality-NUMBER` of its recording.
//!
//! A film takes only complete qualities. So after a pause, or when the disk is full, the log gets no further parts,
//! and viewers get the newest ones from memory.

use std::{
    collections::VecDeque,
    fs, io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use nsn_live::{
    qualities::{Place, name},
    sender::push_part,
    show::Quality,
};
use nsn_media::segmenter::Part;
use nsn_relay::{
    BlobId,
    content::manifest::ShardEntry,
    live::{Head, MAX_PARTS, PartEntry, entry_of},
};

use super::part_log::{Files, Location, PartLog};
use crate::print_remark;

/// Number of parts in memory. A super-node may still fetch those of a head that is some seconds old.
const RECENT_PARTS: usize = MAX_PARTS + 16;

/// A part in memory.
struct RecentPart {
    id: BlobId,
    bytes: Bytes,
}

/// What a film needs of a complete quality.
pub(super) struct CompleteQuality {
    pub(super) init_segment: Bytes,
    pub(super) parts: Vec<ShardEntry>,
    pub(super) files: Files,
}

pub(super) struct QualityRecording {
    pub(super) number: u8,
    pub(super) quality: Quality,
    folder: PathBuf,
    head: Head,
    /// `None` until it has an init segment.
    log: Option<PartLog>,
    /// Whether the log gets further parts.
    is_recorded: bool,
    recent: VecDeque<RecentPart>,
}

impl QualityRecording {
    /// A quality without parts, of the recording in `parent` that has this first head.
    pub(super) fn new(parent: &Path, head: Head, number: u8, quality: Quality) -> Self {
        let folder = parent.join(format!("quality-{number}"));
        Self {
            number,
            quality,
            folder,
            head,
            log: None,
            is_recorded: true,
            recent: VecDeque::new(),
        }
    }

    /// Reads what an earlier run has recorded. A crash may have left more than the first quality's `max_parts`.
    pub(super) fn open(&mut self, max_parts: usize) -> io::Result<()> {
        let Some(mut log) = PartLog::open(&self.folder)? else { return Ok(()) };
        log.truncate(max_parts)?;

        self.head.init_segment = entry_of(&log.init_segment);
        log.parts().for_each(|part| push_part(&mut self.head, part));
        self.log = Some(log);
        Ok(())
    }

    /// Sets the init segment, unless there is one.
    pub(super) fn begin(&mut self, init_segment: Bytes) {
        if self.log.is_none() {
            self.head.init_segment = entry_of(&init_segment);
            self.log = Some(PartLog::new(init_segment));
            self.write();
        }
    }

    pub(super) fn append(&mut self, place: Place, Part { bytes, millis, is_key, end }: Part) {
        // The earlier parts stay until the disk is full. Deleting gigabytes would hold up the first quality.
        if place.number != self.head.end() {
            self.is_recorded = false;
        }

        let Some(log) = &mut self.log else { return };
        let bytes = Bytes::from(bytes);
        let part = PartEntry { shard: entry_of(&bytes), millis, is_key };
        if self.is_recorded {
            log.append(part, end, bytes.clone());
            self.write();
        }

        if self.recent.len() == RECENT_PARTS {
            self.recent.pop_front();
        }
        self.recent.push_back(RecentPart { id: part.shard.id.into(), bytes });
        place.add_to(&mut self.head, part);
    }

    pub(super) const fn end(&mut self) {
        self.head.is_ended = true;
    }

    /// Frees its space on a disk that has failed with this error.
    pub(super) fn give_up_disk(&mut self, error: &io::Error) {
        if self.is_recorded {
            print_remark(format_args!(
                "cannot write the recording: {error}; {} goes on without one",
                name(self.quality)
            ));
        }

        self.is_recorded = false;
        if let Some(log) = &mut self.log {
            // What stays is incomplete, and is deleted with the recording.
            let _ = log.truncate(0);
        }
    }

    /// Frees the parts in memory, once viewers have moved on to another stream.
    pub(super) fn clear_memory(&mut self) {
        self.recent.clear();
    }

    /// Its head, once it has a part.
    pub(super) fn head(&self) -> Option<&Head> {
        Some(&self.head).filter(|head| !head.parts.is_empty())
    }

    pub(super) fn init_segment(&self) -> Option<&Bytes> {
        self.log.as_ref().map(|log| &log.init_segment)
    }

    /// Bytes per second that it adds to the disk.
    pub(super) fn disk_rate(&self) -> u64 {
        if self.is_recorded { self.head.rate() } else { 0 }
    }

    /// What a film needs of it, if it is a video and has this number of parts.
    pub(super) fn complete(&self, part_count: usize) -> Option<CompleteQuality> {
        let log = self
            .log
            .as_ref()
            .filter(|log| self.quality.has_video() && log.parts().len() == part_count)?;
        Some(CompleteQuality {
            init_segment: log.init_segment.clone(),
            parts: log.parts().map(|part| part.shard).collect(),
            files: log.files.clone()?,
        })
    }

    pub(super) fn locate(&self, id: BlobId) -> Option<Location> {
        let log = self.log.as_ref()?;
        if id == BlobId::from(self.head.init_segment.id) {
            return Some(Location::Memory(log.init_segment.clone()));
        }

        let recent = self.recent.iter().find(|part| part.id == id);
        recent.map(|part| Location::Memory(part.bytes.clone())).or_else(|| log.locate(id))
    }

    fn write(&mut self) {
        let Some(log) = &mut self.log else { return };
        if let Err(error) = fs::create_dir_all(&self.folder).and_then(|()| log.write(&self.folder))
        {
            self.give_up_disk(&error);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nsn_live::sender::first_head;

    fn quality(parent: &Path) -> QualityRecording {
        let head = first_head([1; 32], 7, entry_of(b"first"));
        QualityRecording::new(parent, head, 1, Quality { width: 640, height: 360, bit_rate: 1 })
    }

    fn record(quality: &mut QualityRecording, numbers: std::ops::Range<u8>) {
        quality.begin(vec![numbers.start].into());
        for n in numbers {
            let part = Part { bytes: vec![n; 10], is_key: true, ..Part::default() };
            quality.append(Place { number: n.into(), gops: n.into() }, part);
        }
    }

    fn assert_serves_its_head(quality: &QualityRecording) {
        for blob in quality.head().unwrap().blobs_from(0) {
            assert_eq!(entry_of(&quality.locate(blob.id.into()).unwrap().read().unwrap()), blob);
        }
    }

    #[test]
    fn restart_keeps_the_init_segment_and_a_gap_ends_the_recording() {
        let parent = tempfile::tempdir().unwrap();
        record(&mut quality(parent.path()), 0..100);

        let mut opened = quality(parent.path());
        opened.open(98).unwrap();
        record(&mut opened, 98..110);
        assert_eq!(opened.complete(110).unwrap().init_segment, [0][..]);
        assert!(opened.complete(111).is_none());
        assert_serves_its_head(&opened);

        record(&mut opened, 120..130);
        assert_eq!(opened.head().unwrap().first, 120);
        assert!(opened.complete(130).is_none());
        assert_eq!(fs::read(opened.folder.join("stream.mp4")).unwrap().len(), 1 + 110 * 10);

        opened.give_up_disk(&io::ErrorKind::StorageFull.into());
        assert_eq!(fs::read(opened.folder.join("stream.mp4")).unwrap(), [0]);
        assert_serves_its_head(&opened);
    }

    #[test]
    fn quality_without_a_disk_goes_on_in_bounded_memory() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut unrecorded = quality(file.path());
        record(&mut unrecorded, 0..200);

        assert_serves_its_head(&unrecorded);
        assert!(unrecorded.complete(200).is_none());
        assert!(unrecorded.locate(BlobId::of(&[100; 10])).is_none());
    }
}
