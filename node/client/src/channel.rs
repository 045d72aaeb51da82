//! `nsn-node channel`: the name, picture and live key of an account.

use clap::{Args, Subcommand};
use nsn_runtime::{
    AccountId, Balance, RuntimeCall,
    catalogue::{Channel, Profile},
};
use serde_json::json;

use super::{
    Error,
    content::{GivenId, parse_title},
    parse_account,
    rpc::ClientArgs,
    submission::{OwnerArgs, SignArgs, Submission, as_root},
    text::escape,
    tx::Chain,
};

/// Version of the first runtime with channels.
const FIRST_VERSION: u32 = 5;

/// Subcommands of `nsn-node channel`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create or change your channel.
    ///
    /// You pay a deposit, and get it back when you remove the channel.
    Set(Set),
    /// Show the channel of an account.
    Show(Show),
    /// Delete your channel, and get its deposit back.
    Remove(Remove),
    /// Bar a channel, so that no node carries its streams. Needs the root account.
    Bar(Bar),
}

/// `channel set`.
#[derive(Debug, Args)]
pub struct Set {
    /// Name of the channel, at most 64 bytes. Required for a new channel.
    #[arg(long, value_name = "TEXT", value_parser = parse_title)]
    name: Option<String>,

    /// Link or full content id of a published picture, which is shown while there is no stream.
    #[arg(long, value_name = "ID")]
    picture: Option<GivenId>,

    /// Revoke the live key, for example after it was stolen. `nsn-node live --account-key-file
    /// FILE` sets a new key.
    #[arg(long)]
    revoke_key: bool,

    #[command(flatten)]
    owner: OwnerArgs,
}

/// `channel show`.
#[derive(Debug, Args)]
pub struct Show {
    /// Address of the channel's account.
    #[arg(value_name = "ADDRESS", value_parser = parse_account)]
    account: AccountId,

    #[command(flatten)]
    node: ClientArgs,
}

/// `channel remove`.
#[derive(Debug, Args)]
pub struct Remove {
    #[command(flatten)]
    sign: SignArgs,
}

/// `channel bar`.
#[derive(Debug, Args)]
pub struct Bar {
    /// Address of the channel's account.
    #[arg(value_name = "ADDRESS", value_parser = parse_account)]
    account: AccountId,

    /// Allow the channel again.
    #[arg(long)]
    undo: bool,

    #[command(flatten)]
    sign: SignArgs,
}

impl Command {
    pub(crate) async fn run(&self) -> Result<(), Error> {
        let submission =
            |(call, amount), done| Submission { call, amount, done, fields: Vec::new() };
        match self {
            Self::Set(Set { name, picture, revoke_key, owner }) => {
                let (session, account) = owner.connect().await?;
                let known = read(&session.chain, &account).await?.map(|it| it.profile);
                let name =
                    name.clone().map(Into::into).or_else(|| Some(known.as_ref()?.name.clone()));
                let picture = match picture {
                    Some(given) => Some(given.whole(session.chain.rpc()).await?.0.0),
                    None => known.as_ref().and_then(|it| it.picture),
                };

                let profile = Profile {
                    name: name.ok_or_else(|| {
                        Error::Argument(
                            "the account has no channel yet: create one with --name".into(),
                        )
                    })?,
                    picture,
                    live_key: known.as_ref().and_then(|it| it.live_key).filter(|_| !revoke_key),
                };
                let done = format!("the channel of {account} is set");
                session
                    .submit(submission(
                        set_call(&session.chain, Some(profile), known.is_none()),
                        done,
                    ))
                    .await
            }
            Self::Show(show) => show.run().await,
            Self::Remove(Remove { sign }) => {
                let session = sign.connect().await?;
                let removal = submission(
                    set_call(&session.chain, None, false),
                    "the channel is deleted".into(),
                );
                session.submit(removal).await
            }
            Self::Bar(Bar { account, undo, sign }) => {
                let call =
                    pallet_catalogue::Call::bar_channel { account: account.clone(), barred: !undo };
                let done = format!(
                    "the channel of {account} is {}",
                    if *undo { "allowed" } else { "barred" }
                );
                as_root(&sign.connect().await?, call.into(), done, Vec::new()).await
            }
        }
    }
}

impl Show {
    async fn run(&self) -> Result<(), Error> {
        let (chain, account) =
            (Chain::connect(&self.node.rpc_url).await?, self.account.to_string());
        let Some(Channel { profile, barred }) = read(&chain, &self.account).await? else {
            return Err(Error::Argument(format!(
                "{account} has no channel: `nsn-node channel set` creates one"
            )));
        };
        let name = String::from_utf8_lossy(&profile.name);
        let [picture, live_key] = [profile.picture, profile.live_key].map(|it| it.map(hex::encode));
        let mut lines = vec![format!("name:    {}", escape(&name)), format!("account: {account}")];
        lines.extend(picture.iter().map(|id| format!("picture: {id}")));
        lines.extend(
            live_key.iter().map(|key| format!("embed:   <nsn-video src=\"{account}/{key}\">")),
        );
        lines.extend(barred.then(|| "It is barred: no node carries its streams.".into()));
        let json = json!({ "account": account, "name": name, "picture": picture, "live_key": live_key, "is_barred": barred });
        self.node.print(json, lines.join("\n"))
    }
}

/// The channel of an account at the best block.
pub(super) async fn read(chain: &Chain, account: &AccountId) -> Result<Option<Channel>, Error> {
    if chain.predates(FIRST_VERSION) {
        return Err(Error::Argument(format!(
            "the runtime of the chain {:?} is too old for channels: its root replaces it with `nsn-node chain upgrade`",
            chain.name()
        )));
    }
    chain.call_runtime("ChannelApi_channel", account).await
}

/// The call that sets a channel, and the deposit that it takes.
pub(super) fn set_call(
    chain: &Chain,
    profile: Option<Profile>,
    is_new: bool,
) -> (RuntimeCall, Balance) {
    let deposit = chain.deposits().content;
    (pallet_catalogue::Call::set_channel { profile }.into(), if is_new { deposit } else { 0 })
}
