//! Shares an endpoint among the addresses of its clients, so that one of them cannot keep the others out.

use std::{
    io,
    net::{IpAddr, Shutdown},
    sync::Arc,
};

use http::HeaderMap;
use nsn_base::fair_pool::{FairPool, Permit};
use nsn_http::TrustedProxies;
use socket2::{SockRef, Socket};
use tokio::net::TcpStream;

/// HTTP connections beyond `--rpc-max-connections`, which does not count idle ones. Each takes two file
/// descriptors.
const MAX_IDLE: usize = 1024;

/// The pools of an endpoint.
pub(super) struct Pools {
    /// Connections that are no WebSockets.
    connections: FairPool,
    /// WebSockets and running HTTP requests, which `--rpc-max-connections` limits.
    sessions: FairPool,
}

/// A connection that is closed if it or one of its sessions is preempted.
#[derive(Clone)]
pub(super) struct Connection {
    remote: IpAddr,
    /// A second handle, since jsonrpsee owns the first and cannot abort a WebSocket.
    socket: Arc<Socket>,
    sessions: FairPool,
}

impl Pools {
    pub(super) fn new(max_sessions: u32) -> Self {
        let max_sessions = max_sessions as usize;
        Self {
            connections: FairPool::new(max_sessions.saturating_add(MAX_IDLE)),
            sessions: FairPool::new(max_sessions),
        }
    }

    /// Admits a connection. Its permit must last while it speaks HTTP.
    pub(super) fn admit(
        &self,
        stream: &TcpStream,
        remote: IpAddr,
    ) -> io::Result<(Connection, Permit)> {
        let socket = Arc::new(SockRef::from(stream).try_clone()?);
        let connection = Connection { remote, socket, sessions: self.sessions.clone() };
        let permit = self.connections.acquire(remote, connection.closer());
        Ok((connection, permit))
    }
}

impl Connection {
    /// The permit for a request or WebSocket; `None` if the endpoint is full and the client has its share.
    pub(super) fn begin_session(&self, headers: &HeaderMap) -> Option<Permit> {
        self.sessions.try_acquire(self.client(headers), self.closer())
    }

    /// The address of a request's client. A proxy on this machine adds it as a header.
    pub(super) fn client(&self, headers: &HeaderMap) -> IpAddr {
        TrustedProxies::default().viewer(self.remote, headers).unwrap_or(self.remote)
    }

    /// A function that closes the connection.
    pub(super) fn closer(&self) -> impl Fn() + Send + use<> {
        let socket = Arc::clone(&self.socket);
        move || drop(socket.shutdown(Shutdown::Both))
    }
}
