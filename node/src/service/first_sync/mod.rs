//! Fills an empty database by a warp sync, or by a full one if that fails or the chain is short.
//!
//! The SDK's warp sync never gives up, though no proof can pass a forced change of voters. So [`FirstSync`]
//! wraps the SDK's strategy, and replaces it when the [`plan`] says so. Only the SDK verifies proofs.

mod history;
mod plan;

use std::{
    any::Any,
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Instant,
};

use nsn_runtime::{BlockNumber, Hash, Header, opaque::Block};
use sc_client_api::{Backend as _, HeaderBackend as _};
use sc_consensus::{BlockImportError, BlockImportStatus};
use sc_network::{PeerId, ProtocolName, config::SyncMode};
use sc_network_common::sync::message::BlockAnnounce;
use sc_network_sync::{
    SyncState, SyncStatus,
    service::network::NetworkServiceHandle,
    strategy::{
        StrategyKey, SyncingAction, SyncingStrategy, state::StateStrategy,
        state_sync::StateSyncPhase, warp::WarpSync,
    },
};
use sc_service::{BlocksPruning, Configuration};
use sp_blockchain::Error;
use sp_consensus::BlockOrigin;

use self::{
    history::PrunedPeers,
    plan::{Input, Mode, PATIENCE, Plan},
};
use crate::client::{Backend, Client};

/// Length from which a chain is fetched by a warp sync unless `--sync` is given. A shorter one takes seconds
/// anyway, and a full sync leaves the recent states that tests query.
pub(super) const MIN_BLOCKS: u32 = 2_000;

type Strategy = Box<dyn SyncingStrategy<Block>>;

/// Stores the state of block 0, which a warp sync leaves out, and creates the strategy of a full sync.
pub(super) type Fallback = Box<dyn Fn() -> Result<Strategy, Error> + Send>;

/// The mode of the sync. `prefers_warp`: the node is a relay, and was started without `--sync`.
pub(super) fn mode(config: &Configuration, backend: &Backend, prefers_warp: bool) -> SyncMode {
    let info = backend.blockchain().info();
    let is_empty = info.finalized_state.is_none() && info.best_number == 0;
    let is_archive =
        backend.requires_full_sync() || config.blocks_pruning == BlocksPruning::KeepAll;

    match config.network.sync_mode {
        _ if prefers_warp && is_empty && !is_archive && !config.role.is_authority() => {
            SyncMode::Warp
        }
        // The SDK does the same, but logs two errors at each start.
        SyncMode::Warp if info.finalized_state.is_some() => SyncMode::Full,
        given => given,
    }
}

/// Bytes that a warp sync has fetched of the proofs, and then of the state; `None` if none runs.
pub(super) fn warp_bytes(status: &SyncStatus<Block>) -> Option<u64> {
    let proofs = status.warp_sync.as_ref().map(|progress| progress.total_bytes);
    status.state_sync.as_ref().map(|progress| progress.size).or(proofs)
}

/// A peer's best block.
#[derive(Clone, Copy)]
struct BestBlock {
    hash: Hash,
    number: BlockNumber,
}

/// The strategy of a node that starts without a state, or without the old blocks of its warp sync.
pub(super) struct FirstSync {
    inner: Strategy,
    fallback: Fallback,
    client: Arc<Client>,
    plan: Plan,
    peers: HashMap<PeerId, BestBlock>,
    /// Peers that have failed the warp sync. They stay connected, and serve blocks afterwards.
    skipped: HashSet<PeerId>,
    pruned: PrunedPeers,
}

impl FirstSync {
    /// `inner` is the SDK's strategy. As a warp sync, it is used if the chain has at least `min_blocks`.
    pub(super) fn new(
        inner: Strategy,
        fallback: Fallback,
        client: Arc<Client>,
        min_blocks: u32,
    ) -> Self {
        let plan = Plan::new(min_blocks, Instant::now());
        Self {
            inner,
            fallback,
            client,
            plan,
            peers: HashMap::new(),
            skipped: HashSet::new(),
            pruned: PrunedPeers::default(),
        }
    }

    fn update_plan(&mut self) {
        let status = self.inner.status();
        // The import of a large state takes minutes, and needs no peer.
        let is_importing =
            status.state_sync.as_ref().is_some_and(|it| it.phase == StateSyncPhase::ImportingState);
        let highest_block = self.peers.values().map(|best| best.number).max();

        let input = Input {
            highest_block: highest_block.filter(|_| !is_importing),
            bytes: warp_bytes(&status).unwrap_or(0),
        };
        self.plan.update(input, Instant::now());
    }

    /// Replaces the warp sync. Returns the actions that cancel its requests.
    fn start_full_sync(&mut self) -> Result<Vec<SyncingAction<Block>>, Error> {
        self.inner = (self.fallback)()?;
        self.skipped.clear();

        let mut actions = Vec::new();
        for (peer, best) in &self.peers {
            self.inner.add_peer(*peer, best.hash, best.number);
            actions.extend(cancel_requests(*peer));
        }
        Ok(actions)
    }

    /// The actions of the warp sync, without those that would spoil a later full sync.
    fn warp_actions(
        &mut self,
        network: &NetworkServiceHandle,
    ) -> Result<Vec<SyncingAction<Block>>, Error> {
        let mut actions = self.inner.actions(network)?;
        // The SDK's own fallback, after a failed import, lacks the state of block 0.
        if warp_bytes(&self.inner.status()).is_none() && !self.has_state() {
            return Ok(Vec::new());
        }

        let mut failed = Vec::new();
        actions.retain(|action| match action {
            // Honest peers have invalid proofs too: after a forced change, or while they fetch old blocks.
            SyncingAction::DropPeer(bad) => {
                failed.push(bad.0);
                false
            }
            // GRANDPA ignores a change of voters in a block whose header it has. It comes with the old blocks.
            SyncingAction::ImportBlocks { origin: BlockOrigin::WarpSync, .. } => false,
            _ => true,
        });

        for peer_id in failed {
            tracing::info!(target: "nsn::services", peer = %peer_id, "peer cannot serve a warp sync; trying others");
            self.inner.remove_peer(&peer_id);
            self.skipped.insert(peer_id);
            actions.extend(cancel_requests(peer_id));
        }
        Ok(actions)
    }

    /// Whether it waits for a peer with blocks to choose a mode, and is idle like a full sync. With
    /// `--sync warp` it never is, since a validator would author on a state that is not stored.
    fn is_undecided(&self) -> bool {
        self.plan.mode == Mode::Undecided && self.plan.min_blocks > 0 && !self.has_state()
    }

    /// Whether the database has a state to go on from.
    fn has_state(&self) -> bool {
        self.client.info().finalized_state.is_some()
    }
}

/// The actions that cancel the requests of a warp sync to a peer.
fn cancel_requests(peer_id: PeerId) -> [SyncingAction<Block>; 2] {
    let keys = [WarpSync::<Block>::STRATEGY_KEY, StateStrategy::<Block>::STRATEGY_KEY];
    keys.map(|key| SyncingAction::CancelRequest { peer_id, key })
}

impl SyncingStrategy<Block> for FirstSync {
    fn actions(
        &mut self,
        network: &NetworkServiceHandle,
    ) -> Result<Vec<SyncingAction<Block>>, Error> {
        if self.has_state() {
            for peer in self.skipped.drain() {
                if let Some(best) = self.peers.get(&peer) {
                    self.inner.add_peer(peer, best.hash, best.number);
                }
            }

            let mut actions = self.inner.actions(network)?;
            // After the state, the SDK queues requests for its next turn, and asserts that their peers are still there.
            actions.retain(|action| match action {
                SyncingAction::StartRequest { peer_id, .. } => self.peers.contains_key(peer_id),
                _ => true,
            });
            return Ok(self.pruned.keep_connected(actions, self.peers.len()));
        }

        let was_warp = self.plan.mode == Mode::Warp;
        self.update_plan();
        if was_warp && self.plan.mode == Mode::Full {
            tracing::warn!(
                target: "nsn::services",
                "the warp sync has made no progress for {} s, as after `validator note-stalled`: fetching all blocks instead",
                PATIENCE.as_secs()
            );
        }

        match self.plan.mode {
            Mode::Undecided => Ok(Vec::new()),
            Mode::Warp => self.warp_actions(network),
            Mode::Full => {
                let mut actions = self.start_full_sync()?;
                actions.extend(self.inner.actions(network)?);
                Ok(actions)
            }
        }
    }

    fn add_peer(&mut self, peer: PeerId, hash: Hash, number: BlockNumber) {
        self.peers.insert(peer, BestBlock { hash, number });
        self.inner.add_peer(peer, hash, number);
    }

    fn remove_peer(&mut self, peer: &PeerId) {
        self.peers.remove(peer);
        self.skipped.remove(peer);
        self.pruned.remove(peer);
        self.inner.remove_peer(peer);
    }

    fn on_validated_block_announce(
        &mut self,
        is_best: bool,
        peer: PeerId,
        announce: &BlockAnnounce<Header>,
    ) -> Option<(Hash, BlockNumber)> {
        if is_best && let Some(best) = self.peers.get_mut(&peer) {
            *best = BestBlock { hash: announce.header.hash(), number: announce.header.number };
        }
        self.inner.on_validated_block_announce(is_best, peer, announce)
    }

    fn is_major_syncing(&self) -> bool {
        !self.is_undecided() && self.inner.is_major_syncing()
    }

    fn num_peers(&self) -> usize {
        self.peers.len()
    }

    fn status(&self) -> SyncStatus<Block> {
        let status = self.inner.status();
        match self.is_undecided() {
            true => SyncStatus { state: SyncState::Idle, warp_sync: None, ..status },
            false => status,
        }
    }

    fn set_sync_fork_request(&mut self, peers: Vec<PeerId>, hash: &Hash, number: BlockNumber) {
        self.inner.set_sync_fork_request(peers, hash, number);
    }

    fn request_justification(&mut self, hash: &Hash, number: BlockNumber) {
        self.inner.request_justification(hash, number);
    }

    fn clear_justification_requests(&mut self) {
        self.inner.clear_justification_requests();
    }

    fn on_justification_import(&mut self, hash: Hash, number: BlockNumber, success: bool) {
        self.inner.on_justification_import(hash, number, success);
    }

    fn on_generic_response(
        &mut self,
        peer: &PeerId,
        key: StrategyKey,
        protocol: ProtocolName,
        response: Box<dyn Any + Send>,
    ) {
        self.inner.on_generic_response(peer, key, protocol, response);
    }

    fn on_blocks_processed(
        &mut self,
        imported: usize,
        count: usize,
        results: Vec<(Result<BlockImportStatus<BlockNumber>, BlockImportError>, Hash)>,
    ) {
        self.inner.on_blocks_processed(imported, count, results);
    }

    fn on_block_finalized(&mut self, hash: &Hash, number: BlockNumber) {
        self.inner.on_block_finalized(hash, number);
    }

    fn update_chain_info(&mut self, hash: &Hash, number: BlockNumber) {
        self.inner.update_chain_info(hash, number);
    }

    fn num_downloaded_blocks(&self) -> usize {
        self.inner.num_downloaded_blocks()
    }

    fn num_sync_requests(&self) -> usize {
        self.inner.num_sync_requests()
    }
}
