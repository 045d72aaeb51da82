//! Requests to the node that a channel follows, and the search for one.

use super::{HEAD_WAIT, HeadError, Live, MAX_HEAD_LEN, live_id};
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
use libp2p::Multiaddr;
use nsn_base::{address::peer_of, clock::unix_ms};
use nsn_live::{
    audience::NAMED_FOLLOWERS,
    follower::{LeaveReason, Received},
    parents::Search,
};
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// Timeouts of requests to a parent, which answers `Follow` within [`HEAD_WAIT`].
const TIMEOUTS: ExchangeTimeouts = ExchangeTimeouts {
    header: HEAD_WAIT.saturating_add(Duration::from_secs(1)),
    stall: Duration::from_secs(4),
};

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
        let answer = answer.body(1 + MAX_HEAD_LEN, TIMEOUTS.stall, |_| {}).await?;

        let received =
            Received::verify(answer, &channel.account, channel.live_key, after, unix_ms());
        if let Err(LeaveReason::Head(error)) = received {
            self.count_refused(if error == HeadError::Time { "time" } else { "head" });
        }
        Ok(received?)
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
                        running.push(self.ask(channel, source, after, pause).boxed());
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
    ) -> Option<Found> {
        let connector = self.deps.connector.as_ref()?;
        sleep(pause).await;
        let link = connector.connect(&source).await.ok()?.link;

        // This notices within a second if the connection is that of a node that has been restarted.
        let request = async { Ok(self.request_head(&link, channel, after, None).await) };
        let others = match connector.exchange(&link, request).await.ok()? {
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
