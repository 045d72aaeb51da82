//! The payloads of media messages: tags of FLV (specification 10.1, annex E) and of Enhanced RTMP v2.

use super::{
    AGGREGATE, AUDIO, DATA, Error, VIDEO,
    amf::{self, Value},
    chunks::Message,
};
use crate::{fields::Fields, frame::Frame};

/// Sound formats.
const MP3: u8 = 2;
const ENHANCED_AUDIO: u8 = 9;
const AAC: u8 = 10;
const MP3_8_KHZ: u8 = 14;

/// Video codecs, and the bit of an enhanced header.
const SORENSON: u8 = 2;
pub(super) const AVC: u8 = 7;
const ENHANCED_VIDEO: u8 = 0x80;

/// Types of video frames.
pub(super) const KEYFRAME: u8 = 1;
pub(super) const INTER_FRAME: u8 = 2;
const COMMAND_FRAME: u8 = 5;

/// Types of packets. `CODED_FRAMES_X` has no composition offset.
pub(super) const SEQUENCE_START: u8 = 0;
pub(super) const CODED_FRAMES: u8 = 1;
const CODED_FRAMES_X: u8 = 3;
const AUDIO_MULTITRACK: u8 = 5;
const VIDEO_MULTITRACK: u8 = 6;
const MODIFIER: u8 = 7;

/// Layouts of a multitrack packet, beside many tracks of one codec.
const ONE_TRACK: u8 = 0;
const MANY_CODECS: u8 = 2;

/// The frames in a message. A tag that ends within its header has none.
pub(super) fn frames(message: &Message) -> Result<Vec<Frame>, Error> {
    if message.kind != AGGREGATE {
        return Tag { kind: message.kind, stamp: message.stamp, data: &message.payload }.frames();
    }

    // The first tag has the stamp of the message (RTMP, 7.1.6).
    let mut fields = Fields(&message.payload);
    let mut offset = None;
    let mut frames = Vec::new();
    while !fields.0.is_empty() {
        let tag = Tag::read(&mut fields).ok_or(Error::Protocol("an aggregate message is cut"))?;
        let offset = *offset.get_or_insert(message.stamp.wrapping_sub(tag.stamp));
        frames.extend(Tag { stamp: tag.stamp.wrapping_add(offset), ..tag }.frames()?);
    }
    Ok(frames)
}

pub(super) struct Tag<'a> {
    kind: u8,
    stamp: u32,
    pub(super) data: &'a [u8],
}

/// What a tag has of the first track.
struct Packet<'a> {
    kind: u8,
    codec: [u8; 4],
    data: &'a [u8],
}

#[derive(Default)]
struct Tracks<'a> {
    first: Option<Packet<'a>>,
    has_others: bool,
}

impl<'a> Tag<'a> {
    pub(super) fn read(fields: &mut Fields<'a>) -> Option<Self> {
        let kind = fields.u8()?;
        let len = fields.u24()?;
        let stamp = fields.u24()? | u32::from(fields.u8()?) << 24;
        let _stream = fields.u24()?;
        let data = fields.take(len as usize)?;
        let _back_pointer = fields.u32();
        Some(Self { kind, stamp, data })
    }

    pub(super) fn frames(&self) -> Result<Vec<Frame>, Error> {
        let Some((&header, rest)) = self.data.split_first() else { return Ok(Vec::new()) };
        let low = header & 0x0f;
        let frame_type = (header & !ENHANCED_VIDEO) >> 4;
        let refuse = |name: &str| Err(Error::Codec(name.into()));

        let tracks = match self.kind {
            DATA => return Ok(metadata(self.data).into_iter().collect()),
            _ if rest.is_empty() => None,
            AUDIO => match header >> 4 {
                AAC => plain(*b"mp4a", rest),
                ENHANCED_AUDIO => enhanced(low, AUDIO_MULTITRACK, Fields(rest)),
                MP3 | MP3_8_KHZ => return refuse("MP3"),
                format => return refuse(&format!("the audio format {format} of FLV")),
            },
            VIDEO if frame_type == COMMAND_FRAME => None,
            VIDEO if header & ENHANCED_VIDEO != 0 => enhanced(low, VIDEO_MULTITRACK, Fields(rest)),
            VIDEO => match low {
                AVC => plain(*b"avc1", rest),
                SORENSON => return refuse("Sorenson H.263, which is ffmpeg's default for FLV"),
                codec => return refuse(&format!("the video format {codec} of FLV")),
            },
            _ => None,
        };

        let Tracks { first, has_others } = tracks.unwrap_or_default();
        let frame = match first {
            None => None,
            Some(packet) => match (self.kind, &packet.codec) {
                (AUDIO, b"mp4a") => packet.audio(self.stamp),
                (VIDEO, b"avc1") => packet.video(self.stamp, frame_type == KEYFRAME),
                (_, b"hvc1") => return refuse("HEVC"),
                (_, b"av01") => return refuse("AV1"),
                (_, name) => return refuse(&name.escape_ascii().to_string()),
            },
        };
        Ok(frame.into_iter().chain(has_others.then_some(Frame::OtherTrack)).collect())
    }
}

impl Packet<'_> {
    fn audio(&self, stamp: u32) -> Option<Frame> {
        match self.kind {
            _ if self.data.is_empty() => None,
            SEQUENCE_START => Some(Frame::AudioConfig(self.data.into())),
            CODED_FRAMES => Some(Frame::Audio { stamp, data: self.data.into() }),
            _ => None,
        }
    }

    fn video(&self, stamp: u32, is_key: bool) -> Option<Frame> {
        let mut fields = Fields(self.data);
        let composition_offset = match self.kind {
            _ if self.data.is_empty() => return None,
            SEQUENCE_START => return Some(Frame::VideoConfig(self.data.into())),
            // A signed number of 24 bits.
            CODED_FRAMES => (fields.u24()? << 8).cast_signed() >> 8,
            CODED_FRAMES_X => 0,
            _ => return None,
        };
        let data = fields.0.to_vec();
        (!data.is_empty()).then_some(Frame::Video { stamp, composition_offset, is_key, data })
    }
}

/// Reads a tag of plain FLV after its first byte.
fn plain(codec: [u8; 4], rest: &[u8]) -> Option<Tracks<'_>> {
    let mut fields = Fields(rest);
    let kind = fields.u8()?;
    if codec == *b"avc1" && kind != CODED_FRAMES {
        let _composition_offset = fields.u24()?;
    }
    Some(Tracks { first: Some(Packet { kind, codec, data: fields.0 }), has_others: false })
}

/// Reads a tag of Enhanced RTMP after its first byte, which has the `kind` of its packet.
fn enhanced(mut kind: u8, multitrack: u8, mut fields: Fields<'_>) -> Option<Tracks<'_>> {
    // Modifiers refine a stamp to nanoseconds.
    while kind == MODIFIER {
        let len = match fields.u8()? {
            u8::MAX => fields.u16()?,
            len => len.into(),
        };
        fields.skip(usize::from(len) + 1)?;
        kind = fields.u8()? & 0x0f;
    }
    if kind != multitrack {
        let codec = fields.array()?;
        return Some(Tracks {
            first: Some(Packet { kind, codec, data: fields.0 }),
            has_others: false,
        });
    }

    let header = fields.u8()?;
    let layout = header >> 4;
    let common_codec = if layout == MANY_CODECS { None } else { Some(fields.array()?) };
    let mut tracks = Tracks::default();
    while !fields.0.is_empty() {
        let codec = common_codec.or_else(|| fields.array())?;
        let track_id = fields.u8()?;
        let len = if layout == ONE_TRACK { fields.0.len() } else { fields.u24()? as usize };
        let data = fields.take(len)?;
        match track_id {
            0 => tracks.first = Some(Packet { kind: header & 0x0f, codec, data }),
            _ => tracks.has_others = true,
        }
    }
    Some(tracks)
}

fn metadata(payload: &[u8]) -> Option<Frame> {
    let values = amf::decode(payload);
    let fields = values.iter().skip_while(|value| value.text() != Some("onMetaData")).nth(1)?;
    #[allow(clippy::cast_possible_truncation, reason = "the cast saturates")]
    let side = |name| match fields.field(name) {
        Some(Value::Number(pixels)) => Some(*pixels as u16),
        _ => None,
    };

    Some(Frame::Metadata {
        size: side("width").zip(side("height")),
        has_video: fields.field("videocodecid").is_some(),
        has_audio: fields.field("audiocodecid").is_some(),
    })
}
