//! What a storage node does with a single content: fetches, releases and deletes it.

use super::{
    Shared,
    fetch::{FetchFailure, Fetched},
    peers::Peers,
};
use crate::{
    catalogue::{CatalogueView, ContentState, RegisteredContent},
    content::{ContentId, extension_of},
    placement::plan::{self, Registration, Stored},
    store::inc_and_should_log,
    sync::lock,
    upstream::search::Scope,
};
use std::time::{Duration, Instant};

/// Kind of the problem that is reported while assigned contents find no room.
pub(super) const PROBLEM: &str = "storage_full";

/// A day, which tests do not wait for.
const DAY: Duration = Duration::from_millis(if cfg!(test) { 500 } else { 24 * 3_600_000 });

/// Result of a task.
pub(super) enum Checked {
    /// Number of copies at other storage nodes.
    Located(u32, usize),
    /// Number of copies before this node in line.
    Counted(u32, usize),
    /// Whether it was deleted.
    Deleted(u32, bool),
    /// It stays, since it is registered again.
    Renumbered { old: u32, new: u32, stored: Stored },
}

fn predecessors(view: &CatalogueView, content: &RegisteredContent) -> Vec<u32> {
    let local = view.local.map(|local| local.index);
    plan::predecessors(&view.placement, content.number, content.copies, local)
}

impl Shared {
    /// What the plan has to know about a content. A denied one counts as ended.
    pub(super) fn registration(&self, content: &RegisteredContent) -> Registration {
        let is_denied = self.judge.denies(content.id);
        let days = match content.state {
            // A wrong entry of the deny list destroys nothing.
            ContentState::Active if is_denied => 7,
            // Until the chain forgets it.
            ContentState::Ended => 365,
            ContentState::Retired => 1,
            ContentState::Active | ContentState::TakenDown => 0,
        };
        let (bytes, copies, is_active) =
            (content.bytes, content.copies, content.is_active() && !is_denied);
        Registration { bytes, copies, is_active, rest: DAY * days }
    }

    /// Serves the replica of a content or lets it rest, as its state demands. Returns what the plan has to
    /// know about its number.
    pub(super) async fn follow_state(&self, content: &RegisteredContent) -> (Registration, Stored) {
        let id = content.id;
        // `content renew` finds the parts of an older film in its playlists.
        let is_readable = content.state == ContentState::Ended
            && extension_of(&content.media_type) == Some("m3u8");
        if content.is_active() {
            self.origin.wake_replica(id);
        } else if self.origin.replica_number(id) != Some(content.number) {
            return (self.registration(content), Stored::Nothing);
        } else if matches!(self.catalogue.content(id).await, Ok(Some(it)) if it.number > content.number)
        {
            // It was registered again, so `delete_unwanted` gives it the new number.
            return (Registration::GONE, self.stored(id));
        } else if !is_readable {
            self.origin.rest_replica(id).await;
        }
        (self.registration(content), self.stored(id))
    }

    /// What is on the disk. Damage of a complete content is repaired like that of published ones. One
    /// that was fetched for another chain is never deleted, like the operator's own.
    pub(super) fn stored(&self, id: ContentId) -> Stored {
        match (self.origin.is_replica(id), self.origin.holds_content(id)) {
            (true, true) => Stored::Whole,
            (false, true) => Stored::Own,
            (true, false) => Stored::Partly,
            (false, false) => Stored::Nothing,
        }
    }

    /// A content by its number; `None` if the chain cannot be read now.
    async fn registered(&self, number: u32) -> Option<RegisteredContent> {
        let found = self.catalogue.contents(vec![number]).await;
        found.ok()?.into_iter().find(|content| content.number == number)
    }

    /// Counts the other storage nodes that have a content.
    pub(super) async fn locate(&self, peers: &Peers, number: u32) -> usize {
        let Some(content) = self.registered(number).await else { return 0 };
        let mut holders = peers.holders(content.id, Scope::Line).await;
        if holders.is_empty() {
            holders = peers.holders(content.id, Scope::FurtherNodes).await;
        }
        holders.iter().filter(|holder| holder.is_whole).count()
    }

    /// Counts the nodes before this one in line that have a content.
    pub(super) async fn count(&self, peers: &Peers, view: &CatalogueView, number: u32) -> usize {
        let Some(content) = self.registered(number).await else { return 0 };
        peers.count(view, &predecessors(view, &content), content.id, None).await
    }

    /// Fetches a content that is assigned to this node.
    pub(super) async fn fetch_assigned(
        &self,
        peers: &Peers,
        view: &CatalogueView,
        number: u32,
    ) -> Fetched {
        let Some(content) = self.registered(number).await else {
            let id = self.origin.replica_id(number);
            let stored = id.map_or(Stored::Nothing, |id| self.stored(id));
            return Fetched { stored, has_grown: false, failure: Some(FetchFailure::NoSource) };
        };
        let id = content.id;
        lock(&self.state).fetching.insert(id);
        let fetched = self.fetch(peers, &content).await;
        lock(&self.state).fetching.remove(&id);
        let fetches = &self.metrics.storage_fetches_total;
        let Some(failure) = &fetched.failure else {
            fetches.with_label_values(&["whole"]).inc();
            self.catalogue.index().save_whole(number).await;
            return fetched;
        };
        // Otherwise it continues in its next turn.
        if !fetched.has_grown {
            fetches.with_label_values(&["failed"]).inc();
            tracing::debug!(
                target: "nsn::shards", content = %id, title = ?content.title, %failure,
                "cannot fetch an assigned content now"
            );
            // Nothing is expected of a node that only stands in.
            if predecessors(view, &content).len() < content.copies.into() {
                self.report(failure, &content);
            }
        }
        fetched
    }

    fn report(&self, failure: &FetchFailure, content: &RegisteredContent) {
        if matches!(failure, FetchFailure::Origin(_)) {
            lock(&self.state).lacking_bytes = content.bytes;
        }
        if matches!(failure, FetchFailure::NoUnits { .. } | FetchFailure::Origin(_)) {
            lock(&self.state).full_at = Some(Instant::now());
            self.problems.report(
                PROBLEM,
                format!(
                    "a content that the chain assigns to this node cannot be stored: {failure}"
                ),
                "make room, since each content that the node lacks costs rent; \
                 `nsn-node storage register` with more units adds room at any time",
            );
        }
    }

    /// Deletes a content that is not assigned to this node, if `proofs` nodes before it in line have it
    /// and deliver it. Returns whether it was deleted.
    pub(super) async fn release(
        &self,
        peers: &Peers,
        view: &CatalogueView,
        number: u32,
        proofs: u8,
    ) -> bool {
        if !self.catalogue.is_final() {
            return false;
        }
        let Some(content) = self.registered(number).await else { return false };
        let before = predecessors(view, &content);
        let Some(manifest) = self.origin.manifest(content.id).await else { return false };
        if before.len() < content.copies.into()
            || peers.count(view, &before, content.id, Some(&manifest)).await < proofs.into()
        {
            return false;
        }
        // Another list of storage nodes may have another line.
        let is_current = self.view.borrow().revision == view.revision;
        is_current && self.delete(content.id, "moved").await
    }

    /// Deletes a replica that has ended, or of which the rest never came. If the content was
    /// registered again, it stays under its new number.
    pub(super) async fn delete_unwanted(&self, number: u32) -> Checked {
        let Some(id) = self.origin.replica_id(number) else {
            return Checked::Deleted(number, true);
        };
        if !self.catalogue.is_final() {
            return Checked::Deleted(number, false);
        }
        let Ok(content) = self.catalogue.content(id).await else {
            return Checked::Deleted(number, false);
        };
        // Nodes that come later need the manifest to know which shards are barred.
        if content.as_ref().is_some_and(|it| it.state == ContentState::TakenDown)
            && let Some(manifest) = self.origin.manifest(id).await
        {
            self.catalogue.index().save_manifest(manifest).await;
        }
        match content.filter(RegisteredContent::is_active) {
            Some(RegisteredContent { number: new, .. }) if new != number => {
                match self.origin.renumber_replica(id, new).await {
                    Ok(()) => Checked::Renumbered { old: number, new, stored: self.stored(id) },
                    Err(_) => Checked::Deleted(number, false),
                }
            }
            // It was renewed, or taken off the deny list, a moment ago.
            Some(_) if self.stored(id) == Stored::Whole && !self.judge.denies(id) => {
                Checked::Deleted(number, false)
            }
            _ => Checked::Deleted(number, self.delete(id, "ended").await),
        }
    }

    /// Deletes a replica. Returns false if the disk fails, or if finality has begun to lag.
    pub(super) async fn delete(&self, id: ContentId, reason: &str) -> bool {
        if !self.catalogue.is_final() {
            return false;
        }
        match self.origin.remove_replica(id).await {
            Ok(Some(_)) => {
                self.metrics.storage_deletions_total.with_label_values(&[reason]).inc();
                true
            }
            // The operator has published it, or removed it.
            Ok(None) => true,
            Err(error) => {
                let failures = self.metrics.storage_deletions_total.with_label_values(&["failed"]);
                if inc_and_should_log(&failures) {
                    tracing::warn!(target: "nsn::shards", %error, "cannot delete a content");
                }
                false
            }
        }
    }
}
