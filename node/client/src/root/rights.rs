//! The standing rights to act as root or to change the runtime: proxies, and an authorised runtime.

use std::collections::{BTreeSet, VecDeque};

use codec::Decode;
use nsn_runtime::{AccountId, Balance, BlockNumber, Hash, ProxyType, Runtime, RuntimeCall};
use sp_io::hashing::twox_128;

use super::{Root, sudo_as};
use crate::{Error, tx::Chain};

/// Maximum number of accounts whose proxies are read. A proxy can appoint any number of further ones.
const MAX_ACCOUNTS: usize = 100;

pub(crate) type Proxy = pallet_proxy::ProxyDefinition<AccountId, ProxyType, BlockNumber>;

/// The runtime that anybody may install. A chain has at most one.
#[derive(Decode)]
pub struct Authorization {
    /// Hash of the runtime's file.
    pub hash: Hash,
    /// Whether its version must be higher than the chain's.
    pub checks_version: bool,
}

/// A proxy, and the account for which it may sign.
pub(crate) struct Grant {
    pub(crate) account: AccountId,
    pub(crate) proxy: Proxy,
}

/// The proxies of root's account, and those that may sign anything for a member or for another of these proxies.
pub(crate) struct Grants {
    /// Those nearest to root come first.
    pub(crate) all: Vec<Grant>,
    /// Whether the proxies of all these accounts were read.
    pub(crate) is_complete: bool,
}

impl Authorization {
    /// Reads it at the best block.
    ///
    /// # Errors
    /// If the node does not answer.
    pub async fn read(chain: &Chain) -> Result<Option<Self>, Error> {
        chain.read(&Self::storage_key()).await
    }

    /// The call with root's rights that ends any authorisation. The pallet has no call of its own for that.
    pub(crate) fn withdrawal() -> RuntimeCall {
        frame_system::Call::kill_storage { keys: vec![Self::storage_key()] }.into()
    }

    fn storage_key() -> Vec<u8> {
        [twox_128(b"System"), twox_128(b"AuthorizedUpgrade")].concat()
    }
}

impl Grant {
    /// The call of the account `root` that ends it.
    pub(crate) fn withdrawal(&self, root: &AccountId) -> RuntimeCall {
        let Proxy { delegate, proxy_type, delay } = self.proxy.clone();
        let call =
            pallet_proxy::Call::remove_proxy { delegate: delegate.into(), proxy_type, delay };
        if self.account == *root { call.into() } else { sudo_as(&self.account, call.into()) }
    }
}

impl Grants {
    pub(crate) async fn read(root: &Root<'_>) -> Result<Self, Error> {
        let members = root.group.iter().flat_map(|group| &group.members);
        let mut unread: VecDeque<_> = [&root.account].into_iter().chain(members).cloned().collect();
        let mut seen: BTreeSet<_> = unread.iter().cloned().collect();

        let mut all = Vec::new();
        for _ in 0..MAX_ACCOUNTS {
            let Some(account) = unread.pop_front() else { break };
            let (proxies, _) = proxies_of(root.chain, &account).await?;
            for proxy in proxies {
                let signs_anything = proxy.proxy_type == ProxyType::Any;
                if signs_anything && seen.insert(proxy.delegate.clone()) {
                    unread.push_back(proxy.delegate.clone());
                }
                if signs_anything || account == root.account {
                    all.push(Grant { account: account.clone(), proxy });
                }
            }
        }
        Ok(Self { all, is_complete: unread.is_empty() })
    }
}

/// The proxies of an account, and its deposit for them.
pub(crate) async fn proxies_of(
    chain: &Chain,
    account: &AccountId,
) -> Result<(Vec<Proxy>, Balance), Error> {
    let key = pallet_proxy::Proxies::<Runtime>::hashed_key_for(account);
    Ok(chain.read(&key).await?.unwrap_or_default())
}
