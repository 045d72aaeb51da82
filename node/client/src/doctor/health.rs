//! `nsn-node health`: the check for probes, which restart a node that fails it.
//!
//! What a restart does not mend is no fault here: missing peers, a drain, or clients that take all
//! JSON-RPC connections. A service that has not been started yet looks like one that is not enabled.

use std::process::ExitCode;

use clap::Args;
use jsonrpsee::{core::ClientError, rpc_params};
use serde::de::IgnoredAny;
use serde_json::json;

use super::query::REQUEST_TIMEOUT;
use crate::{
    Error,
    api::code,
    rpc::{
        ClientArgs, Rpc,
        answers::{Problem, Shards},
    },
    text::escape,
};

/// Kinds of the problems that the node's supervisor reports.
const FAILURES: [&str; 4] =
    ["overlay_failed", "shard_service_failed", "http_failed", "service_failed"];

/// `nsn-node health`.
#[derive(Debug, Args)]
pub struct Health {
    #[command(flatten)]
    node: ClientArgs,
}

impl Health {
    /// Prints whether the node is healthy. The exit status is 0 or 1, since Docker allows no other.
    ///
    /// # Errors
    /// If the node's URL is not valid.
    pub fn run(&self) -> Result<ExitCode, Error> {
        let fault = crate::run(async { Ok(fault(&Rpc::new(&self.node, REQUEST_TIMEOUT)?).await) })?;
        let text = fault.as_ref().map_or("healthy".into(), |it| format!("not healthy: {it}"));
        // A closed pipe does not change the verdict.
        let _ =
            self.node.print(json!({ "healthy": fault.is_none(), "reason": fault }), escape(&text));
        Ok(if fault.is_none() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}

/// Why the node is not healthy. A node that serves only safe methods shows failures of the overlay
/// and the shard service alone.
async fn fault(rpc: &Rpc) -> Option<String> {
    let (overlay, shards, problems) = tokio::join!(
        rpc.request::<IgnoredAny>("p2p_v1_status", rpc_params![]),
        rpc.request::<Shards>("relay_v1_status", rpc_params![]),
        rpc.request::<Vec<Problem>>("node_v1_problems", rpc_params![]),
    );
    if let Some(failed) = problems.iter().flatten().find(|it| FAILURES.contains(&&*it.kind)) {
        return Some(failed.message.clone());
    }
    if shards.as_ref().is_ok_and(|shards| shards.phase == "starting") {
        return Some("the shard service does not listen yet".into());
    }
    [overlay.err(), shards.err()].into_iter().flatten().find_map(|error| match error {
        // The node adds data if the service has failed.
        ClientError::Call(refusal) => (refusal.code() == code::SERVICE_DOWN
            && refusal.data().is_some())
        .then(|| refusal.message().to_owned()),
        error => match rpc.explain(error) {
            Error::NoConnectionLeft { .. } => None,
            error => Some(error.to_string()),
        },
    })
}

#[cfg(test)]
mod tests {
    use jsonrpsee::{RpcModule, types::ErrorObject};

    use super::*;
    use crate::fake_node::FakeNode;

    #[tokio::test]
    async fn only_what_a_restart_mends_is_a_fault() {
        let down = |data| Err(ErrorObject::owned(code::SERVICE_DOWN, "down", data));
        let phase = |phase| Ok(json!({ "phase": phase }));
        for (shards, problem, expected) in [
            (phase("drained"), "finality_stalled", None),
            (down(None), "", None),
            (down(Some("panic")), "", Some("down")),
            (phase("starting"), "", Some("the shard service does not listen yet")),
            (phase("serving"), "http_failed", Some("problem")),
        ] {
            let mut module = RpcModule::new(());
            module.register_method("relay_v1_status", move |_, (), _| shards.clone()).unwrap();
            let problems = json!([{ "kind": problem, "message": "problem", "cure": "" }]);
            module.register_method("node_v1_problems", move |_, (), _| problems.clone()).unwrap();
            assert_eq!(fault(&FakeNode::start(module).await.rpc()).await.as_deref(), expected);
        }
        assert_eq!(fault(&FakeNode::refusing(429).await.rpc()).await, None);
        assert!(fault(&FakeNode::stopped().rpc()).await.unwrap().contains("did not answer"));
    }
}
