//! The handle for peers: status, connections, service records and bans.
//!
//! Most of its calls concern several domains, so each runs as a closure in the driver's task.

use super::RunningOverlay;
use crate::{
    BlockAddrs, Closed, Metrics, Multiaddr, PeerId,
    connections::{Ban, BanError, BanTarget, UnbanError},
    peers::{
        BreakerView, Changes, ConnectError, KnownPeer, LocalServices, PeerView, ServiceError,
        ServiceRecord, Status, StatusError,
    },
};
use nsn_base::failed_dials::FailedDial;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot, watch};

/// A call of the handle, which the driver runs with the current time.
pub(crate) type Call = Box<dyn FnOnce(&mut RunningOverlay, Instant) + Send>;

/// Queries peers, connects to them and manages bans. Cheap to clone.
#[derive(Clone)]
pub struct PeersHandle {
    pub(crate) calls: mpsc::Sender<Call>,
    pub(crate) changes: watch::Receiver<Changes>,
    pub(crate) local: PeerId,
    pub(crate) metrics: Metrics,
}

impl PeersHandle {
    /// PeerId of this node.
    pub fn local(&self) -> PeerId {
        self.local
    }

    /// Status of the overlay.
    pub async fn status(&self) -> Result<Status, StatusError> {
        self.ask(StatusError::Busy, |overlay, _| overlay.status()).await
    }

    /// The connected peers, sorted by PeerId.
    pub async fn connected_peers(&self) -> Result<Vec<PeerView>, StatusError> {
        self.ask(StatusError::Busy, |overlay, now| {
            overlay.peers.list(&overlay.swarm.behaviour_mut().gossip(), now)
        })
        .await
    }

    /// Information about a peer, connected or not.
    pub async fn known_peer(&self, peer: PeerId) -> Result<KnownPeer, StatusError> {
        self.ask(StatusError::Busy, move |overlay, now| overlay.known_peer(&peer, now)).await
    }

    /// The breakers of peers whose dials failed recently, the latest failure first. At most
    /// [`BreakerConfig::peers`](crate::peers::BreakerConfig::peers).
    pub async fn breakers(&self) -> Result<Vec<BreakerView>, StatusError> {
        self.ask(StatusError::Busy, |overlay, now| overlay.breakers().views(now)).await
    }

    /// The addresses whose last dial has failed: those of bootnodes that are not connected, and of all
    /// peers while none is. The names in `public_addrs` that lead nowhere are among them.
    pub async fn failed_dials(&self) -> Result<Vec<FailedDial>, StatusError> {
        self.ask(StatusError::Busy, |overlay, now| overlay.list_failed_dials(now)).await
    }

    /// Whether a connected peer accepts a new connection at an address that it advertises. For this node's
    /// PeerId, dial-backs decide. `None` if this node cannot tell.
    pub async fn accepts_inbound(&self, peer: PeerId) -> Option<bool> {
        let (answer, answered) = oneshot::channel();
        self.send(StatusError::Busy, move |overlay, now| overlay.check_inbound(peer, answer, now))
            .ok()?;
        answered.await.ok()
    }

    /// Watches the overlay's state. The sender is dropped when the driver ends.
    pub fn changes(&self) -> watch::Receiver<Changes> {
        self.changes.clone()
    }

    /// Returns the service record of a peer, from the cache if possible; otherwise finds and dials
    /// the peer and fetches the record. For this node's PeerId it returns the node's own record.
    pub async fn service_record(&self, peer: PeerId) -> Result<ServiceRecord, ServiceError> {
        self.record(peer, false).await
    }

    /// Like [`Self::service_record`], but always fetches the record. This shows that the peer is
    /// reachable now, and what its load is.
    pub async fn fresh_service_record(&self, peer: PeerId) -> Result<ServiceRecord, ServiceError> {
        self.record(peer, true).await
    }

    /// Reports that another service of this node got no answer from a peer. The cached service
    /// record and provider records of the peer may be outdated, and are fetched again at the next
    /// request.
    pub fn report_unresponsive(&self, peer: PeerId) {
        // If the queue is full, the report is dropped; a later failure repeats it.
        let _ = self
            .send(StatusError::Busy, move |overlay, now| overlay.on_peer_unreachable(&peer, now));
    }

    async fn record(&self, peer: PeerId, fresh: bool) -> Result<ServiceRecord, ServiceError> {
        let (answer, answered) = oneshot::channel();
        self.send(ServiceError::Busy, move |overlay, _| {
            let (peers, mut cx) = overlay.peers();
            peers.find_record(peer, fresh, answer, &mut cx);
        })?;
        answered.await.map_err(|_| Closed)?
    }

    /// Sets the services that this node offers. Later service records contain them.
    pub async fn set_services(&self, services: LocalServices) -> Result<(), StatusError> {
        self.ask(StatusError::Busy, |overlay, now| overlay.set_services(services, now)).await
    }

    /// Sets the addresses in the block network that this node names to its peers.
    pub async fn set_block_addrs(&self, addrs: Vec<Multiaddr>) -> Result<(), StatusError> {
        self.ask(StatusError::Busy, |overlay, _| overlay.block_addrs.own = addrs).await
    }

    /// Asks a connected peer for its addresses in the block network; `None` without an answer.
    pub async fn block_addrs(&self, peer: PeerId) -> Option<BlockAddrs> {
        let (answer, answered) = oneshot::channel();
        let sent = self.send(StatusError::Busy, move |overlay, _| {
            overlay.block_addrs.request(
                &peer,
                answer,
                &mut overlay.swarm.behaviour_mut().block_addrs,
            );
        });
        sent.ok()?;
        answered.await.ok()
    }

    /// Connects to a peer at an address, preferably one that ends in `/p2p/<PeerId>`, so that no
    /// other peer is accepted. Returns the peer once it is connected, or immediately if it already
    /// is. `/p2p/<PeerId>` alone stands for the addresses that this node knows.
    pub async fn connect(&self, addr: Multiaddr) -> Result<PeerId, ConnectError> {
        let (answer, answered) = oneshot::channel();
        self.send(ConnectError::Busy, |overlay, _| {
            if let Some(opts) = overlay.peers.connect(addr, answer) {
                overlay.dial(opts);
            }
        })?;
        answered.await.map_err(|_| Closed)?
    }

    /// Bans a peer or an IP address, permanently or for a time, and returns the ban. Replaces an
    /// earlier ban of the same target. Its connections are closed at once, and new ones are neither
    /// accepted nor dialled, also after a restart.
    ///
    /// # Errors
    /// If the reason or the duration is invalid, the target is this node, or there are too many
    /// bans.
    pub async fn ban(
        &self,
        target: BanTarget,
        duration: Option<Duration>,
        reason: String,
    ) -> Result<Ban, BanError> {
        self.ask(BanError::Busy, move |overlay, now| overlay.ban(target, duration, reason, now))
            .await?
    }

    /// Lifts a ban and returns it.
    ///
    /// # Errors
    /// If the target is not banned.
    pub async fn unban(&self, target: BanTarget) -> Result<Ban, UnbanError> {
        let lifted = self.ask(UnbanError::Busy, move |overlay, _| overlay.gate.unban(&target));
        lifted.await?.ok_or(UnbanError::NotBanned)
    }

    /// The bans in force, oldest first.
    pub async fn bans(&self) -> Result<Vec<Ban>, StatusError> {
        self.ask(StatusError::Busy, |overlay, _| overlay.gate.bans()).await
    }

    pub(crate) fn add_bootnodes(&self, addresses: Vec<Multiaddr>) {
        // If the queue is full, the overlay has other work than finding peers.
        let _ = self
            .send(StatusError::Busy, |overlay, now| overlay.bootstrap.add_nodes(addresses, now));
    }

    /// Runs `call` in the driver's task and returns its result, or `busy` if the queue is full.
    async fn ask<T: Send + 'static, E: From<Closed>>(
        &self,
        busy: E,
        call: impl FnOnce(&mut RunningOverlay, Instant) -> T + Send + 'static,
    ) -> Result<T, E> {
        let (answer, answered) = oneshot::channel();
        // The result is dropped if the caller no longer waits.
        self.send(busy, |overlay, now| drop(answer.send(call(overlay, now))))?;
        Ok(answered.await.map_err(|_| Closed)?)
    }

    fn send<E: From<Closed>>(
        &self,
        busy: E,
        call: impl FnOnce(&mut RunningOverlay, Instant) + Send + 'static,
    ) -> Result<(), E> {
        self.calls.try_send(Box::new(call)).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => {
                self.metrics.commands_refused.with_label_values(&["peers"]).inc();
                busy
            }
            mpsc::error::TrySendError::Closed(_) => Closed.into(),
        })
    }
}
