//! Test support: peers, swarms and their events, a connection gate and metrics.

use crate::{
    AddressPolicy, ConnectionGate, Multiaddr, NatMetrics, PeerId, identity::peer_id_of,
    metrics_builder::MetricsBuilder,
};
use futures::{AsyncRead, AsyncWrite};
use libp2p::{
    Swarm, Transport,
    core::{ConnectedPoint, Endpoint, transport::PortUse, upgrade::Version},
    identity::Keypair,
    noise,
    swarm::{
        self, ConnectionClosed, ConnectionId, FromSwarm, NetworkBehaviour,
        behaviour::ConnectionEstablished,
    },
    yamux,
};
use nsn_gate::{Config, GateMetrics, Settings};
use std::{sync::Arc, time::Duration};
use tokio::sync::watch;

/// A gate with the default limits.
pub(crate) fn gate() -> ConnectionGate {
    let settings = Settings {
        admission: &Config::default(),
        policy: AddressPolicy::Any,
        max_connections: 256,
        max_per_peer: 2,
        max_pending_inbound: 64,
    };
    let metrics = GateMetrics::make(&MetricsBuilder(None)).unwrap();
    let (ban_sender, _) = watch::channel(Vec::new());
    ConnectionGate::new(settings, peer(0), vec![], ban_sender, metrics)
}

/// Metrics that are not registered.
pub(crate) fn metrics() -> Arc<NatMetrics> {
    Arc::new(NatMetrics::make(&MetricsBuilder(None)).unwrap())
}

/// The peer whose overlay key consists of this byte, 32 times.
pub(crate) fn peer(n: u8) -> PeerId {
    peer_id_of(&[n; 32]).unwrap()
}

pub(crate) fn id(n: usize) -> ConnectionId {
    ConnectionId::new_unchecked(n)
}

pub(crate) fn dialled(address: Multiaddr) -> ConnectedPoint {
    ConnectedPoint::Dialer { address, role_override: Endpoint::Dialer, port_use: PortUse::Reuse }
}

pub(crate) fn opened(
    connection_id: ConnectionId,
    peer_id: PeerId,
    endpoint: &ConnectedPoint,
) -> FromSwarm<'_> {
    FromSwarm::ConnectionEstablished(ConnectionEstablished {
        peer_id,
        connection_id,
        endpoint,
        failed_addresses: &[],
        other_established: 0,
    })
}

pub(crate) fn closed(
    connection_id: ConnectionId,
    peer_id: PeerId,
    endpoint: &ConnectedPoint,
) -> FromSwarm<'_> {
    FromSwarm::ConnectionClosed(ConnectionClosed {
        peer_id,
        connection_id,
        endpoint,
        cause: None,
        remaining_established: 0,
    })
}

pub(crate) fn keypair(secret: u8) -> Keypair {
    Keypair::ed25519_from_bytes([secret; 32]).unwrap()
}

/// A swarm over Noise and Yamux that closes connections after `idle`.
pub(crate) fn swarm<T, B>(secret: u8, transport: T, behaviour: B, idle: Duration) -> Swarm<B>
where
    T: Transport<Dial: Send, ListenerUpgrade: Send, Error: Send + Sync> + Send + Unpin + 'static,
    T::Output: AsyncRead + AsyncWrite + Send + Unpin,
    B: NetworkBehaviour,
{
    let noise = noise::Config::new(&keypair(secret)).unwrap();
    let transport =
        transport.upgrade(Version::V1).authenticate(noise).multiplex(yamux::Config::default());
    let config = swarm::Config::with_tokio_executor().with_idle_connection_timeout(idle);
    Swarm::new(transport.boxed(), behaviour, keypair(secret).public().to_peer_id(), config)
}
