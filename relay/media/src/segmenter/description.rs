//! What a playlist says about the tracks of a stream, read from its init segment and parts.

use super::format::{VIDEO_TIMESCALE, VIDEO_TRACK, codecs, movie_of};
use crate::{
    fields::Fields,
    mp4::{boxes::find, movie::TrackKind},
};

/// Bytes of an init segment or part that are read. The boxes before the data of ours are shorter.
const MAX_READ: usize = 16 * 1024;

/// The tracks of a stream. What it lacks, or what cannot be read, is `None`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Description {
    /// The `codecs` parameter (RFC 6381).
    pub codecs: Option<String>,
    /// Width and height with which the video began.
    pub size: Option<(u16, u16)>,
    /// Frames per second in the part with the most frames. It is rounded, since times are whole milliseconds.
    pub frame_rate: Option<u64>,
}

impl Description {
    /// Reads an init segment and the parts that follow it in `blobs`.
    pub fn read<'a>(blobs: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let mut starts = blobs.into_iter().map(|blob| blob.get(..MAX_READ).unwrap_or(blob));
        let init_segment = starts.next().unwrap_or_default();
        let fullest = starts.filter_map(VideoRun::read).max_by_key(|run| run.frames);

        let movie = movie_of(init_segment);
        let size = movie.of_kind(TrackKind::Video).next().map(|track| track.size);
        Self { codecs: codecs(init_segment), size, frame_rate: fullest.and_then(VideoRun::rate) }
    }

    /// Time at which the first track of a part begins, in milliseconds.
    pub fn start_millis(init_segment: &[u8], part: &[u8]) -> Option<u32> {
        let track = find(part.get(..MAX_READ).unwrap_or(part), &[b"moof", b"traf"])?;
        let mut header = Fields(find(track, &[b"tfhd"])?);
        let _flags = header.u32()?;
        let id = header.u32()?;

        let mut time = Fields(find(track, &[b"tfdt"])?);
        let _flags = time.u32()?;
        let start = time.u64()?;

        let movie = movie_of(init_segment.get(..MAX_READ).unwrap_or(init_segment));
        let timescale = movie.tracks.iter().find(|track| track.id == id)?.timescale;
        start.checked_mul(1000)?.checked_div(timescale.into())?.try_into().ok()
    }
}

/// The video frames of a part.
struct VideoRun {
    frames: u64,
    duration: u64,
}

impl VideoRun {
    /// Reads a part as the muxer writes it: the video is first, and each sample states all its fields.
    fn read(part: &[u8]) -> Option<Self> {
        let track = find(part, &[b"moof", b"traf"])?;
        let mut header = Fields(find(track, &[b"tfhd"])?);
        let _flags = header.u32()?;
        if header.u32()? != VIDEO_TRACK {
            return None;
        }

        let mut run = Fields(find(track, &[b"trun"])?);
        let _flags = run.u32()?;
        let frames = run.u32()?.into();
        let _data_offset = run.u32()?;

        let mut duration = 0;
        for _ in 0..frames {
            duration += u64::from(run.u32()?);
            let _length_flags_and_offset: [u8; 12] = run.array()?;
        }
        Some(Self { frames, duration })
    }

    fn rate(self) -> Option<u64> {
        let scaled = self.frames * u64::from(VIDEO_TIMESCALE) + self.duration / 2;
        Some(scaled.checked_div(self.duration)?.max(1))
    }
}
