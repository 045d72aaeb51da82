//! Follows the settled block, and reads the list of storage nodes whenever it has changed.
//!
//! While the node catches up with the chain, the last known list stays. By an old one, a storage node
//! would fetch what others keep now.

use std::{sync::Arc, time::Duration};

use futures::StreamExt as _;
use nsn_base::{Problems, clock::unix_ms};
use nsn_chain_view::BlockRef;
use nsn_p2p::OverlayKey;
use nsn_relay::CatalogueView;
use nsn_runtime::{
    AccountId, Hash,
    catalogue::{CatalogueApi as _, MAX_PAGE, StorageNode},
    opaque::Block,
};
use sc_client_api::BlockchainEvents as _;
use sp_api::ApiError;
use sp_blockchain::HeaderBackend as _;
use sp_consensus_aura::sr25519::AuthoritySignature;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{MAX_NODES, Metrics, RuntimeApi, StorageNodes, read_at};
use crate::client::{Client, settled};

/// Age of the best block from which the node is catching up with the chain.
const MAX_AGE: Duration = Duration::from_mins(10);

/// Maximum number of notifications merged into one update. They carry no data.
const WAKEUPS: usize = 1_024;

/// Kind of the problem that is reported.
const PROBLEM: &str = "storage_node_dropped";

/// Keeps the list of storage nodes current.
pub(in crate::offchain) struct Follower {
    pub(super) client: Arc<Client>,
    pub(super) own_key: OverlayKey,
    pub(super) nodes: watch::Sender<StorageNodes>,
    /// The part for the shard service, which only changes with the list and the number of contents.
    pub(super) views: watch::Sender<Arc<CatalogueView>>,
    pub(super) metrics: Metrics,
    pub(super) problems: Problems,
}

impl Follower {
    /// Runs until `shutdown`, or until the client is gone.
    pub(in crate::offchain) async fn run(self: Arc<Self>, shutdown: CancellationToken) {
        // Subscribed before the first update, so that no change in between is missed. A notification
        // pins its block until it is dropped.
        let finalized = self.client.finality_notification_stream().map(drop);
        let imported = self.client.import_notification_stream().map(drop);
        let mut wakeups = futures::stream::select(finalized, imported).ready_chunks(WAKEUPS);
        loop {
            let worker = self.clone();
            if let Err(error) = tokio::task::spawn_blocking(move || worker.refresh()).await {
                tracing::error!(target: "nsn::services", %error, "update of the storage nodes panicked");
            }
            tokio::select! {
                () = shutdown.cancelled() => return,
                next = wakeups.next() => if next.is_none() { return },
            }
        }
    }

    /// Moves to the settled block. If its state cannot be read (there is none during a warp sync),
    /// the next block triggers another attempt. Blocks during the runtime calls.
    pub(in crate::offchain) fn refresh(&self) {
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
                    "solve its other problems and open its UDP port; it returns when it delivers what auditors ask for, or at once by `nsn-node storage register --room {}GiB --key-file FILE`",
                    u64::from(units) * 64
                ),
            ),
            None => self.problems.clear(PROBLEM),
        }
    }
}

/// Whether the best block is at most [`MAX_AGE`] old. Block 0 has no time, so it never is.
pub(in crate::offchain) fn has_caught_up(client: &Client) -> bool {
    let info = client.info();
    let slot = slot_ms(client, info.best_hash);
    let authored = slot.and_then(|slot| authored_ms(client, info.best_number, slot));
    authored.is_some_and(|ms| Duration::from_millis(unix_ms().saturating_sub(ms)) <= MAX_AGE)
}

/// Length of a slot in milliseconds.
pub(super) fn slot_ms(client: &Client, at: Hash) -> Option<u64> {
    Some(sc_consensus_aura::standalone::slot_duration_at(client, at).ok()?.as_millis())
}

/// When a block of the best chain was authored, in milliseconds since 1970, if this node has its header.
pub(super) fn authored_ms(client: &Client, number: u32, slot_ms: u64) -> Option<u64> {
    let header = client.header(client.hash(number).ok()??).ok()??;
    let slot = sc_consensus_aura::find_pre_digest::<Block, AuthoritySignature>(&header).ok()?;
    slot.checked_mul(slot_ms)
}

/// The storage nodes in the state of block `at`, by index.
pub(super) fn read_list(
    api: &RuntimeApi,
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
