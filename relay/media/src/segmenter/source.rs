//! The tracks of a stream's first quality, from which the init segments of further ones are made.

use super::{
    SegmentError,
    format::{init_segment_of, video_trak},
};
use crate::{
    Error,
    codec::h264::AvcConfig,
    mp4::{
        boxes::{Boxes, find},
        movie::{Track, TrackKind},
        sample_entry::sample_entry,
        write::encode,
    },
    rtmp::pipe,
};
use mp4_atom::Visual;

/// The tracks of a stream that has video.
#[derive(Clone, Debug)]
pub struct Source {
    /// Width and height with which the video began.
    pub size: (u16, u16),
    video_config: Vec<u8>,
    audio_trak: Option<Vec<u8>>,
}

impl Source {
    /// Reads an init segment; `None` if it has no video.
    pub fn read(init_segment: &[u8]) -> Option<Self> {
        let moov = find(init_segment, &[b"moov"])?;
        let trak_of = |kind| {
            let mut traks = Boxes(moov).filter(|child| child.kind == *b"trak");
            traks.find(|trak| Track::parse(trak.payload).is_some_and(|track| track.kind == kind))
        };

        let video = trak_of(TrackKind::Video)?.payload;
        let entry = sample_entry(find(video, &[b"mdia", b"minf", b"stbl", b"stsd"])?)?;
        let fields_len = encode(&Visual::default()).ok()?.len();
        Some(Self {
            size: Track::parse(video)?.size,
            video_config: find(entry.payload.get(fields_len..)?, &[b"avcC"])?.into(),
            audio_trak: trak_of(TrackKind::Audio).map(|trak| trak.whole.into()),
        })
    }

    /// Whether it has sound too.
    pub const fn has_audio(&self) -> bool {
        self.audio_trak.is_some()
    }

    /// The beginning of an FLV stream of its video.
    pub fn flv_header(&self) -> Vec<u8> {
        pipe::header(&self.video_config)
    }

    /// The init segment for its sound alone.
    ///
    /// # Errors
    /// If that cannot be written.
    pub fn sound_alone(&self) -> Result<Vec<u8>, Error> {
        init_segment_of(None, self.audio_trak.clone())
    }

    /// The init segment for its sound with a video of this configuration and size.
    ///
    /// # Errors
    /// If the configuration is damaged.
    pub fn with_video(&self, config: &[u8], size: (u16, u16)) -> Result<Vec<u8>, SegmentError> {
        let config = AvcConfig::parse(config.into()).ok_or(SegmentError::VideoConfig)?;
        Ok(init_segment_of(Some(video_trak(&config, size)?), self.audio_trak.clone())?)
    }
}
