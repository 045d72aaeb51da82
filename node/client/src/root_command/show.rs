//! `nsn-node root show`: who root is, what it has granted, and which of its calls wait.

use frame_support::storage::StoragePrefixedMap as _;
use nsn_runtime::{AccountId, ProxyType, Runtime};
use serde_json::json;

use super::words;
use crate::{
    ClientArgs, Error,
    root::{
        Root,
        proposal::{Details, Proposal},
        rights::{Authorization, Grant, Grants},
    },
    text::{count, units_left},
    tx::Chain,
};

pub(super) async fn run(node: &ClientArgs) -> Result<(), Error> {
    let chain = Chain::connect(&node.rpc_url).await?;
    let root = Root::read(&chain, false).await?;
    let balance = chain.account_info(&root.account).await?.data.free;

    let authorization = Authorization::read(&chain).await?;
    let grants = Grants::read(&root).await?;
    let (referees, proxies): (Vec<_>, Vec<_>) = grants
        .all
        .iter()
        .partition(|it| it.account == root.account && it.proxy.proxy_type == ProxyType::Referee);
    let referees: Vec<_> = referees.into_iter().map(|it| &it.proxy.delegate).collect();
    let invited =
        chain.rpc().key_endings(&pallet_validators::Approved::<Runtime>::final_prefix()).await?;
    let invited: Vec<_> = invited.into_iter().map(AccountId::from).collect();

    let mut lines = vec![format!("root is {}", root.describe())];
    lines.push(format!("its account {} has {} UNIT", root.account, units_left(balance)));
    lines.extend(referees.iter().map(|account| format!("{account} is a referee")));
    lines.extend(invited.iter().map(|account| format!("{account} may become a validator")));
    lines.extend(proxies.iter().map(|grant| describe_proxy(&root, grant)));
    if !grants.is_complete {
        lines.push("there are further proxies of these proxies: withdraw these first".into());
    }
    lines.extend(authorization.iter().map(describe_runtime));
    if authorization.is_some() || !proxies.is_empty() {
        lines.push(
            "withdraw a right with `nsn-node root withdraw HASH|ADDRESS --key-file FILE`".into(),
        );
    }

    let mut waiting = Vec::new();
    if let Some(group) = &root.group {
        for proposal in Proposal::list(&chain, group).await? {
            let Details { id, call } = proposal.details(&chain).await?;
            let steps = words::describe(&chain, call.as_ref()).await;
            let unique_id = proposal.unique_id();
            let Proposal { proposer, approvals, opened, .. } = proposal;

            lines.push(format!(
                "\ncall {id}, proposed by {proposer} in block {}, has {} of {} approvals:",
                opened.height,
                approvals.len(),
                group.threshold
            ));
            lines.extend(steps.iter().map(|step| format!("  {step}")));
            if id != unique_id {
                lines.push(format!(
                    "0.4.0 or a wallet has proposed it, so an equal call may get its id again; only this one has the id {unique_id}"
                ));
            }
            waiting.push(json!({ "id": id, "unique_id": unique_id, "proposer": proposer, "approvals": approvals, "number": opened.height, "steps": steps }));
        }
        let advice = "\napprove a call with `nsn-node root approve ID --key-file FILE`";
        lines.push(if waiting.is_empty() { "no call waits" } else { advice }.to_owned());
    }

    let json = json!({
        "account": root.account,
        "members": root.group.as_ref().map(|group| &group.members),
        "threshold": root.group.as_ref().map(|group| group.threshold),
        "balance": balance.to_string(),
        "referees": referees,
        "approved_validators": invited,
        "proxies": proxies.iter().map(|Grant { account, proxy }| json!({
            "account": proxy.delegate, "for": account, "type": format!("{:?}", proxy.proxy_type), "delay": proxy.delay,
        })).collect::<Vec<_>>(),
        "proxies_complete": grants.is_complete,
        "authorized_runtime": authorization.map(|it| json!({ "hash": it.hash, "checks_version": it.checks_version })),
        "calls": waiting,
    });
    node.print(json, lines.join("\n"))
}

fn describe_proxy(root: &Root<'_>, Grant { account, proxy }: &Grant) -> String {
    let is_member = root.group.as_ref().is_some_and(|group| group.members.contains(account));
    let right = match proxy.proxy_type {
        ProxyType::Any if *account == root.account => "may act as root, alone".to_owned(),
        ProxyType::Any if is_member => format!("may sign for the member {account}"),
        ProxyType::Any => format!("may sign for the proxy {account}"),
        ProxyType::Operator | ProxyType::Referee => {
            "may make some calls of root's account".to_owned()
        }
    };
    let delay = match proxy.delay {
        0 => String::new(),
        blocks => {
            format!(", which has to announce a call {} before", count(blocks.into(), "block"))
        }
    };
    format!("{} {right} (a proxy of the type {:?}{delay})", proxy.delegate, proxy.proxy_type)
}

fn describe_runtime(Authorization { hash, checks_version }: &Authorization) -> String {
    let version = if *checks_version { "" } else { ", whatever its version" };
    format!("the runtime {hash:?} is authorised: anybody who has the file can install it{version}")
}
