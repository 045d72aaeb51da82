//! The relayed address as a socket for QUIC, and its way to the transport.
//!
//! The alternative is a loopback proxy with a UDP socket at 127.0.0.1 for each peer. It needs no
//! support in the transport, but all peers then seem to be at 127.0.0.1: identify, the directory,
//! AutoNAT and the limits by address would each need a correction, and each datagram would take two
//! more system calls. Since the overlay has its own QUIC transport, the allocation is a socket of a
//! QUIC endpoint, and peers have the addresses that the server reports.

use nsn_base::sync::lock;
use quinn::{
    AsyncUdpSocket, UdpPoller,
    udp::{RecvMeta, Transmit},
};
use std::{
    collections::VecDeque,
    io::{self, IoSliceMut},
    net::SocketAddr,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll, ready},
};
use tokio::sync::mpsc::{self, error::TrySendError};
use tokio_util::sync::PollSender;

/// Maximum number of addresses that are dialled from the relayed one, 32 bytes each. The oldest is
/// evicted.
const MAX_ROUTES: usize = 64;

/// A datagram from or to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Datagram {
    pub(super) peer: SocketAddr,
    pub(super) payload: Vec<u8>,
}

/// The worker's ends of a relayed socket.
pub(super) struct SocketChannels {
    pub(super) outgoing: mpsc::Receiver<Datagram>,
    pub(super) incoming: mpsc::Sender<Datagram>,
}

/// The relayed address as a socket: two queues of the configured length. After the end of the
/// allocation, nothing is received and sent datagrams are dropped, as on any broken path.
#[derive(Debug)]
pub struct RelayedSocket {
    local: SocketAddr,
    outgoing: mpsc::Sender<Datagram>,
    incoming: Mutex<mpsc::Receiver<Datagram>>,
}

impl RelayedSocket {
    /// Creates the socket of a relayed address, and the worker's ends of it.
    pub(super) fn new(local: SocketAddr, queue: usize) -> (Self, SocketChannels) {
        let (send, outgoing) = mpsc::channel(queue);
        let (incoming, receive) = mpsc::channel(queue);
        let socket = Self { local, outgoing: send, incoming: Mutex::new(receive) };
        (socket, SocketChannels { outgoing, incoming })
    }
}

impl AsyncUdpSocket for RelayedSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Poller(PollSender::new(self.outgoing.clone())))
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        match self.outgoing.try_reserve() {
            Ok(permit) => {
                permit.send(Datagram {
                    peer: transmit.destination,
                    payload: transmit.contents.to_vec(),
                });
                Ok(())
            }
            Err(TrySendError::Full(())) => Err(io::ErrorKind::WouldBlock.into()),
            Err(TrySendError::Closed(())) => Ok(()),
        }
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut incoming = lock(&self.incoming);
        let mut count = 0;
        let mut slots = bufs.iter_mut().zip(meta);
        let Some(mut slot) = slots.next() else { return Poll::Ready(Ok(0)) };
        loop {
            let Datagram { peer, payload } = match incoming.poll_recv(cx) {
                Poll::Ready(Some(data)) => data,
                // The allocation has ended. The transport then closes the endpoint.
                Poll::Ready(None) | Poll::Pending if count == 0 => return Poll::Pending,
                Poll::Ready(None) | Poll::Pending => return Poll::Ready(Ok(count)),
            };
            let length = payload.len();
            // Longer than QUIC's buffer, so it is not a QUIC datagram.
            let Some(buffer) = slot.0.get_mut(..length) else { continue };
            buffer.copy_from_slice(&payload);
            *slot.1 = RecvMeta { addr: peer, len: length, stride: length, ecn: None, dst_ip: None };
            count += 1;
            match slots.next() {
                Some(next) => slot = next,
                None => return Poll::Ready(Ok(count)),
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.local)
    }
}

#[derive(Debug)]
struct Poller(PollSender<Datagram>);

impl UdpPoller for Poller {
    fn poll_writable(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // An error means that the allocation has ended; sent datagrams are then dropped.
        let _ = ready!(self.0.poll_reserve(cx));
        self.0.abort_send();
        Poll::Ready(Ok(()))
    }
}

/// The allocation's socket and routes, shared with the transport. Cheap to clone. The lock is never
/// held across an await.
#[derive(Clone, Default)]
pub struct RelayedSockets(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The socket of a new allocation, until the transport listens on it.
    offered: Option<RelayedSocket>,
    /// Addresses that are dialled from the relayed address.
    routes: VecDeque<SocketAddr>,
}

impl RelayedSockets {
    /// Offers the socket of a new allocation to the transport, in place of a previous one.
    pub(super) fn offer(&self, socket: RelayedSocket) {
        lock(&self.0).offered = Some(socket);
    }

    /// Removes the socket and the routes after the end of the allocation.
    pub(super) fn withdraw(&self) {
        *lock(&self.0) = State::default();
    }

    /// Takes the socket of this relayed address, if it was not taken yet.
    pub fn take(&self, at: SocketAddr) -> Option<RelayedSocket> {
        lock(&self.0).offered.take_if(|socket| socket.local == at)
    }

    /// Makes the transport dial this address from the relayed one.
    pub fn route_via_relay(&self, to: SocketAddr) {
        let routes = &mut lock(&self.0).routes;
        routes.retain(|known| *known != to);
        if routes.len() >= MAX_ROUTES {
            routes.pop_front();
        }
        routes.push_back(to);
    }

    /// Whether this address is dialled from the relayed one.
    pub fn is_routed_via_relay(&self, to: SocketAddr) -> bool {
        lock(&self.0).routes.contains(&to)
    }
}
