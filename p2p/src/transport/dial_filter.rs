//! Which addresses the transport refuses to dial, whatever their source. The directory and name servers
//! return addresses that any peer may have supplied.

use crate::{
    AddressPolicy, Config, Metrics, Multiaddr,
    address::{ip_of, quic_socket, strip_peer_id},
    connections::{ConnectionGate, dial_budget::DialBudget},
    dial_error::{AddressBanned, DialBudgetExceeded},
    nat::RelayedSockets,
};
use nsn_base::{failed_dials::DialFault, sync::lock, uplink::has_route};
use prometheus_endpoint::{Counter, U64};
use std::{collections::HashSet, io, sync::Mutex, time::Instant};

/// Refuses addresses that the policy does not allow, IP addresses that were dialled too often recently,
/// banned ones, and those without a route. Configured bootnodes are exempt from the first two checks.
pub(super) struct DialFilter {
    policy: AddressPolicy,
    gate: ConnectionGate,
    sockets: RelayedSockets,
    bootnodes: HashSet<Multiaddr>,
    budget: Mutex<DialBudget>,
    denied: Counter<U64>,
}

impl DialFilter {
    pub(super) fn new(
        config: &Config,
        gate: ConnectionGate,
        sockets: RelayedSockets,
        metrics: &Metrics,
    ) -> Self {
        Self {
            policy: config.address_policy,
            gate,
            sockets,
            bootnodes: config.bootstrap.bootnodes.iter().map(strip_peer_id).collect(),
            budget: Mutex::new(DialBudget::new(config.peers.dials_per_ip, config.address_policy)),
            denied: metrics.gate.dials_denied.with_label_values(&[DialBudgetExceeded::LABEL]),
        }
    }

    pub(super) fn is_bootnode(&self, addr: &Multiaddr) -> bool {
        self.bootnodes.contains(&strip_peer_id(addr))
    }

    /// Checks policy and route, before an attempt is registered. The failure of an address without a route
    /// would count against the peer, or against an address that the peer wants dialled back.
    pub(super) fn check(&self, addr: &Multiaddr, is_bootnode: bool) -> Result<(), DialFault> {
        if !is_bootnode && !self.policy.allows(addr) {
            return Err(DialFault::NotAllowed);
        }
        let is_relayed = quic_socket(addr).is_some_and(|to| self.sockets.is_routed_via_relay(to));
        if is_relayed || ip_of(addr).is_none_or(has_route) {
            Ok(())
        } else {
            Err(DialFault::NoRoute)
        }
    }

    /// Takes a dial from the budget and checks the bans, when an attempt starts.
    pub(super) fn admit(&self, addr: &Multiaddr, is_bootnode: bool) -> io::Result<()> {
        if !is_bootnode && let Err(error) = lock(&self.budget).take(addr, Instant::now()) {
            self.denied.inc();
            return Err(io::Error::other(error));
        }
        if ip_of(addr).is_some_and(|ip| !self.gate.may_dial_ip(ip)) {
            return Err(io::Error::other(AddressBanned));
        }
        Ok(())
    }
}
