//! The overlay's transport: QUIC and TCP (Noise, Yamux), or the in-process transport for tests. Circuits
//! run over either of them.
//!
//! Four things apply to every connection here and nowhere else. Inbound connections are refused by
//! address before they cost a handshake ([`gated`]). Names are resolved ([`dialer`]). Some addresses
//! are never dialled ([`dial_filter`]). And the bytes of all streams are counted.

mod counted;
mod dial_filter;
mod dialer;
mod gated;
mod idle_timeout;
mod ip_endpoints;
mod negotiation;
mod quic;
mod receive_budget;
#[cfg(test)]
mod turn_tests;
mod yamux;

pub use self::idle_timeout::IdleTimeouts;
pub(crate) use self::ip_endpoints::{IpEndpoints, ResolvedAddrs};
use self::{
    counted::{CountedMuxer, Counters},
    dial_filter::DialFilter,
    dialer::Dialer,
    gated::GatedTransport,
    quic::Quic,
    receive_budget::ReceiveBudget,
    yamux::Yamux,
};
use crate::{
    Config, Identity, Metrics, PeerId, Protocols, RunError,
    connections::ConnectionGate,
    nat::{CircuitTransport, RelayedSockets, SharedPaths},
};
use libp2p::{
    Transport as _,
    core::{
        muxing::StreamMuxerBox,
        transport::{Boxed, MemoryTransport},
        upgrade::Version,
    },
    noise, relay, tcp,
};
use nsn_base::{Tasks, failed_dials::FailedDials};
use std::{
    io,
    sync::{Arc, Mutex},
    time::Duration,
};

type Connection = (PeerId, StreamMuxerBox);

/// What the transport shares with the rest of the overlay.
#[derive(Clone, Copy)]
pub(crate) struct Deps<'a> {
    pub(crate) gate: &'a ConnectionGate,
    pub(crate) paths: &'a SharedPaths,
    pub(crate) sockets: &'a RelayedSockets,
    pub(crate) resolved: &'a ResolvedAddrs,
    pub(crate) failures: &'a FailedDials,
    pub(crate) metrics: &'a Metrics,
    pub(crate) tasks: &'a Tasks,
}

/// Builds the configured transport: in-process if all listen addresses are `/memory/...`, the
/// network otherwise.
///
/// Also returns the circuit relay client's behaviour, which works together with the transport.
pub(crate) fn build(
    config: &Config,
    identity: &Identity,
    protocols: &Protocols,
    Deps { gate, paths, sockets, resolved, failures, metrics, tasks }: Deps<'_>,
) -> Result<(Boxed<Connection>, relay::client::Behaviour), RunError> {
    let in_process = config
        .listen
        .iter()
        .all(|a| matches!(a.iter().next(), Some(libp2p::multiaddr::Protocol::Memory(_))));
    let noise = noise::Config::new(identity.keypair())
        .map_err(|source| RunError::Setup { what: "encryption", source: Box::new(source) })?;
    let handshake_timeout = config.peers.handshake_timeout;
    let (circuits, relay_client) = relay::client::new(identity.peer_id());
    let circuits = {
        let counter = |direction| metrics.nat.circuit_bytes.with_label_values(&[direction]);
        let (sent, received) = (counter("sent"), counter("received"));
        let idle_timeout = config.nat.relay.client.silence;
        CircuitTransport::new(
            circuits,
            config.address_policy,
            gate.clone(),
            idle_timeout,
            sent,
            received,
        )
        .upgrade(Version::V1Lazy)
        .authenticate(noise.clone())
        .multiplex(Yamux)
        .timeout(handshake_timeout)
        .boxed()
    };
    let idle_timeouts = config.silence;
    let transport = if in_process {
        GatedTransport::new(MemoryTransport::new(), gate.clone())
            .upgrade(Version::V1Lazy)
            .authenticate(noise)
            .multiplex(Yamux)
            .timeout(handshake_timeout)
            .boxed()
    } else {
        let tcp = tcp::tokio::Transport::new(tcp::Config::default().nodelay(true));
        let tcp = GatedTransport::new(tcp, gate.clone())
            .map(move |stream, _| {
                set_tcp_keep_alive(&stream.0, idle_timeouts);
                stream
            })
            .upgrade(Version::V1Lazy)
            .authenticate(noise)
            .multiplex(Yamux)
            .timeout(handshake_timeout)
            .boxed();
        let limits = quic::Limits { handshake: handshake_timeout, idle_timeouts };
        let quic = Quic::new(identity, limits, gate.clone(), sockets.clone(), tasks)?
            .map(|(peer, muxer), _| (peer, StreamMuxerBox::new(muxer)))
            .map_err(io::Error::from);
        quic.or_transport(tcp).map(|either, _| either.into_inner()).boxed()
    };
    let transport = circuits.or_transport(transport).map(|either, _| either.into_inner());
    let transport = Dialer {
        inner: Arc::new(Mutex::new(transport.boxed())),
        filter: Arc::new(DialFilter::new(config, gate.clone(), sockets.clone(), metrics)),
        paths: paths.clone(),
        resolved: resolved.clone(),
        failures: failures.clone(),
    };
    let counters = Counters {
        sent: metrics.bytes_sent.clone(),
        received: metrics.bytes_received.clone(),
        relayed: metrics.nat.relay_bytes.clone(),
    };
    let budget = ReceiveBudget::new(config, protocols, metrics);
    // `close_timeout` bounds closing all connections at shutdown, so a single one must close
    // sooner.
    let limit = config.close_timeout / 2;
    let transport = transport.map(move |(peer, inner), _| {
        (peer, StreamMuxerBox::new(CountedMuxer::new(inner, counters, budget, limit)))
    });
    Ok((transport.boxed(), relay_client))
}

/// Interval of TCP keep-alive probes.
const TCP_KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// Enables TCP keep-alive: probes every second after `silence.tcp_keep_alive`, and a close if the
/// peer does not respond. If that fails, the connection works without.
fn set_tcp_keep_alive(stream: &tokio::net::TcpStream, idle_timeouts: IdleTimeouts) {
    let IdleTimeouts { tcp_keep_alive, tcp_unacknowledged, .. } = idle_timeouts;
    let socket = socket2::SockRef::from(stream);
    let probes = tcp_unacknowledged.saturating_sub(tcp_keep_alive).as_secs();
    let keep_alive = socket2::TcpKeepalive::new()
        .with_time(tcp_keep_alive)
        .with_interval(TCP_KEEP_ALIVE_INTERVAL)
        .with_retries(u32::try_from(probes).unwrap_or(u32::MAX).clamp(1, 100));
    let result = socket.set_tcp_keepalive(&keep_alive);
    #[cfg(target_os = "linux")]
    let result = result.and_then(|()| socket.set_tcp_user_timeout(Some(tcp_unacknowledged)));
    if let Err(error) = result {
        tracing::debug!(target: "nsn::overlay", %error, "cannot enable TCP keep-alive");
    }
}
