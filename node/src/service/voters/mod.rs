//! Watches GRANDPA's rounds for validators that do not vote. A validator can make blocks without voting,
//! for example if another validator's node has its keys.

mod tally;

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use nsn_runtime::{AccountId, BlockNumber, Hash, Runtime, SessionKeys};
use sc_consensus_grandpa::{AuthorityId, SharedAuthoritySet, SharedVoterState};
use sp_blockchain::HeaderBackend as _;
use sp_consensus::SyncOracle as _;
use sp_core::{crypto::key_types::GRANDPA, ed25519};
use sp_keystore::{Keystore as _, KeystorePtr};
use tokio::{sync::watch, time::sleep};

use self::tally::{Snapshot, Tally};
use crate::client::{self, ChainHandles};

/// Time between two snapshots. The prevotes of a round are visible for longer.
const INTERVAL: Duration = Duration::from_millis(500);

pub(super) type Authorities = SharedAuthoritySet<Hash, BlockNumber>;

/// The accounts of the validators that do not vote; `None` while this node cannot see the votes.
pub(super) type SilentValidators = Option<Vec<AccountId>>;

/// The parts of GRANDPA that show the votes.
pub(super) struct Voters {
    pub(super) chain: ChainHandles,
    pub(super) state: SharedVoterState,
    pub(super) authorities: Authorities,
}

impl Voters {
    /// Runs as long as the node does. It takes GRANDPA's locks, so it needs a thread of its own.
    pub(super) async fn watch(self, silent: watch::Sender<SilentValidators>) {
        let mut tally: Option<Tally<AuthorityId>> = None;
        loop {
            let now = Instant::now();
            let keys = match (self.snapshot(), &mut tally) {
                (Some(snapshot), Some(tally)) => tally.update(snapshot, now),
                (first, _) => {
                    tally = first.map(|first| Tally::new(first, now));
                    None
                }
            };

            silent.send_replace(keys.and_then(|keys| self.accounts_of(&keys)));
            sleep(INTERVAL).await;
        }
    }

    fn snapshot(&self) -> Option<Snapshot<AuthorityId>> {
        let voters = current_voters(&self.authorities);
        let sync = &self.chain.sync;
        if sync.is_major_syncing() || (sync.is_offline() && voters.len() > 1) {
            return None;
        }

        let state = self.state.voter_state()?;
        let (round, newest) = &state.best_round;
        let has_prevotes = newest.prevote_current_weight >= newest.threshold_weight;
        let present = if has_prevotes { &newest.precommit_ids } else { &newest.prevote_ids };
        let rounds = state.background_rounds.iter().chain([(round, newest)]);
        let votes = rounds.flat_map(|(round, it)| {
            it.prevote_ids.union(&it.precommit_ids).map(|key| (*round, key.clone()))
        });

        Some(Snapshot {
            voters,
            round: *round,
            present: present.iter().cloned().collect(),
            votes: votes.collect(),
            finalized: self.chain.client.info().finalized_number,
        })
    }

    /// The voters are the validators of the finalised block, or of the best one after a forced change.
    fn accounts_of(&self, keys: &[AuthorityId]) -> Option<Vec<AccountId>> {
        if keys.is_empty() {
            return Some(Vec::new());
        }

        let info = self.chain.client.info();
        let storage_key = pallet_validators::ActiveKeys::<Runtime>::hashed_key();
        let read = |at| {
            client::read::<Vec<(AccountId, SessionKeys)>>(&self.chain.client, at, &storage_key)
        };
        let owners: Vec<_> =
            [info.finalized_hash, info.best_hash].into_iter().filter_map(read).flatten().collect();

        let owner_of = |key| owners.iter().find(|(_, keys)| &keys.grandpa == key);
        keys.iter().map(|key| owner_of(key).map(|(account, _)| account.clone())).collect()
    }
}

fn current_voters(authorities: &Authorities) -> BTreeSet<AuthorityId> {
    authorities.current_authorities().iter().map(|(key, _)| key.clone()).collect()
}

/// Fails if the keystore has a voter's key, but cannot sign with it. GRANDPA would end the node at its first
/// vote, without naming the cause.
pub(super) fn check_password(
    keystore: &KeystorePtr,
    authorities: &Authorities,
) -> Result<(), &'static str> {
    let mut keys = current_voters(authorities).into_iter().map(ed25519::Public::from);
    if keys.all(|key| keystore.ed25519_sign(GRANDPA, &key, b"nsn/password-check").is_ok()) {
        return Ok(());
    }

    Err(
        "cannot sign with this validator's session keys, probably because of the password: pass the one with \
         which they were made, or leave out --password and --password-filename if they were made without one",
    )
}
