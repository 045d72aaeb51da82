//! A network path with delay: a UDP proxy in front of a service.
//!
//! A [`DelayProxy`] gives each client a [line](crate::testing::line) of its own, within one process
//! and without privileges. It can drop all datagrams from one moment on, like a machine that lost its
//! power. For tests and `nsn-load` only.

pub use crate::testing::line::LinkProfile;

use crate::{sync::lock, testing::line::Direction, transport};
use lru::LruCache;
use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};
use tokio::{net::UdpSocket, sync::mpsc, task::JoinSet, time::sleep_until};

/// Size of each socket buffer, in bytes; the system may allow less.
const SOCKET_BUFFER: usize = 4 * 1024 * 1024;
/// Maximum length of a datagram, in bytes.
const MAX_DATAGRAM: usize = 65_535;
/// Maximum number of datagrams in flight per peer and direction: 24 MiB at 1,452 bytes each.
const MAX_IN_FLIGHT: usize = 16_384;
/// Maximum number of peers. Datagrams of further ones are dropped.
const PEERS: usize = 1024;
/// Time without datagrams after which a peer may be replaced. Longer than any idle timeout.
const PEER_TIMEOUT: Duration = Duration::from_secs(60);

/// State shared by the tasks of a proxy.
struct Path {
    link: Mutex<LinkProfile>,
    cut: AtomicBool,
}

/// A path to one service. Ends when dropped.
pub struct DelayProxy {
    addr: SocketAddr,
    path: Arc<Path>,
    _running: JoinSet<()>,
}

impl DelayProxy {
    /// Opens a port on loopback that forwards to `target`.
    ///
    /// # Errors
    /// If no socket can be opened.
    pub fn start(target: SocketAddr, link: LinkProfile) -> io::Result<Self> {
        Self::listen((Ipv4Addr::LOCALHOST, 0).into(), target, link)
    }

    /// Listens at `addr` and forwards to `target`.
    ///
    /// # Errors
    /// If the address is in use or does not belong to this machine.
    pub fn listen(addr: SocketAddr, target: SocketAddr, link: LinkProfile) -> io::Result<Self> {
        let front = Arc::new(socket(addr)?);
        let addr = front.local_addr()?;
        let path = Arc::new(Path { link: Mutex::new(link), cut: false.into() });
        let mut running = JoinSet::new();
        running.spawn(serve(front, target, Arc::clone(&path)));
        Ok(Self { addr, path, _running: running })
    }

    /// The listen address, to be used instead of the target's.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Changes the path for further datagrams.
    pub fn set(&self, link: LinkProfile) {
        *lock(&self.path.link) = link;
    }

    /// Starts or stops dropping all datagrams.
    pub fn cut(&self, cut: bool) {
        self.path.cut.store(cut, Relaxed);
    }
}

fn socket(addr: SocketAddr) -> io::Result<UdpSocket> {
    let socket = transport::socket(addr, SOCKET_BUFFER)?;
    socket.set_nonblocking(true)?;
    UdpSocket::from_std(socket)
}

/// A client whose datagrams are forwarded, until dropped.
struct Peer {
    to_target: mpsc::Sender<(Instant, Vec<u8>)>,
    direction: Direction,
    last_seen: Instant,
    _running: JoinSet<()>,
}

impl Peer {
    /// Opens a separate socket for the peer, so that the target can distinguish the peers.
    async fn new(
        from: SocketAddr,
        target: SocketAddr,
        front: &Arc<UdpSocket>,
        path: &Arc<Path>,
    ) -> io::Result<Self> {
        let local_ip: IpAddr = match target.ip() {
            IpAddr::V4(ip) if ip.is_loopback() => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let back = socket(SocketAddr::new(local_ip, 0))?;
        back.connect(target).await?;
        let back = Arc::new(back);
        let (to_target, queue) = mpsc::channel(MAX_IN_FLIGHT);
        let mut running = JoinSet::new();
        running.spawn(deliver(Arc::clone(&back), None, queue, Arc::clone(path)));
        running.spawn(answer(back, Arc::clone(front), from, Arc::clone(path)));
        let now = Instant::now();
        let direction = Direction::new(rand::random(), now);
        Ok(Self { to_target, direction, last_seen: now, _running: running })
    }
}

/// Forwards datagrams between all peers and the target.
async fn serve(front: Arc<UdpSocket>, target: SocketAddr, path: Arc<Path>) {
    // Ordered by their last datagram.
    let mut peers: LruCache<SocketAddr, Peer> = LruCache::unbounded();
    let mut buffer = vec![0; MAX_DATAGRAM];
    loop {
        // On some systems, an unreachable peer makes the next call fail.
        let Ok((len, from)) = front.recv_from(&mut buffer).await else { continue };
        if path.cut.load(Relaxed) {
            continue;
        }
        let now = Instant::now();
        if !peers.contains(&from) {
            let is_silent =
                |peer: &Peer| now.saturating_duration_since(peer.last_seen) >= PEER_TIMEOUT;
            if peers.len() >= PEERS {
                if !peers.peek_lru().is_some_and(|(_, peer)| is_silent(peer)) {
                    continue;
                }
                peers.pop_lru();
            }
            let Ok(peer) = Peer::new(from, target, &front, &path).await else { continue };
            peers.put(from, peer);
        }
        let Some(peer) = peers.get_mut(&from) else { continue };
        peer.last_seen = now;
        let link = *lock(&path.link);
        let arrival = peer.direction.arrival(len, &link, now);
        if let (Some(at), Some(datagram)) = (arrival, buffer.get(..len)) {
            // A full queue drops datagrams, like a real path.
            let _ = peer.to_target.try_send((at, datagram.to_vec()));
        }
    }
}

/// Forwards datagrams of the target to one peer.
async fn answer(back: Arc<UdpSocket>, front: Arc<UdpSocket>, to: SocketAddr, path: Arc<Path>) {
    let (to_peer, queue) = mpsc::channel(MAX_IN_FLIGHT);
    let mut running = JoinSet::new();
    running.spawn(deliver(front, Some(to), queue, Arc::clone(&path)));
    let mut direction = Direction::new(rand::random(), Instant::now());
    let mut buffer = vec![0; MAX_DATAGRAM];
    loop {
        let Ok(len) = back.recv(&mut buffer).await else {
            tokio::task::yield_now().await;
            continue;
        };
        let link = *lock(&path.link);
        let arrival = direction.arrival(len, &link, Instant::now());
        if let (Some(at), Some(datagram)) = (arrival, buffer.get(..len)) {
            let _ = to_peer.try_send((at, datagram.to_vec()));
        }
    }
}

/// Sends each datagram at its arrival time.
async fn deliver(
    socket: Arc<UdpSocket>,
    to: Option<SocketAddr>,
    mut queue: mpsc::Receiver<(Instant, Vec<u8>)>,
    path: Arc<Path>,
) {
    while let Some((at, datagram)) = queue.recv().await {
        if at > Instant::now() {
            sleep_until(at.into()).await;
        }
        if path.cut.load(Relaxed) {
            continue;
        }
        // A failed send counts as packet loss.
        let _ = match to {
            Some(to) => socket.send_to(&datagram, to).await,
            None => socket.send(&datagram).await,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[tokio::test]
    async fn proxy_delays_both_directions_and_can_be_cut() {
        let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let target = socket(loopback).unwrap();
        let proxy =
            DelayProxy::start(target.local_addr().unwrap(), LinkProfile::delay(20 * MS)).unwrap();
        let client = socket(loopback).unwrap();
        client.connect(proxy.addr()).await.unwrap();
        let mut buffer = [0; 16];
        let began = Instant::now();
        client.send(b"there").await.unwrap();
        let (len, from) = target.recv_from(&mut buffer).await.unwrap();
        assert_eq!(&buffer[..len], b"there");
        assert!(began.elapsed() >= 20 * MS);
        target.send_to(b"back", from).await.unwrap();
        let len = client.recv(&mut buffer).await.unwrap();
        assert_eq!(&buffer[..len], b"back");
        assert!(began.elapsed() >= 40 * MS);
        proxy.cut(true);
        client.send(b"lost").await.unwrap();
        proxy.set(LinkProfile::delay(Duration::ZERO));
        let lost = tokio::time::timeout(100 * MS, target.recv_from(&mut buffer)).await;
        assert!(lost.is_err());
        proxy.cut(false);
        client.send(b"again").await.unwrap();
        let len = target.recv(&mut buffer).await.unwrap();
        assert_eq!(&buffer[..len], b"again");
    }
}
