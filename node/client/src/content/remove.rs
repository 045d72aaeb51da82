//! `nsn-node content remove`.

use clap::Args;
use jsonrpsee::rpc_params;
use nsn_relay::ContentId;

use super::{
    ending::name_removed,
    for_each,
    known::GivenId,
    list::published,
    parts::{PartsArgs, is_playlist},
    print_result,
};
use crate::{
    Error,
    api::RemovedContent,
    rpc::{ClientArgs, Rpc},
    text::{count, escape, size},
};

/// `content remove`.
#[derive(Debug, Args)]
pub struct Remove {
    /// Links of films, or their full content ids, as printed by `content list`.
    #[arg(required = true, value_name = "CONTENT_ID")]
    content_ids: Vec<GivenId>,
    #[command(flatten)]
    parts: PartsArgs,
    #[command(flatten)]
    node: ClientArgs,
}

impl Remove {
    pub(super) async fn run(&self) -> Result<(), Error> {
        let rpc = self.node.rpc()?;
        for_each(&self.content_ids, "removed", async |given: &GivenId| {
            let id = given.whole(&rpc).await?;
            let mut ids = self.parts.find_some(&rpc, id).await;
            if ids.len() > 1 {
                let all = published(&rpc).await?;
                ids.retain(|part| {
                    *part == id || all.iter().any(|it| it.content_id == part.to_string())
                });
                let playlists = all.iter().filter(|it| is_playlist(&it.media_type));
                let others = playlists.filter_map(|it| it.content_id.parse().ok()).collect();
                self.parts.keep_shared(&rpc, &mut ids, others).await;
            }
            for id in ids {
                let removed = remove(&rpc, id).await?;
                name_removed(&rpc, id, &removed.name).await;
                print_result(if self.node.json {
                    serde_json::json!(removed).to_string()
                } else {
                    describe(&removed)
                })?;
            }
            Ok(())
        })
        .await
    }
}

async fn remove(rpc: &Rpc, id: ContentId) -> Result<RemovedContent, Error> {
    let removed: Option<RemovedContent> =
        rpc.call_recent("content_v1_remove", rpc_params![&id]).await?;
    removed.ok_or_else(|| Error::Argument(format!("this node has not published content {id}")))
}

fn describe(removed: &RemovedContent) -> String {
    format!(
        "removed {}, freed {} in {}",
        escape(&removed.name),
        size(removed.bytes),
        count(removed.shards.into(), "shard")
    )
}

#[cfg(test)]
mod tests {
    use jsonrpsee::RpcModule;

    use super::*;
    use crate::fake_node::FakeNode;

    #[tokio::test]
    async fn removal_states_what_it_freed() {
        let published = "ab".repeat(32);
        let mut module = RpcModule::new(());
        let id = published.clone();
        module
            .register_method("content_v1_remove", move |params, (), _| {
                let removed = RemovedContent {
                    content_id: id.clone(),
                    name: "film\n.mp4".into(),
                    shards: 1,
                    bytes: 3_500_000,
                };
                (params.one::<String>().unwrap() == id).then_some(removed)
            })
            .unwrap();
        let node = FakeNode::start(module).await;
        let removed = remove(&node.rpc(), published.parse().unwrap()).await.unwrap();
        assert_eq!(describe(&removed), "removed film\\n.mp4, freed 3.34 MiB in 1 shard");
        let other = "cd".repeat(32).parse().unwrap();
        let error = remove(&node.rpc(), other).await.unwrap_err().to_string();
        assert!(error.contains("has not published"), "{error}");
    }
}
