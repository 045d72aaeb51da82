//! `nsn-node doctor`: diagnoses the connectivity and services of a node and suggests fixes.
//!
//! ```text
//!   node's JSON-RPC ── query ──────── Answers ────── checks (pure) ──┐
//!   this machine ───── local_probe ── LocalReport ── checks::local ──┴── Report ── text or JSON
//! ```
//!
//! The machine is examined only if no node answers.

mod checks;
mod health;
mod local_probe;
mod query;
mod report;

use std::{net::SocketAddr, process::ExitCode};

use clap::Args;
use serde_json::json;

pub use self::health::Health;
pub(crate) use self::query::root_cause;
use self::{
    checks::{local, sentence},
    report::{Finding, NodeInfo, Report, Verdict},
};
use super::{
    Error,
    rpc::{ClientArgs, DEFAULT_URL, Rpc},
};

/// Options of `nsn-node doctor`: which node, and how to report on it.
#[derive(Debug, Args)]
pub struct Command {
    #[command(flatten)]
    node: ClientArgs,
}

/// Settings of the node that should run on this machine.
#[derive(Debug)]
pub struct Settings {
    /// Those of the overlay; `None` if the node does not join it.
    pub overlay: Option<nsn_p2p::Config>,
    /// Address of the shard service; `None` if the node has none.
    pub shard_addr: Option<SocketAddr>,
}

/// The problems and warnings of a node.
pub(crate) struct Concerns {
    pub(crate) has_problem: bool,
    /// Each with what to do.
    pub(crate) lines: Vec<String>,
}

/// Diagnoses a running node for another command.
pub(crate) async fn concerns(rpc: &Rpc, ignored_checks: &[&str]) -> Result<Concerns, Error> {
    let (_, mut answers) = query::query_node(rpc, rpc.url().to_owned()).await?;
    // The setup has just written chain and bootnodes, so refused peers are strangers, such as the nodes of a
    // network that ran at this address before. They must not make a first node look cut off.
    if let query::RpcAnswer::Received(overlay) = &mut answers.overlay {
        overlay.refused.clear();
    }

    let mut findings = checks::check_node(&answers);
    findings.retain(|finding| !ignored_checks.contains(&&*finding.check));
    let line = |Finding { verdict, says, advice, .. }: &Finding| {
        let advice = advice.as_deref().map(sentence).unwrap_or_default();
        match verdict {
            Verdict::Problem => Some(format!("problem: {says} {advice}")),
            Verdict::Warning => Some(format!("warning: {says} {advice}")),
            _ => None,
        }
    };
    Ok(Concerns {
        has_problem: findings.iter().any(|finding| finding.verdict == Verdict::Problem),
        lines: findings.iter().filter_map(line).collect(),
    })
}

impl Command {
    /// The command for a node that was started with `--rpc-port`, unless `--rpc` names another one.
    pub fn with_port(&self, port: Option<u16>) -> Self {
        let mut node = self.node.clone();
        if let Some(port) = port.filter(|_| node.rpc_url == DEFAULT_URL) {
            node.rpc_url = format!("http://127.0.0.1:{port}");
        }
        Self { node }
    }

    /// Diagnoses the node and prints the report. Returns the exit status that fits it. `settings` are
    /// checked if no node answers; their error is a finding.
    ///
    /// # Errors
    /// If the node's URL is not valid.
    pub fn run(
        &self,
        settings: impl FnOnce() -> Result<Settings, String>,
    ) -> Result<ExitCode, Error> {
        let report = crate::run(self.examine(settings))?;
        // A closed pipe, as with `| head`, is not an error.
        let _ = self.node.print(json!(report), &report);
        Ok(ExitCode::from(report.code()))
    }

    async fn examine(
        &self,
        settings: impl FnOnce() -> Result<Settings, String>,
    ) -> Result<Report, Error> {
        let rpc = Rpc::new(&self.node, query::REQUEST_TIMEOUT)?;
        let url = self.node.rpc_url.clone();
        Ok(match query::query_node(&rpc, url.clone()).await {
            Ok((node, answers)) => Report::new(node, checks::check_node(&answers)),
            Err(Error::Unreachable { source, .. }) => {
                let why = root_cause(&*source);
                // Boxed: this future takes about 20 KB and is rarely needed.
                Box::pin(self.without_node(settings(), &why)).await
            }
            // A node that refuses the request is running.
            Err(refusal) => {
                let finding =
                    Finding::new("node", Verdict::Problem, format!("No diagnosis: {refusal}."));
                Report::new(NodeInfo { url, answered: true, ..NodeInfo::default() }, vec![finding])
            }
        })
    }

    async fn without_node(&self, settings: Result<Settings, String>, why: &str) -> Report {
        let url = self.node.rpc_url.clone();
        let says = format!("No node answers at {url}: {}", sentence(why));
        let advice = "start the node, or pass the address that its log shows after \"Running JSON-RPC server\" with --rpc; the findings below were made without a node";
        let mut findings = vec![
            Finding::new("node", Verdict::Problem, says)
                .advise(advice)
                .facts(json!({ "url": url })),
        ];
        match settings {
            Ok(settings) => {
                findings.push(Finding::new("settings", Verdict::Ok, "The settings are valid."));
                findings.extend(local::findings(&local_probe::probe_machine(&settings).await));
            }
            Err(why) => findings.push(
                Finding::new("settings", Verdict::Problem, sentence(&why))
                    .advise("correct the setting: a node with these settings does not start"),
            ),
        }
        Report::new(NodeInfo { url, ..NodeInfo::default() }, findings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake_node::FakeNode;

    #[tokio::test]
    async fn node_that_refuses_requests_is_running() {
        for (status, code) in [(403, 1), (429, 1), (502, 2)] {
            let node = FakeNode::refusing(status).await.args();
            let settings = || Err("no settings".to_owned());
            let report = Command { node }.examine(settings).await.unwrap();
            assert_eq!(report.code(), code, "{report}");
        }
    }
}
