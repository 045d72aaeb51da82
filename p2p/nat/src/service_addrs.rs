//! Public addresses of the shard service and of HTTPS, and their proofs. Pure: no clock or I/O.
//!
//! Each service has at most one candidate by family. A peer is asked to dial it back, and it is proven
//! if a connection attempt [arrives](nsn_base::arrivals) meanwhile. The proof is renewed like that of
//! the overlay's addresses.

use crate::{Config, Multiaddr, PeerId, address::quic_addr, backoff, reachability::DialBack};
use libp2p::multiaddr::Protocol;
use nsn_base::{arrivals::Service, uplink::Family};
use schemars::JsonSchema;
use serde::Serialize;
use std::{collections::BTreeMap, net::SocketAddr, time::Instant};

/// Where a service's address is known from, the most reliable first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AddressSource {
    /// The IP address of `public_addrs`. Always advertised.
    Operator,
    /// A public address of this machine. IPv4 is advertised until dial-backs fail, IPv6 only after a
    /// proof, since home routers block it.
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

#[derive(Debug)]
struct Candidate {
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

/// The candidates: at most four.
#[derive(Debug)]
pub(crate) struct ServiceAddrs {
    config: Config,
    candidates: BTreeMap<(Service, Family), Candidate>,
}

impl ServiceAddrs {
    pub(crate) fn new(config: &Config) -> Self {
        Self { config: config.clone(), candidates: BTreeMap::new() }
    }

    /// Sets or removes a candidate. Only an unchanged address keeps its proof.
    pub(crate) fn set(
        &mut self,
        key: (Service, Family),
        candidate: Option<(SocketAddr, AddressSource)>,
        now: Instant,
    ) {
        let Some((addr, source)) = candidate else {
            self.candidates.remove(&key);
            return;
        };
        match self.candidates.get_mut(&key).filter(|known| known.addr == addr) {
            Some(known) if known.source == source => {}
            // A new mapping may have opened the port, or an ended one closed it.
            Some(known) => (known.source, known.failures, known.next_test) = (source, 0, now),
            None => {
                let (proven_at, testing, avoid) = (None, None, None);
                let new = Candidate {
                    addr,
                    source,
                    proven_at,
                    testing,
                    next_test: now,
                    failures: 0,
                    avoid,
                };
                self.candidates.insert(key, new);
            }
        }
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
            let config = &self.config;
            (candidate.failures, candidate.avoid) =
                (candidate.failures.saturating_add(1), Some(server));
            candidate.next_test = now + backoff(config.retry, candidate.failures, config.retest);
            candidate.proven_at.take_if(|_| candidate.failures >= config.withdraw_after);
        }
        true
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
            addrs.set((Service::Shards, Family::of(addr.ip())), Some((addr, source)), now);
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
}
