//! The server side of RTMP, as far as encoders need it to publish H.264 and AAC.
//!
//! It follows Adobe's RTMP specification 1.0, with the plain handshake. The payloads of its messages are those
//! of FLV tags (FLV specification 10.1, annex E).

mod amf;
mod chunks;
#[cfg(test)]
mod tests;

use crate::{boxes::Fields, live::Frame};
use amf::Value;
use chunks::{ChunkReader, Message};
use std::io::{self, Read, Write};

/// Version of the protocol, and length of each of the three parts of a handshake.
const VERSION: u8 = 3;
const HANDSHAKE_LEN: usize = 1536;

/// Types of messages.
const AUDIO: u8 = 8;
const VIDEO: u8 = 9;
const DATA: u8 = 18;
const COMMAND: u8 = 20;

/// Maximum number of messages before an encoder publishes. OBS and ffmpeg send seven at most.
const MAX_BEFORE_PUBLISH: usize = 32;

/// Why a connection of an encoder has ended.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The connection failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The bytes are not RTMP, or exceed a limit.
    #[error("the encoder does not send valid RTMP: {0}")]
    Protocol(&'static str),
    /// Pictures or sound have another format than all browsers play.
    #[error("the encoder sends {0}: choose H.264 and AAC (ffmpeg: -c:v libx264 -c:a aac)")]
    Codec(String),
}

/// The connection of an encoder that wants to publish.
pub struct Connection<S> {
    socket: S,
    chunks: ChunkReader,
}

impl<S: Read + Write> Connection<S> {
    /// Answers the handshake and all commands until the encoder asks to publish. Returns its stream key too.
    /// The caller has to set timeouts on the socket, and to [`answer`](Self::answer).
    ///
    /// # Errors
    /// See [`Error`].
    pub fn accept(mut socket: S) -> Result<(Self, String), Error> {
        let (mut version, mut random) = ([0], [0; HANDSHAKE_LEN]);
        socket.read_exact(&mut version)?;
        if version != [VERSION] {
            return Err(Error::Protocol("its address must begin with rtmp://"));
        }
        socket.read_exact(&mut random)?;
        socket.write_all(&[&[VERSION][..], &[0; HANDSHAKE_LEN], &random].concat())?;
        socket.read_exact(&mut random)?;
        socket.write_all(&chunks::encode_chunk_size())?;
        let mut connection = Self { socket, chunks: ChunkReader::default() };
        for _ in 0..MAX_BEFORE_PUBLISH {
            let Message { kind, payload, .. } = connection.chunks.read(&mut connection.socket)?;
            let values = if kind == COMMAND { amf::decode(&payload) } else { Vec::new() };
            let [Value::Text(name), transaction, arguments @ ..] = &values[..] else { continue };
            let result = match name.as_str() {
                "connect" => status("status", "NetConnection.Connect.Success", ""),
                "createStream" => Value::Number(1.0),
                "publish" => {
                    let key = arguments.get(1).and_then(Value::text).unwrap_or_default();
                    return Ok((connection, key.to_owned()));
                }
                "play" => {
                    return Err(Error::Protocol("this address is for encoders, not for players"));
                }
                _ => continue,
            };
            connection.send(
                0,
                &[Value::Text("_result".into()), transaction.clone(), Value::Null, result],
            )?;
        }
        Err(Error::Protocol("it does not publish"))
    }

    /// Lets the encoder publish, or refuses with a reason.
    ///
    /// # Errors
    /// If the connection fails.
    pub fn answer(&mut self, refusal: Option<&str>) -> Result<(), Error> {
        let status = match refusal {
            None => status("status", "NetStream.Publish.Start", ""),
            Some(reason) => status("error", "NetStream.Publish.BadName", reason),
        };
        self.send(1, &[Value::Text("onStatus".into()), Value::Number(0.0), Value::Null, status])
    }

    /// The next frame; `None` when the encoder has closed the connection.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn next_frame(&mut self) -> Result<Option<Frame>, Error> {
        use io::ErrorKind::{ConnectionReset, UnexpectedEof};
        loop {
            let Message { kind, millis, payload } = match self.chunks.read(&mut self.socket) {
                Err(Error::Io(error))
                    if matches!(error.kind(), UnexpectedEof | ConnectionReset) =>
                {
                    return Ok(None);
                }
                message => message?,
            };
            let frame = match kind {
                AUDIO => sound(millis, &payload)?,
                VIDEO => picture(millis, &payload)?,
                DATA => metadata(&payload),
                _ => None,
            };
            if frame.is_some() {
                return Ok(frame);
            }
        }
    }

    fn send(&mut self, stream: u32, command: &[Value]) -> Result<(), Error> {
        Ok(self.socket.write_all(&chunks::encode(COMMAND, stream, &amf::encode(command)))?)
    }
}

fn status(level: &str, code: &str, description: &str) -> Value {
    let fields = [("level", level), ("code", code), ("description", description)];
    Value::Object(fields.map(|(name, text)| (name.into(), Value::Text(text.into()))).into())
}

fn metadata(payload: &[u8]) -> Option<Frame> {
    let values = amf::decode(payload);
    let fields = values.iter().skip_while(|it| it.text() != Some("onMetaData")).nth(1)?;
    #[allow(clippy::cast_possible_truncation, reason = "the cast saturates")]
    let side = |name| match fields.field(name) {
        Some(Value::Number(pixels)) => Some(*pixels as u16),
        _ => None,
    };
    let size = side("width").zip(side("height"));
    let [has_pictures, has_sound] =
        ["videocodecid", "audiocodecid"].map(|it| fields.field(it).is_some());
    Some(Frame::Metadata { size, has_pictures, has_sound })
}

fn sound(millis: u32, payload: &[u8]) -> Result<Option<Frame>, Error> {
    let [first, kind, data @ ..] = payload else { return Ok(None) };
    match (first >> 4, kind) {
        (10, _) if data.is_empty() => Ok(None),
        (10, 0) => Ok(Some(Frame::SoundConfig(data.into()))),
        (10, _) => Ok(Some(Frame::Sound { millis, data: data.into() })),
        (9, _) => Err(extended_codec(payload)),
        (2 | 14, _) => Err(Error::Codec("MP3".into())),
        (format, _) => Err(Error::Codec(format!("the sound format {format} of FLV"))),
    }
}

fn picture(millis: u32, payload: &[u8]) -> Result<Option<Frame>, Error> {
    let mut fields = Fields(payload);
    let (Some(first), Some([kind, high, middle, low])) = (fields.u8(), fields.array()) else {
        return Ok(None);
    };
    let data = fields.0.to_vec();
    match (first & 0x8f, kind) {
        (7, 0) => Ok(Some(Frame::PictureConfig(data))),
        (7, 1) if !data.is_empty() => {
            let offset = i32::from_be_bytes([high, middle, low, 0]) >> 8;
            Ok(Some(Frame::Picture { millis, offset, is_key: first >> 4 == 1, data }))
        }
        (7, _) => Ok(None),
        (0x80.., _) => Err(extended_codec(payload)),
        (2, _) => Err(Error::Codec("Sorenson H.263, which is ffmpeg's default for FLV".into())),
        (codec, _) => Err(Error::Codec(format!("the picture format {codec} of FLV"))),
    }
}

/// The error for a payload of Enhanced RTMP, which names its codec with four characters.
fn extended_codec(payload: &[u8]) -> Error {
    Error::Codec(match payload.get(1..5).unwrap_or_default() {
        b"hvc1" => "HEVC".into(),
        b"av01" => "AV1".into(),
        name => name.escape_ascii().to_string(),
    })
}
