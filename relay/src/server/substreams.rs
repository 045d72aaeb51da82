//! Requests that arrive over substreams of the overlay's connections.
//!
//! The overlay has already authenticated the peer, so there is no handshake and no client address.
//! Limits per peer and in total apply to requests here, where the QUIC side limits connections.
//! Memory, pacing and everything else are shared with the QUIC side.

use super::{Shared, connection::GaugeGuard, request::RequestHandler, viewer::ViewerState};
use crate::{
    error::Refusal,
    overlay::{Overlay, Substream},
    pacing,
    quota::{ClientId, Slot, Slots},
    wire::split_incoming,
};
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use libp2p::PeerId;
use lru::LruCache;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{future::pending, num::NonZeroUsize, sync::Arc};
use tokio::task::JoinSet;

/// Settings of requests that arrive over the overlay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SubstreamsConfig {
    /// Whether requests over the overlay are served. Default: true.
    #[schemars(extend("operator" = true))]
    pub enabled: bool,
    /// Maximum concurrent requests over the overlay; further ones are refused as busy. They count
    /// towards `server.max_requests` too. Default: 1,024.
    pub max: usize,
    /// Maximum concurrent requests per peer. Default: 32.
    pub per_peer: usize,
    /// Maximum number of peers whose last requests and read positions are remembered. The default
    /// uses about 800 KB. Default: 1,024.
    pub remembered: usize,
    /// Maximum rate of response bodies through circuit relays, for all peers together, in bytes per
    /// second; 0 for no limit. Default: 2 MiB.
    #[schemars(extend("operator" = true))]
    pub circuit_bytes_per_second: u64,
}

impl Default for SubstreamsConfig {
    fn default() -> Self {
        Self {
            enabled: true,
            max: 1024,
            per_peer: 32,
            remembered: 1024,
            circuit_bytes_per_second: 2 * 1024 * 1024,
        }
    }
}

/// Accepts substreams and owns the tasks of their requests.
pub(super) struct Substreams {
    incoming: BoxStream<'static, Substream>,
    slots: Slots,
    max_per_peer: u32,
    /// At most `remembered`.
    viewers: LruCache<PeerId, Arc<ViewerState>>,
    requests: JoinSet<()>,
}

impl Substreams {
    pub(super) fn new(overlay: Option<Arc<dyn Overlay>>, config: &SubstreamsConfig) -> Self {
        let overlay = overlay.filter(|_| config.enabled);
        Self {
            incoming: overlay
                .map_or_else(|| stream::pending().boxed(), |overlay| overlay.incoming()),
            slots: Slots::new(config.max, Refusal::Substreams, Refusal::PeerSubstreams),
            max_per_peer: u32::try_from(config.per_peer).unwrap_or(u32::MAX),
            viewers: LruCache::sparse(
                NonZeroUsize::new(config.remembered).unwrap_or(NonZeroUsize::MIN),
            ),
            requests: JoinSet::new(),
        }
    }

    /// The next substream; never resolves when there will be none.
    pub(super) async fn next(&mut self) -> Substream {
        loop {
            tokio::select! {
                substream = self.incoming.next() => match substream {
                    Some(substream) => return substream,
                    None => self.incoming = stream::pending().boxed(),
                },
                // The panic hook has reported a panic; other requests are not affected.
                Some(_) = self.requests.join_next(), if !self.requests.is_empty() => {}
            }
        }
    }

    /// Serves a request, or refuses it unread with a code.
    pub(super) fn accept(&mut self, substream: Substream, shared: &Arc<Shared>) {
        let peer = substream.peer;
        let (mut send, receive) = split_incoming(substream);
        match self.admit(peer, shared) {
            Ok((substream_slot, request_slot)) => {
                let open = (substream_slot, GaugeGuard::new(&shared.metrics.substreams));
                let viewer = self.viewer(peer, shared);
                let request =
                    RequestHandler::new(send, receive, viewer, Arc::clone(shared), request_slot);
                self.requests.spawn(async move {
                    let _open = open;
                    request.serve().await;
                });
            }
            Err(refusal) => {
                tracing::debug!(
                    target: "nsn::shards",
                    %peer,
                    reason = refusal.label(),
                    "overlay request refused"
                );
                shared.count(refusal);
                send.reset(refusal.code());
            }
        }
    }

    /// Slots for a substream and its request.
    fn admit(&self, peer: PeerId, shared: &Shared) -> Result<(Slot, Slot), Refusal> {
        let client = ClientId::OverlayPeer(peer);
        let substream = self.slots.take(client, self.max_per_peer)?;
        Ok((substream, shared.admission.requests.take(client, 0)?))
    }

    fn viewer(&mut self, peer: PeerId, shared: &Shared) -> Arc<ViewerState> {
        let weight = pacing::weight(shared.reputation.score(&peer), shared.config.known_weight);
        let known = self.viewers.get(&peer).filter(|viewer| viewer.weight == weight);
        if let Some(viewer) = known {
            return Arc::clone(viewer);
        }
        let viewer = Arc::new(ViewerState::new(peer, None, ClientId::OverlayPeer(peer), weight));
        self.viewers.push(peer, Arc::clone(&viewer));
        viewer
    }

    /// Refuses new substreams while the service drains. Never returns.
    pub(super) async fn refuse_all(&mut self, shared: &Shared) {
        while let Some(substream) = self.incoming.next().await {
            shared.count(Refusal::ShuttingDown);
            split_incoming(substream).0.reset(Refusal::ShuttingDown.code());
        }
        pending().await
    }

    /// Aborts the running requests.
    pub(super) async fn shutdown(&mut self) {
        self.requests.shutdown().await;
    }
}
