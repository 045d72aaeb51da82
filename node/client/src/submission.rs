//! Gets a command's call signed, by a key file or by a wallet, and reports what became of it.

use std::path::PathBuf;

use clap::Args;
use nsn_runtime::{AccountId, Balance, RuntimeCall};
use serde_json::{Value, json};

use super::{
    Error, parse_account, print_line, print_remark,
    root::{Root, sudo},
    rpc::ClientArgs,
    tx::{Chain, Included, Signer},
};

/// Arguments that say how the call is signed.
#[derive(Debug, Args)]
pub(super) struct SignArgs {
    /// Key file of the account that signs: a file from `key generate --file`, or a file with the
    /// secret phrase.
    #[arg(long, value_name = "FILE", required_unless_present = "print_call")]
    key_file: Option<PathBuf>,

    /// Send nothing, and print the call in hexadecimal for you to sign with a wallet. In
    /// polkadot.js Apps, paste it under Developer, Extrinsics, Decode.
    #[arg(long, conflicts_with = "key_file")]
    print_call: bool,

    #[command(flatten)]
    node: ClientArgs,
}

/// Arguments for a call that is valid only from one account.
#[derive(Debug, Args)]
pub(super) struct OwnerArgs {
    /// With --print-call: the address of the account that will sign.
    #[arg(
        long = "account-address",
        visible_alias = "account",
        value_name = "ADDRESS",
        value_parser = parse_account,
        conflicts_with = "key_file"
    )]
    account: Option<AccountId>,

    #[command(flatten)]
    sign: SignArgs,
}

/// A chain, and the signer of calls for it.
pub(super) struct Session {
    pub(super) chain: Chain,
    /// `None`: a wallet.
    pub(super) signer: Option<Signer>,
    pub(super) json: bool,
}

/// A call, and what to say about it.
pub(super) struct Submission {
    pub(super) call: RuntimeCall,
    /// What the call holds or sends.
    pub(super) amount: Balance,
    /// Printed when the call is done.
    pub(super) done: String,
    /// Fields of the JSON output.
    pub(super) fields: Vec<(&'static str, Value)>,
}

/// On whose behalf a call is made.
enum Origin {
    Signer,
    /// The signer, and simultaneous commands want the call only once between them.
    SignerOnce,
    Root,
}

impl SignArgs {
    /// Reads the key file and connects to the node.
    pub(super) async fn connect(&self) -> Result<Session, Error> {
        let signer = self.key_file.as_deref().map(Signer::from_file).transpose()?;
        let url = &self.node.rpc_url;
        let chain = match &signer {
            Some(signer) => Chain::connect_to_change(url, Some(signer)).await?,
            None => Chain::connect(url).await?,
        };
        Ok(Session { chain, signer, json: self.node.json })
    }
}

impl OwnerArgs {
    /// Like [`SignArgs::connect`]; also returns the account that signs.
    pub(super) async fn connect(&self) -> Result<(Session, AccountId), Error> {
        let session = self.sign.connect().await?;
        let account = session.signer.as_ref().map(Signer::account).or(self.account.as_ref());
        let account = account.ok_or_else(|| {
            Error::Argument("the signing account is unknown: name it with --account-address".into())
        })?;
        let account = account.clone();
        Ok((session, account))
    }
}

impl Session {
    /// Prints a line for people, unless JSON is wanted.
    pub(super) fn remark(&self, line: &str) {
        if !self.json {
            print_remark(line);
        }
    }

    /// Signs and submits the call, or prints it for a wallet.
    pub(super) async fn submit(&self, submission: Submission) -> Result<(), Error> {
        self.send(submission, Origin::Signer).await
    }

    /// Like [`Self::submit`], for a payment that simultaneous commands want only once between them.
    pub(super) async fn submit_shared(&self, submission: Submission) -> Result<(), Error> {
        self.send(submission, Origin::SignerOnce).await
    }

    /// Prints the result of a command that has needed no call. Fails if the node is not current.
    pub(super) fn report(
        &self,
        text: &str,
        fields: Vec<(&'static str, Value)>,
    ) -> Result<(), Error> {
        self.chain.require_current()?;
        Ok(if self.json { print_line(Value::from_iter(fields)) } else { print_line(text) }?)
    }

    async fn send(&self, submission: Submission, origin: Origin) -> Result<(), Error> {
        let Submission { call, amount, done, mut fields } = submission;
        let Some(signer) = &self.signer else {
            let call = format!("0x{}", hex::encode(self.chain.encode(&call).await?));
            if !self.json {
                return Ok(print_line(call)?);
            }
            fields.push(("call", call.into()));
            return Ok(print_line(Value::from_iter(fields))?);
        };
        self.remark(&format!(
                "signing for the chain {:?}, and waiting until the call is finalised, which usually takes 10 seconds; it may take effect even if you stop this command",
                self.chain.name()
            ));
        let included = match origin {
            Origin::Signer => self.chain.submit(signer, call, amount).await?,
            Origin::SignerOnce => self.chain.submit_shared(signer, call, amount).await?,
            Origin::Root => Root::read(&self.chain, self.json).await?.submit(signer, call).await?,
        };
        report_inclusion(self.json, included, &done, fields)
    }
}

/// Prints that a call was executed: `done`, or `fields` as JSON.
pub(super) fn report_inclusion(
    is_json: bool,
    included: Included,
    done: &str,
    mut fields: Vec<(&'static str, Value)>,
) -> Result<(), Error> {
    let Included { block, number, is_finalized, .. } = included;
    included.remark_unless_finalized();
    if !is_json {
        return Ok(print_line(format_args!("{done} (block {number})"))?);
    }
    fields.extend([
        ("block", json!(block)),
        ("number", json!(number)),
        ("finalized", json!(is_finalized)),
    ]);
    Ok(print_line(Value::from_iter(fields))?)
}

/// Submits a call as root.
pub(super) async fn as_root(
    session: &Session,
    call: RuntimeCall,
    done: String,
    fields: Vec<(&'static str, Value)>,
) -> Result<(), Error> {
    session.send(Submission { call: sudo(call), amount: 0, done, fields }, Origin::Root).await
}
