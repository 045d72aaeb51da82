//! What the overlay needs from the node.

use crate::{Identity, Metrics, Reputation};
use nsn_base::Problems;
use std::sync::Arc;
use tokio::sync::watch;

/// Dependencies that the node passes to the overlay.
pub struct Deps {
    /// Network key of the node.
    pub identity: Identity,
    /// Hash of the chain's genesis block.
    pub genesis_hash: [u8; 32],
    /// Reputation from the chain.
    pub reputation: Arc<dyn Reputation>,
    /// Changes whenever the answers of `reputation` may have changed.
    pub reputation_changed: watch::Receiver<u64>,
    /// Metrics, registered once and shared by every overlay that the process builds.
    pub metrics: Metrics,
    /// Receives the problems that the operator can fix: `duplicate_key` and `no_shard_address`.
    pub problems: Problems,
}
