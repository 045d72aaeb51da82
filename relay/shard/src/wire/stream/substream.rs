//! Carries a request over a substream of the overlay.
//!
//! A substream is a plain duplex byte stream: its reset carries no code, and with some transports a
//! dropped substream looks cleanly finished. So the server frames what it sends and states how it
//! ends, and the client acknowledges the complete response:
//!
//! ```text
//! client  request frame, as on QUIC  ...............................  ACK (one byte)
//! server  piece*  end              piece = length (u32, big-endian, not 0), as many bytes
//!                                  end   = 0 (u32), code (one byte; 0: complete)
//! ```
//!
//! The pieces contain the bytes of a QUIC stream: a response frame and its body. A client that
//! closes its side without that byte cancels the response. A stream without an `end` was truncated.

use super::{PeerGone, StreamEnd, StreamError};
use crate::{
    overlay::{Duplex, Substream},
    sync::lock,
    wire::{Code, FrameError, ReadFrameError},
};
use bytes::{Bytes, BytesMut};
use futures::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, FutureExt};
use std::{
    fmt, io,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll},
};

/// Acknowledgement of the client after the complete response.
const ACK: u8 = 0;

/// Bytes per read: the size of a yamux frame.
const MAX_READ_LEN: usize = 16 * 1024;

/// A substream shared by its reader and writer. It is locked only during a poll.
#[derive(Clone)]
struct Io(Arc<Mutex<Box<dyn Duplex>>>);

impl Io {
    fn new(io: Box<dyn Duplex>) -> Self {
        Self(Arc::new(Mutex::new(io)))
    }

    /// Writes all of `bytes`, and flushes.
    async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write_all(bytes).await?;
        self.flush().await
    }
}

impl AsyncRead for Io {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut **lock(&self.0)).poll_read(cx, into)
    }
}

impl AsyncWrite for Io {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut **lock(&self.0)).poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut **lock(&self.0)).poll_flush(cx)
    }

    fn poll_close(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut **lock(&self.0)).poll_close(cx)
    }
}

impl fmt::Debug for Io {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Io")
    }
}

/// Splits a substream opened by another node.
pub(super) fn accepted(substream: Substream) -> (Sender, Receiver) {
    let Substream { relayed, io, .. } = substream;
    let io = Io::new(io);
    (Sender { io: io.clone(), relayed, is_between_pieces: true }, Receiver(io))
}

/// Server side: receives the request.
pub struct Receiver(Io);

impl Receiver {
    pub(super) async fn read_exact(&mut self, into: &mut [u8]) -> Result<(), ReadFrameError> {
        self.0.read_exact(into).await.map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => FrameError::Truncated.into(),
            kind => ReadFrameError::Stream(StreamError::Overlay(kind)),
        })
    }
}

/// Server side: sends the response.
pub struct Sender {
    io: Io,
    relayed: bool,
    /// Whether the end marker can be sent: no piece is incomplete, and it was not sent yet.
    is_between_pieces: bool,
}

impl Sender {
    pub(super) fn relayed(&self) -> bool {
        self.relayed
    }

    pub(super) async fn write(&mut self, pieces: &[Bytes]) -> Result<(), PeerGone> {
        let len: usize = pieces.iter().map(Bytes::len).sum();
        // Pieces have 64 KiB and a header.
        let len = u32::try_from(len).map_err(|_| PeerGone)?;
        if len == 0 {
            return Ok(());
        }
        self.is_between_pieces = false;
        self.send(len, pieces).await.map_err(|_| PeerGone)?;
        self.is_between_pieces = true;
        Ok(())
    }

    async fn send(&mut self, len: u32, pieces: &[Bytes]) -> io::Result<()> {
        self.io.write_all(&len.to_be_bytes()).await?;
        for piece in pieces {
            self.io.write_all(piece).await?;
        }
        self.io.flush().await
    }

    pub(super) async fn finish(&mut self) -> Result<(), PeerGone> {
        self.is_between_pieces = false;
        self.io.send(&end_marker(Code::Ok)).await.map_err(|_| PeerGone)
    }

    /// Sends the code if the stream accepts it without waiting, which it nearly always does for
    /// five bytes.
    pub(super) fn reset(&mut self, code: Code) {
        if std::mem::take(&mut self.is_between_pieces) {
            let ending = async {
                self.io.send(&end_marker(code)).await?;
                self.io.close().await
            };
            let _ = ending.now_or_never();
        }
    }

    pub(super) fn ended(&self) -> impl Future<Output = StreamEnd> + Send + use<> {
        let mut io = self.io.clone();
        async move {
            let mut ack = [0];
            match io.read(&mut ack).await {
                // An early acknowledgement violates the protocol and has no other effect.
                Ok(1) if ack == [ACK] => StreamEnd::Acknowledged,
                _ => StreamEnd::Gone,
            }
        }
    }
}

fn end_marker(code: Code) -> [u8; 5] {
    [0, 0, 0, 0, code.number()]
}

/// Client side: reads the response.
#[derive(Debug)]
pub(super) struct ClientStream {
    io: Io,
    /// Unread bytes of the current piece.
    left: usize,
    ended: bool,
}

impl ClientStream {
    /// Sends a request. A failure is reported when reading: a server that refuses unread has sent
    /// its reason before it closed the stream.
    pub(super) async fn request(substream: Substream, frame: &[u8]) -> Self {
        let mut io = Io::new(substream.io);
        let _ = io.send(frame).await;
        Self { io, left: 0, ended: false }
    }

    /// Reads the next available bytes; `None` after the end. Not cancel-safe.
    pub(super) async fn chunk(&mut self, max: usize) -> Result<Option<Bytes>, StreamError> {
        let broken = |error: io::Error| StreamError::Overlay(error.kind());
        if self.ended {
            return Ok(None);
        }
        if self.left == 0 {
            let mut len = [0; 4];
            self.io.read_exact(&mut len).await.map_err(broken)?;
            self.left = u32::from_be_bytes(len) as usize;
        }
        if self.left == 0 {
            let mut code = [0];
            self.io.read_exact(&mut code).await.map_err(broken)?;
            if let [code @ 1..=u8::MAX] = code {
                return Err(StreamError::Reset(code));
            }
            self.ended = true;
            // The acknowledgement is only for the server's statistics, so its failure does not
            // matter.
            let _ = self.io.send(&[ACK]).await;
            return Ok(None);
        }
        let mut bytes = BytesMut::zeroed(max.min(self.left).min(MAX_READ_LEN));
        let read = self.io.read(&mut bytes).await.map_err(broken)?;
        if read == 0 && max > 0 {
            return Err(StreamError::Overlay(io::ErrorKind::UnexpectedEof));
        }
        self.left = self.left.saturating_sub(read);
        bytes.truncate(read);
        Ok(Some(bytes.freeze()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pipe::pipe;
    use libp2p::PeerId;
    use proptest::prelude::*;

    fn pair(buffer: usize) -> (Substream, Substream) {
        let peer = PeerId::random();
        let (near, far) = pipe(buffer);
        (Substream::new(peer, false, near), Substream::new(peer, false, far))
    }

    fn block_on<T>(future: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(future)
    }

    async fn all(stream: &mut ClientStream, max: usize) -> Result<Vec<u8>, StreamError> {
        let mut received = Vec::new();
        while let Some(bytes) = stream.chunk(max).await? {
            assert!(bytes.len() <= max);
            received.extend_from_slice(&bytes);
        }
        Ok(received)
    }

    proptest! {
        #[test]
        fn data_arrives_in_order_and_is_acknowledged(
            pieces in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..3000), 0..12),
            (buffer, max) in (1usize..5000, 1usize..5000),
        ) {
            block_on(async {
                let (near, far) = pair(buffer);
                let (mut sender, mut receiver) = accepted(far);
                let client = async {
                    let mut stream = ClientStream::request(near, b"question").await;
                    all(&mut stream, max).await.unwrap()
                };
                let server = async {
                    let mut request = [0; 8];
                    receiver.read_exact(&mut request).await.unwrap();
                    assert_eq!(&request, b"question");
                    for piece in &pieces {
                        sender.write(&[piece.clone().into(), Bytes::new()]).await.unwrap();
                    }
                    sender.finish().await.unwrap();
                    sender.ended().await
                };
                let (received, ended) = futures::join!(client, server);
                assert_eq!((received, ended), (pieces.concat(), StreamEnd::Acknowledged));
            });
        }
    }

    /// Two pieces, and the end with its code.
    #[tokio::test]
    async fn released_pieces_keep_their_bytes() {
        let (near, far) = pair(1000);
        let mut stream = ClientStream::request(near, b"question").await;
        let mut io = far.io;
        io.write_all(b"\0\0\0\x04some\0\0\0\x03one\0\0\0\0\0").await.unwrap();
        assert_eq!(all(&mut stream, 100).await.unwrap(), b"someone");
        let mut sent = [1; 9];
        io.read_exact(&mut sent).await.unwrap();
        assert_eq!(&sent, b"question\0");
    }

    #[tokio::test]
    async fn reset_delivers_its_code_between_pieces_only() {
        let (near, far) = pair(1000);
        let (mut sender, _receiver) = accepted(far);
        let mut stream = ClientStream::request(near, b"q").await;
        sender.write(&[Bytes::from_static(b"some")]).await.unwrap();
        sender.reset(Code::Busy);
        assert_eq!(stream.chunk(10).await.unwrap().unwrap(), "some");
        assert_eq!(stream.chunk(10).await, Err(StreamError::Reset(Code::Busy.number())));

        // A piece that exceeds the buffer and is aborted.
        let (near, far) = pair(64);
        let (mut sender, receiver) = accepted(far);
        let mut stream = ClientStream::request(near, b"q").await;
        let piece = [Bytes::from(vec![7; 1000])];
        assert!(sender.write(&piece).now_or_never().is_none());
        sender.reset(Code::Limited);
        drop((sender, receiver));
        let error = all(&mut stream, 100).await.unwrap_err();
        assert_eq!(error, StreamError::Overlay(io::ErrorKind::UnexpectedEof));
    }

    #[tokio::test]
    async fn early_reset_delivers_its_code() {
        let (near, far) = pair(1000);
        let (mut sender, receiver) = accepted(far);
        sender.reset(Code::Limited);
        drop((sender, receiver));
        let mut stream = ClientStream::request(near, b"q").await;
        assert_eq!(stream.chunk(10).await, Err(StreamError::Reset(Code::Limited.number())));
    }

    #[tokio::test]
    async fn dropped_stream_is_not_a_clean_end() {
        let (near, far) = pair(1000);
        let (mut sender, receiver) = accepted(far);
        let mut stream = ClientStream::request(near, b"q").await;
        sender.write(&[Bytes::from_static(b"some")]).await.unwrap();
        drop((sender, receiver));
        stream.chunk(10).await.unwrap().unwrap();
        let error = StreamError::Overlay(io::ErrorKind::UnexpectedEof);
        assert_eq!(stream.chunk(10).await, Err(error));
    }

    #[tokio::test]
    async fn client_that_leaves_cancels_the_response() {
        let (near, far) = pair(1000);
        let (sender, mut receiver) = accepted(far);
        let stream = ClientStream::request(near, b"q").await;
        receiver.read_exact(&mut [0]).await.unwrap();
        let ended = sender.ended();
        drop(stream);
        assert_eq!(ended.await, StreamEnd::Gone);
    }
}
