//! The ports of the services beside the overlay: their mappings, and the choice of their
//! [candidates](crate::service_addrs).

use crate::{
    AddressPolicy, Nat,
    address::ip_of,
    service_addrs::{AddressSource, PossibleAddr},
};
use nsn_base::{
    arrivals::{Arrivals, Service},
    uplink::Family,
};
use nsn_mapping::{Port, Transport};
use std::{
    collections::HashSet,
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
    /// A second port of HTTPS, for routers that map no port below 1024.
    pub https_high_port: Option<u16>,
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

fn port_of(service: Service, port: u16) -> Port {
    match service {
        Service::Shards => Port::new(Transport::Udp, port),
        Service::Https => Port { transport: Transport::Tcp, port, external: HTTPS_PORT },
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
        [Service::Shards, Service::Https].into_iter().flat_map(|service| self.ports_of(service))
    }

    /// The ports of a service that are to be mapped, the best first.
    fn ports_of(&self, service: Service) -> Vec<Port> {
        let is_mappable = |ip: IpAddr| ip.is_unspecified() || self.uplink.current().contains(ip);
        let listen = self.service_ports.listen_addr(service).filter(|addr| is_mappable(addr.ip()));
        let Some(listen) = listen else { return Vec::new() };

        let uses_high_port = service == Service::Https && self.maps_high_port;
        let high_port = self.service_ports.https_high_port.filter(|_| uses_high_port);
        [listen.port()].into_iter().chain(high_port).map(|port| port_of(service, port)).collect()
    }

    /// Maps the high port of HTTPS too, once the router has refused the low one.
    fn map_high_port_if_needed(&mut self) {
        let Some(listen) = self.service_ports.https.filter(|_| !self.maps_high_port) else {
            return;
        };
        let port = port_of(Service::Https, listen.port());

        if self.background.is_refused(port)
            && self.background.external_addresses(port, Family::V4).is_empty()
        {
            self.maps_high_port = true;
            self.map_ports();
        }
    }

    /// Chooses the candidates again. Local chains need none, since all listen addresses count there.
    pub(super) fn update_candidates(&mut self, now: Instant) {
        if self.policy == AddressPolicy::Any {
            return;
        }
        self.map_high_port_if_needed();

        let mut own = Vec::new();
        for service in [Service::Shards, Service::Https] {
            for family in Family::ALL {
                let possible = self.possible_addrs(service, family, now);
                own.extend(possible.iter().map(|it| it.addr.ip()));
                self.service_addrs.set((service, family), possible, now);
            }
        }
        if let Some(arrivals) = &self.service_ports.arrivals {
            arrivals.set_own(own.into_iter());
        }
    }

    /// The addresses at which a service may be reachable, the best first and each once.
    fn possible_addrs(&self, service: Service, family: Family, now: Instant) -> Vec<PossibleAddr> {
        let Some(listen) = self.service_ports.listen_addr(service) else { return Vec::new() };
        let mut possible = self.addrs_of_best_source(service, listen, family, now);

        // ACME servers need port 443, which the operator has to forward if the router refuses it.
        if self.service_ports.needs_443 && service == Service::Https && family == Family::V4 {
            for it in possible.iter_mut().filter(|it| it.addr.port() != HTTPS_PORT) {
                it.addr.set_port(HTTPS_PORT);
                if it.source == AddressSource::Router {
                    it.source = AddressSource::Peers;
                }
            }
        }

        let mut seen = HashSet::new();
        possible.retain(|it| seen.insert(it.addr));
        possible
    }

    fn addrs_of_best_source(
        &self,
        service: Service,
        listen: SocketAddr,
        family: Family,
        now: Instant,
    ) -> Vec<PossibleAddr> {
        let uplink = self.uplink.current();
        let at = |ip, port, source| PossibleAddr { addr: SocketAddr::new(ip, port), source };
        let is_usable = |ip: &IpAddr| Family::of(*ip) == family && self.policy.allows_ip(*ip);
        let is_anywhere = listen.ip().is_unspecified();

        if Family::of(listen.ip()) != family && !(is_anywhere && listen.is_ipv6()) {
            return Vec::new();
        }
        if is_usable(&listen.ip()) {
            return vec![at(listen.ip(), listen.port(), AddressSource::Operator)];
        }
        if !is_anywhere && !uplink.contains(listen.ip()) {
            return Vec::new();
        }

        let addresses = self.reachability.addresses();
        let ips = |operator| {
            let own = addresses.iter().filter(move |(_, it)| match operator {
                true => it.operator,
                false => (it.listened || it.named) && it.status.is_advertised(),
            });
            own.filter_map(|(addr, _)| ip_of(addr)).filter(is_usable)
        };
        if let Some(ip) = ips(true).next().filter(|_| is_anywhere) {
            return vec![at(ip, listen.port(), AddressSource::Operator)];
        }

        let ports = self.ports_of(service).into_iter();
        let mapped = ports.flat_map(|port| self.background.external_addresses(port, family));
        let mut mapped: Vec<_> =
            mapped.map(|addr| PossibleAddr { addr, source: AddressSource::Router }).collect();
        if let Some(ip) = mapped.first().map(|first| first.addr.ip()) {
            // The operator may have forwarded the port that the router refuses to map.
            if service == Service::Https && family == Family::V4 {
                mapped.push(at(ip, HTTPS_PORT, AddressSource::Peers));
            }
            return mapped;
        }

        // The overlay may listen on another address than that of the uplink.
        let own = ips(false).min_by_key(|ip| Some(*ip) != uplink.source(family));
        if let Some(ip) = own.or(uplink.global_source(family)) {
            return vec![at(ip, listen.port(), AddressSource::Listener)];
        }

        let Some(ip) = self.reachability.public_ip(now).filter(is_usable) else {
            return Vec::new();
        };
        let ports = self.ports_of(service).into_iter().flat_map(|port| [port.external, port.port]);
        ports.map(|port| at(ip, port, AddressSource::Peers)).collect()
    }
}
