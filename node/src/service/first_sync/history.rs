//! Keeps peers connected that lack the old blocks which a warp sync has skipped.
//!
//! The SDK disconnects such a peer to make room for another one. If all peers run with `--blocks-pruning`,
//! the node would get no new blocks either.

use std::{collections::HashSet, time::Duration};

use futures::FutureExt as _;
use nsn_runtime::opaque::Block;
use sc_network::PeerId;
use sc_network_sync::{strategy::SyncingAction, types::BadPeer};

/// The SDK's reason for disconnecting such a peer.
const NO_BODIES: &str = "No gap sync bodies";

/// Pause before the next request to it, which is mostly for the same old blocks. New ones wait as long.
const PAUSE: Duration = Duration::from_millis(500);

/// The connected peers that lack old blocks.
#[derive(Default)]
pub(super) struct PrunedPeers(HashSet<PeerId>);

impl PrunedPeers {
    pub(super) fn remove(&mut self, peer: &PeerId) {
        self.0.remove(peer);
    }

    /// Replaces disconnections by pauses while none of the `connected` peers has old blocks.
    pub(super) fn keep_connected(
        &mut self,
        actions: Vec<SyncingAction<Block>>,
        connected: usize,
    ) -> Vec<SyncingAction<Block>> {
        let mut paused = Vec::new();
        let mut kept = Vec::with_capacity(actions.len());

        for action in actions {
            match action {
                SyncingAction::DropPeer(BadPeer(peer, change)) if change.reason == NO_BODIES => {
                    self.0.insert(peer);
                    match self.0.len() >= connected {
                        true => paused.push(peer),
                        false => kept.push(action),
                    }
                }
                SyncingAction::StartRequest { peer_id, key, request }
                    if paused.contains(&peer_id) =>
                {
                    let request = tokio::time::sleep(PAUSE).then(|()| request).boxed();
                    kept.push(SyncingAction::StartRequest { peer_id, key, request });
                }
                other => kept.push(other),
            }
        }
        kept
    }
}
