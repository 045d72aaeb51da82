//! Wrapper that polls a connection handler only after its own waker was called.
//!
//! A connection is one task. When it wakes, the swarm polls the handlers of all behaviours, several
//! times: one gossip message polls more than a dozen handlers, each with timers, queues and
//! streams. [`PollOnWake`] gives each handler its own waker, so that polling a handler without work
//! costs two atomic operations.
//!
//! ```text
//!   stream, timer, channel ── wake ──▶ WakeFlag: set ── wake ──▶ the connection's task
//!                                         │                         │
//!   poll of the inner handler ◀── set? ───┴──────── poll ◀──────────┘
//! ```
//!
//! The wrapper also catches panics of the handler. A panic would end the connection's task without
//! notifying the swarm, which would then treat the peer as connected for ever and send it requests
//! that fail. libp2p has such panics, for example when a circuit relay grants a reservation with an
//! extreme duration.

use crate::{Multiaddr, PeerId};
use futures::task::AtomicWaker;
use libp2p::{
    core::{Endpoint, transport::PortUse},
    swarm::{
        ConnectionDenied, ConnectionHandler, ConnectionHandlerEvent, ConnectionId, FromSwarm,
        NetworkBehaviour, SubstreamProtocol, THandler, THandlerInEvent, THandlerOutEvent, ToSwarm,
        handler::ConnectionEvent,
    },
};
use std::{
    ops::{Deref, DerefMut},
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
};

/// A behaviour whose connection handlers are polled only after a wake.
pub struct PollOnWake<B>(pub B);

impl<B> Deref for PollOnWake<B> {
    type Target = B;

    fn deref(&self) -> &B {
        &self.0
    }
}

impl<B> DerefMut for PollOnWake<B> {
    fn deref_mut(&mut self) -> &mut B {
        &mut self.0
    }
}

impl<B: NetworkBehaviour> NetworkBehaviour for PollOnWake<B> {
    type ConnectionHandler = Handler<THandler<B>>;
    type ToSwarm = B::ToSwarm;

    fn handle_pending_inbound_connection(
        &mut self,
        id: ConnectionId,
        local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<(), ConnectionDenied> {
        self.0.handle_pending_inbound_connection(id, local, remote)
    }

    fn handle_established_inbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.0.handle_established_inbound_connection(id, peer, local, remote).map(Handler::new)
    }

    fn handle_pending_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: Option<PeerId>,
        addresses: &[Multiaddr],
        role: Endpoint,
    ) -> Result<Vec<Multiaddr>, ConnectionDenied> {
        self.0.handle_pending_outbound_connection(id, peer, addresses, role)
    }

    fn handle_established_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        addr: &Multiaddr,
        role: Endpoint,
        port: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.0.handle_established_outbound_connection(id, peer, addr, role, port).map(Handler::new)
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        self.0.on_swarm_event(event);
    }

    fn on_connection_handler_event(
        &mut self,
        peer: PeerId,
        id: ConnectionId,
        event: THandlerOutEvent<Self>,
    ) {
        self.0.on_connection_handler_event(peer, id, event);
    }

    fn poll(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<ToSwarm<Self::ToSwarm, THandlerInEvent<Self>>> {
        self.0.poll(cx)
    }
}

/// Set when the handler's waker is called.
#[derive(Default)]
struct WakeFlag {
    is_set: AtomicBool,
    connection: AtomicWaker,
}

impl WakeFlag {
    fn set(&self) {
        self.is_set.store(true, Ordering::Release);
    }
}

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.set();
        self.connection.wake();
    }
}

/// A connection handler that is polled only while its flag is set. Takes 100 bytes more than the
/// inner handler.
pub struct Handler<H> {
    /// Boxed, since the task of a connection reserves room for several copies of its handlers.
    inner: Box<H>,
    flag: Arc<WakeFlag>,
    /// Sets the flag and wakes the connection's task.
    waker: Waker,
    /// The inner handler has panicked and is not used any more.
    broken: bool,
}

impl<H> Handler<H> {
    fn new(inner: H) -> Self {
        let flag = Arc::new(WakeFlag::default());
        // The first poll needs no wake: the inner handler has not stored a waker yet.
        flag.set();
        Self { inner: Box::new(inner), waker: Waker::from(Arc::clone(&flag)), flag, broken: false }
    }
}

impl<H: ConnectionHandler> ConnectionHandler for Handler<H> {
    type FromBehaviour = H::FromBehaviour;
    type ToBehaviour = H::ToBehaviour;
    type InboundProtocol = H::InboundProtocol;
    type OutboundProtocol = H::OutboundProtocol;
    type InboundOpenInfo = H::InboundOpenInfo;
    type OutboundOpenInfo = H::OutboundOpenInfo;

    fn listen_protocol(&self) -> SubstreamProtocol<H::InboundProtocol, H::InboundOpenInfo> {
        self.inner.listen_protocol()
    }

    fn connection_keep_alive(&self) -> bool {
        !self.broken && self.inner.connection_keep_alive()
    }

    fn on_behaviour_event(&mut self, event: H::FromBehaviour) {
        // The swarm polls the handler after each event; the inner handler expects that.
        self.flag.set();
        if !self.broken {
            self.inner.on_behaviour_event(event);
        }
    }

    fn poll(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<ConnectionHandlerEvent<H::OutboundProtocol, H::OutboundOpenInfo, H::ToBehaviour>>
    {
        // Register before reading the flag, or a wake between the two would be lost.
        self.flag.connection.register(cx.waker());
        if !self.flag.is_set.swap(false, Ordering::AcqRel) || self.broken {
            return Poll::Pending;
        }
        let mut cx = Context::from_waker(&self.waker);
        // Unwind safe, because a handler that has panicked is never used again.
        let Ok(polled) = catch_unwind(AssertUnwindSafe(|| self.inner.poll(&mut cx))) else {
            self.broken = true;
            return Poll::Pending;
        };
        if polled.is_ready() {
            // A handler that returns `Ready` stores no waker and may have more events.
            self.flag.set();
        }
        polled
    }

    fn poll_close(&mut self, cx: &mut Context<'_>) -> Poll<Option<H::ToBehaviour>> {
        if self.broken { Poll::Ready(None) } else { self.inner.poll_close(cx) }
    }

    fn on_connection_event(
        &mut self,
        event: ConnectionEvent<
            '_,
            H::InboundProtocol,
            H::OutboundProtocol,
            H::InboundOpenInfo,
            H::OutboundOpenInfo,
        >,
    ) {
        self.flag.set();
        if !self.broken {
            self.inner.on_connection_event(event);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::task::noop_waker;
    use libp2p::{core::upgrade::DeniedUpgrade, swarm::handler::AddressChange};

    /// Counts its polls, and emits the requested number of events.
    #[derive(Default)]
    struct Counting {
        polls: usize,
        events: usize,
        waker: Option<Waker>,
    }

    impl ConnectionHandler for Counting {
        type FromBehaviour = usize;
        type ToBehaviour = ();
        type InboundProtocol = DeniedUpgrade;
        type OutboundProtocol = DeniedUpgrade;
        type InboundOpenInfo = ();
        type OutboundOpenInfo = ();

        fn listen_protocol(&self) -> SubstreamProtocol<DeniedUpgrade> {
            SubstreamProtocol::new(DeniedUpgrade, ())
        }

        fn on_behaviour_event(&mut self, events: usize) {
            self.events = events;
        }

        fn poll(
            &mut self,
            cx: &mut Context<'_>,
        ) -> Poll<ConnectionHandlerEvent<DeniedUpgrade, (), ()>> {
            self.polls += 1;
            assert!(self.events < 100, "too many");
            if self.events > 0 {
                self.events -= 1;
                return Poll::Ready(ConnectionHandlerEvent::NotifyBehaviour(()));
            }
            self.waker = Some(cx.waker().clone());
            Poll::Pending
        }

        fn on_connection_event(
            &mut self,
            _: ConnectionEvent<'_, DeniedUpgrade, DeniedUpgrade, (), ()>,
        ) {
        }
    }

    /// Waker of the connection's task.
    #[derive(Default)]
    struct Task(AtomicBool);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::SeqCst);
        }
    }

    fn poll(handler: &mut Handler<Counting>) -> bool {
        handler.poll(&mut Context::from_waker(&noop_waker())).is_ready()
    }

    #[test]
    fn handler_is_polled_only_after_a_wake() {
        let mut handler = Handler::new(Counting::default());
        for _ in 0..3 {
            assert!(!poll(&mut handler));
        }
        assert_eq!(handler.inner.polls, 1);

        let task = Arc::new(Task::default());
        let waker = Waker::from(Arc::clone(&task));
        assert!(handler.poll(&mut Context::from_waker(&waker)).is_pending());
        handler.inner.waker.take().unwrap().wake();
        assert!(task.0.load(Ordering::SeqCst), "its connection is woken with it");
        for _ in 0..3 {
            assert!(!poll(&mut handler));
        }
        assert_eq!(handler.inner.polls, 2);
    }

    #[test]
    fn panicking_handler_is_disabled_and_releases_the_connection() {
        let mut handler = Handler::new(Counting::default());
        handler.on_behaviour_event(100);
        for _ in 0..3 {
            assert!(!poll(&mut handler));
            handler.on_behaviour_event(1);
        }
        assert_eq!(handler.inner.polls, 1);
        assert!(!handler.connection_keep_alive());
    }

    #[test]
    fn wake_between_two_polls_is_not_lost() {
        let mut handler = Handler::new(Counting::default());
        assert!(!poll(&mut handler));
        handler.inner.waker.take().unwrap().wake();
        assert!(!poll(&mut handler));
        assert_eq!(handler.inner.polls, 2);
    }

    #[test]
    fn behaviour_event_wakes_handler_until_drained() {
        let mut handler = Handler::new(Counting::default());
        assert!(!poll(&mut handler));
        handler.on_behaviour_event(3);
        let emitted = (0..10).filter(|_| poll(&mut handler)).count();
        assert_eq!((emitted, handler.inner.polls), (3, 5));

        let new_address = &Multiaddr::empty();
        handler.on_connection_event(ConnectionEvent::AddressChange(AddressChange { new_address }));
        assert!(!poll(&mut handler));
        assert_eq!(handler.inner.polls, 6);
    }
}
