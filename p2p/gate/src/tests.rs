//! Tests of admission control with a simulated clock.

use super::{
    Admission, BanTarget, ConnectionRefusal, Direction,
    InboundDecision::{self, Accept},
    admission::Timestamp,
    config::{Config, Settings},
    counts::EstablishedConnection,
};
use crate::{AddressPolicy, AutoSwitch, PeerId, Standing, identity::peer_id_of};
use libp2p::swarm::ConnectionId;
use proptest::prelude::*;
use std::{
    net::IpAddr,
    time::{Duration, Instant},
};

fn peer(n: u16) -> PeerId {
    let [a, b] = n.to_be_bytes();
    let mut key = [7; 32];
    (key[0], key[1]) = (a, b);
    peer_id_of(&key).unwrap()
}

fn ip(n: u16) -> IpAddr {
    let [a, b] = n.to_be_bytes();
    [20 + a, 0, 0, b].into()
}

fn id(n: usize) -> ConnectionId {
    ConnectionId::new_unchecked(n)
}

type Decision = Result<InboundDecision, ConnectionRefusal>;

const GOOD: Option<Standing> = Some(Standing::NEUTRAL);

/// The settings that the tests change. The limits are the defaults of the overlay.
struct TestSettings {
    admission: Config,
    max_connections: usize,
    max_per_peer: usize,
    max_pending_inbound: usize,
}

/// Admission control with its clock.
struct Scene {
    admission: Admission,
    now: Timestamp,
    ids: usize,
}

impl Scene {
    fn new(tweak: impl FnOnce(&mut TestSettings)) -> Self {
        let mut config = TestSettings {
            admission: Config { caps_by_address: AutoSwitch::Off, ..Config::default() },
            max_connections: 256,
            max_per_peer: 2,
            max_pending_inbound: 64,
        };
        tweak(&mut config);
        let settings = Settings {
            admission: &config.admission,
            policy: AddressPolicy::Any,
            max_connections: config.max_connections,
            max_per_peer: config.max_per_peer,
            max_pending_inbound: config.max_pending_inbound,
        };
        let now = Timestamp { instant: Instant::now(), unix_ms: 1_000_000 };
        Self { admission: Admission::new(settings, peer(0), vec![], now), now, ids: 0 }
    }

    fn wait(&mut self, duration: Duration) {
        self.now.instant += duration;
        self.now.unix_ms += u64::try_from(duration.as_millis()).unwrap();
    }

    fn tick(&mut self) {
        self.admission.tick(|_| None, self.now);
    }

    fn inbound(&mut self, from: Option<IpAddr>, is_validated: bool) -> Decision {
        self.admission.check_inbound(from, is_validated, self.now)
    }

    fn connection(&self, peer: PeerId, direction: Direction, at: IpAddr) -> EstablishedConnection {
        let (remote, since) = (Some(at), self.now.instant);
        EstablishedConnection { peer, direction, is_relayed: false, remote, since }
    }

    /// An inbound connection that starts its handshake.
    fn start_handshake(&mut self, from: IpAddr) -> Result<ConnectionId, ConnectionRefusal> {
        self.admission.check_inbound(Some(from), true, self.now)?;
        self.ids += 1;
        self.admission.counts.on_pending_inbound(id(self.ids), Some(from));
        Ok(id(self.ids))
    }

    /// Also completes the handshake. Returns the evicted connection, if any.
    fn connect(
        &mut self,
        peer: PeerId,
        from: IpAddr,
        standing: Option<Standing>,
    ) -> Result<(ConnectionId, Option<ConnectionId>), ConnectionRefusal> {
        let new = self.start_handshake(from)?;
        let decision = self.admission.admit_inbound(&peer, Some(from), standing, self.now);
        let evicted = decision.inspect_err(|_| self.admission.counts.on_pending_ended(new))?;
        self.admission.opened(new, self.connection(peer, Direction::Inbound, from), standing);
        Ok((new, evicted))
    }
}

#[test]
fn unknown_peer_is_refused_at_the_limit() {
    let mut scene = Scene::new(|config| config.max_connections = 5);
    for n in 1..=4 {
        scene.connect(peer(n), ip(n), None).unwrap();
    }
    assert_eq!(scene.connect(peer(5), ip(5), None), Err(ConnectionRefusal::OutboundReserve));
    assert_eq!(scene.admission.check_dial(Some(&peer(6)), None, scene.now), Ok(()));
}

#[test]
fn known_peer_evicts_from_the_largest_group() {
    let mut scene = Scene::new(|config| config.max_connections = 5);
    let (known, _) = scene.connect(peer(1), ip(1), None).unwrap();
    scene.wait(Duration::from_secs(60));
    scene.tick();
    scene.admission.closed(known);

    let flood: [IpAddr; 3] = [[9, 9, 0, 1].into(), [9, 9, 0, 2].into(), [9, 9, 0, 3].into()];
    let mut connections = Vec::new();
    for (n, from) in (100..).zip(flood) {
        scene.wait(Duration::from_secs(1));
        connections.push(scene.connect(peer(n), from, None).unwrap().0);
    }
    scene.wait(Duration::from_secs(1));
    scene.connect(peer(200), ip(200), None).unwrap();

    let (_, evicted) = scene.connect(peer(1), ip(1), None).unwrap();
    assert_eq!(evicted, Some(connections[2]), "the youngest one is alone in its network");
    // While that connection is closing, another one is evicted for the next known peer.
    let (_, evicted) = scene.connect(peer(1), ip(1), None).unwrap();
    assert_eq!(evicted, Some(connections[1]));
}

#[test]
fn only_bound_peers_evict_established_peers() {
    let mut scene = Scene::new(|config| config.max_connections = 2);
    let (known, _) = scene.connect(peer(1), ip(1), None).unwrap();
    scene.wait(Duration::from_secs(60));
    scene.tick();
    scene.admission.closed(known);
    let (established, _) = scene.connect(peer(2), ip(2), None).unwrap();
    scene.wait(Duration::from_secs(60));
    scene.tick();
    assert_eq!(scene.connect(peer(1), ip(1), None), Err(ConnectionRefusal::OutboundReserve));

    // Before the handshake, only a source with a known bound peer is accepted.
    assert_eq!(scene.connect(peer(3), ip(3), GOOD), Err(ConnectionRefusal::OutboundReserve));
    scene.admission.closed(established);
    let (bound, _) = scene.connect(peer(3), ip(3), GOOD).unwrap();
    scene.admission.closed(bound);
    let (established, _) = scene.connect(peer(2), ip(2), None).unwrap();
    scene.wait(Duration::from_secs(60));
    scene.tick();
    let (_, evicted) = scene.connect(peer(3), ip(3), GOOD).unwrap();
    assert_eq!(evicted, Some(established));
}

#[test]
fn ban_during_the_handshake_applies() {
    let mut scene = Scene::new(|_| {});
    scene.start_handshake(ip(1)).unwrap();
    let target = BanTarget::Ip(ip(1));
    let (_, to_disconnect) = scene.admission.ban(target, None, String::new(), scene.now).unwrap();
    assert!(to_disconnect.is_empty(), "it is not open yet");
    let (from, other) = (Some(ip(1)), Some(ip(2)));
    let inbound = scene.admission.admit_inbound(&peer(1), from, None, scene.now);
    assert_eq!(inbound, Err(ConnectionRefusal::Banned));
    let outbound = |at| scene.admission.admit_outbound(&peer(1), at, None, scene.now);
    assert_eq!((outbound(from), outbound(other)), (Err(ConnectionRefusal::Banned), Ok(())));
}

#[test]
fn spoofed_addresses_do_not_exhaust_limits() {
    let mut scene = Scene::new(|_| {});
    let mut accepted = 0;
    for n in 0..10_000u16 {
        scene.wait(Duration::from_millis(1));
        // Spoofed clients never respond, so each handshake lasts until its timeout.
        if scene.inbound(Some(ip(n)), false) == Ok(Accept) {
            accepted += 1;
            scene.admission.counts.on_pending_inbound(id(accepted), Some(ip(n)));
        }
    }
    assert_eq!(accepted, 16, "a quarter of the handshake slots");
    scene.wait(Duration::from_secs(1));
    for n in 0..16 {
        assert_eq!(scene.inbound(Some([9, 9, 9, n].into()), true), Ok(Accept));
    }
    // A single spoofed source does not use up its tokens either.
    let mut scene = Scene::new(|config| config.admission.source_rate = 1);
    for n in 0..100 {
        if scene.inbound(Some(ip(1)), false) == Ok(Accept) {
            scene.admission.counts.on_pending_inbound(id(n), Some(ip(1)));
        }
    }
    assert_eq!(scene.inbound(Some(ip(1)), true), Ok(Accept));
}

#[test]
fn one_source_cannot_occupy_all_handshake_slots() {
    let mut scene = Scene::new(|config| config.admission.source_burst = 100);
    for _ in 0..16 {
        scene.start_handshake(ip(1)).unwrap();
    }
    assert_eq!(scene.start_handshake(ip(1)), Err(ConnectionRefusal::Pending));
    for n in 2..18 {
        scene.start_handshake(ip(n)).unwrap();
    }
    assert_eq!(
        scene.start_handshake(ip(99)),
        Err(ConnectionRefusal::Pending),
        "the rest is for known sources"
    );
}

#[test]
fn in_process_connections_have_no_address_limits() {
    let mut scene = Scene::new(|config| {
        config.admission.burst = 2;
        config.admission.caps_by_address = AutoSwitch::On;
        config.admission.max_per_ip = 1;
    });
    for n in 0..64 {
        assert_eq!(scene.inbound(None, true), Ok(Accept));
        scene.admission.counts.on_pending_inbound(id(n), None);
    }
    assert_eq!(scene.inbound(None, true), Err(ConnectionRefusal::Pending));
}

#[test]
fn circuits_share_the_quota_of_unknown_sources() {
    let mut scene = Scene::new(|config| {
        config.admission.burst = 8;
        config.max_pending_inbound = 6;
    });
    for n in 0..3 {
        assert_eq!(scene.admission.check_inbound_circuit(scene.now), Ok(Accept));
        scene.admission.counts.on_pending_inbound(id(n), None);
    }
    assert_eq!(scene.admission.check_inbound_circuit(scene.now), Err(ConnectionRefusal::Pending));
    for n in 0..3 {
        scene.admission.counts.on_pending_ended(id(n));
    }
    assert_eq!(scene.admission.check_inbound_circuit(scene.now), Ok(Accept));
    assert_eq!(
        scene.admission.check_inbound_circuit(scene.now),
        Err(ConnectionRefusal::Rate),
        "half of the burst"
    );
    assert_eq!(scene.start_handshake(ip(1)), Err(ConnectionRefusal::Rate));
}

#[test]
fn ban_applies_to_existing_and_new_connections() {
    let mut scene = Scene::new(|_| {});
    for n in 1..=3 {
        scene.connect(peer(n), ip(n.min(2)), None).unwrap();
    }
    let ban = |scene: &mut Scene, target| {
        let time = Some(Duration::from_secs(10));
        scene.admission.ban(target, time, String::new(), scene.now).unwrap().1
    };
    assert_eq!(ban(&mut scene, BanTarget::Peer(peer(1))), [peer(1)].into());
    assert_eq!(ban(&mut scene, BanTarget::Peer(peer(9))), [].into());
    assert_eq!(ban(&mut scene, BanTarget::Ip(ip(2))), [peer(2), peer(3)].into());
    assert_eq!(scene.start_handshake(ip(2)), Err(ConnectionRefusal::Banned));
    assert!(scene.admission.check_address(Some(ip(2)), scene.now).is_err());
    assert_eq!(scene.connect(peer(1), ip(7), None), Err(ConnectionRefusal::Banned));
    assert_eq!(
        scene.admission.check_dial(Some(&peer(9)), None, scene.now),
        Err(ConnectionRefusal::Banned)
    );
    scene.wait(Duration::from_secs(10));
    assert_eq!(scene.admission.check_dial(Some(&peer(9)), None, scene.now), Ok(()));
    assert!(scene.admission.tick(|_| None, scene.now), "the bans have expired");
    assert!(!scene.admission.tick(|_| None, scene.now));
}

#[test]
fn pending_dials_are_limited() {
    let mut scene = Scene::new(|config| config.admission.max_pending_outbound = 2);
    for n in 0..2 {
        assert_eq!(scene.admission.check_dial(None, None, scene.now), Ok(()));
        scene.admission.counts.on_pending_outbound(id(n));
    }
    assert_eq!(scene.admission.check_dial(None, None, scene.now), Err(ConnectionRefusal::Pending));
    scene.admission.counts.on_pending_ended(id(0));
    assert_eq!(scene.admission.check_dial(None, None, scene.now), Ok(()));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// For any sequence of connections, the limits hold, and no entry remains after all have closed
    /// and expired.
    #[test]
    fn tables_are_bounded_and_become_empty(
        steps in prop::collection::vec((0u16..600, 0u8..4, 0u64..3000, any::<bool>()), 1..600),
    ) {
        let mut scene = Scene::new(|config| {
            config.admission = Config { max_sources: 50, max_known: 20, ..config.admission.clone() };
            config.admission.caps_by_address = AutoSwitch::On;
            config.max_connections = 40;
        });
        let mut open = Vec::new();
        for (n, action, wait_ms, bound) in steps {
            scene.wait(Duration::from_millis(wait_ms));
            let standing = if bound { GOOD } else { None };
            match action {
                0 if !open.is_empty() => {
                    let closed = open.swap_remove(usize::from(n) % open.len());
                    scene.admission.closed(closed);
                }
                1 => scene.tick(),
                2 => {
                    if let Ok(new) = scene.start_handshake(ip(n)) {
                        scene.admission.counts.on_pending_ended(new);
                    }
                }
                _ => {
                    if let Ok((new, evicted)) = scene.connect(peer(n + 1), ip(n), standing) {
                        open.push(new);
                        if let Some(evicted) = evicted {
                            scene.admission.closed(evicted);
                            open.retain(|open| *open != evicted);
                        }
                    }
                }
            }
            let status = scene.admission.status(scene.now);
            prop_assert!(status.inbound <= status.inbound_limit, "{status:?}");
            prop_assert_eq!(status.inbound, open.len());
            prop_assert!(status.known_sources <= 20 && status.recent_sources <= 50);
        }
        for closed in open {
            scene.admission.closed(closed);
        }
        scene.wait(Duration::from_secs(86_400));
        scene.tick();
        let status = scene.admission.status(scene.now);
        prop_assert_eq!((status.known_sources, status.recent_sources), (0, 0));
        prop_assert!(scene.admission.counts.is_empty() && scene.admission.has_no_evictions());
    }
}

#[test]
fn dial_back_raises_the_peer_limit_briefly() {
    let mut scene = Scene::new(|config| config.max_per_peer = 1);
    let refused = Err(ConnectionRefusal::PerPeer);
    let dial = |scene: &Scene| scene.admission.check_dial(Some(&peer(1)), GOOD, scene.now);
    let open = |scene: &mut Scene| {
        scene.ids += 1;
        let connection = scene.connection(peer(1), Direction::Outbound, ip(1));
        scene.admission.opened(id(scene.ids), connection, GOOD);
    };
    open(&mut scene);
    assert!(scene.admission.admit_inbound(&peer(1), Some(ip(1)), GOOD, scene.now).is_err());
    assert_eq!(dial(&scene), Ok(()), "this node may open one more");
    open(&mut scene);
    assert_eq!(dial(&scene), refused);
    scene.admission.allow_extra_connection(&peer(1), scene.now.instant);
    for _ in 0..2 {
        assert_eq!(dial(&scene), Ok(()));
        open(&mut scene);
    }
    assert_eq!(dial(&scene), refused, "two extra connections");
    assert!(scene.admission.admit_inbound(&peer(1), Some(ip(1)), GOOD, scene.now).is_err());
    assert_eq!(scene.admission.check_dial(Some(&peer(2)), GOOD, scene.now), Ok(()));
    // One extra connection has closed.
    scene.admission.closed(id(scene.ids));
    assert_eq!(dial(&scene), Ok(()));
    scene.wait(Duration::from_secs(30));
    assert_eq!(dial(&scene), refused);
}

#[test]
fn peers_with_extra_connections_are_limited() {
    let mut scene = Scene::new(|config| config.max_per_peer = 0);
    for n in 1..=1000 {
        scene.admission.allow_extra_connection(&peer(n), scene.now.instant);
    }
    let peers_with_extra = |scene: &mut Scene| {
        let mut admit = |n| scene.admission.admit_inbound(&peer(n), None, GOOD, scene.now);
        (1..=1000).filter(|n| admit(*n).is_ok()).count()
    };
    assert_eq!(peers_with_extra(&mut scene), 256);
    scene.wait(Duration::from_secs(30));
    assert_eq!(peers_with_extra(&mut scene), 0);
    scene.admission.allow_extra_connection(&peer(1000), scene.now.instant);
    assert_eq!(peers_with_extra(&mut scene), 1);
}

#[test]
fn latest_address_probes_are_tracked() {
    let mut scene = Scene::new(|_| {});
    for n in 0..1000 {
        scene.admission.register_address_probe(id(n));
    }
    let tracked = (0..2000).filter(|n| scene.admission.is_address_probe(id(*n))).count();
    assert_eq!(tracked, 256);
    assert!(scene.admission.is_address_probe(id(999)), "the last ones");
}
