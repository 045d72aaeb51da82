//! `nsn-node content nodes`: the storage nodes of a registered content.

use clap::Args;
use futures::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use jsonrpsee::rpc_params;
use nsn_relay::{
    ContentId,
    client::{self as viewer, Address},
    offer::Offerer,
};
use serde_json::json;
use sp_core::crypto::Ss58Codec as _;

use super::{GivenId, PartsArgs, describe_known, for_each};
use crate::{
    Error,
    api::{RegisteredContent, RegistrationState, StorageNode},
    print_line, print_remark,
    rpc::{ClientArgs, Rpc},
    text::escape,
};

/// `content nodes`.
#[derive(Debug, Args)]
pub struct Nodes {
    /// Link of a film, or its content id, as printed by `content publish` and `content list --all`.
    content_id: GivenId,
    #[command(flatten)]
    parts: PartsArgs,
    #[command(flatten)]
    node: ClientArgs,
}

impl Nodes {
    pub(super) async fn run(&self) -> Result<(), Error> {
        let rpc = self.node.rpc()?;
        let id = self.content_id.complete(&rpc).await?;
        let ids = self.parts.find_some(&rpc, id).await;
        for_each(&ids, "found", async |id: &ContentId| {
            let nodes = holders(&rpc, *id).await?;
            if nodes.is_empty() {
                return Err(Error::Argument(format!(
                    "no storage node keeps {id}: it is not registered on the chain, or was taken back"
                )));
            }
            if ids.len() > 1 && !self.node.json {
                print_line(format_args!("{}:", describe_known(&rpc, *id).await))?;
            }
            let kept = join_all(nodes.iter().map(|node| Box::pin(kept(node, *id)))).await;
            let staying = nodes.iter().zip(&kept).filter(|(node, _)| !node.leaving);
            let complete = staying.filter(|(_, kept)| **kept == Ok(u8::MAX)).count();
            for (node, kept) in nodes.iter().zip(kept) {
                print_line(if self.node.json { to_json(*id, node, &kept) } else { describe(node, &kept) })?;
            }
            if !self.node.json {
                remark_missing_copies(&rpc, *id, complete).await;
            }
            Ok(())
        })
        .await
    }
}

/// Says so if a content has fewer `complete` copies than are paid for.
async fn remark_missing_copies(rpc: &Rpc, id: ContentId, complete: usize) {
    let registration = rpc.request("content_v1_registration", rpc_params![id.to_string()]).await;
    if let Ok(Some(RegisteredContent { copies, state: RegistrationState::Active, .. })) =
        registration
        && complete < usize::from(copies)
    {
        print_remark(format_args!(
            "warning: it has {complete} of {copies} copies; `nsn-node network status` shows the nodes that are down"
        ));
    }
}

/// The storage nodes of a content in the order of responsibility, and the next two. With `ended` also after
/// the end of its time.
pub(super) async fn storage_nodes(
    rpc: &Rpc,
    id: ContentId,
    ended: bool,
) -> Result<Vec<StorageNode>, Error> {
    rpc.call_recent("content_v1_storageNodes", rpc_params![id.to_string(), ended]).await
}

/// Like [`storage_nodes`], with those that are leaving. Older nodes ignore that parameter.
async fn holders(rpc: &Rpc, id: ContentId) -> Result<Vec<StorageNode>, Error> {
    rpc.call_recent("content_v1_storageNodes", rpc_params![id.to_string(), true, true]).await
}

/// Whether a storage node has the whole of a content, which may have ended. `None` if only one that does not
/// answer may have it.
pub(super) async fn has_copy(rpc: &Rpc, id: ContentId) -> Result<Option<bool>, Error> {
    let nodes = holders(rpc, id).await?;
    let mut answers: FuturesUnordered<_> =
        nodes.iter().map(|node| Box::pin(kept(node, id))).collect();

    let mut has_all_answers = !nodes.is_empty();
    while let Some(answer) = answers.next().await {
        if answer == Ok(u8::MAX) {
            return Ok(Some(true));
        }
        has_all_answers &= answer.is_ok();
    }
    Ok(has_all_answers.then_some(false))
}

/// Asks a storage node how much of a content it has, from 0 to 255. The error is for the user.
async fn kept(node: &StorageNode, id: ContentId) -> Result<u8, String> {
    let mut failure = "no known address".to_owned();
    for address in node.addresses.iter().filter_map(|text| text.parse::<Address>().ok()) {
        let asked = async {
            let connection = Offerer::connect(address, viewer::Config::default()).await;
            let connection = connection.map_err(|error| error.to_string())?;
            let kept = connection.kept(&[id]).await.map_err(|error| error.to_string());
            connection.close().await;
            Ok(kept?.first().copied().unwrap_or(0))
        };
        match asked.await {
            Ok(kept) => return Ok(kept),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// What a storage node has, its id and its account.
fn describe(node: &StorageNode, kept: &Result<u8, String>) -> String {
    let (state, reason) = match kept {
        Ok(u8::MAX) => ("complete".to_owned(), String::new()),
        Ok(0) => ("nothing".to_owned(), String::new()),
        Ok(share) => (format!("{} %", u16::from(*share) * 100 / 255), String::new()),
        Err(error) => ("unknown".to_owned(), format!("  ({})", escape(error))),
    };
    let role = match node {
        StorageNode { leaving: true, .. } => "  leaving",
        StorageNode { responsible: false, .. } => "  next in line",
        _ => "",
    };
    format!("{state:<8}  {}  {}{role}{reason}", node.peer_id, node.account.to_ss58check())
}

fn to_json(id: ContentId, node: &StorageNode, kept: &Result<u8, String>) -> String {
    let mut object = json!(node);
    if let Some(fields) = object.as_object_mut() {
        let share = kept.as_ref().ok().map(|kept| f64::from(*kept) / 255.0);
        fields.insert("content_id".into(), json!(id));
        fields.insert("stored".into(), json!(share));
        fields.insert("error".into(), json!(kept.as_ref().err()));
    }
    object.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake_node::FakeNode;

    fn node(responsible: bool) -> StorageNode {
        StorageNode {
            leaving: false,
            peer_id: "12D3KooW".into(),
            account: sp_keyring::Sr25519Keyring::Bob.to_account_id(),
            units: 16,
            responsible,
            addresses: Vec::new(),
        }
    }

    #[test]
    fn share_of_each_storage_node_is_shown() {
        let bob = "5FHneW46xGXgs5mUiveU4sbTyGBzmstUspZC92UhjJM694ty";
        assert_eq!(describe(&node(true), &Ok(255)), format!("complete  12D3KooW  {bob}"));
        let line = describe(&node(false), &Ok(128));
        assert_eq!(line, format!("50 %      12D3KooW  {bob}  next in line"));
        let line = describe(&node(true), &Err("timed out\n".into()));
        assert_eq!(line, format!("unknown   12D3KooW  {bob}  (timed out\\n)"));
        let id = "ab".repeat(32).parse().unwrap();
        assert!(to_json(id, &node(true), &Ok(255)).contains("\"stored\":1.0"));
        assert!(to_json(id, &node(true), &Err("lost".into())).contains("\"error\":\"lost\""));
    }

    #[tokio::test]
    async fn unregistered_content_is_an_error() {
        let node = FakeNode::answering([("content_v1_storageNodes", json!([]))]).await;
        let content_id = "ab".repeat(32).parse().unwrap();
        let command = Nodes { content_id, parts: PartsArgs::default(), node: node.args() };
        assert!(command.run().await.unwrap_err().to_string().contains("not registered"));
    }
}
