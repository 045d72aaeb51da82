//! The search for the sources of a film, for relays and storage nodes.
//!
//! A caller goes through the [`Scope`]s until bytes arrive. That a node is listed, or accepts a connection, proves
//! nothing: it may have lost its disk. The film is **absent** only if each lookup has succeeded and each source
//! has said that it lacks the film. In all other cases without bytes, the result is **unknown**.
//!
//! A node that should have the film is a source even if its service record is missing. The request then goes over
//! the overlay, and either reaches the node or fails, so a silent holder never counts as an empty one.

use crate::{
    Metrics, Source,
    catalogue::{Catalogue, CatalogueView, RegisteredContent},
    content::ContentId,
    directory::{Directory, DirectoryError},
};
use futures::future::BoxFuture;
use libp2p::PeerId;
use nsn_placement::plan::{self, NEXT_IN_LINE};
use std::{sync::Arc, time::Duration};
use tokio::time::timeout;

/// A group of nodes that may have a film.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The storage nodes that have to keep it, those next in line, and those of them that stopped lately.
    Line,
    /// Later storage nodes, which have it if many others have joined at once.
    FurtherNodes,
    /// The first nodes that the directory lists for the whole film.
    Providers,
    /// All nodes that the directory lists for the film or its manifest, including relays.
    Caches,
}

impl Scope {
    /// All scopes, from the narrowest to the widest.
    pub const ALL: [Self; 4] = [Self::Line, Self::FurtherNodes, Self::Providers, Self::Caches];

    /// Whether the chain names its nodes; otherwise the directory does.
    pub fn is_on_chain(self) -> bool {
        matches!(self, Self::Line | Self::FurtherNodes)
    }
}

/// A lookup that has failed, so that further sources may exist.
#[derive(Clone, Debug, Default)]
pub struct LookupFailure {
    /// Providers that are listed, but cannot be reached.
    pub unreachable: Vec<PeerId>,
}

/// Looks up the sources of films. Cheap to clone.
#[derive(Clone)]
pub struct Search {
    /// This node, which is never a source.
    pub local_peer: PeerId,
    /// The directory of provider records.
    pub directory: Arc<dyn Directory>,
    /// Maximum time of a lookup there.
    pub directory_timeout: Duration,
    /// `None` without a chain.
    pub catalogue: Option<Arc<dyn Catalogue>>,
    /// Counts failed lookups.
    pub metrics: Metrics,
}

impl Search {
    /// The nodes of a scope, including [unresolved](Source::unresolved) ones.
    ///
    /// # Errors
    /// If the chain or the directory cannot say which nodes these are.
    pub async fn sources(
        &self,
        film: ContentId,
        scope: Scope,
    ) -> Result<Vec<Source>, LookupFailure> {
        match scope {
            Scope::Line | Scope::FurtherNodes => self.storage_nodes(film, scope).await,
            Scope::Providers => self.await_lookup(self.directory.holders(film)).await,
            Scope::Caches => self.await_lookup(self.directory.all_sources(film.into())).await,
        }
    }

    async fn storage_nodes(
        &self,
        film: ContentId,
        scope: Scope,
    ) -> Result<Vec<Source>, LookupFailure> {
        let Some(catalogue) = &self.catalogue else { return Ok(Vec::new()) };
        let registered = catalogue.content(film).await.map_err(|_| LookupFailure::default())?;
        let Some(content) = registered else { return Ok(Vec::new()) };

        let view = Arc::clone(&catalogue.watch().borrow());
        let is_list_unread = view.peers.is_empty() && view.next_number <= content.number;
        if is_list_unread {
            return Err(LookupFailure::default());
        }

        let nodes =
            if scope == Scope::Line { line(&view, &content) } else { further(&view, &content) };
        let peers = nodes.iter().filter_map(|node| view.peers.get(node).copied());
        let mut peers: Vec<_> = peers.filter(|peer| *peer != self.local_peer).collect();
        let mut sources = catalogue.sources(peers.clone()).await;

        // In a large network, one of the further nodes is always off.
        if scope == Scope::Line && content.is_active() {
            peers.retain(|peer| sources.iter().all(|source| source.peer != *peer));
            sources.extend(peers.into_iter().map(Source::unresolved));
        }
        Ok(sources)
    }

    /// Awaits a lookup in the directory, and counts its failure.
    pub(super) async fn await_lookup(
        &self,
        lookup: BoxFuture<'_, Result<Vec<Source>, DirectoryError>>,
    ) -> Result<Vec<Source>, LookupFailure> {
        let within = self.directory_timeout;
        let DirectoryError { reason, unreachable } = match timeout(within, lookup).await {
            Ok(Ok(sources)) => return Ok(sources),
            Ok(Err(error)) => error,
            Err(_) => DirectoryError {
                reason: format!("no answer within {within:?}"),
                unreachable: Vec::new(),
            },
        };

        tracing::debug!(target: "nsn::shards", %reason, "provider lookup failed");
        self.metrics.directory_failures_total.with_label_values(&["sources"]).inc();
        Err(LookupFailure { unreachable })
    }
}

/// The storage nodes of [`Scope::Line`].
fn line(view: &CatalogueView, content: &RegisteredContent) -> Vec<u32> {
    let limit = usize::from(content.copies) + NEXT_IN_LINE;
    let mut nodes = view.placement.nodes_of(content.number, limit);
    let listed = view.listed.nodes_of(content.number, limit);
    nodes.extend(listed.into_iter().filter(|node| !view.placement.contains(*node)));
    nodes
}

/// The storage nodes of [`Scope::FurtherNodes`]. None of them keeps a film that has ended.
fn further(view: &CatalogueView, content: &RegisteredContent) -> Vec<u32> {
    let line = line(view, content);
    let mut nodes = plan::holders(&view.listed, content.number, content.copies, None);
    nodes.retain(|node| content.is_active() && !line.contains(node));
    nodes
}
