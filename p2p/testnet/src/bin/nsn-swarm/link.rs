//! A connection of a light peer: its outbound gossip stream and the inbound streams.

use crate::{
    dial::Dialled,
    negotiate,
    tally::{ErrorKind, Tally},
    wire::{MAX_FRAME, Received},
};
use futures::{
    AsyncReadExt, AsyncWriteExt, StreamExt,
    future::{BoxFuture, pending},
    io::{BufReader, ReadHalf, WriteHalf},
    stream::FuturesUnordered,
};
use libp2p::core::muxing::{StreamMuxerBox, StreamMuxerExt, SubstreamBox};
use nsn_p2p::gossip::Envelope;
use nsn_testnet::{
    stock::{since_stamp, unix_now},
    wire::read_framed,
};
use std::{
    future::{Future, poll_fn},
    io,
    pin::pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};
use tokio::time::{sleep, timeout};

/// Maximum inbound streams that are read; further ones are dropped. A node opens one per protocol,
/// about a dozen.
const MAX_READERS: usize = 64;

/// Timeout for closing the connection.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// How a peer reads inbound streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reading {
    /// Normally.
    All,
    /// Never: the stream is accepted but not read.
    Never,
    /// One byte per second.
    Trickle,
}

/// Configuration for inbound streams.
#[derive(Clone)]
pub(crate) struct InboundConfig {
    /// The only protocol that the peer supports.
    pub(crate) protocol: Arc<str>,
    pub(crate) reading: Reading,
    pub(crate) tally: Arc<Tally>,
}

/// Write half of the peer's outbound gossip stream.
pub(crate) type Outlet = WriteHalf<BufReader<SubstreamBox>>;

/// Read half of that stream. It never yields data, only its end.
pub(crate) type OutletEnd = ReadHalf<BufReader<SubstreamBox>>;

/// A connection. It makes progress only within [`drive`](Self::drive).
pub(crate) struct Link {
    dialled: Dialled,
    readers: FuturesUnordered<BoxFuture<'static, ()>>,
    inbound: InboundConfig,
}

impl Link {
    pub(crate) fn new(dialled: Dialled, inbound: InboundConfig) -> Self {
        Self { dialled, readers: FuturesUnordered::new(), inbound }
    }

    /// Runs `work` and the connection concurrently.
    ///
    /// # Errors
    /// `Closed` if the connection ends first.
    pub(crate) async fn drive<T>(&mut self, work: impl Future<Output = T>) -> Result<T, ErrorKind> {
        let mut work = pin!(work);
        poll_fn(|cx| {
            if self.progress(cx).is_err() {
                return Poll::Ready(Err(ErrorKind::Closed));
            }
            work.as_mut().poll(cx).map(Ok)
        })
        .await
    }

    /// Opens the outbound gossip stream.
    ///
    /// # Errors
    /// `Refused` if the node does not accept it.
    pub(crate) async fn open(&mut self) -> Result<(Outlet, OutletEnd), ErrorKind> {
        let opened = poll_fn(|cx| {
            if self.progress(cx).is_err() {
                return Poll::Ready(Err(ErrorKind::Refused));
            }
            self.dialled.muxer.poll_outbound_unpin(cx).map_err(|_| ErrorKind::Refused)
        });
        let mut stream = BufReader::new(opened.await?);
        let protocol = self.inbound.protocol.clone();
        match self.drive(negotiate::dial(&mut stream, &protocol)).await {
            Ok(Ok(())) => {
                let (end, outlet) = stream.split();
                Ok((outlet, end))
            }
            _ => Err(ErrorKind::Refused),
        }
    }

    /// Closes the connection gracefully, if the node cooperates.
    pub(crate) async fn close(mut self) {
        let muxer: &mut StreamMuxerBox = &mut self.dialled.muxer;
        // The connection is dropped in any case.
        let _ = timeout(CLOSE_TIMEOUT, poll_fn(|cx| muxer.poll_close_unpin(cx))).await;
        drop(self.dialled.transport);
    }

    fn progress(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        while let Poll::Ready(event) = self.dialled.muxer.poll_unpin(cx) {
            event?;
        }
        while let Poll::Ready(stream) = self.dialled.muxer.poll_inbound_unpin(cx) {
            let stream = stream?;
            if self.readers.len() < MAX_READERS {
                self.readers.push(Box::pin(listen(stream, self.inbound.clone())));
            }
        }
        while let Poll::Ready(Some(())) = self.readers.poll_next_unpin(cx) {}
        Ok(())
    }
}

/// Reads an inbound stream until it ends.
async fn listen(stream: SubstreamBox, inbound: InboundConfig) {
    let mut stream = BufReader::new(stream);
    if negotiate::listen(&mut stream, &inbound.protocol).await.is_err() {
        return;
    }
    match inbound.reading {
        Reading::All => {
            if let Err(error) = read_gossip(&mut stream, &inbound.tally).await
                && error.kind() == io::ErrorKind::InvalidData
            {
                inbound.tally.record_error(ErrorKind::Malformed);
            }
        }
        Reading::Never => pending().await,
        Reading::Trickle => {
            // Bypasses the buffer, which would read more than one byte.
            let mut stream = stream.into_inner();
            while stream.read_exact(&mut [0]).await.is_ok() {
                sleep(Duration::from_secs(1)).await;
            }
        }
    }
}

async fn read_gossip(stream: &mut BufReader<SubstreamBox>, tally: &Tally) -> io::Result<()> {
    loop {
        let body = read_framed(stream, MAX_FRAME).await?;

        let received = Received::read(&body)
            .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "no gossip"))?;
        tally.record(|counts| {
            counts.received_bytes += body.len() as u64;
            counts.delivered += received.data.len() as u64;
            counts.grafts += received.grafts;
            counts.prunes += received.prunes;
            counts.wanted += received.wanted;
        });
        for data in received.data {
            let payload = Envelope::from_bytes(data).map(|envelope| envelope.payload);
            if let Some(took) = payload.ok().as_deref().and_then(|p| since_stamp(p, unix_now())) {
                tally.record(|counts| counts.latencies.push(took.as_secs_f64() * 1e3));
            }
        }
    }
}

/// Returns once the node has closed the stream. A writer may not notice, because Yamux drops data
/// for closed streams.
pub(crate) async fn ended(mut end: OutletEnd) {
    while let Ok(1..) = end.read(&mut [0; 64]).await {}
}

/// Writes and flushes a frame.
pub(crate) async fn write(outlet: &mut Outlet, frame: &[u8]) -> Result<(), ErrorKind> {
    outlet.write_all(frame).await.map_err(|_| ErrorKind::Stream)?;
    outlet.flush().await.map_err(|_| ErrorKind::Stream)
}
