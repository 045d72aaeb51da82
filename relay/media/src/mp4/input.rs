//! The samples of an MP4 file, from the tables of its index and from its fragments, each at its time
//! in the film.

use crate::{
    Error,
    fields::Fields,
    mp4::{
        boxes::{BoxType, Boxes, FileBoxes, HEADER, boxed, find, is_mp4, read_at},
        edits::Edit,
        movie::{Track, TrackKind},
        quicktime,
        sample_entry::with_apple_tag,
    },
};
use std::{
    io::{Read, Seek},
    iter::repeat_n,
    time::Duration,
};

/// Maximum number of pictures and sound frames in a file: more than a day with three sound tracks.
pub(crate) const MAX_SAMPLES: usize = 20_000_000;

/// Number of sound frames that a decoder needs before the first one that is heard: 80 ms of Opus.
const PREROLL: usize = 4;

/// Set in the flags of a sample that can only be decoded after others.
pub(crate) const NON_SYNC: u32 = 0x1_0000;

/// The pictures and the sound of an MP4 file.
#[derive(Debug)]
pub struct Input {
    /// Maximum number of samples in all streams.
    max_samples: usize,
    /// The first video track, then all sound tracks; never empty.
    pub(crate) streams: Vec<Stream>,
    /// Number of tracks with further pictures or with text.
    pub(crate) left_out: usize,
    /// Codecs of the sound tracks of a QuickTime file that MP4 cannot take over.
    pub(crate) left_out_codecs: Vec<String>,
    pub(crate) has_chapters: bool,
}

/// A track with its samples.
#[derive(Debug)]
pub(crate) struct Stream {
    /// Number of its file.
    pub(crate) file: usize,
    pub(crate) track: Track,
    /// Payload of its `trak` box.
    pub(crate) trak: Vec<u8>,
    /// In the order in which they are decoded.
    pub(crate) samples: Vec<Sample>,
    edit: Edit,
}

/// A picture, or a piece of sound.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    /// Position in the original file.
    pub(crate) position: u64,
    pub(crate) len: u32,
    /// Time in the film at which it is decoded, and its duration, in units of the track.
    pub(crate) start: i64,
    pub(crate) duration: u32,
    /// Time between decoding and showing it; a signed number.
    pub(crate) offset: u32,
    pub(crate) is_sync: bool,
}

impl Input {
    /// Reads the index and the headers of all fragments. [Pieces](crate::Piece) name the file by
    /// `number`.
    ///
    /// # Errors
    /// The file cannot be read, is no complete MP4 or QuickTime file, is encrypted, or has an edit list that joins
    /// several parts or changes the speed.
    pub fn read<F: Read + Seek>(file: &mut F, number: usize) -> Result<Self, Error> {
        Self::read_limited(file, number, MAX_SAMPLES)
    }

    /// Like [`Self::read`], for at most `max_samples` pictures and sound frames, which take 32 bytes each.
    ///
    /// # Errors
    /// As for [`Self::read`], or if there are more.
    pub fn read_limited<F: Read + Seek>(
        file: &mut F,
        number: usize,
        max_samples: usize,
    ) -> Result<Self, Error> {
        match Self::read_boxes(file, number, max_samples) {
            Err(Error::Damaged) if !is_mp4(&read_at(file, 0, HEADER as u64)?) => Err(Error::Format),
            read => read,
        }
    }

    fn read_boxes<F: Read + Seek>(
        file: &mut F,
        number: usize,
        max_samples: usize,
    ) -> Result<Self, Error> {
        let mut boxes = FileBoxes::new(file)?;
        let mut is_quicktime = false;
        let moov = loop {
            let found = boxes.next_box()?.ok_or(Error::Damaged)?;
            match &found.kind {
                b"ftyp" => is_quicktime = boxes.read(&found)?.starts_with(b"qt  "),
                b"moov" => break boxes.read(&found)?,
                _ => {}
            }
        };

        let mut input = match is_quicktime {
            true => Self::of_quicktime_index(&moov, number, max_samples)?,
            false => Self::of_index(&moov, number, max_samples)?,
        };
        if let Some(extends) = find(&moov, &[b"mvex"]) {
            while let Some(found) = boxes.next_box()? {
                if found.kind == *b"moof" {
                    let moof = boxes.read(&found)?;
                    input.add_fragment(&moof, found.start, extends).ok_or(Error::Damaged)?;
                }
            }
            input.begin_at_zero();
        }
        input.trimmed(boxes.len)
    }

    /// Leaves out what is not played. Fails unless all samples are within the `file_len` bytes.
    pub(crate) fn trimmed(mut self, file_len: u64) -> Result<Self, Error> {
        for Stream { samples, edit, .. } in &mut self.streams {
            if samples.iter().any(|sample| sample.end() > file_len) {
                return Err(Error::Damaged);
            }
            let last = samples.iter().rposition(|it| edit.end.is_none_or(|end| it.shown() < end));
            samples.truncate(last.map_or(0, |last| last + 1));
        }
        self.streams.retain(|stream| !stream.samples.is_empty());
        self.leave_out_beginning().ok_or(Error::Damaged)?;
        Ok(self)
    }

    /// Time at which its first track ends.
    pub fn duration(&self) -> Duration {
        let micros = self.streams.first().map_or(0, |main| main.micros(main.end()));
        Duration::from_micros(micros.try_into().unwrap_or(0))
    }

    /// Whether it has pictures.
    pub fn has_video(&self) -> bool {
        self.streams.iter().any(Stream::is_video)
    }

    /// Whether it has sound.
    pub fn has_sound(&self) -> bool {
        self.sounds().next().is_some()
    }

    pub(crate) fn sounds(&self) -> impl Iterator<Item = &Stream> {
        self.streams.iter().filter(|stream| !stream.is_video())
    }

    /// Reads a payload of `moov` in a QuickTime file. Fails if all of its sound would be lost.
    fn of_quicktime_index(moov: &[u8], file: usize, max_samples: usize) -> Result<Self, Error> {
        let mut converted = Vec::new();
        let mut left_out_codecs = Vec::new();
        for child in Boxes(moov) {
            let Some(track) = Track::parse(child.payload).filter(|_| child.kind == *b"trak") else {
                converted.extend(child.whole);
                continue;
            };
            match quicktime::to_mp4(child.payload) {
                Err(Error::QuickTimeSound) => left_out_codecs.push(track.codec.name),
                trak => converted.extend(boxed(b"trak", &[&trak?])?),
            }
        }

        let input = Self::of_index(&converted, file, max_samples)?;
        if !input.has_sound() && !left_out_codecs.is_empty() {
            return Err(Error::QuickTimeSound);
        }
        Ok(Self { left_out_codecs, ..input })
    }

    /// Reads a payload of `moov`.
    pub(crate) fn of_index(moov: &[u8], file: usize, max_samples: usize) -> Result<Self, Error> {
        let has_chapter_track =
            Boxes(moov).any(|it| find(it.payload, &[b"tref", b"chap"]).is_some());
        let has_chapters = has_chapter_track || find(moov, &[b"udta", b"chpl"]).is_some();
        let mut input = Self {
            streams: Vec::new(),
            left_out: 0,
            left_out_codecs: Vec::new(),
            has_chapters,
            max_samples,
        };

        for trak in Boxes(moov).filter(|child| child.kind == *b"trak").map(|child| child.payload) {
            let trak = &*with_apple_tag(trak);
            let Some(track) = Track::parse(trak) else {
                let handler = find(trak, &[b"mdia", b"hdlr"]).and_then(|it| it.get(8..12));
                let has_subtitles = matches!(handler, Some(b"sbtl" | b"subt" | b"subp" | b"clcp"))
                    || (matches!(handler, Some(b"text")) && !has_chapter_track);
                input.left_out += usize::from(has_subtitles);
                continue;
            };
            let is_video = track.kind == TrackKind::Video;
            if is_video && input.streams.first().is_some_and(Stream::is_video) {
                input.left_out += 1;
                continue;
            }
            let tables = find(trak, &[b"mdia", b"minf", b"stbl"]).ok_or(Error::Damaged)?;
            if track.is_encrypted {
                return Err(Error::Encrypted);
            }
            let edit = Edit::parse(moov, trak, track.timescale)?;
            let samples = read_tables(tables, edit.offset, input.room());
            let samples = samples.filter(|_| track.timescale > 0).ok_or(Error::Damaged)?;
            let at = if is_video { 0 } else { input.streams.len() };
            input.streams.insert(at, Stream { file, track, trak: trak.to_vec(), samples, edit });
        }
        Ok(input)
    }

    /// Number of samples that may still be added.
    fn room(&self) -> usize {
        self.max_samples
            .saturating_sub(self.streams.iter().map(|stream| stream.samples.len()).sum())
    }

    /// Adds the samples in a payload of `moof`, whose box begins at `start`. `extends` is the payload of
    /// `mvex`.
    pub(crate) fn add_fragment(&mut self, moof: &[u8], start: u64, extends: &[u8]) -> Option<()> {
        // Unless a track names a position, its data follows that of the one before.
        let mut position = start;
        for part in Boxes(moof).filter(|child| child.kind == *b"traf").map(|child| child.payload) {
            let mut header = Fields(find(part, &[b"tfhd"])?);
            let (present, id) = (header.u32()?, header.u32()?);
            let base = match present {
                _ if present & 1 != 0 => header.u64()?,
                _ if present & 0x2_0000 != 0 => start,
                _ => position,
            };
            // Description, duration, length and flags of samples that do not state their own.
            let mut all = Boxes(extends).filter(|child| child.kind == *b"trex");
            let mut track = all.find_map(|child| {
                let mut fields = Fields(child.payload.get(4..)?);
                (fields.u32()? == id).then_some(fields)
            })?;
            let mut defaults = [0; 4];
            for (value, flag) in defaults.iter_mut().zip([2, 8, 0x10, 0x20]) {
                *value = track.u32()?;
                if present & flag != 0 {
                    *value = header.u32()?;
                }
            }
            let (mut samples, room) = (Vec::new(), self.room());
            position = base;
            for run in Boxes(part).filter(|child| child.kind == *b"trun") {
                read_run(Fields(run.payload), defaults, base, &mut position, room, &mut samples)?;
            }
            if let Some(stream) = self.streams.iter_mut().find(|stream| stream.track.id == id) {
                stream.append(samples, find(part, &[b"tfdt"]))?;
            }
        }
        Some(())
    }

    /// Moves a recording whose fragments count from an earlier time to 0. Its edit lists state no end.
    pub(crate) fn begin_at_zero(&mut self) {
        let starts =
            self.streams.iter().filter_map(|it| Some(it.micros(it.samples.first()?.start)));
        let begin = starts.min().unwrap_or(0).max(0);
        for stream in &mut self.streams {
            let begin = stream.units(begin);
            stream.samples.iter_mut().for_each(|it| it.start = it.start.saturating_sub(begin));
            stream.edit.end = None;
        }
    }

    /// Leaves out what is decoded before the complete picture that the beginning of the film needs.
    /// `None` without a track.
    fn leave_out_beginning(&mut self) -> Option<()> {
        let main = self.streams.first()?;
        let needed = main.samples.iter().rfind(|sample| sample.is_sync && sample.shown() <= 0);
        let begin = needed.map_or(i64::MIN, |sample| main.micros(sample.start));
        for stream in &mut self.streams {
            let before = stream.samples.partition_point(|it| stream.micros(it.start) < begin);
            stream
                .samples
                .drain(..before.saturating_sub(if stream.is_video() { 0 } else { PREROLL }));
        }
        Some(())
    }
}

impl Stream {
    pub(crate) fn is_video(&self) -> bool {
        self.track.kind == TrackKind::Video
    }

    /// Time in the film at which the first sample is decoded.
    pub(crate) fn start(&self) -> i64 {
        self.samples.first().map_or(0, |first| first.start)
    }

    /// Time in the film at which the track ends.
    pub(crate) fn end(&self) -> i64 {
        let ends = self.samples.iter().map(|it| it.shown().saturating_add(it.duration.into()));
        ends.max().unwrap_or(0).min(self.edit.end.unwrap_or(i64::MAX))
    }

    /// Converts units of the track to microseconds, rounded down.
    pub(crate) fn micros(&self, units: i64) -> i64 {
        scale(units, 1_000_000, self.track.timescale)
    }

    /// Converts microseconds to units of the track, rounded down.
    pub(crate) fn units(&self, micros: i64) -> i64 {
        scale(micros, self.track.timescale, 1_000_000)
    }

    /// Adds the samples of a fragment at the time in its payload of `tfdt`, or else at the end.
    fn append(&mut self, samples: Vec<Sample>, time: Option<&[u8]>) -> Option<()> {
        let last = self.samples.last_mut();
        let mut start = match time.map(Fields) {
            Some(mut time) => {
                let time = if time.u32()? >> 24 == 1 { time.u64()? } else { time.u32()?.into() };
                self.edit.offset.checked_add_unsigned(time)?
            }
            None => last.as_ref().map_or(Some(self.edit.offset), |last| last.next_start())?,
        };
        // An index has no gaps, so the sample before lasts until this one.
        if let Some(last) = last {
            last.duration = start.checked_sub(last.start)?.try_into().ok()?;
        }
        for sample in samples {
            let sample = Sample { start, ..sample };
            start = sample.next_start()?;
            self.samples.push(sample);
        }
        Some(())
    }
}

/// `value * times / by`, rounded down, and limited so that sums of a few results do not overflow.
fn scale(value: i64, times: u32, by: u32) -> i64 {
    let scaled = (i128::from(value) * i128::from(times)).div_euclid(by.max(1).into());
    i64::try_from(scaled.clamp(-(1 << 60), 1 << 60)).unwrap_or(0)
}

impl Sample {
    /// Position of the byte after it.
    pub(crate) fn end(&self) -> u64 {
        self.position.saturating_add(self.len.into())
    }

    /// Time in the film at which it is shown.
    fn shown(&self) -> i64 {
        self.start.saturating_add(self.offset.cast_signed().into())
    }

    fn next_start(&self) -> Option<i64> {
        self.start.checked_add(self.duration.into())
    }
}

/// Adds the samples in a payload of `trun`, without their times. Their data begins at `position`, unless
/// the run names a distance from `base`. `None` if there would be more than `room`.
fn read_run(
    mut run: Fields<'_>,
    [description, duration, len, flags]: [u32; 4],
    base: u64,
    position: &mut u64,
    room: usize,
    samples: &mut Vec<Sample>,
) -> Option<()> {
    let (present, count) = (run.u32()?, run.u32()?);
    if description > 1 || samples.len() + usize::try_from(count).ok()? > room {
        return None;
    }
    let mut field = |flag: u32| if present & flag == 0 { Some(None) } else { run.u32().map(Some) };
    if let Some(distance) = field(1)? {
        *position = base.checked_add_signed(distance.cast_signed().into())?;
    }
    let mut first_flags = field(4)?;
    for _ in 0..count {
        let sample = Sample {
            position: *position,
            start: 0,
            duration: field(0x100)?.unwrap_or(duration),
            len: field(0x200)?.unwrap_or(len),
            is_sync: first_flags.take().or(field(0x400)?).unwrap_or(flags) & NON_SYNC == 0,
            offset: field(0x800)?.unwrap_or(0),
        };
        *position = sample.end();
        samples.push(sample);
    }
    Some(())
}

/// The rows of a table with `N` columns.
fn rows<'a, const N: usize>(
    tables: &'a [u8],
    kind: &BoxType,
) -> Option<impl Iterator<Item = [u32; N]> + use<'a, N>> {
    let mut table = Fields(find(tables, &[kind])?);
    let [_, count] = [table.u32()?, table.u32()?];
    Some((0..count).map_while(move |_| {
        let mut row = [0; N];
        for column in &mut row {
            *column = table.u32()?;
        }
        Some(row)
    }))
}

/// The samples in a payload of `stbl`, at most `room`. The first one is decoded at `start`.
fn read_tables(tables: &[u8], mut start: i64, room: usize) -> Option<Vec<Sample>> {
    let mut lens = Fields(find(tables, &[b"stsz"])?);
    let [_, common_len, count] = [lens.u32()?, lens.u32()?, lens.u32()?];
    let count = usize::try_from(count).ok().filter(|count| *count <= room)?;
    let runs = |[len, value]: [u32; 2]| repeat_n(value, usize::try_from(len).unwrap_or(0));
    let mut durations = rows(tables, b"stts")?.flat_map(runs);
    let mut offsets = rows(tables, b"ctts").map(|rows| rows.flat_map(runs));
    // Without this table, all samples can be decoded on their own.
    let mut syncs = rows(tables, b"stss").map(Iterator::peekable);
    let wide = |[high, low]: [u32; 2]| (u64::from(high) << 32) | u64::from(low);
    let chunks: Vec<u64> = match rows(tables, b"co64") {
        Some(rows) => rows.map(wide).collect(),
        None => rows(tables, b"stco")?.map(|[position]| position.into()).collect(),
    };
    let mut layouts = rows::<3>(tables, b"stsc")?.peekable();
    let (mut samples, mut samples_in_chunk) = (Vec::new(), 0);
    for (chunk, mut position) in (1..).zip(chunks) {
        while let Some([_, len, description]) = layouts.next_if(|[first, ..]| *first <= chunk) {
            // Fragments refer to the first description.
            if description != 1 {
                return None;
            }
            samples_in_chunk = len;
        }
        for _ in 0..samples_in_chunk {
            if samples.len() == count {
                break;
            }
            let number = u32::try_from(samples.len()).ok()? + 1;
            let sample = Sample {
                position,
                len: if common_len > 0 { common_len } else { lens.u32()? },
                start,
                duration: durations.next()?,
                offset: offsets.as_mut().and_then(Iterator::next).unwrap_or(0),
                is_sync: syncs.as_mut().is_none_or(|syncs| syncs.next_if_eq(&[number]).is_some()),
            };
            (position, start) = (sample.end(), sample.next_start()?);
            samples.push(sample);
        }
    }
    (samples.len() == count).then_some(samples)
}
