//! Serves blobs to clients of another protocol, such as HTTP, under the limits of the shard service.
//!
//! The server of that protocol accepts connections and writes responses. For each connection it
//! gets a [`GatewayClient`], and for each request a [`BlobBody`], which waits for its turn like the
//! responses of the shard protocol. These clients have no PeerId; all at one address (IPv6: one /64)
//! count as one viewer. A reverse proxy's connection has a client for each address that it names.

mod client;

pub use self::client::{BlobBody, GatewayClient, GatewayRequest};
pub use super::access::{
    BytesBySource, ContentSummary, End, HttpRequest, HttpResponse, Summary, Target, http_status,
    masked, source_label,
};

pub use super::{
    documents::DocumentPermit,
    load::{BUSY_LOAD, FULL_LOAD},
};
pub use crate::{pacing::PathStats, playback::Playback};

use super::{Shared, connection::GaugeGuard};
use crate::{
    content::{BlobId, ContentId},
    error::Refusal,
    live::Live,
    pacing::UplinkPacer,
    quota::Slot,
    removals::Removals,
    sync::lock,
    verdict::{Audience, Verdict},
    wire::{StoredPage, Verification},
};
use nsn_base::arrivals::Arrivals;
use std::{
    net::IpAddr,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};
use tokio_util::sync::CancellationToken;

/// Serves blobs to clients of another protocol, under the limits of the shard service.
#[derive(Clone)]
pub struct Gateway(Arc<Shared>);

/// Why a connection or a request was refused, and what to do instead.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("refused: {}", .refusal.label())]
pub struct Refused {
    /// The reason.
    pub refusal: Refusal,
    /// Time to wait before another attempt; `None` if that cannot help.
    pub retry_after: Option<Duration>,
    /// Other relays, as binary multiaddresses of their shard services; often empty.
    pub others: Vec<Vec<u8>>,
}

impl Refused {
    /// Counts the refusal.
    fn new(shared: &Shared, refusal: Refusal) -> Self {
        shared.count(refusal);
        let busy = shared.busy(refusal);
        let retry_after =
            busy.as_ref().map(|busy| Duration::from_millis(u64::from(busy.retry_after_ms)));
        Self { refusal, retry_after, others: busy.map(|busy| busy.others).unwrap_or_default() }
    }
}

impl Gateway {
    pub(super) fn new(shared: &Arc<Shared>) -> Self {
        Self(Arc::clone(shared))
    }

    /// Admits a connection from `addr`. Its limits are those of the shard protocol: in total, per
    /// address and per second.
    ///
    /// # Errors
    /// If a limit is reached, or the service is shutting down.
    pub fn connect(&self, addr: IpAddr) -> Result<GatewayClient, Refused> {
        let (shared, now) = (&self.0, Instant::now());
        self.connected(addr, shared.admission.admit(addr, shared.is_overloaded(), now))
    }

    /// Admits the connection of a reverse proxy at `addr`. It has no limits of an address, since it
    /// connects for many viewers.
    ///
    /// # Errors
    /// As for [`Self::connect`].
    pub fn connect_proxy(&self, addr: IpAddr) -> Result<GatewayClient, Refused> {
        let (shared, now) = (&self.0, Instant::now());
        self.connected(addr, shared.admission.admit_proxy(addr, shared.is_overloaded(), now))
    }

    fn connected(
        &self,
        addr: IpAddr,
        admitted: Result<Slot, Refusal>,
    ) -> Result<GatewayClient, Refused> {
        let shared = &self.0;
        let is_draining = shared.draining.is_cancelled();
        let admitted = if is_draining { Err(Refusal::ShuttingDown) } else { admitted };
        let slot = admitted.map_err(|refusal| Refused::new(shared, refusal))?;
        let connection = Arc::new((slot, GaugeGuard::new(&shared.metrics.viewer_connections)));
        Ok(GatewayClient::new(shared, addr, connection))
    }

    /// Cancelled when the drain begins: new connections and requests are refused.
    pub fn draining(&self) -> CancellationToken {
        self.0.draining.clone()
    }

    /// Cancelled when the drain ends: running requests must end at once.
    pub fn aborted(&self) -> CancellationToken {
        self.0.aborted.clone()
    }

    /// The highest use of connections, bandwidth and CPU time, from 0 to 240 in steps of 16, or
    /// [`FULL_LOAD`].
    pub fn load(&self) -> u8 {
        self.0.load()
    }

    /// Whether the service drains, or waits for its viewers to leave.
    pub fn is_leaving(&self) -> bool {
        self.0.is_leaving()
    }

    /// Refuses new viewers, and drains the service when the present ones have left, or at `deadline`.
    pub fn drain_by(&self, deadline: Instant) {
        *lock(&self.0.load.drain_deadline) = Some(deadline);
    }

    pub(crate) fn cancel_drain(&self) {
        *lock(&self.0.load.drain_deadline) = None;
    }

    /// Whether the node can serve nothing: it is no relay, and its disk has failed.
    pub fn has_failed(&self) -> bool {
        self.0.lookup.stores().has_failed()
    }

    /// Whether the month's traffic is used up.
    pub fn is_traffic_capped(&self) -> bool {
        self.0.load.is_traffic_capped.load(Ordering::Relaxed)
    }

    pub(crate) fn set_traffic_capped(&self, is_capped: bool) {
        self.0.load.is_traffic_capped.store(is_capped, Ordering::Relaxed);
    }

    /// Counts a body for a client that was not admitted. See [`GatewayClient::admit_document`].
    pub fn count_document(&self, len: usize) {
        self.0.count_document(len);
    }

    /// Sets whether the month's traffic is nearly used up. The load is then [`FULL_LOAD`].
    pub(crate) fn set_traffic_scarce(&self, is_scarce: bool) {
        self.0.load.is_traffic_scarce.store(is_scarce, Ordering::Relaxed);
    }

    /// The verdict on a film by what is known now. Never waits, so it suits lists.
    pub fn verdict(&self, id: ContentId) -> Verdict {
        self.0.lookup.judge.verdict(id.into(), Audience::Viewers)
    }

    /// Checks that a film is served. Waits if the chain or the super-nodes have to be asked.
    ///
    /// # Errors
    /// If it is forbidden or gone, or that cannot be found out now.
    pub async fn check(&self, id: ContentId) -> Result<(), Refusal> {
        self.0.lookup.judge.check_film(id, Audience::Viewers).await?.admit()
    }

    /// The contents that were removed at this node and at its partners.
    pub fn removals(&self) -> Removals {
        self.0.lookup.judge.sources.removals.clone()
    }

    /// What this service answers to [`Kept`](crate::wire::Request::Kept).
    ///
    /// # Errors
    /// If the index is not loaded, and the disk fails or is slow.
    pub async fn kept(&self, ids: &[ContentId]) -> Result<Vec<u8>, Refusal> {
        self.0.lookup.kept(ids).await
    }

    /// What it answers to [`Published`](crate::wire::Request::Published).
    ///
    /// # Errors
    /// Like [`Self::kept`], and if the disk is gone.
    pub async fn published(&self, ids: &[ContentId]) -> Result<Vec<bool>, Refusal> {
        self.0.lookup.published(ids).await
    }

    /// What it answers to [`Stored`](crate::wire::Request::Stored).
    ///
    /// # Errors
    /// If the node is not leaving, or does not know all its contents.
    pub async fn stored_after(&self, after: Option<ContentId>) -> Result<StoredPage, Refusal> {
        self.0.lookup.stored_after(after).await
    }

    /// What it answers to [`Verify`](crate::wire::Request::Verify).
    ///
    /// # Errors
    /// Like [`Self::kept`].
    pub async fn verify(
        &self,
        leaving: [u8; 32],
        ids: &[ContentId],
    ) -> Result<Vec<Verification>, Refusal> {
        self.0.lookup.verify(leaving, ids).await
    }

    /// Whether the blob is stored here, according to the index.
    pub fn holds(&self, id: BlobId) -> bool {
        !self.0.is_withholding() && self.0.lookup.holds(id)
    }

    /// When this service and its HTTPS front were last reached from the internet.
    pub fn arrivals(&self) -> &Arrivals {
        &self.0.arrivals
    }

    /// Shares the uplink. It has to watch each connection.
    pub fn uplink(&self) -> &Arc<UplinkPacer> {
        &self.0.uplink
    }

    /// Time within which a client must accept 64 KiB.
    pub fn stall_timeout(&self) -> Duration {
        self.0.config.stall_timeout
    }

    /// The live streams.
    pub fn live(&self) -> &Arc<Live> {
        &self.0.lookup.live
    }

    /// What was served in the last minute, over all protocols. Cheap.
    pub fn recent(&self) -> Summary {
        self.0.access_log.recent()
    }

    /// Changes the bandwidth limits of the running service, for all protocols, in bytes per second:
    /// in total, and per viewer. 0 disables one.
    pub fn set_rates(&self, bytes_per_second: u64, bytes_per_second_per_viewer: u64) {
        self.0.pacer.set_rates(bytes_per_second, bytes_per_second_per_viewer);
    }
}
