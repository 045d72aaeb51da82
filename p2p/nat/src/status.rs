//! Snapshot of the NAT status for the handle.

use super::{
    AddressView, Behaviour, ConnectionView, FamilyView, Method, Nat, Status,
    reachability::AddressEntry,
};
use crate::{Multiaddr, PeerId, address::ip_of};
use nsn_base::{arrivals::Service, uplink::Family};
use std::time::Instant;

impl Nat {
    /// The status of NAT traversal.
    pub fn status(&self, behaviour: &Behaviour, now: Instant) -> Status {
        let secs = |since: Instant| now.saturating_duration_since(since).as_secs();
        let address = |(addr, info): (&Multiaddr, &AddressEntry)| AddressView {
            address: addr.to_string(),
            standing: info.status,
            for_secs: secs(info.since),
            known_from: [
                (info.operator || info.named, "operator"),
                (info.listened, "listener"),
                (info.mapped, "router"),
                (!info.observers.is_empty() || info.forwarded.is_some(), "peers"),
            ]
            .into_iter()
            .filter_map(|(applies, source)| applies.then_some(source))
            .collect(),
            observed_by: info.observers.len(),
            reached_by: info.reached_by.len(),
            failures: info.failures,
        };
        let (mappings, mapping_asks) = self.background.mapping_views(now);
        let connection =
            |(peer, method): (PeerId, Method)| ConnectionView { peer_id: peer.to_string(), method };
        let [ipv4, ipv6] = Family::ALL.map(|family| {
            let advertised = self.reachability.advertised();
            let overlay = advertised.filter(|addr| ip_of(addr).map(Family::of) == Some(family));
            let mut overlay: Vec<String> = overlay.map(ToString::to_string).collect();
            overlay.sort_unstable();
            Some(FamilyView {
                source: self.uplink().source(family)?,
                overlay,
                shards: self.service_addrs.get(Service::Shards, family),
                https: self.service_addrs.get(Service::Https, family),
                proof_age_secs: self.service_addrs.oldest_proof(family).map(secs),
            })
        });
        let is_quic_filtered = self.relayed.shared.lock().is_quic_filtered();
        Status {
            is_quic_filtered,
            ipv4,
            ipv6,
            is_ipv6_hidden: nsn_base::uplink::is_ipv6_hidden(),
            verdict: self.reachability.verdict(now),
            dial_back_servers: behaviour.autonat_client.has_servers(),
            addresses: self.reachability.addresses().into_iter().map(address).collect(),
            mappings,
            mapping_asks,
            stun: self.background.stun_views(now),
            connections: self.relayed.shared.lock().methods().into_iter().map(connection).collect(),
            reservations: self.relayed.views(now),
            reservations_wanted: self.relayed.reservations.wanted(),
            circuits: behaviour.circuits(),
            turn: self.turn.view(now),
        }
    }
}
