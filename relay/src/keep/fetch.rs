//! Fetches one content: its manifest, and the shards that are missing here, each from a source that
//! works. What arrived stays on the disk, so the next fetch continues there.

use super::{
    Shared,
    peers::{Holder, Peers},
};
use crate::{
    catalogue::RegisteredContent,
    content::{ContentId, Manifest, extension_of, manifest::ShardEntry, media_type_of},
    placement::plan::Stored,
    store::{Batch, OriginError, ReplicaFetch},
    sync::lock,
    transport::OFFERED_STREAMS,
    upstream::{Link, Reservation, search::Scope},
    wire::{Code, ExchangeError},
};
use bytes::Bytes;
use futures::{StreamExt, stream::FuturesUnordered};
use std::{
    collections::HashMap,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

/// Shards requested at a time for one content: at first, and at most, which is half of what a client that
/// offers it permits.
const MIN_PARALLEL: usize = 2;
const MAX_PARALLEL: usize = OFFERED_STREAMS as usize / 2;

/// Time for a shard below which one more is requested at a time, and above which one less. On a slow
/// line, further requests would only wait.
const SHARD_TIME: Duration = Duration::from_secs(8);

/// Time for which a shard waits for others, to be written with them. At the default rate it fills a batch.
const BATCH_WAIT: Duration = Duration::from_millis(500);

/// Failures in a row after which a source is not asked any more in this fetch.
const MAX_FAILURES: u8 = 3;

/// Time after which a fetch ends, and continues in its next turn, unless a client offers the
/// content. Otherwise a few long contents would hold up others of which there are fewer copies.
const TURN: Duration = Duration::from_secs(600);

/// Pause after a failed request. A busy source may ask for a longer one, up to the maximum.
const PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// Result of a fetch.
#[derive(Debug)]
pub(super) struct Fetched {
    pub(super) stored: Stored,
    /// Whether any shard was stored.
    pub(super) has_grown: bool,
    /// Why it is not whole.
    pub(super) failure: Option<FetchFailure>,
}

/// Why a content was not fetched completely.
#[derive(Debug, thiserror::Error)]
pub(super) enum FetchFailure {
    /// Nobody delivers the rest now, or the turn was too short for it.
    #[error("no node has delivered all of it")]
    NoSource,
    /// The manifest does not match the registration.
    #[error("its manifest has {found} bytes of content, but {registered} are registered")]
    WrongLength { found: u64, registered: u64 },
    /// More is assigned to this node than it has registered.
    #[error("this storage node has no room left in the {units} units of 64 GiB that it offers")]
    NoUnits { units: u32 },
    /// There is too little room, or the disk fails.
    #[error(transparent)]
    Origin(#[from] OriginError),
}

/// Nodes that may deliver a content, and how they do.
struct Sources<'a> {
    shared: &'a Shared,
    peers: &'a Peers,
    id: ContentId,
    /// The nodes that the search has found so far.
    holders: Vec<Holder>,
    usage: Mutex<HashMap<SourceKey, Usage>>,
    /// Number of shards that were stored.
    stored: AtomicUsize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum SourceKey {
    /// Position among the holders.
    Holder(usize),
    /// The connection of a client that offers the content.
    Offer(usize),
}

/// A blob of the content.
#[derive(Clone, Copy, Debug)]
enum Wanted {
    Manifest,
    Shard(ShardEntry),
}

impl Wanted {
    /// Whether bytes with the right hash are what the content needs.
    fn matches(self, bytes: &Bytes) -> bool {
        match self {
            Self::Manifest => Manifest::decode(bytes).is_ok(),
            Self::Shard(shard) => u32::try_from(bytes.len()) == Ok(shard.len),
        }
    }
}

/// A shard that has arrived, and waits to be written.
struct ArrivedShard {
    shard: ShardEntry,
    bytes: Bytes,
    memory: Reservation,
}

/// How a source is used in this fetch.
#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    running: u8,
    /// Failures in a row.
    failures: u8,
}

impl Sources<'_> {
    /// The working source with the fewest running requests, without those that lack the blob. So a
    /// slow source delays only what it delivers itself. Clients that offer the content come last,
    /// since their uplinks are probably slower than those of storage nodes.
    fn next(&self, lacking: &[SourceKey]) -> Option<(SourceKey, Link)> {
        let holders = self.holders.iter().map(|holder| holder.link.clone()).enumerate();
        let holders = holders.map(|(at, link)| (SourceKey::Holder(at), link)).collect();
        let offers = self.shared.offers.connections(self.id).into_iter();
        let offers = offers.map(|it| (SourceKey::Offer(it.stable_id()), Link::Quic(it))).collect();
        let mut usage = lock(&self.usage);
        let of = |key: &SourceKey| usage.get(key).copied().unwrap_or_default();
        let works = |key: &SourceKey| !lacking.contains(key) && of(key).failures < MAX_FAILURES;
        let best = [holders, offers].into_iter().find_map(|sources: Vec<(SourceKey, Link)>| {
            let working = sources.into_iter().filter(|(key, _)| works(key));
            working.min_by_key(|(key, _)| of(key).running)
        });
        let (key, link) = best?;
        usage.entry(key).or_default().running += 1;
        Some((key, link))
    }

    /// Fetches a blob from the first source that delivers it; `None` if none does.
    async fn blob(&self, wanted: Wanted) -> Option<Bytes> {
        let mut lacking = Vec::new();
        loop {
            let (key, link) = self.next(&lacking)?;
            let result = match wanted {
                Wanted::Manifest => self.peers.blob(&link, self.id.into()).await,
                Wanted::Shard(shard) => self.peers.shard(&link, shard).await,
            };
            if let Err(error) = &result {
                tracing::debug!(
                    target: "nsn::shards", content = %self.id, ?wanted, source = ?key, %error,
                    "source of an assigned content failed"
                );
            }
            let pause = {
                let mut usage = lock(&self.usage);
                let usage = usage.entry(key).or_default();
                usage.running = usage.running.saturating_sub(1);
                match result {
                    Ok(bytes) if wanted.matches(&bytes) => {
                        usage.failures = 0;
                        return Some(bytes);
                    }
                    // It has only a part of the content.
                    Err(ExchangeError::Refused { code: Code::NotFound, .. }) => {
                        lacking.push(key);
                        continue;
                    }
                    other => {
                        usage.failures = usage.failures.saturating_add(1);
                        other.err().map_or(PAUSE, |error| pause_after(&error))
                    }
                }
            };
            sleep(pause).await;
        }
    }

    /// Whether a connection that offers the content was asked in vain.
    fn has_used(&self, connection: usize) -> bool {
        lock(&self.usage).contains_key(&SourceKey::Offer(connection))
    }

    async fn manifest(&self) -> Option<Manifest> {
        let bytes = self.blob(Wanted::Manifest).await?;
        Manifest::decode(&bytes).ok()
    }

    /// Fetches the missing shards for at most `turn`, and stores them.
    async fn shards(&self, replica: &ReplicaFetch, turn: Duration) -> Result<(), OriginError> {
        let (arrived, queue) = mpsc::channel(MAX_PARALLEL);
        let fetching = async {
            let _ = timeout(turn, self.fetch_shards(replica.missing(), arrived)).await;
            Ok(())
        };
        tokio::try_join!(fetching, self.store_shards(replica, queue)).map(drop)
    }

    /// Fetches shards in their order, as many at a time as the line needs.
    async fn fetch_shards(&self, missing: &[ShardEntry], arrived: mpsc::Sender<ArrivedShard>) {
        let mut missing = missing.iter();
        let mut running = FuturesUnordered::new();
        let least = self.holders.len().clamp(MIN_PARALLEL, MAX_PARALLEL);
        let mut parallel = least;

        loop {
            while running.len() < parallel
                && let Some(shard) = missing.next()
            {
                running.push(self.fetch_shard(*shard, &arrived));
            }
            let Some(took) = running.next().await else { return };
            let wanted = if took < SHARD_TIME { parallel + 1 } else { parallel - 1 };
            parallel = wanted.clamp(least, MAX_PARALLEL);
        }
    }

    /// Fetches a shard, if a source has it. Returns how long that took.
    async fn fetch_shard(
        &self,
        shard: ShardEntry,
        arrived: &mpsc::Sender<ArrivedShard>,
    ) -> Duration {
        let began = Instant::now();
        let memory = self.shared.memory.reserve(shard.len).await;
        if let Some(bytes) = self.blob(Wanted::Shard(shard)).await {
            // Fails only after an error of the disk, which ends the fetch.
            let _ = arrived.send(ArrivedShard { shard, bytes, memory }).await;
        }
        began.elapsed()
    }

    /// Stores the shards of `queue` in batches, until it is closed.
    async fn store_shards(
        &self,
        replica: &ReplicaFetch,
        mut queue: mpsc::Receiver<ArrivedShard>,
    ) -> Result<(), OriginError> {
        while let Some(first) = queue.recv().await {
            let mut batch = Batch::of(first.shard.id.into(), first.bytes);
            let mut reservations = vec![first.memory];
            let gathering = async {
                while !batch.is_full()
                    && let Some(next) = queue.recv().await
                {
                    batch.push(next.shard.id.into(), next.bytes);
                    reservations.push(next.memory);
                }
            };
            let _ = timeout(BATCH_WAIT, gathering).await;

            replica.put(&batch).await?;
            self.stored.fetch_add(reservations.len(), Ordering::Relaxed);
            self.shared.metrics.storage_fetched_bytes_total.inc_by(batch.total_len() as u64);
        }
        Ok(())
    }
}

/// The name under which a content is listed and downloaded: its title with the usual extension.
fn file_name(content: &RegisteredContent, media_type: &str) -> String {
    let title = match content.title.trim() {
        "" => content.id.to_string(),
        title => title.to_owned(),
    };
    match extension_of(media_type) {
        Some(extension) if extension_of(media_type_of(&title)) != Some(extension) => {
            format!("{title}.{extension}")
        }
        _ => title,
    }
}

fn pause_after(error: &ExchangeError) -> Duration {
    let asked = match error {
        ExchangeError::Refused { code: Code::Busy, busy: Some(busy) } => busy.retry_after_ms,
        _ => 0,
    };
    Duration::from_millis(asked.into()).clamp(PAUSE, MAX_PAUSE)
}

impl Shared {
    /// Fetches a content from other nodes, or else from a client that offers it.
    pub(super) async fn fetch(&self, peers: &Peers, content: &RegisteredContent) -> Fetched {
        let mut sources = Sources {
            shared: self,
            peers,
            id: content.id,
            holders: Vec::new(),
            usage: Mutex::default(),
            stored: AtomicUsize::new(0),
        };
        let failure = self.search_and_fetch(&mut sources, content).await.err();
        // A connection that was opened meanwhile is for the next fetch.
        self.offers.end(content.id, |connection| failure.is_none() || sources.has_used(connection));
        let has_grown = sources.stored.into_inner() > 0;
        Fetched { stored: self.stored(content.id), has_grown, failure }
    }

    /// Widens the search until the content is whole, no scope is left, or its turn is over.
    async fn search_and_fetch(
        &self,
        sources: &mut Sources<'_>,
        content: &RegisteredContent,
    ) -> Result<(), FetchFailure> {
        let began = Instant::now();
        for scope in Scope::ALL {
            let mut found = sources.peers.holders(content.id, scope).await;
            found.retain(|new| sources.holders.iter().all(|known| known.peer != new.peer));
            let is_offered = !self.offers.connections(content.id).is_empty();
            // The first attempt needs no source, since all shards may be on the disk.
            if found.is_empty() && !is_offered && scope != Scope::Line {
                continue;
            }

            sources.holders.extend(found);
            match self.fetch_from(sources, content).await {
                Err(FetchFailure::NoSource) if began.elapsed() < TURN => {}
                result => return result,
            }
        }
        Err(FetchFailure::NoSource)
    }

    async fn fetch_from(
        &self,
        sources: &Sources<'_>,
        content: &RegisteredContent,
    ) -> Result<(), FetchFailure> {
        let manifest = match self.origin.manifest(content.id).await {
            Some(manifest) => manifest,
            None => sources.manifest().await.ok_or(FetchFailure::NoSource)?,
        };
        let replica = self.begin(content, manifest).await?;
        let is_offered = !self.offers.connections(content.id).is_empty();
        let turn = if is_offered { Duration::MAX } else { TURN };
        sources.shards(&replica, turn).await?;
        let is_whole = replica.finish().await.map_err(OriginError::from)?;
        if is_whole { Ok(()) } else { Err(FetchFailure::NoSource) }
    }

    /// Checks a manifest against the registration, and reserves room for the missing shards.
    pub(super) async fn begin(
        &self,
        content: &RegisteredContent,
        manifest: Manifest,
    ) -> Result<ReplicaFetch, FetchFailure> {
        let (found, registered) = (manifest.total_len(), content.bytes);
        if found != registered {
            return Err(FetchFailure::WrongLength { found, registered });
        }
        self.check_units(content)?;
        let name = file_name(content, manifest.media_type());
        Ok(self.origin.begin_replica(content.number, name, manifest).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::content::BlobId;

    #[test]
    fn name_has_an_extension() {
        let name = |title: &str| {
            let content = crate::tests::chain::registered(ContentId(BlobId([7; 32])));
            file_name(&RegisteredContent { title: title.to_owned(), ..content }, "video/mp4;film=9")
        };
        assert_eq!(name("A film"), "A film.mp4");
        assert_eq!(name("film.MP4"), "film.MP4");
        assert_eq!(name(" "), format!("{}.mp4", "07".repeat(32)));
    }
}
