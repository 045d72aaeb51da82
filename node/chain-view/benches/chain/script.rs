//! The simulated chain for these benchmarks: a single fork whose blocks are final at once. It has
//! no runtime, so only the view is measured.

use std::{
    collections::HashSet,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use futures::{StreamExt as _, channel::mpsc, stream::BoxStream};
use nsn_chain_view::{BlockRef, Chain, Heads, Metrics, ReadError};
use nsn_types::Hash;
use pallet_reputation_runtime_api::{Earned, OverlayKey, PeerChange, PeerEarned, Scores};
use prometheus_endpoint::{PrometheusError, Registry};
use rand::{RngExt as _, rngs::StdRng};

/// Day of every block.
pub(crate) const DAY: u16 = 100;
/// Changes per block.
pub(crate) const CHANGES: usize = 1_000;

/// The key with this number, as evenly distributed as real ones.
pub(crate) fn key(n: usize) -> OverlayKey {
    *blake3::hash(&n.to_le_bytes()).as_bytes()
}

/// Earned scores of peer `n` after its change number `step`. One in ten peers last changed 30 days
/// ago, so its score has to be decayed at each read.
fn earned(n: usize, step: usize) -> Earned {
    let seeder = 400 + u16::try_from((n + step) % 500).unwrap_or_default();
    let changed_on = if n.is_multiple_of(10) { DAY - 30 } else { DAY };
    Earned { scores: Scores { seeder, ..Scores::default() }, days: [changed_on; 3] }
}

/// Peers `0..count`.
pub(crate) fn peers(count: usize) -> Vec<PeerEarned> {
    (0..count).map(|n| PeerEarned { key: key(n), earned: earned(n, 0) }).collect()
}

/// The changes of block number `step`: `new` peers are bound after the `known` ones, and random
/// known ones get other scores.
pub(crate) fn changes(rng: &mut StdRng, known: usize, new: usize, step: usize) -> Vec<PeerChange> {
    let peers = (0..CHANGES).map(|n| if n < new { known + n } else { rng.random_range(0..known) });
    peers.map(|peer| PeerChange { key: key(peer), earned: Some(earned(peer, step)) }).collect()
}

/// Metrics that are not exported.
pub(crate) fn metrics() -> Result<Metrics, PrometheusError> {
    Metrics::register(&Registry::new())
}

#[derive(Default)]
struct State {
    number: u32,
    /// Moved out when read, so that no copy is measured.
    peers: Vec<PeerEarned>,
    changes: Vec<PeerChange>,
    wake: Vec<mpsc::UnboundedSender<()>>,
}

/// The simulated chain. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct SimulatedChain(Arc<Mutex<State>>);

impl SimulatedChain {
    /// Creates a chain whose first block has `peers`.
    pub(crate) fn new(peers: Vec<PeerEarned>) -> Self {
        Self(Arc::new(Mutex::new(State { peers, ..State::default() })))
    }

    /// Imports and finalises a block with `changes`.
    pub(crate) fn push(&self, changes: Vec<PeerChange>) {
        let mut state = self.lock();
        state.number += 1;
        state.changes = changes;
        state.wake.retain(|wake| wake.unbounded_send(()).is_ok());
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Chain for SimulatedChain {
    fn heads(&self) -> Heads {
        let number = self.lock().number;
        let head = BlockRef { number, hash: Hash::from_low_u64_be(u64::from(number) + 1) };
        Heads { best: head, finalized: head }
    }

    fn descends(&self, _: BlockRef, _: BlockRef) -> Result<bool, ReadError> {
        Ok(true)
    }

    fn revision(&self, at: BlockRef) -> Result<u64, ReadError> {
        Ok(u64::from(at.number))
    }

    fn day(&self, _: BlockRef) -> Result<u16, ReadError> {
        Ok(DAY)
    }

    /// The last pushed changes. The view reads them once per block.
    fn changes_since(&self, _: BlockRef, _: u64) -> Result<Option<Vec<PeerChange>>, ReadError> {
        Ok(Some(std::mem::take(&mut self.lock().changes)))
    }

    fn peers(&self, _: BlockRef, _: usize) -> Result<Vec<PeerEarned>, ReadError> {
        Ok(std::mem::take(&mut self.lock().peers))
    }

    fn validators(&self, _: BlockRef) -> Result<HashSet<OverlayKey>, ReadError> {
        Ok(HashSet::new())
    }

    fn wakeups(&self) -> BoxStream<'static, ()> {
        let (sender, receiver) = mpsc::unbounded();
        self.lock().wake.push(sender);
        receiver.boxed()
    }
}
