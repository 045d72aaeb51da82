//! Paths to peers behind the same NAT, whose router does not serve its public address from inside.
//!
//! Routing tables name no circuits, so the directory's dials to such a peer fail, and delay each lookup.

use super::Nat;
use crate::{
    AddressPolicy, Multiaddr, PeerId,
    address::{ip_of, is_circuit},
};
use libp2p::swarm::{
    DialError,
    dial_opts::{DialOpts, PeerCondition},
};

impl Nat {
    /// A dial through circuits, after one that has failed at this node's own public address. Nodes of one
    /// home rank the circuit relays alike, so those of this node are tried too.
    pub fn dial_to_new_neighbour(&self, peer: PeerId, error: &DialError) -> Option<DialOpts> {
        let DialError::Transport(failures) = error else { return None };
        if !failures.iter().any(|(addr, _)| self.is_at_own_nat(addr)) {
            return None;
        }

        let mut circuits = self.relayed.shared.lock().circuits(&peer);
        circuits.extend(self.relayed.reservations.likely_circuits());
        self.dial_through(peer, circuits)
    }

    /// A dial through circuits beside one that begins, if the last has failed at that address.
    pub fn dial_to_known_neighbour(&self, peer: PeerId) -> Option<DialOpts> {
        let failed = self.relayed.shared.lock().failed_addresses(&peer);
        if !failed.iter().any(|addr| self.is_at_own_nat(addr)) {
            return None;
        }

        let circuits = self.relayed.shared.lock().circuits(&peer);
        self.dial_through(peer, circuits)
    }

    /// Whether this is a public address of the NAT that this node is behind.
    pub fn is_at_own_nat(&self, addr: &Multiaddr) -> bool {
        let is_public = self.policy == AddressPolicy::Global && !is_circuit(addr);
        let Some(ip) = ip_of(addr).filter(|_| is_public) else { return false };

        let own = self.reachability.addresses();
        own.iter().any(|(own, entry)| !entry.listened && ip_of(own) == Some(ip))
    }

    fn dial_through(&self, peer: PeerId, circuits: Vec<Multiaddr>) -> Option<DialOpts> {
        if circuits.is_empty() {
            return None;
        }

        let dial = DialOpts::peer_id(peer).condition(PeerCondition::Disconnected);
        let dial = dial.addresses(circuits).build();
        // The direct dials may have started a backoff.
        self.gate.register_address_probe(dial.connection_id());
        Some(dial)
    }
}
