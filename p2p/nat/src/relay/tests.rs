//! Tests of relay selection, without a network.

use super::{Action, ClientConfig as Config, Need, RelayInfo, Reservations};
use crate::{Multiaddr, PeerId, test_support::peer};
use libp2p::{core::transport::ListenerId, multiaddr::Protocol};
use proptest::prelude::*;
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

const SECOND: Duration = Duration::from_secs(1);

/// An address; each `group` is a different network.
fn addr(group: u8, host: u8) -> Multiaddr {
    format!("/ip4/8.{group}.0.{host}/tcp/1").parse().unwrap()
}

struct Scene {
    relays: Reservations,
    priority: BTreeMap<PeerId, u16>,
    now: Instant,
}

impl Scene {
    fn new(tweak: impl FnOnce(&mut Config)) -> Self {
        let mut config = Config::default();
        tweak(&mut config);
        Self { relays: Reservations::new(&config), priority: BTreeMap::new(), now: Instant::now() }
    }

    fn add_relay(&mut self, n: u8, group: u8, priority: Option<u16>, rtt_ms: u64) {
        let info = RelayInfo { relay: true, addr: Some(addr(group, n)), has_ipv6: false };
        self.relays.on_identified(peer(n), info, self.now);
        self.relays.on_ping(&peer(n), Duration::from_millis(rtt_ms));
        match priority {
            Some(priority) => self.priority.insert(peer(n), priority),
            None => self.priority.remove(&peer(n)),
        };
    }

    fn poll(&mut self, needed: bool) -> Vec<Action> {
        let need = if needed { Need::All } else { Need::None };
        self.relays.poll(need, |peer| self.priority.get(peer).copied(), self.now)
    }

    /// Requests the reservations that are due, each with a new listener.
    fn request_reservations(&mut self) -> Vec<(PeerId, ListenerId)> {
        let mut requested = Vec::new();
        for action in self.poll(true) {
            let Action::Reserve(peer, addr) = action else { continue };
            assert!(addr.iter().any(|part| part == Protocol::P2p(peer)));
            assert_eq!(addr.iter().last(), Some(Protocol::P2pCircuit));
            let listener = ListenerId::next();
            self.relays.on_requested(&peer, Some(listener), self.now);
            requested.push((peer, listener));
        }
        requested
    }

    fn requested_peers(&mut self) -> Vec<PeerId> {
        self.request_reservations().into_iter().map(|(peer, _)| peer).collect()
    }
}

#[test]
fn peers_with_ipv6_alone_need_one_relay_that_has_it() {
    let (config, now) = (Config::default(), Instant::now());
    let mut relays = Reservations::new(&config);
    let add = |relays: &mut Reservations, n, has_ipv6| {
        relays.on_identified(
            peer(n),
            RelayInfo { relay: true, addr: Some(addr(n, n)), has_ipv6 },
            now,
        );
    };
    add(&mut relays, 1, false);
    assert_eq!((relays.poll(Need::Ipv6, |_| Some(0), now), relays.wanted()), (vec![], 0));
    add(&mut relays, 2, true);
    add(&mut relays, 3, true);
    let [Action::Reserve(chosen, _)] = relays.poll(Need::Ipv6, |_| Some(0), now)[..] else {
        panic!()
    };
    assert_ne!(chosen, peer(1));
    relays.on_requested(&chosen, Some(ListenerId::next()), now);
    relays.on_accepted(&chosen, now);
    assert_eq!(
        relays.poll(Need::Ipv6, |_| Some(0), now + 2 * config.release_after),
        [],
        "it is kept"
    );
}

#[test]
fn reservations_wait_for_ask_after() {
    let mut scene = Scene::new(|config| config.ask_after = SECOND);
    scene.add_relay(1, 1, Some(500), 10);
    assert_eq!(scene.request_reservations(), []);
    scene.now += SECOND;
    assert_eq!(scene.poll(false), [], "an address was confirmed");
    assert_eq!(scene.request_reservations(), [], "the time starts again");
    scene.now += SECOND;
    assert_eq!(scene.requested_peers(), [peer(1)]);
}

#[test]
fn relays_are_ordered_by_reputation_then_latency() {
    let mut scene = Scene::new(|config| config.reservations = 4);
    scene.add_relay(1, 1, Some(510), 50);
    scene.add_relay(2, 2, Some(560), 20);
    scene.add_relay(3, 3, Some(900), 200);
    scene.add_relay(4, 4, None, 1);
    scene.add_relay(5, 5, Some(0), 5);
    assert_eq!(
        scene.requested_peers(),
        [peer(3), peer(2), peer(1), peer(5)],
        "relay 4 must not be used"
    );
}

#[test]
fn different_networks_are_preferred() {
    let mut scene = Scene::new(|_| {});
    scene.add_relay(1, 1, Some(900), 10);
    scene.add_relay(2, 1, Some(900), 10);
    scene.add_relay(3, 2, Some(100), 90);
    let requested = scene.requested_peers();
    assert_eq!(requested.len(), 2);
    assert!(requested.contains(&peer(3)), "{requested:?}");
}

#[test]
fn refusing_relay_is_replaced_with_growing_backoff() {
    let mut scene = Scene::new(|config| config.reservations = 1);
    scene.add_relay(1, 1, Some(900), 10);
    scene.add_relay(2, 2, Some(500), 10);
    let [(first, listener)] = scene.request_reservations()[..] else { panic!() };
    assert_eq!(first, peer(1));
    assert_eq!(scene.relays.on_listener_closed(listener, scene.now), Some(peer(1)));
    let [(second, listener)] = scene.request_reservations()[..] else { panic!() };
    assert_eq!(second, peer(2));
    scene.relays.on_accepted(&second, scene.now);
    assert_eq!(scene.relays.active(), 1);
    assert_eq!(scene.request_reservations(), [], "one reservation is sufficient");
    // The connection to the second relay is lost.
    assert_eq!(scene.relays.on_listener_closed(listener, scene.now), Some(peer(2)));
    assert_eq!(scene.request_reservations(), [], "both are in backoff");
    scene.now += Config::default().retry;
    let [(again, listener)] = scene.request_reservations()[..] else { panic!() };
    assert_eq!(again, peer(1), "the better one");
    scene.relays.on_listener_closed(listener, scene.now);
    assert_eq!(scene.requested_peers(), [peer(2)]);
    assert_eq!(
        scene.relays.on_listener_closed(ListenerId::next(), scene.now),
        None,
        "another listener"
    );
}

#[test]
fn lost_reservation_is_requested_again_at_once() {
    let mut scene = Scene::new(|config| config.reservations = 1);
    scene.add_relay(1, 1, Some(900), 10);
    let [(relay, listener)] = scene.request_reservations()[..] else { panic!() };
    scene.relays.on_accepted(&relay, scene.now);
    scene.now += Config::default().retry;
    scene.relays.on_listener_closed(listener, scene.now);
    let [(again, listener)] = scene.request_reservations()[..] else { panic!() };
    assert_eq!(again, relay);
    // A short-lived reservation counts as a failure.
    scene.relays.on_accepted(&relay, scene.now);
    scene.relays.on_listener_closed(listener, scene.now + SECOND);
    assert_eq!(scene.request_reservations(), []);
}

#[test]
fn unresponsive_relay_does_not_delay_the_next() {
    let mut scene = Scene::new(|config| config.reservations = 1);
    scene.add_relay(1, 1, Some(900), 10);
    scene.add_relay(2, 2, Some(500), 10);
    let [(silent, _)] = scene.request_reservations()[..] else { panic!() };
    assert_eq!(scene.request_reservations(), []);
    scene.now += Config::default().timeout;
    assert_eq!(scene.requested_peers(), [peer(2)]);
    // Its late response still counts.
    scene.relays.on_accepted(&silent, scene.now);
    scene.relays.on_accepted(&peer(2), scene.now);
    assert_eq!(scene.relays.active(), 2);
    let views = scene.relays.views(&peer(9), scene.now + SECOND);
    assert_eq!(views.len(), 2);
    assert!(views.iter().all(|view| view.held_secs == 1 && view.address.contains("p2p-circuit")));
}

#[test]
fn unneeded_reservations_are_released_one_by_one() {
    let mut scene = Scene::new(|_| {});
    for n in 1..=2 {
        scene.add_relay(n, n, Some(500), 10);
    }
    let reservations = scene.request_reservations();
    for (peer, _) in &reservations {
        scene.relays.on_accepted(peer, scene.now);
    }
    assert_eq!(scene.poll(false), []);
    scene.now += Config::default().release_after;
    let [Action::Leave(first)] = scene.poll(false)[..] else { panic!() };
    let of_first = reservations.iter().find(|(peer, _)| *peer == first).unwrap();
    scene.relays.on_listener_closed(of_first.1, scene.now);
    let [Action::Leave(second)] = scene.poll(false)[..] else { panic!() };
    assert_ne!(first, second);
}

#[derive(Clone, Debug)]
enum Step {
    Identified(u8, bool, bool),
    Disconnected(u8),
    Accepted(u8),
    ListenerClosed(usize),
    Poll(bool),
    Wait(u16),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        2 => (0..20u8, any::<bool>(), any::<bool>()).prop_map(|(n, r, a)| Step::Identified(n, r, a)),
        1 => (0..20u8).prop_map(Step::Disconnected),
        2 => (0..20u8).prop_map(Step::Accepted),
        2 => (0..8usize).prop_map(Step::ListenerClosed),
        4 => any::<bool>().prop_map(Step::Poll),
        1 => (0..400u16).prop_map(Step::Wait),
    ]
}

proptest! {
    /// For any sequence of events, a relay has at most one pending request, and the limits of
    /// pending requests and known relays hold.
    #[test]
    fn relay_requests_and_table_stay_within_limits(
        steps in proptest::collection::vec(step(), 1..150),
    ) {
        let mut scene = Scene::new(|config| {
            (config.reservations, config.max_relays) = (2, 6);
        });
        for n in 0..20 {
            scene.priority.insert(peer(n), u16::from(n) * 50);
        }
        let mut listeners: Vec<(PeerId, ListenerId, Instant)> = Vec::new();
        for step in steps {
            match step {
                Step::Identified(n, relay, has_addr) => {
                    let addr = has_addr.then(|| addr(n, n));
                    scene.relays.on_identified(peer(n), RelayInfo { relay, addr, has_ipv6: false }, scene.now);
                }
                Step::Disconnected(n) => scene.relays.on_disconnected(&peer(n), scene.now),
                Step::Accepted(n) => scene.relays.on_accepted(&peer(n), scene.now),
                Step::ListenerClosed(index) => {
                    if index < listeners.len() {
                        let (peer, listener, _) = listeners.remove(index);
                        prop_assert_eq!(scene.relays.on_listener_closed(listener, scene.now), Some(peer));
                    }
                }
                Step::Wait(secs) => scene.now += Duration::from_secs(secs.into()),
                Step::Poll(needed) => {
                    for action in scene.poll(needed) {
                        match action {
                            Action::Reserve(peer, _) => {
                                prop_assert!(listeners.iter().all(|(other, ..)| *other != peer));
                                let listener = ListenerId::next();
                                listeners.push((peer, listener, scene.now));
                                scene.relays.on_requested(&peer, Some(listener), scene.now);
                            }
                            Action::Leave(peer) => {
                                let index = listeners.iter().position(|(held, ..)| *held == peer);
                                prop_assert!(index.is_some() && !needed);
                            }
                        }
                    }
                }
            }
            let pending = listeners.iter().filter(|(.., at)| {
                scene.now.saturating_duration_since(*at) < Config::default().timeout
            });
            prop_assert!(pending.count() <= 2);
            prop_assert!(scene.relays.active() <= listeners.len());
            prop_assert!(scene.relays.known() <= 6);
        }
    }
}
