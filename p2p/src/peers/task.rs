//! The overlay's state of peers: their connections, the peer book and service records.

mod book;
mod records;

use super::{
    Book, BookWriter, Codec, Config, ConnectError, PeerView, ServiceError,
    book::ConnectedPeerInfo,
    connected::Peer,
    own_record::OwnRecord,
    record_lookups::RecordLookups,
    views::{ConnectSender, RecordSender},
};
use crate::{
    AddressPolicy, Deps, Identity, Metrics, Multiaddr, PeerId, Protocols, Reputation, Standing,
    connections::{ConnectionGate, OTHER_CHAIN, dial_breaker::DialBackoff},
    dht::IdentifiedPeer,
    dial_error::classify_dial_error,
    gossip::{self, ring::Role},
    identity::key_of,
    metrics_builder::gauge,
};
use libp2p::{
    core::ConnectedPoint,
    identify,
    multiaddr::Protocol,
    request_response::{self, OutboundRequestId},
    swarm::{
        ConnectionId, DialError, ListenError,
        dial_opts::{DialOpts, PeerCondition},
    },
};
use nsn_base::Problems;
use records::answer_all;
use std::{
    collections::HashMap,
    error::Error,
    sync::Arc,
    time::{Duration, Instant},
};

/// What the methods for service records and the peer book need from the rest of the overlay.
pub(crate) struct Context<'a> {
    /// Sends and answers requests for service records.
    pub(crate) services: &'a mut request_response::Behaviour<Codec>,
    pub(crate) backoff: &'a DialBackoff,
    pub(crate) shard_addrs: super::ShardAddrs,
    pub(crate) now: Instant,
    pub(crate) now_ms: u64,
}

/// What follows from the identify information of a peer.
pub(crate) struct Identified<'a> {
    /// The peer, if it serves the directory.
    pub(crate) server: Option<IdentifiedPeer<'a>>,
    /// Whether it no longer advertises an address that it advertised before.
    pub(crate) has_moved: bool,
    pub(crate) role: Role,
    /// Whether it has the pull protocol of gossip.
    pub(crate) can_pull: bool,
}

pub(crate) struct Peers {
    pub(crate) config: Config,
    pub(crate) policy: AddressPolicy,
    pub(crate) identity: Identity,
    protocols: Protocols,
    reputation: Arc<dyn Reputation>,
    metrics: Metrics,
    problems: Problems,
    /// Has the connections of the peers.
    gate: ConnectionGate,
    /// The connected peers, bounded by the connection limit.
    table: HashMap<PeerId, Peer>,
    pub(crate) own_record: OwnRecord,
    lookups: RecordLookups<RecordSender>,
    /// Requests in progress: one per lookup, and those whose lookup has timed out before the
    /// request itself.
    requests: HashMap<OutboundRequestId, PeerId>,
    /// Pending calls to connect, bounded by `max_connecting`.
    connecting: HashMap<ConnectionId, ConnectSender>,
    pub(crate) book: Book,
    /// `None` if the peer book is not saved.
    book_writer: Option<BookWriter>,
}

impl Peers {
    pub(crate) fn new(
        config: &crate::Config,
        deps: &Deps,
        gate: ConnectionGate,
        book: Book,
        book_writer: Option<BookWriter>,
    ) -> Self {
        let (config, policy) = (&config.peers, config.address_policy);
        deps.metrics.book_peers.set(gauge(book.len()));
        Self {
            config: config.clone(),
            policy,
            identity: deps.identity.clone(),
            protocols: Protocols::new(&deps.genesis_hash),
            reputation: deps.reputation.clone(),
            metrics: deps.metrics.clone(),
            problems: deps.problems.clone(),
            gate,
            table: HashMap::new(),
            own_record: OwnRecord::new(config.service_lifetime, policy),
            lookups: RecordLookups::new(config),
            requests: HashMap::new(),
            connecting: HashMap::new(),
            book,
            book_writer,
        }
    }

    pub(crate) fn list(&self, gossip: &gossip::Behaviours<'_>, now: Instant) -> Vec<PeerView> {
        let mut peers: Vec<PeerView> = self
            .table
            .iter()
            .filter_map(|(peer, entry)| {
                let key = key_of(peer)?;
                let oldest = self.gate.oldest_connection(peer)?;
                Some(PeerView {
                    account: None,
                    peer_id: peer.to_string(),
                    key: hex::encode(key),
                    addresses: entry.addresses.iter().map(Multiaddr::to_string).collect(),
                    direction: oldest.direction.label(),
                    connected_secs: now.saturating_duration_since(oldest.since).as_secs(),
                    agent: entry.agent.clone(),
                    has_origin: entry.has_origin,
                    ping_ms: entry.ping.map(|rtt| rtt.as_secs_f64() * 1000.0),
                    reputation: self.reputation.standing(&key),
                    gossip_score: gossip.score(peer),
                    roles: self.lookups.peek(&key).map(|record| record.roles),
                })
            })
            .collect();
        peers.sort_by(|a, b| a.peer_id.cmp(&b.peer_id));
        peers
    }

    // Connections.

    /// Handles a call to connect. Returns the dial to start, unless the call is answered at once.
    pub(crate) fn connect(&mut self, addr: Multiaddr, answer: ConnectSender) -> Option<DialOpts> {
        let only_peer = match addr.iter().collect::<Vec<_>>()[..] {
            [Protocol::P2p(peer)] => Some(peer),
            _ => None,
        };
        let is_allowed =
            only_peer.is_some() || self.policy.allows(&addr) || self.policy.allows_circuit(&addr);

        let result = if !is_allowed {
            Err(ConnectError::NotAllowed(addr))
        } else if self.connecting.len() >= self.config.max_connecting {
            Err(ConnectError::Busy)
        } else {
            let opts = match only_peer {
                Some(peer) => DialOpts::peer_id(peer).condition(PeerCondition::Always).build(),
                None => DialOpts::from(addr),
            };
            match opts.get_peer_id().filter(|peer| self.table.contains_key(peer)) {
                Some(peer) => Ok(peer),
                None => {
                    self.connecting.insert(opts.connection_id(), answer);
                    return Some(opts);
                }
            }
        };
        let _ = answer.send(result);
        None
    }

    /// Records a new connection. If it uses a TURN server, its remote address cannot be dialled
    /// again and is not stored.
    pub(crate) fn on_established(
        &mut self,
        peer: PeerId,
        id: ConnectionId,
        endpoint: &ConnectedPoint,
        over_turn: bool,
    ) {
        let entry = self.table.entry(peer).or_default();
        if endpoint.is_dialer() && !endpoint.is_relayed() && !over_turn {
            entry.dialled = Some(endpoint.get_remote_address().clone());
        }
        if let Some(answer) = self.connecting.remove(&id) {
            let _ = answer.send(Ok(peer));
        }
    }

    /// The last connection to a peer has closed.
    pub(crate) fn on_disconnected(&mut self, peer: &PeerId, now_ms: u64) {
        self.table.remove(peer);
        self.book.seen(peer, now_ms);
    }

    /// Records a failed dial. Returns whether the peer was unreachable, as opposed to this node
    /// refusing to dial it.
    pub(crate) fn on_dial_failed(
        &mut self,
        peer: Option<PeerId>,
        id: ConnectionId,
        error: &DialError,
    ) -> bool {
        self.count_failure(dial_label(error));
        let is_unreachable = classify_dial_error(error).is_some();
        if let Some(peer) = peer.filter(|_| is_unreachable) {
            self.book.failed(&peer);
        }
        if let Some(answer) = self.connecting.remove(&id) {
            let _ = answer.send(Err(connect_error(error)));
        }
        is_unreachable
    }

    /// The peer was unreachable, or its connection broke: its cached service record may contain old
    /// addresses.
    pub(crate) fn on_peer_unreachable(&mut self, peer: &PeerId, now: Instant) {
        if let Some(key) = key_of(peer) {
            self.lookups.mark_stale(&key, now);
        }
    }

    pub(crate) fn on_incoming_failed(&mut self, error: &ListenError) {
        self.count_failure(match error {
            // Counted where it was refused.
            ListenError::Denied { .. } => None,
            ListenError::Aborted => Some("aborted"),
            ListenError::WrongPeerId { .. } => Some("wrong_peer"),
            ListenError::LocalPeerId { .. } => Some("own_key"),
            ListenError::Transport(_) => Some("transport"),
        });
    }

    fn count_failure(&self, reason: Option<&'static str>) {
        if let Some(reason) = reason {
            self.metrics.connections_failed.with_label_values(&[reason]).inc();
        }
    }

    /// Handles the identify information of a peer. `None` if it belongs to another chain, and must
    /// be disconnected.
    pub(crate) fn on_identified<'a>(
        &mut self,
        peer: &PeerId,
        info: &'a identify::Info,
        now: Instant,
        now_ms: u64,
    ) -> Option<Identified<'a>> {
        if !self.protocols.is_same_chain(&info.protocol_version, &info.protocols) {
            tracing::debug!(
                target: "nsn::overlay",
                %peer,
                theirs = %info.protocol_version,
                "disconnecting a peer of another chain",
            );
            self.metrics.gate.connections_refused.with_label_values(&[OTHER_CHAIN]).inc();
            return None;
        }
        let entry = self.table.get_mut(peer);
        let change = entry.map(|entry| {
            let mark = super::origin_protocol(&self.protocols);
            entry.has_origin = mark.map(|name| info.protocols.contains(&name));
            entry.identified(&info.agent_version, &info.listen_addrs)
        });
        let change = change.unwrap_or_default();
        if change.moved {
            // Its cached service record may contain the old addresses.
            self.on_peer_unreachable(peer, now);
        }
        let server = info.protocols.contains(&self.protocols.kad()).then(|| {
            let entry = self.table.get(peer);
            let ip = self.gate.oldest_connection(peer).and_then(|oldest| oldest.remote);
            let dialled = entry.and_then(|entry| entry.dialled.as_ref());
            let advertised = &info.listen_addrs;
            // Only servers of the directory are stored: clients are not reachable later.
            let peer_info = ConnectedPeerInfo { dialled, advertised, ip, is_update: change.again };
            self.book.record_connection(peer, peer_info, now_ms);
            IdentifiedPeer { ip, reached: dialled.is_some(), advertised }
        });
        let role = match server {
            _ if !info.protocols.contains(&self.protocols.services()) => Role::Foreign,
            Some(_) => Role::Member,
            None => Role::Client,
        };
        let can_pull = info.protocols.contains(&self.protocols.pull());
        Some(Identified { server, has_moved: change.moved, role, can_pull })
    }

    pub(crate) fn on_ping(&mut self, peer: &PeerId, rtt: Duration) {
        if let Some(entry) = self.table.get_mut(peer) {
            entry.ping = Some(rtt);
        }
    }

    /// Applies a change of reputation to the peer book. Returns the connected peers that are
    /// graylisted now, and must be disconnected.
    pub(crate) fn on_reputation(&mut self) -> Vec<PeerId> {
        let reputation = &*self.reputation;
        let is_graylisted = |peer: &PeerId| {
            standing(reputation, peer).is_some_and(|standing| standing.graylisted())
        };
        self.book.retain(|peer| !is_graylisted(peer));
        let connected = self.table.keys().copied();
        let refused = self.metrics.gate.connections_refused.with_label_values(&["graylisted"]);
        connected.filter(is_graylisted).inspect(|_| refused.inc()).collect()
    }

    pub(crate) fn on_tick(&mut self, cx: &Context<'_>) {
        self.check_shard_addresses(cx);
        let (now, now_ms) = (cx.now, cx.now_ms);
        answer_all(self.lookups.take_overdue(now), Err(ServiceError::Timeout));
        self.refresh_book(now_ms);
        self.book.expire(now_ms);
        self.metrics.book_peers.set(gauge(self.book.len()));
        if let Some(book_writer) = &mut self.book_writer {
            book_writer.on_tick(&mut self.book, now);
        }
    }

    // Queries of other domains.

    pub(crate) fn is_connected(&self, peer: &PeerId) -> bool {
        self.table.contains_key(peer)
    }

    /// The addresses that a connected peer advertises; `None` until it has identified itself.
    pub(crate) fn advertised_by(&self, peer: &PeerId) -> Option<&[Multiaddr]> {
        self.table.get(peer).filter(|entry| entry.agent.is_some()).map(|entry| &*entry.addresses)
    }

    /// Whether callers wait for the peer's service record.
    pub(crate) fn is_awaited(&self, peer: &PeerId) -> bool {
        self.lookups.is_pending(peer)
    }

    pub(crate) fn connected_count(&self) -> usize {
        self.table.len()
    }
}

fn standing(reputation: &dyn Reputation, peer: &PeerId) -> Option<Standing> {
    key_of(peer).and_then(|key| reputation.standing(&key))
}

/// All labels that `on_incoming_failed` and `dial_label` return. The metrics export them from the
/// start.
pub(crate) const FAILURES: [&str; 5] =
    ["aborted", "no_addresses", "own_key", "transport", "wrong_peer"];

fn connect_error(error: &DialError) -> ConnectError {
    match error {
        // libp2p's own text omits the reason, which is the source of the error.
        DialError::Denied { cause } => {
            ConnectError::Refused(cause.source().unwrap_or(cause).to_string())
        }
        other => ConnectError::Failed(other.to_string()),
    }
}

/// The metric label of a failed dial; `None` for errors that are counted elsewhere or are not
/// failures.
fn dial_label(error: &DialError) -> Option<&'static str> {
    match error {
        DialError::Denied { .. } | DialError::DialPeerConditionFalse(_) => None,
        DialError::LocalPeerId { .. } => Some("own_key"),
        DialError::NoAddresses => Some("no_addresses"),
        DialError::Aborted => Some("aborted"),
        DialError::WrongPeerId { .. } => Some("wrong_peer"),
        DialError::Transport(_) => Some("transport"),
    }
}
