//! `nsn-node validator`: session keys, and the list of validators.

pub(crate) mod guard;
pub(crate) mod holdings;
pub(crate) mod seats;
pub(crate) mod stalled;

use clap::{Args, Subcommand};
use codec::{Decode as _, Encode as _};
use jsonrpsee::rpc_params;
use nsn_runtime::{AccountId, BlockNumber, Runtime, RuntimeCall, SessionKeys};
use serde::Deserialize;
use serde_json::json;
use sp_core::{Bytes, crypto::Ss58Codec as _};

use self::{holdings::Holdings, seats::Seats};
use super::{
    Error,
    overview::read_overview,
    parse_account,
    submission::{OwnerArgs, Session, SignArgs, Submission, as_root},
    tx::{CallError, Chain},
};

/// Blocks between `noteStalled` and the change of the voters. Nothing has to be waited for, since
/// the old ones finalise no block anyway.
const STALLED_DELAY: BlockNumber = 5;

/// Subcommands of `nsn-node validator`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create session keys on the running node, and register them for your account.
    ///
    /// A validator signs blocks and votes with its session keys. The new keys are used from the
    /// session after next. The first time, you pay a deposit.
    SetKeys(SetKeys),

    /// Add a validator. Needs the root account.
    ///
    /// The validator starts with the session after next.
    Add(Change),

    /// Remove a validator. Needs the root account.
    ///
    /// The validator stays active until the session after next.
    Remove(Change),

    /// Become a validator again after the chain has suspended your account.
    ///
    /// The chain suspends a validator that is absent, or that signs conflicting blocks or votes
    /// (equivocation). Your validator resumes with the session after next.
    Rejoin(Rejoin),

    /// Restart finality after too many validators were lost. Needs the root account.
    ///
    /// Remove the lost validators first, with `validator remove`.
    NoteStalled(NoteStalled),
}

/// `validator set-keys`.
#[derive(Debug, Args)]
pub struct SetKeys {
    /// Go on even if the node has the keys of another validator. It can vote for only one of them.
    #[arg(long)]
    force: bool,

    #[command(flatten)]
    owner: OwnerArgs,
}

/// `validator add` and `validator remove`.
#[derive(Debug, Args)]
pub struct Change {
    /// Address of the validator's account.
    #[arg(value_name = "ADDRESS", value_parser = parse_account)]
    account: AccountId,

    #[command(flatten)]
    sign: SignArgs,
}

/// `validator rejoin`.
#[derive(Debug, Args)]
pub struct Rejoin {
    /// Go on even if finality would depend on a node that is not known to work.
    #[arg(long)]
    force: bool,

    #[command(flatten)]
    sign: SignArgs,
}

/// `validator note-stalled`.
#[derive(Debug, Args)]
pub struct NoteStalled {
    /// Number of the last finalised block, the highest that any validator has [default: that of the
    /// node].
    finalized: Option<BlockNumber>,

    /// Go on even if the call looks like a slip. A number that is too high can stop all blocks.
    #[arg(long)]
    force: bool,

    #[command(flatten)]
    sign: SignArgs,
}

impl Command {
    pub(crate) async fn run(&self) -> Result<(), Error> {
        match self {
            Self::SetKeys(command) => set_keys(command).await,
            Self::Add(Change { account, sign }) => {
                let call = pallet_validators::Call::add { account: account.clone() };
                change(
                    &sign.connect().await?,
                    call,
                    account,
                    "validates from the session after next",
                )
                .await
            }
            Self::Remove(Change { account, sign }) => {
                let session = sign.connect().await?;
                let effect = match seats::listed(&session.chain).await?.contains(account) {
                    true => "validates until the session after next",
                    false => "may no longer add itself to the validators",
                };
                let call = pallet_validators::Call::remove { account: account.clone() };
                change(&session, call, account, effect).await
            }
            Self::Rejoin(Rejoin { force, sign }) => {
                let session = sign.connect().await?;
                if let Some(signer) = session.signer.as_ref().filter(|_| !force) {
                    check_return(&session.chain, signer.account()).await?;
                }
                let call = RuntimeCall::Validators(pallet_validators::Call::rejoin {});
                let done = "the account validates from the session after next".to_owned();
                session.submit(Submission { call, amount: 0, done, fields: Vec::new() }).await
            }
            Self::NoteStalled(NoteStalled { finalized, force, sign }) => {
                let session = sign.connect().await?;
                let number = stalled::last_finalized(&session.chain, *finalized, *force).await?;
                let call = RuntimeCall::Grandpa(pallet_grandpa::Call::note_stalled {
                    delay: STALLED_DELAY,
                    best_finalized_block_number: number,
                });
                let done = format!(
                    "the stall after block {number} is noted: the present validators take over in the next session"
                );
                as_root(&session, call, done, vec![("last_finalized", json!(number))]).await
            }
        }
    }
}

/// Changes the list of validators. If that may stop finality, it only warns, since root may know better.
async fn change(
    session: &Session,
    call: pallet_validators::Call<Runtime>,
    account: &AccountId,
    effect: &str,
) -> Result<(), Error> {
    if let Some(risk) = guard::warning(&session.chain, &guard::Change::of([&call])).await {
        session.remark(&format!("warning: {risk}"));
    }
    as_root(session, call.into(), format!("{account} {effect}"), vec![("account", json!(account))])
        .await
}

/// Fails if finality would need the vote of a suspended account whose node is not known to work.
async fn check_return(chain: &Chain, account: &AccountId) -> Result<(), Error> {
    let Some(keys) = holdings::registered_keys(chain.rpc(), account).await? else { return Ok(()) };
    let is_here = holdings::holds(chain.rpc(), &keys).await.unwrap_or(false);
    let overview = read_overview(chain.rpc()).await.unwrap_or_default();
    let seats = Seats::read(chain, &overview).await?;
    if is_here || seats.working.contains(account) || !seats::is_suspended(chain, account).await? {
        return Ok(());
    }

    seats.risk_of_adding(account).map_or(Ok(()), |risk| {
        Err(Error::Argument(format!(
            "{risk}: start your validator, and name it with --rpc; --force signs it anyway"
        )))
    })
}

async fn set_keys(SetKeys { force, owner }: &SetKeys) -> Result<(), Error> {
    let (session, account) = owner.connect().await?;
    // Before the node creates keys, which nothing deletes.
    if session.signer.is_some() {
        session.chain.require_current()?;
    }
    session.submit(new_keys(&session.chain, account, *force).await?).await
}

/// Creates session keys on the node behind `chain`, and returns the call that registers them.
pub(crate) async fn new_keys(
    chain: &Chain,
    account: AccountId,
    is_forced: bool,
) -> Result<Submission, Error> {
    /// Answer of `author_rotateKeysWithOwner`.
    #[derive(Deserialize)]
    struct Generated {
        keys: Bytes,
        proof: Bytes,
    }

    let registered = pallet_session::NextKeys::<Runtime>::hashed_key_for(&account);
    let deposit = match chain.read::<SessionKeys>(&registered).await? {
        Some(_) => 0,
        None => chain.deposits().session_keys,
    };
    chain.check_balance(&account, deposit, 0).await?;
    let roles: Vec<String> = chain.rpc().call("system_nodeRoles", rpc_params![]).await?;
    if !roles.iter().any(|role| role == "Authority") {
        return Err(Error::Argument(
            "the node runs without --validator, so it would not use the keys: check --rpc, or restart it with --validator".to_owned(),
        ));
    }

    if !is_forced && let Some(other) = Holdings::read(chain.rpc()).await?.other_than(&account) {
        return Err(Error::Argument(format!(
            "this is the node of the validator {other}, and a node votes for only one: check --rpc and your tunnel, which must lead to the node of {account}; `validator set-keys --force` goes on anyway"
        )));
    }

    let params = rpc_params![Bytes(account.encode())];
    let generated: Generated = chain.rpc().call("author_rotateKeysWithOwner", params).await?;
    let keys = SessionKeys::decode(&mut generated.keys.0.as_slice())
        .map_err(|_| CallError::Unreadable("the session keys"))?;
    let address = account.to_ss58check();
    let proof = generated.proof.0;
    Ok(Submission {
        call: RuntimeCall::Session(pallet_session::Call::set_keys { keys, proof }),
        amount: deposit,
        done: format!(
            "the new session keys of {address} are used from the session after next; until then the node needs the old ones"
        ),
        fields: vec![("account", json!(address)), ("keys", json!(generated.keys))],
    })
}
