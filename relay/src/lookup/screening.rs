//! Refuses contents that have the shards of a barred one under another id. Only their manifests show that.

use super::Lookup;
use crate::{
    body::Body,
    content::{BlobId, ContentId, Manifest},
    error::Refusal,
    store::ROUND_LEN,
    wire::group_count,
};

impl Lookup {
    /// Whether a manifest or shard is known to be refused.
    pub(crate) fn is_denied(&self, id: BlobId) -> bool {
        let is_barred =
            || self.films.get(ContentId(id)).is_some_and(|it| self.bars(it.id, &it.manifest));
        self.deny.contains(id) || (self.deny.may_bar() && is_barred())
    }

    /// Fails if a content must not be served.
    pub(crate) async fn screen(&self, id: ContentId, manifest: &Manifest) -> Result<(), Refusal> {
        let may_bar = self.deny.may_bar();
        if may_bar {
            self.deny.prepare(id, manifest).await;
        }

        let is_denied = self.deny.contains(id.into()) || (may_bar && self.bars(id, manifest));
        if is_denied { Err(Refusal::Denied) } else { Ok(()) }
    }

    /// Like [`Self::screen`], for a blob that may be a manifest.
    pub(super) async fn screen_blob(&self, id: BlobId, body: &Body) -> Result<(), Refusal> {
        if let Some(film) = self.films.get(ContentId(id)) {
            return self.screen(film.id, &film.manifest).await;
        }
        // A seek into a shard must not wait for its beginning.
        if body.len().is_multiple_of(ROUND_LEN) || self.films.knows(id) {
            return Ok(());
        }

        let Some(manifest) = read_manifest(body).await else { return Ok(()) };
        self.films.learn(&manifest);
        self.screen(ContentId(id), &manifest).await
    }

    /// A super-node that is no relay serves what its operator has published, whatever root decides.
    fn bars(&self, id: ContentId, manifest: &Manifest) -> bool {
        let is_exempt =
            self.relay.is_none() && self.origin.as_ref().is_some_and(|it| it.is_published(id));
        !is_exempt && self.deny.bars(id, manifest)
    }
}

/// `None` if the blob is no manifest, or cannot be read.
async fn read_manifest(body: &Body) -> Option<Manifest> {
    let mut groups = body.groups(0, 1).await.ok()?;
    if !Manifest::has_manifest_prefix(groups.first()?, body.len()) {
        return None;
    }

    loop {
        let next = u32::try_from(groups.len()).ok()?;
        let more = body.groups(next, group_count(body.len())).await.ok()?;
        if more.is_empty() {
            return Manifest::decode(&groups.concat()).ok();
        }
        groups.extend(more);
    }
}
