//! What the tests of several modules share.

use crate::{Multiaddr, PeerId, identity::peer_id_of};
use libp2p::{
    core::{ConnectedPoint, Endpoint, transport::PortUse},
    swarm::{ConnectionId, FromSwarm, NetworkBehaviour, behaviour::ConnectionEstablished},
};

/// The peer whose overlay key consists of this byte, 32 times.
pub(crate) fn peer(n: u8) -> PeerId {
    peer_id_of(&[n; 32]).unwrap()
}

/// A public address with this port.
pub(crate) fn tcp(port: u16) -> Multiaddr {
    format!("/ip4/8.8.8.8/tcp/{port}").parse().unwrap()
}

/// Reports a successful dial of peer `n` to a behaviour.
pub(crate) fn connect(to: &mut impl NetworkBehaviour, n: u8, id: ConnectionId, address: Multiaddr) {
    let (role_override, port_use) = (Endpoint::Dialer, PortUse::Reuse);
    to.on_swarm_event(FromSwarm::ConnectionEstablished(ConnectionEstablished {
        peer_id: peer(n),
        connection_id: id,
        endpoint: &ConnectedPoint::Dialer { address, role_override, port_use },
        failed_addresses: &[],
        other_established: 0,
    }));
}
