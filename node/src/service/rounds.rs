//! Deletes concluded GRANDPA rounds from the database.
//!
//! The SDK stores each one under its number, and never reads or deletes it: 28 GB a year with four
//! validators. The voter keeps the rounds that it needs under another key.
//!
//! The database cannot list its keys. So the rounds that earlier versions have left are found by trying each
//! number that the chain can have reached, once.

use std::{ops::Range, sync::Arc, time::Duration};

use codec::{Decode as _, Encode as _};
use nsn_runtime::opaque::Block;
use sc_client_api::{AuxStore, HeaderBackend as _};
use sc_consensus_grandpa::SharedVoterState;
use sp_blockchain::Error;
use sp_consensus_aura::{SlotDuration, sr25519::AuthoritySignature};

use super::consensus::GOSSIP_DURATION;
use crate::client::Client;

/// The SDK's key of a round, before its number.
const ROUND_PREFIX: &[u8] = b"grandpa_concluded_rounds";

/// Key of the range of old round numbers that are still to be tried.
const BACKLOG: &[u8] = b"nsn_unpruned_rounds";

/// Interval between two deletions.
const INTERVAL: Duration = Duration::from_secs(2);

/// Rounds before and after the voter's that are deleted. At most three begin within [`INTERVAL`].
const MARGIN: u64 = 16;

/// Old numbers that are tried at once. Those of a year take three hours, so block imports are not held up.
const BATCH: u64 = 8_192;

/// Time for which voters may have run before the first block or after the best one.
const IDLE_TIME: Duration = Duration::from_hours(24);

/// Deletes rounds as long as the node runs. Blocks its thread during database accesses.
pub(super) async fn prune(client: Arc<Client>, voter: SharedVoterState, slot: SlotDuration) {
    let stored = client.get_aux(BACKLOG).ok().flatten();
    let stored = stored.and_then(|bytes| Range::decode(&mut bytes.as_slice()).ok());
    let backlog = stored.unwrap_or_else(|| 0..round_limit(&client, slot));
    let mut pruner = Pruner { backlog, last_round: None };

    loop {
        let round = voter.voter_state().map(|state| state.best_round.0);
        if let Err(error) = pruner.step(&*client, round) {
            tracing::warn!(target: "nsn::services", %error, "cannot delete concluded GRANDPA rounds until the next start");
            return;
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// A number above those of all stored rounds. A round lasts at least twice [`GOSSIP_DURATION`].
fn round_limit(client: &Client, slot: SlotDuration) -> u64 {
    let best = client.info().best_number;
    if best == 0 {
        return MARGIN;
    }

    let slot_of = |number| {
        let header = client.header(client.hash(number).ok()??).ok()??;
        sc_consensus_aura::find_pre_digest::<Block, AuthoritySignature>(&header).ok()
    };
    // Block 1 is missing for a moment after a warp sync.
    let slots = slot_of(best).zip(slot_of(1)).map(|(last, first)| *last.saturating_sub(first));
    let age_ms = u128::from(slots.unwrap_or(best.into())) * u128::from(slot.as_millis());

    let rounds = (age_ms + IDLE_TIME.as_millis()) / (2 * GOSSIP_DURATION.as_millis());
    u64::try_from(rounds).unwrap_or(u64::MAX)
}

/// The rounds that may still be stored.
struct Pruner {
    backlog: Range<u64>,
    /// The voter's round at the last step. A catch-up or a new set of voters leaves it far behind.
    last_round: Option<u64>,
}

impl Pruner {
    /// Deletes the rounds around the voter's, and a batch of old ones.
    fn step(&mut self, store: &impl AuxStore, round: Option<u64>) -> Result<(), Error> {
        let around = |round: u64| round.saturating_sub(MARGIN)..round.saturating_add(MARGIN);
        let recent = self.last_round.into_iter().chain(round).flat_map(around);
        let batch_end = self.backlog.end.min(self.backlog.start.saturating_add(BATCH));
        let batch = self.backlog.start..batch_end;
        self.last_round = round;
        self.backlog.start = batch_end;

        let mut keys = Vec::new();
        for key in recent.chain(batch.clone()).map(key_of) {
            if store.get_aux(&key)?.is_some() {
                keys.push(key);
            }
        }
        keys.sort_unstable();
        keys.dedup();
        if keys.is_empty() && batch.is_empty() {
            return Ok(());
        }

        let keys: Vec<_> = keys.iter().map(Vec::as_slice).collect();
        store.insert_aux(&[(BACKLOG, self.backlog.encode().as_slice())], &keys)
    }
}

fn key_of(round: u64) -> Vec<u8> {
    [ROUND_PREFIX, &round.encode()].concat()
}

#[cfg(test)]
mod tests {
    use sc_client_api::in_mem::Backend;

    use super::*;

    fn conclude(store: &Backend<Block>, rounds: &[u64]) {
        for round in rounds {
            store.insert_aux(&[(key_of(*round).as_slice(), &b"votes"[..])], &[]).unwrap();
        }
    }

    fn stored(store: &Backend<Block>) -> Vec<u64> {
        (0..3 * BATCH).filter(|round| store.get_aux(&key_of(*round)).unwrap().is_some()).collect()
    }

    #[test]
    fn old_rounds_are_deleted_across_gaps() {
        let store = Backend::new();
        conclude(&store, &[1, 2, BATCH - 1, 2 * BATCH + 5]);
        let mut pruner = Pruner { backlog: 0..2 * BATCH + 6, last_round: None };

        pruner.step(&store, None).unwrap();
        assert_eq!(stored(&store), [2 * BATCH + 5]);
        assert_eq!(store.get_aux(BACKLOG).unwrap(), Some((BATCH..2 * BATCH + 6).encode()));

        pruner.step(&store, None).unwrap();
        pruner.step(&store, None).unwrap();
        assert!(stored(&store).is_empty() && pruner.backlog.is_empty());
    }

    #[test]
    fn change_of_voters_leaves_no_round() {
        let store = Backend::new();
        let mut pruner = Pruner { backlog: 0..0, last_round: None };
        pruner.step(&store, Some(5_000)).unwrap();

        conclude(&store, &[4_999, 5_000, 5_001, 1]);
        pruner.step(&store, Some(2)).unwrap();
        assert!(stored(&store).is_empty());
    }
}
