//! Closes connections of the block network on which nothing arrives any more.
//!
//! litep2p 0.15 closes no connection after failed pings, and opens streams only on the older of two
//! connections to a peer. So a node with a new public address would get no block until the kernels of its
//! peers give up, which takes 15 minutes. sc-network offers neither its sockets nor a way to close a
//! connection, so they are found among the file descriptors of the process. Only Linux lists these.
//!
//! Received data counts, not acknowledgements: a proxy, or the kernel of a frozen peer, still sends those.

use std::{
    collections::HashSet,
    fs, io,
    net::{Shutdown, SocketAddr},
    os::fd::{BorrowedFd, RawFd},
    sync::Arc,
    time::Duration,
};

use nsn_base::tcp_info;
use sc_network::{multiaddr::Protocol, service::traits::NetworkService};
use socket2::{SockRef, Socket};

/// Time without data after which a connection is dead. litep2p pings every 5 s, libp2p every 15 s.
const MAX_SILENCE: Duration = Duration::from_secs(22);

/// Interval of the checks. Each takes up to two system calls for a descriptor that is in use.
const INTERVAL: Duration = Duration::from_secs(3);

/// The TCP ports on which this process listens.
struct Ports {
    block_network: HashSet<u16>,
    all: HashSet<u16>,
}

/// What distinguishes the TCP connections of this process.
struct Connection {
    local_port: u16,
    remote: SocketAddr,
    has_nodelay: bool,
    has_keepalive: bool,
}

impl Connection {
    fn of(socket: &Socket) -> Option<Self> {
        Some(Self {
            local_port: local_port(socket)?,
            remote: socket.peer_addr().ok()?.as_socket()?,
            has_nodelay: socket.tcp_nodelay().ok()?,
            has_keepalive: socket.keepalive().ok()?,
        })
    }

    /// Whether it belongs to the block network. litep2p dials from its listen port only if that has the
    /// same transport, TCP or WebSocket. Of the other dialled connections, those of the overlay and of
    /// TURN have keep-alive probes, and those of telemetry and ACME lack `TCP_NODELAY`.
    fn is_of_block_network(&self, ports: &Ports) -> bool {
        if ports.all.contains(&self.local_port) {
            return ports.block_network.contains(&self.local_port);
        }
        self.has_nodelay && !self.has_keepalive
    }
}

/// Closes dead connections as long as the node runs. Blocks its thread during a check.
pub(super) async fn run(network: Arc<dyn NetworkService>) {
    loop {
        tokio::time::sleep(INTERVAL).await;

        let addresses = network.listen_addresses();
        let parts = addresses.iter().flat_map(|address| address.iter());
        let ports = parts.filter_map(|part| match part {
            Protocol::Tcp(port) => Some(port),
            _ => None,
        });
        if let Err(error) = close_silent(ports.collect()) {
            tracing::debug!(target: "nsn::services", %error, "cannot check the connections of the block network");
        }
    }
}

/// Closes the silent connections of the block network, which listens on these ports.
fn close_silent(block_network: HashSet<u16>) -> io::Result<()> {
    let is_silent = |socket: &Socket| {
        let silence = tcp_info::read(socket).and_then(|info| tcp_info::since_last_data(&info));
        silence.is_some_and(|silence| silence >= MAX_SILENCE)
    };
    let descriptors: Vec<RawFd> = fs::read_dir("/proc/self/fd")?
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .collect();
    let all = descriptors.iter().filter_map(|fd| inspect(*fd, listen_port)).collect();
    let ports = Ports { block_network, all };

    let dead = |socket: &Socket| {
        let connection = is_silent(socket).then(|| Connection::of(socket))??;
        connection.is_of_block_network(&ports).then_some(connection)
    };
    for fd in descriptors {
        let duplicate = inspect(fd, |socket| dead(socket).and_then(|_| socket.try_clone().ok()));
        // The number may have been reused meanwhile, so only the check of the duplicate counts.
        let Some(socket) = duplicate else { continue };
        let Some(Connection { remote, .. }) = dead(&socket) else { continue };

        // Without a reset, the kernel would keep the pair of ports, which the next dial needs.
        socket.set_linger(Some(Duration::ZERO))?;
        socket.shutdown(Shutdown::Both)?;
        tracing::info!(target: "nsn::services", %remote, "closed a silent connection of the block network");
    }
    Ok(())
}

/// Reads properties of a descriptor that another part of the process owns.
#[allow(unsafe_code, reason = "sc-network gives no access to its sockets")]
fn inspect<T>(fd: RawFd, read: impl FnOnce(&Socket) -> Option<T>) -> Option<T> {
    // SAFETY: The kernel listed the number, so it is not -1. If its owner closes it meanwhile, the calls
    // fail or describe another socket. They neither change nor close it.
    let borrowed = unsafe { BorrowedFd::borrow_raw(fd) };
    read(&SockRef::from(&borrowed))
}

fn listen_port(socket: &Socket) -> Option<u16> {
    socket.is_listener().ok()?.then(|| local_port(socket))?
}

fn local_port(socket: &Socket) -> Option<u16> {
    Some(socket.local_addr().ok()?.as_socket()?.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_of_other_services_are_left_alone() {
        let ports = Ports { block_network: [30333].into(), all: [30333, 9944].into() };
        let is_watched = |local_port, has_nodelay, has_keepalive| {
            let remote = SocketAddr::from(([192, 0, 2, 1], 30333));
            Connection { local_port, remote, has_nodelay, has_keepalive }
                .is_of_block_network(&ports)
        };

        assert!(is_watched(30333, true, false), "accepted, or dialled from the listen port");
        assert!(is_watched(50000, true, false), "dialled with another transport");
        assert!(!is_watched(9944, true, false), "a subscriber of JSON-RPC");
        assert!(!is_watched(50000, true, true), "the overlay or TURN");
        assert!(!is_watched(50000, false, false), "telemetry");
    }
}
