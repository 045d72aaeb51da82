//! Makes an ordinary MP4 file of a recorded live stream, and a film file of that. No part is changed.
//!
//! In a film file, further qualities follow the first one, each with its init segment and parts. Only playlists
//! name them.

use crate::{
    Error, hls,
    mp4::{
        boxes::find,
        fragment::{Fragment, Rendition},
        index::head,
        input::{Input, MAX_SAMPLES, Sample, Stream},
    },
    table::{PLAYLIST, Table},
};
use std::{ops::Range, time::Duration};

/// Minimum duration of a segment in microseconds. Keyframes at about 1, 2 or 3 s then give the 6 s that Apple
/// advises.
const MIN_SEGMENT: i64 = 5_500_000;

/// Maximum duration of a segment. Many players load a whole one before they start.
const MAX_SEGMENT: Duration = Duration::from_secs(30);

/// Maximum gap in the first track of a film file, in microseconds. Players of segments jump over a gap, and so
/// lose the sound during a still screen. In the index, the picture before it stays.
const MAX_GAP: i64 = 2_000_000;

/// What makes a file of an init segment and its parts.
pub struct RecordingFile {
    /// What precedes them in a plain MP4 file: an index of all samples, and the header of an `mdat` box that has
    /// the rest of the file as its payload.
    pub index: Vec<u8>,
    /// What surrounds them in a film file; `None` if they would not play well as segments.
    pub film: Option<FilmEnds>,
}

/// The beginning and the end of a recording's film file.
pub struct FilmEnds {
    /// The index, with a longer `mdat` box.
    pub index: Vec<u8>,
    /// The playlists and the table.
    pub tail: Vec<u8>,
    /// Length of the table in bytes.
    pub table_len: usize,
}

/// Successive parts that players load at once. They are the same in all qualities.
struct Segment {
    parts: Range<usize>,
    duration: Duration,
}

/// The samples of an init segment's parts.
pub struct RecordingIndex {
    input: Input,
    /// Payload of `mvex`.
    extends: Vec<u8>,
    /// Bytes of the init segment and all parts.
    len: u64,
    /// Position of each part among these bytes.
    part_starts: Vec<u64>,
    /// Whether the first track begins late or pauses, by more than [`MAX_GAP`].
    has_gap: bool,
    /// Numbers of the parts whose first track begins with a keyframe.
    key_parts: Vec<usize>,
    /// The qualities that follow it in a film file, each with only its first track.
    further: Vec<Self>,
}

impl RecordingIndex {
    /// An index without parts.
    ///
    /// # Errors
    /// If this is no init segment.
    pub fn new(init_segment: &[u8]) -> Result<Self, Error> {
        let moov = find(init_segment, &[b"moov"]).ok_or(Error::Damaged)?;
        let extends = find(moov, &[b"mvex"]).ok_or(Error::Damaged)?.into();
        Ok(Self {
            input: Input::of_index(moov, 0, MAX_SAMPLES)?,
            extends,
            len: init_segment.len() as u64,
            part_starts: Vec::new(),
            has_gap: false,
            key_parts: Vec::new(),
            further: Vec::new(),
        })
    }

    /// Whether the stream has a video track.
    pub fn has_video(&self) -> bool {
        self.input.has_video()
    }

    /// Adds a part of `len` bytes, of which `part` needs to have only the first box.
    ///
    /// # Errors
    /// If the part is damaged, or earlier than the last one.
    pub fn add(&mut self, part: &[u8], len: u64) -> Result<(), Error> {
        let earlier = &self.main()?.samples;
        let count = earlier.len();
        let end = earlier.last().map_or(0, decoded_until);

        let moof = find(part, &[b"moof"]).ok_or(Error::Damaged)?;
        self.input.add_fragment(moof, self.len, &self.extends).ok_or(Error::Damaged)?;
        if self.main()?.samples.get(count).is_some_and(|first| first.is_sync) {
            self.key_parts.push(self.part_starts.len());
        }
        self.part_starts.push(self.len);
        self.len += len;

        let main = self.main()?;
        let gap =
            main.samples.get(count).map_or(0, |first| main.micros(first.start) - main.micros(end));
        self.has_gap |= gap > MAX_GAP;
        Ok(())
    }

    /// Adds a further quality to the film file, once both have all their parts. Returns false, and leaves it out,
    /// unless players can change to it at each keyframe.
    pub fn add_quality(&mut self, mut quality: Self) -> bool {
        let is_aligned = quality.part_starts.len() == self.part_starts.len()
            && self.key_parts.iter().all(|part| quality.key_parts.binary_search(part).is_ok())
            && quality.end().abs_diff(self.end()) <= MAX_GAP.unsigned_abs();
        let has_same_tracks = quality.has_video() && quality.tracks().eq(self.tracks());
        if !is_aligned || !has_same_tracks || !quality.is_continuous() {
            return false;
        }

        quality.keep_first_track();
        self.further.push(quality);
        true
    }

    /// What is written around the recording.
    ///
    /// # Errors
    /// If there is no sample, or one is outside of the recording.
    pub fn finish(mut self) -> Result<RecordingFile, Error> {
        // A media source waits for each track that the init segment names.
        let has_empty_track = self.input.streams.iter().any(|stream| stream.samples.is_empty());
        let begins_with_key = self.main()?.samples.first().is_some_and(|first| first.is_sync);
        self.input.begin_at_zero();
        self.input = self.input.trimmed(self.len)?;

        // The length of the index does not depend on the positions in it.
        let index = self.index(self.index(0)?.len() as u64)?;
        let is_film = begins_with_key && !has_empty_track && self.suits_segments(self.main()?);
        let film = if is_film { Some(self.film_ends(&index)?) } else { None };
        Ok(RecordingFile { index, film })
    }

    /// Whether the first track is continuous, and has enough keyframes.
    fn suits_segments(&self, main: &Stream) -> bool {
        self.is_continuous()
            && self.segments(main).iter().all(|segment| segment.duration <= MAX_SEGMENT)
    }

    /// Whether the first track has no gap up to the end of the recording.
    fn is_continuous(&self) -> bool {
        !self.has_gap && self.main().is_ok_and(|main| self.end() - end_of(main) <= MAX_GAP)
    }

    /// The ids of the tracks that have samples.
    fn tracks(&self) -> impl Iterator<Item = u32> {
        let used = self.input.streams.iter().filter(|stream| !stream.samples.is_empty());
        used.map(|stream| stream.track.id)
    }

    /// The video track, or else the sound.
    fn main(&self) -> Result<&Stream, Error> {
        self.input.streams.first().ok_or(Error::Damaged)
    }

    /// The index of a plain file in which the recording begins at `start`.
    fn index(&self, start: u64) -> Result<Vec<u8>, Error> {
        let tracks: Vec<_> = self.input.streams.iter().map(|stream| moved(stream, start)).collect();
        let (first, sounds) = tracks.split_first().ok_or(Error::Damaged)?;
        head(first, sounds, 0, start + self.len)
    }

    /// Drops what playlists do not need. Segments have all tracks, so the first one gets the codecs of all.
    fn keep_first_track(&mut self) {
        let codecs = self.input.streams.iter().map(|stream| stream.track.codec.parameter.clone());
        let codecs = codecs.collect::<Option<Vec<_>>>().map(|codecs| codecs.join(","));

        self.input.streams.truncate(1);
        if let Some(main) = self.input.streams.first_mut() {
            main.track.codec.parameter = codecs;
        }
    }

    fn film_ends(mut self, plain_index: &[u8]) -> Result<FilmEnds, Error> {
        let segments = self.segments(self.main()?);
        self.keep_first_track();

        let start = plain_index.len() as u64;
        let mut end = start;
        let mut qualities = Vec::new();
        let mut playlists = Vec::new();
        for recording in [&self].into_iter().chain(&self.further) {
            let main = recording.main()?;
            let fragments = recording.fragments(main, &segments, end);
            let quality = rendition(main, qualities.len() + 1, fragments);
            let init_segment = end..end + recording.part_start(0);
            let text = quality.playlist(&init_segment, quality.target_duration());

            playlists.push((quality.name("m3u8"), text));
            qualities.push(quality);
            end += recording.len;
        }

        let qualities: Vec<_> = qualities.iter().collect();
        let text = hls::of_film(&qualities, &[], &[], None, Duration::ZERO);
        playlists.push((PLAYLIST.to_owned(), text));

        let mut tail = Vec::new();
        let mut table = Table::default();
        for (name, text) in playlists {
            table.0.insert(name, vec![end + tail.len() as u64, text.len() as u64]);
            tail.extend(text.bytes());
        }
        let table = serde_json::to_vec(&table.0).map_err(|_| Error::TooManyParts)?;
        tail.extend(&table);

        // An index ends with the length of `mdat`.
        let mut index = plain_index.to_vec();
        let mdat_len = index.last_chunk_mut().ok_or(Error::Damaged)?;
        let added = end - start - self.len + tail.len() as u64;
        *mdat_len = (u64::from_be_bytes(*mdat_len) + added).to_be_bytes();
        Ok(FilmEnds { index, tail, table_len: table.len() })
    }

    /// Joins the parts to segments that begin with keyframes.
    fn segments(&self, main: &Stream) -> Vec<Segment> {
        let mut segments = Vec::new();
        let mut first = 0;
        let mut time = 0;

        for cut in self.key_parts.iter().copied().chain([self.part_starts.len()]) {
            let Some(last) = self.samples_in(main, &(first..cut)).last() else { continue };
            let is_last = cut == self.part_starts.len();
            let end = if is_last { self.end() } else { main.micros(decoded_until(last)) };

            if is_last || end - time >= MIN_SEGMENT {
                let duration = Duration::from_micros((end - time).try_into().unwrap_or(0));
                segments.push(Segment { parts: first..cut, duration });
                first = cut;
                time = end;
            }
        }
        segments
    }

    /// The segments of this quality, in a file that has its init segment at `start`.
    fn fragments<'a>(
        &self,
        main: &'a Stream,
        segments: &[Segment],
        start: u64,
    ) -> Vec<Fragment<'a>> {
        let fragments = segments.iter().enumerate().map(|(cut, Segment { parts, duration })| {
            let bytes = start + self.part_start(parts.start)..start + self.part_start(parts.end);
            Fragment { samples: self.samples_in(main, parts), cut, duration: *duration, bytes }
        });
        fragments.collect()
    }

    fn samples_in<'a>(&self, stream: &'a Stream, parts: &Range<usize>) -> &'a [Sample] {
        let before =
            |part| stream.samples.partition_point(|it| it.position < self.part_start(part));
        stream.samples.get(before(parts.start)..before(parts.end)).unwrap_or_default()
    }

    /// Position of a part; after the last one, the end of the recording.
    fn part_start(&self, number: usize) -> u64 {
        self.part_starts.get(number).copied().unwrap_or(self.len)
    }

    /// Time in microseconds at which the longest track ends.
    fn end(&self) -> i64 {
        self.input.streams.iter().map(end_of).max().unwrap_or(0)
    }
}

/// Time in microseconds at which a track ends.
fn end_of(stream: &Stream) -> i64 {
    stream.micros(stream.samples.last().map_or(0, decoded_until))
}

/// Time at which the sample after this one is due, in units of the track.
fn decoded_until(sample: &Sample) -> i64 {
    sample.start.saturating_add(sample.duration.into())
}

/// A track whose samples are `distance` bytes further on in the file.
fn moved(stream: &Stream, distance: u64) -> Rendition<'_> {
    let chunks = stream.samples.chunk_by(|one, next| one.end() == next.position);
    let fragments = chunks.map(|samples| {
        let end = distance + samples.last().map_or(0, Sample::end);
        Fragment { samples, cut: 0, duration: Duration::ZERO, bytes: 0..end }
    });
    rendition(stream, 1, fragments.collect())
}

fn rendition<'a>(stream: &'a Stream, number: usize, fragments: Vec<Fragment<'a>>) -> Rendition<'a> {
    let language = stream.track.language.clone();
    Rendition { stream, language, label: number.to_string(), is_quality: true, fragments }
}
