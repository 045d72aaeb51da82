//! The seats of the validators, and whether finality survives a change of them.

use std::collections::{BTreeMap, BTreeSet};

use nsn_overview::{Overview, State};
use nsn_runtime::{AccountId, BlockNumber, Runtime, SessionKeys};
use pallet_validators::{Approved, Conduct, ConductOf, Listed, Suspended, Suspension};

use crate::{Error, api::is_authoring, tx::Chain};

/// Version of the first runtime in which root can approve a validator.
const APPROVAL_VERSION: u32 = 7;

/// The validators at the best block.
#[derive(Debug, Default)]
pub(crate) struct Seats {
    /// Those from the session after next.
    pub(crate) listed: BTreeSet<AccountId>,
    /// Those of this session and the next one.
    pub(crate) serving: BTreeSet<AccountId>,
    /// The active ones that make blocks, and other accounts with a node that is up.
    pub(crate) working: BTreeSet<AccountId>,
    /// The active ones, each with its last block, or that in which it became active.
    pub(super) authored: BTreeMap<AccountId, BlockNumber>,
    /// Those that are known not to vote.
    silent: BTreeSet<AccountId>,
    /// Those of the next session, and the active ones that make no blocks.
    queued: BTreeSet<AccountId>,
    absent: BTreeSet<AccountId>,
}

impl Seats {
    /// `overview` says which accounts have a node that is up.
    pub(crate) async fn read(chain: &Chain, overview: &Overview) -> Result<Self, Error> {
        let active: Vec<AccountId> = chain
            .read(&pallet_session::Validators::<Runtime>::hashed_key())
            .await?
            .unwrap_or_default();
        let queued: Vec<(AccountId, SessionKeys)> = chain
            .read(&pallet_session::QueuedKeys::<Runtime>::hashed_key())
            .await?
            .unwrap_or_default();
        let best = chain.rpc().best_header().await?.number;

        let up = overview.nodes.iter().filter(|node| node.state == State::Up);
        let mut working: BTreeSet<AccountId> =
            up.filter_map(|node| node.account.parse().ok()).collect();
        let mut authored = BTreeMap::new();
        for account in &active {
            let conduct: Option<Conduct> =
                chain.read(&ConductOf::<Runtime>::hashed_key_for(account)).await?;
            authored.extend(conduct.map(|it| (account.clone(), it.authored)));
            if conduct.is_none_or(|it| is_authoring(it.authored, best, active.len())) {
                working.insert(account.clone());
            } else {
                working.remove(account);
            }
        }

        let silent =
            overview.silent_validators.iter().flatten().filter_map(|it| it.parse().ok()).collect();
        let absent = active.iter().filter(|account| !working.contains(account)).cloned().collect();
        let queued: BTreeSet<_> = queued.into_iter().map(|(account, _)| account).collect();
        let serving = active.into_iter().chain(queued.iter().cloned()).collect();
        let listed = listed(chain).await?;
        Ok(Self { listed, serving, working, authored, silent, queued, absent })
    }

    /// Why the validators of the next session cannot finalise. It goes by blocks, since those validators
    /// have no vote yet while finality stands still.
    pub(crate) fn risk_of_next_session(&self) -> Option<String> {
        lack_of_votes(self.queued.difference(&self.absent).count(), self.queued.len())
    }

    /// Why finality would stop with `account` as a further validator; `None` if it would not.
    pub(crate) fn risk_of_adding(&self, account: &AccountId) -> Option<String> {
        let future: BTreeSet<_> = self.listed.iter().chain([account]).collect();
        lack_of_votes(future.iter().filter(|it| self.is_voting(it)).count(), future.len())
    }

    /// Whether an account is known to work, and not known to give no votes.
    pub(super) fn is_voting(&self, account: &AccountId) -> bool {
        self.working.contains(account) && !self.silent.contains(account)
    }
}

/// Why `working` of `total` validators cannot finalise; `None` if they can.
pub(super) fn lack_of_votes(working: usize, total: usize) -> Option<String> {
    match total {
        0 => Some("no validator would remain".into()),
        _ if 3 * working > 2 * total => None,
        _ => Some(format!(
            "finality needs more than two thirds of the validators, and only {working} of the future {total} are known to work"
        )),
    }
}

/// The validators from the session after next.
pub(crate) async fn listed(chain: &Chain) -> Result<BTreeSet<AccountId>, Error> {
    Ok(chain.read(&Listed::<Runtime>::hashed_key()).await?.unwrap_or_default())
}

/// Whether the chain has suspended `account`, which may then return by itself.
pub(crate) async fn is_suspended(chain: &Chain, account: &AccountId) -> Result<bool, Error> {
    Ok(chain.read::<Suspension>(&Suspended::<Runtime>::hashed_key_for(account)).await?.is_some())
}

/// Whether root permits `account` to add itself. Fails on a runtime without approvals.
pub(crate) async fn is_approved(chain: &Chain, account: &AccountId) -> Result<bool, Error> {
    if chain.predates(APPROVAL_VERSION) {
        return Err(Error::Argument(format!(
            "the runtime of the chain {:?} is too old for --validator: its root replaces it with `nsn-node chain upgrade`",
            chain.name()
        )));
    }
    Ok(chain.read::<()>(&Approved::<Runtime>::hashed_key_for(account)).await?.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn account(n: u8) -> AccountId {
        [n; 32].into()
    }

    fn seats(listed: u8, working: u8) -> Seats {
        let first = |count| (0..count).map(account).collect();
        Seats { listed: first(listed), working: first(working), ..Seats::default() }
    }

    #[test]
    fn validator_that_only_makes_blocks_does_not_count() {
        let seats = Seats { silent: [account(1)].into(), ..seats(3, 3) };
        assert!(seats.risk_of_adding(&account(3)).unwrap().contains("2 of the future 4"));
    }

    #[test]
    fn validator_without_a_node_is_a_risk_below_four() {
        assert!(seats(2, 2).risk_of_adding(&account(2)).is_some());
        assert_eq!(seats(2, 3).risk_of_adding(&account(2)), None);
        assert_eq!(seats(3, 3).risk_of_adding(&account(3)), None);
    }
}
