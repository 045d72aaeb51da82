//! The ports of the services beside the overlay: their mappings, and the choice of their
//! [candidates](crate::service_addrs).

use crate::{AddressPolicy, Nat, address::ip_of, service_addrs::AddressSource};
use nsn_base::{
    arrivals::{Arrivals, Service},
    uplink::Family,
};
use nsn_mapping::{Port, Transport};
use std::{
    net::{IpAddr, SocketAddr},
    time::Instant,
};

/// Port at which browsers and ACME servers expect HTTPS.
const HTTPS_PORT: u16 = 443;

/// Where the services beside the overlay listen.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServicePorts {
    /// The shard service. `0.0.0.0` stands for all IPv4 addresses, `[::]` for those of both families.
    pub shards: Option<SocketAddr>,
    /// The HTTPS front, likewise.
    pub https: Option<SocketAddr>,
    /// Whether HTTPS is of no use at another public port than 443.
    pub needs_443: bool,
    /// What arrives at them. Without it, no address can be proven.
    pub arrivals: Option<Arrivals>,
}

impl ServicePorts {
    fn listen_addr(&self, service: Service) -> Option<SocketAddr> {
        match service {
            Service::Shards => self.shards,
            Service::Https => self.https,
        }
    }
}

fn port_of(service: Service, listen: SocketAddr) -> Port {
    match service {
        Service::Shards => Port::new(Transport::Udp, listen.port()),
        Service::Https => {
            Port { transport: Transport::Tcp, port: listen.port(), external: HTTPS_PORT }
        }
    }
}

impl Nat {
    /// Sets the ports of the services, which are mapped and proven from now on.
    pub fn set_service_ports(&mut self, ports: ServicePorts, now: Instant) {
        if self.service_ports != ports {
            self.service_ports = ports;
            self.map_ports();
            self.update_candidates(now);
            self.due = true;
        }
    }

    /// The advertised addresses of the shard service on a public network.
    pub fn shard_addrs(&self) -> impl Iterator<Item = SocketAddr> {
        let found = Family::ALL.map(|family| self.service_addrs.get(Service::Shards, family));
        found.into_iter().flatten().filter(|it| it.advertised).map(|it| it.address)
    }

    /// The ports that the router can forward to the services.
    pub(super) fn mappable_service_ports(&self) -> impl Iterator<Item = Port> {
        [Service::Shards, Service::Https].into_iter().filter_map(|service| {
            let listen = self.service_ports.listen_addr(service)?;
            let is_mappable =
                listen.ip().is_unspecified() || self.uplink.current().contains(listen.ip());
            is_mappable.then(|| port_of(service, listen))
        })
    }

    /// Chooses the candidates again. Local chains need none, since all listen addresses count there.
    pub(super) fn update_candidates(&mut self, now: Instant) {
        if self.policy == AddressPolicy::Any {
            return;
        }
        let mut own = Vec::new();
        for service in [Service::Shards, Service::Https] {
            for family in Family::ALL {
                let candidate = self.candidate(service, family, now);
                own.extend(candidate.map(|(addr, _)| addr.ip()));
                self.service_addrs.set((service, family), candidate, now);
            }
        }
        if let Some(arrivals) = &self.service_ports.arrivals {
            arrivals.set_own(own.into_iter());
        }
    }

    fn candidate(
        &self,
        service: Service,
        family: Family,
        now: Instant,
    ) -> Option<(SocketAddr, AddressSource)> {
        let (listen, uplink) = (self.service_ports.listen_addr(service)?, self.uplink.current());
        let at = |source| move |ip: IpAddr| (SocketAddr::new(ip, listen.port()), source);
        let is_usable = |ip: &IpAddr| Family::of(*ip) == family && self.policy.allows_ip(*ip);
        let is_anywhere = listen.ip().is_unspecified();
        if Family::of(listen.ip()) != family && !(is_anywhere && listen.is_ipv6()) {
            return None;
        }
        if is_usable(&listen.ip()) {
            return Some(at(AddressSource::Operator)(listen.ip()));
        }
        if !is_anywhere && !uplink.contains(listen.ip()) {
            return None;
        }
        let addresses = self.reachability.addresses();
        let ips = |operator| {
            let own = addresses.iter().filter(move |(_, it)| match operator {
                true => it.operator,
                false => it.listened && it.status.is_advertised(),
            });
            own.filter_map(|(addr, _)| ip_of(addr)).filter(is_usable)
        };
        let configured = ips(true).next().filter(|_| is_anywhere).map(at(AddressSource::Operator));
        let mapped = self.background.external_address(port_of(service, listen), family);
        let mapped = mapped.map(|addr| (addr, AddressSource::Router));
        // ACME servers need port 443, which the operator has to forward if the router refuses it.
        let is_needed = |addr: &SocketAddr| {
            self.service_ports.needs_443 && service == Service::Https && addr.is_ipv4()
        };
        let mapped =
            mapped.map(|(addr, source)| match is_needed(&addr) && addr.port() != HTTPS_PORT {
                true => (SocketAddr::new(addr.ip(), HTTPS_PORT), AddressSource::Peers),
                false => (addr, source),
            });
        // The overlay may listen on another address than that of the uplink.
        let own = ips(false).min_by_key(|ip| Some(*ip) != uplink.source(family));
        let own = own.or(uplink.global_source(family)).map(at(AddressSource::Listener));
        let forwarded =
            |ip| (SocketAddr::new(ip, port_of(service, listen).external), AddressSource::Peers);
        let public = || self.reachability.public_ip(now).filter(is_usable).map(forwarded);
        configured.or(mapped).or(own).or_else(public)
    }
}
