//! Chunk streams, which interleave the messages of a connection (RTMP specification, 5.3).

use super::Error;
use std::{collections::HashMap, io::Read};

/// Maximum number of chunk streams, and maximum bytes of all incomplete messages.
const MAX_STREAMS: usize = 16;
const MAX_PENDING: usize = 15 * 1024 * 1024;

/// Type of the message that sets the length of chunks.
const SET_CHUNK_SIZE: u8 = 1;

/// Length of chunks until that message, and the length that this side sets: more than any of its messages.
const FIRST_CHUNK_SIZE: usize = 128;
const OWN_CHUNK_SIZE: u32 = 65_536;

/// Value of a time field that says that the time follows in four bytes.
const EXTENDED: u32 = 0xff_ffff;

pub(super) struct Message {
    pub(super) kind: u8,
    pub(super) millis: u32,
    pub(super) payload: Vec<u8>,
}

/// What the headers of a chunk stream leave out, and its incomplete message.
#[derive(Default)]
struct ChunkStream {
    millis: u32,
    delta: u32,
    is_extended: bool,
    len: usize,
    kind: u8,
    payload: Vec<u8>,
}

#[derive(Default)]
pub(super) struct ChunkReader {
    streams: HashMap<u32, ChunkStream>,
    chunk_size: Option<usize>,
}

impl ChunkReader {
    /// Reads chunks until a message is complete.
    pub(super) fn read(&mut self, from: &mut impl Read) -> Result<Message, Error> {
        loop {
            match self.read_chunk(from)? {
                Some(Message { kind: SET_CHUNK_SIZE, payload, .. }) => {
                    let size = number::<4>(&mut &*payload)? as usize;
                    self.chunk_size = Some(size.max(1));
                }
                Some(message) => return Ok(message),
                None => {}
            }
        }
    }

    fn read_chunk(&mut self, from: &mut impl Read) -> Result<Option<Message>, Error> {
        let first = number::<1>(from)?;
        let (format, id) = match first & 0x3f {
            0 => (first >> 6, 64 + number::<1>(from)?),
            1 => (first >> 6, 64 + (number::<2>(from)?.swap_bytes() >> 16)),
            id => (first >> 6, id),
        };
        if !self.streams.contains_key(&id) && (format != 0 || self.streams.len() == MAX_STREAMS) {
            return Err(Error::Protocol("a chunk stream has no header, or there are more than 16"));
        }
        let pending: usize = self.streams.values().map(|stream| stream.payload.len()).sum();
        let stream = self.streams.entry(id).or_default();
        if format < 3 {
            stream.delta = number::<3>(from)?;
            stream.is_extended = stream.delta == EXTENDED;
            stream.payload.clear();
        }
        if format < 2 {
            stream.len = number::<3>(from)? as usize;
            [.., stream.kind] = number::<1>(from)?.to_be_bytes();
        }
        if format == 0 {
            // The message stream, of which encoders use one.
            number::<4>(from)?;
            stream.millis = 0;
        }
        if stream.is_extended {
            stream.delta = number::<4>(from)?;
        }
        if stream.payload.is_empty() {
            stream.millis = stream.millis.wrapping_add(stream.delta);
        }
        let missing = stream.len - stream.payload.len();
        if pending + missing > MAX_PENDING {
            return Err(Error::Protocol("a message has more than 15 MiB"));
        }
        let mut chunk = vec![0; missing.min(self.chunk_size.unwrap_or(FIRST_CHUNK_SIZE))];
        from.read_exact(&mut chunk)?;
        stream.payload.append(&mut chunk);
        let (kind, millis) = (stream.kind, stream.millis);
        let is_complete = stream.payload.len() == stream.len;
        Ok(is_complete.then(|| Message {
            kind,
            millis,
            payload: std::mem::take(&mut stream.payload),
        }))
    }
}

/// Reads a number of up to four bytes, the most significant first.
fn number<const N: usize>(from: &mut impl Read) -> Result<u32, Error> {
    let mut bytes = [0; N];
    from.read_exact(&mut bytes)?;
    Ok(bytes.iter().fold(0, |number, byte| (number << 8) | u32::from(*byte)))
}

/// A message as one chunk, for the message stream `stream`.
pub(super) fn encode(kind: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let [_, high, middle, low] = u32::try_from(payload.len()).unwrap_or(0).to_be_bytes();
    let id = if kind == SET_CHUNK_SIZE { 2 } else { 3 };
    [&[id, 0, 0, 0, high, middle, low, kind][..], &stream.to_le_bytes(), payload].concat()
}

/// The message that must precede the others of [`encode`].
pub(super) fn encode_chunk_size() -> Vec<u8> {
    encode(SET_CHUNK_SIZE, 0, &OWN_CHUNK_SIZE.to_be_bytes())
}
