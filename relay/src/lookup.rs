//! Finds a blob: in a live stream, in the origin, in the relay's cache, or by a fill.
//!
//! A result reserves memory until its response is sent, so that slow readers use a bounded amount.
//! Readers of a blob in memory or in a fill share one reservation, since they read the same bytes;
//! a reader of a file reserves what it reads of it. When memory is scarce, per-client quotas apply.

mod discovery;
mod inventory;
mod manifests;

use crate::{
    body::Body,
    cache::{Cache, Hit},
    content::{BlobId, ContentId, ShardId},
    error::Refusal,
    fill::{Fills, JoinResult},
    judge::Judge,
    live::Live,
    metrics::Metrics,
    playback::Playback,
    publisher::Intake,
    quota::{ClientId, MemoryQuotas, QuotaGuard, SharedReservations},
    store::{Blob, DiskHealth, Origin, films::Films},
    upstream::{BlobReader, FetchError, FillError, MemoryBudget, Reservation},
    verdict::Audience,
    verifier::Verifier,
    wire::{GROUP_LEN, GroupSpan, ServedFrom},
};
use std::{
    future::pending,
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    sync::Semaphore,
    time::{sleep, timeout, timeout_at},
};

/// Maximum concurrent checks of blobs whose read has failed.
pub(crate) const MAX_CHECKS: usize = 16;

/// Use of the memory for responses, in percent, from which on slow readers get temporary files.
const TEMPORARY_FILES_ABOVE: u64 = 12;

/// Time for which a response waits for a temporary file.
const TEMPORARY_FILE_WAIT: Duration = Duration::from_secs(2);

/// Use of that memory, in percent, from which on all players read files.
const SCARCE_ABOVE: u64 = 25;

/// Time for a preempted fill to leave the table, before its blob is requested again.
const PREEMPTED_PAUSE: Duration = Duration::from_millis(50);

/// Time for which a player's request waits until a lost blob of the origin is repaired, and the interval of its looks.
const REPAIR_WAIT: Duration = Duration::from_secs(3);
const REPAIR_INTERVAL: Duration = Duration::from_millis(100);

/// Finds blobs in the stores of this node and upstream.
pub(crate) struct Lookup {
    pub(crate) films: Arc<Films>,
    pub(crate) origin: Option<Arc<Origin>>,
    pub(crate) relay: Option<CacheAndFills>,
    pub(crate) live: Arc<Live>,
    pub(crate) memory: MemoryBudget,
    pub(crate) reservations: SharedReservations,
    pub(crate) shares: MemoryQuotas,
    pub(crate) memory_wait: Duration,
    pub(crate) fill_wait: Duration,
    pub(crate) metrics: Metrics,
    pub(crate) judge: Arc<Judge>,
    /// Has a permit for each check of a blob that may run, so that a failing disk starts few.
    pub(crate) checks: Arc<Semaphore>,
    pub(crate) intake: Arc<Intake>,
    /// `None` without an origin.
    pub(crate) verifier: Option<Arc<Verifier>>,
}

/// The parts that only a relay has.
pub(crate) struct CacheAndFills {
    pub(crate) cache: Arc<Cache>,
    pub(crate) fills: Fills,
}

/// A blob that can be read.
pub(crate) struct LookupHit {
    pub(crate) body: Body,
    pub(crate) source: ServedFrom,
    pub(crate) held: BodyReservation,
}

/// Memory reserved for one response.
pub(crate) struct BodyReservation {
    /// Released when the last reader that shares it is done.
    memory: Reservation,
    /// Released after the reservation, so that a client that waits for the quota finds memory
    /// available.
    quota: Option<QuotaGuard>,
}

impl BodyReservation {
    /// Completes when the reservation is preempted for another client.
    pub(crate) fn ends(&self) -> impl Future<Output = ()> + use<> {
        let preempted = self.quota.as_ref().map(QuotaGuard::preempted);
        async move {
            match preempted {
                Some(preempted) => preempted.await,
                None => pending().await,
            }
        }
    }
}

/// A lookup: the blob, the range to fetch first, and the client whose quota it uses.
#[derive(Clone, Copy)]
pub(crate) struct LookupRequest<'a> {
    /// `None` if a response continues after an error, which needs no new quota.
    pub(crate) client: Option<ClientId>,
    pub(crate) id: BlobId,
    /// The byte range to fetch first.
    pub(crate) range: Option<(u64, u64)>,
    /// Maximum memory for reading a file, in bytes: data that is read or in flight.
    pub(crate) file_buffer_len: u32,
    /// No viewer waits for the blob yet.
    pub(crate) prefetch: bool,
    /// Set if the request waits for a free fill.
    pub(crate) playback: Option<&'a Playback>,
}

impl LookupRequest<'_> {
    /// Memory for reading the range from a file of `len` bytes, in bytes.
    fn file_reservation_len(&self, len: u32) -> u32 {
        range_read_len(len, self.range).min(self.file_buffer_len)
    }
}

impl Lookup {
    /// Finds a blob again to continue a response. It uses no client's quota.
    pub(crate) async fn find_again(
        &self,
        id: BlobId,
        range: Option<(u64, u64)>,
        file_buffer_len: u32,
        fill: bool,
    ) -> Result<LookupHit, Refusal> {
        let request = LookupRequest {
            client: None,
            id,
            range,
            file_buffer_len,
            prefetch: false,
            playback: None,
        };
        self.find(request, fill).await
    }

    /// Whether a slow reader may keep the blob of this reservation in memory.
    pub(crate) fn may_stay_in_memory(&self, reservation: &BodyReservation) -> bool {
        Arc::strong_count(&reservation.memory) > 1 && !self.is_memory_scarce()
    }

    pub(crate) fn is_memory_scarce(&self) -> bool {
        self.memory.used_percent() >= SCARCE_ABOVE
    }

    /// A file with a blob, for a client that reads too slowly to keep the blob in memory meanwhile: that
    /// of the cache, or a temporary one if memory gets scarce. `None` if there is none, or the disk or the
    /// client's quota does not permit it now.
    pub(crate) async fn file_of(
        &self,
        blob: &Blob,
        client: ClientId,
        file_buffer_len: u32,
    ) -> Option<LookupHit> {
        let cache = &self.relay.as_ref()?.cache;
        let file = match cache.disk().unless_slow(Box::pin(cache.open_file(blob.id()))).await? {
            Some(file) => file,
            None if self.memory.used_percent() < TEMPORARY_FILES_ABOVE => return None,
            // The parts of a live stream stay in memory anyway.
            None if self.live.blob(blob.id()).is_some() => return None,
            None => {
                timeout(TEMPORARY_FILE_WAIT, Box::pin(cache.temporary_file(blob))).await.ok()??
            }
        };

        let memory = self.memory.reserve(file_buffer_len);
        let held = self.reserve(Some(client), None, file_buffer_len, memory).await.ok()?;
        Some(LookupHit { body: Body::File(file), source: ServedFrom::Disk, held })
    }

    /// Finds a blob. `fill` permits a relay to fetch it.
    pub(crate) async fn find(
        &self,
        request: LookupRequest<'_>,
        fill: bool,
    ) -> Result<LookupHit, Refusal> {
        let id = request.id;
        // Other nodes request without a fill.
        let audience = if fill { Audience::Viewers } else { Audience::Nodes };
        self.judge.check_blob(id, audience).await?.admit()?;

        let found = self.locate(request, fill).await?;
        if self.judge.needs_manifests() && self.is_manifest(id, &found.body).await {
            self.judge.check_film(ContentId(id), audience).await?.admit()?;
        }
        Ok(found)
    }

    async fn locate(&self, request: LookupRequest<'_>, fill: bool) -> Result<LookupHit, Refusal> {
        if let Some(part) = self.live.blob(request.id) {
            let (id, len) = (request.id, part.len());
            let memory = self.reservations.get_or_reserve(&self.memory, id, len);
            let held = self.reserve(request.client, Some(id), len, memory).await?;
            return Ok(LookupHit { body: Body::Memory(part), source: ServedFrom::Memory, held });
        }
        let in_origin = match &self.origin {
            Some(origin) => {
                self.hedge(origin.disk(), pin!(self.in_origin(request)), request, fill).await
            }
            None => Ok(None),
        };
        if let Some(relay) = self.relay.as_ref().filter(|_| fill)
            && matches!(in_origin, Err(Refusal::Internal))
        {
            // The disk fails, and another node may have the blob. If none has, it may still be stored here.
            return Box::pin(self.fetch(relay, request)).await.map_err(|refusal| match refusal {
                Refusal::NotFound => Refusal::UpstreamFailed,
                other => other,
            });
        }
        if let Some(found) = in_origin? {
            return Ok(found);
        }
        let Some(relay) = &self.relay else { return Box::pin(self.after_repair(request)).await };
        let in_cache = self
            .hedge(relay.cache.disk(), pin!(self.in_cache(relay, request)), request, fill)
            .await;
        if let Some(found) = in_cache? {
            match found.source {
                ServedFrom::Upstream => self.metrics.cache_misses_total.inc(),
                _ => self.metrics.cache_hits_total.inc(),
            }
            return Ok(found);
        }
        self.metrics.cache_misses_total.inc();
        if !fill {
            return Err(Refusal::NotFound);
        }
        self.fetch(relay, request).await
    }

    /// Finds a blob that the origin lacks. If a stored film needs it, a player waits for its repair, and is never
    /// told that it does not exist. Other clients have further sources.
    async fn after_repair(&self, request: LookupRequest<'_>) -> Result<LookupHit, Refusal> {
        let id = request.id;
        let origin =
            self.origin_of(id).filter(|it| request.playback.is_some() && it.uses_of(id) > 0);
        let origin = origin.ok_or(Refusal::NotFound)?;

        let _waiting = request.playback.map(Playback::wait_for_source);
        let deadline = Instant::now() + REPAIR_WAIT;
        while origin.len_of(id).is_none() && Instant::now() < deadline {
            sleep(REPAIR_INTERVAL).await;
        }
        self.in_origin(request).await?.ok_or(Refusal::UpstreamFailed)
    }

    /// Waits for a store. While its disk is slow, a relay fetches the blob too, and the first to have it wins.
    async fn hedge(
        &self,
        disk: &DiskHealth,
        stored: impl Future<Output = Result<Option<LookupHit>, Refusal>>,
        request: LookupRequest<'_>,
        fill: bool,
    ) -> Result<Option<LookupHit>, Refusal> {
        let fetched = async {
            let relay = self.relay.as_ref().filter(|_| fill)?;
            disk.slow().await;
            Box::pin(self.fetch(relay, request)).await.ok()
        };
        tokio::select! {
            biased;
            stored = stored => stored,
            Some(fetched) = fetched => Ok(Some(fetched)),
        }
    }

    /// Fetches a blob from other nodes, because the local disk is slow or fails to read it.
    pub(crate) async fn fetch_upstream(
        &self,
        id: BlobId,
        range: Option<(u64, u64)>,
        fill: bool,
    ) -> Result<LookupHit, Refusal> {
        match &self.relay {
            Some(relay) if fill => {
                let (client, prefetch, file_buffer_len) = (None, false, 0);
                let request =
                    LookupRequest { client, id, range, file_buffer_len, prefetch, playback: None };
                self.fetch(relay, request).await
            }
            _ => Err(Refusal::NotFound),
        }
    }

    async fn fetch(
        &self,
        relay: &CacheAndFills,
        request: LookupRequest<'_>,
    ) -> Result<LookupHit, Refusal> {
        let LookupRequest { client, id, range, prefetch, playback, .. } = request;
        let join = || relay.fills.join(id, range, client, prefetch, Instant::now());

        let deadline = tokio::time::Instant::now() + self.fill_wait;

        loop {
            let mut joined = join();
            if let Some(playback) = playback
                && joined.is_busy()
            {
                playback.set_queued(true);
                joined =
                    timeout_at(deadline, relay.fills.wait_to_join(join)).await.unwrap_or(joined);
                playback.set_queued(joined.is_busy());
            }

            let found = match joined {
                JoinResult::Fill(reader) => self.read_fill(relay, request, reader).await,
                JoinResult::RecentlyNotFound => Err(Refusal::NotFound),
                JoinResult::Full => Err(Refusal::Fills),
                JoinResult::ClientLimit => Err(Refusal::SourceSearches),
                JoinResult::Closed => Err(Refusal::ShuttingDown),
            };

            // A player whose fill was preempted waits for another one.
            let may_wait = playback.is_some() && tokio::time::Instant::now() < deadline;
            if !may_wait || !matches!(found, Err(Refusal::Fills)) {
                return found;
            }
            sleep(PREEMPTED_PAUSE).await;
        }
    }

    /// Whether the blob is stored here, according to the index.
    pub(crate) fn holds(&self, id: BlobId) -> bool {
        let is_stored = self.origin_of(id).is_some_and(|origin| origin.len_of(id).is_some())
            || self.relay.as_ref().is_some_and(|relay| relay.cache.len_of(id).is_some());
        is_stored && self.judge.is_offered(id)
    }

    /// Whether a content was published here, and is served.
    pub(crate) fn is_published(&self, id: ContentId) -> bool {
        self.origin.as_ref().is_some_and(|origin| origin.is_published(id))
            && self.stored_share(id) > 0
    }

    /// Whether a blob is the manifest or a shard of a content that was published here.
    pub(crate) fn holds_published(&self, id: BlobId) -> bool {
        self.is_published(ContentId(id))
            || self.origin.as_ref().is_some_and(|origin| origin.holds_shard(ShardId(id)))
    }

    /// How much of a content is stored permanently: see [`Origin::stored_share`].
    pub(crate) fn stored_share(&self, id: ContentId) -> u8 {
        let origin = self.origin.as_ref().filter(|_| self.judge.is_offered(id.into()));
        origin.filter(|origin| origin.is_present()).map_or(0, |origin| origin.stored_share(id))
    }

    /// Lets the origin find out whether a blob whose read has failed is lost. While other blobs are
    /// checked, that is left to its next read.
    pub(crate) fn suspect(&self, id: BlobId) {
        if let Some(origin) = self.origin.clone()
            && let Ok(permit) = Arc::clone(&self.checks).try_acquire_owned()
        {
            tokio::spawn(async move { (origin.check_blob(id).await, permit) });
        }
    }

    /// The origin, unless it must not serve this blob.
    fn origin_of(&self, id: BlobId) -> Option<&Origin> {
        self.origin.as_deref().filter(|origin| !origin.is_resting(id))
    }

    /// The shard that follows the requested one in its film, unless the request only probes that.
    fn next_shard(&self, request: LookupRequest<'_>) -> Option<BlobId> {
        let plays = request.playback.map_or(request.range.is_none(), |it| it.shards_ahead > 0);
        if !plays {
            return None;
        }

        // A manifest has the position 0, and pages read many of them.
        let (film, position) = self.films.find(request.id).filter(|(_, position)| *position > 0)?;
        film.shards_from(position).first().map(|shard| shard.id.into())
    }

    async fn in_origin(&self, request: LookupRequest<'_>) -> Result<Option<LookupHit>, Refusal> {
        let id = request.id;
        let Some(origin) = self.origin_of(id) else { return Ok(None) };
        if origin.disk().is_slow() {
            // `Self::discover_unless_slow` has left this out.
            Box::pin(origin.discover(id)).await.map_err(|_| Refusal::Internal)?;
        }
        let len = match origin.len_of(id) {
            Some(len) => len,
            None => match origin.recover(id).await {
                Some(len) => len,
                None => return Ok(None),
            },
        };
        let reserved_len = request.file_reservation_len(len);
        let reservation = self
            .reserve(request.client, None, reserved_len, self.memory.reserve(reserved_len))
            .await?;
        // The failure may be a passing one, and after "not found" the viewer would go elsewhere.
        let stored =
            origin.stored(id, self.next_shard(request)).await.map_err(|_| Refusal::Internal)?;
        Ok(stored.map(|stored| LookupHit {
            body: Body::File(stored),
            source: ServedFrom::Disk,
            held: reservation,
        }))
    }

    async fn in_cache(
        &self,
        relay: &CacheAndFills,
        request: LookupRequest<'_>,
    ) -> Result<Option<LookupHit>, Refusal> {
        let LookupRequest { client, id, .. } = request;
        let Some(len) = relay.cache.len_of(id) else { return Ok(None) };
        let reserved_len = request.file_reservation_len(len);
        // The blob may be in memory already, or be loaded into it now.
        let fits_in_memory = relay.cache.fits_in_memory(len);
        let mut reservation = if fits_in_memory {
            self.reserve(
                client,
                Some(id),
                len,
                self.reservations.get_or_reserve(&self.memory, id, len),
            )
            .await?
        } else {
            self.reserve(client, None, reserved_len, self.memory.reserve(reserved_len)).await?
        };
        let Some(hit) = relay.cache.find_with_next(id, self.next_shard(request)).await else {
            return Ok(None);
        };
        let (body, source) = match hit {
            Hit::Memory(whole) => (Body::Memory(whole), ServedFrom::Memory),
            Hit::Loaded(whole) => {
                // Other readers still use an earlier copy that was evicted from memory.
                if Arc::strong_count(&reservation.memory) > 1 {
                    let copy = self.reservations.reserve_copy(&self.memory, id, len);
                    reservation.memory = self.reserve_in_time(copy).await?;
                }
                (Body::Memory(whole), ServedFrom::Disk)
            }
            // Data read from a file is not shared with other readers.
            Hit::File(stored) if !fits_in_memory => (Body::File(stored), ServedFrom::Disk),
            Hit::File(stored) => {
                drop(reservation.quota);
                reservation = match self.memory.shrink(reservation.memory, reserved_len) {
                    Some(memory) => {
                        self.reserve(client, None, reserved_len, async { memory }).await?
                    }
                    None => {
                        self.reserve(client, None, reserved_len, self.memory.reserve(reserved_len))
                            .await?
                    }
                };
                (Body::File(stored), ServedFrom::Disk)
            }
        };
        Ok(Some(LookupHit { body, source, held: reservation }))
    }

    /// Waits until the length of a blob in a fill is known, and reserves memory for it.
    async fn read_fill(
        &self,
        relay: &CacheAndFills,
        request: LookupRequest<'_>,
        reader: BlobReader,
    ) -> Result<LookupHit, Refusal> {
        let source = if reader.began_whole() { ServedFrom::Memory } else { ServedFrom::Upstream };
        let length = timeout(self.fill_wait, reader.wait_for_length());
        let timed_out = FillError::Fetch(FetchError::Failed);
        let waiting = request.playback.map(Playback::wait_for_source);
        let length = length.await.unwrap_or(Err(timed_out));
        drop(waiting);
        let len = length.map_err(|error| refusal(error, relay.fills.closed()))?;
        let memory = reader.reserve(&self.memory);
        let reservation = self.reserve(request.client, Some(request.id), len, memory).await?;
        Ok(LookupHit { body: Body::Partial(reader), source, held: reservation })
    }

    /// The refusal for a response that cannot be completed.
    pub(crate) fn fill_refusal(&self, error: FillError) -> Refusal {
        refusal(error, self.relay.as_ref().is_some_and(|relay| relay.fills.closed()))
    }

    /// Acquires the client's quota, then the reservation of `len` bytes. In this order, since a
    /// shared reservation is locked per blob, and a client that waits for its quota must not block
    /// the others.
    pub(crate) async fn reserve(
        &self,
        client: Option<ClientId>,
        shared_blob: Option<BlobId>,
        len: u32,
        memory: impl Future<Output = Reservation>,
    ) -> Result<BodyReservation, Refusal> {
        let deadline = tokio::time::Instant::now() + self.memory_wait;
        let quota = match client {
            Some(client) => {
                let quota =
                    timeout_at(deadline, self.shares.acquire(client, shared_blob, len)).await;
                Some(quota.map_err(|_| Refusal::SourceMemory)?)
            }
            None => None,
        };
        let mut memory = pin!(memory);
        if let Ok(memory) = timeout_at(deadline - self.memory_wait / 2, memory.as_mut()).await {
            return Ok(BodyReservation { memory, quota });
        }
        if let Some(client) = client {
            self.shares.preempt_for(client, quota.as_ref());
        }
        let memory = timeout_at(deadline, memory).await.map_err(|_| Refusal::Memory)?;
        Ok(BodyReservation { memory, quota })
    }

    async fn reserve_in_time(
        &self,
        memory: impl Future<Output = Reservation>,
    ) -> Result<Reservation, Refusal> {
        timeout(self.memory_wait, memory).await.map_err(|_| Refusal::Memory)
    }
}

/// Bytes to read for a range of a blob, rounded to whole groups.
fn range_read_len(len: u32, range: Option<(u64, u64)>) -> u32 {
    let span = GroupSpan::covering(len, range);
    let groups = span.map_or(u32::MAX, |span| span.end().saturating_sub(span.first()));
    groups.saturating_mul(GROUP_LEN).min(len)
}

/// Maps a fill error to the refusal that the viewer receives. `closed`: the service is shutting
/// down.
fn refusal(error: FillError, closed: bool) -> Refusal {
    match error {
        FillError::Fetch(FetchError::NotFound) => Refusal::NotFound,
        FillError::Fetch(FetchError::Busy) => Refusal::UpstreamBusy,
        FillError::Fetch(FetchError::Failed) => Refusal::UpstreamFailed,
        FillError::Fetch(FetchError::Corrupt) => Refusal::UpstreamCorrupt,
        FillError::Preempted => Refusal::Fills,
        FillError::Stopped if closed => Refusal::ShuttingDown,
        FillError::Stopped => Refusal::Internal,
    }
}
