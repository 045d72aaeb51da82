//! Closes connections of the block network on which nothing arrives any more.
//!
//! litep2p 0.15 closes no connection after failed pings, and opens streams only on the older of two
//! connections to a peer. So a node with a new public address would get no block until the kernels of its
//! peers give up, which takes 15 minutes. sc-network offers neither its sockets nor a way to close a
//! connection, so they are found among the file descriptors of the process. Only Linux lists these.
//! That search also meets every viewer's socket, so it is rare, and the checks read only what it has found.
//!
//! Received data counts, not acknowledgements: a proxy, or the kernel of a frozen peer, still sends those.

use std::{
    collections::HashSet,
    fs, io,
    net::{Shutdown, SocketAddr},
    os::fd::{BorrowedFd, RawFd},
    sync::Arc,
    time::{Duration, Instant},
};

use nsn_base::tcp_info;
use sc_network::{multiaddr::Protocol, service::traits::NetworkService};
use socket2::{SockRef, Socket};

/// Time without data after which a connection is dead. litep2p pings every 5 s, libp2p every 15 s.
const MAX_SILENCE: Duration = Duration::from_secs(22);

/// Interval of the checks.
const INTERVAL: Duration = Duration::from_secs(3);

/// Shortest pause between two searches. It finds a new connection before that can count as dead.
const MIN_SEARCH_PAUSE: Duration = Duration::from_secs(15);

/// Pause after a search for each open descriptor, which limits searches to 200 descriptors a second. With
/// 20,000 of them, a new connection is checked after 100 s at most.
const PAUSE_PER_DESCRIPTOR: Duration = Duration::from_millis(5);

/// The TCP ports on which this process listens.
struct Ports {
    block_network: HashSet<u16>,
    all: HashSet<u16>,
}

/// What distinguishes the TCP connections of this process.
#[derive(PartialEq, Eq)]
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

/// A connection of the block network, and the descriptor that it had at the last search.
struct WatchedSocket {
    fd: RawFd,
    connection: Connection,
}

impl WatchedSocket {
    fn close_if_silent(&self, max_silence: Duration) -> io::Result<()> {
        let is_dead = |socket: &Socket| {
            let silence = tcp_info::read(socket).and_then(|info| tcp_info::since_last_data(&info));
            silence.is_some_and(|silence| silence >= max_silence)
                && Connection::of(socket).is_some_and(|it| it == self.connection)
        };
        let duplicate =
            inspect(self.fd, |socket| is_dead(socket).then(|| socket.try_clone().ok())?);
        // The number may have been reused meanwhile, so only the check of the duplicate counts.
        let Some(socket) = duplicate.filter(is_dead) else { return Ok(()) };

        // Without a reset, the kernel would keep the pair of ports, which the next dial needs.
        socket.set_linger(Some(Duration::ZERO))?;
        socket.shutdown(Shutdown::Both)?;
        let remote = self.connection.remote;
        tracing::info!(target: "nsn::services", %remote, "closed a silent connection of the block network");
        Ok(())
    }
}

/// Closes dead connections as long as the node runs. Blocks its thread during a search.
pub(super) async fn run(network: Arc<dyn NetworkService>) {
    let mut watched = Vec::new();
    let mut next_search = Instant::now();
    loop {
        tokio::time::sleep(INTERVAL).await;

        if Instant::now() >= next_search {
            match open_descriptors() {
                Ok(descriptors) => {
                    watched = search(&descriptors, tcp_ports(&*network));
                    next_search = Instant::now() + search_pause(descriptors.len());
                }
                Err(error) => {
                    tracing::debug!(target: "nsn::services", %error, "cannot list the connections of the block network");
                }
            }
        }

        for socket in &watched {
            if let Err(error) = socket.close_if_silent(MAX_SILENCE) {
                tracing::debug!(target: "nsn::services", %error, "cannot close a connection of the block network");
            }
        }
    }
}

fn tcp_ports(network: &dyn NetworkService) -> HashSet<u16> {
    let addresses = network.listen_addresses();
    let parts = addresses.iter().flat_map(|address| address.iter());
    let ports = parts.filter_map(|part| match part {
        Protocol::Tcp(port) => Some(port),
        _ => None,
    });
    ports.collect()
}

fn open_descriptors() -> io::Result<Vec<RawFd>> {
    let entries = fs::read_dir("/proc/self/fd")?;
    Ok(entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok()).collect())
}

/// Finds the connections of the block network, which listens on these ports.
fn search(descriptors: &[RawFd], block_network: HashSet<u16>) -> Vec<WatchedSocket> {
    let all = descriptors.iter().filter_map(|fd| inspect(*fd, listen_port)).collect();
    let ports = Ports { block_network, all };

    descriptors
        .iter()
        .filter_map(|&fd| Some(WatchedSocket { fd, connection: inspect(fd, Connection::of)? }))
        .filter(|socket| socket.connection.is_of_block_network(&ports))
        .collect()
}

fn search_pause(descriptors: usize) -> Duration {
    let descriptors = u32::try_from(descriptors).unwrap_or(u32::MAX);
    MIN_SEARCH_PAUSE.max(PAUSE_PER_DESCRIPTOR * descriptors)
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
    use std::{
        io::Write,
        net::{TcpListener, TcpStream},
        os::fd::AsRawFd,
    };

    /// A listener with one connection.
    struct Service {
        listener: TcpListener,
        accepted: TcpStream,
        _client: TcpStream,
    }

    impl Service {
        fn new() -> Self {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let (accepted, _) = listener.accept().unwrap();
            accepted.set_nodelay(true).unwrap();
            Self { listener, accepted, _client: client }
        }

        fn descriptors(&self) -> [RawFd; 2] {
            [self.listener.as_raw_fd(), self.accepted.as_raw_fd()]
        }

        fn is_connected(&self) -> bool {
            (&self.accepted).write_all(b"ping").is_ok()
        }
    }

    #[test]
    fn only_a_silent_connection_of_the_block_network_is_closed() {
        let blocks = Service::new();
        let http = Service::new();
        let port = blocks.listener.local_addr().unwrap().port();
        let watched = search(&[blocks.descriptors(), http.descriptors()].concat(), [port].into());
        assert_eq!(watched.len(), 1, "viewers are not checked");

        watched[0].close_if_silent(MAX_SILENCE).unwrap();
        assert!(blocks.is_connected());
        watched[0].close_if_silent(Duration::ZERO).unwrap();
        assert!(!blocks.is_connected());
    }

    #[test]
    fn viewer_with_a_reused_descriptor_stays_connected() {
        let blocks = Service::new();
        let http = Service::new();
        let connection = inspect(blocks.accepted.as_raw_fd(), Connection::of).unwrap();

        let outdated = WatchedSocket { fd: http.accepted.as_raw_fd(), connection };
        outdated.close_if_silent(Duration::ZERO).unwrap();
        assert!(http.is_connected());
    }

    #[test]
    fn more_descriptors_make_searches_rarer() {
        assert!(search_pause(3000) + INTERVAL < MAX_SILENCE);
        assert_eq!(search_pause(40_000), 10 * search_pause(4000));
    }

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
