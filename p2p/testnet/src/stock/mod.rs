//! Common parts of the peers in tests and benchmarks: standard libp2p, in process and over sockets.

#![allow(clippy::unwrap_used, reason = "a failure here is a mistake in the calling test")]

pub mod gossipsub;
pub mod kad;

use crate::wire::Bytes;
use futures::StreamExt;
use libp2p::{
    StreamProtocol, Swarm, Transport,
    core::{muxing::StreamMuxerBox, transport::MemoryTransport, upgrade::Version},
    identity::Keypair,
    multihash::Multihash,
    noise, quic,
    request_response::{self, ProtocolSupport},
    swarm::{self, NetworkBehaviour, SwarmEvent},
    tcp, yamux,
};
use nsn_p2p::{Multiaddr, PeerId, Protocols};
use std::{
    pin::pin,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// The key pair whose secret key consists of this byte, 32 times.
pub fn keypair(secret: u8) -> Keypair {
    Keypair::ed25519_from_bytes([secret; 32]).unwrap()
}

/// The secret key of a light peer of `nsn-swarm`; `role` is the peer's purpose. It is derived from
/// a seed, so that a benchmark can compute it in advance.
pub fn light_peer_secret(seed: u64, role: &str, index: u32) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new_derive_key("nsn-swarm light peer 1");
    hasher.update(&seed.to_be_bytes());
    hasher.update(&index.to_be_bytes());
    hasher.update(role.as_bytes());
    hasher.finalize().into()
}

/// The PeerId of an RSA key, which is a SHA-256 hash.
pub fn rsa() -> PeerId {
    PeerId::from_multihash(Multihash::wrap(0x12, &[1; 32]).unwrap()).unwrap()
}

/// A protocol name of the testnet's chain.
pub fn protocol(name: &str) -> StreamProtocol {
    let chain = Protocols::new(&crate::GENESIS).chain().to_owned();
    StreamProtocol::try_from_owned(format!("{chain}/{name}")).unwrap()
}

/// A swarm that does not close idle connections.
pub fn swarm<B: NetworkBehaviour>(keypair: &Keypair, behaviour: B) -> Swarm<B> {
    let transport = MemoryTransport::new()
        .or_transport(tcp::tokio::Transport::new(tcp::Config::default()))
        .upgrade(Version::V1)
        .authenticate(noise::Config::new(keypair).unwrap())
        .multiplex(yamux::Config::default())
        .boxed();
    let settings =
        swarm::Config::with_tokio_executor().with_idle_connection_timeout(Duration::from_secs(300));
    Swarm::new(transport, behaviour, keypair.public().to_peer_id(), settings)
}

/// Settings of a [`socket_swarm`].
#[derive(Clone, Copy)]
pub struct SwarmSettings {
    /// Timeout of a handshake over TCP.
    pub dial_timeout: Duration,
    /// Timeout of a connection that no behaviour uses.
    pub idle_timeout: Duration,
    /// How the protocol of a stream is negotiated.
    pub negotiation: Version,
}

impl SwarmSettings {
    /// The defaults of libp2p, but with connections that outlast a benchmark.
    pub const KEEP: Self = Self {
        dial_timeout: Duration::from_secs(10),
        idle_timeout: Duration::from_hours(1),
        negotiation: Version::V1,
    };
}

/// A swarm with QUIC and TCP, as libp2p's own builder sets it up.
pub fn socket_swarm<B: NetworkBehaviour>(
    keypair: &Keypair,
    behaviour: B,
    settings: SwarmSettings,
) -> Swarm<B> {
    let over_quic = quic::tokio::Transport::new(quic::Config::new(keypair))
        .map(|(peer, muxer), _| (peer, StreamMuxerBox::new(muxer)));
    let over_tcp = tcp::tokio::Transport::new(tcp::Config::default().nodelay(true))
        .upgrade(Version::V1Lazy)
        .authenticate(noise::Config::new(keypair).unwrap())
        .multiplex(yamux::Config::default())
        .timeout(settings.dial_timeout)
        .boxed();
    let transport = over_quic.or_transport(over_tcp).map(|either, _| either.into_inner()).boxed();

    let config = swarm::Config::with_tokio_executor()
        .with_idle_connection_timeout(settings.idle_timeout)
        .with_substream_upgrade_protocol_override(settings.negotiation);
    Swarm::new(transport, behaviour, keypair.public().to_peer_id(), config)
}

/// A behaviour that exchanges raw bytes on streams of one protocol.
pub fn streams(
    codec: Bytes,
    protocol: StreamProtocol,
    support: ProtocolSupport,
    timeout: Duration,
) -> request_response::Behaviour<Bytes> {
    let config = request_response::Config::default().with_request_timeout(timeout);
    request_response::Behaviour::with_codec(codec, [(protocol, support)], config)
}

/// Listens on an address, and returns it with the PeerId.
pub async fn listen<B: NetworkBehaviour>(swarm: &mut Swarm<B>, at: &str) -> Multiaddr {
    swarm.listen_on(at.parse().unwrap()).unwrap();
    loop {
        if let SwarmEvent::NewListenAddr { address, .. } = swarm.select_next_some().await {
            break address.with_p2p(*swarm.local_peer_id()).unwrap();
        }
    }
}

/// Runs the swarm until another future completes.
pub async fn run_until<B: NetworkBehaviour, T>(
    swarm: &mut Swarm<B>,
    other: impl Future<Output = T>,
) -> T {
    let mut other = pin!(other);
    loop {
        tokio::select! {
            done = &mut other => return done,
            _ = swarm.select_next_some() => {}
        }
    }
}

/// Time since the Unix epoch.
pub fn unix_now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// The payload of messages whose latency is measured: the time of creation in nanoseconds since the Unix epoch, then
/// padding.
pub fn stamped(now: Duration, size: usize) -> Vec<u8> {
    let nanos = u64::try_from(now.as_nanos()).unwrap_or(u64::MAX);
    let mut payload = nanos.to_be_bytes().to_vec();
    payload.resize(size.max(payload.len()), 0x55);
    payload
}

/// Age of a payload from [`stamped`]; `None` for other payloads.
pub fn since_stamp(payload: &[u8], now: Duration) -> Option<Duration> {
    let stamp = payload.first_chunk::<8>()?;
    now.checked_sub(Duration::from_nanos(u64::from_be_bytes(*stamp)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stamp_yields_the_age() {
        let created = Duration::from_secs(1_800_000_000);
        let payload = stamped(created, 100);
        assert_eq!(payload.len(), 100);
        let age = since_stamp(&payload, created + Duration::from_millis(5));
        assert_eq!(age, Some(Duration::from_millis(5)));
        assert_eq!(since_stamp(&payload, created - Duration::from_millis(5)), None);
        assert_eq!(since_stamp(&[1, 2], created), None);
    }
}
