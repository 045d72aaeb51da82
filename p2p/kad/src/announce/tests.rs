//! The announcer in a network whose lookups are perfect.

use super::*;
use crate::identity::peer_id_of;
use ProvideClass::{Cached, Kept};
use proptest::prelude::*;

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);

struct World {
    announcer: Announcer,
    peers: Vec<(Point, Contact)>,
    /// Number of a round's peers that store nothing.
    refusing: usize,
    start: Instant,
    now: Instant,
    /// Each key that was sent, with its peers and the time.
    sent: Vec<(Key, Vec<Contact>, Instant)>,
}

impl World {
    fn new(peers: u8, keys: u32) -> Self {
        let (announcer, now) = (Announcer::new(&crate::Config::default()), Instant::now());
        let mut world =
            Self { announcer, peers: vec![], refusing: 0, start: now, now, sent: vec![] };
        world.grow(peers);
        (0..keys).for_each(|n| _ = world.provide(n));
        world
    }

    fn clocks(&self) -> (Instant, u64) {
        (self.now, 1_000_000 + u64::try_from((self.now - self.start).as_millis()).unwrap())
    }

    fn provide(&mut self, n: u32) -> AnnounceStatus {
        self.announcer.provide(Key::test(n), Kept, self.clocks()).unwrap()
    }

    fn grow(&mut self, peers: u8) {
        let contact = |peer| (Point::of_peer(&peer), Contact { peer, addresses: vec![] });
        self.peers = (0..peers).map(|n| contact(peer_id_of(&[n; 32]).unwrap())).collect();
        self.announcer.set_peers(peers.into());

        let own = Key::test(u32::MAX);
        self.announcer.on_neighbours(&Point::of_key(&own), &self.closest(&own), self.now);
    }

    fn closest(&self, key: &Key) -> Vec<Contact> {
        let (centre, mut peers) = (Point::of_key(key), self.peers.clone());
        peers.sort_by_cached_key(|(point, _)| point.distance(&centre));
        peers.into_iter().take(20).map(|(_, contact)| contact).collect()
    }

    /// Lets time pass. Returns the number of keys sent.
    fn run(&mut self, time: Duration) -> usize {
        let (until, before) = (self.now + time, self.sent.len());
        while let Some(at) = self.announcer.wakes_at(self.now).filter(|at| *at <= until) {
            self.now = self.now.max(at);
            let key = self.announcer.next_lookup(self.now).unwrap();
            let closest = self.closest(&key);
            let batch = self.announcer.on_closest(&closest, true, self.now).unwrap();
            for n in 0..closest.len() {
                self.announcer.on_sent(batch.round, n >= self.refusing, self.clocks());
            }
            self.sent.extend(batch.keys.iter().map(|key| (*key, closest.clone(), self.now)));
        }
        self.now = until;
        self.sent.len() - before
    }

    fn tick(&mut self, ports: &[u16]) {
        let address = |port| format!("/ip4/8.8.8.8/tcp/{port}").parse().unwrap();
        self.announcer.on_tick(&ports.iter().map(address).collect::<Vec<_>>(), false, self.now);
    }
}

#[test]
fn few_lookups_place_keys_on_their_closest_peers() {
    let mut world = World::new(200, 2000);
    assert_eq!(world.run(HOUR), 2000);
    let status = world.announcer.status();
    assert!(status.unannounced == 0 && status.done.lookups <= 32, "{status:?}");
    assert!((100..400).contains(&status.network_size.unwrap()), "{status:?}");
    for (key, peers, _) in world.sent.iter().step_by(10) {
        let placed = world.closest(key).iter().filter(|it| peers.contains(it)).count();
        assert!(placed >= 8, "{placed}");
    }
    assert_eq!((world.run(10 * HOUR), world.run(2 * HOUR)), (0, 2000), "renewed after 12 hours");
}

#[test]
fn rate_stays_below_what_peers_accept() {
    let mut world = World::new(3, 5000);
    world.run(10 * SECOND);
    let early = world.sent.len();
    assert!((1000..=2000).contains(&early), "{early}");
    assert_eq!(world.run(60 * SECOND), 5000 - early);
}

#[test]
fn new_key_overtakes_renewals() {
    let mut world = World::new(3, 5000);
    world.run(12 * HOUR);
    world.announcer.repeat(usize::MAX, |_, _| true, world.now);
    world.run(SECOND);
    world.provide(9999);
    world.run(6 * SECOND);
    assert_eq!(world.provide(9999), AnnounceStatus::Confirmed);
}

#[test]
fn key_without_a_majority_is_retried_and_late() {
    let mut world = World::new(20, 1);
    world.refusing = 10;
    assert_eq!(world.run(60 * SECOND), 5, "after 2, 4, 8 and 16 s");
    world.tick(&[]);
    let status = world.announcer.status();
    assert_eq!((status.unannounced, status.lag_seconds), (1, 59));
    world.refusing = 9;
    assert_eq!((world.run(HOUR), world.provide(0)), (1, AnnounceStatus::Confirmed));
}

#[test]
fn incomplete_lookup_announces_only_its_key() {
    let mut world = World::new(3, 10);
    let (closest, now) = (world.closest(&Key::test(0)), world.now + SECOND);
    let key = world.announcer.next_lookup(now).unwrap();
    assert_eq!(world.announcer.on_closest(&closest, false, now).unwrap().keys, [key]);
}

#[test]
fn vanished_peers_do_not_make_a_large_network_one_region() {
    let mut world = World::new(200, 400);
    let now = world.now + SECOND;
    let key = world.announcer.next_lookup(now).unwrap();
    let responding = &world.closest(&key)[..15];
    let keys = world.announcer.on_closest(responding, true, now).unwrap().keys;
    assert!(keys.len() > 1 && keys.iter().all(|key| responding.contains(&world.closest(key)[0])));
}

#[test]
fn keys_wait_for_peers_and_follow_a_growing_network() {
    let mut world = World::new(0, 10);
    for (peers, sent) in [(0, 0), (2, 10), (3, 0), (4, 10), (40, 10), (40, 0), (250, 10), (250, 0)]
    {
        world.grow(peers);
        assert_eq!(world.run(60 * SECOND), sent, "{peers} peers");
    }
}

#[test]
fn only_keys_of_a_split_are_repeated_after_it() {
    let mut world = World::new(40, 10);
    world.run(HOUR);

    // The routing table still has all peers.
    world.peers.truncate(4);
    world.provide(10);
    assert_eq!(world.run(60 * SECOND), 1);

    world.grow(40);
    assert_eq!(world.run(SECOND), 1);
    assert_eq!(world.sent.last().unwrap().1, world.closest(&Key::test(10)));
}

#[test]
fn all_keys_are_announced_as_soon_as_a_graylisting_ends() {
    let mut world = World::new(20, 10);
    world.run(HOUR);
    // The next try of this key is minutes away.
    world.refusing = 20;
    world.provide(10);
    world.run(HOUR);

    assert!(world.announcer.set_graylisted(true, world.now));
    assert!(!world.announcer.set_graylisted(true, world.now));
    assert_eq!(world.run(HOUR), 0);
    assert_eq!(world.provide(0), AnnounceStatus::Pending);
    assert_eq!(world.announcer.status().unannounced, 11);
    assert_eq!(world.announcer.announced(world.clocks().1), []);

    world.refusing = 0;
    world.announcer.set_graylisted(false, world.now);
    assert_eq!(world.run(SECOND), 11);
    assert_eq!(world.announcer.status().unannounced, 0);
}

#[test]
fn address_change_repeats_some_keys() {
    let mut world = World::new(3, 1000);
    world.tick(&[1, 9]);
    world.run(HOUR);
    // Addresses in another order, none, a partial change before and after it settles, a complete one.
    for (ports, sent) in [(&[9, 1][..], 0), (&[], 0), (&[2, 9], 0), (&[2, 9], 256), (&[3], 256)] {
        world.tick(ports);
        assert_eq!(world.run(5 * SECOND), sent, "{ports:?}");
    }
    let flapping = (10..22).map(|port| (world.tick(&[port]), world.run(5 * SECOND)).1);
    assert!((1024..=1792).contains(&flapping.sum::<usize>()));
}

#[test]
fn restart_repeats_all_keys_after_the_new_ones() {
    let mut world = World::new(3, 1000);
    world.run(HOUR);
    let saved = world.announcer.announced(world.clocks().1);
    world.announcer = Announcer::new(&crate::Config::default());
    world.announcer.restore(saved);
    world.grow(3);
    assert!((0..1000).all(|n| world.provide(n) == AnnounceStatus::Confirmed));
    assert_eq!(world.provide(1000), AnnounceStatus::Pending);

    world.sent.clear();
    assert_eq!(world.run(HOUR), 1001, "peers may have deleted the records");
    assert_eq!(world.sent[0].0, Key::test(1000));
}

#[test]
fn suspension_repeats_what_is_due() {
    let mut world = World::new(3, 700);
    world.run(HOUR);
    (700..1000).for_each(|n| _ = world.provide(n));
    assert_eq!(world.run(HOUR), 300);

    let (now, now_ms) = world.clocks();
    world.announcer.on_resumed((now, now_ms + 10 * 3_600_000 + 600_000));
    assert_eq!(world.run(HOUR), 700);
}

proptest! {
    /// In any order of calls, the limits, counts and deadlines hold, and each key is announced in the end.
    #[test]
    fn no_key_is_lost(ops in prop::collection::vec((0u8..7, 0u32..8, any::<bool>()), 0..100)) {
        let mut world = World::new(3, 0);
        (world.announcer.config.max_kept, world.announcer.config.max_cached) = (4, 2);
        let (closest, mut pending) = (world.closest(&Key::test(0)), Vec::new());
        for (op, n, flag) in ops {
            let (clocks, announcer) = (world.clocks(), &mut world.announcer);
            match op {
                0 => _ = announcer.provide(Key::test(n), if flag { Kept } else { Cached }, clocks),
                1 => _ = announcer.stop_providing(&Key::test(n)),
                2 => _ = announcer.next_lookup(clocks.0),
                3 => pending.extend(announcer.on_closest(&closest, flag, clocks.0).iter().flat_map(|it| [it.round; 3])),
                4 => pending.pop().into_iter().for_each(|id| announcer.on_sent(id, flag, clocks)),
                5 => _ = announcer.set_graylisted(flag, clocks.0),
                _ => world.now += SECOND * n,
            }
            let SweepStatus { kept, cached, .. } = world.announcer.status();
            prop_assert!(kept <= 4 && cached <= 2 && kept + cached == world.announcer.entries.len());
            let earliest = world.announcer.entries.values().map(|entry| entry.wanted_at).min();
            prop_assert_eq!(world.announcer.deadlines.earliest(), earliest);
        }
        world.announcer.set_graylisted(false, world.now);
        world.announcer.on_closest(&[], false, world.now);
        pending.into_iter().for_each(|id| world.announcer.on_sent(id, false, world.clocks()));
        world.run(HOUR);
        prop_assert_eq!(world.announcer.status().unannounced, 0);
        prop_assert_eq!(world.announcer.queues[1].len(), world.announcer.entries.len());
    }
}
