//! Selection of circuit relays for this node's reservations. Pure: no clock, I/O or randomness.
//!
//! Every peer that supports the relay protocol and may be dialled is a candidate. The node keeps
//! the configured number of reservations. It prefers relays in networks without a reservation, then
//! by the reputation of their account, then by round-trip time. A relay that refuses or fails is
//! replaced, and not asked again until its backoff has passed.
//!
//! Never remove a listener while its connection is open: libp2p's client panics if the response to
//! a reservation request arrives after that. To release a reservation, close the connection.

use super::ClientConfig as Config;
use crate::{
    Multiaddr, PeerId,
    address::{IpGroup, ip_of},
    backoff,
};
use libp2p::{core::transport::ListenerId, multiaddr::Protocol};
use schemars::JsonSchema;
use serde::Serialize;
use std::{
    cmp::Reverse,
    collections::{HashMap, HashSet},
    time::{Duration, Instant},
};

/// Reputation is compared in steps of this size, so that among similar relays the nearest is
/// chosen.
const REPUTATION_STEP: u16 = 100;

/// Number of relays at which a peer of the same home is looked for.
const LIKELY_RELAYS: usize = 3;

/// Relay-related information that a connected peer advertises.
#[derive(Clone, Debug)]
pub(crate) struct RelayInfo {
    /// Whether the peer is a relay.
    pub(crate) relay: bool,
    /// Allowed address of the peer: the one that was dialled successfully, or else the first
    /// advertised one; by IPv4 if it has one.
    pub(crate) addr: Option<Multiaddr>,
    /// Whether it advertises an IPv6 address.
    pub(crate) has_ipv6: bool,
}

/// The reservations that this node needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    /// None: it is directly reachable.
    None,
    /// One at a relay with IPv6, for peers with IPv6 alone.
    Ipv6,
    /// One, for peers behind the same NAT: many routers do not let them reach its public address.
    One,
    /// The configured number.
    All,
}

/// Relay reservation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct ReservationView {
    /// PeerId of the relay.
    pub relay: String,
    /// Address of this node through the relay.
    pub address: String,
    /// Age of the reservation, in seconds.
    pub held_secs: u64,
}

/// Action for the swarm.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Listen on this circuit address, which requests a reservation. Pass the result to
    /// [`Reservations::on_requested`].
    Reserve(PeerId, Multiaddr),
    /// Close all connections to this relay.
    Leave(PeerId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Idle,
    /// Requested, without a response yet. After the timeout another relay is asked as well.
    Requested(ListenerId, Instant),
    Active(ListenerId, Instant),
}

#[derive(Clone, Debug)]
struct Relay {
    addr: Multiaddr,
    has_ipv6: bool,
    connected: bool,
    rtt: Option<Duration>,
    state: State,
    failures: u32,
    not_before: Instant,
    last_seen: Instant,
}

/// Known relays and their reservations. For the memory use see [`Config::max_relays`].
pub(crate) struct Reservations {
    config: Config,
    relays: HashMap<PeerId, Relay>,
    /// Which reservations are needed, and since when that has been so.
    needed: Option<(Need, Instant)>,
}

impl Reservations {
    pub(crate) fn new(config: &Config) -> Self {
        Self { config: config.clone(), relays: HashMap::new(), needed: None }
    }

    /// Handles identify information of a connected peer.
    pub(crate) fn on_identified(&mut self, peer: PeerId, info: RelayInfo, now: Instant) {
        let (true, Some(addr)) = (info.relay, info.addr) else {
            // The peer may have become unreachable itself. An active reservation continues.
            if self.relays.get(&peer).is_some_and(|relay| relay.state == State::Idle) {
                self.relays.remove(&peer);
            }
            return;
        };
        if let Some(relay) = self.relays.get_mut(&peer) {
            (relay.connected, relay.has_ipv6, relay.last_seen) = (true, info.has_ipv6, now);
            if relay.state == State::Idle {
                relay.addr = addr;
            }
            return;
        }
        if self.relays.len() >= self.config.max_relays {
            let idle = |relay: &Relay| relay.state == State::Idle && !relay.connected;
            let evicted = self.relays.iter().filter(|(_, relay)| idle(relay));
            let evicted = evicted.min_by_key(|(_, relay)| relay.last_seen).map(|(peer, _)| *peer);
            let Some(evicted) = evicted else { return };
            self.relays.remove(&evicted);
        }
        let relay = Relay {
            addr,
            has_ipv6: info.has_ipv6,
            connected: true,
            rtt: None,
            state: State::Idle,
            failures: 0,
            not_before: now,
            last_seen: now,
        };
        self.relays.insert(peer, relay);
    }

    /// The last connection to a peer has closed.
    pub(crate) fn on_disconnected(&mut self, peer: &PeerId, now: Instant) {
        if let Some(relay) = self.relays.get_mut(peer) {
            (relay.connected, relay.last_seen) = (false, now);
        }
    }

    pub(crate) fn on_ping(&mut self, peer: &PeerId, rtt: Duration) {
        if let Some(relay) = self.relays.get_mut(peer) {
            relay.rtt = Some(rtt);
        }
    }

    /// A reservation was requested through this listener, or the request failed.
    pub(crate) fn on_requested(
        &mut self,
        peer: &PeerId,
        listener: Option<ListenerId>,
        now: Instant,
    ) {
        match listener {
            Some(listener) => {
                if let Some(relay) = self.relays.get_mut(peer) {
                    relay.state = State::Requested(listener, now);
                }
            }
            None => self.on_failed(peer, now),
        }
    }

    /// A relay has accepted or renewed a reservation.
    pub(crate) fn on_accepted(&mut self, peer: &PeerId, now: Instant) {
        if let Some(relay) = self.relays.get_mut(peer)
            && let State::Requested(listener, _) = relay.state
        {
            relay.state = State::Active(listener, now);
            relay.failures = 0;
        }
    }

    /// Handles a closed listener. Returns the relay if the listener belonged to a reservation.
    pub(crate) fn on_listener_closed(
        &mut self,
        listener: ListenerId,
        now: Instant,
    ) -> Option<PeerId> {
        let belongs = |relay: &Relay| match relay.state {
            State::Idle => false,
            State::Requested(id, _) | State::Active(id, _) => id == listener,
        };
        let (peer, relay) = self.relays.iter_mut().find(|(_, relay)| belongs(relay))?;
        let peer = *peer;
        match relay.state {
            // The connection was lost, possibly because this node's network changed, so retry at
            // once.
            State::Active(_, since)
                if now.saturating_duration_since(since) >= self.config.retry =>
            {
                (relay.state, relay.not_before) = (State::Idle, now);
            }
            _ => self.on_failed(&peer, now),
        }
        Some(peer)
    }

    fn on_failed(&mut self, peer: &PeerId, now: Instant) {
        let (retry, max) = (self.config.retry, self.config.retry_max);
        if let Some(relay) = self.relays.get_mut(peer) {
            relay.state = State::Idle;
            relay.failures = relay.failures.saturating_add(1);
            relay.not_before = now + backoff(retry, relay.failures, max);
        }
    }

    /// Whether any known relay is reachable by IPv4.
    pub(crate) fn knows_ipv4_relay(&self) -> bool {
        self.relays.values().any(|relay| ip_of(&relay.addr).is_none_or(|ip| ip.is_ipv4()))
    }

    /// Whether any known relay is reachable by IPv6.
    pub(crate) fn knows_ipv6_relay(&self) -> bool {
        self.relays.values().any(|relay| relay.has_ipv6)
    }

    /// Circuit addresses at the relays of this node's reservations, and then at the nearest others.
    pub(crate) fn likely_circuits(&self) -> Vec<Multiaddr> {
        let mut relays: Vec<_> = self.relays.iter().filter(|(_, relay)| relay.connected).collect();
        relays.sort_by_key(|(_, relay)| {
            (relay.state == State::Idle, relay.rtt.unwrap_or(Duration::MAX))
        });
        relays
            .iter()
            .take(LIKELY_RELAYS)
            .map(|(peer, relay)| circuit_addr(&relay.addr, peer))
            .collect()
    }

    /// Number of active reservations.
    pub(crate) fn active(&self) -> usize {
        self.relays.values().filter(|relay| matches!(relay.state, State::Active(..))).count()
    }

    /// Number of reservations that are needed.
    pub(crate) fn wanted(&self) -> usize {
        match self.needed {
            Some((Need::All, _)) => self.config.reservations,
            // It is no fault if there is no such relay.
            Some((Need::Ipv6 | Need::One, _)) => self.active().min(1),
            _ => 0,
        }
    }

    /// Number of known relays.
    #[cfg(test)]
    pub(super) fn known(&self) -> usize {
        self.relays.len()
    }

    /// Snapshot of the active reservations.
    pub(crate) fn views(&self, local: &PeerId, now: Instant) -> Vec<ReservationView> {
        let active = self.relays.iter().filter_map(|(peer, relay)| match relay.state {
            State::Active(_, since) => Some(ReservationView {
                relay: peer.to_string(),
                address: circuit_addr(&relay.addr, peer).with(Protocol::P2p(*local)).to_string(),
                held_secs: now.saturating_duration_since(since).as_secs(),
            }),
            State::Idle | State::Requested(..) => None,
        });
        let mut active: Vec<ReservationView> = active.collect();
        active.sort_by(|a, b| a.relay.cmp(&b.relay));
        active
    }

    /// Returns the actions that are due. `priority` returns the reputation of a relay, or `None` if it must not be used. Call about
    /// once per second, and after each change.
    pub(crate) fn poll(
        &mut self,
        needed: Need,
        priority: impl Fn(&PeerId) -> Option<u16>,
        now: Instant,
    ) -> Vec<Action> {
        let since = match self.needed {
            Some((before, since)) if before == needed => since,
            _ => {
                self.needed = Some((needed, now));
                now
            }
        };
        let elapsed = now.saturating_duration_since(since);
        let is_useful = |relay: &Relay| needed != Need::Ipv6 || relay.has_ipv6;
        let wanted = match needed {
            Need::None => 0,
            Need::Ipv6 | Need::One => 1,
            Need::All => self.config.reservations,
        };
        if needed != Need::All && elapsed >= self.config.release_after {
            // Release one at a time, so that connected peers can find another path.
            let active = self.relays.iter().filter(|(_, r)| matches!(r.state, State::Active(..)));
            let least_useful = active.map(|(peer, relay)| (is_useful(relay), *peer)).min();
            if let Some((_, peer)) =
                least_useful.filter(|(is_useful, _)| !is_useful || self.active() > wanted)
            {
                return vec![Action::Leave(peer)];
            }
        }
        if elapsed < self.config.ask_after {
            return Vec::new();
        }
        let is_pending =
            |since: Instant| now.saturating_duration_since(since) < self.config.timeout;
        let occupies_slot = |relay: &&Relay| match relay.state {
            State::Idle => false,
            State::Requested(_, since) => is_pending(since),
            State::Active(..) => true,
        };
        let occupied = self.relays.values().filter(occupies_slot).filter(|relay| is_useful(relay));
        let mut groups: HashSet<IpGroup> =
            occupied.clone().filter_map(|r| group(&r.addr)).collect();
        let wanted = wanted.saturating_sub(occupied.count());
        let mut actions = Vec::new();
        for _ in 0..wanted {
            let usable = self.relays.iter().filter(|(peer, relay)| {
                let is_requested =
                    |action: &Action| matches!(action, Action::Reserve(p, _) if p == *peer);
                relay.state == State::Idle
                    && is_useful(relay)
                    && relay.not_before <= now
                    && !actions.iter().any(is_requested)
            });
            let best = usable
                .filter_map(|(peer, relay)| Some((peer, relay, priority(peer)?)))
                .min_by_key(|(peer, relay, priority)| {
                    let is_same_network =
                        group(&relay.addr).is_some_and(|group| groups.contains(&group));
                    let rtt = relay.rtt.unwrap_or(Duration::MAX);
                    (
                        is_same_network,
                        !relay.connected,
                        Reverse(priority / REPUTATION_STEP),
                        rtt,
                        peer.to_bytes(),
                    )
                });
            let Some((peer, relay, _)) = best else { break };
            groups.extend(group(&relay.addr));
            actions.push(Action::Reserve(*peer, circuit_addr(&relay.addr, peer)));
        }
        actions
    }
}

fn group(addr: &Multiaddr) -> Option<IpGroup> {
    ip_of(addr).map(IpGroup::from_ip)
}

/// Returns the circuit address through a relay.
fn circuit_addr(addr: &Multiaddr, relay: &PeerId) -> Multiaddr {
    addr.clone().with(Protocol::P2p(*relay)).with(Protocol::P2pCircuit)
}
