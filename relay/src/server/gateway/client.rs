//! An admitted connection of another protocol, and the bodies that it reads.

use super::{DocumentPermit, End, Gateway, HttpResponse, Playback, Refused};
use crate::{
    body::BodyEncoder,
    content::BlobId,
    error::Refusal,
    live::{Live, Viewer},
    lookup::BodyReservation,
    pacing::{DEFAULT_WEIGHT, peer_at},
    quota::{ClientId, Slot},
    server::{
        Shared,
        access::{self, Unit},
        blob_request::{BlobRequest, PacedBody, Pieces},
        connection::GaugeGuard,
        request::InFlight,
        response::time_breakdown,
        viewer::ViewerState,
    },
    wire::{Encoding, Priority, ServedFrom, TimeSpent},
};
use bytes::Bytes;
use std::{net::IpAddr, sync::Arc, time::Instant};
use tokio_util::sync::CancellationToken;

/// Maximum bytes that are read at once: what a TCP connection accepts as soon as it is writable.
const PIECE: u32 = 64 * 1024;

/// The same for a fast client, for which half as many reads and writes save a tenth of the CPU time. Longer pieces
/// gain no more, since they leave the processor's cache before they are sent.
const FAST_PIECE: u32 = 2 * PIECE;

/// Value of the metrics' `way` label for these clients.
const WAY: &str = "http";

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

impl GatewayClient {
    pub(super) fn new(
        shared: &Arc<Shared>,
        addr: IpAddr,
        connection: Arc<(Slot, GaugeGuard)>,
    ) -> Self {
        let viewer =
            ViewerState::new(peer_at(addr), Some(addr), ClientId::at(addr), DEFAULT_WEIGHT);
        if shared.is_returning(&viewer.peer) {
            viewer.set_served();
        }
        let shared = Arc::clone(shared);
        let viewer = Arc::new(viewer);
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
        let ClientConnection { shared, viewer, .. } = &*self.0;
        let is_fast = playback.is_some_and(|it| it.is_fast) && !shared.lookup.is_memory_scarce();
        let file_buffer_len = if is_fast { FAST_PIECE } else { PIECE };
        let request = BlobRequest { id, range, encoding, fill, priority, file_buffer_len };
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
        let encoder = encoder.with_max_read(request.file_buffer_len);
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

    /// The next verified bytes, when this client may send them: 64 or 128 KiB, and the hashes that verify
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
