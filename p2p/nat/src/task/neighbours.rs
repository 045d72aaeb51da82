//! Paths to peers behind the same NAT, whose router does not serve its public address from inside.

use super::Nat;
use crate::{
    AddressPolicy, PeerId,
    address::{ip_of, is_circuit},
};
use libp2p::swarm::{DialError, dial_opts::DialOpts};

impl Nat {
    /// A dial through the circuits that a peer is likely to have, if one has failed at this node's own public address.
    /// Routing tables name no circuits, but nodes of one home rank the circuit relays alike.
    pub fn dial_to_neighbour(&self, peer: PeerId, error: &DialError) -> Option<DialOpts> {
        let DialError::Transport(failures) = error else { return None };
        let own = self.reachability.addresses();
        let is_own =
            |ip| own.iter().any(|(addr, entry)| !entry.listened && ip_of(addr) == Some(ip));

        let direct = failures.iter().map(|(addr, _)| addr).filter(|addr| !is_circuit(addr));
        if self.policy == AddressPolicy::Any || !direct.filter_map(ip_of).any(is_own) {
            return None;
        }

        let mut circuits = self.relayed.shared.lock().circuits(&peer);
        circuits.extend(self.relayed.reservations.likely_circuits());
        let dial = DialOpts::peer_id(peer).addresses(circuits).build();
        // The failed dial may have started a backoff.
        self.gate.register_address_probe(dial.connection_id());
        Some(dial)
    }
}
