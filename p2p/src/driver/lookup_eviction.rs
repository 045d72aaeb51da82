//! Eviction of idle lookup connections when the connection limit is reached.
//!
//! A lookup dials about twenty peers for one request each and leaves the connections idle until
//! `peers.idle_timeout`. A node with many lookups would soon reach its connection limit, its dials
//! would fail, and lookups would wrongly report that there are no providers. So at the limit, the
//! least recently used of these connections are closed, and further dials wait for that.

use super::RunningOverlay;
use crate::{PeerId, address::CircuitAddr};
use std::collections::HashSet;

impl RunningOverlay {
    /// Evicts connections for the dials that are waiting. Called after every event.
    pub(super) fn evict_lookup_connections(&mut self) {
        let wanted = self.swarm.behaviour().kad_client.dials_waiting();
        if wanted == 0 {
            return;
        }
        let (free, mut free_soon) = self.gate.free();
        let evictions = self.gate.eviction_capacity().min(wanted.saturating_sub(free_soon));
        if evictions > 0 {
            let peers_in_use = self.peers_in_use();
            let behaviour = self.swarm.behaviour();
            let is_evictable = |(peer, _): &(PeerId, _)| {
                !peers_in_use.contains(peer)
                    && !behaviour.shards.carries(peer)
                    && !behaviour.nat.has_reserved(peer)
            };
            let candidates = behaviour.kad_client.evictable_connections().filter(is_evictable);
            // Connections that are closing already count as free soon.
            let evicted = candidates.filter(|(_, id)| self.gate.mark_evicted(*id)).take(evictions);
            for (_, id) in evicted.collect::<Vec<_>>() {
                self.swarm.close_connection(id);
                free_soon += 1;
            }
        }
        // If nothing can be evicted, the dials fail, and the lookups continue without those peers.
        let capacity = if free_soon == 0 { usize::MAX } else { free };
        self.swarm.behaviour_mut().kad_client.set_dial_capacity(capacity);
    }

    /// Peers whose connections are in use by gossip (up to about 150) or circuits (up to 16).
    fn peers_in_use(&self) -> HashSet<PeerId> {
        let behaviour = self.swarm.behaviour();
        let reservation_relays =
            self.swarm.listeners().filter_map(CircuitAddr::parse).map(|circuit| circuit.relay);
        behaviour
            .mesh_peers()
            .chain(self.gossip.direct_peers())
            .copied()
            .chain(reservation_relays)
            .chain(behaviour.kad_client.relays())
            .collect()
    }
}
