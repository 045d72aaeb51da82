//! Schedule of connection attempts, choice between [`connections`], and the [`tcp_fallback`]. Pure: no
//! clock, I/O or randomness.

mod connections;
mod tcp_fallback;

use super::{
    Config,
    strategy::{AttemptView, CONNECTED, Method, SILENT, Strategy},
};
use crate::{
    Multiaddr, PeerId,
    address::{CircuitAddr, CircuitHint, has_name, is_circuit, is_udp, strip_peer_id},
    dial_error::AttemptSkipped,
};
use connections::Connection;
pub(super) use connections::{Action, CloseCause, ConnectionOrigin};
use libp2p::swarm::ConnectionId;
use lru::LruCache;
use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap, VecDeque},
    num::NonZeroUsize,
    time::{Duration, Instant},
};
use tcp_fallback::{QuicFailures, TCP_HEAD_START};

/// Circuit addresses stored per peer; 340 bytes each.
const MAX_CIRCUITS: usize = 6;

/// Direct addresses stored per peer, to upgrade a relayed connection; 320 bytes each.
const MAX_DIRECT: usize = 4;

/// Finished attempts stored per peer, the oldest dropped first; 32 bytes each.
const MAX_HISTORY: usize = 8;

/// Maximum number of tracked attempts; 250 bytes each. Pending dials are limited already
/// (`admission.max_pending_outbound`, 256 by default), so this matters only if the end of an
/// attempt is missed.
const MAX_ATTEMPTS: usize = 4096;

/// Hole-punching dials that are tracked, the oldest dropped first; 8 bytes each.
const MAX_PUNCHES: usize = 256;

/// TURN dials and connections that are tracked, likewise.
const MAX_TURN_DIALS: usize = 256;

/// Delay between the addresses of one name, unless the previous one has failed: the Connection Attempt
/// Delay of RFC 8305, section 5.
const NEXT_RESOLVED: Duration = Duration::from_millis(250);

/// Identifies an attempt.
pub(super) type AttemptId = u64;

/// When an attempt may start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StartTime {
    Now,
    /// At this time, or earlier if other attempts end.
    At(Instant),
    /// After another attempt has ended.
    Later,
}

#[derive(Clone, Copy, Debug)]
struct FinishedAttempt {
    strategy: Strategy,
    outcome: &'static str,
    duration: Duration,
    at: Instant,
}

#[derive(Clone, Debug)]
struct Attempt {
    dial: ConnectionId,
    peer: PeerId,
    strategy: Strategy,
    addr: Multiaddr,
    /// The attempt at the name that has led to `addr`, if any.
    name: Option<AttemptId>,
    /// `None` until the attempt starts.
    began: Option<Instant>,
}

/// The dial whose addresses are being passed to the transport.
#[derive(Clone, Copy, Debug)]
struct Dial {
    id: ConnectionId,
    peer: PeerId,
    /// Strategy for all addresses but circuit addresses.
    strategy: Strategy,
    /// Number of attempts so far.
    attempts: usize,
}

/// A circuit address without the peer's id.
#[derive(Clone, Debug)]
struct StoredCircuit {
    addr: Multiaddr,
    /// It has worked, or the peer itself advertised it.
    firsthand: bool,
    /// Number of reports by third parties. False reports usually come from a single peer.
    reports: u16,
}

#[derive(Debug, Default)]
struct Peer {
    /// Circuit addresses, the most reliable first.
    circuits: Vec<StoredCircuit>,
    /// Direct addresses that the peer advertised last.
    direct: Vec<Multiaddr>,
    /// TCP addresses of the last direct dials, in case a QUIC connection carries no data.
    dialled_tcp: Vec<Multiaddr>,
    /// When a QUIC connection has last ended without data, unless one has carried some since.
    quic_failed: Option<Instant>,
    history: VecDeque<FinishedAttempt>,
    /// Time of the last failed direct attempt, unless one succeeded since.
    direct_failed: Option<Instant>,
    /// Time of the next upgrade attempt for a relayed connection, and number of previous ones.
    retry: Option<(Instant, u32)>,
}

impl Peer {
    /// Whether nothing is known that could help a later dial or its diagnosis.
    fn is_blank(&self) -> bool {
        let has_addresses =
            !self.circuits.is_empty() || !self.direct.is_empty() || !self.dialled_tcp.is_empty();
        !has_addresses && self.history.is_empty() && self.quic_failed.is_none()
    }
}

/// State of attempts, connections and known peers.
pub(crate) struct Paths {
    config: Config,
    peers: LruCache<PeerId, Peer>,
    attempts: BTreeMap<AttemptId, Attempt>,
    last_id: AttemptId,
    dial: Option<Dial>,
    punches: VecDeque<ConnectionId>,
    turn_dials: VecDeque<ConnectionId>,
    /// Whether the network blocks UDP.
    pub(super) udp_blocked: bool,
    /// Whether one attempt may test if UDP is still blocked.
    pub(super) udp_trial: bool,
    /// Listen address of this node at a TURN server.
    pub(crate) turn_address: Option<Multiaddr>,
    quic: QuicFailures,
    /// All open connections.
    connections: HashMap<ConnectionId, Connection>,
}

impl Paths {
    pub(super) fn new(config: &Config) -> Self {
        let peers = NonZeroUsize::new(config.max_peers).unwrap_or(NonZeroUsize::MIN);
        Self {
            config: config.clone(),
            peers: LruCache::sparse(peers),
            attempts: BTreeMap::new(),
            last_id: 0,
            dial: None,
            punches: VecDeque::new(),
            turn_dials: VecDeque::new(),
            udp_blocked: false,
            udp_trial: false,
            turn_address: None,
            quic: QuicFailures::default(),
            connections: HashMap::new(),
        }
    }

    fn peer(&mut self, peer: PeerId) -> &mut Peer {
        self.peers.get_or_insert_mut(peer, Peer::default)
    }

    // Known addresses.

    /// Adds circuit addresses of a peer. `firsthand` means that the peer advertised them or that
    /// they have worked.
    pub(crate) fn learn(&mut self, hint: &CircuitHint, firsthand: bool) {
        let circuits = hint.addresses.iter().filter(|addr| {
            let parsed = CircuitAddr::parse(addr);
            parsed.is_some_and(|circuit| {
                circuit.relay != hint.peer && circuit.peer.is_none_or(|peer| peer == hint.peer)
            })
        });
        let addresses: Vec<Multiaddr> = circuits.map(strip_peer_id).take(MAX_CIRCUITS).collect();
        if addresses.is_empty() || self.config.rank(Strategy::Relay).is_none() {
            return;
        }
        let circuits = &mut self.peer(hint.peer).circuits;
        if firsthand {
            // The peer's previous addresses may be outdated.
            circuits.iter_mut().for_each(|circuit| circuit.firsthand = false);
        }
        for addr in addresses {
            match circuits.iter_mut().find(|circuit| circuit.addr == addr) {
                Some(circuit) => {
                    circuit.firsthand |= firsthand;
                    circuit.reports = circuit.reports.saturating_add(1);
                }
                None => circuits.push(StoredCircuit { addr, firsthand, reports: 1 }),
            }
        }
        // The sort is stable and keeps the order of reports among equals.
        circuits.sort_by_key(|circuit| (!circuit.firsthand, Reverse(circuit.reports)));
        circuits.truncate(MAX_CIRCUITS);
    }

    /// Stores the addresses that a connected peer advertises. `addresses` are those allowed by the
    /// address policy.
    pub(crate) fn set_direct_addresses(
        &mut self,
        peer: PeerId,
        addresses: &[Multiaddr],
        now: Instant,
    ) {
        let (circuits, direct): (Vec<_>, Vec<_>) = addresses.iter().cloned().partition(is_circuit);
        self.learn(&CircuitHint { peer, addresses: circuits }, true);
        let is_forwarded = self.best(&peer).is_some_and(Method::is_forwarded);
        let entry = self.peer(peer);
        let direct: Vec<Multiaddr> = direct.into_iter().take(MAX_DIRECT).collect();
        if direct.is_empty() {
            return;
        }
        // Retry at once if the addresses are new or were not tried yet.
        let untried = entry.direct != direct || entry.retry.is_some_and(|(_, times)| times == 0);
        if is_forwarded && untried {
            entry.retry = Some((now, 0));
        }
        entry.direct = direct;
    }

    /// Returns the known circuit addresses of a peer.
    pub(crate) fn circuits(&mut self, peer: &PeerId) -> Vec<Multiaddr> {
        let circuits = self.peers.get(peer).map(|peer| peer.circuits.iter());
        circuits.into_iter().flatten().map(|circuit| circuit.addr.clone()).collect()
    }

    /// Returns the direct addresses of a peer if the last attempt at them has failed.
    pub(crate) fn failed_addresses(&self, peer: &PeerId) -> Vec<Multiaddr> {
        let failed = self.peers.peek(peer).filter(|peer| peer.direct_failed.is_some());
        failed.map(|peer| peer.direct.clone()).unwrap_or_default()
    }

    // Attempts.

    /// Marks a dial as hole punching.
    pub(super) fn mark_punch_dial(&mut self, id: ConnectionId) {
        push_bounded(&mut self.punches, id, MAX_PUNCHES);
    }

    /// Marks a dial or inbound connection as one through a TURN server.
    pub(crate) fn mark_turn_dial(&mut self, id: ConnectionId) {
        push_bounded(&mut self.turn_dials, id, MAX_TURN_DIALS);
    }

    /// Starts a dial: the next addresses passed to the transport belong to it. Returns the strategy
    /// for all addresses but circuit addresses.
    pub(super) fn begin_dial(&mut self, id: ConnectionId, peer: PeerId) -> Strategy {
        let strategy = if self.punches.contains(&id) {
            Strategy::Punch
        } else if self.turn_dials.contains(&id) {
            Strategy::Turn
        } else {
            Strategy::Direct
        };
        self.dial = Some(Dial { id, peer, strategy, attempts: 0 });
        strategy
    }

    /// Registers an attempt at an address of `peer`. `None` if the address belongs to no known
    /// dial.
    ///
    /// # Errors
    /// If the strategy is disabled, or there are too many attempts.
    pub(super) fn attempt(
        &mut self,
        peer: PeerId,
        addr: &Multiaddr,
    ) -> Result<Option<AttemptId>, AttemptSkipped> {
        let Some(dial) = self.dial.filter(|dial| dial.peer == peer) else { return Ok(None) };
        let strategy = if is_circuit(addr) { Strategy::Relay } else { dial.strategy };
        let is_useless_punch = dial.strategy == Strategy::Punch
            && (dial.attempts >= self.config.max_punched_addresses
                || has_name(addr)
                || (is_udp(addr) && self.avoids_quic(&peer)));
        if is_useless_punch || self.config.rank(strategy).is_none() {
            return Err(AttemptSkipped);
        }
        // A TURN connection may use TCP even if the peer's address is a UDP one.
        let uses_listen_port = matches!(strategy, Strategy::Direct | Strategy::Punch);
        let blocked = self.udp_blocked && uses_listen_port && is_udp(addr);
        if blocked && !std::mem::take(&mut self.udp_trial) {
            return Err(AttemptSkipped);
        }

        if strategy == Strategy::Direct && !is_udp(addr) {
            let dialled = &mut self.peer(peer).dialled_tcp;
            dialled.retain(|known| known != addr);
            dialled.insert(0, addr.clone());
            dialled.truncate(MAX_DIRECT);
        }
        self.dial = Some(Dial { attempts: dial.attempts + 1, ..dial });
        let addr = addr.clone();
        self.insert(Attempt { dial: dial.id, peer, strategy, addr, name: None, began: None })
            .map(Some)
    }

    /// Registers an attempt at an address to which the attempt `name` has led.
    ///
    /// # Errors
    /// If the dial has that address already, or there are too many attempts.
    pub(super) fn attempt_resolved(
        &mut self,
        name: AttemptId,
        addr: &Multiaddr,
    ) -> Result<AttemptId, AttemptSkipped> {
        let named = self.attempts.get(&name).ok_or(AttemptSkipped)?;
        if self.attempts.values().any(|other| other.dial == named.dial && other.addr == *addr) {
            return Err(AttemptSkipped);
        }
        self.insert(Attempt { addr: addr.clone(), name: Some(name), ..*named })
    }

    fn insert(&mut self, attempt: Attempt) -> Result<AttemptId, AttemptSkipped> {
        if self.attempts.len() >= MAX_ATTEMPTS {
            return Err(AttemptSkipped);
        }
        self.last_id += 1;
        self.attempts.insert(self.last_id, attempt);
        Ok(self.last_id)
    }

    /// Returns when an attempt that was registered at `since` may start.
    pub(super) fn start_time(&self, id: AttemptId, since: Instant, now: Instant) -> StartTime {
        let Some(attempt) = self.attempts.get(&id) else { return StartTime::Now };
        let of_peer = || self.attempts.iter().filter(|(_, other)| other.peer == attempt.peer);
        if of_peer().filter(|(_, other)| other.began.is_some()).count() >= self.config.max_attempts
        {
            return StartTime::Later;
        }
        let rank = |strategy| self.config.rank(strategy).unwrap_or(usize::MAX);
        // QUIC goes first, since the peer then observes the port that others can dial, and its streams do
        // not block each other.
        let prefers_quic = !self.avoids_quic(&attempt.peer);
        let transport_delay = if prefers_quic { self.config.tcp_after } else { TCP_HEAD_START };

        let mut earlier_strategies = Vec::new();
        let mut delay = Duration::ZERO;
        let mut waits_for_transport = false;
        for (other_id, other) in of_peer().filter(|(_, other)| other.dial == attempt.dial) {
            let ranks_higher = rank(other.strategy) < rank(attempt.strategy);
            let has_failed_before =
                other.strategy == Strategy::Direct && self.has_failed_directly(&other.peer, now);
            if ranks_higher && !has_failed_before && !earlier_strategies.contains(&other.strategy) {
                earlier_strategies.push(other.strategy);
                delay += self.config.head_start;
            }

            let are_both = |strategy| other.strategy == strategy && attempt.strategy == strategy;
            if *other_id < id && are_both(Strategy::Relay) {
                delay += self.config.next_relay;
            }
            if *other_id < id && attempt.name.is_some() && other.name == attempt.name {
                delay += NEXT_RESOLVED;
            }
            waits_for_transport |= are_both(Strategy::Direct)
                && is_udp(&other.addr) == prefers_quic
                && is_udp(&attempt.addr) != prefers_quic;
        }

        let at = since + delay + if waits_for_transport { transport_delay } else { Duration::ZERO };
        if at <= now { StartTime::Now } else { StartTime::At(at) }
    }

    /// Whether direct attempts have failed recently.
    fn has_failed_directly(&self, peer: &PeerId, now: Instant) -> bool {
        let failed = self.peers.peek(peer).and_then(|peer| peer.direct_failed);
        failed.is_some_and(|at| now.saturating_duration_since(at) < self.config.forget_failure)
    }

    /// Starts an attempt. Returns its strategy and timeout.
    pub(super) fn begin(&mut self, id: AttemptId, now: Instant) -> Option<(Strategy, Duration)> {
        let attempt = self.attempts.get_mut(&id)?;
        attempt.began = Some(now);
        Some((attempt.strategy, self.config.timeout(attempt.strategy)))
    }

    /// Ends an attempt with [`CONNECTED`] or one of [`REASONS`](super::REASONS). Returns its strategy
    /// and duration, or `None` if it never started.
    pub(super) fn end(
        &mut self,
        id: AttemptId,
        outcome: &'static str,
        now: Instant,
    ) -> Option<(Strategy, Duration)> {
        let Attempt { peer, strategy, began, dial, .. } = self.attempts.remove(&id)?;
        let duration = now.saturating_duration_since(began?);
        let others = |a: &Attempt| a.dial == dial && a.strategy == strategy;
        let is_last = !self.attempts.values().any(others);
        let entry = self.peer(peer);
        if strategy == Strategy::Direct {
            match outcome {
                CONNECTED => entry.direct_failed = None,
                "overtaken" | "not_allowed" => {}
                _ if is_last => entry.direct_failed = Some(now),
                _ => {}
            }
        }
        let attempt = FinishedAttempt { strategy, outcome, duration, at: now };
        push_bounded(&mut entry.history, attempt, MAX_HISTORY);
        Some((strategy, duration))
    }

    /// Handles the timeout of a connection through a relay. The relay is at fault, as it would have
    /// closed the circuit if the peer were gone; it moves to the end of the peer's list.
    pub(super) fn on_circuit_timeout(
        &mut self,
        id: ConnectionId,
        circuit_addr: &Multiaddr,
        now: Instant,
    ) {
        let Some(Connection { peer, since, .. }) = self.connections.get(&id).copied() else {
            return;
        };
        let entry = self.peer(peer);
        if let Some(index) = entry.circuits.iter().position(|circuit| circuit.addr == *circuit_addr)
        {
            let addr = entry.circuits.remove(index).addr;
            entry.circuits.push(StoredCircuit { addr, firsthand: false, reports: 0 });
        }
        let duration = now.saturating_duration_since(since);
        let attempt =
            FinishedAttempt { strategy: Strategy::Relay, outcome: SILENT, duration, at: now };
        push_bounded(&mut entry.history, attempt, MAX_HISTORY);
    }

    /// Returns the stored attempts of a peer, the oldest first.
    pub(crate) fn history(&self, peer: &PeerId, now: Instant) -> Vec<AttemptView> {
        let history = self.peers.peek(peer).map(|peer| &peer.history);
        let view = |attempt: &FinishedAttempt| AttemptView {
            strategy: attempt.strategy,
            outcome: attempt.outcome,
            took_ms: u64::try_from(attempt.duration.as_millis()).unwrap_or(u64::MAX),
            ago_secs: now.saturating_duration_since(attempt.at).as_secs(),
        };
        history.into_iter().flatten().map(view).collect()
    }

    /// Number of pending and running attempts.
    #[cfg(test)]
    pub(super) fn attempts(&self) -> usize {
        self.attempts.len()
    }
}

/// Appends to a queue of at most `max` items, whose oldest is dropped first.
fn push_bounded<T>(queue: &mut VecDeque<T>, item: T, max: usize) {
    if queue.len() >= max {
        queue.pop_front();
    }
    queue.push_back(item);
}
