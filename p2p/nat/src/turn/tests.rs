//! Two peers that agree on a relayed address.

use crate::{
    AddressPolicy, PeerId,
    test_support::peer,
    turn::{
        config::TurnUpgrade,
        metrics::RendezvousOutcome,
        rendezvous::{Action, LocalCandidates, Rendezvous},
        wire::{PeerCandidates, RendezvousRefusal, Response},
    },
};
use proptest::prelude::*;
use std::{
    collections::VecDeque,
    net::SocketAddr,
    time::{Duration, Instant},
};

fn at(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

/// Two PeerIds in ascending order.
fn sorted_peers() -> [PeerId; 2] {
    let mut both = [peer(1), peer(2)];
    both.sort_unstable();
    both
}

fn candidates(reflexive: &str, relayed: Option<&str>) -> LocalCandidates {
    LocalCandidates {
        reflexive: vec![at(reflexive)],
        relayed: relayed.map(at),
        udp: true,
        symmetric: false,
    }
}

/// Node that dialled, address, and whether it dialled from its own relayed address.
type Dialled = (usize, SocketAddr, bool);

/// Two nodes that are connected over a circuit.
struct Scene {
    ids: [PeerId; 2],
    nodes: [Rendezvous; 2],
    now: Instant,
    dialled: Vec<Dialled>,
    /// Node that created permissions, and the addresses.
    permitted: Vec<(usize, Vec<String>)>,
    ended: Vec<(usize, bool, RendezvousOutcome)>,
    grants_permissions: bool,
    dial_succeeds: bool,
    drops_requests: bool,
}

impl Scene {
    fn new(pair: [LocalCandidates; 2]) -> Self {
        let (ids, now) = (sorted_peers(), Instant::now());
        let config = TurnUpgrade::default();
        let nodes = ids.map(|id| Rendezvous::new(&config, id, AddressPolicy::Global));
        let mut scene = Self {
            ids,
            nodes,
            now,
            dialled: Vec::new(),
            permitted: Vec::new(),
            ended: Vec::new(),
            grants_permissions: true,
            dial_succeeds: true,
            drops_requests: false,
        };
        for (n, own_candidates) in pair.into_iter().enumerate() {
            scene.nodes[n].set_local_candidates(own_candidates);
            let other = scene.ids[1 - n];
            scene.nodes[n].on_connected(other, true, now);
        }
        scene
    }

    /// Runs for this many seconds, with a tick in each.
    fn run(&mut self, time: u64) {
        for _ in 0..time {
            self.now += secs(1);
            for n in [0, 1] {
                self.nodes[n].on_tick(self.now);
            }
            self.settle();
        }
    }

    fn settle(&mut self) {
        let mut requests: VecDeque<(usize, PeerCandidates)> = VecDeque::new();
        loop {
            let mut idle = true;
            for n in [0, 1] {
                for action in self.nodes[n].actions() {
                    idle = false;
                    self.act(n, action, &mut requests);
                }
            }
            if let Some((n, peer_candidates)) = requests.pop_front() {
                idle = false;
                let from = self.ids[1 - n];
                self.nodes[n].on_request(from, &peer_candidates, self.now);
            }
            if idle {
                return;
            }
        }
    }

    fn act(&mut self, n: usize, action: Action, requests: &mut VecDeque<(usize, PeerCandidates)>) {
        let (now, other) = (self.now, 1 - n);
        match action {
            Action::SendRequest(to, peer_candidates) => {
                assert_eq!(to, self.ids[other]);
                if !self.drops_requests {
                    requests.push_back((other, peer_candidates));
                }
            }
            Action::Answer(to, response) => {
                assert_eq!(to, self.ids[other]);
                let from = self.ids[n];
                self.nodes[other].on_response(&from, &response, now);
            }
            Action::Permit(token, ips) => {
                let any = self.grants_permissions && !ips.is_empty();
                self.permitted.push((n, ips.iter().map(ToString::to_string).collect()));
                self.nodes[n].on_permitted(token, any, now);
            }
            Action::Dial { peer, to, from_relayed } => {
                assert_eq!(peer, self.ids[other]);
                self.dialled.push((n, to, from_relayed));
                if self.dial_succeeds {
                    for n in [0, 1] {
                        let other = self.ids[1 - n];
                        self.nodes[n].on_connected(other, false, now);
                    }
                } else {
                    self.nodes[n].on_dial_failed(&peer, now);
                }
            }
            Action::Ended { by_peer, outcome } => self.ended.push((n, by_peer, outcome)),
        }
    }
}

#[test]
fn peer_without_allocation_dials_the_relayed_address() {
    for owner in [0, 1] {
        let mut pair = [candidates("7.7.7.7:1", None), candidates("8.8.8.8:1", None)];
        pair[owner].relayed = Some(at("9.9.9.9:5000"));
        let seen = pair[1 - owner].reflexive[0].ip().to_string();
        let mut scene = Scene::new(pair);
        scene.run(4);
        assert_eq!(scene.dialled, [], "hole punching has priority");
        scene.run(2);
        assert_eq!(scene.dialled, [(1 - owner, at("9.9.9.9:5000"), false)]);
        assert_eq!(scene.permitted, [(owner, vec![seen])]);
        let ended = [
            (owner, false, RendezvousOutcome::Connected),
            (1 - owner, true, RendezvousOutcome::Connected),
        ];
        assert!(ended.iter().all(|end| scene.ended.contains(end)), "{:?}", scene.ended);
        scene.run(600);
        assert_eq!(scene.dialled.len(), 1, "they are connected");
    }
}

#[test]
fn symmetric_nat_does_not_wait_for_hole_punching() {
    let mut pair = [candidates("7.7.7.7:1", Some("9.9.9.9:5000")), candidates("8.8.8.8:1", None)];
    pair[0].symmetric = true;
    let mut scene = Scene::new(pair);
    scene.run(1);
    assert_eq!(scene.dialled, [(1, at("9.9.9.9:5000"), false)]);
}

#[test]
fn only_one_of_two_allocations_is_dialled() {
    let pair =
        [candidates("7.7.7.7:1", Some("9.9.9.1:1")), candidates("8.8.8.8:1", Some("9.9.9.2:2"))];
    let mut scene = Scene::new(pair);
    scene.run(60);
    assert_eq!(scene.dialled, [(0, at("9.9.9.2:2"), false)]);
    assert_eq!(scene.permitted, [(1, vec!["7.7.7.7".to_owned(), "9.9.9.1".to_owned()])]);
}

#[test]
fn blocked_udp_uses_both_relayed_addresses() {
    let mut pair =
        [candidates("7.7.7.7:1", Some("9.9.9.1:1")), candidates("8.8.8.8:1", Some("9.9.9.2:2"))];
    for entry in &mut pair {
        entry.udp = false;
    }
    let mut scene = Scene::new(pair);
    scene.run(60);
    assert_eq!(scene.dialled, [(0, at("9.9.9.2:2"), true)]);
    let both = ["7.7.7.7", "9.9.9.1"].map(str::to_owned).to_vec();
    assert_eq!(scene.permitted, [(1, both), (0, vec!["9.9.9.2".to_owned()])]);
    // If one of them has no relayed address, they cannot connect.
    let mut pair = [candidates("7.7.7.7:1", None), candidates("8.8.8.8:1", Some("9.9.9.2:2"))];
    pair[0].udp = false;
    let mut scene = Scene::new(pair);
    scene.run(10);
    assert_eq!(scene.dialled, []);
    assert!(scene.ended.contains(&(1, false, RendezvousOutcome::Refused)), "{:?}", scene.ended);
}

#[test]
fn no_request_without_a_relayed_address() {
    let mut scene = Scene::new([candidates("7.7.7.7:1", None), candidates("8.8.8.8:1", None)]);
    scene.run(60);
    assert_eq!((scene.dialled.len(), scene.ended.len()), (0, 0));
    let ids = scene.ids;
    scene.nodes[0].on_request(ids[1], &PeerCandidates::default(), scene.now);
    let refused = Action::Answer(ids[1], Response::Refused(RendezvousRefusal::NoRelay));
    assert!(scene.nodes[0].actions().contains(&refused));
}

#[test]
fn failed_attempts_back_off() {
    let failing = |change: fn(&mut Scene), outcome: RendezvousOutcome| {
        let pair = [candidates("7.7.7.7:1", None), candidates("8.8.8.8:1", Some("9.9.9.2:2"))];
        let mut scene = Scene::new(pair);
        change(&mut scene);
        scene.run(3600);
        let tries = scene.ended.iter().filter(|end| end.0 == 1 && end.2 == outcome).count();
        // After 30 s, 1, 2, 4 and 8 min, and then every 10 min.
        assert!((8..=10).contains(&tries), "{outcome:?}: {tries} {:?}", scene.ended);
        scene
    };
    let not_permitted =
        |scene: &mut Scene| (scene.grants_permissions, scene.dial_succeeds) = (false, false);
    failing(not_permitted, RendezvousOutcome::NotPermitted);
    failing(|scene| scene.drops_requests = true, RendezvousOutcome::Timeout);
    // The requesting peer waits for its timeout, since it cannot know that the dial fails.
    let mut scene = failing(|scene| scene.dial_succeeds = false, RendezvousOutcome::Timeout);
    assert!(scene.ended.contains(&(0, true, RendezvousOutcome::DialFailed)));
    scene.dial_succeeds = true;
    scene.run(700);
    assert!(scene.ended.contains(&(1, false, RendezvousOutcome::Connected)));
}

#[test]
fn requests_above_the_rate_limit_are_refused() {
    let ids = sorted_peers();
    let now = Instant::now();
    let mut node = Rendezvous::new(&TurnUpgrade::default(), ids[0], AddressPolicy::Global);
    node.set_local_candidates(candidates("7.7.7.7:1", Some("9.9.9.1:1")));
    let peer_candidates = PeerCandidates::new([at("8.8.8.8:1")], None);
    let mut busy = 0;
    for _ in 0..20 {
        node.on_request(ids[1], &peer_candidates, now);
        for action in node.actions() {
            match action {
                Action::Permit(token, _) => node.on_permitted(token, false, now),
                Action::Answer(_, Response::Refused(RendezvousRefusal::Busy)) => busy += 1,
                _ => {}
            }
        }
    }
    assert_eq!(busy, 14, "six a minute");
}

#[test]
fn attempts_and_peers_are_bounded() {
    let config = TurnUpgrade { max_attempts: 2, max_peers: 5, ..TurnUpgrade::default() };
    let mut now = Instant::now();
    let mut node = Rendezvous::new(&config, peer(0), AddressPolicy::Global);
    node.set_local_candidates(candidates("7.7.7.7:1", Some("9.9.9.1:1")));
    for n in 1..20 {
        node.on_connected(peer(n), true, now);
    }
    now += secs(5);
    node.on_tick(now);
    let request_count = |node: &mut Rendezvous| {
        node.actions().iter().filter(|action| matches!(action, Action::SendRequest(..))).count()
    };
    assert_eq!((request_count(&mut node), node.active_attempts()), (2, 2));
    // The first attempts time out, and others start. At most five peers are tracked.
    now += secs(10);
    node.on_tick(now);
    assert_eq!((request_count(&mut node), node.active_attempts()), (2, 2));
    now += secs(10);
    node.on_tick(now);
    assert_eq!((request_count(&mut node), node.active_attempts()), (1, 1));
}

#[test]
fn lost_allocation_or_peer_ends_the_attempt() {
    let ids = sorted_peers();
    let now = Instant::now();
    let node = || {
        let mut node = Rendezvous::new(&TurnUpgrade::default(), ids[0], AddressPolicy::Global);
        node.set_local_candidates(candidates("7.7.7.7:1", Some("9.9.9.1:1")));
        node.on_connected(ids[1], true, now);
        node.on_request(ids[1], &PeerCandidates::new([at("8.8.8.8:1")], None), now);
        assert_eq!(node.active_attempts(), 1);
        node.actions();
        node
    };
    let assert_ended = |mut node: Rendezvous| {
        let ended = Action::Ended { by_peer: true, outcome: RendezvousOutcome::Gone };
        assert!(node.actions().contains(&ended));
        assert_eq!(node.active_attempts(), 0);
    };
    let mut lost = node();
    lost.set_local_candidates(candidates("7.7.7.7:1", None));
    assert_ended(lost);
    let mut gone = node();
    gone.on_closed(&ids[1], true, now);
    assert_ended(gone);
}

proptest! {
    /// In any order of events, the tables stay bounded, and each request gets at most one response.
    #[test]
    fn tables_keep_their_bounds(
        steps in proptest::collection::vec((0..9u8, 0..12u8, any::<bool>(), 0..20u64), 1..200),
    ) {
        let config = TurnUpgrade { max_attempts: 3, max_peers: 5, ..TurnUpgrade::default() };
        let mut now = Instant::now();
        let mut node = Rendezvous::new(&config, peer(50), AddressPolicy::Global);
        let mut tokens = Vec::new();
        let mut open = std::collections::HashMap::<PeerId, usize>::new();
        for (operation, n, flag, wait) in steps {
            now += secs(wait);
            let id = peer(n);
            let peer_candidates = PeerCandidates::new([at("8.8.8.8:1")], flag.then(|| at("9.9.9.9:1")));
            match operation {
                0 => node.on_connected(id, flag, now),
                1 => node.on_closed(&id, flag, now),
                2 => {
                    // As the swarm does: one request at a time.
                    if open.get(&id).copied().unwrap_or_default() == 0 {
                        *open.entry(id).or_default() += 1;
                        node.on_request(id, &peer_candidates, now);
                    }
                }
                3 => node.on_response(&id, &Response::Accepted(peer_candidates), now),
                4 => node.on_no_response(&id, RendezvousOutcome::Protocol, now),
                5 => node.set_local_candidates(candidates("7.7.7.7:1", flag.then_some("9.9.9.1:1"))),
                6 => node.on_dial_failed(&id, now),
                7 => if let Some(token) = tokens.pop() { node.on_permitted(token, flag, now) },
                _ => node.on_tick(now),
            }
            for action in node.actions() {
                match action {
                    Action::Permit(token, _) => tokens.push(token),
                    Action::Answer(to, _) => {
                        let open_requests = open.get_mut(&to).filter(|count| **count > 0);
                        prop_assert!(open_requests.is_some(), "a response without a request");
                        *open_requests.unwrap() -= 1;
                    }
                    _ => {}
                }
            }
            prop_assert!(node.active_attempts() <= 3);
        }
    }
}
