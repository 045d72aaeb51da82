//! Lookups in a simulated network of peers.

use super::{shortlist::MAX_DEAD_REFERRALS, *};
use crate::{identity::peer_id_of, rpc::RequestFailure};
use proptest::prelude::*;
use std::collections::{HashMap, HashSet, VecDeque};

const TIMEOUT: Duration = Duration::from_millis(500);

fn settings(paths: usize) -> Settings {
    Settings { width: 20, parallelism: 6, paths, max_group: None, timeout: Duration::from_secs(10) }
}

fn peer(n: u32) -> PeerId {
    peer_id_of(blake3::hash(&n.to_le_bytes()).as_bytes()).unwrap()
}

fn target(n: u32) -> Point {
    Point::of_bytes(&n.to_be_bytes())
}

/// A contact in the network `8.group`.
fn contact(n: u32, group: u8) -> Contact {
    let [_, _, c, d] = n.to_be_bytes();
    Contact {
        peer: peer(n),
        addresses: vec![format!("/ip4/8.{group}.{c}.{d}/tcp/1").parse().unwrap()],
    }
}

fn referrals(closer: Vec<Contact>) -> KadResponse {
    KadResponse { closer, ..KadResponse::default() }
}

fn providers(peers: impl IntoIterator<Item = u32>) -> KadResponse {
    let providers = peers.into_iter().map(|n| contact(n, 1)).collect();
    KadResponse { providers, ..KadResponse::default() }
}

fn closest_first(peers: std::ops::Range<u32>, target: &Point) -> Vec<u32> {
    let mut peers: Vec<u32> = peers.collect();
    peers.sort_by_key(|n| Point::of_peer(&peer(*n)).distance(target));
    peers
}

fn reached(contact: &Contact) -> Option<IpGroup> {
    crate::admission::group_of(contact.addresses.first()?)
}

fn group(n: u8) -> Option<IpGroup> {
    Some(IpGroup::from_ip(std::net::Ipv4Addr::new(8, n, 0, 1).into()))
}

/// Peers that know each other according to kad's buckets.
struct Net {
    tables: HashMap<PeerId, Vec<(Point, Contact)>>,
    points: Vec<(Point, PeerId)>,
}

impl Net {
    fn new(size: u32) -> Self {
        let all: Vec<_> = (0..size).map(|n| (Point::of_peer(&peer(n)), contact(n, 1))).collect();
        let mut tables = HashMap::new();
        for (own, node) in &all {
            let mut buckets: HashMap<u32, Vec<(Point, Contact)>> = HashMap::new();
            for (point, other) in all.iter().filter(|(point, _)| point != own) {
                let bucket = buckets.entry(own.common_prefix(point)).or_default();
                if bucket.len() < 20 {
                    bucket.push((*point, other.clone()));
                }
            }
            tables.insert(node.peer, buckets.into_values().flatten().collect());
        }
        Self { tables, points: all.iter().map(|(point, node)| (*point, node.peer)).collect() }
    }

    fn nearest<'a>(known: &'a [(Point, Contact)], target: &Point) -> Vec<&'a Contact> {
        let mut known: Vec<_> = known.iter().collect();
        known.sort_by_key(|(point, _)| point.distance(target));
        known.into_iter().take(20).map(|(_, contact)| contact).collect()
    }

    fn answer(&self, peer: &PeerId, target: &Point) -> KadResponse {
        referrals(Self::nearest(&self.tables[peer], target).into_iter().cloned().collect())
    }

    fn seeds(&self, of: &PeerId, target: &Point) -> Vec<Contact> {
        self.answer(of, target).closer
    }

    /// The closest existing peers, except for one.
    fn truth(&self, target: &Point, without: &PeerId) -> Vec<PeerId> {
        let mut points: Vec<_> = self.points.iter().filter(|(_, p)| p != without).collect();
        points.sort_by_key(|(point, _)| point.distance(target));
        points.into_iter().take(20).map(|(_, peer)| *peer).collect()
    }
}

fn drive(
    lookup: &mut Lookup,
    mut now: Instant,
    mut response: impl FnMut(&Contact) -> Option<KadResponse>,
) -> (Outcome, Vec<PeerId>) {
    let mut queried = Vec::new();
    let mut in_flight: VecDeque<Contact> = VecDeque::new();
    loop {
        while let Some(contact) = lookup.next(now, |_| TIMEOUT) {
            assert!(!queried.contains(&contact.peer), "asked twice");
            queried.push(contact.peer);
            in_flight.push_back(contact);
            assert!(lookup.waiting.len() <= 160 && lookup.candidates.len() <= 340);
        }
        if let Some(end) = lookup.end(now) {
            return (lookup.outcome(end), queried);
        }
        match in_flight.pop_front() {
            Some(contact) => match response(&contact) {
                // The peer is reached at its reported address.
                Some(response) => {
                    lookup.on_answer(&contact.peer, reached(&contact), response, |_| {})
                }
                // No response: time passes, and eventually the query fails.
                None => {
                    now = lookup.wakes_at(now);
                    if in_flight.is_empty() {
                        lookup.on_failure(&contact.peer);
                    } else {
                        in_flight.push_back(contact);
                    }
                }
            },
            None => now = lookup.wakes_at(now),
        }
    }
}

#[test]
fn lookup_finds_the_closest_peers() {
    let net = Net::new(400);
    let local = peer(0);
    for paths in [1, 3] {
        for n in 0..20 {
            let target = target(n);
            let seeds = net.seeds(&local, &target);
            let goal = Goal::Closest;
            let mut lookup =
                Lookup::new(settings(paths), goal, local, target, seeds, Instant::now());
            let (outcome, queried) =
                drive(&mut lookup, Instant::now(), |c| Some(net.answer(&c.peer, &target)));
            let found: Vec<PeerId> = outcome.closest.iter().map(|c| c.peer).collect();
            assert_eq!(found, net.truth(&target, &local), "{paths} paths, target {n}");
            assert_eq!(outcome.end, End::Converged);
            assert_eq!((outcome.queries, outcome.responses), (queried.len(), queried.len()));
            assert!(outcome.queries <= 60 && outcome.hops <= 4, "{outcome:?}");
        }
    }
}

#[test]
fn offline_peers_are_skipped() {
    let net = Net::new(300);
    let (local, target) = (peer(0), target(1));
    let seeds = net.seeds(&local, &target);
    let truth = net.truth(&target, &local);
    let offline: HashSet<PeerId> = truth.iter().step_by(3).copied().collect();
    let now = Instant::now();
    let mut lookup = Lookup::new(settings(1), Goal::Closest, local, target, seeds, now);
    let mut failed = Vec::new();
    let outcome = loop {
        if let Some(end) = lookup.end(now) {
            break lookup.outcome(end);
        }
        let contact = lookup.next(now, |_| TIMEOUT).expect("it has not ended");
        if offline.contains(&contact.peer) {
            failed.push(contact.peer);
            lookup.on_failure(&contact.peer);
        } else {
            let response = net.answer(&contact.peer, &target);
            lookup.on_answer(&contact.peer, None, response, |_| {});
        }
    };
    assert_eq!(outcome.end, End::Converged);
    assert_eq!(outcome.closest.len(), 20);
    assert_eq!(failed.len(), offline.len(), "all of those that are gone were among the nearest");
    for peer in truth.iter().filter(|peer| !offline.contains(peer)) {
        assert!(outcome.closest.iter().any(|c| c.peer == *peer));
    }
}

#[test]
fn lookup_ends_with_enough_providers() {
    let (local, target, now) = (peer(0), target(1), Instant::now());
    let seeds = (1..10).map(|n| contact(n, 1));
    let mut lookup = Lookup::new(settings(3), Goal::Providers(2), local, target, seeds, now);
    lookup.add_known_provider(peer(90));
    let first = lookup.next(now, |_| TIMEOUT).unwrap();
    lookup.on_answer(&first.peer, None, providers([90]), |_| {});
    assert_eq!(lookup.end(now), None, "one provider, reported twice");
    let second = lookup.next(now, |_| TIMEOUT).unwrap();
    lookup.on_answer(&second.peer, None, providers([90, 91, 92]), |_| {});
    assert_eq!(lookup.end(now), Some(End::Enough));
    assert_eq!(lookup.next(now, |_| TIMEOUT), None);
    let outcome = lookup.outcome(End::Enough);
    assert_eq!((outcome.providers, outcome.hops), (vec![peer(90), peer(91)], 1));
    lookup.raise_target(3);
    assert_eq!(lookup.end(now), None, "the target was raised");
}

#[test]
fn one_path_cannot_supply_all_providers() {
    let (local, target, now) = (peer(0), target(1), Instant::now());
    let seeds = (1..4).map(|n| contact(n, 1));
    let mut lookup = Lookup::new(settings(3), Goal::Providers(6), local, target, seeds, now);
    let queried: Vec<PeerId> =
        (0..3).map(|_| lookup.next(now, |_| TIMEOUT).unwrap().peer).collect();
    lookup.on_answer(&queried[0], None, providers(1000..1020), |_| {});
    assert_eq!(lookup.end(now), None, "a lying peer has reported twenty");
    assert_eq!(lookup.providers(), [peer(1000), peer(1001)]);
    lookup.on_answer(&queried[1], None, providers(50..51), |_| {});
    lookup.on_answer(&queried[2], None, KadResponse::default(), |_| {});
    assert_eq!(lookup.end(now), Some(End::Converged));
    let found = lookup.outcome(End::Converged).providers;
    assert_eq!(found.len(), 6);
    assert_eq!(found[..3], [peer(1000), peer(1001), peer(50)]);
}

#[test]
fn peer_lookup_collects_all_reported_addresses() {
    let (local, now) = (peer(0), Instant::now());
    let target = Point::of_peer(&peer(5));
    let seeds = (1..10).map(|n| contact(n, 1));
    let three = Settings { parallelism: 3, ..settings(1) };
    let mut lookup = Lookup::new(three, Goal::Peer(peer(5)), local, target, seeds, now);
    let queried: Vec<PeerId> =
        std::iter::from_fn(|| lookup.next(now, |_| TIMEOUT)).map(|to| to.peer).collect();
    assert!(queried.len() == 3 && !queried.contains(&peer(5)));
    let [before, after] = [contact(5, 1), contact(5, 2)];
    assert_ne!(before.addresses, after.addresses);
    let respond = |lookup: &mut Lookup, from: usize, closer: &Contact| {
        lookup.on_answer(&queried[from], None, referrals(vec![closer.clone()]), |_| {});
    };
    respond(&mut lookup, 0, &before);
    assert_eq!(lookup.end(now), None, "others may know better");
    assert_eq!(lookup.next(now, |_| TIMEOUT), None, "but no further peer is queried");
    respond(&mut lookup, 1, &after);
    let late = now + TIMEOUT;
    assert_eq!((lookup.end(now), lookup.end(late)), (None, Some(End::Enough)));
    let located = lookup.outcome(End::Enough).located;
    assert_eq!(located, [before.addresses, after.addresses].concat());
}

#[test]
fn one_response_adds_few_located_addresses() {
    let (local, now) = (peer(0), Instant::now());
    let seeds = (1..10).map(|n| contact(n, 1));
    let target = Point::of_peer(&peer(99));
    let mut lookup = Lookup::new(settings(1), Goal::Peer(peer(99)), local, target, seeds, now);
    let queried: Vec<PeerId> =
        std::iter::from_fn(|| lookup.next(now, |_| TIMEOUT)).map(|to| to.peer).collect();
    let reported = |group| (1..9).flat_map(|n| contact(n, group).addresses).collect::<Vec<_>>();
    for (from, group) in queried.iter().zip(10..) {
        let closer = vec![Contact { peer: peer(99), addresses: reported(group) }];
        lookup.on_answer(from, None, referrals(closer), |_| {});
    }
    let located = lookup.outcome(End::Enough).located;
    assert_eq!((located.len(), &located[..4]), (MAX_LOCATED, &reported(10)[..4]));
}

#[test]
fn late_response_frees_its_slot_and_counts() {
    let (local, target, now) = (peer(0), target(1), Instant::now());
    let one = Settings { width: 2, parallelism: 1, ..settings(1) };
    let seeds = (1..4).map(|n| contact(n, 1));
    let mut lookup = Lookup::new(one, Goal::Closest, local, target, seeds, now);
    let first = lookup.next(now, |_| TIMEOUT).unwrap();
    assert_eq!(lookup.next(now, |_| TIMEOUT), None, "one at a time");
    assert_eq!(lookup.wakes_at(now), now + TIMEOUT);
    let late = now + TIMEOUT;
    let second = lookup.next(late, |_| TIMEOUT).expect("the slot is free");
    lookup.on_answer(&second.peer, None, KadResponse::default(), |_| {});
    lookup.on_answer(&first.peer, None, KadResponse::default(), |_| {});
    assert_eq!(lookup.end(late), Some(End::Converged));
    let closest = lookup.outcome(End::Converged).closest;
    assert_eq!(closest, [first, second], "the closer one first, although it was late");
}

#[test]
fn late_queries_are_awaited_without_alternatives() {
    let (local, target, now) = (peer(0), target(1), Instant::now());
    let seeds = [contact(1, 1), contact(2, 2)];
    let mut lookup = Lookup::new(settings(1), Goal::Closest, local, target, seeds, now);
    let responsive = lookup.next(now, |_| TIMEOUT).unwrap().peer;
    let silent = lookup.next(now, |_| TIMEOUT).unwrap().peer;
    lookup.on_answer(&responsive, None, KadResponse::default(), |_| {});
    let late = now + TIMEOUT;
    assert_eq!(lookup.end(late), None);
    assert_eq!(lookup.wakes_at(late), now + TIMEOUT * GIVE_UP_FACTOR);
    assert_eq!(lookup.end(now + TIMEOUT * GIVE_UP_FACTOR), Some(End::Converged));
    lookup.on_answer(&silent, None, KadResponse::default(), |_| {});
    assert_eq!(lookup.outcome(End::Converged).responses, 2);
}

#[test]
fn without_responses_no_query_is_given_up() {
    let (local, target, now) = (peer(0), target(1), Instant::now());
    let seeds = [contact(1, 1), contact(2, 2)];
    let mut lookup = Lookup::new(settings(1), Goal::Closest, local, target, seeds, now);
    let queried = [(); 2].map(|()| lookup.next(now, |_| TIMEOUT).unwrap().peer);
    let later = now + TIMEOUT * GIVE_UP_FACTOR;
    assert_eq!(lookup.end(later), None);
    assert_eq!(lookup.wakes_at(later), now + Duration::from_secs(10));
    for peer in queried {
        assert_eq!(lookup.end(later), None);
        lookup.on_failure(&peer);
    }
    assert_eq!(lookup.end(later), Some(End::Converged));
}

#[test]
fn late_peer_is_awaited_until_a_provider_is_found() {
    let local = peer(0);
    let target = target(1);
    let now = Instant::now();
    let seeds = [contact(1, 1), contact(2, 2), contact(3, 3)];
    let mut lookup = Lookup::new(settings(1), Goal::Providers(8), local, target, seeds, now);
    let [prompt, holder, _silent] = [(); 3].map(|()| lookup.next(now, |_| TIMEOUT).unwrap().peer);
    let later = now + TIMEOUT * GIVE_UP_FACTOR;

    lookup.on_answer(&prompt, None, KadResponse::default(), |_| {});
    assert_eq!(lookup.end(later), None);

    lookup.on_answer(&holder, None, providers([9]), |_| {});
    assert_eq!(lookup.end(later), Some(End::Converged), "the silent peer is given up");
    assert_eq!(lookup.outcome(End::Converged).providers, [peer(9)]);
}

#[test]
fn lookup_without_providers_ends_when_the_late_query_fails() {
    let local = peer(0);
    let target = target(1);
    let now = Instant::now();
    let seeds = [contact(1, 1), contact(2, 2)];
    let mut lookup = Lookup::new(settings(1), Goal::Providers(8), local, target, seeds, now);
    let [prompt, silent] = [(); 2].map(|()| lookup.next(now, |_| TIMEOUT).unwrap().peer);

    lookup.on_answer(&prompt, None, KadResponse::default(), |_| {});
    lookup.on_failure(&silent);
    assert_eq!(lookup.end(now), Some(End::Converged));
}

#[test]
fn absence_needs_a_quorum_of_the_closest_peers() {
    let target = target(1);
    let now = Instant::now();
    let end_with = |peers: u32, silent: usize| {
        let settings = Settings { parallelism: 20, ..settings(1) };
        let seeds = (1..=peers).map(|n| contact(n, 1));
        let mut lookup = Lookup::new(settings, Goal::Providers(8), peer(0), target, seeds, now);
        for _ in 0..silent {
            lookup.next(now, |_| TIMEOUT).unwrap();
        }
        while let Some(prompt) = lookup.next(now + TIMEOUT, |_| TIMEOUT) {
            lookup.on_answer(&prompt.peer, None, KadResponse::default(), |_| {});
        }

        assert_eq!(lookup.end(now + TIMEOUT), None, "late peers are awaited for a while");
        lookup.end(now + TIMEOUT * GIVE_UP_FACTOR)
    };

    assert_eq!(end_with(20, 9), Some(End::Converged));
    assert_eq!(end_with(20, 10), None);
    assert_eq!(end_with(25, 10), None, "farther peers do not count");
    assert_eq!(end_with(19, 1), None, "a small network");
}

#[test]
fn lookup_times_out() {
    let (local, target, now) = (peer(0), target(1), Instant::now());
    let seeds = (1..50).map(|n| contact(n, 1));
    let mut lookup = Lookup::new(settings(1), Goal::Closest, local, target, seeds, now);
    lookup.next(now, |_| Duration::from_secs(100)).unwrap();
    assert_eq!(lookup.wakes_at(now), now + Duration::from_secs(10));
    assert_eq!(lookup.end(now + Duration::from_secs(10)), Some(End::Timeout));
}

#[test]
fn lookup_without_contacts_ends_at_once() {
    let now = Instant::now();
    let seeds = [contact(0, 1)];
    let lookup = Lookup::new(settings(1), Goal::Closest, peer(0), target(1), seeds, now);
    assert_eq!(lookup.end(now), Some(End::Converged));
    assert_eq!(lookup.outcome(End::Converged).queries, 0);
}

#[test]
fn few_peers_of_one_network_count() {
    let (local, target, now) = (peer(0), target(1), Instant::now());
    let by_distance = closest_first(1..200, &target);
    // The 50 closest are all in one network, the others each in their own.
    let contacts: Vec<Contact> = by_distance
        .iter()
        .enumerate()
        .map(|(at, n)| contact(*n, if at < 50 { 0 } else { u8::try_from(at).unwrap() }))
        .collect();
    let diverse = Settings { max_group: Some(2), ..settings(3) };
    let seeds = contacts.iter().skip(60).take(3).cloned();
    let mut lookup = Lookup::new(diverse, Goal::Closest, local, target, seeds, now);
    let (outcome, queried) =
        drive(&mut lookup, now, |_| Some(referrals(contacts.iter().take(80).cloned().collect())));
    assert_eq!(outcome.closest.len(), 20);
    let of_one = outcome.closest.iter().filter(|c| contacts[..50].contains(c)).count();
    assert_eq!(of_one, 2);
    assert!(outcome.closest.iter().skip(2).eq(contacts[50..68].iter()), "the next nearest");
    let sybils = queried.iter().filter(|p| contacts[..50].iter().any(|c| c.peer == **p)).count();
    assert!(sybils <= 4, "{sybils} of them were asked");
}

#[test]
fn fake_providers_do_not_end_a_lookup() {
    let (local, target, now) = (peer(0), target(1), Instant::now());
    let diverse = Settings { max_group: Some(2), parallelism: 1, ..settings(1) };
    let invented: Vec<u32> = (100..120).collect();
    for (wanted, counted) in [(8, 1), (16, 2)] {
        let seeds = [contact(1, 1), contact(2, 1), contact(3, 2)];
        let goal = Goal::Providers(wanted);
        let mut lookup = Lookup::new(diverse.clone(), goal, local, target, seeds, now);
        let (outcome, queried) = drive(&mut lookup, now, |to| {
            let named = if to.peer == peer(3) { &[90][..] } else { &invented };
            Some(providers(named.iter().copied()))
        });
        assert_eq!((outcome.end, queried.len()), (End::Converged, 3), "no peer was left to query");
        assert_eq!(outcome.providers.len(), wanted, "other reported providers fill the result");
        let at = outcome.providers.iter().position(|provider| *provider == peer(90)).unwrap();
        assert!(at <= counted, "the honest one is among those that count");
    }
}

#[test]
fn lookup_stops_following_dead_referrals() {
    let (local, target, now) = (peer(0), target(1), Instant::now());
    let by_distance = closest_first(1..200, &target);
    // The 100 closest do not exist. A lying peer names them, each in another network; others name
    // the rest.
    let in_network = |at: usize| contact(by_distance[at], u8::try_from(at).unwrap());
    let (invented, honest): (Vec<Contact>, Vec<Contact>) =
        ((0..100).map(in_network).collect(), (100..199).map(in_network).collect());
    let liar = honest[40].peer;
    let seeds = [honest[40].clone(), honest[41].clone(), honest[42].clone()];
    let diverse = Settings { max_group: Some(2), ..settings(3) };
    let mut lookup = Lookup::new(diverse, Goal::Closest, local, target, seeds, now);
    let mut dead = HashSet::new();
    let (outcome, _) = drive(&mut lookup, now, |to| {
        if invented.contains(to) {
            dead.insert(to.peer);
            return None;
        }
        let named = if to.peer == liar { &invented[..20] } else { &honest[..20] };
        Some(referrals(named.to_vec()))
    });
    assert_eq!(outcome.end, End::Converged);
    // Some honest peers are late when time passes, and are skipped.
    assert_eq!(outcome.closest.len(), 20);
    assert!(outcome.closest.iter().all(|contact| honest.contains(contact)));
    assert_eq!(outcome.closest[..10], honest[..10]);
    assert!(
        dead.len() <= MAX_DEAD_REFERRALS + settings(3).parallelism,
        "{} were asked",
        dead.len()
    );
}

#[test]
fn reached_network_overrides_the_reported_one() {
    let (local, target, now) = (peer(0), target(1), Instant::now());
    let diverse = Settings { max_group: Some(1), width: 3, ..settings(1) };
    // All claim different networks but are in the same one.
    let seeds = (1..4u8).map(|n| contact(n.into(), n));
    let mut lookup = Lookup::new(diverse, Goal::Closest, local, target, seeds, now);
    while let Some(contact) = lookup.next(now, |_| TIMEOUT) {
        lookup.on_answer(&contact.peer, group(9), KadResponse::default(), |_| {});
    }
    assert_eq!(lookup.outcome(End::Converged).closest.len(), 1);
}

#[test]
fn false_network_does_not_exclude_a_peer() {
    let (local, target, now) = (peer(0), target(1), Instant::now());
    let diverse = Settings { max_group: Some(1), parallelism: 1, ..settings(1) };
    let near = closest_first(1..4, &target);
    let [first, second, third] = near[..] else { panic!() };
    let seeds = [contact(first, 1), contact(third, 3)];
    let mut lookup = Lookup::new(diverse, Goal::Closest, local, target, seeds, now);
    let response = |group| referrals(vec![contact(second, group)]);
    assert_eq!(lookup.next(now, |_| TIMEOUT).unwrap().peer, peer(first));
    lookup.on_answer(&peer(first), group(1), response(1), |_| {});
    assert_eq!(lookup.next(now, |_| TIMEOUT).unwrap().peer, peer(third), "2 seems to be in 1");
    lookup.on_answer(&peer(third), group(3), response(2), |_| {});
    let queried = lookup.next(now, |_| TIMEOUT).unwrap();
    assert_eq!((queried.peer, queried.addresses.len()), (peer(second), 2));
}

#[test]
fn false_addresses_do_not_displace_the_true_one() {
    let (local, target, now) = (peer(0), target(1), Instant::now());
    let both = Settings { parallelism: 2, ..settings(1) };
    let near = closest_first(1..4, &target);
    let [wanted, liar, honest] = near[..] else { panic!() };
    let seeds = [contact(liar, 1), contact(honest, 2)];
    let mut lookup = Lookup::new(both, Goal::Closest, local, target, seeds, now);
    let queried = [lookup.next(now, |_| TIMEOUT), lookup.next(now, |_| TIMEOUT)];
    assert!(queried.iter().all(Option::is_some));
    let at = |n: u8| contact(wanted, n).addresses;
    for (from, addresses) in [(liar, (10..14).flat_map(at).collect()), (honest, at(3))] {
        let closer = vec![Contact { peer: peer(wanted), addresses }];
        lookup.on_answer(&peer(from), None, referrals(closer), |_| {});
    }
    let queried = lookup.next(now, |_| TIMEOUT).unwrap();
    assert_eq!(queried.peer, peer(wanted));
    assert!(queried.addresses.contains(&at(3)[0]), "{:?}", queried.addresses);
}

#[test]
fn rejected_contacts_are_reported() {
    let (local, target, now) = (peer(0), target(1), Instant::now());
    let seeds = [contact(1, 1)];
    let narrow = Settings { width: 1, ..settings(1) };
    let mut lookup = Lookup::new(narrow, Goal::Closest, local, target, seeds, now);
    lookup.next(now, |_| TIMEOUT).unwrap();
    let others = closest_first(2..6, &target);
    let closer = [0, 1].into_iter().chain(others).map(|n| contact(n, 1)).collect();
    let mut dropped = Vec::new();
    let response = referrals(closer);
    lookup.on_answer(&peer(1), None, response.clone(), |reason| dropped.push(reason));
    // Three of the other four are kept.
    assert_eq!(dropped, [DropReason::Local, DropReason::Itself, DropReason::Far]);
    assert_eq!(lookup.candidates.len(), 4);
    lookup.on_answer(&peer(2), None, response, |_| panic!("it was not asked"));
    assert_eq!(lookup.outcome(End::Converged).responses, 1);
}

#[derive(Clone, Debug)]
enum Step {
    Ask,
    Answer(usize, Vec<u32>),
    Fail(usize),
    Wait(u16),
}

fn step() -> impl Strategy<Value = Step> {
    let named = proptest::collection::vec(0u32..400, 0..30);
    prop_oneof![
        4 => Just(Step::Ask),
        4 => (any::<usize>(), named).prop_map(|(at, named)| Step::Answer(at, named)),
        1 => any::<usize>().prop_map(Step::Fail),
        1 => any::<u16>().prop_map(Step::Wait),
    ]
}

proptest! {
    /// Whatever peers respond, and whenever: no peer is queried twice, the number of parallel
    /// queries is limited, a peer stays on its path, memory is bounded, and the lookup ends.
    #[test]
    fn any_lookup_ends_within_its_limits(
        steps in proptest::collection::vec(step(), 0..300),
        paths in 1usize..5,
        diverse: bool,
    ) {
        let start = Instant::now();
        let mut now = start;
        let settings = Settings {
            width: 4,
            parallelism: 3,
            max_group: diverse.then_some(2),
            ..settings(paths)
        };
        let of = |n: u32| contact(n, n.to_le_bytes()[0] % 16);
        let seeds = (1..6).map(of);
        let mut lookup = Lookup::new(settings, Goal::Closest, peer(0), target(1), seeds, now);
        let mut queried: HashMap<PeerId, usize> = HashMap::new();
        let mut open: Vec<PeerId> = Vec::new();
        for step in steps {
            match step {
                Step::Ask => if let Some(contact) = lookup.next(now, |_| TIMEOUT) {
                    let path = lookup.candidates.of_peer_mut(&contact.peer).unwrap().path;
                    prop_assert!(queried.insert(contact.peer, path).is_none(), "asked twice");
                    open.push(contact.peer);
                },
                Step::Answer(at, named) => if !open.is_empty() {
                    let peer = open.swap_remove(at % open.len());
                    let closer = named.into_iter().map(of).collect();
                    lookup.on_answer(&peer, None, referrals(closer), |_| {});
                },
                Step::Fail(at) => if !open.is_empty() {
                    lookup.on_failure(&open.swap_remove(at % open.len()));
                },
                Step::Wait(ms) => now += Duration::from_millis((ms % 300).into()),
            }
            let on_time = lookup.waiting.iter().filter(|w| w.late_at > now).count();
            prop_assert!(on_time <= 3 && queried.len() <= 32);
            prop_assert!(lookup.candidates.len() <= 32 + paths * 12);
            for (peer, path) in &queried {
                prop_assert_eq!(lookup.candidates.of_peer_mut(peer).unwrap().path, *path);
            }
            prop_assert!(lookup.wakes_at(now) > now || lookup.end(now).is_some());
        }
        // No peer responds from here on.
        while lookup.end(now).is_none() {
            match lookup.next(now, |_| TIMEOUT) {
                Some(_) => {}
                None => now = lookup.wakes_at(now),
            }
            prop_assert!(now <= start + Duration::from_secs(10));
        }
    }

    /// Two paths never query the same peer, and contacts reported on one path do not reach another.
    #[test]
    fn paths_are_disjoint(named in proptest::collection::vec((0usize..3, 10u32..60), 1..80)) {
        let now = Instant::now();
        let seeds = (1..4).map(|n| contact(n, 1));
        let mut lookup = Lookup::new(settings(3), Goal::Closest, peer(0), target(1), seeds, now);
        let first: Vec<PeerId> =
            (0..3).map(|_| lookup.next(now, |_| TIMEOUT).unwrap().peer).collect();
        let path_of = |lookup: &mut Lookup, peer: &PeerId| {
            lookup.candidates.of_peer_mut(peer).map(|c| c.path)
        };
        let paths: Vec<_> = first.iter().map(|p| path_of(&mut lookup, p).unwrap()).collect();
        prop_assert_eq!(paths.iter().collect::<HashSet<_>>().len(), 3, "each asks one of its own");
        let mut owner: HashMap<u32, usize> = HashMap::new();
        for (path, peer) in first.iter().enumerate() {
            let reported: Vec<u32> =
                named.iter().filter(|(by, _)| *by == path).map(|(_, n)| *n).collect();
            for n in &reported {
                owner.entry(*n).or_insert(paths[path]);
            }
            let closer = reported.into_iter().map(|n| contact(n, 1)).collect();
            lookup.on_answer(peer, None, referrals(closer), |_| {});
        }
        for (n, path) in owner {
            prop_assert_eq!(path_of(&mut lookup, &peer(n)), Some(path));
        }
    }
}

#[test]
fn metric_labels_are_unique() {
    let labels: HashSet<&str> = DropReason::ALL.iter().map(|reason| reason.label()).collect();
    assert_eq!(labels.len(), DropReason::ALL.len());
    let labels: HashSet<&str> = RequestFailure::ALL.iter().map(|reason| reason.label()).collect();
    assert_eq!(labels.len(), RequestFailure::ALL.len());
}
