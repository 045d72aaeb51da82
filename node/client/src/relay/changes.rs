//! `nsn-node relay purge`, `deny`, `drain`, `resume` and `stay`.

use std::time::{Duration, Instant};

use clap::Args;
use jsonrpsee::rpc_params;
use serde_json::json;
use tokio::time::sleep;

use crate::{
    Error,
    content::{GivenId, PartsArgs, describe_known, for_each},
    hide_keys, print_remark,
    rpc::{ClientArgs, Rpc, answers::Shards},
};

/// Interval at which the progress of a drain is checked.
const INTERVAL: Duration = Duration::from_millis(500);

/// Time for which a resumed service may be missing or starting.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// `relay purge`.
#[derive(Debug, Args)]
pub struct Purge {
    /// Links of films, content ids, or the first 12 or more digits of each id.
    #[arg(required = true, value_name = "CONTENT_ID")]
    content_ids: Vec<GivenId>,
    #[command(flatten)]
    node: ClientArgs,
}

/// `relay deny`.
#[derive(Debug, Args)]
pub struct Deny {
    /// Links of films, full content ids, or addresses of accounts.
    ///
    /// A link stands for its current version. The link of a private film needs no key.
    #[arg(required = true, value_name = "CONTENT_ID|ACCOUNT")]
    targets: Vec<String>,
    /// Reason, which is saved as a comment in the deny list.
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    #[command(flatten)]
    parts: PartsArgs,
    #[command(flatten)]
    node: ClientArgs,
}

/// `relay drain`.
#[derive(Debug, Args)]
pub struct Drain {
    /// Refuse new viewers, but let current viewers keep watching for up to this time, such as 2h.
    /// The node keeps draining if you stop the command.
    #[arg(long, value_name = "TIME", value_parser = humantime_serde::re::humantime::parse_duration)]
    wait: Option<Duration>,
    #[command(flatten)]
    node: ClientArgs,
}

impl Purge {
    pub(super) async fn run(&self) -> Result<(), Error> {
        let rpc = self.node.rpc()?;
        for_each(&self.content_ids, "removed", async |given: &GivenId| {
            let id = given.complete(&rpc).await?.to_string();
            // The purge removes pins too, but does not say so.
            let was_pinned = rpc.request("relay_v1_unpin", rpc_params![&id]).await.unwrap_or(false);
            let was_cached: bool = rpc.call("relay_v1_purge", rpc_params![&id]).await?;
            if !was_cached {
                return Err(Error::Argument(format!("the cache does not have the content {id}")));
            }
            let pin = if was_pinned { ", and its pin" } else { "" };
            let json = json!({ "content_id": id, "was_pinned": was_pinned });
            self.node.print(json, format!("removed {id} from the cache{pin}"))
        })
        .await
    }
}

impl Deny {
    pub(super) async fn run(&self) -> Result<(), Error> {
        let rpc = self.node.rpc()?;
        for_each(&self.targets, "denied", async |given: &String| {
            for [target, described, file] in self.deny(&rpc, given).await? {
                let text = format!("denied {described}; to undo it, remove its line from {file}");
                self.node.print(json!({ "denied": target, "file": file }), text)?;
            }
            Ok(())
        })
        .await
    }

    /// Returns each entry, its description with the title of a content, and the file that lists it.
    async fn deny(&self, rpc: &Rpc, given: &str) -> Result<Vec<[String; 3]>, Error> {
        // A reason may quote a complaint with the link.
        let reason = self.reason.as_deref().map(hide_keys);
        let deny = async |target: String| {
            rpc.call_recent("relay_v1_deny", rpc_params![target, &reason]).await
        };

        let id = match given.parse::<GivenId>() {
            Ok(id) => id,
            // A damaged link may hold a key, so the node does not get it.
            Err(error) if given.contains(['/', '#', '=']) => {
                return Err(Error::Argument(format!("cannot deny {}: {error}", hide_keys(given))));
            }
            // The node checks the address of an account.
            Err(_) => {
                let file = deny(given.to_owned()).await?;
                return Ok(vec![[given.to_owned(), given.trim().to_owned(), file]]);
            }
        };

        let mut entries = Vec::new();
        let whole = id.whole(rpc).await?;
        for id in self.parts.find_some(rpc, whole).await {
            let file = deny(id.to_string()).await?;
            let described = describe_known(rpc, id).await;
            if described == whole.to_string() {
                print_remark(format_args!(
                    "the node knows no title of {id}, and denies it as a content. If it is a peer's key, ban that peer: see docs/json-rpc.md#bans"
                ));
            }
            entries.push([id.to_string(), described, file]);
        }
        Ok(entries)
    }
}

impl Drain {
    /// Drains the shard service, and waits until that is done.
    pub(super) async fn run(&self) -> Result<(), Error> {
        let rpc = self.node.rpc()?;
        let began = Instant::now();
        let mut known_resumptions = None;
        loop {
            // Each time, since a service that has failed and was restarted serves again.
            match self.wait.and_then(|wait| wait.checked_sub(began.elapsed())) {
                Some(left) => {
                    let seconds = u32::try_from(left.as_secs()).unwrap_or(u32::MAX);
                    rpc.call_recent::<()>("relay_v1_drainWithin", rpc_params![seconds]).await?;
                }
                None => rpc.call("relay_v1_drain", rpc_params![]).await?,
            }

            let Shards { phase, resumptions, .. } =
                rpc.call("relay_v1_status", rpc_params![]).await?;
            if phase == "drained" {
                print_remark("`nsn-node relay resume` undoes this without a restart");
                // Scripts compare this line.
                let text = "drained; restart the node to serve again";
                return self.node.print(json!({ "phase": phase }), text);
            }
            let known = *known_resumptions.get_or_insert(resumptions);

            sleep(INTERVAL).await;
            let status: Shards = rpc.call("relay_v1_status", rpc_params![]).await?;
            if status.resumptions > known {
                return Err(Error::Argument("not drained: `relay resume` has undone it".into()));
            }
        }
    }
}

/// Undoes a drain, and waits until the shard service serves.
pub(super) async fn resume(node: &ClientArgs) -> Result<(), Error> {
    let rpc = node.rpc()?;
    rpc.call_recent::<()>("relay_v1_resume", rpc_params![]).await?;

    let mut deadline = Instant::now() + START_TIMEOUT;
    while Instant::now() < deadline {
        sleep(INTERVAL).await;
        // There is no service between the drained one and the next.
        let status: Shards = rpc.call("relay_v1_status", rpc_params![]).await.unwrap_or_default();
        match status.phase.as_str() {
            "serving" => return node.print(json!({ "phase": status.phase }), "serving"),
            "draining" => deadline = Instant::now() + START_TIMEOUT,
            _ => {}
        }
    }
    Err(Error::Argument("the shard service does not serve again; see `nsn-node doctor`".into()))
}

/// `relay stay`.
#[derive(Debug, Args)]
pub struct Stay {
    /// Take no new films again, so that `network remove` can go on.
    #[arg(long)]
    undo: bool,
    #[command(flatten)]
    node: ClientArgs,
}

impl Stay {
    pub(super) async fn run(&self) -> Result<(), Error> {
        let rpc = self.node.rpc()?;
        let was_leaving: bool = rpc.call_recent("relay_v1_stay", rpc_params![self.undo]).await?;
        let text = match (self.undo, was_leaving) {
            (true, _) => "the node is leaving, and takes no new films",
            (false, true) => "the node takes new films again",
            (false, false) => "the node was not leaving",
        };
        self.node.print(json!({ "was_leaving": was_leaving }), text)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    };

    use jsonrpsee::{RpcModule, types::Params};

    use super::*;
    use crate::fake_node::FakeNode;

    #[tokio::test]
    async fn purge_names_what_was_not_cached() {
        let cached = "ab".repeat(32);
        let mut module = RpcModule::new(());
        let id = cached.clone();
        module
            .register_method("relay_v1_purge", move |params, (), _| {
                params.one::<String>().unwrap() == id
            })
            .unwrap();
        let node = FakeNode::start(module).await;
        let purge = |id: &str| Purge { content_ids: vec![id.parse().unwrap()], node: node.args() };
        purge(&cached).run().await.unwrap();
        let other = "cd".repeat(32);
        let error = purge(&other).run().await.unwrap_err().to_string();
        assert!(error.contains(&other), "{error}");
    }

    #[tokio::test]
    async fn accounts_and_contents_can_be_denied() {
        let mut module = RpcModule::new(());
        let deny = |params: Params<'_>, (): &(), _: &_| {
            let (_, reason): (String, Option<String>) = params.parse().unwrap();
            format!("for {}", reason.unwrap_or_default())
        };
        module.register_method("relay_v1_deny", deny).unwrap();
        module.register_method("content_v1_announced", |_, (), _| json!([])).unwrap();
        let node = FakeNode::start(module).await;
        let reason = Some("spam".to_owned());
        let command =
            Deny { targets: Vec::new(), reason, parts: PartsArgs::default(), node: node.args() };
        let (rpc, id) = (node.rpc(), "ab".repeat(32));
        let upper = format!("0x{}", id.to_uppercase());
        assert_eq!(command.deny(&rpc, &upper).await.unwrap(), [[&id, &id, "for spam"]]);
        let account = "5FHneW46xGXgs5mUiveU4sbTyGBzmstUspZC92UhjJM694ty";
        let denied = command.deny(&rpc, account).await.unwrap();
        assert_eq!(denied, [[account, account, "for spam"]]);
        let error = command.deny(&rpc, &upper[..14]).await.unwrap_err().to_string();
        assert!(
            error.contains("all 64 digits"),
            "a part of an id may be that of another film: {error}"
        );
    }

    #[tokio::test]
    async fn restarted_service_is_drained_again() {
        let mut module = RpcModule::new(());
        let drains = Arc::new(AtomicUsize::new(0));
        let (counter, seen) = (Arc::clone(&drains), Arc::clone(&drains));
        let count =
            move |_: Params<'_>, (): &(), _: &_| _ = counter.fetch_add(1, Ordering::Relaxed);
        module.register_method("relay_v1_drain", count).unwrap();
        module
            .register_method("relay_v1_status", move |_, (), _| {
                let phases = ["serving", "draining", "serving", "drained"];
                json!({ "phase": phases[seen.load(Ordering::Relaxed)] })
            })
            .unwrap();
        let node = FakeNode::start(module).await;
        let drain = Drain { wait: None, node: node.args() };
        tokio::time::timeout(Duration::from_secs(30), drain.run()).await.unwrap().unwrap();
        assert_eq!(drains.load(Ordering::Relaxed), 3);
    }
}
