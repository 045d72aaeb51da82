//! Tests of the attempt schedule and the choice between connections, without a network.

use super::{
    CONNECTED, Config, Method, Strategy,
    paths::{Action, AttemptId, CloseCause, ConnectionOrigin, Paths, StartTime},
};
use crate::{
    Multiaddr,
    address::CircuitHint,
    dial_error::AttemptSkipped,
    test_support::{id, peer},
};
use libp2p::multiaddr::Protocol;
use proptest::{
    collection::vec, prelude::any, prop_assert, prop_assert_eq, prop_oneof, proptest,
    strategy::Strategy as _,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

const HEAD_START: Duration = Duration::from_millis(300);
const NEXT_RELAY: Duration = Duration::from_secs(2);
const UPGRADE_AFTER: Duration = Duration::from_secs(2);

const RELAYED: ConnectionOrigin = ConnectionOrigin { relayed: true, inbound: false, is_udp: false };
const DIALLED: ConnectionOrigin =
    ConnectionOrigin { relayed: false, inbound: false, is_udp: false };
const ACCEPTED: ConnectionOrigin =
    ConnectionOrigin { relayed: false, inbound: true, is_udp: false };
const OVER_QUIC: ConnectionOrigin = ConnectionOrigin { is_udp: true, ..DIALLED };

fn direct(n: u8) -> Multiaddr {
    format!("/ip4/8.8.8.{n}/tcp/1").parse().unwrap()
}

fn quic(n: u8) -> Multiaddr {
    format!("/ip4/8.8.8.{n}/udp/1/quic-v1").parse().unwrap()
}

fn circuit(relay: u8) -> Multiaddr {
    direct(relay).with(Protocol::P2p(peer(relay))).with(Protocol::P2pCircuit)
}

fn hint(addresses: impl IntoIterator<Item = Multiaddr>) -> CircuitHint {
    CircuitHint { peer: peer(1), addresses: addresses.into_iter().collect() }
}

fn paths(tweak: impl FnOnce(&mut Config)) -> Paths {
    let mut config = Config::default();
    tweak(&mut config);
    Paths::new(&config)
}

fn attempt(paths: &mut Paths, relayed: bool) -> AttemptId {
    paths.attempt(peer(1), &if relayed { circuit(2) } else { quic(1) }).unwrap().unwrap()
}

#[test]
fn relay_that_timed_out_is_tried_last() {
    let (mut paths, now) = (paths(|_| {}), Instant::now());
    paths.learn(&hint([2, 3].map(circuit)), true);
    paths.learn(&hint([circuit(4)]), false);
    paths.on_established(id(1), peer(1), RELAYED, now);
    let later = now + Duration::from_secs(25);
    paths.on_circuit_timeout(id(1), &circuit(2), later);
    paths.on_closed(id(1), CloseCause::Local, later);
    assert_eq!(paths.circuits(&peer(1)), [3, 4, 2].map(circuit));
    let history = paths.history(&peer(1), later);
    assert_eq!((history[0].outcome, history[0].took_ms), ("silent", 25_000));
    // The peer still advertises both.
    paths.learn(&hint([2, 3].map(circuit)), true);
    assert_eq!(paths.circuits(&peer(1)), [3, 2, 4].map(circuit));
}

#[test]
fn visitors_without_an_address_displace_no_known_peer() {
    let mut paths = paths(|config| config.max_peers = 2);
    let now = Instant::now();
    paths.learn(&hint([circuit(2)]), true);

    let origin = ConnectionOrigin { is_udp: true, ..ACCEPTED };
    for visitor in 3..9 {
        let connection = id(visitor.into());
        paths.on_established(connection, peer(visitor), origin, now);
        paths.on_identified(connection);
        paths.on_closed(connection, CloseCause::Remote, now);
    }

    assert_eq!(paths.circuits(&peer(1)), [circuit(2)]);
}

#[test]
fn relays_start_later_and_one_by_one() {
    let (mut paths, now) = (paths(|_| {}), Instant::now());
    paths.begin_dial(id(1), peer(1));
    // The order in which the addresses are dialled does not matter.
    let first = attempt(&mut paths, true);
    let [a, b] = [(); 2].map(|()| attempt(&mut paths, false));
    let second = attempt(&mut paths, true);
    for direct_attempt in [a, b] {
        assert_eq!(paths.start_time(direct_attempt, now, now), StartTime::Now);
        assert_eq!(
            paths.begin(direct_attempt, now),
            Some((Strategy::Direct, Duration::from_secs(5)))
        );
    }
    assert_eq!(paths.start_time(first, now, now), StartTime::At(now + HEAD_START));
    assert_eq!(paths.start_time(first, now, now + HEAD_START), StartTime::Now);
    assert_eq!(paths.start_time(second, now, now), StartTime::At(now + HEAD_START + NEXT_RELAY));
}

#[test]
fn tcp_is_delayed_until_quic_fails() {
    let (mut paths, now) = (paths(|_| {}), Instant::now());
    paths.begin_dial(id(1), peer(1));
    let transports = [&direct(1), &quic(1)];
    let [tcp, quic] =
        transports.map(|transport| paths.attempt(peer(1), transport).unwrap().unwrap());
    let after = Config::default().tcp_after;
    assert_eq!(paths.start_time(tcp, now, now), StartTime::At(now + after));
    assert_eq!(paths.start_time(quic, now, now), StartTime::Now);
    assert_eq!(paths.start_time(tcp, now, now + after), StartTime::Now);
    paths.begin(quic, now);
    paths.end(quic, "unreachable", now);
    assert_eq!(paths.start_time(tcp, now, now), StartTime::Now);
    // Both sides of a hole punch dial at once, over any transport.
    paths.mark_punch_dial(id(2));
    paths.begin_dial(id(2), peer(1));
    let [tcp, _] = transports.map(|transport| paths.attempt(peer(1), transport).unwrap().unwrap());
    assert_eq!(paths.start_time(tcp, now, now), StartTime::Now);
}

#[test]
fn relay_starts_at_once_after_earlier_failures() {
    let (mut paths, now) = (paths(|_| {}), Instant::now());
    paths.begin_dial(id(1), peer(1));
    let [direct_attempt, first, second] =
        [false, true, true].map(|relayed| attempt(&mut paths, relayed));
    paths.begin(direct_attempt, now);
    paths.end(direct_attempt, "refused", now);
    assert_eq!(paths.start_time(first, now, now), StartTime::Now);
    paths.begin(first, now);
    assert_eq!(paths.start_time(second, now, now), StartTime::At(now + NEXT_RELAY));
    paths.end(first, "relay_full", now);
    assert_eq!(paths.start_time(second, now, now), StartTime::Now);
}

#[test]
fn recent_direct_failure_removes_the_head_start() {
    let (mut paths, now) = (paths(|_| {}), Instant::now());
    paths.begin_dial(id(1), peer(1));
    let direct_attempt = attempt(&mut paths, false);
    paths.begin(direct_attempt, now);
    paths.end(direct_attempt, "timeout", now);
    paths.begin_dial(id(2), peer(1));
    let direct_attempt = attempt(&mut paths, false);
    let relayed = attempt(&mut paths, true);
    assert_eq!(paths.start_time(direct_attempt, now, now), StartTime::Now);
    assert_eq!(paths.start_time(relayed, now, now), StartTime::Now);
    let later = now + Config::default().forget_failure;
    assert_eq!(paths.start_time(relayed, later, later), StartTime::At(later + HEAD_START));
    // An attempt that was only slower is not a failure.
    paths.begin(direct_attempt, later);
    paths.end(direct_attempt, "overtaken", later);
    paths.begin_dial(id(3), peer(1));
    attempt(&mut paths, false);
    let relayed = attempt(&mut paths, true);
    assert_eq!(paths.start_time(relayed, later, later), StartTime::At(later + HEAD_START));
}

#[test]
fn order_follows_the_configuration() {
    let order = vec![Strategy::Relay, Strategy::Direct];
    let (mut paths, now) = (paths(|config| config.order = order), Instant::now());
    paths.begin_dial(id(1), peer(1));
    let direct_attempt = attempt(&mut paths, false);
    let relayed = attempt(&mut paths, true);
    assert_eq!(paths.start_time(relayed, now, now), StartTime::Now);
    assert_eq!(paths.start_time(direct_attempt, now, now), StartTime::At(now + HEAD_START));
    // Strategies that are not listed are disabled.
    paths.mark_punch_dial(id(2));
    paths.begin_dial(id(2), peer(1));
    assert_eq!(paths.attempt(peer(1), &quic(1)), Err(AttemptSkipped));
}

#[test]
fn blocked_udp_skips_quic_addresses() {
    let mut paths = paths(|_| {});
    paths.udp_blocked = true;
    paths.begin_dial(id(1), peer(1));
    assert_eq!(paths.attempt(peer(1), &quic(1)), Err(AttemptSkipped));
    assert!(paths.attempt(peer(1), &direct(1)).is_ok());
    assert!(paths.attempt(peer(1), &circuit(2)).is_ok());
    paths.mark_turn_dial(id(2));
    paths.begin_dial(id(2), peer(1));
    assert!(paths.attempt(peer(1), &quic(1)).is_ok(), "TURN goes over TCP");
    paths.udp_blocked = false;
    paths.begin_dial(id(3), peer(1));
    assert!(paths.attempt(peer(1), &quic(1)).is_ok());
}

#[test]
fn attempts_and_punched_addresses_are_limited() {
    let tweak = |config: &mut Config| {
        (config.max_attempts, config.max_punched_addresses) = (2, 3);
    };
    let (mut paths, now) = (paths(tweak), Instant::now());
    paths.begin_dial(id(1), peer(1));
    let [a, b, c] = [(); 3].map(|()| attempt(&mut paths, false));
    paths.begin(a, now);
    paths.begin(b, now);
    assert_eq!(paths.start_time(c, now, now), StartTime::Later);
    paths.end(a, "refused", now);
    assert_eq!(paths.start_time(c, now, now), StartTime::Now);

    paths.mark_punch_dial(id(2));
    paths.begin_dial(id(2), peer(2));
    for _ in 0..3 {
        paths.attempt(peer(2), &quic(1)).unwrap().unwrap();
    }
    assert_eq!(
        paths.attempt(peer(2), &quic(1)),
        Err(AttemptSkipped),
        "the peer chooses the addresses"
    );
    assert_eq!(paths.attempt(peer(3), &quic(1)), Ok(None), "of another dial");
}

#[test]
fn history_has_outcome_and_duration() {
    let (mut paths, now) = (paths(|_| {}), Instant::now());
    for n in 0..10u64 {
        paths.begin_dial(id(1), peer(1));
        let relayed = attempt(&mut paths, n == 9);
        paths.begin(relayed, now);
        let outcome = if n == 9 { CONNECTED } else { "timeout" };
        paths.end(relayed, outcome, now + Duration::from_millis(n));
    }
    let pending = attempt(&mut paths, false);
    assert_eq!(paths.end(pending, "overtaken", now), None, "it never started");
    let history = paths.history(&peer(1), now + Duration::from_secs(60));
    assert_eq!(history.len(), 8);
    let last = history.last().unwrap();
    assert_eq!((last.strategy, last.outcome, last.took_ms), (Strategy::Relay, CONNECTED, 9));
    assert_eq!((history[0].outcome, history[0].took_ms, history[0].ago_secs), ("timeout", 2, 59));
    assert_eq!(paths.attempts(), 0);
}

#[test]
fn firsthand_circuit_addresses_come_first() {
    let mut paths = paths(|_| {});
    let circuit_of = |n, target| circuit(n).with(Protocol::P2p(peer(target)));
    // Invalid: a circuit of another peer, a direct address, and a relay that is the peer itself.
    paths.learn(
        &hint([circuit_of(2, 1), circuit(3), circuit_of(4, 9), direct(5), circuit(1)]),
        false,
    );
    assert_eq!(paths.circuits(&peer(1)), [circuit(2), circuit(3)]);
    paths.learn(&hint([circuit(3)]), false);
    assert_eq!(paths.circuits(&peer(1)), [circuit(3), circuit(2)], "it has more reports");
    paths.learn(&hint([circuit(6)]), true);
    assert_eq!(paths.circuits(&peer(1)), [circuit(6), circuit(3), circuit(2)]);
    paths.learn(&hint([circuit(7)]), true);
    assert_eq!(
        paths.circuits(&peer(1)).first(),
        Some(&circuit(7)),
        "the newest advertised address"
    );
}

#[test]
fn false_reports_do_not_displace_confirmed_ones() {
    let mut paths = paths(|_| {});
    for _ in 0..2 {
        paths.learn(&hint([circuit(2)]), false);
    }
    paths.learn(&hint((10..30).map(circuit)), false);
    let circuits = paths.circuits(&peer(1));
    assert_eq!((circuits.first(), circuits.len()), (Some(&circuit(2)), 6));
}

#[test]
fn stable_better_connection_replaces_the_relayed_one() {
    let (mut paths, now) = (paths(|_| {}), Instant::now());
    paths.on_established(id(1), peer(1), RELAYED, now);
    assert_eq!(paths.methods()[&peer(1)], Method::Relayed);
    paths.mark_punch_dial(id(2));
    paths.on_established(id(2), peer(1), DIALLED, now);
    paths.on_identified(id(2));
    assert_eq!(paths.methods()[&peer(1)], Method::Punched);
    assert_eq!(paths.poll(now + UPGRADE_AFTER / 2), []);
    // A connection of another peer has no effect.
    paths.on_established(id(3), peer(2), RELAYED, now);
    assert_eq!(paths.poll(now + UPGRADE_AFTER), [Action::Close(peer(1), id(1))]);
    assert_eq!(paths.poll(now + UPGRADE_AFTER), [], "once");
    paths.on_closed(id(1), CloseCause::Local, now);
    assert_eq!(paths.methods()[&peer(1)], Method::Punched);
    assert_eq!(paths.count(Method::Relayed), 1);
}

#[test]
fn inbound_beside_relayed_connection_counts_as_punched() {
    let (mut paths, now) = (paths(|_| {}), Instant::now());
    paths.on_established(id(1), peer(1), ACCEPTED, now);
    assert_eq!(paths.methods()[&peer(1)], Method::Direct);
    paths.on_established(id(2), peer(2), RELAYED, now);
    paths.on_established(id(3), peer(2), ACCEPTED, now);
    assert_eq!(paths.methods()[&peer(2)], Method::Punched);
}

#[test]
fn short_lived_better_connection_replaces_nothing() {
    let (mut paths, now) = (paths(|_| {}), Instant::now());
    paths.on_established(id(1), peer(1), RELAYED, now);
    paths.on_established(id(2), peer(1), DIALLED, now);
    paths.on_closed(id(2), CloseCause::Local, now);
    assert_eq!(paths.poll(now + UPGRADE_AFTER), []);
}

#[test]
fn relayed_peer_is_dialled_directly() {
    let (mut paths, now) = (paths(|config| config.retries = 3), Instant::now());
    paths.set_direct_addresses(peer(1), &[direct(1)], now);
    assert_eq!(paths.poll(now), [], "it is not connected");
    paths.on_established(id(1), peer(1), RELAYED, now);
    paths.set_direct_addresses(peer(1), &[direct(1), circuit(2)], now);
    let dial = [Action::Dial(peer(1), vec![direct(1)])];
    assert_eq!(paths.poll(now), dial, "at once");
    let (mut at, mut dials) = (now, Vec::new());
    for second in 1..1000u64 {
        at = now + Duration::from_secs(second);
        if paths.poll(at) == dial {
            dials.push(second);
        }
    }
    assert_eq!(dials, [30, 90], "three attempts, with a doubled delay");
    paths.set_direct_addresses(peer(1), &[direct(7)], at);
    assert_eq!(paths.poll(at), [Action::Dial(peer(1), vec![direct(7)])], "its address is new");
    paths.on_established(id(2), peer(1), DIALLED, at);
    assert!(paths.poll(at + UPGRADE_AFTER).iter().all(|a| matches!(a, Action::Close(..))));
}

#[test]
fn peer_is_dialled_when_a_dial_back_closes() {
    let (mut paths, now) = (paths(|_| {}), Instant::now());
    paths.on_established(id(1), peer(1), RELAYED, now);
    paths.on_established(id(2), peer(1), ACCEPTED, now);
    paths.set_direct_addresses(peer(1), &[direct(1)], now);
    assert_eq!(paths.poll(now), [], "it is connected directly");
    paths.on_closed(id(2), CloseCause::Local, now);
    assert_eq!(paths.poll(now), [Action::Dial(peer(1), vec![direct(1)])]);
    // Again at its next relayed connection, although its addresses are the same.
    paths.on_closed(id(1), CloseCause::Local, now);
    paths.on_established(id(3), peer(1), RELAYED, now);
    paths.set_direct_addresses(peer(1), &[direct(1)], now);
    assert_eq!(paths.poll(now), [Action::Dial(peer(1), vec![direct(1)])]);
}

#[test]
fn addresses_of_a_name_start_one_after_another() {
    let (mut paths, now) = (paths(|_| {}), Instant::now());
    let stagger = Duration::from_millis(250);
    paths.begin_dial(id(1), peer(1));
    paths.attempt(peer(1), &quic(9)).unwrap();
    let name =
        paths.attempt(peer(1), &"/dns/a.org/udp/1/quic-v1".parse().unwrap()).unwrap().unwrap();

    assert_eq!(paths.attempt_resolved(name, &quic(9)), Err(AttemptSkipped), "it is dialled anyway");
    let [first, second, third] = [1, 2, 3].map(|n| paths.attempt_resolved(name, &quic(n)).unwrap());
    assert_eq!(paths.end(name, "overtaken", now), None, "a name is not counted");
    assert_eq!(paths.start_time(first, now, now), StartTime::Now);
    assert_eq!(paths.start_time(third, now, now), StartTime::At(now + stagger * 2));

    paths.end(first, "refused", now);
    assert_eq!(paths.start_time(second, now, now), StartTime::Now);
}

/// Dials a peer over both transports, and returns whether QUIC has to wait.
fn prefers_tcp(paths: &mut Paths, n: u8, now: Instant) -> bool {
    paths.begin_dial(id(99), peer(n));
    let attempts = [quic(n), direct(n)].map(|addr| paths.attempt(peer(n), &addr).unwrap().unwrap());
    let waits = attempts.map(|attempt| paths.start_time(attempt, now, now) != StartTime::Now);
    for attempt in attempts {
        paths.end(attempt, "overtaken", now);
    }
    assert_ne!(waits[0], waits[1]);
    waits[0]
}

fn lose_quic_before_data(paths: &mut Paths, n: u8, now: Instant) -> Option<Action> {
    paths.on_established(id(98), peer(n), OVER_QUIC, now);
    paths.on_closed(id(98), CloseCause::Timeout, now)
}

#[test]
fn quic_without_data_changes_to_tcp_for_one_peer_and_then_for_all() {
    let (mut paths, now) = (paths(|_| {}), Instant::now());
    assert!(!prefers_tcp(&mut paths, 1, now));
    let redial = lose_quic_before_data(&mut paths, 1, now);
    assert_eq!(redial, Some(Action::Dial(peer(1), vec![direct(1)])));
    assert!(prefers_tcp(&mut paths, 1, now) && !prefers_tcp(&mut paths, 3, now));

    lose_quic_before_data(&mut paths, 2, now);
    assert!(paths.is_quic_filtered() && prefers_tcp(&mut paths, 3, now));

    let later = now + Config::default().forget_failure;
    paths.poll(later);
    assert!(!paths.is_quic_filtered() && !prefers_tcp(&mut paths, 1, later));
}

#[test]
fn last_of_two_quic_connections_without_data_changes_to_tcp() {
    let mut paths = paths(|_| {});
    let now = Instant::now();
    assert!(!prefers_tcp(&mut paths, 1, now));
    paths.on_established(id(1), peer(1), OVER_QUIC, now);
    assert_eq!(lose_quic_before_data(&mut paths, 1, now), None);

    let redial = paths.on_closed(id(1), CloseCause::Timeout, now);
    assert_eq!(redial, Some(Action::Dial(peer(1), vec![direct(1)])));
}

#[test]
fn peers_cannot_make_working_quic_look_filtered() {
    let (mut paths, now) = (paths(|_| {}), Instant::now());
    paths.on_established(id(1), peer(1), OVER_QUIC, now);
    paths.on_identified(id(1));
    for n in 2..9 {
        lose_quic_before_data(&mut paths, n, now);
    }
    assert!(!paths.is_quic_filtered() && !prefers_tcp(&mut paths, 9, now));

    paths.on_established(id(2), peer(9), ConnectionOrigin { inbound: true, ..OVER_QUIC }, now);
    paths.on_closed(id(2), CloseCause::Remote, now);
    assert!(!prefers_tcp(&mut paths, 9, now), "that was a dial-back");
}

#[test]
fn quic_is_tried_again_less_and_less_often_and_then_replaces_tcp() {
    let (mut paths, start) = (paths(|_| {}), Instant::now());
    lose_quic_before_data(&mut paths, 1, start);
    paths.on_established(id(1), peer(1), DIALLED, start);
    paths.set_direct_addresses(peer(1), &[quic(1), direct(1)], start);

    let trial = [Action::Dial(peer(1), vec![quic(1)])];
    let at = |seconds| start + Duration::from_secs(seconds);
    let trials: Vec<u64> = (0..300).filter(|second| paths.poll(at(*second)) == trial).collect();
    assert_eq!(trials, [30, 90, 210]);

    paths.on_established(id(2), peer(1), OVER_QUIC, at(300));
    assert_eq!(paths.poll(at(310)), [], "a handshake proves nothing");
    paths.on_identified(id(2));
    assert_eq!(paths.poll(at(310)), [Action::Close(peer(1), id(1))]);
}

#[derive(Clone, Debug)]
enum Step {
    Dial(u8, bool),
    Attempt(u8, bool),
    Begin(u64),
    End(u64, u8),
    Opened(usize, u8, bool),
    Closed(usize),
    Advertised(u8, u8),
    Wait(u16),
}

fn step() -> impl proptest::strategy::Strategy<Value = Step> {
    prop_oneof![
        (1..5u8, any::<bool>()).prop_map(|(p, punches)| Step::Dial(p, punches)),
        (1..5u8, any::<bool>()).prop_map(|(p, relayed)| Step::Attempt(p, relayed)),
        (0..80u64).prop_map(Step::Begin),
        (0..80u64, 0..4u8).prop_map(|(id, how)| Step::End(id, how)),
        (0..12usize, 1..5u8, any::<bool>()).prop_map(|(n, p, r)| Step::Opened(n, p, r)),
        (0..12usize).prop_map(Step::Closed),
        (1..5u8, 1..9u8).prop_map(|(p, a)| Step::Advertised(p, a)),
        (0..20_000u16).prop_map(Step::Wait),
    ]
}

proptest! {
    /// For any order of events: each attempt starts eventually, limits hold, and the last
    /// connection to a peer is never closed.
    #[test]
    fn attempts_start_and_the_last_connection_stays(
        steps in vec(step(), 1..200),
    ) {
        let config = Config { max_attempts: 2, max_peers: 3, ..Config::default() };
        let mut paths = Paths::new(&config);
        let mut now = Instant::now();
        let mut attempts: BTreeMap<AttemptId, (u8, bool)> = BTreeMap::new();
        let mut open: BTreeMap<usize, u8> = BTreeMap::new();
        let mut dials = 100;
        for step in steps {
            match step {
                Step::Dial(p, punches) => {
                    dials += 1;
                    if punches {
                        paths.mark_punch_dial(id(dials));
                    }
                    paths.begin_dial(id(dials), peer(p));
                }
                Step::Attempt(p, relayed) => {
                    let addr = if relayed { circuit(5) } else if p % 2 == 0 { quic(1) } else { direct(1) };
                    if let Ok(Some(new)) = paths.attempt(peer(p), &addr) {
                        attempts.insert(new, (p, false));
                    }
                }
                Step::Begin(attempt_id) => {
                    let wanted = attempts.get(&attempt_id).copied();
                    if let Some((p, false)) = wanted && paths.start_time(attempt_id, now, now) == StartTime::Now {
                        paths.begin(attempt_id, now);
                        attempts.insert(attempt_id, (p, true));
                    }
                }
                Step::End(attempt_id, how) => {
                    let outcome = ["refused", "timeout", "overtaken", CONNECTED][usize::from(how)];
                    let ended = paths.end(attempt_id, outcome, now).is_some();
                    let began = attempts.remove(&attempt_id).is_some_and(|(_, began)| began);
                    prop_assert_eq!(ended, began);
                }
                Step::Opened(n, p, relayed) => {
                    if open.insert(n, p).is_none_or(|before| before == p) {
                        let origin = ConnectionOrigin { relayed, inbound: n % 2 == 0, is_udp: n % 3 == 0 };
                        paths.on_established(id(n), peer(p), origin, now);
                        if n % 5 > 0 {
                            paths.on_identified(id(n));
                        }
                    } else {
                        open.remove(&n);
                        paths.on_closed(id(n), CloseCause::Local, now);
                    }
                }
                Step::Closed(n) => {
                    open.remove(&n);
                    paths.on_closed(id(n), CloseCause::Timeout, now);
                }
                Step::Advertised(p, a) => paths.set_direct_addresses(peer(p), &[direct(a), circuit(a.max(5))], now),
                Step::Wait(ms) => now += Duration::from_millis(ms.into()),
            }
            for action in paths.poll(now) {
                if let Action::Close(closed_peer, connection) = action {
                    open.retain(|n, _| id(*n) != connection);
                    paths.on_closed(connection, CloseCause::Local, now);
                    prop_assert!(open.values().any(|p| peer(*p) == closed_peer), "the last one");
                }
            }
            for p in 1..5u8 {
                let running = attempts.values().filter(|(owner, began)| *owner == p && *began).count();
                prop_assert!(running <= 2);
                let pending = attempts.iter().filter(|(_, (owner, began))| *owner == p && !*began);
                for (attempt_id, _) in pending {
                    // It may start later, or after one of the two running ones has ended.
                    let start_time = paths.start_time(*attempt_id, now, now + Duration::from_secs(3600));
                    prop_assert!(start_time == StartTime::Now || (start_time == StartTime::Later && running == 2));
                }
                prop_assert!(paths.circuits(&peer(p)).len() <= 6);
                prop_assert!(paths.history(&peer(p), now).len() <= 8);
            }
            prop_assert_eq!(paths.attempts(), attempts.len());
            let peers: BTreeSet<u8> = open.values().copied().collect();
            prop_assert_eq!(paths.methods().len(), peers.len());
        }
    }
}
