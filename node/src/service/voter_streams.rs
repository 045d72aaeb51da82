//! Reopens a validator's GRANDPA streams while finality stands still.
//!
//! The SDK asks a peer for its round only when that peer announces it, which a waiting voter does every two
//! minutes. A validator that has synced past a change of the validators has ignored the announcements so far, and
//! stays in round 1. If finality needs its vote, all wait. On a new stream, a peer announces its round and sends
//! its votes at once. The streams for blocks are not touched.

use std::time::Duration;

use nsn_runtime::BlockNumber;
use sc_client_api::HeaderBackend as _;
use sc_network::{Multiaddr, PeerId, ProtocolName, multiaddr::Protocol};
use sp_consensus::SyncOracle as _;
use tokio::time::sleep;

use crate::client::ChainHandles;

/// Time without a finalised block after which one stream is reopened. It exceeds the 5 s for which the SDK does
/// not reopen a stream, so at most one is closed at a time.
const INTERVAL: Duration = Duration::from_secs(8);

/// Longest interval. It doubles after each three attempts, since the missing voters may be off.
const MAX_INTERVAL: Duration = Duration::from_mins(2);
const ATTEMPTS_PER_INTERVAL: usize = 3;

/// Number of unfinalised blocks from which there is something to finalise. Votes lag two blocks behind.
const MIN_LAG: BlockNumber = 5;

/// Time for a stream to close.
const CLOSING_TIME: Duration = Duration::from_secs(1);

/// Runs as long as the node does.
pub(super) async fn reopen_while_stalled(chain: ChainHandles, protocol: ProtocolName) {
    let mut attempts = 0;
    let mut interval = INTERVAL;
    loop {
        let finalized = chain.client.info().finalized_number;
        sleep(interval).await;

        let info = chain.client.info();
        let is_stalled = info.finalized_number == finalized
            && info.best_number >= finalized.saturating_add(MIN_LAG);
        if !is_stalled || chain.sync.is_major_syncing() {
            attempts = 0;
            interval = INTERVAL;
            continue;
        }

        let peers = peers(&chain).await;
        let Some(peer) = peers.get(attempts % peers.len().max(1)) else { continue };
        if let Err(error) = reopen(&chain, &protocol, *peer).await {
            tracing::debug!(target: "nsn::services", %peer, error, "cannot reopen a GRANDPA stream");
        }
        attempts += 1;
        if attempts.is_multiple_of(ATTEMPTS_PER_INTERVAL) {
            interval = MAX_INTERVAL.min(2 * interval);
        }
    }
}

/// The full nodes among the peers, validators first.
async fn peers(chain: &ChainHandles) -> Vec<PeerId> {
    let mut peers = chain.sync.peers_info().await.unwrap_or_default();
    peers.retain(|(_, info)| info.roles.is_full());
    peers.sort_by_key(|(peer, info)| (!info.roles.is_authority(), *peer));
    peers.into_iter().map(|(peer, _)| peer).collect()
}

/// Does what the SDK's gossip does when a peer leaves and returns: it keeps each peer for blocks in the reserved
/// set of its own protocol.
async fn reopen(chain: &ChainHandles, protocol: &ProtocolName, peer: PeerId) -> Result<(), String> {
    chain.network.remove_peers_from_reserved_set(protocol.clone(), vec![peer])?;
    sleep(CLOSING_TIME).await;

    if peers(chain).await.contains(&peer) {
        let addr = Multiaddr::empty().with(Protocol::P2p(peer.into()));
        chain.network.add_peers_to_reserved_set(protocol.clone(), [addr].into())?;
    }
    Ok(())
}
