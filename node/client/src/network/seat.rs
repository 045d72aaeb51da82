//! Makes the node of this machine a validator: the part of `network join --validator` that is on the chain.

use nsn_runtime::{AccountId, BlockNumber, Runtime, RuntimeCall};

use super::running_peer;
use crate::{
    Error,
    overview::read_overview,
    rpc::{ClientArgs, DEFAULT_URL},
    storage::duration,
    submission::Submission,
    tx::Chain,
    validator::{
        holdings::{holds, registered_keys},
        new_keys,
        seats::{self, Seats},
    },
};

/// Fails unless this machine may validate for `account`: root has approved it, or it has a seat that no other
/// machine uses. `chain` may be behind another node.
pub(super) async fn check(chain: &Chain, account: &AccountId) -> Result<(), Error> {
    let own_id = running_peer().await;
    let mut others = read_overview(chain.rpc()).await.unwrap_or_default();
    others.nodes.retain(|node| Some(&node.peer_id) != own_id.as_ref());

    let seats = Seats::read(chain, &others).await?;
    if !seats.listed.contains(account) && !seats::is_approved(chain, account).await? {
        return Err(Error::Argument(format!(
            "root has not approved this account as a validator: ask for `nsn-node network invite NAME --validator {account}`"
        )));
    }

    let has_seat = seats.listed.contains(account) || seats.serving.contains(account);
    if has_seat && seats.working.contains(account) && !has_keys(chain, account).await? {
        return Err(Error::Argument(format!(
            "another machine validates for {account}, and an account has one seat: use another account, or leave out --validator"
        )));
    }
    Ok(())
}

/// The call that registers the node's session keys and takes the seat; `None` if both are done. `chain` is
/// behind this machine's node, which has the newest blocks.
pub(super) async fn claim(chain: &Chain, account: &AccountId) -> Result<Option<Submission>, Error> {
    check(chain, account).await?;
    let mut calls = Vec::new();
    let mut amount = 0;

    if !has_keys(chain, account).await? {
        let keys = new_keys(chain, account.clone(), false).await?;
        calls.push(keys.call);
        amount = keys.amount;
    }
    if !seats::listed(chain).await?.contains(account) {
        calls.push(RuntimeCall::Validators(pallet_validators::Call::join {}));
    }
    if calls.is_empty() {
        return Ok(None);
    }

    let wait = duration(change_delay(chain).await?, chain.slot_ms());
    Ok(Some(Submission {
        call: RuntimeCall::Utility(pallet_utility::Call::batch_all { calls }),
        amount,
        done: format!(
            "this node validates within {wait}. Leave it running: with fewer than four validators, finality needs each one"
        ),
        fields: Vec::new(),
    }))
}

/// Maximum number of blocks until a change of the validators takes effect: two sessions.
pub(super) async fn change_delay(chain: &Chain) -> Result<BlockNumber, Error> {
    let length = chain.read(&pallet_validators::SessionLength::<Runtime>::hashed_key()).await?;
    Ok(length.unwrap_or(nsn_runtime::SESSION_LENGTH).saturating_mul(2))
}

/// Whether this machine's node runs, and has the session keys that `account` has registered.
async fn has_keys(chain: &Chain, account: &AccountId) -> Result<bool, Error> {
    let Some(keys) = registered_keys(chain.rpc(), account).await? else { return Ok(false) };

    let local = ClientArgs::of(DEFAULT_URL).rpc()?;
    match holds(&local, &keys).await {
        Err(Error::Unreachable { .. }) => Ok(false),
        answer => answer,
    }
}
