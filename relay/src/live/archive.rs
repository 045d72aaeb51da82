//! The films of a channel at its super-node.
//!
//! Parts are stored while the stream runs, so that the sender only has to add the index and the playlists.
//! If it never returns and its show has asked for a film, this node makes one of what it has.

use super::{
    FilmStatus, Head, Live, Window,
    channel::SharedChannel,
    is_film_type,
    parents::BlobKind,
    stored::{Error, StoredStream, film_name},
};
use crate::{
    catalogue::Channel,
    content::{ContentId, Manifest},
    store::{Origin, Recording},
    sync::lock,
    upstream::Link,
    wire::{ExchangeTimeouts, get_blob},
};
use nsn_live::past::{Span, SpanQuery};
use std::{
    collections::VecDeque,
    io,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::{sync::Mutex as AsyncMutex, time::sleep};

/// Number of streams whose parts are kept. A sender that has begun more has the older ones itself.
const MAX_STREAMS: usize = 3;

/// Interval at which requests and the sender's absence are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

const MANIFEST_TIMEOUTS: ExchangeTimeouts =
    ExchangeTimeouts { header: Duration::from_secs(10), stall: Duration::from_secs(10) };

/// A film that a sender wants stored.
#[derive(Clone)]
pub(crate) struct FilmRequest {
    pub(crate) stream: u64,
    pub(crate) content: ContentId,
    /// The manifest of the pieces from which its shards are joined; `None` if the sender serves the shards.
    pub(crate) pieces: Option<ContentId>,
    pub(crate) title: Option<String>,
}

struct Job {
    request: FilmRequest,
    link: Link,
    status: FilmStatus,
}

#[derive(Default)]
pub(super) struct Archive {
    streams: AsyncMutex<VecDeque<StoredStream>>,
    job: Mutex<Option<Job>>,
}

impl Archive {
    pub(super) fn is_empty(&self) -> bool {
        self.streams.try_lock().is_ok_and(|streams| streams.is_empty())
    }

    /// Answers a `Film` request. One film is fetched at a time.
    pub(super) fn request(&self, request: FilmRequest, link: Link) -> FilmStatus {
        let mut job = lock(&self.job);
        let ended = job.take_if(|job| job.status != FilmStatus::Fetching);
        match ended.filter(|job| job.request.content == request.content) {
            Some(job) => job.status,
            None => job
                .get_or_insert(Job { request, link, status: FilmStatus::Fetching })
                .status
                .clone(),
        }
    }

    /// Fetches requested films, and makes those of a sender that is gone, until the channel is closed.
    pub(super) async fn run(&self, live: &Live, shared: &SharedChannel) {
        let Some(origin) = &live.deps.origin else { return };
        while shared.closed.run_until_cancelled(sleep(CHECK_INTERVAL)).await.is_some() {
            let channel = shared.channel();
            self.run_job(live, &channel).await;

            match shared.window() {
                // The sender has gone on at another super-node, which has the film.
                Some(window) if window.head.film.is_some() => {
                    self.discard(window.head.stream).await
                }
                None if !shared.has_sender() && !shared.closed.is_cancelled() => {
                    self.rescue(live, origin, &channel).await;
                }
                _ => {}
            }
        }
    }

    async fn run_job(&self, live: &Live, channel: &Channel) {
        let (request, link) = match &*lock(&self.job) {
            Some(Job { request, link, status: FilmStatus::Fetching }) => {
                (request.clone(), link.clone())
            }
            _ => return,
        };

        let status = match self.fetch_film(live, channel, &link, request).await {
            Ok(()) => FilmStatus::Stored,
            Err(error) => FilmStatus::Failed(error.to_string()),
        };
        if let Some(job) = &mut *lock(&self.job) {
            job.status = status;
        }
    }

    /// Stores the new parts of a window. What fails or is skipped here is fetched again for the film.
    pub(super) async fn store_parts(&self, live: &Live, quality: u8, window: &Window) {
        // One at a time, so that the first quality does not wait for the lock while another one catches up.
        while self.store_next_part(live, quality, window).await {}
    }

    /// Returns whether the window has more.
    async fn store_next_part(&self, live: &Live, quality: u8, window: &Window) -> bool {
        let Window { head, show, .. } = window;
        let is_wanted = head.film.is_none() && show.is_stored() && !live.is_indexing();
        let Some(origin) = live.deps.origin.as_ref().filter(|_| is_wanted) else { return false };

        let mut streams = self.streams.lock().await;
        let known = streams.iter().position(|stored| stored.head.stream == head.stream);
        let mut stored = match known.and_then(|at| streams.remove(at)) {
            Some(stored) => stored,
            // Its last parts would make a poor film, and the whole one is on its way.
            None if head.is_ended || quality > 0 => return false,
            None => StoredStream::new(origin, window),
        };

        let has_more = stored.add_next(live, quality, window).await.unwrap_or_else(|error| {
            tracing::debug!(target: "nsn::shards", %error, "cannot store a part of a live stream");
            lock(&live.health).on_store_failed(Instant::now());
            false
        });

        streams.push_back(stored);
        if streams.len() > MAX_STREAMS
            && let Some(oldest) = streams.pop_front()
        {
            oldest.discard().await;
        }
        has_more
    }

    /// Spans of the stored parts; none if there is no such stream.
    pub(super) async fn spans(&self, query: SpanQuery) -> Vec<Arc<Span>> {
        let streams = self.streams.lock().await;
        let stored = streams.iter().find(|stored| stored.head.stream == query.stream);
        let history = stored.and_then(|stored| stored.history(query.quality));
        history.map(|history| history.spans_from(query.from)).unwrap_or_default()
    }

    /// Publishes the film that a head names, if it does.
    pub(super) async fn fetch_film_of(
        &self,
        live: &Live,
        channel: &Channel,
        link: &Link,
        head: &Head,
    ) -> Result<(), Error> {
        let Some(content) = head.film else { return Ok(()) };
        let request = FilmRequest { stream: head.stream, content, pieces: None, title: None };
        self.fetch_film(live, channel, link, request).await
    }

    /// Publishes a film from the stored parts, and from what the sender still has to send.
    async fn fetch_film(
        &self,
        live: &Live,
        channel: &Channel,
        link: &Link,
        FilmRequest { stream, content, pieces, title }: FilmRequest,
    ) -> Result<(), Error> {
        let origin = live.deps.origin.as_ref().ok_or("this is no super-node")?;
        if !origin.holds_content(content) {
            let manifest = fetch_manifest(link, content).await?;

            // Pages list a film under the channel that its type names.
            if !is_film_type(manifest.media_type(), &channel.address) {
                return Err("the film has another media type than that of a stream".into());
            }

            // Qualities that a slow uplink has dropped must not delay the next stream either.
            let has_qualities =
                |stored: &StoredStream| stored.head.stream == stream && stored.has_qualities();
            let kind = match self.streams.lock().await.iter().any(has_qualities) {
                true => BlobKind::Quality(channel.account),
                false => BlobKind::Ordinary,
            };

            let name = film_name(channel, title.as_deref(), stream);
            let fetch = |entry| async move {
                live.request_blob(link, entry, kind).await.map_err(io::Error::other)
            };
            match pieces {
                Some(pieces) => {
                    let pieces = fetch_manifest(link, pieces).await?;
                    Recording::publish_joined(origin, &manifest, &pieces, name, fetch).await?;
                }
                None => {
                    self.discard_further(stream).await;
                    Recording::publish(origin, &manifest, name, fetch).await?;
                }
            }
            tracing::info!(target: "nsn::shards", channel = channel.address, %content, "film of a live stream stored");
            live.deps.published.notify_one();
        }

        self.discard(stream).await;
        Ok(())
    }

    /// Makes a film of the oldest stream if its show has asked for one, and deletes its parts otherwise.
    async fn rescue(&self, live: &Live, origin: &Origin, channel: &Channel) {
        let Some(mut stored) = self.streams.lock().await.pop_front() else { return };
        if stored.wants_rescue() {
            match stored.publish(origin, channel).await {
                Ok(content) => {
                    tracing::info!(target: "nsn::shards", channel = channel.address, %content, "film of a live stream made without its sender");
                    live.deps.published.notify_one();
                }
                Err(error) => {
                    tracing::warn!(target: "nsn::shards", channel = channel.address, %error, "cannot make the film of a live stream without its sender");
                    lock(&live.health).on_store_failed(Instant::now());
                }
            }
        }
        stored.discard().await;
    }

    async fn take(&self, stream: u64) -> Option<StoredStream> {
        let mut streams = self.streams.lock().await;
        let at = streams.iter().position(|stored| stored.head.stream == stream)?;
        streams.remove(at)
    }

    /// Frees the room of the further qualities for a film that has only the first one.
    async fn discard_further(&self, stream: u64) {
        let mut streams = self.streams.lock().await;
        if let Some(stored) = streams.iter_mut().find(|stored| stored.head.stream == stream) {
            stored.discard_further().await;
        }
    }

    async fn discard(&self, stream: u64) {
        if let Some(stored) = self.take(stream).await {
            stored.discard().await;
        }
    }

    pub(super) async fn discard_all(&self) {
        for stored in std::mem::take(&mut *self.streams.lock().await) {
            stored.discard().await;
        }
    }
}

async fn fetch_manifest(link: &Link, id: ContentId) -> Result<Manifest, Error> {
    let pending = get_blob(link, id.into(), false, MANIFEST_TIMEOUTS).await?;
    Ok(Manifest::decode(&pending.verified(MANIFEST_TIMEOUTS.stall).await?)?)
}
