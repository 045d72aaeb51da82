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

impl Upstream {
    /// Whether a configured super-node or a provider says that it publishes a content. Returns at the first that does.
    /// `None` if none does, but a lookup has failed or a source is silent.
    pub async fn has_publisher(&self, id: ContentId) -> Option<bool> {
        let in_scope = |scope| async move {
            self.has_publisher_among(&self.search.sources(id, scope).await.ok()?, id).await
        };
        any(vec![
            self.has_publisher_among(&self.super_nodes, id).boxed(),
            in_scope(Scope::Providers).boxed(),
            in_scope(Scope::Caches).boxed(),
        ])
        .await
    }

    async fn has_publisher_among(&self, sources: &[Source], id: ContentId) -> Option<bool> {
        let answers = sources.iter().map(|source| self.is_publisher(source, id).boxed()).collect();
        any(answers).await
    }

    async fn is_publisher(&self, source: &Source, id: ContentId) -> Option<bool> {
        let connected = self.connector.connect(source).await.ok()?;
        let timeouts = ExchangeTimeouts {
            header: self.config.header_timeout,
            stall: self.config.stall_timeout,
        };

        let answer = is_published(&connected.link, id, timeouts);
        self.connector.exchange(&connected.link, answer).await.ok()
    }
}

/// Whether any of these concurrent checks says yes; `None` if none does and one has no result.
async fn any(checks: Vec<BoxFuture<'_, Option<bool>>>) -> Option<bool> {
    let mut checks = FuturesUnordered::from_iter(checks);
    let mut combined = Some(false);
    while let Some(result) = checks.next().await {
        if result == Some(true) {
            return result;
        }
        combined = combined.and(result);
    }
    combined
}
