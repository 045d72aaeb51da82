//! `nsn-node relay pin`.

use std::{collections::HashSet, iter, time::Duration};

use clap::Args;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use jsonrpsee::{core::ClientError, rpc_params};
use nsn_relay::{
    BlobId, ContentId, Manifest,
    cache::PinError,
    client::{self as viewer, ViewError, Viewer},
    wire::{Code, ExchangeError},
};
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::time::sleep;

use crate::{
    Error,
    content::{GivenId, PartsArgs, addresses_of, for_each},
    progress::Bar,
    rpc::{ClientArgs, Rpc, is_unknown_method},
    text::size,
};

/// Number of shards that are fetched at a time.
const PARALLEL: usize = 8;

/// Number of shards that are fetched before the node is asked which ones it still lacks.
const BATCH: usize = 128;

/// Number of times that a shard is fetched until the cache keeps it. A full cache keeps what is
/// requested more often than others.
const TRIES: usize = 6;

/// Time in which the relay writes a fetched shard to its disk.
const PAUSE: Duration = Duration::from_millis(200);

/// `relay pin`.
#[derive(Debug, Args)]
pub struct Pin {
    /// Links of films, content ids, or the first 12 or more digits of each id.
    #[arg(required = true, value_name = "CONTENT_ID")]
    content_ids: Vec<GivenId>,
    /// Unpin the contents, so that the cache can evict them.
    #[arg(long)]
    undo: bool,
    #[command(flatten)]
    parts: PartsArgs,
    #[command(flatten)]
    node: ClientArgs,
}

impl Pin {
    pub(super) async fn run(&self) -> Result<(), Error> {
        let rpc = self.node.rpc()?;
        let done = if self.undo { "unpinned" } else { "pinned" };
        for_each(&self.content_ids, done, async |given: &GivenId| {
            let ids = self.parts.find(&rpc, given.complete(&rpc).await?).await?;
            let viewer = connect(&rpc).await?;
            for id in ids {
                let manifest = viewer.manifest(id).await;
                let (manifest, _) = manifest.map_err(|error| manifest_error(id, error))?;
                if self.undo {
                    unpin(&rpc, &manifest).await?;
                } else {
                    pin(&rpc, &viewer, &manifest, self.node.json).await?;
                }
                let (id, len) = (id.to_string(), manifest.total_len());
                let json = json!({ "content_id": id, "total_len": len, "pinned": !self.undo });
                self.node.print(json, format!("{done} {id}, {}", size(len)))?;
            }
            viewer.close().await;
            Ok(())
        })
        .await
    }
}

/// Connects to the shard service of the node, which may not be reachable at all of its addresses.
async fn connect(rpc: &Rpc) -> Result<Viewer, Error> {
    let mut failure =
        Error::Argument("the shard service does not listen: see `nsn-node doctor`".into());
    for address in addresses_of(rpc).await? {
        match Viewer::connect(address, None, viewer::Config::default()).await {
            Ok(viewer) => return Ok(viewer),
            Err(error) => failure = error.into(),
        }
    }
    Err(failure)
}

/// Why a relay has no manifest of a content.
fn manifest_error(id: ContentId, error: ViewError) -> Error {
    match error {
        // The protocol has no code of its own for denied contents.
        ViewError::Exchange(ExchangeError::Refused { code: Code::NotFound, .. }) => {
            Error::Argument(format!(
                "the relay finds no node that has the content {id}, or its deny list names it"
            ))
        }
        error => error.into(),
    }
}

/// The manifest and the shards of a content, with the lengths of the shards.
fn blobs(id: ContentId, manifest: &Manifest) -> Vec<(BlobId, u64)> {
    let shards = manifest.shards().iter().map(|part| (part.id.into(), part.len.into()));
    iter::once((id.into(), 0)).chain(shards).collect()
}

/// Calls a method for a whole film. `None` from a node before 0.5.0, which pins only blobs.
async fn call_for_film<T: DeserializeOwned>(
    rpc: &Rpc,
    method: &str,
    id: ContentId,
) -> Result<Option<T>, Error> {
    match rpc.request(method, rpc_params![id.to_string()]).await {
        Err(ClientError::Call(refusal)) if is_unknown_method(&refusal) => Ok(None),
        answer => answer.map(Some).map_err(|error| rpc.explain(error)),
    }
}

async fn unpin(rpc: &Rpc, manifest: &Manifest) -> Result<(), Error> {
    let id = manifest.id();
    if call_for_film::<bool>(rpc, "relay_v1_unpinFilm", id).await?.is_none() {
        for (blob, _) in blobs(id, manifest) {
            rpc.call::<bool>("relay_v1_unpin", rpc_params![blob.to_string()]).await?;
        }
    }
    Ok(())
}

/// Pins a film, and fetches its blobs through the relay until the cache has them all.
async fn pin(rpc: &Rpc, viewer: &Viewer, manifest: &Manifest, is_quiet: bool) -> Result<(), Error> {
    let id = manifest.id();
    let mut missing = blobs(id, manifest);
    let mut bar = Bar::new("pinning", is_quiet);
    let mut tries = 0;
    loop {
        let before = missing.len();
        missing = pin_cached(rpc, id, missing).await?;
        let Some((blob, _)) = missing.first() else { break };
        tries = if missing.len() < before { 1 } else { tries + 1 };
        if tries > TRIES {
            return Err(Error::Argument(format!(
                "the cache does not keep the shard {blob}: the disk is full of contents that are requested more often (give the relay a larger --relay-cache-size), or this node has published it and keeps it anyway"
            )));
        }

        let mut done = manifest.total_len() - missing.iter().map(|(_, len)| len).sum::<u64>();
        let fetching = missing
            .iter()
            .copied()
            .take(BATCH)
            .map(|(blob, len)| async move { viewer.fetch(blob).await.map(|_| len) });
        let mut fetched = stream::iter(Vec::from_iter(fetching)).buffer_unordered(PARALLEL);
        while let Some(len) = fetched.try_next().await? {
            done += len;
            bar.set("pinning", done, manifest.total_len());
        }
        sleep(PAUSE).await;
    }
    bar.finish();
    Ok(())
}

/// Pins what the cache has of a film. Returns those of `blobs` that may still be missing.
async fn pin_cached(
    rpc: &Rpc,
    id: ContentId,
    mut blobs: Vec<(BlobId, u64)>,
) -> Result<Vec<(BlobId, u64)>, Error> {
    if let Some(missing) = call_for_film::<HashSet<String>>(rpc, "relay_v1_pinFilm", id).await? {
        blobs.retain(|(blob, _)| missing.contains(&blob.to_string()));
        return Ok(blobs);
    }

    let later = blobs.split_off(BATCH.min(blobs.len()));
    let mut missing = Vec::new();
    for (blob, len) in blobs {
        match rpc.request::<()>("relay_v1_pin", rpc_params![blob.to_string()]).await {
            Ok(()) => {}
            Err(error) if is_missing(&error) => missing.push((blob, len)),
            Err(error) => return Err(rpc.explain(error)),
        }
    }
    Ok([missing, later].concat())
}

/// Whether a blob was not pinned because the cache does not have it.
fn is_missing(error: &ClientError) -> bool {
    matches!(error, ClientError::Call(refusal) if refusal.message() == PinError::NotHeld.to_string())
}

#[cfg(test)]
mod tests {
    use jsonrpsee::{
        RpcModule,
        types::{ErrorObjectOwned, Params},
    };
    use nsn_relay::{ShardId, content::manifest::ShardEntry};

    use super::*;
    use crate::{api::code, fake_node::FakeNode};

    #[test]
    fn manifest_is_pinned_too() {
        let shard = BlobId([1; 32]);
        let entry = ShardEntry { id: ShardId(shard), len: 5 };
        let manifest = Manifest::new("video/mp4", vec![entry]).unwrap();
        let id = manifest.id();
        assert_eq!(blobs(id, &manifest), [(id.into(), 0), (shard, 5)]);
    }

    #[test]
    fn denied_content_names_the_deny_list() {
        let id = ContentId(BlobId([1; 32]));
        let refused = |code| ViewError::from(ExchangeError::Refused { code, busy: None });
        let explain = |code| manifest_error(id, refused(code)).to_string();
        assert!(explain(Code::NotFound).contains("deny list"));
        assert!(!explain(Code::Busy).contains("deny list"));
    }

    #[tokio::test]
    async fn only_missing_blobs_are_fetched() {
        let mut module = RpcModule::new(());
        for (method, reason) in [("missing", PinError::NotHeld), ("full", PinError::Full)] {
            let refuse = move |_: Params<'_>, (): &(), _: &_| {
                let reason = reason.to_string();
                Err::<(), _>(ErrorObjectOwned::owned(code::FAILED, reason, None::<()>))
            };
            module.register_method(method, refuse).unwrap();
        }
        let node = FakeNode::start(module).await;
        let rpc = node.rpc();
        let refused = async |method| rpc.request::<()>(method, rpc_params![]).await.unwrap_err();
        assert!(is_missing(&refused("missing").await));
        assert!(!is_missing(&refused("full").await));
    }

    #[tokio::test]
    async fn service_without_an_address_is_named() {
        let node = FakeNode::answering([("relay_v1_status", json!({ "listen_addrs": [] }))]).await;
        let error = connect(&node.rpc()).await.err().unwrap().to_string();
        assert!(error.contains("does not listen"), "{error}");
    }
}
