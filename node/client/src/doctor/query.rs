//! Queries a running node over JSON-RPC.

use std::time::Duration;

use jsonrpsee::{core::ClientError, rpc_params};
use nsn_base::clock::unix_ms;
use nsn_primitives::limits::Limits;
use nsn_runtime::catalogue::Earnings;
use nsn_upload::Worker;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::timeout;

use super::report::NodeInfo;
use crate::{
    Error,
    api::code,
    content::steps::DEFAULT_WEEKS,
    parse_account,
    rpc::{
        Rpc,
        answers::{Breaker, FailedDials, Health, Nat, Overlay, Problem, Shards},
        is_unsafe,
    },
    slots, storage,
    tx::Chain,
    upload::funds::Funds,
    validator::holdings::Holdings,
};

/// Timeout of a request. A working node answers within milliseconds.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Outcome of a request.
pub(super) enum RpcAnswer<T> {
    /// The answer.
    Received(T),
    /// The service behind the method is not enabled; message of the node.
    Down(String),
    /// The service behind the method has failed and will be restarted; message of the node.
    Broken(String),
    /// The method is unsafe, and the node does not serve unsafe methods at this address.
    Unsafe,
    /// No answer, or one that cannot be parsed; the reason.
    Failed(String),
}

impl<T> RpcAnswer<T> {
    pub(super) const fn received(&self) -> Option<&T> {
        match self {
            Self::Received(answer) => Some(answer),
            _ => None,
        }
    }
}

/// All answers of one node.
pub(super) struct Answers {
    /// `system_chainType`.
    pub(super) chain_type: RpcAnswer<Value>,
    /// `system_health`.
    pub(super) health: RpcAnswer<Health>,
    /// Time at which the best block was made, in milliseconds since the Unix epoch.
    pub(super) made_ms: Option<u64>,
    /// Length of a slot in milliseconds, from the runtime.
    pub(super) slot_ms: Option<u64>,
    /// Time of this machine after the requests, in milliseconds since the Unix epoch.
    pub(super) now_ms: u64,
    /// `p2p_v1_status`.
    pub(super) overlay: RpcAnswer<Overlay>,
    /// `p2p_v1_natStatus`.
    pub(super) nat: RpcAnswer<Nat>,
    /// `p2p_v1_breakers`.
    pub(super) breakers: RpcAnswer<Vec<Breaker>>,
    /// `relay_v1_status`.
    pub(super) shards: RpcAnswer<Shards>,
    /// `relay_v1_limits`. Older nodes lack it.
    pub(super) limits: RpcAnswer<Limits>,
    /// `node_v1_problems`. Older nodes lack it.
    pub(super) problems: RpcAnswer<Vec<Problem>>,
    /// `node_v1_failedDials`. Older nodes lack it.
    pub(super) failed_dials: RpcAnswer<FailedDials>,
    /// The first page of `network_v1_status`. Older nodes lack it.
    pub(super) network: RpcAnswer<nsn_overview::Overview>,
    /// `system_nodeRoles`.
    pub(super) roles: RpcAnswer<Vec<String>>,
    /// What the chain has paid a registered storage node that has contents.
    pub(super) earnings: Option<Earnings>,
    /// The session keys of a validator that allows unsafe methods.
    pub(super) holdings: Option<Holdings>,
    /// The money of the upload worker of a node that allows unsafe methods.
    pub(super) worker_funds: Option<Funds>,
}

impl Answers {
    /// Whether this is a development or local chain, where private addresses count as reachable.
    pub(super) fn is_test_chain(&self) -> bool {
        let kind = self.chain_type.received().and_then(Value::as_str);
        kind.is_some_and(|kind| ["Development", "Local"].contains(&kind))
    }

    /// Whether the node reports a problem of this kind.
    pub(super) fn has_problem(&self, kind: &str) -> bool {
        self.problems.received().is_some_and(|all| all.iter().any(|problem| problem.kind == kind))
    }
}

/// Collects all answers of a node. The requests run concurrently after the first one.
///
/// # Errors
/// If the first request fails.
pub(super) async fn query_node(rpc: &Rpc, url: String) -> Result<(NodeInfo, Answers), Error> {
    let name: String = rpc.call("system_name", rpc_params![]).await?;
    let (version, chain) = tokio::join!(text(rpc, "system_version"), text(rpc, "system_chain"));
    let (chain_type, health, head, slot_ms, overlay, nat, breakers, shards, problems) = tokio::join!(
        call(rpc, "system_chainType"),
        call(rpc, "system_health"),
        rpc.best_header(),
        slots::slot_ms(rpc),
        call(rpc, "p2p_v1_status"),
        call(rpc, "p2p_v1_natStatus"),
        call(rpc, "p2p_v1_breakers"),
        call(rpc, "relay_v1_status"),
        call(rpc, "node_v1_problems"),
    );
    let (failed_dials, network, roles, limits) = tokio::join!(
        call(rpc, "node_v1_failedDials"),
        call(rpc, "network_v1_status"),
        call::<Vec<String>>(rpc, "system_nodeRoles"),
        call(rpc, "relay_v1_limits")
    );
    let is_validator = roles.received().is_some_and(|all| all.iter().any(|it| it == "Authority"));
    let slot_ms = slot_ms.ok();
    let answers = Answers {
        chain_type,
        health,
        made_ms: head.ok().and_then(|head| slots::made_ms(&head, slot_ms?)),
        slot_ms,
        now_ms: unix_ms(),
        overlay,
        nat,
        breakers,
        shards,
        limits,
        problems,
        failed_dials,
        network,
        roles,
        earnings: earnings(rpc).await,
        worker_funds: timeout(REQUEST_TIMEOUT, Box::pin(worker_funds(rpc, &url)))
            .await
            .ok()
            .flatten(),
        holdings: if is_validator { Holdings::read(rpc).await.ok() } else { None },
    };
    let peer_id = answers.overlay.received().and_then(|overlay| overlay.peer_id.clone());
    Ok((NodeInfo { url, answered: true, name: Some(name), version, chain, peer_id }, answers))
}

async fn earnings(rpc: &Rpc) -> Option<Earnings> {
    let status: Value = rpc.request("storage_v1_status", rpc_params![]).await.ok()?;
    status.get("contents")?.as_u64().filter(|contents| *contents > 0)?;
    storage::status::earnings(rpc, &storage::target(rpc, None).await.ok()?.key).await
}

async fn worker_funds(rpc: &Rpc, url: &str) -> Option<Funds> {
    let worker: Option<Worker> = rpc.request("upload_v1_worker", rpc_params![]).await.ok()?;
    let Worker { account, weeks, .. } = worker?;
    let chain = Chain::connect(url).await.ok()?;
    Funds::read(&chain, &parse_account(&account).ok()?, weeks.unwrap_or(DEFAULT_WEEKS)).await.ok()
}

async fn text(rpc: &Rpc, method: &str) -> Option<String> {
    rpc.request(method, rpc_params![]).await.ok()
}

/// Calls a method without parameters, and classifies its error.
async fn call<T: DeserializeOwned>(rpc: &Rpc, method: &str) -> RpcAnswer<T> {
    match rpc.request(method, rpc_params![]).await {
        Ok(answer) => RpcAnswer::Received(answer),
        Err(ClientError::Call(refusal)) => {
            let says = refusal.message().to_owned();
            match refusal.code() {
                // The node adds data if the service has failed.
                code::SERVICE_DOWN if refusal.data().is_some() => RpcAnswer::Broken(says),
                code::SERVICE_DOWN => RpcAnswer::Down(says),
                code if is_unsafe(code, &says) => RpcAnswer::Unsafe,
                _ => RpcAnswer::Failed(says),
            }
        }
        Err(other) => RpcAnswer::Failed(root_cause(&other)),
    }
}

/// The innermost cause of an error. The errors around it add nothing for the user.
pub(crate) fn root_cause(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    causes.last().map(ToString::to_string).unwrap_or_default()
}
