//! How peers observe this node's listen ports, and the dials that make them do so.

use super::{Connection, Event, Nat, NeededPorts, ReachabilityState};
use crate::{
    AddressPolicy, Multiaddr,
    address::{IpGroup, ip_of, is_udp, quic_addr, strip_peer_id},
    observed_ports::ADDRESS_CHECK_INTERVAL,
};
use libp2p::multiaddr::Protocol;
use libp2p::swarm::{
    ConnectionId,
    dial_opts::{DialOpts, PeerCondition},
};
use nsn_base::uplink::Family;
use nsn_mapping::Transport;
use std::{net::IpAddr, time::Instant};

/// The public address of a node whose services have been reached at forwarded ports.
#[derive(Clone, Copy)]
pub(super) struct Forwarding {
    ip: IpAddr,
    /// Limits how often peers that disagree can start a search for the address.
    changed_at: Option<Instant>,
}

impl Forwarding {
    pub(super) fn new(ip: IpAddr) -> Self {
        Self { ip, changed_at: None }
    }
}

impl Nat {
    /// Whether this is the only UDP connection from the listen port. Without one, the NAT drops the
    /// mapping of the port within 30 s, and hole punching to it fails.
    pub(super) fn keeps_mapping(&self, id: ConnectionId) -> bool {
        let shows_listen_port =
            |it: &Connection| it.udp && it.shows_port && self.is_main_family(it.ip);
        self.connections.get(&id).is_some_and(shows_listen_port)
            && !self
                .connections
                .iter()
                .any(|(other, connection)| *other != id && shows_listen_port(connection))
    }

    /// Whether this address is of the family in which holes are punched. On local chains all are.
    pub(super) fn is_main_family(&self, ip: Option<IpAddr>) -> bool {
        self.policy == AddressPolicy::Any || ip.map(Family::of) == Some(self.uplink().main_family())
    }

    /// Handles the address at which a peer observes this node.
    pub(super) fn on_observed(&mut self, id: ConnectionId, addr: &Multiaddr, now: Instant) {
        let Some(connection) = self.connections.get(&id) else { return };
        if !self.observed_ports.is_valid(connection.since) {
            return;
        }
        if let Some(ip) = connection.ip.filter(|_| connection.shows_port) {
            let (addr, network) = (strip_peer_id(addr), IpGroup::from_ip(ip));
            // The peer observes the TURN server's address, which this node knows already.
            if self.turn.is_relayed(&addr) {
                return;
            }
            // A relay may report its own address. The transport must be that of the connection.
            let udp = connection.udp;
            if is_udp(&addr) == udp {
                let public =
                    ip_of(&addr).filter(|ip| ip.is_ipv4() && self.policy == AddressPolicy::Global);
                if let Some(public) = public {
                    self.on_public_ipv4(public, id, now);
                }
                self.observed_addrs.push(addr.clone());
                if self.is_main_family(Some(ip)) {
                    self.observed_ports.on_observed(udp, network, now);
                }
                self.apply_event(Event::Observed { addr, network }, now);
            }
        }
    }

    /// Handles the IPv4 address that a peer observes: notices a change, and tries the listen ports there.
    fn on_public_ipv4(&mut self, ip: IpAddr, id: ConnectionId, now: Instant) {
        if self.observed_ports.is_dial(id)
            && let Some(forwarding) = &mut self.forwarding
            && forwarding.ip != ip
            && forwarding.changed_at.is_none_or(|at| now >= at + ADDRESS_CHECK_INTERVAL)
        {
            *forwarding = Forwarding { ip, changed_at: Some(now) };
            self.observed_ports.on_network_change(now);
            self.on_rebound(now);
        }

        for port in self.ports.keys() {
            let addr = match port.transport {
                Transport::Udp => quic_addr((ip, port.port).into()),
                Transport::Tcp => Multiaddr::from(ip).with(Protocol::Tcp(port.port)),
            };
            self.reachability.on_event(Event::MaybeForwarded(addr), now);
        }
    }

    /// The dial that is necessary to observe the public port of a listen port, if any; see
    /// [`ObservedPorts`].
    pub(super) fn observe_ports(&mut self, now: Instant) -> Option<DialOpts> {
        let listens = |transport| self.ports.keys().any(|port| port.transport == transport);
        // The state may be that of a previous NAT. Without STUN it is unknown until peers in two networks
        // have been dialled, and a peer without UDP may come before that.
        let state = self.last_status.state;
        let may_be_cone = matches!(state, ReachabilityState::Cone | ReachabilityState::Unknown);
        let needed = NeededPorts {
            udp: listens(Transport::Udp) && (may_be_cone || state == ReachabilityState::Symmetric),
            tcp: listens(Transport::Tcp) && may_be_cone,
        };
        let next = self.observed_ports.next(needed, now);
        let (peer, addr) = match self.forwarding {
            Some(_) => next.or_else(|| self.observed_ports.next_address_check(now))?,
            None => next?,
        };
        if is_udp(&addr) && self.relayed.shared.lock().avoids_quic(&peer) {
            return None;
        }
        let opts =
            DialOpts::peer_id(peer).condition(PeerCondition::Always).addresses(vec![addr]).build();
        self.observed_ports.on_dial(opts.connection_id());
        // The peer is connected already, so a failure concerns only this address.
        self.gate.register_address_probe(opts.connection_id());
        Some(opts)
    }
}
