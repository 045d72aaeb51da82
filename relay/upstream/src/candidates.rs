//! Candidate sources of a blob: configured super-nodes, sibling relays, and the holders of its film.
//!
//! A fetch starts with the first candidates available. The super-nodes are known at once, and siblings
//! answer within a round trip. The holders follow, so that a super-node is not asked for shards that a
//! relay nearby has. The blob's own keys are looked up only if its film is unknown, or no holder
//! delivers. Then the fetch also widens to all scopes of the [search](super::search).

use super::{
    Source, Upstream,
    holders::{guess, resolved},
    rank::Candidate,
    search::{LookupFailure, Scope},
};
use crate::{
    client::Address,
    content::{BlobId, ContentId},
    wire::{ExchangeTimeouts, Request, send_request},
};
use futures::{
    FutureExt, StreamExt,
    stream::{self, BoxStream, FuturesUnordered},
};
use libp2p::PeerId;
use std::collections::BTreeMap;
use tokio::{sync::oneshot, time::timeout};

/// Length of the response to a `Has` request for one blob.
const ONE_BYTE: u64 = 1;

/// Groups addresses by peer.
pub(super) fn by_peer(addresses: &[Address]) -> Vec<Source> {
    let mut by_peer: BTreeMap<PeerId, Source> = BTreeMap::new();
    for Address { socket, peer } in addresses {
        // The operator named it, so it starts with the initial reputation score.
        let new = || Source { peer: *peer, addrs: vec![], seeder_score: Some(500), load: None };
        by_peer.entry(*peer).or_insert_with(new).addrs.push(*socket);
    }
    by_peer.into_values().collect()
}

/// Possible sources.
pub(super) type LookupResult = Result<Vec<Candidate>, LookupFailure>;

/// Sources that the directory lists for a blob.
pub(super) fn confirmed(sources: Vec<Source>) -> Vec<Candidate> {
    sources.into_iter().map(|source| Candidate { source, confirmed: true }).collect()
}

impl Upstream {
    /// Possible sources of a blob, as they become known.
    pub(super) fn candidates(&self, id: BlobId) -> BoxStream<'_, LookupResult> {
        let configured = stream::iter([Ok(self.super_nodes.iter().cloned().map(guess).collect())]);
        let siblings: FuturesUnordered<_> =
            self.siblings().into_iter().map(|sibling| self.ask_sibling(id, sibling)).collect();
        let siblings = siblings
            .filter_map(|answer| std::future::ready(answer.map(|candidate| Ok(vec![candidate]))));
        let others = self.holders.film_of(id).map(move |film| match film {
            Some(film) => {
                siblings.chain(stream::iter([film]).flat_map(|it| self.holders_of(it))).boxed()
            }
            None => stream::select(siblings, self.sources_of_unknown(id)).boxed(),
        });
        configured.chain(others.flatten_stream()).boxed()
    }

    /// Sources of a blob of no known film: its providers. If the directory names none or is slow,
    /// also its storage nodes, since it may be a manifest, or the holders of a film in the cache.
    fn sources_of_unknown(&self, id: BlobId) -> BoxStream<'_, LookupResult> {
        let (answer, answered) = oneshot::channel();
        let directory = async move {
            let result = self.ask_directory(id, false).await;
            // The receiver may have stopped waiting.
            let _ = answer.send(matches!(&result, Ok(found) if !found.is_empty()));
            result
        };
        let others = async move {
            if let Ok(Ok(true)) = timeout(self.config.sibling_timeout, answered).await {
                return stream::empty().boxed();
            }
            let nodes =
                resolved(self.search.sources(ContentId(id), Scope::Line).await.unwrap_or_default());
            if nodes.is_empty()
                && let Some(film) = self.holders.cached_film_of(id).await
            {
                return self.holders_of(film);
            }
            stream::iter([Ok(nodes)]).boxed()
        };
        stream::select(directory.into_stream(), others.flatten_stream()).boxed()
    }

    /// All sources of a blob and of its film, for a fetch whose candidates have not delivered. A blob of no known
    /// film may be a manifest. The directory is not asked for it again unless it `may_have_providers`.
    pub(super) fn widest_candidates(
        &self,
        id: BlobId,
        may_have_providers: bool,
    ) -> BoxStream<'_, LookupResult> {
        let lookups = self.holders.cached_film_of(id).map(move |known| {
            let film = known.unwrap_or(ContentId(id));
            let on_chain = |scope| async move {
                Ok(self.search.sources(film, scope).await?.into_iter().map(guess).collect())
            };

            let lookups = FuturesUnordered::new();
            lookups.push(on_chain(Scope::Line).boxed());
            lookups.push(on_chain(Scope::FurtherNodes).boxed());
            if known.is_some() || may_have_providers {
                lookups.push(
                    self.search.sources(film, Scope::Caches).map(|it| it.map(confirmed)).boxed(),
                );
            }
            if film != ContentId(id) {
                lookups.push(self.ask_directory(id, true).boxed());
            }
            lookups
        });
        lookups.flatten_stream().boxed()
    }

    /// Looks up the providers of a blob again, and those of its film if that is known. Returns the
    /// first that are found.
    pub(super) async fn ask_directory_again(&self, id: BlobId, all: bool) -> LookupResult {
        let ids = [Some(id), self.holders.forget_providers(id).map(BlobId::from)];
        let mut lookups: FuturesUnordered<_> =
            ids.into_iter().flatten().map(|id| self.ask_directory(id, all)).collect();
        let mut result = Ok(Vec::new());
        while let Some(next) = lookups.next().await {
            match next {
                Ok(found) if !found.is_empty() => return Ok(found),
                Ok(_) => {}
                Err(failure) => result = Err(failure),
            }
        }
        result
    }

    /// The relays of the same region, without this node.
    pub(super) fn siblings(&self) -> Vec<Source> {
        let mut siblings = self.siblings.sources();
        siblings.retain(|sibling| sibling.peer != self.search.local_peer);
        siblings.truncate(self.config.siblings);
        siblings
    }

    /// Asks a sibling relay whether it holds a blob, if there is a connection to it.
    async fn ask_sibling(&self, id: BlobId, source: Source) -> Option<Candidate> {
        let connection = self.connector.pool.open(source.peer)?;
        let within = self.config.sibling_timeout;
        let timeouts = ExchangeTimeouts { header: within, stall: within };
        let exchange = async {
            let answer =
                send_request(&connection, &Request::Has { ids: vec![id] }, timeouts).await.ok()?;
            answer.body(ONE_BYTE, within, |_| {}).await.ok()
        };
        let body = timeout(within, exchange).await.ok().flatten()?;
        body.contains(&1).then_some(Candidate { source, confirmed: true })
    }

    /// Providers from the directory: as many as usually suffice, or `all`.
    pub(super) async fn ask_directory(&self, id: BlobId, all: bool) -> LookupResult {
        let sources = if all {
            self.search.directory.all_sources(id)
        } else {
            self.search.directory.sources(id)
        };
        self.search.await_lookup(sources).await.map(confirmed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_of_one_peer_are_grouped() {
        let [a, b] = [PeerId::random(), PeerId::random()];
        let at = |peer, port| Address { socket: ([127, 0, 0, 1], port).into(), peer };
        let mut sources = by_peer(&[at(a, 1), at(b, 2), at(a, 3)]);
        sources.sort_by_key(|source| source.addrs.len());
        assert_eq!(sources.len(), 2);
        assert_eq!((sources[0].peer, sources[1].peer), (b, a));
        assert_eq!(sources[1].addrs, [at(a, 1).socket, at(a, 3).socket]);
    }
}
