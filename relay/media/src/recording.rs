//! Makes an ordinary MP4 file of a recorded live stream, and a film file of that. No part is changed.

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
use std::time::Duration;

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
        self.part_starts.push(self.len);
        self.len += len;

        let main = self.main()?;
        let gap =
            main.samples.get(count).map_or(0, |first| main.micros(first.start) - main.micros(end));
        self.has_gap |= gap > MAX_GAP;
        Ok(())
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

    /// Whether the first track has no gap up to the end of the recording, and enough keyframes.
    fn suits_segments(&self, main: &Stream) -> bool {
        !self.has_gap
            && self.end() - end_of(main) <= MAX_GAP
            && self.segments(main, 0).iter().all(|segment| segment.duration <= MAX_SEGMENT)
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

    fn film_ends(mut self, plain_index: &[u8]) -> Result<FilmEnds, Error> {
        // The segments of the only quality have all tracks, so playlists name all codecs for it.
        let codecs = self.input.streams.iter().map(|stream| stream.track.codec.parameter.clone());
        let codecs = codecs.collect::<Option<Vec<_>>>().map(|codecs| codecs.join(","));
        self.input.streams.first_mut().ok_or(Error::Damaged)?.track.codec.parameter = codecs;

        let start = plain_index.len() as u64;
        let init_segment = start..start + self.part_starts.first().ok_or(Error::Damaged)?;
        let main = self.main()?;
        let quality = rendition(main, self.segments(main, start));
        let playlists = [
            (quality.name("m3u8"), quality.playlist(&init_segment, quality.target_duration())),
            (PLAYLIST.to_owned(), hls::of_film(&[&quality], &[], &[], None, Duration::ZERO)),
        ];

        let mut tail = Vec::new();
        let mut table = Table::default();
        for (name, text) in playlists {
            table.0.insert(name, vec![start + self.len + tail.len() as u64, text.len() as u64]);
            tail.extend(text.bytes());
        }
        let table = serde_json::to_vec(&table.0).map_err(|_| Error::TooManyParts)?;
        tail.extend(&table);

        // An index ends with the length of `mdat`.
        let mut index = plain_index.to_vec();
        let mdat_len = index.last_chunk_mut().ok_or(Error::Damaged)?;
        *mdat_len = (u64::from_be_bytes(*mdat_len) + tail.len() as u64).to_be_bytes();
        Ok(FilmEnds { index, tail, table_len: table.len() })
    }

    /// Joins the parts to segments that begin with keyframes, in a file that has the recording at `start`.
    fn segments<'a>(&self, main: &'a Stream, start: u64) -> Vec<Fragment<'a>> {
        let mut segments = Vec::new();
        let mut rest = main.samples.as_slice();
        let mut position = self.part_starts.first().copied().unwrap_or(0);
        let mut time = 0;

        let cuts = self.part_starts.iter().skip(1).chain([&self.len]);
        let part_ends = cuts.clone().skip(1).chain([&self.len]);
        for (&cut, &part_end) in cuts.zip(part_ends) {
            let (samples, later) =
                rest.split_at(rest.partition_point(|sample| sample.position < cut));
            let Some(last) = samples.last() else { continue };
            let is_last = cut == self.len;
            let end = if is_last { self.end() } else { main.micros(decoded_until(last)) };

            let is_key = later.first().is_some_and(|next| next.is_sync && next.position < part_end);
            if is_last || (is_key && end - time >= MIN_SEGMENT) {
                let duration = Duration::from_micros((end - time).try_into().unwrap_or(0));
                let bytes = start + position..start + cut;
                segments.push(Fragment { samples, cut: segments.len(), duration, bytes });
                rest = later;
                position = cut;
                time = end;
            }
        }
        segments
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
    rendition(stream, fragments.collect())
}

fn rendition<'a>(stream: &'a Stream, fragments: Vec<Fragment<'a>>) -> Rendition<'a> {
    let language = stream.track.language.clone();
    Rendition { stream, language, label: "1".into(), is_quality: true, fragments }
}
