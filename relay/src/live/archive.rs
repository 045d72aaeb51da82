//! The films of a channel at its super-node.
//!
//! Parts are stored while the stream runs, so that the sender only has to add the index and the playlists.
//! If it never returns and its show has asked for a film, this node makes one of what it has.

use super::{FilmStatus, Head, Live, Window, channel::SharedChannel, is_film_type};
use crate::{
    catalogue::Channel,
    content::{ContentId, Manifest, manifest::ShardEntry},
    store::{Origin, Recording},
    sync::lock,
    upstream::Link,
    wire::{ExchangeTimeouts, get_blob},
};
use bytes::Bytes;
use nsn_live::{
    film::{Film, FilmBuilder, FilmFile, start_time},
    show::{Show, parse_title},
};
use std::{
    collections::VecDeque,
    future::ready,
    io,
    sync::Mutex,
    time::{Duration, Instant},
};
use tokio::{sync::Mutex as AsyncMutex, task::spawn_blocking, time::sleep};

/// Number of streams whose parts are kept. A sender that has begun more has the older ones itself.
const MAX_STREAMS: usize = 3;

/// Number of parts that are stored of a stream, beyond those after which a sender begins another.
const MAX_PARTS: usize = 100_000;

/// Interval at which requests and the sender's absence are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

const MANIFEST_TIMEOUTS: ExchangeTimeouts =
    ExchangeTimeouts { header: Duration::from_secs(10), stall: Duration::from_secs(10) };

type Error = Box<dyn std::error::Error + Send + Sync>;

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

/// The stored parts of a stream.
struct StoredStream {
    head: Head,
    show: Show,
    /// Without the show.
    init_segment: Bytes,
    recording: Recording,
    /// The parts that can be played: from a key part up to a missing one, and so on.
    playable: Vec<ShardEntry>,
    /// The number that follows the last of them.
    playable_end: Option<u32>,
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
    pub(super) async fn store_parts(&self, live: &Live, Window { head, start, show, .. }: &Window) {
        let is_wanted = head.film.is_none() && show.film != Some(false) && !live.is_indexing();
        let Some(origin) = live.deps.origin.as_ref().filter(|_| is_wanted) else { return };
        let Some(init_segment) = live.blob(head.init_segment.id.into()) else { return };

        let mut streams = self.streams.lock().await;
        let known = streams.iter().position(|stored| stored.head.stream == head.stream);
        let mut stored = match known.and_then(|at| streams.remove(at)) {
            Some(stored) => stored,
            // Its last parts would make a poor film, and the whole one is on its way.
            None if head.is_ended => return,
            None => StoredStream {
                head: Head { parts: Vec::new(), ..head.clone() },
                show: show.clone(),
                init_segment: init_segment.bytes().slice_ref(Show::split(init_segment.bytes()).0),
                recording: Recording::new(origin),
                playable: Vec::new(),
                playable_end: None,
            },
        };

        if let Err(error) = stored.add(live, head, *start).await {
            tracing::debug!(target: "nsn::shards", %error, "cannot store a part of a live stream");
            lock(&live.health).on_store_failed(Instant::now());
        }

        streams.push_back(stored);
        if streams.len() > MAX_STREAMS
            && let Some(oldest) = streams.pop_front()
        {
            oldest.recording.discard().await;
        }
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

            let name = film_name(channel, title.as_deref(), stream);
            let fetch = |entry| async move {
                live.request_blob(link, entry).await.map_err(io::Error::other)
            };
            match pieces {
                Some(pieces) => {
                    let pieces = fetch_manifest(link, pieces).await?;
                    Recording::publish_joined(origin, &manifest, &pieces, name, fetch).await?;
                }
                None => Recording::publish(origin, &manifest, name, fetch).await?,
            }
            tracing::info!(target: "nsn::shards", channel = channel.address, %content, "film of a live stream stored");
            live.deps.published.notify_one();
        }

        self.discard(stream).await;
        Ok(())
    }

    /// Makes a film of the oldest stream if its show has asked for one, and deletes its parts otherwise.
    async fn rescue(&self, live: &Live, origin: &Origin, channel: &Channel) {
        let Some(stored) = self.streams.lock().await.pop_front() else { return };
        if stored.show.film == Some(true) && !stored.playable.is_empty() {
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
        stored.recording.discard().await;
    }

    async fn take(&self, stream: u64) -> Option<StoredStream> {
        let mut streams = self.streams.lock().await;
        let at = streams.iter().position(|stored| stored.head.stream == stream)?;
        streams.remove(at)
    }

    async fn discard(&self, stream: u64) {
        if let Some(stored) = self.take(stream).await {
            stored.recording.discard().await;
        }
    }

    pub(super) async fn discard_all(&self) {
        for stored in std::mem::take(&mut *self.streams.lock().await) {
            stored.recording.discard().await;
        }
    }
}

impl StoredStream {
    async fn add(&mut self, live: &Live, head: &Head, start: u32) -> Result<(), Error> {
        let first = std::mem::replace(&mut self.head, head.clone()).end().max(start);
        let room = MAX_PARTS - self.playable.len();
        let new: Vec<_> = head.parts_from(first).take(room).collect();
        for (number, part) in new {
            let Some(blob) = live.blob(part.shard.id.into()) else { continue };
            self.recording.add(blob.id(), blob.bytes().clone()).await?;
            if part.is_key || self.playable_end == Some(number) {
                self.playable.push(part.shard);
                self.playable_end = Some(number + 1);
            }
        }
        Ok(())
    }

    async fn make_film(&self, origin: &Origin, address: String) -> Result<Film, Error> {
        let mut builder =
            FilmBuilder::new(self.init_segment.clone())?.with_film_file(self.show.film_file);
        for &part in &self.playable {
            let bytes = origin.read(part.id.into()).await?.ok_or("a part is missing")?;
            builder = spawn_blocking(move || builder.add(part, &bytes).map(|()| builder)).await??;
        }
        Ok(spawn_blocking(move || builder.finish(&address)).await??)
    }

    /// Publishes the film file, or else the plain form, which needs disk space only for its index.
    async fn publish(&self, origin: &Origin, channel: &Channel) -> Result<ContentId, Error> {
        let film = self.make_film(origin, channel.address.clone()).await?;

        let is_whole = self.head.is_ended && self.playable.len() == self.head.end() as usize;
        let name = film_name(channel, self.show.title.as_deref(), self.head.stream);
        let name = if is_whole { name } else { name + " (interrupted)" };
        let fetch = |entry: ShardEntry| {
            ready(film.blobs.get(&entry.id.into()).cloned().ok_or(io::ErrorKind::NotFound.into()))
        };

        if let Some(FilmFile { manifest, pieces }) = &film.file {
            match Recording::publish_joined(origin, manifest, pieces, name.clone(), fetch).await {
                Ok(()) => return Ok(manifest.id()),
                Err(error) => {
                    tracing::warn!(target: "nsn::shards", channel = channel.address, %error, "the film of a live stream gets no playlists");
                }
            }
        }

        Recording::publish(origin, &film.plain, name, fetch).await?;
        Ok(film.plain.id())
    }
}

async fn fetch_manifest(link: &Link, id: ContentId) -> Result<Manifest, Error> {
    let pending = get_blob(link, id.into(), false, MANIFEST_TIMEOUTS).await?;
    Ok(Manifest::decode(&pending.verified(MANIFEST_TIMEOUTS.stall).await?)?)
}

fn film_name(channel: &Channel, title: Option<&str>, stream: u64) -> String {
    let title = title.and_then(|text| parse_title(text).ok());
    format!("{} {}", title.as_ref().unwrap_or(&channel.name), start_time(stream))
}
