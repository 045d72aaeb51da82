//! The server side of RTMP, as far as encoders need it to publish H.264 and AAC.
//!
//! It follows Adobe's RTMP specification 1.0, with the plain handshake.

mod amf;
mod chunks;
mod flv;
pub(crate) mod pipe;
#[cfg(test)]
mod tests;

pub use pipe::FlvReader;

use crate::{fields::Fields, frame::Frame};
use amf::Value;
use chunks::{ChunkReader, Message};
use std::{
    collections::VecDeque,
    io::{self, Read, Write},
};

/// Version of the protocol, and length of each of the three parts of a handshake.
const VERSION: u8 = 3;
const HANDSHAKE_LEN: usize = 1536;

/// Types of messages (5.4, 6.2 and 7.1).
const SET_CHUNK_SIZE: u8 = 1;
const ABORT: u8 = 2;
const ACKNOWLEDGEMENT: u8 = 3;
const USER_CONTROL: u8 = 4;
const WINDOW_SIZE: u8 = 5;
const AUDIO: u8 = 8;
const VIDEO: u8 = 9;
const AMF3_DATA: u8 = 15;
const AMF3_COMMAND: u8 = 17;
const DATA: u8 = 18;
const COMMAND: u8 = 20;
const AGGREGATE: u8 = 22;

/// Events of a user control message (7.1.7).
const PING_REQUEST: u16 = 6;
const PING_RESPONSE: u16 = 7;

/// Ids of the message stream for the connection itself, and of the one on which an encoder publishes.
const CONTROL_STREAM: u32 = 0;
const MEDIA_STREAM: u32 = 1;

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
    /// Video or audio has another format than all browsers play.
    #[error("the encoder sends {0}: choose H.264 and AAC (ffmpeg: -c:v libx264 -c:a aac)")]
    Codec(String),
}

/// The connection of an encoder that wants to publish.
pub struct Connection<S> {
    socket: S,
    chunks: ChunkReader,
    /// Bytes after which the encoder wants an acknowledgement, and those that the last one has named.
    window: Option<u32>,
    acknowledged: u32,
    /// The remaining frames of the last message.
    frames: VecDeque<Frame>,
}

impl<S: Read + Write> Connection<S> {
    /// Answers the handshake and all commands until the encoder asks to publish. Returns its stream key too.
    /// The caller has to set timeouts on the socket, and to [`answer`](Self::answer).
    ///
    /// # Errors
    /// See [`Error`].
    pub fn accept(mut socket: S) -> Result<(Self, String), Error> {
        let mut version = [0];
        socket.read_exact(&mut version)?;
        if version != [VERSION] {
            return Err(Error::Protocol("its address must begin with rtmp://"));
        }

        let mut random = [0; HANDSHAKE_LEN];
        socket.read_exact(&mut random)?;
        socket.write_all(&[&[VERSION][..], &[0; HANDSHAKE_LEN], &random].concat())?;
        socket.read_exact(&mut random)?;
        socket.write_all(&chunks::encode_chunk_size())?;

        let mut connection = Self {
            socket,
            chunks: ChunkReader::default(),
            window: None,
            acknowledged: 0,
            frames: VecDeque::new(),
        };
        for _ in 0..MAX_BEFORE_PUBLISH {
            let Message { kind, payload, .. } = connection.read()?;
            let values = if kind == COMMAND { amf::decode(&payload) } else { Vec::new() };
            let [Value::Text(name), transaction, arguments @ ..] = &values[..] else { continue };
            let result = match name.as_str() {
                "connect" => status("status", "NetConnection.Connect.Success", ""),
                "createStream" => Value::Number(MEDIA_STREAM.into()),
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
                CONTROL_STREAM,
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
        self.send(
            MEDIA_STREAM,
            &[Value::Text("onStatus".into()), Value::Number(0.0), Value::Null, status],
        )
    }

    /// The next frame; `None` when the encoder has closed the connection.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn next_frame(&mut self) -> Result<Option<Frame>, Error> {
        use io::ErrorKind::{ConnectionReset, UnexpectedEof};
        while self.frames.is_empty() {
            let message = match self.read() {
                Err(Error::Io(error))
                    if matches!(error.kind(), UnexpectedEof | ConnectionReset) =>
                {
                    return Ok(None);
                }
                message => message?,
            };
            self.frames = flv::frames(&message)?.into();
        }
        Ok(self.frames.pop_front())
    }

    /// Reads a message, and answers it if it is about the connection.
    fn read(&mut self) -> Result<Message, Error> {
        let mut message = loop {
            let message = self.chunks.read_chunk(&mut self.socket)?;
            self.acknowledge();
            if let Some(message) = message {
                break message;
            }
        };

        let mut fields = Fields(&message.payload);
        match message.kind {
            WINDOW_SIZE => self.window = fields.u32(),
            USER_CONTROL if fields.u16() == Some(PING_REQUEST) => {
                let stamp = fields.take(4).unwrap_or_default();
                self.send_control(USER_CONTROL, &[&PING_RESPONSE.to_be_bytes(), stamp].concat());
            }
            // After a byte for the format, encoders write these in AMF0 too.
            AMF3_COMMAND | AMF3_DATA => {
                message.kind = if message.kind == AMF3_COMMAND { COMMAND } else { DATA };
                message.payload = fields.0.strip_prefix(&[0]).unwrap_or(fields.0).to_vec();
            }
            _ => {}
        }
        Ok(message)
    }

    /// Sends an acknowledgement after half of the window, so that the encoder never has to wait for one.
    fn acknowledge(&mut self) {
        let received = self.chunks.received();
        if self.window.is_some_and(|window| received.wrapping_sub(self.acknowledged) >= window / 2)
        {
            self.acknowledged = received;
            self.send_control(ACKNOWLEDGEMENT, &received.to_be_bytes());
        }
    }

    /// An encoder that no longer reads may have sent further frames, so a failure ends only the
    /// acknowledgements.
    fn send_control(&mut self, kind: u8, payload: &[u8]) {
        if self.socket.write_all(&chunks::encode(kind, CONTROL_STREAM, payload)).is_err() {
            self.window = None;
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
