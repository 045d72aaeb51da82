//! Checks of registered films: their copies, the end of their rent, the money of the upload worker, and the pay of a
//! storage node. None of them is a problem, since this node need not be the cause.
//! The node itself reports films that lack copies.

use nsn_overview::Overview;
use nsn_runtime::catalogue::Earnings;
use serde_json::json;

use crate::{
    catalogue::renewal_advice,
    doctor::{
        query::Answers,
        report::{Finding, Verdict},
    },
    text::units,
    upload::funds::{Funds, RESERVED_WEEKS},
};

/// Unpaid audit windows of a week that are normal: this many, for a restart, or one in [`NORMAL_SHARE`].
const NORMAL_UNPAID: u32 = 3;
const NORMAL_SHARE: u32 = 10;

pub(super) fn findings(answers: &Answers) -> impl Iterator<Item = Finding> {
    let network = answers.network.received();
    let worker = answers.worker_funds.as_ref().and_then(worker_balance);
    [network.and_then(copies), network.and_then(rent), worker, answers.earnings.and_then(pay)]
        .into_iter()
        .flatten()
}

fn copies(network: &Overview) -> Option<Finding> {
    let missing = &network.missing_copies;
    let details = network.copies_text();
    let verdict = match &details {
        // A chain before its first block has no films.
        _ if missing.is_incomplete && network.block > 0 => Verdict::Unknown,
        Some(_) => Verdict::Note,
        None => return None,
    };

    let says = format!("{missing}. {}", details.unwrap_or_default());
    Some(Finding::new("copies", verdict, says.trim_end()).facts(json!(missing)))
}

fn rent(network: &Overview) -> Option<Finding> {
    let finding = Finding::new("rent_ending", Verdict::Warning, network.rent_text()?);
    Some(finding.advise(renewal_advice(network)).facts(json!(network.ending_rent)))
}

fn worker_balance(
    Funds { account, balance, renewals, deposits, reserve }: &Funds,
) -> Option<Finding> {
    let needed = renewals.saturating_add(*deposits).saturating_add(*reserve);
    (*balance < needed).then(|| {
        let [balance, renewals, needed] = [*balance, *renewals, needed].map(units);
        let says = format!(
            "The upload worker has {balance} UNIT. It needs {renewals} for the renewals of the next {RESERVED_WEEKS} weeks, and registers no film until it has more than {needed}."
        );
        Finding::new("worker_balance", Verdict::Warning, says)
            .advise(format!("send UNIT to {account}"))
            .facts(json!({ "account": account.to_string(), "balance": balance, "renewals": renewals, "needed": needed }))
    })
}

fn pay(Earnings { delivered, windows, .. }: Earnings) -> Option<Finding> {
    let unpaid = windows.saturating_sub(delivered);
    (unpaid > NORMAL_UNPAID.max(windows / NORMAL_SHARE)).then(|| {
        let says = format!("This storage node was not paid for {unpaid} of this week's {windows} audit windows.");
        Finding::new("unpaid_windows", Verdict::Warning, says)
            .advise("that is normal for the time before its first film; otherwise `nsn-node storage status` shows what it lacks, and if it lacks only undelivered films, update the validators")
            .facts(json!({ "delivered": delivered, "windows": windows }))
    })
}
