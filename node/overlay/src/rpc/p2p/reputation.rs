//! Answer of `p2p_v1_reputation`.

use nsn_chain_view::{Snapshot, View};
use nsn_p2p::OverlayKey;
use schemars::JsonSchema;
use serde::Serialize;

/// Answer of `p2p_v1_reputation`.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Reputation {
    /// At the finalised block; penalties are based on it.
    pub finalized: ReputationAt,
    /// At the best block; preferences are based on it.
    pub best: ReputationAt,
    /// The account that the requested peer is bound to (SS58), if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,
}

/// Reputation state at one block. It is the same on every node.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct ReputationAt {
    /// Number of the block.
    pub number: u32,
    /// Hash of the block, `0x` and 64 hexadecimal digits.
    pub hash: String,
    /// Revision of the reputation state.
    pub revision: u64,
    /// Day of the block, which determines how far scores have decayed.
    pub day: u16,
    /// Number of overlay keys bound to an account.
    pub peers: usize,
    /// BLAKE3 hash of all bound keys with their earned scores, 64 hexadecimal digits. The input is
    /// the SCALE encoding (44 bytes per key), sorted by key.
    pub digest: String,
    /// The requested peer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer: Option<PeerReputation>,
}

/// Reputation of a peer at one block.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct PeerReputation {
    /// Its overlay key, 64 hexadecimal digits.
    pub key: String,
    /// Scores, decayed to the day of the block; null if the key is not bound to an account.
    pub scores: Option<Scores>,
    /// Weighted total of the scores, 0 to 1000; null if the key is not bound to an account.
    pub total: Option<u16>,
    /// Whether the account is graylisted.
    pub graylisted: bool,
}

/// Scores of an account, 0 to 1000 each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Scores {
    /// Score for producing content as a director.
    pub director: u16,
    /// Score for validating blocks and for audits.
    pub validator: u16,
    /// Score for storing and serving shards.
    pub seeder: u16,
}

impl From<pallet_reputation_runtime_api::Scores> for Scores {
    fn from(scores: pallet_reputation_runtime_api::Scores) -> Self {
        let pallet_reputation_runtime_api::Scores { director, validator, seeder } = scores;
        Self { director, validator, seeder }
    }
}

impl Reputation {
    /// Blocks the thread while digests are computed; the views cache them.
    pub(super) fn of(
        snapshot: &Snapshot,
        key: Option<&OverlayKey>,
        account: Option<String>,
    ) -> Self {
        let [finalized, best] =
            [&snapshot.finalized, &snapshot.best].map(|view| ReputationAt::of(view, key));
        Self { finalized, best, account }
    }
}

impl ReputationAt {
    fn of(view: &View, key: Option<&OverlayKey>) -> Self {
        Self {
            number: view.block.number,
            hash: format!("{:?}", view.block.hash),
            revision: view.revision,
            day: view.day,
            peers: view.bound(),
            digest: hex::encode(view.digest()),
            peer: key.map(|key| PeerReputation::of(key, view.scores(key))),
        }
    }
}

impl PeerReputation {
    fn of(key: &OverlayKey, scores: Option<pallet_reputation_runtime_api::Scores>) -> Self {
        Self {
            key: hex::encode(key),
            scores: scores.map(Scores::from),
            total: scores.map(|scores| scores.total()),
            graylisted: scores.is_some_and(|scores| scores.graylisted()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unbound_key_has_no_scores() {
        let unbound = PeerReputation::of(&[1; 32], None);
        assert_eq!((unbound.scores, unbound.total, unbound.graylisted), (None, None, false));
        let slashed = pallet_reputation_runtime_api::Scores { seeder: 100, ..Default::default() };
        let slashed = PeerReputation::of(&[1; 32], Some(slashed));
        assert_eq!((slashed.total, slashed.graylisted), (Some(420), true));
    }
}
