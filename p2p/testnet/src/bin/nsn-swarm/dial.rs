//! Connections to a node from a chosen source address, over TCP (Noise, Yamux) or QUIC.

use crate::args::{Target, Wire};
use futures::{FutureExt, future::BoxFuture};
use libp2p::{
    Multiaddr, PeerId, Transport as _,
    core::{
        Endpoint,
        muxing::StreamMuxerBox,
        transport::{Boxed, DialOpts, ListenerId, PortUse, TransportError, TransportEvent},
        upgrade::Version,
    },
    identity::Keypair,
    multiaddr::Protocol,
    noise, quic,
    tcp::tokio::TcpStream,
    yamux,
};
use std::{
    future::Pending,
    io,
    net::{IpAddr, SocketAddr},
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};
use tokio::{net::TcpSocket, time::timeout};

/// Timeout of a dial, including the handshake.
const TIMEOUT: Duration = Duration::from_secs(10);

/// An established connection and its transport. A QUIC endpoint is closed when its transport is
/// dropped.
pub(crate) struct Dialled {
    pub(crate) muxer: StreamMuxerBox,
    pub(crate) transport: Boxed<(PeerId, StreamMuxerBox)>,
}

/// Dials the target, from `source` if given.
///
/// # Errors
/// If the connection is refused, fails or times out.
pub(crate) async fn dial(
    target: &Target,
    source: Option<IpAddr>,
    keypair: &Keypair,
) -> io::Result<Dialled> {
    let mut transport = match target.wire {
        Wire::Tcp => SourceBoundTcp { source }
            .upgrade(Version::V1Lazy)
            .authenticate(noise::Config::new(keypair).map_err(io::Error::other)?)
            .multiplex(yamux::Config::default())
            .boxed(),
        Wire::Quic => {
            let mut quic = quic::tokio::Transport::new(quic::Config::new(keypair));
            if let Some(source) = source {
                // A QUIC transport dials from the socket it listens on.
                let local = Multiaddr::from(source).with(Protocol::Udp(0)).with(Protocol::QuicV1);
                quic.listen_on(ListenerId::next(), local).map_err(io::Error::other)?;
            }
            quic.map(|(peer, muxer), _| (peer, StreamMuxerBox::new(muxer))).boxed()
        }
    };
    let opts = DialOpts { role: Endpoint::Dialer, port_use: PortUse::Reuse };
    let dialling = transport.dial(target.addr.clone(), opts).map_err(io::Error::other)?;
    let (peer, muxer) = timeout(TIMEOUT, dialling).await.map_err(|_| io::ErrorKind::TimedOut)??;
    if peer != target.peer {
        return Err(io::Error::other("another peer uses this address"));
    }
    Ok(Dialled { muxer, transport })
}

/// TCP transport that binds to a given source address and any port. libp2p's own transport binds to
/// the address and port it listens on, so a second connection to the same target could not follow
/// within a minute.
struct SourceBoundTcp {
    source: Option<IpAddr>,
}

impl libp2p::Transport for SourceBoundTcp {
    type Output = TcpStream;
    type Error = io::Error;
    /// This transport does not listen.
    type ListenerUpgrade = Pending<io::Result<TcpStream>>;
    type Dial = BoxFuture<'static, io::Result<TcpStream>>;

    fn listen_on(
        &mut self,
        _: ListenerId,
        addr: Multiaddr,
    ) -> Result<(), TransportError<io::Error>> {
        Err(TransportError::MultiaddrNotSupported(addr))
    }

    fn remove_listener(&mut self, _: ListenerId) -> bool {
        false
    }

    fn dial(
        &mut self,
        addr: Multiaddr,
        _: DialOpts,
    ) -> Result<Self::Dial, TransportError<io::Error>> {
        let remote = socket_addr(&addr).ok_or(TransportError::MultiaddrNotSupported(addr))?;
        let source = self.source;
        Ok(async move {
            let socket = match remote {
                SocketAddr::V4(_) => TcpSocket::new_v4()?,
                SocketAddr::V6(_) => TcpSocket::new_v6()?,
            };
            if let Some(source) = source {
                // Nodes dial from their listen port, which may be this one on another address.
                socket.set_reuseaddr(true)?;
                socket.bind(SocketAddr::new(source, 0))?;
            }
            socket.set_nodelay(true)?;
            Ok(TcpStream(socket.connect(remote).await?))
        }
        .boxed())
    }

    fn poll(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<TransportEvent<Self::ListenerUpgrade, io::Error>> {
        Poll::Pending
    }
}

/// The IP and port at the start of an address.
fn socket_addr(addr: &Multiaddr) -> Option<SocketAddr> {
    let ip = nsn_base::address::ip_of(addr)?;
    match addr.iter().nth(1)? {
        Protocol::Tcp(port) | Protocol::Udp(port) => Some(SocketAddr::new(ip, port)),
        _ => None,
    }
}
