//! Applies root's takedowns, as the node's index has them.

use super::DenyList;
use crate::{
    catalogue::Catalogue,
    content::{ContentId, MAX_BLOB_LEN, Manifest},
    overlay::Overlay,
    upstream::Link,
    wire::{ExchangeTimeouts, Request, send_request},
};
use std::{future::pending, sync::Arc, time::Duration};
use tokio::time::timeout;

/// Number of storage nodes that are asked for the manifest of a barred content, and the time for each.
const MAX_SOURCES: usize = 7;
const SOURCE_TIMEOUT: Duration = Duration::from_secs(10);

impl DenyList {
    /// Puts into effect what the index has saved: the takedowns with their shards, and the contents of denied
    /// accounts.
    pub(crate) async fn load_index(&self) {
        let Some(index) = self.0.catalogue.as_ref().map(|it| it.index()) else { return };
        let takedowns = Arc::clone(&index.takedowns().borrow());
        self.change(|rules| rules.set_takedowns(Arc::clone(&takedowns)));
        for id in takedowns.spared.iter().chain(&takedowns.barred) {
            if let Some(manifest) = index.manifest(*id).await {
                self.change(|rules| rules.resolve(*id, &manifest));
                self.change(|rules| rules.set_saved(*id));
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
            self.change(|rules| rules.set_takedowns(Arc::clone(&takedowns.borrow_and_update())));
        }
        pending().await
    }

    /// Applies the rules to the shards of a content, and saves its manifest if it is denied, barred or spared.
    pub(super) async fn resolve(&self, id: ContentId, manifest: &Manifest) {
        self.change(|rules| rules.resolve(id, manifest));
        let is_denied = self.rules().against(id).is_denied;
        if is_denied {
            self.save_manifest(manifest).await;
        }

        let is_barred = self.rules().is_barred(id);
        let is_spared = self.rules().is_spared(id);
        if let Some(catalogue) = self.0.catalogue.as_ref().filter(|_| is_barred || is_spared) {
            catalogue.index().save_manifest(manifest.clone()).await;
            self.change(|rules| rules.set_saved(id));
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
