//! Follows the settled block, and reads the list of storage nodes whenever it has changed.
//!
//! While the node catches up with the chain, the last known list stays. By an old one, a storage node
//! would fetch what others keep now. But if no peer has newer blocks, as on a halted chain, the last state is
//! the best that there is, and repairs go on by it.

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use futures::StreamExt as _;
use nsn_base::Problems;
use nsn_chain_view::BlockRef;
use nsn_p2p::OverlayKey;
use nsn_primitives::{
    AccountId, Hash,
    catalogue::{MAX_PAGE, StorageNode},
};
use nsn_relay::CatalogueView;
use sp_api::ApiError;
use sp_consensus::SyncOracle;
use tokio::{sync::watch, time::sleep};
use tokio_util::sync::CancellationToken;

use super::{Departure, MAX_NODES, Metrics, StorageNodes, read_at};
use crate::chain::{Chain, Client, settled, time::has_caught_up};

/// Maximum number of notifications merged into one update. They carry no data.
const WAKEUPS: usize = 1_024;

/// Time without a peer that is ahead after which an old state is used. A node that has just started finds its
/// peers within it.
const SYNC_WAIT: Duration = Duration::from_secs(15);

/// Interval at which that is checked while no block arrives.
const INTERVAL: Duration = Duration::from_secs(2);

/// Kind of the problem that is reported.
const PROBLEM: &str = "storage_node_dropped";

/// Keeps the list of storage nodes current.
pub(crate) struct Follower {
    pub(super) client: Arc<Client>,
    pub(super) own_key: OverlayKey,
    pub(super) departure: Arc<Departure>,
    pub(super) nodes: watch::Sender<StorageNodes>,
    /// The part for the shard service, which only changes with the list and the number of contents.
    pub(super) views: watch::Sender<Arc<CatalogueView>>,
    pub(super) metrics: Metrics,
    pub(super) problems: Problems,
}

impl Follower {
    /// Runs until `shutdown`, or until the client is gone.
    pub(crate) async fn run(self: Arc<Self>, sync: impl SyncOracle, shutdown: CancellationToken) {
        // Subscribed before the first update, so that no change in between is missed.
        let mut wakeups = self.client.chain.wakeups().ready_chunks(WAKEUPS);
        let mut behind_at = Instant::now();
        loop {
            if sync.is_major_syncing() || self.client.headers().info().best_number == 0 {
                behind_at = Instant::now();
            }
            self.client.is_in_sync.store(behind_at.elapsed() >= SYNC_WAIT, Ordering::Relaxed);

            let worker = self.clone();
            if let Err(error) = tokio::task::spawn_blocking(move || worker.refresh()).await {
                tracing::error!(target: "nsn::services", %error, "update of the storage nodes panicked");
            }
            tokio::select! {
                () = shutdown.cancelled() => return,
                next = wakeups.next() => if next.is_none() { return },
                () = sleep(INTERVAL) => {}
            }
        }
    }

    /// Moves to the settled block. If its state cannot be read (there is none during a warp sync),
    /// the next block triggers another attempt. Blocks during the runtime calls.
    pub(crate) fn refresh(&self) {
        self.departure.refresh();
        let block = settled(&self.client);
        let known = self.nodes.borrow().clone();
        if known.block == block || !has_caught_up(&self.client) {
            return;
        }
        match self.read(&known, block) {
            Ok(nodes) => {
                self.metrics.advanced(&nodes);
                self.report(&nodes);
                let view = nodes.view.clone();
                self.nodes.send_replace(nodes);
                self.views.send_if_modified(|known| {
                    let is_new = !Arc::ptr_eq(known, &view);
                    *known = view;
                    is_new
                });
            }
            Err(error) => {
                self.metrics.failed();
                tracing::debug!(
                    target: "nsn::services",
                    number = block.number,
                    %error,
                    "cannot read the storage nodes from the chain's state; using the last known ones"
                );
            }
        }
    }

    fn read(&self, known: &StorageNodes, block: BlockRef) -> Result<StorageNodes, ApiError> {
        let read = read_at(&self.client, block.hash, |api, at| {
            let summary = api.summary(at)?;
            let is_known = summary.nodes_revision == known.summary.nodes_revision;
            let list = if is_known { None } else { Some(read_list(api, at)?) };
            Ok((summary, list))
        })?;
        Ok(match read {
            Some((summary, list)) => known.advance(block, summary, list, &self.own_key),
            None => StorageNodes { block, ..known.clone() },
        })
    }

    /// Reports that audits have paused this node, until it returns.
    pub(super) fn report(&self, nodes: &StorageNodes) {
        let own = nodes.list.iter().find(|node| node.key == self.own_key && node.dropped);
        match own.and_then(|node| Some((node.until?, node.units))) {
            Some((until, units)) => self.problems.report(
                PROBLEM,
                format!(
                    "this storage node is paused since block {until} and earns nothing, because it failed three audits in a row"
                ),
                format!(
                    "solve its other problems and open its UDP port; it returns when it delivers what auditors ask for, or at once by `nsn-node storage register --capacity {}GiB --key-file FILE`",
                    u64::from(units) * 64
                ),
            ),
            None => self.problems.clear(PROBLEM),
        }
    }
}

/// The storage nodes in the state of block `at`, by index.
pub(super) fn read_list(
    api: &dyn Chain,
    at: Hash,
) -> Result<Vec<StorageNode<AccountId>>, ApiError> {
    let mut list: Vec<StorageNode<AccountId>> = Vec::new();
    while list.len() < MAX_NODES {
        let after = list.last().map(|node| node.index);
        let page = api.storage_nodes(at, after, MAX_PAGE)?;
        if page.is_empty() {
            break;
        }
        list.extend(page);
    }
    if list.len() > MAX_NODES {
        tracing::warn!(target: "nsn::services", max = MAX_NODES, "too many storage nodes; ignoring the newest ones");
        list.truncate(MAX_NODES);
    }
    Ok(list)
}
