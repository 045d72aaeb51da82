//! Observation of the public ports that a NAT assigns to this node's listen ports. Pure: no clock.
//!
//! Hole punching needs these ports. Peers report them through identify on connections that this
//! node dialled from its listen ports. In two cases such reports are missing or outdated:
//!
//! - A node behind a NAT may have dialled its peers over one transport only, usually QUIC. A peer
//!   that supports only the other one could then be reached only through a relay.
//! - When this node's public address changes or its NAT loses its mappings, QUIC connections
//!   survive, and identify keeps reporting the old address.
//!
//! This node then dials a peer a second time, and closes that connection after the report, unless
//! it is the only one over UDP. After a change it repeats this until peers in two networks have
//! reported, as two equal observations are needed to detect the mapping behaviour.

use super::Config;
use crate::{
    Multiaddr, PeerId,
    address::{IpGroup, ip_of, is_udp},
};
use libp2p::swarm::ConnectionId;
use std::{
    collections::{HashMap, VecDeque},
    net::SocketAddr,
    time::{Duration, Instant},
};

/// Peers per transport that can be dialled, in turn; 350 bytes each.
const MAX_PEERS: usize = 4;

/// STUN servers whose last response is stored; 70 bytes each. Up to 16 are configured, but each
/// name may resolve to different addresses.
const MAX_SERVERS: usize = 64;

/// Interval at which a node with forwarded ports has its public address observed anew. Neither its router nor
/// its connections, which migrate, would tell it of a change.
pub(super) const ADDRESS_CHECK_INTERVAL: Duration = Duration::from_secs(20);

/// Observations of the listen port of one transport.
#[derive(Debug, Default)]
struct ObservedPort {
    /// Peers to dial, the next one first.
    peers: VecDeque<(PeerId, Multiaddr)>,
    /// The last two networks from which the port was observed, with the times.
    observations: Vec<(IpGroup, Instant)>,
    last_dial: Option<Instant>,
    /// Dials since the last network change.
    dial_count: usize,
}

impl ObservedPort {
    fn add_peer(&mut self, peer: PeerId, addr: &Multiaddr) {
        self.peers.retain(|(known, _)| *known != peer);
        self.peers.truncate(MAX_PEERS - 1);
        self.peers.push_front((peer, addr.clone()));
    }

    fn next(&mut self, now: Instant) -> Option<(PeerId, Multiaddr)> {
        let next = self.peers.pop_front()?;
        self.peers.push_back(next.clone());
        self.last_dial = Some(now);
        self.dial_count = self.dial_count.saturating_add(1);
        Some(next)
    }

    /// Number of networks from which the port was observed within this time.
    fn observer_count(&self, max_age: Duration, now: Instant) -> usize {
        let is_recent = |(_, at): &&(_, Instant)| now.saturating_duration_since(*at) < max_age;
        self.observations.iter().filter(is_recent).count()
    }
}

/// Transports whose public port is needed now.
#[derive(Clone, Copy, Debug)]
pub(super) struct NeededPorts {
    /// QUIC.
    pub(super) udp: bool,
    pub(super) tcp: bool,
}

/// Public ports of this node, as observed by peers. Dials at most one peer per transport at a time.
#[derive(Debug)]
pub(super) struct ObservedPorts {
    tcp_lifetime: Duration,
    /// Time after which QUIC's port is observed again; shorter than the lifetime of observed
    /// addresses.
    udp_refresh: Duration,
    retry: Duration,
    udp: ObservedPort,
    tcp: ObservedPort,
    dials: Vec<ConnectionId>,
    /// Time of the last change of the public address or of the NAT's mappings.
    changed_at: Option<Instant>,
    /// Number of sockets used for STUN so far.
    socket_count: u64,
    /// For each STUN server, the last reflexive address and the socket that it belongs to.
    stun: HashMap<SocketAddr, (u64, SocketAddr)>,
}

impl ObservedPorts {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            tcp_lifetime: config.seen_lasts,
            udp_refresh: config.observed_lasts * 3 / 4,
            retry: config.seen_retry,
            udp: ObservedPort::default(),
            tcp: ObservedPort::default(),
            dials: Vec::new(),
            changed_at: None,
            socket_count: 0,
            stun: HashMap::new(),
        }
    }

    /// Adds a peer that this node has dialled, with addresses that may be dialled again.
    pub(super) fn add_peer(&mut self, peer: PeerId, addresses: &[&Multiaddr]) {
        for (port, udp) in [(&mut self.udp, true), (&mut self.tcp, false)] {
            let is_usable = |addr: &&&Multiaddr| ip_of(addr).is_some() && is_udp(addr) == udp;
            if let Some(addr) = addresses.iter().find(is_usable) {
                port.add_peer(peer, addr);
            }
        }
    }

    /// Whether reports on a connection established at `since` are still valid.
    pub(super) fn is_valid(&self, since: Instant) -> bool {
        self.changed_at.is_none_or(|changed_at| since > changed_at)
    }

    /// Records that a peer in this network has reported an observed port.
    pub(super) fn on_observed(&mut self, udp: bool, network: IpGroup, now: Instant) {
        let observations =
            if udp { &mut self.udp.observations } else { &mut self.tcp.observations };
        observations.retain(|(known, _)| *known != network);
        observations.truncate(1);
        observations.insert(0, (network, now));
    }

    /// Records that STUN requests use a new socket from now on.
    pub(super) fn on_new_socket(&mut self) {
        self.socket_count = self.socket_count.saturating_add(1);
    }

    /// Handles a STUN response. Returns whether the public address has changed or the NAT has lost
    /// its mappings.
    pub(super) fn on_stun_response(
        &mut self,
        server: SocketAddr,
        mapped: SocketAddr,
        now: Instant,
    ) -> bool {
        if self.stun.len() >= MAX_SERVERS && !self.stun.contains_key(&server) {
            self.stun.clear();
        }
        let socket = self.socket_count;
        let Some((previous_socket, previous)) = self.stun.insert(server, (socket, mapped)) else {
            return false;
        };
        let has_changed = previous.ip() != mapped.ip()
            || (previous_socket == socket && previous.port() != mapped.port());
        if has_changed {
            // A NAT may change its mappings repeatedly, so the delay between dials still applies.
            let last_dial = (self.udp.last_dial, self.tcp.last_dial);
            self.on_network_change(now);
            (self.udp.last_dial, self.tcp.last_dial) = last_dial;
        }
        has_changed
    }

    /// Handles a change of the public address or of the NAT's mappings.
    pub(super) fn on_network_change(&mut self, now: Instant) {
        self.changed_at = Some(now);
        for port in [&mut self.udp, &mut self.tcp] {
            (port.observations, port.last_dial, port.dial_count) = (Vec::new(), None, 0);
        }
    }

    /// Returns the next peer to dial, with its address.
    pub(super) fn next(
        &mut self,
        needed: NeededPorts,
        now: Instant,
    ) -> Option<(PeerId, Multiaddr)> {
        let is_recent = |at: Option<Instant>, time| {
            at.is_some_and(|at| now.saturating_duration_since(at) < time)
        };
        // Existing connections report QUIC's port unless they precede a change. If all peers are in
        // one network, there is no second observation.
        let unknown = match self.udp.observer_count(self.udp_refresh, now) {
            0 => {
                // All peers may be dialled again.
                if !self.udp.observations.is_empty() {
                    (self.udp.observations, self.udp.dial_count) = (Vec::new(), 0);
                }
                true
            }
            1 => self.changed_at.is_some() && self.udp.dial_count < MAX_PEERS,
            _ => false,
        };
        if needed.udp && unknown && !is_recent(self.udp.last_dial, self.retry) {
            return self.udp.next(now);
        }
        // The NAT removes a TCP mapping when its connection closes, or a few minutes later.
        let known = self.tcp.observer_count(self.tcp_lifetime, now) > 0
            || is_recent(self.tcp.last_dial, self.retry);
        if needed.tcp && !known { self.tcp.next(now) } else { None }
    }

    /// Returns a peer to dial if a check of the public address is due.
    pub(super) fn next_address_check(&mut self, now: Instant) -> Option<(PeerId, Multiaddr)> {
        let is_due = self.udp.last_dial.is_none_or(|at| now >= at + ADDRESS_CHECK_INTERVAL);
        if is_due { self.udp.next(now) } else { None }
    }

    /// Whether this connection was dialled to observe a port.
    pub(super) fn is_dial(&self, id: ConnectionId) -> bool {
        self.dials.contains(&id)
    }

    /// Stores the connection id of a dial returned by `next`.
    pub(super) fn on_dial(&mut self, id: ConnectionId) {
        // At most one per transport, unless the end of one was missed.
        self.dials.truncate(1);
        self.dials.insert(0, id);
    }

    /// A connection has reported, or a dial has failed. Returns whether it was one of these dials.
    pub(super) fn take_dial(&mut self, id: ConnectionId) -> bool {
        let before = self.dials.len();
        self.dials.retain(|dial| *dial != id);
        self.dials.len() < before
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::peer;

    const TCP: NeededPorts = NeededPorts { udp: false, tcp: true };
    const BOTH: NeededPorts = NeededPorts { udp: true, tcp: true };

    fn addr(text: &str) -> Multiaddr {
        text.parse().unwrap()
    }

    fn network(n: u8) -> IpGroup {
        IpGroup::from_ip([8, n, 0, 1].into())
    }

    fn ports() -> (ObservedPorts, Duration, Duration) {
        let config = Config::default();
        (ObservedPorts::new(&config), config.seen_lasts, config.seen_retry)
    }

    #[test]
    fn tcp_port_is_observed_again_after_its_lifetime() {
        let ((mut ports, lifetime, retry), now) = (ports(), Instant::now());
        assert_eq!(ports.next(TCP, now), None, "no peer is known");
        let relay = format!("/ip4/8.8.8.8/tcp/2/p2p/{}/p2p-circuit", peer(1));
        let quic = addr("/ip4/8.8.8.8/udp/1/quic-v1");
        ports.add_peer(peer(1), &[&quic, &addr(&relay)]);
        assert_eq!(ports.next(TCP, now), None, "it has no TCP address of its own");
        let own = addr("/ip4/8.8.8.8/tcp/1");
        ports.add_peer(peer(1), &[&quic, &own]);
        assert_eq!(ports.next(TCP, now), Some((peer(1), own.clone())));
        assert_eq!(ports.next(TCP, now + retry / 2), None);
        assert_eq!(
            ports.next(TCP, now + retry),
            Some((peer(1), own.clone())),
            "the first dial gave no result"
        );
        ports.on_observed(false, network(1), now + retry);
        assert_eq!(ports.next(TCP, now + 2 * retry), None);
        assert_eq!(ports.next(TCP, now + retry + lifetime), Some((peer(1), own.clone())));
        ports.on_network_change(now + retry + lifetime);
        assert_eq!(ports.next(TCP, now + retry + lifetime), Some((peer(1), own)));
    }

    #[test]
    fn tcp_peer_is_dialled_until_quic_port_is_observed() {
        let ((mut ports, _, retry), now) = (ports(), Instant::now());
        let (tcp, quic) = (addr("/ip4/8.8.8.8/tcp/1"), addr("/ip4/8.8.8.8/udp/1/quic-v1"));
        ports.add_peer(peer(1), &[&tcp]);
        ports.on_observed(false, network(1), now);
        assert_eq!(ports.next(BOTH, now), None, "it advertises no QUIC address");
        ports.add_peer(peer(1), &[&tcp, &quic]);
        assert_eq!(ports.next(BOTH, now), Some((peer(1), quic.clone())));
        assert_eq!(ports.next(BOTH, now), None);
        assert_eq!(ports.next(BOTH, now + retry), Some((peer(1), quic)));
        ports.on_observed(true, network(1), now + retry);
        assert_eq!(ports.next(NeededPorts { tcp: false, ..BOTH }, now + 2 * retry), None);
    }

    #[test]
    fn after_a_change_two_networks_must_report() {
        let ((mut ports, _, retry), now) = (ports(), Instant::now());
        let at = |n: u8| addr(&format!("/ip4/8.8.8.{n}/udp/1/quic-v1"));
        for n in 1..=9 {
            ports.add_peer(peer(n), &[&at(n)]);
            ports.on_observed(true, network(1), now);
        }
        assert_eq!(ports.next(BOTH, now), None, "existing connections report it");
        assert!(ports.is_valid(now));
        ports.on_network_change(now);
        assert!(!ports.is_valid(now) && ports.is_valid(now + retry));
        assert_eq!(ports.next(TCP, now), None);
        assert_eq!(ports.next(BOTH, now), Some((peer(9), at(9))));
        assert_eq!(ports.next(BOTH, now), None);
        assert_eq!(ports.next(BOTH, now + retry), Some((peer(8), at(8))));
        ports.on_observed(true, network(1), now + retry);
        assert_eq!(ports.next(BOTH, now + 2 * retry), Some((peer(7), at(7))));
        ports.on_observed(true, network(1), now + 2 * retry);
        assert_eq!(ports.next(BOTH, now + 3 * retry), Some((peer(6), at(6))), "the same network");
        assert_eq!(ports.next(BOTH, now + 4 * retry), None, "all were dialled");
        ports.on_observed(true, network(2), now + 4 * retry);
        assert_eq!(ports.next(BOTH, now + 5 * retry), None);
        assert_eq!(ports.udp.peers.len(), MAX_PEERS);
        // The port is observed again before the last observation expires.
        let later = now + 4 * retry + Config::default().observed_lasts * 3 / 4;
        assert_eq!(ports.next(BOTH, later), Some((peer(9), at(9))));
    }

    #[test]
    fn stun_detects_new_address_or_lost_mappings() {
        let ((mut ports, _, retry), now) = (ports(), Instant::now());
        let at = |text: &str| text.parse::<SocketAddr>().unwrap();
        let (a, b) = (at("7.7.7.7:3478"), at("7.7.7.8:3478"));
        let quic = addr("/ip4/8.8.8.8/udp/1/quic-v1");
        ports.add_peer(peer(1), &[&quic]);
        assert!(!ports.on_stun_response(a, at("9.9.9.9:1"), now));
        assert!(!ports.on_stun_response(b, at("9.9.9.9:2"), now), "each sees a port of its own");
        ports.on_new_socket();
        assert!(!ports.on_stun_response(a, at("9.9.9.9:3"), now), "of another socket");
        assert!(!ports.on_stun_response(a, at("9.9.9.9:3"), now));
        assert!(
            !ports.on_stun_response(b, at("9.9.9.9:4"), now),
            "it did not respond to that socket's first request"
        );
        assert!(ports.on_stun_response(a, at("9.9.9.9:4"), now));
        assert!(!ports.is_valid(now));
        assert!(ports.next(BOTH, now).is_some());
        assert!(ports.on_stun_response(a, at("9.9.9.9:5"), now + retry / 2));
        assert_eq!(ports.next(BOTH, now + retry / 2), None, "the delay still applies");
        ports.on_new_socket();
        assert!(
            ports.on_stun_response(a, at("9.9.9.8:5"), now + retry / 2),
            "a new IP address counts for any socket"
        );
        assert!(ports.next(BOTH, now + retry).is_some());
    }

    #[test]
    fn only_own_dials_are_closed_once() {
        let (mut ports, ..) = ports();
        let [udp, tcp, other] = [7, 8, 9].map(ConnectionId::new_unchecked);
        ports.on_dial(udp);
        ports.on_dial(tcp);
        assert!(!ports.take_dial(other));
        assert!(ports.take_dial(udp) && !ports.take_dial(udp) && ports.take_dial(tcp));
    }
}
