//! Streams that carry requests: streams of a QUIC connection, and substreams of the overlay.
//!
//! Both have the same interface. [`substream`] adds what a substream lacks compared to a QUIC
//! stream: a code in a reset, and the confirmation that the peer has received everything.

mod substream;

use super::{Code, FrameError, Priority, ReadExact, ReadFrameError};
use crate::overlay;
use bytes::Bytes;
use futures::{FutureExt, future::BoxFuture};
use quinn::{RecvStream, SendStream, StoppedError};
use schemars::JsonSchema;
use serde::Serialize;
use std::io;

/// Kind of path to a shard service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum PathKind {
    /// A QUIC connection to the shard service's own port.
    Quic,
    /// A connection of the overlay, direct or through a circuit relay.
    Overlay,
}

impl PathKind {
    /// All kinds.
    pub const ALL: [Self; 2] = [Self::Quic, Self::Overlay];

    /// Value of the metric label.
    pub fn label(self) -> &'static str {
        match self {
            Self::Quic => "quic",
            Self::Overlay => "overlay",
        }
    }
}

/// Why a stream yields no more data.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StreamError {
    /// A QUIC stream was reset, or its connection was lost.
    #[error(transparent)]
    Quic(#[from] quinn::ReadError),
    /// The peer reset a substream with this code.
    #[error("stream reset by the peer with code {0}")]
    Reset(u8),
    /// A substream or the overlay connection under it broke.
    #[error("overlay stream failed: {0}")]
    Overlay(io::ErrorKind),
}

/// The peer cancelled the stream or disconnected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerGone;

/// How a stream ended, from the sender's view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamEnd {
    /// The peer received everything.
    Acknowledged,
    /// The peer cancelled the stream or disconnected.
    Gone,
    /// Cannot occur: this side sends no 0-RTT data.
    Impossible,
}

/// Server side of a stream: sends the response.
pub enum ResponseSender {
    /// A stream of a QUIC connection.
    Quic(SendStream),
    /// A substream of the overlay.
    Overlay(substream::Sender),
}

/// Server side of a stream: receives the request.
pub enum RequestReceiver {
    /// A stream of a QUIC connection.
    Quic(RecvStream),
    /// A substream of the overlay.
    Overlay(substream::Receiver),
}

/// The priority of a stream that is sent after all ordinary ones, and after those of its kind that
/// were opened before it. Shards that take turns would all be complete at the end only.
pub fn priority_in_order(stream: quinn::StreamId) -> i32 {
    i32::try_from(stream.index()).map_or(i32::MIN, |index| -1 - index)
}

/// Splits a substream opened by another node into its two halves.
pub fn split_incoming(substream: overlay::Substream) -> (ResponseSender, RequestReceiver) {
    let (sender, receiver) = substream::accepted(substream);
    (ResponseSender::Overlay(sender), RequestReceiver::Overlay(receiver))
}

impl ResponseSender {
    /// The path that the stream uses.
    pub fn path(&self) -> PathKind {
        match self {
            Self::Quic(_) => PathKind::Quic,
            Self::Overlay(_) => PathKind::Overlay,
        }
    }

    /// Whether the data goes through a circuit relay.
    pub fn is_relayed(&self) -> bool {
        match self {
            Self::Quic(_) => false,
            Self::Overlay(sender) => sender.relayed(),
        }
    }

    /// Sets the priority. A QUIC connection sends seeks first, then what is played, in turns, and then
    /// one prefetch after the other.
    pub fn set_priority(&self, priority: Priority) {
        if let Self::Quic(send) = self {
            // Fails only on a finished stream.
            let _ = send.set_priority(match priority {
                Priority::Prefetch => priority_in_order(send.id()),
                Priority::Play => 0,
                Priority::Seek => 1,
            });
        }
    }

    /// Sets a priority between that of what is played and that of prefetches. Such streams take turns.
    pub fn set_secondary(&self) {
        if let Self::Quic(send) = self {
            let _ = send.set_priority(-1);
        }
    }

    /// Sends as much of `pieces` as the stream accepts at once, and removes it from them. Returns
    /// the number of pieces sent completely, and the bytes sent.
    ///
    /// # Errors
    /// If the peer cancelled the stream or disconnected.
    pub async fn write(&mut self, pieces: &mut [Bytes]) -> Result<(usize, usize), PeerGone> {
        match self {
            Self::Quic(send) => {
                let written = send.write_chunks(pieces).await.map_err(|_| PeerGone)?;
                Ok((written.chunks, written.bytes))
            }
            Self::Overlay(send) => {
                send.write(pieces).await?;
                Ok((pieces.len(), pieces.iter().map(Bytes::len).sum()))
            }
        }
    }

    /// Finishes the stream.
    ///
    /// # Errors
    /// If the overlay's connection broke.
    pub async fn finish(&mut self) -> Result<(), PeerGone> {
        match self {
            Self::Quic(send) => {
                // Fails only if the peer has stopped the stream, which `ended` reports.
                let _ = send.finish();
                Ok(())
            }
            Self::Overlay(send) => send.finish().await,
        }
    }

    /// Resets the stream, with the code if it can still be sent. Never waits.
    pub fn reset(&mut self, code: Code) {
        match self {
            Self::Quic(send) => {
                let _ = send.reset(code.into());
            }
            Self::Overlay(send) => send.reset(code),
        }
    }

    /// Resolves when the peer has received everything, cancelled the stream, or disconnected.
    pub fn ended(&self) -> BoxFuture<'static, StreamEnd> {
        match self {
            Self::Quic(send) => {
                let stopped = send.stopped();
                async move {
                    match stopped.await {
                        Ok(None) => StreamEnd::Acknowledged,
                        Ok(Some(_)) | Err(StoppedError::ConnectionLost(_)) => StreamEnd::Gone,
                        Err(StoppedError::ZeroRttRejected) => StreamEnd::Impossible,
                    }
                }
                .boxed()
            }
            Self::Overlay(send) => send.ended().boxed(),
        }
    }
}

impl RequestReceiver {
    /// Stops reading.
    pub fn stop(&mut self, code: Code) {
        // On a substream the peer sends nothing more than its final acknowledgement.
        if let Self::Quic(receive) = self {
            let _ = receive.stop(code.into());
        }
    }
}

impl ReadExact for RequestReceiver {
    async fn read_exact(&mut self, into: &mut [u8]) -> Result<(), ReadFrameError> {
        match self {
            Self::Quic(receive) => ReadExact::read_exact(receive, into).await,
            Self::Overlay(receive) => receive.read_exact(into).await,
        }
    }
}

/// Client side of a stream: reads the response.
#[derive(Debug)]
pub struct ResponseReader(Kind);

#[derive(Debug)]
enum Kind {
    Quic(RecvStream),
    Overlay(Box<substream::ClientStream>),
}

impl From<RecvStream> for ResponseReader {
    fn from(receive: RecvStream) -> Self {
        Self(Kind::Quic(receive))
    }
}

impl ResponseReader {
    /// Sends a request on a substream.
    pub async fn over(substream: overlay::Substream, frame: &[u8]) -> Self {
        Self(Kind::Overlay(Box::new(substream::ClientStream::request(substream, frame).await)))
    }

    /// Reads the next available bytes, at most `max`; `None` at the end. After a call that was
    /// cancelled, the response must not be read any further.
    ///
    /// # Errors
    /// If the peer reset the stream, or the connection broke.
    pub async fn chunk(&mut self, max: usize) -> Result<Option<Bytes>, StreamError> {
        match &mut self.0 {
            Kind::Quic(receive) => {
                Ok(receive.read_chunk(max, true).await?.map(|chunk| chunk.bytes))
            }
            Kind::Overlay(stream) => stream.chunk(max).await,
        }
    }

    /// Like [`Self::chunk`], but reads several pieces if available. Returns their number.
    ///
    /// # Errors
    /// See [`Self::chunk`].
    pub async fn chunks(&mut self, into: &mut [Bytes]) -> Result<Option<usize>, StreamError> {
        match &mut self.0 {
            Kind::Quic(receive) => Ok(receive.read_chunks(into).await?),
            Kind::Overlay(stream) => {
                let bytes = stream.chunk(usize::MAX).await?;
                Ok(bytes.zip(into.first_mut()).map(|(bytes, slot)| {
                    *slot = bytes;
                    1
                }))
            }
        }
    }

    /// Cancels the response.
    pub fn stop(&mut self, code: Code) {
        // Dropping a substream closes it, which has the same effect.
        if let Kind::Quic(receive) = &mut self.0 {
            let _ = receive.stop(code.into());
        }
    }
}

impl ReadExact for ResponseReader {
    async fn read_exact(&mut self, into: &mut [u8]) -> Result<(), ReadFrameError> {
        let stream = match &mut self.0 {
            Kind::Quic(receive) => return ReadExact::read_exact(receive, into).await,
            Kind::Overlay(stream) => stream,
        };
        let mut rest = into;
        while !rest.is_empty() {
            let Some(bytes) = stream.chunk(rest.len()).await.map_err(ReadFrameError::Stream)?
            else {
                return Err(FrameError::Truncated.into());
            };
            // `chunk` never returns more than requested.
            let (filled, unfilled) = rest.split_at_mut(bytes.len().min(rest.len()));
            filled.copy_from_slice(&bytes);
            rest = unfilled;
        }
        Ok(())
    }
}
