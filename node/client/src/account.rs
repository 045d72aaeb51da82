//! `nsn-node account`: sends UNIT, so that a new operator can pay the deposits, and shows what is left.

mod deposits;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use nsn_runtime::{AccountId, Balance, RuntimeCall};
use serde_json::json;
use sp_core::crypto::Ss58Codec as _;

use self::deposits::Deposits;
use super::{
    Error,
    amount::parse_units,
    parse_account, print_line,
    rpc::ClientArgs,
    submission::{SignArgs, Submission},
    text::{count, exact_units, units_left},
    tx::{Chain, Signer},
};

/// Subcommands of `nsn-node account`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Send UNIT to an account.
    Send(Send),

    /// Show an account's balance, deposits and pending transactions.
    ///
    /// With --json, amounts are strings, in 10^-12 UNIT.
    Balance(Account),
}

/// `account send`.
#[derive(Debug, Args)]
pub struct Send {
    /// Address of the receiving account.
    #[arg(value_name = "ADDRESS", value_parser = parse_account)]
    account: AccountId,

    /// Amount in UNIT, such as 12 or 2.5.
    #[arg(value_name = "AMOUNT", value_parser = parse_units)]
    units: Balance,

    #[command(flatten)]
    sign: SignArgs,
}

/// `account balance`.
#[derive(Debug, Args)]
pub struct Account {
    /// Address of the account.
    #[arg(value_name = "ADDRESS", value_parser = parse_account, required_unless_present = "key_file")]
    account: Option<AccountId>,

    /// Show the account of this key file, instead of an address.
    #[arg(long, value_name = "FILE", conflicts_with = "account")]
    key_file: Option<PathBuf>,

    /// Leave out the lines about deposits.
    #[arg(long, conflicts_with = "json")]
    no_deposits: bool,

    #[command(flatten)]
    node: ClientArgs,
}

impl Command {
    pub(crate) async fn run(&self) -> Result<(), Error> {
        match self {
            Self::Send(command) => command.run().await,
            Self::Balance(command) => command.run().await,
        }
    }
}

impl Send {
    async fn run(&self) -> Result<(), Error> {
        let Self { account, units, sign } = self;
        let address = account.to_ss58check();
        let dest = account.clone().into();
        let transfer = pallet_balances::Call::transfer_keep_alive { dest, value: *units };
        let submission = Submission {
            call: RuntimeCall::Balances(transfer),
            amount: *units,
            done: format!("{address} has got {} UNIT", exact_units(*units)),
            fields: vec![("account", json!(address))],
        };
        sign.connect().await?.submit(submission).await
    }
}

impl Account {
    async fn run(&self) -> Result<(), Error> {
        let signer = self.key_file.as_deref().map(Signer::from_file).transpose()?;
        let account = signer.as_ref().map(Signer::account).or(self.account.as_ref());
        let account = account.ok_or_else(|| Error::Argument("name the account".into()))?;
        let chain = Chain::connect(&self.node.rpc_url).await?;
        let (free, waiting) = chain.account(account).await?;

        if self.node.json {
            let deposits = Deposits::read(&chain, account).await?;
            let account = account.to_ss58check();
            let free = free.to_string();
            return Ok(print_line(
                json!({ "account": account, "free": free, "waiting": waiting, "deposits": deposits.to_json() }),
            )?);
        }

        let deposits = match self.no_deposits {
            true => None,
            false => Some(Deposits::read(&chain, account).await?),
        };
        print_line(format_args!("{} UNIT", units_left(free)))?;
        if waiting > 0 {
            let waiting = count(waiting as u64, "transaction");
            print_line(format_args!("{waiting} in the node's pool may still take effect"))?;
        }
        for line in deposits.iter().flat_map(Deposits::lines) {
            print_line(line)?;
        }
        Ok(())
    }
}
