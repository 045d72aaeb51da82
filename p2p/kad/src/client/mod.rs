//! The client side of the Kademlia protocol: sends queries and provider records to peers.
//!
//! libp2p's kad cannot send a record to a chosen peer, send many on one stream or follow disjoint
//! paths, so it only serves requests here. This client relies on kad's inbound side reading any
//! number of messages from one stream in sequence (`WaitingMessage` in its `handler.rs`).
//!
//! A request uses an existing connection or waits until its peer was dialled. These dials pass the
//! same checks as any other: connection gate, dial backoff and budgets by IP. Only addresses that
//! the policy allows are dialled: those of the request and those stored for the peer.
//!
//! The reported addresses of providers are stored ([`provider_addresses`]) for later dials by
//! PeerId.
//!
//! Only the streams read the clock; otherwise `now` is passed in, see [`Behaviour::expire`].

mod exchange;
mod handler;
mod provider_addresses;
#[cfg(test)]
mod tests;
mod wire;

use super::{
    Config, DhtMetrics, Key,
    rpc::{Contact, KadQuery, KadResponse, RequestFailure},
    store::{MAX_ADDRESS_BYTES, MAX_ADDRESSES},
};
use crate::{
    AddressPolicy, Multiaddr, PeerId, Protocols,
    address::{CircuitAddr, IpGroup, circuit_relay, has_name, ip_of, is_circuit, is_udp},
};
use handler::{FinishedRequest, Handler};
use libp2p::{
    StreamProtocol,
    core::{Endpoint, transport::PortUse},
    multiaddr::Protocol,
    swarm::{
        ConnectionDenied, ConnectionId, DialError, DialFailure, ExternalAddresses, FromSwarm,
        NetworkBehaviour, NotifyHandler, THandler, THandlerInEvent, THandlerOutEvent, ToSwarm,
        behaviour::{ConnectionClosed, ConnectionEstablished},
        dial_opts::{DialOpts, PeerCondition},
    },
};
use lru::LruCache;
use prometheus_endpoint::{CounterVec, U64};
use provider_addresses::ProviderAddresses;
use std::{
    collections::{BTreeSet, HashMap, HashSet, VecDeque},
    sync::Arc,
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};

/// Identifies a request.
pub(crate) type RequestId = u64;

/// Maximum providers with changed addresses: those of two responses, 3 KB each.
const MAX_CHANGED_PROVIDERS: usize = 40;

/// A request to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    /// A query.
    Query(KadQuery),
    /// A batch of provider records, followed by a query that checks whether the peer stored one of
    /// them.
    AddProviders {
        /// The keys, one message each.
        keys: Arc<[Key]>,
        /// This node.
        provider: PeerId,
        /// Its advertised addresses.
        addresses: Arc<[Multiaddr]>,
    },
}

/// Response to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    /// To [`Request::Query`].
    Query(KadResponse),
    /// To [`Request::AddProviders`]: the peer has read all messages.
    AddProviders(Receipt),
}

/// What a peer did with the last record of a batch, which a rate limit refuses first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Receipt {
    Stored,
    /// It has as many other providers of the key as it stores.
    Crowded,
    Missing,
}

/// The end of a request.
#[derive(Debug)]
pub struct Event {
    pub(crate) id: RequestId,
    pub(crate) result: Result<Reply, RequestFailure>,
    /// The network in which the peer was reached, if known.
    pub(crate) reached: Option<IpGroup>,
}

impl Event {
    /// The peers that the response to [`Behaviour::find_peer`] names; none if the request failed.
    pub fn closer(&self) -> &[Contact] {
        match &self.result {
            Ok(Reply::Query(response)) => &response.closer,
            _ => &[],
        }
    }
}

/// A request for a connection.
#[derive(Clone, Debug)]
pub struct QueuedRequest {
    id: RequestId,
    request: Request,
    deadline: Instant,
}

/// A request that was passed to a connection.
struct SentRequest {
    connection: ConnectionId,
    /// Copy of a query, sent once more if the connection closes and there is another one. The first
    /// one may have been opened only for a reachability check.
    retry: Option<QueuedRequest>,
}

/// Settings of each connection.
#[derive(Clone, Copy, Debug)]
struct Limits {
    policy: AddressPolicy,
    streams: usize,
    stream_idle: Duration,
    peer_timeout: Duration,
    /// Most time that a request gains by waiting for a stream. By then its lookup has ended.
    max_queueing: Duration,
}

/// A connection.
#[derive(Clone, Copy, Debug)]
struct Connection {
    id: ConnectionId,
    group: Option<IpGroup>,
    /// The circuit relay that it uses.
    relay: Option<PeerId>,
}

/// A peer without a connection, and the requests that wait for one.
#[derive(Debug)]
struct UnconnectedPeer {
    jobs: Vec<QueuedRequest>,
    addresses: Vec<Multiaddr>,
    dial: Dial,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Dial {
    /// Not dialled yet.
    Queued,
    /// Dialled by this behaviour.
    Own(ConnectionId),
    /// Dialled by another behaviour.
    Foreign,
}

/// Sends queries and provider records.
///
/// Worst case with the default settings: 1,024 requests with a query of 100 bytes and four
/// addresses of 320 bytes, 1.4 MB; and 16 KiB per response while it is read, 17 MB.
/// [`Request::AddProviders`] takes another 32 bytes per key; its sender
/// bounds the number of keys.
pub struct Behaviour {
    protocol: StreamProtocol,
    limits: Limits,
    max_requests: usize,
    max_dials: usize,
    dropped: CounterVec<U64>,
    /// Bounded by the number of open connections.
    connections: HashMap<PeerId, Vec<Connection>>,
    /// Requests passed to a connection: under 300 bytes each, including the copy of a query.
    sent: HashMap<RequestId, SentRequest>,
    /// Requests that wait for a connection, by peer.
    unconnected: HashMap<PeerId, UnconnectedPeer>,
    /// The same requests by deadline.
    waiting: BTreeSet<(Instant, RequestId, PeerId)>,
    /// Peers to dial, each once. Some may be connected or have no requests left by now.
    to_dial: VecDeque<PeerId>,
    /// This behaviour's dials in progress.
    dialling: usize,
    /// Number of dials that may start until the next call of [`Behaviour::set_dial_capacity`].
    dial_capacity: usize,
    /// Connections opened for directory requests, in order of last use. At most as many as may be
    /// open, 100 bytes each.
    lookup_connections: LruCache<ConnectionId, PeerId>,
    external: ExternalAddresses,
    provider_addresses: ProviderAddresses,
    /// Providers for which a new address was reported, with all addresses of that report. The
    /// driver takes them every turn; at most 40.
    changed_providers: Vec<Contact>,
    /// At most two for each request.
    events: VecDeque<ToSwarm<Event, QueuedRequest>>,
    waker: Option<Waker>,
}

impl Behaviour {
    /// The client, without connections.
    pub fn new(
        config: &Config,
        policy: AddressPolicy,
        protocols: &Protocols,
        metrics: &DhtMetrics,
    ) -> Self {
        Self {
            protocol: protocols.kad(),
            limits: Limits {
                policy,
                streams: config.streams_per_connection,
                stream_idle: config.stream_idle,
                peer_timeout: config.peer_timeout,
                max_queueing: config.query_timeout.saturating_sub(config.peer_timeout),
            },
            max_requests: config.max_questions,
            max_dials: config.max_dials,
            dropped: metrics.lookups.dropped.clone(),
            connections: HashMap::new(),
            sent: HashMap::new(),
            unconnected: HashMap::new(),
            waiting: BTreeSet::new(),
            to_dial: VecDeque::new(),
            dialling: 0,
            dial_capacity: usize::MAX,
            lookup_connections: LruCache::unbounded(),
            external: ExternalAddresses::default(),
            provider_addresses: ProviderAddresses::new(config.whereabouts),
            changed_providers: Vec::new(),
            events: VecDeque::new(),
            waker: None,
        }
    }

    /// Whether another request may be sent.
    pub(crate) fn has_room(&self) -> bool {
        self.in_flight() < self.max_requests
    }

    /// Requests in flight, including those that wait for a connection.
    pub(crate) fn in_flight(&self) -> usize {
        self.sent.len() + self.waiting.len()
    }

    /// Whether the peer is connected.
    pub(crate) fn is_connected(&self, peer: &PeerId) -> bool {
        self.connections.contains_key(peer)
    }

    /// Whether a request waits for a connection to the peer.
    pub fn is_awaited(&self, peer: &PeerId) -> bool {
        self.unconnected.get(peer).is_some_and(|unconnected| !unconnected.jobs.is_empty())
    }

    /// Takes the providers for which a new address was reported, with the reported addresses.
    pub fn take_changed_providers(&mut self) -> Vec<Contact> {
        std::mem::take(&mut self.changed_providers)
    }

    /// Dials that would start now if the connection limits allowed it.
    pub fn dials_waiting(&self) -> usize {
        self.to_dial.len().min(self.max_dials.saturating_sub(self.dialling))
    }

    /// Sets how many further connections may be opened now.
    pub fn set_dial_capacity(&mut self, capacity: usize) {
        self.dial_capacity = capacity;
        if capacity > 0 {
            self.wake();
        }
    }

    /// Marks a connection that was opened for a directory request as evictable.
    pub fn mark_evictable(&mut self, peer: PeerId, id: ConnectionId) {
        self.lookup_connections.put(id, peer);
    }

    /// Evictable connections without a request in flight, least recently used first.
    pub fn evictable_connections(&self) -> impl Iterator<Item = (PeerId, ConnectionId)> {
        let busy: HashSet<ConnectionId> = self.sent.values().map(|sent| sent.connection).collect();
        let oldest_first = self.lookup_connections.iter().rev().map(|(id, peer)| (*peer, *id));
        oldest_first.filter(move |(_, id)| !busy.contains(id))
    }

    /// The circuit relays of the current connections.
    pub fn relays(&self) -> impl Iterator<Item = PeerId> {
        self.connections.values().flatten().filter_map(|connection| connection.relay)
    }

    /// The addresses that this node's provider records carry: at most as many as peers store.
    pub(crate) fn advertised_addresses(&self) -> Arc<[Multiaddr]> {
        let known = self.external.iter().filter(|address| address.len() <= MAX_ADDRESS_BYTES);
        rank_addresses(known).into_iter().take(MAX_ADDRESSES).cloned().collect()
    }

    /// Asks `server` for the peers closest to `target`, which include `target` itself if it is
    /// reachable. For callers that do not use [`Dht`](crate::Dht); each request needs another `id`.
    pub fn find_peer(&mut self, id: u64, server: Contact, target: &PeerId, deadline: Instant) {
        self.send(id, server, Request::Query(KadQuery::FindNode(target.to_bytes())), deadline);
    }

    /// Sends a request to a peer. Its end is always reported as an [`Event`], unless
    /// [`Self::cancel`] cancels it. It fails at once if too many are in flight.
    pub(crate) fn send(&mut self, id: RequestId, to: Contact, request: Request, deadline: Instant) {
        let job = QueuedRequest { id, request, deadline };
        if !self.has_room() {
            self.end(id, Err(RequestFailure::Busy), None);
        } else if let Some(connection) = self.connection(&to.peer) {
            self.pass_to_connection(to.peer, connection, job);
        } else {
            self.enqueue(to, job);
        }
        self.wake();
    }

    /// Cancels a request that was not passed to a connection yet. Returns whether it did; otherwise
    /// the request's end will still be reported.
    pub(crate) fn cancel(&mut self, id: RequestId, peer: &PeerId) -> bool {
        let Some(unconnected) = self.unconnected.get_mut(peer) else { return false };
        let Some(at) = unconnected.jobs.iter().position(|job| job.id == id) else { return false };
        let job = unconnected.jobs.swap_remove(at);
        self.waiting.remove(&(job.deadline, id, *peer));
        self.remove_if_idle(peer);
        true
    }

    /// Fails the requests that waited for a connection until their deadline.
    pub(crate) fn expire(&mut self, now: Instant) {
        while let Some(&(_, id, peer)) = self.waiting.first().filter(|first| first.0 <= now) {
            // If its peer was never dialled, this node was busy.
            let unconnected = self.unconnected.get(&peer);
            let queued =
                unconnected.is_some_and(|unconnected| matches!(unconnected.dial, Dial::Queued));
            self.cancel(id, &peer);
            let failure = if queued { RequestFailure::Busy } else { RequestFailure::Timeout };
            self.end(id, Err(failure), None);
            self.wake();
        }
    }

    /// Time of the next call of [`Self::expire`].
    pub(crate) fn expires_at(&self) -> Option<Instant> {
        self.waiting.first().map(|(deadline, ..)| *deadline)
    }

    fn connection(&self, peer: &PeerId) -> Option<Connection> {
        self.connections.get(peer)?.first().copied()
    }

    fn pass_to_connection(&mut self, peer_id: PeerId, connection: Connection, job: QueuedRequest) {
        let retry = matches!(job.request, Request::Query(_)).then(|| job.clone());
        self.sent.insert(job.id, SentRequest { connection: connection.id, retry });
        self.lookup_connections.promote(&connection.id);
        let handler = NotifyHandler::One(connection.id);
        self.events.push_back(ToSwarm::NotifyHandler { peer_id, handler, event: job });
    }

    fn enqueue(&mut self, to: Contact, job: QueuedRequest) {
        let policy = self.limits.policy;
        let allowed = to.addresses.into_iter().filter(|address| policy.allows(address));
        if let Some(unconnected) = self.unconnected.get_mut(&to.peer) {
            if unconnected.dial == Dial::Queued {
                for address in allowed {
                    let known = unconnected.addresses.contains(&address);
                    if !known && unconnected.addresses.len() < super::routing::MAX_ADDRESSES {
                        unconnected.addresses.push(address);
                    }
                }
            }
            self.waiting.insert((job.deadline, job.id, to.peer));
            unconnected.jobs.push(job);
            return;
        }
        let addresses: Vec<Multiaddr> = allowed.collect();
        if addresses.is_empty() {
            self.end(job.id, Err(RequestFailure::Unreachable), None);
            return;
        }
        self.waiting.insert((job.deadline, job.id, to.peer));
        self.unconnected
            .insert(to.peer, UnconnectedPeer { jobs: vec![job], addresses, dial: Dial::Queued });
        self.to_dial.push_back(to.peer);
    }

    /// Removes a peer without waiting requests, unless it is being dialled.
    fn remove_if_idle(&mut self, peer: &PeerId) {
        let idle = |unconnected: &UnconnectedPeer| {
            unconnected.jobs.is_empty() && unconnected.dial == Dial::Queued
        };
        if self.unconnected.get(peer).is_some_and(idle) {
            self.unconnected.remove(peer);
            self.to_dial.retain(|queued| queued != peer);
        }
    }

    fn end(
        &mut self,
        id: RequestId,
        result: Result<Reply, RequestFailure>,
        reached: Option<IpGroup>,
    ) {
        self.events.push_back(ToSwarm::GenerateEvent(Event { id, result, reached }));
    }

    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    /// The next dial, if one is needed and allowed.
    fn dial(&mut self) -> Option<DialOpts> {
        while self.dialling < self.max_dials && self.dial_capacity > 0 {
            let peer = self.to_dial.pop_front()?;
            let Some(unconnected) = self.unconnected.get_mut(&peer) else { continue };
            // Addresses from provider records may be better than those reported to this lookup.
            let mut addresses = self.provider_addresses.of(&peer);
            addresses.retain(|address| self.limits.policy.allows(address));
            for address in std::mem::take(&mut unconnected.addresses) {
                if !addresses.contains(&address) {
                    addresses.push(address);
                }
            }
            let opts = DialOpts::peer_id(peer)
                .condition(PeerCondition::DisconnectedAndNotDialing)
                .addresses(addresses)
                .build();
            unconnected.dial = Dial::Own(opts.connection_id());
            self.dialling += 1;
            self.dial_capacity -= 1;
            return Some(opts);
        }
        None
    }

    fn established(&mut self, opened: &ConnectionEstablished<'_>) {
        let peer = opened.peer_id;
        let group = ip_of(opened.endpoint.get_remote_address()).map(IpGroup::from_ip);
        let relay = circuit_relay(opened.endpoint);
        let connection = Connection { id: opened.connection_id, group, relay };
        self.connections.entry(peer).or_default().push(connection);
        let Some(unconnected) = self.unconnected.remove(&peer) else { return };
        match unconnected.dial {
            Dial::Own(id) => {
                self.dialling = self.dialling.saturating_sub(1);
                if id == connection.id {
                    self.mark_evictable(peer, id);
                }
            }
            Dial::Queued => self.to_dial.retain(|queued| *queued != peer),
            Dial::Foreign => {}
        }
        for job in unconnected.jobs {
            self.waiting.remove(&(job.deadline, job.id, peer));
            self.pass_to_connection(peer, connection, job);
        }
        self.wake();
    }

    fn closed(&mut self, closed: &ConnectionClosed<'_>) {
        self.lookup_connections.pop(&closed.connection_id);
        if let Some(connections) = self.connections.get_mut(&closed.peer_id) {
            connections.retain(|connection| connection.id != closed.connection_id);
            if connections.is_empty() {
                self.connections.remove(&closed.peer_id);
            }
        }
        let on_connection =
            self.sent.iter().filter(|(_, sent)| sent.connection == closed.connection_id);
        let broken: Vec<RequestId> = on_connection.map(|(id, _)| *id).collect();
        for id in broken {
            let retry = self.sent.remove(&id).and_then(|sent| sent.retry);
            match (retry, self.connection(&closed.peer_id)) {
                (Some(job), Some(other)) => {
                    self.pass_to_connection(closed.peer_id, other, job);
                    // Resend only once.
                    if let Some(sent) = self.sent.get_mut(&id) {
                        sent.retry = None;
                    }
                }
                _ => self.end(id, Err(RequestFailure::Broken), None),
            }
        }
        self.wake();
    }

    fn dial_failed(&mut self, failure: &DialFailure<'_>) {
        let Some(peer) = failure.peer_id else { return };
        let Some(unconnected) = self.unconnected.get_mut(&peer) else { return };
        match unconnected.dial {
            Dial::Own(id) if id == failure.connection_id => {
                self.dialling = self.dialling.saturating_sub(1);
                if matches!(failure.error, DialError::DialPeerConditionFalse(_)) {
                    // Another behaviour is dialling the peer; its result applies to this request
                    // too.
                    unconnected.dial = Dial::Foreign;
                    return;
                }
            }
            // A further attempt was refused because that dial is still in progress.
            Dial::Foreign if matches!(failure.error, DialError::DialPeerConditionFalse(_)) => {
                return;
            }
            Dial::Foreign => {}
            // Another dial has failed; this behaviour's own is still in progress.
            Dial::Own(_) | Dial::Queued => return,
        }
        for job in
            self.unconnected.remove(&peer).map(|unconnected| unconnected.jobs).unwrap_or_default()
        {
            self.waiting.remove(&(job.deadline, job.id, peer));
            self.end(job.id, Err(RequestFailure::Unreachable), None);
        }
        self.wake();
    }

    fn handler(&self) -> Handler {
        Handler::new(self.protocol.clone(), self.limits, self.dropped.clone())
    }
}

/// Ranks addresses for advertising. Peers store only two of a provider, so the first is the best way
/// by IPv4 and the second the best by IPv6.
///
/// Direct addresses come before circuits, which the relay may close at any time, and loopback
/// addresses last. One address of each transport and IP version, or through each circuit relay, comes
/// before a second one. Of equal addresses, those with a name come last, and the others keep their order.
pub(crate) fn rank_addresses<'a>(known: impl Iterator<Item = &'a Multiaddr>) -> Vec<&'a Multiaddr> {
    // Also true for a circuit whose relay is named by IPv6.
    let is_ipv6 = |address: &Multiaddr| matches!(address.iter().next(), Some(Protocol::Ip6(_)));
    let is_loopback = |address: &Multiaddr| ip_of(address).is_some_and(|ip| ip.is_loopback());
    let (mut relays, mut kinds) = (HashMap::new(), HashMap::new());
    let mut known: Vec<_> = known.collect();
    known.sort_by_key(|address| has_name(address));
    let mut ranked: Vec<_> = known
        .into_iter()
        .map(|address| {
            // QUIC over IPv4 and TCP over IPv6 differ in both.
            let preference = match (is_udp(address), is_ipv6(address)) {
                (true, false) => 0,
                (false, true) => 1,
                (false, false) => 2,
                (true, true) => 3,
            };
            let count = match CircuitAddr::parse(address) {
                Some(circuit) => relays.entry((circuit.relay, is_ipv6(address))).or_insert(0u32),
                None => kinds.entry((preference, is_loopback(address))).or_insert(0),
            };
            *count += 1;
            ((is_loopback(address), is_circuit(address), *count, preference), address)
        })
        .collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    let mut ranked: Vec<_> = ranked.into_iter().map(|(_, address)| address).collect();
    for wants_ipv6 in [true, false] {
        let is_best =
            |address: &&Multiaddr| is_ipv6(address) == wants_ipv6 && !is_loopback(address);
        if let Some(through_best) =
            ranked.iter().position(is_best).and_then(|at| ranked.get_mut(..=at))
        {
            through_best.rotate_right(1);
        }
    }
    ranked
}

impl NetworkBehaviour for Behaviour {
    type ConnectionHandler = Handler;
    type ToSwarm = Event;

    fn handle_established_inbound_connection(
        &mut self,
        _: ConnectionId,
        _: PeerId,
        _: &Multiaddr,
        _: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        Ok(self.handler())
    }

    fn handle_established_outbound_connection(
        &mut self,
        _: ConnectionId,
        _: PeerId,
        _: &Multiaddr,
        _: Endpoint,
        _: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        Ok(self.handler())
    }

    /// Adds the stored addresses to dials by PeerId.
    fn handle_pending_outbound_connection(
        &mut self,
        _: ConnectionId,
        peer: Option<PeerId>,
        _: &[Multiaddr],
        _: Endpoint,
    ) -> Result<Vec<Multiaddr>, ConnectionDenied> {
        Ok(peer.map(|peer| self.provider_addresses.of(&peer)).unwrap_or_default())
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        self.external.on_swarm_event(&event);
        match event {
            FromSwarm::ConnectionEstablished(opened) => self.established(&opened),
            FromSwarm::ConnectionClosed(closed) => self.closed(&closed),
            FromSwarm::DialFailure(failure) => self.dial_failed(&failure),
            _ => {}
        }
    }

    fn on_connection_handler_event(
        &mut self,
        peer: PeerId,
        connection: ConnectionId,
        FinishedRequest { id, result }: THandlerOutEvent<Self>,
    ) {
        if let Ok(Reply::Query(response)) = &result {
            for provider in &response.providers {
                // Lets other behaviours dial the provider again after they gave up its old
                // addresses.
                if let Some(address) = self.provider_addresses.record(provider) {
                    let peer_id = provider.peer;
                    self.events.push_back(ToSwarm::NewExternalAddrOfPeer { peer_id, address });
                    if self.changed_providers.len() < MAX_CHANGED_PROVIDERS {
                        self.changed_providers.push(provider.clone());
                    }
                }
            }
        }
        self.lookup_connections.promote(&connection);
        if self.sent.remove(&id).is_some() {
            let connections = self.connections.get(&peer).into_iter().flatten();
            let matching = connections.copied().find(|known| known.id == connection);
            self.end(id, result, matching.and_then(|known| known.group));
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ToSwarm<Event, THandlerInEvent<Self>>> {
        if let Some(event) = self.events.pop_front() {
            return Poll::Ready(event);
        }
        if let Some(opts) = self.dial() {
            return Poll::Ready(ToSwarm::Dial { opts });
        }
        self.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}
