//! Joins the frames of an HTTP/2 connection into full TLS records, and those into one write.
//!
//! h2 flushes after each frame of 16 KiB. Passed on, each flush would cost a system call, a wake-up of
//! the client, and a second TLS record for the nine bytes of the frame's header. So these flushes do
//! nothing, and the task that drives the connection flushes when h2 has nothing more to write.

use nsn_base::sync::lock;
use std::{
    io::{self, IoSlice, Write as _},
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll, ready},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::server::TlsStream;

/// Maximum plaintext of a TLS record, in bytes.
pub(super) const RECORD_LEN: usize = 16 * 1024;

/// A connection whose writes are joined. Its flushes do nothing.
pub(crate) struct Joined<S>(Shared<S>);

/// Writes what a [`Joined`] connection holds.
pub(crate) struct Flusher<S>(Shared<S>);

/// Only the task of the connection locks it, so it never waits.
type Shared<S> = Arc<Mutex<Buffered<S>>>;

struct Buffered<S> {
    /// Holds the encrypted records, up to its buffer limit.
    stream: TlsStream<S>,
    /// The beginning of the next record. Only these bytes are copied before they are encrypted.
    begun: Vec<u8>,
}

/// Joins the writes to `stream`.
pub(crate) fn joined<S>(stream: TlsStream<S>) -> (Joined<S>, Flusher<S>) {
    let shared = Arc::new(Mutex::new(Buffered { stream, begun: Vec::new() }));
    (Joined(Arc::clone(&shared)), Flusher(shared))
}

impl<S: AsyncRead + AsyncWrite + Unpin> Buffered<S> {
    /// Adds bytes up to the end of the next record.
    fn poll_add(&mut self, cx: &mut Context<'_>, parts: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        while self.begun.len() + len >= RECORD_LEN {
            let taken = ready!(self.poll_encrypt(cx, parts))?;
            if taken > 0 {
                return Poll::Ready(Ok(taken));
            }
        }

        parts.iter().for_each(|part| self.begun.extend_from_slice(part));
        Poll::Ready(Ok(len))
    }

    /// Encrypts one record of the begun bytes and `parts`, or writes the stream's buffer if that is full.
    /// Returns how many bytes of `parts` it took.
    fn poll_encrypt(
        &mut self,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut record = vec![IoSlice::new(&self.begun)];
        let mut room = RECORD_LEN - self.begun.len();
        for part in parts {
            let fitting = part.get(..room).unwrap_or(part);
            room -= fitting.len();
            record.push(IoSlice::new(fitting));
        }

        let (_, connection) = self.stream.get_mut();
        let encrypted = connection.writer().write_vectored(&record)?;
        if encrypted == 0 {
            if !connection.wants_write() {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        }

        let of_begun = encrypted.min(self.begun.len());
        self.begun.drain(..of_begun);
        Poll::Ready(Ok(encrypted - of_begun))
    }

    /// Writes everything, and frees the buffer, which an idle connection does not need.
    fn poll_write_all(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.begun.is_empty() {
            ready!(self.poll_encrypt(cx, &[]))?;
        }
        self.begun = Vec::new();
        Pin::new(&mut self.stream).poll_flush(cx)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Flusher<S> {
    pub(crate) fn poll_flush(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        lock(&self.0).poll_write_all(cx)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Joined<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut lock(&self.0).stream).poll_read(cx, into)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Joined<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        lock(&self.0).poll_add(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        lock(&self.0).poll_add(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut shared = lock(&self.0);
        ready!(shared.poll_write_all(cx))?;
        Pin::new(&mut shared.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use rustls::{ClientConfig, RootCertStore, ServerConfig, crypto::aws_lc_rs::default_provider};
    use std::future::poll_fn;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
    use tokio_rustls::{TlsAcceptor, TlsConnector, client};

    /// Header, content type and tag of a record, in bytes.
    const RECORD_OVERHEAD: usize = 22;

    /// Both ends of a TLS connection over a pipe of so many bytes.
    async fn connect(pipe: usize) -> (TlsStream<DuplexStream>, client::TlsStream<DuplexStream>) {
        let made = rcgen::generate_simple_self_signed(["relay".to_owned()]).unwrap();
        let key = made.signing_key.serialize_der().try_into().unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(made.cert.der().clone()).unwrap();

        let mut server = ServerConfig::builder_with_provider(default_provider().into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![made.cert.der().clone()], key)
            .unwrap();
        server.send_tls13_tickets = 0;
        let client = ClientConfig::builder_with_provider(default_provider().into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();

        let (near, far) = duplex(pipe);
        let accepting = TlsAcceptor::from(Arc::new(server)).accept(near);
        let connecting =
            TlsConnector::from(Arc::new(client)).connect("relay".try_into().unwrap(), far);
        tokio::try_join!(accepting, connecting).unwrap()
    }

    #[tokio::test]
    async fn frames_fill_whole_records() {
        let (near, far) = connect(1 << 20).await;
        let (mut connection, flusher) = joined(near);
        let (mut wire, _) = far.into_inner();
        let mut received = vec![0; 1 << 20];

        let frame = vec![0; RECORD_LEN + 9];
        for _ in 0..3 {
            connection.write_all(&frame).await.unwrap();
            connection.flush().await.unwrap();
        }
        assert!(wire.read(&mut received).now_or_never().is_none());

        poll_fn(|cx| flusher.poll_flush(cx)).await.unwrap();
        assert_eq!(wire.read(&mut received).await.unwrap(), 3 * frame.len() + 4 * RECORD_OVERHEAD);
        assert_eq!(lock(&flusher.0).begun.capacity(), 0);
    }

    #[tokio::test]
    async fn bytes_arrive_in_order_at_a_slow_reader() {
        let (near, mut far) = connect(1000).await;
        let (mut connection, flusher) = joined(near);
        let sent: Vec<u8> = (0..300_000u32).flat_map(u32::to_be_bytes).collect();
        let reading = tokio::spawn(async move {
            let mut received = Vec::new();
            far.read_to_end(&mut received).await.unwrap();
            received
        });
        connection.write_all(&sent[..500_000]).await.unwrap();
        poll_fn(|cx| flusher.poll_flush(cx)).await.unwrap();
        // The buffer limit then falls within the begun bytes.
        for short in sent[500_000..].chunks(7) {
            connection.write_all(short).await.unwrap();
        }
        connection.shutdown().await.unwrap();
        assert!(reading.await.unwrap() == sent);
    }
}
