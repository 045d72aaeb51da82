//! The tracks of a live stream, and the init segment that describes them.

use crate::{
    Error,
    codec::{aac::AacConfig, h264::AvcConfig},
    mp4::{
        boxes::{BoxType, boxed, find},
        index::{table, tables},
        movie::{Movie, TrackKind},
        write::{
            FRAGMENTED_BRANDS, Length, MediaHeader, TrackHeader, encode, movie, track_extends,
        },
    },
};
use mp4_atom::{Audio, Dinf, Dref, FixedPoint, FourCC, Hdlr, Matrix, Smhd, Url, Visual, Vmhd};
use std::fmt;

pub(super) const VIDEO_TRACK: u32 = 1;
pub(super) const AUDIO_TRACK: u32 = 2;

/// Video times are in milliseconds, like those of RTMP.
pub(super) const VIDEO_TIMESCALE: u32 = 1000;

/// Size for an encoder that names none. Decoders take the true one from the parameter sets.
const DEFAULT_SIZE: (u16, u16) = (1280, 720);

/// Tags and values of the descriptors in `esds` (ISO/IEC 14496-1, 7.2.2).
const ES_DESCRIPTOR: u8 = 3;
const DECODER_CONFIG: u8 = 4;
const DECODER_SPECIFIC_INFO: u8 = 5;
const SL_CONFIG: u8 = 6;
const MPEG4_AUDIO: u8 = 0x40;
const AUDIO_STREAM: u8 = 0x15;
const SL_FOR_MP4: u8 = 2;

/// The tracks of a stream, of which it has at least one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Format {
    pub(super) video: Option<AvcConfig>,
    pub(super) audio: Option<AacConfig>,
    /// Width and height of the first frames, if the encoder names them.
    pub(super) size: Option<(u16, u16)>,
}

impl Format {
    /// What players need before the first part: `ftyp` and `moov`.
    pub(super) fn init_segment(&self) -> Result<Vec<u8>, Error> {
        let size = self.size.unwrap_or(DEFAULT_SIZE);
        let video = self.video.as_ref().map(|video| video_trak(video, size)).transpose()?;
        init_segment_of(video, self.audio.as_ref().map(audio_trak).transpose()?)
    }

    /// Whether parts of this format can follow those of a stream with this init segment. The size of the
    /// video may differ, since each keyframe has its parameter sets.
    pub(super) fn continues(&self, init_segment: &[u8]) -> bool {
        let movie = movie_of(init_segment);
        let has = |kind| movie.of_kind(kind).next().is_some();
        let contains = |trak: Vec<u8>| init_segment.windows(trak.len()).any(|bytes| bytes == trak);

        let is_same_audio = match &self.audio {
            Some(audio) => audio_trak(audio).is_ok_and(contains),
            None => !has(TrackKind::Audio),
        };
        is_same_audio && has(TrackKind::Video) == self.video.is_some()
    }

    /// What not all browsers play of it, with the remedy.
    pub fn warnings(&self) -> Vec<String> {
        let movie = movie_of(&self.init_segment().unwrap_or_default());
        let uncommon = movie.of_kind(TrackKind::Video).filter(|track| !track.codec.is_common);
        let mut warnings: Vec<_> = uncommon
            .map(|track| {
                format!("not all browsers play {} (ffmpeg: -pix_fmt yuv420p)", track.codec.name)
            })
            .collect();

        if self.audio.as_ref().is_some_and(|audio| audio.channel_configuration == 0) {
            warnings.push("not all browsers play this layout of channels (ffmpeg: -ac 2)".into());
        }
        warnings
    }
}

impl fmt::Display for Format {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.video, self.size) {
            (Some(_), Some((width, height))) => write!(out, "H.264 in {width}x{height}")?,
            (Some(_), None) => write!(out, "H.264")?,
            (None, _) => write!(out, "no video")?,
        }

        let Some(audio) = &self.audio else { return write!(out, ", no audio") };
        match audio.channels() {
            1 => write!(out, ", AAC at {} Hz in mono", audio.rate),
            channels => write!(out, ", AAC at {} Hz in {channels} channels", audio.rate),
        }
    }
}

/// The `codecs` parameter (RFC 6381) of an init segment; `None` if a track has an unknown codec.
pub fn codecs(init_segment: &[u8]) -> Option<String> {
    let tracks = movie_of(init_segment).tracks.into_iter();
    let parameters: Vec<_> = tracks.map(|track| track.codec.parameter).collect::<Option<_>>()?;
    (1..=2).contains(&parameters.len()).then(|| parameters.join(","))
}

pub(super) fn movie_of(init_segment: &[u8]) -> Movie {
    Movie::parse(find(init_segment, &[b"moov"]).unwrap_or_default())
}

/// The init segment with these `trak` boxes.
pub(super) fn init_segment_of(
    video: Option<Vec<u8>>,
    audio: Option<Vec<u8>>,
) -> Result<Vec<u8>, Error> {
    let mut traks = Vec::new();
    let mut extends = Vec::new();
    for (id, trak) in [(VIDEO_TRACK, video), (AUDIO_TRACK, audio)] {
        let Some(trak) = trak else { continue };
        traks.extend(trak);
        extends.extend(track_extends(id)?);
    }
    movie(&FRAGMENTED_BRANDS, 0, &[traks, boxed(b"mvex", &[&extends])?].concat())
}

pub(super) fn video_trak(
    config: &AvcConfig,
    (width, height): (u16, u16),
) -> Result<Vec<u8>, Error> {
    let visual = Visual { data_reference_index: 1, width, height, ..Visual::default() };
    let track = EmptyTrack {
        id: VIDEO_TRACK,
        handler: b"vide",
        timescale: VIDEO_TIMESCALE,
        volume: 0,
        width,
        height,
        media_header: encode(&Vmhd::default())?,
        sample_entry: boxed(b"avc1", &[&encode(&visual)?, &boxed(b"avcC", &[&config.bytes])?])?,
    };
    track.encode()
}

fn audio_trak(config: &AacConfig) -> Result<Vec<u8>, Error> {
    let audio = Audio {
        data_reference_index: 1,
        channel_count: config.channel_configuration.into(),
        sample_size: 16,
        sample_rate: u16::try_from(config.rate).unwrap_or(0).into(),
    };
    let track = EmptyTrack {
        id: AUDIO_TRACK,
        handler: b"soun",
        timescale: config.rate,
        volume: 1,
        width: 0,
        height: 0,
        media_header: encode(&Smhd::default())?,
        sample_entry: boxed(b"mp4a", &[&encode(&audio)?, &esds(config)?])?,
    };
    track.encode()
}

/// `esds` with the encoder's configuration as it is.
fn esds(config: &AacConfig) -> Result<Vec<u8>, Error> {
    let descriptor = |tag: u8, parts: &[&[u8]]| {
        let payload = parts.concat();
        [vec![tag, u8::try_from(payload.len()).unwrap_or(0)], payload].concat()
    };
    let version_and_flags = [0; 4];
    let id_and_flags = [0; 3];
    let buffer_size_and_rates = [0; 11];

    let specific = descriptor(DECODER_SPECIFIC_INFO, &[&config.bytes]);
    let kind = [MPEG4_AUDIO, AUDIO_STREAM];
    let decoder = descriptor(DECODER_CONFIG, &[&kind, &buffer_size_and_rates, &specific]);
    let sync_layer = descriptor(SL_CONFIG, &[&[SL_FOR_MP4]]);
    let stream = descriptor(ES_DESCRIPTOR, &[&id_and_flags, &decoder, &sync_layer]);
    boxed(b"esds", &[&version_and_flags, &stream])
}

/// A track whose samples are all in fragments.
struct EmptyTrack {
    id: u32,
    handler: &'static BoxType,
    timescale: u32,
    volume: u8,
    width: u16,
    height: u16,
    /// `vmhd` or `smhd`.
    media_header: Vec<u8>,
    sample_entry: Vec<u8>,
}

impl EmptyTrack {
    fn encode(&self) -> Result<Vec<u8>, Error> {
        let reserved = vec![0; 2];
        let presentation = [
            encode(&FixedPoint::from(self.volume))?,
            reserved,
            encode(&Matrix::default())?,
            encode(&FixedPoint::from(self.width))?,
            encode(&FixedPoint::from(self.height))?,
        ];
        let header = TrackHeader {
            track_id: self.id,
            is_enabled: true,
            length: Length::Live,
            alternate_group: 0,
            presentation: &presentation.concat(),
        };

        let same_file = Dinf { dref: Dref { entries: vec![Url::default().into()] } };
        let samples = boxed(b"stbl", &[&table(b"stsd", 0, [&self.sample_entry])?, &tables(&[])?])?;
        let information = boxed(b"minf", &[&self.media_header, &encode(&same_file)?, &samples])?;

        let times =
            MediaHeader { timescale: self.timescale, length: Length::Live, language: "und" };
        let handler = Hdlr { handler: FourCC::new(self.handler), name: String::new() };
        let media = boxed(b"mdia", &[&times.encode()?, &encode(&handler)?, &information])?;
        boxed(b"trak", &[&header.encode()?, &media])
    }
}
