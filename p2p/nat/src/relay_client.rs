//! Relay client: chooses circuit relays, keeps reservations, and follows changes of direct
//! reachability.

use super::{
    Effect, NatMetrics, RelayClientConfig, RelayedSockets, ReservationMode,
    reachability::Reach,
    relay::{self, Action, Need, RelayInfo, Reservations},
    strategies::SharedPaths,
};
use crate::{
    AddressPolicy, ConnectionGate, Identity, Multiaddr, PeerId, Protocols, Reputation,
    address::{CircuitAddr, CircuitHint, ip_of, is_circuit, strip_peer_id},
    identity::key_of,
    metrics_builder::gauge,
    relay_error::RelayError,
};
use libp2p::{
    TransportError,
    core::transport::ListenerId,
    identify,
    relay::{HOP_PROTOCOL_NAME, client},
};
use std::{
    collections::{HashMap, HashSet},
    io,
    sync::Arc,
    time::Instant,
};

/// Dependencies of NAT traversal, and the settings of other sections that it needs.
pub struct NatDeps {
    /// The node's key pair.
    pub identity: Identity,
    /// The protocol names of the chain.
    pub protocols: Protocols,
    /// Which addresses may be dialled and advertised.
    pub policy: AddressPolicy,
    /// Whether this node listens on an IP address. In-process transports have no NAT.
    pub has_network: bool,
    /// External addresses from the configuration.
    pub public_addrs: Vec<Multiaddr>,
    /// Bootnodes, which may be used as relays without an account.
    pub bootnodes: HashSet<PeerId>,
    /// Reputation from the chain.
    pub reputation: Arc<dyn Reputation>,
    /// Allows the extra connections of dial-backs and hole punching.
    pub gate: ConnectionGate,
    /// Shared with the transport and the behaviour that selects paths.
    pub shared: SharedPaths,
    /// Sockets at TURN servers, shared with the transport.
    pub sockets: RelayedSockets,
}

pub(super) struct RelayClient {
    local: PeerId,
    policy: AddressPolicy,
    mode: ReservationMode,
    /// Unbound peers that may be used as relays, if only bound ones are allowed otherwise. `None`
    /// allows all.
    trusted: Option<HashSet<PeerId>>,
    reputation: Arc<dyn Reputation>,
    pub(super) reservations: Reservations,
    pub(super) shared: SharedPaths,
    /// Whether this node serves the directory and relays; `None` before the first check.
    serves: Option<bool>,
    /// For each reservation at a relay with both families, the circuit address by IPv6. libp2p
    /// advertises only the one with which the reservation was requested.
    ipv6_circuits: HashMap<ListenerId, Multiaddr>,
    /// Changes of these that the swarm has not applied yet.
    effects: Vec<Effect>,
}

impl RelayClient {
    pub(super) fn new(config: &RelayClientConfig, deps: NatDeps) -> Self {
        let NatDeps { identity, policy, bootnodes, reputation, shared, .. } = deps;
        Self {
            local: identity.peer_id(),
            policy,
            mode: config.enabled,
            trusted: config.bound_only.is_enabled(policy).then_some(bootnodes),
            reputation,
            reservations: Reservations::new(config),
            shared,
            serves: None,
            ipv6_circuits: HashMap::new(),
            effects: Vec::new(),
        }
    }

    /// Handles identify information; `dialled` is the address at which this node reached the peer.
    pub(super) fn on_identified(
        &mut self,
        peer: PeerId,
        info: &identify::Info,
        dialled: Option<&Multiaddr>,
        now: Instant,
    ) {
        let policy = self.policy;
        let advertised = info.listen_addrs.iter();
        let advertised =
            advertised.filter(|addr| policy.allows(addr) || policy.allows_circuit(addr));
        let advertised: Vec<Multiaddr> = advertised.map(strip_peer_id).collect();
        self.shared.lock().set_direct_addresses(peer, &advertised, now);
        let direct = dialled.filter(|addr| policy.allows(addr)).map(strip_peer_id);
        let has_ipv6 = advertised.iter().filter_map(ip_of).any(|ip| ip.is_ipv6());
        // The circuit address names the relay by IPv4 if possible, which most peers have.
        let known =
            direct.into_iter().chain(advertised.into_iter().filter(|addr| !is_circuit(addr)));
        let addr = known.min_by_key(|addr| ip_of(addr).is_some_and(|ip| ip.is_ipv6()));
        let relay = info.protocols.contains(&HOP_PROTOCOL_NAME);
        self.reservations.on_identified(peer, RelayInfo { relay, addr, has_ipv6 }, now);
    }

    pub(super) fn views(&self, now: Instant) -> Vec<super::ReservationView> {
        self.reservations.views(&self.local, now)
    }

    /// Takes circuit addresses of a peer from a third party. Returns whether any is new.
    pub(super) fn learn(&self, hint: CircuitHint) -> bool {
        let policy = self.policy;
        let allowed = hint.addresses.into_iter().filter(|addr| policy.allows_circuit(addr));
        let hint = CircuitHint { peer: hint.peer, addresses: allowed.collect() };

        let mut paths = self.shared.lock();
        let known = paths.circuits(&hint.peer);
        paths.learn(&hint, false);
        paths.circuits(&hint.peer).iter().any(|addr| !known.contains(addr))
    }

    pub(super) fn on_circuits(&mut self, event: &client::Event, now: Instant) {
        if let client::Event::ReservationReqAccepted { relay_peer_id, renewal, .. } = event {
            if !renewal {
                tracing::info!(target: "nsn::nat", relay = %relay_peer_id, "relay reservation accepted");
            }
            self.reservations.on_accepted(relay_peer_id, now);
        }
    }

    /// Handles one of the circuit addresses that a relay has named for a reservation.
    pub(super) fn on_circuit_address(&mut self, listener: ListenerId, addr: &Multiaddr) {
        let relay_ip = CircuitAddr::parse(addr).and_then(|circuit| ip_of(&circuit.relay_addr));
        if relay_ip.is_some_and(|ip| ip.is_ipv6() && AddressPolicy::Global.allows_ip(ip))
            && self.policy.allows_circuit(addr)
            && !self.ipv6_circuits.contains_key(&listener)
        {
            self.ipv6_circuits.insert(listener, addr.clone());
            self.effects.push(Effect::Advertise(addr.clone()));
        }
    }

    /// Returns whether the listener belonged to a reservation.
    pub(super) fn on_listener_closed(
        &mut self,
        listener: ListenerId,
        reason: &Result<(), io::Error>,
        metrics: &NatMetrics,
        now: Instant,
    ) -> bool {
        self.effects.extend(self.ipv6_circuits.remove(&listener).map(Effect::Withdraw));
        let Some(relay) = self.reservations.on_listener_closed(listener, now) else { return false };
        let error = reason.as_ref().err().and_then(RelayError::find);
        let label = error.map_or("lost", RelayError::label);
        metrics.reservations_ended.with_label_values(&[label]).inc();
        tracing::info!(target: "nsn::nat", %relay, reason = label, "relay reservation lost or refused");
        true
    }

    /// Updates the directory's mode, the relay service and the reservations. `needs_ipv6` tells whether
    /// this node serves shards, and advertises no IPv6 address.
    pub(super) fn advance(
        &mut self,
        reach: Reach,
        needs_ipv6: bool,
        server: &mut relay::Server,
        metrics: &NatMetrics,
        now: Instant,
    ) -> Vec<Effect> {
        let mut effects = std::mem::take(&mut self.effects);
        // Peers without IPv6 need a circuit, unless the whole network runs on IPv6.
        let direct = reach.ipv4 || (reach.ipv6 && !self.reservations.knows_ipv4_relay());
        // Directory servers and circuit relays need a direct address.
        let serves = direct || reach.is_configured;
        if self.serves.replace(serves) != Some(serves) {
            effects.push(Effect::ServeDirectory(serves));
            server.on_reachable(serves);
        }
        let needed = match self.mode {
            ReservationMode::Auto if !direct => Need::All,
            ReservationMode::Auto if self.policy == AddressPolicy::Any => Need::None,
            ReservationMode::Auto if needs_ipv6 && self.reservations.knows_ipv6_relay() => {
                Need::Ipv6
            }
            ReservationMode::Auto if reach.ipv4 && !reach.has_own_ipv4 => Need::One,
            ReservationMode::Always => Need::All,
            ReservationMode::Auto | ReservationMode::Never => Need::None,
        };
        let (reputation, trusted) = (&*self.reputation, self.trusted.as_ref());
        let priority = |peer: &PeerId| priority_of(peer, reputation, trusted);
        for action in self.reservations.poll(needed, priority, now) {
            match action {
                Action::Reserve(_, addr) => effects.push(Effect::Listen(addr)),
                Action::Leave(peer) => {
                    tracing::info!(target: "nsn::nat", relay = %peer, "relay reservation no longer needed, disconnecting");
                    effects.push(Effect::Disconnect(peer));
                }
            }
        }
        metrics.reservations.set(gauge(self.reservations.active()));
        effects
    }

    /// Handles the result of listening at a relay.
    pub(super) fn on_listen(
        &mut self,
        relay: &PeerId,
        result: Result<ListenerId, TransportError<io::Error>>,
        now: Instant,
    ) {
        let listener = result.inspect_err(
            |error| tracing::debug!(target: "nsn::nat", %relay, %error, "relay reservation not requested"),
        );
        self.reservations.on_requested(relay, listener.ok(), now);
    }
}

/// Priority of a relay: the total reputation score, or 0 if unbound. `None` excludes graylisted
/// relays, and unbound ones outside `trusted`.
fn priority_of(
    relay: &PeerId,
    reputation: &dyn Reputation,
    trusted: Option<&HashSet<PeerId>>,
) -> Option<u16> {
    match key_of(relay).and_then(|key| reputation.standing(&key)) {
        Some(standing) => (!standing.graylisted()).then_some(standing.total),
        None => trusted.is_none_or(|peers| peers.contains(relay)).then_some(0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::peer_id_of;
    use nsn_base::{Standing, simulated_chain::StaticReputation};

    #[test]
    fn relays_are_ranked_by_reputation() {
        let (key, chain) = ([7; 32], StaticReputation::default());
        let relay = peer_id_of(&key).unwrap();
        let (no_peers, bootnodes) = (HashSet::new(), HashSet::from([relay]));
        assert_eq!(priority_of(&relay, &chain, None), Some(0), "unbound relays are allowed");
        assert_eq!(priority_of(&relay, &chain, Some(&no_peers)), None);
        assert_eq!(priority_of(&relay, &chain, Some(&bootnodes)), Some(0));
        chain.set(key, Some(Standing { total: 700, ..Standing::NEUTRAL }));
        assert_eq!(priority_of(&relay, &chain, Some(&no_peers)), Some(700));
        chain.set(key, Some(Standing { seeder: 0, ..Standing::NEUTRAL }));
        assert_eq!(priority_of(&relay, &chain, Some(&bootnodes)), None, "graylisted");
    }
}
