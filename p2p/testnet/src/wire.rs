//! Wire formats for peers that implement a protocol themselves, since libp2p refuses to send
//! invalid data: protobuf, messages of gossipsub and Kademlia, and a codec for raw bytes.

use futures::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use libp2p::{Multiaddr, PeerId, StreamProtocol, request_response};
use std::io;

/// Kademlia's message type PUT_VALUE.
pub const PUT_VALUE: u8 = 0;
/// Kademlia's message type GET_VALUE.
pub const GET_VALUE: u8 = 1;
/// Kademlia's message type ADD_PROVIDER.
pub const ADD_PROVIDER: u8 = 2;
/// Kademlia's message type GET_PROVIDERS.
pub const GET_PROVIDERS: u8 = 3;
/// Kademlia's message type FIND_NODE.
pub const FIND_NODE: u8 = 4;

/// Maximum bytes that [`Bytes`] reads as one request or response.
const MAX_READ: usize = 1 << 20;

/// A varint, as protobuf and multistream-select use it: seven bits per byte, lowest bits first.
pub fn varint(mut value: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    loop {
        let [low, ..] = value.to_le_bytes();
        value >>= 7;
        if value == 0 {
            bytes.push(low);
            return bytes;
        }
        bytes.push(low | 0x80);
    }
}

/// A message, prefixed with its length.
pub fn framed(message: &[u8]) -> Vec<u8> {
    [&varint(message.len() as u64), message].concat()
}

/// A protobuf field of bytes, with a number below 16.
pub fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
    [&[number << 3 | 2][..], &varint(bytes.len() as u64), bytes].concat()
}

/// Nests bytes in protobuf fields with these numbers, the outermost first.
pub fn nest(numbers: &[u8], bytes: &[u8]) -> Vec<u8> {
    numbers.iter().rev().fold(bytes.to_vec(), |inner, number| field(*number, &inner))
}

/// Reads a message that is prefixed with its length.
///
/// # Errors
/// `InvalidData` if the length is above `max` or takes more than four bytes.
pub async fn read_framed(stream: &mut (impl AsyncRead + Unpin), max: usize) -> io::Result<Vec<u8>> {
    let mut length = 0;
    for shift in [0, 7, 14, 21] {
        let mut byte = [0_u8];
        stream.read_exact(&mut byte).await?;
        let [byte] = byte;
        length |= usize::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 && length <= max {
            let mut message = vec![0; length];
            stream.read_exact(&mut message).await?;
            return Ok(message);
        }
        if length > max {
            break;
        }
    }
    Err(io::ErrorKind::InvalidData.into())
}

/// A gossipsub `RPC` message that publishes data without gossipsub's signature. It lacks its length.
pub fn publication(author: &[u8], data: &[u8], sequence: &[u8], topic: &str) -> Vec<u8> {
    field(2, &message_fields(author, data, sequence, topic))
}

/// The fields of a gossipsub message that its signature covers.
pub fn message_fields(author: &[u8], data: &[u8], sequence: &[u8], topic: &str) -> Vec<u8> {
    [field(1, author), field(2, data), field(3, sequence), field(4, topic.as_bytes())].concat()
}

/// A Kademlia message of this type and these fields, with its length.
pub fn kad_message(kind: u8, fields: &[Vec<u8>]) -> Vec<u8> {
    framed(&[vec![0x08, kind], fields.concat()].concat())
}

/// A peer in a Kademlia message.
pub fn encode_peer(id: &[u8], addresses: &[Multiaddr]) -> Vec<u8> {
    let addresses = addresses.iter().flat_map(|address| field(2, &address.to_vec()));
    field(1, id).into_iter().chain(addresses).collect()
}

/// An ADD_PROVIDER message: `provider` provides `key` at these addresses.
pub fn record(key: &[u8], provider: PeerId, addresses: &[Multiaddr]) -> Vec<u8> {
    let provider = encode_peer(&provider.to_bytes(), addresses);
    kad_message(ADD_PROVIDER, &[field(2, key), field(9, &provider)])
}

/// A GET_PROVIDERS request.
pub fn providers_request(key: &[u8]) -> Vec<u8> {
    kad_message(GET_PROVIDERS, &[field(2, key)])
}

/// A Kademlia response that contains these peers as closer ones.
pub fn answer(kind: u8, closer: &[Vec<u8>]) -> Vec<u8> {
    kad_message(kind, &closer.iter().map(|peer| field(8, peer)).collect::<Vec<_>>())
}

/// Whether a response contains these bytes, which are a PeerId or an address.
pub fn contains_bytes(answer: &[u8], bytes: &[u8]) -> bool {
    answer.windows(bytes.len()).any(|window| window == bytes)
}

/// Codec that writes bytes unchanged, and reads a response to the end of its stream.
#[derive(Clone, Copy, Debug)]
pub enum Bytes {
    /// A request ends when the sender closes its side of the stream.
    Whole,
    /// A request is one message with its length. Kademlia's ADD_PROVIDER messages have no response,
    /// and are skipped.
    Framed,
}

impl request_response::Codec for Bytes {
    type Protocol = StreamProtocol;
    type Request = Vec<u8>;
    type Response = Vec<u8>;

    async fn read_request<T>(&mut self, p: &StreamProtocol, io: &mut T) -> io::Result<Vec<u8>>
    where
        T: AsyncRead + Unpin + Send,
    {
        match self {
            Self::Whole => self.read_response(p, io).await,
            Self::Framed => loop {
                let message = read_framed(io, MAX_READ).await?;
                if !message.starts_with(&[0x08, ADD_PROVIDER]) {
                    return Ok(message);
                }
            },
        }
    }

    async fn read_response<T>(&mut self, _: &StreamProtocol, io: &mut T) -> io::Result<Vec<u8>>
    where
        T: AsyncRead + Unpin + Send,
    {
        let mut bytes = Vec::new();
        io.take(MAX_READ as u64).read_to_end(&mut bytes).await?;
        Ok(bytes)
    }

    async fn write_request<T>(
        &mut self,
        _: &StreamProtocol,
        io: &mut T,
        bytes: Vec<u8>,
    ) -> io::Result<()>
    where
        T: AsyncWrite + Unpin + Send,
    {
        io.write_all(&bytes).await?;
        io.close().await
    }

    async fn write_response<T>(
        &mut self,
        p: &StreamProtocol,
        io: &mut T,
        bytes: Vec<u8>,
    ) -> io::Result<()>
    where
        T: AsyncWrite + Unpin + Send,
    {
        self.write_request(p, io, bytes).await
    }
}
