//! Shard streams over the overlay, the shard service's second transport beside QUIC.
//!
//! Either service may be restarted at any time. So a stream is opened on the overlay that runs now,
//! and inbound streams are accepted from each new one.

use futures::{
    FutureExt, StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use libp2p::PeerId;
use nsn_p2p::{Overlay, shards};
use nsn_relay::{OpenStreamError, Substream};
use tokio::sync::{mpsc, watch};

use nsn_overlay::extension::ServiceSlot;

/// Opens and accepts shard streams. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Substreams {
    overlay: ServiceSlot<Overlay>,
}

impl Substreams {
    pub(crate) fn new(overlay: ServiceSlot<Overlay>) -> Self {
        Self { overlay }
    }
}

impl nsn_relay::Overlay for Substreams {
    fn open(&self, peer: PeerId) -> BoxFuture<'_, Result<Substream, OpenStreamError>> {
        let overlay = self.overlay.current();
        async move {
            let overlay = overlay.ok_or(OpenStreamError::Down)?;
            overlay.shards.open(peer).await.map(convert_stream).map_err(open_error)
        }
        .boxed()
    }

    fn incoming(&self) -> BoxStream<'static, Substream> {
        let mut slot = self.overlay.watch();
        slot.mark_changed();
        let incoming = Incoming { slot, streams: None, _overlay: self.overlay.clone() };
        stream::unfold(incoming, next).boxed()
    }
}

/// Inbound streams of the running overlay.
struct Incoming {
    slot: watch::Receiver<Option<Overlay>>,
    streams: Option<mpsc::Receiver<shards::Substream>>,
    /// Keeps the slot open, since the consumer may hold no other handle to it.
    _overlay: ServiceSlot<Overlay>,
}

/// The next inbound stream; `None` once the slot is closed.
async fn next(mut incoming: Incoming) -> Option<(Substream, Incoming)> {
    loop {
        let came = async {
            match &mut incoming.streams {
                Some(streams) => streams.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            came = came => match came {
                Some(stream) => return Some((convert_stream(stream), incoming)),
                // The overlay has stopped, or another task accepts its streams now.
                None => incoming.streams = None,
            },
            changed = incoming.slot.changed() => {
                changed.ok()?;
                let overlay = incoming.slot.borrow_and_update().clone();
                incoming.streams = overlay.map(|overlay| overlay.shards.accept_streams());
            }
        }
    }
}

fn convert_stream(stream: shards::Substream) -> Substream {
    Substream::new(stream.peer, stream.relayed, stream)
}

fn open_error(error: shards::OpenError) -> OpenStreamError {
    match error {
        shards::OpenError::Busy => OpenStreamError::Busy,
        shards::OpenError::Unreachable => OpenStreamError::Unreachable,
        shards::OpenError::NotOffered => OpenStreamError::NotOffered,
        shards::OpenError::Broken => OpenStreamError::Broken,
        shards::OpenError::Timeout => OpenStreamError::Timeout,
        shards::OpenError::Closed(_) => OpenStreamError::Down,
    }
}

#[cfg(test)]
mod tests;
