//! QUIC over quinn, compatible with libp2p-quic: TLS 1.3 with libp2p's certificates, ALPN `libp2p`,
//! version 1, one bidirectional stream for each substream. Unlike there, clients may migrate, and a
//! restarted node resets the connections of its killed process ([`nsn_base::reset_secrets`]).
//!
//! libp2p-quic accepts every connection before it can be refused, which costs most of a handshake:
//! 560 us of CPU (in a dev build), and the client considers itself connected. Here the connection
//! gate decides at the first packet, and a refusal is a single packet: 67 us in the same build,
//! less than accept and close over TCP. While connections arrive at a high rate, clients must also
//! validate their address (Retry, RFC 9000, 8.1.2), so that spoofed addresses use up neither rate
//! limits nor connection slots. Dialling as a listener is hole punching ([`punch`]).

mod config;
mod listener;
mod liveness;
mod muxer;
mod punch;
mod runtime;

use self::{config::Settings, listener::Listener, muxer::Muxer, punch::Punches};
use crate::{
    Identity, IdleTimeouts, Multiaddr, PeerId, RunError, address::quic_socket,
    connections::ConnectionGate, nat::RelayedSockets,
};
use futures::{FutureExt, future::BoxFuture};
use libp2p::{
    Transport,
    core::{
        Endpoint as Role,
        transport::{DialOpts, ListenerId, PortUse, TransportError, TransportEvent},
    },
};
use nsn_base::Tasks;
use std::{
    io,
    net::SocketAddr,
    pin::Pin,
    task::{Context, Poll, Waker},
    time::Duration,
};
use thiserror::Error;

/// Server name for TLS. It is not verified, since the certificate proves a PeerId and not a name.
const SERVER_NAME: &str = "l";

/// Error of a connection or a listener.
#[derive(Debug, Error)]
pub(super) enum Error {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Connect(#[from] quinn::ConnectError),
    #[error(transparent)]
    Connection(#[from] quinn::ConnectionError),
    #[error("the handshake timed out")]
    Timeout,
    #[error("the certificate does not contain a valid PeerId")]
    Identity,
}

/// Keeps the kind of the error, by which failed dials are classified.
impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        match error {
            Error::Io(error) => error,
            Error::Connection(error) => error.into(),
            Error::Timeout => Self::new(io::ErrorKind::TimedOut, error),
            Error::Connect(_) | Error::Identity => Self::other(error),
        }
    }
}

fn failed(error: io::Error) -> TransportError<Error> {
    TransportError::Other(error.into())
}

type Upgrade = BoxFuture<'static, Result<(PeerId, Muxer), Error>>;

/// Timeouts of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// Timeout of a handshake, in either direction.
    pub(super) handshake: Duration,
    pub(super) idle_timeouts: IdleTimeouts,
}

pub(super) struct Quic {
    settings: Settings,
    limits: Limits,
    gate: ConnectionGate,
    /// At most one for each listen address of the configuration, and one at a TURN server.
    listeners: Vec<Listener>,
    /// The listener to poll first, which rotates so that a busy one does not starve the others.
    first: usize,
    /// Endpoints for dialling only, if no listener can reach the address: one for IPv4, one for
    /// IPv6.
    dialers: [Option<quinn::Endpoint>; 2],
    punches: Punches,
    /// Relayed addresses at TURN servers.
    sockets: RelayedSockets,
    waker: Option<Waker>,
}

impl Quic {
    pub(super) fn new(
        identity: &Identity,
        limits: Limits,
        gate: ConnectionGate,
        sockets: RelayedSockets,
        tasks: &Tasks,
    ) -> Result<Self, RunError> {
        Ok(Self {
            settings: Settings::new(identity, limits.idle_timeouts, tasks)?,
            limits,
            gate,
            listeners: Vec::new(),
            first: 0,
            dialers: [None, None],
            punches: Punches::default(),
            sockets,
            waker: None,
        })
    }

    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    /// Starts hole punching from a listening socket, whose address the peer was sent.
    fn punch(&mut self, to: SocketAddr) -> io::Result<Upgrade> {
        let listener = self.listeners.iter().find(|listener| listener.reaches(to));
        let socket = listener.and_then(|listener| listener.socket.clone());
        let socket = socket.ok_or(io::ErrorKind::AddrNotAvailable)?;
        let receiver = self.punches.begin(to)?;
        Ok(punch::punch(socket, to, receiver, self.limits).boxed())
    }

    /// The endpoint to dial from. Prefers a listening socket, so that peers observe the port at
    /// which this node is reachable; otherwise one that is kept for dialling.
    fn endpoint_to(&mut self, to: SocketAddr, reuse: bool) -> io::Result<quinn::Endpoint> {
        if self.sockets.is_routed_via_relay(to) {
            let relayed = self.listeners.iter().find(|listener| listener.is_relayed_to(to));
            let listener = relayed.ok_or(io::ErrorKind::AddrNotAvailable)?;
            return Ok(listener.endpoint.clone());
        }
        if !reuse {
            return self.settings.dialling(to);
        }
        if let Some(listener) = self.listeners.iter().find(|listener| listener.reaches(to)) {
            return Ok(listener.endpoint.clone());
        }
        let [v4, v6] = &mut self.dialers;
        let dialer = if to.is_ipv4() { v4 } else { v6 };
        match dialer {
            Some(endpoint) => Ok(endpoint.clone()),
            None => Ok(dialer.insert(self.settings.dialling(to)?).clone()),
        }
    }
}

impl Transport for Quic {
    type Output = (PeerId, Muxer);
    type Error = Error;
    type ListenerUpgrade = Upgrade;
    type Dial = Upgrade;

    fn listen_on(
        &mut self,
        id: ListenerId,
        addr: Multiaddr,
    ) -> Result<(), TransportError<Self::Error>> {
        let Some(socket) = quic_socket(&addr) else {
            return Err(TransportError::MultiaddrNotSupported(addr));
        };
        let (endpoint, socket) = match self.sockets.take(socket) {
            Some(relayed) => self.settings.relayed(relayed).map(|endpoint| (endpoint, None)),
            None => {
                self.settings.listening(socket).map(|(endpoint, socket)| (endpoint, Some(socket)))
            }
        }
        .map_err(failed)?;
        self.listeners.push(Listener::new(id, endpoint, socket).map_err(failed)?);
        self.wake();
        Ok(())
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        let Some(listener) = self.listeners.iter_mut().find(|l| l.id == id) else { return false };
        listener.close();
        self.wake();
        true
    }

    fn dial(
        &mut self,
        addr: Multiaddr,
        opts: DialOpts,
    ) -> Result<Self::Dial, TransportError<Self::Error>> {
        let to = quic_socket(&addr).filter(|to| to.port() != 0 && !to.ip().is_unspecified());
        let Some(to) = to else { return Err(TransportError::MultiaddrNotSupported(addr)) };
        if opts.role == Role::Listener {
            return self.punch(to).map_err(failed);
        }
        let endpoint = self.endpoint_to(to, opts.port_use == PortUse::Reuse).map_err(failed)?;
        let (client, limits) = (self.settings.client(), self.limits);
        // The first packet is sent when the future is polled.
        Ok(async move { handshake(endpoint.connect_with(client, to, SERVER_NAME)?, limits).await }
            .boxed())
    }

    fn poll(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<TransportEvent<Self::ListenerUpgrade, Self::Error>> {
        let this = &mut *self;
        this.listeners.retain(|listener| !listener.is_finished());
        let listeners = this.listeners.len();
        for offset in 0..listeners {
            let index = (this.first + offset) % listeners;
            let Some(listener) = this.listeners.get_mut(index) else { continue };
            let (gate, limits) = (&this.gate, this.limits);
            if let Poll::Ready(event) = listener.poll(gate, &mut this.punches, limits, cx) {
                this.first = index + 1;
                return Poll::Ready(event);
            }
        }
        this.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

async fn handshake(
    connecting: quinn::Connecting,
    limits: Limits,
) -> Result<(PeerId, Muxer), Error> {
    let connection =
        tokio::time::timeout(limits.handshake, connecting).await.map_err(|_| Error::Timeout)??;
    let peer = peer_of(&connection).ok_or(Error::Identity)?;
    Ok((peer, Muxer::new(connection, limits.idle_timeouts.quic_unanswered)))
}

/// The PeerId that the peer's certificate proves.
fn peer_of(connection: &quinn::Connection) -> Option<PeerId> {
    let chain = connection.peer_identity()?;
    let chain = chain.downcast::<Vec<quinn::rustls::pki_types::CertificateDer<'static>>>().ok()?;
    Some(libp2p_tls::certificate::parse(chain.first()?).ok()?.peer_id())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{address::quic_addr, testnet};
    use futures::{
        AsyncWriteExt,
        future::{join, poll_fn},
    };
    use libp2p::core::muxing::StreamMuxer;
    use proptest::prelude::*;

    const LIMIT: Duration = Duration::from_secs(10);

    fn limits() -> Limits {
        Limits { handshake: LIMIT, idle_timeouts: IdleTimeouts::default() }
    }

    /// A transport that listens on loopback, with its PeerId and its address.
    async fn listening(n: u8) -> (Quic, PeerId, Multiaddr) {
        listening_with(n, limits()).await
    }

    async fn listening_with(n: u8, limits: Limits) -> (Quic, PeerId, Multiaddr) {
        let deps = testnet::deps(n);
        let gate = testnet::gate(&testnet::config(), &deps);
        let identity = deps.identity;
        let mut quic =
            Quic::new(&identity, limits, gate, RelayedSockets::default(), &Tasks::default())
                .unwrap();
        let any = "/ip4/127.0.0.1/udp/0/quic-v1".parse().unwrap();
        quic.listen_on(ListenerId::next(), any).unwrap();
        let event = poll_fn(|cx| Pin::new(&mut quic).poll(cx)).await;
        let TransportEvent::NewAddress { listen_addr, .. } = event else { panic!("{event:?}") };
        (quic, identity.peer_id(), listen_addr)
    }

    /// Runs until a connection arrives that no hole punching waits for.
    async fn until_incoming(mut quic: Quic) {
        let coming = |event: &_| matches!(event, TransportEvent::Incoming { .. });
        while !coming(&poll_fn(|cx| Pin::new(&mut quic).poll(cx)).await) {}
    }

    fn opts(role: Role) -> DialOpts {
        DialOpts { role, port_use: PortUse::Reuse }
    }

    #[tokio::test]
    async fn hole_punching_returns_the_inbound_connection() {
        let (mut first, first_id, first_addr) = listening(1).await;
        let (mut second, second_id, second_addr) = listening(2).await;
        let punched = first.dial(second_addr, opts(Role::Listener)).unwrap();
        let dialled = second.dial(first_addr, opts(Role::Dialer)).unwrap();
        tokio::select! {
            (punched, dialled) = join(punched, dialled) => {
                assert_eq!(punched.unwrap().0, second_id);
                assert_eq!(dialled.unwrap().0, first_id);
            }
            () = until_incoming(first) => panic!("the connection belongs to the hole punching"),
            () = until_incoming(second) => panic!("nothing was dialled"),
        }
    }

    /// RFC 9000, 21.11. A restarted endpoint must answer, and no other one of the node.
    #[tokio::test]
    async fn only_its_own_endpoint_resets_a_connection_id() {
        let identity = Identity::from_secret([1; 32]).unwrap();
        let settings =
            Settings::new(&identity, IdleTimeouts::default(), &Tasks::default()).unwrap();
        let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
        let [(own, _), (other, _)] = [0; 2].map(|_| settings.listening(any).unwrap());
        let dialling = settings.dialling(any).unwrap();
        let mut ids = settings.resets(own.local_addr().unwrap()).ids();
        let id = quinn::ConnectionIdGenerator::generate_cid(&mut ids);
        let socket = tokio::net::UdpSocket::bind(any).await.unwrap();
        for (endpoint, answers) in [(&other, false), (&dialling, false), (&own, true)] {
            let to = (std::net::Ipv4Addr::LOCALHOST, endpoint.local_addr().unwrap().port());
            socket.send_to(&[&[0x40][..], &id, &[7; 100]].concat(), to).await.unwrap();
            let limit = if answers { LIMIT } else { Duration::from_millis(200) };
            let answer = tokio::time::timeout(limit, socket.recv(&mut [0; 200])).await;
            assert_eq!(answer.is_ok(), answers);
        }
    }

    #[tokio::test]
    async fn unanswered_hole_punching_times_out() {
        let (mut first, ..) = listening(1).await;
        first.limits.handshake = Duration::from_millis(200);
        let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        silent.set_read_timeout(Some(LIMIT)).unwrap();
        let to = quic_addr(silent.local_addr().unwrap());
        let punched = first.dial(to.clone(), opts(Role::Listener)).unwrap();
        assert!(first.dial(to.clone(), opts(Role::Listener)).is_err(), "one at a time");
        assert!(matches!(punched.await, Err(Error::Timeout)));
        let mut datagram = [0; 8];
        assert_eq!(silent.recv(&mut datagram).unwrap(), 1, "the packet that opens the hole");
        assert!(first.dial(to, opts(Role::Listener)).is_ok(), "the first attempt has ended");
    }

    /// Forwards datagrams between a client and `to`; returns the address on which it listens. The
    /// sockets are leaked, so that after an abort datagrams are lost without an ICMP error.
    async fn start_proxy(to: SocketAddr) -> (SocketAddr, tokio::task::AbortHandle) {
        let [near, far] = [0; 2].map(|_| std::net::UdpSocket::bind("127.0.0.1:0").unwrap());
        let addr = near.local_addr().unwrap();
        let open = [near, far].map(|socket| {
            socket.set_nonblocking(true).unwrap();
            Box::leak(Box::new(tokio::net::UdpSocket::from_std(socket).unwrap()))
        });
        let forwarding = tokio::spawn(async move {
            let [near, far] = open;
            let (mut outbound, mut inbound, mut client) = ([0; 2048], [0; 2048], None);
            loop {
                tokio::select! {
                    Ok((length, from)) = near.recv_from(&mut outbound) => {
                        client = Some(from);
                        far.send_to(&outbound[..length], to).await.unwrap();
                    }
                    Ok((length, _)) = far.recv_from(&mut inbound) => {
                        let client = client.unwrap();
                        near.send_to(&inbound[..length], client).await.unwrap();
                    }
                }
            }
        });
        (addr, forwarding.abort_handle())
    }

    async fn open_stream(muxer: &mut Muxer) -> muxer::Stream {
        let mut stream = poll_fn(|cx| Pin::new(&mut *muxer).poll_outbound(cx)).await.unwrap();
        stream.write_all(b"hello").await.unwrap();
        stream
    }

    async fn accept(quic: &mut Quic) -> Muxer {
        loop {
            let event = poll_fn(|cx| Pin::new(&mut *quic).poll(cx)).await;
            if let TransportEvent::Incoming { upgrade, .. } = event {
                return upgrade.await.unwrap().1;
            }
        }
    }

    /// Both ends of a connection, and the transports that must outlive it.
    struct Connected {
        near: Muxer,
        far: Muxer,
        _transports: [Quic; 2],
    }

    async fn connected() -> Connected {
        let (mut first, ..) = listening(1).await;
        let (mut second, _, second_addr) = listening(2).await;
        let dialled = first.dial(second_addr, opts(Role::Dialer)).unwrap();
        let (near, far) = join(dialled, accept(&mut second)).await;
        Connected { near: near.unwrap().1, far, _transports: [first, second] }
    }

    #[tokio::test]
    async fn peer_opens_the_maximum_of_streams_and_no_more() {
        let Connected { mut near, mut far, _transports } = connected().await;

        let mut open = Vec::new();
        for _ in 0..config::MAX_STREAMS {
            open.push(tokio::time::timeout(LIMIT, open_stream(&mut near)).await.unwrap());
            open.push(poll_fn(|cx| Pin::new(&mut far).poll_inbound(cx)).await.unwrap());
        }

        let further = tokio::time::timeout(Duration::from_millis(200), open_stream(&mut near));
        assert!(further.await.is_err());
    }

    #[tokio::test]
    async fn streams_in_sequence_do_not_raise_the_limit() {
        let Connected { mut near, mut far, _transports } = connected().await;
        for _ in 0..2 * config::FIRST_STREAMS {
            tokio::time::timeout(LIMIT, open_stream(&mut near)).await.unwrap();
            poll_fn(|cx| Pin::new(&mut far).poll_inbound(cx)).await.unwrap();
        }

        let mut open = Vec::new();
        let wait = Duration::from_millis(200);
        while let Ok(stream) = tokio::time::timeout(wait, open_stream(&mut near)).await {
            open.push(stream);
        }
        assert!(open.len() <= config::FIRST_STREAMS as usize, "{} streams", open.len());
    }

    #[tokio::test]
    async fn silent_peer_times_out_and_busy_one_stays() {
        let response_timeout = Duration::from_millis(400);
        let mut limits = limits();
        limits.idle_timeouts.quic_unanswered = response_timeout;
        limits.idle_timeouts.quic_idle = Duration::from_secs(3600);
        let (mut first, ..) = listening_with(1, limits).await;
        let (mut second, _, second_addr) = listening_with(2, limits).await;
        let (proxy_addr, forwarding) = start_proxy(quic_socket(&second_addr).unwrap()).await;
        let dialled = first.dial(quic_addr(proxy_addr), opts(Role::Dialer)).unwrap();
        let (near, _far) = join(dialled, accept(&mut second)).await;
        let (_, mut near) = near.unwrap();

        // The stream is not accepted, but QUIC acknowledges it.
        let _unread = open_stream(&mut near).await;
        let polled = poll_fn(|cx| Pin::new(&mut near).poll(cx));
        assert!(tokio::time::timeout(response_timeout * 3, polled).await.is_err());

        forwarding.abort();
        let _lost = open_stream(&mut near).await;
        let polled = poll_fn(|cx| Pin::new(&mut near).poll(cx));
        let ended = tokio::time::timeout(LIMIT, polled).await.expect("the silence is detected");
        let Err(error) = ended else { panic!("an address") };
        assert_eq!(error.to_string(), "timed out");
    }

    proptest! {
        #[test]
        fn arbitrary_addresses_never_panic(bytes: Vec<u8>) {
            if let Ok(addr) = Multiaddr::try_from(bytes) {
                quic_socket(&addr);
            }
        }
    }

    #[test]
    fn other_transports_are_not_supported() {
        for text in [
            "/ip4/1.2.3.4/tcp/9000",
            "/ip4/1.2.3.4/udp/9000",
            "/ip4/1.2.3.4/udp/9000/quic",
            "/ip4/1.2.3.4/udp/9000/quic-v1/webtransport",
            "/dns/a.org/udp/9000/quic-v1",
            "/memory/1",
        ] {
            assert_eq!(quic_socket(&text.parse().unwrap()), None, "{text}");
        }
    }
}
