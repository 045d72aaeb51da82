//! `nsn-node network invite`: makes the token with which another machine joins.

use std::path::PathBuf;

use clap::Args;
use codec::Encode as _;
use jsonrpsee::rpc_params;
use nsn_base::input::parse_hex_array;
use nsn_primitives::site::{LinkKind, Sites};
use nsn_runtime::{AccountId, Balance, RuntimeCall};
use serde_json::json;

use super::{
    read_signer,
    token::{InvitationState, Token},
};
use crate::{
    Error,
    amount::parse_units,
    api::SpecificationPiece,
    parse_account, print_remark,
    root::{Root, sudo},
    rpc::ClientArgs,
    text::{escape, exact_units},
    tx::{Chain, Signer},
    validator::seats,
};

/// Least amount of an invitation, which has to pay the fee of its own use.
const MIN_UNITS: Balance = nsn_runtime::UNIT / 100;

/// `network invite`.
#[derive(Debug, Args)]
pub struct Invite {
    /// A name of your choice for the invitation. Using the name again prints the same token and
    /// pays nothing more [default: a new name].
    name: Option<String>,

    /// Amount that the invited account gets, in UNIT. A node needs 11 and a validator 12, plus 1
    /// for each 64 GiB of capacity.
    #[arg(long, value_name = "AMOUNT", default_value = "30", value_parser = parse_units)]
    units: Balance,

    /// Allow this account to become a validator with `network join --validator`. Needs the root
    /// account in --key-file.
    #[arg(long, value_name = "ADDRESS", value_parser = parse_account, conflicts_with = "take_back")]
    validator: Option<AccountId>,

    /// Cancel an unused invitation, and get its UNIT back.
    #[arg(long, requires = "name", conflicts_with = "units")]
    take_back: bool,

    /// Key file of the account that pays, or `-` for standard input.
    #[arg(long, value_name = "FILE")]
    key_file: PathBuf,

    #[command(flatten)]
    node: ClientArgs,
}

impl Invite {
    /// Prints the token, or takes the invitation back.
    ///
    /// # Errors
    /// If the node takes no new members, or the payment fails.
    pub async fn run(&self) -> Result<(), Error> {
        if self.units < MIN_UNITS {
            return Err(Error::Argument(format!(
                "--units is too low: {} UNIT. Give at least {}",
                exact_units(self.units),
                exact_units(MIN_UNITS)
            )));
        }
        let inviter = read_signer(&self.key_file)?;
        let chain = Chain::connect_to_change(&self.node.rpc_url, Some(&inviter)).await?;
        let name = self.name.clone().unwrap_or_else(|| hex::encode(rand::random::<[u8; 6]>()));
        let token = make_token(&chain, &inviter, &name).await?;
        let state = token.state(&chain).await?;
        if state != InvitationState::Unpaid {
            chain.require_current()?;
        }

        if self.take_back {
            if state != InvitationState::Open {
                return Err(Error::Argument(format!(
                    "this account has no unused invitation {name:?}"
                )));
            }
            token.redeem(&chain, inviter.account()).await?;
            return self
                .node
                .print(json!({ "name": name }), format!("the invitation {name:?} is taken back"));
        }

        if let Some(account) = &self.validator {
            self.approve(&chain, &inviter, account).await?;
        }

        match state {
            InvitationState::Unpaid => {
                let units = exact_units(self.units);
                self.remark(format!(
                    "paying {units} UNIT into the invitation {name:?}; keep its token secret"
                ));
                let dest = token.signer().account().clone().into();
                let call = pallet_balances::Call::transfer_keep_alive { dest, value: self.units };
                chain.submit_shared(&inviter, RuntimeCall::Balances(call), self.units).await?;
            }
            InvitationState::Open => {
                self.remark(format!("the invitation {name:?} is paid already"))
            }
            InvitationState::Used => {
                self.remark(format!(
                    "the invitation {name:?} was used; another name makes a new one"
                ));
            }
        }
        let token = token.to_string();
        let json = json!({ "name": name, "token": token, "used": state == InvitationState::Used });
        self.node.print(json, escape(&token))
    }

    /// The approval is on the chain and names the account, so a stolen token gets no seat.
    async fn approve(
        &self,
        chain: &Chain,
        signer: &Signer,
        account: &AccountId,
    ) -> Result<(), Error> {
        if seats::listed(chain).await?.contains(account) {
            self.remark(format!("{account} is a validator already"));
            return Ok(());
        }

        if !seats::is_approved(chain, account).await? {
            let root = Root::read(chain, self.node.json).await?;
            let call = pallet_validators::Call::approve { account: account.clone() };
            let approved = root.propose(signer, sudo(call)).await;
            approved.map_err(|error| {
                error.with_next_step("afterwards the proposer repeats this command for the token")
            })?;
        }
        self.remark(format!(
            "{account} may become a validator by `nsn-node network join --validator`"
        ));
        Ok(())
    }

    fn remark(&self, line: String) {
        if !self.node.json {
            print_remark(line);
        }
    }
}

/// The token follows from the inviter's secret, so an interrupted command loses no money.
async fn make_token(chain: &Chain, inviter: &Signer, name: &str) -> Result<Token, Error> {
    let rpc = chain.rpc();
    let piece: SpecificationPiece =
        rpc.call_recent("network_v1_specification", rpc_params![0]).await?;
    let hash = parse_hex_array(&piece.hash)
        .map_err(|error| Error::Argument(format!("the node's answer: {error}")))?;

    let asked =
        rpc.url().starts_with("https://").then(|| rpc.url().trim_end_matches('/').to_owned());
    let site = Sites { asked, own: piece.url, ..Sites::default() }.choose(LinkKind::Invitation);
    let host = site.as_deref().and_then(|url| url.strip_prefix("https://")).ok_or_else(|| {
        Error::Argument("the node has no HTTPS address at which another machine could join: `nsn-node doctor` says why".into())
    })?;
    let seed = inviter.derive_secret(&("nsn/invitation/1", chain.genesis(), name).encode());
    Ok(Token { host: host.trim_end_matches('/').to_owned(), hash, seed })
}
