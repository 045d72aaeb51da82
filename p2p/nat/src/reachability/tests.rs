//! Tests of the complete state machine with a simulated clock.

mod random;
mod uplink;

use super::{ReachabilityState::*, *};
use crate::test_support::peer as server;
use nsn_mapping::{MappingBehaviour, NatType, StunOutcome, StunServerResult, infer_mapping};
use std::{
    collections::BTreeSet,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

/// Behind a NAT, with a public IPv6 address.
const HOME: Uplink = Uplink {
    v4: Some(Ipv4Addr::new(192, 168, 1, 2)),
    v6: Some(Ipv6Addr::new(0x2a00, 1, 0, 0, 0, 0, 0, 2)),
};

fn slept() -> Event {
    Event::UplinkChanged(UplinkChange { uplink: HOME, families: Family::ALL.into() })
}

fn addr(text: &str) -> Multiaddr {
    text.parse().unwrap()
}

/// An external address of this node: 256 ports on each of a few IP addresses.
fn outside(network: u8, port: u8) -> Multiaddr {
    addr(&format!("/ip4/8.8.8.{network}/udp/{}/quic-v1", 1000 + u16::from(port)))
}

fn network(n: u8) -> IpGroup {
    IpGroup::from_ip([20, n, 0, 1].into())
}

fn secs(n: u64) -> Duration {
    Duration::from_secs(n)
}

/// Report of a STUN round; each server has its own address.
fn report(responses: &[Option<&str>]) -> StunReport {
    let results = responses.iter().zip(1..).map(|(mapped, n)| StunServerResult {
        server: SocketAddr::new([9, 9, 9, n].into(), 3478),
        result: mapped.map_or(Err(StunOutcome::Timeout), |mapped| Ok(mapped.parse().unwrap())),
        took: Duration::ZERO,
    });
    let results: Vec<_> = results.collect();
    let addrs = results.iter().filter_map(|result| result.result.ok());
    let mapping = infer_mapping(addrs);
    let has_response = responses.iter().any(Option::is_some);
    StunReport { mapping, results, has_response }
}

/// The state machine with its clock and the advertised addresses.
struct Scene {
    machine: Reachability,
    now: Instant,
    advertised: BTreeSet<Multiaddr>,
    tests: Vec<(Multiaddr, Vec<PeerId>)>,
    stun: Vec<bool>,
    mapping_requests: usize,
}

impl Scene {
    fn with(config: Config, policy: AddressPolicy, configured: &[Multiaddr]) -> Self {
        let now = Instant::now();
        let machine = Reachability::new(&config, policy, configured, Some(HOME), now);
        let mut scene = Self {
            machine,
            now,
            advertised: BTreeSet::new(),
            tests: vec![],
            stun: vec![],
            mapping_requests: 0,
        };
        scene.poll();
        scene
    }

    fn new() -> Self {
        let mut config = Config::default();
        config.stun.servers = vec!["a:1".to_owned(), "b:1".to_owned()];
        Self::with(config, AddressPolicy::Global, &[])
    }

    fn on_event(&mut self, event: Event) {
        self.machine.on_event(event, self.now);
        self.poll();
    }

    fn poll(&mut self) {
        for action in self.machine.poll(true, self.now) {
            match action {
                Action::Test { addr, avoid } => self.tests.push((addr, avoid)),
                Action::Advertise(addr) => {
                    assert!(self.advertised.insert(addr), "advertised twice")
                }
                Action::Withdraw(addr) => {
                    assert!(self.advertised.remove(&addr), "was not advertised")
                }
                Action::StartStunRound { discover } => self.stun.push(discover),
                Action::RequestMappings => self.mapping_requests += 1,
            }
        }
    }

    /// Advances the clock in steps of one second.
    fn wait(&mut self, time: Duration) {
        let until = self.now + time;
        while self.now < until {
            self.now += secs(1);
            self.poll();
        }
    }

    fn finish_test(&mut self, addr: &Multiaddr, outcome: DialBack) {
        self.tests.retain(|(tested, _)| tested != addr);
        self.on_event(Event::DialBack { addr: addr.clone(), outcome });
    }

    fn confirm_mapping(&mut self, addr: &Multiaddr) {
        self.on_event(Event::Mapped(addr.clone()));
        self.finish_test(addr, DialBack::Reached(server(1)));
    }

    fn observed(&mut self, addr: &Multiaddr, by: u8) {
        self.on_event(Event::Observed { addr: addr.clone(), network: network(by) });
    }

    fn status(&self, addr: &Multiaddr) -> Option<AddressStatus> {
        self.machine.entries.get(addr).map(|entry| entry.status)
    }

    fn verdict(&self) -> ReachabilityStatus {
        self.machine.verdict(self.now)
    }

    fn state_and_nat(&self) -> (ReachabilityState, NatType) {
        (self.verdict().state, self.verdict().nat)
    }

    fn is_tested(&self, addr: &Multiaddr) -> bool {
        self.tests.iter().any(|(tested, _)| tested == addr)
    }
}

#[test]
fn mapping_is_confirmed_by_a_dial_back() {
    let mut scene = Scene::new();
    let mapped = outside(1, 1);
    scene.on_event(Event::Mapped(mapped.clone()));
    assert_eq!(scene.status(&mapped), Some(AddressStatus::Candidate));
    assert!(scene.advertised.is_empty());
    assert!(scene.is_tested(&mapped), "at once");
    scene.finish_test(&mapped, DialBack::Reached(server(1)));
    assert_eq!(scene.status(&mapped), Some(AddressStatus::Confirmed));
    assert!(scene.advertised.contains(&mapped));
    let verdict = scene.verdict();
    assert_eq!((verdict.state, verdict.confidence), (Mapped, 50));
}

#[test]
fn listen_address_is_withdrawn_while_dial_backs_fail() {
    let mut scene = Scene::new();
    let (own, private) = (addr("/ip4/8.8.8.8/tcp/9000"), addr("/ip4/10.0.0.1/tcp/9000"));
    scene.on_event(Event::Listening(private));
    scene.on_event(Event::Listening(own.clone()));
    assert_eq!(scene.advertised, BTreeSet::from([own.clone()]));
    assert_eq!(scene.verdict().state, Public);
    scene.finish_test(&own, DialBack::Failed(server(1)));
    assert_eq!(scene.status(&own), Some(AddressStatus::Failing));
    assert!(scene.advertised.contains(&own), "a single failure is not enough");
    scene.wait(secs(10));
    assert_eq!(scene.tests, [(own.clone(), vec![server(1)])], "another server is asked");
    scene.finish_test(&own, DialBack::Failed(server(2)));
    assert!(scene.advertised.is_empty());
    scene.wait(secs(20));
    scene.finish_test(&own, DialBack::Reached(server(3)));
    assert_eq!(scene.status(&own), Some(AddressStatus::Trusted));
    assert!(scene.advertised.contains(&own));
    scene.on_event(Event::ListenerClosed(own.clone()));
    assert!(scene.advertised.is_empty(), "it is no longer listened on");
}

#[test]
fn addresses_of_a_name_are_advertised_until_they_fail_or_change() {
    let name = addr("/dns/one.example/tcp/9000");
    let (old, new) = (addr("/ip4/9.9.9.9/tcp/9000"), addr("/ip4/9.9.9.10/tcp/9000"));
    let mut scene =
        Scene::with(Config::default(), AddressPolicy::Global, std::slice::from_ref(&name));

    scene.on_event(Event::Named(vec![old.clone()]));
    assert_eq!(scene.advertised, BTreeSet::from([name.clone(), old.clone()]));
    assert!(scene.machine.has_working_address());

    for n in 1..=2 {
        scene.finish_test(&old, DialBack::Failed(server(n)));
        scene.wait(secs(10));
    }
    assert_eq!(scene.advertised, BTreeSet::from([name.clone()]));
    assert!(!scene.machine.has_working_address(), "the name leads only to that address");

    scene.on_event(Event::Named(vec![new.clone()]));
    assert_eq!(scene.advertised, BTreeSet::from([name, new]));
    assert!(scene.machine.has_working_address());
}

#[test]
fn configured_address_is_never_withdrawn() {
    let configured = addr("/ip4/9.9.9.9/tcp/9000");
    let mut scene =
        Scene::with(Config::default(), AddressPolicy::Global, std::slice::from_ref(&configured));
    assert!(scene.advertised.contains(&configured));
    for n in 0..10 {
        scene.finish_test(&configured, DialBack::Failed(server(n)));
        scene.wait(secs(600));
    }
    scene.on_event(slept());
    scene.wait(secs(3600));
    assert!(scene.advertised.contains(&configured));
    assert_eq!((scene.verdict().state, scene.verdict().confidence), (Offline, 50));
    scene.on_event(Event::Connections { open: 1, udp: 1 });
    assert_eq!((scene.verdict().state, scene.verdict().confidence), (Public, 100));
}

#[test]
fn local_chains_do_not_test_listen_addresses() {
    let mut scene = Scene::with(Config::default(), AddressPolicy::Any, &[]);
    let own = addr("/ip4/127.0.0.1/tcp/9000");
    scene.on_event(Event::Listening(own.clone()));
    // The port of an outbound connection, which is not a listen port.
    scene.observed(&addr("/ip4/127.0.0.1/tcp/41234"), 1);
    scene.wait(secs(3600));
    assert_eq!(scene.advertised, BTreeSet::from([own]));
    assert!(scene.tests.is_empty(), "{:?}", scene.tests);
}

#[test]
fn private_address_behind_a_nat_is_not_public() {
    let mut scene = Scene::with(Config::default(), AddressPolicy::Any, &[]);
    scene.on_event(Event::Connections { open: 2, udp: 2 });
    let own = addr("/ip4/10.0.0.1/udp/9000/quic-v1");
    scene.on_event(Event::Listening(own.clone()));
    assert_eq!(scene.verdict().state, Public, "there is no other observation");
    for by in 1..=2 {
        scene.observed(&outside(1, by), by);
    }
    assert_eq!(scene.verdict().state, Symmetric);
    assert!(scene.advertised.contains(&own));
}

#[test]
fn unsolicited_dial_back_confirms_nothing() {
    let mut scene = Scene::new();
    let external = outside(1, 1);
    scene.finish_test(&external, DialBack::Reached(server(1)));
    assert_eq!(scene.status(&external), None);
    scene.observed(&external, 1);
    scene.finish_test(&external, DialBack::Failed(server(1)));
    // This result arrives after the end of the test.
    scene.finish_test(&external, DialBack::Reached(server(2)));
    assert!(scene.advertised.is_empty());
}

#[test]
fn failing_confirmed_address_is_withdrawn() {
    let mut scene = Scene::new();
    let external = outside(1, 1);
    scene.confirm_mapping(&external);
    scene.wait(secs(299));
    assert!(!scene.is_tested(&external));
    scene.wait(secs(1));
    assert!(scene.is_tested(&external));
    scene.finish_test(&external, DialBack::Failed(server(1)));
    assert_eq!(scene.status(&external), Some(AddressStatus::Failing));
    scene.wait(secs(10));
    scene.finish_test(&external, DialBack::Failed(server(2)));
    assert_eq!(scene.status(&external), Some(AddressStatus::Withdrawn));
    assert!(scene.advertised.is_empty());
}

#[test]
fn confirmation_expires_without_new_dial_backs() {
    let mut scene = Scene::new();
    let external = outside(1, 1);
    scene.confirm_mapping(&external);
    scene.wait(secs(899));
    assert!(scene.advertised.contains(&external));
    scene.wait(secs(1));
    assert!(scene.advertised.is_empty());
}

#[test]
fn new_public_address_withdraws_the_old_one() {
    let mut scene = Scene::new();
    let before = outside(1, 1);
    scene.confirm_mapping(&before);
    scene.on_event(Event::Stun(report(&[Some("8.8.8.1:5"), Some("8.8.8.1:5")])));
    assert!(scene.advertised.contains(&before));
    scene.on_event(Event::Stun(report(&[Some("8.8.8.2:5"), Some("8.8.8.2:5")])));
    assert!(scene.advertised.is_empty());
    assert_eq!(scene.mapping_requests, 1, "port mappings are requested again");
}

#[test]
fn single_false_stun_response_only_causes_a_test() {
    let mut scene = Scene::new();
    let before = outside(1, 1);
    scene.confirm_mapping(&before);
    scene.on_event(Event::Stun(report(&[Some("8.8.8.66:5"), None])));
    assert!(scene.advertised.contains(&before) && scene.is_tested(&before));
    scene.finish_test(&before, DialBack::Reached(server(2)));
    scene.wait(secs(60));
    assert!(scene.advertised.contains(&before));
    // If a later report is true, the old address is withdrawn after its deadline.
    scene.on_event(Event::Stun(report(&[Some("8.8.8.67:5"), None])));
    scene.wait(secs(20));
    assert!(scene.advertised.is_empty());
    // Two contradictory responses have no effect.
    let mut scene = Scene::new();
    scene.confirm_mapping(&before);
    scene.on_event(Event::Stun(report(&[Some("8.8.8.66:5"), Some("8.8.8.1:5")])));
    assert!(!scene.is_tested(&before));
}

#[test]
fn lost_mappings_keep_the_nat_type() {
    let mut scene = Scene::new();
    let (before, after) = (outside(1, 1), outside(1, 2));
    scene.observed(&before, 1);
    scene.observed(&before, 2);
    scene.finish_test(&before, DialBack::Reached(server(1)));
    assert_eq!(scene.verdict().mapping, Some(MappingBehaviour::Independent));
    scene.on_event(Event::NatRebound);
    assert!(
        scene.is_tested(&before) && scene.advertised.contains(&before),
        "it stays until the deadline"
    );
    scene.observed(&after, 1);
    assert_eq!(scene.verdict().mapping, None);
    scene.observed(&after, 2);
    assert_eq!(scene.verdict().mapping, Some(MappingBehaviour::Independent));
    scene.finish_test(&after, DialBack::Reached(server(1)));
    scene.finish_test(&before, DialBack::Failed(server(1)));
    scene.wait(Config::default().prove_within);
    assert_eq!(scene.advertised, BTreeSet::from([after]));
    assert_eq!(scene.mapping_requests, 0, "there are no port mappings");
}

#[test]
fn losing_all_connections_retests_all_addresses() {
    let mut scene = Scene::new();
    let external = outside(1, 1);
    scene.on_event(Event::Connections { open: 2, udp: 2 });
    scene.confirm_mapping(&external);
    scene.on_event(Event::Connections { open: 1, udp: 1 });
    assert!(!scene.is_tested(&external));
    scene.stun.clear();
    scene.on_event(Event::Connections { open: 0, udp: 0 });
    assert!(scene.is_tested(&external));
    assert_eq!(scene.stun, [false]);
    scene.wait(secs(20));
    assert!(scene.advertised.is_empty());
}

#[test]
fn no_requests_without_servers() {
    let mut config = Config::default();
    config.stun.servers.clear();
    let mut machine = Reachability::new(&config, AddressPolicy::Global, &[], None, Instant::now());
    let now = Instant::now();
    machine.on_event(Event::Mapped(outside(1, 1)), now);
    assert_eq!(machine.poll(false, now), []);
    assert!(matches!(machine.poll(true, now).as_slice(), [Action::Test { .. }]));
}

#[test]
fn stun_rounds_follow_their_intervals() {
    let mut scene = Scene::new();
    assert_eq!(scene.stun, [true], "at once");
    scene.wait(secs(1800));
    assert_eq!(scene.stun.len(), 181);
    assert_eq!(scene.stun.iter().filter(|discover| **discover).count(), 2);
}

#[test]
fn undialable_addresses_are_no_candidates() {
    let mut scene = Scene::new();
    for bad in [
        "/ip4/192.168.1.7/tcp/9000",
        "/ip4/100.64.0.1/udp/9000/quic-v1",
        "/ip4/8.8.8.8/tcp/0",
        "/memory/7",
        "/ip4/8.8.8.8/tcp/1/p2p-circuit",
    ] {
        scene.observed(&addr(bad), 1);
        scene.on_event(Event::Mapped(addr(bad)));
    }
    assert!(scene.machine.addresses().is_empty() && scene.tests.is_empty());
}

#[test]
fn observed_addresses_reveal_the_nat_type() {
    let mut scene = Scene::new();
    scene.on_event(Event::Connections { open: 2, udp: 2 });
    scene.observed(&outside(1, 1), 1);
    assert_eq!(scene.verdict().state, Unknown);
    scene.observed(&outside(1, 1), 2);
    let verdict = scene.verdict();
    assert_eq!((verdict.state, verdict.nat, verdict.confidence), (Cone, NatType::Cone, 75));
    assert_eq!(verdict.public_ip, Some([8, 8, 8, 1].into()));

    let mut scene = Scene::new();
    scene.on_event(Event::Connections { open: 3, udp: 3 });
    for n in 1..=3 {
        scene.observed(&outside(1, n), n);
    }
    let verdict = scene.verdict();
    assert_eq!((verdict.state, verdict.confidence), (Symmetric, 88));
    assert_eq!(verdict.mapping, Some(MappingBehaviour::Dependent));
    // Old observations expire.
    scene.wait(secs(600));
    assert_eq!(scene.verdict().state, Unknown);
}

#[test]
fn stun_reveals_the_nat_type() {
    let mut scene = Scene::new();
    scene.on_event(Event::Connections { open: 1, udp: 1 });
    scene.on_event(Event::Stun(report(&[Some("8.8.8.1:5"), Some("8.8.8.1:5")])));
    assert_eq!(scene.state_and_nat(), (Cone, NatType::Cone));
    // A round without discovery keeps the previous result.
    scene.on_event(Event::Stun(StunReport { mapping: None, ..report(&[Some("8.8.8.1:5"), None]) }));
    assert_eq!(scene.verdict().nat, NatType::Cone);
    scene.on_event(Event::Stun(report(&[Some("8.8.8.2:5"), Some("8.8.8.2:6")])));
    assert_eq!(scene.state_and_nat(), (Symmetric, NatType::Symmetric));
}

#[test]
fn no_stun_response_with_tcp_means_udp_blocked() {
    let mut scene = Scene::new();
    scene.on_event(Event::Connections { open: 2, udp: 0 });
    scene.on_event(Event::Stun(report(&[None, None])));
    let verdict = scene.verdict();
    assert_eq!((verdict.state, verdict.nat), (UdpBlocked, NatType::UdpBlocked));
    assert_eq!(verdict.confidence, 50);
    scene.on_event(Event::Stun(report(&[None, None])));
    assert_eq!(scene.verdict().confidence, 75);
    // A UDP connection shows that UDP works and the STUN servers are down.
    scene.on_event(Event::Connections { open: 2, udp: 1 });
    assert_eq!(scene.verdict().state, Unknown);
}

#[test]
fn stun_error_shows_that_udp_works() {
    let mut scene = Scene::new();
    scene.on_event(Event::Connections { open: 2, udp: 0 });
    let refused = StunReport { has_response: true, ..report(&[None, None]) };
    scene.on_event(Event::Stun(refused));
    assert_eq!(scene.verdict().state, Unknown);
}

#[test]
fn node_without_connections_becomes_offline() {
    let mut scene = Scene::new();
    scene.on_event(Event::Stun(report(&[None, None])));
    assert_eq!(scene.verdict().state, Unknown);
    scene.wait(secs(30));
    let verdict = scene.verdict();
    assert_eq!((verdict.state, verdict.confidence), (Offline, 75));
    scene.on_event(Event::Stun(report(&[Some("8.8.8.1:5"), Some("8.8.8.1:5")])));
    assert_eq!(scene.verdict().state, Cone, "the internet is reachable");
}

#[test]
fn firewalled_public_address_counts_as_cone() {
    let mut scene = Scene::new();
    scene.on_event(Event::Connections { open: 1, udp: 1 });
    let own = addr("/ip4/8.8.8.1/udp/9000/quic-v1");
    scene.on_event(Event::Listening(own.clone()));
    scene.on_event(Event::Stun(report(&[Some("8.8.8.1:5"), None])));
    assert_eq!(scene.state_and_nat(), (Public, NatType::None));
    for n in 1..=2 {
        scene.wait(secs(10));
        scene.finish_test(&own, DialBack::Failed(server(n)));
    }
    assert_eq!(scene.state_and_nat(), (Cone, NatType::None));
}

#[test]
fn false_reports_do_not_evict_working_addresses() {
    let config = Config { max_candidates: 4, ..Config::default() };
    let mut scene = Scene::with(config, AddressPolicy::Global, &[]);
    let (works, external) = (outside(1, 1), outside(1, 2));
    scene.confirm_mapping(&works);
    for n in 1..=3 {
        scene.observed(&external, n);
    }
    for port in 10..200 {
        scene.observed(&outside(7, port), 9);
    }
    assert_eq!(scene.machine.addresses().len(), 4);
    assert_eq!(scene.status(&works), Some(AddressStatus::Confirmed));
    assert_eq!(scene.status(&external), Some(AddressStatus::Candidate));
    // A mapping evicts an address that was never reached.
    let mapped = outside(1, 3);
    scene.on_event(Event::Mapped(mapped.clone()));
    assert_eq!(scene.status(&mapped), Some(AddressStatus::Candidate));
}
