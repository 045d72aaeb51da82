//! Chunk streams, which interleave the messages of a connection (RTMP specification, 5.3).

use super::{ABORT, COMMAND, CONTROL_STREAM, Error, SET_CHUNK_SIZE};
use crate::fields::Fields;
use std::{
    collections::{HashMap, VecDeque},
    io::{self, Read},
    mem::take,
};

/// Maximum number of chunk streams, and maximum bytes of all incomplete messages.
const MAX_STREAMS: usize = 16;
const MAX_PENDING: usize = 15 * 1024 * 1024;

/// Length of chunks until another is set, and the length that this side sets: more than any of its messages.
const FIRST_CHUNK_SIZE: usize = 128;
const OWN_CHUNK_SIZE: u32 = 65_536;

/// Value of a stamp that says that it follows in four bytes.
const EXTENDED: u32 = 0xff_ffff;

/// Formats of a chunk's header. Each leaves out more than the one before.
const FULL_HEADER: u32 = 0;
const SAME_STREAM: u32 = 1;
const NO_HEADER: u32 = 3;

/// Ids of chunk streams: for control messages, for this side's commands, and the first with a longer field.
const CONTROL_ID: u8 = 2;
const COMMAND_ID: u8 = 3;
const FIRST_LONG_ID: u32 = 64;

pub(super) struct Message {
    pub(super) kind: u8,
    pub(super) stamp: u32,
    pub(super) payload: Vec<u8>,
}

/// What the headers of a chunk stream leave out, and its incomplete message.
#[derive(Default)]
struct ChunkStream {
    stamp: u32,
    delta: u32,
    is_extended: bool,
    len: usize,
    kind: u8,
    payload: Vec<u8>,
}

/// Counts the bytes of a socket, and lets some be read again.
#[derive(Default)]
struct Input {
    unread: VecDeque<u8>,
    received: u32,
}

impl Input {
    fn bytes(&mut self, len: usize, socket: &mut impl Read) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len];
        (&mut self.unread).chain(socket).read_exact(&mut bytes)?;
        self.received = self.received.wrapping_add(u32::try_from(len).unwrap_or(0));
        Ok(bytes)
    }

    /// Reads a number of up to four bytes, the most significant first.
    fn number(&mut self, len: usize, socket: &mut impl Read) -> io::Result<u32> {
        Ok(self.bytes(len, socket)?.iter().fold(0, |number, byte| (number << 8) | u32::from(*byte)))
    }

    fn put_back(&mut self, number: u32) {
        self.unread.extend(number.to_be_bytes());
        self.received = self.received.wrapping_sub(4);
    }
}

#[derive(Default)]
pub(super) struct ChunkReader {
    input: Input,
    streams: HashMap<u32, ChunkStream>,
    chunk_size: Option<usize>,
    /// Whether chunks without a header repeat an extended stamp. Those of older encoders do not.
    repeats_stamp: Option<bool>,
}

impl ChunkReader {
    /// Number of bytes that were read; it wraps.
    pub(super) const fn received(&self) -> u32 {
        self.input.received
    }

    /// Reads a chunk. Returns the message that it completes.
    pub(super) fn read_chunk(&mut self, socket: &mut impl Read) -> Result<Option<Message>, Error> {
        let id = self.read_header(socket)?;
        let pending: usize = self.streams.values().map(|stream| stream.payload.len()).sum();
        let stream = self.streams.entry(id).or_default();
        let missing = stream.len - stream.payload.len();
        if pending + missing > MAX_PENDING {
            return Err(Error::Protocol("a message has more than 15 MiB"));
        }

        let len = missing.min(self.chunk_size.unwrap_or(FIRST_CHUNK_SIZE));
        stream.payload.append(&mut self.input.bytes(len, socket)?);
        if len < missing {
            return Ok(None);
        }

        let message =
            Message { kind: stream.kind, stamp: stream.stamp, payload: take(&mut stream.payload) };
        match (message.kind, Fields(&message.payload).u32()) {
            (SET_CHUNK_SIZE, Some(size)) => self.chunk_size = Some(size.max(1) as usize),
            (ABORT, Some(id)) => {
                self.streams.entry(id).and_modify(|stream| stream.payload = Vec::new());
            }
            _ => {}
        }
        Ok(Some(message))
    }

    /// Reads the header of a chunk into its stream, and returns the id of that.
    fn read_header(&mut self, socket: &mut impl Read) -> Result<u32, Error> {
        let mut number = |len| self.input.number(len, socket);
        let first = number(1)?;
        let format = first >> 6;
        let id = match first & 0x3f {
            0 => FIRST_LONG_ID + number(1)?,
            1 => FIRST_LONG_ID + number(1)? + (number(1)? << 8),
            id => id,
        };
        let is_new = !self.streams.contains_key(&id);
        if is_new && (format != FULL_HEADER || self.streams.len() == MAX_STREAMS) {
            return Err(Error::Protocol("a chunk stream has no header, or there are more than 16"));
        }

        let stream = self.streams.entry(id).or_default();
        if format != NO_HEADER {
            stream.delta = number(3)?;
            stream.is_extended = stream.delta == EXTENDED;
            stream.payload = Vec::new();
        }
        if format <= SAME_STREAM {
            stream.len = number(3)? as usize;
            [.., stream.kind] = number(1)?.to_be_bytes();
        }
        if format == FULL_HEADER {
            let _message_stream = number(4)?;
            stream.stamp = 0;
        }

        if stream.is_extended && (format != NO_HEADER || self.repeats_stamp != Some(false)) {
            let extended = number(4)?;
            let is_repeated = [stream.delta, stream.stamp].contains(&extended);
            if format != NO_HEADER || *self.repeats_stamp.get_or_insert(is_repeated) {
                stream.delta = extended;
            } else {
                self.input.put_back(extended);
            }
        }
        if stream.payload.is_empty() {
            stream.stamp = stream.stamp.wrapping_add(stream.delta);
        }
        Ok(id)
    }
}

/// A message as one chunk, for the message stream `stream`.
pub(super) fn encode(kind: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let id = if kind == COMMAND { COMMAND_ID } else { CONTROL_ID };
    let stamp = [0; 3];
    let [_, len @ ..] = u32::try_from(payload.len()).unwrap_or(0).to_be_bytes();
    [&[id][..], &stamp, &len, &[kind], &stream.to_le_bytes(), payload].concat()
}

/// The message that must precede the others of [`encode`].
pub(super) fn encode_chunk_size() -> Vec<u8> {
    encode(SET_CHUNK_SIZE, CONTROL_STREAM, &OWN_CHUNK_SIZE.to_be_bytes())
}
