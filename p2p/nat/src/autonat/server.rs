//! AutoNAT v2 server: libp2p's implementation with rate limits.
//!
//! Requests over the limit are answered with an internal error, which says nothing about the
//! address. The same applies to addresses that this node does not dial, because of the address
//! policy or the dial limit per IP.

use crate::{
    ConnectionGate, Multiaddr, PeerId, RateLimiter, TokenRate,
    config::DialBackServerConfig as Config, dial_error::classify_dial_error,
};
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use libp2p::{
    autonat::v2::server,
    core::{Endpoint, transport::PortUse},
    swarm::{
        CloseConnection, ConnectionDenied, ConnectionId, DialError, DialFailure, FromSwarm,
        NetworkBehaviour, THandler, THandlerInEvent, THandlerOutEvent, ToSwarm,
        derive_prelude::Either,
    },
};
use prometheus_endpoint::{CounterVec, U64};
use std::{
    collections::{HashMap, VecDeque},
    task::{Context, Poll},
    time::{Duration, Instant},
};
use tokio::time::sleep;

/// Timeout of a dial-back connection. Without it, a peer could keep the connection open and occupy
/// a slot forever.
const DIAL_BACK_TIMEOUT: Duration = Duration::from_secs(30);

/// Time after which an address counts as unreachable. libp2p drops a request without an answer after
/// 10 s, and `nat.strategies.direct_timeout` may allow dials to take longer.
const ANSWER_WITHIN: Duration = Duration::from_secs(8);

/// Outcomes of requests, as metric labels.
pub(crate) const SERVER_OUTCOMES: [&str; 3] = ["dialled", "refused_rate", "refused_busy"];

/// The AutoNAT v2 server.
pub struct Behaviour {
    inner: server::Behaviour,
    gate: ConnectionGate,
    rate_limiter: RateLimiter<PeerId>,
    max_dials: usize,
    /// Active dial-backs with their start times. Bounded by `max_dials`.
    dials: HashMap<ConnectionId, (PeerId, Instant)>,
    /// For each dial-back of the last [`ANSWER_WITHIN`], the time to answer if it is still pending.
    /// Bounded by the rate limit.
    deadlines: FuturesUnordered<BoxFuture<'static, (PeerId, ConnectionId)>>,
    answer_within: Duration,
    /// Accepted requests that have not led to a dial yet. They count towards `max_dials`.
    starting: usize,
    /// Dial-back connections to close.
    finished: VecDeque<(PeerId, ConnectionId)>,
    served: CounterVec<U64>,
}

impl Behaviour {
    pub(crate) fn new(config: &Config, gate: ConnectionGate, served: CounterVec<U64>) -> Self {
        Self {
            inner: server::Behaviour::default(),
            gate,
            rate_limiter: RateLimiter::new(
                Some(TokenRate::per_minute(config.peer_per_minute)),
                Some(TokenRate::per_minute(config.per_minute)),
                config.max_peers,
            ),
            max_dials: config.max_dials,
            dials: HashMap::new(),
            deadlines: FuturesUnordered::new(),
            answer_within: ANSWER_WITHIN,
            starting: 0,
            finished: VecDeque::new(),
            served,
        }
    }

    /// Checks the limits for a request. Returns the decision with its metric label.
    fn admit(&mut self, peer: &PeerId, now: Instant) -> (bool, &'static str) {
        let [dialled, rate, busy] = SERVER_OUTCOMES;
        let Self { dials, finished, .. } = self;
        dials.retain(|id, (peer, started)| {
            let is_active = now.saturating_duration_since(*started) < DIAL_BACK_TIMEOUT;
            if !is_active {
                finished.push_back((*peer, *id));
            }
            is_active
        });
        if self.dials.len() + self.starting >= self.max_dials {
            return (false, busy);
        }
        if !self.rate_limiter.take(*peer, now) {
            return (false, rate);
        }
        (true, dialled)
    }

    /// Ends a request without a dial. The inner behaviour would report the address as unreachable.
    /// Instead it is given a connection whose handler is dropped at once, which it reports as an
    /// internal error.
    fn abort_request(&mut self, id: ConnectionId, peer: PeerId) {
        let (role, port) = (Endpoint::Dialer, PortUse::New);
        let empty_addr = Multiaddr::empty();
        let handler =
            self.inner.handle_established_outbound_connection(id, peer, &empty_addr, role, port);
        drop(handler);
    }
}

impl NetworkBehaviour for Behaviour {
    type ConnectionHandler = THandler<server::Behaviour>;
    type ToSwarm = server::Event;

    fn handle_established_inbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.inner.handle_established_inbound_connection(id, peer, local, remote)
    }

    fn handle_established_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        addr: &Multiaddr,
        role: Endpoint,
        port: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.inner.handle_established_outbound_connection(id, peer, addr, role, port)
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        match event {
            FromSwarm::DialFailure(failure) => {
                let dial = self.dials.remove(&failure.connection_id);
                if let Some((peer, _)) =
                    dial.filter(|_| classify_dial_error(failure.error).is_none())
                {
                    self.abort_request(failure.connection_id, peer);
                    return;
                }
            }
            FromSwarm::ConnectionClosed(closed) => {
                self.dials.remove(&closed.connection_id);
            }
            _ => {}
        }
        self.inner.on_swarm_event(event);
    }

    fn on_connection_handler_event(
        &mut self,
        peer: PeerId,
        id: ConnectionId,
        event: THandlerOutEvent<Self>,
    ) {
        match &event {
            // A dial-back request.
            Either::Right(Either::Left(_)) => {
                let (admitted, label) = self.admit(&peer, Instant::now());
                self.served.with_label_values(&[label]).inc();
                if !admitted {
                    // The inner handler reports a dropped request as an internal error.
                    return;
                }
                self.gate.allow_extra_connection(&peer);
                self.starting += 1;
            }
            // A dial-back has ended.
            Either::Left(Either::Left(_)) if self.dials.contains_key(&id) => {
                self.finished.push_back((peer, id));
            }
            _ => {}
        }
        self.inner.on_connection_handler_event(peer, id, event);
    }

    fn poll(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<ToSwarm<server::Event, THandlerInEvent<Self>>> {
        if let Some((peer_id, id)) = self.finished.pop_front() {
            let connection = CloseConnection::One(id);
            return Poll::Ready(ToSwarm::CloseConnection { peer_id, connection });
        }
        while let Poll::Ready(Some((peer, connection_id))) = self.deadlines.poll_next_unpin(cx) {
            // Without effect if the dial has ended.
            self.inner.on_swarm_event(FromSwarm::DialFailure(DialFailure {
                peer_id: Some(peer),
                error: &DialError::Aborted,
                connection_id,
            }));
        }
        let event = std::task::ready!(self.inner.poll(cx));
        if let ToSwarm::Dial { opts } = &event {
            self.starting = self.starting.saturating_sub(1);
            self.gate.register_address_probe(opts.connection_id());
            if let Some(peer) = opts.get_peer_id() {
                self.dials.insert(opts.connection_id(), (peer, Instant::now()));
                let (id, deadline) = (opts.connection_id(), sleep(self.answer_within));
                self.deadlines.push(deadline.map(move |()| (peer, id)).boxed());
            }
        }
        Poll::Ready(event)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        autonat::{client, handler::HandlerEvent},
        reachability::DialBack,
        test_support,
    };
    use libp2p::{
        Transport,
        core::transport::{ListenerId, MemoryTransport},
        swarm::SwarmEvent,
    };
    use tokio::time::timeout;

    /// Like a firewall that drops packets: the dial neither succeeds nor fails.
    #[tokio::test]
    async fn silent_address_is_reported_as_unreachable() {
        let mut silent = MemoryTransport::default();
        let address: Multiaddr = "/memory/7219301".parse().unwrap();
        silent.listen_on(ListenerId::next(), address.clone()).unwrap();
        let (gate, served) = (test_support::gate(), test_support::metrics().served.clone());
        let mut server = Behaviour::new(&Config::default(), gate.clone(), served);
        server.answer_within = Duration::from_millis(200);
        let minute = Duration::from_secs(60);
        let mut server = test_support::swarm(1, MemoryTransport::new(), server, minute);
        let client = client::Behaviour::new(gate, minute);
        let mut client = test_support::swarm(2, MemoryTransport::new(), client, minute);
        server.listen_on("/memory/7219302".parse().unwrap()).unwrap();
        client.dial("/memory/7219302".parse::<Multiaddr>().unwrap()).unwrap();
        let server_peer = *server.local_peer_id();
        let result = async {
            loop {
                let event = tokio::select! {
                    _ = server.next() => continue,
                    event = client.select_next_some() => event,
                };
                let client = client.behaviour_mut();
                match event {
                    SwarmEvent::ConnectionEstablished { peer_id, connection_id, .. } => {
                        // Identify would report this.
                        let support = HandlerEvent::ServerSupport(true);
                        client.on_connection_handler_event(peer_id, connection_id, support);
                        assert!(client.request_dial_back(address.clone(), &[]));
                    }
                    SwarmEvent::Behaviour(result) => return result,
                    _ => {}
                }
            }
        };
        let result = timeout(Duration::from_secs(8), result).await.expect("an answer in time");
        assert_eq!(result.outcome, DialBack::Failed(server_peer));
    }
}
