//! `nsn-node validator`: session keys, and the list of validators.

pub(crate) mod seats;

use clap::{Args, Subcommand};
use codec::{Decode as _, Encode as _};
use jsonrpsee::rpc_params;
use nsn_runtime::{AccountId, BlockNumber, Runtime, RuntimeCall, SessionKeys};
use serde::Deserialize;
use serde_json::json;
use sp_core::{Bytes, crypto::Ss58Codec as _};

use self::seats::Seats;
use super::{
    Error,
    api::MAX_UNFINALIZED,
    network::read_overview,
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
    #[command(flatten)]
    sign: SignArgs,
}

/// `validator note-stalled`.
#[derive(Debug, Args)]
pub struct NoteStalled {
    /// Number of the last finalised block, the highest that any validator has.
    finalized: BlockNumber,

    #[command(flatten)]
    sign: SignArgs,
}

impl Command {
    pub(crate) async fn run(&self) -> Result<(), Error> {
        match self {
            Self::SetKeys(command) => set_keys(&command.owner).await,
            Self::Add(Change { account, sign }) => {
                let call = pallet_validators::Call::add { account: account.clone() };
                let address = account.to_ss58check();
                let done = format!("{address} validates from the session after next");
                let fields = vec![("account", json!(address))];
                let session = sign.connect().await?;
                warn(&session, |seats| seats.risk_of_adding(account)).await;
                as_root(&session, RuntimeCall::Validators(call), done, fields).await
            }
            Self::Remove(Change { account, sign }) => {
                let call = pallet_validators::Call::remove { account: account.clone() };
                let address = account.to_ss58check();
                let done = format!("{address} validates until the session after next");
                let fields = vec![("account", json!(address))];
                let session = sign.connect().await?;
                warn(&session, |seats| seats.risk_of_removing(account)).await;
                as_root(&session, RuntimeCall::Validators(call), done, fields).await
            }
            Self::Rejoin(Rejoin { sign }) => {
                let call = RuntimeCall::Validators(pallet_validators::Call::rejoin {});
                let done = "the account validates from the session after next".to_owned();
                let submission = Submission { call, amount: 0, done, fields: Vec::new() };
                sign.connect().await?.submit(submission).await
            }
            Self::NoteStalled(NoteStalled { finalized, sign }) => {
                let session = sign.connect().await?;
                let rpc = session.chain.rpc();
                let (last, best) = (rpc.finalized_header().await?, rpc.best_header().await?);
                check_last_finalized(*finalized, last.number, best.number)
                    .map_err(Error::Argument)?;
                let call = RuntimeCall::Grandpa(pallet_grandpa::Call::note_stalled {
                    delay: STALLED_DELAY,
                    best_finalized_block_number: *finalized,
                });
                let done = "the present validators finalise again from the next session";
                as_root(&session, call, done.to_owned(), Vec::new()).await
            }
        }
    }
}

/// Warns of a change that may stop finality. Root may know better, so the command goes on.
async fn warn(session: &Session, risk: impl FnOnce(&Seats) -> Option<String>) {
    let overview = read_overview(session.chain.rpc()).await.unwrap_or_default();
    if let Some(risk) = Seats::read(&session.chain, &overview).await.ok().as_ref().and_then(risk) {
        session.remark(&format!("warning: {risk}"));
    }
}

async fn set_keys(owner: &OwnerArgs) -> Result<(), Error> {
    let (session, account) = owner.connect().await?;
    // Before the node creates keys, which nothing deletes.
    if session.signer.is_some() {
        session.chain.check_growth(None).await?;
    }
    session.submit(new_keys(&session.chain, account).await?).await
}

/// Creates session keys on the node behind `chain`, and returns the call that registers them.
pub(crate) async fn new_keys(chain: &Chain, account: AccountId) -> Result<Submission, Error> {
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

/// Judges `number` by the `finalized` and the `best` block of a node. GRANDPA stores it as the end of
/// the old set of voters, and all new nodes verify finality by it, so a wrong one cannot be corrected.
fn check_last_finalized(
    number: BlockNumber,
    finalized: BlockNumber,
    best: BlockNumber,
) -> Result<(), String> {
    if best.saturating_sub(finalized) <= MAX_UNFINALIZED {
        return Err(format!(
            "blocks are being finalised, the last one is {finalized}: no call is needed"
        ));
    }
    if !(finalized..=best).contains(&number) {
        return Err(format!(
            "block {number} cannot be the last finalised one: this node has finalised block {finalized}, and its newest is {best}"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_possible_end_of_finality_is_signed() {
        assert!(check_last_finalized(100, 100, 120).unwrap_err().starts_with("blocks are being"));
        for (number, is_possible) in
            [(99, false), (100, true), (130, true), (150, true), (151, false)]
        {
            assert_eq!(check_last_finalized(number, 100, 150).is_ok(), is_possible, "{number}");
        }
    }
}
