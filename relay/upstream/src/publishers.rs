//! Finds out whether another super-node publishes a content.
//!
//! A provider record does not show that: it outlasts a removal, and relays have records for their caches. So each
//! provider is asked.

use crate::{
    Source, Upstream,
    content::ContentId,
    search::Scope,
    wire::{ExchangeTimeouts, is_published},
};
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use std::future::ready;

impl Upstream {
    /// Whether a configured super-node or a provider says that it publishes a content. Returns at the first that does.
    pub async fn has_publisher(&self, id: ContentId) -> bool {
        let in_scope = |scope| async move {
            self.has_publisher_among(&self.search.sources(id, scope).await.unwrap_or_default(), id)
                .await
        };
        any(vec![
            self.has_publisher_among(&self.super_nodes, id).boxed(),
            in_scope(Scope::Providers).boxed(),
            in_scope(Scope::Caches).boxed(),
        ])
        .await
    }

    async fn has_publisher_among(&self, sources: &[Source], id: ContentId) -> bool {
        let answers = sources.iter().map(|source| self.is_publisher(source, id).boxed()).collect();
        any(answers).await
    }

    async fn is_publisher(&self, source: &Source, id: ContentId) -> bool {
        let Ok(connected) = self.connector.connect(source).await else { return false };
        let timeouts = ExchangeTimeouts {
            header: self.config.header_timeout,
            stall: self.config.stall_timeout,
        };

        let answer = is_published(&connected.link, id, timeouts);
        self.connector.exchange(&connected.link, answer).await.unwrap_or(false)
    }
}

/// Whether any of these concurrent checks succeeds.
async fn any(checks: Vec<BoxFuture<'_, bool>>) -> bool {
    FuturesUnordered::from_iter(checks).any(ready).await
}
