//! Applies root's takedowns: those in the node's index and, while that is incomplete, those on the chain.

use super::DenyList;
use crate::{
    catalogue::Catalogue,
    content::{ContentId, MAX_BLOB_LEN, Manifest},
    overlay::Overlay,
    sync::lock,
    upstream::Link,
    wire::{ExchangeTimeouts, Request, send_request},
};
use lru::LruCache;
use std::{
    future::pending,
    num::NonZeroUsize,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::time::timeout;

/// Time for which a content is not looked up on the chain again, and the number of such contents.
const CHECK_LASTS: Duration = Duration::from_secs(5);
const MAX_CHECKS: NonZeroUsize = NonZeroUsize::new(4096).unwrap();

/// Number of storage nodes that are asked for the manifest of a barred content, and the time for each.
const MAX_SOURCES: usize = 7;
const SOURCE_TIMEOUT: Duration = Duration::from_secs(10);

/// When contents were last looked up on the chain.
pub(super) struct ChainChecks(Mutex<LruCache<ContentId, Instant>>);

impl Default for ChainChecks {
    fn default() -> Self {
        Self(Mutex::new(LruCache::sparse(MAX_CHECKS)))
    }
}

impl DenyList {
    /// Puts into effect what the index has saved: the takedowns with their shards, and the contents of denied
    /// accounts.
    pub(crate) async fn load_index(&self) {
        let Some(index) = self.0.catalogue.as_ref().map(|it| it.index()) else { return };
        let takedowns = Arc::clone(&index.takedowns().borrow());
        self.rules_mut().set_takedowns(Arc::clone(&takedowns));
        for id in takedowns.spared.iter().chain(&takedowns.barred) {
            if let Some(manifest) = index.manifest(*id).await {
                self.rules_mut().resolve(*id, &manifest);
                self.rules_mut().set_saved(*id);
            }
        }

        let accounts = self.rules().accounts().clone();
        // The runner tries again, and reports a failure.
        let _ = self.deny_published(index, accounts).await;
    }

    /// Applies each change of the takedowns. Never returns.
    pub(super) async fn follow_takedowns(&self, catalogue: &dyn Catalogue) {
        let mut takedowns = catalogue.index().takedowns();
        takedowns.mark_changed();
        while takedowns.changed().await.is_ok() {
            self.rules_mut().set_takedowns(Arc::clone(&takedowns.borrow_and_update()));
            self.0.changed.notify_one();
        }
        pending().await
    }

    /// Completes the rules for a content that is about to be served.
    pub(crate) async fn prepare(&self, id: ContentId, manifest: &Manifest) {
        if self.rules().is_incomplete() {
            self.check_chain(id).await;
        }
        if self.rules().is_spared(id) && !self.rules().is_resolved(id) {
            self.resolve(id, manifest).await;
        }
    }

    async fn check_chain(&self, id: ContentId) {
        let Some(catalogue) = &self.0.catalogue else { return };
        if lock(&self.0.checks.0).get(&id).is_some_and(|at| at.elapsed() < CHECK_LASTS) {
            return;
        }

        if catalogue.is_taken_down(id).await {
            self.rules_mut().add_unindexed(id);
            self.0.changed.notify_one();
        }
        if !self.rules().accounts().is_empty()
            && let Ok(Some(content)) = catalogue.content(id).await
        {
            self.deny_registered([(id, content.publisher)]);
        }
        lock(&self.0.checks.0).put(id, Instant::now());
    }

    /// Applies the rules to the shards of a content, and saves its manifest if root has barred or spared it.
    pub(super) async fn resolve(&self, id: ContentId, manifest: &Manifest) {
        self.rules_mut().resolve(id, manifest);
        if let Some(catalogue) = &self.0.catalogue
            && (self.rules().is_barred(id) || self.rules().is_spared(id))
        {
            catalogue.index().save_manifest(manifest.clone()).await;
            self.rules_mut().set_saved(id);
        }
    }

    /// The saved manifest of a content, if it is barred.
    pub(crate) async fn barred_manifest(&self, id: ContentId) -> Option<Manifest> {
        let catalogue = self.0.catalogue.as_ref().filter(|_| self.rules().is_barred(id))?;
        catalogue.index().manifest(id).await
    }

    /// Asks the storage nodes of a barred content for its manifest, which they keep when they delete the rest.
    pub(super) async fn fetch_barred(
        &self,
        overlay: &Arc<dyn Overlay>,
        id: ContentId,
    ) -> Option<Manifest> {
        let catalogue = self.0.catalogue.as_ref().filter(|_| self.rules().is_barred(id))?;
        let content = catalogue.content(id).await.ok()??;
        let view = Arc::clone(&catalogue.watch().borrow());

        for index in view.listed.nodes_of(content.number, MAX_SOURCES) {
            let is_other = view.local.is_none_or(|local| local.index != index);
            let Some(peer) = view.peers.get(&index).filter(|_| is_other) else { continue };
            let link = Link::over(Arc::clone(overlay), *peer, SOURCE_TIMEOUT);
            if let Ok(Some(manifest)) = timeout(SOURCE_TIMEOUT, request_barred(&link, id)).await {
                return Some(manifest);
            }
        }
        None
    }
}

async fn request_barred(link: &Link, content: ContentId) -> Option<Manifest> {
    let timeouts = ExchangeTimeouts { header: SOURCE_TIMEOUT, stall: SOURCE_TIMEOUT };
    let response = send_request(link, &Request::Barred { content }, timeouts).await.ok()?;
    let body = response.body(MAX_BLOB_LEN.into(), SOURCE_TIMEOUT, |_| {}).await.ok()?;
    Manifest::decode(&body).ok().filter(|manifest| manifest.id() == content)
}
