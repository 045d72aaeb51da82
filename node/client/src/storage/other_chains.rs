//! `nsn-node storage other-chains`.

use clap::Args;
use jsonrpsee::rpc_params;
use serde::Deserialize;
use serde_json::json;

use crate::{
    Error,
    api::{RegisteredContent, RegistrationState, RemovedContent},
    print_line,
    rpc::{ClientArgs, Rpc},
    text::{count, escape, size},
};

/// `storage other-chains`.
#[derive(Debug, Args)]
pub struct OtherChains {
    /// Delete these contents, unless they are registered on this chain too. If the node returns to
    /// the other chain, it fetches them again.
    #[arg(long)]
    remove: bool,

    #[command(flatten)]
    node: ClientArgs,
}

/// The part of `storage_v1_status` that matters here.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Stored {
    other_chains: Vec<OtherContent>,
}

#[derive(Deserialize)]
struct OtherContent {
    content_id: String,
    name: String,
    total_len: u64,
}

impl OtherChains {
    pub(super) async fn run(&self) -> Result<(), Error> {
        let rpc = self.node.rpc()?;
        let (mut contents, mut bytes) = (0, 0);
        if !self.remove {
            for content in list(&rpc).await? {
                let OtherContent { content_id, name, total_len } = content;
                self.node.print(
                    json!({ "content_id": content_id, "name": name, "total_len": total_len }),
                    format!("{content_id}  {:>11}  {}", size(total_len), escape(&name)),
                )?;
                (contents, bytes) = (contents + 1, bytes + total_len);
            }
            let total = format!("{} of other chains, {}", count(contents, "content"), size(bytes));
            return if self.node.json { Ok(()) } else { Ok(print_line(total)?) };
        }
        loop {
            // A page of the list.
            let before = contents;
            for content in list(&rpc).await? {
                if let Some(removed) = remove(&rpc, &content.content_id).await? {
                    (contents, bytes) = (contents + 1, bytes + removed.bytes);
                }
            }
            if contents == before {
                let text = format!("removed {}, freed {}", count(contents, "content"), size(bytes));
                return self.node.print(json!({ "removed": contents, "bytes": bytes }), text);
            }
        }
    }
}

async fn list(rpc: &Rpc) -> Result<Vec<OtherContent>, Error> {
    let stored: Option<Stored> = rpc.call_recent("storage_v1_status", rpc_params![]).await?;
    Ok(stored.unwrap_or_default().other_chains)
}

/// Removes a content, unless this chain needs it too.
async fn remove(rpc: &Rpc, id: &str) -> Result<Option<RemovedContent>, Error> {
    let registered: Option<RegisteredContent> =
        rpc.call("content_v1_registration", rpc_params![id]).await?;
    match registered.map(|content| content.state) {
        Some(RegistrationState::Active) => Ok(None),
        _ => rpc.call("content_v1_remove", rpc_params![id]).await,
    }
}
