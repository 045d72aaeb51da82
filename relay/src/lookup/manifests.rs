//! Recognises manifests. A request names only a blob, but most verdicts are about films.

use super::Lookup;
use crate::{
    body::Body,
    content::{BlobId, ContentId, Manifest},
    store::ROUND_LEN,
    wire::group_count,
};

impl Lookup {
    /// Whether a blob is a manifest. The index of films then has it.
    pub(super) async fn is_manifest(&self, id: BlobId, body: &Body) -> bool {
        if self.films.get(ContentId(id)).is_some() {
            return true;
        }
        // A seek into a shard must not wait for its beginning.
        if body.len().is_multiple_of(ROUND_LEN) || self.films.knows(id) {
            return false;
        }

        let manifest = Box::pin(read_manifest(body)).await;
        manifest.inspect(|manifest| drop(self.films.learn(manifest))).is_some()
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
