//! The parts of one stream in the origin of its super-node, and the film that they make without the sender.

use super::{Head, Live, Window};
use crate::{
    catalogue::Channel,
    content::{ContentId, manifest::ShardEntry},
    store::{Blob, Origin, OriginError, Recording},
};
use bytes::Bytes;
use nsn_live::{
    film::{Film, FilmBuilder, FilmFile, start_time},
    hls::Description,
    ladder::MAX_QUALITIES,
    past::{History, Span},
    show::{Show, parse_title},
};
use std::{future::ready, io, sync::Arc};
use tokio::task::spawn_blocking;

/// Number of parts that are stored of a quality, beyond those after which a sender begins another stream.
const MAX_PARTS: usize = 100_000;

pub(super) type Error = Box<dyn std::error::Error + Send + Sync>;

/// The stored parts of a stream.
pub(super) struct StoredStream {
    /// The newest head of the first quality.
    pub(super) head: Head,
    /// The parts of the first quality.
    recording: Recording,
    /// Those of the further qualities; `None` once they were deleted to make room for the first one.
    further: Option<Recording>,
    show: Show,
    /// By their numbers.
    qualities: [StoredQuality; MAX_QUALITIES],
}

#[derive(Default)]
struct StoredQuality {
    /// Without the show.
    init_segment: Bytes,
    /// Number of the part that is stored next.
    end: u32,
    /// The parts that can be played: from a key part up to a missing one, and so on.
    playable: Vec<ShardEntry>,
    /// The number that follows the last of them.
    playable_end: Option<u32>,
    /// The parts of a window while they are being stored.
    open_span: Option<Span>,
    history: History,
}

impl StoredStream {
    /// A stream without parts, whose first quality has this window.
    pub(super) fn new(origin: &Arc<Origin>, window: &Window) -> Self {
        Self {
            head: window.head.clone(),
            recording: Recording::new(origin),
            further: Some(Recording::new(origin)),
            show: window.show.clone(),
            qualities: Default::default(),
        }
    }

    /// Stores the next part in the window of a quality. Returns whether there are more.
    pub(super) async fn add_next(
        &mut self,
        live: &Live,
        quality: u8,
        window: &Window,
    ) -> Result<bool, Error> {
        let head = &window.head;
        let Some(stored) = self.qualities.get_mut(usize::from(quality)) else { return Ok(false) };
        if quality == 0 {
            self.head = head.clone();
        } else if self.further.is_none() {
            return Ok(false);
        }
        if stored.init_segment.is_empty() {
            let Some(shown) = live.blob(head.init_segment.id.into()) else { return Ok(false) };
            stored.init_segment = shown.bytes().slice_ref(Show::split(shown.bytes()).0);
        }

        // Each part is tried once.
        let number = stored.end.max(window.start);
        stored.end = head.end().min(number + 1);
        let next = head.parts_from(number).next().filter(|_| stored.playable.len() < MAX_PARTS);
        let Some((_, part)) = next else { return Ok(false) };

        let span = stored.open_span.take();
        let blob = live.blob(part.shard.id.into()).ok_or("the part has left the memory")?;
        self.store(quality, &blob).await?;

        let Some(stored) = self.qualities.get_mut(usize::from(quality)) else { return Ok(false) };
        if part.is_key || stored.playable_end == Some(number) {
            stored.playable.push(part.shard);
            stored.playable_end = Some(number + 1);
        }

        stored.open_span = span.or_else(|| {
            let millis = Description::start_millis(&stored.init_segment, blob.bytes())?;
            Some(Span { first: number, millis, head: head.clone(), signed: window.signed.clone() })
        });
        let has_more = stored.end < head.end();
        if let Some(span) = stored.open_span.take_if(|_| !has_more) {
            stored.history.add(span);
        }
        Ok(has_more)
    }

    /// Writes a part. If one of the first quality does not fit, it takes the room of the further ones.
    async fn store(&mut self, quality: u8, part: &Blob) -> Result<(), OriginError> {
        let recording = self.further.as_ref().filter(|_| quality > 0).unwrap_or(&self.recording);
        let result = recording.add(part.id(), part.bytes().clone()).await;
        if result.is_ok() || quality > 0 || self.further.is_none() {
            return result;
        }

        self.discard_further().await;
        self.recording.add(part.id(), part.bytes().clone()).await
    }

    /// Deletes the parts of the further qualities, and stores no more of them.
    pub(super) async fn discard_further(&mut self) {
        let [_, qualities @ ..] = &mut self.qualities;
        qualities.fill_with(StoredQuality::default);
        if let Some(recording) = self.further.take() {
            recording.discard().await;
        }
    }

    /// Deletes all parts that no content uses.
    pub(super) async fn discard(mut self) {
        self.discard_further().await;
        self.recording.discard().await;
    }

    /// Whether its sender sends further qualities.
    pub(super) const fn has_qualities(&self) -> bool {
        !self.show.qualities.is_empty()
    }

    pub(super) fn history(&self, quality: u8) -> Option<&History> {
        self.qualities.get(usize::from(quality)).map(|stored| &stored.history)
    }

    /// Whether it should become a film if its sender is gone.
    pub(super) fn wants_rescue(&self) -> bool {
        self.show.film == Some(true) && !self.qualities[0].playable.is_empty()
    }

    /// Whether a quality has all parts that the sender has announced.
    fn is_complete(&self, quality: &StoredQuality) -> bool {
        quality.playable.len() == self.head.end() as usize
    }

    async fn make_film(&self, origin: &Origin, address: String) -> Result<Film, Error> {
        let [first, further @ ..] = &self.qualities;
        let builder =
            FilmBuilder::new(first.init_segment.clone())?.with_film_file(self.show.film_file);
        let mut builder = add_parts(builder, origin, &first.playable).await?;

        for (stored, quality) in further.iter().zip(&self.show.qualities) {
            let is_usable =
                quality.has_video() && self.is_complete(first) && self.is_complete(stored);
            if is_usable && builder.needs_whole_parts() {
                builder.begin_quality(stored.init_segment.clone())?;
                builder = add_parts(builder, origin, &stored.playable).await?;
            }
        }
        Ok(spawn_blocking(move || builder.finish(&address)).await??)
    }

    /// Publishes the film file, or else the plain form, which needs disk space only for its index.
    pub(super) async fn publish(
        &mut self,
        origin: &Origin,
        channel: &Channel,
    ) -> Result<ContentId, Error> {
        let film = self.make_film(origin, channel.address.clone()).await?;

        let is_whole = self.head.is_ended && self.is_complete(&self.qualities[0]);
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

        self.discard_further().await;
        Recording::publish(origin, &film.plain, name, fetch).await?;
        Ok(film.plain.id())
    }
}

/// Adds parts to a film. An unreadable one fails the first quality, and only leaves a further one out.
async fn add_parts(
    mut builder: FilmBuilder,
    origin: &Origin,
    parts: &[ShardEntry],
) -> Result<FilmBuilder, Error> {
    for &part in parts {
        let bytes = origin.read(part.id.into()).await.ok().flatten().unwrap_or_default();
        builder = spawn_blocking(move || builder.add(part, &bytes).map(|()| builder)).await??;
    }
    Ok(builder)
}

pub(super) fn film_name(channel: &Channel, title: Option<&str>, stream: u64) -> String {
    let title = title.and_then(|text| parse_title(text).ok());
    format!("{} {}", title.as_ref().unwrap_or(&channel.name), start_time(stream))
}
