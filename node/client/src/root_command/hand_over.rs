//! `nsn-node root hand-over`: makes a group root, once it has shown that it can sign.
//!
//! Everybody concerned runs the same command with their own key. It takes the steps that are due and that this
//! key can take: paying the members' fees, signing the trial call, and handing over.

use clap::Args;
use codec::Encode as _;
use nsn_runtime::{AccountId, Balance, EXISTENTIAL_DEPOSIT, ProxyType, RuntimeCall, UNIT};
use serde_json::json;

use super::{MemberArgs, words};
use crate::{
    Error, parse_account, print_line, print_remark,
    root::{
        Root, deposit,
        group::Group,
        proposal::{Details, Proposal, hash_of},
        rights::{Authorization, Proxy, proxies_of},
        sudo, sudo_as,
    },
    text::{count, units},
    tx::{Chain, Signer},
};

/// A member with less than this gets up to [`MAX_GIFT`], for fees and invitations.
const MIN_BALANCE: Balance = UNIT / 2;
const MAX_GIFT: Balance = 100 * UNIT;

/// What a single root key keeps, since its account may be a member or a validator.
const KEPT_BALANCE: Balance = 100 * UNIT;

/// Maximum number of lapsing calls whose deposits return. A stolen key could otherwise propose so many that
/// its own replacement fits no request.
const MAX_CANCELLED: usize = 16;

/// `root hand-over`.
#[derive(Debug, Args)]
pub struct HandOver {
    /// Addresses of all members of the new group, at least three, in any order.
    #[arg(value_name = "ADDRESS", value_parser = parse_account, required = true)]
    members: Vec<AccountId>,

    /// Number of members that must sign a call [default: more than half].
    #[arg(long, value_name = "NUMBER")]
    threshold: Option<u16>,

    #[command(flatten)]
    member: MemberArgs,
}

impl HandOver {
    pub(super) async fn run(&self) -> Result<(), Error> {
        let group = Group::new(self.members.clone(), self.threshold).map_err(Error::Usage)?;
        let (chain, signer) = self.member.connect().await?;
        let mut root = Root::read(&chain, self.member.node.json).await?;

        if root.account != group.account() {
            hand_over(&root, &group, &signer).await?;
        } else if root.group.is_some() {
            chain.require_current()?;
        } else {
            // The genesis or a wallet has made this multisig root.
            root.group = Some(group.clone());
            root.submit(&signer, sudo(group.record())).await?;
        }

        let json = json!({ "account": group.account(), "members": group.members, "threshold": group.threshold });
        self.member.node.print(json, format!("root is {}", group.describe()))
    }
}

async fn hand_over(root: &Root<'_>, group: &Group, signer: &Signer) -> Result<(), Error> {
    let is_member = group.members.contains(signer.account());
    if root.accepts(signer) || !is_member {
        root.check(signer)?;
        fund_members(root.chain, group, signer).await?;
    }
    if is_member {
        sign_trial(root, group, signer).await?;
    }

    let trial = read_trial(root, group).await?;
    let missing = missing_signatures(group, trial.as_ref());
    let Some(trial) = trial.filter(|_| missing == 0 && root.accepts(signer)) else {
        root.chain.require_current()?;
        if root.is_json {
            print_line(json!({ "waiting": true, "missing_signatures": missing }))?;
        }
        return Err(Error::Waiting(match missing {
            0 => "the new group has signed its trial call: now the present root runs this command"
                .to_owned(),
            _ => format!(
                "the new group's trial call waits for {}: its members run this command with their own keys",
                count(missing as u64, "signature")
            ),
        }));
    };

    let mut calls = vec![sudo(group.record()), sudo_as(&trial.proposer, trial.cancellation(group))];
    calls.extend(cancel_proposals(root, group).await?.into_iter().take(MAX_CANCELLED));
    calls.extend(move_property(root, &group.account()).await?);
    calls.push(set_key(group));
    if let Some(Authorization { hash, .. }) = Authorization::read(root.chain).await? {
        print_remark(format_args!(
            "warning: the runtime {hash:?} stays authorised; `nsn-node root withdraw` ends that"
        ));
    }
    root.submit(signer, pallet_utility::Call::batch_all { calls }.into()).await.map(drop)
}

async fn fund_members(chain: &Chain, group: &Group, payer: &Signer) -> Result<(), Error> {
    let balance = chain.account_info(payer.account()).await?.data.free;
    let value = (balance / 2 / group.members.len() as Balance).clamp(UNIT, MAX_GIFT) / UNIT * UNIT;

    let mut calls = Vec::new();
    for member in group.members.iter().filter(|member| *member != payer.account()) {
        if chain.account_info(member).await?.data.free < MIN_BALANCE {
            print_remark(format_args!("sending {} UNIT to {member}, for its fees", units(value)));
            calls.push(
                pallet_balances::Call::transfer_keep_alive { dest: member.clone().into(), value }
                    .into(),
            );
        }
    }

    if !calls.is_empty() {
        let amount = value * calls.len() as Balance;
        chain
            .submit_shared(payer, pallet_utility::Call::batch_all { calls }.into(), amount)
            .await?;
    }
    Ok(())
}

/// Hash of the call that a group signs before it takes over from `root`. The call does nothing.
fn trial_hash(root: &Root<'_>) -> [u8; 32] {
    hash_of(
        &frame_system::Call::remark { remark: ("nsn/root-trial/1", &root.account).encode() }.into(),
    )
}

pub(super) async fn read_trial(root: &Root<'_>, group: &Group) -> Result<Option<Proposal>, Error> {
    Proposal::read(root.chain, group, trial_hash(root), None).await
}

pub(super) fn missing_signatures(group: &Group, trial: Option<&Proposal>) -> usize {
    usize::from(group.threshold).saturating_sub(trial.map_or(0, |trial| trial.approvals.len()))
}

async fn sign_trial(root: &Root<'_>, group: &Group, member: &Signer) -> Result<(), Error> {
    let trial = read_trial(root, group).await?;
    let has_signed = trial.as_ref().is_some_and(|trial| trial.approvals.contains(member.account()));
    if has_signed || missing_signatures(group, trial.as_ref()) == 0 {
        return Ok(());
    }

    let amount = if trial.is_some() { 0 } else { deposit(group) };
    let call = group.approve_hash(member.account(), trial.map(|it| it.opened), trial_hash(root));
    root.chain.submit(member, call, amount).await.map(drop)
}

/// The calls that end the old group's other proposals, so that their deposits return.
async fn cancel_proposals(root: &Root<'_>, new: &Group) -> Result<Vec<RuntimeCall>, Error> {
    let Some(old) = &root.group else { return Ok(Vec::new()) };

    let mut calls = Vec::new();
    for proposal in Proposal::list(root.chain, old).await? {
        let Details { id, call } = proposal.details(root.chain).await?;
        if !call.as_ref().is_some_and(|call| words::steps(call).contains(&&set_key(new))) {
            let lines = words::describe(root.chain, call.as_ref()).await;
            print_remark(format_args!("the call {id} lapses: {}", lines.join("; ")));
            calls.push(sudo_as(&proposal.proposer, proposal.cancellation(old)));
        }
    }
    Ok(calls)
}

/// The calls that move root's UNIT and referees to another account.
async fn move_property(root: &Root<'_>, new: &AccountId) -> Result<Vec<RuntimeCall>, Error> {
    let (proxies, deposit) = proxies_of(root.chain, &root.account).await?;
    let mut calls = Vec::new();
    let mut appointments = Vec::new();
    for Proxy { delegate, proxy_type, delay } in proxies {
        if proxy_type != ProxyType::Referee {
            print_remark(format_args!(
                "the proxy {delegate} ({proxy_type:?}) will not act for the new root"
            ));
            continue;
        }
        calls.push(
            pallet_proxy::Call::remove_proxy {
                delegate: delegate.clone().into(),
                proxy_type,
                delay,
            }
            .into(),
        );
        appointments.push(sudo_as(
            new,
            pallet_proxy::Call::add_proxy { delegate: delegate.into(), proxy_type, delay }.into(),
        ));
    }

    let dest = new.clone().into();
    let free = root.chain.account_info(&root.account).await?.data.free;
    if root.group.is_some() {
        calls.push(pallet_balances::Call::transfer_all { dest, keep_alive: false }.into());
    } else {
        let value =
            (free.saturating_sub(KEPT_BALANCE) / UNIT * UNIT).max(deposit + EXISTENTIAL_DEPOSIT);
        print_remark(format_args!("moving {} UNIT to the group", units(value)));
        calls.push(pallet_balances::Call::transfer_keep_alive { dest, value }.into());
    }

    calls.extend(appointments);
    Ok(calls)
}

pub(super) fn set_key(group: &Group) -> RuntimeCall {
    pallet_sudo::Call::set_key { new: group.account().into() }.into()
}
