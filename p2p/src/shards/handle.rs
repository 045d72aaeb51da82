//! The handle that opens and accepts shard streams.

use super::{Config, reason, stream_limit::StreamPermit};
use crate::{Closed, Metrics, PeerId};
use futures::{AsyncRead, AsyncWrite};
use libp2p::Stream;
use nsn_base::sync::lock;
use prometheus_endpoint::{Counter, U64};
use std::{
    fmt, io,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll},
    time::Duration,
};
use thiserror::Error;
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};

/// A stream to or from a peer's shard service. It keeps its connection open.
pub struct Substream {
    /// The peer, authenticated by the connection.
    pub peer: PeerId,
    /// Whether the connection goes through a circuit relay.
    pub relayed: bool,
    pub(super) stream: Stream,
    /// Counts towards the stream limits until it is dropped.
    pub(super) _permit: StreamPermit,
}

impl fmt::Debug for Substream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { peer, relayed, .. } = self;
        f.debug_struct("Substream").field("peer", peer).field("relayed", relayed).finish()
    }
}

impl AsyncRead for Substream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_read(cx, into)
    }
}

impl AsyncWrite for Substream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_close(cx)
    }
}

/// Why a stream could not be opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum OpenError {
    /// The limit of open streams or of waiting requests is reached.
    #[error("too many open shard streams")]
    Busy,
    /// No connection could be established.
    #[error("the peer cannot be reached")]
    Unreachable,
    /// The peer does not accept shard streams over the overlay.
    #[error("the peer does not serve shards over the overlay")]
    NotOffered,
    /// The connection was lost before the stream was open.
    #[error("connection to the peer lost")]
    Broken,
    /// `shards.open_timeout` has passed.
    #[error("timed out opening a stream to the peer")]
    Timeout,
    /// The overlay is not running.
    #[error(transparent)]
    Closed(#[from] Closed),
}

pub(crate) type Answer = oneshot::Sender<Result<Substream, OpenError>>;

/// A call of [`ShardsHandle::open`], sent to the driver.
pub(crate) struct Command {
    pub(crate) peer: PeerId,
    pub(crate) answer: Answer,
}

/// Passes inbound streams to the shard service, if one accepts them.
#[derive(Clone, Default)]
pub(crate) struct StreamAcceptor(Arc<Mutex<Option<mpsc::Sender<Substream>>>>);

impl StreamAcceptor {
    /// The current receiver of inbound streams.
    pub(super) fn sender(&self) -> Option<mpsc::Sender<Substream>> {
        lock(&self.0).clone().filter(|sender| !sender.is_closed())
    }
}

/// Opens and accepts streams for the shard service. Cheap to clone.
#[derive(Clone)]
pub struct ShardsHandle {
    commands: mpsc::Sender<Command>,
    pub(crate) acceptor: StreamAcceptor,
    queue: usize,
    open_timeout: Duration,
    refused: Counter<U64>,
    broken: Counter<U64>,
}

pub(crate) fn channel(
    config: &Config,
    commands: usize,
    metrics: &Metrics,
) -> (ShardsHandle, mpsc::Receiver<Command>) {
    let (sender, receiver) = mpsc::channel(commands);
    let handle = ShardsHandle {
        commands: sender,
        acceptor: StreamAcceptor::default(),
        queue: config.queue,
        open_timeout: config.open_timeout,
        refused: metrics.commands_refused.with_label_values(&["shards"]),
        broken: metrics.shard_streams_failed.with_label_values(&[reason::BROKEN]),
    };
    (handle, receiver)
}

impl ShardsHandle {
    /// Opens a stream to a peer's shard service. Finds and dials the peer if it is not connected.
    ///
    /// # Errors
    /// See [`OpenError`]. Returns within `shards.open_timeout`.
    pub async fn open(&self, peer: PeerId) -> Result<Substream, OpenError> {
        let (answer, answered) = oneshot::channel();
        self.commands.try_send(Command { peer, answer }).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => {
                self.refused.inc();
                OpenError::Busy
            }
            mpsc::error::TrySendError::Closed(_) => Closed.into(),
        })?;
        match timeout(self.open_timeout, answered).await {
            Ok(Ok(opened)) => opened,
            // The sender was dropped with its connection or with the overlay.
            Ok(Err(_)) if self.commands.is_closed() => Err(Closed.into()),
            Ok(Err(_)) => {
                self.broken.inc();
                Err(OpenError::Broken)
            }
            Err(_) => Err(OpenError::Timeout),
        }
    }

    /// Starts to accept the streams that peers open. At most `shards.queue` wait in the returned
    /// receiver. A later call replaces this receiver. The protocol is advertised while the receiver
    /// exists.
    pub fn accept_streams(&self) -> mpsc::Receiver<Substream> {
        let (sender, receiver) = mpsc::channel(self.queue);
        *lock(&self.acceptor.0) = Some(sender);
        receiver
    }
}
