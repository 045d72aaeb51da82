//! Public addresses of the shard service and of HTTPS, and their proofs. Pure: no clock or I/O.
//!
//! Each service has one candidate at a time by family, which moves on to the next possible address after a
//! failure. A peer is asked to dial it back, and it is proven
//! if a connection attempt [arrives](nsn_base::arrivals) meanwhile. The proof is renewed like that of
//! the overlay's addresses.

use crate::{Config, Multiaddr, PeerId, address::quic_addr, backoff, reachability::DialBack};
use libp2p::multiaddr::Protocol;
use nsn_base::{
    arrivals::Service,
    uplink::{Family, Uplink},
};
use schemars::JsonSchema;
use serde::Serialize;
use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    time::Instant,
};

/// Where a service's address is known from, the most reliable first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AddressSource {
    /// The IP address of `public_addrs`. Always advertised.
    Operator,
    /// A public address of this machine, or of its name in `public_addrs`. IPv4 is advertised until
    /// dial-backs fail, IPv6 only after a proof, since home routers block it.
    Listener,
    /// A port mapping on the router.
    Router,
    /// The public IP address, at which the operator may have forwarded the port.
    Peers,
}

/// Public address of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct ServiceAddress {
    /// IP address and port.
    pub address: SocketAddr,
    /// Where it is known from.
    pub known_from: AddressSource,
    /// Whether a peer has reached it from outside.
    pub proven: bool,
    /// Whether it is advertised.
    pub advertised: bool,
    /// Consecutive dial-backs that did not arrive.
    pub failures: u32,
}

/// An address at which a service may be reachable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PossibleAddr {
    pub(crate) addr: SocketAddr,
    pub(crate) source: AddressSource,
}

#[derive(Debug)]
struct Candidate {
    /// All possible addresses, the best first and each once. One of them is `addr`.
    possible: Vec<PossibleAddr>,
    addr: SocketAddr,
    source: AddressSource,
    proven_at: Option<Instant>,
    /// Start of the running dial-back.
    testing: Option<Instant>,
    next_test: Instant,
    failures: u32,
    /// The server whose dial-back failed last.
    avoid: Option<PeerId>,
}

impl Candidate {
    /// Changes to a possible address. Only an unchanged one keeps its proof.
    fn select(&mut self, PossibleAddr { addr, source }: PossibleAddr) {
        if self.addr != addr {
            self.proven_at = None;
            self.testing = None;
        }
        self.addr = addr;
        self.source = source;
    }

    fn on_failed(&mut self, server: PeerId, config: &Config, now: Instant) {
        self.failures = self.failures.saturating_add(1);
        self.avoid = Some(server);
        self.proven_at.take_if(|_| self.failures >= config.withdraw_after);

        let next = self.possible.iter().skip_while(|it| it.addr != self.addr).nth(1);
        let count = u32::try_from(self.possible.len()).unwrap_or(1).max(1);
        self.next_test =
            now + backoff(config.retry, self.failures.div_ceil(count), config.retest) / count;
        if let Some(&next) = next.or(self.possible.first()).filter(|_| self.proven_at.is_none()) {
            self.select(next);
        }
    }
}

/// The candidates: at most four.
#[derive(Debug)]
pub(crate) struct ServiceAddrs {
    config: Config,
    candidates: BTreeMap<(Service, Family), Candidate>,
    has_failed_mapping: bool,
}

impl ServiceAddrs {
    pub(crate) fn new(config: &Config) -> Self {
        Self { config: config.clone(), candidates: BTreeMap::new(), has_failed_mapping: false }
    }

    /// Sets the possible addresses of a service, the best first and each once.
    pub(crate) fn set(
        &mut self,
        key: (Service, Family),
        possible: Vec<PossibleAddr>,
        now: Instant,
    ) {
        let Some(&best) = possible.first() else {
            self.candidates.remove(&key);
            return;
        };
        let candidate = self.candidates.entry(key).or_insert(Candidate {
            possible: Vec::new(),
            addr: best.addr,
            source: best.source,
            proven_at: None,
            testing: None,
            next_test: now,
            failures: 0,
            avoid: None,
        });

        // A new mapping may have opened the port, or an ended one closed it.
        let current = PossibleAddr { addr: candidate.addr, source: candidate.source };
        if candidate.possible.first() != Some(&best) || !possible.contains(&current) {
            candidate.select(best);
            candidate.failures = 0;
            candidate.next_test = now;
        }
        candidate.possible = possible;
    }

    /// Tests the services whose dial-backs have failed again `at` this time, from their best address.
    pub(crate) fn retry_failed(&mut self, at: Instant) {
        for candidate in self.candidates.values_mut().filter(|it| it.failures > 0) {
            candidate.failures = candidate.failures.min(self.config.withdraw_after);
            candidate.next_test = at;
            if let Some(&best) =
                candidate.possible.first().filter(|_| candidate.proven_at.is_none())
            {
                candidate.select(best);
            }
        }
    }

    /// Whether the dial-back of a mapped port has failed since the last call.
    pub(crate) fn take_failed_mapping(&mut self) -> bool {
        std::mem::take(&mut self.has_failed_mapping)
    }

    /// The IPv4 address at which a service was reached without a mapping, behind a NAT.
    pub(crate) fn forwarded_ip(&self, uplink: Uplink) -> Option<IpAddr> {
        let proven = self.candidates.values().filter(|it| it.proven_at.is_some());
        let forwarded = proven.filter(|it| match it.source {
            AddressSource::Peers => true,
            AddressSource::Listener => !uplink.contains(it.addr.ip()),
            AddressSource::Operator | AddressSource::Router => false,
        });
        forwarded.map(|it| it.addr.ip()).find(IpAddr::is_ipv4)
    }

    /// Drops the candidates of a family whose uplink has changed.
    pub(crate) fn forget(&mut self, family: Family) {
        self.candidates.retain(|(_, known), _| *known != family);
    }

    /// Returns the dial-backs to request, each with a server to avoid. `last_arrival` tells when a
    /// service was last reached. Call at least once per second.
    pub(crate) fn poll(
        &mut self,
        last_arrival: impl Fn(Service, Family) -> Option<Instant>,
        now: Instant,
    ) -> Vec<(Multiaddr, Option<PeerId>)> {
        let (config, mut tests) = (&self.config, Vec::new());
        for (&(service, family), candidate) in &mut self.candidates {
            let arrived = last_arrival(service, family);
            let is_due = candidate.next_test <= now;
            // Viewers renew a proof too.
            let since = candidate.testing.or(candidate.proven_at.filter(|_| is_due));
            if since.is_some_and(|since| arrived > Some(since)) {
                if candidate.proven_at.is_none() {
                    tracing::info!(target: "nsn::nat", ?service, addr = %candidate.addr, "service reached from outside");
                }
                (candidate.proven_at, candidate.testing, candidate.failures) = (Some(now), None, 0);
                candidate.next_test = now + config.retest;
            }
            candidate.proven_at.take_if(|at| *at + config.proof_lasts <= now);
            candidate.testing.take_if(|since| *since + config.test_timeout <= now);
            if candidate.testing.is_none() && candidate.next_test <= now {
                (candidate.testing, candidate.next_test) = (Some(now), now + config.retry);
                tests.push((multiaddr(service, candidate.addr), candidate.avoid));
            }
        }
        tests
    }

    /// Handles the end of a dial-back, if it belongs to a service. Call [`Self::poll`] before, since the
    /// server reports a failure also if its attempt has arrived.
    pub(crate) fn on_dial_back(
        &mut self,
        addr: &Multiaddr,
        outcome: DialBack,
        now: Instant,
    ) -> bool {
        let mut candidates = self.candidates.iter_mut();
        let found =
            candidates.find(|((service, _), known)| multiaddr(*service, known.addr) == *addr);
        let Some((_, candidate)) = found else { return false };
        if let (Some(_), DialBack::Failed(server)) = (candidate.testing.take(), outcome) {
            self.has_failed_mapping |= candidate.source == AddressSource::Router;
            candidate.on_failed(server, &self.config, now);
        }
        true
    }

    /// When the service of this family was reached that has the oldest proof.
    pub(crate) fn oldest_proof(&self, family: Family) -> Option<Instant> {
        let of_family = self.candidates.iter().filter(|((_, known), _)| *known == family);
        of_family.filter_map(|(_, candidate)| candidate.proven_at).min()
    }

    /// The candidate of a service, if there is one.
    pub(crate) fn get(&self, service: Service, family: Family) -> Option<ServiceAddress> {
        let &Candidate { addr, source, proven_at, failures, .. } =
            self.candidates.get(&(service, family))?;
        let is_trusted = match source {
            AddressSource::Operator => true,
            AddressSource::Listener => {
                family == Family::V4 && failures < self.config.withdraw_after
            }
            AddressSource::Router | AddressSource::Peers => false,
        };
        let (proven, advertised) = (proven_at.is_some(), proven_at.is_some() || is_trusted);
        Some(ServiceAddress { address: addr, known_from: source, proven, advertised, failures })
    }
}

/// The address for a dial-back.
fn multiaddr(service: Service, addr: SocketAddr) -> Multiaddr {
    match service {
        Service::Shards => quic_addr(addr),
        Service::Https => Multiaddr::from(addr.ip()).with(Protocol::Tcp(addr.port())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    struct Scene {
        addrs: ServiceAddrs,
        addr: SocketAddr,
        now: Instant,
        arrived: Option<Instant>,
    }

    impl Scene {
        fn new(addr: &str, source: AddressSource) -> Self {
            let (addr, now): (SocketAddr, _) = (addr.parse().unwrap(), Instant::now());
            let mut addrs = ServiceAddrs::new(&Config::default());
            addrs.set(
                (Service::Shards, Family::of(addr.ip())),
                vec![PossibleAddr { addr, source }],
                now,
            );
            Self { addrs, addr, now, arrived: None }
        }

        /// Advances the clock, and returns whether a dial-back is requested.
        fn is_tested_after(&mut self, seconds: u64) -> bool {
            self.now += Duration::from_secs(seconds);
            !self.addrs.poll(|_, _| self.arrived, self.now).is_empty()
        }

        fn finish_test(&mut self, arrives: bool) {
            self.now += Duration::from_secs(1);
            self.arrived = arrives.then_some(self.now).or(self.arrived);
            assert!(!self.is_tested_after(0));
            let failed = DialBack::Failed(PeerId::random());
            assert!(self.addrs.on_dial_back(&quic_addr(self.addr), failed, self.now));
        }

        fn is_advertised(&self) -> bool {
            let found = self.addrs.get(Service::Shards, Family::of(self.addr.ip()));
            found.is_some_and(|address| address.advertised)
        }
    }

    #[test]
    fn mapping_is_advertised_while_dial_backs_arrive() {
        let mut scene = Scene::new("8.8.8.8:9003", AddressSource::Router);
        scene.arrived = Some(scene.now);
        assert!(scene.is_tested_after(1) && !scene.is_advertised(), "an earlier arrival");
        scene.finish_test(true);
        assert!(scene.is_advertised() && !scene.is_tested_after(299) && scene.is_tested_after(1));
        scene.finish_test(false);
        assert!(scene.is_advertised() && scene.is_tested_after(10));
        scene.finish_test(false);
        assert!(!scene.is_advertised());
    }

    #[test]
    fn viewers_renew_a_proof_and_silence_ends_it() {
        let mut scene = Scene::new("8.8.8.8:9003", AddressSource::Peers);
        assert!(scene.is_tested_after(0));
        scene.finish_test(true);
        scene.arrived = Some(scene.now + Duration::from_secs(100));
        assert!(!scene.is_tested_after(300) && scene.is_advertised());
        assert!(scene.is_tested_after(900) && !scene.is_advertised());
    }

    #[test]
    fn only_ipv4_listeners_and_the_operator_are_trusted() {
        for (addr, source, before, after) in [
            ("8.8.8.8:9003", AddressSource::Operator, true, true),
            ("8.8.8.8:9003", AddressSource::Listener, true, false),
            ("[2a00:1::2]:9003", AddressSource::Listener, false, false),
        ] {
            let mut scene = Scene::new(addr, source);
            assert_eq!(scene.is_advertised(), before, "{addr} {source:?}");
            for _ in 0..2 {
                assert!(scene.is_tested_after(10));
                scene.finish_test(false);
            }
            assert_eq!(scene.is_advertised(), after, "{addr} {source:?}");
        }
    }

    #[test]
    fn failed_mapping_is_requested_again_and_the_next_one_is_tested() {
        let mut scene = Scene::new("8.8.8.8:9003", AddressSource::Router);
        let other = "8.8.8.8:1024".parse().unwrap();
        let possible =
            [scene.addr, other].map(|addr| PossibleAddr { addr, source: AddressSource::Router });
        let key = (Service::Shards, Family::V4);
        scene.addrs.set(key, possible.to_vec(), scene.now);
        assert!(scene.is_tested_after(0));
        scene.finish_test(false);
        assert!(scene.addrs.take_failed_mapping() && !scene.is_advertised());

        scene.addr = other;
        scene.addrs.set(key, possible.to_vec(), scene.now);
        assert!(scene.is_tested_after(5));
        scene.finish_test(true);
        assert!(!scene.addrs.take_failed_mapping() && scene.is_advertised());
    }

    #[test]
    fn returning_router_ends_the_backoff() {
        let mut scene = Scene::new("8.8.8.8:9003", AddressSource::Router);
        for _ in 0..6 {
            assert!(scene.is_tested_after(300));
            scene.finish_test(false);
        }
        assert!(!scene.is_tested_after(60));

        scene.addrs.retry_failed(scene.now);
        assert!(scene.is_tested_after(0));
    }
}
