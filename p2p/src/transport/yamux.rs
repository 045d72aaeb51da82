//! Yamux with a limit on the memory that one connection can use.
//!
//! libp2p's own upgrade allows a peer to send 1 GiB before any of it is read, and does not let that
//! be changed. This one configures the yamux crate directly.

use futures::{AsyncRead, AsyncWrite, future, ready};
use libp2p::core::{
    UpgradeInfo,
    muxing::{StreamMuxer, StreamMuxerEvent},
    upgrade::{InboundConnectionUpgrade, OutboundConnectionUpgrade},
};
use std::{
    collections::VecDeque,
    io, iter,
    pin::Pin,
    task::{Context, Poll, Waker},
};
use yamux::{ConnectionError, DEFAULT_CREDIT, Mode};

/// Maximum number of streams on a connection, as over QUIC.
const MAX_STREAMS: usize = 256;

/// Receive window of a connection in bytes: yamux's initial window for each stream, and 8 MiB by
/// which those that are read fast may grow. Worst case: 72 MiB.
const WINDOW: usize = MAX_STREAMS * DEFAULT_CREDIT as usize + (8 << 20);

/// Maximum number of inbound streams that the swarm has not accepted yet; further ones are reset.
const MAX_PENDING: usize = 128;

/// Upgrades an encrypted connection to a [`Muxer`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Yamux;

impl UpgradeInfo for Yamux {
    type Info = &'static str;
    type InfoIter = iter::Once<Self::Info>;

    fn protocol_info(&self) -> Self::InfoIter {
        iter::once("/yamux/1.0.0")
    }
}

impl<C: AsyncRead + AsyncWrite + Unpin> InboundConnectionUpgrade<C> for Yamux {
    type Output = Muxer<C>;
    type Error = io::Error;
    type Future = future::Ready<io::Result<Muxer<C>>>;

    fn upgrade_inbound(self, io: C, _: Self::Info) -> Self::Future {
        future::ok(Muxer::new(io, Mode::Server))
    }
}

impl<C: AsyncRead + AsyncWrite + Unpin> OutboundConnectionUpgrade<C> for Yamux {
    type Output = Muxer<C>;
    type Error = io::Error;
    type Future = future::Ready<io::Result<Muxer<C>>>;

    fn upgrade_outbound(self, io: C, _: Self::Info) -> Self::Future {
        future::ok(Muxer::new(io, Mode::Client))
    }
}

/// A Yamux connection and its streams.
pub(super) struct Muxer<C> {
    connection: yamux::Connection<C>,
    /// Inbound streams that the swarm has not accepted yet, at most 128.
    waiting: VecDeque<yamux::Stream>,
    /// Waker of the task that waits for the next inbound stream.
    waker: Option<Waker>,
}

impl<C: AsyncRead + AsyncWrite + Unpin> Muxer<C> {
    fn new(io: C, mode: Mode) -> Self {
        let mut config = yamux::Config::default();
        config.set_max_num_streams(MAX_STREAMS).set_max_connection_receive_window(Some(WINDOW));
        let connection = yamux::Connection::new(io, config, mode);
        Self { connection, waiting: VecDeque::new(), waker: None }
    }

    /// Drives the connection with all its streams, which yamux does while it polls for the next
    /// inbound stream. Ready only with the error that ends the connection.
    fn poll_all(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        match ready!(self.connection.poll_next_inbound(cx)) {
            Some(Ok(stream)) => {
                // A dropped stream is reset.
                if self.waiting.len() < MAX_PENDING {
                    self.waiting.push_back(stream);
                }
                if let Some(waker) = self.waker.take() {
                    waker.wake();
                }
                // There may be more streams; let other tasks run first.
                cx.waker().wake_by_ref();
                Poll::Pending
            }
            Some(Err(error)) => Poll::Ready(into_io_error(error)),
            None => Poll::Ready(into_io_error(ConnectionError::Closed)),
        }
    }
}

fn into_io_error(error: ConnectionError) -> io::Error {
    match error {
        ConnectionError::Io(error) => error,
        error => io::Error::other(error),
    }
}

impl<C: AsyncRead + AsyncWrite + Unpin> StreamMuxer for Muxer<C> {
    type Substream = yamux::Stream;
    type Error = io::Error;

    fn poll_inbound(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<yamux::Stream>> {
        if self.waiting.is_empty()
            && let Poll::Ready(error) = self.poll_all(cx)
        {
            return Poll::Ready(Err(error));
        }
        if let Some(stream) = self.waiting.pop_front() {
            return Poll::Ready(Ok(stream));
        }
        self.waker = Some(cx.waker().clone());
        Poll::Pending
    }

    fn poll_outbound(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<yamux::Stream>> {
        self.connection.poll_new_outbound(cx).map_err(into_io_error)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.connection.poll_close(cx).map_err(into_io_error)
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<StreamMuxerEvent>> {
        self.poll_all(cx).map(Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{DuplexStream, duplex};
    use tokio_util::compat::{Compat, TokioAsyncReadCompatExt};

    type Side = Muxer<Compat<DuplexStream>>;

    fn sides() -> [Side; 2] {
        let (ours, theirs) = duplex(1 << 20);
        [Muxer::new(ours.compat(), Mode::Client), Muxer::new(theirs.compat(), Mode::Server)]
    }

    fn completed<T>(polled: Poll<io::Result<T>>) -> T {
        let Poll::Ready(result) = polled else { panic!("it is pending") };
        result.unwrap()
    }

    /// Polls both sides once. No waker is needed, since the test polls them in turn.
    fn poll_both(sides: &mut [Side; 2]) -> io::Result<()> {
        let mut cx = Context::from_waker(Waker::noop());
        for side in sides {
            if let Poll::Ready(event) = Pin::new(side).poll(&mut cx) {
                event?;
            }
        }
        Ok(())
    }

    #[test]
    fn unread_stream_is_limited_to_its_window() {
        let mut sides = sides();
        let mut cx = Context::from_waker(Waker::noop());
        let mut stream = completed(Pin::new(&mut sides[0]).poll_outbound(&mut cx));
        let (mut sent, mut stuck) = (0, 0);
        while stuck < 1000 {
            match Pin::new(&mut stream).poll_write(&mut cx, &[0; 16 << 10]) {
                Poll::Ready(taken) => (sent, stuck) = (sent + taken.unwrap(), 0),
                Poll::Pending => stuck += 1,
            }
            poll_both(&mut sides).unwrap();
        }
        assert_eq!(sent, DEFAULT_CREDIT as usize);
        // The data has arrived and can be read.
        let mut inbound = completed(Pin::new(&mut sides[1]).poll_inbound(&mut cx));
        let mut read = 0;
        let mut buffer = vec![0; 1 << 20];
        while let Poll::Ready(more) = Pin::new(&mut inbound).poll_read(&mut cx, &mut buffer) {
            read += more.unwrap();
        }
        assert_eq!(read, sent);
    }

    #[test]
    fn received_data_is_readable_after_close() {
        let mut sides = sides();
        let mut cx = Context::from_waker(Waker::noop());
        let mut stream = completed(Pin::new(&mut sides[0]).poll_outbound(&mut cx));
        assert!(Pin::new(&mut stream).poll_write(&mut cx, b"last words").is_ready());
        for _ in 0..4 {
            poll_both(&mut sides).unwrap();
        }
        let mut inbound = completed(Pin::new(&mut sides[1]).poll_inbound(&mut cx));
        drop(sides);
        let mut buffer = [0; 16];
        let read = completed(Pin::new(&mut inbound).poll_read(&mut cx, &mut buffer));
        assert_eq!(&buffer[..read], b"last words");
    }

    #[test]
    fn excess_inbound_streams_are_reset() {
        let mut sides = sides();
        let mut cx = Context::from_waker(Waker::noop());
        let mut opened = Vec::new();
        for _ in 0..200 {
            opened.push(completed(Pin::new(&mut sides[0]).poll_outbound(&mut cx)));
            let stream = opened.last_mut().unwrap();
            assert!(Pin::new(stream).poll_write(&mut cx, b"x").is_ready());
            for _ in 0..4 {
                poll_both(&mut sides).unwrap();
            }
        }
        assert_eq!(sides[1].waiting.len(), MAX_PENDING);
        assert_eq!(opened.iter().filter(|stream| stream.is_closed()).count(), 72);
    }
}
