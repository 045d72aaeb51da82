//! Copies of the manifests of denied contents.
//!
//! The deny list has only ids, and a removal or a purge deletes the manifest that names the shards. A copy stays when
//! its line is gone: a list that is read while an editor writes it may lack lines for a moment.

use super::DenyList;
use crate::{
    content::{ContentId, Manifest},
    store::films::Films,
    stores::Stores,
};
use nsn_base::json_file;
use std::{fs, io, path::PathBuf};
use tokio::task::spawn_blocking;

/// Name of their folder, which is beside the file to which entries are added. Backups take `denied.*`.
const FOLDER: &str = "denied.manifests";

/// Where a node may have the manifest of a content.
#[derive(Clone, Copy)]
pub(crate) struct LocalManifests<'a> {
    pub(crate) stores: Stores<'a>,
    pub(crate) films: &'a Films,
}

impl DenyList {
    fn saved_path(&self, id: ContentId) -> Option<PathBuf> {
        Some(self.0.file.as_ref()?.with_file_name(FOLDER).join(id.to_string()))
    }

    /// The copy of a manifest; `None` if there is none, or it is damaged.
    pub(super) async fn saved_manifest(&self, id: ContentId) -> Option<Manifest> {
        let path = self.saved_path(id)?;
        let bytes = spawn_blocking(|| fs::read(path)).await.ok()?.ok()?;
        Manifest::decode(&bytes).ok().filter(|manifest| manifest.id() == id)
    }

    /// Saves a copy of a manifest, unless there is one. A failure is logged.
    pub(super) async fn save_manifest(&self, manifest: &Manifest) {
        let id = manifest.id();
        let Some(path) = self.saved_path(id) else { return };
        if self.saved_manifest(id).await.is_some() {
            return;
        }

        let bytes = manifest.encode();
        let written = spawn_blocking(move || json_file::replace(&path, &bytes)).await;
        if let Err(error) = written.map_err(io::Error::other).flatten() {
            tracing::warn!(
                target: "nsn::shards", content = %id, %error,
                "cannot save the manifest of a denied content, so its shards are served again after its removal and a restart; check the disk"
            );
        }
    }

    /// Saves the manifest of a content if this node has it, and returns it. Does not wait for a slow disk.
    pub(super) async fn save_local(
        &self,
        id: ContentId,
        local: LocalManifests<'_>,
    ) -> Option<Manifest> {
        if let Some(manifest) = self.saved_manifest(id).await {
            return Some(manifest);
        }

        let manifest = match local.films.peek(id) {
            Some(film) => film.manifest.clone(),
            None => match local.stores.manifest_unless_slow(id).await {
                Some(manifest) => manifest,
                None => self.barred_manifest(id).await?,
            },
        };
        self.save_manifest(&manifest).await;
        Some(manifest)
    }

    /// Prepares the deletion of a content: saves its manifest if it is denied, also by a line that was just written.
    pub(crate) async fn save_if_denied(&self, id: ContentId, local: LocalManifests<'_>) {
        self.reload(local).await;
        let is_denied = self.rules().against(id).is_denied;
        if is_denied && let Some(manifest) = local.stores.manifest(id).await {
            self.resolve(id, &manifest).await;
        }
    }
}
