//! Requests to the node that a channel follows, and the search for one.

use super::{
    HEAD_WAIT, HeadError, Live, MAX_HEAD_LEN, MAX_PAST_HEADS, PastHead, Position, live_id,
};
use crate::{
    catalogue::Channel,
    content::manifest::ShardEntry,
    store::Blob,
    sync::lock,
    upstream::{Link, Source},
    wire::{
        Code, ExchangeError, ExchangeTimeouts, Outboard, PendingBlob, Request, get_blob,
        send_request,
    },
};
use bytes::Bytes;
use codec::DecodeAll as _;
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use libp2p::Multiaddr;
use nsn_base::{address::peer_of, clock::unix_ms};
use nsn_live::{
    audience::NAMED_FOLLOWERS,
    follower::{LeaveReason, Received, Signer},
    parents::Search,
    past::{Span, SpanQuery},
};
use std::{
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// Timeouts of requests to a parent, which answers `Follow` within [`HEAD_WAIT`].
const TIMEOUTS: ExchangeTimeouts = ExchangeTimeouts {
    header: HEAD_WAIT.saturating_add(Duration::from_secs(1)),
    stall: Duration::from_secs(4),
};

/// Time for a request of the past, which may pass through several relays and is answered last.
pub(super) const PAST_TIME: Duration = Duration::from_secs(15);
const PAST_TIMEOUTS: ExchangeTimeouts = ExchangeTimeouts { header: PAST_TIME, stall: PAST_TIME };

/// Maximum duration of one search.
const SEARCH_TIME: Duration = Duration::from_secs(5);

/// Time after which a quick search asks all providers. The newest one may have vanished without a word.
const QUICK_TIME: Duration = Duration::from_secs(1);

/// Why a request to a parent has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum ParentError {
    #[error(transparent)]
    Exchange(#[from] ExchangeError),
    #[error(transparent)]
    Left(#[from] LeaveReason),
}

impl ParentError {
    pub(super) const fn is_not_found(&self) -> bool {
        matches!(self, Self::Exchange(ExchangeError::Refused { code: Code::NotFound, .. }))
    }

    /// Whether the parent is of a version that does not know the request.
    pub(super) const fn is_unknown_request(&self) -> bool {
        matches!(self, Self::Exchange(ExchangeError::Refused { code: Code::BadRequest, .. }))
    }

    /// Whether the parent has sent wrong bytes. A wrong length does not count, since a follower may have named it.
    pub(super) const fn is_corrupt(&self) -> bool {
        matches!(self, Self::Exchange(ExchangeError::WrongHash(_)))
    }
}

/// A parent that was found, with its first head.
pub(super) struct Parent {
    pub(super) source: Source,
    pub(super) link: Link,
    pub(super) received: Received,
}

/// Which head is wanted of a parent.
#[derive(Clone, Copy)]
pub(super) struct HeadQuery {
    pub(super) quality: u8,
    /// Time of the newest head that this node has.
    pub(super) after: u64,
    /// See [`Request::Follow`].
    pub(super) viewers: Option<u32>,
}

/// What a blob is requested for, which decides how urgently the parent sends it.
#[derive(Clone, Copy)]
pub(super) enum BlobKind {
    /// The first quality, or a film without others.
    Ordinary,
    /// A further quality of this channel.
    Quality([u8; 32]),
    /// The past of this channel.
    Past([u8; 32]),
}

const fn signer(channel: &Channel, quality: u8) -> Signer {
    Signer { account: channel.account, live_key: channel.live_key, quality }
}

impl Live {
    /// Asks a parent for its next head.
    pub(super) async fn request_head(
        &self,
        link: &Link,
        channel: &Channel,
        HeadQuery { quality, after, viewers }: HeadQuery,
    ) -> Result<Received, ParentError> {
        let request = match quality {
            0 => Request::Follow { channel: channel.account, after, viewers },
            _ => Request::FollowQuality { channel: channel.account, quality, after },
        };
        let answer = send_request(link, &request, TIMEOUTS).await?;
        let answer = answer.body(1 + MAX_HEAD_LEN, TIMEOUTS.stall, |_| {}).await?;

        let received = Received::verify(answer, &signer(channel, quality), after, unix_ms());
        if let Err(LeaveReason::Head(error)) = received {
            self.count_refused(if error == HeadError::Time { "time" } else { "head" });
        }
        Ok(received?)
    }

    /// Asks a parent for spans of the past.
    pub(super) async fn request_spans(
        &self,
        link: &Link,
        channel: &Channel,
        SpanQuery { stream, quality, from }: SpanQuery,
    ) -> Result<Vec<Arc<Span>>, ParentError> {
        let request = Request::PastHeads { channel: channel.account, stream, quality, from };
        let answer = send_request(link, &request, PAST_TIMEOUTS).await?;
        let answer =
            answer.body(MAX_PAST_HEADS as u64 * MAX_HEAD_LEN, PAST_TIMEOUTS.stall, |_| {}).await?;

        let verify = |head| Span::verify(head, &signer(channel, quality), stream).map(Arc::new);
        let heads = Vec::<PastHead>::decode_all(&mut &*answer).map_err(|_| HeadError::Invalid);
        let spans =
            heads.and_then(|heads| heads.into_iter().take(MAX_PAST_HEADS).map(verify).collect());
        spans
            .inspect_err(|_| self.count_refused("head"))
            .map_err(|error| LeaveReason::Head(error).into())
    }

    /// Whether a node is of a version without qualities and rewinding.
    pub(super) async fn is_outdated(&self, link: &Link, channel: &Channel) -> bool {
        // No stream has this id, so other nodes answer at once that they lack it.
        let query = SpanQuery { stream: 0, quality: 0, from: Position::Part(0) };
        self.request_spans(link, channel, query)
            .await
            .is_err_and(|error| error.is_unknown_request())
    }

    /// Fetches a blob that has this id and length from a parent.
    pub(super) async fn request_blob(
        &self,
        link: &Link,
        part: ShardEntry,
        kind: BlobKind,
    ) -> Result<Bytes, ParentError> {
        let id = part.id.into();
        let is_past = matches!(kind, BlobKind::Past(_));
        let timeouts = if is_past { PAST_TIMEOUTS } else { TIMEOUTS };
        let pending = match kind {
            BlobKind::Ordinary => get_blob(link, id, false, timeouts).await?,
            BlobKind::Quality(channel) | BlobKind::Past(channel) => {
                let request = Request::Part { channel, part, is_past };
                PendingBlob::new(id, send_request(link, &request, timeouts).await?)?
            }
        };

        let verified = match pending.size() == part.len {
            true => pending.verified(timeouts.stall).await,
            false => Err(ExchangeError::Promise {
                length: pending.size().into(),
                total: part.len.into(),
            }),
        };
        if matches!(verified, Err(ExchangeError::WrongHash(_) | ExchangeError::Promise { .. })) {
            self.count_refused("part");
        }
        let bytes = verified?;
        self.deps.metrics.live_fetched_bytes_total.inc_by(part.len.into());
        Ok(bytes)
    }

    /// A blob of a stream: from memory, or else from a parent.
    pub(super) async fn hold(
        &self,
        link: &Link,
        entry: ShardEntry,
        kind: BlobKind,
    ) -> Result<Arc<Blob>, ParentError> {
        let id = entry.id.into();
        if let Some(blob) = self.blob(id).filter(|blob| blob.len() == entry.len) {
            return Ok(blob);
        }
        let bytes = self.request_blob(link, entry, kind).await?;
        let blob = Outboard::from_blob(&bytes).and_then(|outboard| Blob::new(id, bytes, outboard));
        let blob = Arc::new(blob.ok_or(ExchangeError::WrongHash(id))?);

        // A window and a viewer of the past may have fetched it at the same time, and only one copy can be listed.
        let mut blobs = lock(&self.blobs);
        let blob = blobs.get(&id).and_then(Weak::upgrade).unwrap_or(blob);
        blobs.insert(id, Arc::downgrade(&blob));
        Ok(blob)
    }

    fn count_refused(&self, reason: &str) {
        self.deps.metrics.live_refused_total.with_label_values(&[reason]).inc();
    }
}

/// What a part of a search has found.
enum Found {
    Candidates(Vec<Source>),
    Parent(Box<Parent>),
}

impl Live {
    /// Asks the candidates of a search, the providers of the channel, and the followers of those that are full.
    pub(super) async fn find_parent(
        &self,
        mut search: Search,
        channel: &Channel,
        after: u64,
    ) -> Option<Parent> {
        let id = live_id(&channel.account);
        let directory = &self.deps.directory;
        let providers =
            if search.is_quick { directory.sources(id) } else { directory.all_sources(id) };
        let first = std::mem::take(&mut search.first_candidates);

        let as_candidates =
            |found: Result<_, _>| Some(Found::Candidates(found.unwrap_or_default()));
        let mut running: FuturesUnordered<BoxFuture<'_, Option<Found>>> = FuturesUnordered::new();
        running.push(async { Some(Found::Candidates(first)) }.boxed());
        running.push(providers.map(as_candidates).boxed());

        let searching = async {
            let quick_ends = Instant::now() + QUICK_TIME;
            loop {
                let found = tokio::select! {
                    found = running.next() => found?,
                    () = sleep_until(quick_ends), if search.is_quick => {
                        search.is_quick = false;
                        running.push(directory.all_sources(id).map(as_candidates).boxed());
                        continue;
                    }
                };
                let candidates = match found {
                    Some(Found::Parent(parent)) => return Some(*parent),
                    Some(Found::Candidates(candidates)) => candidates,
                    None => continue,
                };
                for source in candidates {
                    if let Some(pause) = search.admit(&source) {
                        running.push(
                            self.ask(channel, source, after, pause, search.upgrade_depth).boxed(),
                        );
                    }
                }
            }
        };
        timeout(SEARCH_TIME, searching).await.ok()?
    }

    /// Asks one node for a place after a pause.
    async fn ask(
        &self,
        channel: &Channel,
        source: Source,
        after: u64,
        pause: Duration,
        upgrade_depth: Option<u8>,
    ) -> Option<Found> {
        let connector = self.deps.connector.as_ref()?;
        sleep(pause).await;
        let link = connector.connect(&source).await.ok()?.link;

        if upgrade_depth.is_some() && self.is_outdated(&link, channel).await {
            return None;
        }

        // This notices within a second if the connection is that of a node that has been restarted.
        let query = HeadQuery { quality: 0, after, viewers: None };
        let request = async { Ok(self.request_head(&link, channel, query).await) };
        let others = match connector.exchange(&link, request).await.ok()? {
            Ok(received) if upgrade_depth.is_some_and(|depth| received.depth() > depth) => {
                return None;
            }
            Ok(received) => {
                return Some(Found::Parent(Box::new(Parent { source, link, received })));
            }
            Err(ParentError::Exchange(ExchangeError::Refused { busy, .. })) => busy?.others,
            Err(_) => return None,
        };

        let peers = others.into_iter().filter_map(|addr| peer_of(&Multiaddr::try_from(addr).ok()?));
        let peers = peers.take(NAMED_FOLLOWERS).collect();
        Some(Found::Candidates(self.deps.catalogue.as_ref()?.sources(peers).await))
    }
}
