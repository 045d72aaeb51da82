//! The index as the shard service uses it.

use std::sync::Arc;

use futures::future::BoxFuture;
use nsn_base::clock::unix_ms;
use nsn_primitives::catalogue::MAX_PAGE;
use nsn_relay::{
    BlobId, CatalogueError, CatalogueIndex, ContentId, Manifest, RegisteredContent, Takedowns,
};
use tokio::sync::{broadcast, watch};

use super::{CopyCount, Error, Index, Table, View};
use crate::catalogue::registered;

fn manifest_key(id: ContentId) -> Vec<u8> {
    Table::Manifests.key(&[&id.0.0])
}

impl Index {
    fn query<T: Send + 'static>(
        &self,
        read: impl FnOnce(View<'_>) -> Result<T, Error> + Send + 'static,
    ) -> BoxFuture<'_, Result<T, CatalogueError>> {
        Box::pin(async { self.read(read).await.map_err(|error| CatalogueError(error.to_string())) })
    }
}

// A write that fails closes the file, which `Index::run` repairs or reports.
impl CatalogueIndex for Index {
    fn takedowns(&self) -> watch::Receiver<Arc<Takedowns>> {
        self.0.takedowns.subscribe()
    }

    fn changes(&self) -> broadcast::Receiver<Arc<[RegisteredContent]>> {
        self.0.changes.subscribe()
    }

    fn rows(
        &self,
        numbers: Vec<u32>,
    ) -> BoxFuture<'_, Result<Vec<RegisteredContent>, CatalogueError>> {
        self.query(|view| {
            Ok(view.rows(numbers)?.into_iter().map(|row| registered(row.content)).collect())
        })
    }

    fn published_by(
        &self,
        account: [u8; 32],
    ) -> BoxFuture<'_, Result<Vec<RegisteredContent>, CatalogueError>> {
        self.query(move |view| {
            let mut contents = Vec::new();
            let mut after = None;
            loop {
                let page = view.by_publisher(&account.into(), after, MAX_PAGE as usize)?;
                let Some(last) = page.last() else { return Ok(contents) };
                after = Some(last.end_position());
                contents.extend(page.into_iter().map(|row| registered(row.content)));
            }
        })
    }

    fn manifest(&self, id: ContentId) -> BoxFuture<'_, Option<Manifest>> {
        Box::pin(async move {
            let bytes: Vec<u8> =
                self.read(move |view| view.get(&manifest_key(id))).await.ok()??;
            Manifest::decode(&bytes).ok().filter(|_| BlobId::of(&bytes) == id.0)
        })
    }

    fn save_manifest(&self, manifest: Manifest) -> BoxFuture<'_, ()> {
        let saving =
            self.write(move |writer| writer.put(&manifest_key(manifest.id()), &manifest.encode()));
        Box::pin(async { drop(saving.await) })
    }

    fn save_whole(&self, number: u32) -> BoxFuture<'_, ()> {
        let saving = self.write(move |writer| {
            let Some(row) = writer.view().row(number)? else { return Ok(()) };
            let whole_ms = row.copies.whole_ms.or(Some(unix_ms()));
            writer.set_copies(&row, CopyCount { whole_ms, is_absent: false, ..row.copies.clone() })
        });
        Box::pin(async {
            self.catch_up().await;
            drop(saving.await);
        })
    }

    fn was_whole(&self, numbers: Vec<u32>) -> BoxFuture<'_, Result<Vec<bool>, CatalogueError>> {
        self.query(|view| {
            let was_whole =
                |number| Ok(view.row(number)?.is_some_and(|row| row.copies.whole_ms.is_some()));
            numbers.into_iter().map(was_whole).collect()
        })
    }
}
