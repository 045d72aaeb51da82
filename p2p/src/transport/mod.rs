//! The overlay's transport: QUIC and TCP (Noise, Yamux) with DNS, or the in-process transport for
//! tests. Circuits run over either of them.
//!
//! Three things apply to every connection here and nowhere else. Inbound connections are refused by
//! address before they cost a handshake ([`gated`]). Addresses that are banned, without a route
//! or not allowed by the policy are never dialled, whatever their source; Kademlia and DNS return addresses that any
//! peer may have supplied. And the bytes of all streams are counted.

mod counted;
mod dns;
mod gated;
mod idle_timeout;
mod quic;
mod receive_budget;
#[cfg(test)]
mod turn_tests;
mod yamux;

pub use self::idle_timeout::IdleTimeouts;
use self::{
    counted::{CountedMuxer, Counters},
    dns::Dns,
    gated::GatedTransport,
    quic::Quic,
    receive_budget::ReceiveBudget,
    yamux::Yamux,
};
use crate::{
    AddressPolicy, Config, Identity, Metrics, Multiaddr, PeerId, Protocols, RunError,
    address::{ip_of, quic_socket, strip_peer_id},
    connections::{ConnectionGate, dial_budget::DialBudget},
    dial_error::{AddressBanned, AttemptSkipped, DialBudgetExceeded},
    nat::{CircuitTransport, HappyEyeballs, RelayedSockets, SharedPaths},
};
use libp2p::{
    Transport as _,
    core::{
        muxing::StreamMuxerBox,
        transport::{Boxed, DialOpts, ListenerId, MemoryTransport, TransportError, TransportEvent},
        upgrade::Version,
    },
    noise, relay, tcp,
};
use nsn_base::{Tasks, sync::lock, uplink::has_route};
use prometheus_endpoint::{Counter, U64};
use std::{
    collections::HashSet,
    io,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll},
    time::{Duration, Instant},
};

type Connection = (PeerId, StreamMuxerBox);

/// What the transport shares with the rest of the overlay.
#[derive(Clone, Copy)]
pub(crate) struct Deps<'a> {
    pub(crate) gate: &'a ConnectionGate,
    pub(crate) paths: &'a SharedPaths,
    pub(crate) sockets: &'a RelayedSockets,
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
    Deps { gate, paths, sockets, metrics, tasks }: Deps<'_>,
) -> Result<(Boxed<Connection>, relay::client::Behaviour), RunError> {
    let in_process = config
        .listen
        .iter()
        .all(|a| matches!(a.iter().next(), Some(libp2p::multiaddr::Protocol::Memory(_))));
    let noise = noise::Config::new(identity.keypair())
        .map_err(|source| RunError::Setup { what: "encryption", source: Box::new(source) })?;
    let with_filter = |inner| DialFilter {
        inner: Arc::new(Mutex::new(inner)),
        policy: config.address_policy,
        gate: gate.clone(),
        sockets: sockets.clone(),
        bootnodes: Arc::new(config.bootstrap.bootnodes.iter().map(strip_peer_id).collect()),
        is_exempt: None,
        budget: Arc::new(Mutex::new(DialBudget::new(
            config.peers.dials_per_ip,
            config.address_policy,
        ))),
        denied: metrics.gate.dials_denied.with_label_values(&[DialBudgetExceeded::LABEL]),
    };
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
        let memory = GatedTransport::new(MemoryTransport::new(), gate.clone())
            .upgrade(Version::V1Lazy)
            .authenticate(noise)
            .multiplex(Yamux)
            .timeout(handshake_timeout)
            .boxed();
        with_filter(memory).boxed()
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
        let network = quic.or_transport(tcp).map(|either, _| either.into_inner()).boxed();
        Dns::new(with_filter(network)).boxed()
    };
    let transport = circuits.or_transport(transport).map(|either, _| either.into_inner());
    let transport = HappyEyeballs::new(transport.boxed(), paths.clone());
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

/// Refuses to dial addresses that the policy does not allow, IP addresses that were dialled too
/// often recently, banned ones, and those without a route. Bootnodes are exempt from the first two
/// checks. Clones share the transport and the budget, so that resolvers can dial through them.
#[derive(Clone)]
struct DialFilter {
    inner: Arc<Mutex<Boxed<Connection>>>,
    policy: AddressPolicy,
    gate: ConnectionGate,
    sockets: RelayedSockets,
    bootnodes: Arc<HashSet<Multiaddr>>,
    /// Set for a resolver: whether its addresses belong to the name of a bootnode.
    is_exempt: Option<bool>,
    budget: Arc<Mutex<DialBudget>>,
    denied: Counter<U64>,
}

impl DialFilter {
    /// Skips an address without a route. Its failure would count against the peer, or against an
    /// address that the peer wants dialled back.
    fn check_route(&self, addr: &Multiaddr) -> Result<(), TransportError<io::Error>> {
        let is_relayed = quic_socket(addr).is_some_and(|to| self.sockets.is_routed_via_relay(to));
        if is_relayed || ip_of(addr).is_none_or(has_route) {
            return Ok(());
        }
        Err(TransportError::Other(io::Error::other(AttemptSkipped)))
    }

    fn is_bootnode(&self, addr: &Multiaddr) -> bool {
        self.bootnodes.contains(&strip_peer_id(addr))
    }
}

impl libp2p::Transport for DialFilter {
    type Output = Connection;
    type Error = io::Error;
    type ListenerUpgrade = <Boxed<Connection> as libp2p::Transport>::ListenerUpgrade;
    type Dial = <Boxed<Connection> as libp2p::Transport>::Dial;

    fn listen_on(
        &mut self,
        id: ListenerId,
        addr: Multiaddr,
    ) -> Result<(), TransportError<io::Error>> {
        lock(&self.inner).listen_on(id, addr)
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        lock(&self.inner).remove_listener(id)
    }

    fn dial(
        &mut self,
        addr: Multiaddr,
        opts: DialOpts,
    ) -> Result<Self::Dial, TransportError<io::Error>> {
        let is_exempt = self.is_exempt.unwrap_or_else(|| self.is_bootnode(&addr));
        if !is_exempt && !self.policy.allows(&addr) {
            return Err(TransportError::MultiaddrNotSupported(addr));
        }
        self.check_route(&addr)?;
        if !is_exempt && let Err(error) = lock(&self.budget).take(&addr, Instant::now()) {
            self.denied.inc();
            return Err(TransportError::Other(io::Error::other(error)));
        }
        if ip_of(&addr).is_some_and(|ip| !self.gate.may_dial_ip(ip)) {
            return Err(TransportError::Other(io::Error::other(AddressBanned)));
        }
        lock(&self.inner).dial(addr, opts)
    }

    fn poll(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<TransportEvent<Self::ListenerUpgrade, io::Error>> {
        Pin::new(&mut *lock(&self.inner)).poll(cx)
    }
}
