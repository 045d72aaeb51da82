//! A listening socket: accepts connections and reports the addresses at which it is reachable.

use super::{Error, Limits, Upgrade, handshake, punch::Punches};
use crate::{
    address::quic_addr,
    connections::{ConnectionGate, InboundDecision},
};
use futures::{FutureExt, future::BoxFuture};
use if_watch::{IfEvent, tokio::IfWatcher};
use libp2p::core::transport::{ListenerId, TransportEvent};
use quinn::{Endpoint, Incoming, VarInt};
use std::{
    collections::HashSet,
    io,
    net::{IpAddr, SocketAddr, UdpSocket},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::time::{Sleep, sleep};

/// Maximum number of refusals in one poll. Each takes some tens of microseconds.
const MAX_REFUSALS_PER_POLL: usize = 64;

/// Pause of the address watcher after an error. A broken netlink socket fails at each poll.
const WATCHER_PAUSE: Duration = Duration::from_secs(10);

type Event = TransportEvent<Upgrade, Error>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Open,
    /// Closed, but not reported yet.
    Closed,
    Finished,
}

pub(super) struct Listener {
    pub(super) id: ListenerId,
    pub(super) endpoint: Endpoint,
    /// The endpoint's socket, for packets that are not QUIC. `None` for a relayed address at a TURN
    /// server, which is not advertised because it only accepts peers with a permission.
    pub(super) socket: Option<Arc<UdpSocket>>,
    local_addr: SocketAddr,
    accept: BoxFuture<'static, Option<Incoming>>,
    /// Reports the machine's addresses, if the socket listens on all of them, and its pause.
    watcher: Option<(IfWatcher, Option<Pin<Box<Sleep>>>)>,
    /// Reported addresses, at most as many as the machine has.
    reported: HashSet<IpAddr>,
    state: State,
}

fn accept_next(endpoint: &Endpoint) -> BoxFuture<'static, Option<Incoming>> {
    let endpoint = endpoint.clone();
    async move { endpoint.accept().await }.boxed()
}

impl Listener {
    pub(super) fn new(
        id: ListenerId,
        endpoint: Endpoint,
        socket: Option<UdpSocket>,
    ) -> io::Result<Self> {
        let local_addr = endpoint.local_addr()?;
        let is_on_all = socket.is_some() && local_addr.ip().is_unspecified();
        let watcher = is_on_all.then(IfWatcher::new).transpose()?;
        let watcher = watcher.map(|watcher| (watcher, None));
        let (accept, reported) = (accept_next(&endpoint), HashSet::new());
        let socket = socket.map(Arc::new);
        Ok(Self { id, endpoint, socket, local_addr, accept, watcher, reported, state: State::Open })
    }

    pub(super) fn is_finished(&self) -> bool {
        self.state == State::Finished
    }

    /// Whether this address can be dialled from the socket. A loopback address reaches only
    /// loopback.
    pub(super) fn reaches(&self, to: SocketAddr) -> bool {
        let from = self.local_addr.ip();
        self.state == State::Open
            && self.socket.is_some()
            && from.is_ipv4() == to.is_ipv4()
            && (from.is_unspecified() || from.is_loopback() == to.ip().is_loopback())
    }

    /// Whether this is a relayed address from which `to` can be dialled.
    pub(super) fn is_relayed_to(&self, to: SocketAddr) -> bool {
        self.socket.is_none()
            && self.state == State::Open
            && self.local_addr.is_ipv4() == to.is_ipv4()
    }

    /// Closes the endpoint with all its connections.
    pub(super) fn close(&mut self) {
        if self.state == State::Open {
            self.endpoint.close(VarInt::from_u32(0), &[]);
            self.state = State::Closed;
        }
    }

    pub(super) fn poll(
        &mut self,
        gate: &ConnectionGate,
        punches: &mut Punches,
        limits: Limits,
        cx: &mut Context<'_>,
    ) -> Poll<Event> {
        let listener_id = self.id;
        for _ in 0..MAX_REFUSALS_PER_POLL {
            match self.state {
                State::Open => {}
                State::Closed => {
                    self.state = State::Finished;
                    return Poll::Ready(TransportEvent::ListenerClosed {
                        listener_id,
                        reason: Ok(()),
                    });
                }
                State::Finished => return Poll::Pending,
            }
            if let Poll::Ready(event) = self.poll_addresses(cx) {
                return Poll::Ready(event);
            }
            let Poll::Ready(incoming) = self.accept.poll_unpin(cx) else { return Poll::Pending };
            let Some(incoming) = incoming else {
                self.state = State::Closed;
                continue;
            };
            self.accept = accept_next(&self.endpoint);
            let remote = incoming.remote_address();
            let connecting = admit(incoming, gate);
            if let Some(connecting) = connecting.and_then(|new| punches.take(remote, new)) {
                return Poll::Ready(TransportEvent::Incoming {
                    listener_id,
                    upgrade: handshake(connecting, limits).boxed(),
                    local_addr: quic_addr(self.local_addr),
                    send_back_addr: quic_addr(remote),
                });
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    fn poll_addresses(&mut self, cx: &mut Context<'_>) -> Poll<Event> {
        let listener_id = self.id;
        let Some((watcher, pause)) = &mut self.watcher else {
            return if self.socket.is_some() && self.reported.insert(self.local_addr.ip()) {
                let listen_addr = quic_addr(self.local_addr);
                Poll::Ready(TransportEvent::NewAddress { listener_id, listen_addr })
            } else {
                Poll::Pending
            };
        };
        if let Some(pause) = pause {
            ready!(pause.poll_unpin(cx));
        }
        while let Poll::Ready(event) = watcher.poll_if_event(cx) {
            let (ip, up) = match event {
                Ok(IfEvent::Up(net)) => (net.addr(), true),
                Ok(IfEvent::Down(net)) => (net.addr(), false),
                Err(error) => {
                    *pause = Some(Box::pin(sleep(WATCHER_PAUSE)));
                    return Poll::Ready(TransportEvent::ListenerError {
                        listener_id,
                        error: error.into(),
                    });
                }
            };
            let listen_addr = quic_addr(SocketAddr::new(ip, self.local_addr.port()));
            let same_family = ip.is_ipv4() == self.local_addr.is_ipv4();
            if same_family && up && self.reported.insert(ip) {
                return Poll::Ready(TransportEvent::NewAddress { listener_id, listen_addr });
            }
            if same_family && !up && self.reported.remove(&ip) {
                return Poll::Ready(TransportEvent::AddressExpired { listener_id, listen_addr });
            }
        }
        Poll::Pending
    }
}

/// Applies the connection gate. Until here, only the first packet of the connection was parsed.
fn admit(incoming: Incoming, gate: &ConnectionGate) -> Option<quinn::Connecting> {
    let (ip, is_validated) = (incoming.remote_address().ip(), incoming.remote_address_validated());
    match gate.check_inbound(Some(ip), is_validated) {
        // Refused explicitly, so that the client does not send its packet again.
        None => incoming.refuse(),
        Some(InboundDecision::ValidateAddress) => {
            if let Err(error) = incoming.retry() {
                error.into_incoming().refuse();
            }
        }
        Some(InboundDecision::Accept) => match incoming.accept() {
            Ok(connecting) => return Some(connecting),
            Err(error) => {
                tracing::debug!(
                    target: "nsn::overlay",
                    %ip, %error,
                    "invalid QUIC connection attempt"
                )
            }
        },
    }
    None
}
