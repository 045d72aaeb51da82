//! Which of the validators' present and future session keys a node holds.

use std::collections::{BTreeMap, BTreeSet};

use codec::Encode as _;
use jsonrpsee::rpc_params;
use nsn_runtime::{AccountId, Runtime, SessionKeys};
use pallet_validators::{ActiveKeys, Listed};
use sp_core::Bytes;

use crate::{Error, rpc::Rpc};

/// The validators whose keys a node holds.
#[derive(Debug, Default)]
pub(crate) struct Holdings {
    /// For this session, the next one, and those after it.
    pub(crate) sessions: Vec<BTreeSet<AccountId>>,
    /// Those of them that will go on with keys that the node lacks.
    pub(crate) leaving: BTreeSet<AccountId>,
}

impl Holdings {
    /// Needs the node's unsafe methods.
    pub(crate) async fn read(rpc: &Rpc) -> Result<Self, Error> {
        let mut holdings = Self::default();
        let mut known = BTreeMap::new();
        for session in sessions(rpc).await? {
            let mut held = BTreeSet::new();
            for (account, keys) in session {
                let is_held = match known.get(&keys.encode()) {
                    Some(is_held) => *is_held,
                    None => holds(rpc, &keys).await?,
                };
                known.insert(keys.encode(), is_held);

                if is_held {
                    holdings.leaving.remove(&account);
                    held.insert(account);
                } else if holdings.sessions.iter().any(|earlier| earlier.contains(&account)) {
                    holdings.leaving.insert(account);
                }
            }
            holdings.sessions.push(held);
        }
        Ok(holdings)
    }

    /// Another validator that will still use the node when new keys of `account` become active.
    pub(crate) fn other_than(&self, account: &AccountId) -> Option<&AccountId> {
        self.sessions.last()?.iter().find(|other| *other != account)
    }
}

/// The validators with their keys: in this session, the next one, and those after it.
async fn sessions(rpc: &Rpc) -> Result<[Vec<(AccountId, SessionKeys)>; 3], Error> {
    let active = rpc.read(&ActiveKeys::<Runtime>::hashed_key(), None).await?;
    let queued = rpc.read(&pallet_session::QueuedKeys::<Runtime>::hashed_key(), None).await?;
    let listed: Option<Vec<AccountId>> = rpc.read(&Listed::<Runtime>::hashed_key(), None).await?;

    let mut later = Vec::new();
    for account in listed.unwrap_or_default() {
        later.extend(registered_keys(rpc, &account).await?.map(|keys| (account, keys)));
    }
    Ok([active.unwrap_or_default(), queued.unwrap_or_default(), later])
}

/// The newest session keys of an account.
pub(crate) async fn registered_keys(
    rpc: &Rpc,
    account: &AccountId,
) -> Result<Option<SessionKeys>, Error> {
    rpc.read(&pallet_session::NextKeys::<Runtime>::hashed_key_for(account), None).await
}

pub(crate) async fn holds(rpc: &Rpc, keys: &SessionKeys) -> Result<bool, Error> {
    rpc.call("author_hasSessionKeys", rpc_params![Bytes(keys.encode())]).await
}
