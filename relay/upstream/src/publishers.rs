//! Finds out whether another super-node publishes a content.
//!
//! A provider record does not prove that: it outlasts a removal, and storage nodes have records for their copies. So
//! each provider is asked.

use crate::{
    Source, Upstream,
    content::ContentId,
    search::Scope,
    wire::{ExchangeTimeouts, is_published},
};
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use libp2p::PeerId;
use std::{collections::HashSet, time::Duration};
use tokio::time::timeout;

/// What a search for a publisher has found.
#[derive(Debug, Default)]
pub struct PublisherAnswers {
    /// The first super-node that has said that it publishes the content.
    pub publisher: Option<PeerId>,
    /// The nodes that have said that they do not.
    others: HashSet<PeerId>,
    /// The nodes that the directory lists for the whole content.
    providers: HashSet<PeerId>,
    has_all_providers: bool,
    configured: Vec<PeerId>,
}

impl PublisherAnswers {
    /// Whether a node has said that it does not publish the content.
    pub fn has_denied(&self, peer: PeerId) -> bool {
        self.others.contains(&peer)
    }

    /// The nodes that the directory lists for the whole content, and that have not answered.
    pub fn silent_providers(&self) -> impl Iterator<Item = PeerId> {
        self.providers.iter().copied().filter(|peer| !self.has_denied(*peer))
    }

    /// Whether all providers and configured super-nodes have denied it. A silent cache does not matter.
    pub fn is_complete(&self) -> bool {
        let mut expected = self.providers.iter().chain(&self.configured);
        self.has_all_providers && expected.all(|peer| self.has_denied(*peer))
    }
}

/// A step of the search that has ended.
enum Step {
    FirstProviders(Vec<Source>),
    /// `None` if the lookup has failed.
    AllProviders(Option<Vec<PeerId>>),
    Answer {
        peer: PeerId,
        is_published: Option<bool>,
    },
}

impl Upstream {
    /// Asks the configured super-nodes, the providers and an earlier publisher whether they publish a content. Returns
    /// at the first that does, and at the latest after `within`.
    pub async fn find_publisher(
        &self,
        id: ContentId,
        earlier: Option<PeerId>,
        within: Duration,
    ) -> PublisherAnswers {
        let configured = self.super_nodes.iter().map(|source| source.peer).collect();
        let mut answers = PublisherAnswers { configured, ..PublisherAnswers::default() };
        let _ = timeout(within, self.collect_answers(id, earlier, &mut answers)).await;
        answers
    }

    async fn collect_answers(
        &self,
        id: ContentId,
        earlier: Option<PeerId>,
        answers: &mut PublisherAnswers,
    ) {
        let first = self.search.sources(id, Scope::Providers).map(Result::unwrap_or_default);
        let all = self.search.directory.all_holders(id).map(Result::ok);
        let mut steps: FuturesUnordered<BoxFuture<'_, Step>> = FuturesUnordered::new();
        steps.push(first.map(Step::FirstProviders).boxed());
        steps.push(all.map(Step::AllProviders).boxed());
        steps.extend(earlier.map(|peer| self.ask_peer(peer, id).boxed()));
        steps.extend(self.super_nodes.iter().map(|it| self.ask_publisher(it.clone(), id).boxed()));

        while let Some(step) = steps.next().await {
            match step {
                Step::FirstProviders(sources) => {
                    answers.providers.extend(sources.iter().map(|source| source.peer));
                    steps.extend(sources.into_iter().map(|it| self.ask_publisher(it, id).boxed()));
                }
                Step::AllProviders(Some(mut peers)) => {
                    answers.has_all_providers = true;
                    peers.retain(|peer| answers.providers.insert(*peer));
                    steps.extend(peers.into_iter().map(|peer| self.ask_peer(peer, id).boxed()));
                }
                Step::Answer { peer, is_published: Some(true) } => {
                    answers.publisher = Some(peer);
                    return;
                }
                Step::Answer { peer, is_published: Some(false) } => answers.others.extend([peer]),
                Step::AllProviders(None) | Step::Answer { is_published: None, .. } => {}
            }
        }
    }

    /// Like [`Self::ask_publisher`], for a node whose addresses are not known yet.
    async fn ask_peer(&self, peer: PeerId, id: ContentId) -> Step {
        let found = match &self.search.catalogue {
            Some(catalogue) => catalogue.sources(vec![peer]).await.pop(),
            None => None,
        };
        self.ask_publisher(found.unwrap_or_else(|| Source::unresolved(peer)), id).await
    }

    async fn ask_publisher(&self, source: Source, id: ContentId) -> Step {
        Step::Answer { peer: source.peer, is_published: self.is_publisher(&source, id).await }
    }

    async fn is_publisher(&self, source: &Source, id: ContentId) -> Option<bool> {
        let timeouts = ExchangeTimeouts {
            header: self.config.header_timeout,
            stall: self.config.stall_timeout,
        };

        // The second try follows a link that has carried no data.
        for _ in 0..2 {
            let link = self.connector.connect(source).await.ok()?.link;
            let answer = self.connector.exchange(&link, is_published(&link, id, timeouts)).await;
            if answer.is_ok() || !link.has_died_unused() {
                return answer.ok();
            }
        }
        None
    }
}
