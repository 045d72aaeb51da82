//! Dial backoff of the swarm: tracks the result of all dials, and refuses dials to peers whose
//! breaker is open ([`DialBreakers`]).

use super::breaker::{Config, DialBreakers};
use crate::{
    ConnectionGate, PeerId,
    address::is_udp,
    dial_error::{DialBudgetExceeded, FailureKind, classify_dial_error},
    metrics_builder::gauge,
};
use libp2p::swarm::{ConnectionClosed, ConnectionDenied, ConnectionError, ConnectionId, FromSwarm};
use lru::LruCache;
use std::{
    collections::HashMap,
    num::NonZeroUsize,
    time::{Duration, Instant},
};

const BREAKER_OPEN: &str = "breaker_open";
/// Labels of refused dials, exported as metric labels from the start.
pub(crate) const DENIALS: [&str; 2] = [BREAKER_OPEN, DialBudgetExceeded::LABEL];

/// Maximum number of peers whose last QUIC connection has ended at once; 120 bytes each.
const MAX_EXCUSED: NonZeroUsize = NonZeroUsize::new(1024).unwrap();

/// A recent connection, which does not count as a success yet.
#[derive(Debug)]
struct UnsettledConnection {
    peer: PeerId,
    dialled: bool,
    since: Instant,
}

/// The dial backoff, a part of the gate's [`Behaviour`](crate::Behaviour).
pub struct DialBackoff {
    /// The recent failures of peers.
    pub breakers: DialBreakers,
    /// Identifies address probes, which are neither refused nor counted as failures, and knows
    /// whether any peer is connected.
    gate: ConnectionGate,
    settle: Duration,
    /// Connections younger than `settle`. Bounded by the connection limit.
    unsettled: HashMap<ConnectionId, UnsettledConnection>,
    /// Pending dials. Bounded by the limit of pending connections.
    dials: HashMap<ConnectionId, PeerId>,
    /// Peers with one early end of a QUIC connection that did not count as their failure.
    excused: LruCache<PeerId, ()>,
}

impl DialBackoff {
    pub(super) fn new(config: &Config, gate: ConnectionGate) -> Self {
        Self {
            breakers: DialBreakers::new(config),
            gate,
            settle: config.settle,
            unsettled: HashMap::new(),
            dials: HashMap::new(),
            excused: LruCache::sparse(MAX_EXCUSED),
        }
    }

    /// Whether a dial to the peer would be refused.
    pub fn is_refused(&self, peer: &PeerId, now: Instant) -> bool {
        self.breakers.open_breaker(peer, now).is_some()
    }

    /// Whether a dial to the peer is pending.
    pub fn is_dialling(&self, peer: &PeerId) -> bool {
        self.dials.values().any(|dialled| dialled == peer)
    }

    /// Counts connections that have lasted long enough as successes, and removes expired entries.
    pub fn on_tick(&mut self, now: Instant) {
        let (breakers, settle) = (&mut self.breakers, self.settle);
        self.unsettled.retain(|_, connection| {
            let settled = now.saturating_duration_since(connection.since) >= settle;
            if settled {
                breakers.succeeded(&connection.peer);
                self.excused.pop(&connection.peer);
            }
            !settled
        });
        breakers.expire(now);
        self.gate.metrics.breakers_open.set(gauge(breakers.count_open(now)));
    }

    fn failed(&mut self, peer: &PeerId, id: ConnectionId, kind: FailureKind, now: Instant) {
        let alone = self.gate.lock().counts.open() == 0;
        if self.breakers.failed(peer, id, kind, alone, rand::random(), now) {
            tracing::debug!(target: "nsn::overlay", %peer, reason = kind.label(), "dial backoff started");
            self.gate.metrics.breakers_opened.inc();
        }
    }

    fn closed(&mut self, closed: &ConnectionClosed<'_>, now: Instant) {
        let Some(connection) = self.unsettled.remove(&closed.connection_id) else { return };
        // A peer may close one of several connections. A close by this node is not a failure of the
        // peer.
        let closed_by_peer = matches!(closed.cause, Some(ConnectionError::IO(_)));
        let has_hung_up = connection.dialled && closed_by_peer && closed.remaining_established == 0;
        // A filter may pass only QUIC's handshake. The next dial prefers TCP, and shows whose fault it is.
        let is_excused = has_hung_up
            && is_udp(closed.endpoint.get_remote_address())
            && self.excused.put(connection.peer, ()).is_none();
        if has_hung_up && !is_excused {
            self.failed(&connection.peer, closed.connection_id, FailureKind::HungUp, now);
        } else {
            self.breakers.abandoned(&connection.peer, closed.connection_id);
        }
    }

    /// Refuses a dial if the peer's breaker is open.
    pub(super) fn on_dial(
        &mut self,
        id: ConnectionId,
        peer: Option<PeerId>,
    ) -> Result<(), ConnectionDenied> {
        // Failures are tracked only for known peers.
        let Some(peer) = peer else { return Ok(()) };
        if !self.gate.is_address_probe(id) {
            self.breakers.try_dial(&peer, id, Instant::now()).map_err(|open| {
                self.gate.metrics.dials_denied.with_label_values(&[BREAKER_OPEN]).inc();
                ConnectionDenied::new(open)
            })?;
        }
        self.dials.insert(id, peer);
        Ok(())
    }

    pub(super) fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        let now = Instant::now();
        match event {
            FromSwarm::NewExternalAddrOfPeer(new) => self.breakers.on_address_changed(&new.peer_id),
            FromSwarm::DialFailure(failure) => {
                self.dials.remove(&failure.connection_id);
                let concerns_peer = !self.gate.is_address_probe(failure.connection_id);
                let Some(peer) = failure.peer_id.filter(|_| concerns_peer) else { return };
                match classify_dial_error(failure.error) {
                    Some(kind) => self.failed(&peer, failure.connection_id, kind, now),
                    None => self.breakers.abandoned(&peer, failure.connection_id),
                }
            }
            FromSwarm::ConnectionEstablished(opened) => {
                self.dials.remove(&opened.connection_id);
                let (peer, dialled) = (opened.peer_id, opened.endpoint.is_dialer());
                self.unsettled.insert(
                    opened.connection_id,
                    UnsettledConnection { peer, dialled, since: now },
                );
            }
            FromSwarm::ConnectionClosed(closed) => self.closed(&closed, now),
            _ => {}
        }
    }
}
