//! A stream multiplexer that counts the bytes of all streams, applies the receive budget for large
//! messages, and bounds the time to close a connection.

use super::receive_budget::{Incoming, ReceiveBudget};
use crate::metrics_builder::gauge;
use futures::{AsyncRead, AsyncWrite, ready};
use libp2p::core::muxing::{StreamMuxer, StreamMuxerBox, StreamMuxerEvent, SubstreamBox};
use prometheus_endpoint::{Counter, U64};
use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};
use tokio::time::{Sleep, sleep};

/// Protocol name that a circuit relay writes first on the stream by which it passes a circuit to
/// its target.
const STOP_PROTOCOL: &[u8] = b"/libp2p/circuit/relay/0.2.0/stop\n";

/// Number of bytes written to a stream that are searched for it. The negotiation, 54 bytes, comes
/// first.
const MAX_PREFIX: usize = 64;

/// Byte counters, shared by all connections.
#[derive(Clone)]
pub(super) struct Counters {
    pub(super) sent: Counter<U64>,
    pub(super) received: Counter<U64>,
    /// Bytes forwarded as a circuit relay. libp2p's relay does not report them, so the streams are
    /// recognised by their first bytes. One stream carries both directions, and all bytes received
    /// are sent on.
    pub(super) relayed: Counter<U64>,
}

/// Counts the bytes of every stream of one connection, without the overhead of encryption,
/// multiplexing and retransmission, which QUIC does not report.
///
/// Closing sends a message that a peer which reads nothing never takes. Without the timeout, such a
/// peer could keep its connection slot forever.
pub(super) struct CountedMuxer {
    inner: StreamMuxerBox,
    counters: Counters,
    budget: ReceiveBudget,
    close_timeout: Duration,
    closing: Option<Pin<Box<Sleep>>>,
}

impl CountedMuxer {
    pub(super) fn new(
        inner: StreamMuxerBox,
        counters: Counters,
        budget: ReceiveBudget,
        close_timeout: Duration,
    ) -> Self {
        Self { inner, counters, budget, close_timeout, closing: None }
    }

    fn count(&self, inner: SubstreamBox, incoming: Option<Incoming>) -> CountedStream {
        let (counters, prefix) = (self.counters.clone(), incoming.is_none().then(Vec::new));
        CountedStream { inner, counters, incoming, prefix, is_circuit: false }
    }
}

impl StreamMuxer for CountedMuxer {
    type Substream = CountedStream;
    type Error = io::Error;

    fn poll_inbound(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<CountedStream, io::Error>> {
        let stream = ready!(Pin::new(&mut self.inner).poll_inbound(cx))?;
        Poll::Ready(Ok(self.count(stream, Some(Incoming::new(&self.budget)))))
    }

    fn poll_outbound(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<CountedStream, io::Error>> {
        let stream = ready!(Pin::new(&mut self.inner).poll_outbound(cx))?;
        Poll::Ready(Ok(self.count(stream, None)))
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), io::Error>> {
        if let Poll::Ready(closed) = Pin::new(&mut self.inner).poll_close(cx) {
            return Poll::Ready(closed);
        }
        let limit = self.close_timeout;
        let closing = self.closing.get_or_insert_with(|| Box::pin(sleep(limit)));
        ready!(closing.as_mut().poll(cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }

    fn poll(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<StreamMuxerEvent, io::Error>> {
        Pin::new(&mut self.inner).poll(cx)
    }
}

pub(super) struct CountedStream {
    inner: SubstreamBox,
    counters: Counters,
    /// `None` if this node has opened the stream, since responses are small.
    incoming: Option<Incoming>,
    /// The first bytes written, until they show the purpose of the stream.
    prefix: Option<Vec<u8>>,
    is_circuit: bool,
}

impl CountedStream {
    fn on_read(&self, bytes: usize) {
        self.counters.received.inc_by(gauge(bytes));
        if self.is_circuit {
            self.counters.relayed.inc_by(gauge(bytes));
        }
    }

    fn on_written<'a>(&mut self, bytes: usize, written: impl Iterator<Item = &'a [u8]>) {
        self.counters.sent.inc_by(gauge(bytes));
        if self.is_circuit {
            self.counters.relayed.inc_by(gauge(bytes));
        }
        if let Some(incoming) = &mut self.incoming {
            return incoming.on_written(written.flatten().take(bytes));
        }
        let Some(prefix) = &mut self.prefix else { return };
        let remaining = MAX_PREFIX.saturating_sub(prefix.len()).min(bytes);
        prefix.extend(written.flatten().take(remaining));
        self.is_circuit = prefix.windows(STOP_PROTOCOL.len()).any(|part| part == STOP_PROTOCOL);
        if self.is_circuit || prefix.len() >= MAX_PREFIX {
            self.prefix = None;
        }
    }
}

impl AsyncRead for CountedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        if let Some(incoming) = &mut self.incoming {
            ready!(incoming.poll_budget(cx))?;
        }
        let bytes = ready!(Pin::new(&mut self.inner).poll_read(cx, buf))?;
        self.on_read(bytes);
        if let (Some(incoming), Some(read)) = (&mut self.incoming, buf.get(..bytes)) {
            incoming.on_read(read);
        }
        Poll::Ready(Ok(bytes))
    }
}

impl AsyncWrite for CountedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let bytes = ready!(Pin::new(&mut self.inner).poll_write(cx, buf))?;
        self.on_written(bytes, std::iter::once(buf));
        Poll::Ready(Ok(bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let bytes = ready!(Pin::new(&mut self.inner).poll_write_vectored(cx, bufs))?;
        self.on_written(bytes, bufs.iter().map(|part| &**part));
        Poll::Ready(Ok(bytes))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_close(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, Metrics, Protocols, testnet::GENESIS};
    use std::time::Instant;

    /// A connection whose peer reads nothing, so that closing never completes.
    struct Stuck;

    impl StreamMuxer for Stuck {
        type Substream = CountedStream;
        type Error = io::Error;

        fn poll_inbound(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<io::Result<CountedStream>> {
            Poll::Pending
        }

        fn poll_outbound(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<io::Result<CountedStream>> {
            Poll::Pending
        }

        fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Pending
        }

        fn poll(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<StreamMuxerEvent>> {
            Poll::Pending
        }
    }

    #[tokio::test]
    async fn close_times_out_if_the_peer_reads_nothing() {
        let metrics = Metrics::unregistered().unwrap();
        let limit = Duration::from_millis(50);
        let budget = ReceiveBudget::new(&Config::default(), &Protocols::new(&GENESIS), &metrics);
        let (sent, received) = (metrics.bytes_sent, metrics.bytes_received);
        let counters = Counters { sent, received, relayed: metrics.nat.relay_bytes.clone() };
        let mut muxer = CountedMuxer::new(StreamMuxerBox::new(Stuck), counters, budget, limit);
        let started = Instant::now();
        let closed = std::future::poll_fn(|cx| Pin::new(&mut muxer).poll_close(cx)).await;
        assert_eq!(closed.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert!(started.elapsed() >= limit);
    }
}
