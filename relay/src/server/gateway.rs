//! Serves blobs to clients of another protocol, such as HTTP, under the limits of the shard service.
//!
//! The server of that protocol accepts connections and writes responses. For each connection it
//! gets a [`GatewayClient`], and for each request a [`BlobBody`], which waits for its turn like the
//! responses of the shard protocol. These clients have no PeerId; all at one address (IPv6: one /64)
//! count as one viewer. A reverse proxy's connection has a client for each address that it names.

pub use super::access::{
    BytesBySource, ContentSummary, End, HttpRequest, HttpResponse, Summary, Target, http_status,
    masked, source_label,
};

pub use super::{
    documents::DocumentPermit,
    load::{BUSY_LOAD, FULL_LOAD},
};
pub use crate::{pacing::PathStats, playback::Playback};

use super::{
    Shared,
    access::{self, Unit},
    blob_request::{BlobRequest, PacedBody, Pieces},
    connection::GaugeGuard,
    request::InFlight,
    response::time_breakdown,
    viewer::ViewerState,
};
use crate::{
    body::BodyEncoder,
    content::{BlobId, ContentId},
    error::Refusal,
    live::{Live, Viewer},
    lookup::BodyReservation,
    pacing::{DEFAULT_WEIGHT, UplinkPacer, peer_at},
    quota::{ClientId, Slot},
    removals::Removals,
    sync::lock,
    verdict::{Audience, Verdict},
    wire::{Encoding, Priority, ServedFrom, StoredPage, TimeSpent},
};
use bytes::Bytes;
use nsn_base::arrivals::Arrivals;
use std::{
    net::IpAddr,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};
use tokio_util::sync::CancellationToken;

/// Maximum bytes that are read at once: what a TCP connection accepts as soon as it is writable.
const PIECE: u32 = 64 * 1024;

/// Value of the metrics' `way` label for these clients.
const WAY: &str = "http";

/// Serves blobs to clients of another protocol, under the limits of the shard service.
#[derive(Clone)]
pub struct Gateway(Arc<Shared>);

/// An admitted connection. It counts until the last clone and the last [`BlobBody`] are dropped.
#[derive(Clone)]
pub struct GatewayClient(Arc<ClientConnection>);

struct ClientConnection {
    shared: Arc<Shared>,
    viewer: Arc<ViewerState>,
    addr: IpAddr,
    /// Counts the connection. Shared by all clients of a reverse proxy's connection.
    connection: Arc<(Slot, GaugeGuard)>,
    /// Makes a drain wait for this client, whose requests are served meanwhile.
    finishing: Option<InFlight>,
}

/// A request for a blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GatewayRequest {
    /// Id of the blob.
    pub id: BlobId,
    /// Requested bytes, as the first and one past the last; `None` for all. For a verified body the
    /// end may lie beyond that of the blob.
    pub range: Option<(u64, u64)>,
    /// Encoding of the body.
    pub encoding: Encoding,
    /// Priority among the requests of this client.
    pub priority: Priority,
    /// Whether a missing blob may be fetched from other nodes.
    pub fill: bool,
}

/// The body of a response. It holds the request's slot and memory until it is dropped.
pub struct BlobBody {
    body: PacedBody,
    total: u32,
    length: u64,
    source: ServedFrom,
    spent: TimeSpent,
    received_at: Instant,
    reservation: BodyReservation,
    /// Set once the body is returned to the client.
    log_entry: Option<access::Entry>,
    client: GatewayClient,
    _slot: Slot,
    _in_flight: InFlight,
}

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

    /// See [`Relay::is_listed`](crate::Relay::is_listed).
    pub fn is_listed(&self) -> bool {
        self.0.lookup.stores().is_listed()
    }

    /// What this service answers to [`Kept`](crate::wire::Request::Kept), once it [is listed](Self::is_listed).
    pub fn kept(&self, id: ContentId) -> u8 {
        self.0.lookup.stored_share(id)
    }

    /// What it answers to [`Published`](crate::wire::Request::Published).
    pub fn is_published(&self, id: ContentId) -> bool {
        self.0.lookup.is_published(id)
    }

    /// What it answers to [`Stored`](crate::wire::Request::Stored).
    ///
    /// # Errors
    /// If the node is not being unbound, or does not know all its contents.
    pub async fn stored_after(&self, after: Option<ContentId>) -> Result<StoredPage, Refusal> {
        self.0.lookup.stored_after(after).await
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

impl GatewayClient {
    fn new(shared: &Arc<Shared>, addr: IpAddr, connection: Arc<(Slot, GaugeGuard)>) -> Self {
        let viewer =
            ViewerState::new(peer_at(addr), Some(addr), ClientId::at(addr), DEFAULT_WEIGHT);
        if shared.is_returning(&viewer.peer) {
            viewer.set_served();
        }
        let (shared, viewer) = (Arc::clone(shared), Arc::new(viewer));
        Self(Arc::new(ClientConnection { shared, viewer, addr, connection, finishing: None }))
    }

    /// This client for one response of several blobs, which a drain lets end.
    pub fn finishing(&self) -> Self {
        let ClientConnection { shared, viewer, addr, connection, .. } = &*self.0;
        Self(Arc::new(ClientConnection {
            shared: Arc::clone(shared),
            viewer: Arc::clone(viewer),
            addr: *addr,
            connection: Arc::clone(connection),
            finishing: (!shared.draining.is_cancelled()).then(|| InFlight::new(Arc::clone(shared))),
        }))
    }

    /// Makes a drain wait until the returned guard is dropped, but not beyond its timeout.
    pub fn delay_drain(&self) -> impl Send + use<> {
        InFlight::new(Arc::clone(&self.0.shared))
    }

    /// Its IP address.
    pub fn addr(&self) -> IpAddr {
        self.0.addr
    }

    /// Waits until a body of `len` bytes that is no blob may be sent. Keep the permit as long as the body.
    ///
    /// # Errors
    /// If it is long, and this client or the service lacks memory.
    pub async fn admit_document(&self, len: usize) -> Result<DocumentPermit, Refused> {
        let ClientConnection { shared, viewer, .. } = &*self.0;
        let admitting = async {
            let permit = shared.reserve_document(viewer, len).await?;
            shared.pace_document(viewer, len).await;
            Ok(permit)
        };
        self.unless_aborted(admitting).await?.map_err(|refusal| self.refuse(refusal))
    }

    /// Whether its address was served within the last ten minutes.
    pub fn was_served(&self) -> bool {
        self.0.viewer.was_served()
    }

    /// The client at `addr`, whose requests a reverse proxy sends over this connection. It has quotas
    /// and a share of the bandwidth of its own; the connection counts for the proxy.
    pub fn forwarded(&self, addr: IpAddr) -> Self {
        let ClientConnection { shared, connection, .. } = &*self.0;
        Self::new(shared, addr, Arc::clone(connection))
    }

    /// Finds a blob, and fetches it if the request allows that. Load shedding, quotas, prefetching
    /// and metrics are those of the shard protocol.
    ///
    /// # Errors
    /// If the blob is not found, the range is not within it, a limit is reached, or the service is
    /// shutting down.
    pub async fn get(&self, request: GatewayRequest) -> Result<BlobBody, Refused> {
        self.get_for(request, None).await
    }

    /// Like [`Self::get`], for a blob that is a part of a longer response.
    ///
    /// # Errors
    /// As for [`Self::get`].
    pub async fn get_part(
        &self,
        request: GatewayRequest,
        playback: &Playback,
    ) -> Result<BlobBody, Refused> {
        self.get_for(request, Some(playback)).await
    }

    /// Counts a response that has ended within its body.
    pub fn count_broken(&self, refusal: Refusal) {
        self.0.shared.count_broken(refusal);
    }

    async fn get_for(
        &self,
        request: GatewayRequest,
        playback: Option<&Playback>,
    ) -> Result<BlobBody, Refused> {
        let GatewayRequest { id, range, encoding, priority, fill } = request;
        let request = BlobRequest { id, range, encoding, fill, priority, file_buffer_len: PIECE };
        let ClientConnection { shared, viewer, .. } = &*self.0;
        let mut log_entry = access::Entry::new(shared, Unit::Part, WAY, viewer, &request);
        match self.find(request, playback).await {
            Ok(mut body) => {
                body.log_entry = Some(log_entry);
                Ok(body)
            }
            Err(refusal) => {
                log_entry.end(End::Failed(refusal));
                Err(Refused::new(shared, refusal))
            }
        }
    }

    /// Cancelled when the drain begins: all further requests of this client are refused, also after
    /// the service was started again.
    pub fn draining(&self) -> CancellationToken {
        self.0.shared.draining.clone()
    }

    /// The live streams.
    pub fn live(&self) -> &Live {
        &self.0.shared.lookup.live
    }

    /// Becomes a viewer of the channel whose account has this address. Its parts are read by [`Self::get`].
    ///
    /// # Errors
    /// If there is no such channel, it is withheld, or a limit is reached.
    pub async fn watch(&self, address: &str) -> Result<Viewer, Refused> {
        let ClientConnection { shared, viewer, .. } = &*self.0;
        let joined =
            shared.lookup.live.join(address, viewer.client, shared.config.requests_per_source);
        joined.await.map_err(|refusal| self.refuse(refusal))
    }

    /// Runs `work` until the service ends. Its pacers and fills end with it, so nothing would wake a
    /// request that waits for them.
    ///
    /// # Errors
    /// If the service has ended and `work` still waits.
    pub async fn unless_aborted<T>(&self, work: impl Future<Output = T>) -> Result<T, Refused> {
        tokio::select! {
            biased;
            done = work => Ok(done),
            () = self.0.shared.aborted.cancelled() => Err(self.refuse(Refusal::ShuttingDown)),
        }
    }

    /// Counts a refusal, and adds when and where to retry.
    pub fn refuse(&self, refusal: Refusal) -> Refused {
        Refused::new(&self.0.shared, refusal)
    }

    /// Looks for blobs on the disks while an index loads, so that [`Gateway::holds`] is right about them.
    ///
    /// # Errors
    /// If that takes too long, or a disk fails.
    pub async fn discover(&self, ids: &[BlobId]) -> Result<(), Refused> {
        self.0.shared.lookup.discover_blobs(ids).await.map_err(|refusal| self.refuse(refusal))
    }

    /// The service of this connection.
    pub fn service(&self) -> Gateway {
        Gateway::new(&self.0.shared)
    }

    /// The index of contents.
    pub fn films(&self) -> &crate::store::films::Films {
        &self.0.shared.lookup.films
    }

    /// Whether the access log has a line for each request.
    pub fn logs_requests(&self) -> bool {
        self.0.shared.access_log.has_lines()
    }

    /// Adds an ended response to the access log. Never waits.
    pub fn log(&self, response: HttpResponse) {
        let ClientConnection { shared, viewer, .. } = &*self.0;
        shared.access_log.add_response(viewer, response);
    }

    async fn find(
        &self,
        request: BlobRequest,
        playback: Option<&Playback>,
    ) -> Result<BlobBody, Refusal> {
        let ClientConnection { shared, viewer, addr, finishing, .. } = &*self.0;
        if shared.draining.is_cancelled() && finishing.is_none() {
            return Err(Refusal::ShuttingDown);
        }
        let slot = shared.admit_request(*addr)?;
        let in_flight = InFlight::new(Arc::clone(shared));
        if shared.is_withholding() {
            return Err(Refusal::NotFound);
        }
        let received_at = Instant::now();
        let hit = shared.find_blob(viewer, request, playback).await?;
        let total = hit.body.len();
        // Clients of these protocols count in groups, and the last one may be shorter.
        let BlobRequest { range, encoding, .. } = request;
        let range = range.map(|(first, end)| match encoding {
            Encoding::Verified => (first, end.min(total.into())),
            Encoding::Raw => (first, end),
        });
        let encoder = BodyEncoder::new(hit.body, range, encoding).ok_or(Refusal::Range)?;
        let encoder = encoder.with_max_read(PIECE);
        let length = encoder.length();
        let pieces = Pieces { max_len: usize::MAX, is_relayed: false };
        Ok(BlobBody {
            body: PacedBody::new(Arc::clone(shared), Arc::clone(viewer), request, pieces, encoder),
            total,
            length,
            source: hit.source,
            spent: time_breakdown(hit.source, received_at.elapsed()),
            received_at,
            reservation: hit.held,
            log_entry: None,
            client: self.clone(),
            _slot: slot,
            _in_flight: in_flight,
        })
    }
}

impl Drop for ClientConnection {
    fn drop(&mut self) {
        if self.viewer.was_served() {
            self.shared.remember(self.viewer.peer);
        }
    }
}

impl BlobBody {
    /// Length of the whole blob in bytes.
    pub fn total(&self) -> u32 {
        self.total
    }

    /// Length of the body in bytes.
    pub fn length(&self) -> u64 {
        self.length
    }

    /// Where the blob is read from.
    pub fn source(&self) -> ServedFrom {
        self.source
    }

    /// Time until the blob was available, by phase.
    pub fn spent(&self) -> TimeSpent {
        self.spent
    }

    /// The next verified bytes, when this client may send them: 64 KiB, and the hashes that verify
    /// them if asked for. `None` at the end. If the call is cancelled, the body cannot be read any
    /// further.
    ///
    /// # Errors
    /// If the rest is unavailable, or its memory is needed by other clients. The response must then
    /// end visibly incomplete.
    pub async fn next(&mut self) -> Result<Option<Vec<Bytes>>, Refused> {
        let preempted = self.reservation.ends();
        let next = tokio::select! {
            next = self.body.next(usize::MAX) => next,
            () = preempted => Err(Refusal::SourceMemory),
        };
        let shared = &self.client.0.shared;
        let piece = next.map_err(|refusal| {
            if let Some(entry) = &mut self.log_entry {
                entry.end(End::Failed(refusal));
            }
            Refused::new(shared, refusal)
        })?;
        let Some(piece) = piece else { return Ok(None) };
        shared.metrics.bytes_sent_total.inc_by(piece.bytes);
        if let Some(entry) = &mut self.log_entry {
            entry.begin_body(Some(self.source));
            entry.add_bytes(piece.bytes);
        }
        Ok(Some(piece.chunks))
    }

    /// Whether it has a blob in memory that a slow client should not keep there. Readers of a popular
    /// one may, since they share it, and reading its file would copy each byte once more.
    pub fn holds_memory(&self) -> bool {
        let may_stay = self.source != ServedFrom::Upstream
            && self.client.0.shared.lookup.may_stay_in_memory(&self.reservation);
        self.body.is_in_memory() && !may_stay
    }

    /// Whether so much memory is in use that no client should keep a blob there.
    pub fn is_memory_scarce(&self) -> bool {
        self.client.0.shared.lookup.is_memory_scarce()
    }

    /// Frees the memory of a blob, whose file is read instead from now on. Call this when the
    /// client accepts nothing for a while. The blob stays if it has no file yet.
    pub async fn leave_memory(&mut self) {
        if self.holds_memory()
            && let Some(reservation) = self.body.leave_memory().await
        {
            self.reservation = reservation;
        }
    }
}

impl Drop for BlobBody {
    /// Counts a complete response. A server drops the body once its last bytes were written.
    fn drop(&mut self) {
        if self.body.is_complete() {
            if let Some(entry) = &mut self.log_entry {
                entry.end(End::Complete);
            }
            let metrics = &self.client.0.shared.metrics;
            metrics.bytes_served_total.inc_by(self.length);
            metrics.bytes_served_by_way_total.with_label_values(&[WAY]).inc_by(self.length);
            let took = self.received_at.elapsed();
            metrics.shard_serve_latency_seconds.observe(took.as_secs_f64());
        }
    }
}
