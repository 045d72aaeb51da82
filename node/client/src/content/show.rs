//! `nsn-node content show`.

use clap::Args;
use nsn_relay::client as viewer;

use super::{
    known::{GivenId, name_of},
    source::{FetchSource, Route},
};
use crate::{
    Error, print_line,
    progress::Bar,
    text::{count, escape, size},
};

/// `content show`.
#[derive(Debug, Args)]
pub struct Show {
    /// The content id that `content publish` printed, or the link of a film.
    ///
    /// The first 12 digits of an id are enough if the node at --rpc knows the content, and 6 if that node
    /// published it.
    content_id: GivenId,
    #[command(flatten)]
    source: FetchSource,
}

impl Show {
    pub(super) async fn run(&self) -> Result<(), Error> {
        let rpc = self.source.node.rpc()?;
        let id = self.content_id.complete(&rpc).await?;
        let name = name_of(&rpc, id).await;
        let mut bar = Bar::new("connecting", self.source.node.json);
        let fetch = async |route: &Route, _: &mut Bar| {
            let viewer = self.source.connect(route, viewer::Config::default()).await?;
            let manifest = viewer.manifest(id).await;
            viewer.close().await;
            Ok(manifest?.0)
        };
        let (_, manifest) = self.source.try_each(id, &mut bar, fetch).await?;
        bar.finish();
        if self.source.node.json {
            let shards = manifest.shards().iter();
            let shards: Vec<_> = shards
                .map(|part| serde_json::json!({ "id": part.id.to_string(), "len": part.len }))
                .collect();
            return Ok(print_line(serde_json::json!({
                "content_id": id.to_string(),
                "name": name,
                "media_type": manifest.media_type(),
                "total_len": manifest.total_len(),
                "shards": shards,
            }))?);
        }
        if let Some(name) = name {
            print_line(escape(&name))?;
        }
        let shards = u64::try_from(manifest.shards().len()).unwrap_or(u64::MAX);
        print_line(format_args!(
            "{}, {} in {}:",
            manifest.media_type(),
            size(manifest.total_len()),
            count(shards, "shard")
        ))?;
        for part in manifest.shards() {
            print_line(format_args!("{}  {:>9} bytes", part.id, part.len))?;
        }
        Ok(())
    }
}
