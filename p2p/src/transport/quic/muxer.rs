//! A QUIC connection as libp2p's stream multiplexer.

use super::{
    Error,
    config::{FIRST_STREAMS, MAX_STREAMS},
    liveness::{LivenessCheck, Verdict},
};
use futures::{AsyncRead, AsyncWrite, FutureExt, future::BoxFuture, ready};
use libp2p::core::muxing::{StreamMuxer, StreamMuxerEvent};
use quinn::{Connection, ConnectionError, RecvStream, SendStream, VarInt};
use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

type Opening = BoxFuture<'static, Result<(SendStream, RecvStream), ConnectionError>>;

/// A QUIC connection. quinn's futures borrow the connection, so each pending one owns a clone of
/// the handle.
pub(in crate::transport) struct Muxer {
    connection: Connection,
    inbound: Option<Opening>,
    outbound: Option<Opening>,
    closing: Option<BoxFuture<'static, ConnectionError>>,
    /// Time after opening a stream within which something must be received.
    response_timeout: Duration,
    /// `None` while no response is expected.
    liveness: Option<LivenessCheck>,
    /// Counts the streams that the peer has open: each holds a clone.
    accepted: Arc<()>,
}

impl Muxer {
    pub(super) fn new(connection: Connection, response_timeout: Duration) -> Self {
        Self {
            connection,
            inbound: None,
            outbound: None,
            closing: None,
            response_timeout,
            liveness: None,
            accepted: Arc::default(),
        }
    }
}

fn poll_opening(
    pending: &mut Option<Opening>,
    open: impl FnOnce() -> Opening,
    cx: &mut Context<'_>,
) -> Poll<Result<Stream, Error>> {
    let opened = ready!(pending.get_or_insert_with(open).poll_unpin(cx));
    *pending = None;
    let (send, recv) = opened?;
    Poll::Ready(Ok(Stream { send, recv, _accepted: None }))
}

impl StreamMuxer for Muxer {
    type Substream = Stream;
    type Error = Error;

    fn poll_inbound(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<Stream, Error>> {
        let Self { connection, inbound, accepted, .. } = &mut *self;
        let begin = || {
            let connection = connection.clone();
            async move { connection.accept_bi().await }.boxed()
        };
        let stream = ready!(poll_opening(inbound, begin, cx))?;
        if Arc::strong_count(accepted) == FIRST_STREAMS as usize / 2 {
            connection.set_max_concurrent_bi_streams(MAX_STREAMS.into());
        }
        Poll::Ready(Ok(Stream { _accepted: Some(Arc::clone(accepted)), ..stream }))
    }

    fn poll_outbound(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Stream, Error>> {
        let Self { connection, outbound, response_timeout, liveness, .. } = &mut *self;
        let begin = || {
            let connection = connection.clone();
            async move { connection.open_bi().await }.boxed()
        };
        let stream = ready!(poll_opening(outbound, begin, cx))?;
        match liveness {
            Some(liveness) => liveness.has_later_stream = true,
            None => *liveness = Some(LivenessCheck::new(connection, *response_timeout)),
        }
        Poll::Ready(Ok(stream))
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        let Self { connection, closing, .. } = &mut *self;
        let closing = closing.get_or_insert_with(|| {
            connection.close(VarInt::from_u32(0), &[]);
            let connection = connection.clone();
            async move { connection.closed().await }.boxed()
        });
        Poll::Ready(match ready!(closing.poll_unpin(cx)) {
            ConnectionError::LocallyClosed => Ok(()),
            error => Err(error.into()),
        })
    }

    /// Reports no events but the loss of the connection. The peer's address may change, but limits
    /// keep counting the connection under its first one.
    fn poll(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<StreamMuxerEvent, Error>> {
        let Self { connection, response_timeout, liveness, .. } = &mut *self;
        while let Some(check) = liveness {
            match ready!(check.poll(connection, cx)) {
                Verdict::Alive if check.has_later_stream => {
                    *liveness = Some(LivenessCheck::new(connection, *response_timeout));
                }
                Verdict::Alive => *liveness = None,
                Verdict::Silent => {
                    // Closing wakes the readers of its streams.
                    connection.close(VarInt::from_u32(0), &[]);
                    return Poll::Ready(Err(ConnectionError::TimedOut.into()));
                }
            }
        }
        Poll::Pending
    }
}

/// One stream. Dropping it finishes the sending side and stops the receiving side.
pub(in crate::transport) struct Stream {
    send: SendStream,
    recv: RecvStream,
    _accepted: Option<Arc<()>>,
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        self.recv.poll_read(cx, buf).map_err(Into::into)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.send).poll_write(cx, buf).map_err(Into::into)
    }

    /// quinn sends without a flush.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Fails if the stream was finished before or stopped by the peer, which has the same
        // effect.
        let _ = self.send.finish();
        Poll::Ready(Ok(()))
    }
}
