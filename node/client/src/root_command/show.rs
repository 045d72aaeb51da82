//! `nsn-node root show`: who root is, what it has granted, and which of its calls wait.

use frame_support::storage::StoragePrefixedMap as _;
use nsn_runtime::{AccountId, ProxyType, Runtime};
use serde_json::json;

use super::{hand_over::proxies_of, words};
use crate::{
    ClientArgs, Error,
    root::{Root, proposal::Proposal},
    text::units_left,
    tx::Chain,
};

pub(super) async fn run(node: &ClientArgs) -> Result<(), Error> {
    let chain = Chain::connect(&node.rpc_url).await?;
    let root = Root::read(&chain, false).await?;
    let balance = chain.account_info(&root.account).await?.data.free;

    let (proxies, _) = proxies_of(&chain, &root.account).await?;
    let referees = proxies.into_iter().filter(|proxy| proxy.proxy_type == ProxyType::Referee);
    let referees: Vec<_> = referees.map(|proxy| proxy.delegate).collect();
    let invited =
        chain.rpc().key_endings(&pallet_validators::Approved::<Runtime>::final_prefix()).await?;
    let invited: Vec<_> = invited.into_iter().map(AccountId::from).collect();

    let mut lines = vec![format!("root is {}", root.describe())];
    lines.push(format!("its account {} has {} UNIT", root.account, units_left(balance)));
    lines.extend(referees.iter().map(|account| format!("{account} is a referee")));
    lines.extend(invited.iter().map(|account| format!("{account} may become a validator")));

    let mut waiting = Vec::new();
    if let Some(group) = &root.group {
        for proposal in Proposal::list(&chain, group).await? {
            let steps = words::describe(&chain, proposal.call(&chain).await?.as_ref()).await;
            let id = proposal.id();
            let Proposal { proposer, approvals, opened, .. } = proposal;

            lines.push(format!(
                "\ncall {id}, proposed by {proposer} in block {}, has {} of {} approvals:",
                opened.height,
                approvals.len(),
                group.threshold
            ));
            lines.extend(steps.iter().map(|step| format!("  {step}")));
            waiting.push(json!({ "id": id, "proposer": proposer, "approvals": approvals, "number": opened.height, "steps": steps }));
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
        "calls": waiting,
    });
    node.print(json, lines.join("\n"))
}
