//! The codec of protocols whose streams carry one request and one response in SCALE. A message ends
//! when its sender closes its side of the stream.

use std::{io, marker::PhantomData};

use codec::{DecodeAll, Encode};
use futures::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use libp2p::{StreamProtocol, request_response};

/// A request or a response.
pub trait Message: Encode + DecodeAll + Send {
    /// Maximum length in bytes. At most one more is read.
    const MAX_LEN: u64;

    /// Whether this program knows the message's version.
    fn is_supported(&self) -> bool {
        true
    }
}

/// Encodes and decodes requests of the type `Q` and responses of the type `R`.
#[derive(Clone, Debug)]
pub struct ScaleCodec<Q, R>(PhantomData<(Q, R)>);

impl<Q, R> Default for ScaleCodec<Q, R> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

async fn read<M: Message>(io: impl AsyncRead + Unpin) -> io::Result<M> {
    let invalid = |problem: &str| io::Error::new(io::ErrorKind::InvalidData, problem);
    let mut bytes = Vec::new();
    if io.take(M::MAX_LEN + 1).read_to_end(&mut bytes).await? as u64 > M::MAX_LEN {
        return Err(invalid("message too long"));
    }
    let message = M::decode_all(&mut &*bytes).map_err(|error| invalid(&error.to_string()))?;
    if message.is_supported() { Ok(message) } else { Err(invalid("unknown message version")) }
}

async fn write(mut io: impl AsyncWrite + Unpin, message: Vec<u8>) -> io::Result<()> {
    io.write_all(&message).await?;
    io.close().await
}

impl<Q: Message, R: Message> request_response::Codec for ScaleCodec<Q, R> {
    type Protocol = StreamProtocol;
    type Request = Q;
    type Response = R;

    async fn read_request<T>(&mut self, _: &StreamProtocol, io: &mut T) -> io::Result<Q>
    where
        T: AsyncRead + Unpin + Send,
    {
        read(io).await
    }

    async fn read_response<T>(&mut self, _: &StreamProtocol, io: &mut T) -> io::Result<R>
    where
        T: AsyncRead + Unpin + Send,
    {
        read(io).await
    }

    async fn write_request<T>(&mut self, _: &StreamProtocol, io: &mut T, it: Q) -> io::Result<()>
    where
        T: AsyncWrite + Unpin + Send,
    {
        write(io, it.encode()).await
    }

    async fn write_response<T>(&mut self, _: &StreamProtocol, io: &mut T, it: R) -> io::Result<()>
    where
        T: AsyncWrite + Unpin + Send,
    {
        write(io, it.encode()).await
    }
}
