//! The parts of a running stream that have left the windows, for viewers who rewind.
//!
//! The super-node has them in its origin. A relay fetches them from its parent into its cache, and purges them when
//! it no longer carries the stream. So they also go when the channel is barred or denied.

use super::{
    Live, Position, Window,
    channel::{SharedChannel, State},
    parents::{BlobKind, PAST_TIME, ParentError},
};
use crate::{
    content::{BlobId, MAX_BLOB_LEN, manifest::ShardEntry},
    error::Refusal,
    store::Blob,
    sync::lock,
    upstream::{Link, Reservation},
};
use bytes::Bytes;
use futures::{
    FutureExt,
    future::{join, join_all},
};
use nsn_live::{
    hls::RewindPlaylist,
    past::{Span, SpanCache, SpanQuery},
};
use std::{
    collections::VecDeque,
    mem::take,
    ops::Range,
    sync::{Arc, Mutex},
    time::Instant,
};
use tokio::{sync::Mutex as AsyncMutex, time::timeout};

/// Maximum number of old parts of a channel that are fetched at a time: over QUIC, and over the overlay, where a
/// parent takes only 32 requests in all.
const MAX_FETCHES: usize = 32;
const MAX_OVERLAY_FETCHES: usize = 8;

/// Number of parts that are fetched beside a missing one, so that a round trip brings 2 s of stream.
const PREFETCHED_PARTS: usize = 3;

/// Maximum number of old parts of a channel in the cache: those of ten hours. Their ids take 2 MiB.
const MAX_CACHED_PARTS: usize = 65_536;

/// What a node keeps of the past of a channel.
#[derive(Default)]
pub(super) struct PastState {
    spans: Mutex<SpanCache>,
    /// Held during a request for spans, so that a crowd makes one.
    span_request: AsyncMutex<()>,
    /// A part is fetched under the lock that its id selects, so that a crowd fetches it once.
    fetches: [AsyncMutex<()>; MAX_FETCHES],
    /// The parts that were put into the cache, the oldest first.
    cached: Mutex<VecDeque<BlobId>>,
    /// `None` until a player has requested it.
    playlist: AsyncMutex<Option<StreamPlaylist>>,
}

struct StreamPlaylist {
    stream: u64,
    playlist: RewindPlaylist,
}

/// Keeps a part readable that may be in memory only.
pub struct PartGuard {
    _blob: Option<Arc<Blob>>,
}

/// The past of a channel.
#[derive(Clone)]
pub struct Past {
    pub(super) live: Arc<Live>,
    pub(super) shared: Arc<SharedChannel>,
}

impl Past {
    /// The span that contains a position, or else the next one.
    ///
    /// # Errors
    /// If there is none, or the parent fails.
    pub async fn span(&self, query: SpanQuery) -> Result<Arc<Span>, Refusal> {
        self.spans(query).await?.into_iter().next().ok_or(Refusal::NotFound)
    }

    /// That span, and some that follow it.
    pub(crate) async fn spans(&self, query: SpanQuery) -> Result<Vec<Arc<Span>>, Refusal> {
        let window = self.window()?;
        if window.head.stream != query.stream {
            return Err(Refusal::NotFound);
        }
        if window.depth == 1 {
            return Ok(self.shared.archive.spans(query).await);
        }

        let cached = || lock(&self.shared.past.spans).get(query, Instant::now());
        if let Some(spans) = cached() {
            return Ok(spans);
        }
        let turn = timeout(PAST_TIME, self.shared.past.span_request.lock()).await;
        let _turn = turn.map_err(|_| Refusal::UpstreamBusy)?;
        if let Some(spans) = cached() {
            return Ok(spans);
        }

        let channel = &self.shared.channel();
        let requesting = |link| async move { self.live.request_spans(&link, channel, query).await };
        let spans = match self.ask_parent(requesting).await {
            Err(Refusal::NotFound) => Vec::new(),
            answer => answer?,
        };
        lock(&self.shared.past.spans).insert(query, &spans, Instant::now());
        Ok(spans)
    }

    /// The parts with these numbers, of the quality that has this window.
    ///
    /// # Errors
    /// If one was not stored, or the parent fails.
    pub async fn parts(
        &self,
        quality: u8,
        window: &Window,
        numbers: Range<u32>,
    ) -> Result<Vec<ShardEntry>, Refusal> {
        let mut parts = Vec::new();
        let mut span: Option<Arc<Span>> = None;
        for number in numbers {
            let mut part = window.head.part(number).or_else(|| span.as_ref()?.part(number));
            if part.is_none() {
                let query =
                    SpanQuery { stream: window.head.stream, quality, from: Position::Part(number) };
                part = span.insert(self.span(query).await?).part(number);
            }
            parts.push(part.ok_or(Refusal::NotFound)?);
        }
        Ok(parts)
    }

    /// Makes a part readable as an ordinary blob. If it has to be fetched, so are some of those that are read `next`.
    ///
    /// # Errors
    /// If it was not stored, the channel is withheld, or the parent fails.
    pub async fn hold(&self, part: ShardEntry, next: &[ShardEntry]) -> Result<PartGuard, Refusal> {
        if let Some(refusal) = self.shared.state.borrow().refusal {
            return Err(refusal);
        }
        self.live.owners.insert(part.id.into(), self.shared.channel());
        if let Some(guard) = self.find_here(part.id.into()) {
            return Ok(guard);
        }

        let prefetches = next.iter().take(PREFETCHED_PARTS).map(|part| self.fill(*part).map(drop));
        join(self.fill(part), join_all(prefetches)).await.0
    }

    async fn fill(&self, part: ShardEntry) -> Result<PartGuard, Refusal> {
        if self.window()?.depth == 1 || part.len > MAX_BLOB_LEN {
            return Err(Refusal::NotFound);
        }
        if !self.live.deps.judge.is_offered(part.id.into()) {
            return Err(Refusal::Denied);
        }
        self.ask_parent(|link| self.fetch(link, part)).await
    }

    /// The media playlist of the whole stream; `None` until that has a segment.
    ///
    /// # Errors
    /// If the stream has no past, or the parent fails.
    pub async fn playlist(&self) -> Result<Option<Bytes>, Refusal> {
        let locking = timeout(PAST_TIME, self.shared.past.playlist.lock());
        let mut known = locking.await.map_err(|_| Refusal::UpstreamFailed)?;
        let window = self.window()?;
        let stream = window.head.stream;

        known.take_if(|known| known.stream != stream);
        let empty = || StreamPlaylist { stream, playlist: RewindPlaylist::default() };
        let playlist = &mut known.get_or_insert_with(empty).playlist;
        while let Some(from) = playlist.missing_before(&window.head).map(Position::Part) {
            let span = self.span(SpanQuery { stream, quality: 0, from }).await?;
            if !span.ends_after(from) {
                return Err(Refusal::UpstreamCorrupt);
            }
            playlist.add_span(&span);
        }

        playlist.add_head(&window.head);
        Ok(playlist.text())
    }

    /// Purges the parts of each stream when it is over, until the channel is closed.
    pub(super) async fn run(&self) {
        let stream_of = |state: &State| state.window(0).map(|window| window.head.stream);
        while let Ok(stream) = self.shared.find(stream_of).await {
            let _ =
                self.shared.find(|state| (stream_of(state) != Some(stream)).then_some(())).await;
            self.purge_all().await;
        }
        self.purge_all().await;
    }

    /// The window of the first quality, if its stream is stored.
    fn window(&self) -> Result<Arc<Window>, Refusal> {
        self.shared.window().filter(|window| window.show.is_stored()).ok_or(Refusal::NotFound)
    }

    fn find_here(&self, id: BlobId) -> Option<PartGuard> {
        let deps = &self.live.deps;
        let blob = self.live.blob(id);
        let is_here = blob.is_some()
            || deps.cache.as_ref().is_some_and(|cache| cache.len_of(id).is_some())
            || deps.origin.as_ref().is_some_and(|origin| origin.len_of(id).is_some());
        is_here.then_some(PartGuard { _blob: blob })
    }

    async fn ask_parent<T, F>(&self, request: impl Fn(Link) -> F) -> Result<T, Refusal>
    where
        F: Future<Output = Result<T, ParentError>>,
    {
        // The film has replaced the parts.
        if self.window()?.head.film.is_some() {
            return Err(Refusal::NotFound);
        }

        let asking = timeout(PAST_TIME, self.shared.with_parent(request));
        let answer =
            self.shared.closed.run_until_cancelled(asking).await.ok_or(Refusal::NotFound)?;
        answer.map_err(|_| Refusal::UpstreamFailed)?.map_err(|error| {
            self.shared.on_parent_error(&error);
            match error {
                _ if error.is_not_found() || error.is_unknown_request() => Refusal::NotFound,
                _ if error.is_corrupt() => Refusal::UpstreamCorrupt,
                _ => Refusal::UpstreamFailed,
            }
        })
    }

    async fn fetch(&self, link: Link, part: ShardEntry) -> Result<PartGuard, ParentError> {
        let id = BlobId::from(part.id);
        let locks = if matches!(link, Link::Quic(_)) { MAX_FETCHES } else { MAX_OVERLAY_FETCHES };
        let [first_byte, ..] = id.0;
        let _turn = match self.shared.past.fetches.get(usize::from(first_byte) % locks) {
            Some(turn) => Some(turn.lock().await),
            None => None,
        };
        if let Some(guard) = self.find_here(id) {
            return Ok(guard);
        }

        let reservation = self.live.past_memory.reserve(part.len).await;
        let kind = BlobKind::Past(self.shared.channel().account);
        let blob = self.live.hold(&link, part, kind).await?;

        // A task of its own, so that the viewer neither waits for the disk nor cancels the write.
        let admitting = self.clone().admit(Arc::clone(&blob), reservation);
        self.live.tasks.spawn(self.live.stop.clone().run_until_cancelled_owned(admitting));
        Ok(PartGuard { _blob: Some(blob) })
    }

    async fn admit(self, blob: Arc<Blob>, _reservation: Reservation) {
        let Some(cache) = &self.live.deps.cache else { return };
        let id = blob.id();
        // A part that the disk does not take is still in the cache's memory.
        let _ = cache.admit(blob).await;

        let oldest = {
            let mut cached = lock(&self.shared.past.cached);
            let oldest = (cached.len() >= MAX_CACHED_PARTS).then(|| cached.pop_front());
            cached.push_back(id);
            oldest.flatten()
        };
        if let Some(oldest) = oldest {
            self.purge(oldest).await;
        }
        if self.shared.window().is_none() {
            self.purge_all().await;
        }
    }

    pub(super) async fn purge_all(&self) {
        let cached = take(&mut *lock(&self.shared.past.cached));
        for id in cached {
            self.purge(id).await;
        }
    }

    /// Removes a part from the cache, unless the operator has pinned it as a shard of the film.
    async fn purge(&self, id: BlobId) {
        if let Some(cache) = &self.live.deps.cache
            && !cache.is_pinned(id)
            && let Err(error) = cache.purge(id).await
        {
            tracing::debug!(target: "nsn::shards", blob = %id, %error, "cannot delete an old part of a live stream");
        }
    }
}
