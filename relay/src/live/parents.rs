//! Requests to the node that a carrier follows, and the search for one.

use super::{HEAD_WAIT, Head, HeadError, Live, MAX_HEAD_LEN, live_id};
use crate::{
    catalogue::Channel,
    content::manifest::ShardEntry,
    store::Blob,
    sync::lock,
    upstream::{Link, Source},
    wire::{Code, ExchangeError, ExchangeTimeouts, Outboard, Request, get_blob, send_request},
};
use bytes::Bytes;
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use libp2p::{Multiaddr, PeerId};
use nsn_base::{address::peer_of, clock::unix_ms};
use std::{
    collections::{HashSet, VecDeque},
    sync::Arc,
    time::Duration,
};
use tokio::time::{sleep, timeout};

/// Timeouts of requests to a parent, which answers `Follow` within [`HEAD_WAIT`].
const TIMEOUTS: ExchangeTimeouts = ExchangeTimeouts {
    header: HEAD_WAIT.saturating_add(Duration::from_secs(1)),
    stall: Duration::from_secs(4),
};

/// Maximum duration of one search, and maximum number of nodes that it asks.
const SEARCH_TIME: Duration = Duration::from_secs(5);
const MAX_ASKED: usize = 40;

/// Number of earlier parents that are remembered, and of super-nodes from the settings that are asked.
const MAX_KNOWN: usize = 8;

/// Time by which a parent that did not deliver is asked after the others.
const PENALTY: Duration = Duration::from_millis(1500);

/// Why a parent is left.
#[derive(Debug, thiserror::Error)]
pub(super) enum ParentError {
    #[error(transparent)]
    Exchange(#[from] ExchangeError),
    #[error(transparent)]
    Head(#[from] HeadError),
    #[error("it has no new head")]
    Silent,
}

impl ParentError {
    pub(super) const fn is_not_found(&self) -> bool {
        matches!(self, Self::Exchange(ExchangeError::Refused { code: Code::NotFound, .. }))
    }
}

/// A verified head, and the depth that it has at this node.
pub(super) struct Received {
    pub(super) head: Head,
    pub(super) signed: Bytes,
    pub(super) depth: u8,
}

/// A parent that was found, with its first head.
pub(super) struct Parent {
    pub(super) source: Source,
    pub(super) link: Link,
    pub(super) received: Received,
}

impl Live {
    /// Asks a parent for the first head after the time `after`.
    pub(super) async fn request_head(
        &self,
        link: &Link,
        channel: &Channel,
        after: u64,
        viewers: Option<u32>,
    ) -> Result<Received, ParentError> {
        let request = Request::Follow { channel: channel.account, after, viewers };
        let answer = send_request(link, &request, TIMEOUTS).await?;
        let mut signed = answer.body(1 + MAX_HEAD_LEN, TIMEOUTS.stall, |_| {}).await?;
        let depth = signed.first().ok_or(ParentError::Silent)?.saturating_add(1);
        let (signed, key) = (signed.split_off(1), channel.live_key.unwrap_or_default());
        let head =
            Head::verify(&signed, &channel.account, &key, unix_ms()).inspect_err(|error| {
                self.count_refused(if *error == HeadError::Time { "time" } else { "head" });
            })?;
        if head.time > after {
            Ok(Received { head, signed, depth })
        } else {
            Err(ParentError::Silent)
        }
    }

    /// Fetches a blob that has this id and length from a parent.
    pub(super) async fn request_blob(
        &self,
        link: &Link,
        entry: ShardEntry,
    ) -> Result<Bytes, ParentError> {
        let pending = get_blob(link, entry.id.into(), false, TIMEOUTS).await?;
        let verified = match pending.size() == entry.len {
            true => pending.verified(TIMEOUTS.stall).await,
            false => Err(ExchangeError::WrongHash(entry.id.into())),
        };
        if matches!(verified, Err(ExchangeError::WrongHash(_))) {
            self.count_refused("part");
        }
        let bytes = verified?;
        self.deps.metrics.live_fetched_bytes_total.inc_by(entry.len.into());
        Ok(bytes)
    }

    /// A blob of a stream: from memory, or else from a parent.
    pub(super) async fn hold(
        &self,
        link: &Link,
        entry: ShardEntry,
    ) -> Result<Arc<Blob>, ParentError> {
        let id = entry.id.into();
        if let Some(blob) = self.blob(id).filter(|blob| blob.len() == entry.len) {
            return Ok(blob);
        }
        let bytes = self.request_blob(link, entry).await?;
        let blob = Outboard::from_blob(&bytes).and_then(|outboard| Blob::new(id, bytes, outboard));
        let blob = Arc::new(blob.ok_or(ExchangeError::WrongHash(id))?);
        lock(&self.blobs).insert(id, Arc::downgrade(&blob));
        Ok(blob)
    }

    fn count_refused(&self, reason: &str) {
        self.deps.metrics.live_refused_total.with_label_values(&[reason]).inc();
    }
}

/// The parents that a channel has had, the latest first, and whether each has failed to deliver a part.
#[derive(Default)]
pub(super) struct Parents {
    known: VecDeque<(Source, bool)>,
    searches: u32,
}

/// The result of a step of a search.
enum Step {
    Candidates(Vec<Source>),
    Parent(Source, Link, Box<Received>),
}

impl Parents {
    /// Marks the latest parent as one that has not delivered.
    pub(super) fn penalise(&mut self) {
        self.known.iter_mut().take(1).for_each(|(_, has_failed)| *has_failed = true);
    }

    /// Asks earlier parents, configured super-nodes and the providers of the channel at once, and the followers
    /// of those that are full. The first that has a place and a head after the time `after` becomes the parent.
    pub(super) async fn search(
        &mut self,
        live: &Live,
        channel: &Channel,
        after: u64,
    ) -> Option<Parent> {
        self.searches = self.searches.wrapping_add(1);
        let (id, directory) = (live_id(&channel.account), &live.deps.directory);
        // Records stay for a day, so the newest ones may all be of relays that no longer follow.
        let providers =
            if self.searches % 2 == 1 { directory.sources(id) } else { directory.all_sources(id) };
        let known = self.known.iter().map(|(source, _)| source);
        let first = live.deps.super_nodes.iter().take(MAX_KNOWN).chain(known).cloned().collect();
        let mut steps: FuturesUnordered<BoxFuture<'_, Step>> = FuturesUnordered::new();
        steps.push(async { Step::Candidates(first) }.boxed());
        steps.push(providers.map(|found| Step::Candidates(found.unwrap_or_default())).boxed());
        let failed: Vec<PeerId> = self.known.iter().filter(|it| it.1).map(|it| it.0.peer).collect();
        let search = async {
            let mut asked = HashSet::new();
            loop {
                let sources = match steps.next().await? {
                    Step::Candidates(sources) => sources,
                    Step::Parent(source, link, received) => return Some((source, link, received)),
                };
                for source in sources.into_iter().filter(|it| it.peer != live.deps.local_peer) {
                    // A known parent may have new addresses.
                    if asked.len() < MAX_ASKED && asked.insert((source.peer, source.addrs.clone()))
                    {
                        let pause =
                            if failed.contains(&source.peer) { PENALTY } else { Duration::ZERO };
                        steps.push(ask(live, channel, source, after, pause).boxed());
                    }
                }
            }
        };
        let (source, link, received) = timeout(SEARCH_TIME, search).await.ok()??;
        tracing::debug!(target: "nsn::shards", channel = channel.address, parent = %source.peer, "following a live stream");
        self.known.retain(|(known, _)| known.peer != source.peer);
        self.known.push_front((source.clone(), false));
        self.known.truncate(MAX_KNOWN);
        Some(Parent { source, link, received: *received })
    }
}

/// Asks one node for a place after a pause.
async fn ask(live: &Live, channel: &Channel, source: Source, after: u64, pause: Duration) -> Step {
    let nothing = Step::Candidates(Vec::new());
    let (Some(connector), Some(chain)) = (&live.deps.connector, &live.deps.catalogue) else {
        return nothing;
    };
    sleep(pause).await;
    let Ok(connected) = connector.connect(&source).await else { return nothing };
    // This notices within a second if the connection is that of a node that has been restarted.
    let link = connected.link;
    let request = async { Ok(live.request_head(&link, channel, after, None).await) };
    match connector.exchange(&link, request).await {
        Ok(Ok(received)) => Step::Parent(source, link, Box::new(received)),
        Ok(Err(ParentError::Exchange(ExchangeError::Refused { busy: Some(busy), .. }))) => {
            let peers = busy
                .others
                .into_iter()
                .filter_map(|addr| peer_of(&Multiaddr::try_from(addr).ok()?));
            Step::Candidates(chain.sources(peers.take(MAX_KNOWN).collect()).await)
        }
        _ => nothing,
    }
}
