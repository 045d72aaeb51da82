//! The ports of the front.

use nsn_relay::gateway::Gateway;
use std::{env, future::pending, io, net::SocketAddr};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
};
use tokio_util::sync::CancellationToken;

/// Binds a TCP socket with a backlog for bursts of viewers.
pub(crate) fn bind(addr: SocketAddr) -> io::Result<TcpListener> {
    let domain = socket2::Domain::for_address(addr);
    let socket = socket2::Socket::new(domain, socket2::Type::STREAM, Some(socket2::Protocol::TCP))?;
    if addr.is_ipv6() && addr.ip().is_unspecified() {
        // One socket for both families.
        socket.set_only_v6(false)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&addr.into())?;
    socket.listen(1024)?;
    TcpListener::from_std(socket.into())
}

/// What the operator can do if the port for HTTPS cannot be bound.
pub fn https_port_cure(error: &io::Error) -> String {
    const ELSEWHERE: &str =
        "choose another address with --https-listen-addr or http.https_listen_addr";

    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            let program = env::current_exe().unwrap_or_else(|_| "nsn-node".into());
            format!(
                "a port below 1024 needs root or the capability CAP_NET_BIND_SERVICE: grant it with `sudo setcap cap_net_bind_service=+ep {program:?}` or with AmbientCapabilities in a systemd unit, and start the program again"
            )
        }
        io::ErrorKind::AddrInUse => format!("free the port, or {ELSEWHERE}"),
        _ => ELSEWHERE.to_owned(),
    }
}

/// A port that accepts connections.
pub(crate) enum Listener {
    /// It is always open, so that refused clients get an answer.
    Open(TcpListener),
    Shared(SharedPort),
}

/// The port of a relay that shares its name. It is closed while the relay does not serve: players then try
/// the next address of the name, but not after a 503 or a connection that is accepted and closed.
pub(crate) struct SharedPort {
    pub(crate) addr: SocketAddr,
    pub(crate) socket: Option<TcpListener>,
    pub(crate) gateway: watch::Receiver<Option<Gateway>>,
    pub(crate) stop: CancellationToken,
}

impl Listener {
    /// The next connection. May be cancelled.
    pub(crate) async fn accept(&mut self) -> io::Result<(TcpStream, SocketAddr)> {
        match self {
            Self::Open(socket) => socket.accept().await,
            Self::Shared(port) => port.accept().await,
        }
    }
}

impl SharedPort {
    async fn accept(&mut self) -> io::Result<(TcpStream, SocketAddr)> {
        loop {
            let draining = self.gateway.borrow_and_update().as_ref().map(Gateway::draining);
            let Some(draining) =
                draining.filter(|it| !it.is_cancelled() && !self.stop.is_cancelled())
            else {
                self.socket = None;
                if self.gateway.changed().await.is_err() {
                    return pending().await;
                }
                continue;
            };

            let socket = match &mut self.socket {
                Some(socket) => socket,
                closed => closed.insert(bind(self.addr)?),
            };
            tokio::select! {
                biased;
                () = draining.cancelled() => {}
                () = self.stop.cancelled() => {}
                accepted = socket.accept() => return accepted,
            }
        }
    }
}
