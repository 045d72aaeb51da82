//! `nsn-node network status`: all nodes in one table.

use clap::Args;
use nsn_overview::{Account, Copies, Node, Overview, age, short};
use serde_json::json;

use crate::{
    Error,
    catalogue::renewal_advice,
    overview::read_overview,
    print_remark,
    rpc::ClientArgs,
    text::{align, count, escape},
};

const HEADINGS: [&str; 10] = [
    "REGION", "NODE", "ACCOUNT", "ROLES", "STATE", "LOAD", "AUDITS", "SEEDER", "PARTNER", "ADDRESS",
];

/// `network status`.
#[derive(Debug, Args)]
pub struct Status {
    /// Also list the last changes of each account's scores, with their reasons.
    #[arg(long)]
    history: bool,
    #[command(flatten)]
    node: ClientArgs,
}

impl Status {
    /// Prints the overview.
    ///
    /// # Errors
    /// If the node does not answer, a film lacks copies, or that is unknown on a halted chain.
    pub async fn run(&self) -> Result<(), Error> {
        let overview = read_overview(&self.node.rpc()?).await?;
        if let Some(halt) = overview.halt_text() {
            print_remark(format_args!("{halt} `nsn-node doctor` on a validator says why."));
        }

        let lines = [table(&overview), changes(&overview, self.history), summary(&overview)];
        let lines: Vec<_> = lines.iter().flatten().map(|line| escape(line)).collect();
        self.node.print(json!(overview), lines.join("\n"))?;

        if let Some(text) = overview.copies_text() {
            print_remark(text);
        }
        if let Some(text) = overview.rent_text() {
            print_remark(format_args!(
                "warning: {text} To keep them, {}.",
                escape(&renewal_advice(&overview))
            ));
        }

        // A chain before its first block has no films.
        let has_halted = overview.halt.is_some_and(|halt| halt.since_ms.is_some());
        match &overview.missing_copies {
            missing if missing.count == 0 && missing.is_incomplete && has_halted => {
                Err(Error::Argument(format!("{missing}: ask again in a minute")))
            }
            missing if missing.count == 0 => Ok(()),
            missing => Err(Error::Argument(format!(
                "{missing}: start the storage nodes that are down, or add one of another account; `nsn-node content nodes ID` shows which ones lack a film, and a lost film needs its file again"
            ))),
        }
    }
}

fn table(overview: &Overview) -> Vec<String> {
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".into());
    let of_node = |node: &Node| {
        vec![
            or_dash(node.region.clone()),
            node.short_id(),
            short(&node.account),
            node.roles_text(),
            node.state_text(overview.made_ms),
            or_dash(node.load_percent().map(|load| format!("{load} %"))),
            node.audits.to_string(),
            overview.seeder_score(node).to_string(),
            or_dash(node.is_partner.then(|| node.https_checks.to_string())),
            or_dash(node.shown_url().cloned()),
        ]
    };
    let of_validator = |account: &String| {
        ["-", "-", &short(account), "validator", "no bound node"].map(str::to_owned).to_vec()
    };

    let mut rows = vec![HEADINGS.map(str::to_owned).to_vec()];
    rows.extend(overview.by_region().into_iter().map(of_node));
    rows.extend(overview.unlisted_validators().into_iter().map(of_validator));
    align(&rows)
}

/// The losses that were not regained, or else all changes.
fn changes(overview: &Overview, lists_all: bool) -> Vec<String> {
    let now_ms = overview.made_ms;
    let mut lines = vec![String::new()];
    for (address, Account { seeder, validator, director, changes }) in &overview.accounts {
        if lists_all {
            lines.push(format!(
                "{address}: seeder {seeder}, validator {validator}, director {director}"
            ));
            lines.extend(
                changes.0.iter().map(|it| format!("  {} ago: {it}", age(it.at_ms, now_ms))),
            );
        } else if let Some(loss) = changes.open_loss(now_ms) {
            lines.push(format!("{} {} ago: {loss}", short(address), age(loss.at_ms, now_ms)));
        }
    }
    lines
}

fn summary(overview: &Overview) -> Vec<String> {
    let film = |Copies { content_id, title, available, paid, .. }: &Copies| {
        format!("{available} of {paid} copies: {content_id} {title}")
    };
    let mut lines: Vec<_> = overview.missing_copies.worst.iter().map(film).collect();

    let unlisted = overview.bound.saturating_sub(overview.nodes.len());
    if unlisted > 0 {
        lines.push(format!("The table leaves out {}.", count(unlisted as u64, "bound node")));
    }
    lines.extend(overview.closed_ports_texts());
    lines.extend(overview.votes_text());
    lines.push(format!("{}. {}", overview.missing_copies, overview.finality_text()));
    lines
}
