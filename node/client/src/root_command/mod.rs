//! `nsn-node root`: shares root among several people, and shows and approves their calls.

mod approve;
mod hand_over;
mod show;
mod withdraw;
mod words;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use nsn_runtime::{AccountId, Address, Balance, ProxyType, RuntimeCall};
use serde_json::{Value, json};

use crate::{
    ClientArgs, Error,
    amount::parse_units,
    parse_account, print_remark,
    root::{
        Root,
        proposal::{Details, Proposal},
        rights::proxies_of,
    },
    submission::report_inclusion,
    text::exact_units,
    tx::{Chain, Included, Signer},
};

/// Version of the first runtime with referees.
const REFEREE_VERSION: u32 = 8;

/// Subcommands of `nsn-node root`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show who root is, the rights that it has granted, and the calls that wait for approvals.
    Show(ClientArgs),

    /// Approve a waiting call. The last approval executes it.
    ///
    /// Read the call first, with `root show`. The command checks it again before it signs, and
    /// refuses a call that would stop blocks or finality.
    Approve(approve::Approve),

    /// Cancel a waiting call that you have proposed.
    Cancel(approve::Choice),

    /// Make a group of accounts root, or change its members.
    ///
    /// Root runs the command, which gives the members UNIT for their fees. Then members run it with
    /// their own keys, which signs a trial call. Then root runs it again, and its UNIT and referees
    /// move to the group. The exit status is 4 until all of that is done.
    HandOver(hand_over::HandOver),

    /// Send UNIT from root's account.
    ///
    /// While an equal payment waits for approvals, the command approves that one. Afterwards it proposes a
    /// further payment, with a new id.
    Send(Payment),

    /// Appoint a referee: an account that may change director scores, within limits.
    Referee(Referee),

    /// Withdraw a right that `root show` lists: an authorised runtime, or a proxy.
    Withdraw(withdraw::Withdraw),
}

/// The key of a person, and the node.
#[derive(Debug, Args)]
struct MemberArgs {
    /// Key file of your own account.
    #[arg(long, value_name = "FILE")]
    key_file: PathBuf,

    #[command(flatten)]
    node: ClientArgs,
}

/// `root send`.
#[derive(Debug, Args)]
pub struct Payment {
    /// Address of the recipient.
    #[arg(value_name = "ADDRESS", value_parser = parse_account)]
    to: AccountId,

    /// Amount in UNIT.
    #[arg(value_parser = parse_units)]
    amount: Balance,

    #[command(flatten)]
    member: MemberArgs,
}

/// `root referee`.
#[derive(Debug, Args)]
pub struct Referee {
    /// Address of the referee's account.
    #[arg(value_name = "ADDRESS", value_parser = parse_account)]
    account: AccountId,

    /// Dismiss the referee.
    #[arg(long)]
    undo: bool,

    #[command(flatten)]
    member: MemberArgs,
}

impl Command {
    pub(crate) async fn run(&self) -> Result<(), Error> {
        match self {
            Self::Show(node) => show::run(node).await,
            Self::Approve(command) => command.run().await,
            Self::Cancel(choice) => choice.cancel().await,
            Self::HandOver(command) => command.run().await,
            Self::Send(command) => command.run().await,
            Self::Referee(command) => command.run().await,
            Self::Withdraw(command) => command.run().await,
        }
    }
}

impl MemberArgs {
    async fn connect(&self) -> Result<(Chain, Signer), Error> {
        let signer = Signer::from_file(&self.key_file)?;
        let chain = Chain::connect_to_change(&self.node.rpc_url, Some(&signer)).await?;
        // The calls inside a multisig's call are encoded as the NSN runtime has them.
        chain.require_nsn()?;
        Ok((chain, signer))
    }

    fn report(
        &self,
        included: Included,
        done: &str,
        fields: Vec<(&'static str, Value)>,
    ) -> Result<(), Error> {
        report_inclusion(self.node.json, included, done, fields)
    }
}

impl Payment {
    async fn run(&self) -> Result<(), Error> {
        let Self { to, amount, member } = self;
        let (chain, signer) = member.connect().await?;
        let root = Root::read(&chain, member.node.json).await?;
        chain.check_balance(&root.account, *amount, 0).await?;

        let call =
            pallet_balances::Call::transfer_keep_alive { dest: to.clone().into(), value: *amount };
        let included = root.submit(&signer, call.into()).await?;
        let done = format!("root has sent {} UNIT to {to}", exact_units(*amount));
        member.report(included, &done, vec![("to", json!(to))])
    }
}

impl Referee {
    async fn run(&self) -> Result<(), Error> {
        let Self { account, undo, member } = self;
        let (chain, signer) = member.connect().await?;
        if chain.predates(REFEREE_VERSION) {
            return Err(Error::Argument(
                "the chain's runtime has no referees: replace it with `nsn-node chain upgrade`"
                    .into(),
            ));
        }

        let root = Root::read(&chain, member.node.json).await?;
        let (proxies, _) = proxies_of(&chain, &root.account).await?;
        let proxy_type = ProxyType::Referee;
        let known =
            proxies.iter().find(|it| it.delegate == *account && it.proxy_type == proxy_type);

        let delegate = account.clone().into();
        let done = format!("{account} is {} referee", if *undo { "no" } else { "a" });
        let fields = vec![("account", json!(account)), ("referee", json!(!undo))];
        let call = match (known, undo) {
            (None, false) => pallet_proxy::Call::add_proxy { delegate, proxy_type, delay: 0 },
            (Some(known), true) => {
                pallet_proxy::Call::remove_proxy { delegate, proxy_type, delay: known.delay }
            }
            _ => {
                chain.require_current()?;
                warn_of_proposals(&root, account).await?;
                return member.node.print(Value::from_iter(fields), done);
            }
        };
        member.report(root.submit(&signer, RuntimeCall::Proxy(call)).await?, &done, fields)
    }
}

/// Names the waiting calls that would appoint or dismiss a proxy.
async fn warn_of_proposals(root: &Root<'_>, proxy: &AccountId) -> Result<(), Error> {
    let Some(group) = &root.group else { return Ok(()) };

    for proposal in Proposal::list(root.chain, group).await? {
        let Details { id, call } = proposal.details(root.chain).await?;
        let is_concerned = call.iter().flat_map(words::steps).any(|step| {
            matches!(step, RuntimeCall::Proxy(
                pallet_proxy::Call::add_proxy { delegate: Address::Id(delegate), .. }
                | pallet_proxy::Call::remove_proxy { delegate: Address::Id(delegate), .. }
            ) if delegate == proxy)
        });
        if is_concerned {
            let steps = words::describe(root.chain, call.as_ref()).await.join("; ");
            print_remark(format_args!(
                "warning: the call {id} waits, and would {steps}; its proposer can end it with `nsn-node root cancel`"
            ));
        }
    }
    Ok(())
}
