//! Publishes from this machine, which needs no super-node and no reachable address: registers a content
//! on the chain, and lets storage nodes fetch it over the connections that this program opens.

pub(super) mod offers;

use std::{pin::pin, sync::Arc};

use nsn_relay::{
    Progress,
    content::{media_type_of, publish::PublishError},
    offer::LocalContent,
};
use nsn_runtime::catalogue::MAX_BYTES;
use serde_json::json;
use tokio::sync::watch;

use super::{
    super::{interrupt::Interrupt, print_result, stage},
    Item, Material, Published,
    registration::{Entry, Registrar},
};
use crate::{
    Error,
    progress::{Bar, refreshing},
    rpc::Rpc,
    text::{escape, size},
};

/// Publishes contents by offering them to storage nodes.
pub(super) struct Uploader {
    pub(super) rpc: Rpc,
    pub(super) registrar: Registrar,
}

impl Uploader {
    /// Publishes a content, and says so. What an interrupted or failed call has done is not
    /// repeated by the next one.
    pub(super) async fn publish(
        &self,
        item: &Item<'_>,
        interrupt: &mut Interrupt,
    ) -> Result<Published, Error> {
        let mut bar = Bar::new("checking", item.is_quiet);
        let sent = tokio::select! {
            sent = Box::pin(self.send(item, &mut bar)) => sent,
            () = interrupt.received() => Err(Error::Interrupted(format!(
                "run the command again to resume publishing {}",
                item.file.display()
            ))),
        };
        bar.finish();
        let (published, line) = sent?;
        if !item.is_quiet {
            print_result(line)?;
        }
        Ok(published)
    }

    /// Also returns a line for people.
    async fn send(&self, item: &Item<'_>, bar: &mut Bar) -> Result<(Published, String), Error> {
        if item.material.len() == 0 {
            return Err(Error::Argument(PublishError::Empty(item.file.into()).to_string()));
        }
        if item.material.len() > MAX_BYTES {
            return Err(Error::Argument(format!(
                "{} is too large: storage nodes keep contents of up to {}",
                item.file.display(),
                size(MAX_BYTES)
            )));
        }
        let content = Arc::new(hash(item, bar).await?);
        let entry = Entry::of(&content, &item.title);
        let Entry { id, bytes: total_len, media_type, .. } = entry;
        let registered = self.registrar.register(item.file, &entry, bar).await?;
        let copies = registered.copies;
        if let Some(shortfall) = offers::offer(&self.rpc, &content, copies, bar).await?.shortfall {
            return Err(Error::Argument(shortfall));
        }
        let (file, content_id) = (item.file.display().to_string(), id.to_string());
        let warnings: Vec<_> = item.warnings.iter().chain(&bar.warnings).collect();
        let report = json!({
            "file": file, "content_id": content_id, "media_type": media_type,
            "total_len": total_len, "copies": copies, "ends": registered.ends, "warnings": warnings,
        });
        let line = format!("published {} ({}, {copies} copies)", escape(&file), size(total_len));
        Ok((Published { id: content_id, report }, line))
    }
}

/// Hashes an item, and shows the progress.
async fn hash(item: &Item<'_>, bar: &mut Bar) -> Result<LocalContent, Error> {
    // The name that was typed has the extension: the file may be the target of a link.
    let media_type =
        item.media_type.as_deref().unwrap_or_else(|| media_type_of(&item.file.to_string_lossy()));
    identify(Arc::clone(&item.material), media_type, bar).await
}

/// Computes the id of a material, and shows the progress.
pub(super) async fn identify(
    material: Arc<Material>,
    media_type: &str,
    bar: &mut Bar,
) -> Result<LocalContent, Error> {
    let (sender, progress) = watch::channel(Progress::START);
    let len = material.len();
    let read = Arc::new(move |at, buffer: &mut [u8]| material.read_at(at, buffer));
    let opening = pin!(LocalContent::open(read, len, media_type, sender));
    let refresh = || {
        let progress = *progress.borrow();
        bar.set(stage(progress.stage), progress.done, progress.total);
    };
    refreshing(opening, refresh).await.map_err(|error| Error::Argument(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn link_gives_the_media_type() {
        let dir = tempfile::tempdir().unwrap();
        let (target, link) = (dir.path().join("8f3a77c0"), dir.path().join("film.mp4"));
        std::fs::write(&target, "film").unwrap();
        std::os::unix::fs::symlink(&target, &link).unwrap();
        let material = Arc::new(Material::of(&[&link]).unwrap());
        let item = Item {
            warnings: Vec::new(),
            name: Default::default(),
            pictured: None,
            key: None,
            file: &link,
            material,
            media_type: None,
            title: "film".into(),
            is_quiet: true,
        };
        let content = hash(&item, &mut Bar::new("checking", true)).await.unwrap();
        assert_eq!(content.media_type(), "video/mp4");
    }
}
